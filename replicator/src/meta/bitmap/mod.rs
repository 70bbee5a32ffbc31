//! The bitmap: which blocks may differ from the peer's replica. One bit for each 4 KiB block.
//!
//! Three facts are kept for each block, because clearing a bit has an order (promise 4): it may
//! leave the *disk* only after both replicas hold the block durably.
//!
//! ```text
//!   set ───────────────► marked ──────── clear ───────► unsettled      (disk: still set)
//!                          ▲  ▲                           │ begin_settle: flush both replicas
//!                          │  └── unsettle_all (session lost) ──┐
//!                        set again                        settling     (disk: still set)
//!                          │                              │ end_settle: both flushed
//!                          └───────────────────────────── clean        (disk: may be cleared)
//! ```
//!
//! What goes to disk is marked | unsettled | settling, so a page may be written at any moment.
//! In memory a page costs nothing while its bits are all alike.
//!
//! On the disk a bit may stand for several blocks ([`Granularity`]): it is set if any of them is. Memory stays exact, so
//! that costs nothing until the bitmap is read again.

mod page;
mod sparse;

#[cfg(test)]
mod tests;

pub(crate) use page::RawHeader;
pub use page::{BITS_PER_PAGE, BitmapPageNr};
pub(crate) use page::{Loaded, WORDS_PER_PAGE, decode, has_magic};

use thiserror::Error;

use self::sparse::SparseBits;
use super::layout::Layout;
use super::options::Granularity;
use super::page::{MetaPage, PageBytes};
use crate::types::{BlockCount, BlockIndex, BlockRange, Payload, ReplicaId};

/// Whole little-endian 64-bit words of marks, as `Message::BitmapChunk` carries them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BitmapChunk {
    /// Block of the first bit; a multiple of 64.
    pub first_block: BlockIndex,
    /// The words; never empty, at most one page's.
    pub bits: Payload,
}

impl BitmapChunk {
    /// The first block after the chunk.
    #[must_use]
    pub fn end(&self) -> BlockIndex {
        let bits = u64::try_from(self.bits.len()).map_or(u64::MAX, |bytes| bytes * 8);
        BlockIndex(self.first_block.0.saturating_add(bits))
    }
}

/// Why a chunk from the peer does not fit this volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ChunkError {
    /// The chunk does not begin at a multiple of 64 blocks, or is not made of whole words.
    #[error("the bitmap piece at block {first_block} ({bytes} bytes) is not made of whole words")]
    Unaligned {
        /// First block of the chunk.
        first_block: u64,
        /// Length of the chunk in bytes.
        bytes: usize,
    },
    /// The chunk marks blocks that the volume does not have.
    #[error("the bitmap piece at block {first_block} marks blocks beyond the volume's {size}")]
    OutOfVolume {
        /// First block of the chunk.
        first_block: u64,
        /// Size of the volume in blocks.
        size: u64,
    },
}

/// How a bitmap page on disk differs from memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Dirt {
    /// The page was written since `create-md`.
    written: bool,
    /// The disk lacks a mark: write the page before anything relies on that mark.
    grown: bool,
    /// The disk has a mark that is cleared and settled: write the page when convenient.
    shrunk: bool,
}

impl Dirt {
    fn is_dirty(self) -> bool {
        self.grown || self.shrunk
    }
}

const WRITTEN: Dirt = Dirt {
    written: true,
    grown: false,
    shrunk: false,
};

/// The bitmap of one replica.
#[derive(Clone, Debug)]
pub struct Bitmap {
    layout: Layout,
    replica: ReplicaId,
    marked: SparseBits,
    unsettled: SparseBits,
    settling: SparseBits,
    dirt: Vec<Dirt>,
    /// How many pages are dirty. Each flush of a guest asks for them, usually in vain.
    dirty_count: usize,
    /// Greatest sequence of any page written or loaded.
    sequence: u64,
}

impl Bitmap {
    /// A bitmap with no block marked, and nothing to write.
    #[must_use]
    pub fn new(layout: Layout, replica: ReplicaId) -> Self {
        let pages = usize::try_from(layout.bitmap_pages()).expect("32 bits fit");
        Self {
            layout,
            replica,
            marked: SparseBits::new(layout.size()),
            unsettled: SparseBits::new(layout.size()),
            settling: SparseBits::new(layout.size()),
            dirt: vec![Dirt::default(); pages],
            dirty_count: 0,
            sequence: 0,
        }
    }

