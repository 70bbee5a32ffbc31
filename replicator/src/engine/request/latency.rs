//! Counts how long guests wait, and for what. No decision depends on these counts.

use core::time::Duration;

use super::admission::Asks;
use crate::engine::Engine;
use crate::types::Instant;

impl Engine {
    /// A guest's request was answered; it was admitted at `began`.
    pub(super) fn note_waited(&mut self, asks: Asks, began: Instant) {
        let latency = self.now.since(began);
        match asks {
            Asks::Read => {}
            Asks::Write => {
                self.note_write_latency(latency);
                self.waits.write.note(latency);
            }
            Asks::Flush => self.waits.flush.note(latency),
        }
    }

    /// This disk has completed a part of a write.
    pub(super) fn note_local_leg(&mut self, submitted: Instant) {
        self.waits.local.note(self.now.since(submitted));
    }

    /// The peer's disk has completed a part of a write, `took` after its arrival there; zero: the peer does not say.
    pub(super) fn note_peer_leg(&mut self, submitted: Instant, took: Duration) {
        if took.is_zero() {
            return;
        }
        // The peer's clock may run a little faster, and it reports whole microseconds.
        let wire = self.now.since(submitted).saturating_sub(took);
        self.waits.peer_disk.note(took);
        self.waits.wire.note(wire);
    }
}
