//! Read-only reports of one resource's failover state on this node: its entry in the heartbeat (*beacon*) to the other
//! nodes, the data for `twinadm status` and `twinadm why`, and the dry run behind [`Fate`]. For example,
//! [`Resource::fate`] tells an operator whether this node would take over if its peer died now, and after how long. The
//! reports use the same checks as the real decisions, so the two cannot disagree.
//!
//! A *view* is the three voters' numbered record of the Primary and the in-sync replicas. A *grant* is a node's promise
//! not to take over for a while, and a *lease* is the Primary's resulting right to serve. An Add puts a replica into
//! the in-sync set, and a Remove takes the peer out. R4 and R18 cite docs/dev/rules.md.

use core::time::Duration;

use replicator::types::{Ailment, InSync, NodeId, View, ViewNumber};

use super::Resource;
use crate::controller::context::{Context, Me};
use crate::controller::output::{Blocker, PeerClaim, ResourceSnapshot};
use crate::controller::promotion::what_if::Fate;
use crate::controller::promotion::why::{GrantFacts, LeaseFacts, Why};
use crate::controller::wire::message::BeaconEntry;

impl Resource {
    /// This node's beacon about the resource.
    ///
    /// `peer_is_silent`: nothing has come from the peer for longer than any lease. A node that needs a lease does not
    /// serve then, though its beacons may still arrive. They must not say that it serves, or the peer would wait for
    /// ever. An undecided Add requires a lease, just as an in-sync peer does (R4).
    pub(crate) fn beacon_entry(&self, me: &Me, peer_is_silent: bool) -> BeaconEntry {
        let serves = self.role.is_active() && (!peer_is_silent || self.serves_alone(me));
        let known = self.committed_for_others(me).map(|view| view.number);
        let served = self.role.view().map(|view| view.number);
        let replica = self.replica.facts();
        BeaconEntry {
            resource: self.id,
            // A node that decided its view alone and does not serve has no committed view to report. It names its seal,
            // the highest view that it refuses.
            view: served.or(known).unwrap_or(self.grant.seal()),
            up: self.is_up(),
            active: serves,
            // A swapped disk is reported as not attached, so that the peer keeps waiting for writes that only the old
            // disk may have.
            attached: replica.is_some_and(|facts| !facts.other_device || known.is_none()),
            eligible: replica.is_some_and(|facts| facts.eligible)
                && !self.replica.is_vetoed()
                && !self.replica.has_failed(),
            kept: replica.is_some_and(|facts| !facts.lost_volatile),
            cache_lost: self.replica.is_away_without_cache(self.record(), me),
            blank: replica.is_some_and(|facts| facts.is_new()),
            handed_over: self.role.has_handed_over(self.committed_number()),
            size_blocks: replica.map_or(0, |facts| facts.size_blocks),
        }
    }

    /// The newest committed view, if it is newer than `known`, the newest one that another node knows.
    pub(crate) fn newer_view_than(&self, me: &Me, known: ViewNumber) -> Option<View> {
        self.committed_for_others(me)
            .filter(|view| view.number > known)
    }

    /// State of the resource for `status`.
    pub(crate) fn snapshot(&self, cx: &Context<'_>) -> ResourceSnapshot {
        let blockers = self.blockers(cx);
        let lease_remaining = self
            .role
            .lease_until()
            .filter(|_| self.role.peer_is_in_sync(cx.me))
            .map(|until| until.since(cx.now));
        // A last view that is only accepted may still be withdrawn, and then the replica is needed.
        let is_removed = self.has_ended() && self.committed().is_some_and(|view| view.is_end());
        ResourceSnapshot {
            up: self.is_up(),
            activated: self.role.is_active(),
            // A removed resource has no view: whatever comes next is another one.
            view: self.committed().filter(|view| !view.is_end()),
            // The attached replica is a leftover of a removed resource.
            removed: self
                .replica
                .reports(|facts| facts.stranger || (is_removed && !facts.is_new())),
            lease_remaining,
            lease_lapsed: self.role.lease_lapsed(),
            may_promote: !self.role.is_active() && blockers.is_empty(),
            awaited_disk: self.awaited_disk(cx, &blockers),
            blockers,
            takeover_blocker: self.takeover_blocker(cx),
            question: self.consent.question(),
            proposal: self.proposer.proposal_kind(),
            last_abort: self.proposer.last_abort(),
            peer: self.peer.fresh(cx).map(|entry| PeerClaim {
                up: entry.up,
                active: entry.active,
                attached: entry.attached,
                eligible: entry.eligible,
                handed_over: entry.handed_over,
                view: entry.view,
            }),
            peer_disk: self.peer_disk(cx),
            hold_off: self.hold_off_left(cx.now, cx.me),
            peer_ready_since: self.session.ready_since(),
            forgot: NodeId::ALL.map(|node| self.store_was_replaced(cx, node)),
            votes_seen: self.votes_seen(cx, None),
            move_blocker: self
                .role
                .view()
                .and_then(|_| self.move_blockers(cx).first().copied()),
        }
    }

