//! The situation of a resource on this node: the facts that the preconditions check, and answers that rest on them.

use replicator::types::{Failover, Instant, View, ViewNumber};

use super::{Context, KEPT_GRACE, Me, Resource};
use crate::controller::Configured;
use crate::controller::consensus::view::Change;
use crate::controller::input::ReplicaFacts;
use crate::controller::output::{Blocker, EngineCommand};
use crate::controller::promotion::precondition::{Precondition, Situation};
use crate::controller::promotion::why::{GrantFacts, LeaseFacts, Why};
use crate::controller::transport::peer::Peer;

impl Resource {
    pub(in super::super) fn configure(&mut self, now: Instant, configured: Option<Configured>) {
        if self.configured.is_none() {
            self.takes_part_since = now;
        }
        self.configured = configured;
    }

    /// Applies a changed configuration. The engine hears of another protocol only after the controller has begun to
    /// decide by it.
    pub(in super::super) fn reconfigure(&mut self, cx: &mut Context<'_>, configured: Configured) {
        let protocol = configured.protocol;
        let old = self.configured.map(|it| it.protocol);
        self.configure(cx.now, Some(configured));
        if old.is_some_and(|old| old != protocol) {
            cx.engine(self.id, EngineCommand::Protocol(protocol));
        }
    }

    pub(in super::super) fn configured(&self) -> bool {
        self.configured.is_some()
    }

