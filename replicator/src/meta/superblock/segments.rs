//! Stores the part of the volume table that does not fit into the first sector of the superblock, the header of a
//! replica's metadata. Each of the superblock's two copies is one page.
//!
//! A resource's volumes lie end to end in one address space, the *row*, which is a list of *segments* and only grows at
//! its end. The first sector records the segment that begins each volume. Two other kinds are stored here, in the last
//! sector of a superblock copy: a segment that continues an earlier volume which has grown, and a *tombstone*, which
//! removes a volume.
//!
//! Besides the checksum of the page, the sector has its own, at the same offset as in the sectors with device
//! identities. So it is still recognised as ours if a crash tears the first sector.

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, FromZeros, IntoBytes};

use super::{SECTOR_LEN, SECTOR_MARK};
use crate::meta::page::{PAGE_LEN, PageBytes};
use crate::types::fixed::fixed_layout;
use crate::types::{BlockIndex, Segment, VolumeId, VolumeRow};

fixed_layout! {
    /// Entries in the order of their starts. An unused one has the start 0.
    struct RawSegments {
        volumes: [U16; VolumeRow::CHANGES_MAX],
        starts: [U64; VolumeRow::CHANGES_MAX],
        /// Bit n is set if entry n is a tombstone.
        tombstones: U64,
        reserved: [u8; 12],
        crc: U32,
        /// Always `SECTOR_MARK`, the magic number that ends every sector of a superblock copy.
        mark: [u8; 8],
    }
}

const _: () = assert!(size_of::<RawSegments>() == SECTOR_LEN);
const CRC_AT: usize = core::mem::offset_of!(RawSegments, crc);
const SECTOR_AT: usize = PAGE_LEN - SECTOR_LEN;

/// Writes the segments of `row` that do not begin a volume.
pub(super) fn put(page: &mut PageBytes, row: &VolumeRow) {
    let mut raw = RawSegments::new_zeroed();
    let changes = row
        .segments()
        .filter(|it| !row.starts().contains(&(it.volume, it.start)));
    for (nr, segment) in changes.enumerate() {
        raw.volumes[nr] = segment.volume.0.into();
        raw.starts[nr] = segment.start.0.into();
        raw.tombstones = (raw.tombstones.get() | u64::from(segment.is_tombstone) << nr).into();
    }
    raw.crc = crc32c::crc32c(&raw.as_bytes()[..CRC_AT]).into();
    raw.mark = SECTOR_MARK;
    page[SECTOR_AT..].copy_from_slice(raw.as_bytes());
}

/// Builds the complete row from `volumes`, the row that the first sector describes, and the segments in the last sector
/// of `page`. The caller has verified the page's checksum. Returns `None` if the sector lists no segment, if the result
/// is not a valid row, or if a segment would begin a volume that the first sector does not list.
pub(super) fn get(page: &PageBytes, volumes: &VolumeRow) -> Option<VolumeRow> {
    let raw = RawSegments::read_from_bytes(&page[SECTOR_AT..]).ok()?;
    let entries = raw.volumes.iter().zip(&raw.starts).enumerate();
    let changes = entries.map(|(nr, (volume, start))| Segment {
        volume: VolumeId(volume.get()),
        start: BlockIndex(start.get()),
        is_tombstone: raw.tombstones.get() >> nr & 1 == 1,
    });
    let mut all: Vec<_> = volumes
        .segments()
        .chain(changes.take_while(|it| it.start.0 > 0))
        .collect();
    all.sort_by_key(|it| it.start);
    VolumeRow::from_segments(all).filter(|row| !row.is_plain() && row.starts() == volumes.starts())
}
