//! Creates a metadata area, and opens one in any state that a crash can leave.
//!
//! A replica's metadata area holds two copies of the superblock, the activity log (a ring of pages that lists the 4 MiB
//! extents with recent writes), and the dirty bitmap, whose set bits are called *marks*. [`format()`] plans the writes
//! of `create-md`. [`Loader`] opens an area at an attach, without doing I/O itself: it chooses a superblock copy,
//! replays the log, and loads the bitmap.
//!
//! Damage always errs on the safe side. The extents in the log and the blocks of a damaged bitmap page are marked. If
//! the extent of the damage is unknown, every block is marked.

use thiserror::Error;

use super::activity_log::{self, ActivityLog};
use super::bitmap::{self, Bitmap, BitmapPageNr};
use super::layout::{
    ACTIVITY_LOG_OFFSET, BITMAP_OFFSET, Layout, SUPERBLOCK_OFFSETS, VOLUME_BLOCKS_MAX,
};
use super::options::Granularity;
use super::page::{MetaPage, PAGE_LEN, PageBytes, ZERO_PAGE};
use super::superblock::{
    ChooseError, CopyIndex, Features, Superblock, SuperblockWriter, choose, unreadable_page,
};
use crate::types::{BlockIndex, ByteLen, ByteOffset, ByteRange, CacheLoss, ExtentNr, ReplicaId};

/// Greatest length of one read while loading: it bounds the buffer, and a device answers it as one request.
pub(crate) const READ_LEN_MAX: u64 = 1 << 20;

const PAGE: u64 = PAGE_LEN as u64;

// --- Making ---------------------------------------------------------------------------------

/// What `create-md` does: it zeroes `zero`, then writes `pages` in order, each step durable before the next. A crash
/// in between leaves an area without a whole superblock, or a blank replica that is complete, never half of one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormatPlan {
    /// Bytes that must read as zero. In a new sparse file they already do.
    pub zero: ByteRange,
    /// The two superblock copies.
    pub pages: Vec<MetaPage>,
}

/// The plan for making the metadata of a new replica. The bitmap need not be written, however large it is:
/// `unwritten_bits_set` in the superblock says what its bits are.
///
/// # Errors
/// If volume size or slot count are out of range.
pub fn format(superblock: &Superblock) -> Result<FormatPlan, FormatError> {
    let layout = superblock.layout().ok_or(FormatError {
        size_blocks: superblock.size.0,
        al_slots: superblock.options.al_slots,
    })?;
    let zero = ByteRange::new(ByteOffset(0), layout.total());
    Ok(FormatPlan {
        zero: zero.expect("the layout's size limit is far below 2^64"),
        pages: SuperblockWriter::both_copies(superblock).to_vec(),
    })
}

/// The requested size or number of slots is out of range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "no metadata for {size_blocks} blocks and {al_slots} slots: 1 to {} blocks and at most {} slots",
    VOLUME_BLOCKS_MAX.0,
    activity_log::SLOTS_MAX
)]
pub struct FormatError {
    /// Requested size of the volume, in blocks.
    pub size_blocks: u64,
    /// Requested slots of the activity log.
    pub al_slots: u16,
}

/// Reads the superblock of an area from its two copies, so that `create-md` can refuse to overwrite it.
///
/// # Errors
/// If the area has no usable superblock. [`ChooseError::NoMetadata`] means that both places are empty.
pub fn probe(first: &PageBytes, second: &PageBytes) -> Result<Superblock, ChooseError> {
    choose(first, second).map(|(superblock, _)| superblock)
}

/// Like [`choose`], but allows for a damaged or unreadable copy having been the newer one. It withdraws each statement
/// of the surviving copy that a later write may have revoked.
///
/// # Errors
/// Like [`choose`].
pub fn choose_conservatively(
    first: &PageBytes,
    second: &PageBytes,
) -> Result<(Superblock, CopyIndex), ChooseError> {
    let (mut superblock, copy) = choose(first, second)?;
    if [first, second].contains(&&unreadable_page()) {
        // The unreadable copy may say that the replica was opened since, in any boot, or that its disk has lost writes
        // in this one.
        crate::rare!("a copy of the superblock cannot be read");
        superblock.open = true;
        superblock.forget_boot();
    }
    if is_one_copy_lost(first, second) || first == second {
        // Withdraw the claim to be the only current replica: the lost copy may have recorded that a peer was joining.
        // Equal copies count too, since an interrupted `repair-md` leaves them after it has replaced a lost one.
        superblock.only_copy_in = None;
    }
    if is_one_copy_lost(first, second) {
        // The lost copy may have invalidated the block checksums, so they cannot be trusted.
        superblock.forget_checksums();
    }
    Ok((superblock, copy))
}

