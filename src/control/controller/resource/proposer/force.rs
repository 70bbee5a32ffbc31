//! Promotion by force: an operator gives up what this replica lacks, or the voters that are lost.
//!
//! The peer's lease still counts: nothing is forced while the peer is heard as Primary, or before its lease is
//! certainly over. As for any other change, a majority of the voters is asked. Only if none of the other voters that
//! the view counts is seen for as long as an unplanned takeover would wait, this voter decides alone. From then on
//! it alone counts, until it meets another voter.
//!
//! Invariant: a forced view begins a lineage of its own. So if both nodes served apart, neither replica is
//! overwritten when they meet.

use replicator::types::{Ballot, Instant, NodeId, View, ViewNumber};

use super::{Attempt, apply};
use crate::controller::consensus::view::{Alone, Change, alone_number, alone_round, era};
use crate::controller::context::{Context, Me};
use crate::controller::input::Order;
use crate::controller::output::{Blocker, StepDownReason};
use crate::controller::promotion::precondition::Situation;
use crate::controller::resource::Resource;

impl Resource {
    /// Whether this voter decided its newest view alone and does not serve. Others may have gone on without it, so
    /// it does not vote until it serves again or hears what they decided.
    pub(crate) fn is_idle_alone(&self, me: &Me) -> bool {
        !self.role.is_active()
            && self.record().newest().is_some_and(|view| {
                view.voters.needed() == 1 && view.voters.recognises(me.node, me.voter)
            })
    }

    /// The view to report to other nodes: the newest committed one, unless this node decided it alone and does not
    /// serve.
    pub(crate) fn committed_for_others(&self, me: &Me) -> Option<View> {
        self.committed().filter(|_| !self.is_idle_alone(me))
    }

    /// Follows `view` of other nodes if they went on from the view that this node left when it decided alone, and
    /// this node does not serve. Its replica keeps its data, which belong to a lineage of their own.
    pub(crate) fn yield_to_others(&mut self, cx: &mut Context<'_>, view: &View) {
        let went_on =
            view.number > self.grant.seal() && era(view.number) < era(self.newest_number());
        if !went_on || !self.is_idle_alone(cx.me) {
            return;
        }
        self.proposer.attempt = None;
        self.proposer.undecided = None;
        self.store.change(|record| {
            record.acceptor.accepted = None;
            record.committed = None;
        });
    }

    /// Up to which view the peer must be refused before this node serves. If this node decided a view alone, no
    /// other node serves in that one, and those that went on without it must not be refused.
    pub(super) fn seal_before(&self, me: &Me) -> ViewNumber {
        if self.is_idle_alone(me) {
            self.grant.seal()
        } else {
            self.newest_number()
        }
    }

    /// Why the order to become Primary cannot succeed now.
    pub(crate) fn order_blockers(&self, cx: &Context<'_>) -> Vec<Blocker> {
        if self.orders.what() != Some(Order::Force) || self.role.is_active() {
            return self.blockers(cx);
        }
        let mut blockers = self.forced_situation(cx).blockers();
        if self.view_moved() {
            let view = self.newest_number();
            blockers.push(Blocker::ViewMoved { view });
        }
        blockers
    }

    /// Whether the newest view is another one than when the order was given. A successor that this node proposed
    /// itself and whose fate is open does not count.
    fn view_moved(&self) -> bool {
        let newest = self.newest_number();
        let own = self
            .proposer
            .undecided
            .is_some_and(|undecided| undecided.view.number == newest);
        self.orders.about() != Some(newest) && !own
    }

