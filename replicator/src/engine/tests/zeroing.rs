//! Zeroes over much of a volume: what goes on meanwhile, and what waits.

use std::collections::BTreeMap;

use super::pair::Shape;
use super::*;
use crate::engine::request::alignment::ZERO_PART_LEN_MAX;
use crate::types::RequestId;

/// Blocks in a part of zeroes.
const PART: u64 = ZERO_PART_LEN_MAX / BLOCK;
/// Most parts of zeroes under way.
const UNDER_WAY: u64 = Engine::ZERO_BLOCKS_MAX / PART;

/// A volume of this many parts of zeroes.
fn of_parts(parts: u64) -> Shape {
    Shape {
        blocks: [parts * PART; 2],
        ..Shape::SMALL
    }
}

/// Zeroes from block `start` up to, not including, block `end`.
fn zeroes(start: u64, end: u64) -> GuestKind {
    GuestKind::Zeroes {
        offset: ByteOffset(start * BLOCK),
        len: ByteLen((end - start) * BLOCK),
        may_unmap: true,
        fua: false,
    }
}

fn write(start: u64, count: u64, value: u8) -> GuestKind {
    GuestKind::Write {
        offset: ByteOffset(start * BLOCK),
        payload: vec![value; usize::try_from(count * BLOCK).unwrap()].into(),
        fua: false,
    }
}

const DONE: Option<Result<GuestReply, GuestError>> = Some(Ok(GuestReply::Done));

/// A guest discards a large disk, and the database on the next one goes on.
#[test]
fn zeroes_hold_up_only_what_is_for_the_same_blocks() {
    let mut pair = Pair::in_sync_shaped(of_parts(1600));
    let elsewhere = 1500 * PART;
    for node in [A, B] {
        pair.state(node).disk.held_below = elsewhere;
    }
    let asked = [0, 500, 1000].map(|part| pair.guest(A, zeroes(part * PART, (part + 500) * PART)));
    pair.run();
    for node in [A, B] {
        pair.end_disk_op(node, 0);
    }
    pair.run();
    assert_eq!(pair.disk_ops(A).len() as u64, UNDER_WAY);
    pair.written(A, elsewhere, 7);
    assert_eq!(pair.read_back(A, elsewhere), block(7));
    let flush = pair.flush(A);
    for node in [A, B] {
        pair.state(node).disk.held_below = 0;
    }
    while asked.iter().any(|it| pair.answer(*it).is_none()) {
        pair.step(1);
        assert_eq!(pair.nodes[0].engine.may_admit(), Ok(()));
    }
    assert_eq!(asked.map(|it| pair.answer(it)), [DONE, DONE, DONE]);
    let place = |request| pair.answered.iter().position(|it| *it == request);
    assert_eq!(pair.answer(flush), DONE);
    assert!(place(flush) < place(asked[0]), "it waits for few parts");
}

/// A disk of terabytes is zeroed for hours. Meanwhile other guests trim theirs, and the beginning is used again.
#[test]
fn short_requests_and_what_was_passed_do_not_wait_for_the_end_of_a_long_one() {
    let mut pair = Pair::in_sync_shaped(of_parts(400));
    let long = pair.guest(A, zeroes(0, 300 * PART));
    let behind = pair.write(A, 20 * PART, 7);
    let short = pair.guest(A, zeroes(350 * PART, 350 * PART + 1));
    while [behind, short].iter().any(|it| pair.answer(*it).is_none()) {
        pair.step(1);
    }
    assert_eq!(pair.answer(long), None);
    pair.run();
    assert_eq!(pair.answer(long), DONE);
    assert_eq!(pair.read_back(A, 20 * PART), block(7));
    pair.assert_replicas_equal();
}

