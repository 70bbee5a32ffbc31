//! Tells an engine whose disk is silent whether that disk works for others.
//!
//! For example, a backup program fills the queue of a hard disk, and the scheduler holds a guest's write for longer
//! than `disk-timeout`. Only the kernel's counters tell that from a hang. They are read only while the engine has
//! doubts, and never wait for the device.

use core::time::Duration;
use std::collections::BTreeMap;

use replicator::io::DiskNumber;
use replicator::types::slab::Key;

use super::disk::Disks;
use super::reactor::{Reactor, Timer};
use super::resources::Resources;
use twinblk_host::disk_identity::sysfs;
use twinblk_host::disk_load::Backing;

const INTERVAL: Duration = Duration::from_millis(250);

/// For each resource in doubt, the last count of completed requests below each of its devices.
#[derive(Default)]
pub(super) struct BusyDisks(BTreeMap<Key, Vec<u64>>);

impl BusyDisks {
    /// Takes a sample, and has the next one taken, for as long as the engine has doubts.
    pub(super) fn sample(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        disks: &Disks,
        key: Key,
    ) {
        let earlier = self.0.remove(&key).unwrap_or_default();
        let Some(resource) = resources.get_mut(key) else {
            return;
        };
        let status = disks
            .status(io, key, resource.snapshot().disk)
            .filter(|_| resource.engine().doubts_disk());
        let Some(devices) = status.and_then(|status| status.devices) else {
            return;
        };
        let places = resource.setup().row.disk_places().map(Some);
        let devices = Vec::from_iter(places.zip(devices.disks).chain([(None, devices.meta)]));
        let counts = Vec::from_iter(
            devices
                .iter()
                .map(|(_, number)| Backing::of(*number).work()),
        );
        for ((place, number), (count, before)) in
            devices.into_iter().zip(counts.iter().zip(&earlier))
        {
            if count > before && !is_idle(number) {
                resource.note_device_busy(io.now(), place);
            }
        }
        self.0.insert(key, counts);
        io.set_timer(io.now().plus(INTERVAL), Timer::Busy(key));
    }

    pub(super) fn is_sampled(&self, key: Key) -> bool {
        self.0.contains_key(&key)
    }
}

/// Whether the block device has no request in flight. The engine's requests then hang above it, as in a frozen
/// filesystem or a suspended logical volume.
fn is_idle(number: DiskNumber) -> bool {
    let (DiskNumber::BlockDevice(device) | DiskNumber::File { device, .. }) = number;
    let counts = std::fs::read_to_string(sysfs(device).join("inflight"));
    counts.is_ok_and(|counts| counts.split_whitespace().all(|count| count == "0"))
}
