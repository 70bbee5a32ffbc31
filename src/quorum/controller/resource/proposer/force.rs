//! Forced promotion (`primary --force`): an operator accepts the loss of the writes that this replica lacks, or of the
//! other voters. For example, one host and the arbitrator are destroyed, and the survivor must serve without a quorum.
//!
//! The peer's lease still counts: nothing is forced while the peer reports that it is Primary, or before its lease has
//! certainly expired. As for any other change of the *view*, the numbered record of the Primary and the in-sync
//! replicas, a majority of the three voters is asked in a Paxos round. Only if all other voters that the view records
//! stay unreachable for the takeover delay (`timing.grant`) does this voter decide *alone*. It then jumps to a new
//! *era*, a higher range of view and round numbers, and is the only voter until it meets another one.
//!
//! Invariant: a forced view begins a new *lineage* (data generation). So if both nodes have served separately, the
//! split brain is detected when they meet, and neither replica is overwritten.

use replicator::types::{Ballot, Instant, NodeId, View, ViewNumber};

use super::{Attempt, apply};
use crate::controller::consensus::view::{Alone, Change, alone_number, alone_round, era};
use crate::controller::context::{Context, Me};
use crate::controller::input::Command;
use crate::controller::output::{Blocker, StepDownReason};
use crate::controller::promotion::precondition::Situation;
use crate::controller::resource::Resource;

impl Resource {
    /// Whether this voter decided its newest view alone and does not serve. Others may have gone on without it, so
    /// it does not vote until it serves again or hears what they decided.
    pub(crate) fn is_inactive_sole_voter(&self, me: &Me) -> bool {
        !self.role.is_active()
            && self.record().newest().is_some_and(|view| {
                view.voters.needed() == 1 && view.voters.recognises(me.node, me.voter)
            })
    }

    /// The view to report to other nodes: the newest committed one, unless this node decided it alone and does not
    /// serve.
    pub(crate) fn committed_for_others(&self, me: &Me) -> Option<View> {
        self.committed()
            .filter(|_| !self.is_inactive_sole_voter(me))
    }

    /// Drops this node's forced view in favour of `view`, if the other nodes have continued from the view before it and
    /// this node does not serve. Its replica keeps its data, which belong to a separate lineage.
    pub(crate) fn yield_to_others(&mut self, cx: &mut Context<'_>, view: &View) {
        // The *seal* is the highest view that this node has refused when it took over. `view` is above it, so the
        // forced promotion has not replaced it. Yet it belongs to an era before the forced one, so it was decided
        // without this node.
        let others_continued =
            view.number > self.grant.seal() && era(view.number) < era(self.newest_number());
        if !others_continued || !self.is_inactive_sole_voter(cx.me) {
            return;
        }
        self.proposer.attempt = None;
        self.proposer.undecided = None;
        self.store.change(|record| {
            record.acceptor.accepted = None;
            record.committed = None;
        });
    }

    /// The highest view to seal, that is, to refuse leases for, before this node serves. If this node decided its
    /// newest view alone, no other node serves in that view, and nodes that continued without it must not be refused.
    pub(super) fn seal_before(&self, me: &Me) -> ViewNumber {
        if self.is_inactive_sole_voter(me) {
            self.grant.seal()
        } else {
            self.newest_number()
        }
    }

    /// Why the command to become Primary cannot succeed now.
    pub(crate) fn promotion_blockers(&self, cx: &Context<'_>) -> Vec<Blocker> {
        if self.commands.kind() != Some(Command::Force) || self.role.is_active() {
            return self.blockers(cx);
        }
        let mut blockers = self.forced_situation(cx).blockers();
        if self.view_changed_since_command() {
            let view = self.newest_number();
            blockers.push(Blocker::ViewMoved { view });
        }
        blockers
    }

    /// Whether the newest view differs from the one that the operator's command refers to (`commands.about()`), so that
    /// the operator has decided on stale information. A successor that this node proposed itself and whose outcome is
    /// unknown does not count.
    fn view_changed_since_command(&self) -> bool {
        let newest = self.newest_number();
        let own = self
            .proposer
            .undecided
            .is_some_and(|undecided| undecided.view.number == newest);
        self.commands.about() != Some(newest) && !own
    }

