//! The three processes of the demo: their directory, configuration and addresses, and the faults that they
//! can suffer.

mod hosts;
mod marks;
mod power;
mod remains;
mod wiring;

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use nix::fcntl::OFlag;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::Pid;
use replicator::admin::{Response, Status, Verb};

use super::error::DemoError;
use super::fault_disk::FaultDisk;
use super::interrupt::Interrupt;
use super::network::Network;
use super::relay::Relay;
use crate::client::Conversation;
use crate::clock::now;
pub(super) use marks::{AtMark, Mark};
pub(super) use remains::Image;

/// Nodes of the demo: two data nodes, then the arbitrator.
pub(super) const NODES: usize = 3;
/// The first Primary.
pub(super) const A: usize = 0;
/// Its peer.
pub(super) const B: usize = 1;
/// The arbitrator.
pub(super) const ARBITRATOR: usize = 2;
/// Their names.
pub(super) const NAMES: [&str; NODES] = ["kvm-a", "kvm-b", "arb"];
/// The resource.
pub(super) const RESOURCE: &str = "vm-demo";
/// Bytes of each disk.
pub(super) const DISK_LEN: u64 = 256 << 20;
/// The same for hosts that can lose power.
const VOLATILE_DISK_LEN: u64 = 16 << 20;

/// Longest path in bytes that a socket can have: what Linux accepts, less the final zero.
const SOCKET_PATH_LEN_MAX: usize = 107;
/// How long a verb may take: twice what its own timeout allows it.
const VERB_LIMIT: Duration = Duration::from_secs(20);
/// The cluster.
const CLUSTER: &str = "demo";
/// What a data node logs with each view that may lack acknowledged writes.
const LOSS_WORDS: &str = "acknowledged writes may be missing";
/// What follows the number of a view in which a node began to serve.
const BEGUN: [&str; 2] = [" (TookOver)", " (Recovered)"];
/// How many bytes of a child's log are quoted when it ended by itself.
const LAST_WORDS_LEN: usize = 600;
/// A node that stopped itself at a mark goes on after this time at the earliest: others have taken over by then.
const STOPPED_AT_MARK: Duration = Duration::from_secs(1);

/// How fast each node's clock runs, in millionths of the true rate, if all are right.
pub(super) const TRUE_CLOCKS: [u64; NODES] = [1_000_000; NODES];

/// What a cluster is made with.
pub(super) struct Setup {
    /// Part of the directory's name.
    pub(super) seed: u64,
    /// The nodes reach each other only through a relay that can be cut.
    pub(super) relayed: bool,
    /// The directory is kept at the end.
    pub(super) keep: bool,
    /// `[quorum] timing`.
    pub(super) timing: &'static str,
    /// `[resync] max-rate` in MiB/s; `None`: the default.
    pub(super) resync_rate: Option<u64>,
    /// Lines of the resource's table.
    pub(super) resource: &'static str,
    /// `[net] tls`; with any but "off" the nodes need [`Cluster::make_keys`].
    pub(super) tls: &'static str,
    /// How fast each node's clock runs: see [`TRUE_CLOCKS`].
    pub(super) clocks: [u64; NODES],
    /// Hosts can lose power, and their disks what was not flushed. Then the disks are smaller, since they are in
    /// memory, and the nodes need [`Cluster::has_disks`].
    pub(super) volatile: bool,
    /// Each node has a host of its own, and the thread that prepares the cluster becomes their client for good: see
    /// [`Network::enter`].
    pub(super) own_hosts: bool,
    /// Directory of the programs.
    pub(super) programs: PathBuf,
    pub(super) unusual: Unusual,
}

/// What most clusters leave as it is.
#[derive(Default)]
pub(super) struct Unusual {
    /// Bytes of each disk.
    pub(super) disk_len: Option<u64>,
    /// More lines of `[quorum]`.
    pub(super) quorum: String,
    /// The resource prefers no node.
    pub(super) no_preference: bool,
}

impl Setup {
    /// Bytes of each disk.
    pub(super) fn disk_len(&self) -> u64 {
        self.unusual.disk_len.unwrap_or(match self.volatile {
            true => VOLATILE_DISK_LEN,
            false => DISK_LEN,
        })
    }
}

