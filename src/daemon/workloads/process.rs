//! Finds the QEMU process of a guest through `/proc`, without asking libvirt, and examines processes.
//!
//! twinblk must be able to kill a guest when its lease expires, also while libvirt hangs, and must never signal another
//! process. So a [`ProcessMatcher`] recognises the guest by its command line, a process is identified by its id and its
//! start time, and signals go through a pidfd ([`hold`]). For a service, the process is its keeper, which a record file
//! names.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use nix::sys::signal::Signal;
use replicator::io::clock;
use replicator::io::pidfd::PidFd;
use replicator::types::Instant;
use twinblk_api::PIVOTED_EXTENSION;

use super::service::RecordFile;
use crate::state::daemon::Daemon;
use twinblk_host::config::{ResourceConfig, vhost_path};
use twinblk_host::procfs::{self, OpenFile, field};
use twinblk_os::guarded::Guarded;
use twinblk_os::process_activity::{MainThread, has_pending_kill};
use twinblk_os::process_stat::ProcessStat;
use twinblk_os::state_file;
use twinblk_policy::guests::definition::check_disk;
use twinblk_policy::guests::{Fault, ProcessId};

/// Extended attribute in which Linux keeps a file's access control list.
const ACCESS_LIST: &str = "system.posix_acl_access";

/// How long [`ProcessMatcher::find_again`] may miss a new process. Reading about all processes of a host takes
/// milliseconds, and libvirt reports the guests that it starts.
const SCAN_EVERY: Duration = Duration::from_secs(30);

/// How a guest's process is recognised: its command line names the domain and the socket of its disk. A guest
/// that was switched to the resource while it ran lacks the socket there, and is listed in a file beside the socket.
#[derive(Clone, Debug)]
pub(super) struct ProcessMatcher {
    /// The argument `guest=DOMAIN` of QEMU's option `-name`.
    name: Vec<u8>,
    /// The resource's NBD socket.
    path: PathBuf,
    /// The vhost-user socket that the guest may have instead.
    vhost_socket: Option<String>,
    /// QEMU processes of other guests: their command lines are not read again, since they may hang.
    others: BTreeSet<ProcessId>,
    /// The process that was found last.
    last: Option<ProcessId>,
    /// The record of a service, which names its process.
    service: Option<RecordFile>,
}

impl ProcessMatcher {
    /// For a libvirt domain whose disk is behind this NBD socket.
    pub(super) fn new(domain: &str, socket: &Path) -> Self {
        // QEMU doubles commas in names.
        let domain = domain.replace(',', ",,");
        Self {
            name: format!("guest={domain}").into_bytes(),
            path: socket.to_owned(),
            vhost_socket: None,
            others: BTreeSet::new(),
            last: None,
            service: None,
        }
    }

    /// For the guest of a resource, on either transport.
    pub(super) fn of(daemon: &Daemon, resource: &ResourceConfig, domain: &str) -> Self {
        // Guests name the path from the root, as `guest xml` prints it.
        let absolute = |socket| std::path::absolute(&socket).unwrap_or(socket);
        let vhost_socket = absolute(vhost_path(resource, daemon.run_dir()));
        Self {
            vhost_socket: Some(vhost_socket.to_string_lossy().into_owned()),
            ..Self::new(domain, &absolute(daemon.nbd_socket(&resource.name)))
        }
    }

    /// With the record file of a service, makes the matcher look for that service's keeper instead of a QEMU.
    pub(super) fn of_service(mut self, service: Option<RecordFile>) -> Self {
        self.service = service;
        self
    }

    /// Checks that a guest with this definition writes to the resource, by either socket.
    pub(super) fn check_disk(&self, definition: &str) -> Result<(), Fault> {
        let by_nbd = check_disk(definition, &self.path.to_string_lossy());
        match (by_nbd, &self.vhost_socket) {
            (Err(Fault::OtherDisk), Some(socket)) => check_disk(definition, socket),
            (by_nbd, _) => by_nbd,
        }
    }

    /// Whether SIGSTOP has stopped the QEMU that was found last.
    pub(super) fn is_stopped(&self) -> bool {
        let is_stopped =
            |id: &ProcessId| MainThread::of(id.pid).and_then(|thread| thread.state()) == Some('T');
        self.last.filter(is_stopped).and_then(hold).is_some()
    }

