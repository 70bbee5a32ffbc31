//! Where things are in an external metadata area.
//!
//! ```text
//! 0          4 KiB              508 KiB        512 KiB
//! | copy 0   | activity-log ring | … | copy 1   | bitmap pages …                |
//! ```
//!
//! The two superblock copies have fixed places, so that an area is recognised before anything in
//! it is believed, and lie half a megabyte apart, so that one bad spot of the device does not take
//! both. The rest follows from volume size and options alone.
//!
//! With an integrity map, bitmap and map take turns in stripes, so that both can grow at the end of the area:
//!
//! ```text
//! 512 KiB
//! | 32 bitmap pages | 1,024 pages of the map | 32 bitmap pages | 1,024 pages of the map | …
//! ```
//!
//! The *integrity map* is the optional table of block checksums.

use super::activity_log::{CONTEXT_SLOTS, SLOTS_MAX};
use super::bitmap::{BITS_PER_PAGE, BitmapPageNr};
use super::integrity::{MapPageNr, SUMS_PER_PAGE};
use super::options::MetaOptions;
use super::page::PAGE_LEN;
use crate::types::{BlockCount, BlockIndex, BlockRange, ByteLen, ByteOffset};

const PAGE: u64 = PAGE_LEN as u64;

/// Places of the two superblock copies.
pub const SUPERBLOCK_OFFSETS: [ByteOffset; 2] = [ByteOffset(0), ByteOffset(508 << 10)];
/// Place of the activity-log ring.
pub const ACTIVITY_LOG_OFFSET: ByteOffset = ByteOffset(PAGE);
/// Place of the bitmap.
pub const BITMAP_OFFSET: ByteOffset = ByteOffset(512 << 10);
/// Largest volume: 1 PiB. Keeps extent numbers and page numbers far below 2^32 and the memory for both indices
/// within reason.
pub const VOLUME_BLOCKS_MAX: BlockCount = BlockCount(1 << 38);

/// Spare transactions beyond what one rewrite of the slot table needs: one for the page that a
/// crash tore, the rest lets an inspector see some history.
const RING_SPARE_PAGES: u32 = 6;

/// Bitmap pages in a stripe, and pages of the integrity map: with a bit for each block, both are about the same 4 GiB.
pub const STRIPE_BITMAP_PAGES: u32 = 32;
/// See [`STRIPE_BITMAP_PAGES`].
pub const STRIPE_MAP_PAGES: u32 = 1024;
const STRIPE_PAGES: u64 = (STRIPE_BITMAP_PAGES + STRIPE_MAP_PAGES) as u64;
const _: () =
    assert!(STRIPE_BITMAP_PAGES as u64 * BITS_PER_PAGE == STRIPE_MAP_PAGES as u64 * SUMS_PER_PAGE);

/// Where the parts of one volume's metadata are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    size: BlockCount,
    options: MetaOptions,
    ring_pages: u32,
    bitmap_pages: u32,
}

impl Layout {
    /// The layout for a volume of `size` blocks. `None` if the volume is empty or larger than [`VOLUME_BLOCKS_MAX`], or
    /// there are more slots than [`SLOTS_MAX`].
    pub fn for_volume(size: BlockCount, options: MetaOptions) -> Option<Self> {
        if size.0 == 0 || size > VOLUME_BLOCKS_MAX || options.al_slots > SLOTS_MAX {
            return None;
        }
        let page_blocks = BITS_PER_PAGE << options.granularity.shift();
        Some(Self {
            size,
            options,
            ring_pages: u32::from(options.al_slots.div_ceil(CONTEXT_SLOTS)) + RING_SPARE_PAGES,
            bitmap_pages: u32::try_from(size.0.div_ceil(page_blocks)).ok()?,
        })
    }

