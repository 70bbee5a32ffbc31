//! The integrity map: a disk that returns wrong data is noticed, and one that returns right data never is.

use std::collections::BTreeMap;

use super::pair::Shape;
use super::random::Random;
use super::*;
use crate::meta::integrity::{MapPageNr, SUMS_PER_PAGE};
use crate::types::{BlockIndex, ReplicationProtocol};

const CHECKED: Shape = Shape {
    integrity: true,
    ..Shape::SMALL
};
/// By then every page is closed.
const RESTED: Duration = Duration::from_secs(2 * Engine::MAP_REST.as_secs() + 1);

/// Changes a block of `node`'s disk below the engine.
fn spoil(pair: &mut Pair, node: NodeId, nr: u64, byte: u8) {
    let disk = &mut pair.state(node).disk;
    disk.completed.insert(nr, block(byte));
    disk.durable.insert(nr, block(byte));
}

fn corrupt_blocks(pair: &Pair, node: NodeId) -> Vec<u64> {
    let events = pair.nodes[node.index()].events.iter();
    let block = |event: &Event| match event {
        Event::BlockCorrupt(block) => Some(block.0),
        _ => None,
    };
    events.filter_map(block).collect()
}

fn alone(shape: Shape) -> Pair {
    let mut pair = Pair::shaped(shape);
    pair.found(A);
    pair
}

fn read_error(pair: &mut Pair, nr: u64) -> Option<GuestError> {
    let read = pair.read(A, nr);
    pair.run();
    pair.answer(read).expect("it is answered").err()
}

fn verify(pair: &mut Pair) -> VerifyReport {
    pair.admin(
        A,
        AdminRequest::Verify(VerifyOrder::Start { repair: false }),
    );
    pair.run();
    pair.snapshot(A).verify.expect("one began")
}

fn place_of(pair: &Pair, nr: u64) -> u64 {
    let layout = pair.recovered(A).superblock.current().layout().unwrap();
    layout.map_page(MapPageNr::of(BlockIndex(nr))).0
}

const CORRUPT: Option<GuestError> = Some(GuestError::Io(DiskError::Corrupt));

/// Bit rot leaves anything, a lost write the old content, and a misdirected one both.
#[test]
fn wrong_data_are_served_by_the_peer_and_written_again() {
    for wrong in [0xbd, 1, 0] {
        let mut pair = Pair::in_sync_shaped(CHECKED);
        pair.written(A, 3, 1);
        pair.written(A, 3, 2);
        spoil(&mut pair, A, 3, wrong);
        assert_eq!(pair.read_back(A, 3), block(2));
        assert_eq!(pair.disk(A, 3), block(2));
        assert_eq!(corrupt_blocks(&pair, A), [3]);
        let counters = pair.snapshot(A).counters;
        assert_eq!((counters.checksum_errors, counters.mended_blocks), (1, 1));
        assert_eq!(pair.snapshot(A).disk, DiskState::UpToDate);
    }
}

#[test]
fn a_copy_of_the_peer_that_is_wrong_too_is_neither_served_nor_copied() {
    let mut pair = Pair::in_sync_shaped(CHECKED);
    pair.written(A, 3, 1);
    spoil(&mut pair, A, 3, 0xaa);
    spoil(&mut pair, B, 3, 0xbb);
    assert_eq!(read_error(&mut pair, 3), CORRUPT);
    verify(&mut pair);
    assert_eq!(
        (pair.disk(A, 3), pair.disk(B, 3)),
        (block(0xaa), block(0xbb))
    );
    pair.written(A, 3, 2);
    assert_eq!(pair.read_back(A, 3), block(2));
}

#[test]
fn a_verify_knows_which_copy_is_wrong_and_repairs_it_unasked() {
    let mut pair = Pair::in_sync_shaped(CHECKED);
    // One verify is enough to know the blocks that nobody has written.
    assert!(verify(&mut pair).is_same());
    pair.written(A, 3, 1);
    for (node, nr) in [(A, 3), (B, 4), (A, 2000), (B, 4095)] {
        spoil(&mut pair, node, nr, 0xbd);
    }
    let report = verify(&mut pair);
    assert_eq!((report.unreadable_blocks, report.repaired_blocks), (4, 4));
    assert_eq!(pair.disk(A, 3), block(1));
    assert_eq!(pair.disk(A, 2000), block(0));
    pair.assert_replicas_equal();
}

