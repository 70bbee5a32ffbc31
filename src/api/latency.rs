//! Latencies in the status. They are cumulative, so the difference between two snapshots describes the time between
//! them.

use core::time::Duration;
use schemars::JsonSchema;

use serde::{Deserialize, Serialize};

use replicator::types::LatencyCounts;

/// Latencies of one kind.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LatencyStatus {
    /// Number of measurements.
    pub count: u64,
    /// Sum of all measurements.
    pub sum_seconds: f64,
    /// Buckets that are not empty, shortest first: upper bound in seconds, and the count in this bucket (not
    /// cumulative).
    pub buckets: Vec<(f64, u64)>,
}

impl LatencyStatus {
    /// Converts counts to the form of the status.
    pub fn of(counts: &LatencyCounts) -> Self {
        let buckets: Vec<_> = counts
            .buckets()
            .map(|(bound, count)| (bound.as_secs_f64(), count))
            .collect();
        Self {
            count: buckets.iter().map(|(_, count)| count).sum(),
            sum_seconds: counts.sum().as_secs_f64(),
            buckets,
        }
    }

    /// The latencies measured since `earlier`, or all of them if the daemon was restarted in between.
    pub fn since(&self, earlier: &Self) -> Self {
        if earlier.count > self.count {
            return self.clone();
        }
        let before = |bound: f64| {
            let same = earlier.buckets.iter().find(|(other, _)| *other == bound);
            same.map_or(0, |(_, count)| *count)
        };
        let fresh = self.buckets.iter().map(|(bound, count)| {
            let fresh = count.saturating_sub(before(*bound));
            (*bound, fresh)
        });
        Self {
            count: self.count - earlier.count,
            sum_seconds: (self.sum_seconds - earlier.sum_seconds).max(0.0),
            buckets: fresh.filter(|(_, count)| *count > 0).collect(),
        }
    }

    /// The latency that `per_mille` of 1000 measurements stay below; `None` if nothing was measured.
    pub fn per_mille(&self, per_mille: u64) -> Option<Duration> {
        // The counts may come from another node and be arbitrarily large, so they are summed as `u128` to avoid an
        // overflow.
        let counts = self.buckets.iter().map(|(_, count)| u128::from(*count));
        let total: u128 = counts.sum();
        let wanted = (total * u128::from(per_mille)).div_ceil(1000).max(1);
        let mut seen = 0;
        let found = self.buckets.iter().find(|(_, count)| {
            seen += u128::from(*count);
            seen >= wanted
        });
        found.and_then(|(bound, _)| Duration::try_from_secs_f64(*bound).ok())
    }
}

/// Where writes wait. `total` is less than the sum of the stages, since the local disk and the peer work in
/// parallel.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WaitsStatus {
    /// Writes, from their admission to the answer.
    pub total: LatencyStatus,
    /// Time on this node's disk.
    pub local: LatencyStatus,
    /// Time on the network to the peer and back, including queues on both nodes.
    pub wire: LatencyStatus,
    /// Time from the arrival at the peer until the write is on its disk.
    pub peer_disk: LatencyStatus,
    /// Flushes, from their admission to the answer.
    pub flush: LatencyStatus,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(millis: &[u64]) -> LatencyStatus {
        let mut counts = LatencyCounts::default();
        for millis in millis {
            counts.note(Duration::from_millis(*millis));
        }
        LatencyStatus::of(&counts)
    }

    #[test]
    fn two_looks_tell_of_the_time_between() {
        let (before, now) = (of(&[1, 1, 900]), of(&[1, 1, 900, 1, 50, 50]));
        let between = now.since(&before);
        assert_eq!(between.count, 3);
        assert!((between.sum_seconds - 0.101).abs() < 1e-9);
        let p99 = between.per_mille(990).unwrap();
        assert!((50..=63).contains(&p99.as_millis()), "{p99:?}");
        assert_eq!(now.since(&now).per_mille(990), None);
        assert_eq!(before.since(&now), before, "started anew");
    }
}
