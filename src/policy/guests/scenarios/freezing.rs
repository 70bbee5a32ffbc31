//! Tests a guest (a virtual machine) that outlives its *lease*, the peer's promise not to take over. That is allowed up
//! to a *freeze limit*, if its *guardian*, a separate process, confirms that it keeps the guest frozen (G1 to G4 in
//! docs/dev/rules.md). An *activation* is one term of the node as Primary, which serves the guest's disks.
//!
//! `Host` wraps one `Guest` state machine in a fake clock and hypervisor: `becomes` sets the node's role, `wait`
//! advances time, `ends` ends the guest's process, and `answers` asserts which order (an action for the hypervisor) is
//! pending and completes it. `GuestAction::Look` is a probe of the guest's state.

use super::*;
use crate::guests::exit::{Exit, Kill};

const LIMIT: Duration = Duration::from_secs(600);

/// A host whose lease ended a second ago.
fn frozen() -> (Host, ProcessId) {
    let mut host = Host::running();
    let vm = host.vm.unwrap();
    host.guest.set_freeze_limit(LIMIT);
    host.becomes(activation(1, PrimaryChange::Planned, Some(host.now)));
    host.guest.set_freeze_confirmed(true);
    host.wait(SECOND);
    assert_eq!(host.took_signals(), [GuestAction::Freeze(vm)]);
    assert!(!host.guest.may_continue());
    (host, vm)
}

#[test]
fn a_frozen_guest_is_asked_nothing_and_continues_with_the_lease() {
    let (mut host, vm) = frozen();
    host.guest.request_probe();
    host.wait(120 * SECOND);
    assert_eq!((host.guest.state(), host.asked), (State::Frozen, None));
    assert!(!host.guest.has_demand(), "no command waits for it");
    host.becomes(activation(1, PrimaryChange::Planned, None));
    assert_eq!(host.took_signals(), [GuestAction::Thaw(vm)]);
    assert!(host.guest.may_continue());
    // QEMU's reconnect delay has run out meanwhile.
    host.domain = DomainState::Paused(PauseReason::IoError);
    host.answers(GuestAction::Guard(vm));
    host.answers(GuestAction::Resume);
    host.ends(Ended::Crashed);
    host.answers(GuestAction::Look);
    assert_eq!(host.guest.take_exits(), [Exit::Crashed]);
}

#[test]
fn a_new_view_thaws_only_with_its_first_lease() {
    for restarts in [false, true] {
        let (mut host, vm) = frozen();
        if restarts {
            host = host.restarted();
            host.guest.set_freeze_limit(LIMIT);
            host.guest.set_freeze_confirmed(true);
            host.answers(GuestAction::Look);
            assert_eq!(host.took_signals(), [GuestAction::Freeze(vm)]);
        }
        host.becomes(INACTIVE);
        host.wait(30 * SECOND);
        host.becomes(activation(2, PrimaryChange::None, Some(host.now)));
        assert!(!host.guest.may_continue());
        host.wait(30 * SECOND);
        assert_eq!((host.took_signals(), host.asked), (vec![], None));
        let lease = Some(host.now.plus(SECOND));
        host.becomes(activation(2, PrimaryChange::None, lease));
        assert_eq!(host.took_signals(), [GuestAction::Thaw(vm)]);
        assert!(host.guest.may_continue());
    }
}

#[test]
fn a_frozen_guest_is_killed_without_a_thaw_for_each_reason() {
    type Event = fn(&mut Host);
    let cases: [(Kill, Event); 7] = [
        (Kill::Superseded, |host| host.becomes(SUPERSEDED)),
        // The takeover and the failback both went unseen.
        (Kill::Superseded, |host| {
            host.becomes(activation(2, PrimaryChange::Planned, None));
        }),
        (Kill::Lossy, |host| {
            host.becomes(ResourceRole::Primary(ActivationFacts {
                number: 2,
                taken: 2,
                lossy: true,
                change: PrimaryChange::None,
                serves: true,
                lease: None,
            }));
        }),
        (Kill::LeaseOver, |host| {
            host.guest.set_freeze_confirmed(false);
            host.wait(Duration::ZERO);
        }),
        (Kill::FreezeLimit, |host| {
            host.wait(LIMIT - 2 * SECOND);
            assert_eq!(host.guest.next_deadline(), Some(host.now.plus(SECOND)));
            host.wait(SECOND);
        }),
        (Kill::Forced, |host| {
            host.tell(|guest, now, out| guest.handle_stop(now, Stop::Forced, out));
        }),
        (Kill::Timeout, |host| {
            host.tell(|guest, now, out| guest.handle_stop(now, Stop::Asked, out));
            assert_eq!((host.took_signals(), host.asked), (vec![], None));
            host.wait(60 * SECOND);
        }),
    ];
    for (kill, event) in cases {
        let (mut host, vm) = frozen();
        event(&mut host);
        assert_eq!(host.took_signals(), [GuestAction::Kill(vm)], "{kill:?}");
        assert_eq!(host.guest.take_exits(), [Exit::Killed(kill)]);
        assert!(!host.guest.may_continue());
    }
}

#[test]
fn a_stop_without_force_fails_and_leaves_the_guest_frozen() {
    let (mut host, _) = frozen();
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::Graceful, out));
    host.wait(60 * SECOND);
    assert_eq!(host.guest.state(), State::StopFailed);
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::No, out));
    assert_eq!(host.guest.state(), State::Frozen);
    assert_eq!((host.took_signals(), host.asked), (vec![], None));
}
