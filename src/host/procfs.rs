//! Reads what `/proc` says about other processes: their state, their threads and their open files.
//!
//! Nothing here accesses a file that a process has open, so it works while the disk or server of that file hangs.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// The kernel's `PF_EXITING`.
const EXITING: u64 = 0x4;

/// The fields of `/proc/PID/stat` (proc_pid_stat(5)). Reading them never blocks, unlike reading the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessStat {
    /// Name of the program: the kernel keeps 15 bytes of it.
    pub name: String,
    /// The process is exiting or dead: it runs no more instructions.
    pub is_ending: bool,
    /// A signal or a tracer has stopped the process.
    pub is_stopped: bool,
    /// CPU time that all its threads have spent outside of the kernel, a guest's processors included, in clock ticks.
    pub user_ticks: u64,
    /// The same within the kernel.
    pub system_ticks: u64,
    /// Start time in clock ticks since boot. It tells the process from another one that got the same id later.
    pub start: u64,
    /// Id of its parent process.
    pub parent: u64,
    /// Id of its session.
    pub session: u64,
}

impl ProcessStat {
    /// Whether the process may be a QEMU, by its name.
    pub fn may_be_qemu(&self) -> bool {
        self.name.contains("qemu") || self.name.contains("kvm")
    }

    /// # Errors
    /// If the process is gone or not visible.
    pub fn of(pid: i32) -> io::Result<Self> {
        let no_number = || io::Error::new(io::ErrorKind::InvalidData, "no such number");
        Self::parse(&read(pid, "stat")?).ok_or_else(no_number)
    }

    pub fn parse(text: &str) -> Option<Self> {
        // The name, field 2 in parentheses, may contain anything.
        let (before, after) = text.rsplit_once(')')?;
        let (_, name) = before.split_once('(')?;
        let field = |nr: usize| after.split_whitespace().nth(nr - 3);
        let number = |nr| field(nr)?.parse::<u64>().ok();
        let state = field(3)?;
        Some(Self {
            name: name.to_owned(),
            is_ending: number(9)? & EXITING != 0 || matches!(state, "Z" | "X"),
            is_stopped: matches!(state, "T" | "t"),
            user_ticks: number(14)?,
            system_ticks: number(15)?,
            start: number(22)?,
            parent: number(4)?,
            session: number(6)?,
        })
    }
}

/// A file descriptor of a process.
pub struct OpenFile {
    /// `/proc/PID/fd/N`, which leads to the file from any mount namespace.
    pub link: PathBuf,
    /// The path under which the process sees the file, or a text such as `socket:[4711]`.
    pub target: PathBuf,
    /// The number of the descriptor.
    pub fd: i32,
    pid: i32,
}

impl OpenFile {
    /// The text of `/proc/PID/fdinfo/N`; empty if the descriptor has been closed.
    pub fn info(&self) -> String {
        read(self.pid, &format!("fdinfo/{}", self.fd)).unwrap_or_default()
    }
}

/// The open files of a process. Fails if the process is gone, or if this user may not see them.
pub fn open_files(pid: i32) -> io::Result<impl Iterator<Item = OpenFile>> {
    let entries = fs::read_dir(path(pid, "fd"))?.flatten();
    Ok(entries.filter_map(move |entry| {
        Some(OpenFile {
            link: entry.path(),
            target: fs::read_link(entry.path()).ok()?,
            fd: entry.file_name().to_str()?.parse().ok()?,
            pid,
        })
    }))
}

/// The ids of all processes that this user can see.
pub fn pids() -> impl Iterator<Item = i32> {
    ids_in(Path::new("/proc"))
}

/// The ids of the processes or threads that have an entry in `directory`.
pub(crate) fn ids_in(directory: &Path) -> impl Iterator<Item = i32> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// `/proc/PID/NAME`.
pub fn path(pid: i32, name: &str) -> PathBuf {
    format!("/proc/{pid}/{name}").into()
}

/// The text of `/proc/PID/NAME`. Invalid UTF-8 is replaced: the kernel may cut the name of a process in the middle of
/// a character, and such a process must not seem to be gone.
pub fn read(pid: i32, name: &str) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(path(pid, name))?).into_owned())
}

/// The value in the first line `NAME: VALUE` of `text`, as in `status`, `io` and `fdinfo`.
pub fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let mut lines = text.lines();
    lines.find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.trim()))
}

/// The process's `HOME`. libvirt sets that of a QEMU to the guest's private directory.
pub fn home_of(pid: i32) -> Option<String> {
    let environment = read(pid, "environ").ok()?;
    let mut variables = environment.split('\0');
    variables.find_map(|variable| Some(variable.strip_prefix("HOME=")?.to_owned()))
}

/// The signals in the line `name` of a process's `status`, such as `SigPnd`. Bit 0 is signal 1.
pub fn signal_mask(status: &str, name: &str) -> Option<u64> {
    u64::from_str_radix(field(status, name)?, 16).ok()
}

/// A file that reads as a new random UUID each time.
pub const RANDOM_UUID: &str = "/proc/sys/kernel/random/uuid";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_whose_name_is_cut_within_a_character_is_not_gone() {
        let renamed = std::thread::spawn(|| {
            fs::write("/proc/thread-self/comm", "qemu:buchhalt-ü").unwrap();
            ProcessStat::of(nix::unistd::gettid().as_raw())
        });
        let stat = renamed.join().unwrap().unwrap();
        assert_eq!(stat.name, "qemu:buchhalt-\u{fffd}");
        assert!(!stat.is_ending && !stat.is_stopped);
    }
}
