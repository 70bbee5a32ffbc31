//! Tests how the state machine of a guest (a virtual machine) stops it before its *volume* (replicated disk) moves to
//! the other host, and whether the guest is restarted if the move fails or the shutdown comes late. `Stop::Asked` is an
//! operator's command and may use force; `Stop::Graceful` is an automatic move and may not. On a *frozen* node
//! (`set_automation_frozen`), an operator has turned automatic restarts off.
//!
//! `Host` wraps one `Guest` state machine in a fake clock and hypervisor: `becomes` sets the node's role, `wait`
//! advances time, `ends` ends the guest's process, and `answers` asserts which order (an action for the hypervisor) is
//! pending and completes it. `GuestAction::Look` is a probe of the guest's state. A "Scenario" comment describes the
//! situation, and often the wrong outcome that the test rules out.
//!
//! `Ended::ByHand` means that the guest shut down cleanly, and `Ended::ByOthers` that somebody destroyed or saved it.

use super::*;

type Orders = Vec<(OrderId, GuestAction)>;

fn asked_by(host: &mut Host, what: impl FnOnce(&mut Guest, Instant, &mut Orders)) -> Orders {
    let mut out = Orders::new();
    what(&mut host.guest, host.now, &mut out);
    out
}

fn answered(host: &mut Host, asked: &Orders, result: Result<(), Fault>, seen: Seen) -> Orders {
    let [(id, _)] = asked[..] else {
        panic!("one thing is asked: {asked:?}");
    };
    asked_by(host, |guest, now, out| {
        guest.handle_done(now, id, result, seen, out);
    })
}

/// The hypervisor answers, but not what is behind the guest's disk: the command is refused, and the guest is not asked
/// to shut down.
#[test]
fn a_guest_that_stays_is_not_told_to_go() {
    let mut host = Host::running();
    let asked = asked_by(&mut host, |guest, now, out| {
        guest.handle_stop(now, Stop::Asked, out);
    });
    assert!(
        matches!(asked[..], [(_, GuestAction::Inspect)]),
        "{asked:?}"
    );
    let seen = host.seen();
    let asked = answered(&mut host, &asked, Err(Fault::TimedOut), seen);
    assert!(asked.is_empty(), "{asked:?}");
    assert_eq!(host.guest.state(), State::StopFailed);
}

/// The hypervisor was away for the first check and for the first request. By now the guest may write to a snapshot's
/// file.
#[test]
fn a_wish_that_was_not_passed_on_is_preceded_by_another_look() {
    let mut host = Host::running();
    let away = |host: &Host| Seen {
        domain: Err(Fault::TimedOut),
        ..host.seen()
    };
    let asked = asked_by(&mut host, |guest, now, out| {
        guest.handle_stop(now, Stop::Asked, out);
    });
    let seen = away(&host);
    let asked = answered(&mut host, &asked, Err(Fault::TimedOut), seen);
    assert!(
        matches!(asked[..], [(_, GuestAction::Shutdown)]),
        "{asked:?}"
    );
    let seen = away(&host);
    let asked = answered(&mut host, &asked, Err(Fault::TimedOut), seen);
    assert!(
        matches!(asked[..], [(_, GuestAction::Inspect)]),
        "{asked:?}"
    );
    host.astray = Some(Fault::BypassesReplication {
        target: "vda".to_owned(),
        file: "/images/web.b".to_owned(),
    });
    let seen = host.seen();
    let asked = answered(&mut host, &asked, Ok(()), seen);
    assert!(asked.is_empty(), "{asked:?}");
    assert_eq!(host.guest.state(), State::StopFailed);
}

/// A Primary with a guest that a command has asked to shut down for a minute, in vain.
pub(super) fn asked_in_vain() -> Host {
    let mut host =
        Host::with(|settings| settings.on_demote = vec![StopStep::Shutdown(60 * SECOND)]);
    host.answers(GuestAction::Look);
    host.becomes(activation(1, PrimaryChange::Planned, None));
    host.starts();
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::Asked, out));
    for _ in 0..4 {
        host.answers(GuestAction::Shutdown);
        host.wait(15 * SECOND);
    }
    assert_eq!(host.guest.state(), State::StopFailed);
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::No, out));
    host
}

