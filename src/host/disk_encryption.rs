//! Finds out whether a disk is encrypted, by dm-crypt or by ZFS. The disk may be a block device or a file, and need not
//! exist yet.
//!
//! This lets a command notice that a new copy of encrypted data would be in clear text. For example, if a filesystem on
//! LUKS is not mounted, its mount point is an ordinary directory, and an image created there works without any error.
//!
//! Each `of_*` function answers whether its argument is encrypted, and `None` means unknown. A device's *place* is its
//! directory in sysfs. `depth` counts the layers passed, to bound the recursion.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::sys::stat::major;

use crate::disk_users::is_device;
use crate::files::{entries, nearest_existing};
use crate::program::Program;
use crate::sysfs::{DEPTH_MAX, attribute, place_of, slaves, whole_device};
use crate::wait::Timeout;
use crate::{lvm, mounts};

/// The devices that libcryptsetup makes without encrypting anything, by the word after `CRYPT-` in their UUIDs.
const UNENCRYPTED_KINDS: [&str; 3] = ["INTEGRITY", "SUBDEV", "VERITY"];

/// Whether a block device or a file is encrypted. `None` if it is missing, or its filesystem names no device.
pub fn of_disk(path: &Path) -> Option<bool> {
    of_path(path, 0)
}

/// Like [`of_disk`], but also for a file or logical volume that is yet to be created.
pub fn of_place(path: &Path) -> Option<bool> {
    if path.exists() {
        return of_disk(path);
    }
    match lvm::Volume::of(path) {
        // LVM may take the extents from any physical volume of the group.
        Some(volume) => {
            let mut members = lvm::physical_volumes().ok()?;
            members.retain(|(_, group)| *group == volume.group);
            let place = |(device, _): &(PathBuf, _)| place_of_device(device);
            of_all(&members.iter().map(place).collect::<Option<Vec<_>>>()?, 0)
        }
        // Nothing is known of a missing device. A missing file will be on the filesystem of its nearest directory.
        None if is_device(path) => None,
        None => of_disk(nearest_existing(path)),
    }
}

/// Whether all devices that hold the block device, file or directory at `path` are encrypted.
fn of_path(path: &Path, depth: usize) -> Option<bool> {
    let found = fs::metadata(path).ok()?;
    let devices = match found.file_type().is_block_device() {
        true => vec![place_of(found.rdev())],
        false if !found.is_file() && !found.is_dir() => return None,
        false if major(found.dev()) != 0 => vec![place_of(found.dev())],
        // Major 0 is an anonymous device, as ZFS and btrfs use: the mount table leads to the real ones.
        false => match mounts::holding(path)? {
            mount if mount.fs_type == "zfs" => return of_dataset(mount.source.to_str()?, depth),
            mount => btrfs_devices(Path::new("/sys"), &place_of_device(&mount.source)?),
        },
    };
    of_all(&devices, depth)
}

/// Whether every way down from the device that sysfs describes at `place` leads through dm-crypt.
fn of_device(place: &Path, depth: usize) -> Option<bool> {
    let place = whole_device(place)?;
    let uuid = attribute(&place, "dm/uuid").unwrap_or_default();
    let mut words = uuid.split('-');
    if words.next() == Some("CRYPT")
        && words
            .next()
            .is_some_and(|kind| !UNENCRYPTED_KINDS.contains(&kind))
    {
        return Some(true);
    }
    if let Some(file) = attribute(&place, "loop/backing_file") {
        return of_path(Path::new(&file), depth + 1);
    }
    let below = slaves(&place);
    if !below.is_empty() {
        return of_all(&below, depth + 1);
    }
    // A device named `zd*` is a ZFS volume. sysfs does not list the disks below it, so ZFS is asked. Any other device
    // without slaves is a plain disk.
    match place.file_name()? {
        name if name.as_encoded_bytes().starts_with(b"zd") => {
            of_dataset(&dataset_of_volume(name.as_ref())?, depth)
        }
        _ => Some(false),
    }
}

/// Whether all `devices` are encrypted. Data may be on any of them, so one in clear text gives `Some(false)` even if
/// others are unknown.
fn of_all(devices: &[PathBuf], depth: usize) -> Option<bool> {
    if devices.is_empty() || depth > DEPTH_MAX {
        return None;
    }
    let all = Vec::from_iter(devices.iter().map(|device| of_device(device, depth)));
    match all.contains(&Some(false)) {
        true => Some(false),
        false => (!all.contains(&None)).then_some(true),
    }
}

/// Where sysfs describes a block device.
fn place_of_device(device: &Path) -> Option<PathBuf> {
    fs::canonicalize(place_of(device.metadata().ok()?.rdev())).ok()
}

/// Whether ZFS itself encrypts a dataset, or dm-crypt all disks of its pool.
fn of_dataset(dataset: &str, depth: usize) -> Option<bool> {
    let zfs = Program::new("zfs").args(["get", "-H", "-o", "value", "encryption", dataset]);
    if zfs.try_stdout(Timeout::Query)?.starts_with("aes") {
        return Some(true);
    }
    let pool = dataset.split('/').next()?;
    let zpool = Program::new("zpool").args(["list", "-vHP", pool]);
    let listing = zpool.try_stdout(Timeout::Query)?;
    let devices = pool_devices(&listing).map(place_of_device);
    of_all(&devices.collect::<Option<Vec<_>>>()?, depth + 1)
}

