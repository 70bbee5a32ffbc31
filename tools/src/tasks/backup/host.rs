//! Decides from a resource's status which of the two hosts should back it up. Does no I/O.
//!
//! An in-sync Secondary is preferred, since that keeps the load off the host of the guest. Without one, the Primary
//! does it. A host is [`Unfit`] if its replica may be stale. If the hosts' clocks differ, they cannot agree on when a
//! backup is due, so the schedule is left to one of them.

use replicator::types::{DiskState, Role};
use twinblk_api::ResourceStatus;

/// This host's part in the backups of a resource.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Duty<'a> {
    /// This host makes the backups: it is an in-sync Secondary, or a Primary without one.
    Here,
    /// This host is the Primary, and could make them, but the named in-sync Secondary is preferred.
    Peer(&'a str),
    /// This host must not make them.
    Unfit(Unfit),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unfit {
    #[error("this host has no up-to-date replica of it")]
    NoReplica,
    #[error("this host is neither its Primary, nor connected to one")]
    NoPrimary,
    #[error("this host's clock differs from that of its Primary")]
    OtherClock,
}

impl Unfit {
    pub(super) fn remedy(&self, resource: &str) -> String {
        match self {
            Self::NoReplica => "run the command on a host that has one".to_owned(),
            Self::OtherClock => "synchronise the clocks of the hosts".to_owned(),
            Self::NoPrimary => format!(
                "run the command on the Primary; if there is none: twinadm primary {resource}"
            ),
        }
    }
}

impl Duty<'_> {
    /// The duty for a scheduled backup while the clocks differ: the Primary has it alone, unless it has no disk to read.
    pub(super) fn by_one_clock(self, peer: Option<(Role, DiskState)>) -> Self {
        match (self, peer) {
            (Self::Peer(_), _) => Self::Here,
            (Self::Here, Some((Role::Primary, DiskState::UpToDate))) => {
                Self::Unfit(Unfit::OtherClock)
            }
            (duty, _) => duty,
        }
    }
}

/// The role and the disk of the other host.
pub(super) fn peer_state(resource: &ResourceStatus) -> Option<(Role, DiskState)> {
    let peer = resource.peers.first()?;
    Some((peer.role, peer.volumes.first()?.disk))
}

pub(super) fn duty<'a>(resource: &'a ResourceStatus, node: &str) -> Duty<'a> {
    let is_in_sync = |node: &str| resource.in_sync.iter().any(|it| it == node);
    // The first volume stands for all, since a resource's volumes fail together. One that is being added or removed may
    // have another state, but is not backed up.
    let has_disks = resource.volumes.first().and_then(|it| it.disk) == Some(DiskState::UpToDate);
    match (resource.role, resource.connected_peer()) {
        _ if !resource.up || !has_disks => Duty::Unfit(Unfit::NoReplica),
        (Some(Role::Primary), Some(peer)) if is_in_sync(&peer.node) => Duty::Peer(&peer.node),
        (Some(Role::Primary), _) => Duty::Here,
        (_, Some(peer)) if peer.role == Role::Primary && is_in_sync(node) => Duty::Here,
        (_, Some(peer)) if peer.role == Role::Primary => Duty::Unfit(Unfit::NoReplica),
        _ => Duty::Unfit(Unfit::NoPrimary),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn while_the_clocks_differ_exactly_one_host_follows_the_schedule() {
        for (duty, peer, expected) in [
            (
                Duty::Peer("b"),
                (Role::Secondary, DiskState::UpToDate),
                Duty::Here,
            ),
            (
                Duty::Here,
                (Role::Primary, DiskState::UpToDate),
                Duty::Unfit(Unfit::OtherClock),
            ),
            (
                Duty::Here,
                (Role::Secondary, DiskState::Diskless),
                Duty::Here,
            ),
            (Duty::Here, (Role::Primary, DiskState::Diskless), Duty::Here),
        ] {
            assert_eq!(duty.by_one_clock(Some(peer)), expected, "{peer:?}");
        }
    }
}
