//! Protocols A and B: writes are acknowledged before they are on the peer's disk, and the peer stays a prefix of
//! what was acknowledged.

use std::collections::BTreeMap;

use super::pair::Shape;
use super::*;
use crate::protocol::Message;
use crate::types::InSync;

const OK: Option<Result<GuestReply, GuestError>> = Some(Ok(GuestReply::Done));

fn under(protocol: ReplicationProtocol) -> Pair {
    Pair::in_sync_shaped(Shape::under(protocol))
}

#[test]
fn under_b_a_write_is_answered_once_the_peer_has_received_it() {
    let mut pair = under(ReplicationProtocol::B);
    pair.hold_disk(B, true);
    pair.hold_inbox(B, true);
    let request = pair.write(A, 5, 0x11);
    pair.run();
    assert_eq!(pair.answer(request), None, "it may not have arrived");
    pair.release_inbox(B);
    assert_eq!(pair.answer(request), OK);
    assert_eq!(pair.disk(B, 5), block(0), "its disk is not waited for");
    let snapshot = pair.snapshot(A);
    assert_eq!(snapshot.lag_bytes, 4096);
    assert!(snapshot.lag_since.is_some());
    pair.release_disk(B);
    assert_eq!(pair.disk(B, 5), block(0x11));
    assert_eq!(pair.snapshot(A).lag_bytes, 0);
    assert_eq!(pair.snapshot(A).lag_since, None);
}

#[test]
fn under_a_a_write_is_answered_once_it_is_sent() {
    let mut pair = under(ReplicationProtocol::A);
    pair.hold_inbox(B, true);
    let request = pair.write(A, 5, 0x11);
    pair.hold_disk(A, true);
    pair.run();
    assert_eq!(pair.answer(request), None, "its own disk is waited for");
    pair.release_disk(A);
    assert_eq!(pair.answer(request), OK);
    pair.release_inbox(B);
    pair.assert_replicas_equal();
}

#[test]
fn flush_and_fua_wait_for_both_disks_under_every_protocol() {
    for protocol in [ReplicationProtocol::A, ReplicationProtocol::B] {
        let mut pair = under(protocol);
        pair.hold_disk(B, true);
        let plain = pair.write(A, 1, 0x11);
        pair.run();
        assert_eq!(pair.answer(plain), OK);
        let fua = pair.guest(
            A,
            GuestKind::Write {
                offset: ByteOffset(2 * BLOCK),
                payload: block(0x22).into(),
                fua: true,
            },
        );
        let flush = pair.flush(A);
        pair.run();
        assert_eq!((pair.answer(fua), pair.answer(flush)), (None, None));
        pair.release_disk(B);
        assert_eq!((pair.answer(fua), pair.answer(flush)), (OK, OK));
        assert_eq!(pair.durable(B, 1), block(0x11));
        assert_eq!(pair.durable(B, 2), block(0x22));
    }
}

#[test]
fn the_same_block_may_be_written_again_and_ends_newest_on_both() {
    // interleavings F4: the Primary has released the lock of w1 while the peer is still writing it.
    for protocol in [ReplicationProtocol::A, ReplicationProtocol::B] {
        let mut pair = under(protocol);
        pair.hold_disk(B, true);
        for value in 1..=9 {
            pair.written(A, 5, value);
            assert_eq!(pair.read_back(A, 5), block(value));
        }
        assert_eq!(pair.disk_ops(B).len(), 1, "one after the other");
        pair.release_disk(B);
        pair.assert_replicas_equal();
        assert_eq!(pair.disk(B, 5), block(9));
    }
}

#[test]
fn handing_over_waits_for_what_was_answered_ahead() {
    // The successor serves from its own disk, so acknowledged writes must be there first.
    let mut pair = under(ReplicationProtocol::B);
    pair.hold_disk(B, true);
    pair.written(A, 5, 0x11);
    pair.admin(A, AdminRequest::Quiesce(QUIET));
    pair.run();
    let quiesced = |pair: &Pair| pair.saw(A, |event| *event == Event::Quiesced(QUIET));
    assert!(!quiesced(&pair), "the peer's disk has not got it");
    pair.release_disk(B);
    assert!(quiesced(&pair));
    assert_eq!(pair.durable(B, 5), block(0x11));
}

