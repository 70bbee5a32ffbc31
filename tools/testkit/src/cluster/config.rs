//! What a cluster is made with, and the configuration files that follow from it.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use super::{DISK_LEN, NODES, RESOURCE, TRUE_CLOCKS};

/// What a cluster is made with. The default is that of the demo.
#[derive(Clone)]
pub struct Setup {
    /// Directory of the programs.
    pub programs: PathBuf,
    /// An existing directory for all files; `None`: a new one among the temporary files, named after `seed`.
    pub dir: Option<PathBuf>,
    pub seed: u64,
    /// The limit of each wait. It only ends a run that has failed, so it allows for a busy machine.
    pub timeout: Duration,
    /// The directory is not removed at the end.
    pub keep: bool,
    /// The caller handles Ctrl-C and ends the daemons. Otherwise the signal must reach them, too.
    pub shields_daemons: bool,
    pub cluster_name: &'static str,
    pub resource_name: &'static str,
    pub topology: Topology,
    /// With [`Topology::Hosts`], the data nodes also use the backplane. Otherwise all depend on one switch.
    pub has_backplane: bool,
    /// The nodes reach each other only through a relay that can be cut.
    pub relayed: bool,
    /// `[quorum] timing`.
    pub timing: &'static str,
    /// `[net] tls`; with any but "off" the nodes get keys.
    pub tls: &'static str,
    /// More lines of `[net]`.
    pub net: &'static str,
    /// `[resync] max-rate` in MiB/s; `None`: the default.
    pub resync_rate: Option<u64>,
    /// More lines of `[quorum]`.
    pub quorum: String,
    /// Lines of the resource's table.
    pub resource: &'static str,
    /// The resource prefers `kvm-a`, without failback.
    pub prefers_a: bool,
    /// Lines of the volume's table; `None`: its `size` is that of the disks.
    pub volume: Option<String>,
    /// Bytes of each disk; 0: no disks and no resource.
    pub disk_len: u64,
    /// Hosts can lose power, and their disks what was not flushed. The disks are in memory then, and the nodes need
    /// [`super::Cluster::has_disks`].
    pub volatile: bool,
    /// How fast each node's clock runs: see [`TRUE_CLOCKS`].
    pub clocks: [u64; NODES],
}

/// Where the nodes are. With namespaces (root only), the thread that prepares the cluster enters one for good.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topology {
    Loopback,
    /// On the loopback of a new namespace, which has a packet filter of its own.
    PrivateLoopback,
    /// The same, with the data nodes on both 127.1.0.0/16 and 127.2.0.0/16.
    TwoPaths,
    /// Each node on a host of its own: see [`crate::network::Network`].
    Hosts,
    /// At these addresses, on hosts that the caller has made and names in [`super::Cluster::wrappers`]. No thread
    /// changes its namespace, and there is no relay.
    At([IpAddr; NODES]),
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            programs: PathBuf::new(),
            dir: None,
            seed: 0,
            timeout: Duration::from_secs(120),
            keep: false,
            shields_daemons: true,
            cluster_name: "demo",
            resource_name: RESOURCE,
            topology: Topology::Loopback,
            has_backplane: true,
            relayed: false,
            timing: "fast",
            tls: "off",
            net: "",
            resync_rate: None,
            quorum: String::new(),
            resource: "",
            prefers_a: true,
            volume: None,
            disk_len: DISK_LEN,
            volatile: false,
            clocks: TRUE_CLOCKS,
        }
    }
}

impl Setup {
    /// Writes `twinblk.toml`, and the file of the resource.
    pub(super) fn write(
        &self,
        dir: &Path,
        addresses: [Vec<SocketAddr>; NODES],
        disks: &[PathBuf; 2],
    ) -> io::Result<()> {
        let [a, b, arbitrator] = addresses.map(|of_node| {
            let quoted: Vec<_> = of_node.iter().map(|it| format!("\"{it}\"")).collect();
            quoted.join(", ")
        });
        let (name, timing, tls, quorum) = (self.cluster_name, self.timing, self.tls, &self.quorum);
        let resync = self.resync_rate.map_or_else(String::new, |rate| {
            format!("[resync]\nmax-rate = \"{rate}MiB/s\"\n")
        });
        let net = self.net;
        let insecure = match self.topology == Topology::Hosts && tls == "off" {
            true => "insecure = true\n",
            false => "",
        };
        fs::create_dir_all(dir.join("resources.d"))?;
        fs::write(
            dir.join("twinblk.toml"),
            format!(
                "config-version = 1\n[cluster]\nname = \"{name}\"\n\
                 [node.kvm-a]\naddress = [{a}]\n[node.kvm-b]\naddress = [{b}]\n\
                 [node.arb]\nrole = \"arbitrator\"\naddress = [{arbitrator}]\n\
                 [quorum]\ntiming = \"{timing}\"\nwatchdog = \"off\"\n{quorum}[net]\ntls = \"{tls}\"\n\
                 {insecure}{net}[metrics]\nlisten = \"\"\n{resync}"
            ),
        )?;
        if self.disk_len == 0 {
            return Ok(());
        }
        let prefer = match self.prefers_a {
            true => "prefer = \"kvm-a\"\nfailback = \"never\"\n",
            false => "",
        };
        let (name, lines) = (self.resource_name, format!("{prefer}{}", self.resource));
        let size = format!("size = \"{}MiB\"\n", self.disk_len >> 20);
        let volume = self.volume.as_ref().unwrap_or(&size);
        let metas = disks.each_ref().map(|disk| disk.with_extension("md"));
        let text = resource_table(name, &lines, volume, disks, &metas);
        fs::write(dir.join(format!("resources.d/{name}.toml")), text)
    }
}

/// The definition of a resource with one volume; `lines` and `volume` are further lines of their tables.
pub fn resource_table(
    name: &str,
    lines: &str,
    volume: &str,
    disks: &[PathBuf; 2],
    metas: &[PathBuf; 2],
) -> String {
    let [disks, metas] = [disks, metas].map(|[a, b]| {
        format!(
            "{{ kvm-a = \"{}\", kvm-b = \"{}\" }}",
            a.display(),
            b.display()
        )
    });
    format!(
        "[resource.{name}]\n{lines}[[resource.{name}.volume]]\nid = 0\n{volume}disk = {disks}\nmeta = {metas}\n"
    )
}
