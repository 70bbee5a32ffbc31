//! The bounds of one search for holes, and the conversion of its extents from bytes to blocks.
//!
//! A resync or verify searches both replicas for holes (unallocated ranges), to skip those that they have in common.
//! One search looks at a bounded number of extents, so it takes about a millisecond whatever the size of the volume.
//! The replication engine asks again for the rest.

use super::zeroed::KnownExtent;
use crate::types::{BLOCK_LEN, BlockIndex, BlockRange, HoleMap};

/// Most extents in one search.
pub(super) const EXTENTS_MAX: usize = HoleMap::HOLES_MAX;

/// Where a search finds data in a file, it counts this many bytes as data without looking for their end. That is one
/// request of a resync, which is read whole anyway.
pub(super) const DATA_STEP: u64 = 512 << 10;

/// While a thin pool is being asked, a search counts this many bytes as data, so that the engine soon asks again.
pub(super) const AWAITING_STEP: u64 = 16 << 20;

/// Converts `extents`, which begin at the start of `range`, to a map of holes. A block is a hole only if all of it is.
/// The map's own `range` says how far the search got.
///
/// `extents` is empty if nothing is known, for example because a thin pool has failed to report its mapping. The map
/// then covers only as much as a search through solid data would, so that the engine asks again.
pub(super) fn map_of(range: BlockRange, extents: &[KnownExtent]) -> HoleMap {
    let block = |nr: u64| BlockIndex(range.start().0 + nr).min(range.end());
    let (mut holes, mut at) = (Vec::new(), 0);
    for extent in extents {
        let (first, end) = (u64::div_ceil(at, BLOCK_LEN), (at + extent.len) / BLOCK_LEN);
        if extent.is_zero && first < end {
            holes.push(BlockRange::between(block(first), block(end)));
        }
        at += extent.len;
    }
    let searched_len = match at {
        0 => DATA_STEP * EXTENTS_MAX as u64,
        len => len,
    };
    let range = BlockRange::between(range.start(), block(searched_len.div_ceil(BLOCK_LEN)));
    HoleMap { range, holes }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::BlockCount;

    fn blocks(start: u64, count: u64) -> BlockRange {
        BlockRange::new(BlockIndex(start), BlockCount(count))
    }

    /// A filesystem may have blocks of 1 KiB.
    #[test]
    fn a_block_that_is_partly_data_is_no_hole() {
        let extent = |(kib, is_zero): (u64, bool)| KnownExtent {
            len: kib << 10,
            is_zero,
            is_unmapped: is_zero,
        };
        let extents = [(9, true), (1, false), (5, true), (2, false), (10, true)].map(extent);
        let holes = vec![blocks(100, 2), blocks(105, 1)];
        let range = blocks(100, 7);
        assert_eq!(map_of(blocks(100, 50), &extents), HoleMap { range, holes });
    }

    #[test]
    fn a_search_without_a_result_still_makes_progress() {
        assert_eq!(map_of(blocks(7, 3), &[]), HoleMap::none(blocks(7, 3)));
        let first = HoleMap::none(blocks(7, 1 << 17));
        assert_eq!(map_of(blocks(7, 1 << 30), &[]), first);
    }
}
