//! Tests that the state machine of a guest (a virtual machine) keeps its decisions across a restart of the daemon: for
//! example, a guest that was switched off on purpose stays off. `Host::restarted` builds a new state machine from the
//! `Memo` that the old one saved. An *activation* is one term of the node as Primary, which serves the guest's
//! *volume*, its replicated disk.
//!
//! `Host` wraps one `Guest` state machine in a fake clock and hypervisor: `becomes` sets the node's role, `wait`
//! advances time, `ends` ends the guest's process, and `answers` asserts which order (an action for the hypervisor) is
//! pending and completes it. `GuestAction::Look` is a probe of the guest's state. A "Scenario" comment describes the
//! situation, and often the wrong outcome that the test rules out.
//!
//! `Ended::ByHand` means that the guest shut down cleanly, and `Ended::ByOthers` that somebody destroyed or saved it.

use super::exits::{settle, stop};
use super::starting::fails;
use super::stopping::{asked_in_vain, seconds_until_made};
use super::*;

/// Scenario: an old server was switched off for good. An upgrade restarted libvirt, which forgot that, and then the
/// daemon, which booted the server.
#[test]
fn a_guest_that_was_switched_off_stays_off_though_the_hypervisor_has_forgotten_it() {
    let mut host = Host::running();
    host.ends(Ended::ByOthers);
    host.answers(GuestAction::Look);
    host.domain = DomainState::Off(Ended::Never);
    let mut host = host.restarted();
    host.answers(GuestAction::Look);
    host.becomes(activation(1, PrimaryChange::None, None));
    host.wait(20 * SECOND);
    host.answers(GuestAction::Look);
    assert_eq!((host.guest.state(), host.asked), (State::OffByHand, None));
    // The volume was elsewhere, and comes back.
    host.becomes(INACTIVE);
    host.becomes(activation(2, PrimaryChange::Planned, None));
    host.starts();
    assert_eq!(host.guest.memo(), Memo::default());
}

/// Scenario: a guest was switched off while the daemon was upgraded. At the first check its process had just ended, and
/// libvirt still had it shutting down. Then the guest booted.
#[test]
fn a_guest_that_has_just_shut_down_when_the_daemon_starts_stays_off() {
    let mut host = Host::running().restarted();
    (host.vm, host.domain) = (None, DomainState::ShuttingDown);
    host.answers(GuestAction::Look);
    host.becomes(activation(1, PrimaryChange::None, None));
    host.domain = DomainState::Off(Ended::ByHand);
    host.wait(20 * SECOND);
    host.answers(GuestAction::Look);
    assert_eq!((host.guest.state(), host.asked), (State::OffByHand, None));
}

/// Scenario: a guest was switched off by hand, and its volume moved away. Weeks later the other host died, and this
/// daemon was killed right after the takeover. The guest stayed off, as if people still wanted that.
#[test]
fn how_a_guest_ended_before_its_volume_was_elsewhere_does_not_keep_it_off() {
    for is_noted in [false, true] {
        let mut host = Host::running();
        host.ends(Ended::ByHand);
        host.answers(GuestAction::Look);
        assert!(host.guest.memo().by_hand);
        if is_noted {
            host.becomes(INACTIVE);
            host.becomes(activation(2, PrimaryChange::Unplanned, None));
        } else {
            host.guest.set_peer_is_primary(true);
            host.becomes(SUPERSEDED);
        }
        // The hypervisor still reports that shutdown.
        let mut host = host.restarted();
        host.answers(GuestAction::Look);
        host.becomes(activation(1, PrimaryChange::None, None));
        assert!(seconds_until_made(&mut host, 5).is_some(), "{is_noted}");
    }
}

/// Scenario: a guest was given up, and somebody repairs its filesystem. It booted in the middle of that, because the
/// daemon had been upgraded.
#[test]
fn a_guest_that_is_being_repaired_stays_off_when_the_daemon_starts_again() {
    let mut host = Host::primary(PrimaryChange::Planned);
    fails(&mut host, &Fault::Said("no such file".to_owned()));
    host.guest.set_volume_in_use(true);
    host.wait(SECOND);
    host.wait(3 * SECOND);
    host.domain = DomainState::Off(Ended::Crashed);
    let mut host = host.restarted();
    host.answers(GuestAction::Look);
    host.becomes(activation(1, PrimaryChange::None, None));
    host.wait(20 * SECOND);
    host.answers(GuestAction::Look);
    let blocked = State::Blocked(Blocked::UnderRepair);
    assert_eq!((host.guest.state(), host.asked), (blocked, None));
}

