//! Cuts the power at every moment of every metadata transaction, with subsets of what was not flushed yet and one
//! torn sector, and opens what is left. That must be the old or the new state, never "blank", with a mark on every
//! block that may differ from the peer (promises 4 and 7).
//!
//! Exhaustive: every prefix of the batches, every subset of the sectors that the next batch changes, and with each
//! subset every sector torn in three ways. Sampled: the subsets of batches that change more than twelve sectors
//! (making the area, the new bitmap pages of a larger volume), and which images get a second crash while they are
//! attached.
//!
//! A small replica lives through its whole life: made, opened, written to, cut off from its peer,
//! reconnected and resynced, a resync target itself, closed. Each step is a list of batches as the
//! engine gives them to the metadata device: pages of one batch reach the disk in any order, a
//! batch is durable before the next begins.

// SPDX-License-Identifier: MIT OR Apache-2.0

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use replicator::meta::{
    Acquire, Begin, BitmapPageNr, Loader, MetaError, MetaOptions, MetaPage, NewReplica, Recovered,
    ReplicaState, Superblock, format,
};
use replicator::types::{
    BlockCount, BlockIndex, BlockRange, ByteLen, DataGeneration, EXTENT_BLOCKS, ExtentNr, NodeId,
    ReplicaId, ResourceId, ViewNumber, VolumeId, WriteEpoch,
};

const PAGE: usize = 4096;
const SECTOR: usize = 512;
/// Two bitmap pages, 60 extents.
const SIZE: u64 = 60 * EXTENT_BLOCKS - 5;

type Bytes = [u8; PAGE];

/// What is left of a metadata area, by page offset; missing pages are zero.
#[derive(Clone, Default)]
struct Disk(BTreeMap<u64, Rc<Bytes>>);

impl Disk {
    fn page(&self, offset: u64) -> Bytes {
        self.0.get(&offset).map_or([0; PAGE], |page| **page)
    }

    fn write(&mut self, page: &MetaPage) {
        let bytes = page.bytes[..].try_into().expect("pages are 4 KiB");
        self.0.insert(page.offset.0, Rc::new(bytes));
    }

    /// Of `page`, only the sectors in `arrived` reach the disk; the others are as they were `before`.
    fn write_part(&mut self, before: &Self, page: &MetaPage, arrived: u8) {
        let mut mixed = before.page(page.offset.0);
        for sector in (0..8).filter(|sector| arrived & (1 << sector) != 0) {
            let range = sector * SECTOR..(sector + 1) * SECTOR;
            mixed[range.clone()].copy_from_slice(&page.bytes[range]);
        }
        self.0.insert(page.offset.0, Rc::new(mixed));
    }

    fn open(&self) -> Result<Recovered, MetaError> {
        let mut loader = Loader::new(ByteLen(1 << 20));
        while let Some(range) = loader.next_read() {
            let offsets = (range.offset().0..range.end().0).step_by(PAGE);
            let pages: Vec<Bytes> = offsets.map(|offset| self.page(offset)).collect();
            loader.feed(pages.as_flattened());
        }
        loader.finish()
    }
}

/// How the one torn sector ended.
#[derive(Clone, Copy)]
enum Tear {
    HalfOld,
    Garbage,
    Zeroes,
}

const TEARS: [Tear; 3] = [Tear::HalfOld, Tear::Garbage, Tear::Zeroes];

/// Most sectors that a batch may change for all their subsets to be tried.
const CHANGED_MAX: u32 = 12;

/// Subsets of a page's sectors, one bit for each that arrived: none, all, and three cuts between two sectors.
const SAMPLED: [u8; 5] = [
    0b0000_0000,
    0b0000_0001,
    0b0000_1111,
    0b1111_1110,
    0b1111_1111,
];

/// The sectors that `page` changes, one bit for each. Whether the others arrive makes no difference.
fn changed(before: &Disk, page: &MetaPage) -> u8 {
    let old = before.page(page.offset.0);
    let sectors = (0..).zip(old.chunks(SECTOR).zip(page.bytes.chunks(SECTOR)));
    sectors
        .map(|(nr, (old, new))| u8::from(old != new) << nr)
        .sum()
}

