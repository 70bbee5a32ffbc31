//! A Primary whose own disk failed (R18), and the node that may serve for it.

use super::pair::Shape;
use super::*;
use crate::protocol::Message;
use crate::types::InSync;

/// A's disk failed, the Leave is committed, B serves for A.
fn left() -> Pair {
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 1);
    pair.fail_disk(A);
    pair.write(A, 6, 6);
    pair.run();
    pair.leave(A);
    pair.run();
    pair
}

#[test]
fn a_failed_write_is_never_old_again_after_a_restart() {
    // interleavings F9: the disk answers again after the restart, but it is out of the view.
    let mut pair = left();
    pair.state(A).disk.failing = false;
    pair.crash(A);
    pair.restart(A);
    assert!(
        !pair.facts(A).unwrap().eligible,
        "its own record forbids it"
    );
    pair.take_over(B);
    assert_eq!(pair.read_back(B, 6), block(6));
    pair.assert_peer_rejoins(B);
}

#[test]
fn a_failed_primary_comes_back_by_a_full_resync_only() {
    // interleavings F9: nothing recorded what the failed disk missed.
    let mut pair = left();
    pair.state(A).disk.failing = false;
    // Blocks that were silently lost on the failing disk.
    for nr in [1, 2, 3] {
        pair.nodes[0].disk.bad.insert(nr);
    }
    pair.crash(A);
    pair.nodes[0].disk.bad.clear();
    pair.restart(A);
    pair.take_over(B);
    pair.connect();
    assert_eq!(
        pair.snapshot(B)
            .resync
            .map(|progress| progress.total_blocks),
        Some(4096)
    );
}

#[test]
fn a_disk_attached_to_a_primary_that_left_serves_nobody() {
    // promise 3: the new disk is empty, B has the data.
    let mut pair = left();
    pair.admin(A, AdminRequest::Detach);
    pair.replace_disk(A, true);
    pair.admin(A, AdminRequest::Resync(ResyncOrder::Pause));
    pair.attach(A);
    pair.connect();
    assert_eq!(pair.disk(A, 1), block(0), "nothing is copied yet");
    assert_eq!(pair.read_back(A, 1), block(1));
    pair.written(A, 2, 2);
    assert_eq!(pair.disk(B, 2), block(2));
    assert!(!pair.facts(A).unwrap().eligible);
}

#[test]
fn a_failed_disk_is_not_attached_again_before_the_leave_is_committed() {
    // promise 6: the disk missed a write, and would answer reads with the old content.
    let mut pair = Pair::in_sync();
    pair.written(A, 6, 1);
    pair.fail_disk(A);
    pair.write(A, 6, 6);
    pair.run();
    pair.state(A).disk.failing = false;
    pair.begin_attach(A);
    pair.run();
    let read = pair.read(A, 6);
    pair.run();
    assert_eq!(pair.answer(read), None);
    pair.leave(A);
    pair.run();
    assert_eq!(
        pair.answer(read),
        Some(Ok(GuestReply::Data(block(6).into())))
    );
}

#[test]
fn a_session_that_ends_before_the_leave_is_prepared_only_delays_it() {
    // promise 10: the link comes back, the Leave must go on.
    let mut pair = Pair::in_sync();
    pair.hold_inbox(B, true);
    pair.fail_disk(A);
    let write = pair.write(A, 6, 6);
    pair.run();
    pair.cut_link();
    pair.release_inbox(B);
    assert!(!pair.saw(A, |event| matches!(event, Event::LeavePrepared { .. })));
    pair.connect();
    assert!(pair.saw(A, |event| matches!(event, Event::LeavePrepared { .. })));
    pair.leave(A);
    pair.run();
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
    assert_eq!(pair.disk(B, 6), block(6));
}

#[test]
fn what_a_disk_took_before_it_failed_counts_for_nothing() {
    // promise 5; simulator seed 434000000084: the disk lost what it had not flushed, and the peer's answer made
    // the write count as acknowledged while the view still counted on both.
    let mut pair = Pair::in_sync();
    pair.hold_inbox(B, true);
    let write = pair.write(A, 6, 6);
    pair.run();
    assert_eq!(pair.disk(A, 6), block(6), "this leg is over");
    pair.fail_disk(A);
    pair.flush(A);
    pair.run();
    pair.cut_link();
    pair.release_inbox(B);
    pair.connect();
    assert_eq!(pair.disk(B, 6), block(6), "and so is the peer's");
    assert_eq!(pair.answer(write), None);
    pair.leave(A);
    pair.run();
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
}

