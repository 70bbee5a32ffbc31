//! Gathers the bytes that go out in one `sendmsg`.

use std::collections::VecDeque;
use std::io::IoSlice;

use crate::types::Payload;

/// Most pieces in one batch: the kernel's IOV_MAX.
pub(crate) const BATCH_PIECES_MAX: usize = 1024;
/// A batch takes nothing more once it is this long: a larger one would only keep the first replies
/// in it waiting. One payload may exceed it (a read reply of 32 MiB is one piece).
pub(crate) const BATCH_BYTES_MAX: usize = 1 << 20;
/// Payloads up to this length are copied into the batch: cheaper than a piece of their own.
const COPY_LEN_MAX: usize = 512;
/// Capacity kept of a used batch for the next one.
const KEEP_CAPACITY_MAX: usize = 256 << 10;
/// Used batches that are kept: one is filled while another is sent.
const SPARE_BATCHES: usize = 2;

/// Bytes to send, in order: short ones copied together, long ones by handle.
#[derive(Debug, Default)]
pub struct SendBatch {
    /// Buffer for the short pieces. It keeps its length when the batch is reused, so that it need not be zeroed again.
    copied: Vec<u8>,
    /// Bytes of `copied` that are in use.
    copied_len: usize,
    pieces: Vec<Piece>,
    len: usize,
}

#[derive(Debug)]
enum Piece {
    /// A range of `copied`.
    Copied {
        start: usize,
        end: usize,
    },
    Shared(Payload),
}

impl SendBatch {
    /// Length in bytes.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is nothing to send.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether the next message needs a new batch. A message may take two pieces: its header and its payload.
    fn is_full(&self) -> bool {
        self.len >= BATCH_BYTES_MAX || self.pieces.len() + 2 > BATCH_PIECES_MAX
    }

    /// The next `len` bytes of `copied`, with arbitrary content.
    fn room(&mut self, len: usize) -> &mut [u8] {
        let end = self.copied_len + len;
        self.copied.resize(self.copied.len().max(end), 0);
        &mut self.copied[self.copied_len..end]
    }

    /// Appends the first `len` bytes of [`Self::room`].
    fn note_copied(&mut self, len: usize) {
        let (start, end) = (self.copied_len, self.copied_len + len);
        self.copied_len = end;
        self.len += len;
        match self.pieces.last_mut() {
            Some(Piece::Copied { end: last_end, .. }) => *last_end = end,
            _ => self.pieces.push(Piece::Copied { start, end }),
        }
    }

    fn push_shared(&mut self, bytes: Payload) {
        self.len += bytes.len();
        self.pieces.push(Piece::Shared(bytes));
    }

    /// The pieces after the first `skip` bytes.
    pub fn slices(&self, skip: usize) -> impl Iterator<Item = IoSlice<'_>> {
        let mut skip = skip;
        self.pieces.iter().filter_map(move |piece| {
            let bytes = match piece {
                Piece::Copied { start, end } => &self.copied[*start..*end],
                Piece::Shared(bytes) => bytes,
            };
            let skipped = skip.min(bytes.len());
            skip -= skipped;
            (skipped < bytes.len()).then(|| IoSlice::new(&bytes[skipped..]))
        })
    }

    fn clear(&mut self) {
        self.copied_len = 0;
        self.copied.truncate(KEEP_CAPACITY_MAX);
        self.copied.shrink_to(KEEP_CAPACITY_MAX);
        self.pieces.clear();
        self.len = 0;
    }
}

/// What waits to be sent on one socket while a batch is in flight, so that everything queued goes out in the
/// next single send. The queue itself has no limit: its callers limit how much they have outstanding.
#[derive(Debug, Default)]
pub struct SendQueue {
    waiting: VecDeque<SendBatch>,
    spare: Vec<SendBatch>,
    len: usize,
    in_flight: bool,
}

impl SendQueue {
    /// Bytes queued, without those in flight.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether nothing is queued and nothing in flight.
    pub fn is_idle(&self) -> bool {
        self.len == 0 && !self.in_flight
    }

