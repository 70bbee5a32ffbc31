//! Finds out whether a disk belongs to another resource of this node, a *neighbour*, before the disk is overwritten. A
//! reboot may exchange device names, so this compares the disk's identity with those that the neighbours' superblocks
//! record (docs/dev/design.md#disk-identity).
//!
//! A superblock lists its resource's volumes (the *row*) and the identity of each one's disk; a *tombstone* marks a
//! removed volume.
//!
//! The file also has the functions that read a superblock outside the replication engine, and [`replica_ids_in`], which
//! lists the resource ids that a replica's own superblock may carry.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use replicator::meta::layout::SUPERBLOCK_OFFSETS;
use replicator::meta::{PAGE_LEN, Superblock, probe};
use replicator::types::{DeviceIdentity, NodeId, ResourceId, VolumeRow};

use crate::bad_sectors::read_by;
use crate::config::{MetaPlace, ResourceConfig};
use crate::disk_identity;
use crate::disk_users::is_same;
use crate::meta_area::MetaArea;
use crate::overlay::open_image;

/// Another resource with its devices on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Neighbour {
    /// Its name.
    pub name: String,
    /// Paths of its disks, as configured, in the order of its volumes.
    pub disks: Vec<PathBuf>,
    /// Its metadata, as configured.
    pub meta: MetaPlace,
}

/// All `resources` but the one called `own`, with their devices on `node`.
pub fn neighbours<'c>(
    resources: impl IntoIterator<Item = &'c ResourceConfig>,
    node: NodeId,
    own: &str,
) -> Vec<Neighbour> {
    let others = resources.into_iter().filter(|other| other.name != own);
    let neighbour = |other: &ResourceConfig| Neighbour {
        name: other.name.clone(),
        meta: other.meta(node),
        disks: other.data_disks(node).cloned().collect(),
    };
    others.map(neighbour).collect()
}

/// The name of the neighbour whose metadata record the identity `device`, which the disk at `path` has. May block, like
/// any read.
pub fn owner_among<'n>(
    neighbours: &'n [Neighbour],
    path: &Path,
    device: &DeviceIdentity,
) -> Option<&'n str> {
    if !device.is_known() {
        return None;
    }
    // Some cheap disks all have the same serial number. If one of the neighbour's configured paths leads to a different
    // disk with this identity, that one is its disk, and the disk at `path` only shares the number.
    let in_place = |other: &Neighbour| {
        let mut disks = other.disks.iter();
        disks.any(|disk| disk_identity::at(disk) == *device && !is_same(disk, path))
    };
    let mut owners = neighbours.iter().filter(|other| {
        let superblock = superblock_in(&other.meta);
        superblock.is_some_and(|own| holds(&own, other.disks.len(), device)) && !in_place(other)
    });
    owners.next().map(|owner| owner.name.as_str())
}

/// Whether `superblock` records `device` as the disk of a volume that still needs it. `disks` is the number of volumes
/// in the resource's configuration.
///
/// A removed volume keeps its disk as long as the configuration may still name it. Once the configuration has no more
/// volumes than the superblock has without tombstones, it has dropped the removed ones, and their disks are free.
fn holds(superblock: &Superblock, disks: usize, device: &DeviceIdentity) -> bool {
    let is_released = |place: usize| {
        superblock.row.as_ref().is_some_and(|row| {
            let staying = (0..row.count()).filter(|place| row.tombstone(*place).is_none());
            row.tombstone(place).is_some() && disks <= staying.count()
        })
    };
    let mut known = superblock.devices.iter().enumerate();
    known.any(|(place, stored)| stored == device && !is_released(place))
}

/// All resource ids that the superblock in `meta` may legitimately carry. With several volumes, the id is derived from
/// their layout, so there is one for each prefix of the configured volumes: the last ones may not have been added yet.
/// The stored id is included, too, if the superblock lists further volumes whose addition was abandoned, and which are
/// no longer configured.
pub fn replica_ids_in(resource: &ResourceConfig, meta: &MetaPlace) -> Vec<ResourceId> {
    let superblock = superblock_in(meta);
    let longer = superblock.filter(|stored| is_longer(stored, resource.id(), &resource.row()));
    let mut ids = resource.replica_ids();
    ids.extend(longer.map(|stored| stored.resource));
    ids
}

/// Whether these are metadata of `resource` for the volumes in `row` and more behind them.
fn is_longer(superblock: &Superblock, resource: ResourceId, row: &VolumeRow) -> bool {
    superblock.row.as_ref().is_some_and(|recorded| {
        recorded
            .segments()
            .take(row.segments().len())
            .eq(row.segments())
            && recorded.identity(resource) == superblock.resource
    })
}

