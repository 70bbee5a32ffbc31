//! Disks that work again, and disks that are only busy.

use super::pair::DISK_TIMEOUT;
use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// Ends the oldest operation on A's held disk with `error`.
fn refuse(pair: &mut Pair, error: DiskError) {
    pair.run();
    let index = pair
        .queue
        .iter()
        .position(|entry| matches!(entry, (0, pair::Pending::Disk(..))));
    let Some((_, pair::Pending::Disk(op, _))) = pair.queue.remove(index.unwrap()) else {
        unreachable!()
    };
    pair.input(
        A,
        Input::DiskDone {
            op,
            result: Err(error),
        },
    );
}

/// B falls silent, and A's disk has these errors, the first for a write, while an earlier one is not flushed.
fn stranded(errors: &[DiskError]) -> Pair {
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 1);
    pair.hold_inbox(B, true);
    pair.hold_disk(A, true);
    let write = pair.write(A, 2, 2);
    for error in errors {
        refuse(&mut pair, *error);
        assert!(!pair.state(A).engine.failed_without_loss(), "not proven");
    }
    pair.release_disk(A);
    pair.cut_link();
    pair.release_inbox(B);
    assert!(pair.nodes[0].marked_failed && pair.answer(write).is_none());
    pair
}

#[test]
fn a_primary_that_no_peer_has_served_for_serves_again_from_its_own_disk() {
    for (errors, may_have_lost) in [
        (&[DiskError::NoSpace][..], false),
        (&[DiskError::NoSpace, DiskError::Io], true),
        (&[DiskError::Io], true),
    ] {
        let mut pair = stranded(errors);
        assert_eq!(pair.state(A).engine.failed_without_loss(), !may_have_lost);
        pair.detach(A);
        assert_eq!(
            pair.snapshot(A).role,
            Role::Secondary,
            "no Leave may follow (D1)"
        );
        assert!(pair.saw(A, |event| matches!(event, Event::NotActivated { .. })));
        pair.attach(A);
        let facts = pair.facts(A).unwrap();
        assert_eq!((facts.eligible, facts.lost_volatile), (true, may_have_lost));
        assert_eq!(pair.snapshot(A).out_of_sync_blocks, 4096, "promise 6");
        pair.recover(A);
        pair.remove_peer(A);
        assert_eq!(pair.read_back(A, 1), block(1));
        pair.assert_peer_rejoins(A);
    }
}

#[test]
fn it_also_serves_if_its_metadata_miss_that_or_lossy_after_a_restart() {
    for restarts in [false, true] {
        let mut pair = stranded(&[DiskError::NoSpace]);
        pair.state(A).meta_failing = !restarts;
        pair.detach(A);
        pair.state(A).meta_failing = false;
        if restarts {
            pair.crash(A);
            pair.restart(A);
        } else {
            pair.attach(A);
        }
        let facts = pair.facts(A).unwrap();
        assert!(
            facts.eligible && facts.lost_volatile == restarts,
            "{facts:?}"
        );
    }
}

#[test]
fn a_write_that_both_disks_have_refused_waits_for_the_next_attach() {
    let mut pair = stranded(&[DiskError::Io]);
    pair.remove_peer(A);
    pair.live(SECOND);
    assert_eq!(pair.state(A).unanswered.len(), 1);
}

#[test]
fn a_disk_that_was_given_up_for_a_dead_one_returns_without_a_loss() {
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 1);
    pair.state(B).meta_failing = true;
    pair.admin(A, AdminRequest::Leave);
    pair.run();
    pair.detach(A);
    pair.attach(A);
    assert!(
        pair.facts(A)
            .is_some_and(|facts| facts.eligible && !facts.lost_volatile)
    );
    assert_eq!(pair.durable(A, 1), block(1));
}

#[test]
fn a_write_under_way_is_no_loss_to_a_secondary_that_fails_while_its_primary_leaves() {
    for was_flushed in [true, false] {
        let mut pair = Pair::in_sync();
        pair.written(A, 1, 1);
        if was_flushed {
            pair.flushed(A);
        }
        pair.hold_disk(A, true);
        pair.hold_disk(B, true);
        let write = pair.write(A, 1, 2);
        refuse(&mut pair, DiskError::Io);
        pair.state(B).meta_failing = true;
        pair.release_disk(A);
        assert_eq!(pair.snapshot(B).disk, DiskState::Failed);
        pair.state(B).meta_failing = false;
        pair.release_disk(B);
        assert!(pair.answer(write).is_none());
        pair.detach(B);
        pair.attach(B);
        let facts = pair.facts(B).unwrap();
        assert_eq!((facts.eligible, facts.lost_volatile), (true, !was_flushed));
    }
}

#[test]
fn a_truncated_replica_stays_failed() {
    let mut pair = stranded(&[DiskError::Short]);
    pair.detach(A);
    pair.attach(A);
    assert!(!pair.facts(A).unwrap().eligible);
}

#[test]
fn a_failed_flush_costs_the_last_replica_only_what_was_not_flushed() {
    for was_flushed in [true, false] {
        let mut pair = Pair::solo();
        pair.written(A, 1, 1);
        if was_flushed {
            pair.flushed(A);
        }
        pair.hold_disk(A, true);
        pair.flush(A);
        refuse(&mut pair, DiskError::Io);
        pair.release_disk(A);
        pair.detach(A);
        pair.step_down(A);
        pair.attach(A);
        assert_eq!(pair.facts(A).unwrap().lost_volatile, !was_flushed);
    }
}

#[test]
fn a_disk_that_is_resynced_on_a_primary_can_be_taken_away_again() {
    let mut pair = stranded(&[DiskError::Io]);
    pair.connect();
    pair.leave(A);
    for byte in [3, 4] {
        pair.admin(A, AdminRequest::Leave);
        pair.detach(A);
        assert_eq!(pair.snapshot(A).disk, DiskState::Diskless);
        pair.connect();
        pair.written(A, 3, byte);
        pair.attach(A);
        pair.connect();
        assert_eq!(pair.snapshot(A).disk, DiskState::Inconsistent);
    }
    pair.assert_replicas_equal();
}

#[test]
fn a_device_that_works_for_others_gets_a_minute() {
    for (place, busy_for, fails_after) in [(Some(0), 30, 35), (Some(0), 99, 61), (None, 99, 6)] {
        let mut pair = Pair::in_sync();
        pair.hold_disk(A, true);
        pair.read(A, 1);
        let failed = (1..99).find(|second| {
            let now = pair.now;
            if *second <= busy_for {
                pair.state(A).engine.note_device_busy(now, place);
            }
            pair.live(SECOND);
            pair.snapshot(A).disk == DiskState::Failed
        });
        assert_eq!(failed, Some(fails_after));
    }
}

#[test]
fn a_read_behind_a_long_flush_or_trim_gets_as_long_as_that() {
    let trim = GuestKind::Trim {
        offset: ByteOffset(0),
        len: ByteLen(BLOCK),
        fua: false,
    };
    for long in [GuestKind::Flush, trim] {
        let mut pair = Pair::in_sync();
        pair.written(A, 1, 1);
        pair.hold_disk(A, true);
        pair.guest(A, long);
        pair.live(SECOND);
        pair.read(A, 9);
        pair.live(DISK_TIMEOUT * 3);
        assert_eq!(pair.snapshot(A).disk, DiskState::UpToDate);
        pair.live(DISK_TIMEOUT);
        assert_eq!(pair.snapshot(A).disk, DiskState::Failed);
    }
}