fn is_exhausted(before: &Disk, batch: &[MetaPage]) -> bool {
    let counts = batch.iter().map(|page| changed(before, page).count_ones());
    counts.sum::<u32>() <= CHANGED_MAX
}

/// Calls `check` with images that a crash during `batch` can leave, and returns how many these are.
///
/// If it changes at most [`CHANGED_MAX`] sectors, these are all their subsets. Otherwise each page has one of the
/// [`SAMPLED`] subsets, in every combination. Each of these images comes also with every sector of the batch torn in
/// every way.
fn crash_images(before: &Disk, batch: &[MetaPage], mut check: impl FnMut(&Disk)) -> u64 {
    let is_exhausted = is_exhausted(before, batch);
    let subsets = |page: &MetaPage| -> Vec<u8> {
        let changed = changed(before, page);
        match is_exhausted {
            true => (0..=255).filter(|it| it & !changed == 0).collect(),
            false => SAMPLED.to_vec(),
        }
    };
    let choices: Vec<Vec<u8>> = batch.iter().map(subsets).collect();
    let combinations: usize = choices.iter().map(Vec::len).product();
    let mut images = 0;
    for combination in 0..combinations {
        let mut image = before.clone();
        let mut rest = combination;
        for (page, choices) in batch.iter().zip(&choices) {
            let arrived = choices[rest % choices.len()];
            rest /= choices.len();
            image.write_part(before, page, arrived);
        }
        check(&image);
        images += 1;
        for page in batch {
            let whole = image.page(page.offset.0);
            for (sector, tear) in (0..8).flat_map(|at| TEARS.map(|tear| (at, tear))) {
                let torn = torn(before, page, whole, sector, tear);
                if torn == whole {
                    continue;
                }
                image.0.insert(page.offset.0, Rc::new(torn));
                check(&image);
                images += 1;
            }
            image.0.insert(page.offset.0, Rc::new(whole));
        }
    }
    if let [first, second] = batch
        && !is_exhausted
    {
        images += one_of_two_in_part(before, [first, second], &mut check);
        images += one_of_two_in_part(before, [second, first], &mut check);
    }
    images
}

/// The subsets that are not [`SAMPLED`] of the sectors of `part`, while `other` is old or new.
fn one_of_two_in_part(
    before: &Disk,
    [part, other]: [&MetaPage; 2],
    check: &mut impl FnMut(&Disk),
) -> u64 {
    let mut images = 0;
    for other_arrived in [0b0000_0000, 0b1111_1111] {
        let mut image = before.clone();
        image.write_part(before, other, other_arrived);
        for arrived in (0..=255).filter(|arrived| !SAMPLED.contains(arrived)) {
            image.write_part(before, part, arrived);
            check(&image);
            images += 1;
        }
    }
    images
}

fn torn(before: &Disk, page: &MetaPage, whole: Bytes, sector: usize, tear: Tear) -> Bytes {
    let mut torn = whole;
    let (start, middle, end) = (
        sector * SECTOR,
        sector * SECTOR + 200,
        (sector + 1) * SECTOR,
    );
    match tear {
        Tear::HalfOld => {
            torn[start..middle].copy_from_slice(&page.bytes[start..middle]);
            torn[middle..end].copy_from_slice(&before.page(page.offset.0)[middle..end]);
        }
        Tear::Garbage => torn[start..end].fill(0xc3),
        Tear::Zeroes => torn[start..end].fill(0),
    }
    torn
}

/// The replica, its disk, and what is true of its data.
struct Life {
    disk: Disk,
    replica: Recovered,
    /// Blocks that may differ from the peer's, even if the metadata say otherwise.
    differs: BTreeSet<u64>,
    /// The superblocks that may be found: those before and after the batch under way.
    superblocks: Vec<Superblock>,
    images: u64,
    /// Number of images after one crash.
    firsts: u64,
}

/// Every so many images one is opened, attached and crashed again.
const DEEPER_EVERY: u64 = 79;

