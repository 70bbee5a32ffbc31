//! Splits the data of a completed NBD read into the chunks of a structured reply.
//!
//! Runs of zeroes become hole chunks, which carry only a length, and no data chunk is longer than [`CHUNK_LEN_MAX`].
//! Zeroes are searched for in *steps* of 4 KiB that are aligned in the export, so all chunks after the first are
//! aligned even if the read is not.

// SPDX-License-Identifier: MIT OR Apache-2.0

use core::ops::Range;

use crate::proto::constants::CHUNK_LEN_MAX;

/// Bytes in a step: zeroes are searched for in steps, which are aligned in the export. Fewer zeroes than this get no
/// chunk of their own.
const STEP: usize = 4096;
/// Longest data in one chunk, in bytes.
const DATA_LEN_MAX: usize = CHUNK_LEN_MAX as usize;

/// One chunk's part of a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) range: Range<usize>,
    pub(super) is_hole: bool,
}

/// Splits `data`, which was read from `offset`, into parts, in order and without gaps; `whole`: into one part of data.
pub(super) fn parts(offset: u64, data: &[u8], whole: bool) -> impl Iterator<Item = Part> {
    let step = STEP as u64;
    // Bytes before the first whole step.
    let mut lead = usize::try_from((step - offset % step) % step).unwrap_or(0);
    let mut at = 0;
    std::iter::from_fn(move || {
        let rest = data.get(at..).filter(|rest| !rest.is_empty())?;
        let (len, is_hole) = if whole {
            (rest.len(), false)
        } else {
            next_part(rest, lead, at == 0)
        };
        lead = 0;
        let range = at..at + len;
        at = range.end;
        Some(Part { range, is_hole })
    })
}

/// Length of the first part of `data`, and whether it is a hole. If `lead` is not 0, the first step has only this many
/// bytes. `is_all`: `data` is the whole read, which is a hole if it is all zeroes, however short it is.
fn next_part(data: &[u8], lead: usize, is_all: bool) -> (usize, bool) {
    let zeroes = zeroes_at_front(data, lead);
    if zeroes >= STEP || is_all && zeroes == data.len() {
        return (zeroes, true);
    }
    // Up to the next hole, or as far as a chunk of whole steps goes.
    let longest = if lead > 0 {
        lead + DATA_LEN_MAX - STEP
    } else {
        DATA_LEN_MAX
    };
    let len_max = data.len().min(longest);
    let first = if zeroes == 0 && lead > 0 { lead } else { STEP };
    let mut end = zeroes + first;
    while end < len_max {
        let zeroes = zeroes_at_front(&data[end..], 0);
        if zeroes >= STEP {
            return (end, false);
        }
        end += zeroes + STEP;
    }
    (len_max, false)
}

/// Number of zeroes at the front, in whole steps or up to the end.
fn zeroes_at_front(data: &[u8], lead: usize) -> usize {
    let (head, rest) = data.split_at(lead.min(data.len()));
    if !is_zero(head) {
        return 0;
    }
    let steps = rest.chunks(STEP).take_while(|step| is_zero(step));
    head.len() + steps.map(<[u8]>::len).sum::<usize>()
}

/// Whether all bytes of a step are zero. Most data differs from zero in its first bytes, where the comparison ends.
fn is_zero(step: &[u8]) -> bool {
    static ZEROES: [u8; STEP] = [0; STEP];
    ZEROES.starts_with(step)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cut(data: &[u8]) -> Vec<(usize, bool)> {
        let cut: Vec<Part> = parts(0, data, false).collect();
        let mut at = 0;
        for part in &cut {
            assert_eq!(part.range.start, at, "no gap and no overlap");
            assert!(!part.is_hole || data[part.range.clone()].iter().all(|byte| *byte == 0));
            at = part.range.end;
        }
        assert_eq!(at, data.len());
        cut.iter()
            .map(|part| (part.range.len(), part.is_hole))
            .collect()
    }

    #[test]
    fn zeroes_are_holes_when_they_are_all_or_a_block() {
        assert_eq!(cut(&[0; 1]), [(1, true)]);
        assert_eq!(cut(&[0; 5000]), [(5000, true)]);
        assert_eq!(cut(&[1; 5000]), [(5000, false)]);
        let mut data = vec![0; 300 << 10];
        data[100 << 10] = 1;
        let around = [(100 << 10, true), (4 << 10, false), (196 << 10, true)];
        assert_eq!(cut(&data), around);
        // Too few zeroes behind the data to be worth a chunk.
        assert_eq!(
            cut(&data[..107 << 10]),
            [(100 << 10, true), (7 << 10, false)]
        );
        let blocks = [(4096, true), (4096, false), (4096, true)];
        assert_eq!(cut(&data[96 << 10..108 << 10]), blocks);
        assert_eq!(parts(0, &data, true).count(), 1);
    }

    #[test]
    fn chunks_within_an_unaligned_read_are_aligned() {
        let mut data = vec![1; 300 << 10];
        data[100 << 10..220 << 10].fill(0);
        for offset in [1, 5, 512, 4095, 4096, 70_000] {
            let cut: Vec<Part> = parts(offset, &data, false).collect();
            assert_eq!(cut.len(), 3, "{offset}");
            for part in &cut[1..] {
                assert_eq!((offset + part.range.start as u64) % 4096, 0, "{offset}");
            }
        }
        let long = vec![1; (64 << 20) - 4096];
        let cut: Vec<Part> = parts(5, &long, false).collect();
        assert!(cut.iter().all(|part| part.range.len() <= DATA_LEN_MAX));
        assert_eq!((5 + cut[1].range.start) % 4096, 0);
        // The read ends before the first whole step.
        assert_eq!(parts(1, &[0; 9], false).count(), 1);
        assert_eq!(parts(1, &[1; 9], false).count(), 1);
    }

    #[test]
    fn no_chunk_is_longer_than_what_is_advertised() {
        let data = vec![1; (64 << 20) - 1];
        assert_eq!(cut(&data), [(32 << 20, false), ((32 << 20) - 1, false)]);
    }

    #[test]
    fn one_byte_anywhere_is_no_zero() {
        for at in 0..STEP {
            let mut step = [0; STEP];
            step[at] = 0x80;
            assert!(!is_zero(&step));
        }
    }
}
