//! Flush rounds, barriers, what survives power loss, the activity log's shortage.

use super::pair::Shape;
use super::*;

#[test]
fn an_acknowledged_flush_survives_the_power_loss_of_both() {
    // Both caches are lost: only what the flush made durable is left.
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 0x11);
    pair.flushed(A);
    pair.lose_power(A);
    pair.lose_power(B);
    pair.restart(A);
    pair.restart(B);
    assert_eq!(
        (pair.disk(A, 1), pair.disk(B, 1)),
        (block(0x11), block(0x11))
    );
    assert!(pair.facts(A).unwrap().lost_volatile && pair.facts(B).unwrap().lost_volatile);
    pair.recover(A);
    pair.remove_peer(A);
    pair.assert_peer_rejoins(A);
}

#[test]
fn a_write_with_fua_is_durable_on_both_when_answered() {
    let mut pair = Pair::in_sync();
    for kind in [
        GuestKind::Write {
            offset: ByteOffset(BLOCK),
            payload: block(7).into(),
            fua: true,
        },
        GuestKind::Write {
            offset: ByteOffset(2 * BLOCK + 1),
            payload: vec![7; 9].into(),
            fua: true,
        },
    ] {
        let request = pair.guest(A, kind);
        pair.run();
        assert!(pair.answer(request).is_some());
    }
    for node in [A, B] {
        assert_eq!(pair.durable(node, 1), block(7));
        assert_eq!(pair.durable(node, 2)[1..10], [7; 9]);
    }
}

#[test]
fn a_flush_of_a_new_primary_covers_what_came_over_the_old_session() {
    // interleavings F23: nothing was written in this activation, but the disk must be flushed all the same.
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 0x11);
    pair.crash(A);
    pair.take_over(B);
    pair.flushed(B);
    assert_eq!(pair.durable(B, 1), block(0x11));
}

#[test]
fn a_flush_waits_until_a_peer_that_lost_its_cache_is_equal_again() {
    // interleavings F7, F8 (R15, R16): w1 was acknowledged; B lost it; the flush must not be
    // answered from a barrier that came before w1 was copied again.
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 0x11);
    pair.hold_disk(B, true);
    let flush = pair.flush(A);
    pair.run();
    pair.lose_power(B);
    pair.hold_disk(B, false);
    pair.restart(B);
    pair.start_link();
    for _ in 0..400 {
        if pair.answer(flush).is_some() {
            break;
        }
        pair.step(1);
    }
    pair.run();
    assert!(pair.answer(flush).is_some());
    assert_eq!(pair.durable(B, 1), block(0x11));
}

#[test]
fn no_answer_of_any_kind_precedes_the_equality_of_a_returned_peer() {
    // Checked at every step, with writes and reads that wait for the peer.
    let mut pair = Pair::in_sync();
    for nr in 0..40 {
        pair.written(A, nr * 2, 0x11);
    }
    pair.hold_disk(B, true);
    pair.write(A, 1, 0x22);
    pair.flush(A);
    pair.read(A, 1);
    pair.run();
    pair.lose_power(B);
    pair.hold_disk(B, false);
    pair.restart(B);
    pair.start_link();
    let before = pair.answered.len();
    while pair.step_any(|_| 0) {
        if pair.answered.len() > before {
            assert_eq!(
                pair.disk(B, 0),
                block(0x11),
                "answered before B has w1 again"
            );
        }
    }
    assert_eq!(pair.answered.len(), before + 3);
    pair.assert_replicas_equal();
}

#[test]
fn an_answer_that_waited_for_the_lease_waits_for_a_restarted_peer_too() {
    // interleavings F8 (R16): both disks had the write, the lease had run out, and then B loses the write.
    let mut pair = Pair::in_sync();
    pair.hold_disk(B, true);
    let write = pair.write(A, 1, 0x11);
    pair.run();
    pair.lapse_lease(A);
    pair.release_disk(B);
    assert_eq!(pair.answer(write), None);
    pair.lose_power(B);
    pair.restart(B);
    pair.renew_lease(A);
    pair.run();
    assert_eq!(pair.answer(write), None, "no replica but A's has it");
    pair.connect();
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
    assert_eq!(pair.disk(B, 1), block(0x11));
}