    /// The NBD socket of its disk.
    pub(super) fn socket(&self) -> &Path {
        &self.path
    }

    fn is_named_in(&self, command_line: &[u8]) -> bool {
        command_line.split(|byte| *byte == 0).any(|argument| {
            let rest = argument.strip_prefix(&self.name[..]);
            rest.is_some_and(|rest| rest.first().is_none_or(|next| *next == b','))
        })
    }

    /// The QEMU processes that were switched to the resource while they ran, so that their command lines lack its
    /// socket.
    fn pivoted(&self) -> Vec<i32> {
        let list = state_file::read(&self.path.with_extension(PIVOTED_EXTENSION));
        let list = list.unwrap_or_default();
        list.lines().filter_map(|line| line.parse().ok()).collect()
    }

    fn has_name_and_socket(&self, command_line: &[u8]) -> bool {
        let has = |socket: &[u8]| {
            command_line
                .windows(socket.len())
                .any(|window| window == socket)
        };
        let has_disk = has(self.path.as_os_str().as_encoded_bytes())
            || self.vhost_socket.iter().any(|path| has(path.as_bytes()));
        self.is_named_in(command_line) && has_disk
    }

    /// Finds the process, if there is one. It is opened first and then checked again, so that a process id that was
    /// reused in between is noticed.
    pub(super) fn find(&mut self) -> io::Result<Option<(ProcessId, PidFd)>> {
        match &self.service {
            Some(service) => Ok(service.keeper()),
            None => Ok(self.find_among(&qemus(Duration::ZERO)?)),
        }
    }

    /// Like [`Self::find`], but costs next to nothing. It may miss a process that was started in the last half minute.
    pub(super) fn find_again(&mut self) -> io::Result<Option<(ProcessId, PidFd)>> {
        match self.last.and_then(|id| Some((id, hold(id)?))) {
            Some(found) => Ok(Some(found)),
            None => Ok(self.find_among(&qemus(SCAN_EVERY)?)),
        }
    }

    /// Finds the guest among `qemus`, and remembers which of them are other guests.
    fn find_among(&mut self, qemus: &[ProcessId]) -> Option<(ProcessId, PidFd)> {
        let mut others = BTreeSet::new();
        let pivoted = self.pivoted();
        for id in qemus.iter().copied() {
            let pid = id.pid;
            let is_pivoted = pivoted.contains(&pid);
            let is_wanted = |line: &[u8]| {
                self.has_name_and_socket(line) || is_pivoted && self.is_named_in(line)
            };
            if self.others.contains(&id) && !is_pivoted {
                others.insert(id);
                continue;
            }
            let Ok(line) = command_line(pid) else {
                continue;
            };
            if !is_wanted(&line) {
                // Remember only other guests. Any other process may still become this guest: libvirt's child does so
                // when it executes QEMU.
                others.extend(is_guest(&line).then_some(id));
                continue;
            }
            if !may_use(pid, &self.path) {
                continue;
            }
            let Ok(held) = PidFd::open(pid) else { continue };
            let start = start_of(pid);
            let is_unchanged = command_line(pid).is_ok_and(|line| is_wanted(&line));
            if let (Ok(start), true, false) = (start, is_unchanged, held.has_ended()) {
                self.others.extend(others);
                let id = ProcessId { pid, start };
                self.last = Some(id);
                return Some((id, held));
            }
        }
        self.others = others;
        None
    }
}

/// Kills the QEMU of a resource's guest without its hypervisor or driver. Returns whether there was one.
pub(crate) fn kill_guest(
    daemon: &Daemon,
    resource: &ResourceConfig,
    domain: &str,
) -> io::Result<bool> {
    let found = ProcessMatcher::of(daemon, resource, domain).find()?;
    let killed = found.map(|(_, process)| process.signal(Signal::SIGKILL));
    Ok(killed.transpose()?.is_some())
}

/// Opens the very process that was found earlier; `None` if it has ended.
pub(super) fn hold(id: ProcessId) -> Option<PidFd> {
    let held = PidFd::open(id.pid).ok()?;
    let same = start_of(id.pid).is_ok_and(|start| start == id.start);
    (same && !held.has_ended()).then_some(held)
}

