//! The promises, as properties of one state.

use replicator::types::View;
use thiserror::Error;

use super::machine::{Machine, node_id};
use super::state::State;

/// A promise that a state breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Violation {
    /// Two nodes could serve guests.
    #[error("two gates are open")]
    TwoServers,
    /// A node could serve without a write that was acknowledged.
    #[error("a node serves without an acknowledged write")]
    LostWrite,
    /// A node could serve in a view that leaves it out.
    #[error("a stale replica serves")]
    StaleServes,
    /// A node could serve without its peer although a view that counts on the peer may still be chosen.
    #[error("a Primary does without a peer that may still be in sync")]
    LooseTooSoon,
    /// Two different views with the same number are committed.
    #[error("two views have one number")]
    TwoViews,
    /// A majority of voters does not know a committed view.
    #[error("a majority forgot a committed view")]
    Forgotten,
    /// A write of an earlier session reached the disk of a Primary.
    #[error("a write of an old session landed on a Primary's disk")]
    LateWrite,
    /// A write that this disk lacks was acknowledged although a view that counts on this disk may still be chosen.
    #[error("a write is acknowledged while a disk that failed may still be in sync")]
    AnsweredTooSoon,
    /// Under protocol B or C, a lossy view lacks an acknowledged write after a single fault.
    #[error("an acknowledged write is given up without need")]
    NeedlessLoss,
    /// A node could serve without a write that a guest has read.
    #[error("a node serves without a write that a guest has read")]
    LostRead,
    /// No broken promise, but a mistake in the explorer: see [`compare`](super::compare()).
    #[error("the search with shortcuts does not come to this situation")]
    Skipped,
}

impl Machine {
    pub(super) fn check(&self, state: &State) -> Option<Violation> {
        let open = [self.is_open(state, 0), self.is_open(state, 1)];
        if open == [true, true] {
            // After a forced promotion both may serve if the other node needs no lease: it may not have heard of the
            // forced view yet. A node that needs a lease may not: the end of its lease was waited for, and none is
            // granted after the seal.
            let old = (0..2).find(|node| !state.nodes[*node].forced);
            let apart = state.nodes[0].forced != state.nodes[1].forced;
            if !apart || old.is_some_and(|node| self.is_strict(state, node)) {
                return Some(Violation::TwoServers);
            }
        }
        let mut serving = (0..2).filter(|node| open[*node]);
        serving.find_map(|node| self.check_server(state, node))
    }

    fn check_server(&self, state: &State, node: usize) -> Option<Violation> {
        let me = &state.nodes[node];
        let acked = if me.forced {
            state.acked_forced
        } else {
            state.acked
        };
        // A Primary without a disk serves from its peer's (R18).
        let holder = if me.failed { 1 - node } else { node };
        if acked & !state.nodes[holder].data != 0 {
            return Some(Violation::LostWrite);
        }
        if state.read & !state.nodes[holder].data != 0 {
            return Some(Violation::LostRead);
        }
        let view = self.table.get(me.active);
        if !view.in_sync.contains(node_id(holder)) {
            return Some(Violation::StaleServes);
        }
        let loose = !self.is_strict(state, node);
        (loose && self.may_be_in_sync(state, 1 - node, &view)).then_some(Violation::LooseTooSoon)
    }

    /// Promise 5, when `node` acknowledges `write`.
    pub(super) fn check_answer(&self, state: &State, node: usize, write: u8) -> Option<Violation> {
        let me = &state.nodes[node];
        let lacks = me.failed && me.data & write == 0;
        (lacks && self.may_be_in_sync(state, node, &self.table.get(me.active)))
            .then_some(Violation::AnsweredTooSoon)
    }

    /// Whether any two voters would now report to a proposer that `node` is in sync, in the lineage of `own`. A view
    /// of another lineage is about other data.
    fn may_be_in_sync(&self, state: &State, node: usize, own: &View) -> bool {
        let mut pairs = [(0, 1), (0, 2), (1, 2)].into_iter();
        pairs.any(|(first, second)| {
            let (one, other) = (&state.voters[first], &state.voters[second]);
            let highest = if one.accepted.ballot > other.accepted.ballot {
                one.accepted
            } else {
                other.accepted
            };
            let view = self.table.view(highest.view);
            view.is_some_and(|view| {
                self.has_vote(state, first, &view)
                    && self.has_vote(state, second, &view)
                    && view.data_generation == own.data_generation
                    && view.in_sync.contains(node_id(node))
            })
        })
    }
}
