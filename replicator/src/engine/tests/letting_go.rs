//! A disk that is released, and a lease that is revoked: nothing earlier counts afterwards.

use super::pair::{Pending, Shape};
use super::*;
use crate::types::{DeviceIdentity, InSync, ReplicaId};

#[test]
fn a_failed_disk_is_let_go_only_after_its_last_operation_ended() {
    // R14: the executor forgets a detached device, and would take a late completion on it for an operation of the
    // next one.
    let mut pair = Pair::in_sync();
    pair.hold_disk(A, true);
    for nr in 0..3 {
        pair.write(A, nr, 0x11);
    }
    pair.run();
    pair.state(A).disk.failing = true;
    pair.end_disk_op(A, 0);
    pair.run();
    assert_eq!(pair.snapshot(A).disk, DiskState::Failed);
    pair.leave(A);
    pair.run();
    pair.admin(A, AdminRequest::Detach);
    for left in [2, 1] {
        pair.run();
        assert_eq!(pair.disk_ops(A).len(), left);
        assert_eq!(pair.snapshot(A).disk, DiskState::Detaching);
        assert_eq!(pair.count(A, |event| *event == Event::Detached), 0);
        pair.end_disk_op(A, 0);
    }
    pair.run();
    assert_eq!(pair.count(A, |event| *event == Event::Detached), 1);
    assert_eq!(pair.snapshot(A).disk, DiskState::Diskless);
}

#[test]
fn an_answer_to_the_engine_before_ends_nothing_of_this_one() {
    // A replica is detached and attached again while the voter store is slow: the new engine uses the same keys
    // as the old one.
    let mut pair = Pair::in_sync();
    pair.hold_disk(A, true);
    let request = pair.write(A, 3, 0x33);
    pair.run();
    let under_way: Vec<OpId> = (pair.queue.iter())
        .filter_map(|(at, pending)| match pending {
            Pending::Disk(op, _) if *at == A.index() => Some(*op),
            _ => None,
        })
        .collect();
    assert_eq!(under_way.len(), 1);
    let late = Input::MarkDone {
        op: under_way[0],
        result: Ok(()),
    };
    pair.input(A, late);
    pair.release_disk(A);
    assert_eq!(pair.answer(request), Some(Ok(GuestReply::Done)));
}

#[test]
fn metadata_that_fails_while_it_is_closed_is_let_go_after_the_record_of_that() {
    // The marks and the closing record cannot be written. The record of this failure is still under way when the
    // closing record is given up.
    let mut pair = Pair::in_sync();
    pair.hold_disk(A, true);
    pair.write(A, 5, 0x22);
    pair.run();
    pair.step_down(A);
    pair.detach(A);
    pair.state(A).meta_held = true;
    pair.release_disk(A);
    assert_eq!(pair.meta_ops(A), 2, "marks, and the closing record");
    pair.state(A).meta_failing = true;
    for left in [2, 1, 0] {
        assert_ne!(pair.snapshot(A).disk, DiskState::Diskless);
        assert!(!pair.saw(A, |event| *event == Event::Detached));
        pair.end_meta_op(A);
        assert_eq!(pair.meta_ops(A), left);
    }
    assert!(pair.saw(A, |event| *event == Event::Detached));
    assert!(pair.nodes[0].marked_failed, "in a second place (R23)");
}

/// Past bug: each failure was recorded again, without end, in the metadata that had failed.
#[test]
fn metadata_that_take_nothing_any_more_are_let_go() {
    let mut pair = Pair::solo();
    pair.written(A, 5, 0x22);
    pair.step_down(A);
    pair.state(A).meta_failing = true;
    pair.detach(A);
    pair.state(A).meta_failing = false;
    pair.attach(A);
    assert_eq!(pair.disk(A, 5), block(0x22));
}

#[test]
fn a_detaching_disk_is_not_called_gone_before_its_closing_record() {
    // `down` removes the resource once it is Diskless, so the closing record must be on the disk by then.
    let mut pair = Pair::in_sync();
    pair.hold_disk(B, true);
    pair.detach(B);
    assert_ne!(pair.snapshot(B).disk, DiskState::Diskless);
    pair.release_disk(B);
    assert_eq!(pair.snapshot(B).disk, DiskState::Diskless);
    assert!(!pair.recovered(B).superblock.current().open);
}

#[test]
fn a_lease_of_zero_takes_back_the_one_that_held() {
    // The clock did not run while the machine slept: the old lease is void, though its end has not come by this
    // clock (R2).
    let mut pair = Pair::in_sync();
    let before = pair.now.plus(Duration::from_secs(1000));
    let void = Instant::ZERO;
    pair.input(A, Input::Lease { until: void });
    let read = pair.read(A, 1);
    pair.run();
    assert_eq!(pair.answer(read), None);
    assert_eq!(pair.snapshot(A).held, Some(HeldReason::Lease));
    let until = before.plus(Duration::from_secs(1));
    pair.input(A, Input::Lease { until });
    pair.run();
    assert!(pair.answer(read).is_some());
}

#[test]
fn a_detach_while_the_metadata_is_read_is_not_lost() {
    // The first read of the metadata hangs.
    let mut pair = Pair::in_sync();
    pair.crash(B);
    pair.state(B).meta_held = true;
    pair.begin_attach(B);
    pair.end_meta_op(B);
    pair.run();
    assert_eq!(pair.snapshot(B).disk, DiskState::Attaching);
    pair.detach(B);
    let detached = |event: &Event| *event == Event::Detached;
    assert!(!pair.saw(B, detached), "the read may still be under way");
    pair.state(B).meta_held = false;
    pair.run();
    assert!(pair.saw(B, detached));
    assert_eq!(pair.snapshot(B).disk, DiskState::Diskless);
    pair.attach(B);
}

