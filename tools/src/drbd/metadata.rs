//! Reads as much of DRBD's metadata as is needed to leave them intact: where its device ends on a disk with
//! internal metadata, and what its superblock says about the data.
//!
//! Layout (`drbd_meta_data.h`, big-endian): internal metadata are at the end of the disk,
//! `[data][bitmap] [activity log][superblock]`, with the superblock in the last whole 4 KiB; external ones
//! begin with it.

use replicator::types::ByteLen;

/// Length of the superblock.
pub const SUPERBLOCK_LEN: usize = 4096;

/// Magic numbers of the formats that 8.x and 9.x write.
const MAGIC_8: u32 = 0x8374_026b;
const MAGIC_8_UNCLEAN: u32 = 0x8374_026c;
const MAGIC_9: u32 = 0x8374_026d;

const SECTOR: u64 = 512;
const BLOCK: u64 = 4096;

/// Flags in the superblock.
const CONSISTENT: u32 = 1 << 0;
const PRIMARY: u32 = 1 << 1;
const FULL_SYNC: u32 = 1 << 3;
const WAS_UP_TO_DATE: u32 = 1 << 4;
const CRASHED_PRIMARY: u32 = 1 << 6;

/// Version 9 has a record for each peer: offset of the first, length of each, and their number.
const PEERS_AT: usize = 112;
const PEER_LEN: usize = 32;
const PEERS: usize = 32;

/// The fields of a superblock that are used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Superblock {
    /// Size of DRBD's device as last agreed between the nodes; `None` before they ever met.
    pub agreed: Option<ByteLen>,
    /// Bytes from this superblock back to where the metadata begin; `None` if they are external.
    pub metadata_bytes_before: Option<u64>,
    /// Whether the data are whole and up to date.
    pub state: DataState,
    /// The generation of the data: the same on nodes that hold the same.
    pub generation: u64,
    /// It was Primary when the superblock was last written, so its last writes may be nowhere else.
    pub is_primary: bool,
    /// Another node lacks blocks that were written here.
    pub out_of_sync: bool,
}

/// What DRBD knew of the data when it last had them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataState {
    /// Whole, and the newest as far as this disk knows.
    UpToDate,
    /// Whole, and the peer went on without it.
    Outdated,
    /// A resync into it did not end, or never began.
    Inconsistent,
}

impl DataState {
    /// Why the data must not be served; `None` if they may be.
    pub fn fault(self) -> Option<&'static str> {
        match self {
            Self::UpToDate => None,
            Self::Outdated => Some("DRBD marks it as Outdated: the other node has newer data"),
            Self::Inconsistent => Some("DRBD marks it as Inconsistent: part old, part new"),
        }
    }
}

/// Offset of the superblock of internal metadata on a disk of this length; `None` if it is too short.
pub(crate) fn internal_superblock(disk: ByteLen) -> Option<u64> {
    (disk.0 / BLOCK * BLOCK).checked_sub(BLOCK)
}

/// Reads a superblock; `None` if it is not one of DRBD's.
pub fn decode(page: &[u8; SUPERBLOCK_LEN]) -> Option<Superblock> {
    let u32_at = |at: usize| page[at..].first_chunk().copied().map(u32::from_be_bytes);
    // Offsets: 0 size in sectors, 8 current UUID, 16 bitmap UUID (DRBD 8), 56 flags, 60 magic, 76 bitmap offset.
    let magic = u32_at(60)?;
    if ![MAGIC_8, MAGIC_8_UNCLEAN, MAGIC_9].contains(&magic) {
        return None;
    }
    let u64_at = |at: usize| page[at..].first_chunk().copied().map(u64::from_be_bytes);
    let sectors = u64_at(0)?;
    let flags = u32_at(56)?;
    // The lowest bit is a flag of the Primary, not part of the id.
    let generation = u64_at(8)? & !1;
    let out_of_sync = match magic {
        MAGIC_9 => (0..PEERS).any(|nr| {
            let at = PEERS_AT + nr * PEER_LEN;
            // A peer's record: 0 bitmap UUID, 16 flags, 20 bitmap index, which is negative if the record is unused.
            let has_bitmap = u32_at(at + 20).is_some_and(|index| index <= i32::MAX.unsigned_abs());
            let full = u32_at(at + 16).is_some_and(|flags| flags & FULL_SYNC != 0);
            has_bitmap && (full || u64_at(at) != Some(0))
        }),
        _ => flags & FULL_SYNC != 0 || u64_at(16) != Some(0),
    };
    // From the superblock to the bitmap, in sectors; the bitmap comes first of all metadata.
    let bitmap = i32::from_be_bytes(page[76..80].try_into().ok()?);
    Some(Superblock {
        agreed: sectors
            .checked_mul(SECTOR)
            .filter(|bytes| *bytes > 0)
            .map(ByteLen),
        metadata_bytes_before: (bitmap < 0).then(|| u64::from(bitmap.unsigned_abs()) * SECTOR),
        generation,
        is_primary: flags & (PRIMARY | CRASHED_PRIMARY) != 0,
        out_of_sync,
        state: match flags {
            flags if flags & CONSISTENT == 0 => DataState::Inconsistent,
            flags if flags & WAS_UP_TO_DATE == 0 => DataState::Outdated,
            _ => DataState::UpToDate,
        },
    })
}

