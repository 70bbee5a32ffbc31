//! A Primary gets a new disk while it serves from its peer's (`resync/primary_target.rs`).

use super::handshake::Rule;
use super::pair::Shape;
use super::*;
use crate::types::{DataGeneration, InSync, ReplicaId};

/// A's disk failed and left the view, and another one is in its place. B has what guests wrote.
pub(super) fn replaced() -> Pair {
    let mut pair = Pair::in_sync();
    for nr in 0..6 {
        pair.written(A, nr * 700, 1);
    }
    pair.fail_disk(A);
    pair.write(A, 6, 6);
    pair.run();
    pair.leave(A);
    let view = pair.view.unwrap();
    pair.input(B, Input::Learned(Box::new(view)));
    pair.run();
    pair.admin(A, AdminRequest::Detach);
    pair.replace_disk(A, true);
    pair.state(A).events.clear();
    pair
}

/// What the controller and the dialling daemon do while A's replica returns.
pub(super) fn attend(pair: &mut Pair) {
    if pair.link.is_none() {
        pair.start_link();
    }
    let view = pair.view.unwrap();
    let next = view.number.next();
    let prepared =
        |event: &Event| matches!(event, Event::AddPrepared { view, .. } if *view == next);
    if view.in_sync == InSync::BOTH {
        return;
    }
    if pair.saw(A, prepared) {
        let committed = pair.commit(A, |view| view.in_sync = InSync::BOTH);
        pair.input(A, Input::Committed(Box::new(committed)));
        pair.input(B, Input::Learned(Box::new(*committed.view())));
    } else if pair.saw(A, |event| *event == Event::ResyncDone) {
        pair.begin_add(A, next);
    }
}

/// Goes on until A's replica counts again, and the peer mirrors it.
pub(super) fn get_back(pair: &mut Pair) {
    for _ in 0..20 {
        pair.run();
        attend(pair);
    }
    pair.run();
    assert_eq!(pair.view.unwrap().in_sync, InSync::BOTH);
    assert_eq!(pair.snapshot(A).disk, DiskState::UpToDate);
    assert_eq!(pair.snapshot(A).rule, Some(Rule::BothInSync));
    pair.assert_replicas_equal();
    pair.assert_dirty_superset();
}

#[test]
fn a_new_disk_gets_everything_while_guests_go_on() {
    let mut pair = replaced();
    pair.begin_attach(A);
    let mut writes = Vec::new();
    for nr in 0..200 {
        pair.step(3);
        attend(&mut pair);
        writes.push(pair.write(A, nr * 19 % 4096, 7));
        assert_eq!(pair.snapshot(A).role, Role::Primary);
    }
    get_back(&mut pair);
    for write in writes {
        assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
    }
    // From now on this disk is enough.
    pair.go_solo(A);
    assert_eq!(pair.read_back(A, 19), block(7));
    assert_eq!(pair.read_back(A, 6), block(6));
}

/// Story: the disk of a Primary reports more and more bad sectors, and is replaced before it dies.
#[test]
fn a_disk_that_works_is_replaced_like_one_that_failed() {
    let mut pair = Pair::in_sync();
    pair.written(A, 5, 5);
    let write = pair.write(A, 6, 6);
    pair.admin(A, AdminRequest::Leave);
    pair.run();
    assert_eq!(pair.answer(write), None, "the view still counts on it");
    pair.leave(A);
    let view = pair.view.unwrap();
    pair.input(B, Input::Learned(Box::new(view)));
    pair.run();
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
    pair.admin(A, AdminRequest::Detach);
    pair.replace_disk(A, true);
    pair.state(A).events.clear();
    assert_eq!(pair.read_back(A, 5), block(5));
    pair.begin_attach(A);
    get_back(&mut pair);
}

#[test]
fn a_disk_that_works_is_not_given_up_while_the_peer_cannot_serve() {
    let mut pair = Pair::in_sync();
    pair.disconnect();
    pair.admin(A, AdminRequest::Leave);
    assert_eq!(pair.snapshot(A).disk, DiskState::UpToDate);
    pair.remove_peer(A);
    pair.admin(A, AdminRequest::Leave);
    assert_eq!(pair.snapshot(A).disk, DiskState::UpToDate);
    pair.written(A, 6, 6);
}

