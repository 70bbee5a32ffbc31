//! Tells from `/proc` whether another process makes progress or is dying, and which processes hold a lock.
//!
//! The daemon judges by this whether a task of `twinadm` has stalled, and whom to signal when it is cancelled. Nothing
//! here accesses the files that the process has open, so it works while their server hangs.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::sys::signal::Signal;

use twinblk_host::procfs::{self, OpenFile, ProcessStat, field};

/// The lines of `/proc/PID/status`, which describe the main thread.
pub struct MainThread {
    pid: i32,
    status: String,
}

impl MainThread {
    /// `None` if the process is gone or not visible.
    pub fn of(pid: i32) -> Option<Self> {
        let status = procfs::read(pid, "status").ok()?;
        Some(Self { pid, status })
    }

    /// The letter that `ps` shows.
    pub fn state(&self) -> Option<char> {
        field(&self.status, "State")?.chars().next()
    }

    pub fn is_child_of_this_process(&self) -> bool {
        number(&self.status, "PPid") == u64::from(std::process::id())
    }

    /// Whether the process is killed or exits. It may stay in the kernel for any time, but runs no more of its program.
    pub fn is_dying(&self) -> bool {
        has_pending_kill(&self.status) || ProcessStat::of(self.pid).is_ok_and(|stat| stat.is_ending)
    }

    /// A counter that grows whenever the main thread does anything: its voluntary context switches plus its CPU time in
    /// clock ticks. Only a change of the sum has a meaning.
    pub fn activity(&self) -> u64 {
        let stat = self.thread_file("stat");
        let ticks = ProcessStat::parse(&stat).map_or(0, |stat| stat.user_ticks + stat.system_ticks);
        number(&self.status, "voluntary_ctxt_switches") + ticks
    }

    /// A progress counter for each child process, by process id: its CPU time in clock ticks, plus one for each 256 KiB
    /// that it has read or written.
    pub fn work_of_children(&self) -> BTreeMap<i32, u64> {
        let work = |pid: i32| {
            let stat = ProcessStat::of(pid).ok()?;
            let io = procfs::read(pid, "io").unwrap_or_default();
            let bytes = number(&io, "rchar") + number(&io, "wchar");
            Some((pid, stat.user_ticks + stat.system_ticks + (bytes >> 18)))
        };
        let children = self.thread_file("children");
        let children = children
            .split_whitespace()
            .filter_map(|pid| pid.parse().ok());
        children.filter_map(work).collect()
    }

    fn thread_file(&self, name: &str) -> String {
        procfs::read(self.pid, &format!("task/{}/{name}", self.pid)).unwrap_or_default()
    }
}

/// Whether a SIGKILL waits for the process, or for its main thread, with this `/proc/PID/status`.
pub fn has_pending_kill(status: &str) -> bool {
    let kill = 1 << (Signal::SIGKILL as u32 - 1);
    let has_kill = |name| procfs::signal_mask(status, name).is_some_and(|mask| mask & kill != 0);
    has_kill("SigPnd") || has_kill("ShdPnd")
}

fn number(text: &str, name: &str) -> u64 {
    field(text, name)
        .and_then(|value| value.parse().ok())
        .unwrap_or(0)
}

/// The other processes that hold the exclusive `flock` on a local file, also by an inherited descriptor.
pub fn lock_holders(path: &Path) -> Vec<i32> {
    let Ok(file) = fs::metadata(path) else {
        return Vec::new();
    };
    let inode = format!(":{} ", file.ino());
    let is_exclusive = |lock: &str| lock.contains("WRITE") && lock.contains(&inode);
    // Only the names are compared, since the process may see the directory under another path.
    let is_locked = |open: OpenFile| {
        open.target.file_name() == path.file_name()
            && field(&open.info(), "lock").is_some_and(is_exclusive)
    };
    // Skip a child that this process has just forked: until its exec it has copies of all our descriptors.
    let program = |pid: &str| fs::read_link(format!("/proc/{pid}/exe")).ok();
    let own_program = program("self");
    let is_before_exec = |pid: i32| {
        program(&pid.to_string()) == own_program
            && MainThread::of(pid).is_some_and(|thread| thread.is_child_of_this_process())
    };
    procfs::pids()
        .filter(|pid| pid.cast_unsigned() != std::process::id() && !is_before_exec(*pid))
        .filter(|pid| procfs::open_files(*pid).is_ok_and(|mut files| files.any(is_locked)))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::process::Command;

    use rustix::fs::{FlockOperation, flock};
    use test_common::TestDir;

    use super::*;

    #[test]
    fn a_child_with_the_locked_descriptor_is_a_holder_and_a_reader_is_none() {
        let dir = TestDir::new("holders");
        let path = dir.join("0a1b2c3d");
        let locked = File::create(&path).unwrap();
        flock(&locked, FlockOperation::LockExclusive).unwrap();
        let mut children = [locked, File::open(&path).unwrap()]
            .map(|file| Command::new("sleep").arg("60").stdin(file).spawn().unwrap());
        let [holder, reader] = [0, 1].map(|it| children[it].id().cast_signed());

        let found = lock_holders(&path);
        assert!(found.contains(&holder) && !found.contains(&reader));
        let thread = MainThread::of(holder).unwrap();
        assert!(thread.is_child_of_this_process() && !thread.is_dying());

        for child in &mut children {
            child.kill().unwrap();
            assert!(MainThread::of(child.id().cast_signed()).unwrap().is_dying());
            child.wait().unwrap();
        }
    }
}