/// Notes that a disk has lost its cache. As after a power cut, the boot id is cleared. If marks may be lost too, the
/// next attach trusts none of them, and compares everything with the peer.
pub(crate) fn note_lost_cache(superblock: &mut Superblock, loss: CacheLoss) {
    superblock.forget_boot();
    superblock.forget_checksums();
    superblock.full_sync_needed |= loss == CacheLoss::WritesAndMarks;
}

/// Whether a superblock copy is not whole, so that a newer one may be lost.
pub fn is_one_copy_lost(first: &PageBytes, second: &PageBytes) -> bool {
    [first, second]
        .map(Superblock::decode)
        .iter()
        .any(Result::is_err)
}

// --- Opening --------------------------------------------------------------------------------

/// Why a metadata area cannot be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum MetaError {
    /// `create-md` was never run on it, or did not finish.
    #[error("no metadata")]
    NoMetadata,
    /// The area holds something else than metadata of twinblk.
    #[error("the area does not hold metadata of twinblk")]
    NotOurs,
    /// The first superblock copy was zeroed, as LVM does with a new volume. The second one is of a replica that
    /// was in use, perhaps with other disks than these.
    #[error("its beginning was zeroed, as of a new volume, and what follows is older metadata")]
    BeginZeroed,
    /// There was metadata, but no whole superblock is left.
    #[error("both superblock copies are damaged")]
    Damaged,
    /// One superblock copy cannot be read, and the other one is not usable.
    #[error("one superblock copy cannot be read, and the other one is not usable")]
    Unreadable,
    /// Made by a newer version.
    #[error("made by a newer version (format {version}, features {features:?})")]
    TooNew {
        /// Format version of the metadata.
        version: u16,
        /// Feature bits of the metadata.
        features: Features,
    },
    /// The area ends before the metadata that it should hold.
    #[error("the metadata needs {needed} bytes, but the area has {found}")]
    AreaTooSmall {
        /// Length in bytes that the metadata need.
        needed: u64,
        /// Length of the area in bytes.
        found: u64,
    },
}

impl From<ChooseError> for MetaError {
    fn from(error: ChooseError) -> Self {
        match error {
            ChooseError::NoMetadata => Self::NoMetadata,
            ChooseError::NotOurs => Self::NotOurs,
            ChooseError::BeginZeroed => Self::BeginZeroed,
            ChooseError::Damaged => Self::Damaged,
            ChooseError::TooNew { version, features } => Self::TooNew { version, features },
        }
    }
}

/// An opened area: the replica's state, with every block marked that may differ.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// The newest superblock, ready to be written again. Its `bits_coarse` is already true if this
    /// opening marked anything coarsely; on disk only after the next write.
    pub superblock: SuperblockWriter,
    /// The activity log. If it is not clean, make the bitmap durable (`pages_with_new_marks`), then reset it.
    pub activity_log: ActivityLog,
    /// The bitmap, with the blocks of all `replayed` extents marked.
    pub bitmap: Bitmap,
    /// Extents the activity log listed, in slot order.
    pub replayed: Vec<ExtentNr>,
    /// Bitmap pages that were not whole; all their blocks are marked.
    pub damaged_bitmap_pages: u32,
    /// Set if the activity log lost something durable, so that every block is marked. These pages empty the
    /// ring: write them after the bitmap is durable and before the first transaction.
    pub activity_log_repair: Option<Vec<MetaPage>>,
    /// One superblock copy could not be read, and may be newer than the one in use.
    pub copy_unreadable: bool,
    /// Only one superblock copy is whole: the other one may have been newer.
    pub one_copy: bool,
    /// Fewer bitmap pages are there than were written, so that every block is marked. Before any of them is written:
    /// [`Recovered::record_all_pages_written`].
    pub pages_lost: bool,
}

