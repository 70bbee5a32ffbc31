//! Plain bytes that wait to be encrypted, in order: short ones are copied together, long ones shared.

use std::collections::VecDeque;

use replicator::types::Payload;

/// Payloads up to this length in bytes are copied: cheaper than a piece of their own.
pub(super) const COPY_LEN_MAX: usize = 2 << 10;
/// Capacity in bytes that is kept for the next ones when nothing waits.
const KEEP_CAPACITY_MAX: usize = 16 << 10;

/// The queue. It allocates nothing while about as much waits as before.
#[derive(Default)]
pub(super) struct Outgoing {
    pieces: VecDeque<Piece>,
    /// The bytes of all copied pieces, from `start` on.
    copied: Vec<u8>,
    start: usize,
}

enum Piece {
    /// The next `len` bytes of `copied`.
    Copied {
        len: usize,
    },
    Shared(Payload),
}

impl Outgoing {
    pub(super) fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.copied.extend_from_slice(bytes);
        match (self.pieces.back_mut(), bytes.len()) {
            (_, 0) => {}
            (Some(Piece::Copied { len }), more) => *len += more,
            (_, len) => self.pieces.push_back(Piece::Copied { len }),
        }
    }

    pub(super) fn push_shared(&mut self, bytes: Payload) {
        if bytes.len() <= COPY_LEN_MAX {
            self.push(&bytes);
        } else {
            self.pieces.push_back(Piece::Shared(bytes));
        }
    }

    /// The first bytes, at most `len_max`, in pieces.
    pub(super) fn front(&self, len_max: usize) -> impl Iterator<Item = &[u8]> {
        let (mut copied, mut left) = (&self.copied[self.start..], len_max);
        self.pieces.iter().map_while(move |piece| {
            let bytes = match piece {
                Piece::Copied { len } => copied.split_off(..*len)?,
                Piece::Shared(bytes) => bytes,
            };
            let len = bytes.len().min(left);
            left -= len;
            (len > 0).then(|| &bytes[..len])
        })
    }

    /// Drops the first `count` bytes.
    pub(super) fn consume(&mut self, mut count: usize) {
        while count > 0
            && let Some(piece) = self.pieces.pop_front()
        {
            let len = match &piece {
                Piece::Copied { len } => *len,
                Piece::Shared(bytes) => bytes.len(),
            };
            let taken = len.min(count);
            count -= taken;
            if let Piece::Copied { .. } = piece {
                self.start += taken;
            }
            if taken < len {
                self.pieces.push_front(match piece {
                    Piece::Copied { .. } => Piece::Copied { len: len - taken },
                    Piece::Shared(bytes) => Piece::Shared(bytes.slice(taken, len)),
                });
            }
        }
        self.forget_consumed();
    }

    /// Removes the consumed bytes from the front of `copied`, but only once they are at least half of it, so that no
    /// more bytes are moved than were consumed.
    fn forget_consumed(&mut self) {
        if self.start >= self.copied.len() - self.start {
            self.copied.drain(..std::mem::take(&mut self.start));
        }
        if self.is_empty() {
            self.copied.shrink_to(KEEP_CAPACITY_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn bytes_leave_as_they_came(
            steps in prop::collection::vec((0..3_u8, 0..3 * COPY_LEN_MAX), 0..40)
        ) {
            let (mut queue, mut oracle) = (Outgoing::default(), Vec::new());
            let mut fresh = (0..=250).cycle();
            for (step, len) in steps {
                if step == 0 {
                    let front = queue.front(len).collect::<Vec<_>>().concat();
                    let expected: Vec<u8> = oracle.drain(..len.min(oracle.len())).collect();
                    prop_assert_eq!(&front, &expected);
                    queue.consume(front.len());
                } else {
                    let bytes: Vec<u8> = fresh.by_ref().take(len / 100 * 100).collect();
                    oracle.extend(&bytes);
                    match step {
                        1 => queue.push(&bytes),
                        _ => queue.push_shared(bytes.into()),
                    }
                }
                prop_assert_eq!(queue.is_empty(), oracle.is_empty());
                prop_assert!(queue.copied.len() <= 2 * oracle.len(), "what was sent is not kept");
            }
        }
    }
}
