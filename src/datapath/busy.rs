//! Tells a busy disk from a hung one, so that a replica is not detached merely because its disk is overloaded.
//!
//! For example, a backup program fills the queue of a hard disk, and the I/O scheduler holds a guest's write for longer
//! than `disk-timeout`. Only the kernel's counters in sysfs show that the disk still completes other requests. They are
//! sampled only while the resource's replication engine *doubts* its disk, which means that a request is overdue.
//! Reading them never waits for the device.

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

/// For each resource in doubt, the last sample: how much I/O the physical disks below each of its devices had
/// completed.
#[derive(Default)]
pub(super) struct BusyDisks(BTreeMap<Key, Vec<u64>>);

impl BusyDisks {
    /// Samples the devices of the resource `key`, and tells its engine which of them are busy, so that it extends their
    /// timeout. Sets a timer for the next sample, unless the engine no longer doubts its disk.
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
        let is_doubted = resource
            .engine()
            .replica_facts()
            .is_some_and(|facts| facts.doubtful);
        let status = disks
            .status(io, key, resource.snapshot().disk)
            .filter(|_| is_doubted);
        let Some(devices) = status.and_then(|status| status.devices) else {
            return;
        };
        // The engine names a data device by its volume's position in the resource, and the metadata device by `None`.
        let places = resource.setup().row.disk_places().map(Some);
        let devices = Vec::from_iter(places.zip(devices.disks).chain([(None, devices.meta)]));
        let counts = Vec::from_iter(
            devices
                .iter()
                .map(|(_, number)| Backing::of(number.device()).work()),
        );
        for ((place, number), (count, before)) in
            devices.into_iter().zip(counts.iter().zip(&earlier))
        {
            if is_busy(*before, *count, inflight(number).as_deref()) {
                resource.engine_mut().note_device_busy(io.now(), place);
            }
        }
        self.0.insert(key, counts);
        io.set_timer(io.now().plus(INTERVAL), Timer::Busy(key));
    }

    pub(super) fn is_sampled(&self, key: Key) -> bool {
        self.0.contains_key(&key)
    }
}

/// The kernel's counts of reads and writes in flight; `None` if no single block device holds the file.
fn inflight(number: DiskNumber) -> Option<String> {
    let (DiskNumber::BlockDevice(device) | DiskNumber::File { device, .. }) = number;
    std::fs::read_to_string(sysfs(device).join("inflight")).ok()
}

/// Whether the hardware has completed requests, and the engine's may be queued there. If their device has none in
/// flight, they hang above it, as in a frozen filesystem or a suspended logical volume.
fn is_busy(before: u64, count: u64, inflight: Option<&str>) -> bool {
    count > before
        && inflight.is_none_or(|counts| counts.split_whitespace().any(|word| word != "0"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_busy_only_if_it_makes_progress_and_may_have_our_requests() {
        for (inflight, may_be_queued) in [
            (Some("      40        0\n"), true),
            (Some("       0       10\n"), true),
            (Some("       0        0\n"), false),
            (None, true),
        ] {
            assert_eq!(is_busy(7, 8, inflight), may_be_queued, "{inflight:?}");
            assert!(!is_busy(7, 7, inflight), "it hangs");
            assert!(!is_busy(7, 0, inflight), "it has vanished");
        }
    }
}