/// The processes and files of the demo. Dropping it kills the processes, and removes the directory unless it
/// is kept.
pub(super) struct Cluster {
    dir: PathBuf,
    keep: bool,
    twinadm: PathBuf,
    programs: [PathBuf; NODES],
    children: [Option<Child>; NODES],
    /// `None`: all nodes are on loopback.
    network: Option<Network>,
    /// One for each network, or none.
    relays: Vec<Relay>,
    clocks: [u64; NODES],
    /// What each node was started to do.
    at_mark: [Option<AtMark>; NODES],
    /// How many killed themselves.
    pub(super) deaths_at_marks: u64,
    /// How many stopped themselves.
    pub(super) stops_at_marks: u64,
    /// Since when each node is known to have stopped itself.
    stopped_since: [Option<Instant>; NODES],
    /// Which nodes the demo has stopped.
    paused: [bool; NODES],
    /// Data and metadata of each data node, if their hosts can lose power.
    disks: Vec<[FaultDisk; 2]>,
    /// Which hosts have lost power, and booted again.
    rebooted: [bool; NODES],
}

impl Cluster {
    /// Makes the directory, the disks and the configuration; starts nothing yet.
    pub(super) fn prepare(setup: &Setup) -> Result<Self, DemoError> {
        let daemon = program(&setup.programs, "twinblkd")?;
        let arbitrator = program(&setup.programs, "twinblk-arbitrator")?;
        let network = setup.own_hosts.then(Network::enter).transpose();
        let network = network.map_err(|error| DemoError::io("making namespaces", error))?;
        let mut cluster = Self {
            dir: make_dir(setup.seed)?,
            keep: setup.keep,
            twinadm: program(&setup.programs, "twinadm")?,
            programs: [daemon.clone(), daemon, arbitrator],
            children: Default::default(),
            network,
            relays: Vec::new(),
            clocks: setup.clocks,
            at_mark: [None; NODES],
            deaths_at_marks: 0,
            stops_at_marks: 0,
            stopped_since: [None; NODES],
            paused: [false; NODES],
            disks: Vec::new(),
            rebooted: [false; NODES],
        };
        match setup.volatile {
            true => cluster.make_volatile_disks(setup.disk_len())?,
            false => cluster.make_disks(setup.disk_len())?,
        }
        cluster.configure(setup)?;
        Ok(cluster)
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Keeps the directory when this is dropped.
    pub(super) fn keep(&mut self) {
        self.keep = true;
    }

    /// The backing file of a data node.
    pub(super) fn disk(&self, node: usize) -> PathBuf {
        self.dir.join(format!("{}.img", NAMES[node]))
    }

    /// The NBD socket of a data node.
    pub(super) fn socket(&self, node: usize) -> PathBuf {
        self.run_dir(node)
            .join("nbd")
            .join(format!("{RESOURCE}.sock"))
    }

    pub(super) fn journal(&self) -> PathBuf {
        self.dir.join("journal")
    }

    /// Gives each node its keys, as an operator does. None of them may run yet.
    pub(super) fn make_keys(&mut self, interrupt: &Interrupt) -> Result<(), DemoError> {
        let dirs: [_; NODES] = std::array::from_fn(|it| self.state_dir(it).display().to_string());
        let tokens = self.verb(A, &["init", CLUSTER, "--state-dir", &dirs[A]], interrupt)?;
        self.start(A)?;
        for (node, token) in [B, ARBITRATOR].into_iter().zip(tokens.lines()) {
            self.verb(
                node,
                &["join", token, "--state-dir", &dirs[node]],
                interrupt,
            )?;
        }
        self.kill(A);
        Ok(())
    }

    /// Starts a node's process; its log is `NAME.log`.
    pub(super) fn start(&mut self, node: usize) -> Result<(), DemoError> {
        self.start_until(node, None)
    }

    /// Like [`Self::start`], but the node kills or stops itself at a mark.
    pub(super) fn start_until(
        &mut self,
        node: usize,
        mark: Option<AtMark>,
    ) -> Result<(), DemoError> {
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.log(node))
            .map_err(|error| DemoError::io("opening a log", error))?;
        let mut command = self.program_after_boot(node);
        command
            .arg("--config")
            .arg(self.config_dir(node))
            .args(["--node", NAMES[node], "--state-dir"])
            .arg(self.state_dir(node))
            .arg("--run-dir")
            .arg(self.run_dir(node))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            // Ctrl-C must reach only the demo, which ends its children itself.
            .process_group(0);
        if self.clocks != TRUE_CLOCKS {
            command.env("TWINBLK_TEST_CLOCK_RATE", self.clocks[node].to_string());
        }
        if let Some(mark) = mark {
            let (variable, value) = mark.variable();
            command.env(variable, value);
        }
        self.at_mark[node] = mark;
        self.stopped_since[node] = None;
        let child = command
            .spawn()
            .map_err(|error| DemoError::io(format!("starting {}", NAMES[node]), error))?;
        self.children[node] = Some(child);
        Ok(())
    }

