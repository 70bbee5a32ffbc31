//! Times out the disk reads of an online verify, on the Primary and on the Secondary.
//!
//! A verify reads sectors that nobody has read for years, and some take a disk very long. Such a read does not count as
//! a disk failure (`disk/stall.rs`), and no guest, resync, new connection or takeover waits for it. The verify treats
//! it as failed after the disk timeout, or after 10 s if that is shorter, so that the lock on the block is released.
//! What the disk returns later is ignored.

use core::time::Duration;

use super::Verify;
use crate::engine::{Engine, EngineConfig};
use crate::types::Instant;
use crate::types::time::earliest;

/// Limit for reads of verifies under way, including those that were given up.
pub(super) const COMPARING_OPS_MAX: usize = Engine::DIGESTS_MAX;

/// A verify gives up on a block after this time, even if the disk timeout is longer. It is half the time that
/// a session waits for digests, so the sector is reported and the verify continues.
const COMPARING_TIME_MAX: Duration = Duration::from_secs(10);

impl Verify {
    /// When the oldest read that a verify still waits for becomes late.
    fn read_due(&self, config: &EngineConfig) -> Option<Instant> {
        let oldest = earliest(self.oldest_read(), self.oldest_digest_read())?;
        Some(oldest.plus(compare_timeout(config)))
    }

    /// When [`Self::take_overdue`] must be called next: when the oldest read becomes late, or its grace period ends.
    pub(crate) fn read_deadline(&self, config: &EngineConfig) -> Option<Instant> {
        let due = self.read_due(config)?;
        let late = self.late_since;
        Some(late.map_or(due, |since| since.plus(Engine::LATE_GRACE)))
    }

    /// If late reads are to be given up now, returns the age from which a read counts as late. They first get a grace
    /// period of [`Engine::LATE_GRACE`]: after the process was stopped, their completions may only be unread.
    pub(super) fn take_overdue(&mut self, now: Instant, config: &EngineConfig) -> Option<Duration> {
        let late = self.read_due(config).is_some_and(|at| at <= now);
        self.late_since = late.then(|| self.late_since.unwrap_or(now));
        self.late_since
            .take_if(|since| now >= since.plus(Engine::LATE_GRACE))?;
        Some(compare_timeout(config))
    }
}

fn compare_timeout(config: &EngineConfig) -> Duration {
    let time_max = COMPARING_TIME_MAX;
    config.disk_timeout.map_or(time_max, |it| it.min(time_max))
}