    /// Size of the volume, in blocks.
    #[must_use]
    pub fn size(&self) -> BlockCount {
        self.layout.size()
    }

    // --- Marks -----------------------------------------------------------------------------

    /// Marks the blocks of `range` (cut at the volume's end).
    pub fn set(&mut self, range: BlockRange) {
        let range = self.in_volume(range);
        for piece in page::pieces(range) {
            let shares_bit = self.shares_set_bit(piece);
            // A block whose clearing has not settled is still marked on disk.
            let on_disk = self.unsettled.remove(piece) + self.settling.remove(piece);
            if self.marked.insert(piece) > on_disk && !shares_bit {
                self.note_grown(self.layout.bitmap_page_of(piece.start()));
            }
        }
    }

    fn granularity(&self) -> Granularity {
        self.layout.options().granularity
    }

    /// Whether one bit on the disk stands for all of `piece`, and for another block that has set it already.
    fn shares_set_bit(&self, piece: BlockRange) -> bool {
        let blocks = self.granularity().blocks();
        let bit = BlockRange::new(BlockIndex(piece.start().0 / blocks.0 * blocks.0), blocks);
        let maps = [&self.marked, &self.unsettled, &self.settling];
        blocks.0 > 1 && bit.contains(piece) && maps.iter().any(|it| it.any_in(self.in_volume(bit)))
    }

    fn note_grown(&mut self, page: BitmapPageNr) {
        let dirt = &mut self.dirt[page.index()];
        self.dirty_count += usize::from(!dirt.is_dirty());
        dirt.grown = true;
    }

    /// Marks every block.
    pub fn set_all(&mut self) {
        self.set(BlockRange::new(BlockIndex(0), self.size()));
    }

    /// Clears the marks of `range`: both replicas hold the same content. On disk they stay until
    /// that is durable, see [`Bitmap::begin_settle`].
    pub fn clear(&mut self, range: BlockRange) {
        let range = self.in_volume(range);
        for piece in page::pieces(range) {
            self.marked.move_to(piece, &mut self.unsettled);
        }
    }

    /// Whether the block is marked.
    #[must_use]
    pub fn is_set(&self, block: BlockIndex) -> bool {
        self.marked
            .any_in(self.in_volume(BlockRange::new(block, BlockCount(1))))
    }

    /// Whether any block of `range` is marked.
    #[must_use]
    pub fn any_in(&self, range: BlockRange) -> bool {
        self.marked.any_in(self.in_volume(range))
    }

    /// The first run of marked blocks at or after `from`, cut at `max` blocks; `None` if there is no further
    /// mark. To find the rest of a longer run, go on from the end of this piece.
    #[must_use]
    pub fn next_run(&self, from: BlockIndex, max: BlockCount) -> Option<BlockRange> {
        self.marked.next_run(from, max)
    }

    /// Number of marked blocks.
    #[must_use]
    pub fn count(&self) -> BlockCount {
        BlockCount(self.marked.count())
    }

    /// Number of marked blocks of `range`.
    #[must_use]
    pub fn count_in(&self, range: BlockRange) -> BlockCount {
        BlockCount(self.marked.count_in(self.in_volume(range)))
    }