    /// Whether nothing is queued.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Appends a copy of `bytes`.
    pub fn push(&mut self, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.len += bytes.len();
            let batch = self.open_batch();
            batch.room(bytes.len()).copy_from_slice(bytes);
            batch.note_copied(bytes.len());
        }
    }

    /// Lets `write` append up to `len_max` bytes in place. It returns how many it has written.
    ///
    /// # Errors
    /// That of `write`. Then nothing is appended.
    pub fn push_with<E>(
        &mut self,
        len_max: usize,
        write: impl FnOnce(&mut [u8]) -> Result<usize, E>,
    ) -> Result<(), E> {
        let batch = self.open_batch();
        let len = write(batch.room(len_max))?.min(len_max);
        batch.note_copied(len);
        self.len += len;
        Ok(())
    }

    /// Appends `bytes`, by handle if that is cheaper.
    pub fn push_shared(&mut self, bytes: Payload) {
        if bytes.len() <= COPY_LEN_MAX {
            self.push(&bytes);
        } else {
            self.len += bytes.len();
            self.open_batch().push_shared(bytes);
        }
    }

    /// The batch to send now, if there is one and none is in flight.
    pub fn begin_send(&mut self) -> Option<SendBatch> {
        if self.in_flight {
            return None;
        }
        let batch = self.waiting.pop_front()?;
        self.len -= batch.len();
        self.in_flight = true;
        Some(batch)
    }

    /// Takes back a batch that was sent (or failed: the caller then drops the connection).
    pub fn end_send(&mut self, mut batch: SendBatch) {
        self.in_flight = false;
        batch.clear();
        if self.spare.len() < SPARE_BATCHES {
            self.spare.push(batch);
        }
    }

    fn open_batch(&mut self) -> &mut SendBatch {
        if self.waiting.back().is_none_or(SendBatch::is_full) {
            self.waiting.push_back(self.spare.pop().unwrap_or_default());
        }
        self.waiting.back_mut().expect("just pushed")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes_of(batch: &SendBatch, skip: usize) -> Vec<u8> {
        batch
            .slices(skip)
            .flat_map(|slice| slice.to_vec())
            .collect()
    }

    #[test]
    fn everything_queued_while_a_batch_is_in_flight_goes_out_in_the_next_one() {
        let mut queue = SendQueue::default();
        queue.push(b"one");
        let first = queue.begin_send().unwrap();
        queue.push(b"two");
        queue.push_shared(Payload::from(vec![b'x'; 600]));
        queue.push(b"three");
        assert!(queue.begin_send().is_none(), "one send at a time");
        queue.end_send(first);
        let second = queue.begin_send().unwrap();
        assert_eq!(second.slices(0).count(), 3);
        let mut expected = b"two".to_vec();
        expected.extend([b'x'; 600]);
        expected.extend(b"three");
        for skip in [0, 1, 3, 10, 603, 604, 608] {
            assert_eq!(bytes_of(&second, skip), expected[skip..], "skipping {skip}");
        }
        queue.end_send(second);
        assert!(queue.is_idle());
    }

    #[test]
    fn only_what_was_written_in_place_is_sent() {
        let mut queue = SendQueue::default();
        queue.push(b"a");
        for result in [Ok(2), Err(()), Ok(1)] {
            let pushed = queue.push_with(5, |room| {
                room.copy_from_slice(b"bcdef");
                result
            });
            assert_eq!(pushed, result.map(drop));
        }
        assert_eq!(queue.len(), 4);
        assert_eq!(bytes_of(&queue.begin_send().unwrap(), 0), b"abcb");
    }

    #[test]
    fn a_batch_is_bounded_in_bytes_and_pieces() {
        let mut queue = SendQueue::default();
        for _ in 0..3000 {
            queue.push(b"h");
            queue.push_shared(Payload::from(vec![0; 1000]));
        }
        let mut total = 0;
        while let Some(batch) = queue.begin_send() {
            assert!(batch.slices(0).count() <= BATCH_PIECES_MAX);
            assert!(batch.len() <= BATCH_BYTES_MAX + 1001);
            total += batch.len();
            queue.end_send(batch);
        }
        assert_eq!(total, 3000 * 1001);
    }

    #[test]
    fn a_used_batch_is_used_again() {
        let mut queue = SendQueue::default();
        queue.push(&[1; 100]);
        let batch = queue.begin_send().unwrap();
        let address = batch.copied.as_ptr();
        queue.end_send(batch);
        queue.push(&[2; 100]);
        assert_eq!(queue.begin_send().unwrap().copied.as_ptr(), address);
    }

    #[test]
    fn nothing_of_a_used_batch_is_sent_again() {
        let mut queue = SendQueue::default();
        for (byte, len) in [(1, 100), (2, 10), (3, KEEP_CAPACITY_MAX + 1), (4, 50)] {
            queue.push(&vec![byte; len]);
            let batch = queue.begin_send().unwrap();
            assert!(bytes_of(&batch, 0) == vec![byte; len]);
            queue.end_send(batch);
        }
    }

    /// While one batch is being sent, the next one is filled, and the one after that has to wait for neither.
    #[test]
    fn steady_traffic_needs_no_new_memory() {
        let mut queue = SendQueue::default();
        for round in 0..4 {
            let len = if round == 0 { 1000 } else { 1 };
            queue.push(&vec![1; len]);
            let first = queue.begin_send().unwrap();
            queue.push(&vec![2; len]);
            queue.end_send(first);
            let second = queue.begin_send().unwrap();
            assert!(second.copied.capacity() >= 1000, "round {round}");
            queue.end_send(second);
        }
    }
}