/// The command gave up, and the guest shut down all the same, so nobody switched it off. It stays off if it shuts down
/// only an hour later, or if somebody destroyed it. While automation is frozen it stays off in any case: its disk may
/// be about to be restored.
#[test]
fn a_guest_that_shuts_down_too_late_for_an_order_starts_again() {
    let (shut, pulled) = (Ended::ByHand, Ended::ByOthers);
    for (seconds, how, still, left_off) in [
        (10, shut, false, None),
        (900, shut, false, None),
        (3600, shut, false, Some(State::OffByHand)),
        (10, pulled, false, Some(State::OffByHand)),
        (10, shut, true, Some(State::Ended)),
    ] {
        let mut host = asked_in_vain();
        host.guest.set_automation_frozen(still);
        host.wait(seconds * SECOND);
        if host.asked.is_some() {
            host.answers(GuestAction::Look);
        }
        host.ends(how);
        host.answers(GuestAction::Look);
        assert_eq!(host.guest.has_shut_down_late(), left_off.is_none());
        // The restart is delayed, so that the move that requested the shutdown can continue.
        assert_eq!(host.asked, None);
        host.wait(20 * SECOND);
        match left_off {
            None => host.starts(),
            Some(state) => assert_eq!(host.guest.state(), state),
        }
    }
}

/// Scenario: after the command was refused, the administrator shut the guest down himself, and restores its disk.
#[test]
fn a_guest_that_went_late_is_not_started_under_whoever_has_its_volume() {
    let mut host = asked_in_vain();
    host.ends(Ended::ByHand);
    host.answers(GuestAction::Look);
    host.guest.set_volume_in_use(true);
    for _ in 0..60 {
        host.wait(SECOND);
        if host.asked.is_some() {
            host.answers(GuestAction::Look);
        }
    }
    // He checks the result, and continues later.
    host.guest.set_volume_in_use(false);
    host.wait(60 * SECOND);
    host.answers(GuestAction::Look);
    let blocked = State::Blocked(Blocked::UnderRepair);
    assert_eq!(host.guest.state(), blocked, "and people are told");
    assert_eq!((host.asked, host.made), (None, 1));
}

/// Waits, with checks that find nothing new, until the guest is about to be created. Returns the number of seconds.
pub(super) fn seconds_until_made(host: &mut Host, at_most: u32) -> Option<u32> {
    (0..at_most).find(|_| {
        if matches!(host.asked, Some((_, GuestAction::Look))) {
            host.answers(GuestAction::Look);
        }
        host.wait(SECOND);
        matches!(host.asked, Some((_, GuestAction::Create)))
    })
}

/// Scenario: two guests need 90 s to shut down, and their preferred host is back. While the second one was asked, the
/// first one shut down, and was started again before its turn had come: three times in a night, and neither got home.
#[test]
fn a_guest_that_went_late_waits_for_its_turn() {
    let mut host = asked_in_vain();
    host.ends(Ended::ByHand);
    host.answers(GuestAction::Look);
    host.guest.set_moving_resources(true);
    assert_eq!(seconds_until_made(&mut host, 100), None);
    assert!(host.guest.has_shut_down_late());
    host.guest.set_moving_resources(false);
    let waited = seconds_until_made(&mut host, 60).unwrap();
    assert!((15..=21).contains(&waited), "{waited}");

    // The guest that is moved first needs half an hour.
    let mut host = asked_in_vain();
    host.ends(Ended::ByHand);
    host.answers(GuestAction::Look);
    host.guest.set_moving_resources(true);
    let waited = seconds_until_made(&mut host, 600).unwrap();
    assert!((295..=301).contains(&waited), "{waited}");
}

/// Scenario: `node drain` was refused because a guest needed longer. Ten minutes later its host was rebooted all the
/// same, which shut the guest down. It was started again, and killed with its host.
#[test]
fn a_guest_that_goes_down_with_a_node_in_standby_is_not_started_again() {
    for (seconds, starts) in [(5, true), (600, false)] {
        let mut host = asked_in_vain();
        host.guest.set_standby(true);
        host.wait(seconds * SECOND);
        if host.asked.is_some() {
            host.answers(GuestAction::Look);
        }
        host.ends(Ended::ByHand);
        host.answers(GuestAction::Look);
        assert_eq!(seconds_until_made(&mut host, 60).is_some(), starts);
    }
}

