//! The kit's cluster as tests use it: steps panic when they fail, and status is JSON.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use replicator::meta::{PAGE_LEN, Superblock, layout::SUPERBLOCK_OFFSETS};
use serde_json::Value;
use test_common::TestDir;
use test_common::files::edit;
use testkit::cluster::VOLATILE_DISK_LEN;
pub(crate) use testkit::cluster::{A, ARBITRATOR, B, NAMES, Topology, peer_replica as pair};
use testkit::error::TestError;
use testkit::nbd::Nbd;
use testkit::verdict::judge_served;

use crate::support::concurrency::Turn;
use crate::support::programs::{Ran, poll, run, twinadm, wait_for};

/// The resource.
pub(crate) const RES: &str = "vm-web";
/// How long a healthy pair may take for anything.
pub(crate) const PATIENCE: Duration = Duration::from_secs(15);
/// How long a request to a volume that is served may take.
pub(crate) const LIMIT: Duration = Duration::from_secs(5);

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
}

/// How NBD is served by TCP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tcp {
    Off,
    Clear,
    /// With the certificates of [`Cluster::tls_dir`], which the test makes.
    Tls,
}

/// The running cluster.
pub(crate) struct Cluster {
    kit: testkit::cluster::Cluster,
    /// Whether each node that was started has answered since.
    have_answered: [AtomicBool; 3],
    _dir: TestDir,
    /// `None`: the test holds it.
    _turn: Option<Turn>,
}

impl Deref for Cluster {
    type Target = testkit::cluster::Cluster;

    fn deref(&self) -> &Self::Target {
        &self.kit
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.kit
    }
}

impl Cluster {
    /// Directory, disks and configuration; nothing runs yet.
    pub(crate) fn new(setup: &Setup) -> Self {
        Self::within(Some(Turn::take()), setup)
    }

    /// Like [`Self::new`], with this turn; `None`: the test holds it.
    pub(crate) fn within(turn: Option<Turn>, setup: &Setup) -> Self {
        // Direct I/O is what is tested: /var/tmp is a disk where /tmp may be memory.
        let dir = TestDir::under(Path::new("/var/tmp"), "test");
        let kit = testkit::cluster::Cluster::prepare(&testkit::cluster::Setup {
            programs: twinadm().parent().unwrap().into(),
            dir: Some(dir.to_path_buf()),
            keep: true,
            timeout: PATIENCE,
            volatile: setup.volatile,
            cluster_name: "lab",
            resource_name: RES,
            topology: setup.topology,
            timing: setup.timing,
            tls: setup.tls,
            quorum: setup.quorum.to_owned(),
            resource: setup.resource,
            prefers_a: false,
            volume: Some(String::new()),
            disk_len: setup.disk_len,
            ..Default::default()
        });
        let mut cluster = Self {
            kit: kit.unwrap(),
            have_answered: Default::default(),
            _dir: dir,
            _turn: turn,
        };
        if setup.shards > 0 {
            let shards = ("TWINBLK_TEST_SHARDS", setup.shards.to_string());
            cluster.environment.push(shards);
        }
        let nbd = format!("[nbd]\n{}{}", cluster.nbd_table(setup.tcp), setup.nbd);
        edit(&cluster.config_file(), |text| text + &nbd);
        cluster
    }

    /// Like [`Self::new`], with all three nodes running, the resource up on both data nodes and Primary on
    /// `kvm-a`, and both replicas UpToDate.
    pub(crate) fn serving(setup: &Setup) -> Self {
        let mut cluster = Self::new(setup);
        cluster.bring_up();
        cluster
    }

    /// Like [`Self::serving`], for a test with several clusters. It holds the only turn: with one for each cluster, it
    /// could wait for itself.
    pub(crate) fn serving_within(_turn: &Turn, setup: &Setup) -> Self {
        let mut cluster = Self::within(None, setup);
        cluster.bring_up();
        cluster
    }

    /// From disks without metadata to a pair of which `kvm-a` serves.
    pub(crate) fn bring_up(&mut self) {
        let result = self.kit.bring_up();
        self.expect(result);
    }

    /// Like [`Self::bring_up`], but `kvm-b` stays off until [`Self::bring_up_peer`].
    pub(crate) fn bring_up_alone(&mut self) {
        self.adm_on_both(&["create-md", RES]);
        self.start(A);
        self.start(ARBITRATOR);
        self.adm(A, &["up", RES]).ok();
        self.adm(A, &["primary", RES]).ok();
    }