/// Simulator seed 7100000005638: both disks failed, and the view came to count on A's alone. A's disk had taken the
/// write, and lost it in a failed flush.
#[test]
fn what_the_last_copy_took_before_it_failed_counts_for_nothing_either() {
    let mut pair = Pair::in_sync();
    pair.hold_inbox(B, true);
    let write = pair.write(A, 6, 6);
    pair.run();
    assert_eq!(pair.disk(A, 6), block(6), "this leg is over");
    pair.flush(A);
    pair.state(A).disk.fail_next_flush = true;
    pair.disconnect();
    assert_eq!(pair.snapshot(A).disk, DiskState::Failed);
    assert_eq!(pair.disk(A, 6), block(0), "its cache is lost");
    pair.remove_peer(A);
    pair.run();
    assert_eq!(pair.answer(write), None);
    assert_eq!(pair.snapshot(A).held, Some(HeldReason::NoData));
}

/// Nobody knows whether the disk lost its cache before or after it took the write.
#[test]
fn what_the_last_copy_takes_after_it_failed_counts_for_nothing() {
    let mut pair = Pair::solo();
    pair.written(A, 5, 5);
    pair.hold_disk(A, true);
    pair.flush(A);
    let write = pair.write(A, 6, 6);
    pair.run();
    pair.state(A).disk.fail_next_flush = true;
    pair.release_disk(A);
    assert_eq!(pair.snapshot(A).disk, DiskState::Failed);
    assert_eq!(pair.disk(A, 6), block(6), "it came after the flush");
    assert_eq!(pair.answer(write), None);
}

/// What a read wants may still be there after the next attach, so an error would be a lie.
#[test]
fn reads_under_way_wait_like_writes_when_the_last_copy_fails() {
    let mut pair = Pair::solo();
    pair.written(A, 5, 5);
    pair.hold_disk(A, true);
    pair.flush(A);
    let part = GuestKind::Write {
        offset: ByteOffset(7 * BLOCK + 5),
        payload: vec![8; 16].into(),
        fua: false,
    };
    let requests = [pair.read(A, 5), pair.guest(A, part)];
    pair.run();
    pair.state(A).disk.fail_next_flush = true;
    pair.release_disk(A);
    assert_eq!(pair.snapshot(A).disk, DiskState::Failed);
    for request in requests {
        assert_eq!(pair.answer(request), None);
    }
    pair.step_down(A);
    pair.run();
    assert_eq!(pair.nodes[0].engine.under_way(), 0);
}

#[test]
fn a_leave_that_was_overtaken_by_another_view_is_prepared_again() {
    let mut pair = Pair::in_sync();
    pair.fail_disk(A);
    let write = pair.write(A, 6, 6);
    pair.run();
    // Another view was made meanwhile, so this number is taken.
    let committed = pair.commit(A, |_| {});
    pair.input(A, Input::Committed(Box::new(committed)));
    pair.input(A, Input::ProposalAborted);
    pair.run();
    let wanted = pair.view.unwrap().number.next();
    assert!(pair.saw(A, |event| *event == Event::LeavePrepared { view: wanted }));
    pair.leave(A);
    pair.run();
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
}

#[test]
fn a_disk_that_fails_while_the_peer_is_made_equal_hands_over_to_it() {
    // promise 10: B has only reconnected and is whole; A's disk fails while B is made equal.
    let mut pair = Pair::in_sync();
    pair.hold_inbox(B, true);
    for nr in 0..60 {
        pair.write(A, nr * 3, 1);
    }
    pair.run();
    pair.cut_link();
    pair.hold_inbox(B, false);
    pair.start_link();
    pair.step(12);
    pair.fail_disk(A);
    let write = pair.write(A, 1, 9);
    pair.run();
    if pair.link.is_none() {
        pair.connect();
    }
    assert!(pair.saw(A, |event| matches!(event, Event::LeavePrepared { .. })));
    pair.leave(A);
    pair.run();
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
    assert!(pair.nodes[0].unanswered.is_empty());
}

