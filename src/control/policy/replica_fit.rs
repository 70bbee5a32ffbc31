//! Whether a node's replica would still attach under a changed definition of its resource.
//!
//! The volumes must always be those that the metadata record. The paths must lead to the same replica, except that one
//! replica at a time may be given up for a new disk while the other one has all data. Metadata options never matter:
//! an attach converts them, or keeps the old ones.

use replicator::types::{BlockCount, VolumeRow};

/// What the new definition's path for a disk leads to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Disk {
    /// The disk that the volume has now; for a volume that waits to join, any unowned one.
    Own,
    /// Another one without recognisable content.
    Empty,
    /// Another one, with this content.
    Occupied(&'static str),
    /// That of another volume of this resource.
    OfOtherVolume,
    /// That of the resource with this name.
    OfResource(String),
    /// No file or block device.
    Missing,
    TooShort {
        has: BlockCount,
        needs: BlockCount,
    },
}

/// What is at the new definition's place for the metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metadata {
    /// Those that the replica has now.
    Own,
    /// None, or new ones without data.
    Empty,
    /// Those of another resource, node or replica.
    Foreign,
}

/// The state of the replica under the old definition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replica {
    /// It is attached, or could be.
    Working,
    /// Its devices are there, but it has failed or was detached.
    Detached,
    /// Its devices are gone, so other paths lose nothing.
    Lost,
}

#[derive(Clone, Debug)]
pub struct Facts {
    /// The volumes in the metadata; `None` if there are no metadata.
    pub(crate) recorded: Option<VolumeRow>,
    pub(crate) configured: VolumeRow,
    /// Size of the newest view.
    pub(crate) blocks: BlockCount,
    pub(crate) replica: Replica,
    pub(crate) metadata: Metadata,
    /// In the order of the configured volumes.
    pub(crate) disks: Vec<Disk>,
    pub(crate) is_only_copy: bool,
    pub(crate) changes_peer_paths: bool,
}

/// Why a definition is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Misfit {
    /// The replica has these volumes, up to these blocks.
    Volumes(VolumeRow, BlockCount),
    /// The disk with this index cannot be used.
    Disk(usize, Disk),
    NoMetadata,
    ForeignMetadata,
    ReplacesOnlyCopy,
    ReplacesBothCopies,
}

pub fn judge(facts: &Facts) -> Result<(), Misfit> {
    let recorded = facts.recorded.as_ref().map(|it| it.up_to(facts.blocks));
    if let Some(recorded) = recorded.filter(|it| *it != facts.configured.up_to(facts.blocks)) {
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
    let keeps_disks = facts.disks.iter().all(|it| *it == Disk::Own);
    match facts.metadata {
        Metadata::Foreign => Err(Misfit::ForeignMetadata),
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
            prop_assert!(!(0..2).all(accepts) || (0..2).any(|it| in_sync[it] && keeps(it)));
            prop_assert!((0..2).all(|it| accepts(it) || !keeps(it)));
        }
    }
}
