//! A pair and an arbitrator on loopback, in a directory that is removed at the end of the test.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use replicator::meta::{PAGE_LEN, Superblock, layout::SUPERBLOCK_OFFSETS};
use serde_json::{Value, json};

use crate::support::concurrency::Turn;
use crate::support::nbd::Nbd;
use crate::support::ports::Ports;
use crate::support::programs::{Ran, command_behind, poll, program, run, twinadm, wait_for};
use test_common::TestDir;

/// The data nodes, then the arbitrator.
pub(crate) const A: usize = 0;
pub(crate) const B: usize = 1;
pub(crate) const ARBITRATOR: usize = 2;
pub(crate) const NAMES: [&str; 3] = ["kvm-a", "kvm-b", "arb"];
/// The resource.
pub(crate) const RES: &str = "vm-web";
/// How long a healthy pair may take for anything.
pub(crate) const PATIENCE: Duration = Duration::from_secs(15);
/// How long a request to a volume that is served may take.
pub(crate) const LIMIT: Duration = Duration::from_secs(5);

/// What a cluster is made with.
pub(crate) struct Setup {
    pub(crate) disk_len: u64,
    pub(crate) timing: &'static str,
    /// Run in a network namespace of its own, where links can be cut (root only).
    pub(crate) namespace: bool,
    /// The data nodes have a second address: a LAN beside the backplane.
    pub(crate) second_path: bool,
    /// Lines of the resource's table.
    pub(crate) resource: &'static str,
    /// Lines of `[quorum]`.
    pub(crate) quorum: &'static str,
    /// Lines of `[nbd]`.
    pub(crate) nbd: &'static str,
    /// NBD by TCP.
    pub(crate) tcp: Tcp,
    /// Number of event loops of a data node; 0: as many as the daemon chooses.
    pub(crate) shards: u8,
    /// `[net] tls`; with any but "off" the nodes get their keys by `init` and `join`.
    pub(crate) tls: &'static str,
}

/// How NBD is served by TCP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tcp {
    Off,
    Clear,
    /// With the certificates of [`Cluster::tls_dir`], which the test makes.
    Tls,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            disk_len: 64 << 20,
            timing: "fast",
            namespace: false,
            second_path: false,
            resource: "",
            quorum: "",
            nbd: "",
            tcp: Tcp::Off,
            shards: 0,
            // To run all of these tests with TLS: TWINBLK_TEST_TLS=required cargo test --test process
            tls: match std::env::var("TWINBLK_TEST_TLS").as_deref() {
                Ok("required") => "required",
                Ok("control-only") => "control-only",
                _ => "off",
            },
        }
    }
}

