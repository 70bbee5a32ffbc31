//! Tests that each end of a guest (a virtual machine) is reported once and with its cause, that a guest which stays off
//! is reported until an operator acts, and that `restart = "always"` starts it again.
//!
//! `Host` wraps one `Guest` state machine in a fake clock and hypervisor; `settle` answers its orders until it rests.

use twinblk_api::RestartPolicy;

use super::*;
use crate::guests::exit::{Exit, Kill};

/// Runs for `seconds`, and answers every order.
pub(super) fn settle(host: &mut Host, seconds: u32) {
    for _ in 0..seconds {
        for _ in 0..10 {
            let Some((_, order)) = host.asked else { break };
            host.answers(order);
        }
        host.wait(SECOND);
    }
}

pub(super) fn stop(host: &mut Host, stop: Stop) {
    host.tell(|guest, now, out| guest.handle_stop(now, stop, out));
}

fn panics(host: &mut Host) {
    host.domain = DomainState::Paused(PauseReason::Other);
    host.condition = Some(Condition::Crashed);
    settle(host, 7);
}

fn restarted(host: &Host) -> Host {
    let mut next = host.restarted();
    next.answers(GuestAction::Look);
    next.becomes(activation(1, PrimaryChange::None, None));
    next
}

fn always() -> Host {
    let mut host = Host::running();
    host.guest.set_restart(RestartPolicy::Always);
    host.guest.set_preserves_crash(true);
    host
}

/// How libvirt says that a guest has ended, the exit, and whether the guest then stays off.
const ENDS: [(Ended, Exit, bool); 4] = [
    (Ended::Crashed, Exit::Crashed, false),
    (Ended::Never, Exit::Unknown, false),
    (Ended::ByHand, Exit::Shutdown, true),
    (Ended::ByOthers, Exit::Destroyed, true),
];

#[test]
fn an_exit_is_reported_once_also_if_no_daemon_has_seen_it() {
    for (how, exit, stays_off) in ENDS {
        for is_seen in [true, false] {
            let mut host = Host::running();
            if is_seen {
                host.ends(how);
            } else {
                (host.vm, host.domain) = (None, DomainState::Off(how));
                host = restarted(&host);
            }
            settle(&mut host, 5);
            assert_eq!(host.guest.take_exits(), [exit], "{is_seen}");
            assert_eq!(host.vm.is_none(), stays_off);

            let mut host = restarted(&host);
            settle(&mut host, 5);
            assert_eq!(host.guest.take_exits(), []);
            assert_eq!(host.guest.stays_off(), stays_off.then_some(exit));
        }
    }
}

#[test]
fn only_an_operator_or_the_peer_ends_the_warning() {
    let ends: [fn(&mut Host); 3] = [
        |host| host.guest.request_start(),
        |host| {
            host.guest.set_hold(Hold::Stopped);
            host.wait(SECOND);
            host.guest.set_hold(Hold::None);
        },
        |host| host.guest.set_peer_is_primary(true),
    ];
    for end in ends {
        let mut host = Host::running();
        host.ends(Ended::ByHand);
        settle(&mut host, 2);
        // A backup of the guest that is off.
        stop(&mut host, Stop::KeptOff);
        assert_eq!(host.guest.stays_off(), Some(Exit::Shutdown));
        stop(&mut host, Stop::No);
        end(&mut host);
        assert_eq!(host.guest.stays_off(), None);
    }
}

#[test]
fn a_guest_that_has_never_run_here_or_ends_for_a_command_is_no_news() {
    let mut off = Host::new(true);
    off.domain = DomainState::Off(Ended::ByHand);
    let mut off = restarted(&off);
    settle(&mut off, 3);
    // A tool starts its QEMU paused, to copy a disk.
    off.vm = Some(ProcessId { pid: 9, start: 9 });
    off.domain = DomainState::Paused(PauseReason::Other);
    settle(&mut off, 7);
    off.ends(Ended::ByOthers);

    let [asked, migrated] = [
        (Stop::Asked, Ended::ByHand),
        (Stop::Migrates, Ended::Migrated),
    ]
    .map(|(request, how)| {
        let mut host = Host::running();
        stop(&mut host, request);
        settle(&mut host, 2);
        host.ends(how);
        host
    });
    for (mut host, last) in [
        (off, None),
        (asked, Some(Exit::Requested)),
        (migrated, Some(Exit::Migrated)),
    ] {
        settle(&mut host, 3);
        assert_eq!(host.guest.last_exit(), last);
        assert_eq!(host.guest.take_exits(), []);
        assert_eq!(host.guest.stays_off(), None);
    }
}

