//! Tracks the Primary's *unretired* writes, those not yet known to be durable on both replicas. Their amount decides
//! when a flush round begins, and when new writes must wait.
//!
//! After a lost connection these writes are resynced, which takes about as long as it took to write them. So above a
//! base amount, a *batch* of 4,096 writes or 128 MiB, they are limited by their age: a fast stream is flushed at least
//! once a second. Zeroes are limited by amount alone, since a disk may make gigabytes of them in a moment.
//!
//! A *flush round* flushes the local disk and, by a barrier, the peer's. An *epoch* is the writes between two barriers;
//! they are *retired* once both disks have flushed them. The *gate* is the check, at admission and before each reply,
//! that this node may serve.

use core::time::Duration;
use std::collections::VecDeque;

use crate::engine::Engine;
use crate::protocol::DataKind;
use crate::types::{BlockRange, Instant, WriteEpoch};

/// A limit on unretired writes. It is reached when they fill `batches` batches and span at least `time`, or when they
/// fill `batches_max` batches however quickly. Zeroes alone reach it with `batches` batches.
#[derive(Clone, Copy, Debug)]
struct Limit {
    batches: u16,
    time: Duration,
    batches_max: u16,
}

/// The limit at which a flush round begins.
const LONG: Limit = Limit {
    batches: 1,
    time: Duration::from_secs(1),
    batches_max: Engine::UNRETIRED_BATCHES_MAX.div_ceil(2),
};
/// The limit at which new writes wait, because the disks take data much faster than they flush them.
const FULL: Limit = Limit {
    batches: 2,
    time: Engine::EQUALISE_TIME,
    batches_max: Engine::UNRETIRED_BATCHES_MAX,
};

/// Unretired writes in order of submission.
#[derive(Clone, Debug, Default)]
pub(super) struct Unretired {
    writes: VecDeque<BlockRange>,
    /// The epochs of these writes, oldest first.
    epochs: VecDeque<Epoch>,
    /// Blocks of all these writes; one that is written twice counts twice.
    blocks: u64,
    newest_at: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Epoch {
    number: WriteEpoch,
    first_at: Instant,
    writes: usize,
    data_blocks: u64,
    zero_blocks: u64,
}

impl Unretired {
    pub(super) fn push(
        &mut self,
        now: Instant,
        epoch: WriteEpoch,
        range: BlockRange,
        kind: &DataKind,
    ) {
        let (data_blocks, zero_blocks) = match kind {
            DataKind::Write(_) => (range.count().0, 0),
            DataKind::Zeroes { .. } => (0, range.count().0),
        };
        match self.epochs.back_mut().filter(|it| it.number == epoch) {
            Some(open) => {
                open.writes += 1;
                open.data_blocks += data_blocks;
                open.zero_blocks += zero_blocks;
            }
            None => self.epochs.push_back(Epoch {
                number: epoch,
                first_at: now,
                writes: 1,
                data_blocks,
                zero_blocks,
            }),
        }
        self.blocks += range.count().0;
        self.newest_at = now;
        self.writes.push_back(range);
    }

    /// Removes and returns the oldest write, if its epoch is not newer than `epoch`.
    pub(super) fn pop_up_to(&mut self, epoch: WriteEpoch) -> Option<BlockRange> {
        let oldest = self.epochs.front_mut().filter(|it| it.number <= epoch)?;
        oldest.writes -= 1;
        if oldest.writes == 0 {
            self.epochs.pop_front();
        }
        let range = self.writes.pop_front()?;
        self.blocks -= range.count().0;
        Some(range)
    }

    pub(super) fn ranges(&self) -> impl ExactSizeIterator<Item = BlockRange> {
        self.writes.iter().copied()
    }

    pub(super) fn len(&self) -> usize {
        self.writes.len()
    }

    pub(super) fn data_blocks(&self, up_to: WriteEpoch) -> u64 {
        let epochs = self.epochs.iter().filter(|it| it.number <= up_to);
        epochs.map(|it| it.data_blocks).sum()
    }

    /// Whether a flush round is due.
    pub(super) fn is_long(&self) -> bool {
        self.has_reached(LONG)
    }

    /// Whether new writes must wait at the gate until a round has ended.
    pub(super) fn is_full(&self) -> bool {
        self.has_reached(FULL)
    }

    /// Whether new zeroes must wait. They stop at one and a half batches, below the limit [`FULL`], so that a large
    /// trim does not make data writes wait at the gate.
    pub(super) fn is_full_for_zeroes(&self) -> bool {
        self.is_full() || self.zero_blocks() >= Engine::UNRETIRED_BLOCKS_MAX / 2 * 3
    }

    fn has_reached(&self, limit: Limit) -> bool {
        let is_old = |it: &Epoch| self.newest_at.since(it.first_at) >= limit.time;
        self.has_batches(limit.batches)
            && (self.has_batches(limit.batches_max)
                || self.epochs.front().is_some_and(is_old)
                || self.zero_blocks() >= u64::from(limit.batches) * Engine::UNRETIRED_BLOCKS_MAX)
    }

    fn has_batches(&self, count: u16) -> bool {
        self.len() >= usize::from(count) * Engine::UNRETIRED_MAX
            || self.blocks >= u64::from(count) * Engine::UNRETIRED_BLOCKS_MAX
    }

    fn zero_blocks(&self) -> u64 {
        self.epochs.iter().map(|it| it.zero_blocks).sum()
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.blocks >= self.len() as u64 && (self.blocks == 0) == self.writes.is_empty());
        assert_eq!(
            self.epochs.iter().map(|it| it.writes).sum::<usize>(),
            self.len()
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{BlockCount, BlockIndex};

    /// After how many writes of `blocks`, one every `micros`, a round is due, and after how many the gate closes.
    fn limits(blocks: u64, micros: u64, kind: &DataKind) -> (usize, usize) {
        let (mut it, mut now, mut long) = (Unretired::default(), Instant::ZERO, None);
        while !it.is_full() {
            now = now.plus(Duration::from_micros(micros));
            it.push(
                now,
                WriteEpoch(1),
                BlockRange::new(BlockIndex(0), BlockCount(blocks)),
                kind,
            );
            long = long.or(it.is_long().then_some(it.len()));
        }
        (long.unwrap(), it.len())
    }

    #[test]
    fn limits_follow_the_rate_of_writes_within_bounds() {
        let data = DataKind::Write(vec![1].into());
        assert_eq!(limits(256, 100_000, &data), (128, 256), "10 MiB/s");
        assert_eq!(limits(256, 2_000, &data), (501, 1501), "500 MiB/s");
        assert_eq!(limits(256, 1, &data), (1024, 1920));
        assert_eq!(limits(1, 1, &data), (32_768, 61_440));
        assert_eq!(
            limits(256, 1, &DataKind::Zeroes { may_unmap: true }),
            (128, 256)
        );
    }
}
