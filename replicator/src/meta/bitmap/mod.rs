//! The bitmap: which blocks may differ from the peer's replica. One bit for each 4 KiB block.
//!
//! A set bit is a *mark*. A mark may leave the *disk* only after both replicas hold the block durably, or a power loss
//! could hide a difference. So a cleared mark must first *settle*, by a flush of both replicas, and three
//! sets of blocks are kept:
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
//! In memory the marks cost space and time by their runs, not by the size of the volume (`types/bit_set.rs`).
//!
//! On the disk a bit may stand for several blocks ([`Granularity`]): it is set if any of them is. Memory stays exact,
//! so that costs nothing until the bitmap is read again.

mod page;

#[cfg(test)]
mod tests;

pub use page::{BITS_PER_PAGE, BitmapPageNr};
pub(crate) use page::{Loaded, RawHeader, WORDS_PER_PAGE, decode, has_magic};

use core::ops::Range;

use thiserror::Error;

use super::layout::Layout;
use super::options::Granularity;
use super::page::{MetaPage, PageBytes};
use crate::types::bit_set::{BitSet, mask, runs_of};
use crate::types::{BlockCount, BlockIndex, BlockRange, Payload, ReplicaId};

type Words = [u64; WORDS_PER_PAGE];

/// A chunk ends before this many zero words: the header of another message is shorter.
const CHUNK_GAP_WORDS: usize = 16;
/// [`Bitmap::set`] examines at most this many unmarked runs of a range. Beyond them it treats every page as changed.
const GAPS_MAX: usize = 64;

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
    pub fn end(&self) -> BlockIndex {
        let bits = u64::try_from(self.bits.len()).map_or(u64::MAX, |bytes| bytes * 8);
        BlockIndex(self.first_block.0.saturating_add(bits))
    }

    /// Number of runs of marked blocks.
    pub(crate) fn runs(&self) -> usize {
        runs_in(words_of(&self.bits)).count()
    }
}

/// Why a chunk from the peer does not fit this volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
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

/// The bitmap of one replica.
#[derive(Clone, Debug)]
pub struct Bitmap {
    layout: Layout,
    replica: ReplicaId,
    marked: BitSet,
    unsettled: BitSet,
    settling: BitSet,
    /// Pages that differ from their copy on disk: the `grown` pages, and pages in which a cleared mark has settled.
    dirty: BitSet,
    /// Pages with a mark that is not on disk yet. They are written before anything relies on that mark.
    grown: BitSet,
    /// Pages that were written since `create-md`.
    written: BitSet,
    /// Greatest sequence of any page written or loaded.
    sequence: u64,
}

impl Bitmap {
    /// A bitmap with no block marked, and nothing to write.
    pub fn new(layout: Layout, replica: ReplicaId) -> Self {
        Self {
            layout,
            replica,
            marked: BitSet::default(),
            unsettled: BitSet::default(),
            settling: BitSet::default(),
            dirty: BitSet::default(),
            grown: BitSet::default(),
            written: BitSet::default(),
            sequence: 0,
        }
    }

    /// Size of the volume, in blocks.
    pub fn size(&self) -> BlockCount {
        self.layout.size()
    }

    // --- Marks -----------------------------------------------------------------------------

    /// Marks the blocks of `range` (cut at the volume's end).
    pub fn set(&mut self, range: BlockRange) {
        let range = self.in_volume(range);
        let (mut from, mut gaps) = (range.start, 0);
        while let Some(start) = self.marked.first_missing_in(from..range.end) {
            gaps += 1;
            let next_mark = self.marked.first_in(start..range.end);
            from = next_mark.filter(|_| gaps < GAPS_MAX).unwrap_or(range.end);
            if !self.is_covered(start..from) {
                self.note_grown(self.pages_of(start..from));
            }
        }
        self.unsettled.remove(range.clone());
        self.settling.remove(range.clone());
        self.marked.insert(range);
    }

    pub(crate) fn granularity(&self) -> Granularity {
        self.layout.options().granularity
    }

    /// The sets whose union goes to the disk.
    fn sets(&self) -> [&BitSet; 3] {
        [&self.marked, &self.unsettled, &self.settling]
    }

