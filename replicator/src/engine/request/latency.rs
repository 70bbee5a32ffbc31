//! Records guests' latencies in the histograms of [`Waits`], for status and metrics. No decision depends on them.
//!
//! A write is replicated in slices (*parts*), and each has two *legs* that run in parallel: the local disk, and the
//! peer. The peer reports the time of its disk, so the rest of its leg is counted as network time.

use core::time::Duration;

use super::admission::Asks;
use crate::engine::Waits;
use crate::types::Instant;

impl Waits {
    /// This disk has completed a part of a write.
    pub(super) fn note_local_leg(&mut self, now: Instant, submitted: Instant) {
        self.local.note(now.since(submitted));
    }

    /// The peer's disk has completed a part of a write, `took` after its arrival there; zero: the peer does not say.
    pub(super) fn note_peer_leg(&mut self, now: Instant, submitted: Instant, took: Duration) {
        if took.is_zero() {
            return;
        }
        // The peer's clock may run a little faster, and it reports whole microseconds.
        let wire = now.since(submitted).saturating_sub(took);
        self.peer_disk.note(took);
        self.wire.note(wire);
    }

    /// A guest's request was answered after `latency`.
    pub(super) fn note_request(&mut self, asks: Asks, latency: Duration) {
        match asks {
            Asks::Read => {}
            Asks::Write => self.write.note(latency),
            Asks::Flush => self.flush.note(latency),
        }
    }
}
