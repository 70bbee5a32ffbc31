//! A peer that cannot keep up under protocol A: guests wait, or it is left behind and catches up later.

use super::pair::Shape;
use super::*;
use crate::types::{AheadTerms, CongestionPolicy, ConnectionState, InSync};

const OK: Option<Result<GuestReply, GuestError>> = Some(Ok(GuestReply::Done));
const AGE: Duration = Duration::from_millis(500);

fn under_a(beyond: CongestionPolicy) -> Pair {
    Pair::in_sync_shaped(Shape {
        ahead: AheadTerms {
            bytes: 4 * 4096,
            age: AGE,
            beyond,
            flush_sync: true,
        },
        ..Shape::under(ReplicationProtocol::A)
    })
}

/// Writes `count` blocks, one after the other, and returns how many were answered.
fn answered(pair: &mut Pair, count: u64) -> u64 {
    (0..count)
        .filter(|nr| {
            let request = pair.write(A, *nr, 0x77);
            pair.run();
            pair.answer(request) == OK
        })
        .count() as u64
}

/// Does what the controller does after `Event::PeerBehind`.
fn left_out(pair: &mut Pair) {
    assert_eq!(pair.count(A, |event| *event == Event::PeerBehind), 1);
    pair.remove_peer(A);
    pair.run();
    let view = pair.view.unwrap();
    pair.input(B, Input::Learned(Box::new(view)));
}

#[test]
fn by_default_guests_wait_for_a_peer_that_is_too_far_behind() {
    let mut pair = under_a(CongestionPolicy::Block);
    pair.hold_inbox(B, true);
    assert_eq!(answered(&mut pair, 9), 4, "by bytes");
    pair.release_inbox(B);
    assert_eq!(answered(&mut pair, 9), 9);
    assert!(!pair.saw(A, |event| *event == Event::PeerBehind));
    // The limit by age: one block is acknowledged, and the next write has to wait.
    pair.hold_inbox(B, true);
    assert_eq!(answered(&mut pair, 1), 1);
    let deadline = pair.state(A).engine.next_deadline();
    assert!(deadline.is_some_and(|at| at <= pair.now.plus(AGE)));
    pair.pass(AGE);
    assert_eq!(answered(&mut pair, 1), 0);
    pair.release_inbox(B);
    assert_eq!(answered(&mut pair, 1), 1, "it has caught up");
    pair.assert_replicas_equal();
}

#[test]
fn guests_that_wait_go_at_the_pace_of_the_peer() {
    // No write may wait for everything under way while the next ones are answered at once.
    let mut pair = under_a(CongestionPolicy::Block);
    pair.hold_disk(B, true);
    let writes: Vec<_> = (0..12).map(|nr| pair.write(A, nr, 0x11)).collect();
    pair.run();
    let told = |pair: &Pair| writes.iter().filter(|it| pair.answer(**it) == OK).count();
    assert_eq!(told(&pair), 4);
    for done in 1..=8 {
        pair.end_disk_op(B, 0);
        pair.run();
        assert_eq!(told(&pair), 4 + done);
    }
    pair.release_disk(B);
    assert_eq!(told(&pair), 12);
    pair.assert_replicas_equal();
}

#[test]
fn a_backlog_that_is_too_old_slows_guests_and_does_not_stop_them() {
    let mut pair = under_a(CongestionPolicy::Block);
    let terms = AheadTerms {
        age: AGE,
        ..AheadTerms::default()
    };
    pair.admin(A, AdminRequest::AheadTerms(terms));
    pair.hold_disk(B, true);
    assert_eq!(answered(&mut pair, 30), 30);
    pair.pass(AGE);
    let writes: Vec<_> = (40..60).map(|nr| pair.write(A, nr, 0x11)).collect();
    pair.run();
    let told = |pair: &Pair| writes.iter().filter(|it| pair.answer(**it) == OK).count();
    assert_eq!(told(&pair), 0);
    for done in 1..=20 {
        pair.end_disk_op(B, 0);
        pair.run();
        let half = told(&pair) * 2;
        assert!(half.abs_diff(done) <= 1, "{half} of {done}");
    }
}

