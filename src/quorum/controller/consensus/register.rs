//! The register that holds a resource's *view*, the numbered record of which node is Primary and which replicas are in
//! sync. It is a compare-and-set cell on three voters: Paxos without a log. If the link between the data nodes breaks
//! and each proposes to continue without the other, at most one of the two views is committed.
//!
//! A *ballot* is the unique, ordered number of one attempt (a *round*). A view is *chosen* once a majority has accepted
//! it under one ballot. Each view lists the ids of the voters' stores, and a voter with another id has lost its state
//! and does not count. The *era* is the high part of a view number. It grows when an operator forces a promotion
//! without a quorum, and a later era outranks every ballot. R1 and R11 cite docs/dev/rules.md.
//!
//! Every voter runs an [`Acceptor`]; a node that wants to change the view runs a [`Round`]:
//!
//! ```text
//! proposer                                  voters (each persists before it answers, R1)
//!   Prepare(ballot) ───────────────────────▶  promise not to answer lower ballots
//!   ◀──────────────── Promise(last accepted)
//!   a majority: the highest accepted view is the current one
//!     not certainly chosen?  finish it: propose it again as it is
//!     chosen?                apply the proposal (view/) to it
//!   Accept(ballot, view) ──────────────────▶  accept unless a higher ballot was promised
//!   ◀──────────────────────────── Accepted
//!   a majority: the view is committed
//! ```
//!
//! Any two majorities share a voter, so a round sees every view that was chosen before it; and once a majority has
//! promised a higher round, a lower one cannot be chosen any more. But a view that a round does *not* see may still
//! be chosen: the third voter may have accepted it, and a later round may finish it. Only a newer committed view
//! rules that out.
//!
//! [`Rules`] has one switch for each safety rule. All are on in production; tests turn one off to show that it is
//! needed. `rare!` only marks a rare path for the simulator's coverage.

use replicator::types::{Ballot, CommittedView, NodeId, QuorumEvidence, View, VoterId, VoterSet};

use super::view::era;
use crate::controller::rules::Rules;

/// What a voter records durably for the register of a resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Acceptor {
    /// Lower ballots than this one are refused.
    pub promised: Ballot,
    /// The view accepted last, and its ballot.
    pub accepted: Option<(Ballot, View)>,
}

/// How an acceptor answers a ballot. The answer may be sent only once the acceptor is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteResult {
    /// It promised the ballot, or accepted its view.
    Agreed,
    /// It refused, since it has promised a higher ballot.
    Refused {
        /// The promised ballot.
        promised: Ballot,
    },
}

impl Acceptor {
    /// First phase: promises `ballot` unless a higher one was promised.
    pub fn prepare(&mut self, ballot: Ballot, rules: &Rules) -> VoteResult {
        if ballot < self.promised && rules.ballots {
            return VoteResult::Refused {
                promised: self.promised,
            };
        }
        self.promised = self.promised.max(ballot);
        VoteResult::Agreed
    }

    /// Second phase: accepts `view`, unless a higher ballot was promised or the view accepted before is of a later
    /// era.
    pub fn accept(&mut self, ballot: Ballot, view: &View, rules: &Rules) -> VoteResult {
        // A forced promotion is accepted by one node alone. Nodes that have not heard of it may hold a higher ballot,
        // and must not overwrite it with a view of the earlier era.
        let older = self
            .accepted
            .is_some_and(|(_, own)| era(view.number) < era(own.number));
        if (ballot < self.promised || older) && rules.ballots {
            replicator::rare!("an accept comes after a higher promise");
            return VoteResult::Refused {
                promised: self.promised,
            };
        }
        self.promised = self.promised.max(ballot);
        self.accepted = Some((ballot, *view));
        VoteResult::Agreed
    }