/// Scenario: the daemon was upgraded while libvirt started a guest. The guest stayed paused until the morning, as if
/// somebody had paused it.
#[test]
fn a_guest_that_is_being_made_when_the_daemon_starts_again_is_let_run() {
    for appears_late in [false, true] {
        let host = Host::primary(PrimaryChange::Planned);
        assert!(matches!(host.asked, Some((_, GuestAction::Create))));
        let mut host = host.restarted();
        if appears_late {
            host.answers(GuestAction::Look);
        }
        host.vm = Some(ProcessId { pid: 9, start: 9 });
        host.domain = DomainState::Paused(PauseReason::Other);
        if !appears_late {
            host.answers(GuestAction::Look);
        }
        host.becomes(activation(1, PrimaryChange::None, None));
        for _ in 0..30 {
            match host.asked {
                Some((_, order)) => host.answers(order),
                None => host.wait(SECOND / 10),
            }
        }
        assert_eq!(host.guest.state(), State::Running { unguarded: None });
        assert_eq!(host.made, 0, "nor is there a second one");
        assert_eq!(host.guest.memo(), Memo::default());
    }
}

/// Scenario: a guest installed updates, so a failback gave up. The daemon was upgraded, the guest shut down as it had
/// been asked to, and stayed off: somebody seemed to have switched it off.
#[test]
fn a_guest_that_was_asked_to_go_by_the_previous_daemon_starts_again() {
    for (ended_before, starts) in [
        (None, true),
        (Some(Ended::ByHand), true),
        (Some(Ended::ByOthers), false),
    ] {
        let mut host = asked_in_vain().restarted();
        let vm = host.vm.unwrap();
        if let Some(how) = ended_before {
            (host.vm, host.domain) = (None, DomainState::Off(how));
        }
        host.answers(GuestAction::Look);
        host.becomes(activation(1, PrimaryChange::None, None));
        if ended_before.is_none() {
            host.answers(GuestAction::Guard(vm));
            host.ends(Ended::ByHand);
            host.answers(GuestAction::Look);
        }
        assert_eq!(host.guest.has_shut_down_late(), starts);
        let waited = seconds_until_made(&mut host, 60);
        assert_eq!(waited.is_some(), starts, "{ended_before:?}");
        assert!(
            waited.is_none_or(|seconds| seconds >= 15),
            "a tool has time to connect"
        );
    }
}

/// Scenario: the daemon was restarted while libvirt destroyed a guest for a move. The guest then stayed off on both
/// hosts, as if somebody had destroyed it by hand.
#[test]
fn a_guest_that_the_previous_daemon_began_to_destroy_starts_again() {
    for (seconds_left, starts) in [(0, true), (2, true), (90, false)] {
        let mut host = Host::running();
        host.guest.settings.on_demote = vec![StopStep::Destroy];
        stop(&mut host, Stop::Asked);
        assert!(matches!(host.asked, Some((_, GuestAction::Destroy))));
        let mut host = host.restarted();
        if seconds_left == 0 {
            host.ends(Ended::ByOthers);
        }
        host.answers(GuestAction::Look);
        host.becomes(activation(1, PrimaryChange::None, None));
        if seconds_left > 0 {
            settle(&mut host, seconds_left);
            host.ends(Ended::ByOthers);
        }
        settle(&mut host, 5);
        let outcome = (host.made == 2, host.guest.is_switched_off());
        assert_eq!(outcome, (starts, !starts), "{seconds_left}");
        assert_eq!(host.guest.stays_off().is_none(), starts);
    }
}

#[test]
fn a_stopped_guest_is_not_started_by_a_new_activation_but_by_a_command() {
    use crate::guests::facts::Hold;
    let mut host = Host::running();
    host.guest.set_hold(Hold::Stopped);
    host.ends(Ended::Crashed);
    host.answers(GuestAction::Look);
    host.becomes(INACTIVE);
    host.becomes(activation(2, PrimaryChange::Planned, None));
    assert_eq!((host.guest.state(), host.asked), (State::OffByHand, None));
    host.guest.set_hold(Hold::None);
    host.guest.request_start();
    host.becomes(activation(2, PrimaryChange::Planned, None));
    host.starts();
}
