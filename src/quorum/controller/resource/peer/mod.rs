//! One resource's dealings with the other data node, the peer: answering its heartbeats (*beacons*), and judging when a
//! replica can rejoin the in-sync set of the *view*, the voters' numbered record of the Primary and the in-sync
//! replicas. The answer to a serving peer's beacon is a *grant*, a promise not to take over for a while, or a refusal.
//!
//! After each change of the Primary, the view lists only the new one as in sync, although the old one may lack nothing.
//! The old one is connected, compared and added again automatically, within moments. An operator's command that needs
//! it, such as a `move` straight back, waits for that within its own deadline. A real resync may take hours, so the
//! command waits only as long as an equal replica would need.
//!
//! A peer whose link flaps is kept out for a *hold-off* time (`flap_damping.rs`).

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
        let timing = relied_on.map_or(cx.me.timing, |relied_on| {
            cx.me.timing.granting_to(relied_on)
        });
        let (grant, view) = (&mut self.grant, entry.view);
        Some(answer_beacon(grant, committed, from, view, cx.now, &timing))
    }

    /// Updates since when the peer could take over at any moment. Every interruption resets that.
    pub(super) fn note_peer_ready(&mut self, cx: &Context<'_>) {
        if !cx.me.node.is_data() {
            return;
        }
        let is_ready =
            |claim: BeaconEntry| claim.up && claim.attached && claim.eligible && claim.kept;
        let is_there = self.peer.says(cx, is_ready) && !cx.peer_is_suspect();
        let could_follow = self.role.peer_is_in_sync(cx.me) && is_there;
        self.session.note_ready(cx.now, could_follow);
    }

    /// Whether a replica that is not in sync may soon be added again: both nodes are reachable, one of them serves, and
    /// the replicas were connected a moment ago.
    pub(super) fn may_rejoin(&self, cx: &Context<'_>) -> bool {
        if !cx.me.node.is_data() {
            return false;
        }
        let peer = self.peer.fresh(cx).filter(|claim| claim.up);
        let silent = cx.peer_is_suspect();
        let served = self.role.is_active() || peer.is_some_and(|claim| claim.active);
        // The peer has caught up, but flap damping delays or has delayed its return in this session. A command ends
        // that delay.
        let is_held_off =
            self.prepared.has_caught_up() && self.session.hold_off_end(cx.me).is_some();
        let soon = cx.now < self.session.rejoin_deadline(self.role.since()) || is_held_off;
        peer.is_some() && !silent && served && soon
    }

    /// Ends the hold-off, because an operator's command is about to need the peer and will wait for it to rejoin.
    pub(crate) fn end_hold_off(&mut self, cx: &Context<'_>) {
        if self.held_off_until(cx.me).is_some() {
            self.session.note_comparison(cx.now);
        }
        // Also if its resync still runs.
        self.session.forget_losses();
    }

    /// Until when a resynced peer is kept out of the in-sync set; the time may have passed. `None` if there is no such
    /// peer, or if a command needs it now.
    pub(super) fn held_off_until(&self, me: &Me) -> Option<Instant> {
        let is_alone = self.role.view()?.in_sync.contains(me.node) && self.serves_alone(me);
        let waits = self.prepared.is_resynced() && is_alone && self.commands.kind().is_none();
        self.session.hold_off_end(me).filter(|_| waits)
    }

    /// How much longer the peer is kept out.
    pub(super) fn hold_off_left(&self, now: Instant, me: &Me) -> Option<Duration> {
        let until = self.held_off_until(me).filter(|until| now < *until)?;
        Some(until.since(now))
    }
}