/// A peer that may lack writes acknowledged under A leaves `in_sync` before anything is copied to it.
fn reconnect(pair: &mut Pair, protocol: ReplicationProtocol) {
    let before: Vec<_> = (0..16).map(|nr| pair.disk(B, nr)).collect();
    pair.connect();
    pair.run();
    let behind = pair.saw(A, |event| *event == Event::PeerBehind);
    assert_eq!(behind, protocol == ReplicationProtocol::A, "{protocol:?}");
    if behind {
        let now: Vec<_> = (0..16).map(|nr| pair.disk(B, nr)).collect();
        assert_eq!(
            now, before,
            "a prefix is not touched while the view counts on it"
        );
        pair.remove_peer(A);
        pair.input(B, Input::Learned(Box::new(pair.view.unwrap())));
        pair.connect();
        pair.add_peer(A);
    }
}

#[test]
fn a_takeover_carries_out_all_that_was_received() {
    // interleavings F1, variant: what the peer has received is not part of the unacknowledged tail.
    for protocol in [ReplicationProtocol::A, ReplicationProtocol::B] {
        let mut pair = under(protocol);
        pair.hold_disk(B, true);
        for nr in 1..=5 {
            pair.written(A, nr, 0x40);
        }
        pair.crash(A);
        let seal = pair.view.unwrap().number;
        pair.input(B, Input::Drain { seal });
        pair.run();
        assert!(!pair.saw(B, |event| matches!(event, Event::Drained { .. })));
        for _ in 1..=5 {
            pair.end_disk_op(B, 0);
            pair.run();
        }
        assert!(pair.saw(B, |event| *event == Event::Drained { seal, ok: true }));
        pair.hold_disk(B, false);
        pair.take_over(B);
        for nr in 1..=5 {
            assert_eq!(pair.read_back(B, nr), block(0x40));
        }
    }
}

#[test]
fn what_is_still_to_be_carried_out_keeps_sessions_away() {
    let mut pair = under(ReplicationProtocol::B);
    pair.hold_disk(B, true);
    pair.written(A, 1, 0x11);
    pair.written(A, 2, 0x22);
    pair.cut_link();
    pair.connect();
    assert_eq!(pair.snapshot(A).replication, ReplicationState::Off);
    pair.end_disk_op(B, 0);
    pair.run();
    assert_eq!(pair.snapshot(A).replication, ReplicationState::Off);
    pair.release_disk(B);
    assert_eq!(pair.snapshot(A).replication, ReplicationState::Established);
    pair.assert_replicas_equal();
}

#[test]
fn a_write_that_fails_there_ends_the_ones_behind_it() {
    let mut pair = under(ReplicationProtocol::B);
    pair.hold_disk(B, true);
    pair.written(A, 1, 0x11);
    pair.written(A, 2, 0x22);
    pair.fail_disk(B);
    pair.end_disk_op(B, 0);
    pair.run();
    assert!(pair.disk_ops(B).is_empty(), "nothing passes the hole");
    assert!(pair.has_recorded_failure(B));
    pair.crash(A);
    let seal = pair.view.unwrap().number;
    pair.input(B, Input::Drain { seal });
    pair.run();
    assert!(pair.saw(B, |event| *event == Event::Drained { seal, ok: false }));
}

#[test]
fn a_detach_in_order_gives_the_disk_what_was_received() {
    let mut pair = under(ReplicationProtocol::B);
    pair.hold_disk(B, true);
    pair.written(A, 1, 0x11);
    pair.written(A, 2, 0x22);
    pair.detach(B);
    assert!(!pair.saw(B, |event| *event == Event::Detached));
    pair.release_disk(B);
    assert!(pair.saw(B, |event| *event == Event::Detached));
    assert_eq!(pair.durable(B, 2), block(0x22));
}

