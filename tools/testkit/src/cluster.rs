//! Two data nodes and an arbitrator as processes: their directory, configuration and addresses, and the faults that
//! they can suffer.

mod config;
mod control;
mod faults;
mod filter;
mod hosts;
mod libvirts;
mod marks;
mod memory;
mod power;
mod remains;
mod startup;
mod steps;
mod transcript;
mod waits;
mod wiring;
mod writers;

use std::any::Any;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal::{self, SIGCONT, SIGKILL, SIGSTOP, SIGTERM};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::Pid;

use crate::clock::now;
use crate::error::{Result, TestError, failed};
use crate::fault_disk::FaultDisk;
use crate::libvirt::Libvirt;
use crate::network::{self, Network};
use crate::ports::Ports;
use crate::process::signal;
use crate::relay::Relay;
use crate::scratch::Scratch;
use crate::wait;
pub use config::{Setup, Topology, resource_table};
pub use control::{ask_socket, both_up_to_date, peer_volume};
pub use faults::{Fault, all_links};
pub use marks::{AtMark, Mark};
pub use remains::Image;
pub use steps::{DOMAIN, GUEST_TIMEOUT, LIMIT, wait_for, wait_until};
pub use waits::peer_replica;
pub use wiring::command_behind;
pub use writers::WORKLOAD_BLOCKS;

/// Two data nodes, then the arbitrator.
pub const NODES: usize = 3;
/// The first Primary.
pub const A: usize = 0;
/// Its peer.
pub const B: usize = 1;
/// The arbitrator.
pub const ARBITRATOR: usize = 2;
/// The data nodes.
pub const HOSTS: [usize; 2] = [A, B];
/// The names of all nodes.
pub const NAMES: [&str; NODES] = ["kvm-a", "kvm-b", "arb"];
/// The resource of the default [`Setup`].
pub const RESOURCE: &str = "vm-demo";
/// Bytes of each of its disks.
pub const DISK_LEN: u64 = 256 << 20;
/// The same for hosts that can lose power.
pub const VOLATILE_DISK_LEN: u64 = 16 << 20;

/// Longest path in bytes that a socket can have: what Linux accepts, less the final zero.
const SOCKET_PATH_LEN_MAX: usize = 107;
/// What a data node logs with each view that may lack acknowledged writes.
const LOSS_WORDS: &str = "acknowledged writes may be missing";
/// What follows the number of a view in which a node began to serve.
const BEGUN: [&str; 2] = [" (TookOver)", " (Recovered)"];
/// How many bytes of a child's log are quoted when it ended by itself.
const LAST_WORDS_LEN: usize = 600;
/// A node that stopped itself at a mark goes on after this time at the earliest: others have taken over by then.
const STOPPED_AT_MARK: Duration = Duration::from_secs(1);

/// How fast each node's clock runs, in millionths of the true rate, if all are right.
pub const TRUE_CLOCKS: [u64; NODES] = [1_000_000; NODES];

