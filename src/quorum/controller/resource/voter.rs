//! This node as a Paxos acceptor for one resource, and the count of the voters that can form a quorum.
//!
//! Two data nodes and an arbitrator vote on the *view*, the numbered record of the Primary and the in-sync replicas. A
//! proposer, which may be this node, sends a Prepare and then an Accept under one *ballot*, the unique number of its
//! round. A positive answer leaves only once it is durable: a voter that forgot a promise in a crash could help to
//! elect two Primaries. For the same reason the view records the id of each voter's store, and a reinstalled node,
//! which answers with a new id, has no vote.
//!
//! A voter that was forced to decide alone, and does not serve, does not answer other nodes (`proposer/force.rs`).

use replicator::types::{Ballot, NodeId, View, VoterId, VoterSet};

use super::Resource;
use crate::controller::consensus::register::VoteResult;
use crate::controller::consensus::store::Dependent;
use crate::controller::context::{Context, Me};
use crate::controller::wire::message::Part;

impl Resource {
    /// Answers the Prepare of a node's round, which may be this node's own.
    pub(crate) fn on_prepare(&mut self, cx: &mut Context<'_>, from: NodeId, ballot: Ballot) {
        if from != cx.me.node {
            self.proposer.note_foreign_round(cx.now);
            if self.is_inactive_sole_voter(cx.me) {
                return;
            }
            self.proposer.yield_to(cx, ballot);
        }
        let mut result = VoteResult::Agreed;
        let version = self.store.change(|record| {
            result = record.acceptor.prepare(ballot, &cx.me.rules);
        });
        let resource = self.id;
        match result {
            VoteResult::Agreed => {
                // The answer names the view accepted so far, and is sent once the promise is durable. Later
                // acceptances have no lower ballot, so the round need not hear of them.
                let part = Part::Promise {
                    resource,
                    ballot,
                    accepted: self.record().acceptor.accepted,
                };
                self.store
                    .when_durable(version, Dependent::Reply { to: from, part });
            }
            VoteResult::Refused { promised } => self.refuse(cx, from, ballot, promised),
        }
    }

    /// Answers the Accept of a node's round, which may be this node's own.
    pub(crate) fn on_accept(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        ballot: Ballot,
        view: &View,
    ) {
        if from != cx.me.node {
            self.proposer.note_foreign_round(cx.now);
            // The view may be committed without this node hearing of it, so a later round should read the voters.
            self.proposer.suspect_newer_view();
            if self.is_inactive_sole_voter(cx.me) {
                return;
            }
        }
        let is_news = view.number > self.newest_number();
        let mut result = VoteResult::Agreed;
        let version = self.store.change(|record| {
            result = record.acceptor.accept(ballot, view, &cx.me.rules);
        });
        match result {
            VoteResult::Agreed => {
                if is_news {
                    self.postpone_takeover_for_new_primary(cx, view);
                }
                let part = Part::Accepted {
                    resource: self.id,
                    ballot,
                };
                self.store
                    .when_durable(version, Dependent::Reply { to: from, part });
            }
            VoteResult::Refused { promised } => {
                if !cx.me.node.is_data() && self.committed() == Some(*view) {
                    // The arbitrator had lost this committed view, and promised a higher ballot before a data node
                    // replayed the view to it.
                    (self.store).change(|record| record.acceptor.catch_up(ballot, view));
                }
                self.refuse(cx, from, ballot, promised);
            }
        }
    }

    /// The newest committed view and its Accept, to be replayed to the arbitrator with the store id `arbitrator`, in
    /// case it was restored from a backup. `None` if the view does not record that id, or if one voter decided it
    /// alone: then the arbitrator hears only of that voter's next view.
    pub(crate) fn view_to_replay(&self, me: &Me, arbitrator: VoterId) -> Option<[Part; 2]> {
        let (ballot, view) = self.record().acceptor.accepted?;
        let settled = self.committed_for_others(me) == Some(view)
            && view.voters.needed() == VoterSet::MAJORITY
            && view.voters.recognises(NodeId::ARBITRATOR, arbitrator);
        let resource = self.id;
        settled.then_some([
            Part::Learned { resource, view },
            Part::Accept {
                resource,
                ballot,
                view,
            },
        ])
    }

    /// Postpones any takeover, so that the peer has time to begin serving in `view` if that names it Primary. Not if
    /// the peer is silent: then the view is old, and the peer may be dead.
    pub(super) fn postpone_takeover_for_new_primary(&mut self, cx: &Context<'_>, view: &View) {
        let is_theirs = cx.me.node.is_data() && view.primary == cx.me.node.peer() && !view.held;
        if is_theirs && cx.hears_peer() {
            self.grant.expect_beacon(cx.now, &cx.me.timing);
        }
    }

    /// Answers `ballot` with a Nack. A refusal promises nothing, so it need not wait for the disk.
    fn refuse(&mut self, cx: &mut Context<'_>, from: NodeId, ballot: Ballot, promised: Ballot) {
        let part = Part::Nack {
            resource: self.id,
            ballot,
            promised,
        };
        if from == cx.me.node {
            self.on_reply(cx, from, cx.me.voter, &part);
        } else {
            cx.send(from, part);
        }
    }

    /// Number of votes that can change the newest view known here.
    pub(super) fn votes_needed(&self) -> usize {
        self.record()
            .newest()
            .map_or(VoterSet::MAJORITY, |view| view.voters.needed())
    }

    /// How many voters other than `dead` are seen and have a vote in the newest view. One whose store is new
    /// answers, but has no vote. Before the first view all count.
    pub(super) fn votes_seen(&self, cx: &Context<'_>, dead: Option<NodeId>) -> usize {
        let voters = self.record().newest().map(|view| view.voters);
        let votes = |node: &NodeId| {
            let present_id = cx.answering_store_id(*node).filter(|_| Some(*node) != dead);
            present_id.is_some_and(|id| voters.is_none_or(|voters| voters.recognises(*node, id)))
        };
        NodeId::ALL.iter().filter(|node| votes(node)).count()
    }

    /// Whether `voter` answers with another store than the newest view records.
    pub(super) fn store_was_replaced(&self, cx: &Context<'_>, voter: NodeId) -> bool {
        let recorded = self
            .record()
            .newest()
            .and_then(|view| view.voters.0[voter.index()]);
        let present_id = cx.answering_store_id(voter);
        present_id.is_some() && recorded.is_some() && present_id != recorded
    }

    /// Whether too few of the voters that the newest view records are left to change it, because others answer with new
    /// stores. A voter that is only silent may return.
    pub(super) fn has_lost_majority_for_good(&self, cx: &Context<'_>) -> bool {
        self.record().newest().is_some_and(|view| {
            let is_left = |node: &NodeId| {
                view.voters.0[node.index()].is_some() && !self.store_was_replaced(cx, *node)
            };
            let left = NodeId::ALL.iter().filter(|node| is_left(node)).count();
            left < view.voters.needed()
        })
    }
}
