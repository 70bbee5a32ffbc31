//! The model checker's steps for a Primary whose own disk fails, under the synchronous protocol C.
//!
//! Such a Primary continues on its peer's disk (R18 in docs/dev/rules.md). It must first commit a *Leave*, which takes
//! its own replica out of the *view*, the voters' record of who is Primary and in sync. Otherwise it could acknowledge
//! a write that only the peer has, restart, and serve its stale disk. It must never propose a *Remove*, which takes the
//! peer's replica out.
//!
//! The model assumes the worst: the disk loses all its writes, its metadata cannot record that, and after the next
//! restart it works as if nothing had happened. The replica returns as a Secondary. Adding it again while its node
//! still serves is not modelled.

use replicator::types::{InSync, View};

use super::machine::{Action, Machine, Successor, node_id};
use super::state::{Kind, Node, Record, State};

impl Machine {
    /// Adds the step in which the disk of `node` fails, if the node is active and both replicas are in sync.
    pub(super) fn fail(&self, state: &State, node: usize, out: &mut Vec<Successor>) {
        let me = &state.nodes[node];
        if usize::from(state.failures) >= self.scope.failures || me.failed {
            return;
        }
        if self
            .table
            .view(me.active)
            .is_none_or(|view| view.in_sync != InSync::BOTH)
        {
            return;
        }
        let mut next = *state;
        next.failures += 1;
        // An Accept of a Remove may still arrive, and leave this disk as the only copy. A loss is then allowed.
        next.loss_allowed |= !me.undecided.is_none() && me.undecided_kind == Kind::Remove;
        let me = &mut next.nodes[node];
        me.failed = true;
        me.data = 0;
        me.record.failed = self.rules.mark_twice;
        out.push((Action::Fail { node }, next, None));
    }

    /// Whether an active node whose disk failed may serve from its peer's: only after the Leave.
    pub(super) fn may_forward(&self, state: &State, node: usize) -> bool {
        let in_sync = self.table.get(state.nodes[node].active).in_sync;
        let has_left = !in_sync.contains(node_id(node));
        in_sync.contains(node_id(1 - node)) && (has_left || !self.rules.leave_first)
    }

    /// The view changes that an active node with a failed disk may propose, as in `controller/resource/proposer/`. A
    /// Leave needs a replication session, in which the engines prepare it. A Remove is offered only if the rule against
    /// it is disabled, to test the checker.
    pub(super) fn diskless_changes(&self, me: &Node, active: &View) -> Vec<Kind> {
        let both = active.in_sync == InSync::BOTH;
        let leave = (both && me.session).then_some(Kind::Leave);
        let remove = (both && !self.rules.keep_peer).then_some(Kind::Remove);
        leave.into_iter().chain(remove).collect()
    }
}

/// If `view` has made the Primary's failed replica the only copy, records it as having lost its cache instead of as
/// failed. Otherwise no node could ever serve again.
pub(super) fn note_only_copy(primary: &mut Node, view: &View) {
    if primary.failed && view.in_sync == InSync::only(view.primary) {
        primary.record = Record {
            lost: true,
            ..Record::default()
        };
    }
}
