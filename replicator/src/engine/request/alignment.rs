//! Turns guests' requests of any byte alignment into whole blocks of 4 KiB, on which the rest of the replication engine
//! works.
//!
//! A request becomes *parts*, which are locked and replicated on their own. An *edge* is a first or last block that a
//! part covers only partly. It is read under the part's lock, and merged with the new bytes (read-modify-write).

use core::ops::Range;

use crate::engine::verify::repair::RepairReason;
use crate::types::{
    BLOCK_LEN, BlockCount, BlockIndex, BlockRange, ByteLen, ByteOffset, ByteRange, Payload,
};

/// Largest data part: the payload of one replication message.
pub(crate) const PART_LEN_MAX: u64 = 1 << 20;
/// Largest part of zeroes: one activity-log extent. ext4 takes some milliseconds for each piece of a file that it
/// unmaps, and blocks the file meanwhile: if every other block is a piece, a part takes 2 s, and one of 64 MiB would
/// take half a minute, which looks like a hung disk.
pub(crate) const ZERO_PART_LEN_MAX: u64 = 4 << 20;

/// One part of a guest write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    /// The blocks that the part locks, tracks and writes.
    pub(super) range: BlockRange,
    pub(super) content: Content,
}

/// What a part puts into its blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// Whole blocks.
    Whole(Payload),
    /// Bytes to write from byte `skip` of the range on; the rest of the first and last block stays.
    Partial { skip: usize, bytes: Payload },
    /// Repairs one block: it is read under the part's own lock, from the peer if necessary, and written again to both
    /// replicas.
    Reread(RepairReason),
    /// Zeroes over whole blocks.
    Zeroes { may_unmap: bool },
}

impl Content {
    /// Bytes that stay in memory until both replicas have them.
    pub(super) fn payload_len(&self) -> u64 {
        match self {
            Self::Whole(payload) | Self::Partial { bytes: payload, .. } => payload.len() as u64,
            Self::Reread(_) | Self::Zeroes { .. } => 0,
        }
    }
}

impl Part {
    /// A part that writes one block again with its present content.
    pub(crate) fn reread(block: BlockIndex, reason: RepairReason) -> Self {
        Self {
            range: BlockRange::new(block, BlockCount(1)),
            content: Content::Reread(reason),
        }
    }
}

/// The fast path for nearly every write: returns it as one part if it is block-aligned and needs no cut. Otherwise
/// gives the payload back.
pub(super) fn as_one_part(offset: ByteOffset, payload: Payload) -> Result<Part, Payload> {
    let len = payload.len() as u64;
    let is_whole = len > 0 && offset.0.is_multiple_of(BLOCK_LEN) && len.is_multiple_of(BLOCK_LEN);
    if !is_whole || offset.0 % PART_LEN_MAX + len > PART_LEN_MAX {
        return Err(payload);
    }
    Ok(Part {
        range: BlockRange::new(
            BlockIndex(offset.0 / BLOCK_LEN),
            BlockCount(len / BLOCK_LEN),
        ),
        content: Content::Whole(payload),
    })
}

/// Cuts a write into parts of at most [`PART_LEN_MAX`] bytes, at multiples of it.
pub(super) fn write_parts(offset: ByteOffset, payload: Payload) -> impl Iterator<Item = Part> {
    let end = offset.0 + payload.len() as u64;
    split_at_multiples(offset.0, end, PART_LEN_MAX).map(move |asked| {
        let at = asked.offset().0 - offset.0;
        let bytes = payload.slice(to_usize(at), to_usize(at + asked.len().0));
        let range = asked.blocks_outward();
        let content = if asked.is_block_aligned() {
            Content::Whole(bytes)
        } else {
            Content::Partial {
                skip: to_usize(asked.offset().0 - range.offset().0),
                bytes,
            }
        };
        Part { range, content }
    })
}

