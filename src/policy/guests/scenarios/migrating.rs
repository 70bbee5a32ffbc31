//! Tests the state machine of a guest (a virtual machine) during a live migration, on the source and on the target. The
//! target's process may run only after the source has *released* it, by confirming that its own process runs no more, and
//! only in the *activation* (term as Primary) that the release names. After a failed migration, the guest has to
//! continue or reboot on the node that serves its disks.
//!
//! `Host` wraps one `Guest` state machine in a fake clock and hypervisor: `becomes` sets the node's role, `wait`
//! advances time, `ends` ends the guest's process, and `answers` asserts which order (an action for the hypervisor) is
//! pending and completes it. `GuestAction::Look` is a probe of the guest's state. A "Scenario" comment describes the
//! situation, and often the wrong outcome that the test rules out.

use super::*;

const INCOMING: ProcessId = ProcessId { pid: 9, start: 99 };

impl Host {
    /// A Secondary that awaits a guest; its process is there, but was not seen yet.
    fn target(starts: bool) -> Self {
        let mut host = Self::new(starts);
        host.answers(GuestAction::Look);
        host.becomes(SUPERSEDED);
        host.hears(Arrival::Awaited);
        assert!(host.guest.awaits_incoming());
        host.answers(GuestAction::Look);
        host.vm = Some(INCOMING);
        host.domain = DomainState::Paused(PauseReason::Other);
        host
    }

    fn hears(&mut self, arrival: Arrival) {
        self.tell(|guest, now, out| guest.handle_arrival(now, arrival, out));
    }

    fn is_to(&mut self, stop: Stop) {
        self.tell(|guest, now, out| guest.handle_stop(now, stop, out));
    }

    /// Answers everything that is asked within `time`, and returns what that was, but for checks.
    fn goes_on_for(&mut self, time: Duration) -> Vec<GuestAction> {
        let (until, mut orders) = (self.now.plus(time), Vec::new());
        while self.now < until || self.asked.is_some() {
            match self.asked {
                Some((_, order)) => {
                    orders.extend(Some(order).filter(|order| *order != GuestAction::Look));
                    self.answers(order);
                }
                None => self.wait(SECOND / 10),
            }
        }
        orders
    }
}

/// Every moment counts: the guest is paused. So it is guarded before the release, and waits for no fence after it.
#[test]
fn a_guest_that_arrives_runs_as_soon_as_it_is_released() {
    for starts in [true, false] {
        let mut host = Host::target(starts);
        assert_eq!(host.goes_on_for(5 * SECOND), []);
        assert_eq!(host.guest.state(), State::Incoming);
        host.becomes(activation(1, PrimaryChange::None, None));
        host.answers(GuestAction::Guard(INCOMING));
        assert_eq!(host.asked, None);
        host.hears(Arrival::Released { activation: 1 });
        host.answers(GuestAction::Resume);
        assert!(!host.guest.memo().is_incoming);
        host.hears(Arrival::None);
        assert_eq!(host.goes_on_for(5 * SECOND), []);
        assert_eq!(host.guest.state(), State::Running { unguarded: None });
        assert_eq!(host.took_signals(), []);
    }
}

/// A probe from before the end of the migration may report any reason for the pause.
#[test]
fn a_guest_that_was_paused_arrives_paused_and_stays_so() {
    for reason in [
        PauseReason::Other,
        PauseReason::Migration,
        PauseReason::Starting,
    ] {
        let mut host = Host::target(true);
        host.domain = DomainState::Paused(reason);
        host.guest.set_arrives_paused(true);
        host.becomes(activation(1, PrimaryChange::None, None));
        host.hears(Arrival::Released { activation: 1 });
        assert_eq!(
            host.goes_on_for(5 * SECOND),
            [GuestAction::Guard(INCOMING)],
            "{reason:?}"
        );
        host.domain = DomainState::Paused(PauseReason::Other);
        host.hears(Arrival::None);
        assert_eq!(host.goes_on_for(5 * SECOND), []);
        assert_eq!(host.guest.state(), State::Paused(PauseReason::Other));
        assert_eq!(host.took_signals(), []);

        let mut next = host.restarted();
        next.becomes(activation(1, PrimaryChange::None, None));
        assert_eq!(next.goes_on_for(5 * SECOND), [GuestAction::Guard(INCOMING)]);
        host.guest.request_start();
        assert_eq!(host.goes_on_for(2 * SECOND), [GuestAction::Resume]);
    }
}

/// Scenario: the source dies, and this node takes over before it has seen the process. That has a part of the guest's
/// memory at best, and must make way for a new one.
#[test]
fn a_guest_that_was_not_released_is_killed_and_boots() {
    let mut host = Host::target(true);
    host.hears(Arrival::None);
    host.becomes(activation(1, PrimaryChange::Unplanned, None));
    host.answers(GuestAction::Look);
    assert_eq!(host.took_signals(), [GuestAction::Kill(INCOMING)]);
    host.ends(Ended::Crashed);
    let orders = host.goes_on_for(2 * SECOND);
    assert_eq!(orders.first(), Some(&GuestAction::Create));
    assert_eq!(host.guest.state(), State::Running { unguarded: None });
}

#[test]
fn a_release_counts_for_one_activation_only() {
    let mut host = Host::target(true);
    host.becomes(activation(2, PrimaryChange::None, None));
    host.hears(Arrival::Released { activation: 1 });
    assert_eq!(host.goes_on_for(5 * SECOND), [GuestAction::Guard(INCOMING)]);
    assert_eq!(host.guest.state(), State::Incoming);
}

