//! Finds write caches that no flush reaches.
//!
//! The kernel drops flushes and FUA at each device that it considers write-through. Device-mapper decides that when it
//! loads a table. So if a disk's cache is turned on below an active logical volume, the disk says "write back", the
//! volume still says "write through", and a power cut loses writes that were acknowledged as durable.
//!
//! Mount options that drop flushes, and disks that are only memory, are recognised here, too. A device's *place* is its
//! directory in sysfs.

use std::collections::BTreeSet;
use std::path::Path;

use crate::files::entries;
use crate::sysfs::{DEPTH_MAX, attribute, slaves, whole_device};
pub use crate::sysfs::{disks_of, place_below, place_of};

/// Mount options with which `fsync` does not flush the disk: those of ext4, btrfs and f2fs, and of overlays.
const UNFLUSHED: [&str; 5] = [
    "nobarrier",
    "barrier=0",
    "fsync_mode=nobarrier",
    "volatile",
    "fsync=volatile",
];

/// A disk with a write cache that flushes do not reach.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnflushedCache {
    /// The kernel's name of the disk, such as `sdb`.
    pub disk: String,
    /// The devices that drop the flushes, from the disk upwards. Each one has inherited its write-through mode from
    /// those below it.
    pub dropped_by: Vec<Layer>,
}

/// A device that says "write through".
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Layer {
    /// The disk itself or an array, by the kernel's name. Somebody has written "write through" to its
    /// `queue/write_cache`.
    Overridden(String),
    /// A device of device-mapper, by its name there. Its table was loaded before the disk's cache was turned on.
    Mapped(String),
}

/// The unflushed caches below the block device that sysfs describes at `device`.
pub fn unflushed_below(device: &Path) -> BTreeSet<UnflushedCache> {
    let mut found = BTreeSet::new();
    collect_unflushed(device, Vec::new(), 0, &mut found);
    found
}

/// Whether the driver of the disk at `place` knows of a cache, whatever the block layer is set to assume.
pub fn driver_has_cache(place: &Path) -> bool {
    let scsi = entries(&place.join("device/scsi_disk"));
    let mut places = scsi.chain([place.to_owned()]);
    let mode = places.find_map(|place| attribute(&place, "cache_type"));
    // NVMe has no `cache_type`, but its driver offers FUA exactly if the drive reports a volatile cache.
    let name = place.file_name().unwrap_or_default();
    let is_nvme = name.as_encoded_bytes().starts_with(b"nvme");
    mode.is_some_and(|mode| mode.starts_with("write back"))
        || (is_nvme && attribute(place, "queue/fua").as_deref() == Some("1"))
}

/// The mount option among `options` with which `fsync` does not flush the disk.
pub fn option_without_flushes(options: &[String]) -> Option<&str> {
    let mut options = options.iter().map(String::as_str);
    options.find(|option| UNFLUSHED.contains(option))
}

/// Whether a filesystem of this type on these disks loses its data at a reboot.
pub fn is_in_memory(filesystem: &str, disks: &[String]) -> bool {
    let is_ram = |disk: &String| disk.starts_with("ram") || disk.starts_with("zram");
    ["tmpfs", "ramfs"].contains(&filesystem) || disks.iter().any(is_ram)
}

/// Whether `disks` is not empty, and all are rotating hard disks. A sync that completes faster than their rotation
/// allows suggests that flushes are being dropped.
pub fn all_rotate(disks: &[String]) -> bool {
    !disks.is_empty() && disks.iter().all(|disk| rotates(Path::new("/sys"), disk))
}

/// Whether the disk has platters. Virtual disks are excluded, since they report `rotational` whatever is below them.
fn rotates(sys: &Path, disk: &str) -> bool {
    let place = sys.join("block").join(disk);
    let vendor = attribute(&place, "device/vendor").unwrap_or_default();
    let model = attribute(&place, "device/model").unwrap_or_default();
    let name = format!("{vendor} {model}").to_lowercase();
    let virtual_vendors = ["qemu", "vbox", "vmware", "virtual", "google"];
    let is_real =
        disk.starts_with("sd") && !virtual_vendors.iter().any(|vendor| name.contains(vendor));
    is_real && attribute(&place, "queue/rotational").as_deref() == Some("1")
}

