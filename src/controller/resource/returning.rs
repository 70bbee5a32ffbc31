//! Replicas that the view leaves out although they may lack nothing: after each change of the Primary the old one is
//! connected, compared and added again, automatically and within moments.
//!
//! Orders that need such a replica wait for it, within their own deadline. If it does lack something, its resync may
//! take hours, so an order waits only as long as an equal replica would take.

use core::time::Duration;

use replicator::types::Instant;

use super::orders::Pending;
use super::{Context, Resource};
use crate::controller::input::EngineReport;

/// The longest time that an equal replica takes to be added again on healthy hosts: a pause between two attempts to
/// connect, the handshake, two flushes and a view.
const RETURN_TIME: Duration = Duration::from_secs(5);

impl Pending {
    /// Until when the order waits for a returning replica before it goes on without it.
    pub(super) fn awaits_return_until(&self) -> Instant {
        let given = self.deadline.since(self.since);
        self.since.plus(RETURN_TIME.min(given / 2))
    }
}

impl Resource {
    /// Notes reports which show that the two replicas are being compared, or were.
    pub(super) fn note_comparison(&mut self, now: Instant, report: &EngineReport) {
        let news = match report {
            EngineReport::Connected { .. } | EngineReport::ResyncDone => true,
            // Only the end of a session counts, not a refused connection.
            EngineReport::Disconnected => self.session_up,
            _ => false,
        };
        if news {
            self.compared_at = now;
        }
    }

    /// Forgets what the peer has reported, because it was restarted.
    pub(in super::super) fn forget_claim(&mut self) {
        self.claim = None;
        self.peer_fenced = None;
    }

    /// When a replica that is still left out by then is taken to lack something.
    pub(super) fn returns_until(&self) -> Instant {
        let since = self.active.map_or(Instant::ZERO, |active| active.since);
        self.compared_at.max(since).plus(RETURN_TIME)
    }

    /// Whether one of the two replicas, if the view leaves it out, may soon be added again: both nodes are there,
    /// one of them serves, and the replicas were connected a moment ago.
    pub(super) fn may_return(&self, cx: &Context<'_>) -> bool {
        if !cx.me.node.is_data() {
            return false;
        }
        let peer = self.fresh_claim(cx).filter(|claim| claim.up);
        let silent = cx.peer_is_suspect();
        let served = self.active.is_some() || peer.is_some_and(|claim| claim.active);
        let soon = cx.now < self.returns_until() || self.is_only_held_off(cx);
        peer.is_some() && !silent && served && soon
    }

    /// Whether an order that makes this node step down should wait for a returning replica. The view that this node
    /// leaves behind decides which node may serve next, so it should count on both replicas.
    pub(super) fn awaits_return(&self, cx: &Context<'_>) -> bool {
        let in_time = |order: Pending| cx.now < order.awaits_return_until();
        self.active.is_some()
            && !self.peer_is_in_sync(cx)
            && self.may_return(cx)
            && self.order.is_some_and(in_time)
    }
}