impl Recovered {
    /// If the disk has lost bitmap pages, returns a superblock page to make durable before any bitmap page is written.
    /// `change` applies further changes to it.
    ///
    /// Lost pages are detected by counting the written ones, so this superblock records that all pages were written.
    /// Otherwise newly written pages could make up the count, and after a crash a lost page would pass for one without
    /// marks.
    pub fn record_all_pages_written(
        &mut self,
        change: impl FnOnce(&mut Superblock),
    ) -> Option<MetaPage> {
        if !core::mem::take(&mut self.pages_lost) {
            return None;
        }
        let page = self.superblock.next_write(|superblock| {
            let layout = superblock.layout();
            superblock.bitmap_pages_written = layout.map_or(u32::MAX, |it| it.bitmap_pages());
            change(superblock);
        });
        // If the page does not become durable, the caller goes no further.
        self.superblock.end_write();
        Some(page)
    }
}

/// Opens an area piece by piece: ask [`Loader::next_read`], read, [`Loader::feed`], until there is
/// nothing to read; then [`Loader::finish`].
///
/// If power fails in the middle of a write, the disk may refuse to read that sector until it is written again.
/// So a read that fails is repeated page by page ([`Loader::feed_unreadable`]), and a page that fails then
/// counts as damaged.
#[derive(Clone, Debug)]
pub struct Loader {
    area: ByteLen,
    /// A replica whose disk is known to have lost its write cache, from a record outside this metadata area.
    lost_cache: Option<(ReplicaId, CacheLoss)>,
    stage: Stage,
    /// Set after a read of a range has failed: the pages of the range that were read since, one by one.
    pieces: Option<Vec<u8>>,
}

#[derive(Clone, Debug)]
enum Stage {
    FirstCopy,
    SecondCopy {
        first: Box<PageBytes>,
    },
    ActivityLog(Box<Opening>),
    Bitmap {
        opening: Box<Opening>,
        next_page: u32,
    },
    Refused(MetaError),
}

/// The state that is being rebuilt, once a superblock has been chosen.
#[derive(Clone, Debug)]
struct Opening {
    layout: Layout,
    recovered: Recovered,
    /// Extents from the activity log whose blocks are not marked yet, the last one first.
    unmarked: Vec<ExtentNr>,
}

impl Loader {
    /// A loader for an area of this length.
    pub fn new(area: ByteLen) -> Self {
        let needed = BITMAP_OFFSET.0;
        let stage = if area.0 < needed {
            Stage::Refused(MetaError::AreaTooSmall {
                needed,
                found: area.0,
            })
        } else {
            Stage::FirstCopy
        };
        Self {
            area,
            lost_cache: None,
            stage,
            pieces: None,
        }
    }

    /// Notes that the disk of this replica lost its cache, which its metadata may have been unable to record.
    #[must_use]
    pub(crate) fn with_lost_cache(mut self, lost: Option<(ReplicaId, CacheLoss)>) -> Self {
        self.lost_cache = lost;
        self
    }

    /// What to read next, at most [`READ_LEN_MAX`] bytes; `None` when [`Loader::finish`] has the
    /// answer.
    pub fn next_read(&self) -> Option<ByteRange> {
        let whole = self.next_range()?;
        match &self.pieces {
            None => Some(whole),
            Some(read) => {
                let read = u64::try_from(read.len()).expect("at most READ_LEN_MAX");
                ByteRange::new(ByteOffset(whole.offset().0 + read), ByteLen(PAGE))
            }
        }
    }

    fn next_range(&self) -> Option<ByteRange> {
        let (offset, len) = match &self.stage {
            Stage::FirstCopy => (SUPERBLOCK_OFFSETS[0], PAGE),
            Stage::SecondCopy { .. } => (SUPERBLOCK_OFFSETS[1], PAGE),
            Stage::ActivityLog(opening) => {
                (ACTIVITY_LOG_OFFSET, opening.layout.activity_log_len().0)
            }
            Stage::Bitmap { opening, next_page } => {
                let (layout, page) = (opening.layout, BitmapPageNr(*next_page));
                let run = u64::from(layout.bitmap_run(page)) * PAGE;
                // A page of a coarse bitmap stands for more blocks, and takes that much longer to load.
                let len_max = READ_LEN_MAX >> layout.options().granularity.shift();
                (layout.bitmap_page(page), run.min(len_max.max(PAGE)))
            }
            Stage::Refused(_) => return None,
        };
        ByteRange::new(offset, ByteLen(len)).filter(|range| !range.is_empty())
    }

