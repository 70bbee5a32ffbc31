//! Reports the disks below replicas and the voter store (the file with this node's quorum votes) whose volatile write
//! cache is never flushed.
//!
//! Linux sends no flush to a device that it believes to have no cache. That belief is wrong if the cache was turned on
//! later, if `queue/write_cache` was overridden in sysfs, or if a device-mapper device above the disk was set up while
//! it had none. A `Layer` is such a device that drops flushes. Nothing fails until the power does.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use replicator::io::DiskNumber;
use twinblk_api::text::quoted;
use twinblk_api::{Code, Problem};

use crate::state::daemon::Daemon;
use twinblk_host::disk_cache::{Layer, UnflushedCache, unflushed_below};
use twinblk_host::disk_identity::sysfs;

/// One problem for each disk with such a cache, below the open data and metadata disks and the state directory.
pub(super) fn unflushed(daemon: &Daemon) -> Vec<Problem> {
    let mut open = daemon.read(|board| {
        let shards = board
            .resources
            .values()
            .filter_map(|known| known.shard.as_ref());
        let devices = shards.filter_map(|shard| shard.devices.as_ref());
        Vec::from_iter(devices.flat_map(|open| open.disks.iter().copied().chain([open.meta])))
    });
    open.extend(fs::metadata(daemon.state_dir()).map(|dir| DiskNumber::of(&dir)));
    let devices = BTreeSet::from_iter(open.into_iter().map(DiskNumber::device));
    let found = devices
        .iter()
        .flat_map(|device| unflushed_below(&sysfs(*device)));
    problems(daemon.name(), found)
}

/// Groups the findings by disk, and words a problem for each, with the commands that repair it.
fn problems(node: &str, found: impl Iterator<Item = UnflushedCache>) -> Vec<Problem> {
    let mut by_disk = BTreeMap::<String, Vec<Layer>>::new();
    for cache in found {
        let layers = by_disk.entry(cache.disk).or_default();
        for layer in cache.dropped_by {
            if !layers.contains(&layer) {
                layers.push(layer);
            }
        }
    }
    let problem = |(disk, layers): (String, Vec<Layer>)| {
        let what = format!("the write cache of {disk} on {node} is never flushed");
        let repairs = repairs(&layers);
        Problem::new(Code::CacheNotFlushed, what)
            .why(
                "the kernel assumes that the disk, or a volume on it, has none: a power cut loses data that was \
                 reported as durable",
            )
            .steps([
                format!("on {node}, while guests keep running: {repairs} && sync /dev/{disk}"),
                "or turn the disk's cache off".to_owned(),
            ])
    };
    by_disk.into_iter().map(problem).collect()
}

/// The commands that make these devices pass flushes on.
fn repairs(layers: &[Layer]) -> String {
    let (mut commands, mut mapped) = (Vec::new(), Vec::new());
    for layer in layers {
        match layer {
            Layer::Overridden(name) => commands.push(format!(
                "echo 'write back' > /sys/block/{name}/queue/write_cache"
            )),
            Layer::Mapped(name) => mapped.push(quoted(name)),
        }
    }
    if !mapped.is_empty() {
        // `lvchange --refresh` skips a table that has not changed. Without `--showkeys`, dm-crypt would get a key of
        // zeroes.
        commands.push(format!(
            "for dm in {}; do dmsetup table --showkeys $dm | dmsetup reload $dm && dmsetup resume $dm; done",
            mapped.join(" ")
        ));
    }
    commands.join(" && ")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use test_common::TestDir;

    use super::*;

    #[test]
    fn the_volumes_of_a_disk_are_one_problem_and_what_they_share_is_reloaded_first() {
        let sys = TestDir::new("caches");
        for (device, mode, lower) in [
            ("sdb", "write back", None),
            ("crypt", "write through", Some("sdb")),
            ("web", "write through", Some("crypt")),
            ("db", "write through", Some("crypt")),
        ] {
            let place = sys.join(device);
            for dir in ["queue", "dm", "slaves"] {
                fs::create_dir_all(place.join(dir)).unwrap();
            }
            fs::write(place.join("queue/write_cache"), mode).unwrap();
            if let Some(lower) = lower {
                fs::write(place.join("dm/name"), device).unwrap();
                symlink(sys.join(lower), place.join("slaves").join(lower)).unwrap();
            }
        }
        let found = ["web", "db"].map(|it| unflushed_below(&sys.join(it)));
        let problems = problems("kvm-a", found.into_iter().flatten());
        assert_eq!(problems.len(), 1);
        assert!(problems[0].is_alarm() && problems[0].what.contains("sdb on kvm-a"));
        let step = &problems[0].next[0];
        assert!(step.contains("for dm in crypt web db;"), "{step}");
    }
}