/// Story: the peer's disk is slow, and under protocol B nothing limits the age of writes that it lacks. Before it
/// takes over, it catches up while guests go on at half its pace.
#[test]
fn a_peer_that_is_to_take_over_catches_up_while_guests_write() {
    for protocol in [ReplicationProtocol::A, ReplicationProtocol::B] {
        let mut pair = Pair::in_sync_shaped(Shape::under(protocol));
        pair.hold_disk(B, true);
        assert_eq!(answered(&mut pair, 30), 30);
        pair.pass(Duration::from_secs(1));
        pair.admin(A, AdminRequest::Hurry(true));
        let writes: Vec<_> = (40..60).map(|nr| pair.write(A, nr, 0x11)).collect();
        pair.run();
        let told = |pair: &Pair| writes.iter().filter(|it| pair.answer(**it) == OK).count();
        for done in 1..=20 {
            pair.end_disk_op(B, 0);
            pair.run();
            let half = told(&pair) * 2;
            assert!(half.abs_diff(done) <= 1, "{protocol:?}: {half} of {done}");
        }
        pair.admin(A, AdminRequest::Hurry(false));
        pair.run();
        if protocol == ReplicationProtocol::B {
            assert_eq!(told(&pair), 20, "as ever");
        }
        pair.release_disk(B);
        pair.assert_replicas_equal();
    }
}

#[test]
fn a_peer_that_is_left_behind_holds_nobody_up_and_catches_up_later() {
    for by_age in [false, true] {
        let mut pair = under_a(CongestionPolicy::PullAhead);
        pair.hold_inbox(B, true);
        let count = if by_age { 1 } else { 9 };
        assert_eq!(answered(&mut pair, count), count, "nobody waits");
        if by_age {
            pair.pass(AGE);
        }
        left_out(&mut pair);
        assert_eq!(answered(&mut pair, 9), 9);
        pair.release_inbox(B);
        pair.connect();
        let states = [A, B].map(|node| pair.snapshot(node).replication);
        assert_eq!(states, [ReplicationState::Ahead, ReplicationState::Behind]);
        let before = pair.disk(B, 20);
        pair.written(A, 20, 0x20);
        assert!(pair.disk(B, 20) == before, "it is a mark");
        pair.assert_dirty_superset();
        // The pause is over after this time.
        pair.live(Duration::from_secs(5));
        pair.connect();
        pair.add_peer(A);
        assert_eq!(pair.view.unwrap().in_sync, InSync::BOTH);
        pair.assert_replicas_equal();
    }
}

#[test]
fn one_that_falls_behind_again_is_left_for_longer_while_guests_write() {
    let mut pair = under_a(CongestionPolicy::PullAhead);
    for (pause, guests_write) in [(5, true), (10, true), (20, true), (5, false)] {
        pair.hold_inbox(B, true);
        answered(&mut pair, 9);
        left_out(&mut pair);
        pair.state(A).events.clear();
        pair.release_inbox(B);
        pair.connect();
        for _ in 1..pause {
            if guests_write {
                pair.written(A, 30, 0x30);
            }
            pair.live(Duration::from_secs(1));
        }
        assert_eq!(pair.snapshot(A).replication, ReplicationState::Ahead);
        pair.live(Duration::from_millis(1200));
        pair.connect();
        pair.add_peer(A);
    }
    pair.assert_replicas_equal();
}

/// A mere stream of large writes, in less than a millisecond: the engine must notice all the same.
#[test]
fn a_peer_that_falls_behind_during_its_resync_is_left_at_once() {
    let mut pair = under_a(CongestionPolicy::PullAhead);
    pair.go_solo(A);
    pair.written(A, 1, 1);
    pair.admin(A, AdminRequest::Resync(ResyncOrder::Pause));
    pair.connect();
    pair.written(A, 1, 2);
    pair.state(A).events.clear();
    pair.hold_inbox(B, true);
    let large = 1 << 20;
    for nr in 1..=Engine::TRAILING_BYTES_MAX / 2 / large {
        assert!(!pair.saw(A, |event| *event == Event::Disconnected), "{nr}");
        let write = GuestKind::Write {
            offset: ByteOffset(0),
            payload: vec![3_u8; 1 << 20].into(),
            fua: false,
        };
        pair.guest(A, write);
        pair.run();
    }
    assert!(pair.saw(A, |event| *event == Event::Disconnected));
}

/// The removal of the peer may have to wait for a majority. It must not come when the lag is long over.
#[test]
fn a_peer_that_catches_up_before_it_is_removed_may_stay() {
    for beyond in [CongestionPolicy::PullAhead, CongestionPolicy::Disconnect] {
        let mut pair = under_a(beyond);
        for times in 1..3 {
            pair.hold_inbox(B, true);
            assert_eq!(answered(&mut pair, 9), 9);
            assert_eq!(pair.count(A, |event| *event == Event::PeerBehind), times);
            pair.release_inbox(B);
            assert_eq!(pair.count(A, |event| *event == Event::PeerCaughtUp), times);
        }
        // A view that was on its way all the same has no further consequence.
        pair.remove_peer(A);
        pair.run();
        pair.assert_peer_rejoins(A);
    }
}

