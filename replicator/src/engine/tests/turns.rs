//! The peer keeps the order that guests may rely on, and no more than that.

use super::pair::Shape;
use super::*;
use crate::engine::replication::write_order::Turns;

const OK: Option<Result<GuestReply, GuestError>> = Some(Ok(GuestReply::Done));

fn under(protocol: ReplicationProtocol) -> Pair {
    Pair::in_sync_shaped(Shape::under(protocol))
}

#[test]
fn what_a_guest_wrote_after_an_answer_is_not_begun_before_what_was_answered() {
    let mut pair = under(ReplicationProtocol::B);
    pair.hold_disk(B, true);
    let first = [pair.write(A, 1, 0x11), pair.write(A, 2, 0x22)];
    pair.run();
    assert_eq!(first.map(|request| pair.answer(request)), [OK, OK]);
    assert_eq!(pair.disk_ops(B).len(), 2, "neither knew of the other");
    let second = pair.write(A, 3, 0x33);
    pair.run();
    assert_eq!(pair.answer(second), OK);
    assert_eq!(pair.disk_ops(B).len(), 2);
    pair.end_disk_op(B, 1);
    pair.run();
    assert_eq!(pair.disk_ops(B).len(), 1, "one of two is not both");
    pair.end_disk_op(B, 0);
    pair.run();
    assert_eq!(pair.disk_ops(B).len(), 1);
    pair.release_disk(B);
    assert_eq!(pair.disk(B, 3), block(0x33));
}

#[test]
fn the_peer_writes_as_many_at_once_as_a_guest_keeps_in_flight() {
    const DEPTH: u8 = 8;
    let mut pair = under(ReplicationProtocol::A);
    // The first write also waits for the activity log.
    pair.written(A, 0, 1);
    pair.hold_disk(A, true);
    pair.hold_disk(B, true);
    for nr in 0..4 * DEPTH {
        if nr >= DEPTH {
            pair.end_disk_op(A, 0);
            pair.run();
        }
        pair.write(A, u64::from(nr), nr);
        pair.run();
    }
    for _ in 0..4 {
        for left in (1..=DEPTH).rev() {
            assert_eq!(pair.disk_ops(B).len(), usize::from(left));
            pair.end_disk_op(B, 0);
            pair.run();
        }
    }
}

/// The Secondary's disk stands still, and a guest waits for each answer until one does not come. Returns that request.
fn trail(pair: &mut Pair) -> u64 {
    pair.hold_disk(B, true);
    for nr in 0..Turns::AHEAD_MAX {
        pair.written(A, nr % 8, 1);
    }
    let request = pair.write(A, 0, 2);
    pair.run();
    assert_eq!(pair.answer(request), None);
    request
}

fn with_peer_removed() -> Pair {
    let mut pair = Pair::solo();
    pair.connect();
    pair
}

#[test]
fn under_b_guests_are_not_many_turns_ahead() {
    let mut pair = under(ReplicationProtocol::B);
    let request = trail(&mut pair);
    pair.release_disk(B);
    assert_eq!(pair.answer(request), OK);
}

#[test]
fn guests_go_at_the_pace_of_a_peer_that_is_many_turns_behind_before_its_add() {
    let mut pair = with_peer_removed();
    let request = trail(&mut pair);
    for _ in 0..2 {
        pair.end_disk_op(B, 0);
        pair.run();
    }
    assert_eq!(pair.answer(request), OK);
    pair.hold_disk(B, false);
    pair.add_peer(A);
    pair.assert_replicas_equal();
}

#[test]
fn turns_that_were_lost_with_a_session_hold_no_guest() {
    let mut pair = with_peer_removed();
    let request = trail(&mut pair);
    pair.disconnect();
    pair.release_disk(B);
    assert_eq!(pair.answer(request), OK);
    pair.connect();
    pair.run();
    pair.hold_disk(B, true);
    (0..4).for_each(|nr| pair.written(A, nr, 3));
}
