//! Tests how the state machine of a guest (a virtual machine) handles starts that fail, time out or have to wait:
//! retries and back-off, priorities, a hypervisor that does not answer, and a *volume* (replicated disk) that somebody
//! is repairing. An *activation* is one term of the node as Primary, which serves the volume.
//!
//! `Host` wraps one `Guest` state machine in a fake clock and hypervisor: `becomes` sets the node's role, `wait`
//! advances time, `ends` ends the guest's process, and `answers` asserts which order (an action for the hypervisor) is
//! pending and completes it. `GuestAction::Look` is a probe of the guest's state. A "Scenario" comment describes the
//! situation, and often the wrong outcome that the test rules out.

use super::*;

fn awaits_try(host: &mut Host) {
    while !matches!(host.asked, Some((_, GuestAction::Create))) {
        if host.asked.is_some() {
            host.answers(GuestAction::Look);
        } else {
            host.wait(SECOND);
        }
    }
}

/// Lets each try fail until the guest counts as blocked.
pub(super) fn fails(host: &mut Host, fault: &Fault) {
    for _ in 0..STARTS_MAX {
        awaits_try(host);
        host.answers_with(GuestAction::Create, Err(fault.clone()));
    }
    let blocked = State::Blocked(Blocked::StartFailed(fault.clone()));
    assert_eq!(host.guest.state(), blocked);
}

/// Lets this many seconds pass, with each try failing. Returns how many tries there were.
fn tries(host: &mut Host, seconds: u32, fault: &Fault) -> u32 {
    let mut tries = 0;
    for _ in 0..seconds {
        host.wait(SECOND);
        match host.asked {
            Some((_, GuestAction::Create)) => {
                tries += 1;
                host.answers_with(GuestAction::Create, Err(fault.clone()));
            }
            Some(_) => host.answers(GuestAction::Look),
            None => {}
        }
    }
    tries
}

/// Scenario: two hosts boot after a power cut. The ISO of one guest is on an NFS server, which is itself a guest and
/// needs a minute; the administrator finds the other guest off in the morning.
#[test]
fn a_guest_that_does_not_start_is_told_of_and_tried_on() {
    let fault = Fault::Said("Cannot access storage file".to_owned());
    let blocked = State::Blocked(Blocked::StartFailed(fault.clone()));
    let mut host = Host::primary(PrimaryChange::Planned);
    fails(&mut host, &fault);
    assert!(host.guest.is_retried_while_blocked());
    assert!(tries(&mut host, 60, &fault) >= 1);
    // The retries continue all night, at growing intervals.
    assert!((10..=14).contains(&tries(&mut host, 3600, &fault)));
    assert_eq!(host.guest.state(), blocked);
    awaits_try(&mut host);
    host.starts();

    // A permanent fault is not retried, and no fault is while automation is frozen.
    let mut host = Host::primary(PrimaryChange::Planned);
    fails(&mut host, &Fault::NoDomain);
    assert_eq!(tries(&mut host, 3600, &Fault::NoDomain), 0);
    host.becomes(activation(2, PrimaryChange::Planned, None));
    fails(&mut host, &fault);
    host.guest.set_automation_frozen(true);
    assert_eq!(tries(&mut host, 3600, &fault), 0);
    host.guest.set_automation_frozen(false);
    awaits_try(&mut host);
    host.starts();
}

/// Scenario: forty guests start at once on the remaining host, which has room for thirty. The shop's database was not
/// among them.
#[test]
fn a_guest_waits_a_while_for_those_that_go_first() {
    let mut first = Host::primary(PrimaryChange::Unplanned);
    let mut last = Host::new(true);
    last.answers(GuestAction::Look);
    last.guest
        .set_waits_for_priority(first.guest.is_first_start_pending());
    last.becomes(activation(1, PrimaryChange::Unplanned, None));
    for host in [&mut first, &mut last] {
        host.wait(SECOND);
        host.answers(GuestAction::Look);
        host.wait(SECOND / 10);
    }
    assert!(matches!(first.asked, Some((_, GuestAction::Create))));
    assert!(first.guest.is_first_start_pending());
    assert_eq!(last.asked, None);
    first.starts();
    assert!(!first.guest.is_first_start_pending());
    last.guest.set_waits_for_priority(false);
    awaits_try(&mut last);

    // libvirt hangs with the first one.
    let mut last = Host::new(true);
    last.answers(GuestAction::Look);
    last.guest.set_waits_for_priority(true);
    last.becomes(activation(1, PrimaryChange::Planned, None));
    let begin = last.now;
    awaits_try(&mut last);
    let waited = last.now.since(begin);
    assert!((10 * SECOND..12 * SECOND).contains(&waited), "{waited:?}");
}

