//! Spreads the completions of large disk reads over several *turns* (iterations) of the event loop, so that the small
//! synchronous writes of other guests, their *commits*, need not wait behind them.
//!
//! The data of a read are checked and copied when it completes, and nothing is sent before the turn ends. A guest with
//! 32 MiB in flight would make a turn last for milliseconds, and a commit on the same thread needs several turns. To a
//! resource's replication engine, a completion that waits here only looks like a slower disk.

use std::collections::VecDeque;

/// Bytes of large reads, and of the writes of each vhost-user client, after which a turn takes no more: about 50 µs of
/// copying.
pub(crate) const TURN_BYTES_MAX: usize = 256 << 10;
/// Longest read that never waits.
const SMALL_LEN_MAX: usize = 32 << 10;

/// Completions `C` that wait, each with the number of its resource and its length.
pub(crate) struct LargeReads<C> {
    waiting: VecDeque<(u32, usize, C)>,
    /// The resource whose completion [`Self::next`] returned last.
    last: u32,
}

impl<C> LargeReads<C> {
    pub(crate) fn new() -> Self {
        Self {
            waiting: VecDeque::new(),
            last: 0,
        }
    }

    /// Keeps the completion of a large read, and returns that of a small one.
    pub(crate) fn hold(&mut self, resource: u32, len: usize, completion: C) -> Option<C> {
        if len <= SMALL_LEN_MAX {
            return Some(completion);
        }
        self.waiting.push_back((resource, len, completion));
        None
    }

    /// The next completion, if the turn has `room` left for any bytes; its length is deducted. Resources are served
    /// round robin.
    pub(crate) fn next(&mut self, room: &mut usize) -> Option<C> {
        if *room == 0 {
            return None;
        }
        // Resources with a higher number than `last` come first, then the lowest number, then the oldest read.
        let ranks = self.waiting.iter().map(|it| (it.0 <= self.last, it.0));
        let (_, at) = ranks.zip(0..).min()?;
        let (resource, len, completion) = self.waiting.remove(at)?;
        (self.last, *room) = (resource, room.saturating_sub(len));
        Some(completion)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turn(reads: &mut LargeReads<u32>) -> Vec<u32> {
        let mut room = TURN_BYTES_MAX;
        Vec::from_iter(core::iter::from_fn(|| reads.next(&mut room)))
    }

    #[test]
    fn small_reads_pass_and_the_large_one_of_a_neighbour_waits_for_one_of_each() {
        let mut reads = LargeReads::new();
        for nr in 0..5 {
            assert_eq!(reads.hold(1 + nr % 2, TURN_BYTES_MAX / 2, nr), None);
        }
        assert_eq!(reads.hold(1, SMALL_LEN_MAX, 8), Some(8));
        assert_eq!(reads.hold(3, 32 * TURN_BYTES_MAX, 9), None);
        let turns = [(); 4].map(|()| turn(&mut reads));
        assert_eq!(turns, [vec![0, 1], vec![9], vec![2, 3], vec![4]]);
        assert!(reads.is_empty());
    }
}
