//! The cluster of one cell, with default settings, and the service manager of its daemons.

use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use testkit::cgroup;
use testkit::clock::now;
use testkit::cluster::{A, Cluster, DOMAIN, HOSTS, NAMES, NODES, RESOURCE, Setup, Topology};
use testkit::error::Result;
use testkit::fault_disk::FaultDisk;
use testkit::libvirt::{Libvirt, process_in};
use testkit::network::{Net, tethered};
use testkit::scratch::{Scratch, system};

use super::cell::{Cell, Fault, Part};
use super::guest::{self, Journal};

const SYSTEM_DISK_LEN: usize = 48 << 20;
/// `RestartSec` of the units.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// Runs a daemon with the priority of its unit, and passes it the listening socket that is on the standard input.
const UNIT: &str =
    r#"exec 3<&0 < /dev/null; export LISTEN_PID=$$ LISTEN_FDS=1; exec nice -n -10 "$@""#;

pub(super) struct Site {
    /// They are dropped first, since no process ends while it waits for such a disk.
    pub(super) system_disks: [Option<FaultDisk>; NODES],
    pub(super) cluster: Cluster,
    /// The NBD socket of each host, in which the guest waits while the daemon is away.
    sockets: Vec<UnixListener>,
    restarts: [Option<Instant>; NODES],
    /// A host that reboots starts nothing, even if a fault of its daemon or its libvirt ends.
    is_off: [bool; NODES],
}

impl Site {
    /// Starts nothing yet. The calling thread stays in the site's namespaces.
    pub(super) fn prepare(cell: &Cell, number: usize, programs: &Path) -> Result<Self> {
        let scratch = Scratch::mount(
            &format!("twinblk-cell-{}-{number}", std::process::id()),
            false,
        )?;
        let mut cluster = Cluster::prepare(&Setup {
            programs: std::path::absolute(programs)?,
            dir: Some(scratch.dir().join("xfs")),
            topology: Topology::Hosts,
            has_backplane: (cell.faults())
                .any(|it| matches!(it.part, Part::Ports(Net::Backplane, _))),
            timing: "default",
            tls: "required",
            // This guest has no power button.
            resource: "guest = { domain = \"web\", replicate-state = true, on-demote = \"shutdown:1s,destroy\" }\n",
            prefers_a: false,
            disk_len: guest::DISK_LEN,
            volatile: cell.faults().any(|it| matches!(it.part, Part::DataDisk(_))),
            ..Setup::default()
        })?;
        cluster.guards.push(Box::new(scratch));
        Ok(Self {
            system_disks: Default::default(),
            cluster,
            sockets: Vec::new(),
            restarts: [None; NODES],
            is_off: [false; NODES],
        })
    }

    /// Returns when the guest writes on `kvm-a`, and `kvm-b` could take it over.
    pub(super) fn bring_up(&mut self, cell: &Cell) -> Result<()> {
        for cell in cell.faults() {
            if let Part::SystemDisk(node) = cell.part {
                self.mount_system_disk(node, cell.fault)?;
            }
        }
        self.cluster.wait("the disks are mounted", |cluster| {
            cluster.has_disks().then_some(())
        })?;
        self.cluster.give_guests_cgroups()?;
        self.cluster.install_libvirts()?;
        self.cluster.make_keys()?;
        self.cluster.run_for_all(&HOSTS, "create-md", &[RESOURCE])?;
        for host in HOSTS {
            self.define_guest(host)?;
            fs::create_dir_all(self.cluster.run_dir(host).join("nbd"))?;
            self.sockets
                .push(UnixListener::bind(self.cluster.nbd_socket(host))?);
        }
        (0..NODES).rev().try_for_each(|node| self.start(node))?;
        let cluster = &mut self.cluster;
        cluster.start_nodes()?;
        cluster.run_for_all(&HOSTS, "up", &[RESOURCE])?;
        cluster.run_for_all(&[A], "primary", &[RESOURCE])?;
        cluster.wait("the guest writes, and could fail over", |cluster| {
            (Journal::read(&cluster.journal()).writes() > 2).then_some(())?;
            let [here, there] = HOSTS.map(|host| cluster.guest(host));
            (here?["state"] == "running" && there?["can_start"] == true).then_some(())
        })?;
        cluster.wait_mirrored(A).map(drop)
    }

