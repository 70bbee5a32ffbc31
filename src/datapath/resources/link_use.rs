//! Adds up how all resources of the daemon use the network link to the peer. The replication engine of each resource
//! reads the sum, and keeps fewer large writes in flight while others need the link, so that their small writes are not
//! delayed (docs/dev/design.md#neighbours).
//!
//! The resources run on several threads, so the sum consists of atomics. A thread reads it twice in each iteration of
//! its event loop for each resource with work. A resource adds to it for large writes, and otherwise at most ten times
//! a second. The fields are not read atomically together, which is harmless, since an engine takes them only as advice.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use replicator::engine::LinkUse;
use replicator::types::Instant;

/// The host's total [`LinkUse`]. The counters wrap around.
#[derive(Debug, Default)]
pub(crate) struct SharedLinkUse {
    /// How often data have crossed the link, in either direction.
    uses: AtomicU64,
    /// When the last of those uses was counted.
    used_at: AtomicU64,
    /// When the latest acknowledged *held part* reached the peer. That is a slice of a large write that had to wait for
    /// the engine's limit on the bytes in flight.
    arrived_at: AtomicU64,
    /// Bytes of all held parts.
    bytes: AtomicU64,
    /// Nanoseconds for which streams of large writes needed the link, summed over all streams.
    nanos: AtomicU64,
}

impl SharedLinkUse {
    pub(super) fn get(&self) -> LinkUse {
        LinkUse {
            uses: self.uses.load(Relaxed),
            used_at: Instant(self.used_at.load(Relaxed)),
            arrived_at: Instant(self.arrived_at.load(Relaxed)),
            bytes: self.bytes.load(Relaxed),
            nanos: self.nanos.load(Relaxed),
        }
    }

    /// Adds one resource's use since its last report: the counters are summed, and the later times are kept.
    pub(super) fn add(&self, report: LinkUse) {
        if report != LinkUse::default() {
            self.used_at.fetch_max(report.used_at.0, Relaxed);
            self.arrived_at.fetch_max(report.arrived_at.0, Relaxed);
            self.uses.fetch_add(report.uses, Relaxed);
            self.bytes.fetch_add(report.bytes, Relaxed);
            self.nanos.fetch_add(report.nanos, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_add_up_as_they_do_in_an_engine() {
        let (shared, mut expected) = (SharedLinkUse::default(), LinkUse::default());
        for value in [7, 0, u64::MAX - 9, 20] {
            let report = LinkUse {
                uses: value,
                used_at: Instant(value / 2),
                arrived_at: Instant(value / 3),
                bytes: value - value / 4,
                nanos: value - value / 5,
            };
            shared.add(report);
            expected.add(report);
            assert_eq!(shared.get(), expected);
        }
    }
}
