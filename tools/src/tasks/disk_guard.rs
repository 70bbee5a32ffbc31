//! Asks the daemon of each host whether a guest or a process uses a disk, before a command deletes snapshots or
//! overwrites replicas.
//!
//! Each host has to check for itself ([`twinblk_host::disk_guard`]): a guest on the peer may have the peer's copy of a
//! snapshot as its backing file, which this host cannot see.

use twinblk_api::{ErrorReport, ResourceStatus, SnapshotInfo};
use twinblk_host::rpc::{self, RpcError};

use crate::client;
use crate::context::Context;
use crate::tasks::provision::attribute_to_node;
use crate::tasks::resource::status_of;

/// Most paths in one request, which has 16 KiB.
const PATHS_MAX: usize = 16;

/// Refuses if a guest or process uses one of these snapshots. A snapshot has a copy on each host; each item is the name
/// of a host and the copy there.
pub(crate) fn check_snapshots<'a>(
    context: &Context,
    copies: impl IntoIterator<Item = &'a (String, SnapshotInfo)>,
) -> Result<(), ErrorReport> {
    copies.into_iter().try_for_each(|(node, copy)| {
        let paths = Vec::from_iter(copy.volumes.iter().map(|volume| volume.path.clone()));
        let what = format!("the snapshot {} is not deleted", copy.name);
        check_on(context, node, &paths, None, &what)
    })
}

/// Refuses if somebody other than its own guest uses a replica of `resource` directly. `nodes` are this host, and then
/// its peer.
pub(crate) fn check_replicas(
    context: &Context,
    resource: &str,
    nodes: &[String],
) -> Result<(), ErrorReport> {
    let what = format!("the content of {resource} is not replaced");
    for node in nodes {
        // A peer that does not answer is skipped if it is disconnected. The local status is read only after the failed
        // request, since a peer that has just died still shows as connected for a moment.
        let is_away =
            || *node != nodes[0] && is_peer_away(status_of(&context.here(), resource).ok());
        let status = match status_of(&context.at(node), resource) {
            Err(_) if is_away() => continue,
            status => status?,
        };
        let volumes = status.volumes.into_iter();
        let paths = Vec::from_iter(volumes.filter_map(|volume| volume.disk_path));
        let own = status.guest.map(|guest| guest.domain);
        check_on(context, node, &paths, own.as_deref(), &what)?;
    }
    Ok(())
}

/// Whether this host's status shows that its writes do not reach the peer, whose replica then needs no check.
fn is_peer_away(own: Option<ResourceStatus>) -> bool {
    own.is_some_and(|own| own.connected_peer().is_none())
}

/// Refuses with the sentence `what` if one of `paths` is in use on `node`. Use by the domain `own` is allowed.
fn check_on(
    context: &Context,
    node: &str,
    paths: &[String],
    own: Option<&str>,
    what: &str,
) -> Result<(), ErrorReport> {
    paths.chunks(PATHS_MAX).try_for_each(|paths| {
        match client::send(context, Some(node), rpc::check_unused(paths.to_vec(), own)) {
            // A daemon before 0.6.0 cannot tell, and its snapshots must stay removable during an upgrade.
            Err(error) if error.is_unsupported() => Ok(()),
            Ok(()) => Ok(()),
            Err(RpcError::Refused(report)) => {
                let what = what.to_owned();
                Err(attribute_to_node(node, ErrorReport { what, ..report }))
            }
            Err(silence) => Err(silence.into()),
        }
    })
}

#[cfg(test)]
mod tests {
    use replicator::types::ConnectionState;

    use super::*;
    use crate::render::samples::healthy;

    #[test]
    fn unknown_never_permits_skipping_the_replica_of_a_silent_peer() {
        test_common::assert_unknown_never_permits(|[is_disconnected]| {
            is_peer_away(is_disconnected.map(|is_disconnected| {
                let mut own = healthy().resources.remove(1);
                if is_disconnected {
                    own.peers[0].connection = ConnectionState::Connecting;
                }
                own
            }))
        });
    }
}