#[test]
fn an_operator_ends_the_wait() {
    let mut pair = under_a(CongestionPolicy::PullAhead);
    pair.hold_inbox(B, true);
    answered(&mut pair, 9);
    left_out(&mut pair);
    pair.release_inbox(B);
    pair.connect();
    pair.admin(A, AdminRequest::Connect);
    pair.run();
    pair.assert_peer_rejoins(A);
}

#[test]
fn a_wait_that_ends_while_the_two_greet_each_other_is_over() {
    // Found by the simulator (seed 14211891124): the greeting said that the peer is left behind, and this was
    // never checked again.
    let mut pair = under_a(CongestionPolicy::PullAhead);
    pair.hold_inbox(B, true);
    answered(&mut pair, 9);
    left_out(&mut pair);
    pair.release_inbox(B);
    pair.hold_inbox(A, true);
    pair.start_link();
    pair.run();
    pair.admin(A, AdminRequest::Connect);
    pair.release_inbox(A);
    assert_eq!(pair.snapshot(A).replication, ReplicationState::Off);
    pair.assert_peer_rejoins(A);
}

#[test]
fn one_that_is_disconnected_for_it_comes_back_by_order() {
    let mut pair = under_a(CongestionPolicy::Disconnect);
    pair.hold_inbox(B, true);
    assert_eq!(answered(&mut pair, 9), 9);
    left_out(&mut pair);
    pair.release_inbox(B);
    let connection = pair.snapshot(A).connection;
    assert_eq!(connection, crate::types::ConnectionState::StandAlone);
    pair.admin(A, AdminRequest::Connect);
    pair.assert_peer_rejoins(A);
}

#[test]
fn flushes_wait_for_this_disk_alone_if_that_was_asked_for() {
    for flush_sync in [true, false] {
        let mut pair = under_a(CongestionPolicy::Block);
        let terms = AheadTerms {
            flush_sync,
            ..AheadTerms::default()
        };
        pair.admin(A, AdminRequest::AheadTerms(terms));
        pair.hold_inbox(B, true);
        pair.written(A, 1, 0x11);
        let flush = pair.flush(A);
        let fua = pair.guest(
            A,
            GuestKind::Write {
                offset: ByteOffset(2 * BLOCK),
                payload: block(0x22).into(),
                fua: true,
            },
        );
        pair.run();
        let answers = [flush, fua].map(|request| pair.answer(request) == OK);
        assert_eq!(answers, [!flush_sync; 2]);
        if !flush_sync {
            assert_eq!(pair.durable(A, 1), block(0x11));
            assert_eq!(pair.durable(A, 2), block(0x22));
        }
        pair.release_inbox(B);
        let late = pair.flush(A);
        pair.run();
        assert_eq!(pair.answer(late), OK);
        pair.live(Duration::from_secs(2));
        assert_eq!(pair.durable(B, 1), block(0x11), "it has it later");
        // Under any other protocol `flush-sync = false` has no effect.
        for node in [B, A] {
            pair.configure(node, ReplicationProtocol::C);
            pair.run();
        }
        pair.hold_inbox(B, true);
        let flush = pair.flush(A);
        pair.run();
        assert_eq!(pair.answer(flush), None);
    }
}

#[test]
fn a_write_through_that_ends_under_stricter_terms_waits_for_both() {
    for protocol_changes in [true, false] {
        let mut pair = under_a(CongestionPolicy::Block);
        let mut terms = AheadTerms {
            flush_sync: false,
            ..AheadTerms::default()
        };
        pair.admin(A, AdminRequest::AheadTerms(terms));
        pair.hold_inbox(B, true);
        pair.hold_disk(A, true);
        let kind = GuestKind::Write {
            offset: ByteOffset(2 * BLOCK),
            payload: block(0x22).into(),
            fua: true,
        };
        let fua = pair.guest(A, kind);
        pair.run();
        if protocol_changes {
            pair.configure(A, ReplicationProtocol::C);
        } else {
            terms.flush_sync = true;
            pair.admin(A, AdminRequest::AheadTerms(terms));
        }
        pair.release_disk(A);
        assert_eq!(pair.answer(fua), None);
        pair.release_inbox(B);
        assert_eq!(pair.answer(fua), OK);
        assert_eq!(pair.durable(B, 2), block(0x22));
    }
}

#[test]
fn a_flush_that_ends_under_another_protocol_waits_for_both() {
    let mut pair = under_a(CongestionPolicy::Block);
    let terms = AheadTerms {
        flush_sync: false,
        ..AheadTerms::default()
    };
    pair.admin(A, AdminRequest::AheadTerms(terms));
    pair.hold_inbox(B, true);
    pair.written(A, 1, 0x11);
    pair.hold_disk(A, true);
    let flush = pair.flush(A);
    pair.configure(A, ReplicationProtocol::C);
    pair.release_disk(A);
    assert_eq!(pair.answer(flush), None);
    pair.release_inbox(B);
    assert_eq!(pair.answer(flush), OK);
    assert_eq!(pair.durable(B, 1), block(0x11));
}