/// Story: a blank disk was attached in place of this replica, before anyone knew that this one alone has everything.
#[test]
fn the_only_copy_that_comes_back_may_serve_and_says_what_it_may_lack() {
    for only_copy in [true, false] {
        let mut pair = Pair::solo();
        pair.written(A, 1, 1);
        let replica = pair.facts(A).unwrap().replica;
        pair.step_down(A);
        pair.detach(A);
        let known = KnownReplicas {
            blocks: None,
            last: Some(ReplicaId(77)),
            named: Some(replica),
            only_copy,
            forced: false,
            written: 0,
            cache_lost: None,
        };
        pair.begin_attach_as(A, known);
        pair.run();
        let facts = pair.facts(A).unwrap();
        assert_eq!(
            (facts.eligible, facts.lost_volatile),
            (only_copy, only_copy)
        );
        assert_eq!(pair.nodes[0].marked_failed, !only_copy);
        if only_copy {
            // The next attach still reports this, until the replica has served.
            pair.detach(A);
            pair.attach(A);
            assert!(pair.facts(A).unwrap().lost_volatile);
            pair.recover(A);
            assert_eq!(pair.read_back(A, 1)[0], 1);
        }
    }
}

/// After a power cut, a node whose disk does not come back speaks for it by what its voter store remembers.
#[test]
fn the_voter_store_calls_a_disk_open_just_if_a_power_cut_takes_its_cache() {
    let detached = |pair: &mut Pair| {
        pair.detach(B);
    };
    for (story, loses) in [
        ("in use", true),
        ("closed", false),
        ("opened again", true),
        ("moved, and copied to", true),
    ] {
        let mut pair = Pair::in_sync();
        pair.written(A, 1, 1);
        if story != "in use" {
            detached(&mut pair);
        }
        if story == "opened again" {
            pair.attach(B);
        }
        if story == "moved, and copied to" {
            pair.state(B).devices = vec![DeviceIdentity::new("LV", "moved")];
            pair.attach(B);
            assert_eq!(pair.nodes[1].opened_in, None, "in doubt");
            pair.connect();
        }
        pair.lose_power(B);
        let opened_in = pair.nodes[1].opened_in;
        assert_eq!(opened_in.is_some(), loses, "{story}");
        assert_ne!(opened_in, Some(pair.nodes[1].boot_id), "{story}");
        pair.restart(B);
        assert_eq!(pair.facts(B).unwrap().lost_volatile, loses, "{story}");
    }
}

/// Story: guests were answered under protocol A for a write that the peer never got. The node stops serving, and only
/// then its disk fails. If that ruled out the replica, people would be sent to the older copy, and the write would be
/// overwritten without a word.
#[test]
fn a_disk_that_fails_after_the_step_down_still_has_what_the_peer_lacks() {
    for (restarts, writes) in [(false, false), (false, true), (true, false)] {
        let mut pair = Pair::in_sync_shaped(Shape::under(ReplicationProtocol::A));
        pair.hold_inbox(B, true);
        pair.written(A, 7, 0x77);
        if writes {
            pair.hold_disk(A, true);
            pair.write(A, 8, 0x88);
            pair.run();
        }
        pair.cut_link();
        pair.hold_inbox(B, false);
        if restarts {
            pair.crash(A);
            pair.restart(A);
        } else {
            pair.step_down(A);
        }
        pair.run();
        // Either a late write fails, or the flush of the detach.
        pair.fail_disk(A);
        pair.release_disk(A);
        assert_eq!(pair.snapshot(A).disk == DiskState::Failed, writes);
        pair.detach(A);
        assert!(!pair.nodes[0].marked_failed);
        pair.heal_disk(A);
        pair.attach(A);
        let facts = pair.facts(A).unwrap();
        assert!(
            facts.eligible && facts.lost_volatile && facts.ahead,
            "{facts:?}"
        );
        assert_eq!(pair.disk(A, 7), block(0x77));
    }
}

/// Once the peer has served, the same replica is an ordinary Secondary, which may miss what is written next.
#[test]
fn a_former_primary_that_was_made_equal_fails_like_any_secondary() {
    let mut pair = Pair::in_sync_shaped(Shape::under(ReplicationProtocol::A));
    pair.hold_inbox(B, true);
    pair.written(A, 7, 0x77);
    pair.cut_link();
    pair.hold_inbox(B, false);
    pair.step_down(A);
    pair.run();
    pair.take_over(B);
    pair.input(A, Input::Learned(Box::new(pair.view.unwrap())));
    pair.connect();
    pair.add_peer(B);
    pair.fail_disk(A);
    pair.write(B, 1, 0x11);
    pair.run();
    let node = pair.state(A);
    assert_eq!(
        (node.opened_in, node.loss),
        (Some(0), crate::types::CacheLoss::Writes)
    );
}

/// Story: a Secondary is taken down, and hears of its Remove while it records its end. The last mark did not count that
/// record, so the daemon no longer knew the metadata for its own, and missed what others wrote to the disk.
#[test]
fn the_last_mark_of_a_detach_counts_every_record() {
    for steps in 0..12 {
        let mut pair = Pair::in_sync();
        pair.written(A, 1, 1);
        let removed = pair.commit(A, |view| view.in_sync = InSync::only(A));
        pair.admin(B, AdminRequest::Detach);
        pair.step(steps);
        pair.input(B, Input::Learned(Box::new(*removed.view())));
        pair.run();
        let on_disk = pair.recovered(B).superblock.written();
        assert_eq!(pair.state(B).written, on_disk, "after {steps} steps");
    }
}