    /// Whether marking `blocks` changes no bit on the disk. That holds if their earlier marks have not settled yet, or
    /// if they all share one coarse bit that is set already.
    fn is_covered(&self, blocks: Range<u64>) -> bool {
        let count_in = |range: &Range<u64>| -> u64 {
            self.sets()
                .map(|it| it.count_in(range.clone()))
                .iter()
                .sum()
        };
        let len = self.granularity().blocks().0;
        let first = blocks.start / len * len;
        match blocks.end <= first + len {
            true => count_in(&(first..first + len)) > 0,
            false => count_in(&blocks) == blocks.end - blocks.start,
        }
    }

    /// The pages that hold the bits of `blocks`.
    fn pages_of(&self, blocks: Range<u64>) -> Range<u64> {
        let len = self.layout.blocks_per_bitmap_page().0;
        match blocks.is_empty() {
            true => 0..0,
            false => blocks.start / len..blocks.end.div_ceil(len),
        }
    }

    /// Records that `pages` have marks that are not on disk yet.
    fn note_grown(&mut self, pages: Range<u64>) {
        self.grown.insert(pages.clone());
        self.dirty.insert(pages);
    }

    /// Marks every block.
    pub(crate) fn set_all(&mut self) {
        self.set(BlockRange::new(BlockIndex(0), self.size()));
    }

    /// Clears the marks of `range`: both replicas hold the same content. On disk they stay until
    /// that is durable, see [`Bitmap::begin_settle`].
    pub fn clear(&mut self, range: BlockRange) {
        let range = self.in_volume(range);
        self.marked.move_to(range, &mut self.unsettled);
    }

    /// Whether the block is marked.
    pub fn is_set(&self, block: BlockIndex) -> bool {
        self.any_in(BlockRange::new(block, BlockCount(1)))
    }

    /// Whether any block of `range` is marked.
    pub fn any_in(&self, range: BlockRange) -> bool {
        self.marked.first_in(self.in_volume(range)).is_some()
    }

    /// The first run of marked blocks at or after `from`, cut at `max` blocks; `None` if there is no further
    /// mark. To find the rest of a longer run, go on from the end of this piece.
    pub fn next_run(&self, from: BlockIndex, max: BlockCount) -> Option<BlockRange> {
        let run = self.marked.first_run_in(from.0..self.size().0, max.0)?;
        Some(BlockRange::between(
            BlockIndex(run.start),
            BlockIndex(run.end),
        ))
    }

    /// Number of marked blocks.
    pub fn count(&self) -> BlockCount {
        BlockCount(self.marked.len())
    }

    /// Number of marked blocks of `range`.
    pub fn count_in(&self, range: BlockRange) -> BlockCount {
        BlockCount(self.marked.count_in(self.in_volume(range)))
    }

    /// Whether no block is marked.
    pub fn is_empty(&self) -> bool {
        self.marked.is_empty()
    }

    // --- Settling --------------------------------------------------------------------------

    /// Blocks cleared in memory whose clearing may not reach the disk yet.
    pub fn unsettled_count(&self) -> BlockCount {
        BlockCount(self.unsettled.len() + self.settling.len())
    }

    /// Begins to settle everything cleared so far. Call this *before* asking both replicas to flush. `false` if
    /// there is nothing to settle or a settling is under way.
    pub fn begin_settle(&mut self) -> bool {
        if !self.settling.is_empty() || self.unsettled.is_empty() {
            return false;
        }
        core::mem::swap(&mut self.settling, &mut self.unsettled);
        true
    }

    /// Notes that both replicas have flushed: the blocks that [`Bitmap::begin_settle`] took are clean, and
    /// their pages may be written.
    pub fn end_settle(&mut self) {
        let (settled, mut from) = (core::mem::take(&mut self.settling), 0);
        while let Some(run) = settled.first_run_in(from..BitSet::END, u64::MAX) {
            let pages = self.pages_of(run);
            from = pages.end * self.layout.blocks_per_bitmap_page().0;
            self.dirty.insert(pages);
        }
    }

    /// Marks everything again that was cleared and not settled, because the session ended before the flush.
    pub(crate) fn unsettle_all(&mut self) {
        self.unsettled.move_to(BitSet::ALL, &mut self.marked);
        self.settling.move_to(BitSet::ALL, &mut self.marked);
    }

    // --- To disk ---------------------------------------------------------------------------