#[test]
fn requests_of_a_diskless_primary_survive_a_lost_session() {
    // promise 10: a lost link causes no I/O error, for overlapping writes, partial writes and reads.
    let mut pair = left();
    pair.hold_disk(B, true);
    let mut requests = vec![pair.write(A, 8, 1), pair.write(A, 8, 2)];
    let part = |at: u64, byte: u8| GuestKind::Write {
        offset: ByteOffset(8 * BLOCK + at),
        payload: vec![byte; 16].into(),
        fua: false,
    };
    requests.push(pair.guest(A, part(0, 3)));
    requests.push(pair.guest(A, part(100, 4)));
    requests.push(pair.read(A, 8));
    requests.push(pair.read(A, 1));
    requests.push(pair.flush(A));
    pair.run();
    pair.cut_link();
    pair.run();
    pair.release_disk(B);
    for request in &requests {
        assert_eq!(pair.answer(*request), None);
    }
    pair.connect();
    for request in &requests {
        assert!(
            matches!(pair.answer(*request), Some(Ok(_))),
            "request {request}: {:?}",
            pair.answer(*request)
        );
    }
    let content = pair.read_back(A, 8);
    assert_eq!((content[0], content[100]), (3, 4), "both parts are there");
    assert_eq!(content[200], 2);
}

#[test]
fn a_step_down_of_a_diskless_primary_leaves_no_lock_behind() {
    // promise 10, past bug: a read that waited for the peer held its lock for ever.
    let mut pair = left();
    pair.hold_disk(B, true);
    pair.read(A, 8);
    pair.write(A, 9, 9);
    pair.run();
    pair.cut_link();
    pair.run();
    pair.input(A, Input::StepDown);
    pair.hold_disk(B, false);
    pair.take_over(B);
    pair.step_down(A);
    pair.admin(A, AdminRequest::Detach);
    pair.replace_disk(A, true);
    pair.attach(A);
    for nr in 0..20 {
        pair.written(B, nr, 5);
    }
    pair.assert_peer_rejoins(B);
}

#[test]
fn a_replaced_disk_under_a_trusted_name_serves_no_diskless_primary() {
    // promise 3: the view names node B, but B's disk is a new one.
    let mut pair = left();
    pair.crash(B);
    pair.replace_disk(B, true);
    pair.restart(B);
    pair.connect();
    let read = pair.read(A, 1);
    pair.run();
    assert_eq!(pair.answer(read), None, "zeroes are not what was written");
}

#[test]
fn a_peer_that_lost_its_cache_serves_no_diskless_primary() {
    // interleavings F12: the guest lives on and believes that its writes are there.
    let mut pair = left();
    pair.written(A, 3, 3);
    pair.lose_power(B);
    pair.restart(B);
    pair.connect();
    let flush = pair.flush(A);
    pair.run();
    assert_eq!(pair.answer(flush), None);
}

#[test]
fn the_only_good_replica_says_so_when_it_fails() {
    // R18: if the view counts on no peer, a failed write is an error, even while a peer is catching up.
    let mut pair = Pair::solo();
    pair.written(A, 1, 1);
    pair.connect();
    pair.hold_disk(A, true);
    let first = pair.write(A, 2, 2);
    let second = pair.write(A, 2, 3);
    pair.run();
    pair.fail_disk(A);
    pair.release_disk(A);
    for request in [first, second] {
        assert!(matches!(pair.answer(request), Some(Err(GuestError::Io(_)))));
    }
    // As with any disk, the next write may succeed, and the replica does not count as failed.
    assert_eq!(pair.snapshot(A).held, None);
    assert!(!pair.nodes[0].marked_failed);
    pair.heal_disk(A);
    pair.written(A, 2, 4);
    pair.assert_peer_rejoins(A);
}

#[test]
fn the_only_good_replica_holds_after_a_failed_flush_until_it_is_attached_again() {
    let mut pair = Pair::solo();
    pair.written(A, 1, 1);
    pair.state(A).disk.fail_next_flush = true;
    let flush = pair.flush(A);
    pair.run();
    assert!(matches!(pair.answer(flush), Some(Err(GuestError::Io(_)))));
    assert_eq!(pair.snapshot(A).held, Some(HeldReason::NoData));
    assert!(!pair.nodes[0].marked_failed);
    pair.detach(A);
    pair.step_down(A);
    pair.attach(A);
    let lost = |event: &Event| matches!(event, Event::Replica(facts) if facts.lost_volatile);
    assert!(pair.saw(A, lost), "the failed flush may have lost writes");
    pair.recover(A);
    pair.written(A, 1, 5);
    assert_eq!(pair.read_back(A, 1)[0], 5);
}

