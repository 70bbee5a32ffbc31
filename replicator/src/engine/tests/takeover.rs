//! Role changes: draining, late disk operations, step-down, refusal by a seal.

use super::*;
use crate::types::{ConnectionState, InSync, Role};

#[test]
fn a_takeover_waits_for_every_disk_operation_of_the_old_session() {
    // interleavings F1: a write of the dead Primary is still under way on the peer's disk when the peer takes over.
    let mut pair = Pair::in_sync();
    pair.hold_disk(B, true);
    pair.write(A, 5, 0x11);
    pair.run();
    pair.crash(A);
    let seal = pair.view.unwrap().number;
    pair.input(B, Input::Drain { seal });
    pair.run();
    assert!(!pair.saw(B, |event| matches!(event, Event::Drained { .. })));
    pair.release_disk(B);
    assert!(pair.saw(B, |event| *event == Event::Drained { seal, ok: true }));
    pair.take_over(B);
    pair.written(B, 5, 0x22);
    assert_eq!(pair.disk(B, 5), block(0x22));
    assert!(pair.disk_ops(B).is_empty());
}

#[test]
fn a_takeover_drops_what_waited_behind_another_write() {
    // interleavings F1, promise 1: a write that waits for a lock is not acknowledged, and never begins.
    let mut pair = Pair::in_sync();
    pair.hold_disk(B, true);
    pair.write(A, 5, 0x11);
    pair.step(50);
    // The second write of the block is at the peer too, as a broken Primary might send it.
    let range =
        crate::types::BlockRange::new(crate::types::BlockIndex(5), crate::types::BlockCount(1));
    pair.inject(
        B,
        crate::protocol::Message::Data {
            write: crate::protocol::WriteId(77),
            range,
            kind: crate::protocol::DataKind::Write(block(0x99).into()),
            terms: crate::protocol::WriteTerms::default(),
        },
    );
    assert_eq!(pair.disk_ops(B).len(), 1);
    pair.crash(A);
    pair.hold_disk(B, false);
    pair.take_over(B);
    assert_eq!(pair.disk(B, 5), block(0x11));
}

#[test]
fn a_write_that_failed_while_draining_vetoes_the_takeover() {
    // interleavings F1, last variant.
    let mut pair = Pair::in_sync();
    pair.hold_disk(B, true);
    pair.write(A, 5, 0x11);
    pair.run();
    pair.crash(A);
    let seal = pair.view.unwrap().number;
    pair.input(B, Input::Drain { seal });
    pair.fail_disk(B);
    pair.release_disk(B);
    assert!(pair.saw(B, |event| *event == Event::Drained { seal, ok: false }));
}

#[test]
fn a_flush_that_failed_after_its_session_ended_takes_the_replica_out() {
    // promise 6: the acknowledged write was lost with B's cache, and the next flush would succeed.
    let mut pair = Pair::in_sync();
    pair.written(A, 5, 0x11);
    pair.hold_disk(B, true);
    pair.flush(A);
    pair.run();
    pair.crash(A);
    pair.state(B).disk.fail_next_flush = true;
    pair.release_disk(B);
    let seal = pair.view.unwrap().number;
    pair.input(B, Input::Drain { seal });
    pair.run();
    assert!(pair.saw(B, |event| *event == Event::Drained { seal, ok: false }));
    assert!(pair.has_recorded_failure(B), "in a second place too (R23)");
}

#[test]
fn a_flush_that_fails_while_detaching_is_not_forgotten_by_the_next() {
    // promise 6: the closing flush succeeds, and says nothing about the one that failed.
    let mut pair = Pair::in_sync();
    pair.written(A, 5, 0x11);
    pair.hold_disk(B, true);
    pair.flush(A);
    pair.run();
    pair.state(B).disk.fail_next_flush = true;
    pair.admin(B, AdminRequest::Detach);
    pair.release_disk(B);
    assert!(pair.saw(B, |event| *event == Event::Detached));
    let superblock = pair.recovered(B).superblock.current().clone();
    assert_eq!(superblock.state, crate::meta::ReplicaState::Failed);
}