/// Scenario: at three in the morning a guest installs updates, and its preferred host is back. It could have run on
/// without harm, but was ended by force after a minute, only to go home.
#[test]
fn a_guest_that_was_not_ordered_away_is_asked_and_never_ended() {
    let mut host = Host::running();
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::Graceful, out));
    host.answers(GuestAction::Shutdown);
    host.wait(60 * SECOND);
    host.answers(GuestAction::Look);
    assert_eq!((host.guest.state(), host.asked), (State::StopFailed, None));
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::No, out));
    assert_eq!(host.guest.state(), State::Running { unguarded: None });
    assert_eq!(host.took_signals(), []);
    // Its updates are installed and it is off: the move that had asked it goes on, and it starts there.
    host.wait(240 * SECOND);
    host.answers(GuestAction::Look);
    host.ends(Ended::ByHand);
    host.answers(GuestAction::Look);
    assert!(host.guest.has_shut_down_late());
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::Graceful, out));
    host.answers(GuestAction::Look);
    assert!(host.guest.is_stopped());
    host.wait(60 * SECOND);
    assert_eq!(host.made, 1);

    // If an operator now wants it away, it is ended by force.
    let mut host = Host::running();
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::Graceful, out));
    host.answers(GuestAction::Shutdown);
    host.wait(60 * SECOND);
    host.answers(GuestAction::Look);
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::Asked, out));
    host.answers(GuestAction::Destroy);
    assert!(host.guest.is_stopped());
}

/// Scenario: a guest was given up here, and its volume is about to go back to the other host. At that moment somebody
/// has repaired its bridge, and starts it.
#[test]
fn a_guest_that_is_only_to_be_kept_off_runs_on_if_it_runs() {
    let mut host = Host::running();
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::KeptOff, out));
    assert_eq!(host.guest.state(), State::StopFailed);
    host.answers(GuestAction::Look);
    host.wait(90 * SECOND);
    host.answers(GuestAction::Look);
    assert_eq!((host.asked, host.took_signals()), (None, vec![]));
    // An operator wants it away all the same.
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::Asked, out));
    host.answers(GuestAction::Shutdown);
    host.ends(Ended::ByHand);
    host.answers(GuestAction::Look);
    assert!(host.guest.is_stopped());
}

/// Scenario: a `move` was refused after the guest had shut down, and repeated at once. In between the guest was created
/// again, and did not react to the second request for a minute, since it had never run.
#[test]
fn a_guest_that_is_stopped_twice_in_a_row_is_not_created_in_between() {
    let mut host = Host::running();
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::Asked, out));
    host.answers(GuestAction::Shutdown);
    host.ends(Ended::ByHand);
    host.answers(GuestAction::Look);
    assert!(host.guest.is_stopped());
    host.tell(|guest, now, out| guest.handle_next_stop(now, Stop::Asked, out));
    host.answers(GuestAction::Look);
    assert!(host.guest.is_stopped());
    host.tell(|guest, now, out| guest.handle_next_stop(now, Stop::No, out));
    host.starts();
}

/// Scenario: automation was frozen, and a guest was shut down to be moved. The other host did not take its volume over,
/// so this one served it again, but left the guest off. One that had ended before the command does stay off.
#[test]
fn a_guest_that_was_stopped_for_a_failed_move_starts_on_a_frozen_node_too() {
    for ended_before in [false, true] {
        let mut host = Host::running();
        host.guest.set_automation_frozen(true);
        if ended_before {
            host.ends(Ended::Crashed);
            host.answers(GuestAction::Look);
        }
        host.tell(|guest, now, out| guest.handle_stop(now, Stop::Asked, out));
        if !ended_before {
            host.answers(GuestAction::Shutdown);
            host.ends(Ended::ByHand);
        }
        host.answers(GuestAction::Look);
        assert!(host.guest.is_stopped());
        host.becomes(INACTIVE);
        host.becomes(activation(2, PrimaryChange::None, None));
        host.tell(|guest, now, out| guest.handle_stop(now, Stop::No, out));
        let starts = seconds_until_made(&mut host, 60).is_some();
        assert_eq!(starts, !ended_before);
    }
}