#[test]
fn a_resync_copies_no_wrong_block() {
    let mut pair = Pair::in_sync_shaped(CHECKED);
    pair.go_solo(A);
    pair.written(A, 3, 1);
    spoil(&mut pair, A, 3, 0xbd);
    pair.connect();
    pair.live(Duration::from_secs(3));
    assert_eq!(pair.disk(B, 3), block(0));
    assert!(pair.saw(A, |it| *it == Event::BlockUnreadable(BlockIndex(3))));
    pair.written(A, 3, 2);
    pair.live(Duration::from_secs(3));
    pair.add_peer(A);
    pair.assert_replicas_equal();
}

#[test]
fn a_power_cut_costs_only_the_checksums_of_what_was_written_lately() {
    let mut pair = alone(CHECKED);
    let (old, late) = (3, SUMS_PER_PAGE + 3);
    pair.written(A, old, 1);
    pair.written(A, late, 1);
    pair.live(RESTED);
    pair.written(A, late, 2);
    pair.lose_power(A);
    spoil(&mut pair, A, old, 0xbd);
    pair.restart(A);
    pair.recover(A);
    assert_eq!(read_error(&mut pair, old), CORRUPT);
    assert_eq!(pair.read_back(A, late), block(1), "it was not flushed");
    spoil(&mut pair, A, late, 0xbd);
    assert_eq!(read_error(&mut pair, late), CORRUPT, "known again");
}

#[test]
fn an_orderly_end_keeps_all_checksums() {
    let mut pair = alone(CHECKED);
    pair.written(A, 3, 1);
    pair.step_down(A);
    pair.detach(A);
    pair.lose_power(A);
    spoil(&mut pair, A, 3, 0xbd);
    pair.restart(A);
    pair.recover(A);
    assert_eq!(read_error(&mut pair, 3), CORRUPT);
}

#[test]
fn checksums_are_forgotten_when_others_may_have_written() {
    let mut pair = alone(CHECKED);
    pair.written(A, 3, 1);
    pair.live(RESTED);
    pair.crash(A);
    spoil(&mut pair, A, 3, 7);
    let mut superblock = pair.recovered(A).superblock;
    let page = superblock.next_write(|it| it.note_outside_writes(true));
    pair.state(A).meta.write(page);
    pair.restart(A);
    pair.recover(A);
    assert_eq!(pair.read_back(A, 3), block(7));
}

#[test]
fn damage_to_the_map_costs_no_block_and_no_replica() {
    for is_unreadable in [false, true] {
        let mut pair = alone(CHECKED);
        pair.written(A, 3, 1);
        pair.live(RESTED);
        pair.crash(A);
        let place = place_of(&pair, 3);
        let node = pair.state(A);
        let mut page = node.meta.pages[&place].to_vec();
        page[64 + 3 * 4] ^= 1;
        node.meta.pages.insert(place, page.into());
        node.meta_bad.extend(is_unreadable.then_some(place));
        pair.restart(A);
        pair.recover(A);
        assert_eq!(pair.read_back(A, 3), block(1));
        pair.live(RESTED);
        assert!(pair.state(A).meta_bad.is_empty(), "it was written again");
        assert_eq!(pair.snapshot(A).disk, DiskState::UpToDate);
    }
}

#[test]
fn no_block_is_written_before_its_checksum_is_off_the_disk() {
    let mut pair = Pair::in_sync_shaped(CHECKED);
    pair.written(A, 3, 1);
    pair.live(RESTED);
    pair.state(B).meta_held = true;
    let write = pair.write(A, 3, 2);
    pair.run();
    assert_eq!((pair.answer(write), pair.disk(B, 3)), (None, block(1)));
    pair.fail_meta_ops(B);
    pair.state(B).meta_held = false;
    pair.run();
    assert_eq!(pair.disk(B, 3), block(1));
    assert_eq!(pair.snapshot(B).disk, DiskState::Failed);
    pair.detach(B);
    assert!(pair.saw(B, |it| *it == Event::Detached), "nothing waits");
}