#[test]
fn a_peer_whose_process_died_says_that_it_may_have_lost_something() {
    // interleavings F8 b, R16: a crash is enough, the host need not lose power.
    let lost = |pair: &Pair, node| pair.facts(node).map(|facts| facts.lost_volatile);
    for (protocol, wanted) in [
        (ReplicationProtocol::A, true),
        (ReplicationProtocol::B, true),
        (ReplicationProtocol::C, false),
    ] {
        let mut pair = under(protocol);
        pair.hold_disk(B, true);
        let request = pair.write(A, 1, 0x11);
        pair.run();
        assert_eq!(pair.answer(request).is_some(), wanted);
        pair.crash(B);
        pair.hold_disk(B, false);
        pair.restart(B);
        assert_eq!(lost(&pair, B), Some(wanted), "{protocol:?}");
        reconnect(&mut pair, protocol);
        assert_eq!(pair.answer(request), OK);
        pair.assert_replicas_equal();
        assert_eq!(lost(&pair, B), Some(false), "made good, {protocol:?}");
    }
}

#[test]
fn a_primary_whose_process_died_lost_nothing_it_answered_for() {
    for protocol in [ReplicationProtocol::A, ReplicationProtocol::B] {
        let mut pair = under(protocol);
        pair.hold_inbox(B, true);
        let request = pair.write(A, 1, 0x11);
        pair.run();
        let answered = pair.answer(request).is_some();
        assert_eq!(answered, protocol == ReplicationProtocol::A);
        // Twice: the first start empties the activity log, which shows that this was a Primary.
        for _ in 0..2 {
            pair.crash(A);
            pair.hold_inbox(B, false);
            pair.restart(A);
            assert!(!pair.facts(A).unwrap().lost_volatile);
        }
        pair.recover(A);
        reconnect(&mut pair, protocol);
        pair.assert_replicas_equal();
        assert_eq!(pair.read_back(A, 1), block(0x11));
        assert_eq!(
            pair.disk(B, 1),
            block(0x11),
            "the Primary's disk is the source"
        );
    }
}

#[test]
fn an_answer_for_the_peers_memory_means_nothing_once_the_session_is_over() {
    let mut pair = under(ReplicationProtocol::B);
    pair.hold_disk(A, true);
    pair.hold_disk(B, true);
    let request = pair.write(A, 1, 0x11);
    pair.run();
    pair.cut_link();
    pair.release_disk(A);
    assert_eq!(pair.answer(request), None, "the peer may have died since");
    pair.remove_peer(A);
    pair.run();
    assert_eq!(pair.answer(request), OK);
    assert_eq!(pair.snapshot(A).out_of_sync_blocks, 1);
}

#[test]
fn what_was_answered_ahead_is_marked_when_the_session_ends() {
    let mut pair = under(ReplicationProtocol::A);
    pair.hold_inbox(B, true);
    pair.written(A, 7, 0x77);
    pair.cut_link();
    pair.hold_inbox(B, false);
    assert_eq!(pair.snapshot(A).out_of_sync_blocks, 1);
    assert_eq!(pair.snapshot(A).lag_bytes, 0, "no longer on its way");
    pair.assert_dirty_superset();
    reconnect(&mut pair, ReplicationProtocol::A);
    pair.assert_replicas_equal();
    assert_eq!(pair.view.unwrap().in_sync, InSync::BOTH);
}

#[test]
fn a_tail_of_before_a_restart_is_not_served_from_the_peer() {
    // A acknowledged a write that B never got, and restarts. Its disk fails before the two meet, or while B is
    // about to leave the view. B lacks the write.
    for met in [false, true] {
        let mut pair = under(ReplicationProtocol::A);
        pair.hold_inbox(B, true);
        pair.written(A, 1, 0x11);
        pair.crash(A);
        pair.hold_inbox(B, false);
        pair.restart(A);
        pair.state(A).meta_failing = !met;
        pair.recover(A);
        if met {
            pair.connect();
            assert!(pair.saw(A, |event| *event == Event::PeerBehind));
            pair.state(A).meta_failing = true;
            let committed = pair.commit(A, |_| {});
            pair.input(A, Input::Committed(Box::new(committed)));
            pair.run();
        }
        assert_eq!(pair.snapshot(A).disk, DiskState::Failed, "met: {met}");
        pair.connect();
        assert!(
            pair.saw(A, |event| *event == Event::PeerLostWrites),
            "met: {met}"
        );
        assert!(!pair.saw(A, |event| matches!(event, Event::LeavePrepared { .. })));
        // Only A has the write, so it may be promoted again, as a replica that may have lost its cache.
        assert!(!pair.nodes[0].marked_failed, "met: {met}");
    }
}

