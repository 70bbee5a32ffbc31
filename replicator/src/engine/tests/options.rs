//! Other options for the metadata: an attach converts them, and no mark is lost by that.

use super::pair::Shape;
use super::*;
use crate::meta::{BITS_PER_PAGE, Granularity, Layout};
use crate::types::{BlockCount, BlockIndex};

const BLOCKS: u64 = 40 * BITS_PER_PAGE;
/// Blocks that the peer lacks, also behind the first stripe.
const MARKED: [u64; 4] = [0, 777, BITS_PER_PAGE + 1, BLOCKS - 1];

fn shapes() -> [Shape; 4] {
    let shape = |al_slots, shift, integrity| Shape {
        blocks: [BLOCKS; 2],
        al_slots,
        granularity: Granularity::from_shift(shift).unwrap(),
        integrity,
        ..Shape::SMALL
    };
    [
        shape(67, 0, false),
        shape(2000, 0, true),
        shape(0, 4, false),
        shape(67, 8, true),
    ]
}

/// A has written [`MARKED`] without its peer, and is detached. Its area has room for all options.
fn detached(shape: Shape) -> Pair {
    let mut pair = Pair::in_sync_shaped(shape);
    pair.go_solo(A);
    for nr in MARKED {
        pair.written(A, nr, 1);
    }
    pair.admin(A, AdminRequest::Quiesce(QUIET));
    pair.run();
    pair.step_down(A);
    pair.detach(A);
    pair.state(A).meta.len = ByteLen(8 << 20);
    pair
}

fn all_changes() -> impl Iterator<Item = (Shape, Shape)> {
    let changes = shapes().map(|from| shapes().map(|to| (from, to)));
    let changes = changes.into_iter().flatten();
    changes.filter(|(from, to)| from.options() != to.options())
}

#[test]
fn an_attach_converts_the_metadata_and_the_resync_is_as_short_as_before() {
    for (from, to) in all_changes() {
        let mut pair = detached(from);
        pair.shape = to;
        pair.restart(A);
        let superblock = pair.recovered(A).superblock;
        assert_eq!(superblock.current().options, to.options());
        assert!(!superblock.current().full_sync_needed);
        let marked = pair.snapshot(A).out_of_sync_blocks;
        assert_eq!(marked, 4 * from.granularity.blocks().0);
        pair.recover(A);
        pair.assert_peer_rejoins(A);
        assert_eq!(pair.snapshot(A).resync.unwrap().copied_blocks, 4);
    }
}

#[test]
fn no_crash_in_a_conversion_loses_a_mark() {
    for (from, to) in all_changes() {
        let mut before = detached(from);
        before.shape = to;
        before.begin_attach(A);
        while before.meta_ops(A) > 0 {
            // None of the pages under way, all, and each half.
            for (first, period) in [(false, 1), (true, 1), (false, 2), (true, 2)] {
                let mut pair = before.clone();
                let mut lands = [first, !first].into_iter().take(period).cycle();
                pair.lose_power_with(A, || lands.next().unwrap());
                pair.assert_dirty_superset();
                pair.restart(A);
                let found = pair.recovered(A);
                assert_eq!(found.superblock.current().options, to.options());
                assert!(MARKED.iter().all(|nr| found.bitmap.is_set(BlockIndex(*nr))));
            }
            before.end_meta_op(A);
        }
    }
}

#[test]
fn metadata_without_room_keep_their_options_and_are_attached() {
    let [from, to, ..] = shapes();
    let mut pair = detached(from);
    let needs = Layout::for_volume(BlockCount(BLOCKS), to.options());
    let needs = needs.unwrap().total();
    pair.state(A).meta.len = ByteLen(needs.0 - 1);
    pair.shape = to;
    pair.restart(A);
    assert!(pair.saw(A, |it| *it == Event::NoRoomForOptions { needs }));
    assert_eq!(
        pair.recovered(A).superblock.current().options,
        from.options()
    );
}

#[test]
fn checksums_from_before_the_map_was_switched_off_do_not_come_back() {
    let [without, with, ..] = shapes();
    let mut pair = detached(with);
    for (shape, byte) in [(without, 2), (with, 3)] {
        pair.shape = shape;
        pair.crash(A);
        pair.restart(A);
        pair.recover(A);
        assert_eq!(pair.read_back(A, BLOCKS - 1), block(byte - 1));
        pair.written(A, BLOCKS - 1, byte);
    }
}

#[test]
fn without_an_activity_log_writes_cost_no_metadata_and_a_crash_marks_everything() {
    let mut pair = Pair::in_sync_shaped(Shape {
        al_slots: 0,
        ..Shape::SMALL
    });
    pair.state(A).meta_held = true;
    for nr in [0, 2000, 4095] {
        pair.written(A, nr, 1);
    }
    assert_eq!(pair.meta_ops(A), 0);
    pair.write_here_only(A, 5, 2);
    pair.lose_power(A);
    assert_eq!(pair.recovered(A).bitmap.count(), BlockCount(4096));
}
