//! What happens to guests' requests when the quorum is lost. By default they wait. With
//! `on-no-quorum = "io-error"` they fail after the lease has run out; this module does that.
//!
//! A write that has already begun may still land, as after an error of any disk. Its blocks stay tracked, and
//! later writes of the same blocks land after it. What has not begun never begins.

use core::time::Duration;

use crate::engine::{Action, Engine, GuestError, Outbox};
use crate::types::Instant;

impl Engine {
    /// Time from the end of the lease until guests get errors. The lease may run out just before the Remove of a
    /// dead peer is decided, and an error makes a guest's filesystem read-only. This is several times as long as
    /// a majority needs to decide.
    ///
    /// It counts from when the engine finds the lease over. If the process was stopped for longer, nobody could renew
    /// the lease meanwhile, and that may take only a moment now.
    pub(crate) const NO_QUORUM_GRACE: Duration = Duration::from_secs(1);

    /// Notes since when the lease is over that this activation had and needs. Before the first one guests wait, since
    /// the peer that grants it was only just asked.
    fn note_lost_lease(&mut self) {
        let had_one = self.authority.lease_end() != Instant::ZERO;
        let lost = self.config.error_without_quorum && had_one && !self.lease_holds();
        self.lease_lost_at = lost.then(|| self.lease_lost_at.unwrap_or(self.now));
    }

    /// Whether guests' requests fail now.
    fn fails_guests(&self) -> bool {
        let serving = self.authority.is_serving();
        let lost = self.lease_lost_at;
        serving && lost.is_some_and(|at| self.now >= at.plus(Self::NO_QUORUM_GRACE))
    }

    /// When the end of the lease must be noted, and then, when waiting requests will be answered with an error.
    pub(crate) fn no_quorum_deadline(&self) -> Option<Instant> {
        let waits = !(self.requests.is_empty() && self.queues.held.is_empty());
        let due = match self.lease_lost_at {
            None => self.authority.lease_end(),
            Some(at) if waits => at.plus(Self::NO_QUORUM_GRACE),
            Some(_) => return None,
        };
        let counts = self.config.error_without_quorum && self.strict();
        (counts && due > self.now).then_some(due)
    }

    /// Answers all waiting requests with an error if [`Self::fails_guests`] says so. Writes held by `suspend-io`
    /// keep waiting for the operator.
    pub(crate) fn pump_no_quorum(&mut self, out: &mut Outbox) {
        self.note_lost_lease();
        if !self.fails_guests() || self.queues.held.is_empty() && self.requests.is_empty() {
            return;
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
        told.extend(self.queues.zeroing.forget());
        // These writes hold no lock: a later write of the same blocks could land first and be overwritten.
        for key in core::mem::take(&mut self.queues.blocked_edges) {
            crate::rare!("a write without its edge fails for want of a quorum");
            self.writes.remove(key);
        }
        self.note_gate(false);
        for request in told {
            let result = Err(GuestError::NoQuorum);
            out.push(Action::Complete { request, result });
        }
    }
}
