//! Makes states equal that differ only in what cannot matter, so that a search gets further.
//!
//! A state may stand for another one if everything that can follow the other can follow it, too. It may allow more
//! than real nodes do: that could only show a violation that is none, and never hide one. The model relies on this
//! here and in the steps that it leaves out:
//!
//! | left out | stands for it |
//! |---|---|
//! | numbers of ballots | their order and their nodes; a new one may be anywhere above the promise of the node's own voter |
//! | a Prepare whose answer is lost; a promise to a round that has left no trace | no promise: the voter may still lose what it would have refused |
//! | refusals, timeouts, giving way | a round may be given up whenever the next one begins |
//! | lost answers to an Accept or a beacon | the answer: the proposer need never commit, and the lease may end at once |
//! | the end of a lease or a grant | it ends when a step needs that; no promise breaks because a gate is shut |
//! | under protocol A, a write that is not acknowledged yet | one that is acknowledged at once |
//! | under protocol A, the wait for a peer that kept more | its end: a lossy view may lack writes anyway |
//!
//! No test proves this table. But a reduction that hides much lets a removed rule go unnoticed. Those of
//! `shortcuts.rs` come on top of it, and are tested.

use super::machine::Machine;
use super::state::{Kind, Node, Rank, Sent, Stage, State, ViewIndex, Voter};

impl Machine {
    pub(super) fn reduce(&self, state: &mut State) {
        // Otherwise a voter may still take what it has refused or accepted already.
        let voters_remember = usize::from(state.wipes) >= self.scope.wipes
            && self.rules.ballots
            && self.rules.durable_votes;
        for node in 0..2 {
            if voters_remember && is_hopeless(state, node) {
                state.nodes[node].stage = Stage::None;
            }
            state.nodes[node].granted &= state.nodes[1 - node].lease;
            forget_unused(&mut state.nodes[node]);
            let me = &mut state.nodes[node];
            if self.scope.wipes == 0 && me.accepted_by.count_ones() >= 2 {
                // Any majority proves the same.
                me.accepted_by = 0b111;
            }
        }
        if self.shortcuts {
            self.take_shortcuts(state);
        }
        if voters_remember {
            forget_settled(state);
        }
        renumber(state);
        state
            .sent
            .sort_unstable_by_key(|sent| core::cmp::Reverse(sent.ballot));
    }
}

/// Whether two voters have refused the round of `node`, or will.
fn is_hopeless(state: &State, node: usize) -> bool {
    let me = &state.nodes[node];
    let has_agreed = |voter: usize| match me.stage {
        Stage::Preparing => me.promises[voter].given,
        Stage::Accepting => me.accepted_by >> voter & 1 == 1,
        Stage::None | Stage::Draining => true,
    };
    let refuses = |voter: &usize| !has_agreed(*voter) && state.voters[*voter].promised > me.ballot;
    (0..3).filter(refuses).count() >= 2
}

/// Resets the fields that no step reads in this stage.
pub(super) fn forget_unused(node: &mut Node) {
    if node.stage == Stage::None {
        node.ballot = Rank::NONE;
    }
    if !matches!(node.stage, Stage::Draining | Stage::Accepting) {
        node.kind = Kind::Finish;
        node.proposed = ViewIndex::NONE;
    }
    if node.stage != Stage::Preparing {
        node.promises = Default::default();
        node.committed_at_begin = ViewIndex::NONE;
    }
    if node.stage != Stage::Accepting {
        node.accepted_by = 0;
        node.accepted_by_replaced = 0;
    }
    node.peer_has &= node.inflight;
    node.quiesced &= node.stopped;
    if node.queue == 0 {
        node.queue_view = 0;
    }
    if node.undecided.is_none() {
        node.undecided_kind = Kind::Finish;
    }
}

/// Removes each Accept that every voter has accepted already, or would refuse.
fn forget_settled(state: &mut State) {
    for sent in &mut state.sent {
        let is_settled =
            |voter: &Voter| voter.promised > sent.ballot || voter.accepted.ballot == sent.ballot;
        if state.voters.iter().all(is_settled) {
            *sent = Sent::default();
        }
    }
}

/// Gives the ballots that matter the lowest even places. A promise goes down to the next of them.
fn renumber(state: &mut State) {
    let [of_a, of_b] = used_places(state);
    let renumber = |rank: &mut Rank| {
        if *rank == Rank::NONE {
            return; // Most are, and counting bits takes time.
        }
        let up_to_it = |places: u64| places & (u64::MAX >> (63 - rank.place()));
        let (of_a, of_b) = (up_to_it(of_a), up_to_it(of_b));
        let count = u8::try_from((of_a | of_b).count_ones()).expect("at most 64");
        // The highest place among them decides whose it is.
        *rank = Rank::new(2 * count, usize::from(of_b > of_a));
    };
    each_ballot(state, renumber);
    for voter in state.voters.iter_mut().chain([&mut state.absent.store]) {
        renumber(&mut voter.promised);
    }
}

/// Place of the highest ballot that matters.
pub(super) fn highest_place(state: &State) -> u8 {
    let (mut copy, mut highest) = (*state, 0);
    each_ballot(&mut copy, |rank| highest = highest.max(rank.place()));
    highest
}

/// The places of each node's ballots that matter, as bits.
fn used_places(state: &mut State) -> [u64; 2] {
    let mut used = [0; 2];
    each_ballot(state, |rank| used[rank.node()] |= 1 << rank.place());
    used.map(|places| places & !1)
}

/// Visits every ballot of a round under way, of an Accept that may still arrive, and of an accepted view.
fn each_ballot(state: &mut State, mut visit: impl FnMut(&mut Rank)) {
    for voter in state.voters.iter_mut().chain([&mut state.absent.store]) {
        visit(&mut voter.accepted.ballot);
    }
    for node in &mut state.nodes {
        visit(&mut node.ballot);
        for promise in &mut node.promises {
            visit(&mut promise.accepted.ballot);
        }
    }
    for sent in &mut state.sent {
        visit(&mut sent.ballot);
    }
}
