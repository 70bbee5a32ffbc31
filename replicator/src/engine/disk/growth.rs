//! Writes the metadata of a replica that is enlarged online: first the new pages of the bitmap, then the superblock
//! with the new size. In this order, a crash never leaves a superblock whose bitmap is incomplete.
//!
//! The engine calls [`LocalDisk::write_growth`] again after each metadata request, until the superblock is written. A
//! resource grows because its last volume does, or because a further volume *joins*; then the superblock also records
//! the new layout and disks.
//!
//! The *row* is all volumes of the resource as one address space, and a *place* is a volume's position in it. A *view*
//! is the numbered, majority-agreed record of which node is Primary and which replicas are in sync.

use super::LocalDisk;
use super::device_identity::remembered;
use super::ops::MetaThen;
use crate::engine::{Engine, EngineConfig, Outbox};
use crate::meta::{BitmapPageNr, Layout};
use crate::types::{BlockCount, DiskError, Instant, ViewNumber};

/// The step that [`LocalDisk::write_growth`] has taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GrowthStep {
    /// The pages before this one are written, or on their way.
    Pages(BitmapPageNr),
    /// The superblock is being written.
    Recording,
    /// Nothing was written: the metadata record the growth already (`Ok`), or cannot describe a volume of that size
    /// (`Err`).
    Ended(Result<(), DiskError>),
}

/// The growth that the metadata are to record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Growth {
    /// The number of this attempt. The completions of its writes carry it, so that those of an abandoned attempt are
    /// recognised.
    pub(crate) run: u64,
    /// The size of the whole row after the growth.
    pub(crate) size: BlockCount,
    /// The view in which the growth begins.
    pub(crate) view: ViewNumber,
}

impl LocalDisk {
    /// Writes the pages of the larger bitmap from `next` on, and after the last one the superblock. `None` without a
    /// replica.
    pub(crate) fn write_growth(
        &mut self,
        now: Instant,
        config: &EngineConfig,
        growth: Growth,
        next: BitmapPageNr,
        out: &mut Outbox,
    ) -> Option<GrowthStep> {
        let Growth { run, size, view } = growth;
        let row = config.row.up_to(size);
        if !self.is_doubted() && self.accept_samples(row.count()) {
            // The metadata hold *samples*, sectors by which an attach recognises each disk. Those at the new volume's
            // place may still describe an earlier disk, so they are replaced before a view includes the volume. A
            // *doubted* replica, whose disks may have been swapped, keeps its old samples.
            self.record_samples(now, out);
        }
        let replica = self.replica.as_mut()?;
        // With several volumes, the resource id in the superblock depends on their layout, which is stored, too.
        let name = row.identity(config.resource);
        let devices = remembered(&[], &replica.devices, row.count());
        let joined = row.is_several().then_some(row);
        // `reaches`: the bitmap covers the new size already, as when the replica was created larger than the volume. No
        // pages are written then.
        let reaches = replica.bitmap.size() >= size;
        let current = replica.superblock.current();
        let is_recorded =
            current.resource == name && current.row == joined && current.last_view == view;
        // The superblock is skipped only if it also names the present disks, and no metadata write is in flight. An
        // earlier join may have been abandoned and its disks recreated, or its superblock write may not be durable yet.
        let is_settled = self.ops.meta_ops() == 0;
        if reaches && is_recorded && current.devices == devices && is_settled {
            return Some(GrowthStep::Ended(Ok(())));
        }
        let Some(layout) = Layout::for_volume(size, current.options) else {
            return Some(GrowthStep::Ended(Err(DiskError::NoSpace)));
        };
        let pages_max = u32::try_from(Engine::META_PAGES_MAX).expect("a few hundred");
        let end = layout.bitmap_pages().min(next.0.saturating_add(pages_max));
        let next = if reaches { end } else { next.0 };
        let pages: Vec<_> = (next..end)
            .map(|page| {
                let bitmap = &mut replica.bitmap;
                bitmap.write_growth_page(&layout, BitmapPageNr(page))
            })
            .collect();
        if pages.is_empty() {
            let change = |superblock: &mut crate::meta::Superblock| {
                superblock.size = superblock.size.max(size);
                superblock.resource = name;
                superblock.row = joined;
                superblock.devices = devices;
                superblock.last_view = view;
            };
            self.record(now, change, MetaThen::Grown(run), out);
            return Some(GrowthStep::Recording);
        }
        self.counters.bitmap_writes += pages.len() as u64;

        self.meta_write(now, pages, MetaThen::GrowPages(run), out);
        Some(GrowthStep::Pages(BitmapPageNr(end)))
    }

    /// Enlarges the bitmap, the activity log and the block checksums in memory, once one superblock copy durably has
    /// the new size.
    pub(crate) fn adopt_recorded_size(&mut self) {
        if let Some(replica) = &mut self.replica
            && let Some(layout) = replica.superblock.current().layout()
        {
            replica.bitmap.grow(layout);
            replica.activity_log.grow(layout);
            self.grow_integrity(layout);
        }
    }

    /// Stores the newly measured size of all data devices together.
    pub(crate) fn note_device_size(&mut self, blocks: BlockCount) {
        if let Some(replica) = &mut self.replica {
            replica.device = blocks;
        }
    }
}