/// The processes and files of a cluster. Dropping it kills the processes, and removes the directory unless it is kept.
pub struct Cluster {
    pub dir: PathBuf,
    /// The port of each node.
    pub ports: [u16; NODES],
    /// A free loopback port for each data node, for NBD by TCP.
    pub nbd_ports: [u16; 2],
    /// For each node, a command that runs its arguments, such as `nsenter`. All of its programs are started by it.
    pub wrappers: [Vec<String>; NODES],
    /// Added to the environment of the daemons.
    pub environment: Vec<(&'static str, String)>,
    /// The nodes have their keys, or need none. Otherwise they get them before the first one starts.
    pub has_keys: bool,
    pub topology: Topology,
    /// `None`: the host has none, or it is down.
    pub libvirts: [Option<Libvirt>; 2],
    begun: Instant,
    transcript: Mutex<String>,
    /// The filesystem of [`Self::in_memory`].
    scratch: Option<Scratch>,
    setup: Setup,
    resource: &'static str,
    _claim: Ports,
    twinadm: [PathBuf; NODES],
    programs: [PathBuf; NODES],
    children: [Option<Child>; NODES],
    /// `None`: all nodes are on loopback.
    network: Option<Network>,
    /// One for each network, or none.
    relays: Vec<Relay>,
    /// The faults of [`Self::inject`] that are not healed yet.
    faults: Vec<Fault>,
    /// The hosts that [`Self::power_off`] has switched off.
    pub is_off: [bool; NODES],
    /// What each node was started to do.
    at_mark: [Option<AtMark>; NODES],
    /// How many killed themselves.
    pub deaths_at_marks: u64,
    /// How many stopped themselves.
    pub stops_at_marks: u64,
    /// Since when each node is known to have stopped itself.
    stopped_since: [Option<Instant>; NODES],
    /// Which nodes [`Self::pause`] has stopped.
    paused: [bool; NODES],
    /// Data and metadata of each data node, if their hosts can lose power.
    disks: Vec<[FaultDisk; 2]>,
    /// Which hosts have lost power, and booted again.
    rebooted: [bool; NODES],
    /// Seeds [`Self::cut_power`], so that each cut keeps other sectors.
    power_cuts: u64,
    /// Whether each node that was started has answered since.
    have_answered: [AtomicBool; NODES],
    /// The daemons may have started guests, which must end with the cluster.
    pub has_guests: bool,
    /// Whatever must outlive the processes, such as a directory or cgroups. It is dropped last, in this order.
    pub guards: Vec<Box<dyn Any + Send + Sync>>,
}

impl Cluster {
    /// Makes the directory, the disks and the configuration; starts nothing yet.
    pub fn prepare(setup: &Setup) -> Result<Self> {
        let daemon = program(&setup.programs, "twinblkd")?;
        let arbitrator = program(&setup.programs, "twinblk-arbitrator")?;
        let network = match setup.topology {
            Topology::Loopback | Topology::At(_) => Ok(None),
            Topology::PrivateLoopback | Topology::TwoPaths => {
                network::enter_private_loopback().map(|()| None)
            }
            Topology::Hosts => Network::enter().map(Some),
        };
        let network = network.map_err(failed("making namespaces"))?;
        let claim = Ports::take().map_err(failed("finding free ports"))?;
        let [a, b, third, nbd_a, nbd_b] = claim.all;
        let twinadm = program(&setup.programs, "twinadm")?;
        let mut cluster = Self {
            dir: setup.dir.clone().map_or_else(|| make_dir(setup.seed), Ok)?,
            ports: network
                .as_ref()
                .map_or([a, b, third], |_| [wiring::PORT; NODES]),
            nbd_ports: [nbd_a, nbd_b],
            wrappers: Default::default(),
            environment: Vec::new(),
            has_keys: setup.tls == "off",
            topology: setup.topology,
            libvirts: [None, None],
            begun: now(),
            transcript: Mutex::default(),
            scratch: None,
            setup: setup.clone(),
            resource: setup.resource_name,
            _claim: claim,
            twinadm: [(); NODES].map(|()| twinadm.clone()),
            programs: [daemon.clone(), daemon, arbitrator],
            children: Default::default(),
            network,
            relays: Vec::new(),
            faults: Vec::new(),
            is_off: [false; NODES],
            at_mark: [None; NODES],
            deaths_at_marks: 0,
            stops_at_marks: 0,
            stopped_since: [None; NODES],
            paused: [false; NODES],
            disks: Vec::new(),
            rebooted: [false; NODES],
            power_cuts: 0,
            have_answered: Default::default(),
            has_guests: false,
            guards: Vec::new(),
        };
        match setup.volatile {
            true => cluster.make_volatile_disks(setup.disk_len)?,
            false => cluster.make_disks(setup.disk_len)?,
        }
        cluster.configure(setup)?;
        Ok(cluster)
    }

    pub fn name(&self) -> &'static str {
        self.setup.cluster_name
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Keeps the directory when this is dropped.
    pub fn keep(&mut self) {
        self.setup.keep = true;
    }

    /// The backing file of a data node.
    pub fn disk(&self, node: usize) -> PathBuf {
        self.dir.join(format!("{}.img", NAMES[node]))
    }

    /// Its metadata.
    pub fn meta(&self, node: usize) -> PathBuf {
        self.disk(node).with_extension("md")
    }

    /// The NBD socket of a data node.
    pub fn nbd_socket(&self, node: usize) -> PathBuf {
        self.export_socket(node, self.resource)
    }

    /// Like [`Self::nbd_socket`], of any resource.
    pub fn export_socket(&self, node: usize, resource: &str) -> PathBuf {
        self.run_dir(node).join(format!("nbd/{resource}.sock"))
    }

    pub fn control_socket(&self, node: usize) -> PathBuf {
        self.run_dir(node).join("control.sock")
    }

    pub fn journal(&self) -> PathBuf {
        self.dir.join("journal")
    }

    /// The file of a node's program.
    pub fn program(&self, node: usize) -> &Path {
        &self.programs[node]
    }

