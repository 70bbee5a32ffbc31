//! How a test gets a cluster of the kit: with the built programs, in a directory of its own, when it has its turn.

use std::path::Path;
use std::time::Duration;

use test_common::TestDir;
use test_common::files::edit;
use testkit::cluster::VOLATILE_DISK_LEN;
pub(crate) use testkit::cluster::{
    A, ARBITRATOR, B, Cluster, LIMIT, NAMES, Topology, peer_replica as pair,
};

use crate::support::concurrency::Turn;
use crate::support::programs::twinadm;

/// The resource.
pub(crate) const RES: &str = "vm-web";
/// How long a healthy pair may take for anything.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(15);

/// Defines [`Setup`], with a method for each field that sets it.
macro_rules! setup {
    ($($(#[$doc:meta])* $field:ident: $type:ty = $default:expr,)*) => {
        /// What a cluster is made with.
        #[derive(Clone, Copy)]
        pub(crate) struct Setup {
            $($(#[$doc])* pub(crate) $field: $type,)*
        }

        impl Default for Setup {
            fn default() -> Self {
                Self { $($field: $default,)* }
            }
        }

        impl Setup {
            $(pub(crate) fn $field(self, $field: $type) -> Self {
                Self { $field, ..self }
            })*
        }
    };
}

setup! {
    disk_len: u64 = 64 << 20,
    timing: &'static str = "fast",
    topology: Topology = Topology::Loopback,
    /// Hosts can lose power, and their disks can fail.
    volatile: bool = false,
    /// Lines of the resource's table.
    resource: &'static str = "",
    /// Lines of `[quorum]`.
    quorum: &'static str = "",
    /// Lines of `[nbd]`.
    nbd: &'static str = "",
    /// NBD by TCP.
    tcp: Tcp = Tcp::Off,
    /// Number of event loops of a data node; 0: as many as the daemon chooses.
    shards: u8 = 0,
    /// `[net] tls`; with any but "off" the nodes get their keys by `init` and `join`. To run all of these tests with
    /// TLS: `TWINBLK_TEST_TLS=required cargo xtask test --slow`.
    tls: &'static str = match std::env::var("TWINBLK_TEST_TLS").as_deref() {
        Ok("required") => "required",
        Ok("control-only") => "control-only",
        _ => "off",
    },
}

impl Setup {
    /// In a network namespace of its own, where links can be cut (root only).
    pub(crate) fn firewalled(self) -> Self {
        self.topology(Topology::PrivateLoopback)
    }

    /// With small disks in memory that can fail and lose their caches (root only).
    pub(crate) fn fault_disks(self) -> Self {
        self.volatile(true).disk_len(VOLATILE_DISK_LEN)
    }

    /// With a network namespace for each node (root only). Beyond loopback TLS is needed.
    pub(crate) fn own_hosts(self) -> Self {
        self.topology(Topology::Hosts).tls("required")
    }

    /// Directory, disks and configuration; nothing runs yet.
    pub(crate) fn prepare(self) -> Cluster {
        let turn = Turn::take();
        let mut cluster = self.prepare_without_turn();
        cluster.guards.push(Box::new(turn));
        cluster
    }

    /// Like [`Self::prepare`], with all three nodes running, `kvm-a` Primary, and both replicas UpToDate.
    pub(crate) fn serving(self) -> Cluster {
        let mut cluster = self.prepare();
        cluster.bring_up().unwrap();
        cluster
    }

    /// Like [`Self::prepare`], for a test that has its turn. With one for each of its clusters, it could wait for itself.
    pub(crate) fn prepare_without_turn(self) -> Cluster {
        // Direct I/O is what is tested: /var/tmp is a disk where /tmp may be memory.
        let dir = TestDir::under(Path::new("/var/tmp"), "test");
        let mut cluster = Cluster::prepare(&testkit::cluster::Setup {
            programs: twinadm().parent().unwrap().into(),
            dir: Some(dir.to_path_buf()),
            keep: true,
            timeout: TIMEOUT,
            volatile: self.volatile,
            cluster_name: "lab",
            resource_name: RES,
            topology: self.topology,
            timing: self.timing,
            tls: self.tls,
            quorum: self.quorum.to_owned(),
            resource: self.resource,
            prefers_a: false,
            volume: Some(String::new()),
            disk_len: self.disk_len,
            ..Default::default()
        })
        .unwrap();
        cluster.guards.push(Box::new(dir));
        if self.shards > 0 {
            let shards = ("TWINBLK_TEST_SHARDS", self.shards.to_string());
            cluster.environment.push(shards);
        }
        let [a, b] = [A, B].map(|node| cluster.nbd_address(node));
        let listen = format!("listen = {{ kvm-a = \"{a}\", kvm-b = \"{b}\" }}\n");
        let tcp = match self.tcp {
            Tcp::Off => String::new(),
            Tcp::Clear => listen,
            Tcp::Tls => format!("{listen}tls-dir = \"{}\"\n", cluster.tls_dir().display()),
        };
        edit(&cluster.config_file(), |text| {
            text + "[nbd]\n" + &tcp + self.nbd
        });
        cluster
    }
}

/// How NBD is served by TCP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tcp {
    Off,
    Clear,
    /// With the certificates of [`Cluster::tls_dir`], which the test makes.
    Tls,
}
