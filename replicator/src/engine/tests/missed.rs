//! A Primary's disk fails or an operator takes it (`detach`), and later the same disk comes back
//! (`resync/missed_writes.rs`).

use super::disk::Disk;
use super::own_resync::{attend, get_back};
use super::put_back::{copy_of, put_back};
use super::*;
use crate::types::DeviceIdentity;

/// A's disk was detached. Its guests go on with B's.
pub(super) fn given_up() -> Pair {
    let mut pair = Pair::in_sync();
    for nr in 0..6 {
        pair.written(A, nr * 700, 1);
    }
    pair.flushed(A);
    give_up(&mut pair);
    pair
}

fn give_up(pair: &mut Pair) {
    pair.admin(A, AdminRequest::Leave);
    pair.run();
    leave_and_detach(pair);
}

/// The voters decide that A's disk does not count any more, and it is detached.
fn leave_and_detach(pair: &mut Pair) {
    pair.leave(A);
    let view = pair.view.unwrap();
    pair.input(B, Input::Learned(Box::new(view)));
    pair.run();
    pair.detach(A);
    assert_eq!(pair.snapshot(A).disk, DiskState::Diskless);
    pair.state(A).events.clear();
}

/// Attaches A's disk. Returns how many blocks were copied to it, and whether that was everything.
fn copied(pair: &mut Pair) -> (u64, bool) {
    // What is not durable yet when the copying begins is copied twice.
    pair.flushed(A);
    pair.begin_attach(A);
    get_back(pair);
    let resync = pair.snapshot(A).resync.unwrap();
    (resync.copied_blocks, resync.full)
}

const ALL: (u64, bool) = (4096, true);

#[test]
fn only_what_was_written_meanwhile_is_copied() {
    let mut pair = given_up();
    for nr in [9, 10, 3000] {
        pair.written(A, nr, 9);
    }
    assert_eq!(copied(&mut pair), (3, false));
    // From now on this disk is enough.
    pair.go_solo(A);
    assert_eq!(pair.read_back(A, 3000), block(9));
    assert_eq!(pair.read_back(A, 700), block(1));
}

#[test]
fn nothing_is_copied_if_nothing_was_written() {
    assert_eq!(copied(&mut given_up()), (0, false));
}

/// Whatever is under way when the disk leaves, and although it loses its cache before it comes back.
#[test]
fn a_write_at_the_moment_of_the_detach_is_missed_by_neither_disk() {
    for steps in 0..60 {
        let mut pair = Pair::in_sync();
        for nr in 0..8 {
            pair.write(A, nr * 3, 1);
        }
        pair.step(steps);
        for nr in 4..12 {
            pair.write(A, nr * 3, 2);
        }
        pair.admin(A, AdminRequest::Leave);
        pair.step(steps / 2);
        pair.write(A, 50, 3);
        pair.run();
        pair.write(A, 51, 3);
        leave_and_detach(&mut pair);
        let disk = &mut pair.state(A).disk;
        disk.completed = disk.durable.clone();
        let (blocks, full) = copied(&mut pair);
        assert!(!full && blocks < 100, "{blocks} blocks after {steps} steps");
    }
}

#[test]
fn a_write_at_the_moment_of_the_attach_reaches_both_disks() {
    for pause in 1..12 {
        let mut pair = given_up();
        pair.written(A, 5, 5);
        pair.begin_attach(A);
        let mut writes = Vec::new();
        for nr in 0..60 {
            pair.step(pause);
            attend(&mut pair);
            writes.push(pair.write(A, nr * 2, 6));
        }
        get_back(&mut pair);
        for write in writes {
            assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
        }
        assert!(!pair.snapshot(A).resync.unwrap().full);
    }
}

#[test]
fn the_peer_may_restart_while_the_disk_is_away() {
    let mut pair = given_up();
    pair.written(A, 5, 5);
    pair.crash(B);
    let write = pair.write(A, 6, 6);
    pair.restart(B);
    pair.connect();
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
    assert_eq!(copied(&mut pair), (2, false));
}

/// The marks are gone with the process, and half a copy is taken for no more than it is.
#[test]
fn a_primary_may_die_while_its_disk_gets_what_it_missed() {
    for steps in 0..150 {
        let mut pair = given_up();
        for nr in 0..20 {
            pair.written(A, nr * 5, 9);
        }
        pair.begin_attach(A);
        for _ in 0..steps {
            pair.step(1);
            attend(&mut pair);
        }
        pair.crash(A);
        pair.run();
        pair.restart(A);
        pair.take_over(B);
        pair.state(B).events.clear();
        pair.assert_peer_rejoins(B);
        assert_eq!(pair.disk(A, 95), block(9), "after {steps} steps");
    }
}

