//! Metadata that a disk cannot write or read.

use super::disk::Area;
use super::pair::{Pending, Shape};
use super::*;
use crate::meta::layout::{BITMAP_OFFSET, SUPERBLOCK_OFFSETS};
use crate::meta::superblock::unreadable_page;
use crate::meta::{BITS_PER_PAGE, MetaOptions, Superblock};
use crate::types::{BlockCount, DiskError};

/// Metadata writes that waited behind a failed one were dropped, and must not reach the disk in any other way.
///
/// A copies everything to a new disk of B. Some of the marks for that cannot be written, so the record that names
/// their base is dropped. If the record of the failure named the base all the same, A would take the blank disk
/// for one that lacks only the marked blocks, and the pair would be in sync with zeroes.
#[test]
fn marks_that_are_not_on_disk_are_relative_to_nobody() {
    let mut pair = Pair::in_sync();
    for nr in 0..50 {
        pair.written(A, nr, 3);
    }
    pair.flushed(A);
    // After this, neither a mark nor the activity log mentions these blocks.
    pair.step_down(A);
    pair.run();
    pair.recover(A);
    pair.run();
    pair.go_solo(A);
    pair.crash(B);
    pair.replace_disk(B, true);
    pair.restart(B);
    pair.state(A).meta_held = true;
    pair.state(B).meta_held = true;
    pair.start_link();
    pair.run();
    assert!(pair.meta_ops(A) > 1, "the marks, then whose they are");
    pair.fail_meta_ops(A);
    pair.state(A).meta_held = false;
    pair.run();
    assert!(pair.saw(A, |event| matches!(event, Event::DiskFailed(_))));

    // B had not recorded anything yet.
    pair.crash(B);
    pair.state(B).meta_held = false;
    pair.crash(A);
    pair.restart(B);
    pair.restart(A);
    pair.take_over(A);
    pair.assert_peer_rejoins(A);
}

/// The power was cut while the only replica wrote its metadata, and the disk cannot read that sector until it is
/// written again. Everything else is intact: the replica serves, with everything marked that the sector may have
/// marked.
#[test]
fn one_sector_that_cannot_be_read_does_not_cost_the_replica() {
    let layout =
        crate::meta::Layout::for_volume(BlockCount(4096), MetaOptions::with_slots(67)).unwrap();
    let places = [
        ("a superblock copy", 0),
        ("the other one", 508 << 10),
        ("the activity log", layout.activity_log_page(1).0),
        ("the bitmap", 512 << 10),
    ];
    for (what, place) in places {
        let mut pair = Pair::solo();
        pair.written(A, 7, 3);
        pair.flushed(A);
        pair.lose_power(A);
        pair.state(A).meta_bad.insert(place);
        pair.restart(A);
        pair.recover(A);
        assert_eq!(pair.read_back(A, 7), block(3), "{what}");
        pair.assert_peer_rejoins(A);
    }
}

/// The disk of the only copy loses writes in a failed flush, and this is recorded. Then it cannot read that record, and
/// the older one says that everything since the boot is still there.
#[test]
fn lost_writes_count_even_if_the_record_of_them_cannot_be_read() {
    let mut pair = Pair::solo();
    pair.written(A, 1, 1);
    pair.state(A).disk.fail_next_flush = true;
    pair.flush(A);
    pair.run();
    assert_ne!(pair.durable(A, 1), block(1), "its disk lost it");
    pair.step_down(A);
    pair.detach(A);
    let boots = SUPERBLOCK_OFFSETS.map(|at| {
        let page = pair.state(A).meta.page(at);
        Superblock::decode(page).unwrap().boot_id
    });
    let newer = usize::from(boots[1] == 0);
    assert_eq!((boots[newer], boots[1 - newer]), (0, 1));
    let lost = SUPERBLOCK_OFFSETS[newer].0;
    pair.state(A).meta_bad.insert(lost);
    pair.attach(A);
    assert!(pair.facts(A).unwrap().lost_volatile);
}