#[test]
fn a_replica_that_was_made_whole_again_says_so() {
    // R16: otherwise the replica would abstain from every later takeover.
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 0x11);
    pair.lose_power(B);
    pair.restart(B);
    assert!(pair.facts(B).unwrap().lost_volatile);
    pair.connect();
    assert!(!pair.facts(B).unwrap().lost_volatile);
    pair.crash(B);
    pair.restart(B);
    assert!(!pair.facts(B).unwrap().lost_volatile, "and it is recorded");
}

/// Story: a host lost power, returned, and is shut down in order before its replica was made equal again. The
/// next start must not take the replica for complete.
#[test]
fn an_orderly_detach_does_not_bring_back_what_power_loss_took() {
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 0x11);
    pair.lose_power(B);
    pair.restart(B);
    assert!(pair.facts(B).unwrap().lost_volatile);
    pair.detach(B);
    assert!(pair.saw(B, |event| *event == Event::Detached));
    pair.crash(B);
    pair.restart(B);
    assert!(pair.facts(B).unwrap().lost_volatile);
}

/// Story: a Primary is stopped in order and its host reboots: everything was flushed, nothing is
/// missing.
#[test]
fn a_primary_that_left_in_order_lost_nothing_with_the_power() {
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 0x11);
    pair.admin(A, AdminRequest::Quiesce(QUIET));
    pair.run();
    pair.input(A, Input::StepDown);
    pair.detach(A);
    assert!(pair.saw(A, |event| *event == Event::Detached));
    pair.lose_power(A);
    pair.restart(A);
    assert!(!pair.facts(A).unwrap().lost_volatile);
    assert!(!pair.facts(A).unwrap().unclean);
    assert_eq!(pair.disk(A, 1), block(0x11));
}

#[test]
fn a_replica_that_lost_nothing_anybody_needs_says_so() {
    // Everything was flushed before: the pair mirrors at once, without a resync.
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 0x11);
    pair.flushed(A);
    pair.lose_power(B);
    pair.restart(B);
    pair.connect();
    assert!(!pair.facts(B).unwrap().lost_volatile);
}

#[test]
fn an_idle_volume_lets_go_of_its_activity_log() {
    // interleavings F19b: without a flush by anybody.
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 1);
    assert_eq!(pair.durable(B, 1), block(0));
    pair.live(Duration::from_secs(2));
    assert_eq!(
        (pair.durable(A, 1), pair.durable(B, 1)),
        (block(1), block(1))
    );
}

#[test]
fn a_default_activity_log_outlasts_a_pause_and_is_emptied_after_a_minute() {
    let mut pair = Pair::in_sync_shaped(Shape {
        blocks: [64 * 1024; 2],
        al_slots: crate::meta::activity_log::SLOTS_DEFAULT,
        ..Shape::SMALL
    });
    for extent in 0..64 {
        pair.written(A, extent * 1024, 1);
    }
    pair.live(Engine::LOG_WARM_FOR - Duration::from_secs(2));
    assert_eq!(pair.recovered(A).replayed.len(), 64);
    assert_eq!(pair.durable(B, 0), block(1));
    pair.live(Duration::from_secs(4));
    assert_eq!(pair.recovered(A).replayed.len(), 0);
}

const FEW_SLOTS: Shape = Shape {
    blocks: [64 * 1024; 2],
    al_slots: 3,
    ..Shape::SMALL
};

#[test]
fn a_full_activity_log_closes_the_epoch_by_itself() {
    // interleavings F19: mirrored, solo, and while the peer catches up.
    let mut pair = Pair::in_sync_shaped(FEW_SLOTS);
    let spread = |pair: &mut Pair, byte: u8| {
        let requests: Vec<_> = (0..64).map(|nr| pair.write(A, nr * 1024, byte)).collect();
        pair.run();
        for request in requests {
            assert_eq!(pair.answer(request), Some(Ok(GuestReply::Done)));
        }
    };
    spread(&mut pair, 1);
    pair.go_solo(A);
    spread(&mut pair, 2);
    pair.start_link();
    pair.step(60);
    spread(&mut pair, 3);
    pair.add_peer(A);
    spread(&mut pair, 4);
    pair.assert_replicas_equal();
}