#[test]
fn each_kill_is_reported_once_with_its_reason() {
    type Scenario = fn(&mut Host);
    let kills: [(Kill, Scenario); 8] = [
        (Kill::Timeout, |host| {
            stop(host, Stop::Asked);
            settle(host, 62);
        }),
        (Kill::OnDemote, |host| {
            host.guest.settings.on_demote = vec![StopStep::Destroy];
            stop(host, Stop::Asked);
            // The hypervisor fails, so a signal follows.
            host.answers_with(GuestAction::Destroy, Err(Fault::TimedOut));
        }),
        (Kill::Forced, |host| stop(host, Stop::Forced)),
        (Kill::ClusterStop, |host| {
            host.guest.set_cluster_stop_overdue(true);
            stop(host, Stop::Forced);
        }),
        (Kill::Crashed, |host| {
            panics(host);
            assert_eq!(host.guest.take_exits(), [Exit::Panicked]);
            stop(host, Stop::Asked);
        }),
        (Kill::LeaseOver, |host| {
            host.becomes(activation(1, PrimaryChange::Planned, Some(host.now)));
        }),
        (Kill::Superseded, |host| host.becomes(SUPERSEDED)),
        (Kill::Lossy, |host| {
            let mut role = activation(2, PrimaryChange::Unplanned, None);
            if let ResourceRole::Primary(activation) = &mut role {
                activation.lossy = true;
            }
            host.becomes(role);
        }),
    ];
    for (kill, cause) in kills {
        let mut host = Host::running();
        cause(&mut host);
        settle(&mut host, 3);
        assert_eq!(host.guest.take_exits(), [Exit::Killed(kill)]);
        assert_eq!(host.guest.last_exit(), Some(Exit::Killed(kill)));
        host.ends(Ended::Crashed);
        settle(&mut host, 3);
        assert_eq!(host.guest.take_exits(), [], "{kill:?}");
    }
}

#[test]
fn a_kill_by_the_guardian_is_not_called_a_crash() {
    let mut host = Host::running().restarted();
    (host.vm, host.domain) = (None, DomainState::Off(Ended::Crashed));
    assert!(host.guest.unexplained_process().is_some());
    host.guest.note_guardian_kill(Kill::LeaseOver);
    settle(&mut host, 3);
    assert_eq!(host.guest.take_exits(), [Exit::Killed(Kill::LeaseOver)]);
}

/// Scenario: the daemon hangs beyond its lease, and the guardian kills the guest. Seconds later the guest runs here
/// again, in the same activation or after a failover and back, and crashes. That is not the guardian's doing.
#[test]
fn a_crash_soon_after_a_fence_is_a_crash_and_counts_as_one() {
    for has_failed_over in [false, true] {
        let mut host = Host::running();
        let lease = host.now.plus(SECOND);
        host.becomes(activation(1, PrimaryChange::Planned, Some(lease)));
        host.now = lease.plus(SECOND);
        (host.vm, host.domain) = (None, DomainState::Off(Ended::Crashed));
        host.becomes(activation(1, PrimaryChange::Planned, None));
        let fenced = host.guest.process().unwrap();
        host.tell(|guest, now, out| guest.handle_exit(now, fenced, out));
        if has_failed_over {
            host.becomes(SUPERSEDED);
            settle(&mut host, 1);
            host.becomes(activation(2, PrimaryChange::Unplanned, None));
        }
        settle(&mut host, 3);
        assert_eq!(host.guest.take_exits(), [Exit::Killed(Kill::LeaseOver)]);
        for _ in 0..=CRASHES_MAX {
            assert_eq!(host.guest.state(), State::Running { unguarded: None });
            host.ends(Ended::Crashed);
            settle(&mut host, 1);
            assert_eq!(host.guest.take_exits(), [Exit::Crashed]);
        }
        assert_eq!(host.guest.state(), State::Blocked(Blocked::Flapping));
    }
}

