//! What the board knows about the copy of a guest's definition, UEFI variables and TPM state.

use std::path::PathBuf;

use replicator::types::{NodeId, ResourceId, ViewNumber};

use super::board::BoardState;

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
}

/// Number and Primary of the newest view. After `secondary` it still names the node whose state is the newest.
pub(crate) fn primary_of(board: &BoardState, resource: ResourceId) -> Option<(ViewNumber, NodeId)> {
    let view = board.controller_state(resource)?.view?;
    Some((view.number, view.primary))
}

pub(crate) fn is_heard(board: &BoardState, node: NodeId) -> bool {
    (board.node.as_ref()).is_some_and(|it| it.voters[node.index()].seen)
}
