//! The part of the cluster whose failure is behind a problem, such as a silent host or a disk.
//!
//! Problems with the same [`Cause`] are shown as one, whatever their words (`group.rs`). A monitor names the cause
//! where only it knows it. The others follow from the status, by the table here.

use replicator::types::ConnectionState;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::node::links;
use crate::{Code, GuestObstacle, NodeStatus, Problem, ResourceStatus, Status};

/// What has failed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Cause {
    /// This node does not answer.
    SilentNode { node: String },
    /// This node runs, but the link to it is blocked or unsteady.
    Link { node: String },
    /// libvirt on this node does not answer.
    Libvirt { node: String },
    /// This hardware of a node is slow.
    SlowDisk { node: String, device: String },
    /// This hardware of a node fails or hangs.
    DeadDisk { node: String, device: String },
    /// The replica of this resource on this node is not in use.
    Replica { node: String, resource: String },
    /// This node is in standby.
    Standby { node: String },
    /// Maintenance is on. One command switches it on both hosts.
    Maintenance,
    /// Automation is frozen, likewise.
    Frozen,
    /// A cause that only a newer version knows. It joins no problems.
    #[serde(other)]
    Unknown,
}

/// The cause of `problem`, as far as `status` shows it. `resource` is the one that the problem is about.
pub(super) fn of(
    status: &Status,
    problem: &Problem,
    resource: Option<&ResourceStatus>,
) -> Option<Cause> {
    let cluster = &status.cluster;
    // The problem, such as a firewall, that keeps this node from working with `other` although both run.
    let blocked = |other: &NodeStatus| links::to(&status.node, cluster, other);
    let link = |node: &String| Cause::Link { node: node.clone() };
    let silent = |node: &String| Cause::SilentNode { node: node.clone() };
    let libvirt = || Cause::Libvirt {
        node: status.node.clone(),
    };
    let replica = |node: &String| {
        let (node, resource) = (node.clone(), problem.resource.clone()?);
        Some(Cause::Replica { node, resource })
    };
    match problem.id {
        Code::ArbitratorLost => Some(silent(&cluster.arbitrator.as_ref()?.node)),
        Code::LibvirtSilent => Some(libvirt()),
        Code::GuestTrouble => {
            (resource?.guest.as_ref()?.obstacle? == GuestObstacle::LibvirtSilent).then(libvirt)
        }
        Code::Maintenance => Some(Cause::Maintenance),
        Code::AutomationFrozen => Some(Cause::Frozen),
        Code::Standby => Some(Cause::Standby {
            node: status.node.clone(),
        }),
        Code::LocalDiskAway => replica(&status.node),
        Code::PeerDiskAway => replica(&resource?.peers.first()?.node),
        Code::UdpBlocked | Code::TcpBlocked => {
            let mut others = cluster.other_nodes.iter();
            Some(link(
                &others
                    .find(|other| blocked(other).as_ref() == Some(problem))?
                    .node,
            ))
        }
        Code::Flapping => Some(link(&resource?.peers.first()?.node)),
        // On a Secondary, a silent peer may also mean an outage, which needs its own words.
        Code::PeerAway | Code::GuestStateStale if resource?.is_primary() => {
            let peer = resource?.peers.first()?;
            let other = cluster.other_node(&peer.node)?;
            match blocked(other) {
                // The connection is not merely waiting for the peer: it exists, or was refused or ended on purpose.
                _ if peer.connection != ConnectionState::Connecting || peer.refused.is_some() => {
                    None
                }
                Some(_) => Some(link(&peer.node)),
                None => (!other.seen).then(|| silent(&peer.node)),
            }
        }
        _ => None,
    }
}
