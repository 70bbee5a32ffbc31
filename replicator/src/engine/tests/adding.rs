//! Making the peer part of `in_sync` (R19), losing it (R21), and what counts as acknowledged.

use super::*;
use crate::types::InSync;

fn behind() -> Pair {
    let mut pair = Pair::solo();
    pair.written(A, 1, 1);
    pair.connect();
    pair
}

#[test]
fn a_view_from_before_the_add_does_not_outdate_what_the_add_made_whole() {
    // Found by the simulator (seed 1400004582): when the process died, the replica had heard of the Add, but its
    // voter store had not. Then A's disk failed, and no node could serve.
    let mut pair = Pair::solo();
    let before = pair.view.unwrap();
    pair.input(B, Input::Learned(Box::new(before)));
    pair.run();
    pair.connect();
    pair.add_peer(A);
    pair.crash(B);
    pair.attach(B);
    pair.input(B, Input::Learned(Box::new(before)));
    pair.run();
    assert!(pair.facts(B).unwrap().eligible);
    pair.remove_peer(A);
    let newer = pair.view.unwrap();
    pair.input(B, Input::Learned(Box::new(newer)));
    pair.run();
    assert!(!pair.facts(B).unwrap().eligible);
}

#[test]
fn a_write_admitted_before_an_add_is_answered_by_the_stricter_rule() {
    // interleavings F5a: this disk alone was enough when the write was admitted, but not when it is answered.
    let mut pair = behind();
    pair.hold_disk(A, true);
    pair.hold_inbox(B, true);
    let write = pair.write(A, 9, 9);
    let view = pair.view.unwrap().number.next();
    pair.begin_add(A, view);
    pair.release_disk(A);
    assert_eq!(pair.answer(write), None);
    assert!(!pair.saw(A, |event| matches!(event, Event::AddPrepared { .. })));
    pair.release_inbox(B);
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
    assert!(pair.saw(A, |event| matches!(event, Event::AddPrepared { .. })));
    assert_eq!(pair.disk(B, 9), block(9));
}

#[test]
fn a_flush_admitted_before_an_add_is_durable_on_both() {
    // interleavings F5b.
    let mut pair = behind();
    pair.written(A, 9, 9);
    pair.hold_disk(A, true);
    let flush = pair.flush(A);
    pair.run();
    let view = pair.view.unwrap().number.next();
    pair.begin_add(A, view);
    pair.hold_disk(A, false);
    while pair.answer(flush).is_none() {
        assert!(pair.step_any(|_| 0), "the flush is never answered");
    }
    assert_eq!(pair.durable(B, 9), block(9));
}

#[test]
fn what_was_answered_before_an_add_is_durable_on_the_peer_when_it_is_prepared() {
    // interleavings F5, order of the Add.
    let mut pair = behind();
    pair.hold_inbox(B, true);
    pair.write(A, 9, 9);
    pair.run();
    let view = pair.view.unwrap().number.next();
    pair.begin_add(A, view);
    pair.hold_inbox(B, false);
    while !pair.saw(A, |event| matches!(event, Event::AddPrepared { .. })) {
        assert!(pair.step_any(|_| 0));
    }
    assert_eq!(pair.durable(B, 9), block(9));
    let superblock = pair.recovered(B).superblock.current().clone();
    assert_eq!(
        superblock.in_sync_from,
        Some(view),
        "recorded before it is said"
    );
    pair.assert_dirty_superset();
}

#[test]
fn a_peer_that_dies_before_an_add_is_prepared_holds_nobody() {
    // promise 10: the accept cannot have left, so the Primary may go on without the peer.
    let mut pair = behind();
    pair.hold_inbox(B, true);
    let view = pair.view.unwrap().number.next();
    pair.begin_add(A, view);
    pair.run();
    pair.crash(B);
    pair.run();
    assert!(pair.saw(A, |event| matches!(event, Event::AddAborted { .. })));
    pair.written(A, 5, 5);
}

#[test]
fn a_prepared_add_stays_strict_until_its_end_is_known() {
    // R4: the accept may have left.
    let mut pair = behind();
    let view = pair.view.unwrap().number.next();
    pair.begin_add(A, view);
    pair.run();
    assert!(pair.saw(A, |event| matches!(event, Event::AddPrepared { .. })));
    pair.cut_link();
    let write = pair.write(A, 5, 5);
    pair.run();
    assert_eq!(pair.answer(write), None);
    pair.input(A, Input::ProposalAborted);
    pair.run();
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
}

#[test]
fn a_session_that_ends_in_an_add_aborts_it() {
    let mut pair = behind();
    let view = pair.view.unwrap().number.next();
    pair.begin_add(A, view);
    pair.cut_link();
    pair.run();
    assert!(pair.saw(A, |event| matches!(event, Event::AddAborted { .. })));
    assert!(!pair.saw(A, |event| matches!(event, Event::AddPrepared { .. })));
}

