//! Changes the set of voters: gives a new voter its vote, and revokes that of a voter whose store was lost (R11 in
//! docs/dev/rules.md). The three voters, two data nodes and an arbitrator, agree by majority on each *view*, the
//! numbered record of the Primary, the in-sync replicas and the ids of the voters' stores.
//!
//! Suppose that the arbitrator is reinstalled. It has forgotten its promises, and together with a stale data node it
//! could elect a second Primary. So its new store has another id, and no vote. An operator's command (`voter readmit`
//! or `voter replace`) transfers the vote in two views. The first revokes the vote of the lost id. Both other voters
//! must accept it, so from then on every majority has a member that knows everything decided with the lost store. The
//! second view records the new id. If the lost store ever comes back it is a new voter like any other: its state is
//! older than the view on which both others agreed.
//!
//! Only an active Primary changes the votes. Its view was committed since it started, so none of the votes behind it
//! came from a store that has been lost since.
//!
//! Invariant: after the first of these views nothing is decided without at least one of the two voters that accepted
//! it.
//!
//! `answering_store_id` is the id of the store with which a voter answers now, or `None` if it is silent. `replaced` is
//! set for `voter replace`, which revokes a vote even if no successor answers yet, and clear for `voter readmit`.

use replicator::types::{NodeId, View, ViewCause, VoterId, VoterSet};

use super::Stage;
use crate::controller::consensus::view::Change;
use crate::controller::context::Context;
use crate::controller::input::Command;
use crate::controller::output::Blocker;
use crate::controller::resource::Resource;

impl Resource {
    /// The change of the votes to propose now, if any.
    pub(crate) fn voter_proposal(&self, cx: &Context<'_>, voters: &VoterSet) -> Option<Change> {
        let requested = self.requested_voter_change();
        if let Some((voter, replaced)) = requested
            && let Some(id) = voters.0[voter.index()]
        {
            let there = cx.answering_store_id(voter);
            // The recorded store is lost if another one answers in its place, or if the operator replaces a silent
            // voter.
            let lost = there.map_or(replaced, |there| there != id);
            if lost {
                return Some(Change::DismissVoter { voter, id });
            }
        }
        unrecorded_voter(cx, voters)
    }

    /// The voter whose vote is changed by a command, and whether it is replaced: then its vote ends even if no other
    /// voter is there yet.
    fn requested_voter_change(&self) -> Option<(NodeId, bool)> {
        if self.commands.stage() != Some(Stage::ChangingVoter) {
            return None;
        }
        match self.commands.kind()? {
            Command::ReadmitVoter(voter) => Some((voter, false)),
            Command::ReplaceVoter(voter) => Some((voter, true)),
            _ => None,
        }
    }

    /// Whether the vote of `voter` is as the command wants it.
    fn is_voter_changed(&self, cx: &Context<'_>, voter: NodeId, replaced: bool) -> bool {
        let recorded = self
            .committed()
            .and_then(|view| view.voters.0[voter.index()]);
        match (recorded, cx.answering_store_id(voter)) {
            // The vote is revoked, and no successor answers. That completes `voter replace`, but not `voter readmit`.
            (None, None) => replaced,
            (recorded, there) => recorded.is_some() && recorded == there,
        }
    }

    /// Whether there is nothing to do for a command that changes a voter.
    pub(super) fn has_changed_voter(&self, cx: &Context<'_>, kind: Command) -> bool {
        match kind {
            Command::ReadmitVoter(voter) => self.is_voter_changed(cx, voter, false),
            // A voter that is there and votes does not fulfil the command: it should end that vote.
            Command::ReplaceVoter(voter) => {
                cx.answering_store_id(voter).is_none() && self.is_voter_changed(cx, voter, true)
            }
            _ => false,
        }
    }

