//! Inspects a metadata area without opening it: what it holds, which parts are whole, and what opening it would
//! find. For `dump-md` and similar commands.
//!
//! It only reads: it never marks, repairs or refuses, and its memory does not grow with the volume. The one invariant:
//! if [`Loader`](super::Loader) can open the area, the marks counted here are those of the opened bitmap.
//!
//! The area holds two copies of the superblock, the activity log and the dirty bitmap. A *mark* is a set bit of the
//! bitmap. A page is *whole* if its checksum and values are valid.

#[cfg(test)]
mod tests;

use super::activity_log::{self, ReplayError};
use super::bitmap::{self, BitmapPageNr, Loaded, WORDS_PER_PAGE};
use super::integrity;
use super::layout::{ACTIVITY_LOG_OFFSET, BITMAP_OFFSET, Layout, SUPERBLOCK_OFFSETS};
use super::options::Granularity;
use super::page::{PAGE_LEN, PageBytes, ZERO_PAGE};
use super::recovery::{MetaError, READ_LEN_MAX, counts_as_all_marked};
use super::superblock::{
    ChooseError, CopyIndex, Superblock, SuperblockError, choose, unreadable_page,
};
use crate::types::{BlockCount, BlockIndex, BlockRange, ByteLen, ByteRange, ExtentNr};

const PAGE: u64 = PAGE_LEN as u64;

/// Damaged bitmap pages named one by one; further ones are only counted.
pub(crate) const DAMAGED_PAGES_LISTED_MAX: usize = 1024;

/// What lies in the place of one superblock copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyContent {
    /// The area ends before it.
    Beyond,
    /// A whole superblock.
    Whole(Box<Superblock>),
    /// No superblock that this version understands.
    Not(SuperblockError),
}

/// Why one copy counts and not the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// Both are whole, and this one was written later.
    Newer(CopyIndex),
    /// Both are whole and the same, as `create-md` leaves them.
    Same,
    /// Only this one is whole.
    OnlyWhole(CopyIndex),
}

/// What the activity log says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogContent {
    /// The replica was made without an activity log.
    Absent,
    /// The log is whole.
    Whole {
        /// Number of the newest transaction; 0 = none yet.
        newest: u64,
        /// Extents it lists, ascending: writes to them may have been in flight.
        listed: Vec<ExtentNr>,
    },
    /// The log lost something durable, so every block counts as marked.
    Lost(ReplayError),
    /// The area ends before the end of the log.
    CutOff,
}

/// What the bitmap says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BitmapContent {
    /// Pages that were never written.
    pub unwritten: u32,
    /// Whole pages.
    pub written: u32,
    /// Pages that are not whole: every block of theirs counts as marked.
    pub damaged: u32,
    /// Numbers of the first damaged pages, at most [`DAMAGED_PAGES_LISTED_MAX`].
    pub damaged_pages: Vec<BitmapPageNr>,
    /// Pages beyond the end of the area.
    pub missing: u32,
    /// Blocks marked by the pages alone.
    pub marked_on_disk: BlockCount,
    /// Blocks that are marked once the replica is opened. These include the extents that the activity log
    /// lists, and everything that is damaged.
    pub marked: BlockCount,
}

/// Content of an area, as described by the superblock that counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contents {
    /// The superblock that counts.
    pub superblock: Superblock,
    /// Why that copy of the superblock counts.
    pub choice: Choice,
    /// Where the parts of the area are.
    pub layout: Layout,
    /// The activity log.
    pub activity_log: LogContent,
    /// The bitmap.
    pub bitmap: BitmapContent,
    /// Every block counts as marked, regardless of the bitmap.
    pub all_marked: bool,
}

impl Contents {
    /// How many bitmap pages, at least, were written but read as zero now: the disk has lost them.
    pub fn lost_bitmap_pages(&self) -> u32 {
        let BitmapContent {
            written,
            damaged,
            missing,
            ..
        } = self.bitmap;
        let there = written + damaged + missing;
        self.superblock.bitmap_pages_written.saturating_sub(there)
    }
}

/// Result of the inspection of an area.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inspection {
    /// Length of the area.
    pub area: ByteLen,
    /// What is in the places of the two superblock copies.
    pub copies: [CopyContent; 2],
    /// What could be read, even if the area is too short to be opened; `None` without a usable superblock.
    pub contents: Option<Contents>,
    /// Why the area cannot be opened; `None`: it can.
    pub refusal: Option<MetaError>,
}