/// Walks from the device at `place` down to its physical disks, and adds each one whose cache gets no flushes to
/// `found`. `dropped_by`: the write-through devices passed on the way.
fn collect_unflushed(
    place: &Path,
    mut dropped_by: Vec<Layer>,
    depth: usize,
    found: &mut BTreeSet<UnflushedCache>,
) {
    let Some(place) = whole_device(place) else {
        return;
    };
    let name = place.file_name().unwrap_or_default();
    let name = name.to_string_lossy().into_owned();
    let mode = attribute(&place, "queue/write_cache");
    if mode.as_deref() == Some("write through") {
        let mapped = attribute(&place, "dm/name").map(Layer::Mapped);
        dropped_by.insert(0, mapped.unwrap_or_else(|| Layer::Overridden(name.clone())));
    }
    let below = slaves(&place);
    for lower in below.iter().filter(|_| depth < DEPTH_MAX) {
        collect_unflushed(lower, dropped_by.clone(), depth + 1, found);
    }
    let has_cache = || mode.as_deref() == Some("write back") || driver_has_cache(&place);
    if below.is_empty() && !dropped_by.is_empty() && has_cache() {
        found.insert(UnflushedCache {
            disk: name,
            dropped_by,
        });
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use test_common::TestDir;

    use super::*;

    #[test]
    fn only_a_real_disk_is_believed_to_rotate() {
        let sys = TestDir::new("rotating");
        let disk = |name: &str, model: &str, rotational: &str| {
            let place = sys.join("block").join(name);
            for (dir, file, text) in [
                ("queue", "rotational", rotational),
                ("device", "model", model),
            ] {
                fs::create_dir_all(place.join(dir)).unwrap();
                fs::write(place.join(dir).join(file), format!("{text}\n")).unwrap();
            }
            rotates(&sys, name)
        };
        assert!(disk("sda", "WDC WD40EFRX", "1"));
        assert!(!disk("sdb", "Samsung SSD 870", "0"));
        assert!(!disk("sdc", "QEMU HARDDISK", "1"));
        assert!(!disk("vda", "", "1"));
    }

    #[test]
    fn an_nvme_drive_that_is_set_to_write_through_is_known_by_its_fua() {
        let sys = TestDir::new("nvme");
        let unflushed = [("nvme0n1", "1"), ("nvme1n1", "0"), ("pmem0", "1")].map(|(name, fua)| {
            let queue = sys.join(name).join("queue");
            fs::create_dir_all(&queue).unwrap();
            fs::write(queue.join("write_cache"), "write through\n").unwrap();
            fs::write(queue.join("fua"), fua).unwrap();
            unflushed_below(&sys.join(name)).len()
        });
        assert_eq!(unflushed, [1, 0, 0]);
    }

    #[test]
    fn a_cache_is_unflushed_while_any_device_above_it_says_write_through() {
        let sys = TestDir::new("caches");
        let write = |file: &str, text: &str| {
            fs::create_dir_all(sys.join(file).parent().unwrap()).unwrap();
            fs::write(sys.join(file), format!("{text}\n")).unwrap();
        };
        let set = |device: &str, mode| write(&format!("{device}/queue/write_cache"), mode);
        write("sda/sda2/partition", "2");
        for (device, name, lower) in [("dm-0", "crypt", "sda/sda2"), ("dm-1", "vg-web", "dm-0")] {
            write(&format!("{device}/dm/name"), name);
            fs::create_dir(sys.join(device).join("slaves")).unwrap();
            symlink(sys.join(lower), sys.join(device).join("slaves/lower")).unwrap();
        }
        let droppers = || {
            let found = unflushed_below(&sys.join("dm-1")).into_iter();
            let found = found.inspect(|it| assert_eq!(it.disk, "sda"));
            Vec::from_iter(found.flat_map(|it| it.dropped_by))
        };
        let [crypt, volume] = ["crypt", "vg-web"].map(|it| Layer::Mapped(it.to_owned()));
        for device in ["sda", "dm-0", "dm-1"] {
            set(device, "write through");
        }
        assert_eq!(droppers(), []);

        write("sda/device/scsi_disk/0:0:0:0/cache_type", "write back");
        let disk = Layer::Overridden("sda".to_owned());
        assert_eq!(droppers(), [disk, crypt.clone(), volume.clone()]);
        set("sda", "write back");
        assert_eq!(droppers(), [crypt, volume.clone()]);
        set("dm-0", "write back");
        assert_eq!(droppers(), [volume]);
        set("dm-1", "write back");
        assert_eq!(droppers(), []);
        assert!(unflushed_below(&sys.join("absent")).is_empty());
    }
}
