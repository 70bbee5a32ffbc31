use proptest::prelude::*;

use super::*;
use crate::meta::MetaOptions;
use crate::meta::layout::VOLUME_BLOCKS_MAX;
use crate::meta::page::{PAGE_LEN, ZERO_PAGE};
use crate::types::bit_set::tests::steps;

const REPLICA: ReplicaId = ReplicaId(77);
/// Two pages, the second partly beyond the volume and not ending at a word.
const SIZE: u64 = BITS_PER_PAGE + 203;

fn layout() -> Layout {
    Layout::for_volume(BlockCount(SIZE), MetaOptions::with_slots(67)).unwrap()
}

fn blocks(start: u64, count: u64) -> BlockRange {
    BlockRange::new(BlockIndex(start), BlockCount(count))
}

fn pages_of(bitmap: &Bitmap) -> Vec<BitmapPageNr> {
    bitmap.dirty_pages().collect()
}

fn load(disk: &[PageBytes], unwritten_bits_set: bool) -> Bitmap {
    let mut bitmap = Bitmap::new(layout(), REPLICA);
    for (nr, bytes) in (0..).map(BitmapPageNr).zip(disk) {
        bitmap.load_page(nr, decode(bytes, nr, REPLICA, unwritten_bits_set));
    }
    bitmap
}