fn blank() -> Superblock {
    Superblock::blank(NewReplica {
        resource: ResourceId(11),
        volume: VolumeId(0),
        node: NodeId::A,
        replica: ReplicaId(12),
        size: BlockCount(SIZE),
        options: MetaOptions::with_slots(8),
        zero_proven: true,
    })
}

fn extent(nr: u32) -> BlockRange {
    ExtentNr(nr).blocks(BlockCount(SIZE))
}

fn blocks(start: u64, count: u64) -> BlockRange {
    BlockRange::new(BlockIndex(start), BlockCount(count))
}

/// What must hold of any image. `bits_coarse` is set by opening and therefore not compared.
fn check_image(image: &Disk, superblocks: &[Superblock], differs: &BTreeSet<u64>) -> Recovered {
    let opened = image
        .open()
        .expect("an area once made can always be opened");
    let mut found = opened.superblock.current().clone();
    let allowed = superblocks.iter().any(|allowed| {
        found.bits_coarse = allowed.bits_coarse;
        *allowed == found
    });
    assert!(allowed, "{found:?} is none of {superblocks:?}");
    for block in differs {
        assert!(
            opened.bitmap.is_set(BlockIndex(*block)),
            "block {block} is not marked"
        );
    }
    for extent in &opened.replayed {
        let blocks = extent.blocks(BlockCount(SIZE));
        let run = opened.bitmap.next_run(blocks.start(), blocks.count());
        assert_eq!(run, Some(blocks), "not all of {extent:?} is marked");
    }
    assert!(
        opened.activity_log_repair.is_none(),
        "a crash alone never damages the ring"
    );
    opened
}

/// What the engine writes when it attaches, in its batches.
fn attach_batches(replica: &mut Recovered) -> Vec<Vec<MetaPage>> {
    let mut batches = vec![bitmap_batch(replica)];
    if let Begin::Transaction(reset) = replica.activity_log.begin_reset() {
        batches.push(vec![reset.page]);
        replica.activity_log.commit_done();
    }
    batches.push(vec![replica.superblock.next_write(|superblock| {
        superblock.open = true;
        superblock.boot_id += 1;
    })]);
    batches.retain(|batch| !batch.is_empty());
    batches
}

fn bitmap_batch(replica: &mut Recovered) -> Vec<MetaPage> {
    let pages: Vec<_> = replica.bitmap.dirty_pages().collect();
    let write = |page| replica.bitmap.write_page(page);
    pages.into_iter().map(write).collect()
}

impl Life {
    /// Crashes everywhere inside each batch, then lets it become durable.
    fn run(&mut self, batches: Vec<Vec<MetaPage>>) {
        for batch in batches.into_iter().filter(|batch| !batch.is_empty()) {
            let new = self.replica.superblock.current().clone();
            self.superblocks.push(new);
            assert!(is_exhausted(&self.disk, &batch));
            let mut deeper = 0;
            self.images += crash_images(&self.disk, &batch, |image| {
                self.firsts += 1;
                let opened = check_image(image, &self.superblocks, &self.differs);
                if self.firsts.is_multiple_of(DEEPER_EVERY) {
                    deeper += crash_again(
                        image.clone(),
                        opened,
                        self.superblocks.clone(),
                        &self.differs,
                    );
                }
            });
            self.images += deeper;
            for page in &batch {
                self.disk.write(page);
            }
        }
        // From now on only the newest superblock may be found, and the disk must have exactly that.
        let current = self.replica.superblock.current().clone();
        self.superblocks = vec![current];
        check_image(&self.disk, &self.superblocks, &self.differs);
    }

    fn record(&mut self, change: impl FnOnce(&mut Superblock)) {
        let page = self.replica.superblock.next_write(change);
        self.run(vec![vec![page]]);
    }

