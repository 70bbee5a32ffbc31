//! Computes the write throughput and latency percentiles that `twinadm top` shows. The daemon reports only cumulative
//! counters and histograms, so each figure is the difference between two recent status samples from the resource's
//! Primary.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use twinblk_api::{LatencyStatus, ResourceStatus, Status, WaitsStatus};

/// Rates are averages over this many samples, one a second: steady enough to be read, quick enough to follow.
const SAMPLES_MAX: usize = 8;

/// How many samples are kept for the sparklines.
pub(super) const SPARKLINE_LEN: usize = 30;

/// The counters of a resource at one moment.
#[derive(Clone, Debug, PartialEq)]
struct Sample {
    at: Duration,
    written: u64,
    waits: WaitsStatus,
}

/// The samples of one resource.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Rates {
    recent: VecDeque<Sample>,
    /// 99th percentile of the writes in each second, oldest first; zero if there were none.
    pub(super) latencies: VecDeque<Duration>,
    /// Bytes a second of the resync, as the node reports them, oldest first.
    pub(super) resync: VecDeque<u64>,
}

/// 99th percentiles of write latency: in total, and of its parts on the local disk, the network and the peer's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Stages {
    pub(super) total: Option<Duration>,
    pub(super) local: Option<Duration>,
    pub(super) wire: Option<Duration>,
    pub(super) peer_disk: Option<Duration>,
}

impl Rates {
    /// Takes a sample from the node that serves the resource.
    fn note(&mut self, at: Duration, resource: &ResourceStatus) {
        let counted = resource.volumes.iter().filter_map(|it| it.statistics);
        let sample = Sample {
            at,
            written: counted.map(|counters| counters.written_bytes).sum(),
            waits: resource.waits.clone().unwrap_or_default(),
        };
        if self
            .recent
            .back()
            .is_some_and(|last| last.written > sample.written)
        {
            // Another node serves it, or the daemon was restarted, so the counters began again.
            *self = Self::default();
        }
        if let Some(last) = self.recent.back() {
            let fresh = sample.waits.total.since(&last.waits.total);
            push(
                &mut self.latencies,
                fresh.per_mille(990).unwrap_or_default(),
                SPARKLINE_LEN,
            );
        }
        push(&mut self.recent, sample, SAMPLES_MAX);
        let volumes = resource.peer_volumes();
        let rate = volumes.filter_map(|volume| volume.resync.as_ref()?.rate_bytes_per_second);
        push(&mut self.resync, rate.sum(), SPARKLINE_LEN);
    }

    /// Bytes that guests write in a second; `None` before the second sample.
    pub(super) fn written_per_second(&self) -> Option<f64> {
        let (first, last) = (self.recent.front()?, self.recent.back()?);
        let time = last.at.checked_sub(first.at)?.as_secs_f64();
        (time > 0.0).then(|| (last.written - first.written) as f64 / time)
    }

    /// How long writes waited, and for what.
    pub(super) fn stages(&self) -> Stages {
        let (Some(first), Some(last)) = (self.recent.front(), self.recent.back()) else {
            return Stages::default();
        };
        let p99 = |of: fn(&WaitsStatus) -> &LatencyStatus| {
            of(&last.waits).since(of(&first.waits)).per_mille(990)
        };
        Stages {
            total: p99(|waits| &waits.total),
            local: p99(|waits| &waits.local),
            wire: p99(|waits| &waits.wire),
            peer_disk: p99(|waits| &waits.peer_disk),
        }
    }
}

/// Appends a value, and drops the oldest one if the queue is full.
pub(super) fn push<T>(all: &mut VecDeque<T>, one: T, len_max: usize) {
    if all.len() == len_max {
        all.pop_front();
    }
    all.push_back(one);
}

/// The samples of all resources, each from the node that serves it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct AllRates(BTreeMap<String, Rates>);

impl AllRates {
    /// Takes a sample of each resource that the node serves.
    pub(super) fn note(&mut self, at: Duration, status: &Status) {
        let serves = |resource: &&ResourceStatus| resource.is_primary();
        for resource in status.resources.iter().filter(serves) {
            let rates = self.0.entry(resource.name.clone()).or_default();
            rates.note(at, resource);
        }
    }

    /// Forgets resources that no node serves any more.
    pub(super) fn keep(&mut self, served: impl Fn(&str) -> bool) {
        self.0.retain(|name, _| served(name));
    }

    pub(super) fn of(&self, resource: &str) -> Option<&Rates> {
        self.0.get(resource)
    }
}

#[cfg(test)]
mod tests {
    use twinblk_api::VolumeStatistics;

    use super::*;
    use crate::render::samples::healthy;

    fn served(written: u64, slow: u64) -> Status {
        let mut status = healthy();
        let web = status.resources.iter_mut().find(|it| it.name == "vm-web");
        let web = web.expect("a sample");
        web.volumes[0].statistics = Some(VolumeStatistics {
            written_bytes: written,
            ..VolumeStatistics::default()
        });
        let total = LatencyStatus {
            count: 100 + slow,
            sum_seconds: 1.0,
            buckets: vec![(0.001, 100), (0.064, slow)],
        };
        web.waits = Some(WaitsStatus {
            total,
            ..WaitsStatus::default()
        });
        status
    }

    #[test]
    fn numbers_are_of_the_time_between_two_looks() {
        let mut all = AllRates::default();
        let second = Duration::from_secs;
        all.note(second(10), &served(1 << 20, 0));
        assert_eq!(all.of("vm-web").unwrap().written_per_second(), None);
        all.note(second(12), &served(5 << 20, 3));
        let rates = all.of("vm-web").unwrap();
        assert_eq!(rates.written_per_second(), Some(2_097_152.0));
        assert_eq!(rates.stages().total, Some(Duration::from_millis(64)));
        assert_eq!(rates.stages().wire, None);
        assert_eq!(all.of("vm-db"), None, "served elsewhere");
        // The daemon was restarted.
        all.note(second(13), &served(0, 0));
        assert_eq!(all.of("vm-web").unwrap().written_per_second(), None);
        all.keep(|_| false);
        assert_eq!(all.of("vm-web"), None);
    }
}
