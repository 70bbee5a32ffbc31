//! Reads of an online verify that do not end.
//!
//! A verify reads sectors that nobody has read for years, and some take a disk very long. No guest, resync or
//! takeover waits for such a read: it does not count as a disk failure (`disk/stall.rs`), and delays no session and no
//! drain. The verify treats it as failed after the disk timeout, or after 10 s if that is shorter, so that the
//! lock on the block is released. What the disk returns later is ignored.

use core::time::Duration;

use crate::engine::{Engine, Outbox};
use crate::types::Instant;
use crate::types::time::earliest;

impl Engine {
    /// Limit for reads of verifies under way, including those that were given up.
    pub(super) const COMPARING_OPS_MAX: usize = Self::DIGESTS_MAX;

    /// A verify gives up on a block after this time, even if the disk timeout is longer. It is half the time that
    /// a session waits for digests, so the sector is reported and the verify continues.
    const COMPARING_TIME_MAX: Duration = Duration::from_secs(10);

    fn comparing_patience(&self) -> Duration {
        let most = Self::COMPARING_TIME_MAX;
        self.config.disk_timeout.map_or(most, |it| it.min(most))
    }

    /// When the oldest read that a verify still waits for becomes late.
    fn comparing_due(&self) -> Option<Instant> {
        let oldest = earliest(self.oldest_verify_read(), self.oldest_digest_read())?;
        Some(oldest.plus(self.comparing_patience()))
    }

    pub(crate) fn comparing_deadline(&self) -> Option<Instant> {
        let due = self.comparing_due()?;
        let late = self.comparing_late_since;
        Some(late.map_or(due, |since| since.plus(Self::LATE_GRACE)))
    }

    /// Gives up late reads. As in `tick_disk`, answers that have arrived unread get a moment to be handled first.
    pub(crate) fn tick_comparing(&mut self, out: &mut Outbox) {
        let late = self.comparing_due().is_some_and(|at| at <= self.now);
        let since = late.then(|| self.comparing_late_since.unwrap_or(self.now));
        self.comparing_late_since = since;
        let over = since.is_some_and(|since| self.now >= since.plus(Self::LATE_GRACE));
        if over {
            let patience = self.comparing_patience();
            self.comparing_late_since = None;
            self.give_up_verify_reads(patience, out);
            self.give_up_digest_reads(patience, out);
        }
    }
}