    /// A guest writes these blocks; `alone`: no peer gets the write.
    fn write(&mut self, range: BlockRange, epoch: u64, alone: bool) {
        while self.replica.activity_log.acquire(range) == Acquire::Cold {
            let Begin::Transaction(begun) = self.replica.activity_log.begin_transaction([range])
            else {
                panic!("no slot");
            };
            let first = self.leaving_pages(&begun.leaving);
            self.run(vec![first, vec![begun.page]]);
            self.replica.activity_log.commit_done();
        }
        // The data is on its way to the disk: from now on the blocks may differ.
        self.differs.extend(range.iter().map(|block| block.0));
        if alone {
            self.replica.bitmap.set(range);
        }
        self.replica.activity_log.release(range, WriteEpoch(epoch));
    }

    fn leaving_pages(&mut self, leaving: &[ExtentNr]) -> Vec<MetaPage> {
        let pages: BTreeSet<_> = leaving
            .iter()
            .flat_map(|nr| self.replica.bitmap.pages_with_new_marks_in(extent(nr.0)))
            .collect();
        let write = |page| self.replica.bitmap.write_page(page);
        pages.into_iter().map(write).collect()
    }

    /// The peer has everything up to `epoch` durably, except the marked blocks.
    fn retire_with_peer(&mut self, epoch: u64) {
        let bitmap = &self.replica.bitmap;
        self.differs
            .retain(|block| bitmap.is_set(BlockIndex(*block)));
        self.replica.activity_log.retire(WriteEpoch(epoch));
    }

    fn reopen(&mut self) {
        self.replica = self.disk.open().expect("checked by every image");
        let batches = attach_batches(&mut self.replica);
        self.run(batches);
    }
}

/// Attaches what a crash left, and crashes that attach, too. A page that was torn twice may be whole again as the
/// first writer meant it, so everything that the first crash could leave is allowed here.
fn crash_again(
    mut disk: Disk,
    mut replica: Recovered,
    mut superblocks: Vec<Superblock>,
    differs: &BTreeSet<u64>,
) -> u64 {
    let mut images = 0;
    for batch in attach_batches(&mut replica) {
        superblocks.push(replica.superblock.current().clone());
        images += crash_images(&disk, &batch, |image| {
            check_image(image, &superblocks, differs);
        });
        for page in &batch {
            disk.write(page);
        }
    }
    images
}

