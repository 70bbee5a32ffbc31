//! The *manifest* of a backup: the JSON file that says which resource and instant it shows, and has the checksums of
//! its other files. It is written last, so only a complete backup has one. It may come from shared storage, so
//! [`Manifest::parse`] checks its values and makes its texts safe to print.
//!
//! Each volume has a qcow2 image and a *digest list*, with the hash of every cluster that is not zero. A backup is
//! *partial* if the guest has writable disks that are not in it.

use std::collections::BTreeSet;

use replicator::meta::layout::VOLUME_BLOCKS_MAX;
use replicator::types::{BLOCK_LEN, VolumeRow};
use serde::{Deserialize, Serialize};
use twinblk_api::{Consistency, ResourceIdentity, unix_seconds};

use super::digests::checksum;
use super::error::printable;
use crate::tasks::snapshot::Coverage;

pub(super) const SCHEMA: &str = "twinblk.backup/1";
const OMISSIONS_MAX: usize = 1024;

/// Why a file is not a valid manifest.
#[derive(Debug, thiserror::Error)]
pub(super) enum Invalid {
    #[error(transparent)]
    Syntax(#[from] serde_json::Error),
    #[error("it has the format {0:?}, which needs a newer twinblk")]
    Schema(String),
    #[error("it is that of another backup")]
    Number,
    #[error("its time is invalid")]
    Time,
    #[error("it lacks volume 0, repeats a volume, or has too many")]
    Volumes,
    #[error("no volume can have {0} bytes")]
    Size(u64),
}

/// What a complete backup consists of.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) schema: String,
    pub(super) number: u32,
    pub(super) cluster: String,
    pub(super) resource: String,
    /// Ids that tell this resource from others of the same name. Versions before 0.4.0 neither record nor check it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) identity: Option<ResourceIdentity>,
    /// The node whose replica was read.
    pub(super) node: String,
    /// The instant that it shows.
    pub(super) time: String,
    pub(super) consistency: Consistency,
    /// Id of the snapshot that was read.
    pub(super) snapshot: Option<String>,
    pub(super) volumes: Vec<VolumeRecord>,
    pub(super) guest: Option<GuestRecord>,
    /// Describes each writable disk of the guest that the backup lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) omissions: Vec<String>,
    /// Why the guest's disks could not be listed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) omissions_unknown: Option<String>,
}

/// One volume of a backup: its number and size, and how much was read and written for it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct VolumeRecord {
    pub(super) volume: u16,
    /// Tells the volume from others that had its number. Version 0.2.0 does not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) generation: Option<u64>,
    pub(super) size_bytes: u64,
    /// The image was written with the previous backup's image as its backing file.
    pub(super) incremental: bool,
    pub(super) read_bytes: u64,
    pub(super) written_bytes: u64,
    /// Checksum of the digest list.
    pub(super) digests: String,
}

/// The checksums of the parts of a guest's state, and the sockets that its definition names.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct GuestRecord {
    pub(super) domain: String,
    pub(super) definition: String,
    pub(super) nvram: Option<String>,
    pub(super) tpm: Option<String>,
    pub(super) nbd_socket: String,
    pub(super) vhost_socket: String,
}

impl Manifest {
    /// Parses and validates the manifest of backup `number`. Its texts are safe to print afterwards.
    pub(super) fn parse(json: &[u8], number: u32) -> Result<Self, Invalid> {
        let mut it: Self = serde_json::from_slice(json)?;
        if it.schema != SCHEMA {
            return Err(Invalid::Schema(it.schema));
        }
        if it.number != number {
            return Err(Invalid::Number);
        }
        unix_seconds(&it.time).ok_or(Invalid::Time)?;
        let numbers: BTreeSet<_> = it.volumes.iter().map(|it| it.volume).collect();
        if !numbers.contains(&0) || it.volumes.len() > numbers.len().min(VolumeRow::VOLUMES_MAX) {
            return Err(Invalid::Volumes);
        }
        let mut sizes = it.volumes.iter().map(|it| it.size_bytes);
        if let Some(size) = sizes.find(|it| {
            !(1..=VOLUME_BLOCKS_MAX.0 * BLOCK_LEN).contains(it) || !it.is_multiple_of(512)
        }) {
            return Err(Invalid::Size(size));
        }
        it.omissions.truncate(OMISSIONS_MAX);
        let names = [&mut it.cluster, &mut it.resource, &mut it.node].into_iter();
        let of_guest = it
            .guest
            .iter_mut()
            .flat_map(|it| [&mut it.domain, &mut it.nbd_socket, &mut it.vhost_socket]);
        for text in names
            .chain(of_guest)
            .chain(&mut it.snapshot)
            .chain(&mut it.omissions)
            .chain(&mut it.omissions_unknown)
        {
            *text = printable(text);
        }
        Ok(it)
    }

    /// Whether the backup has all writable disks of the guest.
    pub(super) fn coverage(&self) -> Coverage {
        match &self.omissions_unknown {
            Some(why) => Coverage::Unknown(why.clone()),
            None if self.omissions.is_empty() => Coverage::Complete,
            None => Coverage::Partial(self.omissions.clone()),
        }
    }

    /// A warning for each disk of the guest that the backup lacks, or may lack.
    pub(super) fn caveats(&self) -> impl Iterator<Item = String> {
        let number = self.number;
        let partial = self
            .omissions
            .iter()
            .map(move |disk| format!("backup {number} is partial: {disk}"));
        let unknown = self.omissions_unknown.iter();
        partial.chain(unknown.map(move |why| format!("backup {number} may lack a disk: {why}")))
    }

    pub(super) fn unix_seconds(&self) -> u64 {
        unix_seconds(&self.time).unwrap_or_default()
    }

    /// Whether all volumes are all zeroes, so that their digest lists are empty.
    pub(super) fn is_blank(&self) -> bool {
        self.volumes.iter().all(|it| it.digests == checksum(&[]))
    }

    pub(super) fn sum(&self, bytes: fn(&VolumeRecord) -> u64) -> u64 {
        self.volumes.iter().map(bytes).fold(0, u64::saturating_add)
    }

    pub(super) fn volume(&self, volume: u16) -> Option<&VolumeRecord> {
        self.volumes.iter().find(|it| it.volume == volume)
    }
}

impl VolumeRecord {
    /// Whether the given volume is a later state of this one, so that its backup can be incremental. A volume that has
    /// shrunk is another one with the same number.
    pub(super) fn is_continued_by(&self, volume: u16, generation: u64, size: u64) -> bool {
        self.volume == volume
            && self.generation.is_none_or(|it| it == generation)
            && self.size_bytes <= size
    }
}