    /// The facts on which a forced promotion is checked: those of an explicit `primary` command (the `true` below),
    /// except that the operator gives up the writes that this replica lacks.
    pub(crate) fn forced_situation(&self, cx: &Context<'_>) -> Situation<'_> {
        Situation {
            forced: true,
            // `rules` are switches for the model checker. This is always true in production.
            grant_counts: cx.me.rules.of_force().grant_outlives_lease,
            ..self.situation(cx, true)
        }
    }

    /// The forced change to propose: only if an operator has asked for it, it is allowed, and a plain `primary` would
    /// not succeed.
    pub(super) fn forced_proposal(&self, cx: &Context<'_>) -> Option<Change> {
        self.force_requested_since()?;
        let about = self.commands.about()?;
        let replica = self.replica.facts()?.replica;
        // A resource without a view, or one that was removed, has no view to override.
        self.record().standing()?;
        if self.view_changed_since_command()
            || !self.forced_situation(cx).allows()
            || !self.force_is_needed(cx)
        {
            return None;
        }
        Some(Change::Force {
            about,
            replica,
            data_generation: self.proposer.generation,
            // First ask a majority. `progress_alone` sets this if none is left.
            alone: None,
        })
    }

    fn force_requested_since(&self) -> Option<Instant> {
        self.commands
            .since()
            .filter(|_| self.commands.kind() == Some(Command::Force))
    }

    /// Whether a plain `primary` would fail: it has a blocker that waiting cannot remove, or may never remove, or it
    /// would wait for voters that are gone.
    fn force_is_needed(&self, cx: &Context<'_>) -> bool {
        let mut unmet = self.situation(cx, true).blockers().into_iter();
        unmet.any(|blocker| !blocker.may_clear_by_waiting() || blocker.may_need_force())
            || self.other_voters_are_gone(cx)
    }

    /// Whether the forced promotion has waited for the takeover delay, and none of the other voters that the newest
    /// view records is reachable. A voter that answers with another store id was replaced, and does not count. If this
    /// node's own store was replaced, the arbitrator does not count either, since the two have no majority.
    pub(super) fn other_voters_are_gone(&self, cx: &Context<'_>) -> bool {
        let (Some(since), Some(view)) = (self.force_requested_since(), self.record().newest())
        else {
            return false;
        };
        let counts = |node| {
            cx.answering_store_id(node)
                .is_some_and(|id| view.voters.recognises(node, id))
        };
        let lost_own_vote = !view.voters.recognises(cx.me.node, cx.me.voter);
        let mut others = cx.others().filter(|node| node.is_data() || !lost_own_vote);
        cx.now >= since.plus(cx.me.timing.grant) && !others.any(counts)
    }

    /// Whether an active node needs a forced promotion to go on: it has no lease, or too few voters are left that could
    /// ever change its view.
    pub(crate) fn is_stuck(&self, cx: &Context<'_>) -> bool {
        self.role.lease_lapsed() || self.has_lost_majority_for_good(cx)
    }

    /// Whether this active node has no usable replica. Its own disk has failed or is still a resync target; and the
    /// peer is not in sync, has a failed disk, too, or has been silent for the takeover delay.
    pub(crate) fn has_no_usable_replica(&self, cx: &Context<'_>) -> bool {
        let silent = cx.peer().is_suspect(cx.now, cx.me.timing.grant);
        let claim = self.peer.fresh(cx);
        // The claim is the peer's report in its last heartbeat. A replica that is not eligible must not be promoted.
        let has_failed = claim.is_some_and(|claim| claim.attached && !claim.eligible);
        self.depends_on_peer(cx) && (silent || has_failed || !self.role.peer_is_in_sync(cx.me))
    }

    /// Handles a forced promotion of an active node that is stuck. If no other voter is left that could unblock it, or
    /// if it has no usable replica, it steps down. It then begins again with another lineage, since its peer may have
    /// taken over. Returns whether there is such a command.
    pub(crate) fn progress_forced_primary(&mut self, cx: &mut Context<'_>) -> bool {
        if self.force_requested_since().is_none() || !self.is_stuck(cx) {
            return false;
        }
        if self.other_voters_are_gone(cx) || self.has_no_usable_replica(cx) {
            self.step_down(cx, StepDownReason::Ordered);
        }
        true
    }

    /// Begins the round in which this node decides alone, with a number from the next era. Its own voter promises that
    /// round like any other one, and answers only when the promise is durable.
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

    /// Called while no majority has promised. If a forced promotion was requested and no other voter is left, the first
    /// call begins a round in a new era. A later call proposes the forced view, once that round has its promises.
    pub(super) fn progress_alone(&mut self, cx: &mut Context<'_>, attempt: &Attempt) {
        let is_wanted = matches!(self.next_proposal(cx), Some(Change::Force { .. }));
        if !is_wanted || !self.other_voters_are_gone(cx) {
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
        let arbitrator_is_reachable = cx.sees(arbitrator);
        if !attempt.has_promise_of(cx.me.node)
            || (arbitrator_is_reachable && !attempt.has_promise_of(arbitrator))
        {
            return;
        }
        let promised = attempt.newest_promised();
        if promised > newest.number && promised > self.proposer.force_refused_for_view {
            // The operator has not been shown that view, so refuse once. A repeated command goes ahead.
            self.proposer.force_refused_for_view = promised;
            self.proposer.attempt = None;
            return self.fail_command(cx, vec![Blocker::ViewMoved { view: promised }]);
        }
        if newest.data_generation == self.proposer.generation {
            // That lineage was already used for a forced view that was proposed to a majority, whose voters have gone
            // since.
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
            // Seal the old view, and write all acknowledged data to disk. The view is proposed after that.
            Ok(view) => self.begin_drain(cx, view, change),
            Err(reason) => self.abort(cx, change, reason),
        }
    }
}