/// promise 6: the closing flush succeeds, but guests have to hear that flushed writes may be missing (R17).
#[test]
fn the_only_copy_tells_of_a_flush_that_failed_while_detaching() {
    let mut pair = Pair::in_sync();
    pair.crash(B);
    pair.remove_peer(A);
    pair.written(A, 5, 0x11);
    pair.hold_disk(A, true);
    pair.flush(A);
    pair.run();
    pair.state(A).disk.fail_next_flush = true;
    pair.input(A, Input::StepDown);
    pair.admin(A, AdminRequest::Detach);
    pair.release_disk(A);
    assert!(pair.saw(A, |event| *event == Event::Detached));
    pair.attach(A);
    let facts = pair.facts(A).unwrap();
    assert!(facts.eligible && facts.lost_volatile, "{facts:?}");
}

/// The metadata are on the device that fails, so only the voter store records it (R23).
#[test]
fn a_flush_that_fails_while_detaching_is_known_though_no_metadata_can_be_written() {
    let mut pair = Pair::in_sync();
    pair.written(A, 5, 0x11);
    pair.state(B).disk.fail_next_flush = true;
    pair.state(B).meta_failing = true;
    pair.detach(B);
    assert!(pair.saw(B, |event| *event == Event::Detached));
    assert!(pair.nodes[1].marked_failed);
    pair.state(B).meta_failing = false;
    pair.attach(B);
    assert!(!pair.facts(B).unwrap().eligible);
}

#[test]
fn a_late_write_of_an_earlier_activation_keeps_sessions_away() {
    // interleavings F2: a write is under way on A's disk when A steps down; no session may begin before it ends.
    let mut pair = Pair::in_sync();
    pair.hold_disk(A, true);
    pair.write(A, 5, 0x11);
    pair.run();
    pair.cut_link();
    pair.take_over(B);
    pair.step_down(A);
    pair.written(B, 5, 0x22);
    pair.connect();
    assert_eq!(pair.snapshot(A).replication, ReplicationState::Off);
    pair.release_disk(A);
    pair.add_peer(B);
    pair.assert_replicas_equal();
    assert_eq!(pair.disk(A, 5), block(0x22));
}

#[test]
fn the_end_of_a_session_is_known_until_the_next_is_up() {
    let mut pair = Pair::in_sync();
    assert_eq!(pair.snapshot(A).disconnected_at, None);
    pair.input(A, Input::StepDown);
    let snapshot = pair.snapshot(A);
    assert_eq!(snapshot.connection, ConnectionState::Connecting);
    assert!(snapshot.disconnected_at.is_some());
    pair.run();
    pair.connect();
    assert_eq!(pair.snapshot(A).disconnected_at, None);
}

#[test]
fn a_step_down_leaves_the_log_until_its_marks_are_durable() {
    // interleavings F3: the activity log is emptied only behind durable marks.
    let mut pair = Pair::in_sync();
    pair.write_here_only(A, 4, 0x44);
    pair.take_over(B);
    pair.state(A).meta_held = true;
    pair.step_down(A);
    pair.run();
    // Checked after each metadata request: at any moment, a crash leaves the block marked or listed.
    pair.assert_dirty_superset();
    pair.state(A).meta_held = false;
    while pair.step_any(|_| 0) {
        pair.assert_dirty_superset();
    }
    pair.crash(A);
    pair.restart(A);
    assert!(pair.snapshot(A).out_of_sync_blocks > 0);
}

#[test]
fn writes_under_way_at_a_step_down_are_never_answered_and_never_forgotten() {
    // R9, promise 1: this covers writes that only this disk has, and writes that wait for a lock or the activity log.
    let mut pair = Pair::in_sync();
    pair.hold_disk(A, true);
    let mut requests = Vec::new();
    for byte in 1..5 {
        requests.push(pair.write(A, 4, byte));
    }
    requests.push(pair.read(A, 4));
    requests.push(pair.flush(A));
    let partial = GuestKind::Write {
        offset: ByteOffset(9 * BLOCK + 10),
        payload: vec![9; 100].into(),
        fua: false,
    };
    requests.push(pair.guest(A, partial));
    pair.run();
    pair.cut_link();
    pair.take_over(B);
    pair.step_down(A);
    pair.release_disk(A);
    for request in requests {
        assert_eq!(pair.answer(request), None);
    }
    pair.assert_dirty_superset();
    pair.assert_peer_rejoins(B);
}