fn marked_blocks(bitmap: &Bitmap) -> Vec<u64> {
    let mut found = Vec::new();
    let mut from = BlockIndex(0);
    while let Some(run) = bitmap.next_run(from, BlockCount(1000)) {
        assert!(!run.is_empty() && run.count().0 <= 1000);
        found.extend(run.iter().map(|block| block.0));
        from = run.end();
    }
    found
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fact {
    Clean,
    Marked,
    Unsettled,
    Settling,
}

/// A simple model of the bitmap: one fact and one disk bit for each block.
struct Oracle {
    facts: Vec<Fact>,
    disk: Vec<bool>,
}

impl Oracle {
    fn new() -> Self {
        let size = usize::try_from(SIZE).unwrap();
        Self {
            facts: vec![Fact::Clean; size],
            disk: vec![false; size],
        }
    }

    fn slice(&mut self, range: BlockRange) -> &mut [Fact] {
        let start = usize::try_from(range.start().0.min(SIZE)).unwrap();
        let end = usize::try_from(range.end().0.min(SIZE)).unwrap();
        &mut self.facts[start..end]
    }

    fn replace(&mut self, from: Fact, to: Fact) {
        for fact in self.facts.iter_mut().filter(|fact| **fact == from) {
            *fact = to;
        }
    }

    fn has(&self, wanted: Fact) -> bool {
        self.facts.contains(&wanted)
    }

    fn marked(&self) -> Vec<u64> {
        let numbered = (0..).zip(&self.facts);
        numbered
            .filter(|(_, fact)| **fact == Fact::Marked)
            .map(|(block, _)| block)
            .collect()
    }

    fn write(&mut self, page: BitmapPageNr) {
        for block in page.blocks().iter().take_while(|block| block.0 < SIZE) {
            let at = usize::try_from(block.0).unwrap();
            self.disk[at] = self.facts[at] != Fact::Clean;
        }
    }
}

#[derive(Clone, Debug)]
enum Op {
    Set(BlockRange),
    Clear(BlockRange),
    BeginSettle,
    EndSettle,
    UnsettleAll,
    WriteGrown,
    WriteAll,
    Crash,
}

fn ranges() -> impl Strategy<Value = BlockRange> {
    let edge = prop_oneof![
        0..SIZE,
        BITS_PER_PAGE - 70..BITS_PER_PAGE + 70,
        SIZE - 70..SIZE + 70
    ];
    let len = prop_oneof![5 => 1..200_u64, 1 => 1..SIZE];
    (edge, len).prop_map(|(start, count)| blocks(start, count))
}

fn ops() -> impl Strategy<Value = Op> {
    prop_oneof![
        6 => ranges().prop_map(Op::Set),
        6 => ranges().prop_map(Op::Clear),
        2 => Just(Op::BeginSettle),
        2 => Just(Op::EndSettle),
        1 => Just(Op::UnsettleAll),
        2 => Just(Op::WriteGrown),
        2 => Just(Op::WriteAll),
        1 => Just(Op::Crash),
    ]
}

/// The bitmap, its oracle and the disk below both.
struct Bench {
    bitmap: Bitmap,
    oracle: Oracle,
    disk: Vec<PageBytes>,
}

impl Bench {
    fn write(&mut self, pages: Vec<BitmapPageNr>) {
        for nr in pages {
            let page = self.bitmap.write_page(nr);
            assert_eq!(page.offset, layout().bitmap_page(nr));
            self.disk[nr.index()].copy_from_slice(&page.bytes);
            self.oracle.write(nr);
        }
    }

    fn apply(&mut self, op: Op) {
        match op {
            Op::Set(range) => {
                self.bitmap.set(range);
                self.oracle.slice(range).fill(Fact::Marked);
            }
            Op::Clear(range) => {
                self.bitmap.clear(range);
                for fact in self.oracle.slice(range) {
                    if *fact == Fact::Marked {
                        *fact = Fact::Unsettled;
                    }
                }
            }
            Op::BeginSettle => {
                let expected = self.oracle.has(Fact::Unsettled) && !self.oracle.has(Fact::Settling);
                assert_eq!(self.bitmap.begin_settle(), expected);
                if expected {
                    self.oracle.replace(Fact::Unsettled, Fact::Settling);
                }
            }
            Op::EndSettle => {
                self.bitmap.end_settle();
                self.oracle.replace(Fact::Settling, Fact::Clean);
            }
            Op::UnsettleAll => {
                self.bitmap.unsettle_all();
                self.oracle.replace(Fact::Settling, Fact::Marked);
                self.oracle.replace(Fact::Unsettled, Fact::Marked);
            }
            Op::WriteGrown => {
                let grown = self.bitmap.pages_with_new_marks().collect();
                self.write(grown);
                assert_eq!(self.bitmap.pages_with_new_marks().next(), None);
            }
            Op::WriteAll => {
                let dirty = pages_of(&self.bitmap);
                self.write(dirty);
            }
            Op::Crash => {
                self.bitmap = load(&self.disk, false);
                for (fact, on_disk) in self.oracle.facts.iter_mut().zip(&self.oracle.disk) {
                    *fact = if *on_disk { Fact::Marked } else { Fact::Clean };
                }
            }
        }
    }

    fn check(&self) {
        let dirty = pages_of(&self.bitmap);
        assert!(
            self.bitmap
                .pages_with_new_marks()
                .all(|page| dirty.contains(&page))
        );
        let marked = self.oracle.marked();
        assert_eq!(self.bitmap.count().0, marked.len() as u64);
        for part in [
            blocks(0, BITS_PER_PAGE),
            blocks(67, SIZE / 2),
            blocks(BITS_PER_PAGE - 3, 400),
        ] {
            let inside = |block: &&u64| part.contains(blocks(**block, 1));
            let expected = marked.iter().filter(inside).count();
            assert_eq!(self.bitmap.count_in(part).0, expected as u64, "{part:?}");
        }
        assert_eq!(self.bitmap.is_empty(), marked.is_empty());
        assert_eq!(marked_blocks(&self.bitmap), marked);
        // A page whose marks are not all on disk must be among the grown pages.
        for nr in (0..layout().bitmap_pages()).map(BitmapPageNr) {
            let in_volume = nr.blocks().iter().take_while(|block| block.0 < SIZE);
            let on_disk = |block: BlockIndex| {
                let at = usize::try_from(block.0).unwrap();
                self.oracle.disk[at] || self.oracle.facts[at] == Fact::Clean
            };
            let covered = in_volume.into_iter().all(on_disk);
            let grown = self
                .bitmap
                .pages_with_new_marks_in(nr.blocks())
                .next()
                .is_some();
            assert!(covered || grown, "page {nr:?} lacks marks on disk");
            // A page with a mark too many on disk must be among the dirty ones.
            let mut in_volume = nr.blocks().iter().take_while(|block| block.0 < SIZE);
            let is_stale = in_volume.any(|block| {
                let at = usize::try_from(block.0).unwrap();
                self.oracle.disk[at] && self.oracle.facts[at] == Fact::Clean
            });
            assert!(!is_stale || dirty.contains(&nr), "page {nr:?} stays stale");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn the_bitmap_does_what_one_fact_per_block_does(ops in prop::collection::vec(ops(), 1..40)) {
        let mut bench = Bench {
            bitmap: Bitmap::new(layout(), REPLICA),
            oracle: Oracle::new(),
            disk: vec![ZERO_PAGE; 2],
        };
        for op in ops {
            bench.apply(op);
            bench.check();
        }
    }

    /// Whatever was cleared, each marked block is found again, and nothing but the rest of its bit.
    #[test]
    fn a_coarse_bitmap_on_the_disk_has_the_marks_rounded_outward(
        shift in 1..=8_u8,
        ops in prop::collection::vec(ops(), 1..40),
    ) {
        // Three pages with the finest of these, and the last bit is not whole.
        let size = BlockCount(4 * SIZE + 1);
        let granularity = Granularity::from_shift(shift).unwrap();
        let layout = Layout::for_volume(size, MetaOptions { granularity, ..MetaOptions::default() }).unwrap();
        let mut bitmap = Bitmap::new(layout, REPLICA);
        let mut disk = vec![ZERO_PAGE; 3];
        let mut write = |bitmap: &mut Bitmap, pages: Vec<BitmapPageNr>| {
            for nr in pages {
                disk[nr.index()].copy_from_slice(&bitmap.write_page(nr).bytes);
            }
            let mut found = Bitmap::new(layout, REPLICA);
            for nr in (0..layout.bitmap_pages()).map(BitmapPageNr) {
                found.load_page(nr, decode(&disk[nr.index()], nr, REPLICA, false));
            }
            found
        };
        let spread = |range: BlockRange| blocks(range.start().0 * 4, range.count().0);
        for op in ops {
            match op {
                Op::Set(range) => bitmap.set(spread(range)),
                Op::Clear(range) => bitmap.clear(spread(range)),
                Op::BeginSettle => drop(bitmap.begin_settle()),
                Op::EndSettle => bitmap.end_settle(),
                Op::UnsettleAll => bitmap.unsettle_all(),
                Op::WriteGrown | Op::WriteAll | Op::Crash => {
                    let grown = bitmap.pages_with_new_marks_in(blocks(0, size.0)).collect();
                    let found = write(&mut bitmap, grown);
                    let mut needed = bitmap.clone();
                    needed.unsettle_all();
                    prop_assert!(marked_blocks(&needed).into_iter().all(|nr| found.is_set(BlockIndex(nr))));
                }
            }
        }
        bitmap.unsettle_all();
        let dirty = pages_of(&bitmap);
        let found = write(&mut bitmap, dirty);
        let has_bit = |nr: &u64| bitmap.any_in(blocks(nr >> shift << shift, 1 << shift));
        prop_assert_eq!(marked_blocks(&found), (0..size.0).filter(has_bit).collect::<Vec<_>>());
    }

    #[test]
    fn a_bitmap_sent_in_chunks_arrives_whole(sets in prop::collection::vec(ranges(), 0..12)) {
        let mut source = Bitmap::new(layout(), REPLICA);
        for range in sets {
            source.set(range);
        }
        let mut target = Bitmap::new(layout(), ReplicaId(5));
        let mut from = BlockIndex(0);
        while let Some(chunk) = source.next_chunk(from) {
            prop_assert!(chunk.bits.len() <= PAGE_LEN && !chunk.bits.is_empty());
            target.union_chunk(chunk.first_block, &chunk.bits).unwrap();
            from = chunk.end();
        }
        prop_assert_eq!(marked_blocks(&target), marked_blocks(&source));
    }

    #[test]
    fn any_chunk_from_the_network_is_taken_or_refused(
        first_block in prop_oneof![any::<u64>(), (0..SIZE).prop_map(|block| block / 64 * 64)],
        bits in prop::collection::vec(any::<u8>(), 0..64),
    ) {
        let mut bitmap = Bitmap::new(layout(), REPLICA);
        let result = bitmap.union_chunk(BlockIndex(first_block), &bits);
        prop_assert!(result.is_ok() || bitmap.is_empty());
    }
}

/// Steps in the sets that `work` takes.
fn steps_of(work: impl FnOnce()) -> u64 {
    let before = steps();
    work();
    steps() - before
}

fn bitmap_of(size: u64) -> Bitmap {
    let layout = Layout::for_volume(BlockCount(size), MetaOptions::default());
    Bitmap::new(layout.unwrap(), REPLICA)
}

/// Each flush of a guest settles marks and writes pages. A volume of 20 TiB has 160,000 pages, and usually no mark.
#[test]
fn no_page_is_looked_at_while_nothing_is_dirty_or_settles() {
    let mut bitmap = bitmap_of(20 << 28);
    let steps = steps_of(|| {
        assert!(!bitmap.begin_settle());
        bitmap.end_settle();
        assert_eq!(bitmap.dirty_pages().next(), None);
    });
    assert_eq!(steps, 0);
}

#[test]
fn the_way_of_a_mark_costs_the_same_in_the_largest_volume() {
    for size in [1 << 28, VOLUME_BLOCKS_MAX.0] {
        let (mut source, mut target) = (bitmap_of(size), bitmap_of(size));
        let steps = steps_of(|| {
            (0..1000).for_each(|nr| source.set(blocks(size / 1000 * nr, 1)));
            let (mut from, mut bytes) = (BlockIndex(0), 0);
            while let Some(chunk) = source.next_chunk(from) {
                target.union_chunk(chunk.first_block, &chunk.bits).unwrap();
                (from, bytes) = (chunk.end(), bytes + chunk.bits.len());
            }
            assert_eq!((target.count().0, bytes), (1000, 8000));
            assert!(target.marked.stored_nodes() < 4000);
            while let Some(run) = target.next_run(BlockIndex(0), BlockCount(128)) {
                target.clear(run);
            }
            assert!(target.begin_settle());
            target.end_settle();
            while let Some(page) = { target.dirty_pages().next() } {
                target.write_page(page);
            }
            assert_eq!(target.written_pages(), 1000);
        });
        assert!(steps < 1000 * 150, "{steps} steps for {size} blocks");
    }
}

#[test]
fn marking_everything_looks_at_few_pages_and_misses_none() {
    let size = 1 << 34;
    let mut bitmap = bitmap_of(size);
    for nr in 0..1000 {
        bitmap.set(blocks(size / 1000 * nr, 1));
    }
    for page in pages_of(&bitmap) {
        bitmap.write_page(page);
    }
    let steps = steps_of(|| bitmap.set_all());
    assert!(steps < 20_000, "{steps}");
    assert_eq!(bitmap.count().0, size);
    assert_eq!(bitmap.grown.len(), size.div_ceil(BITS_PER_PAGE));
}

#[test]
fn a_chunk_ends_at_a_long_gap() {
    let mut bitmap = bitmap_of(SIZE);
    for word in [1, 2, 18, 35] {
        bitmap.set(blocks(word * 64 + 5, 1));
    }
    let first = bitmap.next_chunk(BlockIndex(0)).unwrap();
    assert_eq!((first.first_block.0, first.end().0), (64, 19 * 64));
    assert_eq!(first.runs(), 3);
    let second = bitmap.next_chunk(first.end()).unwrap();
    assert_eq!((second.first_block.0, second.bits.len()), (35 * 64, 8));
    assert_eq!(bitmap.next_chunk(second.end()), None);
}

#[test]
fn a_mark_set_again_during_the_flush_stays_marked_on_disk() {
    // A resync clears a block and both replicas are asked to flush; before that is done, a write
    // to the block is lost by the peer. Settling the old clearing must not unmark the new mark.
    let mut bitmap = Bitmap::new(layout(), REPLICA);
    bitmap.set(blocks(10, 1));
    bitmap.write_page(BitmapPageNr(0));
    bitmap.clear(blocks(10, 1));
    assert!(bitmap.begin_settle());
    bitmap.set(blocks(10, 1));
    bitmap.clear(blocks(10, 1));
    bitmap.end_settle();
    assert_eq!(bitmap.unsettled_count(), BlockCount(1));
    let disk = [bitmap.page_bytes(BitmapPageNr(0)), ZERO_PAGE];
    assert!(load(&disk, false).is_set(BlockIndex(10)));
}

#[test]
fn a_larger_volume_has_the_old_marks_and_no_new_ones_on_disk_and_in_memory() {
    // The volume grows within its last page and over the edge of it, with either meaning of unwritten pages.
    let last = [0, 1, BITS_PER_PAGE - 1, BITS_PER_PAGE];
    let marks: [fn(u64) -> Vec<BlockRange>; 3] = [
        |_| Vec::new(),
        |size| vec![blocks(0, size)],
        |size| vec![blocks(size - 1, 1), blocks(3, 2)],
    ];
    for old in last.map(|rest| BITS_PER_PAGE + 7 + rest) {
        for new in [old, old + 1, old + 200, old + 2 * BITS_PER_PAGE] {
            for unwritten_set in [false, true] {
                for marked in marks {
                    let layout = |size| {
                        Layout::for_volume(BlockCount(size), MetaOptions::with_slots(67)).unwrap()
                    };
                    let mut bitmap = Bitmap::new(layout(old), REPLICA);
                    marked(old).into_iter().for_each(|range| bitmap.set(range));
                    let before = marked_blocks(&bitmap);
                    let larger = layout(new);
                    let mut disk = vec![ZERO_PAGE; larger.bitmap_pages() as usize];
                    for page in pages_of(&bitmap) {
                        disk[page.index()] = bitmap.page_bytes(page);
                        bitmap.write_page(page);
                    }
                    for nr in bitmap.first_growth_page().0..larger.bitmap_pages() {
                        let page = bitmap.write_growth_page(&larger, BitmapPageNr(nr));
                        assert_eq!(page.offset, larger.bitmap_page(BitmapPageNr(nr)));
                        disk[nr as usize].copy_from_slice(&page.bytes);
                    }
                    bitmap.grow(larger);
                    assert_eq!(bitmap.size(), BlockCount(new));
                    assert_eq!(marked_blocks(&bitmap), before);
                    assert_eq!(bitmap.count().0, before.len() as u64);
                    if !unwritten_set || before.len() as u64 == old {
                        let mut loaded = Bitmap::new(larger, REPLICA);
                        for (nr, bytes) in (0..).map(BitmapPageNr).zip(&disk) {
                            loaded.load_page(nr, decode(bytes, nr, REPLICA, unwritten_set));
                        }
                        assert_eq!(marked_blocks(&loaded), before);
                    }
                    // From now on it behaves as if it had been made with this size.
                    bitmap.set(blocks(new - 1, 1));
                    assert!(bitmap.is_set(BlockIndex(new - 1)));
                    bitmap.set_all();
                    assert_eq!(bitmap.count().0, new);
                    bitmap.clear(blocks(0, new));
                    assert!(bitmap.is_empty() && bitmap.begin_settle());
                }
            }
        }
    }
}

#[test]
fn a_torn_page_marks_all_its_blocks_and_wants_rewriting() {
    let mut bitmap = Bitmap::new(layout(), REPLICA);
    bitmap.set(blocks(10, 1));
    let mut page = bitmap.page_bytes(BitmapPageNr(0));
    page[512..1024].fill(0xa5);
    let loaded = load(&[page, ZERO_PAGE], false);
    assert_eq!(loaded.count(), BlockCount(BITS_PER_PAGE));
    assert_eq!(
        loaded.pages_with_new_marks().collect::<Vec<_>>(),
        [BitmapPageNr(0)]
    );
}

#[test]
fn pages_never_written_are_as_the_superblock_says() {
    let untouched = [ZERO_PAGE; 2];
    assert!(load(&untouched, false).is_empty());
    let full = load(&untouched, true);
    assert_eq!(full.count(), BlockCount(SIZE));
    assert!(full.dirty_pages().next().is_none());
}

#[test]
fn a_page_in_the_wrong_place_or_of_another_replica_counts_as_all_marked() {
    let bitmap = Bitmap::new(layout(), REPLICA);
    let page = bitmap.page_bytes(BitmapPageNr(0));
    let (nr, other) = (BitmapPageNr(1), ReplicaId(1));
    assert_eq!(decode(&page, nr, REPLICA, false), Loaded::Damaged);
    assert_eq!(
        decode(&page, BitmapPageNr(0), other, false),
        Loaded::Damaged
    );
}

#[test]
fn a_tebibyte_all_marked_costs_no_page_of_memory_and_is_found_at_once() {
    let layout = Layout::for_volume(BlockCount(1 << 28), MetaOptions::with_slots(1024)).unwrap();
    let mut bitmap = Bitmap::new(layout, REPLICA);
    bitmap.set_all();
    assert_eq!(bitmap.count(), BlockCount(1 << 28));
    bitmap.clear(blocks(0, (1 << 28) - 1));
    let last = bitmap.next_run(BlockIndex(0), BlockCount(64)).unwrap();
    assert_eq!(last, blocks((1 << 28) - 1, 1));
}
