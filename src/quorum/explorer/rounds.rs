//! The model checker's steps for one voting round, in which a node changes the *view*: the numbered record of who is
//! Primary and which replicas are in sync.
//!
//! The protocol is like Paxos, with three voters, and the decisions are made by the controller's production code. Each
//! step adds its possible next states to `out`. For example, B takes over from A like this:
//!
//! 1. `begin`: B picks a *ballot*, the number of its round.
//! 2. `prepare`: voters promise to refuse lower ballots, and report the view that they accepted last.
//! 3. `decide`: B reads the current view from a majority of promises. It finishes an undecided proposal if it finds
//!    one, and otherwise tries a change of its own.
//! 4. `drained`, only when it succeeds the peer: B has waited until its *grant* of A's lease expired, has *sealed*
//!    (refused for good) the old view, and has written its queued writes.
//! 5. `accept`: voters accept the new view. With a majority it is *chosen*.
//! 6. `commit`: B learns that, and is *activated*: it may serve.
//!
//! [`Kind`] lists the changes; an *Add* or *Remove* puts the peer into the in-sync set or takes it out. A *mutant* is a
//! run with one of the `rules` disabled, to test the checker. R9 and similar numbers refer to docs/dev/rules.md.

use replicator::types::{CommittedView, NodeId, View, ViewNumber, VoterSet};

use super::check::Violation;
use super::disks::note_only_copy;
use super::machine::{
    Action, FORCED_LINEAGE, Machine, NOW, Successor, end_session, expire_grant, node_id, to_u8,
    voter_id,
};
use super::reduce::highest_place;
use super::state::{
    Accepted, Kind, Node, PromiseNote, Rank, Record, Sent, Stage, State, ViewIndex, Voter,
    VoterIdentity,
};
use crate::controller::consensus::decision::{Outcome, Step};
use crate::controller::consensus::register::VoteResult;
use crate::controller::consensus::view::{Change, Proposal};

impl Machine {
    /// Begins a round, with any ballot above the promise of the node's own voter. A running round is abandoned.
    pub(super) fn begin(&mut self, state: &State, node: usize, out: &mut Vec<Successor>) {
        if usize::from(state.rounds) >= self.scope.rounds
            || self.candidate_changes(state, node).is_empty()
        {
            return;
        }
        if state.nodes[node].hung != 0 && self.rules.activation_waits {
            return;
        }
        let above = state.voters[node].promised.place() + 1;
        for place in (above..=highest_place(state) + 1).step_by(2) {
            let mut next = *state;
            next.rounds += 1;
            let me = &mut next.nodes[node];
            me.ballot = Rank::new(place, node);
            me.committed_at_begin = self.known_at_begin(state, node);
            me.stage = Stage::Preparing;
            me.promises = Default::default();
            // The node's own voter answers like the others. Losing that message would show nothing new.
            self.promise(&mut next, node, node);
            out.push((Action::Begin { node }, next, None));
        }
    }

    pub(super) fn prepare(&mut self, state: &State, node: usize, out: &mut Vec<Successor>) {
        if state.nodes[node].stage != Stage::Preparing {
            return;
        }
        for voter in (0..3).filter(|voter| *voter != node) {
            if self.is_redundant_promise(state, node, voter) {
                continue;
            }
            let mut next = *state;
            self.promise(&mut next, node, voter);
            if next != *state {
                out.push((Action::Prepare { node, voter }, next, None));
            }
        }
    }

    /// `voter` gets the Prepare of `node`, and `node` the answer.
    fn promise(&mut self, next: &mut State, node: usize, voter: usize) {
        let mut acceptor = self.acceptor(&next.voters[voter]);
        let result = acceptor.prepare(next.nodes[node].ballot.ballot(), &self.rules);
        self.keep(&mut next.voters[voter], &acceptor);
        if result == VoteResult::Agreed {
            next.nodes[node].promises[voter] = PromiseNote {
                given: true,
                replaced: next.voters[voter].replaced,
                accepted: next.voters[voter].accepted,
            };
        }
    }