/// The metadata fail together with the disk, so only the voter store knows of the loss. Simulator, seed 7200000013635:
/// attached again in the same boot, the replica served as if it had everything.
#[test]
fn lost_writes_count_even_if_the_record_of_them_cannot_be_written() {
    for (protocol, restarts) in [
        (ReplicationProtocol::C, false),
        (ReplicationProtocol::C, true),
        (ReplicationProtocol::A, false),
        (ReplicationProtocol::A, true),
    ] {
        let mut pair = Pair::in_sync_shaped(Shape::under(protocol));
        if protocol == ReplicationProtocol::A {
            // The peer counts, but only A has the write.
            pair.hold_inbox(B, true);
        } else {
            pair.go_solo(A);
        }
        pair.written(A, 1, 1);
        pair.state(A).disk.fail_next_flush = true;
        pair.state(A).meta_failing = true;
        pair.flush(A);
        // A's disk is not flushed before the peer has the write or is gone.
        pair.cut_link();
        pair.run();
        assert_ne!(pair.disk(A, 1), block(1), "its disk lost it");
        assert!(!pair.nodes[0].marked_failed, "no other copy has it");
        if !restarts {
            pair.step_down(A);
            pair.detach(A);
        }
        // The first attach records it in the metadata, for the next one.
        pair.state(A).meta_failing = false;
        for _ in 0..2 {
            if restarts {
                pair.crash(A);
            }
            pair.attach(A);
            let facts = pair.facts(A).unwrap();
            assert!(facts.eligible && facts.lost_volatile, "{facts:?}");
            assert_eq!(pair.recovered(A).bitmap.count(), BlockCount(4096));
            pair.detach(A);
        }
    }
}

/// Neither the metadata nor the voter store can record the loss in time: the one fails with the disk, the other hangs.
/// Then only the process knows what guests must be told when the disk is attached again.
#[test]
fn lost_writes_count_before_anything_has_recorded_them() {
    let mut pair = Pair::solo();
    pair.written(A, 1, 1);
    let recorded = pair.nodes[0].opened_in;
    pair.state(A).disk.fail_next_flush = true;
    pair.state(A).meta_failing = true;
    pair.flush(A);
    pair.run();
    assert_ne!(pair.disk(A, 1), block(1), "its disk lost it");
    pair.step_down(A);
    pair.detach(A);
    pair.state(A).meta_failing = false;
    pair.state(A).opened_in = recorded;
    pair.attach(A);
    let facts = pair.facts(A).unwrap();
    assert!(facts.eligible && facts.lost_volatile, "{facts:?}");
}

/// The same on a Secondary, whose peer dies then. It must not serve without what the flush lost.
#[test]
fn a_failure_counts_before_anything_has_recorded_it() {
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 1);
    pair.state(B).disk.fail_next_flush = true;
    pair.state(B).meta_failing = true;
    pair.flush(A);
    pair.run();
    assert_ne!(pair.disk(B, 1), block(1), "its disk lost it");
    pair.crash(A);
    pair.detach(B);
    pair.state(B).meta_failing = false;
    pair.state(B).opened_in = None;
    pair.attach(B);
    assert!(pair.facts(B).unwrap().lost_volatile);
}

/// A's disk failed, and a Remove that was on its way made it the last copy. The voter store is slow, and still says
/// that it failed.
#[test]
fn a_failed_replica_that_became_the_last_copy_is_attached_as_such() {
    let mut pair = Pair::in_sync();
    pair.written(A, 1, 1);
    pair.state(A).disk.fail_next_flush = true;
    pair.flush(A);
    pair.run();
    assert!(pair.nodes[0].marked_failed);
    pair.remove_peer(A);
    pair.run();
    pair.step_down(A);
    pair.detach(A);
    pair.state(A).marked_failed = true;
    pair.attach(A);
    let facts = pair.facts(A).unwrap();
    assert!(facts.eligible && facts.lost_volatile, "{facts:?}");
}

/// A's disk failed, and the view counts on B alone. A flush fails there, too, and B's daemon dies before it hears of
/// that view. If both replicas were recorded as failed, nobody could serve without force.
#[test]
fn a_last_copy_that_dies_before_it_knows_that_it_is_one_has_not_failed() {
    let mut pair = Pair::in_sync();
    pair.fail_disk(A);
    let write = pair.write(A, 6, 6);
    pair.run();
    pair.leave(A);
    pair.run();
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
    pair.state(B).disk.fail_next_flush = true;
    pair.flush(A);
    pair.run();
    assert_eq!(pair.snapshot(B).disk, DiskState::Failed);
    pair.crash(B);
    pair.attach(B);
    let facts = pair.facts(B).unwrap();
    assert!(facts.eligible && facts.lost_volatile, "{facts:?}");
}

/// The disk returns nothing at all. That may pass, so the attach is tried again, unlike with damaged metadata.
#[test]
fn metadata_of_which_nothing_can_be_read_are_not_called_damaged() {
    let mut pair = Pair::in_sync();
    pair.disconnect();
    pair.crash(A);
    pair.state(A).meta_bad.extend((0..1 << 20).step_by(4096));
    pair.begin_attach(A);
    pair.run();
    let refused = Event::Attached(Err(AttachError::Disk(DiskError::Io)));
    assert!(pair.saw(A, |event| *event == refused));
    pair.state(A).meta_bad.clear();
    pair.restart(A);
}

