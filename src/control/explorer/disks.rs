//! The disk of a Primary fails, and it goes on with its peer's (R18), under protocol C.
//!
//! The worst is assumed: the disk loses every write that it had, the metadata on it cannot record that, and after the
//! next restart it answers as if nothing had happened. The replica returns as a Secondary; that it is added again while
//! its node still serves is not in the model.

use replicator::types::{InSync, View};

use super::machine::{Action, Machine, Successor, node_id};
use super::state::{Kind, Node, Record, State};

impl Machine {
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
        // A Remove that was sent cannot be called back, and may leave this disk as the only one.
        next.excused |= !me.undecided.is_none() && me.undecided_kind == Kind::Remove;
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

    /// What an active node whose disk failed may want, as in `controller/resource/proposer/`. The engines prepare a
    /// Leave in a session.
    pub(super) fn wishes_without_disk(&self, me: &Node, active: &View) -> Vec<Kind> {
        let both = active.in_sync == InSync::BOTH;
        let leave = (both && me.session).then_some(Kind::Leave);
        let remove = (both && !self.rules.keep_peer).then_some(Kind::Remove);
        leave.into_iter().chain(remove).collect()
    }
}

/// If `view` has made the failed replica of its Primary the only one, it is recorded as one that lost its cache.
/// Otherwise no node could ever serve again.
pub(super) fn note_only_copy(primary: &mut Node, view: &View) {
    if primary.failed && view.in_sync == InSync::only(view.primary) {
        primary.record = Record {
            lost: true,
            ..Record::default()
        };
    }
}