impl Inspection {
    /// Whether anything in the area is damaged or lost, even if it can still be opened.
    pub fn is_damaged(&self) -> bool {
        let refused = matches!(
            self.refusal,
            Some(MetaError::Damaged | MetaError::BeginZeroed | MetaError::AreaTooSmall { .. })
        );
        let copy_lost = |copy: &CopyContent| !matches!(copy, CopyContent::Whole(_));
        let part_lost = self.contents.as_ref().is_some_and(|contents| {
            self.copies.iter().any(copy_lost)
                || contents.bitmap.damaged > 0
                || contents.lost_bitmap_pages() > 0
                || matches!(contents.activity_log, LogContent::Lost(_))
        });
        refused || part_lost
    }
}

/// Inspects an area piece by piece: ask [`Inspector::next_read`], read, [`Inspector::feed`], until there is
/// nothing to read; then [`Inspector::finish`].
#[derive(Clone, Debug)]
pub struct Inspector {
    step: Step,
    pages: [Option<Box<PageBytes>>; 2],
    inspection: Inspection,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    FirstCopy,
    SecondCopy,
    ActivityLog,
    Bitmap { next_page: u32, end: u32 },
    Done,
}

impl Inspector {
    /// An inspector for an area of this length.
    pub fn new(area: ByteLen) -> Self {
        let mut inspector = Self {
            step: Step::FirstCopy,
            pages: [None, None],
            inspection: Inspection {
                area,
                copies: [CopyContent::Beyond, CopyContent::Beyond],
                contents: None,
                refusal: None,
            },
        };
        if area.0 < PAGE {
            inspector.choose_superblock();
        }
        inspector
    }

    /// What to read next, at most [`READ_LEN_MAX`] bytes, all of it inside the area; `None` when
    /// [`Inspector::finish`] has the answer.
    pub fn next_read(&self) -> Option<ByteRange> {
        let layout = self.inspection.contents.as_ref().map(|it| it.layout);
        let (offset, len) = match self.step {
            Step::FirstCopy => (SUPERBLOCK_OFFSETS[0], PAGE),
            Step::SecondCopy => (SUPERBLOCK_OFFSETS[1], PAGE),
            Step::ActivityLog => (ACTIVITY_LOG_OFFSET, layout?.activity_log_len().0),
            Step::Bitmap { next_page, end } => {
                let page = BitmapPageNr(next_page);
                let run = u64::from(layout?.bitmap_run(page).min(end - next_page)) * PAGE;
                (layout?.bitmap_page(page), run.min(READ_LEN_MAX))
            }
            Step::Done => return None,
        };
        ByteRange::new(offset, ByteLen(len)).filter(|range| !range.is_empty())
    }

    /// Takes the bytes that [`Inspector::next_read`] asked for.
    ///
    /// # Panics
    /// If they are not as many as asked for: a short read is a disk error, not metadata.
    pub fn feed(&mut self, bytes: &[u8]) {
        let asked = self.next_read().expect("nothing was asked for");
        assert_eq!(u64::try_from(bytes.len()), Ok(asked.len().0), "short read");
        let (pages, _) = bytes.as_chunks::<PAGE_LEN>();
        match self.step {
            Step::FirstCopy => {
                self.pages[0] = Some(Box::new(pages[0]));
                self.step = Step::SecondCopy;
                if self.inspection.area < ByteLen(BITMAP_OFFSET.0) {
                    self.choose_superblock();
                }
            }
            Step::SecondCopy => {
                self.pages[1] = Some(Box::new(pages[0]));
                self.choose_superblock();
            }
            Step::ActivityLog => {
                self.note_activity_log(bytes);
                self.begin_bitmap();
            }
            Step::Bitmap { next_page, end } => {
                for (nr, page) in (next_page..).zip(pages) {
                    self.note_bitmap_page(BitmapPageNr(nr), page);
                }
                let read = u32::try_from(pages.len()).expect("READ_LEN_MAX");
                self.step = Step::Bitmap {
                    next_page: next_page + read,
                    end,
                };
                self.end_bitmap();
            }
            Step::Done => {}
        }
    }

    /// What was found.
    ///
    /// # Panics
    /// If there was something left to read.
    pub fn finish(self) -> Inspection {
        assert!(self.next_read().is_none(), "not everything was read");
        self.inspection
    }

    // --- Superblocks ------------------------------------------------------------------------

