//! The model checker's steps for a Primary that withdraws a proposal (R24 in docs/dev/rules.md).
//!
//! The Primary has proposed a *Remove*, which takes its peer out of the *view*, the voters' record of who is Primary
//! and in sync. Then its own disk fails. Its Accept may still arrive anywhere, and the peer may finish the view. But
//! the Primary's own rounds must bypass it if they can, which the production code of [`Bypass`] decides.
//!
//! The controller withdraws other proposals in the same way. They are not modelled: a bypass reads a majority like any
//! other round, whatever the view says.

use replicator::types::InSync;

use super::check::Violation;
use super::machine::{Machine, node_id};
use super::mutants::Flaw;
use super::state::{Kind, Node, Stage, State};
use crate::controller::consensus::bypass::Bypass;
use crate::controller::consensus::register::Read;

impl Machine {
    /// Whether `me` has sent a Remove that it withdraws if its disk fails.
    pub(super) fn may_withdraw(&self, me: &Node) -> bool {
        let is_open = !me.undecided.is_none() && me.undecided != me.committed;
        self.scope.failures > 0 && is_open && me.undecided_kind == Kind::Remove
    }

    pub(super) fn has_withdrawn(&self, me: &Node) -> bool {
        me.failed && self.may_withdraw(me) && self.flaw != Some(Flaw::NoRecheck)
    }

    /// What the round of `me` acts on instead of `read`; `None` while it waits for the third promise.
    pub(super) fn bypass_withdrawn(&self, me: &Node, read: Read) -> Option<Read> {
        let withdrawn = self.table.view(me.undecided);
        let withdrawn = withdrawn.filter(|_| self.has_withdrawn(me));
        let Some(view) = withdrawn.filter(|view| read == Read::Unfinished(*view)) else {
            return Some(read);
        };
        let committed = self.table.get(me.active);
        match Bypass::of(&self.round(me), &view, &committed, &self.rules) {
            Bypass::Found(other) => Some(other),
            Bypass::Closed => Some(read),
            Bypass::Open if self.flaw == Some(Flaw::HastyBypass) => {
                Some(Read::Unfinished(committed))
            }
            Bypass::Open => None,
        }
    }

    /// Checks the Accept that `node` has just sent, if any. With a failed disk it must not take the peer out of the
    /// view, unless another voter has accepted that before, or has moved on to a higher ballot since.
    pub(super) fn check_proposal(&self, state: &State, node: usize) -> Option<Violation> {
        let me = &state.nodes[node];
        if !me.failed || me.stage != Stage::Accepting {
            return None;
        }
        let drops_peer = self.table.view(me.active)?.in_sync == InSync::BOTH
            && self.table.get(me.proposed).in_sync == InSync::only(node_id(node));
        let is_free = |voter: usize| {
            let voter = &state.voters[voter];
            voter.accepted.view != me.proposed && voter.promised <= me.ballot
        };
        let is_avoidable = !state.chosen.contains(&me.proposed)
            && (0..3).filter(|voter| *voter != node).all(is_free);
        (drops_peer && is_avoidable).then_some(Violation::NeedlessLoss)
    }
}
