//! More states that stand for others, beyond `reduce.rs`. They make a search with crashes many times smaller.
//!
//! The same holds as there: a state may stand for another one if everything that can follow the other can follow it,
//! too. Each function says why that is so. Unlike those of `reduce.rs` these can be switched off, so `compare.rs` can
//! check them: the search with shortcuts must come to every situation that the plain one comes to.
//!
//! A trace does not show the steps that are taken here: a lease and a session may be there without a line that says so.

use super::Scope;
use super::machine::{Machine, end_session};
use super::state::{Accepted, Node, PromiseNote, Rank, Sent, Stage, State, ViewIndex, Voter};

/// Index of the voter that is no data node.
const ARBITRATOR: usize = 2;

impl Machine {
    pub(super) fn take_shortcuts(&self, state: &mut State) {
        self.forget_dead_writes(state);
        for node in 0..2 {
            if self.hears_when_needed(&state.nodes[node]) {
                state.nodes[node].committed = ViewIndex::NONE;
            }
            if self.has_plain_register() {
                self.keep_only_the_read(&mut state.nodes[node], node);
            }
        }
        if self.has_plain_register() {
            self.forget_dead_seals(state);
            self.forget_stale_votes(state);
        }
        for node in 0..2 {
            self.renew_lease(state, node);
            self.reconnect(state, node);
        }
    }

    /// Whether the state leaves open which committed view the node knows.
    ///
    /// A node that does not serve may hear of any chosen view at any time, and that changes nothing but what it knows.
    /// So each step that depends on this is tried with each view, and with none ([`Self::with_any_news`]). That allows
    /// more than real nodes do: these forget only in a crash. Not under protocol A, where a demotion depends on it, too.
    pub(super) fn hears_when_needed(&self, node: &Node) -> bool {
        self.shortcuts && self.rules.own_commit && !self.answers_ahead() && node.active.is_none()
    }

    /// Calls `step` with `state`, and with each state in which `node` knows another view that it may know.
    pub(super) fn with_any_news(
        &mut self,
        state: &State,
        node: usize,
        mut step: impl FnMut(&mut Self, &State),
    ) {
        step(self, state);
        if self.hears_when_needed(&state.nodes[node]) {
            let mut informed = *state;
            for view in state.chosen.into_iter().filter(|view| !view.is_none()) {
                informed.nodes[node].committed = view;
                step(self, &informed);
            }
        }
    }

    /// The view that a round which begins now is checked against: a read of an older one is a violation.
    ///
    /// The newest chosen one stands for any that the node knows. It asks the most of the voters. And a force is about
    /// this view, and applies only if the round reads it: then it was the newest one.
    pub(super) fn known_at_begin(&self, state: &State, node: usize) -> ViewIndex {
        match self.shortcuts {
            true => newest_chosen(state),
            false => state.nodes[node].committed,
        }
    }

    /// Whether a promise of `voter` could show nothing new.
    ///
    /// With a third promise a round reads what it would with its own voter's and one of the others, and the remaining
    /// one need never have promised. That is not so only if the two others agree on a view that its own voter lacks.
    pub(super) fn is_needless_promise(&self, state: &State, node: usize, voter: usize) -> bool {
        let notes = &state.nodes[node].promises;
        let (own, second) = (notes[node], notes[3 - node - voter]);
        let confirms = second.accepted.ballot > own.accepted.ballot
            && second.accepted == state.voters[voter].accepted;
        self.has_plain_register() && (notes[voter].given || (second.given && !confirms))
    }

    /// Whether all voters count and keep their word, and only its own round activates a node. The shortcuts for votes
    /// and seals rely on that.
    fn has_plain_register(&self) -> bool {
        let rules = &self.rules;
        let keep_their_word = rules.ballots && rules.durable_votes && self.scope.wipes == 0;
        self.shortcuts && keep_their_word && rules.own_commit
    }

    /// Of a majority of promises only the highest acceptance counts, and whether two of them have it. Who gave them
    /// matters only while a third one may follow ([`Self::is_needless_promise`]).
    fn keep_only_the_read(&self, me: &mut Node, node: usize) {
        if me.promises.iter().filter(|note| note.given).count() < 2 {
            return;
        }
        let highest = highest_noted(me);
        let has_it = me.promises.map(|note| note.accepted == highest);
        let is_proven = has_it.iter().filter(|it| **it).count() >= 2;
        for (voter, note) in me.promises.iter_mut().enumerate() {
            let tells_it = is_proven || has_it[voter];
            *note = PromiseNote {
                given: note.given || is_proven || has_it[node],
                replaced: false,
                accepted: if tells_it { highest } else { Accepted::NONE },
            };
        }
        // The read has passed the check against this view, and passes it against itself. Only a force asks again.
        if self.scope.forces == 0 && self.number(highest.view) >= self.number(me.committed_at_begin)
        {
            me.committed_at_begin = highest.view;
        }
    }

