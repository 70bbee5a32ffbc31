//! Tests that the state machine of a guest follows the table of conditions when it is told to start or stop the guest.
//! For example, a guest that is asleep is woken before its power button is pressed.
//!
//! `Host` wraps one `Guest` state machine in a fake clock and hypervisor: `becomes` sets the node's role, `wait`
//! advances time, `ends` ends the guest's process, and `answers` asserts which order (an action for the hypervisor) is
//! pending and completes it. `GuestAction::Look` is a probe of the guest's state.

use super::*;
use crate::guests::condition::DomainStatus;

const HALTED: [DomainState; 2] = [
    DomainState::Paused(PauseReason::Other),
    DomainState::Paused(PauseReason::IoError),
];

/// A host whose running guest gets `status`, without a probe having seen that.
fn host_with(status: DomainStatus) -> Host {
    let mut host = Host::running();
    host.wait(2 * SECOND);
    (host.domain, host.condition) = (status.state, Some(status.condition));
    host
}

fn stop(host: &mut Host, stop: Stop, hold: Hold) {
    host.guest.set_hold(hold);
    host.tell(|guest, now, out| guest.handle_stop(now, stop, out));
}

fn start(host: &mut Host) {
    host.guest.request_start();
    host.wait(Duration::ZERO);
}

fn probe(host: &mut Host) {
    host.wait(5 * SECOND);
    host.answers(GuestAction::Look);
}

/// Carries out all orders for `seconds`, and returns those that are no probes.
fn orders_within(host: &mut Host, seconds: u32) -> Vec<GuestAction> {
    let mut orders = Vec::new();
    for _ in 0..seconds {
        while let Some((_, order)) = host.asked {
            orders.extend((order != GuestAction::Look).then_some(order));
            host.answers(order);
        }
        host.wait(SECOND);
    }
    orders
}

#[test]
fn a_guest_that_could_shut_down_is_resumed_or_woken_and_then_asked() {
    for status in HALTED
        .map(DomainStatus::from)
        .into_iter()
        .chain([DomainStatus::SUSPENDED])
    {
        for (how, hold) in [
            (Stop::Asked, Hold::None),
            (Stop::Graceful, Hold::Stopped),
            (Stop::Graceful, Hold::Temporary),
        ] {
            let mut host = host_with(status);
            stop(&mut host, how, hold);
            // It may miss the first request while it wakes up.
            let expected = [
                GuestAction::Resume,
                GuestAction::Shutdown,
                GuestAction::Shutdown,
            ];
            assert_eq!(
                orders_within(&mut host, 10),
                expected,
                "{status:?}, {how:?}"
            );
            assert_eq!(host.guest.condition(), Some(Condition::ShuttingDown));
            assert_eq!(host.took_signals(), []);
        }
    }
}

#[test]
fn a_guest_is_resumed_after_each_io_error_of_its_shutdown() {
    let mut host = Host::running();
    stop(&mut host, Stop::Asked, Hold::None);
    host.answers(GuestAction::Shutdown);
    for _ in 0..8 {
        host.domain = DomainState::Paused(PauseReason::IoError);
        assert!(orders_within(&mut host, 7).contains(&GuestAction::Resume));
    }
}

#[test]
fn a_guest_that_cannot_be_resumed_gets_its_time_and_is_then_destroyed() {
    let mut host = host_with(HALTED[0].into());
    stop(&mut host, Stop::Asked, Hold::None);
    for _ in 0..60 {
        while let Some((_, order)) = host.asked {
            assert!(
                matches!(order, GuestAction::Resume | GuestAction::Look),
                "{order:?}"
            );
            host.answers_with(order, Err(Fault::TimedOut));
        }
        host.wait(SECOND);
    }
    assert_eq!(orders_within(&mut host, 1), [GuestAction::Destroy]);
}

#[test]
fn a_guest_is_not_resumed_for_its_shutdown_without_a_lease() {
    let mut host = host_with(HALTED[0].into());
    host.becomes(activation(1, PrimaryChange::Planned, Some(host.now)));
    host.wait(SECOND / 10);
    stop(&mut host, Stop::Asked, Hold::None);
    assert!(!orders_within(&mut host, 1).contains(&GuestAction::Resume));
}