#[test]
fn a_sealed_view_gets_no_session_and_the_primary_hears_of_it() {
    // interleavings F18: the takeover was never committed, so the Primary needs a new view.
    let mut pair = Pair::in_sync();
    let seal = pair.view.unwrap().number;
    pair.input(B, Input::Drain { seal });
    pair.run();
    pair.input(B, Input::ProposalAborted);
    pair.connect();
    let refused = Event::Refused(SessionRefusal::Sealed);
    assert!(pair.saw(A, |event| *event == refused));
    pair.input(A, Input::StepDown);
    pair.run();
    pair.recover(A);
    pair.connect();
    pair.written(A, 1, 1);
    pair.assert_replicas_equal();
}

#[test]
fn a_restarted_successor_takes_nothing_from_the_primary_it_replaced() {
    // A is cut off and still believes that it serves. B took over, its guests wrote, and its process was killed.
    // When the link returns, the new process has not heard which view counts.
    let mut pair = Pair::in_sync();
    pair.written(A, 3, 1);
    pair.cut_link();
    pair.take_over(B);
    pair.written(B, 3, 2);
    pair.crash(B);
    pair.attach(B);
    pair.connect();
    let refused = Event::Refused(SessionRefusal::Sealed);
    assert!(pair.saw(A, |event| *event == refused));
    pair.recover(B);
    assert_eq!(pair.read_back(B, 3)[0], 2);
}

#[test]
fn a_session_ends_when_its_secondary_hears_of_a_newer_primary() {
    let mut pair = Pair::in_sync();
    let committed = pair.commit(B, |view| {
        view.primary = B;
        view.in_sync = InSync::only(B);
    });
    pair.input(B, Input::Learned(Box::new(*committed.view())));
    assert!(pair.saw(B, |event| *event == Event::Disconnected));
}

#[test]
fn a_node_that_is_not_primary_answers_nobody() {
    // promise 3; a guest that comes before anything is known is disconnected, and gets no error.
    let mut pair = Pair::in_sync();
    let at_secondary = pair.read(B, 0);
    pair.run();
    assert_eq!(pair.answer(at_secondary), None);
    let mut engine = Engine::new(EngineConfig {
        node: A,
        resource: ResourceId(1),
        volume: VolumeId(0),
        row: crate::types::VolumeRow::only(VolumeId(0)),
        timeout: Duration::from_secs(3),
        disk_timeout: Some(super::pair::DISK_TIMEOUT),
        protocol: crate::types::ReplicationProtocol::C,
        ahead: crate::types::AheadTerms::default(),
        checksum_first: false,
        resync_rate: ResyncRate::Unlimited,
        guest_latency_target: Duration::from_millis(10),
        error_without_quorum: false,
        map_pages_max: Engine::MAP_PAGES_MAX,
        boot_id: 1,
        incarnation: 1,
    });
    let mut out = Outbox::new();
    let request = crate::types::RequestId(1);
    let kind = GuestKind::Read {
        offset: ByteOffset(0),
        len: ByteLen(512),
    };
    engine.handle(
        Instant(1),
        Input::Guest(GuestRequest { request, kind }),
        &mut out,
    );
    assert!(matches!(out[..], [Action::DropClients]), "{out:?}");
}

