//! What commands need of a resource. The daemon checks its own state with these, and `twinadm -n` the status.
//!
//! Each function returns the precondition that is not met, if there is one.

use replicator::admin::{PairWork, Unmet};
use replicator::types::{ConnectionState, DiskState, ReplicationState, Role};

/// A peer that a command names is the peer.
#[must_use]
pub fn known_peer<'a>(named: Option<&'a str>, peer: &str) -> Option<Unmet<'a>> {
    named.filter(|it| *it != peer).map(Unmet::NoSuchPeer)
}

/// A volume that a command names is configured.
#[must_use]
pub fn known_volume(
    named: Option<u16>,
    mut volumes: impl Iterator<Item = u16>,
) -> Option<Unmet<'static>> {
    named
        .filter(|named| volumes.all(|it| it != *named))
        .map(Unmet::NoSuchVolume)
}

/// This node is Primary, and its peer mirrors it. `disks`: its own, and the peer's.
#[must_use]
pub fn mirrored(
    work: PairWork,
    role: Role,
    connection: ConnectionState,
    replication: ReplicationState,
    disks: [DiskState; 2],
) -> Option<Unmet<'static>> {
    let mirrors = matches!(
        replication,
        ReplicationState::Established | ReplicationState::VerifyS
    );
    if role != Role::Primary {
        Some(Unmet::NoPrimary(work))
    } else if connection != ConnectionState::Connected {
        Some(Unmet::Disconnected(work))
    } else {
        (!mirrors || disks != [DiskState::UpToDate; 2]).then_some(Unmet::NotInSync(work, disks))
    }
}

/// A repair keeps the Primary's copy.
#[must_use]
pub fn repair<'a>(keep: Option<&'a str>, primary: &str) -> Option<Unmet<'a>> {
    keep.filter(|it| *it != primary).map(Unmet::OverwritesKept)
}

/// Guests do not use a replica that is invalidated.
#[must_use]
pub fn invalidate(role: Role) -> Option<Unmet<'static>> {
    (role == Role::Primary).then_some(Unmet::InvalidatesPrimary)
}

/// Writes are suspended where they are served.
#[must_use]
pub fn suspend_on_secondary(is_peer_primary: bool) -> Unmet<'static> {
    match is_peer_primary {
        true => Unmet::WritesOnPeer,
        false => Unmet::NoWrites,
    }
}
