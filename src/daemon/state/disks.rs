//! The health of this host's disks, as the disk monitor has last measured it by probing them.
//!
//! The monitor publishes a [`DiskReport`] in the daemon's shared state. `status` shows it, and the other nodes are told
//! which replicas have a dead disk.

use std::collections::BTreeMap;
use std::path::PathBuf;

use replicator::types::{Ailment, ResourceId};
use twinblk_api::{DiskSpeed, Problem};

/// The result of one pass over all disks.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct DiskReport {
    pub(crate) speeds: Vec<DiskSpeed>,
    pub(crate) problems: Vec<Problem>,
    /// The attached replicas that have a dead disk.
    pub(crate) dead: BTreeMap<ResourceId, Ailment>,
    /// A disk whose probe has had no answer for a whole window.
    pub(crate) silent: Option<PathBuf>,
}

impl DiskReport {
    /// The speeds of the system disk, and of one resource or of all.
    pub(crate) fn speeds_of(&self, resource: Option<&str>) -> Vec<DiskSpeed> {
        let applies = |speed: &&DiskSpeed| {
            resource
                .zip(speed.resource.as_deref())
                .is_none_or(|(wanted, own)| wanted == own)
        };
        self.speeds.iter().filter(applies).cloned().collect()
    }
}