#[test]
fn whatever_a_crash_leaves_opens_as_old_or_new_and_marks_all_that_differs() {
    let mut images = crash_while_making();

    let mut disk = Disk::default();
    for page in format(&blank()).unwrap().pages {
        disk.write(&page);
    }
    let mut life = Life {
        replica: disk.open().unwrap(),
        superblocks: vec![blank()],
        disk,
        differs: BTreeSet::new(),
        images: 0,
        firsts: 0,
    };
    let batches = attach_batches(&mut life.replica);
    life.run(batches);

    // Founded, in sync with the peer, served: the log fills and evicts.
    life.record(|superblock| {
        superblock.state = ReplicaState::InSync {
            since: ViewNumber(1),
        };
        superblock.data_generation = Some(DataGeneration(77));
        superblock.last_view = ViewNumber(1);
    });
    for nr in 0..10_u64 {
        life.write(blocks(nr * EXTENT_BLOCKS + 3, 2), 1 + nr, false);
        if nr >= 4 {
            life.retire_with_peer(nr - 3);
        }
    }

    // The peer is removed: unretired writes become marks, which must be durable before anything is answered alone.
    life.record(|superblock| superblock.last_view = ViewNumber(2));
    let unretired: Vec<u64> = life.differs.iter().copied().collect();
    for block in unretired {
        life.replica.bitmap.set(blocks(block, 1));
    }
    let batch = bitmap_batch(&mut life.replica);
    life.run(vec![batch]);
    life.replica.activity_log.retire(WriteEpoch(100));
    for nr in 20..26_u64 {
        life.write(blocks(nr * EXTENT_BLOCKS, 10), 100, true);
    }
    life.write(blocks(41 * EXTENT_BLOCKS - 10, 20), 100, true);

    // A crash in the middle of all that, and back.
    life.reopen();

    // Resync to the peer: marks are cleared, both flush, the pages follow lazily.
    let marks = blocks(0, SIZE);
    life.replica.bitmap.clear(blocks(0, SIZE / 2));
    let batch = bitmap_batch(&mut life.replica);
    life.run(vec![batch]);
    assert!(life.replica.bitmap.begin_settle());
    life.replica.bitmap.clear(marks);
    life.replica.bitmap.end_settle();
    life.differs.retain(|block| *block >= SIZE / 2);
    let batch = bitmap_batch(&mut life.replica);
    life.run(vec![batch]);
    assert!(life.replica.bitmap.begin_settle());
    life.replica.bitmap.end_settle();
    life.differs.clear();
    let batch = bitmap_batch(&mut life.replica);
    life.run(vec![batch]);
    life.record(|superblock| superblock.bits_coarse = false);

    // Now it is the target of a resync itself: recorded before the first foreign block lands.
    life.record(|superblock| superblock.state = ReplicaState::SyncTarget);
    life.replica.bitmap.set(blocks(5, 100));
    let batch = bitmap_batch(&mut life.replica);
    life.run(vec![batch]);
    life.differs.extend(5..105);
    life.replica.bitmap.clear(blocks(5, 100));
    life.replica.bitmap.begin_settle();
    life.replica.bitmap.end_settle();
    life.differs.clear();
    let batch = bitmap_batch(&mut life.replica);
    life.run(vec![batch]);
    life.record(|superblock| superblock.in_sync_from = Some(ViewNumber(3)));
    life.record(|superblock| {
        superblock.state = ReplicaState::InSync {
            since: ViewNumber(3),
        };
        superblock.in_sync_from = None;
    });

    // Everything to be resynced again, a failure, and a clean end.
    life.record(|superblock| superblock.full_sync_needed = true);
    life.record(|superblock| superblock.full_sync_needed = false);
    life.write(blocks(7, 1), 200, false);
    life.retire_with_peer(200);
    let Begin::Transaction(reset) = life.replica.activity_log.begin_reset() else {
        panic!("nothing holds an extent");
    };
    life.run(vec![vec![reset.page]]);
    life.replica.activity_log.commit_done();
    life.record(|superblock| superblock.open = false);
    life.record(|superblock| superblock.state = ReplicaState::Failed);

    images += life.images;
    println!("{images} crash images");
    assert!(images >= 100_000, "only {images} images");
}

/// The storage fails: a superblock write ends half way, another one behind it is dropped, the failure is
/// recorded, and the power is cut in the middle of that. The valid copy must not be the one that is written, and
/// what was dropped must not come back.
#[test]
fn a_crash_after_a_failed_write_leaves_what_was_durable_or_the_record_of_the_failure() {
    let mut disk = Disk::default();
    for page in format(&blank()).unwrap().pages {
        disk.write(&page);
    }
    let mut replica = disk.open().unwrap();
    for state in [ReplicaState::Outdated, ReplicaState::SyncTarget] {
        let page = replica.superblock.next_write(|it| it.state = state);
        disk.write(&page);
        replica.superblock.end_write();
    }
    let durable = replica.superblock.current().clone();
    let failing = replica.superblock.next_write(|it| it.boot_id = 5);
    let failed = replica.superblock.current().clone();
    replica
        .superblock
        .next_write(|it| it.bitmap_base = Some(ReplicaId(99)));
    replica.superblock.fall_back();
    let record = replica
        .superblock
        .next_write(|it| it.state = ReplicaState::Failed);
    let recorded = replica.superblock.current().clone();
    assert_eq!(recorded.bitmap_base, durable.bitmap_base, "it was dropped");
    assert_eq!(recorded.boot_id, durable.boot_id, "it failed");

    let mut images = 0;
    crash_images(&disk, &[failing], |half_written| {
        images += crash_images(half_written, std::slice::from_ref(&record), |image| {
            let found = image.open().expect("one copy is always whole");
            let mut found = found.superblock.current().clone();
            found.bits_coarse = durable.bits_coarse;
            assert!(
                [&durable, &failed, &recorded].contains(&&found),
                "{found:?}"
            );
        });
    });
    println!("{images} crash images after a failure");
    assert!(images >= 1_000, "only {images} images");
}

