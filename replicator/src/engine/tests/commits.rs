//! A write whose FLUSH is predicted, on disks with a cache. A durable write there makes only itself durable.

use super::flushing::committing;
use super::pair::{DISK_TIMEOUT, Shape};
use super::*;
use crate::protocol::Message;

const DONE: Option<Result<GuestReply, GuestError>> = Some(Ok(GuestReply::Done));

fn flushes(pair: &Pair) -> [usize; 2] {
    [0, 1].map(|at| pair.nodes[at].disk.flushes)
}

fn commit(pair: &mut Pair, nr: u64, byte: u8) {
    pair.written(A, nr, byte);
    pair.flushed(A);
    assert_durable(pair, nr, byte);
}

fn assert_durable(pair: &Pair, nr: u64, byte: u8) {
    for node in [A, B] {
        assert_eq!(pair.durable(node, nr), block(byte), "{node:?}");
    }
}

#[test]
fn a_commit_is_one_frame_and_one_write_on_each_disk() {
    let mut pair = committing(1);
    let before = flushes(&pair);
    let write = pair.write(A, 2, 2);
    let sent = pair.messages_to(B);
    assert!(matches!(sent[..], [Message::Data { terms, .. }] if terms.fua));
    pair.run();
    assert_eq!(pair.answer(write), DONE);
    assert_durable(&pair, 2, 2);
    let flush = pair.flush(A);
    assert_eq!(pair.answer(flush), DONE);
    assert!(pair.queue.is_empty());
    pair.live(Duration::from_secs(2));
    assert_eq!(flushes(&pair), before);
}

#[test]
fn a_lost_session_repeats_no_commit() {
    let mut pair = committing(1);
    commit(&mut pair, 2, 2);
    pair.cut_link();
    pair.run();
    assert_eq!(pair.nodes[0].engine.disk.dirty_blocks(), 0);
}

#[test]
fn a_flush_covers_what_was_written_around_a_predicted_write() {
    let zeroes = GuestKind::Zeroes {
        offset: ByteOffset(4096),
        len: ByteLen(4096),
        may_unmap: false,
        fua: false,
    };
    let mut pair = committing(1);
    pair.guest(A, zeroes);
    pair.run();
    commit(&mut pair, 2, 2);
    assert_durable(&pair, 1, 0);

    let mut pair = committing(1);
    pair.write(A, 2, 2);
    commit(&mut pair, 3, 3);
    assert_durable(&pair, 2, 2);

    let mut pair = committing(2);
    pair.written(A, 2, 2);
    commit(&mut pair, 3, 3);
    assert_durable(&pair, 2, 2);
}

/// interleavings F23: the predictor outlives the session, and the caches do, too.
#[test]
fn the_first_commit_of_a_session_flushes_both_disks() {
    let mut pair = committing(1);
    pair.crash(B);
    pair.restart(B);
    pair.connect();
    let before = flushes(&pair);
    commit(&mut pair, 2, 2);
    assert_eq!(flushes(&pair), before.map(|it| it + 1));
}

/// As a Secondary of an older version does, or one whose disk is slow with FUA.
#[test]
fn a_node_without_durable_writes_flushes_before_it_answers() {
    for node in [A, B] {
        let mut pair = committing(1);
        pair.state(node).engine.allow_durable_writes(false);
        let mut expected = flushes(&pair);
        expected[node.index()] += 1;
        pair.written(A, 2, 2);
        assert_durable(&pair, 2, 2);
        assert_eq!(flushes(&pair), expected);
    }
}

#[test]
fn under_protocols_a_and_b_a_predicted_write_does_not_wait_for_the_peers_disk() {
    for protocol in [ReplicationProtocol::A, ReplicationProtocol::B] {
        let mut pair = Pair::in_sync_shaped(Shape::under(protocol));
        (0..12).for_each(|_| commit(&mut pair, 1, 1));
        pair.hold_disk(B, true);
        pair.written(A, 2, 2);
    }
}

#[test]
fn a_commit_whose_flush_fails_takes_its_replica_out() {
    for node in [A, B] {
        let mut pair = committing(1);
        pair.state(node).disk.fail_next_flush = true;
        let write = pair.write(A, 2, 2);
        pair.run();
        let flush = pair.flush(A);
        pair.run();
        assert_eq!([write, flush].map(|it| pair.answer(it)), [None, None]);
        assert!(pair.has_recorded_failure(node));
    }
}

#[test]
fn a_commit_that_finds_the_secondary_full_costs_it_nothing() {
    let mut pair = committing(1);
    pair.state(B).disk.full = true;
    pair.write(A, 2, 2);
    pair.run();
    pair.crash(B);
    pair.restart(B);
    let facts = pair.facts(B).unwrap();
    assert!(facts.eligible && !facts.lost_volatile);
}

#[test]
fn the_last_replica_outlives_a_failed_commit() {
    let mut pair = committing(1);
    pair.go_solo(A);
    pair.state(A).disk.lost.insert(2);
    let write = pair.write(A, 2, 2);
    pair.run();
    assert_eq!(pair.answer(write), Some(Err(GuestError::Io(DiskError::Io))));
    pair.written(A, 3, 3);
}

/// Both thin pools are full, and hold the write until the peer is removed and the guest has written elsewhere.
#[test]
fn without_durable_writes_the_last_replica_outlives_a_commit_that_began_beside_its_peer() {
    let mut pair = committing(1);
    pair.state(A).engine.allow_durable_writes(false);
    pair.state(A).disk.held_below = 3;
    let write = pair.write(A, 2, 2);
    pair.run();
    pair.go_solo(A);
    pair.written(A, 5, 5);
    pair.state(A).disk.full = true;
    pair.state(A).disk.held_below = 0;
    pair.run();
    let no_space = GuestError::Io(DiskError::NoSpace);
    assert_eq!(pair.answer(write), Some(Err(no_space)));
    pair.state(A).disk.full = false;
    pair.written(A, 2, 2);
}

#[test]
fn a_commit_may_take_as_long_as_a_flush_and_no_longer() {
    let mut pair = committing(1);
    pair.hold_disk(A, true);
    pair.write(A, 2, 2);
    pair.run();
    pair.live(DISK_TIMEOUT * (Engine::SLOW_DISK_TIMEOUTS - 1));
    assert!(!pair.state(A).marked_failed);
    pair.live(DISK_TIMEOUT * 2);
    assert!(pair.state(A).marked_failed);
}