    /// Takes the bytes that [`Loader::next_read`] asked for.
    ///
    /// # Panics
    /// If they are not as many as asked for: a short read is a disk error, not metadata.
    pub fn feed(&mut self, bytes: &[u8]) {
        let asked = self.next_read().expect("nothing was asked for");
        assert_eq!(u64::try_from(bytes.len()), Ok(asked.len().0), "short read");
        let Some(mut read) = self.pieces.take() else {
            return self.feed_range(bytes);
        };
        read.extend_from_slice(bytes);
        let whole = self.next_range().map_or(0, |range| range.len().0);
        if u64::try_from(read.len()) == Ok(whole) {
            self.feed_range(&read);
        } else {
            self.pieces = Some(read);
        }
    }

    /// Notes that the disk answered, but cannot read what [`Loader::next_read`] asked for.
    ///
    /// # Panics
    /// If nothing was asked for.
    pub(crate) fn feed_unreadable(&mut self) {
        assert!(self.next_read().is_some(), "nothing was asked for");
        if self.pieces.is_none() {
            self.pieces = Some(Vec::new());
            return;
        }
        self.feed(&unreadable_page());
    }

    fn feed_range(&mut self, bytes: &[u8]) {
        let (pages, _) = bytes.as_chunks::<PAGE_LEN>();
        let stage = core::mem::replace(&mut self.stage, Stage::FirstCopy);
        self.stage = match stage {
            Stage::FirstCopy => Stage::SecondCopy {
                first: Box::new(pages[0]),
            },
            Stage::SecondCopy { first } => {
                match Opening::of(self.area, &first, &pages[0], self.lost_cache) {
                    Ok(opening) => Stage::ActivityLog(Box::new(opening)),
                    Err(error) => Stage::Refused(error),
                }
            }
            Stage::ActivityLog(mut opening) => {
                opening.load_activity_log(bytes);
                Stage::Bitmap {
                    opening,
                    next_page: 0,
                }
            }
            Stage::Bitmap {
                mut opening,
                mut next_page,
            } => {
                for page in pages {
                    opening.load_bitmap_page(BitmapPageNr(next_page), page);
                    next_page += 1;
                }
                Stage::Bitmap { opening, next_page }
            }
            Stage::Refused(error) => Stage::Refused(error),
        };
    }

    /// The opened area.
    ///
    /// # Errors
    /// If the area cannot be opened.
    ///
    /// # Panics
    /// If there was something left to read.
    pub fn finish(self) -> Result<Recovered, MetaError> {
        assert!(self.next_read().is_none(), "not everything was read");
        match self.stage {
            Stage::Refused(error) => Err(error),
            Stage::Bitmap { opening, .. } => Ok(opening.finish()),
            Stage::FirstCopy | Stage::SecondCopy { .. } | Stage::ActivityLog(_) => {
                unreachable!("these stages read something")
            }
        }
    }
}

impl Opening {
    fn of(
        area: ByteLen,
        first: &PageBytes,
        second: &PageBytes,
        lost_cache: Option<(ReplicaId, CacheLoss)>,
    ) -> Result<Self, MetaError> {
        let unreadable = [first, second].contains(&&unreadable_page());
        let (mut superblock, copy) = match choose_conservatively(first, second) {
            // A later attempt may be able to read it.
            Err(_) if unreadable => return Err(MetaError::Unreadable),
            chosen => chosen?,
        };
        if let Some((_, loss)) = lost_cache.filter(|(replica, _)| *replica == superblock.replica) {
            crate::rare!("only the voter store knows of a lost cache (R23)");
            note_lost_cache(&mut superblock, loss);
        }
        let layout = superblock.layout().ok_or(MetaError::Damaged)?;
        if area < layout.total() {
            return Err(MetaError::AreaTooSmall {
                needed: layout.total().0,
                found: area.0,
            });
        }
        let replica = superblock.replica;
        Ok(Self {
            layout,
            recovered: Recovered {
                // The unreadable copy was being written when power failed, or it is the newer one.
                copy_unreadable: unreadable,
                one_copy: is_one_copy_lost(first, second),
                activity_log: ActivityLog::new(layout, superblock.options.al_slots, replica),
                bitmap: Bitmap::new(layout, replica),
                superblock: SuperblockWriter::new(superblock, copy),
                replayed: Vec::new(),
                damaged_bitmap_pages: 0,
                activity_log_repair: None,
                pages_lost: false,
            },
            unmarked: Vec::new(),
        })
    }