/// Scenario: the guest's filesystem is broken, and somebody repairs it or restores a backup, in several steps.
#[test]
fn a_guest_is_not_tried_on_once_somebody_has_its_volume_in_hand() {
    let fault = Fault::Said("Cannot access storage file".to_owned());
    let mut host = Host::primary(PrimaryChange::Planned);
    fails(&mut host, &fault);
    // A connection that a failed try leaves for a moment does not count.
    host.guest.set_volume_in_use(true);
    host.wait(SECOND);
    host.guest.set_volume_in_use(false);
    assert!(tries(&mut host, 60, &fault) >= 1);
    host.guest.set_volume_in_use(true);
    assert_eq!(tries(&mut host, 600, &fault), 0);
    host.guest.set_volume_in_use(false);
    assert_eq!(tries(&mut host, 3600, &fault), 0);
    assert!(!host.guest.is_retried_while_blocked());
    host.becomes(activation(2, PrimaryChange::Planned, None));
    host.starts();
}

/// Creating the guest timed out, the host was superseded, and then the guest appears.
#[test]
fn a_guest_that_appears_late_is_killed_where_the_volume_is_not() {
    let mut host = Host::primary(PrimaryChange::Planned);
    host.answers_with(GuestAction::Create, Err(Fault::TimedOut));
    host.becomes(SUPERSEDED);
    let vm = ProcessId { pid: 9, start: 9 };
    (host.vm, host.domain) = (Some(vm), DomainState::Paused(PauseReason::Starting));
    host.wait(20 * SECOND);
    host.answers(GuestAction::Look);
    assert_eq!(host.took_signals(), [GuestAction::Kill(vm)]);
}

/// A monolithic libvirtd may come up a minute after this daemon.
#[test]
fn a_hypervisor_that_answers_nothing_is_not_given_up() {
    let mut host = Host::primary(PrimaryChange::Planned);
    let fault = Fault::Said("failed to connect to the hypervisor".to_owned());
    let mut tries = 0;
    for _ in 0..600 {
        match host.asked {
            Some((id, order)) => {
                tries += u32::from(order == GuestAction::Create);
                host.asked = None;
                let seen = Seen {
                    domain: Err(fault.clone()),
                    ..host.seen()
                };
                host.tell(|guest, now, out| {
                    guest.handle_done(now, id, Err(fault.clone()), seen, out);
                });
            }
            None => host.wait(SECOND / 2),
        }
    }
    assert!(tries > 2 * STARTS_MAX, "{tries}");
    assert!(matches!(host.guest.state(), State::WaitingToRetry { .. }));
}

/// Scenario: libvirt hangs with the first start after a takeover. The node steps down and returns, which resets the
/// number of tries, and then the answer comes.
#[test]
fn a_try_of_an_earlier_activation_may_fail_in_the_next_one() {
    let mut host = Host::primary(PrimaryChange::Planned);
    host.becomes(INACTIVE);
    host.becomes(activation(2, PrimaryChange::None, None));
    let (id, _) = host.asked.take().unwrap();
    let seen = Seen {
        domain: Err(Fault::TimedOut),
        ..host.seen()
    };
    let failed = Err(Fault::TimedOut);
    host.tell(|guest, now, out| guest.handle_done(now, id, failed, seen, out));
    awaits_try(&mut host);
    host.starts();
}

/// Scenario: of forty starts at once, one `virsh` times out although its guest comes up. Weeks later the resource was
/// away and is back, and somebody starts the guest by hand.
#[test]
fn a_start_that_took_too_long_is_not_held_against_a_later_one() {
    let mut host = Host::primary(PrimaryChange::Planned);
    let vm = ProcessId { pid: 9, start: 9 };
    (host.vm, host.domain) = (Some(vm), DomainState::Paused(PauseReason::Other));
    host.answers_with(GuestAction::Create, Err(Fault::TimedOut));
    host.answers(GuestAction::Guard(vm));
    host.answers(GuestAction::Resume);
    host.ends(Ended::ByHand);
    host.answers(GuestAction::Look);
    host.becomes(SUPERSEDED);
    host.becomes(activation(2, PrimaryChange::Planned, None));
    fails(&mut host, &Fault::Said("no such bridge".to_owned()));
    let vm = ProcessId { pid: 10, start: 10 };
    (host.vm, host.domain) = (Some(vm), DomainState::Running);
    host.wait(5 * SECOND);
    host.answers(GuestAction::Look);
    assert_eq!(host.took_signals(), []);
    host.answers(GuestAction::Guard(vm));
}

