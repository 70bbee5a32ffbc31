//! What an administrator chooses about a replica's metadata, and how an area changes from one choice to another.
//!
//! Each replica has its own options: nothing that the peer is told depends on them.
//!
//! The options are the size of the activity log, the granularity of the dirty bitmap, and whether blocks have
//! checksums. A set bit of the bitmap is a *mark*. An *elastic* activity log has many slots, but fills them only under
//! scattered writes.

use super::activity_log::{ActivityLog, SLOTS_DEFAULT, SLOTS_ELASTIC};
use super::layout::Layout;
use super::page::{MetaPage, ZERO_PAGE};
use super::recovery::Recovered;
use crate::types::{BLOCK_LEN, BlockCount, ByteLen, EXTENT_BLOCKS};

/// The options of a metadata area.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct MetaOptions {
    /// Slots of the activity log; 0 = no activity log, so after a crash every block is marked.
    pub al_slots: u16,
    /// What a bit of the bitmap stands for on the disk.
    pub granularity: Granularity,
    /// Whether there is a checksum of each block ([`super::integrity`]).
    pub integrity: bool,
}

impl MetaOptions {
    /// A bit for each block, no checksums, and an activity log of this size.
    pub const fn with_slots(al_slots: u16) -> Self {
        Self {
            al_slots,
            granularity: Granularity::BLOCK,
            integrity: false,
        }
    }

    /// The options of new metadata for `size` blocks, in an area of at most `room` bytes. They get no elastic log that
    /// the volume could not fill, or that does not fit.
    #[must_use]
    pub fn for_new_area(self, size: BlockCount, room: ByteLen) -> Self {
        let is_large = size.0.div_ceil(EXTENT_BLOCKS) > SLOTS_DEFAULT.into();
        let fits = Layout::for_volume(size, self).is_some_and(|it| it.total() <= room);
        match self.al_slots {
            SLOTS_ELASTIC if !(is_large && fits) => self.with_short_log(),
            _ => self,
        }
    }

    /// The options that metadata with the options `found` are to have. A log of [`SLOTS_DEFAULT`] is not made elastic,
    /// so that metadata stay as they are unless an administrator changes an option.
    #[must_use]
    pub fn for_area_with(self, found: Self) -> Self {
        match (self.al_slots, found.al_slots) {
            (SLOTS_ELASTIC, SLOTS_DEFAULT) => self.with_short_log(),
            _ => self,
        }
    }

    fn with_short_log(self) -> Self {
        Self {
            al_slots: SLOTS_DEFAULT,
            ..self
        }
    }
}

impl Default for MetaOptions {
    fn default() -> Self {
        Self::with_slots(SLOTS_DEFAULT)
    }
}

/// The blocks that one bit stands for on the disk: a power of two, from 4 KiB to 1 MiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Granularity {
    shift: u8,
}

impl Granularity {
    /// The finest: 4 KiB.
    pub const BLOCK: Self = Self { shift: 0 };
    /// The coarsest: 1 MiB.
    pub const MAX: Self = Self { shift: 8 };

    /// A bit for 2^`shift` blocks; `None` if that is too many.
    pub fn from_shift(shift: u8) -> Option<Self> {
        (shift <= Self::MAX.shift).then_some(Self { shift })
    }

    /// A bit for `len` bytes; `None` if there is no such granularity.
    pub fn of(len: ByteLen) -> Option<Self> {
        let mut all = (0..=Self::MAX.shift).map(|shift| Self { shift });
        all.find(|it| it.bytes() == len)
    }

    /// Logarithm of [`Self::blocks`] to the base 2.
    pub fn shift(self) -> u8 {
        self.shift
    }

    /// Blocks of a bit.
    pub fn blocks(self) -> BlockCount {
        BlockCount(1 << self.shift)
    }

    /// Bytes of a bit.
    pub fn bytes(self) -> ByteLen {
        ByteLen(BLOCK_LEN << self.shift)
    }
}