    fn load_activity_log(&mut self, ring: &[u8]) {
        let superblock = self.recovered.superblock.current();
        let slots = superblock.options.al_slots;
        match activity_log::replay(self.layout, slots, superblock.replica, ring) {
            Ok((log, listed)) => {
                self.recovered.activity_log = log;
                self.unmarked.clone_from(&listed);
                self.unmarked.sort_unstable_by(|a, b| b.cmp(a));
                self.recovered.replayed = listed;
            }
            Err(error) => {
                crate::rare!("the activity log has lost a transaction");
                tracing::warn!(%error, "every block counts as out of sync");
                let pages = (0..u64::from(self.layout.ring_pages()))
                    .map(|place| MetaPage::new(self.layout.activity_log_page(place), &ZERO_PAGE));
                self.recovered.activity_log_repair = Some(pages.collect());
            }
        }
    }

    fn load_bitmap_page(&mut self, page: BitmapPageNr, bytes: &PageBytes) {
        let superblock = self.recovered.superblock.current();
        let unwritten = superblock.unwritten_bits_set;
        let loaded = bitmap::decode(bytes, page, superblock.replica, unwritten);
        if loaded == bitmap::Loaded::Damaged {
            crate::rare!("a page of the bitmap is damaged");
            self.recovered.damaged_bitmap_pages += 1;
        }
        self.recovered.bitmap.load_page(page, loaded);
        self.mark_replayed(self.layout.blocks_of(page).end());
    }

    /// Marks the extents from the activity log whose pages are loaded, up to `loaded`. There may be 65,534 of them, too
    /// many for one step at the end.
    fn mark_replayed(&mut self, loaded: BlockIndex) {
        let size = self.layout.size();
        while let Some(extent) = self.unmarked.pop_if(|it| it.blocks(size).end() <= loaded) {
            self.recovered.bitmap.set(extent.blocks(size));
        }
    }

    fn finish(mut self) -> Recovered {
        self.mark_replayed(BlockIndex(u64::MAX));
        let (layout, mut recovered) = (self.layout, self.recovered);
        let superblock = recovered.superblock.current();
        // A page that reads as zero was never written, or the disk lost it.
        let pages_lost = recovered.bitmap.written_pages() < superblock.bitmap_pages_written;
        if pages_lost {
            tracing::warn!("the disk lost a part of the bitmap: every block counts as out of sync");
        }
        let lost =
            recovered.copy_unreadable || pages_lost || recovered.activity_log_repair.is_some();
        let everything = counts_as_all_marked(superblock, lost);
        recovered.pages_lost = pages_lost;
        // A coarse bit on disk marks several blocks, of which some may be equal on both replicas.
        let is_rounded =
            layout.options().granularity != Granularity::BLOCK && !recovered.bitmap.is_empty();
        if everything {
            recovered.bitmap.set_all();
        }
        let is_damaged = recovered.damaged_bitmap_pages > 0;
        if everything || !recovered.replayed.is_empty() || is_damaged || is_rounded {
            recovered.superblock.note_bits_coarse();
        }
        recovered
    }
}

/// Whether every block counts as marked when this replica is opened, regardless of its bitmap. `lost`: the
/// activity log or a bitmap page was lost, or a superblock copy that may have been newer.
pub(super) fn counts_as_all_marked(superblock: &Superblock, lost: bool) -> bool {
    let no_log = superblock.options.al_slots == 0 && superblock.open;
    superblock.full_sync_needed || lost || no_log
}
