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
    /// The path of a disk that has not answered its test read for a whole measuring window of 5 s, if there is one.
    pub(crate) silent: Option<PathBuf>,
}

impl DiskReport {
    /// The speeds of the disks of `resource`, or of all resources for `None`. The system disk belongs to no resource,
    /// and is always included.
    pub(crate) fn speeds_of(&self, resource: Option<&str>) -> Vec<DiskSpeed> {
        let applies = |speed: &&DiskSpeed| {
            resource
                .zip(speed.resource.as_deref())
                .is_none_or(|(wanted, own)| wanted == own)
        };
        self.speeds.iter().filter(applies).cloned().collect()
    }
}
