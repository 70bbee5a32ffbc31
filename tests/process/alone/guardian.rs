//! A guardian that does nothing, for ever or for a while.

use std::time::Duration;

use nix::sys::signal::Signal;

use crate::guests::stopped::{Stopped, guardian};
use crate::support::cluster::{A, B, Cluster, Setup};
use crate::support::programs::hold_for;

/// Two hosts with a network namespace each, of which `kvm-a` runs the guest.
fn running() -> Option<Cluster> {
    // With `fast`, the daemon would have a tenth of a second for a kill, on a machine that may be busy.
    let setup = Setup::default().timing("default");
    setup.running_apart("")
}

/// Story: a guest's guardian is stopped, by a debugger for example, and then its host is cut off. The daemon kills the
/// guest by itself before the other host starts it, although libvirt hangs, too.
#[test]
fn the_guest_of_a_guardian_that_hangs_is_killed_by_the_daemon() {
    let Some(mut hosts) = running() else {
        return;
    };
    let process = guardian(&hosts);
    let stopped = Stopped::new(process);
    hosts.libvirt(A).signal(Signal::SIGSTOP);
    hosts.set_unplugged(&[A], true).unwrap();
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
        assert_eq!(hosts.process(A), pid);
    });
    hosts.wait_boots(A, 1);
}
