//! A seeded random number generator for the controller, which must be deterministic so that a test can replay a run.
//! The daemon supplies the seed.
//!
//! It is used for back-off, so that two nodes whose elections collide do not retry in step, and for the ids of new data
//! generations, which tell independently written replicas apart.

use core::time::Duration;

use replicator::types::SplitMix64;

/// The same seed yields the same sequence.
#[derive(Clone, Debug)]
pub(super) struct Random {
    stream: SplitMix64,
    salt: u64,
}

impl Random {
    pub(super) fn new(seed: u128) -> Self {
        let (low, high) = (seed & u128::from(u64::MAX), seed >> 64);
        let half = |bits| u64::try_from(bits).expect("both halves have 64 bits");
        Self {
            stream: SplitMix64::new(half(low)),
            salt: half(high),
        }
    }

    pub(super) fn next_u64(&mut self) -> u64 {
        self.stream.next_u64() ^ self.salt
    }

    /// Never 0, which means "none" in ids.
    pub(super) fn next_u128(&mut self) -> u128 {
        let drawn = u128::from(self.next_u64()) << 64 | u128::from(self.next_u64());
        drawn.max(1)
    }

    /// A random time, evenly distributed from 0 to just under `end`.
    pub(super) fn below(&mut self, end: Duration) -> Duration {
        let nanos = u64::try_from(end.as_nanos()).unwrap_or(u64::MAX).max(1);
        Duration::from_nanos(self.next_u64() % nanos)
    }
}