    /// The lowest number of a view in which `node` may still be activated: one that it has proposed, or the successor
    /// of one that it will read. A round that reads an older view than was chosen at its beginning is a violation.
    fn next_activation(&self, state: &State, node: usize) -> u8 {
        let me = &state.nodes[node];
        let read = match me.stage {
            Stage::Preparing => me.committed_at_begin,
            _ => newest_chosen(state),
        };
        let proposed = [me.proposed, me.undecided].into_iter();
        let numbers = proposed
            .filter(|view| !view.is_none())
            .map(|view| self.number(view));
        let newest = self.number(newest_chosen(state));
        numbers.fold(self.number(read).min(newest) + 1, u8::min)
    }

    /// A seal is only compared with the view in which the peer is active. It is dead once all such views are newer.
    fn forget_dead_seals(&self, state: &mut State) {
        for node in 0..2 {
            if state.nodes[node].seal == 0 {
                continue;
            }
            let mut lowest = self.next_activation(state, 1 - node);
            let active = state.nodes[1 - node].active;
            if !active.is_none() {
                lowest = lowest.min(self.number(active));
            }
            let me = &mut state.nodes[node];
            for seal in [&mut me.seal, &mut me.seal_on_disk] {
                if *seal < lowest {
                    *seal = 0;
                }
            }
        }
    }

    /// Forgets an acceptance below [`stale_below`]: no round will read it, and it helps to choose nothing. And forgets an
    /// Accept that could only put such an acceptance in place of a forgotten one; its promise would only take choices
    /// away.
    ///
    /// A data node also looks at what its own voter has accepted, to see whether it was replaced before it is
    /// activated, and in [`Scope::has_facts`] to decide about a promotion. So there only views are forgotten that are
    /// too old for the first, and none in the second case.
    fn forget_stale_votes(&self, state: &mut State) {
        let limit = stale_below(state);
        let before = *state;
        let is_unseen = |voter: usize, view: ViewIndex| {
            voter == ARBITRATOR
                || (!self.scope.has_facts()
                    && self.number(view) <= self.next_activation(&before, voter))
        };
        let is_stale = |ballot: Rank| ballot != Rank::NONE && ballot < limit;
        for (index, voter) in state.voters.iter_mut().enumerate() {
            if is_stale(voter.accepted.ballot) && is_unseen(index, voter.accepted.view) {
                voter.accepted = Accepted::NONE;
            }
        }
        for sent in state.sent.iter_mut().filter(|sent| is_stale(sent.ballot)) {
            let changes_nothing = |(index, voter): (usize, &Voter)| {
                voter.promised > sent.ballot
                    || (voter.accepted == Accepted::NONE && is_unseen(index, sent.view))
            };
            if state.voters.iter().enumerate().all(changes_nothing) {
                *sent = Sent::default();
            }
        }
    }

    /// If no write was acknowledged, and none can be any more or is on its way, the disks differ only in what nobody
    /// asks for. That can only keep an Add waiting. The state before the first write stands for this one.
    fn forget_dead_writes(&self, state: &mut State) {
        let is_asked_for = self.scope.has_facts() || self.scope.io;
        if is_asked_for || usize::from(state.writes) < self.scope.writes {
            return;
        }
        let [one, other] = state.nodes.map(|node| node.inflight | node.queue);
        if state.acked | state.acked_forced | one | other == 0 {
            state.writes = 0;
            for node in &mut state.nodes {
                node.data = 0;
            }
        }
    }

    /// A node that can get a lease has it at once. No step needs a gate to be shut, an open one has more promises to
    /// keep, and lease and grant end when a step needs that.
    fn renew_lease(&self, state: &mut State, node: usize) {
        if !state.nodes[node].lease
            && let Some(next) = self.after_beacon(state, node)
            && next.nodes[node].lease
        {
            *state = next;
        }
    }

    /// A session that changes nothing else begins at once, if it may be cut again at any time. It prevents no step, so
    /// each step without it is that step and then a cut.
    fn reconnect(&self, state: &mut State, node: usize) {
        if self.scope.cuts == Scope::ANY
            && let Some(next) = self.after_connect(state, node)
        {
            let mut cut = next;
            end_session(&mut cut.nodes[node]);
            if cut == *state {
                *state = next;
            }
        }
    }
}

/// Two voters have accepted this ballot or a higher one, so every majority reports one of these. And no round under way
/// has a lower ballot, or may still compare a lower acceptance with another one.
fn stale_below(state: &State) -> Rank {
    let mut accepted = state.voters.map(|voter| voter.accepted.ballot);
    accepted.sort_unstable();
    let needs = |me: &Node| match me.stage {
        Stage::None => None,
        Stage::Accepting if me.accepted_by == 0b111 => None,
        Stage::Preparing if me.promises.iter().any(|note| !note.given) => {
            Some(highest_noted(me).ballot)
        }
        Stage::Preparing | Stage::Draining | Stage::Accepting => Some(me.ballot),
    };
    let rounds = state.nodes.iter().filter_map(needs);
    rounds.fold(accepted[1], Rank::min)
}

/// The highest acceptance that the promises to a round tell of.
fn highest_noted(me: &Node) -> Accepted {
    let all = me.promises.iter().map(|note| note.accepted);
    all.max_by_key(|accepted| accepted.ballot)
        .expect("there are three")
}

fn newest_chosen(state: &State) -> ViewIndex {
    let mut chosen = state.chosen.into_iter();
    chosen
        .rfind(|view| !view.is_none())
        .expect("view 1 is chosen")
}