/// The disks in the output of `zpool list -vHP`, which indents them below their pool and its mirrors.
fn pool_devices(listing: &str) -> impl Iterator<Item = &Path> {
    let names = listing
        .lines()
        .filter_map(|line| line.split_whitespace().next());
    names.map(Path::new).filter(|name| name.is_absolute())
}

/// The dataset of a volume of ZFS, by the link that udev has made for the device `name`.
fn dataset_of_volume(name: &Path) -> Option<String> {
    let links = Program::new("udevadm")
        .args(["info", "--query=symlink", "--name"])
        .arg(name)
        .try_stdout(Timeout::Query)?;
    links
        .split_whitespace()
        .find_map(|link| Some(link.strip_prefix("zvol/")?.to_owned()))
}

/// All devices of the btrfs filesystem that has `member`. Its files have device numbers that belong to no device.
fn btrfs_devices(sys: &Path, member: &Path) -> Vec<PathBuf> {
    let is_member = |device: &PathBuf| device.file_name() == member.file_name();
    let filesystems = entries(&sys.join("fs/btrfs"));
    let mut devices = filesystems.map(|dir| Vec::from_iter(entries(&dir.join("devices"))));
    devices
        .find(|members| members.iter().any(is_member))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use test_common::TestDir;

    use super::*;

    #[test]
    fn a_device_is_encrypted_if_every_way_down_leads_through_dm_crypt() {
        let sys = TestDir::new("encryption");
        let devices: [(&str, &str, &[&str], Option<bool>); 13] = [
            ("sda", "", &[], Some(false)),
            ("zd999", "", &[], None),
            ("luks", "CRYPT-LUKS2-1-pool", &["sda"], Some(true)),
            ("plain", "CRYPT-PLAIN-pool", &["sda"], Some(true)),
            ("sums", "CRYPT-INTEGRITY-pool", &["sda"], Some(false)),
            ("thick", "LVM-web", &["luks"], Some(true)),
            ("pool", "LVM-pool-tpool", &["thick", "plain"], Some(true)),
            ("thin", "LVM-db", &["pool"], Some(true)),
            // The volume group was extended by a disk that nobody has encrypted.
            ("grown", "LVM-log", &["luks", "sda"], Some(false)),
            ("md0", "", &["luks", "plain"], Some(true)),
            ("md1", "", &["luks", "zd999"], None),
            ("md2", "", &["sda", "zd999"], Some(false)),
            ("circle", "", &["circle"], None),
        ];
        for (name, uuid, below, wanted) in devices {
            let place = sys.join(name);
            for dir in ["dm", "slaves"] {
                fs::create_dir_all(place.join(dir)).unwrap();
            }
            fs::write(place.join("dm/uuid"), format!("{uuid}\n")).unwrap();
            for lower in below {
                symlink(sys.join(lower), place.join("slaves").join(lower)).unwrap();
            }
            assert_eq!(of_device(&place, 0), wanted, "{name}");
        }
        fs::create_dir(sys.join("md0/md0p1")).unwrap();
        fs::write(sys.join("md0/md0p1/partition"), "1\n").unwrap();
        assert_eq!(of_device(&sys.join("md0/md0p1"), 0), Some(true));
        assert_eq!(of_path(&sys.join("locked"), 0), None);
    }

    #[test]
    fn a_file_that_is_yet_to_be_made_is_as_encrypted_as_its_directory() {
        let dir = TestDir::new("place");
        let (made, planned) = (dir.join("web.img"), dir.join("pool/db.img"));
        fs::write(&made, "").unwrap();
        assert_eq!(of_place(&planned), of_disk(&made));
        assert_eq!(of_disk(&planned), None);
        assert_eq!(of_place(Path::new("/dev/no-such-disk")), None);
    }

    #[test]
    fn the_disks_of_a_pool_of_zfs_are_found_below_its_mirrors() {
        let listing =
            "tank\t928G\t1G\n\tmirror-0\t928G\n\t/dev/mapper/luks-a\t932G\n\t/dev/sdb1\t932G\n";
        assert!(pool_devices(listing).eq(["/dev/mapper/luks-a", "/dev/sdb1"].map(Path::new)));
    }

    #[test]
    fn all_devices_of_a_btrfs_filesystem_count() {
        let sys = TestDir::new("btrfs");
        for device in ["one/devices/dm-0", "one/devices/sdb", "other/devices/dm-1"] {
            fs::create_dir_all(sys.join("fs/btrfs").join(device)).unwrap();
        }
        let count = |member| btrfs_devices(&sys, Path::new(member)).len();
        assert_eq!(
            ["/block/dm-0", "/block/dm-1", "/block/sda"].map(count),
            [2, 1, 0]
        );
    }
}