    /// Decodes the superblock copies that were read, chooses the valid one as an attach would, and sets the next step.
    fn choose_superblock(&mut self) {
        let copy = |page: &Option<Box<PageBytes>>| match page.as_deref().map(Superblock::decode) {
            None => CopyContent::Beyond,
            Some(Ok(superblock)) => CopyContent::Whole(Box::new(superblock)),
            Some(Err(error)) => CopyContent::Not(error),
        };
        self.inspection.copies = [copy(&self.pages[0]), copy(&self.pages[1])];
        let page = |at: usize| self.pages[at].as_deref().unwrap_or(&ZERO_PAGE);
        let chosen = choose(page(0), page(1));
        self.inspection.refusal = self.refusal(&chosen);
        match (chosen, &self.inspection.copies) {
            (Ok((superblock, copy)), _) => self.begin_contents(superblock, copy),
            // Such an area cannot be opened, but people need to see what is there.
            (Err(ChooseError::BeginZeroed), [_, CopyContent::Whole(rest)]) => {
                self.begin_contents(*rest.clone(), CopyIndex::Second);
            }
            (Err(_), _) => self.step = Step::Done,
        }
    }

    /// Reports an area as too short only if it holds our metadata: enlarging any other would not help.
    fn refusal(&self, chosen: &Result<(Superblock, CopyIndex), ChooseError>) -> Option<MetaError> {
        let found = self.inspection.area.0;
        let needed = match chosen {
            Ok((superblock, _)) => superblock.layout()?.total().0,
            Err(ChooseError::Damaged) => BITMAP_OFFSET.0,
            // The area is shorter than a page, so nothing shows what it holds.
            Err(ChooseError::NoMetadata) if 0 < found && found < PAGE => BITMAP_OFFSET.0,
            Err(error) => return Some(MetaError::from(*error)),
        };
        if found < needed {
            return Some(MetaError::AreaTooSmall { needed, found });
        }
        chosen.as_ref().err().map(|error| MetaError::from(*error))
    }

    fn choice(&self, copy: CopyIndex) -> Choice {
        match &self.inspection.copies {
            [CopyContent::Whole(a), CopyContent::Whole(b)] if a == b => Choice::Same,
            [CopyContent::Whole(_), CopyContent::Whole(_)] => Choice::Newer(copy),
            _ => Choice::OnlyWhole(copy),
        }
    }

    fn begin_contents(&mut self, superblock: Superblock, copy: CopyIndex) {
        // Decoded superblocks have a layout.
        let Some(layout) = superblock.layout() else {
            self.step = Step::Done;
            return;
        };
        let log_end = ACTIVITY_LOG_OFFSET.0 + layout.activity_log_len().0;
        let readable = self.inspection.area.0 >= log_end;
        self.inspection.contents = Some(Contents {
            choice: self.choice(copy),
            layout,
            activity_log: LogContent::CutOff,
            bitmap: BitmapContent::default(),
            all_marked: false,
            superblock,
        });
        self.step = Step::ActivityLog;
        if !readable {
            self.begin_bitmap();
        }
    }

    // --- Activity log and bitmap ------------------------------------------------------------

    fn note_activity_log(&mut self, ring: &[u8]) {
        let Some(contents) = &mut self.inspection.contents else {
            return;
        };
        let (al_slots, replica) = (
            contents.superblock.options.al_slots,
            contents.superblock.replica,
        );
        contents.activity_log = match activity_log::replay(contents.layout, al_slots, replica, ring)
        {
            Ok(_) if al_slots == 0 => LogContent::Absent,
            Ok((log, mut listed)) => {
                listed.sort_unstable();
                LogContent::Whole {
                    newest: log.sequence(),
                    listed,
                }
            }
            Err(error) => LogContent::Lost(error),
        };
    }

    /// Starts on the bitmap. Pages beyond the end of the area are not read, and all their blocks count as marked.
    fn begin_bitmap(&mut self) {
        let area = self.inspection.area.0;
        let Some(contents) = &mut self.inspection.contents else {
            return;
        };
        let lost = matches!(
            contents.activity_log,
            LogContent::Lost(_) | LogContent::CutOff
        );
        let unreadable =
            |page: &Option<Box<PageBytes>>| page.as_deref() == Some(&unreadable_page());
        let lost = lost || self.pages.iter().any(unreadable);
        contents.all_marked = counts_as_all_marked(&contents.superblock, lost);
        let (layout, pages) = (contents.layout, contents.layout.bitmap_pages());
        let is_there = |page: &u32| layout.bitmap_page(BitmapPageNr(*page)).0 + PAGE <= area;
        let end = (0..pages).rfind(is_there).map_or(0, |last| last + 1);
        contents.bitmap.missing = pages - end;
        for page in end..pages {
            contents.bitmap.marked.0 += layout.blocks_of(BitmapPageNr(page)).count().0;
        }
        self.step = Step::Bitmap { next_page: 0, end };
        self.end_bitmap();
    }

