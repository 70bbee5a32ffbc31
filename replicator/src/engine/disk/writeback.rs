//! Writes the pages of the bitmap that differ from the disk, one slice at a time.
//!
//! A million scattered marks on 64 TiB dirty 1.8 GiB of pages. Metadata requests are carried out in order, and guests'
//! writes wait for those of the activity log, so only one slice is ever ahead of them.
//!
//! While a replica is attached, no superblock write has to wait for all pages, since every differing block stays
//! tracked (promise 4 in docs/dev/rules.md). A mark for a write of this node is covered by the activity log until its
//! page is written (`tracking.rs`). A mark from the peer is durable there until both replicas hold the block. A cleared
//! mark that stays on the disk only causes a needless copy after a crash. Only three steps wait for all pages: an
//! attach, a detach ([`surplus`]), and recording the bitmap's base after a full resync has begun
//! (`resync/bitmap_base.rs`).
//!
//! A *slice* is the pages of one metadata request. A *record* is a write of the superblock. A page is *grown* if it has
//! marks that the disk lacks.
//!
//! A *mark* is a dirty bit in the bitmap. A bitmap's *base* is what its marks are relative to: zeroes, or a certain
//! replica.

use std::collections::BTreeSet;

use super::LocalDisk;
use super::ops::MetaThen;
use crate::engine::{Engine, Outbox};
use crate::meta::{Bitmap, BitmapPageNr};
use crate::types::Instant;

/// Most runs of adjacent pages in a slice. Each is a write of its own, and on a rotating disk a seek.
const SLICE_RUNS_MAX: usize = 32;

/// Progress of the writeback of one replica.
#[derive(Clone, Debug, Default)]
pub(crate) struct Writeback {
    /// The page at which the next slice begins. `None`: no writeback is running, and dirty pages wait for
    /// [`LocalDisk::begin_writeback`].
    next: Option<BitmapPageNr>,
    /// Requests for bitmap pages that are under way.
    requests: usize,
}

impl Writeback {
    /// Chooses the next slice. It goes round the bitmap, so pages that are dirtied again and again starve no others.
    fn take_slice(&mut self, bitmap: &Bitmap) -> Vec<BitmapPageNr> {
        let from = self.next.unwrap_or(BitmapPageNr(0));
        let before = bitmap.dirty_pages().take_while(|page| *page < from);
        let mut dirty = bitmap.dirty_pages_from(from).chain(before).peekable();
        let (mut slice, mut runs) = (Vec::<BitmapPageNr>::new(), 0);
        while slice.len() < pages_max(bitmap)
            && let Some(page) = dirty.peek()
        {
            runs += usize::from(slice.last().is_none_or(|last| last.0 + 1 != page.0));
            if runs > SLICE_RUNS_MAX {
                break;
            }
            slice.extend(dirty.next());
        }
        self.next = dirty.next();
        slice
    }
}

/// Most pages in one request. If a bit on disk covers several blocks, the pages stand for more blocks, and take that
/// much longer to encode.
fn pages_max(bitmap: &Bitmap) -> usize {
    (Engine::META_PAGES_MAX >> bitmap.granularity().shift()).max(1)
}

/// The first request's worth of dirty pages, or `None` if all fit into one request. An attach and a detach, which must
/// write every page, repeat this until it returns `None`.
pub(super) fn surplus(bitmap: &Bitmap) -> Option<Vec<BitmapPageNr>> {
    let mut dirty = bitmap.dirty_pages();
    let pages = dirty.by_ref().take(pages_max(bitmap)).collect();
    dirty.next().map(|_| pages)
}

impl LocalDisk {
    pub(super) fn write_bitmap_pages(
        &mut self,
        now: Instant,
        pages: Vec<BitmapPageNr>,
        out: &mut Outbox,
    ) {
        let Some(replica) = self.replica.as_mut().filter(|_| !pages.is_empty()) else {
            return;
        };
        replica.writeback.requests += 1;
        self.counters.bitmap_writes += pages.len() as u64;
        let pages = pages.into_iter().map(|it| replica.bitmap.write_page(it));
        let pages = pages.collect();
        self.meta_write(now, pages, MetaThen::BitmapPages, out);
    }

    /// Writes all dirty pages at once. There must be no [`surplus`].
    pub(crate) fn persist_bitmap(&mut self, now: Instant, out: &mut Outbox) {
        if let Some(replica) = &self.replica {
            self.write_bitmap_pages(now, replica.bitmap.dirty_pages().collect(), out);
        }
    }

    /// Writes the [`surplus`]. Returns whether there was one.
    pub(super) fn write_surplus_pages(&mut self, now: Instant, out: &mut Outbox) -> bool {
        let pages = self.replica.as_ref().and_then(|it| surplus(&it.bitmap));
        let Some(pages) = pages else { return false };
        self.write_bitmap_pages(now, pages, out);
        true
    }

    /// Begins to write the dirty pages, unless that is under way.
    pub(crate) fn begin_writeback(&mut self, now: Instant, out: &mut Outbox) {
        let Some(replica) = self.replica.as_mut() else {
            return;
        };
        if replica.writeback.next.is_some() {
            return;
        }
        // Only the simulator takes this branch. The delay is legal: in a large bitmap most pages are in later slices
        // anyway.
        if crate::buggify!("pages of the bitmap are written after the next record") {
            replica.writeback.next = replica.bitmap.dirty_pages().next();
            return;
        }
        let slice = replica.writeback.take_slice(&replica.bitmap);
        self.write_bitmap_pages(now, slice, out);
    }

    /// Whether the extents in the activity log have too many grown pages to write them together with the transaction
    /// that empties the log. If so, this also starts to write one slice of them.
    pub(super) fn write_slice_of_logged_marks(&mut self, now: Instant, out: &mut Outbox) -> bool {
        let Some(replica) = &self.replica else {
            return false;
        };
        let (bitmap, mut slice) = (&replica.bitmap, BTreeSet::new());
        let extents = replica.activity_log.listed();
        let mut grown =
            extents.flat_map(|it| bitmap.pages_with_new_marks_in(it.blocks(bitmap.size())));
        let are_many = grown.any(|page| slice.insert(page) && slice.len() == SLICE_RUNS_MAX);
        drop(grown);
        if are_many && replica.writeback.requests == 0 {
            self.write_bitmap_pages(now, slice.into_iter().collect(), out);
        }
        are_many
    }

    /// A request of [`Self::write_bitmap_pages`] is durable.
    pub(super) fn on_bitmap_pages_written(&mut self) {
        if let Some(replica) = &mut self.replica {
            replica.writeback.requests -= 1;
        }
    }

    /// Writes the next slice, if the last one is durable. Returns whether the disk already has every mark.
    pub(super) fn write_next_slice(&mut self, now: Instant, out: &mut Outbox) -> bool {
        let may_write = self.is_attached();
        let replica = self.replica.as_mut();
        let Some(replica) = replica.filter(|it| may_write && it.writeback.requests == 0) else {
            return false;
        };
        let has_all_marks = replica.bitmap.pages_with_new_marks().next().is_none();
        if replica.writeback.next.is_some() {
            let slice = replica.writeback.take_slice(&replica.bitmap);
            self.write_bitmap_pages(now, slice, out);
        }
        has_all_marks
    }
}
