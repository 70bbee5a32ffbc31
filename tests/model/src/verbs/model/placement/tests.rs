use testkit::cluster::{A, B};
use testkit::guest::Record;

use super::*;
use crate::verbs::model::Content;

use Activity::{Crashed, Deaf, Off, Paused, Running, Suspended};

const STOP: Verb = Verb::Stop { force: false };
const MOVE: Verb = Verb::Move { to: B };

fn seen(activity: Activity, host: usize, boots: u32, shutdowns: u32) -> SeenGuest {
    SeenGuest {
        activity,
        host: (activity != Off).then_some(host),
        is_stopped: [false; 2],
        counters: Record {
            boots,
            shutdowns,
            ..Record::default()
        },
    }
}

fn served_on(host: usize) -> SeenPlacement {
    SeenPlacement {
        primaries: [("r".to_owned(), host)].into(),
        holds: Holds::default(),
    }
}

/// A guest on the first host, in its first boot, and what may have become of it.
struct Story(BTreeSet<Placement>);

impl Story {
    fn of(activity: Activity, migrates: bool) -> Self {
        let new = Placement {
            guest: Some(Guest::new("r")),
            ..Placement::default()
        };
        let mut placement = new
            .confirmed(&served_on(A), Some(&[seen(Running, A, 1, 0); 2]))
            .unwrap();
        let guest = placement.guest.as_mut().unwrap();
        (guest.activity, guest.migrates) = (activity, migrates);
        Self([placement].into())
    }

    fn after(&self, verbs: &[(Verb, bool)], upsets: &[(usize, Upset)]) -> Self {
        let outcome = |(verb, succeeded): &(Verb, bool)| Outcome {
            action: Action {
                host: A,
                resource: "r".to_owned(),
                verb: verb.clone(),
            },
            succeeded: *succeeded,
        };
        let outcomes = Vec::from_iter(verbs.iter().map(outcome));
        Self(placements_after(
            &self.0,
            &outcomes,
            &upsets.iter().copied().collect(),
        ))
    }

    fn then(&self, verb: Verb) -> Self {
        self.after(&[(verb, true)], &[])
    }

    fn explains(&self, primary: usize, now: SeenGuest) -> bool {
        let guests = [seen(Running, A, 1, 0), now];
        let released = self.0.iter().map(Placement::released);
        released
            .map(|it| it.confirmed(&served_on(primary), Some(&guests)))
            .any(|it| it.is_ok())
    }
}

fn stopped(boots: u32, shutdowns: u32) -> SeenGuest {
    SeenGuest {
        is_stopped: [true; 2],
        ..seen(Off, A, boots, shutdowns)
    }
}

#[test]
fn only_a_guest_that_cannot_shut_down_may_be_killed() {
    for (activity, may_be_killed) in [
        (Running, false),
        (Paused, false),
        (Suspended, false),
        (Deaf, true),
        (Crashed, true),
    ] {
        for (verb, host) in [
            (MOVE, B),
            (Verb::Drain { node: A }, B),
            (Verb::ClusterStop, A),
        ] {
            let story = Story::of(activity, false).then(verb);
            assert!(story.explains(host, seen(Running, host, 2, 1)));
            assert_eq!(
                story.explains(host, seen(Running, host, 2, 0)),
                may_be_killed
            );
            assert!(!story.explains(1 - host, seen(Running, 1 - host, 2, 1)));
            assert!(may_be_killed || !story.explains(host, seen(Off, host, 1, 1)));
        }
    }
}

#[test]
fn a_paused_guest_stays_paused_through_a_live_move_and_a_backup_but_not_through_start() {
    let backup = Verb::Backup {
        full: false,
        keep: None,
    };
    let moved = Story::of(Paused, true).after(&[(MOVE, true), (backup, true)], &[]);
    assert!(moved.explains(B, seen(Paused, B, 1, 0)));
    assert!(!moved.explains(B, seen(Running, B, 1, 0)));
    assert!(!moved.explains(B, seen(Paused, A, 1, 0)));
    let started = moved.then(Verb::Start);
    assert!(started.explains(B, seen(Running, B, 1, 0)));
    assert!(!started.explains(B, seen(Running, B, 2, 1)));
}

#[test]
fn a_start_beside_a_stop_has_either_result_but_no_mixture() {
    let story = Story::of(Running, false).after(&[(Verb::Start, true), (STOP, true)], &[]);
    assert!(story.explains(A, stopped(1, 1)));
    assert!(story.explains(A, seen(Running, A, 2, 1)));
    assert!(!story.explains(A, seen(Off, A, 1, 1)));
    assert!(!story.explains(A, seen(Running, A, 1, 0)));
}

