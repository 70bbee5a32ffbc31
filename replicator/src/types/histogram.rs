//! A histogram of latencies for benchmarks: every percentile is exact within 1 %.
//!
//! Long-lived counters use [`LatencyCounts`](super::LatencyCounts), which is smaller and has the buckets that metrics
//! need.

/// Counts of latencies in nanoseconds.
#[derive(Clone, Debug)]
pub struct Histogram(hdrhistogram::Histogram<u64>);

impl Default for Histogram {
    fn default() -> Self {
        Self(hdrhistogram::Histogram::new_with_max(u64::MAX, 2).expect("valid bounds"))
    }
}

impl Histogram {
    /// Counts one latency.
    pub fn add(&mut self, nanos: u64) {
        // A histogram that holds `u64::MAX` itself cannot be merged.
        self.0.saturating_record(nanos.min(u64::MAX - 1));
    }

    /// Adds all latencies of `other`.
    pub fn merge(&mut self, other: &Self) {
        self.0 += &other.0;
    }

    /// Number of latencies counted.
    pub fn total(&self) -> u64 {
        self.0.len()
    }

    /// The latency in nanoseconds that `per_mille` of 1000 latencies do not exceed (990 for the 99th
    /// percentile); 0 if none was counted.
    pub fn per_mille(&self, per_mille: u64) -> u64 {
        self.0
            .median_equivalent(self.0.value_at_quantile(per_mille as f64 / 1000.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_those_of_a_sorted_list_within_a_32nd() {
        let mut state = 9_u64;
        let mut sorted = Vec::new();
        let mut histogram = Histogram::default();
        for _ in 0..10_000 {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            let nanos = state >> (24 + state % 30);
            sorted.push(nanos);
            histogram.add(nanos);
        }
        sorted.sort_unstable();
        for per_mille in [1_u64, 500, 990, 999, 1000] {
            let at = usize::try_from((10_000 * per_mille).div_ceil(1000_u64)).unwrap() - 1;
            let (found, exact) = (histogram.per_mille(per_mille), sorted[at]);
            let most = exact / 32 + 1;
            assert!(
                found.abs_diff(exact) <= most,
                "{per_mille}: {found}, {exact}"
            );
        }
        assert_eq!(histogram.total(), 10_000);
    }

    #[test]
    fn the_smallest_and_the_largest_have_a_bucket_and_none_has_no_percentile() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.per_mille(500), 0);
        histogram.add(0);
        histogram.add(u64::MAX);
        assert_eq!(histogram.per_mille(500), 0);
        let mut sum = Histogram::default();
        sum.merge(&histogram);
        assert!(sum.per_mille(1000) > u64::MAX / 2);
    }
}
