//! Which host backs a resource up. Pure.

use replicator::admin::ResourceStatus;
use replicator::types::{ConnectionState, DiskState, Role};

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Duty<'a> {
    /// This is the Secondary, or a Primary without an up-to-date one.
    Here,
    /// This is the Primary, and that Secondary can do it too.
    Peer(&'a str),
    Unfit(Unfit),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unfit {
    #[error("this host has no up-to-date replica of it")]
    NoReplica,
    #[error("this host is neither its Primary, nor connected to one")]
    NoPrimary,
}

impl Unfit {
    pub(super) fn remedy(&self, resource: &str) -> String {
        match self {
            Self::NoReplica => "run the command on a host that has one".to_owned(),
            Self::NoPrimary => format!(
                "run the command on the Primary; if there is none: twinadm primary {resource}"
            ),
        }
    }
}

pub(super) fn duty<'a>(resource: &'a ResourceStatus, node: &str) -> Duty<'a> {
    let is_in_sync = |node: &str| resource.in_sync.iter().any(|it| it == node);
    // Volumes fail together, and one that is being added or removed is in no snapshot.
    let has_disks = resource.volumes.first().and_then(|it| it.disk) == Some(DiskState::UpToDate);
    let peer = (resource.peers.iter()).find(|it| it.connection == ConnectionState::Connected);
    match (resource.role, peer) {
        _ if !resource.up || !has_disks => Duty::Unfit(Unfit::NoReplica),
        (Some(Role::Primary), Some(peer)) if is_in_sync(&peer.node) => Duty::Peer(&peer.node),
        (Some(Role::Primary), _) => Duty::Here,
        (_, Some(peer)) if peer.role == Role::Primary && is_in_sync(node) => Duty::Here,
        (_, Some(peer)) if peer.role == Role::Primary => Duty::Unfit(Unfit::NoReplica),
        _ => Duty::Unfit(Unfit::NoPrimary),
    }
}