/// The generation (bitmap UUID) from which the bitmap of DRBD 8 counts changes. `None` if there is none, or if the
/// bitmap may be incomplete: a full sync is due, or the node was Primary.
///
/// A Primary of DRBD 8 begins a new generation as soon as its peer leaves, even if nothing is written afterwards. While
/// the bitmap is empty, the data are still those of this earlier generation.
pub(crate) fn bitmap_generation(page: &[u8; SUPERBLOCK_LEN]) -> Option<u64> {
    let u32_at = |at: usize| page[at..].first_chunk().copied().map(u32::from_be_bytes);
    let is_8 = [MAGIC_8, MAGIC_8_UNCLEAN].contains(&u32_at(60)?);
    let is_complete = u32_at(56)? & (FULL_SYNC | PRIMARY | CRASHED_PRIMARY) == 0;
    let generation = u64::from_be_bytes(*page[16..].first_chunk()?) & !1;
    (is_8 && is_complete && generation != 0).then_some(generation)
}

/// Bytes of a bitmap for one peer that describe a device of this size.
pub(crate) fn bitmap_len(device: ByteLen) -> u64 {
    device.0.div_ceil(BLOCK).div_ceil(8)
}

impl Superblock {
    /// Why the peer's data may differ from this disk's, judged from the superblock after DRBD was stopped here; `None`
    /// if nothing suggests that.
    pub fn apart(&self) -> Option<&'static str> {
        match (self.out_of_sync, self.is_primary) {
            (true, _) => Some("DRBD has written blocks here that another node lacks"),
            (_, true) => Some(
                "DRBD was not Secondary when it was stopped: the last writes may exist only here",
            ),
            _ => None,
        }
    }

    /// Size of DRBD's device on a disk with internal metadata that end with this superblock.
    pub fn device(&self, disk: ByteLen) -> Option<ByteLen> {
        let room = internal_superblock(disk)?.checked_sub(self.metadata_bytes_before?)?;
        Some(self.agreed.unwrap_or(ByteLen(room)).min(ByteLen(room)))
    }
}

