//! Decides which volumes belong to a resource, and whether its configuration, its metadata and its peer agree on them
//! (docs/dev/design.md#growing-adding-and-removing).
//!
//! The configuration names a row of volumes, and the view says how far along this row the resource reaches. The
//! volumes that start before that end belong to the resource. The others wait: their devices are there, but
//! guests do not see them, and nothing is written to them until `grow` extends the view over them.
//!
//! Invariant: the configuration and the replica agree about every volume of the view, or the replica is neither
//! attached nor serves. Two sides that mean different volumes have no session.
//!
//! The *row* is the volumes laid end to end in one address space. A *tombstone* is a small entry at its end that
//! records the removal of a volume.
//!
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. A
//! *session* is one replication connection to the peer; it begins with a *hello* from each side.
//!
//! A resource's *identity* is an id derived from its own id and its row, so it changes when a volume joins. Superblocks
//! and hellos carry the identity in their field `resource`, so comparing that field also compares the volumes. The
//! *beginnings* of a row are its prefixes: the rows that the resource may have had earlier. In a hello, `active` is set
//! by a Primary, and `replica` if a disk is attached.

use crate::engine::EngineConfig;
use crate::engine::disk::LocalDisk;
use crate::engine::role::authority::Authority;
use crate::meta::Superblock;
use crate::protocol::Hello;
use crate::types::{BlockCount, BlockRange, ResourceId, ViewNumber, VolumeRow};

/// The volumes that the metadata were last written for; `None`: the metadata belong to another resource.
pub(crate) fn recorded_row(
    superblock: &Superblock,
    resource: ResourceId,
    row: &VolumeRow,
) -> Option<VolumeRow> {
    let has_same_identity = |it: &VolumeRow| it.identity(resource) == superblock.resource;
    match &superblock.row {
        Some(recorded) => Some(recorded.clone()).filter(has_same_identity),
        // With one volume no row is recorded, and metadata of an earlier version have none.
        None => row.beginnings().find(has_same_identity),
    }
}

/// Whether a `device` of that many blocks holds all of the replica's data within a view of `blocks`. The metadata may
/// record a larger size, from a growth that was never committed.
pub(crate) fn has_all(superblock: &Superblock, device: BlockCount, blocks: BlockCount) -> bool {
    device >= superblock.size.min(blocks)
}

/// Whether a node that greets with `own` has just started, and knows neither a view nor a replica.
fn is_new(own: &Hello) -> bool {
    own.active.is_none() && own.replica.is_none() && own.view == ViewNumber::NONE
}

/// The volumes recorded in a replica, if they match the configured ones as far as a view of `blocks` reaches.
pub(crate) fn row_of_replica(
    config: &EngineConfig,
    superblock: &Superblock,
    blocks: BlockCount,
) -> Option<VolumeRow> {
    let row = &config.row;
    recorded_row(superblock, config.resource, row)
        .filter(|recorded| recorded.up_to(blocks) == row.up_to(blocks))
}

/// The id by which this side names the resource to its peer. It depends on the volumes: those of the view or,
/// before this engine has heard of a view, of the one that was known when the replica was attached. The metadata
/// may name further volumes, which never joined.
pub(crate) fn resource_id_for_peer(
    config: &EngineConfig,
    authority: &Authority,
    disk: &LocalDisk,
) -> ResourceId {
    let (row, resource) = (&config.row, config.resource);
    match (authority.view(), disk.replica()) {
        (Some(view), _) if view.size_blocks > 0 => {
            row.up_to(BlockCount(view.size_blocks)).identity(resource)
        }
        (_, Some(replica)) => row.up_to(replica.view_size_at_attach).identity(resource),
        _ => row.identity(resource),
    }
}

/// Whether this side must learn the peer's newer view before it can check the peer's hello. A diskless Primary does not
/// report its size, so this side cannot tell whether a further volume has joined or the last one has grown.
pub(crate) fn awaits_view_of(config: &EngineConfig, own: &Hello, peer: &Hello) -> bool {
    let is_diskless_primary = peer.active.is_some() && peer.replica.is_none();
    is_diskless_primary && config.row.is_several() && peer.view > own.view && !is_new(own)
}

/// Whether both hellos mean the same volumes. The side with the older view may not know yet that a volume has
/// joined. The peer checks its own side: a session needs both.
pub(crate) fn means_same_volumes(config: &EngineConfig, own: &Hello, peer: &Hello) -> bool {
    let row = &config.row;
    let has_same_identity = |it: VolumeRow| it.identity(config.resource) == peer.resource;
    let (equal, views_differ) = (peer.resource == own.resource, peer.view != own.view);
    // Without a Primary nothing is written in this session, and a node that becomes Primary starts another one.
    // Until then one side may count a volume whose view it has only accepted.
    let is_idle = own.active.is_none() && peer.active.is_none();
    match (&peer.active, &peer.replica) {
        // This side has just started without a replica, and knows only its configuration files. A refusal now
        // would be final, though a Primary without a disk may need this node.
        _ if is_new(own) => true,
        // The peer writes as far as its view reaches, so up to there both must mean the same volumes.
        (Some(_), Some(claim)) => {
            (equal || views_differ) && has_same_identity(row.up_to(BlockCount(claim.size_blocks)))
        }
        // The peer has just started without a replica, and knows only its configuration files, which may name
        // a volume that waits. It greets again once it has its replica.
        (None, None) if peer.view == ViewNumber::NONE => true,
        // The peer is a Secondary, or a Primary without a disk. One side may lag behind the other, so with different
        // views, or without a Primary, the peer may also name any prefix of the configured row.
        _ => equal || ((views_differ || is_idle) && row.beginnings().any(has_same_identity)),
    }
}

/// Whether a growth may add these blocks. A tombstone joins alone: only the command that removes a volume has checked
/// that no guest has it.
pub(super) fn may_join(row: &VolumeRow, range: BlockRange) -> bool {
    let is_alone = range.count() == VolumeRow::TOMBSTONE || row.removed_by(range).next().is_none();
    is_alone && row.has_disks_for(BlockCount(range.end().0))
}

/// Computes the field `joins` of the `Grow` message, by which the Primary asks the Secondary to add the blocks `range`.
/// It is a checksum of the resulting row, so that the Secondary can check that it means the same volumes. It is 0 if
/// the blocks only extend the last volume.
pub(super) fn joining(config: &EngineConfig, range: BlockRange) -> u32 {
    let row = &config.row;
    let until = |block: crate::types::BlockIndex| row.up_to(BlockCount(block.0));
    let (before, after) = (until(range.start()), until(range.end()));
    match before == after {
        true => 0,
        false => after.check(config.resource),
    }
}