    /// The command that starts a node's process.
    pub fn daemon(&self, node: usize) -> Command {
        let mut command = self.program_after_boot(node);
        self.name_node(&mut command, node);
        command.arg("--state-dir").arg(self.state_dir(node));
        command.envs(self.environment.iter().cloned());
        if self.setup.clocks != TRUE_CLOCKS {
            let rate = self.setup.clocks[node].to_string();
            command.env("TWINBLK_TEST_CLOCK_RATE", rate);
        }
        command.stdin(Stdio::null()).stdout(Stdio::null());
        command
    }

    /// Adds the flags that tell any of the programs which node it is.
    fn name_node(&self, command: &mut Command, node: usize) {
        command.arg("--config").arg(self.config_dir(node));
        command.args(["--node", NAMES[node]]);
        command.arg("--run-dir").arg(self.run_dir(node));
    }

    /// Starts a node's process; its log is `NAME.log`.
    pub fn start(&mut self, node: usize) -> Result<()> {
        self.start_until(node, None)
    }

    /// Like [`Self::start`], but the node kills or stops itself at a mark.
    pub fn start_until(&mut self, node: usize, mark: Option<AtMark>) -> Result<()> {
        let mut command = self.daemon(node);
        command.envs(mark.map(AtMark::variable));
        self.spawn(node, &mut command)?;
        self.at_mark[node] = mark;
        self.have_answered[node] = false.into();
        Ok(())
    }

    /// Like [`Self::start`], with a command made from [`Self::daemon`].
    pub fn spawn(&mut self, node: usize, command: &mut Command) -> Result<()> {
        self.spawn_with(node, command, Stdio::null())
    }

    /// Like [`Self::spawn`], with this standard input.
    pub fn spawn_with(&mut self, node: usize, command: &mut Command, input: Stdio) -> Result<()> {
        self.make_keys()?;
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log(node));
        let log = log.map_err(failed("opening a log"))?;
        command.stdin(input).stdout(Stdio::null()).stderr(log);
        if self.setup.shields_daemons {
            command.process_group(0);
        }
        let child = command.spawn();
        let child =
            child.map_err(|error| TestError::io(format!("starting {}", NAMES[node]), error))?;
        self.children[node] = Some(child);
        self.at_mark[node] = None;
        self.stopped_since[node] = None;
        Ok(())
    }

    /// The process of a node that was started, and not ended since by this cluster.
    pub fn process_id(&self, node: usize) -> Option<u32> {
        self.children[node].as_ref().map(Child::id)
    }

    /// The exit status of a node that has ended by itself. It then counts as not started.
    pub fn reap(&mut self, node: usize) -> Option<ExitStatus> {
        let status = self.children[node].as_mut()?.try_wait().ok()??;
        self.children[node] = None;
        Some(status)
    }

    /// Sends a signal to the node, if it was started.
    pub fn signal(&self, node: usize, number: Signal) {
        if let Some(child) = &self.children[node] {
            signal(child.id(), number);
        }
    }

    /// Sends SIGTERM, and waits at most `limit` for the node's end.
    pub fn stop(&mut self, node: usize, limit: Duration) -> Result<ExitStatus> {
        self.signal(node, SIGTERM);
        wait::wait_for("the daemon ends on SIGTERM", limit, || Ok(self.reap(node)))
    }

    /// Kills the node by SIGKILL and waits for its end.
    pub fn kill(&mut self, node: usize) {
        if let Some(mut child) = self.children[node].take() {
            signal(child.id(), SIGKILL);
            // A killed process ends only once its disk has answered.
            self.set_disk(node, None);
            end(&mut child);
        }
    }

    /// Kills several nodes at once: none outlives another by more than two system calls.
    pub fn kill_all(&mut self, nodes: &[usize]) {
        for node in nodes {
            self.signal(*node, SIGKILL);
        }
        for node in nodes {
            self.kill(*node);
        }
    }

    /// Sends SIGSTOP or SIGCONT to the node.
    pub fn pause(&mut self, node: usize, stop: bool) {
        self.paused[node] = stop;
        self.signal(node, if stop { SIGSTOP } else { SIGCONT });
    }

    /// How many takeovers a data node reported that may lack acknowledged writes. Later views repeat the warning.
    pub fn reported_losses(&self) -> u64 {
        self.count_activations(LOSS_WORDS)
    }

    /// How often a data node has taken over from its peer.
    pub fn takeovers(&self) -> u64 {
        self.count_activations(BEGUN[0])
    }

