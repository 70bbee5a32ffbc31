//! The other data node: what it says, the state of the replication session, and when its replica returns to the view.
//!
//! After each change of the Primary the view leaves the old one out although it may lack nothing. It is connected,
//! compared and added again, automatically and within moments. Orders that need such a replica wait for it, within
//! their own deadline. If it does lack something, its resync may take hours, so an order waits only as long as an
//! equal replica would take.

pub(super) mod claims;
mod flap_damping;
pub(super) mod session;

use core::time::Duration;

use replicator::types::{Instant, NodeId};

use super::Resource;
use crate::controller::consensus::decision::answer_beacon;
use crate::controller::context::{Context, Me};
use crate::controller::lease::GrantAnswer;
use crate::controller::wire::message::BeaconEntry;

impl Resource {
    /// Handles what the peer's beacon says about this resource. Returns the answer if the peer is active.
    pub(crate) fn on_beacon(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        entry: BeaconEntry,
        is_recent: bool,
    ) -> Option<GrantAnswer> {
        self.peer.note(cx.now, entry, is_recent);
        if !entry.active {
            return None;
        }
        // The peer may die before it can report its last decision.
        self.proposer.suspect_newer_view();
        let committed = self.committed_for_others(cx.me);

        let relied_on = cx.peer().relied_on;
        let timing = relied_on.map_or(cx.me.timing, |it| cx.me.timing.granting_to(it));
        let (grant, view) = (&mut self.grant, entry.view);
        Some(answer_beacon(grant, committed, from, view, cx.now, &timing))
    }

    /// Updates since when the peer could take over at any moment. Every interruption resets that.
    pub(super) fn note_peer_well(&mut self, cx: &Context<'_>) {
        if !cx.me.node.is_data() {
            return;
        }
        let is_ready = |it: BeaconEntry| it.up && it.attached && it.eligible && it.kept;
        let is_there = self.peer.says(cx, is_ready) && !cx.peer_is_suspect();
        let could_follow = self.role.peer_is_in_sync(cx.me) && is_there;
        self.session.note_well(cx.now, could_follow);
    }

    /// Whether one of the two replicas, if the view leaves it out, may soon be added again: both nodes are there,
    /// one of them serves, and the replicas were connected a moment ago.
    pub(super) fn may_return(&self, cx: &Context<'_>) -> bool {
        if !cx.me.node.is_data() {
            return false;
        }
        let peer = self.peer.fresh(cx).filter(|claim| claim.up);
        let silent = cx.peer_is_suspect();
        let served = self.role.is_active() || peer.is_some_and(|claim| claim.active);
        // The peer lacks nothing, but is or was kept out of the view in this session. An order ends that.
        let is_held_off =
            self.prepared.has_caught_up() && self.session.hold_off_end(cx.me).is_some();
        let soon = cx.now < self.session.returns_until(self.role.since()) || is_held_off;
        peer.is_some() && !silent && served && soon
    }

    /// An order is about to need the peer, and waits for its return first.
    pub(crate) fn end_hold_off(&mut self, cx: &Context<'_>) {
        if self.held_off_until(cx.me).is_some() {
            self.session.note_comparison(cx.now);
        }
        // Also if its resync still runs.
        self.session.forget_losses();
    }

    /// Until when a peer that lacks nothing is kept out of the view; the time may be over. `None` if there is no such
    /// peer, or if an order needs it now.
    pub(super) fn held_off_until(&self, me: &Me) -> Option<Instant> {
        let is_alone = self.role.view()?.in_sync.contains(me.node) && self.serves_alone(me);
        let waits = self.prepared.is_resynced() && is_alone && self.orders.what().is_none();
        self.session.hold_off_end(me).filter(|_| waits)
    }

    /// How much longer the peer is kept out.
    pub(super) fn hold_off_left(&self, now: Instant, me: &Me) -> Option<Duration> {
        let until = self.held_off_until(me).filter(|until| now < *until)?;
        Some(until.since(now))
    }
}