/// Oracle: the requests, one after the other. Each read returns what it would then, and both disks end like that.
#[test]
fn requests_for_the_same_blocks_take_effect_in_their_order() {
    const PARTS: usize = 40;
    for seed in 1..40_usize {
        let mut chance = seed;
        let mut roll = |below: usize| {
            chance = chance.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
            (chance >> 33) % below
        };
        let mut pair = Pair::in_sync_shaped(of_parts(PARTS as u64));
        let mut image: BTreeMap<u64, Vec<u8>> = BTreeMap::new();
        let mut reads = Vec::new();
        for value in 1..60 {
            // All blocks are next to the edge of a part, so that requests often meet.
            let mut edge = || (roll(PARTS - 1) + 1) as u64 * PART + roll(3) as u64 - 1;
            let (start, other) = (edge(), edge());
            let count = roll(3) as u64 + 1;
            match roll(4) {
                0 => {
                    let (start, end) = (start.min(other), start.max(other) + 1);
                    image.retain(|nr, _| !(start..end).contains(nr));
                    pair.guest(A, zeroes(start, end));
                }
                1 => {
                    let offset = ByteOffset(start * BLOCK);
                    let len = ByteLen(count * BLOCK);
                    let expected: Vec<u8> = (start..start + count)
                        .flat_map(|nr| image.get(&nr).cloned().unwrap_or_else(|| block(0)))
                        .collect();
                    reads.push((pair.guest(A, GuestKind::Read { offset, len }), expected));
                }
                _ => {
                    image.extend((start..start + count).map(|nr| (nr, block(value))));
                    pair.guest(A, write(start, count, value));
                }
            }
            for _ in 0..roll(12) {
                pair.step_any(&mut roll);
            }
        }
        pair.run();
        for (read, expected) in reads {
            let expected = Some(Ok(GuestReply::Data(expected.into())));
            assert!(pair.answer(read) == expected, "seed {seed}, read {read}");
        }
        for node in &pair.nodes {
            assert!(node.disk.completed == image, "seed {seed}");
            assert!(node.unanswered.is_empty());
        }
    }
}

/// Guests are held until then, and both orders are given up after some seconds.
#[test]
fn a_snapshot_and_the_end_of_a_role_wait_only_for_zeroes_under_way() {
    let orders = [
        (AdminRequest::SuspendIo, AdminRequest::ResumeIo),
        (AdminRequest::Quiesce(QUIET), AdminRequest::Unquiesce(QUIET)),
    ];
    for (hold, go_on) in orders {
        let mut pair = Pair::in_sync_shaped(of_parts(100));
        let last = 100 * PART - 1;
        pair.written(A, last, 7);
        let asked = pair.guest(A, zeroes(0, 100 * PART));
        let behind = pair.write(A, last, 8);
        pair.admin(A, hold);
        pair.run();
        let settled = pair.snapshot(A).suspension == Some(Suspension::Settled);
        assert!(settled || pair.saw(A, |event| *event == Event::Quiesced(QUIET)));
        assert_eq!((pair.answer(asked), pair.answer(behind)), (None, None));
        assert_eq!(
            (pair.disk(A, last), pair.disk(B, last)),
            (block(7), block(7))
        );
        pair.admin(A, go_on);
        pair.run();
        assert_eq!((pair.answer(asked), pair.answer(behind)), (DONE, DONE));
        assert_eq!(pair.read_back(A, last), block(8));
        pair.assert_replicas_equal();
    }
}

/// A guest is killed while a snapshot is taken, and started again. Its disk must be as it was, and must answer.
#[test]
fn zeroes_that_pause_for_a_snapshot_are_forgotten_with_their_client() {
    let mut pair = Pair::in_sync_shaped(of_parts(100));
    let last = 100 * PART - 1;
    pair.written(A, last, 7);
    let gone = [pair.guest(A, zeroes(0, 100 * PART)), pair.write(A, last, 8)];
    pair.admin(A, AdminRequest::SuspendIo);
    pair.run();
    assert_eq!(pair.state(A).engine.suspended_bytes(), 4096);
    let of_next = pair.read(A, last);
    pair.run();
    assert_eq!(pair.answer(of_next), None);
    for request in gone {
        pair.input(A, Input::GuestGone(RequestId(request)));
        assert_eq!(pair.answer(request), Some(Err(GuestError::Forgotten)));
    }
    pair.run();
    assert_eq!(
        pair.answer(of_next),
        Some(Ok(GuestReply::Data(block(7).into())))
    );
    pair.admin(A, AdminRequest::ResumeIo);
    pair.run();
    assert_eq!(pair.read_back(A, last), block(7));
    pair.assert_replicas_equal();
}