#[test]
fn a_failed_flush_is_answered_only_by_the_peer_after_the_leave() {
    // promise 6 and 5 together.
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 1);
    pair.state(A).disk.fail_next_flush = true;
    let flush = pair.flush(A);
    pair.run();
    assert_eq!(pair.answer(flush), None);
    pair.leave(A);
    pair.run();
    assert_eq!(pair.answer(flush), Some(Ok(GuestReply::Done)));
    assert_eq!(pair.durable(B, 1), block(1));
    assert_eq!(pair.read_back(A, 1), block(1));
}

#[test]
fn a_block_that_cannot_be_read_comes_from_an_equal_peer_only() {
    // interleavings F16.
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 1);
    pair.state(A).disk.bad.insert(1);
    assert_eq!(pair.read_back(A, 1), block(1));
    pair.go_solo(A);
    pair.state(A).disk.bad.clear();
    pair.written(A, 1, 2);
    pair.state(A).disk.bad.insert(1);
    pair.connect();
    let read = pair.read(A, 1);
    pair.run();
    assert_eq!(pair.answer(read), Some(Err(GuestError::Io(DiskError::Io))));
}

#[test]
fn a_disk_replaced_while_old_writes_are_under_way_harms_nobody() {
    // Old writes must not release references in the activity log of the new replica.
    let mut pair = Pair::in_sync();
    pair.hold_inbox(B, true);
    pair.fail_disk(A);
    let write = pair.write(A, 6, 6);
    pair.run();
    pair.leave(A);
    pair.run();
    pair.admin(A, AdminRequest::Detach);
    pair.replace_disk(A, true);
    pair.begin_attach(A);
    pair.release_inbox(B);
    if pair.link.is_none() {
        pair.connect();
    }
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
    assert_eq!(pair.view.unwrap().in_sync, InSync::only(B));
}

#[test]
fn the_only_good_replica_is_not_written_off_by_the_flush_of_its_detach() {
    let mut pair = Pair::solo();
    pair.written(A, 1, 1);
    pair.step_down(A);
    pair.run();
    pair.state(A).disk.fail_next_flush = true;
    pair.detach(A);
    pair.attach(A);
    let lost = |event: &Event| matches!(event, Event::Replica(facts) if facts.lost_volatile && facts.eligible);
    assert!(pair.saw(A, lost), "it may serve, marked lossy");
}

#[test]
fn a_write_that_no_log_lists_waits_for_the_leave() {
    // Simulator, seed 2100002554: the activity log could not be written, the guest's write was still sent to the
    // peer, and both nodes died before anything durable mentioned it.
    let mut pair = Pair::in_sync();
    pair.hold_inbox(B, true);
    pair.state(A).meta_failing = true;
    let cold = pair.write(A, 3000, 0x33);
    pair.run();
    assert_eq!(pair.snapshot(A).disk, DiskState::Failed);
    let sent = |pair: &Pair| {
        let messages = pair.messages_to(B);
        let data = |message: &&Message| matches!(message, Message::Data { .. });
        messages.into_iter().filter(data).count()
    };
    assert_eq!(sent(&pair), 0);
    pair.release_inbox(B);
    pair.leave(A);
    pair.run();
    assert_eq!(pair.answer(cold), Some(Ok(GuestReply::Done)));
    assert_eq!(pair.disk(B, 3000), block(0x33));
}

/// `truncate` on the wrong file. While `status` shows UpToDate for both, operators rely on either node being enough.
#[test]
fn a_device_that_became_shorter_is_no_replica_any_more() {
    let mut pair = Pair::in_sync();
    pair.written(A, 5, 1);
    pair.flushed(A);
    pair.state(A).disk.ends_at = Some(4);
    let read = pair.read(A, 5);
    pair.run();
    assert!(pair.saw(A, |event| *event == Event::DiskFailed(DiskError::Short)));
    pair.leave(A);
    pair.run();
    assert_eq!(pair.snapshot(A).disk, DiskState::Failed);
    assert_eq!(
        pair.answer(read),
        Some(Ok(GuestReply::Data(block(1).into())))
    );
    pair.written(A, 6, 2);
    assert_eq!(pair.read_back(A, 5), block(1));
}

/// Guests only read, so no write reveals the fault. The peer must not be removed in favour of nothing.
#[test]
fn a_device_that_is_gone_is_no_replica_any_more_though_guests_only_read() {
    let mut pair = Pair::in_sync();
    pair.written(A, 5, 1);
    pair.state(A).disk.gone = true;
    let read = pair.read(A, 5);
    pair.run();
    assert_eq!(pair.snapshot(A).disk, DiskState::Failed);
    pair.leave(A);
    pair.run();
    assert_eq!(
        pair.answer(read),
        Some(Ok(GuestReply::Data(block(1).into())))
    );
}

