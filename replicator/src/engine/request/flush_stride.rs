//! Learns how much of a stream of writes may stay unflushed before the Primary flushes both replicas on its own: the
//! *stride*.
//!
//! Many disks accept no writes while they flush. After a second of a stream at 250 MiB/s, a flush stalls the stream for
//! most of the next second. So the stride is adapted until a flush takes about [`FLUSH_TIME`].
//!
//! A disk with a high fixed cost for each flush would only lose throughput by frequent flushes. That cost is measured
//! on *commits*, flushes of very little data, and raises the time allowed. If flushes stay too slow even at the
//! shortest stride, striding pauses for a while.

use core::time::Duration;

use crate::types::Instant;

/// The time that a flush should take.
const FLUSH_TIME: Duration = Duration::from_millis(40);
/// A flush may also take this many times as long as the flush of a commit.
const OVERHEAD_FACTOR: u32 = 8;
/// One commit raises the estimated overhead to at most twice its value plus this, since it may have waited for another
/// resource's data.
const OVERHEAD_STEP: Duration = Duration::from_millis(2);
/// Most blocks of a commit: 256 KiB.
const COMMIT_BLOCKS_MAX: u64 = 64;
/// The first and shortest stride: 8 MiB.
const BLOCKS_MIN: u64 = 1 << 11;
/// Longest stride, 1 GiB. By then the general limit on unflushed writes (`unretired.rs`) forces a flush anyway.
const BLOCKS_MAX: u64 = 1 << 18;
/// After so many flushes in a row that were too slow even for the shortest stride, strides pause.
const MISSES_MAX: u32 = 8;
/// The pause lasts for this many such flushes, so that trying again costs a sixteenth of the time.
const PAUSE_FLUSHES: u32 = 16 * MISSES_MAX;

/// What the flushes so far have shown about the slower of the two disks.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FlushStride {
    /// The stride in blocks, before it is clamped.
    learned: u64,
    /// How long a flush of next to nothing takes.
    overhead: Duration,
    /// Consecutive flushes that were too slow even for the shortest stride.
    misses: u32,
    paused_until: Instant,
    /// When the newest flush of both disks began. The link has delivered its writes by then.
    began: Instant,
}

impl FlushStride {
    /// The stride that applies now, in blocks.
    pub(super) fn blocks(&self, now: Instant) -> u64 {
        match now < self.paused_until {
            true => BLOCKS_MAX,
            false => self.learned.clamp(BLOCKS_MIN, BLOCKS_MAX),
        }
    }

    pub(super) fn begin_flush(&mut self, now: Instant) {
        self.began = now;
    }

    /// Adapts the stride after both disks have completed a flush that covered `flushed` blocks.
    pub(super) fn end_flush(&mut self, now: Instant, flushed: u64) {
        let took = now.since(self.began);
        if (1..=COMMIT_BLOCKS_MAX).contains(&flushed) {
            self.overhead = took.min(2 * self.overhead + OVERHEAD_STEP);
        }
        if flushed < BLOCKS_MIN || now < self.paused_until {
            return;
        }
        let allowed = FLUSH_TIME.max(OVERHEAD_FACTOR * self.overhead);
        // The number of blocks that could be flushed in the allowed time, at the rate just measured.
        let fitting = u128::from(flushed) * allowed.as_nanos() / took.as_nanos().max(1);
        let fitting = u64::try_from(fitting).unwrap_or(u64::MAX);
        // The stride grows by at most a quarter, since one flush may be quick by chance.
        self.learned = fitting.min(self.blocks(now) / 4 * 5);
        let is_miss = fitting < BLOCKS_MIN / 4 * 3;
        self.misses = if is_miss { self.misses + 1 } else { 0 };
        if self.misses == MISSES_MAX {
            (self.misses, self.paused_until) = (0, now.plus(PAUSE_FLUSHES * took));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stream on disks whose flushes take given times.
    #[derive(Default)]
    struct Stream {
        stride: FlushStride,
        now: Instant,
    }

    impl Stream {
        fn flush(&mut self, blocks: u64, micros: u64) {
            self.stride.begin_flush(self.now);
            self.now = self.now.plus(Duration::from_micros(micros));
            self.stride.end_flush(self.now, blocks);
        }

        /// The stride in MiB after `rounds`, each of which takes `fixed_ms`, plus `ms_per_mib`.
        fn after(&mut self, rounds: u32, fixed_ms: u64, ms_per_mib: u64) -> u64 {
            for _ in 0..rounds {
                let blocks = self.stride.blocks(self.now);
                self.flush(blocks, 1000 * fixed_ms + 1000 * ms_per_mib * blocks / 256);
            }
            self.stride.blocks(self.now) / 256
        }
    }

    #[test]
    fn the_stride_is_short_only_where_that_shortens_a_flush() {
        for (fixed_ms, ms_per_mib, mib) in [
            (0, 0, 1024),
            (10, 0, 1024),
            (100, 0, 1024),
            (0, 2, 20),
            (0, 6, 8),
        ] {
            assert_eq!(Stream::default().after(30, fixed_ms, ms_per_mib), mib);
        }
    }

    #[test]
    fn no_earlier_state_of_a_disk_leaves_a_long_stride_behind() {
        for fixed_ms in [0, 100] {
            let mut stream = Stream::default();
            stream.after(30, fixed_ms, 0);
            assert_eq!(stream.after(12, 0, 2), 20);
        }
    }

    #[test]
    fn the_long_flushes_of_a_deep_queue_do_not_count_as_a_slow_disk() {
        let mut stream = Stream::default();
        (0..30).for_each(|_| stream.flush(64 * 256, 128_000));
        assert_eq!(stream.after(0, 0, 0), 20);
    }

    #[test]
    fn slow_commits_allow_longer_flushes_until_one_is_quick() {
        let mut stream = Stream::default();
        (0..10).for_each(|_| stream.flush(1, 20_000));
        assert_eq!(stream.after(20, 20, 3), 46);
        stream.flush(1, 500);
        assert_eq!(stream.after(1, 0, 3), 13);
    }
}
