//! A real arbitrator with many clusters, called `lab0`, `lab1` and so on, whose files and keys the test makes itself.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use replicator::types::{NodeId, ResourceId};
use test_common::TestDir;
use testkit::ports::Ports;
use twinblk_host::config::FurtherCluster;
use twinblk_host::identity::authority::{Authority, NodeKey};
use twinblk_host::identity::files::NodeKeys;
use twinblk_host::identity::sealing::DatagramKeys;

use crate::support::cluster::NAMES;
use crate::support::concurrency::Turn;
use crate::support::programs::poll;

/// Names another program to test, such as a release build.
pub(super) const OTHER_PROGRAM: &str = "TWINBLK_TEST_ARBITRATOR";

/// How long anything may take that concerns hundreds of clusters.
pub(super) const TIMEOUT: Duration = Duration::from_secs(90);

pub(super) struct Arbitrator {
    dir: TestDir,
    ports: Ports,
    /// Of each cluster.
    authorities: Vec<Authority>,
    child: Option<Child>,
    _turn: Turn,
}

pub(super) fn name(cluster: usize) -> String {
    format!("lab{cluster}")
}

/// The hash by which messages name the cluster.
pub(super) fn key(cluster: usize) -> u64 {
    ResourceId::of_name(&name(cluster)).0
}

fn id(cluster: usize) -> u128 {
    cluster as u128 + 1
}

fn secret(cluster: usize) -> [u8; 32] {
    let mut secret = [0x5e; 32];
    secret[..8].copy_from_slice(&key(cluster).to_le_bytes());
    secret
}

/// The keys with which a host of the cluster seals datagrams.
pub(super) fn seals(cluster: usize, host: NodeId) -> DatagramKeys {
    DatagramKeys::new(&secret(cluster), id(cluster), host)
}

impl Arbitrator {
    /// Writes the files of this many clusters; nothing runs yet.
    pub(super) fn new(clusters: usize) -> Self {
        let turn = Turn::take();
        let authority = |nr| Authority::new(&name(nr), id(nr)).unwrap();
        let arbitrator = Self {
            dir: TestDir::under(Path::new("/var/tmp"), "test"),
            ports: Ports::take().unwrap(),
            authorities: (0..clusters).map(authority).collect(),
            child: None,
            _turn: turn,
        };
        for cluster in 0..clusters {
            let keys = arbitrator.keys(cluster, NodeId::ARBITRATOR);
            keys.write(&arbitrator.state_dir(cluster), None).unwrap();
            arbitrator.configure(cluster);
        }
        arbitrator
    }

    /// New keys for a node, as `join` would make them.
    pub(super) fn keys(&self, cluster: usize, node: NodeId) -> NodeKeys {
        let (authority, node) = (&self.authorities[cluster], NAMES[node.index()]);
        let key = NodeKey::new().unwrap();
        NodeKeys {
            cluster: name(cluster),
            cluster_id: id(cluster),
            node: node.to_owned(),
            secret: secret(cluster),
            authority: authority.certificate().clone(),
            certificate: authority.issue(node, &key.public()).unwrap(),
            key: key.private().to_vec(),
        }
    }

    /// Writes the cluster's `twinblk.toml`. All clusters have the same addresses.
    pub(super) fn configure(&self, cluster: usize) {
        let [a, b, arbitrator] = NodeId::ALL.map(|node| self.address(node));
        let text = format!(
            "config-version = 1\n[cluster]\nname = \"{}\"\n\
             [node.kvm-a]\naddress = [\"{a}\"]\n[node.kvm-b]\naddress = [\"{b}\"]\n\
             [node.arb]\nrole = \"arbitrator\"\naddress = [\"{arbitrator}\"]\n[metrics]\nlisten = \"\"\n",
            name(cluster)
        );
        fs::create_dir_all(self.config_dir(cluster)).unwrap();
        fs::write(self.config_dir(cluster).join("twinblk.toml"), text).unwrap();
    }

    pub(super) fn address(&self, node: NodeId) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.ports.all[node.index()]).into()
    }

    pub(super) fn config_dir(&self, cluster: usize) -> PathBuf {
        self.dir_of(cluster, "etc", FurtherCluster::config_dir)
    }

    pub(super) fn state_dir(&self, cluster: usize) -> PathBuf {
        self.dir_of(cluster, "state", FurtherCluster::dir)
    }

    fn run_dir(&self, cluster: usize) -> PathBuf {
        self.dir_of(cluster, "run", FurtherCluster::dir)
    }

    fn dir_of(
        &self,
        cluster: usize,
        top: &str,
        below: fn(&FurtherCluster, &Path) -> PathBuf,
    ) -> PathBuf {
        let (first, name) = (self.dir.join(top), name(cluster));
        match cluster {
            0 => first,
            _ => below(&FurtherCluster { name }, &first),
        }
    }

    pub(super) fn start(&mut self) {
        let program = std::env::var_os(OTHER_PROGRAM);
        let program = program.unwrap_or_else(|| env!("CARGO_BIN_EXE_twinblk-arbitrator").into());
        let child = Command::new(program)
            .args(["--node", "arb", "--config"])
            .arg(self.config_dir(0))
            .arg("--state-dir")
            .arg(self.state_dir(0))
            .arg("--run-dir")
            .arg(self.run_dir(0))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(self.dir.join("arb.log")).unwrap())
            .process_group(0)
            .spawn();
        self.child = Some(child.unwrap());
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.as_ref().expect("it was started").id()
    }

    /// Whether the cluster has its control socket.
    pub(super) fn serves(&self, cluster: usize) -> bool {
        self.run_dir(cluster).join("control.sock").exists()
    }

    /// Waits until `is_so`, which `what` describes.
    #[track_caller]
    pub(super) fn wait(&self, what: &str, mut is_so: impl FnMut() -> bool) {
        let found = poll(TIMEOUT, || is_so().then_some(()));
        assert!(
            found.is_some(),
            "waited in vain until {what}\n{}",
            self.log()
        );
    }

    pub(super) fn log(&self) -> String {
        fs::read_to_string(self.dir.join("arb.log")).unwrap()
    }

    /// How many records each thread that writes to voter stores has written so far. A record is two sectors.
    pub(super) fn records_by_thread(&self) -> Vec<u64> {
        let threads = fs::read_dir(format!("/proc/{}/task", self.pid())).unwrap();
        let mut threads: Vec<_> = threads.flatten().map(|it| it.path()).collect();
        threads.retain(|it| fs::read_to_string(it.join("comm")).is_ok_and(|it| it == "store\n"));
        threads.sort();
        let records = |thread: &PathBuf| {
            let io = fs::read_to_string(thread.join("io")).unwrap();
            let bytes = io.lines().find_map(|line| line.strip_prefix("wchar: "));
            bytes.unwrap().parse::<u64>().unwrap() / 8192
        };
        threads.iter().map(records).collect()
    }
}

impl Drop for Arbitrator {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            child.kill().ok();
            child.wait().ok();
        }
    }
}
