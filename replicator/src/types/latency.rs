//! Latency counters for the write path: a few instructions for each latency, and no allocation.
//!
//! Each power of two of microseconds is divided into four buckets. Every percentile is thus exact within a
//! fifth, and four buckets add up to one of a Prometheus histogram.

use core::fmt;
use core::time::Duration;

/// Number of buckets. They reach 16 s; the last also counts everything longer.
pub(crate) const LATENCY_BUCKETS: usize = 96;

/// The index of the bucket that counts `latency`.
pub(crate) fn latency_bucket(latency: Duration) -> usize {
    let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
    let micros = micros.clamp(1, 1 << 40);
    let octave = micros.ilog2();
    // The two bits below the leading one select the quarter within that power of two.
    let quarter = (micros << 2 >> octave) & 3;
    let index = u64::from(octave) * 4 + quarter;
    usize::try_from(index).map_or(LATENCY_BUCKETS - 1, |index| index.min(LATENCY_BUCKETS - 1))
}

/// Upper bound of a bucket: every latency in it is shorter, except in the last bucket, which has no bound.
pub(crate) fn latency_bound(bucket: usize) -> Duration {
    let (octave, quarter) = (bucket / 4, bucket as u64 % 4);
    Duration::from_micros(((1 << octave) * (5 + quarter)).div_ceil(4))
}

/// Counts of latencies of one kind, by bucket. They never decrease.
#[derive(Clone, PartialEq, Eq)]
pub struct LatencyCounts {
    counts: [u64; LATENCY_BUCKETS],
    sum_nanos: u64,
}

impl Default for LatencyCounts {
    fn default() -> Self {
        Self {
            counts: [0; LATENCY_BUCKETS],
            sum_nanos: 0,
        }
    }
}

impl LatencyCounts {
    /// Counts one latency.
    pub fn note(&mut self, latency: Duration) {
        self.counts[latency_bucket(latency)] += 1;
        let nanos = u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX);
        self.sum_nanos = self.sum_nanos.saturating_add(nanos);
    }

    /// Sum of all latencies.
    pub fn sum(&self) -> Duration {
        Duration::from_nanos(self.sum_nanos)
    }

    /// The buckets that are not empty, shortest first: upper bound, and the count in this bucket (not cumulative).
    pub fn buckets(&self) -> impl Iterator<Item = (Duration, u64)> {
        let counted = self.counts.iter().enumerate().filter(|(_, it)| **it > 0);
        counted.map(|(bucket, count)| (latency_bound(bucket), *count))
    }
}

impl fmt::Debug for LatencyCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.buckets()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_ends_where_the_next_begins() {
        let (mut bucket, mut bound) = (0, Duration::ZERO);
        for micros in 1..1_000_000 {
            let latency = Duration::from_micros(micros);
            let here = latency_bucket(latency);
            assert!(here >= bucket, "{micros}");
            if here > bucket {
                assert_eq!(latency, bound, "the end of bucket {bucket}");
            }
            (bucket, bound) = (here, latency_bound(here));
            assert!(latency < bound, "{micros}");
            assert!(
                bound.as_micros() <= (u128::from(micros) * 5).div_ceil(4) + 1,
                "{micros}"
            );
        }
    }

    #[test]
    fn the_shortest_and_the_longest_have_a_bucket() {
        assert_eq!(latency_bucket(Duration::ZERO), 0);
        assert_eq!(latency_bucket(Duration::MAX), LATENCY_BUCKETS - 1);
        let mut counts = LatencyCounts::default();
        counts.note(Duration::from_millis(3));
        counts.note(Duration::from_millis(3));
        counts.note(Duration::MAX);
        let buckets: Vec<_> = counts.buckets().collect();
        assert_eq!(buckets.len(), 2);
        assert_eq!(buckets[0], (Duration::from_micros(3072), 2));
    }
}