#[test]
fn a_stopped_guest_stays_off_through_a_failover() {
    let story = Story::of(Paused, false)
        .then(STOP)
        .after(&[], &[(A, Upset::Failure)]);
    assert!(story.explains(B, stopped(1, 1)));
    assert!(!story.explains(B, seen(Running, B, 2, 1)));
}

#[test]
fn only_the_failure_of_its_own_host_may_cost_a_guest_its_memory() {
    let may_reboot = |upset| {
        let story = Story::of(Paused, false).after(&[], &[upset]);
        [A, B].map(|host| story.explains(host, seen(Running, host, 2, 0)))
    };
    assert_eq!(may_reboot((A, Upset::Failure)), [true; 2]);
    assert_eq!(may_reboot((A, Upset::Restart)), [false; 2]);
    assert_eq!(may_reboot((B, Upset::Failure)), [false; 2]);
}

#[test]
fn a_guest_may_outlast_a_lost_lease_in_which_only_another_resource_is_taken_over() {
    let mut before = Story::of(Running, false).0.pop_first().unwrap();
    before.primaries.insert("other".to_owned(), A);
    let story = Story([before].into()).after(&[], &[(A, Upset::Failure)]);
    let keeps_memory_on = |host| {
        let mut served = served_on(host);
        served.primaries.insert("other".to_owned(), B);
        let guests = [seen(Running, A, 1, 0), seen(Running, host, 1, 0)];
        let mut all = story.0.iter();
        all.any(|it| it.confirmed(&served, Some(&guests)).is_ok())
    };
    assert_eq!([A, B].map(keeps_memory_on), [true, false]);
}

#[test]
fn a_daemon_that_restarts_may_hand_over_a_crashed_guest_only_while_start_has_it_off() {
    let may_move = |activity, now| {
        let story = Story::of(activity, false);
        let story = story.after(&[(Verb::Start, false)], &[(A, Upset::Restart)]);
        story.explains(B, now)
    };
    assert!(may_move(Crashed, seen(Running, B, 2, 0)));
    assert!(!may_move(Crashed, seen(Off, B, 1, 0)));
    assert!(!may_move(Paused, seen(Running, B, 2, 1)));
}

#[test]
fn a_failed_move_leaves_the_guest_running_on_one_of_the_hosts() {
    let story = Story::of(Running, false).after(&[(MOVE, false)], &[]);
    assert!(story.explains(A, seen(Running, A, 1, 0)));
    assert!(story.explains(A, seen(Running, A, 2, 1)));
    assert!(story.explains(B, seen(Running, B, 2, 1)));
    assert!(!story.explains(A, seen(Off, A, 1, 1)));
    assert!(!story.explains(A, seen(Running, A, 0, 0)));
}

#[test]
fn some_successes_are_impossible() {
    let rollback = Verb::Rollback {
        name: "s".to_owned(),
        content: Content::new(),
    };
    let drains = [A, B].map(|node| (Verb::Drain { node }, true));
    assert!(Story::of(Deaf, false).then(STOP).0.is_empty());
    assert!(Story::of(Paused, false).then(rollback).0.is_empty());
    assert!(Story::of(Running, false).after(&drains, &[]).0.is_empty());
    assert!(
        Story::of(Running, false)
            .then(Verb::ClusterStop)
            .then(Verb::Start)
            .0
            .is_empty()
    );
}

#[test]
fn a_rollback_succeeds_while_the_guest_waits_for_its_boot_but_not_later() {
    let rollback = Verb::Rollback {
        name: "s".to_owned(),
        content: Content::new(),
    };
    let running = Story::of(Running, false);
    let verbs = [(MOVE, false), (rollback.clone(), true)];
    let story = running.after(&verbs, &[(B, Upset::Failure)]);
    assert!(story.explains(A, seen(Running, A, 1, 0)));
    assert!(running.then(MOVE).then(rollback).0.is_empty());
    assert!(Story::of(Running, true).after(&verbs, &[]).0.is_empty());
}

#[test]
fn virsh_starts_a_guest_only_on_its_primary_and_a_destroyed_one_stays_off() {
    let destroyed = Story::of(Running, false).then(Verb::Virsh(Power::Destroy));
    assert!(destroyed.explains(A, seen(Off, A, 1, 0)));
    assert!(destroyed.explains(A, stopped(1, 0)));
    assert!(!destroyed.explains(A, seen(Running, A, 2, 0)));
    let (off, start) = (destroyed.then(STOP), Verb::Virsh(Power::Start));
    assert!(off.then(start.clone()).explains(A, seen(Running, A, 2, 0)));
    assert!(off.then(MOVE).then(start).0.is_empty());
}
