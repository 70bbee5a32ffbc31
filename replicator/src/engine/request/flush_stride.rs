//! How much of a stream may stay unflushed: its *stride*, which the disks flush in a moment.
//!
//! Many disks take no write while they flush. After a second of a stream at 250 MiB/s, that stops it for most of the next
//! second. So the stride follows the time that flushes take. A disk that is slow with any flush, however little there
//! is to write, would only lose throughput by a short stride, and is allowed longer flushes.

use core::time::Duration;

use crate::types::Instant;

/// The time that a flush should take.
const FLUSH_TIME: Duration = Duration::from_millis(40);
/// It may also take this many times as long as a flush of next to nothing.
const OVERHEAD_FACTOR: u32 = 8;
/// A commit at most doubles the overhead, plus this: it may have waited for another resource's data.
const OVERHEAD_STEP: Duration = Duration::from_millis(2);
/// Shortest stride, 1 MiB. The time of such a flush counts as overhead.
const BLOCKS_MIN: u64 = 1 << 8;
/// The stride on unknown disks: 8 MiB.
const BLOCKS_FIRST: u64 = 1 << 11;
/// Longest stride, 1 GiB. By then `unretired.rs` calls for a round anyway.
const BLOCKS_MAX: u64 = 1 << 18;

/// What the rounds so far say about the slower of the two disks.
#[derive(Clone, Copy, Debug)]
pub(super) struct FlushStride {
    blocks: u64,
    /// How long a flush of next to nothing takes.
    overhead: Duration,
    /// When the disks began to flush for the newest round. The link has delivered its writes by then.
    began: Instant,
}

impl Default for FlushStride {
    fn default() -> Self {
        Self {
            blocks: BLOCKS_FIRST,
            overhead: Duration::ZERO,
            began: Instant::ZERO,
        }
    }
}

impl FlushStride {
    pub(super) fn blocks(&self) -> u64 {
        self.blocks
    }

    pub(super) fn begin_flush(&mut self, now: Instant) {
        self.began = now;
    }

    /// Both disks have `flushed` so many blocks.
    pub(super) fn end_flush(&mut self, now: Instant, flushed: u64) {
        let took = now.since(self.began);
        if self.blocks == BLOCKS_MIN {
            self.overhead = took;
        } else if (1..=BLOCKS_MIN).contains(&flushed) {
            self.overhead = took.min(2 * self.overhead + OVERHEAD_STEP);
        }
        if flushed < BLOCKS_MIN {
            return;
        }
        let allowed = FLUSH_TIME.max(OVERHEAD_FACTOR * self.overhead);
        let fitting =
            u128::from(flushed.min(self.blocks)) * allowed.as_nanos() / took.as_nanos().max(1);
        let fitting = u64::try_from(fitting).unwrap_or(u64::MAX);
        let blocks = match took > allowed {
            true => fitting.max(BLOCKS_FIRST.min(self.blocks / 2)),
            false => fitting.min(2 * flushed).max(self.blocks),
        };
        self.blocks = blocks.clamp(BLOCKS_MIN, BLOCKS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The stride in MiB after `rounds`, on disks that flush in `fixed_ms`, plus `ms_per_mib`.
    fn after(stride: &mut FlushStride, rounds: u32, fixed_ms: u64, ms_per_mib: u64) -> u64 {
        for _ in 0..rounds {
            let micros = 1000 * fixed_ms + 1000 * ms_per_mib * stride.blocks / 256;
            stride.end_flush(Instant(1000 * micros), stride.blocks);
        }
        stride.blocks / 256
    }

    #[test]
    fn the_stride_is_short_only_where_that_shortens_a_flush() {
        for (fixed_ms, ms_per_mib, mib) in [
            (0, 0, 1024),
            (10, 0, 1024),
            (100, 0, 1024),
            (0, 2, 20),
            (0, 10, 4),
        ] {
            let mut stride = FlushStride::default();
            assert_eq!(
                after(&mut stride, 60, fixed_ms, ms_per_mib),
                mib,
                "{fixed_ms} {ms_per_mib}"
            );
        }
    }

    #[test]
    fn the_stride_follows_a_disk_that_changes_and_outlasts_a_pause() {
        let mut stride = FlushStride::default();
        after(&mut stride, 20, 0, 0);
        assert_eq!(after(&mut stride, 1, 0, 2), 20);
        assert_eq!(after(&mut stride, 1, 5000, 2), 8);
        assert_eq!(after(&mut stride, 2, 0, 2), 20);
    }

    #[test]
    fn commits_show_the_overhead_and_leave_the_stride() {
        let mut stride = FlushStride::default();
        (0..10).for_each(|_| stride.end_flush(Instant(20_000_000), 1));
        assert_eq!(stride.blocks, BLOCKS_FIRST);
        assert_eq!(after(&mut stride, 20, 20, 3), 46);
    }
}