/// Two thin volumes of the same size run full at the same write. This is no double failure, and no data is missing.
#[test]
fn two_disks_that_are_full_serve_again_once_there_is_room() {
    for later in [A, B] {
        let mut pair = Pair::in_sync();
        pair.written(A, 1, 1);
        pair.hold_disk(later, true);
        for node in [A, B] {
            pair.state(node).disk.full = true;
        }
        let write = pair.write(A, 2, 2);
        pair.run();
        pair.release_disk(later);
        assert_eq!(pair.answer(write), None);
        for node in [A, B] {
            assert_eq!(pair.snapshot(node).disk, DiskState::Failed);
            pair.state(node).disk.full = false;
        }
        pair.detach(B);
        pair.attach(B);
        pair.connect();
        pair.leave(A);
        pair.run();
        assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
        assert_eq!(pair.read_back(A, 1), block(1));
    }
}

/// Under protocol B the write was acknowledged when it arrived, so this replica does lack something.
#[test]
fn a_full_disk_that_misses_what_guests_were_told_of_is_written_off() {
    let mut pair = Pair::in_sync_shaped(Shape::under(ReplicationProtocol::B));
    pair.hold_disk(B, true);
    pair.written(A, 2, 2);
    pair.state(B).disk.full = true;
    pair.release_disk(B);
    assert_eq!(pair.snapshot(B).disk, DiskState::Failed);
    assert!(pair.has_recorded_failure(B));
}

/// The view counts on the Secondary alone, and its disk fails to write a block: the guest gets the error, as from
/// any disk.
#[test]
fn a_diskless_primarys_guests_hear_what_the_last_copy_says() {
    let mut pair = left();
    pair.input(B, Input::Learned(Box::new(pair.view.unwrap())));
    pair.state(B).disk.lost.insert(7);
    let (bad, good) = (pair.write(A, 7, 7), pair.write(A, 8, 8));
    pair.run();
    assert_eq!(pair.answer(bad), Some(Err(GuestError::Io(DiskError::Io))));
    assert_eq!(pair.answer(good), Some(Ok(GuestReply::Done)));
    pair.flushed(A);
    assert_eq!(pair.durable(B, 8), block(8));
    pair.state(B).disk.lost.clear();
    pair.written(A, 7, 9);
    assert_eq!(pair.read_back(A, 7), block(9));
    assert!(!pair.nodes[1].marked_failed && !pair.has_recorded_failure(B));
    assert!(pair.facts(B).unwrap().eligible);
}

/// The Leave was decided, and B, which now has the last copy, has not heard of it.
#[test]
fn a_last_copy_that_does_not_know_it_is_one_is_not_written_off_by_a_refused_write() {
    for anew in [false, true] {
        let mut pair = left();
        if anew {
            pair.connect();
        }
        pair.state(B).disk.lost.insert(7);
        let bad = pair.write(A, 7, 7);
        pair.run();
        assert_eq!(pair.answer(bad), Some(Err(GuestError::Io(DiskError::Io))));
        assert_ne!(pair.snapshot(B).disk, DiskState::Failed, "anew: {anew}");
        pair.written(A, 8, 8);
    }
}

/// A flush failed on the last copy, and what it lost is lost in any case. If the replica counted as failed, it
/// could never serve again.
#[test]
fn the_last_copy_of_a_diskless_primary_is_not_written_off_by_a_failed_flush() {
    for told in [true, false] {
        let mut pair = left();
        let view = pair.view.unwrap();
        if told {
            pair.input(B, Input::Learned(Box::new(view)));
        }
        pair.state(B).disk.fail_next_flush = true;
        let flush = pair.flush(A);
        pair.run();
        assert_eq!(pair.answer(flush), None);
        assert_eq!(pair.snapshot(B).disk, DiskState::Failed);
        // The Leave may have been decided just before.
        pair.input(B, Input::Learned(Box::new(view)));
        pair.detach(B);
        assert!(!pair.nodes[1].marked_failed, "told: {told}");
        pair.attach(B);
        let facts = pair.facts(B).unwrap();
        assert!(facts.eligible && facts.lost_volatile, "told: {told}");
    }
}

