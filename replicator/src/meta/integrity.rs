//! One page of the integrity map on disk: a header with checksum, then a checksum for each of 1,008 blocks.
//!
//! A page that is not whole, or not of this replica and era, says nothing of its blocks. So damage to the map can
//! only cost its protection, never make a good block look bad.
//!
//! The integrity map is an optional part of a replica's metadata that detects silent corruption of its data blocks. The
//! *era* is a number in the superblock that every page repeats. Changing it invalidates all stored checksums at once,
//! without writing the map.

use zerocopy::little_endian::{U32, U128};
use zerocopy::{FromBytes, IntoBytes};

use super::page::{PAGE_LEN, PageBytes, ZERO_PAGE, is_sealed, seal};
use crate::types::fixed::fixed_layout;
use crate::types::{BlockCount, BlockIndex, BlockRange, ReplicaId};

/// Checksums in a page: 3.94 MiB of volume.
pub const SUMS_PER_PAGE: u64 = SUMS as u64;

const SUMS: usize = (PAGE_LEN - size_of::<RawMapHeader>()) / size_of::<u32>();
const MAGIC: u32 = u32::from_le_bytes(*b"tbIM");
const VERSION: u32 = 1;

fixed_layout! {
    /// Bytes before the checksums.
    struct RawMapHeader {
        magic: U32,
        version: U32,
        page: U32,
        crc: U32,
        era: U128,
        replica: U128,
        reserved: [u8; 16],
    }
}

const HEADER_LEN: usize = size_of::<RawMapHeader>();
const CRC_AT: usize = core::mem::offset_of!(RawMapHeader, crc);

/// What the map says of a block: its crc32c, or nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checksum(u32);

impl Checksum {
    /// Nothing is known of the block.
    pub const UNKNOWN: Self = Self(0);
    /// Of a block of zeroes.
    pub const OF_ZEROES: Self = Self(0x98f9_4189);

    /// Of these bytes. A crc32c of 0 counts as 1, since 0 is taken.
    pub fn of(block: &[u8]) -> Self {
        Self(crc32c::crc32c(block).max(1))
    }
}

/// The checksums of one page, in the order of its blocks.
pub type Checksums = [Checksum; SUMS];

/// Checksums of which none is known.
pub fn unknown() -> Box<Checksums> {
    Box::new([Checksum::UNKNOWN; SUMS])
}

/// Number of a page of the map.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MapPageNr(pub u32);

impl MapPageNr {
    /// The page with the checksum of `block`.
    ///
    /// # Panics
    /// If no volume has such a block.
    pub fn of(block: BlockIndex) -> Self {
        Self(u32::try_from(block.0 / SUMS_PER_PAGE).expect("the layout's size limit"))
    }

    /// Its blocks, not cut at the volume's end.
    pub fn blocks(self) -> BlockRange {
        let first = BlockIndex(u64::from(self.0) * SUMS_PER_PAGE);
        BlockRange::new(first, BlockCount(SUMS_PER_PAGE))
    }
}

/// Whose pages count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MapOwner {
    /// The replica.
    pub replica: ReplicaId,
    /// `map_era` of its superblock.
    pub era: u128,
}

/// Whether the page begins as one of the map does.
pub(crate) fn has_magic(page: &PageBytes) -> bool {
    page.starts_with(&MAGIC.to_le_bytes())
}

/// The bytes of page `nr`.
pub fn encode(nr: MapPageNr, owner: MapOwner, sums: &Checksums) -> PageBytes {
    let mut bytes = ZERO_PAGE;
    bytes[..HEADER_LEN].copy_from_slice(header(nr, owner).as_bytes());
    let (places, _) = bytes[HEADER_LEN..].as_chunks_mut::<4>();
    for (place, sum) in places.iter_mut().zip(sums) {
        *place = sum.0.to_le_bytes();
    }
    seal(&mut bytes, CRC_AT);
    bytes
}

/// The checksums in `bytes`; `None` unless they are page `nr` of this owner, and whole.
pub fn decode(bytes: &PageBytes, nr: MapPageNr, owner: MapOwner) -> Option<Box<Checksums>> {
    let (mut found, rest) = RawMapHeader::read_from_prefix(bytes).ok()?;
    (found.crc, found.reserved) = (0.into(), [0; 16]);
    if found.as_bytes() != header(nr, owner).as_bytes() || !is_sealed(bytes, CRC_AT) {
        return None;
    }
    let mut sums = unknown();
    for (sum, place) in sums.iter_mut().zip(rest.as_chunks::<4>().0) {
        *sum = Checksum(u32::from_le_bytes(*place));
    }
    Some(sums)
}

fn header(nr: MapPageNr, owner: MapOwner) -> RawMapHeader {
    RawMapHeader {
        magic: MAGIC.into(),
        version: VERSION.into(),
        page: nr.0.into(),
        crc: 0.into(),
        era: owner.era.into(),
        replica: owner.replica.0.into(),
        reserved: [0; 16],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWNER: MapOwner = MapOwner {
        replica: ReplicaId(7),
        era: 3,
    };

    #[test]
    fn zeroes_have_the_checksum_that_stands_for_them() {
        assert_eq!(Checksum::of(&ZERO_PAGE), Checksum::OF_ZEROES);
    }

    #[test]
    fn a_page_counts_only_whole_in_its_place_and_for_its_owner() {
        let mut sums = unknown();
        sums[SUMS - 1] = Checksum::of(b"last");
        let nr = MapPageNr(5);
        let mut bytes = encode(nr, OWNER, &sums);
        assert_eq!(decode(&bytes, nr, OWNER), Some(sums));
        assert_eq!(decode(&bytes, MapPageNr(6), OWNER), None);
        assert_eq!(decode(&bytes, nr, MapOwner { era: 4, ..OWNER }), None);
        let replica = ReplicaId(8);
        assert_eq!(decode(&bytes, nr, MapOwner { replica, ..OWNER }), None);
        for at in 0..PAGE_LEN {
            bytes[at] ^= 1;
            assert_eq!(decode(&bytes, nr, OWNER), None, "byte {at}");
            bytes[at] ^= 1;
        }
    }
}