/// A change of an opened area to other options, with all its marks.
///
/// ```text
///   both superblock copies say "every block is marked", with the old options      `next_page`
///   the bitmap in its new places, and an empty ring                               as after a crash
///   a superblock with the new options, in which the marks count again             the record of the attach
/// ```
/// So whatever a crash leaves in between is not believed, and costs one comparison with the peer.
#[derive(Clone, Debug)]
pub struct Conversion {
    to: MetaOptions,
    layout: Layout,
    /// Superblock copies that do not say yet that every block is marked.
    copies_left: u8,
    /// Whether the superblock said so before.
    was_all_marked: bool,
}

impl Conversion {
    /// Plans the change of the opened area `found` to the options `to`, which need [`Self::needs`] bytes. `None` if it
    /// has these options already, or if they are out of range.
    pub fn of(found: &Recovered, to: MetaOptions) -> Option<Self> {
        let superblock = found.superblock.current();
        let layout = Layout::for_volume(superblock.size, to)?;
        (superblock.options != to).then_some(Self {
            to,
            layout,
            copies_left: 2,
            was_all_marked: superblock.full_sync_needed,
        })
    }

    /// Length of the area with the new options.
    pub fn needs(&self) -> ByteLen {
        self.layout.total()
    }

    /// Returns the next superblock page that says "every block is marked": one for each of the two copies. Each must be
    /// durable before anything else is written. `None`: both are done, and [`Self::finish`] is next.
    pub(crate) fn next_page(&mut self, found: &mut Recovered) -> Option<MetaPage> {
        self.copies_left = self.copies_left.checked_sub(1)?;
        let page = found.superblock.next_write(|it| it.full_sync_needed = true);
        // If the page does not become durable, the caller goes no further.
        found.superblock.end_write();
        Some(page)
    }

    /// Gives `found` the new options in memory. Its dirty bitmap pages and `activity_log_repair` must be durable before
    /// its superblock is written again.
    pub fn finish(self, found: &mut Recovered) {
        let superblock = found.superblock.current();
        // Zero the longer of the old and the new ring, so that no old transaction survives.
        let longer_ring = [superblock.layout(), Some(self.layout)]
            .into_iter()
            .flatten()
            .max_by_key(Layout::ring_pages)
            .unwrap_or(self.layout);
        let ring = (0..u64::from(longer_ring.ring_pages()))
            .map(|place| MetaPage::new(longer_ring.activity_log_page(place), &ZERO_PAGE));
        found.activity_log_repair = Some(ring.collect());
        found.activity_log = ActivityLog::new(self.layout, self.to.al_slots, superblock.replica);
        found.bitmap.move_to(self.layout);
        found.superblock.amend(|superblock| {
            // The pages of the integrity map (the block checksums) stay where they are. Without the map, the bitmap
            // takes their place, so they become invalid.
            if !self.to.integrity {
                superblock.forget_checksums();
            }
            superblock.options = self.to;
            superblock.full_sync_needed = self.was_all_marked;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_metadata_of_a_large_volume_get_an_elastic_log() {
        let (elastic, short) = (
            MetaOptions::with_slots(SLOTS_ELASTIC),
            MetaOptions::default(),
        );
        let (small, large) = (BlockCount(1 << 20), BlockCount((1 << 20) + 1));
        let room = Layout::for_volume(large, elastic).unwrap().total();
        assert_eq!(elastic.for_new_area(large, room), elastic);
        assert_eq!(elastic.for_new_area(large, ByteLen(room.0 - 1)), short);
        assert_eq!(elastic.for_new_area(small, room), short);
        assert_eq!(elastic.for_area_with(short), short);

        let fixed = MetaOptions::with_slots(16_384);
        assert_eq!(fixed.for_new_area(small, ByteLen(0)), fixed);
        assert_eq!(fixed.for_area_with(short), fixed);
        assert_eq!(elastic.for_area_with(fixed), elastic);
    }
}