/// Scenario: automation was frozen, `secondary` shut the guest down, and `primary` on the same node left it off.
#[test]
fn a_guest_that_was_stopped_by_secondary_starts_with_primary_on_a_frozen_node_too() {
    let mut host = Host::running();
    host.guest.set_automation_frozen(true);
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::Asked, out));
    host.answers(GuestAction::Shutdown);
    host.ends(Ended::ByHand);
    host.answers(GuestAction::Look);
    host.becomes(INACTIVE);
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::No, out));
    host.becomes(activation(2, PrimaryChange::None, None));
    assert!(seconds_until_made(&mut host, 60).is_some());
}

/// Scenario: a guest was switched off while no daemon ran. The next one found its process still ending, and served
/// again before the hypervisor had said why it ended. Then it started the guest.
#[test]
fn a_guest_that_is_switched_off_just_before_its_node_serves_again_stays_off() {
    let mut host = Host::running().restarted();
    host.domain = DomainState::Off(Ended::ByHand);
    host.answers(GuestAction::Look);
    host.ends(Ended::ByHand);
    host.becomes(activation(1, PrimaryChange::None, None));
    host.answers(GuestAction::Look);
    assert_eq!(host.guest.state(), State::OffByHand);
}

/// Scenario: automation was frozen, and the lease lapsed for a moment while the guest ran. Later the guest was shut
/// down for a move that was refused, and stayed off.
#[test]
fn a_guest_that_ran_through_a_new_activation_starts_again_after_a_refused_move() {
    let mut host = Host::running();
    host.guest.set_automation_frozen(true);
    host.becomes(INACTIVE);
    host.becomes(activation(2, PrimaryChange::None, None));
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::Asked, out));
    host.answers(GuestAction::Shutdown);
    host.ends(Ended::ByHand);
    host.answers(GuestAction::Look);
    assert!(host.guest.is_stopped());
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::No, out));
    assert!(seconds_until_made(&mut host, 60).is_some());
}

/// Scenario: a guest could not be started, and automation was frozen to repair its disk. Its volume was to be moved,
/// but the other host did not take it over. Then the guest started, in the middle of the repair.
#[test]
fn a_guest_that_was_given_up_is_not_started_by_a_failed_move_of_a_frozen_node() {
    let mut host = Host::primary(PrimaryChange::Planned);
    let fault = Fault::NewerThere(DataPlace::Known("kvm-b".to_owned()));
    host.answers_with(GuestAction::Create, Err(fault));
    assert!(matches!(host.guest.state(), State::Blocked(_)));
    host.guest.set_automation_frozen(true);
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::Asked, out));
    host.answers(GuestAction::Look);
    assert!(host.guest.is_stopped());
    host.becomes(INACTIVE);
    host.becomes(activation(2, PrimaryChange::None, None));
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::No, out));
    assert_eq!(seconds_until_made(&mut host, 60), None);
    assert_eq!(host.guest.state(), State::Ended);
}

/// Scenario: a disk hangs, and libvirt with it. `--force` was refused after a minute, with the advice to use `--force`.
#[test]
fn force_kills_at_once_whatever_hangs() {
    let mut host =
        Host::with(|settings| settings.on_demote = vec![StopStep::Shutdown(600 * SECOND)]);
    host.answers(GuestAction::Look);
    host.becomes(activation(1, PrimaryChange::Planned, None));
    host.starts();
    let vm = host.vm.unwrap();
    host.wait(6 * SECOND);
    assert!(host.asked.is_some(), "and no answer");
    host.tell(|guest, now, out| guest.handle_stop(now, Stop::Forced, out));
    assert_eq!(host.took_signals(), [GuestAction::Kill(vm)]);
    assert_eq!(host.guest.state(), State::Killing(KillReason::Forced));
}

#[test]
fn the_strongest_wish_counts() {
    let all = [
        Stop::No,
        Stop::KeptOff,
        Stop::Graceful,
        Stop::Asked,
        Stop::Forced,
    ];
    for (weak, one) in all.into_iter().enumerate() {
        for (strong, other) in all.into_iter().enumerate().skip(weak) {
            assert_eq!(one.and(other), all[strong]);
            assert_eq!(other.and(one), all[strong]);
        }
    }
}