#[test]
fn what_an_edge_read_says_passes_the_gate_too() {
    // promise 3: an error is an answer.
    let mut pair = Pair::solo();
    pair.connect();
    pair.add_peer(A);
    pair.state(A).disk.bad.insert(9);
    pair.state(B).disk.bad.insert(9);
    pair.hold_disk(A, true);
    let partial = GuestKind::Write {
        offset: ByteOffset(9 * BLOCK + 10),
        payload: vec![9; 100].into(),
        fua: false,
    };
    let write = pair.guest(A, partial);
    pair.run();
    pair.lapse_lease(A);
    pair.release_disk(A);
    assert_eq!(pair.answer(write), None);
    pair.renew_lease(A);
    pair.run();
    assert_eq!(pair.answer(write), Some(Err(GuestError::Io(DiskError::Io))));
}

#[test]
fn in_sync_from_counts_even_if_the_view_was_learned_before_the_disk_was_attached() {
    // interleavings F5, last part: the Add was committed, B crashed before it heard of it.
    let mut pair = Pair::solo();
    pair.written(A, 3, 3);
    pair.connect();
    pair.run();
    let view = pair.view.unwrap().number.next();
    pair.begin_add(A, view);
    pair.run();
    let committed = pair.commit(A, |view| view.in_sync = crate::types::InSync::BOTH);
    pair.input(A, Input::Committed(Box::new(committed)));
    pair.crash(B);
    pair.input(B, Input::Learned(Box::new(*committed.view())));
    pair.attach(B);
    assert_eq!(pair.snapshot(B).disk, DiskState::UpToDate);
    pair.connect();
    assert_eq!(pair.snapshot(A).replication, ReplicationState::Established);
    pair.written(A, 4, 4);
    pair.crash(A);
    pair.take_over(B);
    assert_eq!(pair.snapshot(B).role, Role::Primary);
    assert_eq!(pair.disk(B, 3), block(3));
}

#[test]
fn an_orderly_demotion_with_the_peer_away_waits_for_its_remove_without_flushing_in_circles() {
    // interleavings F21, promise 10.
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 1);
    pair.cut_link();
    pair.admin(A, AdminRequest::Quiesce(QUIET));
    for _ in 0..200 {
        pair.step(1);
    }
    assert!(pair.disk_ops(A).is_empty(), "it flushes and flushes");
    assert!(!pair.saw(A, |event| *event == Event::Quiesced(QUIET)));
    pair.remove_peer(A);
    pair.run();
    assert!(pair.saw(A, |event| *event == Event::Quiesced(QUIET)));
}

#[test]
fn an_orderly_demotion_ends_though_the_session_does_in_its_middle() {
    // interleavings F21, promise 10: the peer is not needed, and a round is under way when the session ends.
    let mut pair = Pair::solo();
    pair.written(A, 1, 1);
    pair.connect();
    pair.written(A, 2, 2);
    pair.hold_disk(A, true);
    pair.admin(A, AdminRequest::Quiesce(QUIET));
    pair.run();
    pair.cut_link();
    pair.release_disk(A);
    assert!(pair.saw(A, |event| *event == Event::Quiesced(QUIET)));
    assert!(pair.recovered(A).replayed.is_empty());
    pair.assert_dirty_superset();
}

/// Story: `secondary` is given up because B's disk, the only one left, takes long to flush, and is ordered again.
#[test]
fn the_flush_of_a_demotion_that_was_given_up_ends_no_later_one() {
    let mut pair = Pair::in_sync();
    pair.fail_disk(A);
    pair.write(A, 6, 6);
    pair.run();
    pair.leave(A);
    pair.run();
    // Holds flushes, and nothing else that happens in this test.
    pair.state(B).disk.held_below = 1;
    pair.admin(A, AdminRequest::Quiesce(QUIET));
    pair.run();
    assert_eq!(pair.flushes_under_way(B), 1);
    pair.admin(A, AdminRequest::Unquiesce(QUIET));
    pair.written(A, 9, 9);
    pair.admin(A, AdminRequest::Quiesce(QUIET));
    pair.end_disk_op(B, 0);
    pair.run();
    assert!(!pair.saw(A, |event| *event == Event::Quiesced(QUIET)));
    pair.state(B).disk.held_below = 0;
    pair.run();
    assert!(pair.saw(A, |event| *event == Event::Quiesced(QUIET)));
}

