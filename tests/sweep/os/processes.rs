//! Processes. Each is a group of threads with its own statics, arguments, standard streams and entry in `/proc`.

use std::collections::BTreeMap;
use std::ffi::{CStr, CString};
use std::fs;
use std::os::fd::RawFd;
use std::path::Path;

use libc::{c_char, c_int, c_void};

use super::descriptors::{await_ready, owned};
use super::statics::{self, Statics, Strings};
use super::threads::{block_forever, now, spawn_in};
use super::{HOSTS, Host, Kernel, current, fail, host, kernel, on_host};

pub(crate) type Pid = i32;

/// The test itself. All ids are above the kernel's limit, so a raw system call reaches no real process by them.
pub(super) const INIT: Pid = 5_000_000;

#[derive(Default)]
struct Process {
    program: String,
    host: Host,
    statics: Statics,
    streams: [RawFd; 3],
    /// As `waitpid` returns it.
    status: Option<c_int>,
    is_stopped: bool,
}

pub(super) struct Table {
    all: BTreeMap<Pid, Process>,
    /// The process whose statics are in place.
    loaded: Option<Pid>,
    /// Each pidfd is an eventfd, which is signalled when this process ends.
    pub(super) pidfds: BTreeMap<RawFd, Pid>,
    /// The standard streams of the next child.
    redirections: BTreeMap<RawFd, RawFd>,
}

impl Table {
    pub(super) fn new() -> Self {
        let init = Process {
            streams: [0, 1, 2],
            ..Process::default()
        };
        Self {
            all: [(INIT, init)].into(),
            loaded: Some(INIT),
            pidfds: BTreeMap::new(),
            redirections: BTreeMap::new(),
        }
    }

    pub(super) fn switch_to(&mut self, pid: Pid) {
        let previous = self.loaded.replace(pid);
        if previous == Some(pid) {
            return;
        }
        let pages = statics::used_pages();
        // SAFETY: the scheduler calls this whenever a thread gets its turn.
        unsafe {
            if let Some(previous) = previous {
                self.get(previous).statics.save(&pages);
            }
            self.get(pid).statics.load(&pages);
        }
    }

    fn get(&mut self, pid: Pid) -> &mut Process {
        self.all.get_mut(&pid).unwrap()
    }
}

pub(crate) fn own_pid() -> Pid {
    current().pid.get()
}

pub(super) fn own_program() -> String {
    let pid = own_pid();
    kernel(|kernel| kernel.processes.get(pid).program.clone())
}

/// The real descriptor behind `fd`, which differs for the standard streams.
pub(super) fn resolve(fd: RawFd) -> RawFd {
    match (usize::try_from(fd), own_pid()) {
        (Ok(index @ 0..=2), pid) => kernel(|kernel| kernel.processes.get(pid).streams[index]),
        _ => fd,
    }
}

pub(crate) fn is_alive(pid: Pid) -> bool {
    kernel(|kernel| {
        kernel
            .processes
            .all
            .get(&pid)
            .is_some_and(|process| process.status.is_none())
    })
}

/// Whether it has got SIGSTOP. Its threads run all the same.
pub(crate) fn is_stopped(pid: Pid) -> bool {
    kernel(|kernel| kernel.processes.get(pid).is_stopped)
}

pub(crate) fn terminate(pid: Pid) {
    deliver(pid, libc::SIGKILL);
}

/// Kills the processes of this host whose program's name begins with `prefix`.
pub(crate) fn kill_all(prefix: &str) {
    let host = host();
    let pids = kernel(|kernel| {
        let all = kernel.processes.all.range(INIT + 1..);
        let found =
            all.filter(|(_, process)| process.host == host && process.program.starts_with(prefix));
        Vec::from_iter(found.map(|(pid, _)| *pid))
    });
    pids.into_iter().for_each(terminate);
}

/// No process handles a signal.
fn deliver(pid: Pid, signal: c_int) -> c_int {
    match signal {
        _ if !is_alive(pid) => return fail(libc::ESRCH),
        0 => {}
        libc::SIGSTOP | libc::SIGCONT => {
            kernel(|kernel| kernel.processes.get(pid).is_stopped = signal == libc::SIGSTOP)
        }
        _ => end(pid, signal),
    }
    0
}

fn end(pid: Pid, status: c_int) {
    release(pid, |_| true);
    let host = kernel(|Kernel { processes, .. }| {
        for (fd, _) in processes.pidfds.iter().filter(|(_, own)| **own == pid) {
            // SAFETY: it takes integers.
            unsafe { libc::eventfd_write(*fd, 1) };
        }
        processes.get(pid).status = Some(status);
        processes.get(pid).host
    });
    on_host(host, || fs::remove_dir_all(format!("/proc/{pid}")).ok());
}

/// Ends the other threads of a process, and closes some of its descriptors.
fn release(pid: Pid, closes: impl Fn(RawFd) -> bool) {
    let fds = kernel(|kernel| {
        kernel.scheduler.remove(pid);
        let own = kernel
            .owners
            .iter()
            .filter(|(fd, owner)| **owner == pid && closes(**fd));
        Vec::from_iter(own.map(|(fd, _)| *fd))
    });
    for fd in fds {
        // SAFETY: the values that own it are never used or dropped again.
        unsafe { libc::close(fd) };
    }
}

pub(super) fn pidfd_open(pid: Pid) -> RawFd {
    if !is_alive(pid) {
        return fail(libc::ESRCH);
    }
    // SAFETY: it takes integers.
    let fd = owned(unsafe { libc::eventfd(0, libc::EFD_CLOEXEC) });
    kernel(|kernel| kernel.processes.pidfds.insert(fd, pid));
    fd
}