    /// The situation for a forced promotion: the operator gives up what this replica lacks.
    fn forced_situation(&self, cx: &Context<'_>) -> Situation<'_> {
        Situation {
            forced: true,
            grant_counts: cx.me.rules.of_force().grant_outlives_lease,
            ..self.situation(cx, true)
        }
    }

    /// The forced change to propose: only if it was ordered and is allowed, and an order without force would not do.
    pub(super) fn forced_proposal(&self, cx: &Context<'_>) -> Option<Change> {
        self.force_ordered_since()?;
        let about = self.orders.about()?;
        let replica = self.replica.facts()?.replica;
        self.record().standing()?;
        if self.view_moved() || !self.forced_situation(cx).allows() || !self.force_is_needed(cx) {
            return None;
        }
        Some(Change::Force {
            about,
            replica,
            data_generation: self.proposer.generation,
            alone: None,
        })
    }

    fn force_ordered_since(&self) -> Option<Instant> {
        self.orders
            .since()
            .filter(|_| self.orders.what() == Some(Order::Force))
    }

    /// Whether an order without force would be refused, or would wait for voters in vain.
    fn force_is_needed(&self, cx: &Context<'_>) -> bool {
        let mut unmet = self.situation(cx, true).blockers().into_iter();
        unmet.any(|blocker| !blocker.may_pass() || blocker.awaits_force()) || self.is_left_alone(cx)
    }

    /// Whether none of the other voters that the newest view counts was seen for as long as an unplanned takeover
    /// would wait. One that is seen with another store was replaced, and does not count. If this node's own store
    /// was replaced, it has no majority with the arbitrator alone either.
    pub(super) fn is_left_alone(&self, cx: &Context<'_>) -> bool {
        let (Some(since), Some(view)) = (self.force_ordered_since(), self.record().newest()) else {
            return false;
        };
        let counts = |node| {
            cx.voter_there(node)
                .is_some_and(|id| view.voters.recognises(node, id))
        };
        let forgot = !view.voters.recognises(cx.me.node, cx.me.voter);
        let mut others = cx.others().filter(|node| node.is_data() || !forgot);
        cx.now >= since.plus(cx.me.timing.grant) && !others.any(counts)
    }

    /// Whether an active node needs a forced promotion to go on: it has no lease, or too few voters are left that could
    /// ever change its view.
    pub(crate) fn is_stuck(&self, cx: &Context<'_>) -> bool {
        self.role.lease_lapsed() || self.votes_are_lost(cx)
    }

    /// Whether this active node has nothing to serve and nothing that it could make durable: its disk failed, or is
    /// still being copied to, and the view counts on no other one, or on that of a peer whose disk has failed, too, or
    /// that has been silent for as long as an unplanned takeover waits.
    pub(crate) fn has_no_copy(&self, cx: &Context<'_>) -> bool {
        let silent = cx.peer().is_suspect(cx.now, cx.me.timing.grant);
        let claim = self.peer.fresh(cx);
        let has_failed = claim.is_some_and(|claim| claim.attached && !claim.eligible);
        self.depends_on_peer(cx) && (silent || has_failed || !self.role.peer_is_in_sync(cx.me))
    }

    /// Handles a forced promotion of an active node that is stuck. If no voter is left to release it, or if it has no
    /// copy to go on with, it steps down. It then begins again with another lineage, since its peer may have taken
    /// over. Returns whether there is such an order.
    pub(crate) fn progress_forced_primary(&mut self, cx: &mut Context<'_>) -> bool {
        if self.force_ordered_since().is_none() || !self.is_stuck(cx) {
            return false;
        }
        if self.is_left_alone(cx) || self.has_no_copy(cx) {
            self.step_down(cx, StepDownReason::Ordered);
        }
        true
    }

    /// Begins the round in which this node decides alone. Its own voter promises that round like any other one, and
    /// answers only when the promise is durable.
    fn begin_alone_round(&mut self, cx: &mut Context<'_>) {
        let round = alone_round(
            cx.me.node,
            self.newest_number(),
            self.proposer.highest_round,
        );
        match round.filter(|round| *round < Ballot::ROUND_MAX) {
            Some(round) => self.begin_round_at(cx, round, true),
            None => self.proposer.end_of_rounds(cx),
        }
    }

    /// While no majority has promised: decides alone, in two steps, if a forced promotion was ordered and no other
    /// voter is left.
    pub(super) fn progress_alone(&mut self, cx: &mut Context<'_>, attempt: &Attempt) {
        let wished = matches!(self.next_proposal(cx), Some(Change::Force { .. }));
        if !wished || !self.is_left_alone(cx) {
            return;
        }
        if !attempt.alone {
            return self.begin_alone_round(cx);
        }
        let (Some(&newest), Some(&facts)) = (self.record().newest(), self.replica.facts()) else {
            return;
        };
        // A node without a vote counts as alone even if the arbitrator is there, which may know a newer view.
        let arbitrator = NodeId::ARBITRATOR;
        let answers = cx.sees(arbitrator);
        if !attempt.has_promise_of(cx.me.node) || (answers && !attempt.has_promise_of(arbitrator)) {
            return;
        }
        let promised = attempt.newest_promised();
        if promised > newest.number && promised > self.proposer.refused_for {
            // The operator did not know of that view. If the order is given again he does.
            self.proposer.refused_for = promised;
            self.proposer.attempt = None;
            return self
                .orders
                .refuse(cx, vec![Blocker::ViewMoved { view: promised }]);
        }
        if newest.data_generation == self.proposer.generation {
            // That lineage was used for a forced view which a majority should have decided, and whose voters are
            // gone since.
            self.proposer.renew_generation(cx);
        }
        let change = Change::Force {
            about: newest.number,
            replica: facts.replica,
            data_generation: self.proposer.generation,
            alone: Some(Alone {
                voter: cx.me.voter,
                number: alone_number(attempt.round.ballot.round),
            }),
        };
        match apply(cx.me, change, Some(&newest)) {
            Ok(view) => self.begin_drain(cx, view, change),
            Err(reason) => self.abort(cx, change, reason),
        }
    }
}