    /// With a majority of promises, `node` reads the current view and chooses what to propose.
    pub(super) fn decide(&mut self, state: &State, node: usize, out: &mut Vec<Successor>) {
        let me = &state.nodes[node];
        let read = self.round(me).read(&self.rules);
        let Some(read) = read.and_then(|read| self.bypass_withdrawn(me, read)) else {
            return;
        };
        let mut next = *state;
        let mut action = Action::Decide { node, kind: None };
        match Step::after(read, &self.knowledge(state, node)) {
            Step::Contradiction => out.push((action, next, Some(Violation::Forgotten))),
            Step::Overtaken => {
                next.nodes[node].stage = Stage::None;
                out.push((action, next, None));
            }
            Step::Resolved(committed) => {
                next.nodes[node].stage = Stage::None;
                let kind = me.undecided_kind;
                let violation = self.committed(&mut next, node, committed, kind);
                out.push((action, next, violation));
            }
            Step::Finish {
                view,
                own,
                superseded,
            } => {
                if superseded {
                    self.step_down(&mut next, node);
                }
                let kind = if own { me.undecided_kind } else { Kind::Finish };
                self.propose(&mut next, node, &view, kind);
                out.push((action, next, None));
            }
            Step::Decide {
                current,
                superseded,
            } => {
                if superseded {
                    self.step_down(&mut next, node);
                }
                let mut violation = None;
                if let Some(view) = current {
                    // The promises may prove that the view is chosen, although no two voters ever held it at the same
                    // time.
                    let index = self.table.index(&view);
                    violation = self.choose(&mut next, index);
                    next.nodes[node].committed = index;
                }
                for kind in self.candidate_changes(&next, node) {
                    action = Action::Decide {
                        node,
                        kind: Some(kind),
                    };
                    let decided = self.try_change(&next, node, kind, current.as_ref());
                    out.push((action, decided, violation));
                }
            }
        }
    }

    /// The changes that `node` may attempt. `begin` starts no round if there are none.
    fn candidate_changes(&self, state: &State, node: usize) -> Vec<Kind> {
        let me = &state.nodes[node];
        let other = &state.nodes[1 - node];
        let Some(active) = self.table.view(me.active) else {
            let mut kinds = vec![Kind::Recover, Kind::Takeover];
            if me.stopped {
                kinds = vec![Kind::Hold];
            } else if self.scope.orders > 0 {
                kinds.extend([Kind::Resume, Kind::Claim]);
            }
            if !me.stopped && usize::from(state.forces) < self.scope.forces {
                kinds.push(Kind::Force);
            }
            return kinds;
        };
        if self.has_withdrawn(me) {
            // The controller commits the present view again first. Any other change is just as safe.
            return [vec![Kind::Finish], self.diskless_changes(me, &active)].concat();
        }
        if !me.undecided.is_none() {
            let change = self.change(state, node, me.undecided_kind);
            let retried = change.and_then(|change| change.retry(&self.rules));
            match retried {
                Some(Change::Remove { ends_add: true }) => return vec![Kind::EndAdd],
                Some(_) => return vec![me.undecided_kind],
                None => {} // A mutant assumes that the proposal has failed; see `try_change`.
            }
        }
        if me.add_sent != 0 && self.rules.end_undecided_add {
            return vec![Kind::EndAdd];
        }
        if me.failed {
            return self.diskless_changes(me, &active);
        }
        let mut kinds = self.voter_changes(state, node, &active);
        if active.in_sync.contains(node_id(1 - node)) {
            kinds.push(Kind::Remove);
        } else {
            // R19: the engines prepared the Add, nothing is missing and the lease holds.
            let equal = other.data & me.data == me.data && other.queue == 0;
            if me.add_ready && me.session && me.lease && (equal || !self.rules.add_when_equal) {
                kinds.push(Kind::Add);
            }
        }
        kinds
    }

    /// The changes of the voter set to try. An operator may declare any voter lost at any moment, rightly or not, and a
    /// vacant seat goes to the voter's current store.
    fn voter_changes(&self, state: &State, node: usize, active: &View) -> Vec<Kind> {
        if self.scope.wipes == 0 {
            return Vec::new();
        }
        let identity = |voter: usize, replaced| VoterIdentity {
            voter: u8::try_from(voter).expect("one of three"),
            replaced,
        };
        let all = (0..3).filter_map(|voter| {
            let is_replaced = state.voters[voter].replaced;
            match active.voters.0[voter] {
                None => Some(Kind::AddVoter(identity(voter, is_replaced))),
                Some(_) if self.has_vote(state, voter, active) => {
                    // The voter was silent for a while, and is taken for lost.
                    (voter != node).then(|| Kind::DismissVoter(identity(voter, is_replaced)))
                }
                Some(_) if self.rules.dismissed_first => {
                    Some(Kind::DismissVoter(identity(voter, !is_replaced)))
                }
                Some(_) => Some(Kind::AddVoter(identity(voter, is_replaced))),
            }
        });
        all.collect()
    }

