//! The two loads of the speed test of `twinadm qualify`. Commits (a 4 KiB write and a flush, at queue depth 1) measure
//! latency, and a stream of large writes measures throughput.
//!
//! The raw disks and the replicated volume get the same loads, so that their figures can be compared.

use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::client::bench::export::REGION_LEN;
use crate::client::bench::load::{Job, Kind, Measured};
use crate::tasks::qualify::key_figures::COMMIT_LATENCY;
use crate::tasks::qualify::outcome::{Check, Figure, Unit};
use crate::tasks::qualify::text::quantity;

/// How long each load runs.
pub(super) const TIME: Duration = Duration::from_secs(2);

pub(super) const COMMIT: Job = Job::new("commit", Kind::WriteFlush, 4096, 1);

const STREAM_DEPTH: usize = 4;

/// The lengths of a stream's writes, from long to short.
const BLOCK_LENS: [u32; 5] = [1 << 20, 512 << 10, 256 << 10, 128 << 10, 64 << 10];

/// The longest time that the link may need for the data that a stream has in flight. The cluster's heartbeats can queue
/// behind all of it.
const IN_FLIGHT_SECONDS: f64 = 0.1;

/// The sizes of the loads.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(in crate::tasks::qualify) struct Loads {
    block_len: u32,
    /// The loads write only within this many bytes at the beginning of the volume.
    pub(super) region_len: u64,
}

impl Loads {
    /// Chooses the longest writes for which a link of `throughput` bytes a second stays within [`IN_FLIGHT_SECONDS`].
    /// If the link was not measured (`None`), it may be slow, so the shortest writes are used.
    pub(super) fn for_link(throughput: Option<f64>) -> Self {
        let fitting = throughput.unwrap_or(0.0) * IN_FLIGHT_SECONDS / STREAM_DEPTH as f64;
        let mut lens = BLOCK_LENS.into_iter();
        let shortest = BLOCK_LENS[BLOCK_LENS.len() - 1];
        Self {
            block_len: lens
                .find(|len| f64::from(*len) <= fitting)
                .unwrap_or(shortest),
            region_len: REGION_LEN,
        }
    }

    /// Validates sizes that came from another host: they must be possible results of [`Self::for_link`], and stay
    /// within a volume of `volume_len` bytes.
    pub(super) fn fit(self, volume_len: u64) -> bool {
        let lens = u64::from(self.block_len)..=REGION_LEN.min(volume_len);
        BLOCK_LENS.contains(&self.block_len) && lens.contains(&self.region_len)
    }

    pub(super) fn stream(self) -> Job {
        Job::new("stream", Kind::Write, self.block_len as usize, STREAM_DEPTH)
    }

    pub(super) fn in_flight(self) -> usize {
        self.block_len as usize * STREAM_DEPTH
    }

    /// Has `run` carry out one load after the other.
    pub(super) fn measure(
        self,
        mut run: impl FnMut(&Job, Duration) -> io::Result<Measured>,
    ) -> io::Result<Speed> {
        // Warm up with a single commit, which absorbs one-time delays such as a consensus vote.
        run(&COMMIT, Duration::ZERO)?;
        let commits = run(&COMMIT, TIME)?;
        Ok(self.speed(&commits, &run(&self.stream(), TIME)?))
    }

    pub(super) fn speed(self, commits: &Measured, stream: &Measured) -> Speed {
        let seconds = |per_mille| commits.latencies.per_mille(per_mille) as f64 / 1e9;
        let bytes = stream.latencies.total() as f64 * f64::from(self.block_len);
        Speed {
            commit: seconds(500),
            commit_p99: seconds(990),
            throughput: bytes / stream.time.as_secs_f64().max(f64::EPSILON),
        }
    }
}

/// What a disk or a volume achieves.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Speed {
    /// The median time of a commit, in seconds.
    pub(super) commit: f64,
    pub(super) commit_p99: f64,
    /// Of the stream, in bytes a second.
    pub(super) throughput: f64,
}

impl Speed {
    pub(super) fn check(self, id: &str) -> Check {
        let message = format!(
            "a commit takes {} (99th percentile {}), a stream reaches {}",
            quantity(self.commit, Unit::Seconds),
            quantity(self.commit_p99, Unit::Seconds),
            quantity(self.throughput, Unit::BytesPerSecond),
        );
        Check::passed(id, message)
            .with(Figure::seconds(COMMIT_LATENCY, self.commit))
            .with(Figure::seconds(
                "commit latency, 99th percentile",
                self.commit_p99,
            ))
            .with(Figure::throughput(self.throughput))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_has_less_in_flight_on_a_slow_link() {
        let kibibytes = |rate| Loads::for_link(rate).in_flight() >> 10;
        let rates = [Some(1.2e9), Some(1.2e8), Some(1.2e7), Some(1.2e6), None];
        assert_eq!(rates.map(kibibytes), [4096, 4096, 1024, 256, 256]);
    }

    #[test]
    fn loads_that_would_leave_the_volume_are_refused() {
        let loads = Loads::for_link(None);
        assert!(loads.fit(REGION_LEN) && !loads.fit(REGION_LEN - 1));
        for (block_len, region_len) in [(0, 1 << 20), (1 << 20, 4096), (1 << 20, u64::MAX)] {
            let loads = Loads {
                block_len,
                region_len,
            };
            assert!(!loads.fit(u64::MAX), "{loads:?}");
        }
    }
}
