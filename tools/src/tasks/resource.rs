//! Small helpers for one resource that many commands share: its status on a node, a wait for a state, and the paths and
//! the superblock of its replica.

use std::path::Path;

use replicator::meta::Superblock;
use replicator::types::NodeId;
use twinblk_api::{PeerStatus, ResourceStatus, Status};
use twinblk_host::config::ResourceConfig;
use twinblk_host::disk_owner::{replica_ids_in, superblock_in};
use twinblk_host::disk_users::is_same;

use crate::cli::Selected;
use crate::cli::selector::Selector;
pub(super) use crate::client::orders::status_of;
use crate::client::wait::{Goal, wait};
use crate::context::{Context, Failure};

pub(super) fn await_goal(context: &Context, selector: Selector, goal: Goal) -> Result<(), Failure> {
    wait(context, &Selected { selector }, goal).map(drop)
}

/// Whether both replicas are connected, and listed as in sync by the view, which the voters have agreed on.
pub(super) fn is_in_sync(status: &ResourceStatus) -> bool {
    status.in_sync.len() == 2 && status.peers.iter().all(PeerStatus::is_connected)
}

/// The superblock in the metadata area of `resource` on this `node`, if it is readable and belongs to that replica. It
/// may still name volumes that have left the resource.
pub(super) fn own_superblock(resource: &ResourceConfig, node: NodeId) -> Option<Superblock> {
    let meta = resource.meta(node);
    // The id in the metadata also depends on the layout of the volumes, so a resource has several possible ids.
    let ids = replica_ids_in(resource, &meta);
    superblock_in(&meta).filter(|found| found.node == node && ids.contains(&found.resource))
}

/// Whether `path` is one of the [`ResourceConfig::replica_paths`], under any name.
pub(super) fn uses_path(resource: &ResourceConfig, node: NodeId, path: &Path) -> bool {
    resource.replica_paths(node).any(|own| is_same(own, path))
}

/// The resources of which `node` is Primary.
pub(super) fn served_on(node: &Status) -> impl Iterator<Item = &ResourceStatus> {
    node.resources.iter().filter(|own| own.is_primary())
}