    /// The facts that decide whether this node, not active, may begin to serve. With `ordered` as if an operator
    /// ordered `primary`.
    pub(super) fn situation(&self, cx: &Context<'_>, ordered: bool) -> Situation<'_> {
        Situation {
            now: cx.now,
            node: cx.me.node,
            voter: cx.me.voter,
            up: cx.me.node.is_data() && self.record().up,
            leaving: self.wants_down() || self.stopping,
            ordered,
            ends_hold: self.ends_hold,
            view: self.record().standing(),
            ended: self.has_ended(),
            replica: self.replica.as_ref(),
            returns: self.may_return(cx),
            disk_failed: self.local_failed,
            vetoed: self.vetoed,
            forced: false,
            claim: self
                .claim
                .filter(|(at, _)| cx.now < at.plus(cx.me.timing.suspicion)),
            claim_is_recent: self.claim_is_recent,
            kept_wait_end: self.kept_wait_end(cx.me),
            peer_may_have_kept: self.peer_may_have_kept(cx.me),
            peer_holds_data: self.peer_holds_data,
            awaits_peer: self.awaits_peer_replica(cx),
            peer_left: self.peer_left,
            fenced: self.peer_fenced,
            grant_until: self.grant.until(),
            grant_counts: cx.me.rules.grant_outlives_lease,
            has_arbitrator: cx.me.has_arbitrator,
            failover: match self.configured.map(|it| it.failover).unwrap_or_default() {
                // A takeover that may lose writes needs a person, unless the configuration allows it beforehand.
                Failover::Auto if self.answers_ahead() => Failover::Manual,
                Failover::Bounded if self.may_lack_anything() => Failover::Manual,
                configured => configured,
            },
            automation: cx.me.automation,
            head_start_until: self.head_start_until(cx.me),
            votes_seen: self.votes_seen(cx, None),
            others_heard: cx.others_heard(),
            quiet_at: self.quiet_at(cx.me, cx.peers),
            consent: self.consent(cx, ordered),
        }
    }

    /// Whether this replica has lost its cache while guests' flushes did not reach it. Then nothing bounds what it lacks,
    /// and what it has may be no prefix of their writes.
    fn may_lack_anything(&self) -> bool {
        let is_flushed = self.configured.is_none_or(|it| it.flush_sync);
        !is_flushed && self.replica.is_some_and(|it| it.lost_volatile)
    }

    /// Whether `change` would make this node serve although the peer may have kept acknowledged writes that are
    /// missing here (R16). What a node wants follows from the newest view that its own voter has heard of. That one
    /// may leave the peer out without ever having been decided, while `current`, which the register holds, counts on
    /// the peer.
    pub(super) fn overlooks_peer(
        &self,
        cx: &Context<'_>,
        change: &Change,
        current: Option<&View>,
    ) -> bool {
        // Only force gives up what is missing.
        let needs_all = matches!(
            change,
            Change::Recover { .. } | Change::Takeover { .. } | Change::Claim { .. }
        );
        let situation = Situation {
            view: current,
            ..self.situation(cx, self.wants_primary())
        };
        let check = Precondition::KeptEverything.check(&situation);
        needs_all && check.blocker().is_some()
    }

    /// Handles the engine's facts about the attached replica.
    pub(super) fn on_replica(&mut self, cx: &mut Context<'_>, facts: ReplicaFacts) {
        if self.replica.is_none_or(|old| old.replica != facts.replica) {
            self.vetoed = false;
            self.local_failed = false;
        }
        if self.replica.is_some_and(|old| !old.eligible) && facts.eligible {
            // What it lacked was copied to it.
            self.vetoed = false;
        }
        self.replica = Some(facts);
        self.cache_lost = false;
        self.ahead = facts.ahead;
        // The engine may have been made after the view was learned.
        if let Some(view) = self.committed().filter(|_| self.active.is_none()) {
            cx.engine(self.id, EngineCommand::Learned(view));
        }
        let seal = self.grant.seal();
        if seal > ViewNumber::NONE && seal >= self.committed_number() {
            cx.engine(self.id, EngineCommand::Drain { seal });
        }
    }

    /// Why `primary` would not succeed now. Empty on an active node.
    pub(super) fn blockers(&self, cx: &Context<'_>) -> Vec<Blocker> {
        if self.active.is_some() {
            return Vec::new();
        }
        let checks = self.situation(cx, true).checks();
        checks
            .into_iter()
            .filter_map(|(_, check)| check.blocker())
            .collect()
    }

    /// When a replica that lost acknowledged writes stops waiting for a silent peer (R17). The time counts from this
    /// node's start, and again from each beacon which says that the peer kept them: it may only be restarting.
    pub(super) fn kept_wait_end(&self, me: &Me) -> Instant {
        let since = self
            .peer_kept_at
            .map_or(self.takes_part_since, |at| at.max(self.takes_part_since));
        since.plus(me.timing.grant).plus(KEPT_GRACE)
    }

    /// When no other voter will have been heard for as long as an unplanned takeover waits.
    pub(in super::super) fn quiet_at(&self, me: &Me, peers: &[Peer; 3]) -> Instant {
        let heard = me.others().filter_map(|node| peers[node.index()].heard());
        let since = heard
            .max()
            .map_or(self.takes_part_since, |at| at.max(self.takes_part_since));
        since.plus(me.timing.grant)
    }

    /// Whether the peer may soon report which replica it has.
    fn awaits_peer_replica(&self, cx: &Context<'_>) -> bool {
        match self.fresh_claim(cx) {
            None => cx.now < self.takes_part_since.plus(cx.me.timing.suspicion),
            Some(claim) => {
                let patience = self
                    .order_since()
                    .map(|at| at.plus(super::orders::ATTACH_PATIENCE));
                claim.up && !claim.attached && patience.is_some_and(|end| cx.now < end)
            }
        }
    }

    /// For `twinadm why`: all facts that decide whether this node serves.
    pub(in super::super) fn why(&self, cx: &Context<'_>) -> Why {
        let situation = self.situation(cx, self.wants_primary());
        Why {
            active: self.active.map(|active| active.view),
            checks: situation.checks(),
            order_blockers: self.blockers(cx),
            move_blockers: self.move_blockers(cx),
            view: self.record().standing().copied(),
            committed: self.committed_number(),
            lease: LeaseFacts {
                needed: self.peer_is_in_sync(cx) || self.add_at_large.is_some(),
                lapsed: self.lease_lapsed,
                remaining: self.lease.until().map(|until| until.since(cx.now)),
            },
            grant: GrantFacts {
                remaining: Some(situation.grant_remaining()).filter(|left| !left.is_zero()),
                boot_wait: self.grant.until() == self.takes_part_since.plus(cx.me.at_start().grant),
                seal: self.grant.seal(),
            },
            votes_lost: self.votes_are_lost(cx),
            failover: situation.failover,
            order: self.order_what(),
            proposal: self.proposal_kind(),
            last_abort: self.last_abort,
        }
    }
}