    /// The main reason why this node would not take over if its peer died now; `None` if it would, or need not.
    fn takeover_blocker(&self, cx: &Context<'_>) -> Option<Blocker> {
        let peer = cx.me.node.is_data().then(|| cx.me.node.peer())?;
        match self.fate(cx, peer) {
            Fate::NobodyServes { blockers } => Blocker::first_of(blockers.iter().copied()),
            _ => None,
        }
    }

    /// The fault that the peer reports for the disk of its replica. The arbitrator has no peer.
    fn peer_disk(&self, cx: &Context<'_>) -> Option<Ailment> {
        let peer = cx.me.node.is_data().then(|| cx.peer())?;
        let health = peer.health(cx.now, cx.me.timing.suspicion)?;
        health.of_replica(self.id)
    }

    /// For `twinadm why`: all facts that decide whether this node serves.
    pub(crate) fn why(&self, cx: &Context<'_>) -> Why {
        let situation = self.situation(cx, self.commands.wants_primary());
        Why {
            active: self.role.view(),
            checks: situation.checks(),
            order_blockers: self.blockers(cx),
            move_blockers: self.move_blockers(cx),
            view: self.record().standing().copied(),
            committed: self.committed_number(),
            lease: LeaseFacts {
                needed: self.role.peer_is_in_sync(cx.me) || self.prepared.has_undecided_add(),
                lapsed: self.role.lease_lapsed(),
                remaining: self.role.lease_until().map(|until| until.since(cx.now)),
            },
            grant: GrantFacts {
                remaining: Some(situation.grant_remaining()).filter(|left| !left.is_zero()),
                // After a start, a node assumes that it has just given a grant. Any real grant would end later.
                boot_wait: self.grant.until() == self.takes_part_since.plus(cx.me.at_start().grant),
                seal: self.grant.seal(),
            },
            votes_lost: self.has_lost_majority_for_good(cx),
            failover: situation.failover,
            order: self.commands.kind(),
            proposal: self.proposer.proposal_kind(),
            last_abort: self.proposer.last_abort(),
        }
    }

    /// What would happen to the resource on this data node if `dead` died now.
    pub(crate) fn fate(&self, cx: &Context<'_>, dead: NodeId) -> Fate {
        let seen = self.votes_seen(cx, Some(dead));
        let peer_dies = dead == cx.me.node.peer();
        if let Some(view) = self.role.view() {
            return match peer_dies {
                true => self.fate_of_active(cx, &view, seen),
                false => Fate::Unaffected,
            };
        }
        let peer_serves = self.peer.serves(cx);
        if peer_serves && !peer_dies {
            return Fate::Unaffected;
        }
        let mut situation = self.situation(cx, self.commands.wants_primary());
        situation.votes_seen = seen;
        let mut after = situation.grant_remaining();
        if peer_dies {
            // The peer's last beacon renews its grant, which must run out first.
            if peer_serves {
                after = cx.me.timing.grant;
            }
            // A takeover also waits for a preferred peer that may be booting, and after a network outage. Run the
            // checks as of the end of all these waits, with a silent peer.
            let head_start_until = situation.head_start_until.max(situation.outage_wait_end);
            after = after.max(head_start_until.since(cx.now));
            situation.claim = None;
            situation.awaits_peer = false;
            situation.now = cx.now.plus(after);
        }
        let blockers = situation.blockers();
        match blockers.is_empty() {
            true => {
                // A node that the view already names as Primary resumes without waiting for anybody's lease.
                let was_primary = self
                    .record()
                    .newest()
                    .is_some_and(|view| view.primary == cx.me.node);
                let after = if was_primary { Duration::ZERO } else { after };
                Fate::ServesHere { after }
            }
            false => Fate::NobodyServes { blockers },
        }
    }

    /// What would happen to this Primary, serving in `view`, if its peer died and `seen` votes were left. It goes on
    /// only if it has a good replica and a quorum to remove the peer.
    fn fate_of_active(&self, cx: &Context<'_>, view: &View, seen: usize) -> Fate {
        let peer = cx.me.node.peer();

        // An undecided Add counts like an in-sync peer (R4). A node whose own disk is in doubt proposes no Remove
        // (R18).

        let doubtful = self.replica.reports(|replica| replica.doubtful);
        if self.serves_alone(cx.me) {
            Fate::Unaffected
        } else if view.in_sync == InSync::only(peer) || self.replica.has_failed() || doubtful {
            Fate::NoData
        } else if seen < self.votes_needed() {
            let blocker = Blocker::NoQuorum { seen };
            Fate::Held { blocker }
        } else {
            let after = cx.me.timing.suspicion;
            Fate::GoesOn { after }
        }
    }
}