/// B was left out, is equal again, and has recorded the Add, but no view says so yet.
fn about_to_be_added() -> Pair {
    let mut pair = Pair::in_sync();
    pair.remove_peer(A);
    pair.connect();
    let view = pair.view.unwrap().number.next();
    pair.begin_add(A, view);
    pair.run();
    assert!(pair.saw(A, |event| matches!(event, Event::AddPrepared { .. })));
    pair
}

/// The same, and then B misses a write and comes back while the voters decide.
fn back_while_being_added() -> (Pair, u64) {
    let mut pair = about_to_be_added();
    pair.hold_inbox(B, true);
    let write = pair.write(A, 3, 3);
    pair.run();
    pair.crash(B);
    pair.hold_inbox(B, false);
    pair.restart(B);
    pair.connect();
    (pair, write)
}

#[test]
fn a_peer_that_may_have_been_added_is_not_made_half_a_copy() {
    // Simulator seeds 41765534209 and 20000000081632: a new session made the peer a resync target just as the view
    // named it. Then A's disk failed, and neither replica could be promoted.
    let (mut pair, write) = back_while_being_added();
    assert!(pair.facts(B).unwrap().eligible);
    assert_eq!(pair.answer(write), None);
    let late = pair.commit(A, |view| view.in_sync = InSync::BOTH);
    pair.input(A, Input::Committed(Box::new(late)));
    while pair.step_any(|_| 0) {
        assert!(pair.facts(B).unwrap().eligible);
    }
    // It need not leave the view and be added once more.
    assert!(!pair.saw(A, |event| *event == Event::PeerUnprepared));
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
    pair.assert_replicas_equal();
}

#[test]
fn a_peer_that_was_not_added_after_all_is_resynced_in_the_session_that_waited() {
    let (mut pair, write) = back_while_being_added();
    pair.input(A, Input::ProposalAborted);
    pair.run();
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
    pair.add_peer(A);
    pair.assert_replicas_equal();
}

#[test]
fn a_peer_that_was_added_late_serves_for_a_disk_that_fails_just_then() {
    let (mut pair, write) = back_while_being_added();
    let late = pair.commit(A, |view| view.in_sync = InSync::BOTH);
    pair.state(A).meta_failing = true;
    pair.input(A, Input::Committed(Box::new(late)));
    pair.run();
    assert!(pair.facts(A).is_none(), "it could not record the view");
    pair.connect();
    pair.leave(A);
    pair.run();
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
    assert_eq!(pair.read_back(A, 3), block(3));
}

#[test]
fn no_leave_hands_over_to_a_peer_that_says_that_it_is_not_whole() {
    let mut pair = Pair::in_sync();
    pair.fail_disk(B);
    pair.fail_disk(A);
    let write = pair.write(A, 6, 6);
    pair.run();
    pair.heal_disk(B);
    // As after a truncation.
    pair.state(B).marked_failed = true;
    pair.crash(B);
    pair.restart(B);
    pair.connect();
    assert!(pair.saw(A, |event| *event == Event::PeerUnprepared));
    // Once the view names A alone, only A's replica counts, as soon as its disk works again.
    pair.remove_peer(A);
    pair.run();
    assert!(!pair.saw(A, |event| matches!(event, Event::LeavePrepared { .. })));
    assert_ne!(pair.answer(write), Some(Ok(GuestReply::Done)));
}

#[test]
fn a_peer_cannot_prepare_a_leave_that_was_not_asked_of_it() {
    let mut pair = Pair::in_sync();
    let view = pair.view.unwrap().number.next();
    pair.inject(A, Message::LeaveReady { view });
    pair.run();
    assert!(!pair.saw(A, |event| matches!(event, Event::LeavePrepared { .. })));
    pair.written(A, 1, 1);
}

#[test]
fn no_leave_hands_over_to_a_peer_that_was_added_without_its_record() {
    let mut pair = Pair::in_sync();
    pair.remove_peer(A);
    pair.connect();
    let unprepared = pair.commit(A, |view| view.in_sync = InSync::BOTH);
    pair.input(A, Input::Committed(Box::new(unprepared)));
    assert!(pair.saw(A, |event| *event == Event::PeerUnprepared));
    pair.fail_disk(A);
    let write = pair.write(A, 6, 6);
    pair.run();
    assert!(!pair.saw(A, |event| matches!(event, Event::LeavePrepared { .. })));
    assert_eq!(pair.answer(write), None);
}
