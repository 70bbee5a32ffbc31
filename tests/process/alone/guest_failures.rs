//! Guests whose host, daemon or libvirt fails. Some are killed, and one that crashes is started again.
//! Each host has a network namespace of its own.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::guests::LIMIT;
use crate::guests::stopped::is_frozen;
use crate::support::cluster::{A, B, NAMES, RES, Setup};
use crate::support::programs::wait_until;

/// The guest is moved by hand, and stopped before its volume goes. Then a host dies with its daemon, its libvirt and
/// its guest, and the guest runs on the other host, from the same disk. When the host is back, its libvirt gets the
/// guest again.
#[test]
fn a_guest_follows_its_volume_when_a_host_dies_and_by_order() {
    let on_demote = "on-demote = \"shutdown:1s,destroy\"\n";
    let Some(mut hosts) = Setup::default().running_apart(on_demote) else {
        return;
    };
    // The guest ignores the power button, so it is ended after a second.
    hosts.adm(A, &["secondary", RES]).ok();
    assert_eq!(
        hosts.process(A),
        None,
        "stopped before the volume is given away"
    );
    hosts.adm(B, &["primary", RES]).ok();
    hosts.wait_guest(B, "running");
    hosts.wait_boots(B, 2);
    hosts.wait_both_up_to_date(B);
    let guest = hosts.guest(A).unwrap();
    assert_eq!(guest["node"], NAMES[B], "the other side knows where it is");

    // With one `move` each, sent to the node that takes over; there and back.
    for (from, to, boots) in [(B, A, 3), (A, B, 4)] {
        hosts.adm(to, &["move", RES, NAMES[to]]).ok();
        assert_eq!(hosts.process(from), None, "stopped before its volume goes");
        hosts.wait_guest(to, "running");
        hosts.wait_boots(to, boots);
        hosts.wait_both_up_to_date(to);
    }

    hosts.lose(B);
    hosts.wait_guest(A, "running");
    hosts.wait_boots(A, 5);

    hosts.regain(B);
    hosts.wait_both_up_to_date(A);
    hosts.adm(A, &["move", RES, NAMES[B]]).ok();
    hosts.wait_guest(B, "running");
    hosts.wait_boots(B, 6);
}

/// The Primary's daemon hangs, but its guest and libvirt do not. The guardian freezes the guest before the other host
/// starts it; the daemon is Secondary when it wakes up, kills it, and starts nothing.
#[test]
fn the_guest_of_a_daemon_that_hangs_is_frozen_before_the_next_one_runs() {
    let Some(hosts) = Setup::default().running_apart("") else {
        return;
    };
    hosts.signal(A, Signal::SIGSTOP);
    hosts.wait_guest(B, "running");
    assert!(hosts.process(A).is_some_and(is_frozen));
    hosts.wait_boots(B, 2);
    hosts.signal(A, Signal::SIGCONT);
    hosts.wait_both_up_to_date(B);
    hosts.assert_one_guest();
    assert_eq!(hosts.process(A), None);
}

/// A guest that crashes is started again on the same host. If libvirt hangs, nothing else does, and the guest is
/// still frozen before its volume is taken over.
#[test]
fn a_crash_is_mended_in_place_and_a_hung_libvirt_saves_no_guest() {
    let Some(mut hosts) = Setup::default().running_apart("") else {
        return;
    };
    let pid = hosts.process(A).unwrap();
    kill(Pid::from_raw(pid), Signal::SIGKILL).unwrap();
    hosts.wait_boots(A, 2);
    assert_eq!(hosts.status(A).unwrap()["role"], "Primary");

    hosts.libvirt(A).signal(Signal::SIGSTOP);
    hosts.kill(A);
    hosts.wait_guest(B, "running");
    assert!(hosts.process(A).is_some_and(is_frozen));
    hosts.wait_boots(B, 3);
    hosts.start(A).unwrap();
    wait_until("it is killed", LIMIT, || hosts.process(A).is_none());
}
