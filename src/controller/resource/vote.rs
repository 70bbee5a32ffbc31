//! This node as a voter: answers to other nodes' rounds, and to its own.

use replicator::types::{Ballot, NodeId, View, VoterId, VoterSet};

use super::{Context, Me, Resource};
use crate::controller::consensus::register::VoteResult;
use crate::controller::consensus::store::Dependent;
use crate::controller::wire::message::Part;

impl Resource {
    /// Answers the Prepare of a node's round, which may be this node's own.
    pub(in super::super) fn on_prepare(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        ballot: Ballot,
    ) {
        if from != cx.me.node {
            self.others_round_at = cx.now;
            if self.is_idle_alone(cx.me) {
                return;
            }
            self.yield_to(cx, ballot);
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
    pub(in super::super) fn on_accept(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        ballot: Ballot,
        view: &View,
    ) {
        if from != cx.me.node {
            self.others_round_at = cx.now;
            self.may_be_behind = true;
            if self.is_idle_alone(cx.me) {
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
                    self.expect_primary(cx, view);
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
                    // The arbitrator forgot this view, and promised more before it was repeated to it.
                    (self.store).change(|record| record.acceptor.catch_up(ballot, view));
                }
                self.refuse(cx, from, ballot, promised);
            }
        }
    }

    /// The newest committed view and its Accept, to be repeated to the arbitrator with the id `arbitrator`. `None`
    /// if the view does not record that id, or if one voter decided it alone: then the arbitrator hears only of that
    /// voter's next view.
    pub(in super::super) fn settled(&self, me: &Me, arbitrator: VoterId) -> Option<[Part; 2]> {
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

    /// Gives the peer time to begin to serve in `view`, if it is its Primary. Not if the peer is silent: then the
    /// view is old news, and the peer may be dead.
    pub(super) fn expect_primary(&mut self, cx: &Context<'_>, view: &View) {
        let is_theirs = cx.me.node.is_data() && view.primary == cx.me.node.peer() && !view.held;
        let heard = || cx.peer().heard();
        if is_theirs && heard().is_some_and(|at| cx.now < at.plus(cx.me.timing.suspicion)) {
            self.grant.expect_beacon(cx.now, &cx.me.timing);
        }
    }

    /// A refusal promises nothing, so it need not wait for the disk.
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
}