/// What is left of a request for zeroes, which gives its parts one by one: a whole volume has millions of them. Partial
/// first and last blocks are small writes of zero bytes, the whole blocks between them parts of zeroes.
#[derive(Clone, Debug)]
pub(crate) struct ZeroParts {
    at: u64,
    end: u64,
    may_unmap: bool,
}

impl ZeroParts {
    /// Whether no part is left.
    pub(super) fn is_empty(&self) -> bool {
        self.at >= self.end
    }

    /// The bytes that are left.
    pub(super) fn bytes(&self) -> Range<u64> {
        self.at..self.end
    }
}

impl Iterator for ZeroParts {
    type Item = Part;

    fn next(&mut self) -> Option<Part> {
        if self.is_empty() {
            return None;
        }
        let (start, end) = (self.at, self.end);
        let block_end = (start / BLOCK_LEN + 1) * BLOCK_LEN;
        let is_whole = start.is_multiple_of(BLOCK_LEN) && block_end <= end;
        self.at = if is_whole {
            let part_end = (start / ZERO_PART_LEN_MAX + 1) * ZERO_PART_LEN_MAX;
            part_end.min(end - end % BLOCK_LEN)
        } else {
            block_end.min(end)
        };
        let range = byte_range(start, self.at).blocks_outward();
        let content = if is_whole {
            let may_unmap = self.may_unmap;
            Content::Zeroes { may_unmap }
        } else {
            Content::Partial {
                skip: to_usize(start - range.offset().0),
                bytes: zeroes(self.at - start),
            }
        };
        Some(Part { range, content })
    }
}

/// The parts of a request for zeroes.
pub(super) fn zero_parts(offset: ByteOffset, len: ByteLen, may_unmap: bool) -> ZeroParts {
    ZeroParts {
        at: offset.0,
        end: offset.0 + len.0,
        may_unmap,
    }
}

/// The parts of a trim: zeroes, so that both replicas read the same afterwards. A plain discard could leave old data on
/// one disk (F17 in docs/dev/rules.md). Partial blocks are left out, since a trim is only a hint.
pub(super) fn trim_parts(offset: ByteOffset, len: ByteLen) -> ZeroParts {
    let end = offset.0 + len.0;
    ZeroParts {
        at: offset.0.next_multiple_of(BLOCK_LEN),
        end: end - end % BLOCK_LEN,
        may_unmap: true,
    }
}

/// The bytes from `start` to `end`, cut at multiples of `len_max`.
fn split_at_multiples(start: u64, end: u64, len_max: u64) -> impl Iterator<Item = ByteRange> {
    let mut at = start;
    core::iter::from_fn(move || {
        let from = at;
        at = end.min((from / len_max + 1) * len_max);
        (from < end).then(|| byte_range(from, at))
    })
}

/// The blocks that must be read before a partial part can be written: the first, the last, or both.
pub(super) fn edges(range: BlockRange, skip: usize, len: usize) -> [Option<BlockIndex>; 2] {
    let last = BlockIndex(range.end().0 - 1);
    let ends_inside = !(skip as u64 + len as u64).is_multiple_of(BLOCK_LEN);
    let head = (skip > 0).then_some(range.start());
    let tail = (ends_inside && (head.is_none() || last != range.start())).then_some(last);
    [head, tail]
}

/// The whole blocks of a partial part: the `edge` blocks as read, with `bytes` over them from byte `skip` on.
pub(super) fn merge(
    range: BlockRange,
    skip: usize,
    bytes: &[u8],
    edge: [Option<&Payload>; 2],
) -> Payload {
    let mut whole = vec![0; to_usize(range.len().0)];
    let block = to_usize(BLOCK_LEN);
    if let Some(head) = edge[0] {
        whole[..block].copy_from_slice(head);
    }
    if let Some(tail) = edge[1] {
        let at = whole.len() - block;
        whole[at..].copy_from_slice(tail);
    }
    whole[skip..skip + bytes.len()].copy_from_slice(bytes);
    whole.into()
}

