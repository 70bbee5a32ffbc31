//! What most operations need of the one resource that they work on: its status, and a wait for its state.

use replicator::types::{ConnectionState, Role};
use twinblk_api::{ErrorReport, ResourceStatus, Status};

use crate::cli::Selected;
use crate::cli::selector::Selector;
use crate::client::orders::snapshot;
use crate::client::wait::{Goal, wait};
use crate::context::{Context, Failure};

/// Its status on the node of `context`.
pub(super) fn status_of(context: &Context, name: &str) -> Result<ResourceStatus, ErrorReport> {
    Ok(snapshot(context, Some(name))?.resources.remove(0))
}

pub(super) fn is_primary(status: &ResourceStatus) -> bool {
    status.role == Some(Role::Primary)
}

pub(super) fn await_goal(context: &Context, selector: Selector, goal: Goal) -> Result<(), Failure> {
    wait(context, &Selected { selector }, goal).map(drop)
}

pub(super) fn find<'s>(status: &'s Status, name: &str) -> Option<&'s ResourceStatus> {
    status.resources.iter().find(|own| own.name == name)
}

/// Whether the view counts on both replicas, and they are connected.
pub(super) fn is_in_sync(status: &ResourceStatus) -> bool {
    let mut peers = status.peers.iter();
    status.in_sync.len() == 2 && peers.all(|peer| peer.connection == ConnectionState::Connected)
}

pub(super) fn served_on(node: &Status) -> impl Iterator<Item = &ResourceStatus> {
    node.resources.iter().filter(|own| is_primary(own))
}
