//! Durable writes (FUA): a plain write, then the disk's next flush, shared by all that need one. Only one that finds
//! the cache clean needs no flush.

use super::*;

const OK: Option<Result<GuestReply, GuestError>> = Some(Ok(GuestReply::Done));

fn durable_write(pair: &mut Pair, nr: u64) -> u64 {
    let write = GuestKind::Write {
        offset: ByteOffset(nr * BLOCK),
        payload: block(2).into(),
        fua: true,
    };
    pair.guest(A, write)
}

fn with_dirty_caches() -> Pair {
    let mut pair = Pair::in_sync();
    pair.written(A, 20, 1);
    pair
}

/// Holds flushes, and nothing else that happens in these tests.
fn hold_flushes(pair: &mut Pair, node: NodeId, held: bool) {
    pair.state(node).disk.held_below = u64::from(held);
}

/// Group commit: a database with many connections, or a guest with many queues.
#[test]
fn durable_writes_that_complete_during_a_flush_share_the_next() {
    let mut pair = with_dirty_caches();
    let before = [A, B].map(|node| pair.state(node).disk.flushes);
    for node in [A, B] {
        hold_flushes(&mut pair, node, true);
    }
    let writes: Vec<u64> = (1..10).map(|nr| durable_write(&mut pair, nr)).collect();
    pair.run();
    assert_eq!(pair.disk(B, 9), block(2), "it is there, and not durable");
    assert!(writes.iter().all(|write| pair.answer(*write).is_none()));
    for node in [A, B] {
        hold_flushes(&mut pair, node, false);
    }
    pair.run();
    assert!(writes.iter().all(|write| pair.answer(*write) == OK));
    for (node, before) in [A, B].into_iter().zip(before) {
        assert_eq!(pair.durable(node, 9), block(2));
        let flushes = pair.state(node).disk.flushes - before;
        assert_eq!(flushes, 2, "that of the first one, and one for all others");
    }
}

#[test]
fn of_durable_writes_that_find_the_caches_clean_the_first_needs_no_flush() {
    let mut pair = Pair::in_sync();
    pair.written(A, 20, 1);
    pair.flushed(A);
    for node in [A, B] {
        hold_flushes(&mut pair, node, true);
    }
    let writes = [1, 2].map(|nr| durable_write(&mut pair, nr));
    pair.run();
    assert_eq!(writes.map(|write| pair.answer(write)), [OK, None]);
    for node in [A, B] {
        assert_eq!(pair.durable(node, 1), block(2));
    }
}

/// The write is on both disks, but one of them has yet to flush it.
#[test]
fn a_durable_write_waits_for_the_flush_of_either_disk() {
    for slow in [A, B] {
        let mut pair = with_dirty_caches();
        hold_flushes(&mut pair, slow, true);
        let write = durable_write(&mut pair, 5);
        pair.run();
        assert_eq!(pair.answer(write), None);
        assert_ne!(pair.durable(slow, 5), block(2));
        hold_flushes(&mut pair, slow, false);
        pair.run();
        assert_eq!(pair.answer(write), OK);
        assert_eq!(pair.durable(slow, 5), block(2));
    }
}

/// The Secondary's disk loses its cache and reports it to one flush: none of the writes that waited for this
/// flush may be acknowledged.
#[test]
fn a_secondary_whose_flush_fails_acknowledges_none_of_the_writes_that_waited_for_it() {
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 1);
    hold_flushes(&mut pair, B, true);
    let mut asked: Vec<u64> = (2..5).map(|nr| durable_write(&mut pair, nr)).collect();
    asked.push(pair.flush(A));
    pair.run();
    pair.state(B).disk.fail_next_flush = true;
    hold_flushes(&mut pair, B, false);
    pair.run();
    assert!(asked.iter().all(|request| pair.answer(*request).is_none()));
    assert!(pair.has_recorded_failure(B));
    pair.remove_peer(A);
    pair.run();
    assert!(asked.iter().all(|request| pair.answer(*request) == OK));
    assert_eq!(pair.durable(A, 4), block(2));
}

/// The link is cut between the write and its flush: nothing waits for the flush any more, and neither replica
/// lacks the write.
#[test]
fn a_session_that_ends_between_a_write_and_its_flush_leaves_both_equal() {
    let mut pair = with_dirty_caches();
    hold_flushes(&mut pair, B, true);
    let write = durable_write(&mut pair, 5);
    pair.run();
    pair.cut_link();
    pair.run();
    hold_flushes(&mut pair, B, false);
    pair.run();
    assert_eq!(pair.answer(write), None);
    pair.connect();
    assert_eq!(pair.answer(write), OK);
    assert_eq!(
        (pair.durable(A, 5), pair.durable(B, 5)),
        (block(2), block(2))
    );
}

/// No guest is answered any more, and the replica is still good.
#[test]
fn a_primary_that_steps_down_between_a_write_and_its_flush_is_let_go_of_in_order() {
    let mut pair = Pair::solo();
    hold_flushes(&mut pair, A, true);
    let write = durable_write(&mut pair, 5);
    pair.run();
    pair.step_down(A);
    pair.detach(A);
    assert!(
        !pair.saw(A, |event| *event == Event::Detached),
        "it may yet fail"
    );
    hold_flushes(&mut pair, A, false);
    pair.run();
    assert!(pair.saw(A, |event| *event == Event::Detached));
    assert_eq!(pair.answer(write), None);
    pair.lose_power(A);
    pair.restart(A);
    let facts = pair.facts(A).unwrap();
    assert!(facts.eligible && !facts.lost_volatile);
    assert_eq!(pair.disk(A, 5), block(2));
}