#[test]
fn the_next_daemon_process_kills_a_guest_that_was_not_released() {
    let mut next = Host::target(true).restarted();
    next.becomes(activation(1, PrimaryChange::None, None));
    next.answers(GuestAction::Look);
    assert_eq!(next.took_signals(), [GuestAction::Kill(INCOMING)]);
}

#[test]
fn a_guest_that_somebody_resumes_on_the_target_is_killed() {
    let mut host = Host::target(true);
    host.domain = DomainState::Running;
    host.wait(SECOND);
    host.answers(GuestAction::Look);
    assert_eq!(host.took_signals(), [GuestAction::Kill(INCOMING)]);
}

/// A guest that twinblk migrates away.
fn source() -> Host {
    let mut host = Host::running();
    host.is_to(Stop::Migrates);
    host.answers(GuestAction::Look);
    host
}

/// Scenario: the target dies when it has all of the guest. libvirt cannot know whether it runs there, and leaves it
/// paused.
#[test]
fn a_guest_that_a_failed_migration_left_paused_goes_on() {
    let mut host = source();
    host.domain = DomainState::Paused(PauseReason::Migration);
    assert_eq!(host.goes_on_for(10 * SECOND), []);
    assert_eq!(host.guest.state(), State::Migrating);

    let mut next = host.restarted();
    next.becomes(activation(1, PrimaryChange::None, None));
    assert!(next.goes_on_for(2 * SECOND).contains(&GuestAction::Resume));

    host.is_to(Stop::No);
    assert_eq!(host.goes_on_for(SECOND), [GuestAction::Resume]);
    // The next migration is somebody else's, whose target may run.
    host.domain = DomainState::Paused(PauseReason::Migration);
    assert_eq!(host.goes_on_for(10 * SECOND), []);
}

#[test]
fn a_guest_that_somebody_paused_during_a_migration_stays_paused() {
    let mut host = source();
    host.domain = DomainState::Paused(PauseReason::Other);
    host.is_to(Stop::No);
    assert_eq!(host.goes_on_for(10 * SECOND), []);
}

/// Its process may also end only after the command has given up, or after the daemon has.
#[test]
fn a_guest_that_has_left_boots_again_if_its_volume_stays() {
    for story in ["in time", "late", "without a daemon"] {
        let mut host = source();
        if story == "late" {
            host.domain = DomainState::Paused(PauseReason::Other);
            host.is_to(Stop::No);
        }
        if story == "without a daemon" {
            host = host.restarted();
            host.becomes(activation(1, PrimaryChange::None, None));
        }
        host.ends(Ended::Migrated);
        if story == "in time" {
            assert!(host.guest.is_stopped());
            assert_eq!(host.goes_on_for(10 * SECOND), []);
            host.is_to(Stop::No);
        }
        let orders = host.goes_on_for(2 * SECOND);
        assert_eq!(orders.first(), Some(&GuestAction::Create), "{story}");
    }
}

/// A source whose process is exiting after a migration.
fn departed() -> Host {
    let mut host = source();
    host.domain = DomainState::Paused(PauseReason::Migration);
    host.guest.note_departed();
    assert!(host.guest.is_stopped());
    host
}

fn handed_over() -> Host {
    let mut host = departed();
    host.becomes(INACTIVE);
    host.wait(SECOND);
    host.guest.set_peer_is_primary(true);
    host.becomes(SUPERSEDED);
    host.is_to(Stop::No);
    host
}

/// Scenario: the kernel needs three minutes to free the guest's memory. The guest runs on the other host meanwhile, and
/// nothing here is frozen or killed.
#[test]
fn a_source_that_is_slow_to_exit_is_off_but_keeps_its_memory() {
    let mut host = handed_over();
    assert_eq!(host.goes_on_for(180 * SECOND), []);
    assert_eq!(host.took_signals(), []);
    assert_eq!(host.guest.state(), State::Off);
    assert_eq!(host.guest.need(), machine::MemoryNeed::Now);
    host.ends(Ended::Migrated);
    assert_eq!(host.goes_on_for(SECOND), []);
    assert_eq!(host.guest.need(), machine::MemoryNeed::None);
    assert_eq!(host.guest.last_exit(), Some(exit::Exit::Migrated));
    assert_eq!(host.guest.take_exits(), []);
}

/// Scenario: the target dies, or never takes the volume. libvirt says "migrated" about the old process, which must not
/// count as somebody's wish to keep the guest off.
#[test]
fn a_guest_whose_volume_is_here_again_boots_when_its_old_process_has_gone() {
    let (mut taken_back, mut kept) = (handed_over(), departed());
    taken_back.guest.set_peer_is_primary(false);
    taken_back.becomes(activation(2, PrimaryChange::Unplanned, None));
    kept.is_to(Stop::No);
    for mut host in [taken_back, kept] {
        assert_eq!(host.goes_on_for(60 * SECOND), []);
        assert_eq!(host.took_signals(), []);
        host.ends(Ended::Migrated);
        assert_eq!(
            host.goes_on_for(2 * SECOND).first(),
            Some(&GuestAction::Create)
        );
        assert_eq!(host.guest.state(), State::Running { unguarded: None });
    }
}

#[test]
fn a_guest_that_is_switched_off_during_a_migration_stays_off() {
    let mut host = source();
    host.ends(Ended::ByHand);
    host.is_to(Stop::No);
    assert_eq!(host.goes_on_for(10 * SECOND), []);
    assert_eq!(host.guest.state(), State::OffByHand);
}