#[test]
fn a_full_activity_log_brings_in_an_extent_once_for_all_writes_that_wait_for_it() {
    const EXTENTS: u64 = 6;
    let mut pair = Pair::in_sync_shaped(FEW_SLOTS);
    let transactions = |pair: &Pair| pair.nodes[0].engine.snapshot().counters.activity_log_writes;
    let before = transactions(&pair);
    let blocks = (0..20 * EXTENTS).map(|nr| nr % EXTENTS * 1024 + nr);
    let writes: Vec<_> = blocks.map(|block| pair.write(A, block, 1)).collect();
    pair.run();
    for request in writes {
        assert_eq!(pair.answer(request), Some(Ok(GuestReply::Done)));
    }
    assert!(transactions(&pair) - before <= EXTENTS);
    pair.assert_replicas_equal();
}

#[test]
fn a_flush_that_cannot_be_answered_does_not_stop_the_activity_log() {
    // interleavings F19: the lease is over, a flush waits for it, and the log is full.
    let mut pair = Pair::in_sync_shaped(FEW_SLOTS);
    pair.hold_disk(B, true);
    let writes: Vec<_> = (0..8).map(|nr| pair.write(A, nr * 1024, 1)).collect();
    let flush = pair.flush(A);
    pair.run();
    pair.lapse_lease(A);
    pair.release_disk(B);
    for nr in 0..8 {
        assert_eq!(pair.disk(B, nr * 1024), block(1), "the eighth is stuck");
    }
    let deadline = pair.nodes[0].engine.next_deadline().unwrap();
    assert!(deadline > pair.now, "a deadline in the past is a busy loop");
    pair.renew_lease(A);
    pair.run();
    for request in writes.into_iter().chain([flush]) {
        assert_eq!(pair.answer(request), Some(Ok(GuestReply::Done)));
    }
}

#[test]
fn a_metadata_write_that_fails_is_a_failed_replica() {
    // interleavings F10 (R23): a replica has failed if its marks cannot be made durable.
    let mut pair = Pair::in_sync();
    pair.state(A).meta_failing = true;
    let write = pair.write(A, 1, 1);
    pair.run();
    assert_eq!(pair.answer(write), None);
    assert!(pair.nodes[0].marked_failed);
    assert!(pair.saw(A, |event| matches!(event, Event::LeavePrepared { .. })));
    pair.leave(A);
    pair.run();
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
    assert_eq!(pair.disk(B, 1), block(1));
}

#[test]
fn a_secondary_whose_metadata_fails_knows_of_its_loss_after_a_restart_too() {
    // interleavings F10: the mark on the failed device is lost, but the one in the voter store is not.
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 1);
    pair.fail_disk(B);
    pair.state(B).meta_failing = true;
    pair.write(A, 2, 2);
    pair.run();
    pair.crash(A);
    pair.state(B).disk.failing = false;
    pair.state(B).meta_failing = false;
    pair.crash(B);
    pair.restart(B);
    assert!(pair.facts(B).unwrap().lost_volatile);
}

/// A Primary that was refused steps down and recovers in the same process (F18). The activity log must still pin
/// what is not durable on both disks.
#[test]
fn the_log_pins_unflushed_writes_after_a_step_down_and_a_recover() {
    let mut pair = Pair::in_sync_shaped(Shape {
        blocks: [100 * 1024; 2],
        ..Shape::SMALL
    });
    pair.written(A, 0, 1);
    pair.flushed(A);
    pair.step_down(A);
    pair.run();
    pair.recover(A);
    pair.connect();
    assert_eq!(pair.snapshot(A).replication, ReplicationState::Established);
    for extent in 0..90 {
        pair.written(A, extent * 1024 + 1, 9);
    }
    pair.lose_power(A);
    pair.assert_dirty_superset();
    pair.take_over(B);
    pair.restart(A);
    pair.assert_peer_rejoins(B);
}