/// `resize` writes the pages of the larger bitmap, then the superblock. What is opened afterwards has the old or
/// the new size, every old mark, and of the new blocks only marks that a torn page explains.
#[test]
fn a_crash_while_a_volume_grows_leaves_the_old_size_or_the_new_one() {
    const LARGER: u64 = SIZE + 40_000;
    let mut images = 0;
    for unwritten_bits_set in [false, true] {
        let superblock = Superblock {
            unwritten_bits_set,
            zero_proven: !unwritten_bits_set,
            ..blank()
        };
        let mut disk = Disk::default();
        for page in format(&superblock).unwrap().pages {
            disk.write(&page);
        }
        let mut replica = disk.open().unwrap();
        replica.bitmap.clear(blocks(0, SIZE));
        replica.bitmap.begin_settle();
        replica.bitmap.end_settle();
        let marks = [blocks(7, 3), blocks(SIZE - 2, 2)];
        marks.iter().for_each(|range| replica.bitmap.set(*range));
        for batch in attach_batches(&mut replica) {
            batch.iter().for_each(|page| disk.write(page));
        }
        let layout = Superblock {
            size: BlockCount(LARGER),
            ..superblock
        }
        .layout()
        .unwrap();
        // The area behind the old bitmap may hold anything.
        for nr in 0..layout.bitmap_pages() {
            let offset = layout.bitmap_page(BitmapPageNr(nr)).0;
            disk.0
                .entry(offset)
                .or_insert_with(|| Rc::new([0xa7; PAGE]));
        }
        let old = replica.superblock.current().clone();
        let first = replica.bitmap.first_growth_page().0;
        let growth: Vec<_> = (first..layout.bitmap_pages())
            .map(|nr| replica.bitmap.write_growth_page(&layout, BitmapPageNr(nr)))
            .collect();
        assert!(growth.len() > 2, "pages beyond the old ones");
        let grow = |superblock: &mut Superblock| superblock.size = BlockCount(LARGER);
        let record = replica.superblock.next_write(grow);
        let new = replica.superblock.current().clone();
        for batch in [growth, vec![record]] {
            let last = batch.len() == 1;
            images += crash_images(&disk, &batch, |image| {
                let opened = image.open().expect("it can always be opened");
                let mut found = opened.superblock.current().clone();
                found.bits_coarse = old.bits_coarse;
                assert!(found == old || last && found == new, "{found:?}");
                assert_eq!(opened.bitmap.size(), found.size);
                let marked = |range: &BlockRange| {
                    opened.bitmap.next_run(range.start(), range.count()) == Some(*range)
                };
                assert!(marks.iter().all(marked), "an old mark is lost");
                let beyond = BlockRange::between(BlockIndex(SIZE), BlockIndex(LARGER));
                assert!(!opened.bitmap.any_in(beyond), "nothing new is marked");
            });
            batch.iter().for_each(|page| disk.write(page));
        }
        let opened = disk.open().unwrap();
        assert_eq!(*opened.superblock.current(), new);
        let marked: u64 = marks.iter().map(|range| range.count().0).sum();
        assert_eq!(
            opened.bitmap.count(),
            BlockCount(marked),
            "just the old marks"
        );
    }
    println!("{images} crash images of a growing volume");
    assert!(images >= 10_000, "only {images} images");
}

/// Making the area: after a crash it is absent, complete, or visibly incomplete.
fn crash_while_making() -> u64 {
    let plan = format(&blank()).expect("a valid size");
    assert_eq!(plan.zero.offset().0, 0);
    assert_eq!(plan.pages.len(), 2);
    crash_images(&Disk::default(), &plan.pages, |image| match image.open() {
        Ok(opened) => assert_eq!(*opened.superblock.current(), blank()),
        Err(MetaError::NoMetadata | MetaError::Damaged | MetaError::NotOurs) => {}
        Err(other) => panic!("{other}"),
    })
}
