//! What happens to guests' requests when the quorum is lost. By default they wait. With
//! `on-no-quorum = "io-error"` they fail after the lease has run out; this module does that.
//!
//! A write that has already begun may still land, as after an error of any disk. Its blocks stay tracked, and
//! later writes of the same blocks land after it. What has not begun never begins.
//!
//! The *lease* is the peer's promise not to take over before a given time. A Primary needs it while it is *strict*,
//! that is, while the peer may be listed as in sync. A *Remove* is the majority decision that drops the peer from that
//! list.

use core::time::Duration;

use super::GuestIo;
use crate::engine::role::authority::Authority;
use crate::engine::{Action, EngineConfig, GuestError, Outbox};
use crate::types::Instant;

/// Time from the end of the lease until guests get errors. The lease may run out just before the Remove of a
/// dead peer is decided, and an error makes a guest's filesystem read-only. This is several times as long as
/// a majority needs to decide.
///
/// It counts from when the engine finds the lease over. If the process was stopped for longer, nobody could renew
/// the lease meanwhile, and that may take only a moment now.
pub(crate) const NO_QUORUM_GRACE: Duration = Duration::from_secs(1);

/// Since when guests have been without the lease that they need.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NoQuorum {
    /// When the engine found the lease over.
    lost_at: Option<Instant>,
}

impl NoQuorum {
    /// Notes whether the lease is `lost` now, and returns whether the grace time is over.
    pub(super) fn note(&mut self, now: Instant, lost: bool) -> bool {
        self.lost_at = lost.then(|| self.lost_at.unwrap_or(now));
        self.lost_at
            .is_some_and(|at| now >= at.plus(NO_QUORUM_GRACE))
    }
}

impl GuestIo {
    /// The next time at which the engine must check the lease: first its end, and then the end of the grace time, if
    /// requests wait. `None` unless errors are configured and a lease is needed.
    pub(crate) fn no_quorum_deadline(
        &self,
        now: Instant,
        config: &EngineConfig,
        authority: &Authority,
        strict: bool,
    ) -> Option<Instant> {
        let waits = !(self.requests.is_empty() && self.queues.held.is_empty());
        let due = match self.no_quorum.lost_at {
            None => authority.lease_end(),
            Some(at) if waits => at.plus(NO_QUORUM_GRACE),
            Some(_) => return None,
        };
        let counts = config.error_without_quorum && strict;
        (counts && due > now).then_some(due)
    }

    /// Answers all waiting requests with an error, and returns whether there were any. Writes held by `suspend-io` keep
    /// waiting for the operator.
    pub(super) fn fail_all(&mut self, out: &mut Outbox) -> bool {
        if self.queues.held.is_empty() && self.requests.is_empty() {
            return false;
        }
        let mut told: Vec<_> = self
            .queues
            .held
            .drain(..)
            .map(|guest| guest.request)
            .collect();
        for key in self.requests.keys() {
            told.extend(self.requests.remove(key).map(|request| request.id()));
        }
        self.queues.waiting_parts.clear();
        self.queues.backlog.clear();
        told.extend(self.queues.zeroing.forget());
        // These unaligned writes wait to read their partly covered blocks, and hold no lock meanwhile. They must be
        // dropped: a later write of the same blocks could land first and be overwritten.
        for key in core::mem::take(&mut self.queues.blocked_edges) {
            crate::rare!("a write without its edge fails for want of a quorum");
            self.writes.remove(key);
        }
        for request in told {
            let result = Err(GuestError::NoQuorum);
            out.push(Action::Complete { request, result });
        }
        true
    }
}