/// Size that DRBD's device would have on a disk with internal metadata for `peers` peers: they take a bit for
/// each 4 KiB and peer, 32 KiB of activity log, and the superblock (DRBD User's Guide, "Estimating meta data
/// size"). `None` if nothing is left.
#[cfg(test)]
pub(crate) fn device_by_formula(disk: ByteLen, peers: u64) -> Option<ByteLen> {
    let of_peer = disk.0.div_ceil(BLOCK).div_ceil(64) * 8;
    let bitmap = of_peer.checked_mul(peers)?.div_ceil(BLOCK) * BLOCK;
    let whole = disk.0 / BLOCK * BLOCK;
    whole
        .checked_sub(bitmap + 9 * BLOCK)
        .filter(|left| *left > 0)
        .map(ByteLen)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A superblock with the fields that `drbdmeta 9.22 create-md` writes on a disk of 100 MiB.
    fn page(magic: u32, sectors: u64) -> [u8; SUPERBLOCK_LEN] {
        let mut page = [0; SUPERBLOCK_LEN];
        page[..8].copy_from_slice(&sectors.to_be_bytes());
        page[60..64].copy_from_slice(&magic.to_be_bytes());
        page[76..80].copy_from_slice(&(-72_i32).to_be_bytes());
        page
    }

    #[test]
    fn the_device_ends_where_the_metadata_begin_or_earlier_if_the_peer_is_smaller() {
        let disk = ByteLen(100 << 20);
        let device = |page| decode(&page).unwrap().device(disk).unwrap().0;
        assert_eq!(device(page(MAGIC_9, 0)), 104_816_640);
        assert_eq!(device(page(MAGIC_8, 2048)), 1 << 20);
        assert_eq!(device(page(MAGIC_8_UNCLEAN, u64::MAX / 1024)), 104_816_640);
        assert_eq!(decode(&page(0, 0)), None);
        assert_eq!(
            internal_superblock(ByteLen(100 << 20)),
            Some((100 << 20) - 4096)
        );
        assert_eq!(internal_superblock(ByteLen(4095)), None);
    }

    #[test]
    fn what_is_not_whole_or_not_the_newest_is_known_by_its_flags() {
        let state = |flags: u8| {
            let mut page = page(MAGIC_9, 2048);
            page[59] = flags;
            decode(&page).unwrap().state
        };
        assert_eq!(state(0b0001_0001), DataState::UpToDate);
        assert_eq!(
            state(0b1001_0011),
            DataState::UpToDate,
            "whatever else is set"
        );
        assert_eq!(state(0b0000_0001), DataState::Outdated);
        assert_eq!(state(0b0001_0000), DataState::Inconsistent);
        assert_eq!(state(0), DataState::Inconsistent);
    }

    #[test]
    fn what_speaks_against_equal_data_is_known_in_both_formats() {
        let apart = |magic, change: fn(&mut [u8; SUPERBLOCK_LEN])| {
            let mut page = page(magic, 2048);
            page[59] = 0b1001_0001;
            page[8..16].copy_from_slice(&0x1235_u64.to_be_bytes());
            // Of 32 peers the second has a bitmap.
            for nr in (0..32).filter(|nr| *nr != 1 && magic == MAGIC_9) {
                let at = PEERS_AT + nr * PEER_LEN;
                page[at..at + 8].fill(0xda);
                page[at + 20..at + 24].fill(0xff);
            }
            change(&mut page);
            let found = decode(&page).unwrap();
            assert_eq!(found.generation, 0x1234);
            (found.out_of_sync, found.is_primary, found.apart().is_some())
        };
        for magic in [MAGIC_8, MAGIC_8_UNCLEAN, MAGIC_9] {
            assert_eq!(apart(magic, |_| {}), (false, false, false));
            let primary = apart(magic, |page| page[59] |= 0b10);
            let crashed = apart(magic, |page| page[59] |= 0b100_0000);
            assert_eq!([primary, crashed], [(false, true, true); 2]);
        }
        let out_of_sync = [
            apart(MAGIC_8, |page| page[23] = 1),
            apart(MAGIC_8, |page| page[59] |= 0b1000),
            apart(MAGIC_9, |page| page[PEERS_AT + PEER_LEN] = 1),
            apart(MAGIC_9, |page| page[PEERS_AT + PEER_LEN + 19] = 0b1000),
        ];
        assert_eq!(out_of_sync, [(true, false, true); 4]);
    }

    #[test]
    fn the_formula_says_what_drbdmeta_makes() {
        // Disk, peers, and where `drbdmeta 9.22` then began its bitmap.
        for (disk, peers, device) in [
            (100 << 20, 1, 104_816_640),
            (10 << 30, 1, 10_737_053_696),
            (100 << 30, 3, 107_364_315_136),
            (5_368_712_192, 3, 5_368_176_640),
            (5_368_712_192, 7, 5_367_521_280),
        ] {
            assert_eq!(
                device_by_formula(ByteLen(disk), peers),
                Some(ByteLen(device))
            );
        }
        assert_eq!(device_by_formula(ByteLen(40_960), 1), None);
        assert_eq!(device_by_formula(ByteLen(u64::MAX), u64::MAX), None);
    }
}