/// The flush fails and A's cache is lost, so A's disk returns old data from then on.
#[test]
fn what_a_failed_disk_still_reads_is_not_merged_or_told() {
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 1);
    pair.flushed(A);
    pair.written(A, 1, 2);
    pair.state(A).disk.fail_next_flush = true;
    pair.flush(A);
    let part = GuestKind::Write {
        offset: ByteOffset(BLOCK + 5),
        payload: vec![8; 16].into(),
        fua: false,
    };
    pair.guest(A, part);
    pair.run();
    pair.leave(A);
    pair.run();
    let mut expected = block(2);
    expected[5..21].fill(8);
    assert_eq!(pair.read_back(A, 1), expected);
}

/// A bad sector, and a link that is cut for a moment: the peer has the block.
#[test]
fn a_partial_write_of_a_bad_block_waits_for_the_peer() {
    let mut pair = Pair::in_sync();
    pair.written(A, 3, 1);
    pair.flushed(A);
    pair.live(Duration::from_secs(2));
    pair.state(A).disk.bad.insert(3);
    pair.hold_inbox(B, true);
    let part = GuestKind::Write {
        offset: ByteOffset(3 * BLOCK + 5),
        payload: vec![8; 16].into(),
        fua: false,
    };
    let write = pair.guest(A, part);
    pair.run();
    pair.cut_link();
    pair.release_inbox(B);
    assert_eq!(pair.answer(write), None, "no error for a link that is cut");
    pair.connect();
    assert_eq!(
        pair.answer(write),
        Some(Ok(GuestReply::Done)),
        "{:?}",
        pair.snapshot(A)
    );
}

/// The view counts on A alone, and the disk of its resync target hangs.
fn beside_a_target_that_hangs() -> Pair {
    let mut pair = Pair::solo();
    pair.written(A, 1, 1);
    pair.admin(B, AdminRequest::Resync(ResyncOrder::Pause));
    pair.connect();
    assert_eq!(pair.snapshot(A).replication, ReplicationState::PausedSyncS);
    pair.hold_disk(B, true);
    pair
}

/// The target is not needed: a block that it has yet to write may be written and read again.
#[test]
fn a_resync_target_whose_disk_hangs_holds_up_no_guest() {
    let mut pair = beside_a_target_that_hangs();
    for byte in 6..9 {
        pair.written(A, 6, byte);
        assert_eq!(pair.read_back(A, 6), block(byte));
    }
    pair.admin(B, AdminRequest::Resync(ResyncOrder::Resume));
    pair.hold_disk(B, false);
    pair.add_peer(A);
    pair.assert_replicas_equal();
}

/// A resync fills the target's disk with writes, and a barrier there takes seconds. The view counts on A alone.
#[test]
fn a_resync_target_whose_disk_hangs_holds_up_no_flush() {
    let mut pair = beside_a_target_that_hangs();
    for nr in 0..3 {
        pair.written(A, nr, 6);
        pair.flushed(A);
        assert_eq!(pair.durable(A, nr), block(6));
    }
}

/// A second flush would succeed, and prove nothing about what the first one lost.
#[test]
fn a_flush_that_fails_fails_for_everybody_who_waited() {
    let mut pair = beside_a_target_that_hangs();
    pair.written(A, 1, 6);
    pair.state(A).disk.fail_next_flush = true;
    pair.hold_disk(A, true);
    let flushes: Vec<u64> = (0..3).map(|_| pair.flush(A)).collect();
    pair.run();
    assert_eq!(pair.flushes_under_way(A), 1);
    pair.release_disk(A);
    for flush in flushes {
        assert_ne!(pair.answer(flush), Some(Ok(GuestReply::Done)));
    }
    assert_ne!(pair.durable(A, 1), block(6));
}

#[test]
fn flushes_asked_for_during_one_share_the_next() {
    let mut pair = beside_a_target_that_hangs();
    // Holds flushes, and nothing else that happens in this test.
    pair.state(A).disk.held_below = 1;
    let first = pair.flush(A);
    pair.written(A, 2, 6);
    let later: Vec<u64> = (0..9).map(|_| pair.flush(A)).collect();
    pair.run();
    pair.state(A).disk.held_below = 0;
    pair.step(1);
    assert_eq!(pair.answer(first), Some(Ok(GuestReply::Done)));
    assert!(later.iter().all(|flush| pair.answer(*flush).is_none()));
    pair.step(1);
    for flush in later {
        assert_eq!(pair.answer(flush), Some(Ok(GuestReply::Done)));
    }
    assert_eq!(pair.durable(A, 2), block(6));
}