    /// The state after `node` has attempted a change of this `kind` to the view `current`. If the change is not
    /// allowed, the round ends.
    fn try_change(
        &mut self,
        state: &State,
        node: usize,
        kind: Kind,
        current: Option<&View>,
    ) -> State {
        let mut next = *state;
        if let (Kind::Finish, Some(view)) = (kind, current) {
            self.propose(&mut next, node, view, kind);
            return next;
        }
        let me = &mut next.nodes[node];
        if !me.active.is_none() && !me.undecided.is_none() && !self.rules.end_undecided_add {
            // A mutant: the round did not see the Add, so the node assumes that it has failed, and stops waiting for
            // the peer's acknowledgements.
            me.undecided = ViewIndex::NONE;
            me.strict_add = false;
        }
        me.stage = Stage::None;
        let Some(change) = self.allowed_change(state, node, kind, current) else {
            return next;
        };
        let proposal = Proposal {
            node: node_id(node),
            voter: voter_id(node, state.voters[node].replaced),
            change,
        };
        let Ok(view) = proposal.apply(current, &self.rules) else {
            next.nodes[node].undecided = ViewIndex::NONE;
            return next;
        };
        next.forces += u8::from(kind == Kind::Force);
        if change.takes_over_from_peer() {
            self.begin_drain(&mut next, node, &view, kind);
        } else {
            self.propose(&mut next, node, &view, kind);
        }
        next
    }

    /// Seals the predecessor of `view`, and ends the peer's replication session. Unless the peer is known to have
    /// stopped, the grant expires first.
    fn begin_drain(&mut self, next: &mut State, node: usize, view: &View, kind: Kind) {
        let seal = ViewNumber(view.number.0 - 1);
        let mut grant = self.grant(&next.nodes[node]);
        let rules = match kind {
            Kind::Force => self.rules.of_force(),
            _ => self.rules,
        };
        if kind == Kind::Claim || self.peer_has_left(&next.nodes[node], seal) {
            // No wait is needed: a Primary stops serving before it hands over, or marks its view as held (stopped).
            grant.seal_handed_over(seal, &rules);
        } else if !grant.seal_if_over(NOW, seal, &rules) {
            expire_grant(next, node);
            grant = self.grant(&next.nodes[node]);
            assert!(grant.seal_if_over(NOW, seal, &rules), "it has ended");
        }
        let proposed = self.table.index(view);
        let me = &mut next.nodes[node];
        me.seal = to_u8(grant.seal().0);
        me.stage = Stage::Draining;
        me.kind = kind;
        me.proposed = proposed;
        end_session(&mut next.nodes[1 - node]);
    }

    /// Once its queued writes are on disk, `node` makes its seal durable and sends its proposal.
    pub(super) fn drained(&mut self, state: &State, node: usize, out: &mut Vec<Successor>) {
        let me = &state.nodes[node];
        if me.queue != 0 && self.rules.drain {
            return;
        }
        let mut next = *state;
        if self.rules.durable_seal {
            next.nodes[node].seal_on_disk = me.seal;
        }
        let view = self.table.get(me.proposed);
        self.propose(&mut next, node, &view, me.kind);
        out.push((Action::Drained { node }, next, None));
    }

    /// Sends the Accept message for `view`.
    fn propose(&mut self, next: &mut State, node: usize, view: &View, kind: Kind) {
        let index = self.table.index(view);
        let me = &mut next.nodes[node];
        me.stage = Stage::Accepting;
        me.kind = kind;
        me.proposed = index;
        if kind != Kind::Finish {
            me.undecided = index;
            me.undecided_kind = kind;
        }
        if kind == Kind::Add {
            me.add_sent = to_u8(view.number.0);
        }
        let ballot = me.ballot;
        let free = next.sent.iter_mut().find(|sent| sent.ballot == Rank::NONE);
        *free.expect("a slot for each round of the scope") = Sent {
            ballot,
            view: index,
        };
    }

    /// `voter` gets an Accept. Its answer may reach the proposer from now on.
    pub(super) fn accept(
        &mut self,
        state: &State,
        slot: usize,
        voter: usize,
        out: &mut Vec<Successor>,
    ) {
        let sent = state.sent[slot];
        let view = self.table.get(sent.view);
        let mut acceptor = self.acceptor(&state.voters[voter]);
        if acceptor.accept(sent.ballot.ballot(), &view, &self.rules) != VoteResult::Agreed {
            return;
        }
        let mut next = *state;
        self.keep(&mut next.voters[voter], &acceptor);
        let violation = self.note_chosen(&mut next, sent);
        let counts = self.has_vote(state, voter, &view);
        let waits = |proposer: &&mut Node| {
            proposer.ballot == sent.ballot && proposer.stage == Stage::Accepting
        };
        // If both the old and the new store of a voter answer, the answer that does not count may be lost.
        if let Some(proposer) = next.nodes.iter_mut().find(waits)
            && (counts || proposer.accepted_by >> voter & 1 == 0)
        {
            proposer.accepted_by |= 1 << voter;
            proposer.accepted_by_replaced &= !(1 << voter);
            proposer.accepted_by_replaced |= u8::from(state.voters[voter].replaced) << voter;
        }
        if next != *state {
            out.push((Action::Accept { slot, voter }, next, violation));
        }
    }

