//! Computes how long a guest's disk queue should be on a replication link.
//!
//! When a guest commits a transaction, its flush waits behind the writes in its disk's queue, and these have to cross
//! the link to the other host. So the queue should hold as few bytes as still keep the link busy. But a shorter queue
//! also has smaller requests, which cost more processor time for each byte.

use core::time::Duration;

use super::cache::CacheMode;

/// The time that a write spends in the guest, the hosts and the disks. The queue must hold enough other data to keep
/// the link busy meanwhile.
const HOST_TIME: Duration = Duration::from_millis(2);

/// A replication link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    pub megabits_per_second: u32,
    /// The round-trip time of the idle link.
    pub round_trip: Duration,
}

/// The kind of virtual device whose settings bound a disk's queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Device {
    Virtio,
    VhostUser,
    ScsiController,
}

impl Device {
    /// The queue lengths to choose from, shortest first. A still shorter queue would slow down reads, which do not
    /// cross the link.
    pub(super) fn lengths(self) -> &'static [u16] {
        match self {
            Self::Virtio => &[16, 32, 64, 128],
            Self::VhostUser => &[32, 64, 128, 256],
            Self::ScsiController => &[32, 64],
        }
    }

    /// The size of the largest request in a short queue of this length, if each of its segments is a single page.
    fn request_bytes(self, length: u16) -> u128 {
        let pages = match self {
            // QEMU allows as many segments as the queue has entries, less one each for the header and the status.
            Self::Virtio => length - 2,
            // The segment limit that twinblk announces for a short queue (`SHORT_SEGMENT_LIMITS`).
            Self::VhostUser => 17,
            // A short queue sets `max_sectors` to 1024, which is 512 KiB.
            Self::ScsiController => 128,
        };
        u128::from(pages) * 4096
    }
}

/// The length of the shortest queue that fills `link`; `None` if only QEMU's default does.
pub(super) fn queue_length(device: Device, link: Link, cache: CacheMode) -> Option<u16> {
    // Linux refills the queue of a write-back disk only when it is empty, so the link idles for one more round trip
    // between batches. A long queue also delays commits the most on such a disk, so a higher request rate is accepted
    // for it.
    let (round_trips, requests_per_second_max) = match cache {
        CacheMode::WriteThrough => (2, 12_500),
        CacheMode::WriteBack => (3, 20_000),
    };
    let bytes_per_second = u128::from(link.megabits_per_second) * 125_000;
    let micros = HOST_TIME.as_micros() + round_trips * link.round_trip.as_micros();
    // The queue must hold the link's bandwidth-delay product, and its requests must be large enough to fill the link
    // within the limit on the request rate.
    let fills_link = |length: &u16| {
        let request = device.request_bytes(*length);
        request * u128::from(*length) >= bytes_per_second * micros / 1_000_000
            && request * requests_per_second_max >= bytes_per_second
    };
    device.lengths().iter().copied().find(fills_link)
}

#[cfg(test)]
mod tests {
    use super::CacheMode::{WriteBack, WriteThrough};
    use super::Device::{ScsiController, VhostUser, Virtio};
    use super::*;

    fn link(megabits_per_second: u32, micros: u64) -> Link {
        Link {
            megabits_per_second,
            round_trip: Duration::from_micros(micros),
        }
    }

    /// Each pair has the lengths for a write-through disk and for one with a cache; 0 is QEMU's default.
    #[test]
    fn the_queue_follows_rate_round_trip_and_cache() {
        for (mbit, micros, nbd, vhost, scsi) in [
            (100, 200, [16, 16], [32, 32], [32, 32]),
            (100, 30_000, [16, 32], [32, 32], [32, 32]),
            (1_000, 200, [16, 16], [32, 32], [32, 32]),
            (1_000, 10_200, [32, 64], [64, 64], [32, 32]),
            (1_000, 80_000, [128, 128], [0, 0], [64, 64]),
            (2_500, 200, [16, 16], [32, 32], [32, 32]),
            (10_000, 100, [32, 32], [0, 64], [32, 32]),
            (10_000, 30_000, [0, 0], [0, 0], [0, 0]),
            (25_000, 100, [64, 64], [0, 0], [32, 32]),
        ] {
            let found = [Virtio, VhostUser, ScsiController].map(|device| {
                [WriteThrough, WriteBack]
                    .map(|cache| queue_length(device, link(mbit, micros), cache).unwrap_or(0))
            });
            assert_eq!(found, [nbd, vhost, scsi], "{mbit} Mbit/s, {micros} µs");
        }
    }

    #[test]
    fn a_faster_or_longer_link_never_gets_a_shorter_queue() {
        let rates = [0, 100, 1_000, 2_500, 5_000, 10_000, 25_000, u32::MAX];
        let times = [0, 100, 1_000, 10_000, 100_000, u64::MAX >> 16];
        for device in [Virtio, VhostUser, ScsiController] {
            for cache in [WriteThrough, WriteBack] {
                let length = |mbit, micros| {
                    queue_length(device, link(mbit, micros), cache).unwrap_or(u16::MAX)
                };
                let by_rate = |time: &u64| rates.map(|rate| length(rate, *time)).is_sorted();
                let by_time = |rate: &u32| times.map(|time| length(*rate, time)).is_sorted();
                assert!(times.iter().all(by_rate) && rates.iter().all(by_time));
            }
        }
    }
}