/// Story: the connection broke in the moment in which an operator took a disk that worked from a Primary. The peer had
/// to serve without acknowledged writes that this disk had.
#[test]
fn a_disk_that_works_is_not_given_up_while_only_it_has_what_guests_were_told() {
    for breaks in [true, false] {
        let mut pair = Pair::in_sync_shaped(Shape::under(ReplicationProtocol::A));
        pair.hold_inbox(B, true);
        pair.written(A, 7, 7);
        pair.admin(A, AdminRequest::Leave);
        let write = pair.write(A, 8, 8);
        pair.run();
        assert_eq!(pair.answer(write), None, "or the peer would never have all");
        assert_eq!(pair.snapshot(A).disk, DiskState::UpToDate);
        if breaks {
            pair.cut_link();
        }
        pair.hold_inbox(B, false);
        if breaks {
            pair.connect();
        }
        pair.run();
        let is_left = pair.saw(A, |event| matches!(event, Event::LeavePrepared { .. }));
        assert_eq!(is_left, !breaks);
        assert!(!pair.saw(A, |event| *event == Event::PeerLostWrites));
    }
}

/// Story: with `flush-sync = false` a disk that worked was taken from a Primary. The peer's became the only copy with
/// flushed writes still in its cache, and lost them in a power cut.
#[test]
fn a_disk_that_works_is_not_given_up_before_the_peer_has_flushed_what_guests_flushed() {
    for story in ["idle", "an older round runs", "the setting is taken back"] {
        let mut pair = Pair::in_sync_shaped(Shape::under(ReplicationProtocol::A));
        let terms = |flush_sync| {
            AdminRequest::AheadTerms(crate::types::AheadTerms {
                flush_sync,
                ..Default::default()
            })
        };
        pair.written(A, 6, 6);
        if story == "an older round runs" {
            pair.hold_disk(A, true);
            pair.flush(A);
            pair.run();
        }
        pair.admin(A, terms(false));
        let write = pair.write(A, 7, 7);
        pair.run();
        if story == "an older round runs" {
            // The write overtakes the flush of that round.
            pair.end_disk_op(A, 1);
            pair.run();
        }
        assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)), "{story}");
        let flush = pair.flush(A);
        pair.run();
        if story == "the setting is taken back" {
            pair.admin(A, terms(true));
        }
        if story != "an older round runs" {
            assert_eq!(pair.answer(flush), Some(Ok(GuestReply::Done)));
        }
        assert_eq!(pair.durable(B, 7), block(0), "{story}");
        pair.admin(A, AdminRequest::Leave);
        pair.hold_disk(A, false);
        for _ in 0..200 {
            let is_given_up = pair.snapshot(A).disk != DiskState::UpToDate;
            assert!(!is_given_up || pair.durable(B, 7) == block(7), "{story}");
            pair.step(1);
        }
        assert!(pair.saw(A, |event| matches!(event, Event::LeavePrepared { .. })));
    }
}

/// The disk that is taken away is often one that is about to fail.
#[test]
fn a_disk_that_is_given_up_need_not_end_its_own_flush() {
    let mut pair = Pair::in_sync_shaped(Shape::under(ReplicationProtocol::A));
    pair.written(A, 6, 6);
    pair.hold_disk(A, true);
    pair.admin(A, AdminRequest::Leave);
    pair.run();
    assert_eq!(pair.durable(B, 6), block(6));
    assert_ne!(pair.snapshot(A).disk, DiskState::UpToDate);
}

#[test]
fn no_earlier_handshake_is_named_as_the_reason_for_the_copy() {
    let mut pair = replaced();
    assert!(pair.snapshot(A).rule.is_some());
    pair.attach(A);
    let resync = pair.snapshot(A).resync.unwrap();
    assert_eq!((resync.full, resync.rule), (true, None));
}

#[test]
fn the_view_names_the_new_replica_and_not_the_peers() {
    let mut pair = replaced();
    pair.attach(A);
    pair.connect();
    pair.run();
    attend(&mut pair);
    pair.run();
    let replica = ReplicaId(900);
    assert!(pair.saw(
        A,
        |event| matches!(event, Event::AddPrepared { replica: it, .. } if *it == replica)
    ));
}