/// The running cluster.
pub(crate) struct Cluster {
    pub(crate) dir: TestDir,
    pub(crate) ports: [u16; 3],
    nbd_ports: [u16; 2],
    children: [Option<Child>; 3],
    /// Whether each node that was started has answered since.
    have_answered: [AtomicBool; 3],
    /// The nodes have their keys, or need none. Keys are made before the first node starts.
    pub(crate) has_keys: bool,
    /// For each node, a command that runs its arguments on that node's host; empty: on this machine as it is.
    pub(crate) on_host: [Vec<String>; 3],
    namespace: Option<String>,
    shards: u8,
    _ports: Ports,
    /// `None`: the test holds it.
    _turn: Option<Turn>,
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
        fs::create_dir_all(dir.join("etc/resources.d")).unwrap();
        let namespace = setup.namespace.then(|| {
            let name = dir.file_name().unwrap().to_str().unwrap().to_owned();
            program("ip", &["netns", "add", &name]).ok();
            program("ip", &["-n", &name, "link", "set", "lo", "up"]).ok();
            name
        });
        let ports = Ports::take();
        let [a, b, arbitrator, nbd_a, nbd_b] = ports.all;
        let cluster = Self {
            dir,
            ports: [a, b, arbitrator],
            nbd_ports: [nbd_a, nbd_b],
            children: Default::default(),
            have_answered: Default::default(),
            has_keys: setup.tls == "off",
            on_host: Default::default(),
            namespace,
            shards: setup.shards,
            _ports: ports,
            _turn: turn,
        };
        for node in [A, B] {
            File::create(cluster.disk(node))
                .unwrap()
                .set_len(setup.disk_len)
                .unwrap();
        }
        cluster.configure(setup);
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
        for node in [A, B] {
            self.adm(node, &["create-md", RES]).ok();
        }
        // The arbitrator comes first: if it is not there yet, it is asked again only after a second.
        for node in [ARBITRATOR, A, B] {
            self.start(node);
        }
        for node in [A, B] {
            self.adm(node, &["up", RES]).ok();
        }
        // View 1 records the voters that were met by then, and a test may take one of them away at once.
        crate::support::programs::wait_for("all voters are met", PATIENCE, || {
            (self.ask_status(A)?["cluster"]["voters_seen"] == 3).then_some(())
        });
        self.adm(A, &["primary", RES]).ok();
        self.wait_both_up_to_date(A);
    }

    /// Like [`Self::bring_up`], but `kvm-b` stays off until [`Self::bring_up_peer`].
    pub(crate) fn bring_up_alone(&mut self) {
        for node in [A, B] {
            self.adm(node, &["create-md", RES]).ok();
        }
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

    /// `init` on `kvm-a` and, while its daemon runs, `join` on the others.
    fn make_keys(&mut self) {
        self.has_keys = true;
        let tokens = self.with_state(A, &["init", "lab"]).ok();
        self.start(A);
        for (node, token) in [B, ARBITRATOR].into_iter().zip(tokens.lines()) {
            self.with_state(node, &["join", token]).ok();
        }
        self.kill(A);
    }

    /// Runs twinadm for `node`, on its state directory.
    pub(crate) fn with_state(&self, node: usize, words: &[&str]) -> Ran {
        let state_dir = self.state_dir(node).display().to_string();
        self.adm(node, &[words, &["--state-dir", &state_dir]].concat())
    }

    pub(crate) fn state_dir(&self, node: usize) -> PathBuf {
        self.dir.join(NAMES[node]).join("state")
    }

    fn configure(&self, setup: &Setup) {
        let [a, b, arbitrator] = self.ports;
        let dir = self.dir.display();
        let (timing, resource, tls) = (setup.timing, setup.resource, setup.tls);
        let quorum = setup.quorum;
        let nbd = self.nbd_table(setup.tcp) + setup.nbd;
        let addresses = |port: u16, node: u8| match setup.second_path {
            true => format!("\"127.1.0.{node}:{port}\", \"127.2.0.{node}:{port}\""),
            false => format!("\"127.0.0.1:{port}\""),
        };
        let (at_a, at_b) = (addresses(a, 1), addresses(b, 2));
        fs::write(
            self.dir.join("etc/twinblk.toml"),
            format!(
                "config-version = 1\n[cluster]\nname = \"lab\"\n\
                 [node.kvm-a]\naddress = [{at_a}]\n\
                 [node.kvm-b]\naddress = [{at_b}]\n\
                 [node.arb]\nrole = \"arbitrator\"\naddress = [\"127.0.0.1:{arbitrator}\"]\n\
                 [quorum]\ntiming = \"{timing}\"\nwatchdog = \"off\"\n{quorum}[net]\ntls = \"{tls}\"\n\
                 [metrics]\nlisten = \"\"\n[nbd]\n{nbd}"
            ),
        )
        .unwrap();
        fs::write(
            self.resource_file(),
            format!(
                "[resource.{RES}]\n{resource}[[resource.{RES}.volume]]\nid = 0\n\
                 disk = {{ kvm-a = \"{dir}/kvm-a.img\", kvm-b = \"{dir}/kvm-b.img\" }}\n\
                 meta = {{ kvm-a = \"{dir}/kvm-a.md\", kvm-b = \"{dir}/kvm-b.md\" }}\n"
            ),
        )
        .unwrap();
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

    /// The configuration that `node` has; all have the same unless a test wrote others.
    fn etc(&self, node: usize) -> PathBuf {
        let own = self.dir.join(format!("etc-{}", NAMES[node]));
        match own.exists() {
            true => own,
            false => self.dir.join("etc"),
        }
    }

    pub(crate) fn disk(&self, node: usize) -> PathBuf {
        self.dir.join(format!("{}.img", NAMES[node]))
    }

    pub(crate) fn run_dir(&self, node: usize) -> PathBuf {
        self.dir.join(NAMES[node]).join("run")
    }

    pub(crate) fn nbd_socket(&self, node: usize) -> PathBuf {
        self.run_dir(node).join(format!("nbd/{RES}.sock"))
    }

    /// A guest's connection to the volume on `node`.
    #[track_caller]
    pub(crate) fn attach(&self, node: usize) -> Nbd {
        Nbd::attach(&self.nbd_socket(node), RES, LIMIT).unwrap()
    }

    /// For qemu and libnbd programs.
    pub(crate) fn nbd_uri(&self, node: usize) -> String {
        format!(
            "nbd+unix:///{RES}?socket={}",
            self.nbd_socket(node).display()
        )
    }

    /// The command that starts `node`.
    pub(crate) fn daemon(&self, node: usize) -> Command {
        let daemon = if node == ARBITRATOR {
            env!("CARGO_BIN_EXE_twinblk-arbitrator")
        } else {
            env!("CARGO_BIN_EXE_twinblkd")
        };
        let mut command = match &self.namespace {
            Some(namespace) => {
                let mut command = Command::new("ip");
                command.args(["netns", "exec", namespace, daemon]);
                command
            }
            None => command_behind(&self.on_host[node], daemon),
        };
        if self.shards > 0 {
            command.env("TWINBLK_TEST_SHARDS", self.shards.to_string());
        }
        command
            .arg("--config")
            .arg(self.etc(node))
            .args(["--node", NAMES[node], "--state-dir"])
            .arg(self.state_dir(node))
            .arg("--run-dir")
            .arg(self.run_dir(node))
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        command
    }

    /// Starts `node`; its log is `NAME.log`.
    pub(crate) fn start(&mut self, node: usize) {
        self.start_with(node, |command| command);
    }

    /// Like [`Self::start`], with a command that `change` has modified.
    pub(crate) fn start_with(
        &mut self,
        node: usize,
        change: impl FnOnce(&mut Command) -> &mut Command,
    ) {
        if !self.has_keys {
            self.make_keys();
        }
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.dir.join(format!("{}.log", NAMES[node])))
            .unwrap();
        // In a process group of its own, so that Ctrl-C does not reach it: `Drop` ends it.
        let mut command = self.daemon(node);
        let child = change(&mut command)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .process_group(0)
            .spawn()
            .unwrap();
        self.children[node] = Some(child);
        self.have_answered[node].store(false, Ordering::Relaxed);
    }

    /// Waits until a node that was started answers for the first time, or has ended. On a busy machine a start takes
    /// longer than `twinadm` tries to connect.
    fn wait_started(&self, node: usize) {
        let Some(child) = &self.children[node] else {
            return;
        };
        if self.have_answered[node].load(Ordering::Relaxed) {
            return;
        }
        let has_ended = || {
            let stat = fs::read_to_string(format!("/proc/{}/stat", child.id()));
            stat.is_ok_and(|stat| stat.contains(") Z "))
        };
        poll(PATIENCE, || {
            (self.ask_status(node).is_some() || has_ended()).then_some(())
        });
        self.have_answered[node].store(true, Ordering::Relaxed);
    }

    pub(crate) fn pid(&self, node: usize) -> u32 {
        self.children[node]
            .as_ref()
            .map(Child::id)
            .expect("the node runs")
    }

    /// Whether the node was started, and not ended since by the test.
    pub(crate) fn runs(&self, node: usize) -> bool {
        self.children[node].is_some()
    }

    /// Kills the node by SIGKILL, and waits for its end.
    pub(crate) fn kill(&mut self, node: usize) {
        if let Some(mut child) = self.children[node].take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    /// Sends SIGTERM, and waits at most `limit` for the node to end in order.
    pub(crate) fn terminate(&mut self, node: usize, limit: Duration) {
        self.signal(node, Signal::SIGTERM);
        let mut child = self.children[node].take().expect("the node runs");
        let status = wait_for("the daemon ends on SIGTERM", limit, || {
            child.try_wait().unwrap()
        });
        assert!(status.success(), "{status}");
    }

    pub(crate) fn signal(&self, node: usize, signal: Signal) {
        let pid = i32::try_from(self.pid(node)).unwrap();
        kill(Pid::from_raw(pid), signal).unwrap();
    }

    /// Makes the metadata of `node` those of another boot, as after a restart of its host. Its daemon must
    /// not run. Returns whether the replica had been closed in order.
    pub(crate) fn reboot(&self, node: usize) -> bool {
        assert!(self.children[node].is_none(), "{} runs", NAMES[node]);
        let path = self.dir.join(format!("{}.md", NAMES[node]));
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

    /// Blocks everything that is sent to the data nodes' first addresses, or lets it pass again. Needs
    /// [`Setup::namespace`] and [`Setup::second_path`].
    pub(crate) fn cut_first_path(&self, cut: bool) {
        let namespace = self.namespace.as_ref().expect("a namespace to cut in");
        let order = if cut { "add" } else { "del" };
        let route = [
            "route",
            order,
            "blackhole",
            "127.1.0.0/16",
            "table",
            "local",
        ];
        program("ip", &[&["-n", namespace][..], &route].concat()).ok();
    }

    /// Drops every packet to and from `node`, or none. Needs [`Setup::namespace`].
    pub(crate) fn isolate(&self, node: usize, cut: bool) {
        if !cut {
            return self.nft("flush ruleset");
        }
        let port = self.ports[node];
        self.drop_packets(["dport", "sport"].into_iter().flat_map(|direction| {
            ["tcp", "udp"].map(|protocol| format!("{protocol} {direction} {port}"))
        }));
    }

    /// Blocks all traffic between the data nodes, and none to or from the arbitrator. Needs
    /// [`Setup::namespace`]; [`Self::isolate`] heals it.
    pub(crate) fn cut_between_data_nodes(&self) {
        let (a, b) = (self.ports[A], self.ports[B]);
        self.drop_packets([(a, b), (b, a)].into_iter().flat_map(|(from, to)| {
            [
                format!("udp sport {from} udp dport {to}"),
                // Data connections come from any port, so they are matched by the data nodes' own ports.
                format!("tcp dport {to}"),
                format!("tcp sport {to}"),
            ]
        }));
    }

    /// Drops the packets that any of these expressions of nft(8) matches.
    fn drop_packets(&self, matches: impl Iterator<Item = String>) {
        self.nft(
            "add table inet cut; add chain inet cut wall { type filter hook input priority 0; }",
        );
        for packets in matches {
            self.nft(&format!("add rule inet cut wall {packets} drop"));
        }
    }

    /// Changes the packet filter of [`Setup::namespace`].
    pub(crate) fn nft(&self, rule: &str) {
        let namespace = self.namespace.as_ref().expect("a namespace to cut in");
        program("ip", &["netns", "exec", namespace, "nft", rule]).ok();
    }

    /// Runs twinadm for `node`.
    pub(crate) fn adm(&self, node: usize, words: &[&str]) -> Ran {
        run(&mut self.adm_command(node, words))
    }

    /// Like [`Self::adm`], but not started yet.
    pub(crate) fn adm_command(&self, node: usize, words: &[&str]) -> Command {
        self.wait_started(node);
        let mut command = command_behind(&self.on_host[node], twinadm());
        command
            .arg("--config")
            .arg(self.etc(node))
            .arg("--run-dir")
            .arg(self.run_dir(node))
            .args(["--node", NAMES[node]])
            .args(words);
        command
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
    pub(crate) fn look(&self, node: usize) -> Option<Value> {
        let mut status = self.ask_status(node)?;
        Some(status.get_mut("resources")?.get_mut(0)?.take())
    }

    /// The daemon's answer, which has the members of `status --json` with this resource alone, or those of an error:
    /// an arbitrator knows no resource.
    pub(crate) fn ask_status(&self, node: usize) -> Option<Value> {
        self.ask(node, "status", Some(RES))
    }

    /// Like [`Self::ask_status`], with all resources of the node. An arbitrator answers, too.
    pub(crate) fn ask_status_of_all(&self, node: usize) -> Option<Value> {
        self.ask(node, "status", None)
    }

    /// What the daemon answers to a question about a resource, or about all.
    fn ask(&self, node: usize, verb: &str, resource: Option<&str>) -> Option<Value> {
        let mut socket = UnixStream::connect(self.run_dir(node).join("control.sock")).ok()?;
        socket.set_read_timeout(Some(LIMIT)).ok()?;
        let question = json!({ "verb": verb, "resource": resource });
        socket.write_all(format!("{question}\n").as_bytes()).ok()?;
        let mut answer = String::new();
        BufReader::new(socket).read_line(&mut answer).ok()?;
        serde_json::from_str(&answer).ok()
    }

    /// Waits until `wanted` accepts the status from `node`, and returns that status.
    #[track_caller]
    pub(crate) fn wait_status(
        &self,
        node: usize,
        what: &str,
        wanted: impl Fn(&Value) -> bool,
    ) -> Value {
        let mut last = None;
        let found = poll(PATIENCE, || {
            let status = self.look(node)?;
            if wanted(&status) {
                return Some(status);
            }
            last = Some(status);
            None
        });
        found.unwrap_or_else(|| {
            panic!(
                "waited in vain until {what} on {}: {last:#?}\n{}",
                NAMES[node],
                self.logs()
            )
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
            let status = self.look(*node);
            status.is_some_and(|status| status["role"] == "Primary")
        };
        wait_for("one of them serves", PATIENCE, || {
            [A, B].into_iter().find(serves)
        })
    }

    /// Waits until `primary` serves, both replicas are equal and in the agreed view, and both data nodes see every node
    /// that runs: then either of them may die. Returns the status of `primary`.
    #[track_caller]
    pub(crate) fn wait_both_up_to_date(&self, primary: usize) -> Value {
        let running = self.children.iter().flatten().count();
        let sees_all = |status: &Value| status["cluster"]["voters_seen"] == running;
        let mut last = None;
        let found = poll(PATIENCE, || {
            // Right after a node was killed, the other one still reports it as it was. So the peer is asked first: once
            // it has a connection, the Primary has forgotten the one before.
            let there = self.ask_status(1 - primary)?;
            let mut here = self.ask_status(primary)?;
            let (theirs, ours) = (&there["resources"][0], &here["resources"][0]);
            let is_whole = is_mirrored(theirs, "Secondary", "Primary")
                && is_mirrored(ours, "Primary", "Secondary")
                && theirs["view"] == ours["view"]
                && sees_all(&there)
                && sees_all(&here);
            // A view without the peer may have been proposed just before that came back.
            if is_whole && self.is_settled(primary, &ours["view"]) {
                return Some(here["resources"][0].take());
            }
            last = Some([there, here]);
            None
        });
        found.unwrap_or_else(|| {
            panic!(
                "waited in vain until both are UpToDate: {last:#?}\n{}",
                self.logs()
            )
        })
    }

    /// Whether this is the newest view, and the controller of `node` is not having another one decided.
    fn is_settled(&self, node: usize, view: &Value) -> bool {
        let why = self.ask(node, "why", Some(RES)).unwrap_or_default();
        why["view"]["number"] == *view && why["proposal"].is_null()
    }

    /// Demotes the Primary by hand, and waits until the other data node knows that no node serves.
    #[track_caller]
    pub(crate) fn demote(&self, node: usize) {
        self.adm(node, &["secondary", RES]).ok();
        wait_for("the other node knows it", PATIENCE, || {
            let is_held = self.look(1 - node)?["held"] == true;
            let is_told = self.ask(1 - node, "why", Some(RES))?["peer"]["active"] == false;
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

    /// The end of each node's log, for a failed test's message.
    pub(crate) fn logs(&self) -> String {
        let tail = |node: &str| {
            let text = fs::read_to_string(self.dir.join(format!("{node}.log"))).unwrap_or_default();
            let lines: Vec<&str> = text.lines().collect();
            format!(
                "-- {node}\n{}\n",
                lines[lines.len().saturating_sub(25)..].join("\n")
            )
        };
        NAMES.map(tail).concat()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for child in self.children.iter_mut().flatten() {
            child.kill().ok();
            child.wait().ok();
        }
        if let Some(namespace) = &self.namespace {
            run(Command::new("ip").args(["netns", "del", namespace]));
        }
    }
}

/// The peer's replica of the first volume, in what [`Cluster::status`] returned.
pub(crate) fn pair(status: &Value) -> &Value {
    &status["peers"][0]["volumes"][0]
}

/// Whether a node has this role and its peer the other one, and both replicas are equal and in the agreed view.
fn is_mirrored(resource: &Value, role: &str, other: &str) -> bool {
    let replication = pair(resource)["replication"].as_str();
    let in_sync = resource["in_sync"].as_array();
    resource["role"] == role
        && resource["peers"][0]["role"] == other
        && resource["volumes"][0]["disk"] == "UpToDate"
        && pair(resource)["disk"] == "UpToDate"
        && replication.is_some_and(|it| ["Established", "VerifyS", "VerifyT"].contains(&it))
        && in_sync.is_some_and(|nodes| nodes.len() == 2)
}
