//! The queue of large guest writes that were admitted, but wait until the replication link has room, and the choice of
//! which goes next.
//!
//! The *window* limits the bytes of large writes under way, so that small writes, which bypass this queue, do not wait
//! behind a bulk stream. Writes leave the queue in *parts*, slices of a size that the caller chooses.
//!
//! A database's log record of 128 KiB is as large as the writes of a file copy beside it, and must not wait for all of
//! them. So the parts are taken alternately from the oldest write, and from the write with the shortest *run*, that is,
//! the fewest queued bytes that it continues sequentially.
//!
//! Invariant: no two writes here overlap, so they may begin in any order.

use core::ops::Range;
use std::collections::VecDeque;

use super::alignment::{PART_LEN_MAX, Part, write_parts};
use super::zeroing::meet;
use crate::types::slab::Key;
use crate::types::{ByteOffset, Instant, Payload};

/// Bytes of sequential writes beyond which they are a stream, and wait for their turn.
const SHORT_RUN_MAX: u64 = 1 << 20;

/// What is left of large writes, in order of arrival.
#[derive(Clone, Debug, Default)]
pub(crate) struct Backlog {
    writes: VecDeque<QueuedWrite>,
    /// The last part went to the oldest write.
    was_oldest: bool,
    /// The bytes of small writes that have bypassed the backlog, less the bytes that have left it since. See
    /// [`Self::is_owed`].
    bypassed_bytes: u64,
}

#[derive(Clone, Debug)]
struct QueuedWrite {
    request: Key,
    /// Where `payload` goes.
    offset: u64,
    /// The bytes that have not begun; never empty.
    payload: Payload,
    fua: bool,
    since: Instant,
    /// Length of this write, plus the run of the queued write that ended at its offset when it arrived.
    run: u64,
}

impl QueuedWrite {
    fn bytes(&self) -> Range<u64> {
        self.offset..self.offset + self.payload.len() as u64
    }
}

/// A part that has left the backlog.
#[derive(Debug)]
pub(super) struct Cut {
    pub(super) request: Key,
    pub(super) part: Part,
    pub(super) fua: bool,
    /// When its write arrived.
    pub(super) since: Instant,
    /// Nothing of its write is left in the backlog.
    pub(super) is_last: bool,
}