#[test]
fn a_record_of_an_add_that_never_was_makes_nobody_in_sync() {
    // interleavings F5: the peer's record is void unless the register names its replica.
    let mut pair = behind();
    let view = pair.view.unwrap().number.next();
    pair.begin_add(A, view);
    pair.run();
    pair.cut_link();
    pair.remove_peer(A);
    pair.written(A, 7, 7);
    pair.crash(B);
    pair.restart(B);
    assert_ne!(pair.snapshot(B).disk, DiskState::UpToDate);
    pair.assert_peer_rejoins(A);
}

#[test]
fn acknowledgements_of_a_dead_session_are_nothing() {
    // interleavings F14: Remove first, then the old session's answers arrive.
    let mut pair = Pair::in_sync();
    pair.hold_inbox(A, true);
    let write = pair.write(A, 3, 3);
    pair.flush(A);
    pair.run();
    let old = pair.link.unwrap().session;
    pair.remove_peer(A);
    pair.run();
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
    pair.written(A, 3, 4);
    for message in [
        crate::protocol::Message::WriteAck {
            write: crate::protocol::WriteId(1 << 32),
            took: Duration::ZERO,
        },
        crate::protocol::Message::BarrierAck {
            epoch: WriteEpoch(1),
        },
    ] {
        pair.input(
            A,
            Input::Received {
                session: old,
                message,
            },
        );
    }
    pair.release_inbox(A);
    pair.flushed(A);
    pair.assert_dirty_superset();
    pair.assert_peer_rejoins(A);
    assert_eq!(pair.disk(B, 3), block(4));
}

#[test]
fn a_half_open_link_ends_by_itself_and_is_reported() {
    // promise 10: nothing that B sends reaches A, but the connection stays open.
    let mut pair = Pair::in_sync();
    pair.hold_inbox(A, true);
    let write = pair.write(A, 3, 3);
    for _ in 0..20 {
        pair.pass(Duration::from_millis(200));
        pair.run();
    }
    assert!(pair.saw(A, |event| *event == Event::PeerLost));
    assert_eq!(pair.answer(write), None);
    pair.remove_peer(A);
    pair.run();
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
}

#[test]
fn a_peer_whose_disk_hangs_is_lost_after_a_bound() {
    // promise 10: B's network answers but its disk never does, and B has no disk timeout.
    let mut pair = Pair::in_sync();
    pair.state(B).engine.config.disk_timeout = None;
    pair.hold_disk(B, true);
    let write = pair.write(A, 3, 3);
    pair.live(Duration::from_secs(60));
    assert!(pair.saw(A, |event| *event == Event::PeerLost));
    pair.remove_peer(A);
    pair.run();
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
}

#[test]
fn a_slow_but_living_peer_is_kept() {
    let mut pair = Pair::in_sync();
    pair.state(B).engine.config.disk_timeout = None;
    pair.hold_disk(B, true);
    for nr in 0..40 {
        pair.write(A, nr, 3);
    }
    for _ in 0..40 {
        pair.live(Duration::from_secs(2));
        pair.end_disk_op(B, 0);
    }
    pair.run();
    assert!(!pair.saw(A, |event| *event == Event::PeerLost));
}

#[test]
fn a_crash_right_after_a_remove_loses_no_mark() {
    // R21: writes without a barrier are in the activity log or marked before A answers anything alone.
    let mut pair = Pair::in_sync();
    for nr in 0..20 {
        pair.written(A, nr * 100, 1);
    }
    pair.hold_inbox(B, true);
    for nr in 0..20 {
        pair.write(A, nr * 100, 2);
    }
    pair.run();
    pair.cut_link();
    pair.hold_inbox(B, false);
    pair.remove_peer(A);
    while pair.step_any(|_| 0) {
        pair.assert_dirty_superset();
    }
    pair.crash(A);
    pair.assert_dirty_superset();
    pair.restart(A);
    pair.recover(A);
    pair.assert_peer_rejoins(A);
    assert_eq!(pair.view.unwrap().in_sync, InSync::BOTH);
}

#[test]
fn an_add_asked_for_twice_stays_prepared_when_the_session_ends() {
    // A controller that is two sessions behind asks once for each. The accept may have left.
    let mut pair = behind();
    let view = pair.view.unwrap().number.next();
    pair.begin_add(A, view);
    pair.run();
    assert!(pair.saw(A, |event| matches!(event, Event::AddPrepared { .. })));
    pair.begin_add(A, view);
    pair.run();
    pair.cut_link();
    let write = pair.write(A, 5, 5);
    pair.run();
    assert_eq!(pair.answer(write), None, "the Add may be chosen (R4)");
}

