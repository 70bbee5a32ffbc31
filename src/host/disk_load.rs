//! Finds the physical disks below a file or device, and how much I/O they complete for all their users.
//!
//! This distinguishes a busy disk from a slow one: a volume's requests may only be waiting behind a backup of another
//! volume, which only the kernel's counters show. Only sysfs and the mount table are read, so a hung disk cannot block
//! it. A *unit of work* is one request, or `UNIT_LEN` bytes transferred.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use replicator::types::disk_meter::UNIT_LEN;

use crate::files::entries;
use crate::mounts;
use crate::sysfs::{physical_disks, place_of};

/// Filesystems that use no disk of this host, as far as its kernel knows.
const DISKLESS: [&str; 6] = ["fuse", "nfs", "cifs", "ceph", "tmpfs", "ramfs"];

/// The hardware below a file or device. Volumes with an equal backing compete with each other for it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Backing {
    /// Physical disks, by the kernel's names.
    Disks(Vec<String>),
    /// Some of these disks: the kernel does not show which.
    Among(Vec<String>),
    /// The filesystem with this device number, whose work the kernel does not count.
    Remote(u64),
}

impl Backing {
    /// The backing of the block device or filesystem with this device number. `pvmove` may change it.
    pub fn of(device: u64) -> Self {
        // The fallback if the disks cannot be determined: any disk of the host may be involved.
        let all = || Self::Among(disks_below(entries(Path::new("/sys/block"))));
        let disks = disks_below([place_of(device)]);
        match disks.first() {
            // `zd*` is a ZFS volume, and sysfs does not show which disks are below it.
            Some(disk) if disk.starts_with("zd") => return all(),
            Some(_) => return Self::Disks(disks),
            None => {}
        }
        let mount = mounts::read()
            .unwrap_or_default()
            .into_iter()
            .find(|mount| mount.device == device);
        // No block device has this number, so it belongs to a filesystem. If the mount table lacks it, it is taken for
        // a btrfs subvolume, since each of those has its own unlisted number.
        match mount.as_ref().map_or("btrfs", |mount| &mount.fs_type) {
            "btrfs" => {
                let filesystems = entries(Path::new("/sys/fs/btrfs"));
                Self::Among(disks_below(
                    filesystems.flat_map(|place| entries(&place.join("devices"))),
                ))
            }
            kind if DISKLESS.iter().any(|start| kind.starts_with(start)) => Self::Remote(device),
            _ => all(),
        }
    }

    /// The units of work that the disks have completed since the boot.
    pub fn work(&self) -> u64 {
        let (Self::Disks(disks) | Self::Among(disks)) = self else {
            return 0;
        };
        let all = disks.iter();
        all.map(|disk| work_of(Path::new("/sys/block"), disk)).sum()
    }
}

/// The units of work of one disk. Before Linux 6.2, the requests of a multipath `nvme0n1` are counted only for its
/// paths, such as `nvme0c1n1`.
fn work_of(block: &Path, disk: &str) -> u64 {
    let counted =
        |place: &Path| work_in(&fs::read_to_string(place.join("stat")).unwrap_or_default());
    let numbers = disk
        .strip_prefix("nvme")
        .and_then(|rest| rest.split_once('n'));
    match (counted(&block.join(disk)), numbers) {
        (0, Some((subsystem, namespace))) => {
            let (begin, end) = (format!("nvme{subsystem}c"), format!("n{namespace}"));
            let is_path = |place: &PathBuf| {
                let name = place.file_name().unwrap_or_default().to_string_lossy();
                name.starts_with(&begin) && name.ends_with(&end)
            };
            entries(block)
                .filter(is_path)
                .map(|path| counted(&path))
                .sum()
        }
        (work, _) => work,
    }
}

fn disks_below(places: impl IntoIterator<Item = PathBuf>) -> Vec<String> {
    let disks = places
        .into_iter()
        .flat_map(|place| physical_disks(&place, 0));
    Vec::from_iter(BTreeSet::from_iter(disks))
}

/// The units of work in a device's `stat` file. Reads, writes and discards begin at the fields 0, 4 and 11, each with
/// its requests, merges, sectors and time (`Documentation/block/stat.rst`).
fn work_in(stat: &str) -> u64 {
    let field = |index| {
        stat.split_whitespace()
            .nth(index)
            .and_then(|word| word.parse::<u64>().ok())
            .unwrap_or(0)
    };
    [0, 4, 11]
        .into_iter()
        .map(|first| field(first) + field(first + 2) / (UNIT_LEN / 512))
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_multipath_nvme_disk_that_counts_nothing_has_the_work_of_its_paths() {
        let block = test_common::TestDir::new("block");
        for (disk, reads) in [
            ("nvme0n1", 0),
            ("nvme0c0n1", 1),
            ("nvme0c1n1", 2),
            ("nvme0n11", 8),
            ("nvme0c0n11", 8),
        ] {
            fs::create_dir(block.join(disk)).unwrap();
            fs::write(block.join(disk).join("stat"), format!("{reads} 0 0")).unwrap();
        }
        assert_eq!(
            ["nvme0n1", "nvme0n11"].map(|it| work_of(&block, it)),
            [3, 8]
        );
    }

    #[test]
    fn work_is_requests_and_their_bytes() {
        assert_eq!(
            work_in("  1 9 128 9  10 9 1280 9  9 9 9  100 9 12800 9  9 9\n"),
            333
        );
        assert_eq!(work_in("1 9 64"), 2);
    }
}