/// Whether the process may open the disk at all. Anybody can start a process with a guest's command line, which would
/// then keep the guest from being started.
fn may_use(pid: i32, socket: &Path) -> bool {
    // Accept the process if its rights cannot be judged: while the resource is down there is no socket, and an access
    // control list (setfacl) may admit anybody. A wrong refusal would leave a real guest unguarded.
    let has_list = rustix::fs::getxattr(socket, ACCESS_LIST, &mut [0_u8; 0]).is_ok();
    let Some(socket) = fs::metadata(socket).ok().filter(|_| !has_list) else {
        return true;
    };
    // A setuid program runs as root, for example one that waits for a password, but anybody may have started it.
    let program = fs::metadata(format!("/proc/{pid}/exe"));
    if program.is_ok_and(|program| program.mode() & 0o6000 != 0) {
        return false;
    }
    let status = procfs::read(pid, "status").unwrap_or_default();
    let ids = |name: &str| -> Vec<u32> {
        let words = field(&status, name).unwrap_or_default().split_whitespace();
        words.filter_map(|id| id.parse().ok()).collect()
    };
    // The first of the four ids is the real one, which belongs to whoever started the process.
    let own = |name: &str| ids(name).first().copied();
    let user = own("Uid");
    let in_group = own("Gid") == Some(socket.gid()) || ids("Groups").contains(&socket.gid());
    let anybody = socket.mode() & 0o006 == 0o006;
    anybody || user == Some(0) || user == Some(socket.uid()) || in_group
}

/// The processes that may be a QEMU, as they were at most `age_max` ago. All guests share the answer.
fn qemus(age_max: Duration) -> io::Result<Arc<[ProcessId]>> {
    static LAST: Guarded<Option<(Instant, Arc<[ProcessId]>)>> = Guarded::new(None);
    let asked = clock::now();
    let mut last = LAST.lock();
    if let Some((began, known)) = &*last
        && began.plus(age_max) >= asked
    {
        return Ok(Arc::clone(known));
    }
    let began = clock::now();
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let Ok(pid) = entry?.file_name().to_string_lossy().parse::<i32>() else {
            continue;
        };
        // A process that ends meanwhile is not the one.
        if let Some(stat) = ProcessStat::of(pid).ok().filter(ProcessStat::may_be_qemu) {
            let start = stat.start;
            found.push(ProcessId { pid, start });
        }
    }
    let found: Arc<[ProcessId]> = found.into();
    *last = Some((began, Arc::clone(&found)));
    Ok(found)
}

/// The QEMU processes that have opened `device`, such as `/dev/nbd0`, or one of its partitions. It may miss those that
/// were started in the last half minute.
pub(crate) fn qemus_on_device(device: &str) -> Vec<i32> {
    let is_device = |file: OpenFile| {
        let rest = file
            .target
            .to_str()
            .and_then(|path| path.strip_prefix(device));
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('p'))
    };
    let has_opened =
        |pid: &i32| procfs::open_files(*pid).is_ok_and(|mut files| files.any(is_device));
    let all = qemus(SCAN_EVERY).unwrap_or_default();
    all.iter().map(|id| id.pid).filter(has_opened).collect()
}

/// Whether the process with this id calls itself a QEMU with a guest, as opposed to one of QEMU's tools.
pub(super) fn is_qemu(pid: i32) -> bool {
    let is_tool = |stat: &ProcessStat| {
        let tools = ["qemu-io", "qemu-img", "qemu-nbd", "qemu-storage"];
        tools.iter().any(|tool| stat.name.starts_with(tool))
    };
    ProcessStat::of(pid).is_ok_and(|stat| stat.may_be_qemu() && !is_tool(&stat))
}

/// Reads a process's command line from its memory. That waits while the memory is being changed: for ever, if the
/// process hangs meanwhile. So it is read only where it is needed.
fn command_line(pid: i32) -> io::Result<Vec<u8>> {
    fs::read(format!("/proc/{pid}/cmdline"))
}

/// Whether this is the command line of any guest; such a process stays that guest.
fn is_guest(command_line: &[u8]) -> bool {
    let mut arguments = command_line.split(|byte| *byte == 0);
    arguments.any(|argument| argument.starts_with(b"guest="))
}