    /// The number of views in which a node began to serve, and which were logged with these words.
    fn count_activations(&self, words: &str) -> u64 {
        let mut views = BTreeSet::new();
        for node in [A, B] {
            let log = self.log_text(node);
            let lines = log.lines().filter(|line| line.contains(words));
            let told = lines.filter_map(|line| {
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
            signal(child.id(), SIGCONT);
        }
    }

    /// Fails if a child ended that was not killed, except at a mark: see [`AtMark`].
    pub fn check(&mut self) -> Result<()> {
        for node in [A, B, ARBITRATOR] {
            self.wake(node);
            if let Some(status) = self.reap(node) {
                let dies = matches!(self.at_mark[node], Some(AtMark::Die(_)));
                if dies && status.signal() == Some(SIGKILL as i32) {
                    self.deaths_at_marks += 1;
                    self.start(node)?;
                    continue;
                }
                return Err(TestError::ChildEnded {
                    node: NAMES[node].to_owned(),
                    status: status.to_string(),
                    words: last_words(&self.log(node)),
                });
            }
        }
        Ok(())
    }

    fn node_dir(&self, node: usize) -> PathBuf {
        self.dir.join(NAMES[node])
    }

    pub fn state_dir(&self, node: usize) -> PathBuf {
        self.node_dir(node).join("state")
    }

    pub fn run_dir(&self, node: usize) -> PathBuf {
        self.node_dir(node).join("run")
    }

    pub fn log(&self, node: usize) -> PathBuf {
        self.dir.join(format!("{}.log", NAMES[node]))
    }

    /// The node's configuration directory. All nodes share `etc`, unless a relay gives each of them its own addresses,
    /// or a test has made `etc-NAME`.
    pub fn config_dir(&self, node: usize) -> PathBuf {
        let own = self.dir.join(format!("etc-{}", NAMES[node]));
        if !self.relays.is_empty() || own.exists() {
            own
        } else {
            self.dir.join("etc")
        }
    }

    fn make_disks(&self, len: u64) -> Result<()> {
        for node in [A, B].into_iter().filter(|_| len > 0) {
            sparse_file(&self.disk(node), len).map_err(failed("making a sparse disk"))?;
        }
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.logs());
        }
        if self.scratch.is_some() {
            // No worker may keep the filesystem, and kvm-b must not take over meanwhile.
            self.pause(B, true);
            HOSTS.into_iter().for_each(|host| self.crash(host));
        }
        for node in 0..NODES {
            self.signal(node, SIGKILL);
        }
        // A killed daemon ends only when its disks have answered. After a failure their servers may never do so, but
        // without nbdfuse the kernel answers.
        self.disks.iter_mut().flatten().for_each(FaultDisk::unplug);
        self.kill_all(&[A, B, ARBITRATOR]);
        for host in HOSTS {
            if self.has_guests {
                self.kill_guests(host);
            }
            self.kill_libvirt(host);
        }
        if self.setup.keep {
            drop(self.release_disks());
        } else {
            // A file that is mounted cannot be removed.
            self.disks.clear();
            drop(fs::remove_dir_all(&self.dir));
        }
    }
}

/// Makes a private directory on a filesystem that takes direct I/O, with a path short enough for sockets in
/// it.
fn make_dir(seed: u64) -> Result<PathBuf> {
    let name = format!("twinblk-demo-{}-{seed:x}", std::process::id());
    let longest = format!("{}/run/nbd/{RESOURCE}.sock", NAMES[A]);
    let mut last = io::Error::from(io::ErrorKind::NotFound);
    for base in [std::env::temp_dir(), "/tmp".into(), "/var/tmp".into()] {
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
    Err(TestError::io(
        "making a directory for direct I/O in the temporary directories",
        last,
    ))
}

/// Makes a new file of `len` zeroes that takes no space.
pub fn sparse_file(path: &Path, len: u64) -> io::Result<()> {
    File::create_new(path)?.set_len(len)
}

fn takes_direct_io(dir: &Path) -> io::Result<()> {
    let probe = dir.join("probe");
    File::create_new(&probe)?;
    Image::open(&probe)?;
    fs::remove_file(probe)
}

/// The directory of the running program.
pub fn own_dir() -> Result<PathBuf> {
    let program = std::env::current_exe().map_err(failed("finding this program's own file"))?;
    Ok(program.parent().unwrap_or(Path::new("/")).to_owned())
}

/// Finds a program in `dir`, where cargo puts all of them, or where the packages install it if `dir` is their `bin`.
/// `PATH` is not searched: it may lead to another version, and that of a user lacks `sbin`.
fn program(dir: &Path, program: &'static str) -> Result<PathBuf> {
    let packaged = ["sbin", "libexec/twinblk"].map(|name| dir.with_file_name(name));
    let dirs = std::iter::once(dir.to_owned()).chain(packaged);
    let found = dirs.map(|it| it.join(program)).find(|it| it.is_file());
    found.ok_or_else(|| TestError::NoProgram {
        program,
        dir: dir.display().to_string(),
    })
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