    /// The answers to the Accept of `node` reach it, if they prove a commit.
    pub(super) fn commit(&mut self, state: &State, node: usize, out: &mut Vec<Successor>) {
        let me = &state.nodes[node];
        let mut round = self.round(me);
        let answers = (0..3).filter(|voter| me.accepted_by >> voter & 1 == 1);
        let mut proofs = answers.filter_map(|voter| {
            let replaced = me.accepted_by_replaced >> voter & 1 == 1;
            round.note_accepted(NodeId::ALL[voter], voter_id(voter, replaced))
        });
        if let Some(committed) = proofs.next() {
            let mut next = *state;
            next.nodes[node].stage = Stage::None;
            let violation = self.committed(&mut next, node, committed, me.kind);
            out.push((Action::Commit { node }, next, violation));
        }
    }

    /// Notes the view as chosen if a majority of its recorded voters holds it under one ballot.
    fn note_chosen(&mut self, next: &mut State, sent: Sent) -> Option<Violation> {
        let view = self.table.get(sent.view);
        let accepted = Accepted {
            ballot: sent.ballot,
            view: sent.view,
        };
        let holds = |voter: usize, store: &Voter| {
            let id = voter_id(voter, store.replaced);
            store.accepted == accepted && view.voters.recognises(NodeId::ALL[voter], id)
        };
        // The vote of a lost store still counts, and the store may come back.
        let held = |voter: usize| {
            usize::from(next.absent.voter) == voter + 1 && holds(voter, &next.absent.store)
        };
        let votes = (0..3).filter(|voter| holds(*voter, &next.voters[*voter]) || held(*voter));
        if votes.count() < VoterSet::MAJORITY {
            return None;
        }
        self.choose(next, sent.view)
    }

    /// Records `view` as chosen. Another chosen view with the same number is a violation.
    fn choose(&mut self, next: &mut State, view: ViewIndex) -> Option<Violation> {
        let number = usize::from(to_u8(self.table.get(view).number.0));
        let known = &mut next.chosen[number];
        if !known.is_none() && *known != view {
            return Some(Violation::TwoViews);
        }
        *known = view;
        None
    }

    /// Applies a view that the round of `node` has committed: the node is activated, continues, steps down or only
    /// learns it.
    fn committed(
        &mut self,
        next: &mut State,
        node: usize,
        committed: CommittedView,
        kind: Kind,
    ) -> Option<Violation> {
        let view = *committed.view();
        let index = self.table.index(&view);
        let mut violation = self.choose(next, index);
        let own = self.change(next, node, kind);
        let accepted = self.table.view(next.voters[node].accepted.view);
        let newest = accepted.map_or(ViewNumber::NONE, |view| view.number);
        let known = self.table.view(next.nodes[node].committed);
        let outcome = Outcome::of(committed, &self.knowledge(next, node), own, newest);
        let me = &mut next.nodes[node];
        me.undecided = ViewIndex::NONE;
        if view.number.0 >= u64::from(me.add_sent) {
            me.add_sent = 0;
        }
        if known.is_none_or(|known| known.number < view.number) {
            me.committed = index;
        }
        match outcome {
            Outcome::Activate(_) if me.stopped => {}
            Outcome::Activate(_) => {
                self.activate(next, node, index);
                violation = violation.or(self.accept_loss(next, node, &view));
            }
            Outcome::Continue => {
                me.active = index;
                me.add_ready = false;
                if matches!(kind, Kind::Add | Kind::Remove | Kind::EndAdd) {
                    me.strict_add = false;
                }
                if matches!(kind, Kind::Remove | Kind::EndAdd) {
                    end_session(me);
                }
                note_only_copy(me, &view);
            }
            Outcome::StepDown => self.step_down(next, node),
            Outcome::Learn => {
                if kind == Kind::Hold {
                    me.stopped = false;
                }
            }
        }
        violation
    }

    pub(super) fn activate(&self, next: &mut State, node: usize, view: ViewIndex) {
        let me = &mut next.nodes[node];
        me.active = view;
        // Unless a store can be lost, the seal carries the same information, and this field would only multiply states.
        if self.scope.wipes > 0 {
            me.last_view = to_u8(self.table.get(view).number.0);
        }
        me.record = Record::default();
        me.forced = self.table.get(view).data_generation == FORCED_LINEAGE;
        me.lease = false;
        me.strict_add = false;
        me.add_sent = 0;
        end_session(me);
    }

    /// Steps down; what is in flight is never answered (R9).
    pub(super) fn step_down(&self, next: &mut State, node: usize) {
        let me = &mut next.nodes[node];
        me.active = ViewIndex::NONE;
        me.lease = false;
        me.strict_add = false;
        me.add_sent = 0;
        me.undecided = ViewIndex::NONE;
        end_session(me);
        if self.rules.drop_inflight {
            me.inflight = 0;
        }
    }
}