#[test]
fn a_preserved_panic_is_reported_until_the_guest_is_replaced() {
    let mut host = Host::running();
    host.guest.set_preserves_crash(true);
    panics(&mut host);
    settle(&mut host, 200);
    assert_eq!(host.guest.take_exits(), [Exit::Panicked]);
    assert_eq!(host.guest.stays_off(), Some(Exit::Panicked));
    assert!(!host.guest.is_overdue() && host.signals.is_empty());
    host.guest.request_start();
    host.wait(SECOND);
    host.ends(Ended::Crashed);
    settle(&mut host, 3);
    assert_eq!(host.guest.take_exits(), [Exit::Killed(Kill::Crashed)]);
    assert_eq!((host.made, host.guest.stays_off()), (2, None));
}

#[test]
fn restart_always_starts_a_guest_after_any_exit_but_not_for_ever() {
    let ends: [fn(&mut Host); 3] = [
        |host| host.ends(Ended::ByHand),
        |host| host.ends(Ended::ByOthers),
        |host| {
            panics(host);
            assert!(matches!(
                host.took_signals()[..],
                [GuestAction::Kill(_), ..]
            ));
            host.ends(Ended::Crashed);
        },
    ];
    for end in ends {
        let mut host = always();
        for _ in 0..=CRASHES_MAX {
            assert_eq!(host.guest.state(), State::Running { unguarded: None });
            end(&mut host);
            settle(&mut host, 3);
            assert_eq!(host.guest.stays_off(), None);
        }
        settle(&mut host, 700);
        assert_eq!(host.guest.state(), State::Blocked(Blocked::Flapping));
    }
}

#[test]
fn restart_always_yields_to_operators_and_to_a_host_that_shuts_down() {
    let holds: [fn(&mut Guest); 3] = [
        |guest| guest.set_hold(Hold::Stopped),
        |guest| guest.set_automation_frozen(true),
        |guest| guest.set_standby(true),
    ];
    for hold in holds {
        let mut host = always();
        hold(&mut host.guest);
        host.wait(SECOND);
        host.ends(Ended::ByHand);
        settle(&mut host, 60);
        assert_eq!(host.made, 1);
    }
}

/// With `coredump-restart`, libvirt reports the crash for as long as it writes the dump.
#[test]
fn restart_always_does_not_cut_off_the_dump_of_a_panic() {
    let mut host = always();
    host.guest.set_preserves_crash(false);
    for _ in 0..2 {
        panics(&mut host);
        settle(&mut host, 60);
        (host.domain, host.condition) = (DomainState::Running, None);
        settle(&mut host, 7);
        assert_eq!(host.guest.take_exits(), [Exit::Panicked]);
    }
    assert_eq!((host.made, host.took_signals()), (1, vec![]));
}

/// With `<on_crash>restart`, the guest runs again before any probe. libvirt keeps the reason for as long as it does.
#[test]
fn a_panic_that_the_hypervisor_answers_with_a_reset_is_reported_once() {
    for is_seen in [false, true] {
        let mut host = Host::running();
        if is_seen {
            panics(&mut host);
            (host.domain, host.condition) = (DomainState::Running, None);
        }
        host.guest.set_was_reset(Some(true));
        settle(&mut host, 7);
        assert_eq!(host.guest.take_exits(), [Exit::Panicked]);
        assert_eq!(host.guest.stays_off(), None);

        let mut host = restarted(&host);
        host.guest.set_was_reset(Some(true));
        settle(&mut host, 7);
        host.ends(Ended::ByHand);
        settle(&mut host, 2);
        assert_eq!(host.guest.take_exits(), [Exit::Shutdown]);
    }
}