impl Backlog {
    pub(crate) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.writes.len()
    }

    /// The request of each write, and the bytes that have not begun.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Key, Range<u64>)> {
        self.writes.iter().map(|it| (it.request, it.bytes()))
    }

    pub(super) fn clear(&mut self) {
        self.writes.clear();
    }

    /// Adds a write that is not empty, and overlaps none here.
    pub(super) fn push(
        &mut self,
        now: Instant,
        request: Key,
        ByteOffset(offset): ByteOffset,
        payload: Payload,
        fua: bool,
    ) {
        let before = self.writes.iter().rfind(|it| it.bytes().end == offset);
        let held = QueuedWrite {
            request,
            offset,
            run: before.map_or(0, |it| it.run) + payload.len() as u64,
            payload,
            fua,
            since: now,
        };
        debug_assert!(!self.iter().any(|(_, it)| meet(&it, &held.bytes())));
        self.writes.push_back(held);
    }

    /// Notes that a small write of `bytes` has bypassed the backlog.
    pub(super) fn note_passed(&mut self, bytes: u64) {
        self.bypassed_bytes = if self.is_empty() {
            0
        } else {
            self.bypassed_bytes + bytes
        };
    }

    /// Whether small writes have bypassed the queue by a whole part, so that a part may begin even though the window is
    /// full. A flood of small writes would otherwise starve a stream.
    pub(super) fn is_owed(&self, part_len: u64) -> bool {
        self.bypassed_bytes >= part_len
    }

    /// The part whose turn it is. `part_len` is a power of two, and at most [`PART_LEN_MAX`].
    pub(super) fn cut_next(&mut self, part_len: u64) -> Option<Cut> {
        let runs = self.writes.iter().map(|it| it.run).zip(0..);
        let shortest = runs.filter(|(run, _)| *run <= SHORT_RUN_MAX).min();
        // Every other part goes to the oldest write, at index 0.
        let at = shortest.filter(|_| self.was_oldest).map_or(0, |(_, at)| at);
        crate::rare!("a short run of large writes passes a stream", if at > 0);
        self.was_oldest = at == 0;
        let cut = self.cut(at, part_len)?;
        self.bypassed_bytes = self
            .bypassed_bytes
            .saturating_sub(cut.part.content.payload_len());
        Some(cut)
    }

    /// The next part of the oldest write that has some of `bytes` left.
    pub(super) fn cut_overlapping(&mut self, bytes: &Range<u64>) -> Option<Cut> {
        let at = self.iter().position(|(_, it)| meet(&it, bytes))?;
        self.cut(at, PART_LEN_MAX)
    }

    /// Takes the next part from the write at index `at`. It ends at a multiple of `part_len`, so that parts line up
    /// with thin-pool chunks and RAID stripes.
    fn cut(&mut self, at: usize, part_len: u64) -> Option<Cut> {
        let held = self.writes.get_mut(at)?;
        let left = held.payload.len();
        let room = part_len - held.offset % part_len;
        let len = usize::try_from(room).map_or(left, |room| room.min(left));
        let cut = Cut {
            request: held.request,
            part: write_parts(ByteOffset(held.offset), held.payload.slice(0, len)).next()?,
            fua: held.fua,
            since: held.since,
            is_last: len == left,
        };
        if cut.is_last {
            self.writes.remove(at);
        } else {
            held.offset += len as u64;
            held.payload = held.payload.slice(len, left);
        }
        Some(cut)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PART: u64 = 64 << 10;

    /// A backlog of writes, each with its offset and length in KiB. Their requests count from 0.
    fn of(writes: impl IntoIterator<Item = (u64, usize)>) -> Backlog {
        let mut backlog = Backlog::default();
        for (nr, (offset, len)) in (0..).zip(writes) {
            let (request, offset) = (Key::from_u64(nr), ByteOffset(offset << 10));
            let payload = vec![1; len << 10].into();
            backlog.push(Instant::ZERO, request, offset, payload, false);
        }
        backlog
    }

    fn turns(backlog: &mut Backlog, count: usize) -> Vec<u64> {
        let cuts = core::iter::from_fn(|| backlog.cut_next(PART));
        cuts.take(count).map(|it| it.request.to_u64()).collect()
    }

    #[test]
    fn a_write_is_cut_at_multiples_of_the_part() {
        let mut backlog = of([(61, 133)]);
        let cuts = core::iter::from_fn(|| backlog.cut_next(PART));
        let cuts = cuts.map(|it| (it.part.content.payload_len() >> 10, it.is_last));
        let expected = [(3, false), (64, false), (64, false), (2, true)];
        assert_eq!(cuts.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_stream_stays_in_order_and_a_log_record_gets_every_second_part() {
        let mut backlog = of((0..40).map(|nr| (64 * nr, 64)));
        assert_eq!(turns(&mut backlog, 4), [0, 1, 2, 3]);
        let (record, offset) = (Key::from_u64(99), ByteOffset(1 << 30));
        let payload = vec![1; 128 << 10].into();
        backlog.push(Instant::ZERO, record, offset, payload, false);
        assert_eq!(turns(&mut backlog, 6), [99, 4, 99, 5, 6, 7]);
    }

    #[test]
    fn a_flood_of_shorter_writes_leaves_the_oldest_every_second_part() {
        let flood = (1..10).map(|nr| (nr << 20, 64));
        let mut backlog = of([(0, 192)].into_iter().chain(flood));
        assert_eq!(turns(&mut backlog, 6), [0, 1, 0, 2, 0, 3]);
    }

    #[test]
    fn only_as_much_leaves_as_is_in_the_way() {
        let mut backlog = of([(0, 1024), (1024, 3072), (8192, 64)]);
        let bytes = (2048 << 10)..(2049 << 10);
        let cuts = core::iter::from_fn(|| backlog.cut_overlapping(&bytes));
        assert_eq!(cuts.count(), 2);
        let left: Vec<_> = backlog.iter().map(|(_, it)| it.start >> 10).collect();
        assert_eq!(left, [0, 3072, 8192]);
    }
}