#[test]
fn a_secondary_remembers_that_it_may_be_behind() {
    let behind = |pair: &Pair| pair.facts(B).unwrap().behind;
    for protocol in [
        ReplicationProtocol::A,
        ReplicationProtocol::B,
        ReplicationProtocol::C,
    ] {
        let mut pair = under(protocol);
        let wanted = protocol == ReplicationProtocol::A;
        pair.written(A, 1, 0x11);
        assert_eq!(behind(&pair), wanted, "{protocol:?}");
        pair.shape.protocol = ReplicationProtocol::C;
        pair.crash(B);
        pair.restart(B);
        assert_eq!(behind(&pair), wanted, "{protocol:?}, after a restart");
        pair.crash(A);
        pair.restart(A);
        pair.recover(A);
        reconnect(&mut pair, protocol);
        assert!(!behind(&pair), "made equal under C, {protocol:?}");
    }
}

#[test]
fn a_primary_restarted_under_c_remembers_that_it_answered_under_a() {
    let mut pair = under(ReplicationProtocol::A);
    pair.hold_inbox(B, true);
    pair.written(A, 1, 0x11);
    pair.shape.protocol = ReplicationProtocol::C;
    pair.crash(A);
    pair.hold_inbox(B, false);
    pair.restart(A);
    pair.recover(A);
    reconnect(&mut pair, ReplicationProtocol::A);
    pair.assert_replicas_equal();
    pair.hold_disk(B, true);
    let request = pair.write(A, 2, 0x22);
    pair.run();
    assert_eq!(pair.answer(request), None);
    pair.release_disk(B);
    assert_eq!(pair.answer(request), OK);
}

#[test]
fn what_is_answered_ahead_is_bounded() {
    let mut pair = under(ReplicationProtocol::A);
    pair.hold_inbox(B, true);
    let most = usize::try_from(Engine::AHEAD_BYTES_MAX / (1 << 20)).unwrap();
    let mut answered = 0;
    for _ in 0..most + 4 {
        let request = pair.guest(
            A,
            GuestKind::Write {
                offset: ByteOffset(0),
                payload: vec![3; 1 << 20].into(),
                fua: false,
            },
        );
        pair.run();
        answered += usize::from(pair.answer(request).is_some());
    }
    assert_eq!(answered, most);
    pair.release_inbox(B);
    assert_eq!(pair.snapshot(A).inflight, 0, "they go on");
}

/// Oracle for both protocols: a guest waits for each answer before its next write. On a survivor it finds all its
/// writes up to some point, and none after it. Under B these include every acknowledged write, unless the
/// survivor's process died as well.
#[test]
fn the_survivor_holds_a_prefix() {
    let trials = 400;
    let mut shorter = 0;
    for seed in 0..trials {
        let protocol = if seed % 2 == 0 {
            ReplicationProtocol::A
        } else {
            ReplicationProtocol::B
        };
        let mut random = super::random::Random(seed);
        let mut pair = under(protocol);
        let mut history: Vec<(u64, u8)> = Vec::new();
        let mut answered = 0;
        let mut writing: Vec<u64> = Vec::new();
        for _ in 0..random.below(300) {
            if writing
                .iter()
                .all(|request| pair.answer(*request).is_some())
            {
                answered = history.len();
                writing.clear();
                let value = u8::try_from(history.len() + 1).unwrap();
                let nr = random.below(6) as u64;
                writing.push(pair.write(A, nr, value));
                history.push((nr, value));
                if random.one_in(9) {
                    let flush = pair.flush(A);
                    writing.push(flush);
                }
            }
            pair.step_any(|count| random.below(count));
            if history.len() == 250 {
                break;
            }
        }
        pair.crash_with(A, || random.one_in(2));
        // Only if B's own process dies does it show in which order B's disk was given the writes.
        let both = random.one_in(2);
        if both {
            for _ in 0..random.below(6) {
                pair.step_any(|count| random.below(count));
            }
            pair.crash_with(B, || random.one_in(2));
            pair.restart(B);
        }
        while pair.step_any(|count| random.below(count)) {}
        pair.take_over(B);
        let mut image = BTreeMap::new();
        let held: BTreeMap<u64, Vec<u8>> = (0..6).map(|nr| (nr, pair.disk(B, nr))).collect();
        let holds = |image: &BTreeMap<u64, u8>| {
            held.iter()
                .all(|(nr, bytes)| *bytes == block(image.get(nr).copied().unwrap_or(0)))
        };
        let mut points = Vec::new();
        for point in 0..=history.len() {
            if let Some((nr, value)) = point.checked_sub(1).map(|at| history[at]) {
                image.insert(nr, value);
            }
            if holds(&image) {
                points.push(point);
            }
        }
        let last = points.last().copied();
        assert!(last.is_some(), "seed {seed}: no prefix of {history:?}");
        if protocol == ReplicationProtocol::B && !both {
            assert!(last >= Some(answered), "seed {seed}: acknowledged and lost");
        }
        shorter += usize::from(last < Some(answered));
    }
    assert!(shorter > 0, "protocol A never lagged: nothing was tried");
}