#[test]
fn requests_wait_until_it_is_decided_whether_the_new_disk_counts() {
    // Otherwise the view could name a replica that lacks an answered write.
    let mut pair = replaced();
    pair.attach(A);
    pair.connect();
    attend(&mut pair);
    pair.run();
    let write = pair.write(A, 3, 3);
    pair.run();
    assert_eq!(pair.answer(write), None);
    pair.input(A, Input::ProposalAborted);
    pair.run();
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
    pair.state(A)
        .events
        .retain(|event| !matches!(event, Event::AddPrepared { .. }));
    get_back(&mut pair);
}

/// Story: B is slow to record the Add, which is given up and begun anew. B's answer to the first attempt comes while A
/// has yet to record the second: after a crash A would not know that its replica counts.
#[test]
fn a_late_answer_of_the_peer_does_not_stand_for_this_replicas_own_record() {
    let mut pair = replaced();
    pair.attach(A);
    pair.connect();
    let view = pair.view.unwrap().number.next();
    let is_prepared = |event: &Event| matches!(event, Event::AddPrepared { .. });
    pair.state(B).meta_held = true;
    pair.begin_add(A, view);
    pair.run();
    pair.input(A, Input::ProposalAborted);
    pair.run();
    // The flush of the second attempt takes until A's metadata hang.
    pair.hold_disk(A, true);
    pair.begin_add(A, view);
    pair.run();
    pair.state(A).meta_held = true;
    pair.release_disk(A);
    pair.state(B).meta_held = false;
    pair.run();
    assert!(!pair.saw(A, is_prepared));
    pair.state(A).meta_held = false;
    pair.run();
    assert!(pair.saw(A, is_prepared));
    let recorded = pair.recovered(A).superblock.current().in_sync_from;
    assert_eq!(recorded, Some(view));
}

#[test]
fn requests_of_before_the_add_only_delay_it() {
    // A busy guest always has some under way, and its disk would never count again.
    let mut pair = replaced();
    pair.attach(A);
    pair.connect();
    pair.hold_disk(B, true);
    // The second one waits for the first, so that the first flush round does not cover it.
    let writes = [pair.write(A, 3, 3), pair.write(A, 3, 4)];
    attend(&mut pair);
    pair.run();
    pair.release_disk(B);
    for write in writes {
        assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
    }
    assert!(!pair.saw(A, |event| matches!(event, Event::AddAborted { .. })));
    get_back(&mut pair);
    assert_eq!(pair.durable(A, 3), block(4));
}

/// Whatever a crash interrupts, the peer has every answered write, and the new disk is taken for no more than it is.
#[test]
fn a_primary_may_die_at_any_moment_while_it_gets_a_new_disk() {
    for steps in (0..460).step_by(3) {
        let mut pair = replaced();
        pair.begin_attach(A);
        let mut answered = Vec::new();
        for nr in 0..steps {
            pair.step(1);
            attend(&mut pair);
            if nr % 20 == 0 {
                answered.push((nr, pair.write(A, nr, 9)));
            }
        }
        answered.retain(|(_, write)| pair.answer(*write).is_some());
        pair.crash(A);
        pair.run();
        pair.restart(A);
        pair.take_over(B);
        for (nr, _) in answered {
            assert_eq!(pair.read_back(B, nr), block(9), "after {steps} steps");
        }
        pair.state(B).events.clear();
        pair.assert_peer_rejoins(B);
    }
}

/// Whenever it happens, what is copied afterwards comes from the peer, which alone was whole.
#[test]
fn both_hosts_may_lose_power_while_a_primary_gets_a_new_disk() {
    for steps in (0..460).step_by(23) {
        let mut pair = replaced();
        pair.flushed(A);
        pair.begin_attach(A);
        for _ in 0..steps {
            pair.step(1);
            attend(&mut pair);
        }
        for node in [A, B] {
            pair.lose_power(node);
        }
        for node in [A, B] {
            pair.restart(node);
            pair.state(node).events.clear();
        }
        pair.take_over(B);
        pair.assert_peer_rejoins(B);
        assert_eq!(pair.disk(B, 6), block(6), "after {steps} steps");
        assert_eq!(pair.disk(B, 700), block(1), "after {steps} steps");
    }
}