#[test]
fn a_failback_neither_resumes_a_paused_guest_nor_kills_a_crashed_one() {
    for status in [HALTED[0].into(), DomainStatus::CRASHED] {
        let mut host = host_with(status);
        stop(&mut host, Stop::Graceful, Hold::None);
        assert_eq!(orders_within(&mut host, 100), []);
        assert_eq!(
            (host.guest.state(), host.took_signals()),
            (State::StopFailed, vec![])
        );
    }
}

#[test]
fn a_command_does_not_wait_for_a_crashed_guest() {
    for (how, hold) in [(Stop::Asked, Hold::None), (Stop::Graceful, Hold::Stopped)] {
        let mut host = host_with(DomainStatus::CRASHED);
        stop(&mut host, how, hold);
        assert_eq!(host.took_signals(), [GuestAction::Kill(host.vm.unwrap())]);
    }
}

#[test]
fn a_guest_that_has_powered_off_is_left_to_exit() {
    let mut host = Host::running();
    stop(&mut host, Stop::Graceful, Hold::None);
    host.answers(GuestAction::Shutdown);
    (host.domain, host.condition) = (DomainState::ShuttingDown, Some(Condition::Exiting));
    assert_eq!(orders_within(&mut host, 200), []);
    assert_ne!(host.guest.state(), State::StopFailed);
}

#[test]
fn a_guest_that_the_kernel_is_ending_is_not_deaf_whatever_the_hypervisor_says() {
    let mut host = Host::running();
    stop(&mut host, Stop::Graceful, Hold::None);
    host.answers(GuestAction::Shutdown);
    host.guest.note_exiting();
    assert_eq!(orders_within(&mut host, 200), []);
    assert_eq!(host.guest.condition(), Some(Condition::Exiting));
    assert_ne!(host.guest.state(), State::StopFailed);
}

#[test]
fn a_guest_is_deaf_once_its_time_is_over() {
    let mut host = Host::running();
    stop(&mut host, Stop::Graceful, Hold::None);
    orders_within(&mut host, 61);
    assert_eq!(host.guest.condition(), Some(Condition::Deaf));
}

#[test]
fn a_guest_is_deaf_once_its_stop_has_given_up() {
    let mut host = Host::running();
    stop(&mut host, Stop::Graceful, Hold::Stopped);
    orders_within(&mut host, 5);
    assert_eq!(host.guest.condition(), Some(Condition::ShuttingDown));
    stop(&mut host, Stop::No, Hold::Stopped);
    assert_eq!(host.guest.condition(), Some(Condition::Deaf));
}

#[test]
fn a_drain_that_joins_a_stop_keeps_to_its_own_steps() {
    let mut host = Host::running();
    stop(&mut host, Stop::Graceful, Hold::Stopped);
    orders_within(&mut host, 5);
    stop(&mut host, Stop::Asked, Hold::None);
    assert!(!orders_within(&mut host, 55).contains(&GuestAction::Destroy));
    assert!(orders_within(&mut host, 10).contains(&GuestAction::Destroy));
}

#[test]
fn start_resumes_or_wakes_a_guest_once() {
    for status in [HALTED[0].into(), DomainStatus::SUSPENDED] {
        let mut host = host_with(status);
        probe(&mut host);
        assert_eq!(host.guest.condition(), Some(status.condition));
        start(&mut host);
        assert_eq!(orders_within(&mut host, 5), [GuestAction::Resume]);
        (host.domain, host.condition) = (status.state, Some(status.condition));
        assert_eq!(orders_within(&mut host, 20), []);
    }
}

#[test]
fn start_boots_a_guest_that_has_crashed_or_is_exiting_once_its_process_has_gone() {
    for (status, kills, how) in [
        (DomainStatus::CRASHED, 1, Ended::Crashed),
        (DomainStatus::EXITING, 0, Ended::ByHand),
    ] {
        let mut host = host_with(status);
        probe(&mut host);
        start(&mut host);
        assert_eq!(host.took_signals().len(), kills);
        assert!(host.guest.has_demand());
        host.ends(how);
        host.starts();
    }
}

#[test]
fn a_guest_that_obeys_a_timed_out_stop_after_start_is_started_again() {
    let mut host = Host::running();
    stop(&mut host, Stop::Graceful, Hold::Stopped);
    orders_within(&mut host, 30);
    stop(&mut host, Stop::No, Hold::None);
    start(&mut host);
    host.ends(Ended::ByHand);
    assert!(orders_within(&mut host, 30).contains(&GuestAction::Create));
}