#[test]
fn a_peer_says_received_once_and_only_under_b() {
    let count = |protocol| {
        let mut pair = under(protocol);
        pair.hold_inbox(A, true);
        pair.write(A, 5, 0x11);
        pair.run();
        let messages = pair.messages_to(A);
        messages
            .into_iter()
            .filter(|message| matches!(message, Message::ReceiveAck { .. }))
            .count()
    };
    assert_eq!(count(ReplicationProtocol::A), 0);
    assert_eq!(count(ReplicationProtocol::B), 1);
    assert_eq!(count(ReplicationProtocol::C), 0);
}

#[test]
fn a_disk_that_fails_with_writes_only_it_has_ends_the_activation() {
    // Found by the simulator (seed 1000006542): a write was acknowledged under A and lost with its session. Then
    // a Leave left the peer as the only replica, without this write.
    let mut pair = under(ReplicationProtocol::A);
    pair.hold_inbox(B, true);
    pair.written(A, 7, 0x77);
    pair.fail_disk(A);
    let unanswered = pair.write(A, 8, 0x88);
    pair.run();
    assert_eq!(pair.snapshot(A).disk, DiskState::Failed);
    pair.cut_link();
    pair.hold_inbox(B, false);
    pair.connect();
    assert!(pair.saw(A, |event| *event == Event::PeerLostWrites));
    assert_eq!(pair.snapshot(A).replication, ReplicationState::Off);
    assert_eq!(pair.answer(unanswered), None);
    // Only A has the first write, so it may be promoted again, as a replica that may have lost its cache.
    assert!(!pair.nodes[0].marked_failed);
    pair.step_down(A);
    pair.detach(A);
    pair.heal_disk(A);
    pair.attach(A);
    let facts = pair.facts(A).unwrap();
    assert!(
        facts.eligible && facts.lost_volatile && facts.ahead,
        "{facts:?}"
    );
    assert_eq!(pair.disk(A, 7), block(0x77));
    // B must not serve without reporting this, even if another protocol is configured by then.
    assert!(pair.facts(B).unwrap().behind);
}

#[test]
fn a_lost_disk_leaves_once_the_peer_has_what_guests_were_told() {
    for protocol in [ReplicationProtocol::A, ReplicationProtocol::B] {
        let mut pair = under(protocol);
        pair.hold_disk(B, true);
        pair.written(A, 7, 0x77);
        pair.fail_disk(A);
        let write = pair.write(A, 8, 0x88);
        pair.run();
        let prepared = |event: &Event| matches!(event, Event::LeavePrepared { .. });
        assert!(!pair.saw(A, prepared), "{protocol:?}");
        pair.release_disk(B);
        assert!(pair.saw(A, prepared), "{protocol:?}");
        assert!(pair.nodes[0].marked_failed, "B has everything (R23)");
        pair.leave(A);
        pair.run();
        assert_eq!(pair.answer(write), OK);
        assert_eq!(
            [pair.disk(B, 7), pair.disk(B, 8)],
            [block(0x77), block(0x88)]
        );
    }
}