/// Story: a demotion is given up when its answer is on the way, and ordered again after guests have written. The
/// controller must be able to tell the late answer from that to the second order.
#[test]
fn an_answer_names_the_demotion_that_it_is_for() {
    let mut pair = Pair::in_sync();
    let [first, second] = [QuiesceId(1), QuiesceId(2)];
    let answered = |pair: &Pair, order| pair.saw(A, |event| *event == Event::Quiesced(order));
    pair.written(A, 1, 1);
    pair.admin(A, AdminRequest::Quiesce(first));
    pair.run();
    assert!(answered(&pair, first));
    pair.admin(A, AdminRequest::Unquiesce(first));
    pair.written(A, 2, 2);
    pair.hold_disk(A, true);
    pair.admin(A, AdminRequest::Quiesce(second));
    pair.run();
    assert!(!answered(&pair, second));
    pair.release_disk(A);
    assert!(answered(&pair, second));
}

/// Story: the daemon stops while a demotion is under way, which is then given up. Nothing is written after the last
/// flush.
#[test]
fn the_last_flush_of_a_process_outlasts_a_demotion_that_is_given_up() {
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 1);
    pair.hold_disk(A, true);
    pair.admin(A, AdminRequest::Quiesce(QUIET));
    pair.admin(A, AdminRequest::Quiesce(QuiesceId::LAST));
    pair.admin(A, AdminRequest::Unquiesce(QUIET));
    let late = pair.write(A, 2, 2);
    pair.release_disk(A);
    assert!(pair.saw(A, |event| *event == Event::Quiesced(QuiesceId::LAST)));
    assert_eq!(pair.answer(late), None);
}

#[test]
fn a_claim_serves_nobody_before_the_old_primarys_writes_have_landed() {
    // A write of A's guests is still under way on B's slow disk. The controller has B drained before a claim, but the
    // engine does not rely on that.
    let mut pair = Pair::in_sync();
    pair.hold_disk(B, true);
    pair.write(A, 7, 7);
    pair.run();
    pair.cut_link();
    pair.step_down(A);
    let committed = pair.commit(B, |view| {
        view.primary = B;
        view.in_sync = InSync::only(B);
    });
    pair.input(
        B,
        Input::Activate(Box::new(
            crate::types::Activation::of(committed, B).unwrap(),
        )),
    );
    pair.run();
    let flush = pair.flush(B);
    let read = pair.read(B, 7);
    pair.run();
    assert_eq!((pair.answer(flush), pair.answer(read)), (None, None));
    pair.release_disk(B);
    assert_eq!(pair.answer(flush), Some(Ok(GuestReply::Done)));
    assert_eq!(
        pair.durable(B, 7),
        block(7),
        "what was read is what was flushed"
    );
}

/// Story: B had proposed to take over when it died and lost its voter store, and its seal with it. The old Primary has
/// not heard of the takeover, and meets B again before the voters tell how that ended.
#[test]
fn a_replica_stays_whole_while_its_takeover_may_still_be_decided() {
    for decided in [true, false] {
        let mut pair = Pair::in_sync();
        pair.written(A, 1, 1);
        pair.crash(B);
        pair.begin_attach_as(B, KnownReplicas::default());
        pair.run();
        pair.connect();
        assert!(pair.saw(A, |event| *event == Event::PeerBehind));
        assert!(pair.facts(B).unwrap().eligible);
        if decided {
            let takeover = pair.commit(B, |view| {
                view.primary = B;
                view.in_sync = InSync::only(B);
            });
            pair.step_down(A);
            pair.input(B, Input::Learned(Box::new(*takeover.view())));
            pair.run();
            assert!(pair.facts(B).unwrap().eligible, "no other replica counts");
            pair.recover(B);
            assert_eq!(pair.read_back(B, 1), block(1));
        } else {
            pair.remove_peer(A);
            pair.run();
            pair.connect();
            assert!(pair.snapshot(A).resync.unwrap().full);
            pair.add_peer(A);
            pair.assert_replicas_equal();
        }
    }
}