    /// Accepts `chosen`, which is known to be chosen by the round `ballot`, if the view accepted before is older. This
    /// is allowed even below the promised ballot. A promise only keeps this voter from helping to choose a view that
    /// the promised round did not see, and this view is chosen already.
    pub fn catch_up(&mut self, ballot: Ballot, chosen: &View) {
        let rank = |ballot: Ballot, view: &View| (era(view.number), ballot);
        let is_news =
            (self.accepted).is_none_or(|(own, view)| rank(own, &view) < rank(ballot, chosen));
        if is_news {
            replicator::rare!(
                "a voter catches up below its promise",
                if ballot < self.promised
            );
            self.promised = self.promised.max(ballot);
            self.accepted = Some((ballot, *chosen));
        }
    }
}

/// A voter's answer to a Prepare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Promise {
    /// Id of the voter's store.
    pub voter: VoterId,
    /// The view that the voter accepted last, and its ballot.
    pub accepted: Option<(Ballot, View)>,
}

/// One attempt of a proposer to change the view.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Round {
    /// The round's ballot, never used before.
    pub ballot: Ballot,
    /// The promises of the first phase, by [`NodeId`].
    pub promises: [Option<Promise>; 3],
    /// The view of the second phase, once its Accept may be sent.
    pub proposed: Option<View>,
    /// Ids of the voters that accepted that view, by [`NodeId`].
    pub accepted_by: [Option<VoterId>; 3],
}

/// What a majority of promises says about the register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Read {
    /// A majority answered, and none of its voters ever accepted a view.
    Empty,
    /// This view is certainly chosen.
    Chosen(CommittedView),
    /// This view may or may not be chosen: it must be finished before anything else.
    Unfinished(View),
}

impl Round {
    /// Begins with `ballot`: a Prepare must go to all voters.
    pub fn new(ballot: Ballot) -> Self {
        Self {
            ballot,
            promises: [None; 3],
            proposed: None,
            accepted_by: [None; 3],
        }
    }

    /// A voter promised this round's ballot.
    pub fn note_promise(&mut self, from: NodeId, promise: Promise) {
        self.promises[from.index()] = Some(promise);
    }

    /// Ids of the voters that have promised so far.
    pub fn met(&self) -> VoterSet {
        VoterSet(
            self.promises
                .map(|promise| promise.map(|promise| promise.voter)),
        )
    }

    /// What the promises say about the register; `None` until they come from a majority of the voters that count.
    pub fn read(&self, rules: &Rules) -> Option<Read> {
        let promises = || self.promises.iter().flatten();
        let highest = promises()
            .filter_map(|promise| promise.accepted)
            .max_by_key(|(ballot, view)| (era(view.number), *ballot));
        let Some((ballot, view)) = highest else {
            // Every voter counts only here, where no view exists yet that could list the voters.
            return (promises().count() >= VoterSet::MAJORITY).then_some(Read::Empty);
        };
        // A promise counts only if it comes from the store that the view lists. A recreated store has forgotten its
        // votes.
        let counts = |node: &NodeId| {
            self.promises[node.index()].is_some_and(|promise| {
                !rules.known_voters || view.voters.recognises(*node, promise.voter)
            })
        };
        if NodeId::ALL.iter().filter(|node| counts(node)).count() < view.voters.needed() {
            replicator::rare!("a majority has a voter that does not count (R11)", if promises().count() >= VoterSet::MAJORITY);
            return None;
        }
        let accepted_by = self.promises.map(|promise| {
            promise
                .filter(|promise| promise.accepted == Some((ballot, view)))
                .map(|promise| promise.voter)
        });
        let evidence = QuorumEvidence {
            ballot,
            accepted_by,
        };
        Some(match CommittedView::prove(view, evidence) {
            Some(committed) => Read::Chosen(committed),
            None => Read::Unfinished(view),
        })
    }

    /// Begins the second phase: an Accept must go to all voters.
    pub fn propose(&mut self, view: View) {
        assert!(self.proposed.is_none(), "a ballot proposes one view only");
        self.proposed = Some(view);
    }