#[test]
fn writes_to_a_busy_part_of_the_volume_cost_no_metadata() {
    let mut pair = Pair::in_sync_shaped(CHECKED);
    for nr in 0..100 {
        pair.written(A, nr, 1);
        pair.live(Duration::from_millis(400));
    }
    let writes = |pair: &Pair| [A, B].map(|node| pair.snapshot(node).counters.integrity_writes);
    assert_eq!(writes(&pair), [0, 0]);
    pair.live(RESTED);
    assert_eq!(writes(&pair), [1, 1]);
    let flushes = pair.state(A).disk.flushes;
    pair.live(3 * RESTED);
    assert_eq!(
        (writes(&pair), pair.state(A).disk.flushes),
        ([1, 1], flushes)
    );
}

/// A verify reads without a lock, so it may see a block before or after a write, in any order of their ends.
#[test]
fn a_read_beside_a_write_is_not_judged() {
    for seed in 0..200 {
        let mut random = Random(seed);
        let protocol = [ReplicationProtocol::A, ReplicationProtocol::C][random.below(2)];
        let blocks = [256; 2];
        let mut pair = Pair::in_sync_shaped(Shape {
            protocol,
            blocks,
            ..CHECKED
        });
        pair.admin(
            A,
            AdminRequest::Verify(VerifyOrder::Start { repair: false }),
        );
        for turn in 0..60 {
            pair.write(A, random.below(4) as u64 * 60, turn % 2);
            pair.step_any(|count| random.below(count));
        }
        while pair.step_any(|count| random.below(count)) {}
        assert!(verify(&mut pair).is_same(), "seed {seed}");
        assert_eq!([A, B].map(|node| corrupt_blocks(&pair, node).len()), [0, 0]);
    }
}

/// Far more pages than there is room for. No checksum is lost, as long as the disk flushes.
#[test]
fn memory_is_bounded_and_every_wrong_block_is_found() {
    const PAGES: u64 = 200;
    let mut pair = alone(Shape {
        blocks: [PAGES * SUMS_PER_PAGE; 2],
        map_pages_max: 16,
        ..CHECKED
    });
    let (mut random, mut written) = (Random(1), BTreeMap::new());
    for byte in (1..=200).cycle().take(1000) {
        let nr = random.below(200) as u64 * SUMS_PER_PAGE + random.below(3) as u64;
        pair.written(A, nr, byte);
        written.insert(nr, byte);
        assert!(pair.state(A).engine.memory().map_pages <= 16);
    }
    for (nr, byte) in written {
        assert_eq!(pair.read_back(A, nr), block(byte));
        spoil(&mut pair, A, nr, 0xff);
        assert_eq!(read_error(&mut pair, nr), CORRUPT, "block {nr}");
    }
}

/// Closing many pages must not take the metadata's disk from guests, nor hold up a takeover.
#[test]
fn pages_are_closed_a_few_at_a_time_and_not_during_a_takeover() {
    let mut pair = Pair::in_sync_shaped(Shape {
        blocks: [200 * SUMS_PER_PAGE; 2],
        ..CHECKED
    });
    for page in 0..200 {
        pair.written(A, page * SUMS_PER_PAGE, 1);
    }
    pair.state(B).meta_held = true;
    pair.live(RESTED);
    let written = |pair: &Pair| pair.snapshot(B).counters.integrity_writes;
    let before = written(&pair);
    assert!(pair.meta_ops(B) == 1 && before <= 32, "{before}");
    pair.crash(A);
    let seal = pair.view.unwrap().number;
    pair.input(B, Input::Drain { seal });
    pair.end_meta_op(B);
    assert!(pair.saw(B, |it| *it == Event::Drained { seal, ok: true }));
    assert_eq!(written(&pair), before);
}

/// Metadata get four times as long as data, for the map as for the activity log.
#[test]
fn a_write_that_waits_for_the_map_is_no_sign_of_a_disk_that_hangs() {
    let mut pair = Pair::in_sync_shaped(CHECKED);
    pair.written(A, 3, 1);
    pair.live(RESTED);
    pair.state(A).meta_held = true;
    let write = pair.write(A, 3, 2);
    pair.live(2 * pair::DISK_TIMEOUT);
    assert_eq!(
        (pair.answer(write), pair.snapshot(A).disk),
        (None, DiskState::UpToDate)
    );
    pair.live(3 * pair::DISK_TIMEOUT);
    assert_eq!(pair.snapshot(A).disk, DiskState::Failed);
    pair.leave(A);
    pair.run();
    assert_eq!(pair.answer(write), Some(Ok(GuestReply::Done)));
    pair.state(A).meta_held = false;
    pair.run();
    assert_eq!(pair.disk(A, 3), block(1), "it was given up");
}
