//! Tests what a guest (a virtual machine) or service waits for after a failover, so that it never runs on both hosts.
//! By default it waits for the *start delay* of 1 s, within which the old host kills its copy. `Fence::Proved` skips
//! the delay, and `Fence::Owed` also waits for a fence agent to power the old host off. A service may be created,
//! paused, during the delay; its *keeper* is the process that runs it, and its *guardian* the one that kills it if the
//! host is cut off.
//!
//! `Host` wraps one `Guest` state machine in a fake clock and hypervisor: `becomes` sets the node's role, `wait`
//! advances time, `ends` ends the guest's process, and `answers` asserts which order (an action for the hypervisor) is
//! pending and completes it. `GuestAction::Look` is a probe of the guest's state.
//!
//! `Fence::Bound` is the default: the old guest has ended once the start delay is over.

use super::*;

const OWED: Fence = Fence::Owed { failure: None };

fn taken_over(fence: &Fence) -> Host {
    let mut host = Host::new(true);
    host.answers(GuestAction::Look);
    learns(&mut host, fence);
    host
}

fn learns(host: &mut Host, fence: &Fence) {
    host.guest.set_fence(fence);
    host.becomes(activation(1, PrimaryChange::Unplanned, None));
}

#[test]
fn a_guest_that_is_known_to_have_ended_is_not_waited_for() {
    taken_over(&Fence::Proved).starts();

    // The operator confirms only after the takeover that the other host is off.
    let mut host = taken_over(&Fence::Bound);
    assert_eq!(host.asked, None);
    learns(&mut host, &Fence::Proved);
    host.starts();
}

/// Row 82 of `tests/sim/rows.txt`.
#[test]
fn a_guest_is_not_started_while_the_fence_agent_fails() {
    let mut host = taken_over(&OWED);
    host.wait(600 * SECOND);
    host.answers(GuestAction::Look);
    assert_eq!(host.guest.state().word(), "waiting-for-fence");
    let failure = Some("no route".to_owned());
    learns(&mut host, &Fence::Owed { failure });
    assert_eq!(host.guest.state(), State::Unfenced("no route".to_owned()));
    assert!(host.guest.awaits_fence() && host.asked.is_none());
    assert_eq!(host.guest.given_up(), None, "the volume stays here");
    assert!(
        host.guest.is_first_start_pending(),
        "its turn is still to come"
    );
    learns(&mut host, &Fence::Bound);
    host.starts();
}

/// The agent may have switched off the wrong outlet.
#[test]
fn the_success_of_an_agent_does_not_end_the_wait_for_the_start_delay() {
    let mut host = taken_over(&OWED);
    learns(&mut host, &Fence::Bound);
    assert_eq!(host.asked, None);
    assert!(!host.guest.awaits_fence());
    host.wait(SECOND);
    host.answers(GuestAction::Look);
    host.wait(SECOND / 10);
    host.starts();
}

/// No host is fenced for a guest that runs here already, or that nothing would start.
#[test]
fn only_a_guest_that_would_be_started_awaits_the_fence() {
    let mut host = Host::running();
    learns(&mut host, &OWED);
    assert_eq!(host.guest.state(), State::Running { unguarded: None });
    assert!(!host.guest.awaits_fence());

    let mut left = Host::new(false);
    left.answers(GuestAction::Look);
    learns(&mut left, &OWED);
    assert!(!left.guest.awaits_fence());
}

fn service_taken_over(fence: &Fence) -> Host {
    let mut host = Host::new(true);
    host.guest.note_service();
    host.answers(GuestAction::Look);
    learns(&mut host, fence);
    host
}

/// A service that has its keeper and its guardian, with the whole start delay still ahead.
fn created_service() -> Host {
    let mut host = service_taken_over(&Fence::Bound);
    host.answers(GuestAction::Create);
    host.answers(GuestAction::Guard(host.vm.unwrap()));
    host
}

#[test]
fn a_service_is_created_during_the_start_delay_and_runs_after_it() {
    let mut host = created_service();
    host.wait(SECOND);
    host.answers(GuestAction::Look);
    assert_eq!(host.asked, None);
    assert_eq!(host.guest.state().word(), "waiting-for-fence");
    let until = host.guest.next_deadline().unwrap();
    assert_eq!(host.guest.state(), State::WaitingForFence { until });
    host.wait(until.since(host.now));
    host.answers(GuestAction::Resume);
    assert_eq!(host.guest.state(), State::Running { unguarded: None });
}

/// Once the service is created, only the start delay would keep it from running.
#[test]
fn a_service_is_not_created_while_a_fence_is_owed() {
    let mut host = service_taken_over(&OWED);
    assert!(host.guest.awaits_fence() && host.asked.is_none());
    learns(&mut host, &Fence::Bound);
    host.answers(GuestAction::Create);
}

#[test]
fn a_service_that_waits_for_the_start_delay_is_killed_when_its_volume_is_taken() {
    let mut host = created_service();
    host.becomes(SUPERSEDED);
    assert!(
        host.took_signals()
            .contains(&GuestAction::Kill(host.vm.unwrap()))
    );
}

/// The activation of the guest that goes first may come a moment after that of the service.
#[test]
fn a_service_that_was_created_early_keeps_its_place_in_the_order() {
    let mut host = created_service();
    assert!(host.guest.is_first_start_pending());
    host.guest.set_waits_for_priority(true);
    host.wait(2 * SECOND);
    host.answers(GuestAction::Look);
    assert_eq!(host.asked, None);
    assert!(host.guest.is_first_start_pending());
    host.guest.set_waits_for_priority(false);
    host.wait(Duration::ZERO);
    assert!(!host.guest.is_first_start_pending());
    host.answers(GuestAction::Resume);
}

/// Its keeper may be checking a filesystem, or starting the units.
#[test]
fn a_service_of_an_earlier_activation_is_not_said_to_wait_for_the_other_host() {
    let mut host = created_service();
    host.becomes(activation(2, PrimaryChange::None, None));
    assert_eq!(host.guest.state(), State::Starting);
    assert_eq!(host.asked, None);
}
