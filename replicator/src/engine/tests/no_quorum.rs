//! `on-no-quorum = "io-error"`: requests that would wait for a quorum get an error.

use super::pair::Shape;
use super::*;
use crate::engine::request::alignment::ZERO_PART_LEN_MAX;
use crate::engine::request::no_quorum::NO_QUORUM_GRACE;

const FAILING: Shape = Shape {
    error_without_quorum: true,
    ..Shape::SMALL
};

const ERROR: Option<Result<GuestReply, GuestError>> = Some(Err(GuestError::NoQuorum));

#[test]
fn without_a_lease_requests_fail_at_once_and_with_it_they_go_on() {
    let mut pair = Pair::in_sync_shaped(FAILING);
    pair.written(A, 1, 1);
    pair.lapse_lease(A);
    pair.pass(NO_QUORUM_GRACE);
    let (write, read, flush) = (pair.write(A, 1, 2), pair.read(A, 1), pair.flush(A));
    for request in [write, read, flush] {
        assert_eq!(pair.answer(request), ERROR);
    }
    pair.renew_lease(A);
    pair.written(A, 2, 3);
    assert_eq!(pair.read_back(A, 1), block(1), "it was never begun");
    pair.assert_replicas_equal();
}

/// Story: the peer and its disk are silent when the lease ends. No input arrives then, so the engine must have
/// asked for a deadline.
#[test]
fn who_waits_when_the_lease_ends_is_told_then() {
    let mut pair = Pair::in_sync_shaped(FAILING);
    let until = short_lease(&mut pair);
    pair.hold_disk(B, true);
    let write = pair.write(A, 5, 5);
    pair.run();
    assert_eq!(pair.answer(write), None);
    let asked = pair.nodes[0].engine.next_deadline();
    assert!(asked.is_some_and(|asked| asked <= until), "{asked:?}");
    pair.now = until;
    pair.input(A, Input::Tick);
    // A Remove that takes a little longer than the lease must not cause an error.
    pair.now = until.plus(NO_QUORUM_GRACE / 2);
    pair.input(A, Input::Tick);
    assert_eq!(pair.answer(write), None);
    let lost = until.plus(NO_QUORUM_GRACE);
    let asked = pair.nodes[0].engine.next_deadline();
    assert!(asked.is_some_and(|asked| asked <= lost), "{asked:?}");
    pair.now = lost;
    pair.input(A, Input::Tick);
    assert_eq!(pair.answer(write), ERROR);
    // A write that has begun may land on both disks, and later writes land after it.
    pair.renew_lease(A);
    let later = pair.write(A, 5, 6);
    pair.release_disk(B);
    assert_eq!(pair.answer(later), Some(Ok(GuestReply::Done)));
    assert_eq!(pair.read_back(A, 5), block(6));
    pair.assert_replicas_equal();
}

#[test]
fn a_lost_peer_is_waited_for_while_there_is_a_quorum() {
    let mut pair = Pair::in_sync_shaped(FAILING);
    pair.disconnect();
    let write = pair.write(A, 7, 7);
    pair.run();
    assert_eq!(pair.answer(write), None, "its Remove is being decided");
    pair.remove_peer(A);
    pair.run();
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
    // Without a peer in the view no lease is needed.
    pair.lapse_lease(A);
    pair.written(A, 8, 8);
}

#[test]
fn a_new_primary_waits_for_its_first_lease() {
    let mut pair = Pair::in_sync_shaped(FAILING);
    pair.input(
        A,
        Input::Lease {
            until: Instant::ZERO,
        },
    );
    let write = pair.write(A, 1, 1);
    pair.run();
    assert_eq!(pair.answer(write), None);
    pair.renew_lease(A);
    pair.run();
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
}

/// Story: a request arrives while the lease still runs and the peer is gone, so it is held.
#[test]
fn who_is_held_when_the_lease_ends_is_told_then() {
    let mut pair = Pair::in_sync_shaped(FAILING);
    let until = short_lease(&mut pair);
    pair.disconnect();
    let write = pair.write(A, 5, 5);
    pair.run();
    assert_eq!(pair.answer(write), None);
    let asked = pair.nodes[0].engine.next_deadline();
    assert!(
        asked.is_some_and(|asked| asked <= until.plus(NO_QUORUM_GRACE)),
        "{asked:?}"
    );
    lose_quorum(&mut pair, until);
    assert_eq!(pair.answer(write), ERROR);
}