/// Story: while everything is copied to A's new disk, A and the arbitrator die, and B is promoted by force.
#[test]
fn half_a_copy_is_no_history_of_its_own() {
    let mut pair = replaced();
    pair.attach(A);
    pair.start_link();
    pair.step(60);
    assert!(!pair.saw(A, |event| *event == Event::ResyncDone));
    pair.crash(A);
    pair.run();
    let forced = pair.commit(B, |view| {
        view.primary = B;
        view.in_sync = InSync::only(B);
        view.data_generation = DataGeneration(78);
        view.forced = true;
    });
    pair.activate(B, forced);
    pair.restart(A);
    pair.connect();
    assert_eq!(pair.snapshot(B).rule, Some(Rule::NoLineage));
    pair.add_peer(B);
    pair.assert_replicas_equal();
}

#[test]
fn the_peer_may_be_away_for_a_moment_while_it_is_copied_from() {
    for steps in [5, 30, 60, 120] {
        let mut pair = replaced();
        pair.attach(A);
        pair.start_link();
        pair.step(steps);
        let write = pair.write(A, 40, 4);
        pair.step(2);
        pair.crash(B);
        pair.run();
        pair.restart(B);
        get_back(&mut pair);
        assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
        assert_eq!(pair.disk(A, 40), block(4));
    }
}

/// Story: the new disk hangs as it is attached, and then the link breaks for a moment.
#[test]
fn a_disk_that_hangs_while_it_is_attached_keeps_no_guest_from_the_peer() {
    for is_loaded in [false, true] {
        let mut pair = replaced();
        pair.begin_attach(A);
        let attached = |event: &Event| matches!(event, Event::Attached(Ok(_)));
        for _ in 0..300 {
            if is_loaded && !pair.saw(A, attached) {
                pair.step(1);
            }
        }
        assert_eq!(pair.saw(A, attached), is_loaded);
        pair.state(A).meta_held = true;
        pair.connect();
        assert_eq!(pair.read_back(A, 6), block(6));
        pair.written(A, 7, 7);
        pair.state(A).meta_held = false;
        get_back(&mut pair);
    }
}

#[test]
fn a_bad_sector_of_the_peer_is_named_and_copied_once_a_guest_has_written_it() {
    let mut pair = replaced();
    pair.state(B).disk.bad.insert(9);
    pair.attach(A);
    pair.connect();
    pair.live(Duration::from_secs(3));
    let resync = pair.snapshot(A).resync.unwrap();
    assert_eq!(resync.unreadable, Some(crate::types::BlockIndex(9)));
    assert_eq!(pair.snapshot(A).out_of_sync_blocks, 1);
    pair.written(A, 9, 9);
    pair.live(Duration::from_secs(3));
    get_back(&mut pair);
}

#[test]
fn the_copying_regains_its_speed_after_a_passing_fault_of_the_peer() {
    let mut pair = replaced();
    pair.state(B).disk.bad.extend(0..4096);
    pair.attach(A);
    pair.connect();
    assert_eq!(pair.snapshot(A).out_of_sync_blocks, 4096);
    pair.state(B).disk.bad = [2000].into();
    let reads = pair.state(B).disk.reads;
    pair.live(Duration::from_secs(3));
    assert_eq!(pair.snapshot(A).out_of_sync_blocks, 1, "only the bad one");
    let reads = pair.state(B).disk.reads - reads;
    assert!(reads < 1000, "{reads} reads");
    pair.written(A, 2000, 9);
    pair.live(Duration::from_secs(3));
    get_back(&mut pair);
}

/// Story: a sector of the peer's disk is so bad that the disk tries for half a minute to read it.
#[test]
fn a_slow_sector_of_the_peer_costs_no_session() {
    let mut pair = replaced();
    // Earlier writes are durable, so that nothing else is owed.
    pair.live(Duration::from_secs(3));
    pair.attach(A);
    pair.state(B).disk.held_below = 1;
    pair.connect();
    pair.state(A).events.clear();
    pair.live(Duration::from_secs(30));
    assert!(!pair.saw(A, |event| *event == Event::Disconnected));
    assert!(!pair.saw(A, |event| *event == Event::ResyncDone));
    pair.state(B).disk.held_below = 0;
    get_back(&mut pair);
}