    /// The largest volume whose metadata fits into an area of this length.
    pub(crate) fn largest_volume(area: ByteLen, options: MetaOptions) -> BlockCount {
        let fits = |size| Self::for_volume(size, options).is_some_and(|it| it.total() <= area);
        let bits = (0..=VOLUME_BLOCKS_MAX.0.ilog2()).rev();
        bits.fold(BlockCount(0), |size, bit| {
            let larger = BlockCount(size.0 | 1 << bit);
            if fits(larger) { larger } else { size }
        })
    }

    /// The options that it is for.
    pub fn options(&self) -> MetaOptions {
        self.options
    }

    /// Size of the volume.
    pub fn size(&self) -> BlockCount {
        self.size
    }

    /// Transactions in the activity-log ring.
    pub fn ring_pages(&self) -> u32 {
        self.ring_pages
    }

    /// Length of the activity-log ring.
    pub fn activity_log_len(&self) -> ByteLen {
        ByteLen(u64::from(self.ring_pages) * PAGE)
    }

    /// Place of the ring page that transaction `sequence` is written to.
    pub(crate) fn activity_log_page(&self, sequence: u64) -> ByteOffset {
        let position = sequence % u64::from(self.ring_pages);
        ByteOffset(ACTIVITY_LOG_OFFSET.0 + position * PAGE)
    }

    /// Pages in the bitmap.
    pub fn bitmap_pages(&self) -> u32 {
        self.bitmap_pages
    }

    /// The bitmap page with the bit of `block`.
    ///
    /// # Panics
    /// If no volume has such a block.
    pub(crate) fn bitmap_page_of(&self, block: BlockIndex) -> BitmapPageNr {
        let nr = block.0 / self.blocks_per_bitmap_page().0;
        BitmapPageNr(u32::try_from(nr).expect("the size limit"))
    }

    /// Blocks that a bitmap page stands for.
    pub fn blocks_per_bitmap_page(&self) -> BlockCount {
        BlockCount(BITS_PER_PAGE << self.options.granularity.shift())
    }

    /// The blocks of the volume that a bitmap page stands for.
    pub fn blocks_of(&self, page: BitmapPageNr) -> BlockRange {
        let edge = |nr: u64| BlockIndex((nr * self.blocks_per_bitmap_page().0).min(self.size.0));
        BlockRange::between(edge(page.0.into()), edge(u64::from(page.0) + 1))
    }

    /// Place of one bitmap page.
    pub fn bitmap_page(&self, page: BitmapPageNr) -> ByteOffset {
        match self.options.integrity {
            true => in_stripe(page.0 / STRIPE_BITMAP_PAGES, page.0 % STRIPE_BITMAP_PAGES),
            false => in_stripe(0, page.0),
        }
    }

    /// How many bitmap pages lie one behind the other, from `page` on.
    pub(crate) fn bitmap_run(&self, page: BitmapPageNr) -> u32 {
        let rest = self.bitmap_pages.saturating_sub(page.0);
        match self.options.integrity {
            true => rest.min(STRIPE_BITMAP_PAGES - page.0 % STRIPE_BITMAP_PAGES),
            false => rest,
        }
    }

    /// Pages in the integrity map; 0 without one.
    pub(crate) fn map_pages(&self) -> u32 {
        match self.options.integrity {
            true => MapPageNr::of(BlockIndex(self.size.0 - 1)).0 + 1,
            false => 0,
        }
    }

    /// Place of one page of the integrity map, if there is one.
    pub fn map_page(&self, page: MapPageNr) -> ByteOffset {
        let place = STRIPE_BITMAP_PAGES + page.0 % STRIPE_MAP_PAGES;
        in_stripe(page.0 / STRIPE_MAP_PAGES, place)
    }

    /// Bytes the whole area needs.
    pub fn total(&self) -> ByteLen {
        let last = match self.map_pages().checked_sub(1) {
            Some(last) => self.map_page(MapPageNr(last)),
            None => self.bitmap_page(BitmapPageNr(self.bitmap_pages - 1)),
        };
        ByteLen(last.0 + PAGE)
    }
}