/// Reads the superblock of a metadata area. `None` if it cannot be read: another process may be writing it.
pub fn superblock_in(meta: &MetaPlace) -> Option<Superblock> {
    let area = MetaArea::new(open_image(&meta.path)?, meta.origin);
    let [first, second] = superblock_copies(&area).ok()?;
    probe(&first, &second).ok()
}

/// Reads both superblock copies of a metadata area. As in an attach, one that the disk cannot read counts as damaged:
/// the other copy is enough to identify the disks.
///
/// # Errors
/// If the area is too short, or cannot be read at all.
pub fn superblock_copies(meta: &MetaArea) -> io::Result<[[u8; PAGE_LEN]; 2]> {
    copies_by(|page, at| meta.read_exact_at(page, at))
}

fn copies_by(
    mut read: impl FnMut(&mut [u8], u64) -> io::Result<()>,
) -> io::Result<[[u8; PAGE_LEN]; 2]> {
    let mut copies = [[0; PAGE_LEN]; 2];
    for (copy, offset) in copies.iter_mut().zip(SUPERBLOCK_OFFSETS) {
        read_by(copy, offset.0, &mut read)?;
    }
    Ok(copies)
}

#[cfg(test)]
mod tests {
    use nix::errno::Errno;
    use replicator::meta::MetaOptions;
    use replicator::meta::NewReplica;
    use replicator::types::{BlockCount, BlockIndex, ReplicaId, Segment, VolumeId};

    use super::*;

    #[test]
    fn a_removed_volume_holds_its_disk_until_the_files_lack_it() {
        let mut superblock = blank();
        let segments = [(0, 0, false), (1, 8, false), (2, 16, false), (1, 24, true)];
        superblock.row =
            VolumeRow::from_segments(segments.map(|(volume, start, is_tombstone)| Segment {
                volume: VolumeId(volume),
                start: BlockIndex(start),
                is_tombstone,
            }));
        let disks = ["a", "b", "c"].map(|it| DeviceIdentity::new("LV", it));
        superblock.devices = disks.to_vec();
        let held = |configured| {
            disks
                .each_ref()
                .map(|it| holds(&superblock, configured, it))
        };
        assert_eq!((held(3), held(2)), ([true; 3], [true, false, true]));
    }

    fn blank() -> Superblock {
        Superblock::blank(NewReplica {
            resource: ResourceId(7),
            volume: VolumeId(0),
            node: NodeId::A,
            replica: ReplicaId(1),
            size: BlockCount(99),
            options: MetaOptions::with_slots(0),
            zero_proven: false,
        })
    }

    /// Story: power failed while the metadata were written. Until that sector is written again, the disk returns an
    /// error for it.
    #[test]
    fn metadata_know_their_disks_even_if_one_copy_cannot_be_read() {
        let mut superblock = blank();
        superblock.devices = vec![DeviceIdentity::new("LV", "3xgPqk-aaaa")];
        let found_without = |bad: &[u64]| {
            let copies = copies_by(|page, at| {
                if bad.contains(&at) {
                    return Err(Errno::EIO.into());
                }
                page.copy_from_slice(&superblock.encode());
                Ok(())
            });
            let [first, second] = copies.unwrap();
            probe(&first, &second).ok()
        };
        let [first, second] = SUPERBLOCK_OFFSETS.map(|it| it.0);
        for bad in [first, second] {
            assert_eq!(found_without(&[bad]).as_ref(), Some(&superblock), "{bad}");
        }
        assert_eq!(found_without(&[first, second]), None);
    }

    #[test]
    fn metadata_that_name_a_volume_taken_back_are_the_resources_own() {
        let resource = ResourceId::of_name("vm-db");
        let row = |starts: &[u64]| {
            let starts = (0..).zip(starts);
            let starts = starts.map(|(nr, at)| (VolumeId(nr), BlockIndex(*at)));
            VolumeRow::from_starts(starts.collect()).unwrap()
        };
        let recorded = row(&[0, 64]);
        let superblock = Superblock {
            row: Some(recorded.clone()),
            ..Superblock::blank(NewReplica {
                resource: recorded.identity(resource),
                volume: VolumeId(0),
                node: NodeId::A,
                replica: ReplicaId(1),
                size: BlockCount(99),
                options: MetaOptions::with_slots(0),
                zero_proven: false,
            })
        };
        assert!(is_longer(&superblock, resource, &row(&[0])));
        assert!(!is_longer(&superblock, resource, &row(&[0, 32])));
        let other = ResourceId::of_name("vm-web");
        assert!(!is_longer(&superblock, other, &row(&[0])));
    }
}