#[test]
fn a_read_waits_for_its_blocks_and_for_no_turn() {
    // The Primary's disk has failed, and a guest reads a block that the peer has yet to write.
    let mut pair = under(ReplicationProtocol::B);
    pair.hold_disk(B, true);
    pair.written(A, 1, 0x11);
    pair.written(A, 2, 0x22);
    pair.fail_disk(A);
    let write = pair.write(A, 4, 0x44);
    pair.run();
    let read = pair.read(A, 2);
    pair.run();
    pair.release_disk(B);
    pair.leave(A);
    pair.run();
    assert_eq!(pair.answer(write), OK);
    let data = Some(Ok(GuestReply::Data(block(0x22).into())));
    assert_eq!(pair.answer(read), data);
    // A bad sector next to a block that the peer is writing: one read covers both.
    let mut pair = under(ReplicationProtocol::B);
    pair.hold_disk(B, true);
    pair.written(A, 1, 0x11);
    pair.written(A, 2, 0x22);
    pair.state(A).disk.bad.insert(3);
    let (offset, len) = (ByteOffset(2 * BLOCK), ByteLen(2 * BLOCK));
    let read = pair.guest(A, GuestKind::Read { offset, len });
    pair.run();
    pair.release_disk(B);
    assert!(pair.answer(read).is_some());
    pair.written(A, 2, 0x33);
}

#[test]
fn a_failed_write_leaves_no_turn_behind() {
    let mut pair = under(ReplicationProtocol::B);
    pair.hold_disk(B, true);
    pair.state(A).disk.bad.insert(9);
    pair.written(A, 1, 0x11);
    // This read is under way at the peer when a write fails there.
    pair.read(A, 9);
    pair.run();
    pair.fail_disk(B);
    pair.end_disk_op(B, 0);
    pair.run();
    pair.remove_peer(A);
    pair.run();
    pair.hold_disk(B, false);
    pair.heal_disk(B);
    pair.state(A).disk.bad.clear();
    pair.run();
    pair.detach(B);
    pair.state(B).marked_failed = false;
    pair.attach(B);
    pair.connect();
    pair.add_peer(A);
    pair.hold_disk(B, true);
    for nr in 1..=3 {
        pair.written(A, nr, 0x21);
    }
    pair.release_disk(B);
    assert_eq!(pair.snapshot(A).lag_bytes, 0);
    pair.crash(A);
    pair.take_over(B);
    assert_eq!(pair.read_back(B, 3), block(0x21));
}

#[test]
fn the_only_good_replica_may_restart_without_suspicion() {
    // B serves for a Primary without a disk: B's writes are acknowledged once they are on its disk, as under C.
    for protocol in [ReplicationProtocol::C, ReplicationProtocol::B] {
        let mut pair = under(protocol);
        pair.written(A, 1, 0x11);
        pair.fail_disk(A);
        let write = pair.write(A, 2, 0x22);
        pair.run();
        pair.leave(A);
        let view = pair.view.unwrap();
        pair.input(B, Input::Learned(Box::new(view)));
        pair.run();
        assert_eq!(pair.answer(write), OK);
        pair.cut_link();
        pair.connect();
        pair.written(A, 3, 0x33);
        pair.crash(B);
        pair.restart(B);
        pair.connect();
        assert!(!pair.saw(A, |event| *event == Event::PeerLostWrites));
        assert_eq!(pair.read_back(A, 3), block(0x33));
    }
}

#[test]
fn what_was_only_received_is_missed_whatever_the_next_process_is_configured_with() {
    let mut pair = under(ReplicationProtocol::B);
    pair.hold_disk(B, true);
    pair.written(A, 1, 0x11);
    pair.crash(B);
    pair.hold_disk(B, false);
    pair.nodes[1].engine.config.protocol = ReplicationProtocol::C;
    pair.restart(B);
    assert!(pair.facts(B).unwrap().lost_volatile);
}