    /// Pages with marks that are only in memory. They must be durable before anything relies on the marks: before an
    /// extent leaves the activity log, a write is acknowledged without the peer, or a handshake is answered.
    pub fn pages_with_new_marks(&self) -> impl Iterator<Item = BitmapPageNr> + '_ {
        self.grown.iter_in(BitSet::ALL).map(page_nr)
    }

    /// Like [`Bitmap::pages_with_new_marks`], but only the pages that hold bits of `range`.
    pub fn pages_with_new_marks_in(
        &self,
        range: BlockRange,
    ) -> impl Iterator<Item = BitmapPageNr> + '_ {
        let pages = self.pages_of(self.in_volume(range));
        self.grown.iter_in(pages).map(page_nr)
    }

    /// Pages that differ from the disk in any way: grown ones, and those with settled clearings.
    pub fn dirty_pages(&self) -> impl Iterator<Item = BitmapPageNr> + '_ {
        self.dirty_pages_from(BitmapPageNr(0))
    }

    /// Like [`Bitmap::dirty_pages`], from `first` on.
    pub(crate) fn dirty_pages_from(
        &self,
        first: BitmapPageNr,
    ) -> impl Iterator<Item = BitmapPageNr> + '_ {
        self.dirty.iter_in(first.0.into()..BitSet::END).map(page_nr)
    }

    /// Returns the page for writing, and counts it as written from now on. (If a metadata write fails, the
    /// whole replica has failed, R23.)
    ///
    /// # Panics
    /// If the bitmap has no such page.
    pub fn write_page(&mut self, page: BitmapPageNr) -> MetaPage {
        assert!(page.0 < self.layout.bitmap_pages(), "{page:?}");
        self.grown.remove(only(page));
        self.dirty.remove(only(page));
        self.written.insert(only(page));
        // The sequence only informs people, so a forged one does no harm.
        self.sequence = self.sequence.saturating_add(1);
        MetaPage::new(self.layout.bitmap_page(page), &self.page_bytes(page))
    }

    /// Pages that were written since `create-md`, the last of them perhaps not yet durably.
    pub fn written_pages(&self) -> u32 {
        u32::try_from(self.written.len()).expect("32 bits fit")
    }

    /// The bytes that the page would have if it were written now.
    pub fn page_bytes(&self, page: BitmapPageNr) -> PageBytes {
        let blocks = self.in_volume(self.layout.blocks_of(page));
        let words = self.words(blocks, self.granularity());
        page::encode(page, self.sequence, self.replica, |at| words[at])
    }

    /// The bits that stand for `blocks`, at most a page of them: each is set if any of its blocks is in any set.
    fn words(&self, blocks: Range<u64>, granularity: Granularity) -> Words {
        let (mut words, shift) = ([0; WORDS_PER_PAGE], granularity.shift());
        let mut fill = |run: Range<u64>| {
            let start = (run.start - blocks.start) >> shift;
            let end = (run.end - blocks.start).div_ceil(1 << shift);
            for nr in start / 64..end.div_ceil(64) {
                let word = &mut words[usize::try_from(nr).expect("below a page's words")];
                *word |= mask(start.saturating_sub(nr * 64)..(end - nr * 64).min(64));
            }
        };
        for set in self.sets() {
            set.for_each_run(blocks.clone(), &mut fill);
        }
        words
    }

    /// Takes over a page read from disk (see [`decode`]).
    pub(crate) fn load_page(&mut self, page: BitmapPageNr, loaded: Loaded) {
        let blocks = self.in_volume(self.layout.blocks_of(page));
        if !matches!(loaded, Loaded::Unwritten { .. }) {
            self.written.insert(only(page));
        }
        match loaded {
            Loaded::Unwritten { set: false } => {}
            Loaded::Unwritten { set: true } => self.marked.insert(blocks),
            Loaded::Bits { words, sequence } => {
                self.load_words(blocks, &words);
                self.sequence = self.sequence.max(sequence);
            }
            Loaded::Damaged => {
                self.marked.insert(blocks);
                self.note_grown(only(page));
            }
        }
    }

    /// Marks all that the bits of the page for `blocks` stand for, as far as the volume reaches.
    fn load_words(&mut self, blocks: Range<u64>, words: &Words) {
        let shift = self.granularity().shift();
        let block = |bit: u64| (blocks.start + (bit << shift)).min(blocks.end);
        if shift > 0 || *words == [u64::MAX; WORDS_PER_PAGE] {
            for run in runs_in(words.iter().copied()) {
                self.marked.insert(block(run.start)..block(run.end));
            }
            return;
        }
        // A page may have 32 times as many runs as words.
        let words = blocks.clone().step_by(64).zip(words);
        for (first, word) in words.filter(|(_, word)| **word != 0) {
            let in_volume = mask(0..(blocks.end - first).min(64));
            self.marked.insert_word(first, word & in_volume);
        }
    }

    /// Keeps the marks in another layout of the same volume. None of its pages is on the disk yet.
    pub(crate) fn move_to(&mut self, layout: Layout) {
        (self.dirty, self.grown, self.written) = Default::default();
        self.note_grown(0..layout.bitmap_pages().into());
        self.layout = layout;
    }

    // --- A larger volume -------------------------------------------------------------------

    /// The page that holds the bit of the last block. To enlarge the volume, this page and all after it are
    /// written before a superblock has the new size.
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
        assert!(layout.size() >= self.size(), "{layout:?} is smaller");
        let new_pages = self.layout.bitmap_pages().into()..layout.bitmap_pages().into();
        self.written.insert(new_pages);
        self.layout = layout;
    }

    // --- To the peer -----------------------------------------------------------------------

    /// The next piece of marks at or after the block `from` (a multiple of 64), without zero words at its ends
    /// or many inside; `None` at the end. Also contains unsettled marks: it is safe to send too many.
    pub fn next_chunk(&self, from: BlockIndex) -> Option<BitmapChunk> {
        let starts = self.sets().map(|it| it.first_in(from.0..BitSet::END));
        let first = starts.into_iter().flatten().min()? / 64 * 64;
        let page_end = (first + 1).next_multiple_of(BITS_PER_PAGE);
        let words = self.words(first..page_end, Granularity::BLOCK);
        let mut used = 1;
        while let Some(zeroes) = words[used..]
            .iter()
            .take(CHUNK_GAP_WORDS)
            .position(|it| *it != 0)
        {
            used += zeroes + 1;
        }
        let bits: Vec<_> = words[..used].iter().map(|it| it.to_le_bytes()).collect();
        Some(BitmapChunk {
            first_block: BlockIndex(first),
            bits: bits.into_flattened().into(),
        })
    }

    /// Marks everything the peer's piece marks.
    ///
    /// # Errors
    /// If it does not fit this volume; then nothing was marked.
    pub fn union_chunk(&mut self, first_block: BlockIndex, bits: &[u8]) -> Result<(), ChunkError> {
        if !first_block.0.is_multiple_of(64) || !bits.len().is_multiple_of(8) {
            return Err(ChunkError::Unaligned {
                first_block: first_block.0,
                bytes: bits.len(),
            });
        }
        let placed =
            |run: Range<u64>| (first_block.0.saturating_add(run.start), run.end - run.start);
        let runs: Vec<_> = runs_in(words_of(bits)).map(placed).collect();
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

    fn in_volume(&self, range: BlockRange) -> Range<u64> {
        let end = self.size().0;
        range.start().0.min(end)..range.end().0.min(end)
    }
}

fn page_nr(nr: u64) -> BitmapPageNr {
    BitmapPageNr(u32::try_from(nr).expect("the layout's size limit"))
}

/// The range that holds just `page`.
fn only(page: BitmapPageNr) -> Range<u64> {
    page.0.into()..u64::from(page.0) + 1
}

fn words_of(bytes: &[u8]) -> impl Iterator<Item = u64> {
    bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes)
}

/// The runs of ones in a row of words.
fn runs_in(words: impl Iterator<Item = u64>) -> impl Iterator<Item = Range<u64>> {
    let words = words.zip((0..).step_by(64)).filter(|(word, _)| *word != 0);
    let mut pieces = words
        .flat_map(|(word, base)| runs_of(word).map(move |run| base + run.start..base + run.end))
        .peekable();
    core::iter::from_fn(move || {
        let mut run = pieces.next()?;
        while let Some(piece) = pieces.next_if(|piece| piece.start == run.end) {
            run.end = piece.end;
        }
        Some(run)
    })
}