/// interleavings F5b: the flush was begun when only A counted, and B is added before it ends.
#[test]
fn a_flush_that_an_add_overtakes_is_durable_on_both() {
    let mut pair = beside_a_target_that_hangs();
    pair.hold_disk(B, false);
    pair.admin(B, AdminRequest::Resync(ResyncOrder::Resume));
    pair.run();
    assert!(pair.saw(A, |event| *event == Event::ResyncDone));
    pair.written(A, 6, 6);
    pair.hold_disk(A, true);
    pair.hold_disk(B, true);
    let flush = pair.flush(A);
    let view = pair.view.unwrap().number.next();
    pair.begin_add(A, view);
    pair.release_disk(A);
    assert_eq!(
        pair.answer(flush),
        None,
        "B's cache may have it, its disk not"
    );
    pair.release_disk(B);
    assert_eq!(pair.answer(flush), Some(Ok(GuestReply::Done)));
    assert_eq!(pair.durable(B, 6), block(6));
}

/// Acknowledged writes are kept in memory for a replica that is catching up. If its disk is slow, guests are
/// slowed down before this takes all memory.
#[test]
fn a_resync_target_that_trails_holds_a_bounded_amount_of_memory() {
    const PIECE: u64 = 32;
    let mut pair = Pair::in_sync_shaped(Shape {
        blocks: [20 * 1024; 2],
        ..Shape::SMALL
    });
    pair.go_solo(A);
    pair.written(A, 1, 1);
    pair.admin(B, AdminRequest::Resync(ResyncOrder::Pause));
    pair.connect();
    pair.hold_disk(B, true);
    let writes: Vec<u64> = (0..400)
        .map(|at| {
            let write = GuestKind::Write {
                offset: ByteOffset(at * PIECE * BLOCK),
                payload: vec![3; usize::try_from(PIECE * BLOCK).unwrap()].into(),
                fua: false,
            };
            let write = pair.guest(A, write);
            pair.run();
            write
        })
        .collect();
    let answered = writes
        .iter()
        .filter(|write| pair.answer(**write).is_some())
        .count() as u64;
    assert_eq!(answered * PIECE * BLOCK, Engine::TRAILING_BYTES_MAX);
    pair.release_disk(B);
    for write in writes {
        assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
    }
}

/// A pair whose guest has often flushed after so many `writes`.
pub(super) fn committing(writes: u64) -> Pair {
    let mut pair = Pair::in_sync();
    for _ in 0..12 {
        (0..writes).for_each(|_| pair.written(A, 1, 0x11));
        pair.flushed(A);
    }
    pair
}

#[test]
fn a_regular_commit_takes_one_round_trip() {
    let mut pair = committing(2);
    pair.written(A, 2, 0x11);
    pair.written(A, 1, 0x22);
    assert_eq!(
        (pair.durable(A, 1), pair.durable(B, 1)),
        (block(0x22), block(0x22))
    );
    pair.hold_inbox(B, true);
    let flush = pair.flush(A);
    assert_eq!(pair.answer(flush), Some(Ok(GuestReply::Done)));
}

#[test]
fn a_flush_that_joins_a_round_waits_for_both_disks() {
    let mut pair = committing(2);
    pair.written(A, 2, 0x11);
    pair.hold_disk(B, true);
    pair.write(A, 1, 0x22);
    pair.run();
    let flush = pair.flush(A);
    pair.run();
    assert_eq!(pair.answer(flush), None);
    pair.release_disk(B);
    pair.run();
    assert_eq!(pair.answer(flush), Some(Ok(GuestReply::Done)));
    assert_eq!(pair.durable(B, 1), block(0x22));
}

#[test]
fn a_write_behind_a_predicted_flush_gets_a_round_of_its_own() {
    let mut pair = committing(2);
    pair.written(A, 3, 0x11);
    pair.write(A, 1, 0x22);
    pair.written(A, 2, 0x33);
    pair.flushed(A);
    assert_eq!(
        (pair.durable(A, 2), pair.durable(B, 2)),
        (block(0x33), block(0x33))
    );
}