/// The only replica that counts refuses a write, just as the peer's is about to count, too.
#[test]
fn a_write_that_fails_during_an_add_costs_the_add_and_not_the_replica() {
    let mut pair = behind();
    // Holds flushes, and nothing else that happens in this test.
    pair.state(B).disk.held_below = 1;
    let view = pair.view.unwrap().number.next();
    pair.begin_add(A, view);
    pair.run();
    pair.state(A).disk.lost.insert(9);
    let write = pair.write(A, 9, 9);
    pair.run();
    assert_eq!(pair.answer(write), Some(Err(GuestError::Io(DiskError::Io))));
    assert!(pair.saw(A, |event| matches!(event, Event::AddAborted { .. })));
    assert_eq!(pair.snapshot(A).disk, DiskState::UpToDate);
    pair.state(A).disk.lost.clear();
    pair.state(B).disk.held_below = 0;
    pair.assert_peer_rejoins(A);
}

/// B has everything, and the voters may be deciding that it counts, when A's disk fails.
fn failed_while_adding() -> (Pair, u64) {
    let mut pair = behind();
    let view = pair.view.unwrap().number.next();
    pair.begin_add(A, view);
    pair.run();
    assert!(pair.saw(A, |event| matches!(event, Event::AddPrepared { .. })));
    pair.fail_disk(A);
    let write = pair.write(A, 9, 9);
    pair.run();
    assert_eq!(pair.snapshot(A).disk, DiskState::Failed);
    assert_eq!(pair.answer(write), None);
    (pair, write)
}

#[test]
fn a_disk_that_fails_while_the_peer_is_added_hands_over_to_it() {
    for interrupted in [false, true] {
        let (mut pair, write) = failed_while_adding();
        if interrupted {
            pair.connect();
        }
        let added = pair.commit(A, |view| view.in_sync = InSync::BOTH);
        pair.input(A, Input::Committed(Box::new(added)));
        pair.run();
        assert!(!pair.saw(A, |event| *event == Event::PeerUnprepared));
        if interrupted {
            pair.connect();
        }
        let next = added.view().number.next();
        assert!(pair.saw(A, |event| *event == Event::LeavePrepared { view: next }));
        pair.leave(A);
        pair.run();
        assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
        assert_eq!(pair.read_back(A, 1), block(1));
        assert_eq!(pair.disk(B, 9), block(9));
    }
}

/// A disk that has failed can flush nothing, so nothing may be replicated from it either.
#[test]
fn a_failed_disk_is_no_source_once_the_add_is_off() {
    let (mut pair, _) = failed_while_adding();
    pair.input(A, Input::ProposalAborted);
    pair.run();
    assert_eq!(pair.snapshot(A).replication, ReplicationState::Off);
}

/// Story: the lease lapses for a moment while B's disk takes long for the flush of an Add.
#[test]
fn the_flush_of_an_add_that_was_given_up_prepares_no_later_one() {
    let mut pair = behind();
    // Holds flushes, and nothing else that happens in this test.
    pair.state(B).disk.held_below = 1;
    let view = pair.view.unwrap().number.next();
    pair.begin_add(A, view);
    pair.run();
    assert_eq!(pair.flushes_under_way(B), 1);
    pair.input(A, Input::ProposalAborted);
    pair.hold_inbox(B, true);
    pair.written(A, 9, 9);
    pair.begin_add(A, view);
    pair.run();
    pair.end_disk_op(B, 0);
    pair.release_inbox(B);
    let is_prepared = |event: &Event| matches!(event, Event::AddPrepared { .. });
    assert_ne!(pair.durable(B, 9), block(9));
    assert!(!pair.saw(A, is_prepared));
    pair.state(B).disk.held_below = 0;
    pair.run();
    assert!(pair.saw(A, is_prepared));
    assert_eq!(pair.durable(B, 9), block(9));
}

#[test]
fn another_view_tells_that_an_add_under_way_is_void() {
    let mut pair = behind();
    let view = pair.view.unwrap().number.next();
    pair.hold_inbox(B, true);
    pair.begin_add(A, view);
    let committed = pair.commit(A, |_| {});
    pair.input(A, Input::Committed(Box::new(committed)));
    assert!(pair.saw(A, |event| matches!(event, Event::AddAborted { .. })));
}

#[test]
fn an_activation_without_a_replica_is_refused_aloud() {
    let mut pair = Pair::in_sync();
    pair.fail_disk(B);
    pair.write(A, 1, 1);
    pair.run();
    let committed = pair.commit(B, |view| {
        view.primary = B;
        view.in_sync = InSync::only(B);
    });
    let view = committed.view().number;
    let activation = crate::types::Activation::of(committed, B).unwrap();
    pair.input(B, Input::Activate(Box::new(activation)));
    assert!(pair.saw(B, |event| *event == Event::NotActivated { view }));
}