/// Story: a partial write waits for the peer to read a bad block when the lease ends. Its guest gets an error and
/// writes the block again; then the connection breaks. The failed write must not appear later.
#[test]
fn what_failed_before_it_was_begun_never_overwrites_what_came_later() {
    let mut pair = Pair::in_sync_shaped(FAILING);
    pair.written(A, 3, 1);
    pair.flushed(A);
    pair.state(A).disk.bad.insert(3);
    pair.hold_inbox(B, true);
    let until = short_lease(&mut pair);
    let part = GuestKind::Write {
        offset: ByteOffset(3 * BLOCK + 5),
        payload: vec![8; 16].into(),
        fua: false,
    };
    let old = pair.guest(A, part);
    pair.run();
    lose_quorum(&mut pair, until);
    assert_eq!(pair.answer(old), ERROR);
    pair.renew_lease(A);
    let new = pair.write(A, 3, 9);
    pair.cut_link();
    pair.release_inbox(B);
    pair.connect();
    assert_eq!(pair.answer(new), Some(Ok(GuestReply::Done)));
    assert_eq!(pair.read_back(A, 3), block(9));
    pair.assert_replicas_equal();
}

/// The guest gets an error, and what it writes then must not be zeroed later.
#[test]
fn zeroes_that_have_not_begun_are_forgotten_with_what_waits_for_them() {
    let blocks = 40 * ZERO_PART_LEN_MAX / BLOCK;
    let mut pair = Pair::in_sync_shaped(Shape {
        blocks: [blocks; 2],
        ..FAILING
    });
    let until = short_lease(&mut pair);
    pair.hold_disk(B, true);
    let zeroes = pair.guest(
        A,
        GuestKind::Zeroes {
            offset: ByteOffset(0),
            len: ByteLen(blocks * BLOCK),
            may_unmap: true,
            fua: false,
        },
    );
    let behind = pair.read(A, blocks - 1);
    pair.run();
    assert_eq!(pair.snapshot(A).inflight, 2);
    lose_quorum(&mut pair, until);
    assert_eq!((pair.answer(zeroes), pair.answer(behind)), (ERROR, ERROR));
    pair.renew_lease(A);
    let later = pair.write(A, blocks - 1, 5);
    pair.release_disk(B);
    assert_eq!(pair.answer(later), Some(Ok(GuestReply::Done)));
    assert_eq!(pair.read_back(A, blocks - 1), block(5));
    pair.assert_replicas_equal();
}

/// Story: a host stood still for some seconds while a guest wrote. There was a quorum all the time, and the lease was
/// back a moment after the host. But the guest had got an error, and its filesystem was read-only.
#[test]
fn a_process_that_was_stopped_first_tries_to_renew_its_lease() {
    let mut pair = Pair::in_sync_shaped(FAILING);
    let until = short_lease(&mut pair);
    pair.hold_disk(B, true);
    let write = pair.write(A, 5, 5);
    pair.run();
    pair.now = until.plus(NO_QUORUM_GRACE * 2);
    pair.input(A, Input::Tick);
    assert_eq!(pair.answer(write), None);
    pair.renew_lease(A);
    pair.release_disk(B);
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
    pair.assert_replicas_equal();
}

/// Lets time pass until guests get errors. The engine is woken when the lease ends, and again when they are due.
fn lose_quorum(pair: &mut Pair, until: Instant) {
    for now in [until, until.plus(NO_QUORUM_GRACE)] {
        pair.now = now;
        pair.input(A, Input::Tick);
    }
}

fn short_lease(pair: &mut Pair) -> Instant {
    let until = pair.now.plus(Duration::from_millis(100));
    for until in [Instant::ZERO, until] {
        pair.input(A, Input::Lease { until });
    }
    until
}