pub(super) fn pidfd_signal(fd: RawFd, number: c_int) -> c_int {
    deliver(kernel(|kernel| kernel.processes.pidfds[&fd]), number)
}

/// The name of the program at `path`, if this host has it.
fn installed(path: &CStr) -> Option<String> {
    match path.to_str().ok()? {
        "/proc/self/exe" => Some(own_program()),
        path => Path::new("/usr/bin")
            .join(path)
            .exists()
            .then(|| path.rsplit('/').next().unwrap().to_owned()),
    }
}

unsafe fn copy(strings: Strings) -> Vec<CString> {
    // SAFETY: the caller passes an array of strings that ends with a null pointer.
    unsafe {
        let pointers = (0..)
            .map(|index| *strings.add(index))
            .take_while(|string| !string.is_null());
        pointers
            .map(|string| CStr::from_ptr(string).to_owned())
            .collect()
    }
}

fn leak(strings: Vec<CString>) -> Strings {
    let pointers = strings
        .into_iter()
        .map(|string| string.into_raw().cast_const());
    Vec::from_iter(pointers.chain([std::ptr::null()]))
        .leak()
        .as_ptr()
}

fn publish(pid: Pid, program: &str, arguments: &[CString]) {
    let (directory, ticks) = (format!("/proc/{pid}"), now().as_millis() / 10);
    fs::create_dir_all(&directory).unwrap();
    let write = |name, text: String| fs::write(format!("{directory}/{name}"), text).unwrap();
    write("comm", format!("{program:.15}\n"));
    write(
        "stat",
        format!("{pid} ({program:.15}) S {}{ticks}\n", "0 ".repeat(18)),
    );
    write("status", "Uid:\t0\nGid:\t0\n".to_owned());
    write(
        "cmdline",
        arguments
            .iter()
            .map(|word| String::from_utf8_lossy(word.as_bytes_with_nul()))
            .collect(),
    );
}

fn start(pid: Pid, program: String, arguments: Vec<CString>, environment: Vec<CString>) {
    // There are many of these, and nothing looks for them.
    if program != "virsh" {
        publish(pid, &program, &arguments);
    }
    kernel(|Kernel { processes, .. }| {
        processes.loaded.take_if(|loaded| *loaded == pid);
        processes.get(pid).statics = Statics::initial(leak(environment));
        processes.get(pid).program.clone_from(&program);
    });
    spawn_in(pid, move || {
        // SAFETY: the arguments are leaked.
        unsafe { statics::construct(arguments.len().try_into().unwrap(), leak(arguments)) };
        let code = current().hooks.run(&program);
        end(pid, c_int::from(code) << 8);
    });
}

type Opaque = *const c_void;

interpose! { real;
    fn posix_spawn_file_actions_adddup2(actions: Opaque, fd: RawFd, stream: RawFd) -> c_int {
        kernel(|kernel| kernel.processes.redirections.insert(stream, fd));
        0
    }
    fn posix_spawnp(pid: *mut Pid, path: *const c_char, a: Opaque, b: Opaque, words: Strings, env: Strings) -> c_int {
        let redirections = kernel(|kernel| std::mem::take(&mut kernel.processes.redirections));
        let Some(program) = installed(CStr::from_ptr(path)) else { return libc::ENOENT };
        let streams = [0, 1, 2].map(|fd| libc::dup(resolve(*redirections.get(&fd).unwrap_or(&fd))));
        let process = Process { host: host(), streams, ..Process::default() };
        kernel(|Kernel { processes, owners, .. }| {
            *pid = INIT + Pid::try_from(processes.all.len()).unwrap();
            processes.all.insert(*pid, process);
            owners.extend(streams.map(|fd| (fd, *pid)));
        });
        start(*pid, program, copy(words), copy(env));
        0
    }
    fn execvp(path: *const c_char, words: Strings) -> c_int {
        let Some(program) = installed(CStr::from_ptr(path)) else { return fail(libc::ENOENT) };
        release(own_pid(), |fd| libc::fcntl(fd, libc::F_GETFD) & libc::FD_CLOEXEC != 0);
        start(own_pid(), program, copy(words), copy(statics::environ));
        block_forever()
    }
    fn exit(code: c_int) -> () {
        end(own_pid(), code << 8);
        block_forever()
    }
    fn waitpid(pid: Pid, status: *mut c_int, options: c_int) -> Pid {
        if is_alive(pid) && options & libc::WNOHANG == 0 {
            let fd = pidfd_open(pid);
            await_ready(fd, libc::POLLIN, None);
            libc::close(fd);
        }
        kernel(|kernel| kernel.processes.get(pid).status).map_or(0, |ended| {
            *status = ended;
            pid
        })
    }
    fn fork() -> Pid { panic!("fork is not simulated") }
    fn kill(pid: Pid, number: c_int) -> c_int { deliver(pid.abs(), number) }
    fn killpg(pid: Pid, number: c_int) -> c_int { deliver(pid, number) }
    fn sigwait(set: Opaque, number: *mut c_int) -> c_int { block_forever() }
    // `exec` would let SIGPIPE end the whole simulation.
    fn signal(number: c_int, handler: usize) -> usize { 0 }
    fn getpid() -> Pid { own_pid() }
    fn mlockall(flags: c_int) -> c_int { 0 }
    fn gethostname(name: *mut c_char, len: usize) -> c_int {
        let own = CString::new(HOSTS[host()]).unwrap();
        libc::strncpy(name, own.as_ptr(), len);
        0
    }
}