/// The guest gets an error anyway. On a full filesystem thousands of further parts would fail, too.
#[test]
fn zeroes_end_at_the_first_error() {
    let mut pair = Pair::in_sync_shaped(of_parts(100));
    pair.go_solo(A);
    pair.run();
    pair.fail_disk(A);
    let asked = pair.guest(A, zeroes(0, 100 * PART));
    pair.run();
    let error = Some(Err(GuestError::Io(DiskError::Io)));
    assert_eq!(pair.answer(asked), error);
    assert_eq!(pair.snapshot(A).counters.io_errors, UNDER_WAY);
    pair.heal_disk(A);
    pair.written(A, 1, 1);
}

/// Under protocols A and B zeroes are acknowledged before the peer's disk has them, as far as there is room.
#[test]
fn zeroes_that_a_slow_peer_lacks_leave_room_for_writes() {
    for protocol in [ReplicationProtocol::A, ReplicationProtocol::B] {
        let mut pair = Pair::in_sync_shaped(Shape {
            protocol,
            ..of_parts(60)
        });
        pair.hold_disk(B, true);
        pair.guest(A, zeroes(0, 50 * PART));
        pair.run();
        pair.written(A, 59 * PART, 7);
    }
}

/// The view does without the peer, which catches up. Zeroes take no memory until it has them.
#[test]
fn zeroes_that_a_resync_target_lacks_hold_up_no_write_and_not_for_long() {
    let mut pair = Pair::in_sync_shaped(of_parts(60));
    pair.go_solo(A);
    pair.written(A, 1, 1);
    pair.connect();
    pair.hold_disk(B, true);
    let asked = pair.guest(A, zeroes(0, UNDER_WAY * PART));
    pair.run();
    assert_eq!(pair.answer(asked), DONE);
    pair.written(A, 59 * PART, 2);
    let more = pair.guest(A, zeroes(UNDER_WAY * PART, 50 * PART));
    pair.run();
    assert_eq!(pair.answer(more), None, "at the pace of the target");
    pair.live(Duration::from_secs(3));
    assert_eq!(pair.answer(more), DONE, "which does nothing");
}

/// Two guests zero a disk of terabytes. A peer that returns meanwhile gets time to answer, and catches up.
#[test]
fn a_peer_that_returns_during_long_zeroes_is_not_left_behind() {
    let mut pair = Pair::in_sync_shaped(of_parts(200));
    pair.go_solo(A);
    let last = 200 * PART - 1;
    pair.written(A, last, 7);
    let asked = [0, 1].map(|_| pair.guest(A, zeroes(0, 199 * PART)));
    pair.hold_disk(A, true);
    pair.live(Duration::from_secs(3));
    pair.hold_disk(A, false);
    pair.connect();
    assert_eq!(asked.map(|it| pair.answer(it)), [DONE, DONE]);
    pair.add_peer(A);
    assert_eq!(pair.disk(B, last), block(7));
    pair.assert_replicas_equal();
}

/// Otherwise a resync would go at its slowest pace, for the sake of guests, until a whole disk is zeroed.
#[test]
fn long_zeroes_that_get_on_do_not_count_as_a_write_that_waits() {
    let mut pair = Pair::in_sync_shaped(of_parts(100));
    let asked = pair.guest(A, zeroes(0, 100 * PART));
    pair.pass(Duration::from_secs(1));
    let later = pair.now;
    // Some parts end on both disks, and others begin.
    pair.step(100);
    assert_eq!(pair.answer(asked), None);
    assert!(pair.state(A).engine.guests.oldest_write() > Some(later));
}