    /// Finishes the inspection if the last bitmap page has been read.
    fn end_bitmap(&mut self) {
        if !matches!(self.step, Step::Bitmap { next_page, end } if next_page == end) {
            return;
        }
        self.step = Step::Done;
        if let Some(contents) = &mut self.inspection.contents {
            contents.all_marked |= contents.lost_bitmap_pages() > 0;
            if contents.all_marked {
                contents.bitmap.marked = contents.layout.size();
            }
        }
    }

    /// Counts the marks of one page, first as they are on disk and then with the activity log's extents added.
    fn note_bitmap_page(&mut self, page: BitmapPageNr, bytes: &PageBytes) {
        let Some(contents) = &mut self.inspection.contents else {
            return;
        };
        let Superblock {
            replica,
            unwritten_bits_set,
            ..
        } = contents.superblock;
        let bitmap = &mut contents.bitmap;
        let mut words = match bitmap::decode(bytes, page, replica, unwritten_bits_set) {
            Loaded::Unwritten { set } => {
                bitmap.unwritten += 1;
                Box::new([if set { u64::MAX } else { 0 }; WORDS_PER_PAGE])
            }
            Loaded::Bits { words, .. } => {
                bitmap.written += 1;
                words
            }
            Loaded::Damaged => {
                bitmap.damaged += 1;
                if bitmap.damaged_pages.len() < DAMAGED_PAGES_LISTED_MAX {
                    bitmap.damaged_pages.push(page);
                }
                Box::new([u64::MAX; WORDS_PER_PAGE])
            }
        };
        let (size, blocks) = (contents.layout.size(), contents.layout.blocks_of(page));
        let page = PageBits {
            blocks,
            granularity: contents.layout.options().granularity,
        };
        bitmap.marked_on_disk.0 += page.count(&words);
        if let LogContent::Whole { listed, .. } = &contents.activity_log {
            for extent in overlapping(listed, blocks, size) {
                page.fill(&mut words, extent);
            }
        }
        bitmap.marked.0 += page.count(&words);
    }
}

fn intersection(range: BlockRange, by: BlockRange) -> BlockRange {
    let end = range.end().min(by.end());
    BlockRange::between(range.start().max(by.start()).min(end), end)
}

/// The parts of `listed` (ascending) that lie in `blocks`.
fn overlapping(
    listed: &[ExtentNr],
    blocks: BlockRange,
    size: BlockCount,
) -> impl Iterator<Item = BlockRange> + '_ {
    let first = listed.partition_point(|extent| extent.blocks(size).end() <= blocks.start());
    listed[first..]
        .iter()
        .map(move |extent| intersection(extent.blocks(size), blocks))
        .take_while(|range| !range.is_empty())
}

/// What the bits of a page stand for.
#[derive(Clone, Copy)]
struct PageBits {
    blocks: BlockRange,
    granularity: Granularity,
}

impl PageBits {
    /// For each word that `blocks` touch: its index in the page, and the touched bits.
    fn words_of(self, blocks: BlockRange) -> impl Iterator<Item = (usize, u64)> {
        let (base, per_bit) = (self.blocks.start().0, self.granularity.blocks().0);
        let start = (blocks.start().0 - base) / per_bit;
        let end = (blocks.end().0 - base).div_ceil(per_bit);
        (start / 64..end.div_ceil(64)).map(move |word| {
            let from = start.max(word * 64) - word * 64;
            let to = end.min((word + 1) * 64) - word * 64;
            let below = |bits: u64| {
                if bits == 64 {
                    u64::MAX
                } else {
                    (1 << bits) - 1
                }
            };
            let at = usize::try_from(word).expect("below a page's words");
            (at, below(to) & !below(from))
        })
    }

    /// The blocks that are marked. The volume may end among those of its last bit.
    fn count(self, words: &[u64; WORDS_PER_PAGE]) -> u64 {
        let set_in = |blocks| -> u64 {
            let set = |(at, bits): (usize, u64)| u64::from((words[at] & bits).count_ones());
            self.words_of(blocks).map(set).sum()
        };
        let (end, per_bit) = (self.blocks.end(), self.granularity.blocks().0);
        let last = BlockRange::between(BlockIndex(end.0 - 1), end);
        let beyond = end.0.next_multiple_of(per_bit) - end.0;
        set_in(self.blocks) * per_bit - set_in(last) * beyond
    }

    fn fill(self, words: &mut [u64; WORDS_PER_PAGE], blocks: BlockRange) {
        for (at, bits) in self.words_of(blocks) {
            words[at] |= bits;
        }
    }
}

/// Whether a page begins like a page of an activity log, a bitmap or an integrity map, whole or not. Such pages are
/// left when an area was erased only in part.
pub fn is_log_or_bitmap(page: &PageBytes) -> bool {
    activity_log::has_magic(page) || bitmap::has_magic(page) || integrity::has_magic(page)
}
