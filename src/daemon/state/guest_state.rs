//! Publishes whether both hosts have a guest's current definition, UEFI variables and TPM state.
//!
//! These files are not on the replicated volume, so the Primary transfers them separately. The result goes to the
//! board, the daemon's shared state, for `status`. The queries at the end read from the board which node has the
//! newest state, and whether a node's heartbeats arrive.
//!
//! A [`Publisher`] is the exclusive right to write some fields of the board. Its `publish` runs a closure as one
//! *step*: with the board locked, and waking the threads that wait for a change.

use std::path::PathBuf;

use replicator::types::{NodeId, ResourceId, ViewNumber};
use twinblk_api::Problem;

use super::board::{BoardState, Probed, Publisher, subject};

/// The result of the last transfer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StateCopy {
    /// Both hosts have the same state.
    pub(crate) is_current: bool,
    /// Why it failed.
    pub(crate) error: Option<String>,
    /// Transfers have failed for a while, although the peer is heard.
    pub(crate) is_overdue: bool,
    /// The directory with the backup of a definition that somebody had edited on this host, and that the Primary's has
    /// since overwritten.
    pub(crate) replaced: Option<PathBuf>,
    /// The problem to show if a state file is lost on this host, or does not fit the guest.
    pub(crate) problem: Option<Problem>,
}

/// Publishes the results of transfers.
pub(crate) struct StateCopies(Publisher<subject::StateCopies>);

impl StateCopies {
    pub(crate) fn new(publisher: Publisher<subject::StateCopies>) -> Self {
        Self(publisher)
    }

    /// Records that a transfer has overwritten a locally edited definition, after saving it in the directory `backup`.
    pub(crate) fn note_replaced(&self, id: ResourceId, backup: Option<PathBuf>) {
        self.0.publish(|step| step.state_copy(id).replaced = backup);
    }

    pub(crate) fn note_problem(&self, id: ResourceId, problem: Option<Problem>) {
        self.0.publish(|step| step.state_copy(id).problem = problem);
    }

    /// Publishes `copy`, the result of a periodic check, but keeps the known `problem` and `replaced`, which a transfer
    /// may just have set. `replaced` is cleared only if it equals `removed`, a backup directory that no longer exists.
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

/// The number and the Primary of the newest view, which is the voters' agreed record of the resource. Even after
/// `secondary` has demoted that node, it has the newest guest state.
pub(crate) fn primary_of(board: &BoardState, resource: ResourceId) -> Option<(ViewNumber, NodeId)> {
    let view = board.view(resource)?;
    Some((view.number, view.primary))
}

pub(crate) fn is_heard(board: &BoardState, node: NodeId) -> bool {
    (board.node.as_ref()).is_some_and(|own| own.voters[node.index()].seen)
}

/// What the probes have found on the nodes that are heard. A silent host's findings are stale: its guest may run here
/// by now, and have the same problem.
pub(crate) fn probes_of_heard(board: &BoardState) -> impl Iterator<Item = &Probed> {
    let probed = board.probed.iter();
    probed.filter_map(|(node, probed)| is_heard(board, *node).then_some(probed))
}