/// Story: acknowledged writes were lost. The process records that it may serve, and dies before it does.
#[test]
fn a_loss_that_no_guest_was_told_of_is_left_to_the_next_activation() {
    let mut pair = Pair::in_sync();
    let lossy = |pair: &mut Pair| pair.commit(A, |view| view.lossy = true);
    let committed = lossy(&mut pair);
    pair.input(
        A,
        Input::Activate(Box::new(
            crate::types::Activation::of(committed, A).unwrap(),
        )),
    );
    while !pair.queue.is_empty() && pair.snapshot(A).role != Role::Primary {
        let (at, pending) = pair.queue.pop_front().unwrap();
        if let super::pair::Pending::Meta(_, request) = pending {
            pair.meta(at, request);
        }
    }
    pair.crash(A);
    pair.restart(A);
    assert!(pair.facts(A).unwrap().lost_volatile);
    let committed = lossy(&mut pair);
    pair.activate(A, committed);
    pair.crash(A);
    pair.restart(A);
    assert!(!pair.facts(A).unwrap().lost_volatile, "they were served");
}

/// Story: the voters agree that a node serves again. Before its engine is told so, the disk turns out to have lost its
/// cache. The controller has not heard of that, so its view does not say that writes are missing (R17).
#[test]
fn an_activation_does_not_hide_a_loss_that_the_controller_has_not_heard_of() {
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 1);
    let committed = pair.commit(A, |_| {});
    pair.lose_power(A);
    pair.restart(A);
    let view = committed.view().number;
    let activation = crate::types::Activation::of(committed, A).unwrap();
    pair.input(A, Input::Activate(Box::new(activation)));
    pair.run();
    assert!(pair.saw(A, |event| *event == Event::NotActivated { view }));
    assert!(pair.facts(A).unwrap().lost_volatile);
}

/// Past bug: a node restarted, and the voters agreed that it serves again. Its disk was replaced before the engine was
/// told so, and the controller had not heard of that. The empty disk served, and the peer, which had the data, was left
/// out of the view.
#[test]
fn an_activation_serves_only_from_the_replica_that_the_view_names() {
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 1);
    let replica = pair.facts(A).unwrap().replica;
    pair.step_down(A);
    let committed = pair.commit(A, |view| view.replicas[A.index()] = Some(replica));
    pair.activate(A, committed);
    pair.step_down(A);
    pair.detach(A);
    pair.replace_disk(A, true);
    pair.attach(A);
    let committed = pair.commit(A, |_| {});
    let view = committed.view().number;
    let activation = crate::types::Activation::of(committed, A).unwrap();
    pair.input(A, Input::Activate(Box::new(activation)));
    pair.run();
    assert!(pair.saw(A, |event| *event == Event::NotActivated { view }));
    assert_eq!(pair.snapshot(A).role, Role::Secondary);
    assert!(pair.facts(A).unwrap().blank, "nothing was recorded");
}

/// A resource was removed and its name used again while a host that had been promoted alone by force could not be
/// reached. The view of that host names neither the new replica nor its lineage, but the new replica is the only
/// good one.
#[test]
fn a_view_that_a_node_decided_alone_makes_no_replica_a_left_over() {
    let mut pair = Pair::in_sync();
    pair.disconnect();
    let known = pair.view.unwrap();
    let is_stranger = |pair: &mut Pair, number: u64| {
        let mut view = known;
        view.number = ViewNumber(number);
        view.data_generation = crate::types::DataGeneration(78);
        view.replicas[B.index()] = Some(crate::types::ReplicaId(99));
        pair.input(B, Input::Learned(Box::new(view)));
        pair.run();
        pair.facts(B).unwrap().stranger
    };
    assert!(!is_stranger(&mut pair, 0), "older than what it knows");
    assert!(is_stranger(&mut pair, known.number.0 + 1));
    assert!(!is_stranger(&mut pair, ViewNumber::ERA_LEN));
}