/// The storage lost a page with marks of what B missed, and returns zeroes. The superblock shows that the page
/// was written.
#[test]
fn marks_that_the_disk_lost_are_not_taken_for_none() {
    let mut pair = Pair::solo();
    pair.written(A, 7, 3);
    pair.flushed(A);
    // The replica is detached in order, so that the activity log is empty.
    pair.step_down(A);
    pair.detach(A);
    pair.state(A).meta.pages.remove(&BITMAP_OFFSET.0);
    pair.restart(A);
    pair.recover(A);
    pair.assert_peer_rejoins(A);
}

/// Like above, but the metadata could not be written for a moment, and the same process has attached the replica again
/// since.
#[test]
fn marks_that_the_disk_lost_are_missed_after_a_fault_that_has_passed() {
    let mut pair = Pair::solo();
    pair.run();
    pair.state(A).meta_failing = true;
    pair.write(A, 1, 1);
    pair.run();
    assert!(pair.saw(A, |event| matches!(event, Event::DiskFailed(_))));
    pair.step_down(A);
    pair.detach(A);
    pair.state(A).meta_failing = false;
    pair.attach(A);
    pair.recover(A);
    pair.connect();
    pair.add_peer(A);
    pair.go_solo(A);
    pair.written(A, 7, 3);
    pair.flushed(A);
    pair.step_down(A);
    pair.detach(A);
    let marked = |pair: &Pair| pair.recovered(A).bitmap.count();
    assert!(marked(&pair) < BlockCount(4096), "few are marked");
    pair.state(A).meta.pages.remove(&BITMAP_OFFSET.0);
    assert_eq!(marked(&pair), BlockCount(4096));
}

/// Like above, but the attach that marks every block for it is interrupted. The pages that it has written by then must
/// not count in place of the lost one.
#[test]
fn marks_that_the_disk_lost_are_missed_until_all_others_are_written() {
    let blocks = 4 * BITS_PER_PAGE;
    let shape = Shape {
        blocks: [blocks; 2],
        ..Shape::SMALL
    };
    for steps in 0..10 {
        let mut pair = Pair::in_sync_shaped(shape);
        pair.go_solo(A);
        // This mark is in the last page of the bitmap and of the area.
        pair.written(A, blocks - 1, 3);
        pair.flushed(A);
        pair.step_down(A);
        pair.detach(A);
        assert_eq!(pair.recovered(A).bitmap.written_pages(), 1);
        let last = pair.state(A).meta.len.0 - 4096;
        assert!(pair.state(A).meta.pages.remove(&last).is_some());
        pair.begin_attach(A);
        pair.step(steps);
        let mut landed = 0;
        pair.crash_with(A, || {
            landed += 1;
            landed < 4
        });
        assert_eq!(pair.recovered(A).bitmap.count().0, blocks, "{steps}");
    }
}

/// The worst that a power cut can leave while `written` is being written: those pages are torn, and so is every page
/// that is only in the disk's cache.
fn torn(disk: &Area, cache: &Area, written: &[MetaPage]) -> Area {
    let cached = cache.pages.iter();
    let cached = cached.filter(|(at, page)| disk.pages.get(*at) != Some(*page));
    let written = written.iter().map(|page| page.offset.0);
    let mut left = disk.clone();
    for at in cached.map(|(at, _)| *at).chain(written) {
        left.pages.insert(at, unreadable_page().to_vec().into());
    }
    left
}

/// Story: a process is killed between a write of its metadata and the flush behind it. The next one reads that write
/// from the disk's cache, and then the power goes. Simulator, seed 7400000009061: the next process had begun to write
/// the other superblock copy, so both were torn. Marks were lost in the same way, once the activity log was emptied.
#[test]
fn what_an_attach_reads_from_a_cache_is_on_the_disk_before_it_writes() {
    for steps in 0..12 {
        let mut pair = Pair::in_sync();
        pair.hold_inbox(B, true);
        pair.write(A, 9, 9);
        pair.run();
        pair.crash(A);
        pair.release_inbox(B);
        assert_eq!(pair.differing(), [9], "only the activity log says so");
        pair.begin_attach(A);
        pair.step(steps);
        let mut disk = pair.state(A).meta.clone();
        pair.step(1);
        pair.crash(A);
        pair.begin_attach(A);
        while let Some(next) = pair.queue.front().cloned() {
            let mut cut = pair.clone();
            pair.step(1);
            let (0, Pending::Meta(_, MetaRequest::Write(pages))) = next else {
                continue;
            };
            cut.state(A).meta = torn(&disk, &cut.nodes[0].meta, &pages);
            cut.assert_dirty_superset();
            // Writing a page makes only that page durable (FUA).
            if pages.is_empty() {
                disk = pair.state(A).meta.clone();
            }
            for page in pages {
                disk.write(page);
            }
            cut.state(A).meta = disk.clone();
            cut.assert_dirty_superset();
        }
    }
}
