//! Publishes whether both hosts have a guest's current definition, UEFI variables and TPM state.
//!
//! These files are not on the replicated volume, so the Primary transfers them separately. The result goes to the
//! board, the daemon's shared state, for `status`. The two queries at the end read from the board which node has the
//! newest state, and whether a node's heartbeats arrive.

use std::path::PathBuf;

use replicator::types::{NodeId, ResourceId, ViewNumber};
use twinblk_api::Problem;

use super::board::{BoardState, Publisher, subject};

/// The result of the last transfer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StateCopy {
    pub(crate) is_current: bool,
    /// Why it failed.
    pub(crate) error: Option<String>,
    /// Transfers have failed for a while, although the peer is heard.
    pub(crate) is_overdue: bool,
    /// Directory with a definition that was changed here, and replaced by the Primary's.
    pub(crate) replaced: Option<PathBuf>,
    /// What is lost on this host, or does not fit.
    pub(crate) problem: Option<Problem>,
}

/// Publishes the results of transfers.
pub(crate) struct StateCopies(Publisher<subject::StateCopies>);

impl StateCopies {
    pub(crate) fn new(publisher: Publisher<subject::StateCopies>) -> Self {
        Self(publisher)
    }

    /// A transfer has saved a definition that was changed here in the directory `backup`.
    pub(crate) fn note_replaced(&self, id: ResourceId, backup: Option<PathBuf>) {
        self.0.publish(|step| step.state_copy(id).replaced = backup);
    }

    pub(crate) fn note_problem(&self, id: ResourceId, problem: Option<Problem>) {
        self.0.publish(|step| step.state_copy(id).problem = problem);
    }

    /// Shows the result of a check. The saved definition stays as it is, since a transfer may just have set it, unless
    /// it is the one that was `removed`.
    pub(crate) fn note_checked(&self, id: ResourceId, copy: StateCopy, removed: Option<&PathBuf>) {
        self.0.publish(|step| {
            let known = step.state_copy(id);
            let replaced = known
                .replaced
                .take()
                .filter(|backup| Some(backup) != removed);
            *known = StateCopy {
                replaced,
                problem: known.problem.take(),
                ..copy
            };
        });
    }
}

/// Number and Primary of the newest view. After `secondary` it still names the node whose state is the newest.
pub(crate) fn primary_of(board: &BoardState, resource: ResourceId) -> Option<(ViewNumber, NodeId)> {
    let view = board.view(resource)?;
    Some((view.number, view.primary))
}

pub(crate) fn is_heard(board: &BoardState, node: NodeId) -> bool {
    (board.node.as_ref()).is_some_and(|own| own.voters[node.index()].seen)
}