#[test]
fn a_flush_that_fails_here_takes_the_replica_out() {
    let mut pair = under_a(CongestionPolicy::Block);
    let terms = AheadTerms {
        flush_sync: false,
        ..AheadTerms::default()
    };
    pair.admin(A, AdminRequest::AheadTerms(terms));
    pair.written(A, 1, 0x11);
    pair.state(A).disk.fail_next_flush = true;
    let flush = pair.flush(A);
    pair.run();
    assert_eq!(pair.snapshot(A).disk, DiskState::Failed);
    assert_eq!(
        pair.answer(flush),
        None,
        "the peer answers for it, once it serves"
    );
}

/// Protocol C: the peer was away and is catching up when its disk hangs, with more writes than may be under way.
#[test]
fn a_resync_target_that_does_nothing_is_left_behind_under_any_protocol() {
    let mut pair = Pair::solo();
    pair.written(A, 1, 1);
    pair.connect();
    pair.hold_disk(B, true);
    let writes: Vec<u64> = (0..2000).map(|nr| pair.write(A, nr, 9)).collect();
    pair.run();
    let last = *writes.last().unwrap();
    assert_eq!(pair.answer(last), None, "memory is bounded");
    pair.live(Duration::from_secs(3));
    for write in writes {
        assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
    }
    pair.hold_disk(B, false);
    pair.live(Duration::from_secs(6));
    pair.assert_peer_rejoins(A);
}

/// The disk of a peer that is catching up is slow: guests go at its pace, or the resync would never end.
#[test]
fn a_resync_target_that_is_slow_is_not_left_behind() {
    let mut pair = Pair::solo();
    pair.written(A, 1, 1);
    pair.connect();
    pair.hold_disk(B, true);
    for nr in 0..2000 {
        pair.write(A, nr, 9);
    }
    pair.run();
    for _ in 0..20 {
        pair.live(Duration::from_secs(1));
        pair.end_disk_op(B, 0);
    }
    assert_eq!(pair.snapshot(A).connection, ConnectionState::Connected);
    assert!(!pair.nodes[0].unanswered.is_empty());
}

/// Nearly as many writes as may be under way, all of them small.
const BURST: u64 = 1000;

fn with_room() -> Pair {
    let mut pair = under_a(CongestionPolicy::PullAhead);
    pair.admin(
        A,
        AdminRequest::AheadTerms(AheadTerms {
            beyond: CongestionPolicy::PullAhead,
            ..AheadTerms::default()
        }),
    );
    pair
}

#[test]
fn a_burst_of_small_writes_is_no_peer_that_falls_behind() {
    let mut pair = with_room();
    pair.hold_disk(B, true);
    assert_eq!(answered(&mut pair, BURST), BURST);
    pair.pass(Duration::from_millis(50));
    pair.release_disk(B);
    assert!(!pair.saw(A, |event| *event == Event::PeerBehind));
    pair.assert_replicas_equal();
}

/// Each write finds room after a moment, so guests go at the peer's pace. This must be noticed, too.
#[test]
fn guests_that_write_one_after_the_other_do_not_go_at_the_pace_of_the_peer() {
    let mut pair = with_room();
    pair.hold_disk(B, true);
    let count = Engine::WRITES_MAX as u64;
    assert_eq!(answered(&mut pair, count), count);
    for nr in 0..200 {
        let write = pair.write(A, count + nr, 0x11);
        pair.live(Duration::from_millis(2));
        if pair.saw(A, |event| *event == Event::PeerBehind) {
            left_out(&mut pair);
            pair.run();
            assert_eq!(pair.answer(write), OK);
            return;
        }
        pair.end_disk_op(B, 0);
        pair.run();
    }
    panic!("the peer holds them up");
}

/// The same with writes that waited for something else first, so that none arrives while too much is on its way.
#[test]
fn a_resync_target_that_does_nothing_is_left_behind_by_writes_that_were_suspended() {
    let mut pair = Pair::solo();
    pair.written(A, 1, 1);
    pair.connect();
    pair.admin(A, AdminRequest::SuspendIo);
    pair.run();
    pair.hold_disk(B, true);
    let writes: Vec<u64> = (0..2000).map(|nr| pair.write(A, nr, 9)).collect();
    pair.admin(A, AdminRequest::ResumeIo);
    pair.run();
    let last = *writes.last().unwrap();
    assert_eq!(pair.answer(last), None, "memory is bounded");
    pair.live(Duration::from_secs(3));
    for write in writes {
        assert_eq!(pair.answer(write), OK);
    }
}
