//! Reports whether two replicas are known to be equal, or only assumed so because an administrator declared it
//! (`create-md --assume-clean`). The assumption is believed at first, and checked by a later verify:
//!
//! ```text
//!   create-md --assume-clean on both nodes
//!     │ the first Primary copies only what it has written since
//!     ▼
//!   in sync, "assumed equal" ── a verify
//!     ├─ every block is the same: both nodes record that nothing is assumed any more
//!     └─ one is not, and the verify does not repair: the Secondary gives its data up. It leaves
//!        `in_sync`, every block is compared, and what differs is copied (`resync/invalidate.rs`)
//! ```
//! One difference disproves the claim for all blocks. Repairing only that block would leave a Secondary with unknown
//! data in `in_sync`, and a takeover would give guests a mixture of two disks (promise 3).
//!
//! With `--assume-clean`, `create-md` stores a digest of what it found on the disk in `bitmap_base`, the field that
//! otherwise names the replica to which the dirty bitmap is relative. So two new replicas were both declared equal, and
//! look alike, if their bases match. A `ReplicaClaim` is what a node's handshake says about its replica.

use crate::engine::disk::LocalDisk;
use crate::engine::replication::PeerLink;
use crate::engine::{EngineConfig, VerifyReport};
use crate::protocol::ReplicaClaim;
use crate::types::NodeId;

/// Why two replicas count as equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Equality {
    /// They were copied or compared.
    #[default]
    Known,
    /// An administrator declared them equal when they were made, and they have not been compared since.
    Assumed,
    /// Both are new, but only the replica of the node given here was declared equal to the other one.
    SaidOfOne(NodeId),
    /// Both are new and were declared equal, but their disks differ.
    Different,
}

impl VerifyReport {
    /// Whether both replicas hold the same now, as far as they were compared: all differences were repaired.
    pub fn is_same(&self) -> bool {
        self.differing_blocks + self.unreadable_blocks == self.repaired_blocks
    }
}

/// Why both replicas count as equal, as far as this node knows.
pub(crate) fn equality(
    config: &EngineConfig,
    peer: &PeerLink,
    disk: &LocalDisk,
    own: Option<ReplicaClaim>,
) -> Equality {
    // A new replica whose disk has failed is no longer `blank`, but still has its base, and no data generation.
    let is_new = |claim: &ReplicaClaim| {
        claim.blank || (claim.data_generation.is_none() && claim.bitmap_base.is_some())
    };
    if let (Some(own), Some(peer)) = (own, peer.claim())
        && is_new(&own)
        && is_new(peer)
    {
        // A base that is the replica's own id is no declaration: it only protects existing data from being overwritten
        // (`Superblock::protected`).
        let said = |claim: &ReplicaClaim| claim.bitmap_base.filter(|it| *it != claim.replica);
        match (said(&own), said(peer)) {
            (Some(_), None) => return Equality::SaidOfOne(config.node),
            (None, Some(_)) => return Equality::SaidOfOne(config.node.peer()),
            (own, peer) if own != peer => return Equality::Different,
            _ => {}
        }
    }
    match disk.is_assumed_equal() {
        true => Equality::Assumed,
        false => Equality::Known,
    }
}