    /// Starts `kvm-b` beside `kvm-a`, which serves, and waits until both replicas are UpToDate.
    pub(crate) fn bring_up_peer(&mut self) {
        self.start(B);
        self.adm(B, &["up", RES]).ok();
        self.wait_both_up_to_date(A);
    }

    /// Runs twinadm for `node`, on its state directory.
    pub(crate) fn with_state(&self, node: usize, words: &[&str]) -> Ran {
        let state_dir = self.state_dir(node).display().to_string();
        self.adm(node, &[words, &["--state-dir", &state_dir]].concat())
    }

    fn nbd_table(&self, tcp: Tcp) -> String {
        let [a, b] = self.nbd_ports;
        let listen =
            format!("listen = {{ kvm-a = \"127.0.0.1:{a}\", kvm-b = \"127.0.0.1:{b}\" }}\n");
        match tcp {
            Tcp::Off => String::new(),
            Tcp::Clear => listen,
            Tcp::Tls => format!("{listen}tls-dir = \"{}\"\n", self.tls_dir().display()),
        }
    }

    /// Both nodes' certificates for NBD by TCP.
    pub(crate) fn tls_dir(&self) -> PathBuf {
        self.dir.join("nbd-tls")
    }

    /// Where `node` serves NBD by TCP.
    pub(crate) fn nbd_address(&self, node: usize) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.nbd_ports[node]).into()
    }

    /// The file that defines the resource.
    pub(crate) fn resource_file(&self) -> PathBuf {
        self.dir.join(format!("etc/resources.d/{RES}.toml"))
    }

    /// The `twinblk.toml` that all nodes share.
    pub(crate) fn config_file(&self) -> PathBuf {
        self.dir.join("etc/twinblk.toml")
    }

    /// Panics unless `nbd` serves all that was acknowledged to the workloads of `export`, which have ended.
    #[track_caller]
    pub(crate) fn assert_acknowledged(&self, export: &str, mut nbd: Nbd) {
        let plan = self.workload_of(export, &[]);
        let verdict = judge_served(plan.run, &plan.journal, &mut nbd, false).unwrap();
        assert!(verdict.passed(), "{verdict:?}\n{}", self.logs());
    }

    /// A guest's connection to the volume on `node`.
    #[track_caller]
    pub(crate) fn attach(&self, node: usize) -> Nbd {
        Nbd::attach(&self.nbd_socket(node), RES, LIMIT).unwrap()
    }

    /// Like [`Self::attach`], but waits until `node` serves; a request may take `limit`.
    #[track_caller]
    pub(crate) fn attach_once_served(&self, node: usize, limit: Duration) -> Nbd {
        let attach = || Nbd::attach(&self.nbd_socket(node), RES, limit).ok();
        wait_for("it serves", PATIENCE, attach)
    }

    /// For qemu and libnbd programs.
    pub(crate) fn nbd_uri(&self, node: usize) -> String {
        format!(
            "nbd+unix:///{RES}?socket={}",
            self.nbd_socket(node).display()
        )
    }

    /// Starts `node`; its log is `NAME.log`.
    pub(crate) fn start(&mut self, node: usize) {
        self.start_with(node, |command| command);
    }

    pub(crate) fn start_all(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.start(*node));
    }

    /// Kills `node`, and starts it again.
    pub(crate) fn restart(&mut self, node: usize) {
        self.kill(node);
        self.start(node);
    }

    /// Starts a data node beside the one that serves, and waits until both replicas are UpToDate.
    #[track_caller]
    pub(crate) fn rejoin(&mut self, node: usize) {
        self.start(node);
        self.wait_both_up_to_date(1 - node);
    }

    /// Kills the other data node, and waits until `node` is Primary.
    #[track_caller]
    pub(crate) fn fail_over_to(&mut self, node: usize) {
        self.kill(1 - node);
        self.wait_primary(node);
    }

    /// Like [`Self::start`], with a command that `change` has modified.
    pub(crate) fn start_with(
        &mut self,
        node: usize,
        change: impl FnOnce(&mut Command) -> &mut Command,
    ) {
        let mut command = self.daemon(node);
        self.spawn(node, change(&mut command)).unwrap();
        self.have_answered[node].store(false, Ordering::Relaxed);
    }

    /// Waits until a node that was started answers for the first time, or has ended. On a busy machine a start takes
    /// longer than `twinadm` tries to connect.
    fn wait_started(&self, node: usize) {
        let Some(pid) = self.process_id(node) else {
            return;
        };
        if self.have_answered[node].load(Ordering::Relaxed) {
            return;
        }
        let has_ended = || {
            let stat = fs::read_to_string(format!("/proc/{pid}/stat"));
            stat.is_ok_and(|stat| stat.contains(") Z "))
        };
        poll(PATIENCE, || {
            (self.ask_status(node).is_some() || has_ended()).then_some(())
        });
        self.have_answered[node].store(true, Ordering::Relaxed);
    }

    pub(crate) fn pid(&self, node: usize) -> u32 {
        self.process_id(node).expect("the node runs")
    }

    /// Sends SIGTERM, and waits at most `limit` for the node to end in order.
    #[track_caller]
    pub(crate) fn terminate(&mut self, node: usize, limit: Duration) {
        let status = self.stop(node, limit).unwrap();
        assert!(status.success(), "{status}\n{}", self.logs());
    }

    /// Makes the metadata of `node` those of another boot, as after a restart of its host. Its daemon must
    /// not run. Returns whether the replica had been closed in order.
    pub(crate) fn reboot(&self, node: usize) -> bool {
        assert!(self.process_id(node).is_none(), "{} runs", NAMES[node]);
        let path = self.meta(node);
        let mut bytes = fs::read(&path).unwrap();
        let mut newest: Option<Superblock> = None;
        for offset in SUPERBLOCK_OFFSETS {
            let at = usize::try_from(offset.0).unwrap();
            let page = &mut bytes[at..at + PAGE_LEN];
            let before: &[u8; PAGE_LEN] = (&*page).try_into().unwrap();
            let Ok(mut superblock) = Superblock::decode(before) else {
                continue;
            };
            superblock.boot_id ^= 1;
            page.copy_from_slice(&superblock.encode());
            if newest
                .as_ref()
                .is_none_or(|it| it.sequence < superblock.sequence)
            {
                newest = Some(superblock);
            }
        }
        fs::write(&path, bytes).unwrap();
        !newest.expect("a superblock").open
    }

    /// Runs twinadm for `node`.
    pub(crate) fn adm(&self, node: usize, words: &[&str]) -> Ran {
        run(&mut self.adm_command(node, words))
    }

    /// Runs twinadm for `kvm-a`, then for `kvm-b`; both must succeed.
    #[track_caller]
    pub(crate) fn adm_on_both(&self, words: &[&str]) {
        self.adm(A, words).ok();
        self.adm(B, words).ok();
    }

    /// Like [`Self::adm`], but not started yet.
    pub(crate) fn adm_command(&self, node: usize, words: &[&str]) -> Command {
        self.wait_started(node);
        self.twinadm(node, words)
    }

    /// Sends a request about `node` to the daemon of `asked`, which passes it on.
    pub(crate) fn passed_on(&self, asked: usize, node: usize, words: &[&str]) -> Ran {
        self.wait_started(asked);
        run(Command::new(twinadm())
            .arg("--config")
            .arg(self.dir.join("etc"))
            .arg("--run-dir")
            .arg(self.run_dir(asked))
            .args(["--node", NAMES[node]])
            .args(words))
    }

    /// The resource as `node` sees it; `None` while it does not answer.
    pub(crate) fn status(&self, node: usize) -> Option<Value> {
        let ran = self.adm(node, &["status", RES, "--json"]);
        if ran.code != Some(0) {
            return None;
        }
        let mut status: Value = serde_json::from_str(&ran.stdout).expect("status --json is JSON");
        Some(status["resources"][0].take())
    }

    /// Like [`Self::status`], but asks the daemon directly, without a process for it: for frequent checks.
    pub(crate) fn query(&self, node: usize) -> Option<Value> {
        self.resource_status(node, RES)
    }

    /// The daemon's answer, which has the members of `status --json` with this resource alone, or those of an error:
    /// an arbitrator knows no resource.
    pub(crate) fn ask_status(&self, node: usize) -> Option<Value> {
        self.ask_about(node, "status", Some(RES))
    }

    /// Like [`Self::ask_status`], with all resources of the node. An arbitrator answers, too.
    pub(crate) fn ask_status_of_all(&self, node: usize) -> Option<Value> {
        self.ask_about(node, "status", None)
    }

    /// Waits until `wanted` accepts the status from `node`, and returns that status.
    #[track_caller]
    pub(crate) fn wait_status(
        &self,
        node: usize,
        what: &str,
        wanted: impl Fn(&Value) -> bool,
    ) -> Value {
        self.wait_status_within(PATIENCE, node, what, wanted)
    }

    /// Like [`Self::wait_status`], for what the daemon delays on purpose.
    #[track_caller]
    pub(crate) fn wait_status_within(
        &self,
        limit: Duration,
        node: usize,
        what: &str,
        wanted: impl Fn(&Value) -> bool,
    ) -> Value {
        self.expect(self.wait_resource(limit, node, what, wanted))
    }

    /// Waits until the status from `node` has this value at this JSON pointer, and returns that status.
    #[track_caller]
    pub(crate) fn wait_field(&self, node: usize, pointer: &str, value: impl Into<Value>) -> Value {
        let value = value.into();
        let what = format!("{pointer} is {value}");
        self.wait_status(node, &what, |it| it.pointer(pointer) == Some(&value))
    }

    /// Waits until the view of `node` has this many replicas in sync, and returns its status.
    #[track_caller]
    pub(crate) fn wait_in_sync(&self, node: usize, count: usize) -> Value {
        self.wait_status(node, &format!("{count} are in sync"), |status| {
            status["in_sync"].as_array().map(Vec::len) == Some(count)
        })
    }

    /// Waits until `node` is Primary, and returns its status.
    #[track_caller]
    pub(crate) fn wait_primary(&self, node: usize) -> Value {
        self.wait_status(node, "it serves", |status| status["role"] == "Primary")
    }

    /// Waits until either data node is Primary, and returns which.
    pub(crate) fn wait_any_primary(&self) -> usize {
        let serves = |node: &usize| {
            let status = self.query(*node);
            status.is_some_and(|status| status["role"] == "Primary")
        };
        wait_for("one of them serves", PATIENCE, || {
            [A, B].into_iter().find(serves)
        })
    }

    /// Waits until `primary` serves, and either data node may die. Returns the status of `primary`.
    #[track_caller]
    pub(crate) fn wait_both_up_to_date(&self, primary: usize) -> Value {
        self.expect(self.wait_mirrored(primary))
    }

    /// Panics with the logs after an error.
    #[track_caller]
    fn expect<T>(&self, result: Result<T, TestError>) -> T {
        match result {
            Ok(value) => value,
            Err(error) => panic!("{error}\n{}", self.logs()),
        }
    }

    /// Demotes the Primary by hand, and waits until the other data node knows that no node serves.
    #[track_caller]
    pub(crate) fn demote(&self, node: usize) {
        self.adm(node, &["secondary", RES]).ok();
        wait_for("the other node knows it", PATIENCE, || {
            let is_held = self.query(1 - node)?["held"] == true;
            let is_told = self.ask_about(1 - node, "why", Some(RES))?["peer"]["active"] == false;
            (is_held && is_told).then_some(())
        });
    }

    /// Waits until the data nodes are connected. `started` was started last: it is asked first, since the other one may
    /// not have noticed yet that the earlier connection ended.
    #[track_caller]
    pub(crate) fn wait_connected(&self, started: usize) {
        for node in [started, 1 - started] {
            self.wait_status(node, "it is connected", |status| {
                status["peers"][0]["connection"] == "Connected"
            });
        }
    }

    /// Panics unless the disks of both data nodes hold the same, and returns that.
    #[track_caller]
    pub(crate) fn compare_disks(&self) -> Vec<u8> {
        let [a, b] = [A, B].map(|node| fs::read(self.disk(node)).unwrap());
        assert!(a == b, "both disks hold the same");
        a
    }

    /// Like [`Self::compare_disks`], after the data nodes were killed.
    #[track_caller]
    pub(crate) fn kill_and_compare_disks(&mut self) -> Vec<u8> {
        self.kill(B);
        self.kill(A);
        self.compare_disks()
    }
}
