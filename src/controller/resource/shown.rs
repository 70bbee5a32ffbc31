//! What others see of a resource on this node: its beacons, `status`, and news for nodes that know only an older
//! view.

use replicator::types::{Ailment, Instant, NodeId, View, ViewNumber};

use super::{Active, Context, Me, Resource};
use crate::controller::output::{PeerClaim, ResourceSnapshot};
use crate::controller::wire::message::BeaconEntry;

impl Resource {
    /// This node's beacon about the resource.
    ///
    /// `deaf`: nothing has come from the peer for longer than any lease. A node that needs a lease does not serve
    /// then, though its beacons may still arrive. They must not say that it serves, or the peer would wait for ever.
    /// An undecided Add requires a lease like a view with both (R4).
    pub(in super::super) fn beacon_entry(&self, me: &Me, deaf: bool) -> BeaconEntry {
        let serves = self.active.is_some() && (!deaf || self.serves_alone(me));
        let known = self.committed_for_others(me).map(|view| view.number);
        let replica = self.replica;
        BeaconEntry {
            resource: self.id,
            view: self
                .active
                .map_or(known.unwrap_or(self.grant.seal()), |active| {
                    active.view.number
                }),
            up: self.record().up,
            active: serves,
            // An exchanged disk counts as none for a peer that may lack what only the old disk has.
            attached: replica.is_some_and(|facts| !facts.other_device || known.is_none()),
            eligible: replica.is_some_and(|facts| facts.eligible)
                && !self.vetoed
                && !self.local_failed,
            kept: replica.is_some_and(|facts| !facts.lost_volatile),
            cache_lost: self.is_away_without_cache(me),
            blank: replica.is_some_and(|facts| facts.is_new()),
            handed_over: self.active.is_none() && self.handed_over == Some(self.committed_number()),
            size_blocks: replica.map_or(0, |facts| facts.size_blocks),
        }
    }

    /// Until when this node may serve if it hears nothing more: for ever if it serves alone, otherwise until its
    /// lease ends. While an Add is undecided the lease counts (R4). `None` if the node is not active.
    pub(in super::super) fn serves_until(&self, me: &Me) -> Option<Instant> {
        let active = self.active?;
        if self.serves_alone(me) {
            return Some(Instant::NEVER);
        }
        Some(self.lease.until().unwrap_or(active.since))
    }

    /// Whether the peer cannot take over from this activation in any view that may have been decided.
    pub(super) fn serves_alone(&self, me: &Me) -> bool {
        let counts = |active: Active| active.view.in_sync.contains(me.node.peer());
        !self.active.is_some_and(counts) && self.add_at_large.is_none()
    }

    /// The newest committed view, if it is newer than `known`, the newest one that another node knows.
    pub(in super::super) fn news_for(&self, me: &Me, known: ViewNumber) -> Option<View> {
        self.committed_for_others(me)
            .filter(|view| view.number > known)
    }

    /// State of the resource for `status`.
    pub(in super::super) fn snapshot(&self, cx: &Context<'_>) -> ResourceSnapshot {
        let blockers = self.blockers(cx);
        let lease_remaining = self
            .lease
            .until()
            .filter(|_| self.peer_is_in_sync(cx))
            .map(|until| until.since(cx.now));
        ResourceSnapshot {
            up: self.record().up,
            activated: self.active.is_some(),
            // A removed resource has no view: whatever comes next is another one.
            view: self.committed().filter(|view| !view.is_end()),
            removed: self
                .replica
                .is_some_and(|it| it.stranger || (self.has_ended() && !it.is_new())),
            lease_remaining,
            lease_lapsed: self.lease_lapsed,
            may_promote: self.active.is_none() && blockers.is_empty(),
            awaited_disk: self.awaited_disk(cx, &blockers),
            blockers,
            question: self.asking.question(),
            proposal: self.proposal_kind(),
            last_abort: self.last_abort,
            peer: self.fresh_claim(cx).map(|entry| PeerClaim {
                up: entry.up,
                active: entry.active,
                attached: entry.attached,
                eligible: entry.eligible,
                handed_over: entry.handed_over,
                view: entry.view,
            }),
            peer_disk: self.peer_disk(cx),
            hold_off: self.hold_off_left(cx.now, cx.me),
            peer_well_since: self.peer_well_since,
            forgot: NodeId::ALL.map(|node| self.forgot(cx, node)),
            votes_seen: self.votes_seen(cx, None),
            move_blocker: self
                .active
                .and_then(|_| self.move_blockers(cx).first().copied()),
        }
    }

    /// What the peer says is wrong with the disk of its replica. The arbitrator has no peer.
    fn peer_disk(&self, cx: &Context<'_>) -> Option<Ailment> {
        let peer = cx.me.node.is_data().then(|| cx.peer())?;
        let health = peer.health(cx.now, cx.me.timing.suspicion)?;
        health.of_replica(self.id)
    }

    /// The peer's last beacon entry for the resource, if it is less than S old.
    pub(super) fn fresh_claim(&self, cx: &Context<'_>) -> Option<BeaconEntry> {
        self.claim
            .filter(|(at, _)| cx.now < at.plus(cx.me.timing.suspicion))
            .map(|(_, entry)| entry)
    }
}
