//! Stops a guardian, or any other process, for a while.

use std::fs;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{LIMIT, is_running, processes_with};
use crate::support::cluster::{A, Cluster, RES};
use crate::support::programs::wait_for;

/// A process that does nothing until this is dropped.
pub(crate) struct Stopped(Pid);

impl Stopped {
    pub(crate) fn new(pid: i32) -> Self {
        Self::if_there(pid).expect("a process to stop")
    }

    /// `None` if the process has ended.
    pub(crate) fn if_there(pid: i32) -> Option<Self> {
        kill(Pid::from_raw(pid), Signal::SIGSTOP).ok()?;
        let stopped = Self(Pid::from_raw(pid));
        // It stops only when it gets a processor.
        wait_for("it has stopped", LIMIT, || (!is_running(pid)).then_some(()));
        stopped.is_still_stopped().then_some(stopped)
    }

    pub(crate) fn is_still_stopped(&self) -> bool {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.0));
        stat.is_ok_and(|stat| stat.contains(") T "))
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        kill(self.0, Signal::SIGCONT).ok();
    }
}

/// Whether all threads of the process are in a tracing stop, which only the tracer can end.
pub(crate) fn is_frozen(pid: i32) -> bool {
    let is_traced = |thread: fs::DirEntry| {
        fs::read_to_string(thread.path().join("stat")).is_ok_and(|stat| stat.contains(") t "))
    };
    fs::read_dir(format!("/proc/{pid}/task")).is_ok_and(|threads| threads.flatten().all(is_traced))
}

/// The guardians on `kvm-a`.
pub(crate) fn guardians(hosts: &Cluster) -> Vec<i32> {
    let sockets = hosts.run_dir(A).join("guardian");
    processes_with(&["twinblk-guardian", RES, &sockets.display().to_string()])
}

/// The only guardian on `kvm-a`.
pub(crate) fn guardian(hosts: &Cluster) -> i32 {
    let guardians = guardians(hosts);
    let [guardian] = guardians[..] else {
        panic!("not one guardian: {guardians:?}");
    };
    guardian
}
