//! Translates a guest's request to one volume into requests to the replication engine.
//!
//! The engine treats all volumes of a resource as one address space, the *row*; a volume is identified by its *place*
//! in it. A volume consists of one *segment* of the row, or of several if it has grown while it was not the last one. A
//! request that crosses segments is split. A request beyond its volume, or to a removed volume, gets the offset
//! `u64::MAX`, which the engine refuses as out of range.

use crate::engine::GuestKind;
use crate::types::{BLOCK_LEN, BlockCount, ByteLen, ByteOffset, VolumeRow};

/// A guest's request, with its offsets translated into the row.
#[derive(Debug)]
pub enum Routed {
    /// The request is within one segment.
    Whole(GuestKind),
    /// The request crosses segments. These are its parts, in the order of the volume's bytes.
    Parts(Vec<GuestKind>),
}

/// Where `len` bytes from `offset` of the volume at `place` are in the row. Bytes beyond the volume's segments are left
/// out.
pub fn spans(
    row: &VolumeRow,
    place: usize,
    offset: ByteOffset,
    len: ByteLen,
) -> impl Iterator<Item = (ByteOffset, ByteLen)> + '_ {
    let end = offset.0.saturating_add(len.0);
    let mut before = 0_u64;
    let ranges = row.ranges(place, BlockCount(u64::MAX / BLOCK_LEN));
    ranges.filter_map(move |range| {
        let first = before;
        before = first.saturating_add(range.len().0);
        let (from, to) = (offset.0.max(first), end.min(before));
        (from < to).then(|| {
            (
                ByteOffset(range.offset().0 + (from - first)),
                ByteLen(to - from),
            )
        })
    })
}

/// Translates a request whose offset counts from the start of the volume at `place`.
pub fn route(row: &VolumeRow, place: usize, mut kind: GuestKind) -> Routed {
    let (offset, len) = match &mut kind {
        GuestKind::Flush => return Routed::Whole(kind),
        GuestKind::Write {
            offset, payload, ..
        } => (offset, ByteLen(payload.len() as u64)),
        GuestKind::Read { offset, len }
        | GuestKind::Trim { offset, len, .. }
        | GuestKind::Zeroes { offset, len, .. } => (offset, *len),
    };
    // The common case: each volume is a single segment, and none was removed.
    if row.is_plain() && place < row.count() {
        offset.0 = offset.0.saturating_add(row.offset(place).0);
        return Routed::Whole(kind);
    }
    let asked = *offset;
    let covered = spans(row, place, asked, len).map(|it| it.1.0).sum::<u64>();
    let first = spans(row, place, asked, len).next();
    *offset = match first {
        // The volume was removed, and has no disk. The engine would acknowledge a write to its old blocks, and lose the
        // data.
        _ if row.disk_index(place).is_none() => ByteOffset(u64::MAX),
        _ if len.0 == 0 => ByteOffset(0),
        Some((at, own)) if own == len => at,
        Some(_) if covered == len.0 => {
            return Routed::Parts(parts(&kind, spans(row, place, asked, len)));
        }
        // Beyond the volume: the engine refuses this.
        _ => ByteOffset(u64::MAX),
    };
    Routed::Whole(kind)
}

/// Splits a request into one request for each of the `spans`, each with its share of the payload.
fn parts(kind: &GuestKind, spans: impl Iterator<Item = (ByteOffset, ByteLen)>) -> Vec<GuestKind> {
    let mut done = 0;
    let part = |(offset, len): (ByteOffset, ByteLen)| match *kind {
        GuestKind::Flush => GuestKind::Flush,
        GuestKind::Read { .. } => GuestKind::Read { offset, len },
        GuestKind::Trim { fua, .. } => GuestKind::Trim { offset, len, fua },
        GuestKind::Zeroes { may_unmap, fua, .. } => GuestKind::Zeroes {
            offset,
            len,
            may_unmap,
            fua,
        },
        GuestKind::Write {
            ref payload, fua, ..
        } => {
            let from = done;
            done += usize::try_from(len.0).expect("it is within the payload");
            let payload = payload.slice(from, done);
            GuestKind::Write {
                offset,
                payload,
                fua,
            }
        }
    };
    spans.map(part).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::types::{BlockIndex, Payload, Segment, VolumeId};

    proptest! {
        /// The oracle lists the volume's blocks. Volume 1 ends with its fifth.
        #[test]
        fn each_byte_of_a_write_reaches_its_block(place in 0_usize..2, offset in 0_u64..24_000, len in 1_u64..12_000) {
            let table = [(0, 0), (1, 1), (0, 3), (1, 4), (0, 7)].map(|(nr, start)| Segment {
                volume: VolumeId(nr),
                start: BlockIndex(start),
                is_tombstone: false,
            });
            let row = VolumeRow::from_segments(table).unwrap();
            let blocks: &[u64] = [&[0, 3, 7, 8, 9, 10, 11, 12, 13][..], &[1, 2, 4, 5, 6]][place];
            let data: Vec<u8> = (0..=250).cycle().take(usize::try_from(len).unwrap()).collect();
            let in_row = |at: u64| Some(blocks.get(usize::try_from(at / BLOCK_LEN).unwrap())? * BLOCK_LEN + at % BLOCK_LEN);
            let wanted: Option<Vec<_>> = (offset..).zip(&data).map(|(at, byte)| Some((in_row(at)?, *byte))).collect();
            let write = GuestKind::Write { offset: ByteOffset(offset), payload: Payload::from(data), fua: true };
            let parts = match route(&row, place, write) {
                Routed::Whole(kind) => vec![kind],
                Routed::Parts(parts) => parts,
            };
            let mut got = Some(Vec::new());
            for part in parts {
                let GuestKind::Write { offset, payload, fua: true } = part else { panic!("{part:?}") };
                match got.as_mut().filter(|_| offset.0 != u64::MAX) {
                    Some(got) => got.extend((offset.0..).zip(payload.iter().copied())),
                    None => got = None,
                }
            }
            prop_assert_eq!(got, wanted);
        }
    }
}
