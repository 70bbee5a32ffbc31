//! The safety invariants that the explorer, the model checker of the failover protocol, checks in every state.
//!
//! For example, if B has taken over while A's lease still runs, both could answer guests: [`Violation::TwoServers`].
//!
//! A *view* is the voters' numbered record of who is Primary and which replicas are in sync. A node's *gate* is open
//! while it may answer guests. A Primary is *strict* while its peer may be in sync, and then needs a lease and the
//! peer's acknowledgements. A forced promotion begins a new *lineage*, a separate history of the data. Sets of writes
//! are bit masks. The numbers of rules and promises refer to docs/dev/rules.md.

use replicator::types::View;
use thiserror::Error;

use super::machine::{Machine, node_id};
use super::mutants::Flaw;
use super::state::State;

/// A violated safety invariant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Violation {
    /// Two nodes could serve guests.
    #[error("two gates are open")]
    TwoServers,
    /// A node could serve without a write that was acknowledged.
    #[error("a node serves without an acknowledged write")]
    LostWrite,
    /// A node could serve from a replica that its view does not list as in sync, or after it has been replaced.
    #[error("a stale replica serves")]
    StaleServes,
    /// A node could serve without its peer, although a view that lists the peer as in sync may still be chosen.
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
    /// A write that the Primary's failed disk lacks was acknowledged, although a view that lists this disk as in sync
    /// may still be chosen.
    #[error("a write is acknowledged while a disk that failed may still be in sync")]
    AnsweredTooSoon,
    /// Under protocol B or C, an acknowledged write is lost after a single fault, in a view that is marked lossy. Or a
    /// Primary whose disk has failed gives up the peer's replica, which alone has the acknowledged writes.
    #[error("an acknowledged write is given up without need")]
    NeedlessLoss,
    /// A node could serve without a write that a guest has read.
    #[error("a node serves without a write that a guest has read")]
    LostRead,
    /// A bug in the explorer itself, not in the protocol: see [`compare`](super::compare()).
    #[error("the search with shortcuts does not come to this situation")]
    Skipped,
}

impl Machine {
    /// The first invariant that `state` violates.
    pub(super) fn check(&self, state: &State) -> Option<Violation> {
        let open = [self.is_open(state, 0), self.is_open(state, 1)];
        if open == [true, true] {
            // After a forced promotion, the old Primary may serve too if it needs no lease: it may not have learned of
            // the forced view yet. If it needs a lease it must not serve: the new Primary has waited for that lease to
            // expire, and grants no new one for the old view.
            let old = (0..2).find(|node| !state.nodes[*node].forced);
            let has_diverged = state.nodes[0].forced != state.nodes[1].forced;
            if !has_diverged || old.is_some_and(|node| self.is_strict(state, node)) {
                return Some(Violation::TwoServers);
            }
        }
        let mut serving = (0..2).filter(|node| open[*node]);
        let of_servers = serving.find_map(|node| self.check_server(state, node));
        of_servers.or_else(|| (0..2).find_map(|node| self.check_thaw(state, node, open[node])))
    }

    /// A frozen guest continues when the gate opens. Then the peer must not have become Primary since, even if it has
    /// crashed again and no two gates are ever open together (R25).
    fn check_thaw(&self, state: &State, node: usize, is_open: bool) -> Option<Violation> {
        if !is_open && self.flaw != Some(Flaw::ThawWithoutLease) {
            return None;
        }
        let own = self.table.view(state.nodes[node].active)?;
        let later = &state.chosen[usize::from(self.number(state.nodes[node].active)) + 1..];
        let mut later = later.iter().filter_map(|view| self.table.view(*view));
        later
            .any(|view| view.primary != own.primary && view.data_generation == own.data_generation)
            .then_some(Violation::StaleServes)
    }

    /// Checks a node whose gate is open.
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
        let is_solo = !self.is_strict(state, node);
        (is_solo && self.may_be_in_sync(state, 1 - node, &view)).then_some(Violation::LooseTooSoon)
    }

    /// Checks promise 5 when `node` acknowledges `write`: a failed disk that lacks the write must be out of the view
    /// first.
    pub(super) fn check_answer(&self, state: &State, node: usize, write: u8) -> Option<Violation> {
        let me = &state.nodes[node];
        let lacks = me.failed && me.data & write == 0;
        (lacks && self.may_be_in_sync(state, node, &self.table.get(me.active)))
            .then_some(Violation::AnsweredTooSoon)
    }

    /// Whether some majority of voters would now report a view in which `node` is in sync. Only views in the lineage of
    /// `own` count, since the others describe other data.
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