    /// Ends the command when its views are committed, or refuses it if it cannot succeed.
    pub(super) fn progress_voter_change(&mut self, cx: &mut Context<'_>) {
        let Some((voter, replaced)) = self.requested_voter_change() else {
            return;
        };
        let decided = !self.proposer.is_undecided() && !self.keeps_its_vote(cx, voter);
        if decided && self.is_voter_changed(cx, voter, replaced) {
            // No view was committed since the command began (`about`) if the voter was only silent, and is back with
            // its vote.
            let already = Some(self.committed_number()) <= self.commands.about();
            return self.complete_command(cx, already);
        }
        let blockers = self.voter_change_blockers(cx);
        // Do not refuse while a proposed dismissal is undecided, since it could still take effect afterwards.
        let dismisses = |view: View| view.cause == ViewCause::VoterDismissed;
        let is_dismissal_undecided = self.proposer.undecided_view().is_some_and(dismisses);
        if !is_dismissal_undecided
            && blockers
                .iter()
                .any(|blocker| !blocker.may_clear_by_waiting())
        {
            self.fail_command(cx, blockers);
        }
    }

    /// The store whose vote the command `kind` should end, as the newest view records it.
    pub(super) fn vote_to_end(&self, kind: Command) -> Option<VoterId> {
        let Command::ReplaceVoter(voter) = kind else {
            return None;
        };
        self.record().newest()?.voters.0[voter.index()]
    }

    /// Whether the voter whose vote the command should revoke still answers with the same store. Then it was not dead,
    /// whatever else was decided since.
    fn keeps_its_vote(&self, cx: &Context<'_>, voter: NodeId) -> bool {
        let there = cx.answering_store_id(voter);
        there.is_some() && there == self.commands.running.and_then(|command| command.vote)
    }

    /// Why the command that changes a voter cannot succeed now.
    pub(super) fn voter_change_blockers(&self, cx: &Context<'_>) -> Vec<Blocker> {
        let Some((voter, replaced)) = self.requested_voter_change() else {
            return Vec::new();
        };
        let vote = self.commands.running.and_then(|command| command.vote);
        self.vote_blockers(cx, voter, replaced, vote)
    }

    /// Why the vote of `voter` cannot be changed now. `vote` is the store whose vote should end.
    pub(super) fn vote_blockers(
        &self,
        cx: &Context<'_>,
        voter: NodeId,
        replaced: bool,
        vote: Option<VoterId>,
    ) -> Vec<Blocker> {
        let Some(view) = self.record().standing() else {
            return vec![Blocker::NotFounded];
        };
        // Only the Primary changes the votes, and the view names the other node.
        if view.primary != cx.me.node {
            return vec![Blocker::NobodyServes];
        }
        if !self.role.is_active() {
            // If nothing prevents it, this node will soon serve, and can change the votes then. `false` checks an
            // automatic promotion, not one by command.
            let mut blockers = self.situation(cx, false).blockers();
            if blockers
                .iter()
                .any(|blocker| !blocker.may_clear_by_waiting())
            {
                blockers.insert(0, Blocker::NobodyServes);
            }
            return blockers;
        }
        let there = cx.answering_store_id(voter);
        let recorded = view.voters.0[voter.index()];
        if there.is_some() && there == recorded && there == vote {
            return vec![Blocker::VoterAlive];
        }
        let mut blockers = Vec::new();
        if there.is_none() && !replaced {
            blockers.push(Blocker::VoterSilent);
        }
        let can_vote = |node: &NodeId| {
            let id = cx.answering_store_id(*node);
            *node != voter && id.is_some_and(|id| view.voters.recognises(*node, id))
        };
        // Both other voters must agree. `gone` says that the view records fewer than two others, so waiting cannot
        // help.
        if NodeId::ALL.iter().filter(|node| can_vote(node)).count() < VoterSet::MAJORITY {
            let left = view.voters.0.iter().enumerate();
            let left = left.filter(|(node, id)| *node != voter.index() && id.is_some());
            let gone = left.count() < VoterSet::MAJORITY;
            blockers.push(Blocker::OthersNeeded { gone });
        }
        blockers
    }
}

/// Proposes a vote for a voter that the view does not record. Only if that voter is reachable: one that has gone could
/// not accept, and a node that decides alone would be left without a majority.
fn unrecorded_voter(cx: &Context<'_>, voters: &VoterSet) -> Option<Change> {
    let all = cx.others().chain([cx.me.node]);
    all.filter(|voter| voters.0[voter.index()].is_none())
        .find_map(|voter| {
            let id = cx.answering_store_id(voter)?;
            Some(Change::AddVoter { voter, id })
        })
}