/// Offset of page number `place` within `stripe`. Without an integrity map, the whole bitmap is stripe 0.
fn in_stripe(stripe: u32, place: u32) -> ByteOffset {
    ByteOffset(BITMAP_OFFSET.0 + (u64::from(stripe) * STRIPE_PAGES + u64::from(place)) * PAGE)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::meta::Granularity;

    /// Every combination of the options that move pages.
    fn all_options() -> impl Iterator<Item = MetaOptions> {
        let granularities = [0, 3, 8].map(|shift| Granularity::from_shift(shift).unwrap());
        granularities.into_iter().flat_map(|granularity| {
            [false, true].map(|integrity| MetaOptions {
                al_slots: SLOTS_MAX,
                granularity,
                integrity,
            })
        })
    }

    #[test]
    fn each_page_has_a_place_of_its_own_that_it_keeps_when_the_volume_grows() {
        for options in all_options() {
            let layout = |blocks| Layout::for_volume(BlockCount(blocks), options).unwrap();
            let places = |it: Layout| -> Vec<_> {
                let bits = (0..it.bitmap_pages()).map(|nr| it.bitmap_page(BitmapPageNr(nr)));
                let sums = (0..it.map_pages()).map(|nr| it.map_page(MapPageNr(nr)));
                bits.chain(sums).collect()
            };
            let (small, large) = (layout(1_032_193), layout(20_000_000));
            let all: BTreeSet<_> = places(large).into_iter().collect();
            assert_eq!(all.len(), places(large).len(), "{options:?}");
            assert_eq!(all.first(), Some(&BITMAP_OFFSET));
            assert_eq!(all.last().unwrap().0 + PAGE, large.total().0);
            assert!(places(small).iter().all(|place| all.contains(place)));
        }
    }

    #[test]
    fn parts_do_not_overlap_even_with_the_longest_ring() {
        let layout = Layout::for_volume(BlockCount(1), MetaOptions::with_slots(SLOTS_MAX)).unwrap();
        let ring_end = ACTIVITY_LOG_OFFSET.0 + layout.activity_log_len().0;
        assert!(ring_end <= SUPERBLOCK_OFFSETS[1].0);
        assert_eq!(SUPERBLOCK_OFFSETS[1].0 + PAGE, BITMAP_OFFSET.0);
    }

    #[test]
    fn a_tebibyte_needs_thirty_three_mebibytes() {
        let layout =
            Layout::for_volume(BlockCount(1 << 28), MetaOptions::with_slots(1024)).unwrap();
        assert_eq!(layout.ring_pages(), 8);
        assert_eq!(layout.bitmap_pages(), 8323);
        assert_eq!(layout.total(), ByteLen((512 << 10) + 8323 * 4096));
    }

    #[test]
    fn the_largest_volume_of_an_area_fits_and_one_block_more_does_not() {
        for options in all_options() {
            let total = |blocks| {
                Layout::for_volume(BlockCount(blocks), options)
                    .unwrap()
                    .total()
            };
            let largest = |area| Layout::largest_volume(ByteLen(area), options);
            for area in [(644 << 10), (644 << 10) + 3 * 4096 + 17, 40 << 20] {
                let blocks = largest(area).0;
                assert!(total(blocks).0 <= area && total(blocks + 1).0 > area);
            }
            assert_eq!(largest(4096), BlockCount(0));
            assert_eq!(largest(u64::MAX), VOLUME_BLOCKS_MAX);
        }
    }

    #[test]
    fn volumes_out_of_range_have_no_layout() {
        assert!(Layout::for_volume(BlockCount(0), MetaOptions::with_slots(64)).is_none());
        assert!(
            Layout::for_volume(
                BlockCount(VOLUME_BLOCKS_MAX.0 + 1),
                MetaOptions::with_slots(64)
            )
            .is_none()
        );
        assert!(Layout::for_volume(BlockCount(1), MetaOptions::with_slots(65_535)).is_none());
    }
}