    /// Kills the node by SIGKILL and waits for its end.
    pub(super) fn kill(&mut self, node: usize) {
        if let Some(mut child) = self.children[node].take() {
            signal(&child, Signal::SIGKILL);
            // A killed process ends only once its disk has answered.
            self.set_disk(node, None);
            end(&mut child);
        }
    }

    /// Kills several nodes at once: none outlives another by more than two system calls.
    pub(super) fn kill_all(&mut self, nodes: &[usize]) {
        for child in nodes
            .iter()
            .filter_map(|node| self.children[*node].as_ref())
        {
            signal(child, Signal::SIGKILL);
        }
        for node in nodes {
            self.kill(*node);
        }
    }

    /// Sends SIGSTOP or SIGCONT to the node.
    pub(super) fn pause(&mut self, node: usize, stop: bool) {
        self.paused[node] = stop;
        if let Some(child) = &self.children[node] {
            signal(
                child,
                if stop {
                    Signal::SIGSTOP
                } else {
                    Signal::SIGCONT
                },
            );
        }
    }

    /// How many takeovers a data node reported that may lack acknowledged writes. Later views repeat the warning.
    pub(super) fn reported_losses(&self) -> u64 {
        let mut views = BTreeSet::new();
        for node in [A, B] {
            let log = fs::read(self.log(node)).unwrap_or_default();
            let log = String::from_utf8_lossy(&log);
            let lossy = log.lines().filter(|line| line.contains(LOSS_WORDS));
            let told = lossy.filter_map(|line| {
                let (before, _) = BEGUN.iter().find_map(|cause| line.split_once(cause))?;
                before.rsplit(' ').next()
            });
            views.extend(told.map(str::to_owned));
        }
        views.len() as u64
    }

    /// Lets a node that has stopped itself go on, once that was long enough.
    fn wake(&mut self, node: usize) {
        let stops = matches!(self.at_mark[node], Some(AtMark::Stop(_))) && !self.paused[node];
        let Some(child) = self.children[node].as_ref().filter(|_| stops) else {
            return;
        };
        if !is_stopped(child) {
            self.stopped_since[node] = None;
            return;
        }
        let since = *self.stopped_since[node].get_or_insert_with(|| {
            self.stops_at_marks += 1;
            now()
        });
        if now() - since >= STOPPED_AT_MARK {
            signal(child, Signal::SIGCONT);
        }
    }

    /// Fails if a child ended that the demo did not kill, except at a mark: see [`AtMark`].
    pub(super) fn check(&mut self) -> Result<(), DemoError> {
        for node in [A, B, ARBITRATOR] {
            self.wake(node);
            let Some(child) = &mut self.children[node] else {
                continue;
            };
            if let Ok(Some(status)) = child.try_wait() {
                self.children[node] = None;
                let dies = matches!(self.at_mark[node], Some(AtMark::Die(_)));
                if dies && status.signal() == Some(Signal::SIGKILL as i32) {
                    self.deaths_at_marks += 1;
                    self.start(node)?;
                    continue;
                }
                return Err(DemoError::ChildEnded {
                    node: NAMES[node].to_owned(),
                    status: status.to_string(),
                    words: last_words(&self.log(node)),
                });
            }
        }
        Ok(())
    }