    fn define_guest(&self, host: usize) -> Result<()> {
        let cluster = &self.cluster;
        // On both hosts, since a new resource with blank replicas is not synced.
        let replica = File::options().write(true).open(cluster.disk(host))?;
        replica.write_all_at(guest::BOOT_SECTOR, 0)?;
        replica.sync_all()?;
        let disk = cluster.run(host, &["guest", "xml", RESOURCE])?;
        let file = cluster.libvirt_dir(host).join(format!("{DOMAIN}.xml"));
        fs::write(&file, guest::definition(&disk, &cluster.journal()))?;
        cluster
            .try_libvirt(host)?
            .run(&["define", &file.to_string_lossy()])
            .map(drop)
    }

    /// Puts the state directory of a node on ext4, on a disk that can fail.
    fn mount_system_disk(&mut self, node: usize, fault: Fault) -> Result<()> {
        let image = self
            .cluster
            .dir
            .with_file_name(format!("system-{node}.img"));
        let disk = FaultDisk::start_by(tethered("nbdfuse"), image.clone(), SYSTEM_DISK_LEN)?;
        self.cluster.wait("the system disk is there", |_| {
            disk.is_mounted().then_some(())
        })?;
        self.system_disks[node] = Some(disk);
        // An error in the journal makes ext4 read-only for good, which is no transient fault.
        let journal = if fault == Fault::Lossy {
            "^has_journal"
        } else {
            "has_journal"
        };
        let format = format!(
            "mkfs.ext4 -q -b 4096 -N 512 -e continue -E nodiscard,lazy_journal_init -O {journal}"
        );
        system(&format, &[&image])?;
        let dir = self.cluster.state_dir(node);
        system("mount --mkdir -o loop", &[&image, &dir])?;
        Ok(system("chmod 700", &[&dir])?)
    }

    /// Ends the host's libvirt and its guest. Its daemon has stopped, and its disks keep what they have.
    pub(super) fn power_off(&mut self, host: usize) {
        self.is_off[host] = true;
        self.cluster.kill(host);
        self.cluster.libvirts[host] = None;
        if let Some(guest) = process_in(&self.cluster.libvirt_dir(host), DOMAIN) {
            cgroup::kill(guest.cast_unsigned());
        }
    }

    pub(super) fn power_on(&mut self, host: usize) -> Result<()> {
        self.is_off[host] = false;
        self.start_libvirt(host)?;
        self.start(host)
    }

    /// Does nothing if it runs.
    pub(super) fn start_libvirt(&mut self, host: usize) -> Result<()> {
        if self.cluster.libvirts[host].is_none() && !self.is_off[host] {
            self.cluster.libvirts[host] = Some(Libvirt::of_node(&self.cluster, host)?);
        }
        Ok(())
    }

    /// Does nothing if the daemon runs.
    pub(super) fn start(&mut self, node: usize) -> Result<()> {
        self.restarts[node] = None;
        if self.is_off[node] || self.cluster.process_id(node).is_some() {
            return Ok(());
        }
        let Some(socket) = self.sockets.get(node) else {
            return self.cluster.start(node);
        };
        let (daemon, mut unit) = (self.cluster.daemon(node), Command::new("sh"));
        unit.args(["-c", UNIT, "unit"])
            .arg(daemon.get_program())
            .args(daemon.get_args());
        unit.envs(self.cluster.environment.iter().cloned());
        self.cluster
            .spawn_with(node, &mut unit, OwnedFd::from(socket.try_clone()?).into())
    }

    /// Restarts the daemons that have failed, as their units do.
    pub(super) fn supervise(&mut self) -> Result<()> {
        for (node, name) in NAMES.iter().enumerate() {
            if let Some(status) = self.cluster.reap(node) {
                self.cluster
                    .note(format!("the daemon of {name} has ended: {status}"));
                let is_final = matches!(status.code(), Some(0 | 3 | 8));
                self.restarts[node] = (!is_final).then(|| now() + RESTART_DELAY);
            }
            if self.restarts[node].is_some_and(|due| now() >= due) {
                self.start(node)?;
            }
        }
        Ok(())
    }
}