/// Scenario: a guest is off, with a backup half restored to its volume, when the daemon is upgraded.
#[test]
fn a_guest_that_was_switched_off_by_hand_stays_off_when_the_daemon_starts_again() {
    let mut host = Host::new(true);
    host.domain = DomainState::Off(Ended::ByHand);
    host.answers(GuestAction::Look);
    host.becomes(activation(1, PrimaryChange::None, None));
    host.wait(20 * SECOND);
    assert_eq!(host.guest.state(), State::OffByHand);
    host.answers(GuestAction::Look);
    assert_eq!(host.asked, None);

    // libvirt is asked about forty guests at once, and answers only the second probe.
    let mut host = Host::new(true);
    host.domain = DomainState::Off(Ended::ByHand);
    let (look, _) = host.asked.take().unwrap();
    let seen = Seen {
        domain: Err(Fault::TimedOut),
        ..host.seen()
    };
    host.tell(|guest, now, out| guest.handle_done(now, look, Ok(()), seen, out));
    host.becomes(activation(1, PrimaryChange::None, None));
    host.wait(20 * SECOND);
    host.answers(GuestAction::Look);
    assert_eq!(host.guest.state(), State::OffByHand);

    // It was shut down to move to the other host, which is lost now.
    let mut host = Host::new(true);
    host.domain = DomainState::Off(Ended::ByHand);
    host.becomes(activation(1, PrimaryChange::Unplanned, None));
    host.answers(GuestAction::Look);
    awaits_try(&mut host);
}

/// Scenario: the file of a resource named the wrong domain, and was corrected while libvirt hung. The late answer was
/// that somebody had switched that domain off, and so the right guest was not started.
#[test]
fn what_is_said_of_a_guest_does_not_count_for_the_one_that_replaces_it() {
    let wrong = Host::new(true);
    let (late, _) = wrong.asked.unwrap();
    let now = wrong.now.plus(SECOND);
    let (mut right, mut out) = (Guest::new(wrong.guest.settings.clone(), now), Vec::new());
    right.handle_tick(now, &mut out);
    let (own, _) = out[0];
    assert!(right.awaits(own) && !right.awaits(late));
    let off = Seen {
        domain: Ok(DomainState::Off(Ended::ByHand)),
        ..wrong.seen()
    };
    right.handle_done(now, late, Ok(()), off, &mut out);
    assert!(right.awaits(own) && !right.memo().by_hand);
}

#[test]
fn a_guest_that_is_started_by_hand_is_guarded_without_delay() {
    let mut host = Host::new(false);
    host.answers(GuestAction::Look);
    host.becomes(activation(1, PrimaryChange::Planned, None));
    host.wait(SECOND);
    host.guest.note_started();
    let glances = host.glances;
    // This check began before the start.
    host.answers(GuestAction::Look);
    let vm = ProcessId { pid: 77, start: 1 };
    (host.vm, host.domain) = (Some(vm), DomainState::Running);
    host.answers(GuestAction::Look);
    host.answers(GuestAction::Guard(vm));
    assert_eq!(host.glances, glances, "a glance may miss a new process");
}

#[test]
fn a_start_that_outlasts_a_stop_never_boots_the_guest() {
    let mut host = Host::primary(PrimaryChange::Planned);
    host.guest.set_hold(Hold::Stopped);
    host.answers(GuestAction::Create);
    let vm = host.vm.unwrap();
    host.answers(GuestAction::Guard(vm));
    assert_eq!(host.took_signals(), [GuestAction::Kill(vm)]);
    assert_eq!(host.asked, None);
}

#[test]
fn a_start_by_hand_is_not_taken_for_one_that_hung_before_the_stop() {
    let mut host = Host::primary(PrimaryChange::Planned);
    host.guest.set_hold(Hold::Stopped);
    host.answers_with(GuestAction::Create, Err(Fault::TimedOut));
    host.wait(5 * SECOND);
    host.answers(GuestAction::Look);
    let vm = ProcessId { pid: 9, start: 9 };
    (host.vm, host.domain) = (Some(vm), DomainState::Paused(PauseReason::Other));
    host.wait(5 * SECOND);
    host.answers(GuestAction::Look);
    host.answers(GuestAction::Guard(vm));
    assert_eq!(host.took_signals(), []);
}
