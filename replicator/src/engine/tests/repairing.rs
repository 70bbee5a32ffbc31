//! Bad sectors: the peer serves them, and they are written again.

use super::*;

fn repaired(pair: &Pair) -> u64 {
    pair.snapshot(A).counters.mended_blocks
}

#[test]
fn a_bad_sector_is_served_by_the_peer_and_written_again() {
    let mut pair = Pair::in_sync();
    for nr in 0..8 {
        pair.written(A, nr, 7);
    }
    pair.state(A).disk.bad.extend([3, 5]);
    let offset = ByteOffset(BLOCK);
    let len = ByteLen(6 * BLOCK);
    let read = pair.guest(A, GuestKind::Read { offset, len });
    pair.run();
    let bytes = vec![7; 6 * 4096].into();
    assert_eq!(pair.answer(read), Some(Ok(GuestReply::Data(bytes))));
    assert_eq!(repaired(&pair), 2, "two of the six");
    assert!(pair.state(A).disk.bad.is_empty());
    assert_eq!(pair.snapshot(A).disk, DiskState::UpToDate);
    pair.assert_replicas_equal();
    // From now on A reads the block from its own disk.
    pair.go_solo(A);
    assert_eq!(pair.read_back(A, 3), block(7));
}

/// A guest writes the block that is being repaired: in any order, the guest's bytes must remain.
#[test]
fn repairing_never_undoes_what_a_guest_writes_meanwhile() {
    for steps in 0..40 {
        let mut pair = Pair::in_sync();
        pair.written(A, 3, 1);
        pair.state(A).disk.bad.insert(3);
        let read = pair.read(A, 3);
        pair.step(steps);
        let write = pair.write(A, 3, 2);
        pair.run();
        assert!(matches!(pair.answer(read), Some(Ok(_))));
        assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
        assert_eq!(pair.disk(A, 3), block(2), "after {steps} steps");
        pair.assert_replicas_equal();
    }
}

/// The disk has no spare sectors left. While `status` shows UpToDate for both, operators rely on either node
/// being enough.
#[test]
fn a_disk_that_does_not_take_a_sector_back_is_out() {
    let mut pair = Pair::in_sync();
    pair.written(A, 3, 1);
    pair.state(A).disk.bad.insert(3);
    pair.state(A).disk.lost.insert(3);
    assert_eq!(pair.read_back(A, 3), block(1));
    pair.run();
    assert_eq!(repaired(&pair), 0);
    assert_eq!(pair.snapshot(A).disk, DiskState::Failed);
    pair.leave(A);
    pair.run();
    assert_eq!(pair.read_back(A, 3), block(1));
    pair.written(A, 3, 2);
}

#[test]
fn nothing_is_repaired_while_an_order_holds_writes() {
    let mut pair = Pair::in_sync();
    pair.written(A, 3, 1);
    pair.admin(A, AdminRequest::SuspendIo);
    pair.run();
    pair.state(A).disk.bad.insert(3);
    assert_eq!(pair.read_back(A, 3), block(1));
    assert_eq!(repaired(&pair), 0);
    assert_eq!(pair.snapshot(A).suspension, Some(Suspension::Settled));
    pair.admin(A, AdminRequest::ResumeIo);
    pair.run();
    assert_eq!(repaired(&pair), 1);
}

/// The repair is interrupted at every step: the next read starts it again.
#[test]
fn what_is_interrupted_is_repaired_by_the_next_read() {
    for steps in 0..30 {
        let mut pair = Pair::in_sync();
        pair.written(A, 3, 1);
        pair.state(A).disk.bad.insert(3);
        pair.read(A, 3);
        pair.step(steps);
        pair.cut_link();
        pair.run();
        pair.connect();
        pair.run();
        if pair.snapshot(A).disk == DiskState::UpToDate {
            assert_eq!(pair.read_back(A, 3), block(1), "after {steps} steps");
            assert!(pair.state(A).disk.bad.is_empty());
            pair.assert_replicas_equal();
        }
    }
}
