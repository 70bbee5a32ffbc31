//! The state-space reductions that the model checker of the failover protocol always applies: states that differ only
//! in irrelevant details become equal, so that a search gets further.
//!
//! For example, the Paxos-like protocol only compares *ballots*, the numbers of its voting rounds. So a state with the
//! ballots 3 and 7 behaves like one with 2 and 4, and both are renumbered to the same state.
//!
//! A state may represent another one if it simulates it: every sequence of steps from the other is also possible from
//! it. It may allow more than real nodes do, which could cause a false alarm, but never hides a violation. The model
//! relies on this here, and where it omits steps. (In a round, Prepare messages collect the voters' promises, and
//! Accept messages their votes. A *beacon* renews the Primary's lease, which the peer tracks as a *grant*.)
//!
//! | omitted | represented by |
//! |---|---|
//! | ballot numbers | their order and nodes; a new one may be anywhere above the promise of the node's own voter |
//! | a Prepare whose answer is lost | no promise: a message that the voter would have refused may be lost instead |
//! | a promise to a round that has left no trace | no promise, for the same reason |
//! | refusals, timeouts, yielding to another round | a round may be abandoned whenever the next one begins |
//! | lost answers to an Accept or a beacon | delivered ones: the proposer need not commit; a lease may expire at once |
//! | the expiry of a lease or a grant | expiry when a step needs it: ceasing to serve violates no invariant |
//! | under the asynchronous protocol A, a write that is not acknowledged yet | a write that is acknowledged at once |
//! | under protocol A, the wait for a peer that lost fewer writes | its timeout: a takeover may lose writes anyway |
//!
//! No test proves this table. But a reduction that hid much would let a mutant (a disabled safety rule) go unnoticed.
//! The reductions of `shortcuts.rs` are applied in addition, and are tested.

use super::machine::Machine;
use super::state::{Kind, Node, Rank, Sent, Stage, State, ViewIndex, Voter};

impl Machine {
    /// Rewrites `state` into its canonical form.
    pub(super) fn reduce(&self, state: &mut State) {
        // Unless this holds, a voter may still accept a message that it has already refused or accepted.
        let voters_remember = usize::from(state.wipes) >= self.scope.wipes
            && self.rules.ballots
            && self.rules.durable_votes;
        for node in 0..2 {
            if voters_remember && is_outvoted(state, node) {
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
fn is_outvoted(state: &State, node: usize) -> bool {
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

/// Gives the ballots in use the lowest even places in their order, which leaves a gap for a new ballot between any two.
/// A voter's promise is rounded down to the nearest ballot in use.
fn renumber(state: &mut State) {
    let [of_a, of_b] = used_places(state);
    let renumber = |rank: &mut Rank| {
        if *rank == Rank::NONE {
            return; // Most are, and counting bits takes time.
        }
        let up_to_rank = |places: u64| places & (u64::MAX >> (63 - rank.place()));
        let (of_a, of_b) = (up_to_rank(of_a), up_to_rank(of_b));
        let count = u8::try_from((of_a | of_b).count_ones()).expect("at most 64");
        // The node with the highest of these places owns the ballot.
        *rank = Rank::new(2 * count, usize::from(of_b > of_a));
    };
    each_ballot(state, renumber);
    for voter in state.voters.iter_mut().chain([&mut state.absent.store]) {
        renumber(&mut voter.promised);
    }
}

/// Place of the highest ballot in use.
pub(super) fn highest_place(state: &State) -> u8 {
    let (mut copy, mut highest) = (*state, 0);
    each_ballot(&mut copy, |rank| highest = highest.max(rank.place()));
    highest
}

/// For each node, the places of its ballots in use, as a bit mask.
fn used_places(state: &mut State) -> [u64; 2] {
    let mut used = [0; 2];
    each_ballot(state, |rank| used[rank.node()] |= 1 << rank.place());
    used.map(|places| places & !1)
}

/// Visits every ballot in use: those of running rounds, of Accepts that may still arrive, and of accepted views.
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