/// If the write itself fails, earlier writes are not affected: this is an error like that of any other write.
#[test]
fn the_only_good_replica_survives_a_durable_write_of_a_bad_sector() {
    let mut pair = Pair::solo();
    pair.written(A, 1, 1);
    pair.state(A).disk.lost.insert(2);
    let failed = durable_write(&mut pair, 2);
    pair.run();
    assert!(matches!(pair.answer(failed), Some(Err(GuestError::Io(_)))));
    pair.flushed(A);
    assert_eq!(pair.durable(A, 1), block(1));
    let next = durable_write(&mut pair, 3);
    pair.run();
    assert_eq!(pair.answer(next), OK);
}

/// A durable write includes a flush. If that fails, the next flush would succeed and prove nothing.
#[test]
fn the_only_good_replica_holds_after_the_flush_of_a_durable_write_failed() {
    let mut pair = Pair::solo();
    pair.written(A, 1, 1);
    pair.state(A).disk.fail_next_flush = true;
    let durable = durable_write(&mut pair, 2);
    pair.run();
    assert!(matches!(pair.answer(durable), Some(Err(GuestError::Io(_)))));
    let flush = pair.flush(A);
    pair.run();
    assert_ne!(pair.durable(A, 1), block(1), "its disk lost it");
    assert_eq!(pair.answer(flush), None);
    assert_eq!(pair.snapshot(A).held, Some(HeldReason::NoData));
    pair.step_down(A);
    pair.detach(A);
    pair.attach(A);
    assert!(pair.facts(A).unwrap().lost_volatile);
}

#[test]
fn a_flush_beside_a_durable_write_that_failed_proves_nothing() {
    let mut pair = Pair::solo();
    pair.written(A, 1, 1);
    pair.hold_disk(A, true);
    let flush = pair.flush(A);
    durable_write(&mut pair, 2);
    pair.run();
    pair.state(A).disk.fail_next_flush = true;
    pair.end_disk_op(A, 1);
    pair.release_disk(A);
    assert_ne!(pair.durable(A, 1), block(1), "its disk lost it");
    assert_ne!(pair.answer(flush), Some(Ok(GuestReply::Done)));
}

#[test]
fn a_durable_write_beside_one_that_failed_proves_nothing_either() {
    let mut pair = Pair::solo();
    pair.hold_disk(A, true);
    let [first, second] = [1, 2].map(|nr| durable_write(&mut pair, nr));
    pair.run();
    pair.state(A).disk.fail_next_flush = true;
    pair.end_disk_op(A, 0);
    pair.release_disk(A);
    for write in [first, second] {
        assert_ne!(pair.answer(write), Some(Ok(GuestReply::Done)));
    }
}

/// The metadata are on the same disk. The metadata write learns that the disk lost its cache; the guest's flush
/// that ran beside it does not, and its result arrives first.
#[test]
fn the_last_copy_believes_no_flush_beside_a_metadata_write_that_fails() {
    for fails in [false, true] {
        let mut pair = Pair::solo();
        pair.written(A, 1, 1);
        pair.state(A).meta_held = true;
        // This write's extent is not in the activity log yet.
        let cold = pair.write(A, 3000, 3);
        let asked = [pair.flush(A), durable_write(&mut pair, 1)];
        if fails {
            let disk = &mut pair.state(A).disk;
            disk.completed = disk.durable.clone();
        }
        pair.run();
        assert!(asked.iter().all(|request| pair.answer(*request).is_none()));
        pair.state(A).meta_failing = fails;
        pair.state(A).meta_held = false;
        pair.run();
        for request in asked.into_iter().chain([cold]) {
            assert_eq!(pair.answer(request) == OK, !fails);
        }
        let held = pair.snapshot(A).held;
        assert_eq!(held, fails.then_some(HeldReason::NoData));
    }
}

/// The peer leaves before it acknowledges: a flush that was believed until then would have to hold for the last copy.
#[test]
fn a_peer_that_leaves_turns_no_unproven_flush_into_a_durable_write() {
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 1);
    hold_flushes(&mut pair, B, true);
    pair.state(A).meta_held = true;
    pair.write(A, 3000, 3);
    let durable = durable_write(&mut pair, 1);
    pair.run();
    let disk = &mut pair.state(A).disk;
    disk.completed = disk.durable.clone();
    pair.go_solo(A);
    pair.run();
    assert_eq!(pair.answer(durable), None);
    pair.state(A).meta_failing = true;
    pair.state(A).meta_held = false;
    pair.run();
    assert_ne!(pair.answer(durable), OK);
}

/// The other way round: the flush that failed lost a page of marks, while the metadata write itself was reported
/// as successful. The peer that returns lacks blocks that are marked nowhere.
#[test]
fn the_last_copy_believes_no_marks_after_a_flush_that_failed() {
    let mut pair = Pair::solo();
    for nr in 0..50 {
        pair.written(A, nr, 1);
    }
    pair.flushed(A);
    pair.state(A).disk.fail_next_flush = true;
    pair.flush(A);
    pair.run();
    pair.step_down(A);
    pair.detach(A);
    pair.attach(A);
    assert_eq!(pair.snapshot(A).out_of_sync_blocks, 4096);
    pair.recover(A);
    pair.written(A, 60, 5);
    pair.connect();
    let progress = pair.snapshot(A).resync.unwrap();
    assert_eq!(progress.copied_blocks, 51, "what is equal is only read");
    pair.add_peer(A);
    pair.assert_replicas_equal();
}