    /// Runs a verb of `twinadm` for `node`, and returns what it printed.
    pub(super) fn verb(
        &self,
        node: usize,
        words: &[&str],
        interrupt: &Interrupt,
    ) -> Result<String, DemoError> {
        let mut child = self
            .on_host(node, &self.twinadm)
            .arg("--config")
            .arg(self.config_dir(node))
            .arg("--run-dir")
            .arg(self.run_dir(node))
            .args(["--node", NAMES[node], "--timeout", "10s"])
            .args(words)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0)
            .spawn()
            .map_err(|error| DemoError::io("starting twinadm", error))?;
        // Its few lines fit into a pipe, so it never waits for us to read.
        let ended = interrupt.wait_for(
            &format!("`twinadm {}` ends", words.join(" ")),
            VERB_LIMIT,
            || {
                child
                    .try_wait()
                    .map_err(|error| DemoError::io("waiting for twinadm", error))
            },
        );
        if ended.is_err() {
            end(&mut child);
        }
        ended?;
        let output = child
            .wait_with_output()
            .map_err(|error| DemoError::io("reading twinadm", error))?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        Err(DemoError::Verb {
            verb: words.join(" "),
            node: NAMES[node].to_owned(),
            words: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        })
    }

    /// What `node` says of the resource; `None` while it does not answer.
    pub(super) fn status(
        &self,
        node: usize,
        interrupt: &Interrupt,
    ) -> Result<Option<Status>, DemoError> {
        match self.verb(node, &["status", RESOURCE, "--json"], interrupt) {
            Ok(text) => Ok(serde_json::from_str(&text).ok()),
            Err(DemoError::Verb { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Like [`Self::status`], but asks the daemon directly, without a process for it: for frequent checks.
    pub(super) fn look(&self, node: usize) -> Option<Status> {
        let resource = Some(RESOURCE.to_owned());
        match self.ask(node, Verb::Status { resource })? {
            Response::Status(status) => Some(*status),
            _ => None,
        }
    }

    /// The answer of a node's daemon to a question that needs no waiting; `None` if it gives none.
    pub(super) fn ask(&self, node: usize, verb: Verb) -> Option<Response> {
        // Else its answer would be waited for, and nothing could let it go on meanwhile.
        if self.children[node].as_ref().is_some_and(is_stopped) {
            return None;
        }
        let run_dir = self.run_dir(node);
        let no_wait = Some(Duration::ZERO);
        let question = Conversation::begin(&run_dir, Duration::ZERO, &verb.into(), no_wait);
        question.and_then(|it| it.finish(|_| {})).ok()
    }

    fn node_dir(&self, node: usize) -> PathBuf {
        self.dir.join(NAMES[node])
    }

    fn state_dir(&self, node: usize) -> PathBuf {
        self.node_dir(node).join("state")
    }

    fn run_dir(&self, node: usize) -> PathBuf {
        self.node_dir(node).join("run")
    }

    fn log(&self, node: usize) -> PathBuf {
        self.dir.join(format!("{}.log", NAMES[node]))
    }

    /// The node's configuration directory. All nodes share one, unless a relay gives each of them its own
    /// addresses.
    fn config_dir(&self, node: usize) -> PathBuf {
        if !self.relays.is_empty() {
            self.node_dir(node).join("etc")
        } else {
            self.dir.join("etc")
        }
    }

    fn make_disks(&self, len: u64) -> Result<(), DemoError> {
        for node in [A, B] {
            File::create_new(self.disk(node))
                .and_then(|file| file.set_len(len))
                .map_err(|error| DemoError::io("making a sparse disk", error))?;
        }
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.kill_all(&[A, B, ARBITRATOR]);
        if self.keep {
            drop(self.release_disks());
        } else {
            // A file that is mounted cannot be removed.
            self.disks.clear();
            drop(fs::remove_dir_all(&self.dir));
        }
    }
}

fn write_config(
    dir: &Path,
    addresses: [Vec<SocketAddr>; NODES],
    disks: &[PathBuf; 2],
    setup: &Setup,
) -> io::Result<()> {
    let [a, b, arbitrator] = addresses.map(|of_node| {
        let quoted: Vec<_> = of_node.iter().map(|it| format!("\"{it}\"")).collect();
        quoted.join(", ")
    });
    let [disk_a, disk_b] = disks.each_ref().map(|disk| disk.display());
    let (timing, tls, resource) = (setup.timing, setup.tls, setup.resource);
    let resync = setup.resync_rate.map_or_else(String::new, |rate| {
        format!("[resync]\nmax-rate = \"{rate}MiB/s\"\n")
    });
    let insecure = match setup.own_hosts && tls == "off" {
        true => "insecure = true\n",
        false => "",
    };
    let quorum = &setup.unusual.quorum;
    let prefer = match setup.unusual.no_preference {
        true => "",
        false => "prefer = \"kvm-a\"\nfailback = \"never\"\n",
    };
    fs::create_dir_all(dir.join("resources.d"))?;
    fs::write(
        dir.join("twinblk.toml"),
        format!(
            "config-version = 1\n[cluster]\nname = \"{CLUSTER}\"\n\
             [node.kvm-a]\naddress = [{a}]\n[node.kvm-b]\naddress = [{b}]\n\
             [node.arb]\nrole = \"arbitrator\"\naddress = [{arbitrator}]\n\
             [quorum]\ntiming = \"{timing}\"\nwatchdog = \"off\"\n{quorum}[net]\ntls = \"{tls}\"\n\
             {insecure}[metrics]\nlisten = \"\"\n{resync}"
        ),
    )?;
    fs::write(
        dir.join("resources.d").join(format!("{RESOURCE}.toml")),
        format!(
            "[resource.{RESOURCE}]\n{prefer}{resource}\
             [[resource.{RESOURCE}.volume]]\nid = 0\nsize = \"{}MiB\"\n\
             disk = {{ kvm-a = \"{disk_a}\", kvm-b = \"{disk_b}\" }}\n\
             meta = {{ kvm-a = \"{disk_a}.md\", kvm-b = \"{disk_b}.md\" }}\n",
            setup.disk_len() >> 20
        ),
    )
}

/// Makes a private directory on a filesystem that takes direct I/O, with a path short enough for sockets in
/// it.
fn make_dir(seed: u64) -> Result<PathBuf, DemoError> {
    let name = format!("twinblk-demo-{}-{seed:x}", std::process::id());
    let longest = format!("{}/run/nbd/{RESOURCE}.sock", NAMES[A]);
    let bases = [
        std::env::temp_dir(),
        PathBuf::from("/tmp"),
        PathBuf::from("/var/tmp"),
    ];
    let mut last = io::Error::from(io::ErrorKind::NotFound);
    for base in bases {
        let dir = base.join(&name);
        if dir.join(&longest).as_os_str().len() > SOCKET_PATH_LEN_MAX {
            continue;
        }
        if let Err(error) = fs::DirBuilder::new().mode(0o700).create(&dir) {
            last = error;
            continue;
        }
        match takes_direct_io(&dir) {
            Ok(()) => return Ok(dir),
            Err(error) => last = error,
        }
        drop(fs::remove_dir_all(&dir));
    }
    Err(DemoError::io(
        "making a directory for direct I/O in the temporary directories",
        last,
    ))
}

fn takes_direct_io(dir: &Path) -> io::Result<()> {
    let probe = dir.join("probe");
    OpenOptions::new()
        .create_new(true)
        .write(true)
        .custom_flags(OFlag::O_DIRECT.bits())
        .open(&probe)?;
    fs::remove_file(probe)
}

/// The directory of the running program.
pub(super) fn own_dir() -> Result<PathBuf, DemoError> {
    let program = std::env::current_exe()
        .map_err(|error| DemoError::io("finding this program's own file", error))?;
    Ok(program.parent().unwrap_or(Path::new("/")).to_owned())
}

/// Finds a program in `dir`, where cargo puts all of them, or where the packages install it if `dir` is their `bin`.
/// `PATH` is not searched: it may lead to another version, and that of a user lacks `sbin`.
fn program(dir: &Path, program: &'static str) -> Result<PathBuf, DemoError> {
    let packaged = ["sbin", "libexec/twinblk"].map(|name| dir.with_file_name(name));
    let dirs = std::iter::once(dir.to_owned()).chain(packaged);
    let found = dirs.map(|it| it.join(program)).find(|it| it.is_file());
    found.ok_or_else(|| DemoError::NoProgram {
        program,
        dir: dir.display().to_string(),
    })
}

/// Sends a signal to a child. Its process id cannot belong to another process yet, since only this one reaps
/// it.
fn signal(child: &Child, signal: Signal) {
    if let Ok(id) = i32::try_from(child.id()) {
        // This fails only if the child has ended.
        kill(Pid::from_raw(id), signal).ok();
    }
}

fn is_stopped(child: &Child) -> bool {
    let look = WaitPidFlag::WSTOPPED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    i32::try_from(child.id()).is_ok_and(|id| {
        let state = waitid(Id::Pid(Pid::from_raw(id)), look);
        matches!(state, Ok(WaitStatus::Stopped(..)))
    })
}

fn end(child: &mut Child) {
    drop(child.kill());
    drop(child.wait());
}

fn last_words(log: &Path) -> String {
    let text = fs::read(log).unwrap_or_default();
    let from = text.len().saturating_sub(LAST_WORDS_LEN);
    String::from_utf8_lossy(&text[from..]).trim().to_owned()
}
