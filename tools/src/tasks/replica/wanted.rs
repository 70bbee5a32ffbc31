//! [`Wanted`] describes one replica of this node as the configuration defines it: its ids, its disks, and the place of
//! its metadata.
//!
//! The commands on metadata compare what they find on disk with this description. `create-md` writes metadata for it,
//! and `wipe-md` and `repair-md` refuse metadata of any other replica.

use std::path::PathBuf;

use replicator::meta::{MetaOptions, Superblock};
use replicator::types::{ByteLen, NodeId, ResourceId, VolumeId, VolumeRow};
use twinblk_host::config::{Config, MetaPlace, ResourceConfig, VolumeConfig};
use twinblk_host::disk_owner::replica_ids_in;

use crate::client::local;

#[derive(Clone, Debug)]
pub(crate) struct Wanted {
    /// The resource id that new metadata get. With several volumes it depends on their layout as well as on the
    /// resource's name, so that metadata for another layout are refused.
    pub(crate) resource: ResourceId,
    /// All resource ids that existing metadata of this replica may hold. There are several because adding a volume
    /// changes the id, and the configuration may list volumes that the metadata do not have yet, or the reverse.
    pub(crate) names: Vec<ResourceId>,
    pub(crate) resource_name: String,
    /// `RES/VOL`, or `RES` where there are several volumes.
    pub(crate) label: String,
    /// Number of the first volume.
    pub(crate) volume: VolumeId,
    /// The command line has named only volumes other than the first, although the metadata cover all of them.
    pub(crate) further: bool,
    pub(crate) node: NodeId,
    pub(crate) node_name: String,
    /// In the order of their numbers; never empty.
    pub(crate) volumes: Vec<WantedVolume>,
    /// The layout of all volumes in the resource's single address space.
    pub(crate) row: VolumeRow,
    pub(crate) options: MetaOptions,
    /// The file or device, and the offset, of the metadata.
    pub(crate) place: MetaPlace,
}

#[derive(Clone, Debug)]
pub(crate) struct WantedVolume {
    pub(crate) disk: PathBuf,
    /// `size` from the configuration; `None`: all of the disk.
    pub(crate) size: Option<ByteLen>,
}

impl Wanted {
    pub(crate) fn of(config: &Config, resource: &ResourceConfig, node: NodeId) -> Self {
        let first = resource.volumes.first();
        let volume = |volume: &VolumeConfig| WantedVolume {
            disk: volume.replica(node).disk.clone(),
            size: volume.size,
        };
        Self {
            resource: resource.replica_id(),
            names: replica_ids_in(resource, &resource.meta(node)),
            resource_name: resource.name.clone(),
            label: local::label(resource),
            volume: first.map_or(VolumeId(0), |first| first.id),
            further: false,
            node,
            node_name: config.node_name(node).to_owned(),
            volumes: resource.volumes.iter().map(volume).collect(),
            row: resource.row(),
            options: first.map(|first| first.options).unwrap_or_default(),
            place: resource.meta(node),
        }
    }

    /// The bytes of all volumes and of the holes that removed ones have left; `None` if a volume has no `size`.
    pub(super) fn configured_bytes(&self) -> Option<u64> {
        let sizes = self.volumes.iter().map(|volume| Some(volume.size?.0));
        Some(sizes.sum::<Option<u64>>()? + self.row.hole_blocks().bytes().0)
    }

    /// Whether the superblock is that of this replica.
    pub(crate) fn fits(&self, superblock: &Superblock) -> bool {
        self.is(superblock.resource, superblock.volume, superblock.node)
    }

    pub(super) fn is(&self, resource: ResourceId, volume: VolumeId, node: NodeId) -> bool {
        self.names.contains(&resource) && (volume, node) == (self.volume, self.node)
    }

    /// Its disks, each with its volume's position in `row`.
    pub(super) fn disks(&self) -> impl Iterator<Item = (usize, &PathBuf)> {
        let disks = self.volumes.iter().map(|volume| &volume.disk);
        self.row.disk_places().zip(disks)
    }
}
