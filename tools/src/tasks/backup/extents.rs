//! The ranges of a volume that a backup has to look at, in *clusters* of 64 KiB. A snapshot or NBD export yields its
//! allocated ranges as [`Extents`], so that holes are not read. With a thin snapshot, an extent may also be known to be
//! unchanged since the previous backup.

use std::ops::Range;

use super::error::Result;
use super::qcow2::CLUSTER;

/// A run of clusters that may hold data. The extents of a volume ascend and do not overlap, and the clusters between
/// them are zero.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Extent {
    pub(super) clusters: Range<u64>,
    /// These clusters are known to have the same content as in the previous backup, so they need not be read.
    pub(super) is_unchanged: bool,
}

pub(super) type Extents<'a> = Box<dyn Iterator<Item = Result<Extent>> + 'a>;

/// The extents of a volume of `size` bytes, without its holes, rounded outwards to whole clusters. `next_data(offset)`
/// returns the next byte range that may hold data, or `None` if only a hole follows.
pub(super) fn allocated<'a>(
    size: u64,
    next_data: impl Fn(u64) -> Result<Option<Range<u64>>> + 'a,
) -> Extents<'a> {
    let mut next = 0;
    Box::new(std::iter::from_fn(move || {
        let from = Some(next * CLUSTER).filter(|it| *it < size)?;
        let (start, end) = match next_data(from).transpose()? {
            Ok(found) => (found.start.max(from), found.end),
            Err(report) => return Some(Err(report)),
        };
        next = end.max(start + 1).min(size).div_ceil(CLUSTER);
        (start < size).then_some(Ok(Extent {
            clusters: start / CLUSTER..next,
            is_unchanged: false,
        }))
    }))
}