#[test]
fn a_second_failure_of_the_new_disk_costs_guests_nothing() {
    let mut pair = replaced();
    pair.attach(A);
    pair.start_link();
    pair.step(60);
    pair.fail_disk(A);
    let write = pair.write(A, 40, 4);
    for _ in 0..3 {
        pair.run();
        attend(&mut pair);
    }
    pair.run();
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
    assert_eq!(pair.snapshot(A).disk, DiskState::Failed);
    assert_eq!(pair.read_back(A, 40), block(4));
    // The third one holds.
    pair.admin(A, AdminRequest::Detach);
    pair.replace_disk(A, false);
    pair.state(A).events.clear();
    pair.begin_attach(A);
    get_back(&mut pair);
}

/// Story: the new disk refuses one write and hangs in another one.
#[test]
fn a_new_disk_that_fails_and_hangs_keeps_no_guest_from_the_peer() {
    let mut pair = replaced();
    pair.attach(A);
    pair.state(A).disk.held_below = 1;
    pair.state(A).disk.lost.insert(700);
    pair.connect();
    assert_eq!(pair.snapshot(A).disk, DiskState::Failed);
    pair.connect();
    assert_eq!(pair.read_back(A, 6), block(6));
    pair.written(A, 7, 7);
}

#[test]
fn a_new_disk_that_fails_as_it_is_added_leaves_again() {
    // The voters decide that it counts although it has just failed. No guest is answered in between, and no other
    // disk is taken for it.
    let mut pair = replaced();
    pair.attach(A);
    pair.connect();
    attend(&mut pair);
    pair.run();
    let write = pair.write(A, 3, 3);
    // The Add is prepared once more in a new session, and its record fails.
    pair.connect();
    pair.state(A).meta_failing = true;
    let view = pair.view.unwrap().number.next();
    pair.begin_add(A, view);
    pair.run();
    assert_eq!(pair.snapshot(A).disk, DiskState::Failed);
    pair.state(A).meta_failing = false;
    pair.admin(A, AdminRequest::Detach);
    pair.begin_attach(A);
    pair.run();
    let refused = Event::Attached(Err(AttachError::Serving));
    assert!(pair.saw(A, |event| *event == refused));
    attend(&mut pair);
    pair.run();
    assert_eq!(pair.view.unwrap().in_sync, InSync::BOTH);
    // The new view has ended the session, as it does when the disk is whole.
    attend(&mut pair);
    pair.run();
    assert_eq!(pair.answer(write), None);
    let wanted = pair.view.unwrap().number.next();
    assert!(pair.saw(A, |event| *event == Event::LeavePrepared { view: wanted }));
    pair.leave(A);
    pair.run();
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
}

#[test]
fn what_only_the_new_disk_has_taken_is_copied_over() {
    // The only good disk refuses a write, and its guest gets the error.
    let mut pair = replaced();
    pair.attach(A);
    pair.connect();
    pair.fail_disk(B);
    let write = pair.write(A, 9, 9);
    pair.run();
    assert!(matches!(pair.answer(write), Some(Err(_))));
    assert_eq!(pair.disk(A, 9), block(9), "it was taken here");
    pair.heal_disk(B);
    pair.live(Duration::from_secs(3));
    get_back(&mut pair);
}

#[test]
fn a_disk_with_a_history_of_its_own_is_not_copied_over() {
    let mut pair = replaced();
    let mut other = super::pair::new_superblock(A, 900, &pair.shape);
    other.state = crate::meta::ReplicaState::Outdated;
    other.data_generation = Some(DataGeneration(5));
    pair.state(A).meta = super::pair::area_of(&other);
    pair.begin_attach(A);
    pair.run();
    let refused = Event::Attached(Err(AttachError::Serving));
    assert!(pair.saw(A, |event| *event == refused));
    assert_eq!(pair.read_back(A, 6), block(6));
}