    /// A voter accepted this round's view. Returns the proof once a majority did.
    pub fn note_accepted(&mut self, from: NodeId, voter: VoterId) -> Option<CommittedView> {
        let view = self.proposed?;
        self.accepted_by[from.index()] = Some(voter);
        CommittedView::prove(
            view,
            QuorumEvidence {
                ballot: self.ballot,
                accepted_by: self.accepted_by,
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use replicator::types::{InSync, ViewCause, ViewNumber};

    use super::*;
    use crate::controller::consensus::view::FORCE_ALONE_STEP;
    use crate::controller::tests::fixtures::{ballot, founded};

    const RULES: Rules = Rules::ALL;
    const VOTERS: [VoterId; 3] = [VoterId(1), VoterId(2), VoterId(3)];

    fn view(number: u64) -> View {
        View {
            number: ViewNumber(number),
            ..founded()
        }
    }

    fn promise(node: usize, accepted: Option<(Ballot, View)>) -> Promise {
        Promise {
            voter: VOTERS[node],
            accepted,
        }
    }

    #[test]
    fn an_acceptor_refuses_what_is_below_its_promise() {
        let mut acceptor = Acceptor::default();
        assert_eq!(acceptor.prepare(ballot(2, 0), &RULES), VoteResult::Agreed);
        let refused = VoteResult::Refused {
            promised: ballot(2, 0),
        };
        assert_eq!(acceptor.prepare(ballot(1, 1), &RULES), refused);
        assert_eq!(acceptor.accept(ballot(1, 1), &view(1), &RULES), refused);
        assert_eq!(acceptor.accepted, None);
        assert_eq!(
            acceptor.accept(ballot(2, 0), &view(1), &RULES),
            VoteResult::Agreed
        );
        assert_eq!(acceptor.prepare(ballot(2, 1), &RULES), VoteResult::Agreed);
        assert_eq!(acceptor.accepted, Some((ballot(2, 0), view(1))));
    }

    /// Nodes that did not hear of a forced view went on with higher ballots. It is still the newer one.
    #[test]
    fn a_later_era_outranks_every_ballot() {
        let forced = view(FORCE_ALONE_STEP);
        let mut acceptor = Acceptor::default();
        acceptor.accept(ballot(2, 0), &forced, &RULES);
        let refused = VoteResult::Refused {
            promised: ballot(2, 0),
        };
        assert_eq!(acceptor.accept(ballot(9, 1), &view(8), &RULES), refused);
        let mut round = Round::new(ballot(10, 0));
        round.note_promise(NodeId::A, promise(0, Some((ballot(9, 1), view(8)))));
        round.note_promise(NodeId::B, promise(1, Some((ballot(2, 0), forced))));
        assert_eq!(round.read(&RULES), Some(Read::Unfinished(forced)));
    }

    #[test]
    fn an_accept_that_outran_its_prepare_binds_like_one() {
        let mut acceptor = Acceptor::default();
        assert_eq!(
            acceptor.accept(ballot(5, 1), &view(1), &RULES),
            VoteResult::Agreed
        );
        assert_eq!(acceptor.promised, ballot(5, 1));
    }

    #[test]
    fn what_is_chosen_is_caught_up_with_below_a_promise_and_never_back() {
        let mut acceptor = Acceptor::default();
        acceptor.accept(ballot(2, 0), &view(1), &RULES);
        acceptor.prepare(ballot(9, 1), &RULES);
        acceptor.catch_up(ballot(4, 0), &view(2));
        assert_eq!(acceptor.accepted, Some((ballot(4, 0), view(2))));
        assert_eq!(acceptor.promised, ballot(9, 1));
        acceptor.catch_up(ballot(3, 0), &view(1));
        assert_eq!(acceptor.accepted, Some((ballot(4, 0), view(2))));
        acceptor.accept(ballot(9, 1), &view(3), &RULES);
        acceptor.catch_up(ballot(4, 0), &view(2));
        assert_eq!(acceptor.accepted, Some((ballot(9, 1), view(3))));
    }

    #[test]
    fn one_voter_is_no_majority() {
        let mut round = Round::new(ballot(3, 0));
        round.note_promise(NodeId::A, promise(0, None));
        assert_eq!(round.read(&RULES), None);
        round.note_promise(NodeId::A, promise(0, None));
        assert_eq!(round.read(&RULES), None);
        round.note_promise(NodeId::ARBITRATOR, promise(2, None));
        assert_eq!(round.read(&RULES), Some(Read::Empty));
        assert_eq!(
            round.met(),
            VoterSet([Some(VOTERS[0]), None, Some(VOTERS[2])])
        );
    }

    #[test]
    fn the_highest_accepted_view_is_the_current_one() {
        let mut round = Round::new(ballot(9, 1));
        round.note_promise(NodeId::A, promise(0, Some((ballot(2, 0), view(3)))));
        round.note_promise(NodeId::B, promise(1, Some((ballot(3, 1), view(2)))));
        assert_eq!(round.read(&RULES), Some(Read::Unfinished(view(2))));
    }

    #[test]
    fn a_view_that_a_majority_accepted_together_is_chosen() {
        let mut round = Round::new(ballot(9, 1));
        round.note_promise(NodeId::A, promise(0, Some((ballot(2, 0), view(3)))));
        round.note_promise(
            NodeId::ARBITRATOR,
            promise(2, Some((ballot(2, 0), view(3)))),
        );
        let Some(Read::Chosen(committed)) = round.read(&RULES) else {
            panic!("{:?}", round.read(&RULES));
        };
        assert_eq!(*committed.view(), view(3));
        assert_eq!(committed.evidence().ballot, ballot(2, 0));
    }

    #[test]
    fn the_same_view_under_two_ballots_is_not_certainly_chosen() {
        let mut round = Round::new(ballot(9, 1));
        round.note_promise(NodeId::A, promise(0, Some((ballot(2, 0), view(3)))));
        round.note_promise(NodeId::B, promise(1, Some((ballot(3, 1), view(3)))));
        assert_eq!(round.read(&RULES), Some(Read::Unfinished(view(3))));
    }

    #[test]
    fn a_wiped_voter_has_no_vote() {
        // The arbitrator lost its store. Its promise names no view, and must not help to overlook one.
        let mut round = Round::new(ballot(9, 1));
        round.note_promise(NodeId::B, promise(1, Some((ballot(2, 0), view(3)))));
        let wiped = Promise {
            voter: VoterId(0x99),
            accepted: None,
        };
        round.note_promise(NodeId::ARBITRATOR, wiped);
        assert_eq!(round.read(&RULES), None);
        round.note_promise(NodeId::A, promise(0, Some((ballot(2, 0), view(3)))));
        assert!(matches!(round.read(&RULES), Some(Read::Chosen(_))));
        round.propose(view(4));
        assert_eq!(round.note_accepted(NodeId::B, VOTERS[1]), None);
        assert_eq!(round.note_accepted(NodeId::ARBITRATOR, VoterId(0x99)), None);
        assert!(round.note_accepted(NodeId::A, VOTERS[0]).is_some());
    }

    #[test]
    fn acceptances_count_only_for_a_proposed_view() {
        let mut round = Round::new(ballot(9, 1));
        assert_eq!(round.note_accepted(NodeId::A, VOTERS[0]), None);
        assert_eq!(round.note_accepted(NodeId::B, VOTERS[1]), None);
        let next = View {
            in_sync: InSync::only(NodeId::A),
            cause: ViewCause::Removed,
            ..view(2)
        };
        round.propose(next);
        assert_eq!(round.note_accepted(NodeId::A, VOTERS[0]), None);
        let committed = round.note_accepted(NodeId::ARBITRATOR, VOTERS[2]);
        assert_eq!(committed.map(|committed| *committed.view()), Some(next));
    }
}
