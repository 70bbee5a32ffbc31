//! A guardian that does nothing, for ever or for a while.

use std::fs;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::cluster::{A, B, RES, Setup};
use crate::guests::{Hosts, LIMIT, processes_with};
use crate::tools::{have, hold_for, wait_for};

/// A process that does nothing until this is dropped.
struct Stopped(Pid);

impl Stopped {
    fn new(pid: i32) -> Self {
        let pid = Pid::from_raw(pid);
        kill(pid, Signal::SIGSTOP).unwrap();
        let stopped = Self(pid);
        // It stops only when it gets a processor.
        wait_for("it has stopped", LIMIT, || {
            stopped.is_still_stopped().then_some(())
        });
        stopped
    }

    fn is_still_stopped(&self) -> bool {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.0));
        stat.is_ok_and(|stat| stat.contains(") T "))
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        kill(self.0, Signal::SIGCONT).ok();
    }
}

/// Two hosts in a network namespace, of which `kvm-a` runs the guest.
fn running() -> Option<Hosts> {
    if !have(&["ip", "nft"]) {
        return None;
    }
    // With `fast`, the daemon would have a tenth of a second for a kill, on a machine that may be busy.
    let setup = Setup {
        namespace: true,
        timing: "default",
        ..Setup::default()
    };
    Hosts::running(&setup, "")
}

/// The guardian on `kvm-a`.
fn guardian(hosts: &Hosts) -> i32 {
    let sockets = hosts.cluster.run_dir(A).join("guardian");
    let guardians = processes_with(&["twinblk-guardian", RES, &sockets.display().to_string()]);
    let [guardian] = guardians[..] else {
        panic!("not one guardian: {guardians:?}");
    };
    guardian
}

/// Story: a guest's guardian is stopped, by a debugger for example, and then its host is cut off. The daemon kills the
/// guest by itself before the other host starts it.
#[test]
fn the_guest_of_a_guardian_that_hangs_is_killed_by_the_daemon() {
    let Some(hosts) = running() else {
        return;
    };
    let process = guardian(&hosts);
    let stopped = Stopped::new(process);
    hosts.cluster.isolate(A, true);
    hosts.wait_guest(B, "running");
    assert_eq!(hosts.process(A), None);
    assert!(stopped.is_still_stopped());
    assert_eq!(guardian(&hosts), process, "it got no successor");
    hosts.wait_boots(B, 2);
}

/// Story: a guardian was stopped for some seconds, and nothing else happened. Its queue had kept old leases and refused
/// the newer ones, so it killed a healthy guest as soon as it continued.
#[test]
fn a_guardian_that_was_stopped_for_a_while_lets_a_healthy_guest_live() {
    let Some(hosts) = running() else {
        return;
    };
    let pid = hosts.process(A);
    let stopped = Stopped::new(guardian(&hosts));
    // The queue is full after 2.2 s: a new namespace has the kernel's default. The last of those leases, and the time
    // until the kill, are over 3 s later.
    hold_for(Duration::from_secs(8), || {
        assert!(stopped.is_still_stopped());
    });
    drop(stopped);
    // It waits for the daemon for a second at most.
    hold_for(Duration::from_secs(2), || {
        assert_eq!(hosts.process(A), pid, "{}", hosts.cluster.logs());
    });
    hosts.wait_boots(A, 1);
}