/// CPU time that all its threads have spent outside of the kernel, a guest's processors included: 100 ticks a second.
pub(super) fn user_ticks(id: ProcessId) -> io::Result<u64> {
    ProcessStat::of(id.pid).map(|stat| stat.user_ticks)
}

/// Whether a SIGKILL has reached the process: it is ending, or will end before it runs any more of its own code. That
/// the signal was sent proves nothing: the first process of a machine or of a container may not get it.
pub(super) fn is_dying(id: ProcessId) -> io::Result<bool> {
    if ProcessStat::of(id.pid)?.is_ending {
        return Ok(true);
    }
    Ok(has_pending_kill(&procfs::read(id.pid, "status")?))
}

/// Start time of a process, in clock ticks since boot.
pub(super) fn start_of(pid: i32) -> io::Result<u64> {
    ProcessStat::of(pid).map(|stat| stat.start)
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::unix::fs::symlink;
    use std::os::unix::process::CommandExt;
    use std::process::{Command, Stdio};

    use nix::poll::PollTimeout;

    use super::*;
    use test_common::StandIn;
    use test_common::TestDir;

    const SOCKET: &str = "/run/test-of-marks/vm-web.sock";

    #[test]
    fn a_guest_on_a_partition_uses_only_that_device() {
        let dir = TestDir::new("devices");
        let program = dir.join("qemu-system-x86");
        symlink("/bin/sh", &program).unwrap();
        let mut guest = Command::new(program)
            .args(["-c", "echo; read line"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(fs::File::create(dir.join("nbd10p1")).unwrap())
            .spawn()
            .unwrap();
        guest.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        qemus(Duration::ZERO).unwrap();
        let real = fs::canonicalize(&dir).unwrap();
        let users =
            ["nbd10", "nbd1"].map(|name| qemus_on_device(real.join(name).to_str().unwrap()));
        guest.wait().unwrap();
        assert_eq!(users, [vec![guest.id().cast_signed()], vec![]]);
    }

    #[test]
    fn a_guest_whose_name_is_cut_within_a_character_may_use_its_socket() {
        let dir = TestDir::new("cut-name");
        let socket = dir.join("web.sock");
        fs::write(&socket, "").unwrap();
        let renamed = std::thread::spawn(move || {
            fs::write("/proc/thread-self/comm", "qemu:buchhalt-ü").unwrap();
            may_use(nix::unistd::gettid().as_raw(), &socket)
        });
        assert!(renamed.join().unwrap());
    }

    #[test]
    fn a_guest_is_its_name_and_its_disk() {
        let matcher = ProcessMatcher::new("web", Path::new(SOCKET));
        let line = |name: &str, path: &str| {
            format!("qemu\0-name\0{name}\0-blockdev\0{{\"path\":\"{path}\"}}\0").into_bytes()
        };
        assert!(matcher.has_name_and_socket(&line("guest=web,debug-threads=on", SOCKET)));
        assert!(matcher.has_name_and_socket(&line("guest=web", SOCKET)));
        assert!(!matcher.has_name_and_socket(&line("guest=web2", SOCKET)));
        assert!(!matcher.has_name_and_socket(&line("guest=web", "/run/other.sock")));
    }

    #[test]
    fn a_guest_that_got_its_disk_while_it_ran_is_its_name_and_a_listed_process() {
        let dir = TestDir::new("pivoted");
        let socket = dir.join("vm-web.sock");
        let guest = StandIn::start(&dir, "qemu-system-x86_64", &["guest=pivoted", "/old.img"]);
        let mut matcher = ProcessMatcher::new("pivoted", &socket);
        assert!(matcher.find().unwrap().is_none());
        fs::write(dir.join("vm-web.pivoted"), format!("1\n{}\n", guest.pid())).unwrap();
        assert_eq!(matcher.find().unwrap().unwrap().0.pid, guest.pid());
        assert!(
            ProcessMatcher::new("other", &socket)
                .find()
                .unwrap()
                .is_none()
        );
    }

    #[test]
    fn a_process_that_may_not_open_the_disk_is_no_guest() {
        let own = i32::try_from(std::process::id()).unwrap();
        let dir = TestDir::new("disk");
        let file = dir.join("disk");
        fs::write(&file, "").unwrap();
        assert!(may_use(own, &file));
        let mut child = Command::new("sleep");
        // Only root can become somebody else.
        if fs::metadata(&file).unwrap().uid() == 0 {
            let mut child = child.arg("1000").uid(65_534).gid(65_534).spawn().unwrap();
            assert!(!may_use(i32::try_from(child.id()).unwrap(), &file));
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    /// Story: one process of the host hung with its memory locked, and every guest that should start waited for its
    /// command line.
    #[test]
    fn only_what_may_be_qemu_is_asked_for_its_command_line() {
        let dir = TestDir::new("qemu");
        let mut matcher = ProcessMatcher::new("asked", Path::new(SOCKET));
        for (name, asked) in [("sleep", false), ("qemu-system-x86_64", true)] {
            let child = StandIn::start(&dir, name, &["guest=asked", SOCKET]);
            let found = matcher.find().unwrap().map(|(id, _)| id.pid);
            let own = child.pid();
            assert_eq!(found, asked.then_some(own), "{name}");
            // When another guest is searched for, this is a foreign one, and its command line is read only once.
            let mut other = ProcessMatcher::new("other", Path::new(SOCKET));
            assert!(other.find().unwrap().is_none());
            assert_eq!(other.others.iter().any(|it| it.pid == own), asked);
            assert!(other.find().unwrap().is_none());
            assert_eq!(other.others.iter().any(|it| it.pid == own), asked);
            // A quick check finds a known process while it lives, and none that has ended.
            let again =
                |matcher: &mut ProcessMatcher| matcher.find_again().unwrap().map(|(id, _)| id.pid);
            assert_eq!(again(&mut matcher), found);
            drop(child);
            assert_eq!(again(&mut matcher), None);
        }
    }

    /// Story: a check came while a guest's disk, on a slow server, was being labelled. libvirt had created the process
    /// by then, which became QEMU only later, and was never found.
    #[test]
    fn a_process_that_was_looked_at_may_become_the_guest() {
        let dir = TestDir::new("exec");
        let program = dir.join("rpc-virtqemud");
        symlink("/bin/sh", &program).unwrap();
        let script = "read go; exec \"$0\" -c 'echo there; read end' guest=later \"$1\"";
        let mut child = Command::new(&program)
            .args(["-c", script])
            .arg(&program)
            .arg(SOCKET)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut matcher = ProcessMatcher::new("later", Path::new(SOCKET));
        assert!(matcher.find().unwrap().is_none());
        child.stdin.as_mut().unwrap().write_all(b"go\n").unwrap();
        let mut there = [0];
        child
            .stdout
            .as_mut()
            .unwrap()
            .read_exact(&mut there)
            .unwrap();
        let own = i32::try_from(child.id()).unwrap();
        let found = matcher.find().unwrap();
        assert_eq!(found.map(|(id, _)| id.pid), Some(own));
        child.kill().unwrap();
        child.wait().unwrap();
    }

    #[test]
    fn a_process_is_found_and_not_mistaken_for_its_successor() {
        let domain = format!("mark-{}", std::process::id());
        let mut matcher = ProcessMatcher::new(&domain, Path::new(SOCKET));
        assert!(matcher.find().unwrap().is_none());
        let mut child = Command::new("sleep")
            .arg0(format!("guest={domain}"))
            .args(["1000"])
            .env("UNUSED", "1")
            .spawn()
            .unwrap();
        // Its disk is not on its command line.
        assert!(matcher.find().unwrap().is_none());
        let pid = i32::try_from(child.id()).unwrap();
        let id = ProcessId {
            pid,
            start: start_of(pid).unwrap(),
        };
        assert!(hold(id).is_some());
        let later = ProcessId {
            start: id.start + 1,
            ..id
        };
        assert!(hold(later).is_none());
        assert!(!is_dying(id).unwrap());
        let held = hold(id).unwrap();
        child.kill().unwrap();
        assert!(held.wait(PollTimeout::from(10_000_u16)));
        // The process exists until it is waited for.
        assert!(is_dying(id).unwrap());
        child.wait().unwrap();
        assert!(hold(id).is_none());
    }
}
