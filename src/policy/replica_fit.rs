//! Checks a changed configuration of a resource before it is applied: would this node's replica still attach under it?
//!
//! For example, a typing error in a disk path would go unnoticed until the next restart, and then cost the replica. If
//! the paths of both hosts change at once, no copy of the data might be left. The caller inspects the new paths and
//! supplies [`Facts`], and [`judge`] decides.
//!
//! The volumes must match those that the metadata record, up to the resource's current size. The paths must lead to the
//! same replica, except that one replica at a time may be replaced by a new disk while the other one has all data.
//! Metadata options never matter: an attach converts them, or keeps the old ones.
//!
//! A `VolumeRow` is the layout of a resource's volumes, which lie one after another in one address space.

use replicator::types::{BlockCount, VolumeRow};

/// What a disk path of the new configuration leads to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Disk {
    /// The volume's current disk; for a volume that is still to be added, any unowned disk.
    Own,
    /// Another disk, without recognisable content.
    Empty,
    /// Another disk, with this content.
    Occupied(&'static str),
    /// The disk of another volume of this resource.
    OfOtherVolume,
    /// A disk of the resource with this name.
    OfResource(String),
    /// No file or block device.
    Missing,
    /// A disk that is too small for the volume.
    TooShort {
        /// Size of the disk.
        has: BlockCount,
        /// Required size.
        needs: BlockCount,
    },
}

/// What the metadata path of the new configuration leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metadata {
    /// The replica's current metadata.
    Own,
    /// No metadata, or new ones that describe no data.
    Empty,
    /// The metadata of another resource, node or replica.
    Foreign,
}

/// The state of the replica under the old configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replica {
    /// It is attached, or could be.
    Working,
    /// Its devices are there, but it has failed or was detached.
    Detached,
    /// Its devices are gone, so changing the paths loses nothing.
    Lost,
}

/// What this node has found out about the old and the new configuration.
#[derive(Clone, Debug)]
pub struct Facts {
    /// The volumes in the metadata; `None` if there are no metadata.
    pub recorded: Option<VolumeRow>,
    /// The volumes in the new configuration.
    pub configured: VolumeRow,
    /// The resource's current size, as the voters have last agreed on it.
    pub blocks: BlockCount,
    /// The current state of the replica.
    pub replica: Replica,
    /// What the new metadata path leads to.
    pub metadata: Metadata,
    /// What the new disk paths lead to, in the order of the configured volumes.
    pub disks: Vec<Disk>,
    /// This replica is the only up-to-date one.
    pub is_only_copy: bool,
    /// The new configuration changes the paths of the peer's replica, too.
    pub changes_peer_paths: bool,
}

/// Why a configuration is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Misfit {
    /// The configured volumes differ from these recorded ones, within this size.
    Volumes(VolumeRow, BlockCount),
    /// The disk with this index cannot be used.
    Disk(usize, Disk),
    /// The disks of a working replica stay, but the new path does not lead to their metadata.
    NoMetadata,
    /// The new path leads to the metadata of another replica.
    ForeignMetadata,
    /// The only up-to-date replica would be replaced.
    ReplacesOnlyCopy,
    /// Both replicas would be replaced at once.
    ReplacesBothCopies,
}

/// Decides whether this node accepts the new configuration.
///
/// # Errors
/// If the replica would not attach, or an up-to-date copy could be lost.
pub fn judge(facts: &Facts) -> Result<(), Misfit> {
    let recorded = facts.recorded.as_ref().map(|row| row.up_to(facts.blocks));
    if let Some(recorded) = recorded.filter(|row| *row != facts.configured.up_to(facts.blocks)) {
        return Err(Misfit::Volumes(recorded, facts.blocks));
    }
    let is_working = facts.replica == Replica::Working;
    let is_unusable = |disk: &Disk| match disk {
        Disk::Own | Disk::Empty => false,
        Disk::OfOtherVolume | Disk::OfResource(_) => true,
        // After a detach the new disk may be made later, and `create-md` checks it.
        Disk::Occupied(_) | Disk::Missing | Disk::TooShort { .. } => is_working,
    };
    if let Some(at) = facts.disks.iter().position(is_unusable) {
        return Err(Misfit::Disk(at, facts.disks[at].clone()));
    }
    let keeps_disks = facts.disks.iter().all(|disk| *disk == Disk::Own);
    match facts.metadata {
        Metadata::Foreign => Err(Misfit::ForeignMetadata),
        // The paths lead to the same replica. Other disks or new metadata replace it, which is allowed only if it is
        // lost anyway, or the peer keeps an up-to-date copy.
        Metadata::Own if keeps_disks => Ok(()),
        Metadata::Empty if keeps_disks && is_working => Err(Misfit::NoMetadata),
        _ if facts.replica == Replica::Lost => Ok(()),
        _ if facts.changes_peer_paths => Err(Misfit::ReplacesBothCopies),
        _ if facts.is_only_copy => Err(Misfit::ReplacesOnlyCopy),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;
    use replicator::types::VolumeId;

    use super::*;

    fn row(sizes: &[u64]) -> VolumeRow {
        let volumes = (0..)
            .zip(sizes)
            .map(|(id, size)| (VolumeId(id), BlockCount(*size)));
        VolumeRow::new(&Vec::from_iter(volumes)).unwrap()
    }

    fn unchanged() -> Facts {
        Facts {
            recorded: Some(row(&[8, 8])),
            configured: row(&[8, 8]),
            blocks: BlockCount(16),
            replica: Replica::Working,
            metadata: Metadata::Own,
            disks: vec![Disk::Own; 2],
            is_only_copy: false,
            changes_peer_paths: false,
        }
    }

    #[test]
    fn volumes_may_change_only_behind_the_end_of_the_view() {
        let fits = |sizes: &[u64]| {
            judge(&Facts {
                configured: row(sizes),
                ..unchanged()
            })
            .is_ok()
        };
        assert!(fits(&[8, 8]) && fits(&[8, 20]) && fits(&[8, 8, 4]));
        assert!(!fits(&[8]) && !fits(&[4, 12]) && !fits(&[16, 8]) && !fits(&[8, 4, 4]));
    }

    fn change() -> impl Strategy<Value = (Replica, Metadata, Disk)> {
        (
            select(vec![Replica::Working, Replica::Detached]),
            select(vec![Metadata::Own, Metadata::Empty, Metadata::Foreign]),
            select(vec![
                Disk::Own,
                Disk::Empty,
                Disk::Occupied("xfs"),
                Disk::Missing,
            ]),
        )
    }

    proptest! {
        #[test]
        fn a_file_that_both_nodes_accept_keeps_an_up_to_date_replica(
            nodes in [change(), change()],
            in_sync in select(vec![[true, true], [true, false], [false, true]]),
        ) {
            let keeps = |node: usize| matches!(nodes[node], (_, Metadata::Own, Disk::Own));
            let accepts = |node: usize| {
                let (replica, metadata, disk) = nodes[node].clone();
                let facts = Facts {
                    replica,
                    metadata,
                    disks: vec![Disk::Own, disk],
                    is_only_copy: !in_sync[1 - node],
                    changes_peer_paths: !keeps(1 - node),
                    ..unchanged()
                };
                judge(&facts).is_ok()
            };
            prop_assert!(!(0..2).all(accepts) || (0..2).any(|node| in_sync[node] && keeps(node)));
            prop_assert!((0..2).all(|node| accepts(node) || !keeps(node)));
        }
    }
}