/// Cuts the bytes `asked` out of the blocks `range` that were read for them.
pub(super) fn cut(asked: ByteRange, range: BlockRange, read: &Payload) -> Payload {
    let start = to_usize(asked.offset().0 - range.offset().0);
    read.slice(start, start + to_usize(asked.len().0))
}

/// Pieces of at most `max` blocks that cover `range`, in order.
pub(crate) fn pieces(range: BlockRange, max: u64) -> impl Iterator<Item = BlockRange> {
    (range.start().0..range.end().0)
        .step_by(to_usize(max))
        .map(move |start| {
            BlockRange::new(
                BlockIndex(start),
                BlockCount(max.min(range.end().0 - start)),
            )
        })
}

fn byte_range(start: u64, end: u64) -> ByteRange {
    ByteRange::new(ByteOffset(start), ByteLen(end - start)).expect("start + (end - start) = end")
}

fn zeroes(len: u64) -> Payload {
    vec![0; to_usize(len)].into()
}

fn to_usize(len: u64) -> usize {
    usize::try_from(len).expect("lengths of requests fit in memory")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Applies parts to an image as the write path does; the test compares it with a simple model.
    fn apply(image: &mut [u8], parts: &[Part]) {
        for part in parts {
            let start = to_usize(part.range.offset().0);
            let stop = start + to_usize(part.range.len().0);
            match &part.content {
                Content::Whole(bytes) => image[start..stop].copy_from_slice(bytes),
                Content::Reread(_) => {}
                Content::Zeroes { .. } => image[start..stop].fill(0),
                Content::Partial { skip, bytes } => {
                    let read = |block: BlockIndex| {
                        let at = to_usize(block.0 * BLOCK_LEN);
                        Payload::from(image[at..at + to_usize(BLOCK_LEN)].to_vec())
                    };
                    let edge = edges(part.range, *skip, bytes.len()).map(|b| b.map(read));
                    let edge = [edge[0].as_ref(), edge[1].as_ref()];
                    let whole = merge(part.range, *skip, bytes, edge);
                    image[start..stop].copy_from_slice(&whole);
                }
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn parts_do_to_an_image_what_the_request_says(
            offset in 0u64..5 << 20, len in 0u64..3 << 20, seed in any::<u8>(), zero in any::<bool>()
        ) {
            let mut image: Vec<u8> = (0u64..8 << 20).map(|i| i.to_le_bytes()[0] | 1).collect();
            let mut expected = image.clone();
            let (start, end) = (to_usize(offset), to_usize(offset + len));
            let parts = if zero {
                expected[start..end].fill(0);
                zero_parts(ByteOffset(offset), ByteLen(len), true).collect::<Vec<_>>()
            } else {
                let bytes: Vec<u8> = (0..len).map(|i| i.to_le_bytes()[0] ^ seed).collect();
                expected[start..end].copy_from_slice(&bytes);
                write_parts(ByteOffset(offset), bytes.into()).collect()
            };
            apply(&mut image, &parts);
            prop_assert!(image == expected);
        }

        #[test]
        fn one_part_is_what_the_cutting_gives(block in 0u64..600, count in 0u64..300, shift in 0u64..2) {
            let offset = ByteOffset(block * BLOCK_LEN + shift);
            let payload = Payload::from(vec![1; to_usize(count * BLOCK_LEN)]);
            let mut parts: Vec<_> = write_parts(offset, payload.clone()).collect();
            let is_one = matches!(&parts[..], [Part { content: Content::Whole(_), .. }]);
            let expected = is_one.then(|| parts.remove(0));
            prop_assert_eq!(as_one_part(offset, payload).ok(), expected);
        }
    }

    #[test]
    fn a_trim_smaller_than_a_block_is_nothing() {
        assert_eq!(trim_parts(ByteOffset(10), ByteLen(4090)).count(), 0);
        assert_eq!(trim_parts(ByteOffset(1), ByteLen(8191)).count(), 1);
    }
}