    /// Whether no block is marked.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.marked.count() == 0
    }

    // --- Settling --------------------------------------------------------------------------

    /// Blocks cleared in memory whose clearing may not reach the disk yet.
    #[must_use]
    pub fn unsettled_count(&self) -> BlockCount {
        BlockCount(self.unsettled.count() + self.settling.count())
    }

    /// Begins to settle everything cleared so far. Call this *before* asking both replicas to flush. `false` if
    /// there is nothing to settle or a settling is under way.
    pub fn begin_settle(&mut self) -> bool {
        if self.settling.count() > 0 || self.unsettled.count() == 0 {
            return false;
        }
        core::mem::swap(&mut self.settling, &mut self.unsettled);
        true
    }

    /// Notes that both replicas have flushed: the blocks that [`Bitmap::begin_settle`] took are clean, and
    /// their pages may be written.
    pub fn end_settle(&mut self) {
        for page in self.settling.pages_with_bits() {
            let page = self.layout.bitmap_page_of(page.blocks().start());
            let dirt = &mut self.dirt[page.index()];
            self.dirty_count += usize::from(!dirt.is_dirty());
            dirt.shrunk = true;
        }
        self.settling.clear();
    }

    /// Marks everything again that was cleared and not settled, because the session ended before the flush.
    pub fn unsettle_all(&mut self) {
        self.unsettled.move_all_to(&mut self.marked);
        self.settling.move_all_to(&mut self.marked);
    }

    // --- To disk ---------------------------------------------------------------------------

    /// Pages with marks that are only in memory. They must be durable before anything relies on
    /// the marks: an extent leaving the activity log, a solo acknowledgement, a handshake answer.
    pub fn grown_pages(&self) -> impl Iterator<Item = BitmapPageNr> + '_ {
        self.pages_where(|dirt| dirt.grown)
    }

    /// Like [`Bitmap::grown_pages`], but only the pages that hold bits of `range`.
    pub fn grown_pages_in(&self, range: BlockRange) -> impl Iterator<Item = BitmapPageNr> + '_ {
        let range = self.in_volume(range);
        let page_of = |block: u64| self.layout.bitmap_page_of(BlockIndex(block)).0;
        let pages =
            (!range.is_empty()).then(|| page_of(range.start().0)..=page_of(range.end().0 - 1));
        (pages.into_iter().flatten().map(BitmapPageNr)).filter(|page| self.dirt[page.index()].grown)
    }

    /// Pages that differ from the disk in any way: grown ones, and those with settled clearings.
    pub fn dirty_pages(&self) -> impl Iterator<Item = BitmapPageNr> + '_ {
        self.pages_where(|dirt| dirt.is_dirty())
    }

    /// The dirty pages that are `wanted`.
    fn pages_where(&self, wanted: impl Fn(&Dirt) -> bool) -> impl Iterator<Item = BitmapPageNr> {
        let dirt: &[Dirt] = match self.dirty_count {
            0 => &[],
            _ => &self.dirt,
        };
        (0..)
            .map(BitmapPageNr)
            .zip(dirt)
            .filter(move |(_, dirt)| wanted(dirt))
            .map(|(page, _)| page)
    }

    /// Returns the page for writing, and counts it as written from now on. (If a metadata write fails, the
    /// whole replica has failed, R23.)
    ///
    /// # Panics
    /// If the bitmap has no such page.
    pub fn write_page(&mut self, page: BitmapPageNr) -> MetaPage {
        let before = core::mem::replace(&mut self.dirt[page.index()], WRITTEN);
        self.dirty_count -= usize::from(before.is_dirty());
        // The sequence only informs people, so a forged one does no harm.
        self.sequence = self.sequence.saturating_add(1);
        MetaPage::new(self.layout.bitmap_page(page), &self.page_bytes(page))
    }

    /// Pages that were written since `create-md`, the last of them perhaps not yet durably.
    #[must_use]
    pub fn written_pages(&self) -> u32 {
        let written = self.dirt.iter().filter(|dirt| dirt.written).count();
        u32::try_from(written).expect("32 bits fit")
    }

    /// The bytes that the page would have if it were written now.
    #[must_use]
    pub fn page_bytes(&self, page: BitmapPageNr) -> PageBytes {
        let (blocks, granularity) = (self.layout.blocks_of(page), self.granularity());
        let maps = [&self.marked, &self.unsettled, &self.settling];
        let [marked, unsettled, settling] = maps.map(|map| map.rounded(blocks, granularity));
        let on_disk = |at: usize| marked[at] | unsettled[at] | settling[at];
        page::encode(page, self.sequence, self.replica, on_disk)
    }

    /// Takes over a page read from disk (see [`decode`]).
    pub(crate) fn load_page(&mut self, page: BitmapPageNr, loaded: Loaded) {
        let range = self.layout.blocks_of(page);
        self.dirt[page.index()].written = !matches!(loaded, Loaded::Unwritten { .. });
        match loaded {
            Loaded::Unwritten { set: false } => {}
            Loaded::Unwritten { set: true } => self.marked.insert_all(range),
            Loaded::Bits { words, sequence } => {
                self.marked.load_rounded(range, self.granularity(), words);
                self.sequence = self.sequence.max(sequence);
            }
            Loaded::Damaged => {
                self.marked.insert_all(range);
                self.note_grown(page);
            }
        }
    }

    /// Keeps the marks in another layout of the same volume. None of its pages is on the disk yet.
    pub(crate) fn move_to(&mut self, layout: Layout) {
        let unwritten = Dirt {
            grown: true,
            ..Dirt::default()
        };
        self.dirt = vec![unwritten; usize::try_from(layout.bitmap_pages()).expect("32 bits fit")];
        self.dirty_count = self.dirt.len();
        self.layout = layout;
    }

    // --- A larger volume -------------------------------------------------------------------

    /// The page that holds the bit of the last block. To enlarge the volume, this page and all after it are
    /// written before a superblock has the new size.
    #[must_use]
    pub fn first_growth_page(&self) -> BitmapPageNr {
        self.layout.bitmap_page_of(BlockIndex(self.size().0 - 1))
    }

    /// Returns the page as it must be on disk before the volume gets the size of `layout`: none of the new
    /// blocks is marked. It must be written, because the disk may hold anything there, and the superblock may
    /// say that all bits of unwritten pages are set.
    ///
    /// # Panics
    /// If the larger bitmap has no such page.
    pub fn write_growth_page(&mut self, layout: &Layout, page: BitmapPageNr) -> MetaPage {
        assert!(page.0 < layout.bitmap_pages(), "{page:?} of {layout:?}");
        if page.0 < self.layout.bitmap_pages() {
            return self.write_page(page);
        }
        self.sequence = self.sequence.saturating_add(1);
        let bytes = page::encode(page, self.sequence, self.replica, |_| 0);
        MetaPage::new(layout.bitmap_page(page), &bytes)
    }

    /// Enlarges the bitmap, once its growth pages and a superblock with the new size are durable.
    ///
    /// # Panics
    /// If `layout` is of a smaller volume.
    pub fn grow(&mut self, layout: Layout) {
        for map in [&mut self.marked, &mut self.unsettled, &mut self.settling] {
            map.grow(layout.size());
        }
        let pages = usize::try_from(layout.bitmap_pages()).expect("32 bits fit");
        self.dirt.resize(pages, WRITTEN);
        self.layout = layout;
    }

    // --- To the peer -----------------------------------------------------------------------

    /// The next piece of marks at or after the block `from` (a multiple of 64), without zero words at its ends;
    /// `None` at the end. Also contains unsettled marks: it is safe to send too many.
    #[must_use]
    pub fn next_chunk(&self, from: BlockIndex) -> Option<BitmapChunk> {
        let any = BlockCount(1);
        let maps = [&self.marked, &self.unsettled, &self.settling];
        let starts = maps.iter().filter_map(|map| map.next_run(from, any));
        let first = starts.map(BlockRange::start).min()?;
        let page = page::page_of(BlockRange::new(first, any));
        let in_page = |block: BlockIndex| {
            usize::try_from((block.0 - page.blocks().start().0) / 64).expect("below a page's words")
        };
        let rows = maps.map(|map| map.words(page));
        let words: Vec<u64> = (in_page(first)..page::WORDS_PER_PAGE)
            .map(|at| rows.iter().fold(0, |word, row| word | row[at]))
            .collect();
        let used = words.iter().rposition(|word| *word != 0)? + 1;
        let bits: Vec<u8> = words[..used].iter().flat_map(|w| w.to_le_bytes()).collect();
        Some(BitmapChunk {
            first_block: BlockIndex(first.0 - first.0 % 64),
            bits: bits.into(),
        })
    }

    /// Marks everything the peer's piece marks.
    ///
    /// # Errors
    /// If it does not fit this volume; then nothing was marked.
    pub fn union_chunk(&mut self, first_block: BlockIndex, bits: &[u8]) -> Result<(), ChunkError> {
        let (words, rest) = bits.as_chunks::<8>();
        if !first_block.0.is_multiple_of(64) || !rest.is_empty() {
            return Err(ChunkError::Unaligned {
                first_block: first_block.0,
                bytes: bits.len(),
            });
        }
        let mut runs = Vec::new();
        for (nr, word) in (0..).zip(words.iter().map(|bytes| u64::from_le_bytes(*bytes))) {
            let base = first_block.0.saturating_add(nr * 64);
            runs.extend(sparse::runs_of(word).map(|(at, len)| (base.saturating_add(at), len)));
        }
        let fits = |(start, len): &(u64, u64)| {
            start
                .checked_add(*len)
                .is_some_and(|end| end <= self.size().0)
        };
        if !runs.iter().all(fits) {
            return Err(ChunkError::OutOfVolume {
                first_block: first_block.0,
                size: self.size().0,
            });
        }
        for (start, len) in runs {
            self.set(BlockRange::new(BlockIndex(start), BlockCount(len)));
        }
        Ok(())
    }

    fn in_volume(&self, range: BlockRange) -> BlockRange {
        let end = self.size().0;
        BlockRange::between(
            BlockIndex(range.start().0.min(end)),
            BlockIndex(range.end().0.min(end)),
        )
    }
}