#[test]
fn a_word_that_nobody_asked_for_ends_the_session() {
    let mut pair = under(ReplicationProtocol::C);
    pair.hold_disk(B, true);
    let request = pair.write(A, 1, 0x11);
    pair.run();
    let writes: Vec<_> = pair.nodes[0].engine.guests.write_keys();
    let write = crate::protocol::WriteId(writes[0].to_u64());
    pair.inject(A, Message::ReceiveAck { write });
    pair.run();
    assert_eq!(pair.answer(request), None);
    assert_eq!(pair.snapshot(A).replication, ReplicationState::Off);
}

#[test]
fn a_peer_that_is_away_lags_until_it_is_equal() {
    let mut pair = Pair::in_sync();
    assert_eq!(pair.snapshot(A).marked_since, None);
    pair.go_solo(A);
    pair.written(A, 1, 0x11);
    let since = pair.snapshot(A).marked_since;
    pair.live(Duration::from_secs(9));
    pair.written(A, 2, 0x11);
    assert!(since.is_some() && pair.snapshot(A).marked_since == since);
    assert_eq!(pair.snapshot(B).marked_since, None, "it cannot know");
    pair.connect();
    pair.add_peer(A);
    assert_eq!(pair.snapshot(A).marked_since, None);
}

/// Reads are served from the local disk, so a slow disk of the peer must not delay them.
#[test]
fn reads_do_not_wait_for_the_disk_of_the_peer() {
    for protocol in [ReplicationProtocol::A, ReplicationProtocol::B] {
        let mut pair = under(protocol);
        pair.written(A, 3000, 0x33);
        pair.hold_disk(B, true);
        let writes: Vec<_> = (0..1100).map(|nr| pair.write(A, nr, 0x11)).collect();
        pair.run();
        assert_eq!(pair.answer(writes[1099]), None, "there is no room");
        assert_eq!(pair.read_back(A, 3000), block(0x33));
        let of_a_write = pair.read(A, 1099);
        pair.run();
        assert_eq!(pair.answer(of_a_write), None, "it came after that write");
        pair.release_disk(B);
        assert_eq!(
            pair.answer(of_a_write),
            Some(Ok(GuestReply::Data(block(0x11).into())))
        );
        pair.assert_replicas_equal();
    }
}

/// Until the peer is added guests are answered without it, and their writes are sent under protocol C.
#[test]
fn a_replica_that_loses_its_source_while_it_is_added_has_no_hole() {
    for protocol in [ReplicationProtocol::A, ReplicationProtocol::B] {
        let mut pair = under(protocol);
        pair.go_solo(A);
        pair.written(A, 9, 0x99);
        pair.connect();
        pair.run();
        assert!(pair.saw(A, |event| *event == Event::ResyncDone));
        pair.hold_disk(B, true);
        for nr in 1..4 {
            pair.written(A, nr, 0x11);
        }
        let view = pair.view.unwrap().number.next();
        pair.begin_add(A, view);
        pair.written(A, 4, 0x11);
        pair.crash(A);
        pair.release_disk(B);
        let there: Vec<bool> = (1..5).map(|nr| pair.disk(B, nr) == block(0x11)).collect();
        assert!(
            there.is_sorted_by(|earlier, later| earlier >= later),
            "{there:?}"
        );
    }
}

/// The client of the large write may disappear, and the next client must not see a part of it appear later.
#[test]
fn no_read_passes_the_part_of_a_write_that_waits_for_room() {
    let mut pair = under(ReplicationProtocol::A);
    pair.hold_disk(B, true);
    for nr in 0..1023 {
        pair.written(A, nr, 0x11);
    }
    let large = GuestKind::Write {
        offset: ByteOffset(1024 * BLOCK),
        payload: vec![0x22; 2 << 20].into(),
        fua: false,
    };
    pair.guest(A, large);
    pair.run();
    let last = pair.read(A, 1024 + 511);
    pair.run();
    assert_eq!(pair.answer(last), None);
    pair.release_disk(B);
    let data = GuestReply::Data(block(0x22).into());
    assert_eq!(pair.answer(last), Some(Ok(data)));
}
