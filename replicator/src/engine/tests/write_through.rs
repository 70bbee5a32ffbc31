//! Disks that are said to have no volatile cache. Those of these tests have one all the same.

use super::*;

const DONE: Option<Result<GuestReply, GuestError>> = Some(Ok(GuestReply::Done));

fn report(pair: &mut Pair, node: NodeId, write_through: bool) {
    pair.state(node).engine.set_write_through(write_through);
    pair.input(node, Input::Tick);
    pair.run();
}

/// Block 1 was written before, and is durable.
fn writing_through() -> Pair {
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 1);
    report(&mut pair, A, true);
    report(&mut pair, B, true);
    pair.flushed(A);
    assert_durable(&pair, 1, 1);
    pair
}

fn assert_durable(pair: &Pair, nr: u64, byte: u8) {
    for node in [A, B] {
        assert_eq!(pair.durable(node, nr), block(byte), "{node:?}");
    }
}

fn zero(pair: &mut Pair, nr: u64) {
    let zeroes = GuestKind::Zeroes {
        offset: ByteOffset(nr * BLOCK),
        len: ByteLen(BLOCK),
        may_unmap: false,
        fua: false,
    };
    pair.guest(A, zeroes);
    pair.run();
}

#[test]
fn a_commit_takes_one_round_trip_and_no_flush_even_beside_other_writes() {
    let mut pair = writing_through();
    let flushes = |pair: &Pair| [0, 1].map(|at| pair.nodes[at].disk.flushes);
    let before = flushes(&pair);
    pair.written(A, 2, 2);
    assert_durable(&pair, 2, 2);
    pair.write(A, 3, 3);
    let flush = pair.flush(A);
    assert_eq!(pair.answer(flush), DONE);
    pair.run();
    assert_eq!(flushes(&pair), before);
}

#[test]
fn zeroes_still_need_a_flush() {
    let mut pair = writing_through();
    zero(&mut pair, 1);
    pair.written(A, 2, 2);
    pair.flushed(A);
    assert_durable(&pair, 1, 0);
}

#[test]
fn a_cache_on_either_node_ends_durable_writes_and_loses_none_under_way() {
    for node in [A, B] {
        let mut pair = writing_through();
        pair.write(A, 2, 2);
        report(&mut pair, node, false);
        assert_durable(&pair, 2, 2);
        pair.written(A, 3, 3);
        assert_durable(&pair, 3, 0);
        pair.flushed(A);
        assert_durable(&pair, 3, 3);
    }
}

#[test]
fn a_flush_is_not_believed_before_the_durable_write_beside_it() {
    for node in [A, B] {
        for fails in [false, true] {
            let mut pair = writing_through();
            zero(&mut pair, 1);
            pair.hold_disk(node, true);
            let flush = pair.flush(A);
            pair.write(A, 2, 2);
            pair.run();
            assert_eq!(pair.disk_ops(node)[0], &DiskCommand::Flush);
            pair.end_disk_op(node, 0);
            pair.run();
            assert_eq!(pair.answer(flush), None);
            pair.state(node).disk.fail_next_flush = fails;
            pair.release_disk(node);
            assert_eq!(pair.answer(flush) == DONE, !fails);
            assert_eq!(pair.has_recorded_failure(node), fails);
        }
    }
}

#[test]
fn a_full_secondary_is_not_written_off_but_records_that_a_cache_may_be_lost() {
    for is_dirty in [false, true] {
        let mut pair = writing_through();
        if is_dirty {
            zero(&mut pair, 1);
        }
        pair.state(B).disk.full = true;
        let write = pair.write(A, 2, 2);
        pair.run();
        assert_eq!(pair.answer(write), None);
        assert!(!pair.state(B).marked_failed);
        pair.crash(B);
        pair.restart(B);
        assert_eq!(pair.facts(B).unwrap().lost_volatile, is_dirty);
    }
}

#[test]
fn a_full_secondary_is_not_written_off_by_the_flush_beside_the_write() {
    let mut pair = writing_through();
    pair.written(A, 2, 2);
    pair.hold_disk(B, true);
    pair.live(Engine::IDLE_ROUND_AFTER + Duration::from_millis(50));
    pair.write(A, 3, 3);
    pair.run();
    assert_eq!(pair.disk_ops(B)[0], &DiskCommand::Flush);
    pair.end_disk_op(B, 0);
    pair.run();
    pair.state(B).disk.full = true;
    pair.release_disk(B);
    assert!(!pair.state(B).marked_failed);
}

#[test]
fn the_last_replica_outlives_a_failed_write() {
    let mut pair = writing_through();
    pair.go_solo(A);
    pair.state(A).disk.lost.insert(2);
    let write = pair.write(A, 2, 2);
    pair.run();
    assert_eq!(pair.answer(write), Some(Err(GuestError::Io(DiskError::Io))));
    pair.written(A, 3, 3);
}
