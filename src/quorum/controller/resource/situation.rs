//! Collects the facts that decide whether this node may become Primary of a resource into a [`Situation`], which
//! `promotion/precondition.rs` checks, and answers the questions that depend on them. For example, after a power cut
//! this replica has lost its write cache and the peer is back without its disk: this node must wait, since that disk
//! may still have the lost writes, and `status` must name the disk.
//!
//! A *view* is the three voters' numbered record of the Primary and the in-sync replicas; the *register* is their
//! agreed copy of it. A *claim* is the peer's report on its own state in its last heartbeat. The *grant* is this node's
//! promise not to take over, and its length is the takeover delay. Under protocol A, writes are acknowledged before the
//! peer has them. R16 cites docs/dev/rules.md.

use replicator::types::{Failover, Instant, NodeId, View};

use super::Resource;
use super::orders::ATTACH_TIMEOUT;
use super::peer::claims::DiskAway;
use crate::controller::consensus::view::Change;
use crate::controller::context::{Context, Me};
use crate::controller::output::{Blocker, Keeper};
use crate::controller::promotion::precondition::{Precondition, Situation};
use crate::controller::transport::peer::Peer;

impl Resource {
    /// The facts that decide whether this node, not active, may begin to serve. With `ordered`, as if an operator had
    /// issued `primary`.
    pub(super) fn situation(&self, cx: &Context<'_>, ordered: bool) -> Situation<'_> {
        Situation {
            now: cx.now,
            node: cx.me.node,
            voter: cx.me.voter,
            up: cx.me.node.is_data() && self.is_up(),
            leaving: self.commands.wants_down() || self.role.is_stopping() || cx.me.is_parked,
            ordered,
            ends_hold: self.commands.ends_hold(),
            view: self.record().standing(),
            ended: self.has_ended(),
            replica: self.replica.facts(),
            returns: self.may_rejoin(cx),
            disk_failed: self.replica.has_failed(),
            vetoed: self.replica.is_vetoed(),
            forced: false,
            claim: self.peer.fresh_with_time(cx),
            claim_is_recent: self.peer.is_recent(),
            kept_wait_end: self.peer.kept_wait_end(self.takes_part_since, cx.me),
            peer_may_have_kept: self.peer_may_have_kept(cx.me),
            peer_holds_data: self.peer.holds_data(),
            awaits_peer: self.awaits_peer_disk_report(cx),
            peer_left: self.peer.left(),
            fenced: self.peer.fenced(),
            grant_until: self.grant.until(),
            grant_counts: cx.me.rules.grant_outlives_lease,
            has_arbitrator: cx.me.has_arbitrator,
            failover: match self
                .configured
                .map(|configured| configured.failover)
                .unwrap_or_default()
            {
                // A takeover that may lose writes needs an operator. Under protocol A (`answers_ahead`) every takeover
                // may, unless `failover = "bounded"` has accepted the loss of the last writes beforehand.
                Failover::Auto if self.answers_ahead() => Failover::Manual,
                Failover::Bounded if self.has_unbounded_loss() => Failover::Manual,
                configured => configured,
            },
            automation: cx.me.automation,
            head_start_until: self.head_start_until(cx.me),
            outage_wait_end: cx.me.outages.head_start_until(),
            votes_seen: self.votes_seen(cx, None),
            others_heard: cx.others_heard(),
            quiet_at: self.quiet_at(cx.me, cx.peers),
            consent: self.consent(cx, ordered),
        }
    }

    /// Whether this replica has lost its write cache while `flush-sync` was off, so that guests' flushes did not wait
    /// for it. Then its loss is unbounded, and its content may not be a prefix of the guests' writes.
    fn has_unbounded_loss(&self) -> bool {
        let is_flushed = self
            .configured
            .is_none_or(|configured| configured.flush_sync);
        !is_flushed && self.replica.reports(|facts| facts.lost_volatile)
    }

    /// Whether `change` would make this node serve although the peer may have kept acknowledged writes that are missing
    /// here (R16). A node chooses its proposal from the newest view that its own voter has heard of. That view may list
    /// the peer as stale without ever having been committed, while `current`, which the register holds, lists it as in
    /// sync.
    pub(super) fn would_drop_peers_writes(
        &self,
        cx: &Context<'_>,
        change: &Change,
        current: Option<&View>,
    ) -> bool {
        // Only a forced promotion may discard the missing writes.
        let needs_all = matches!(
            change,
            Change::Recover { .. } | Change::Takeover { .. } | Change::Claim { .. }
        );
        let situation = Situation {
            view: current,
            ..self.situation(cx, self.commands.wants_primary())
        };
        let check = Precondition::KeptEverything.check(&situation);
        needs_all && check.blocker().is_some()
    }

    /// Why an explicit `primary` command would not succeed now. Empty on an active node.
    pub(super) fn blockers(&self, cx: &Context<'_>) -> Vec<Blocker> {
        if self.role.is_active() {
            return Vec::new();
        }
        self.situation(cx, true).blockers()
    }

    /// When all other voters will have been silent for the takeover delay.
    pub(crate) fn quiet_at(&self, me: &Me, peers: &[Peer; 3]) -> Instant {
        let heard = me.others().filter_map(|node| peers[node.index()].heard());
        let since = heard
            .max()
            .map_or(self.takes_part_since, |at| at.max(self.takes_part_since));
        since.plus(me.timing.grant)
    }

    /// Whether the peer may soon report which replica it has: this node has only just started and not heard it yet, or
    /// a command has only just begun and the peer is still attaching its disk.
    fn awaits_peer_disk_report(&self, cx: &Context<'_>) -> bool {
        match self.peer.fresh(cx) {
            None => cx.now < self.takes_part_since.plus(cx.me.timing.suspicion),
            Some(claim) => {
                let timeout = self.commands.since().map(|at| at.plus(ATTACH_TIMEOUT));
                claim.up && !claim.attached && timeout.is_some_and(|end| cx.now < end)
            }
        }
    }

    /// Until when this node does not take over automatically from a peer that is preferred, and was Primary when
    /// both of them stopped. That only delays a takeover: it lets no node serve that could not otherwise.
    pub(super) fn head_start_until(&self, me: &Me) -> Instant {
        if !me.node.is_data() {
            return Instant::ZERO;
        }
        let peer = me.node.peer();
        let preferred = self
            .configured
            .is_some_and(|configured| configured.prefer == Some(peer));
        let peer_was_primary = self
            .record()
            .newest()
            .is_some_and(|view| view.primary == peer && view.in_sync.contains(peer));
        if !preferred || !peer_was_primary {
            return Instant::ZERO;
        }
        self.peer.head_start_until(self.takes_part_since, me)
    }

    /// Whether the peer was last heard without a disk that may have kept what this replica lost.
    fn peer_may_have_kept(&self, me: &Me) -> bool {
        match self.peer.disk_away() {
            None => false,
            Some(DiskAway::MayHaveKept) => true,
            // The peer's disk has at least the flushed writes. So does this one, unless it was restored from a backup.
            // `unvouched` says that this cannot be ruled out, because this node's voter store was lost.
            Some(DiskAway::LostItsCache)
                if self.replica.reports(|facts| facts.unvouched.is_some()) =>
            {
                true
            }
            // Both disks have lost their caches. The peer's can have more only if it was ahead under protocol A.
            Some(DiskAway::LostItsCache) => {
                let newest = self.record().newest();
                newest.is_some_and(|view| self.is_ahead(view, me.node.peer()))
            }
        }
    }

    /// Whether the disk of `node` may have writes that were never sent to the other one: under protocol A that of the
    /// last Primary, whether or not it lost its cache.
    fn is_ahead(&self, view: &View, node: NodeId) -> bool {
        self.answers_ahead() && view.primary == node
    }

    /// The node whose detached disk must return before the resource can be served, because that disk may have
    /// acknowledged writes that the other replica lost with its cache. `blockers` are those of this node.
    pub(super) fn awaited_disk(&self, cx: &Context<'_>, blockers: &[Blocker]) -> Option<NodeId> {
        if !cx.me.node.is_data() {
            return None;
        }
        let (node, peer) = (cx.me.node, cx.me.node.peer());
        // First case: this node waits for the peer's disk. The blocker's field `ahead` only affects the message and the
        // advice.
        let keeper = Keeper::Diskless;
        let waits = [false, true].map(|ahead| Blocker::PeerKeptMore { ahead, keeper });
        if blockers.iter().any(|blocker| waits.contains(blocker)) {
            return Some(peer);
        }
        // Second case: the peer waits for this node's disk.
        let claim = self.peer.fresh(cx)?;
        let view = self.record().standing()?;
        let peer_lost_writes = claim.attached && claim.eligible && !claim.kept && !claim.active;
        let both_in_sync = view.in_sync.contains(node) && view.in_sync.contains(peer);
        let may_have_kept =
            !self.replica.is_away_without_cache(self.record(), cx.me) || self.is_ahead(view, node);
        (peer_lost_writes && both_in_sync && !self.replica.is_attached() && may_have_kept)
            .then_some(node)
    }
}