/// Story: while A's disk is away, the resource moves to B, and guests write there.
#[test]
fn marks_end_with_the_role() {
    let mut pair = given_up();
    pair.step_down(A);
    pair.run();
    pair.take_over(B);
    pair.written(B, 8, 8);
    pair.attach(A);
    pair.assert_peer_rejoins(B);
    assert_eq!(pair.disk(A, 8), block(8));
}

/// The first attempt to attach it is refused, and only that one knows of the writes.
#[test]
fn a_disk_that_others_wrote_to_gets_everything() {
    let mut pair = given_up();
    pair.state(A).disk.completed.insert(7, block(0x99));
    pair.state(A).filled = true;
    pair.state(A).meta_failing = true;
    pair.begin_attach(A);
    pair.run();
    assert_eq!(pair.snapshot(A).disk, DiskState::Diskless);
    (pair.state(A).filled, pair.state(A).meta_failing) = (false, false);
    assert_eq!(copied(&mut pair), ALL);
}

#[test]
fn another_disk_behind_the_same_metadata_gets_everything() {
    let mut pair = given_up();
    pair.state(A).disk = Disk::default();
    pair.state(A).devices = vec![DeviceIdentity::new("LV", "another")];
    assert_eq!(copied(&mut pair), ALL);
}

/// Disk and metadata are restored from a backup, and the voter store does not know their age.
#[test]
fn an_older_image_of_the_disk_gets_everything() {
    let mut pair = Pair::in_sync();
    let backup = (pair.state(A).disk.clone(), pair.state(A).meta.clone());
    pair.written(A, 5, 5);
    pair.flushed(A);
    give_up(&mut pair);
    (pair.state(A).disk, pair.state(A).meta) = backup;
    assert_eq!(copied(&mut pair), ALL);
}

/// Story: a verify finds a block that differs. The next one is stopped before it comes to that block, or still runs.
#[test]
fn a_disk_that_differed_gets_everything() {
    for stops in [true, false] {
        let mut pair = Pair::in_sync();
        let disk = &mut pair.state(A).disk;
        disk.completed.insert(4095, block(0xbd));
        disk.durable.insert(4095, block(0xbd));
        let verify = AdminRequest::Verify;
        pair.admin(A, verify(VerifyOrder::Start { repair: false }));
        pair.run();
        assert_eq!(pair.snapshot(A).verify.unwrap().differing_blocks, 1);
        pair.admin(A, verify(VerifyOrder::Start { repair: false }));
        if stops {
            pair.admin(A, verify(VerifyOrder::Stop));
        }
        give_up(&mut pair);
        assert_eq!(copied(&mut pair), ALL);
        // Now both are known to be equal.
        give_up(&mut pair);
        assert_eq!(copied(&mut pair), (0, false));
    }
}

/// Story: while A's guests use B's disk, the whole host of B is put back to a backup, and its voter store is new.
#[test]
fn what_a_peer_lost_for_which_nothing_vouches_is_copied() {
    let mut pair = Pair::in_sync();
    pair.written(A, 5, 5);
    pair.flushed(A);
    let backup = copy_of(&pair, B);
    pair.written(A, 5, 6);
    pair.flushed(A);
    give_up(&mut pair);
    pair.crash(B);
    put_back(&mut pair, B, backup);
    pair.begin_attach_as(B, KnownReplicas::default());
    pair.run();
    let view = pair.view.unwrap();
    pair.input(B, Input::Learned(Box::new(view)));
    pair.connect();
    assert_eq!(pair.read_back(A, 5), block(5));
    assert_eq!(copied(&mut pair), ALL);
}

/// An error may have cost more than the write that it was reported for.
#[test]
fn a_disk_that_failed_gets_all_that_was_not_flushed_and_keeps_the_rest() {
    for metadata_fail in [false, true] {
        let mut pair = Pair::in_sync();
        pair.written(A, 4, 4);
        pair.flushed(A);
        pair.written(A, 5, 5);
        pair.fail_disk(A);
        pair.state(A).meta_failing = metadata_fail;
        pair.write(A, 6, 6);
        pair.run();
        leave_and_detach(&mut pair);
        pair.written(A, 7, 7);
        pair.heal_disk(A);
        pair.state(A).meta_failing = false;
        let disk = &mut pair.state(A).disk;
        disk.completed = disk.durable.clone();
        pair.state(B).disk.bad.insert(4);
        assert_eq!(copied(&mut pair), (3, false));
    }
}
