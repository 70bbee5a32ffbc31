//! Whether a block device has a volatile cache. Without one, a durable write costs no more than any other.
//!
//! The answer is only a hint, and may be stale: `pvmove` can put a cache beneath an open volume. A durable write stays
//! durable all the same, by FUA or by a flush (see [`super::fua`]).

use std::fs;
use std::path::Path;

use nix::sys::stat::{major, minor};

/// Deeper than anybody stacks devices.
pub(super) const DEPTH_MAX: usize = 8;

/// The levels of md that pass a durable write on as it is. Those with parity may have a journal to flush.
pub(super) const PLAIN_LEVELS: [&str; 4] = ["linear", "raid0", "raid1", "raid10"];

/// Whether a flush of the block device with this number has nothing to do: the kernel calls it write-through, or it is
/// a plain md array or logical volume on such devices. That never holds for a thin volume, whose flushes commit
/// allocations. May block.
pub fn is_write_through(number: u64) -> bool {
    let sysfs = format!("/sys/dev/block/{}:{}", major(number), minor(number));
    lacks_cache(Path::new(&sysfs), 0)
}

fn lacks_cache(device: &Path, depth: usize) -> bool {
    // A partition has the cache of its disk.
    let device = match device.join("partition").exists() {
        true => device.join(".."),
        false => device.to_owned(),
    };
    let read = |name| fs::read_to_string(device.join(name)).unwrap_or_default();
    if read("queue/write_cache").trim() == "write through" {
        return true;
    }
    // md claims a cache whatever its members have, and a logical volume inherits that claim.
    let is_plain_array = PLAIN_LEVELS.contains(&read("md/level").trim());
    if depth == DEPTH_MAX || !(is_plain_array || read("dm/uuid").starts_with("LVM-")) {
        return false;
    }
    let members = fs::read_dir(device.join("slaves")).into_iter().flatten();
    let members = Vec::from_iter(members.flatten().map(|it| it.path()));
    // Thin, cached and snapshot volumes have state to flush, and lie on other mapped devices.
    let is_plain = is_plain_array || members.iter().all(|it| !it.join("dm").exists());
    is_plain && !members.is_empty() && members.iter().all(|it| lacks_cache(it, depth + 1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::tests::scratch::Scratch;

    #[test]
    fn a_disk_and_its_partitions_have_a_cache_unless_it_says_otherwise() {
        let sysfs = Scratch::in_memory();
        for dir in ["sda/queue", "sda/sda1/partition"] {
            fs::create_dir_all(sysfs.path(dir)).unwrap();
        }
        let found = || ["sda", "sda/sda1"].map(|it| lacks_cache(&sysfs.path(it), 0));
        assert_eq!(found(), [false; 2]);
        for (mode, expected) in [("write through\n", true), ("write back\n", false)] {
            fs::write(sysfs.path("sda/queue/write_cache"), mode).unwrap();
            assert_eq!(found(), [expected; 2]);
        }
    }

    #[test]
    fn a_mirror_and_a_thick_volume_on_it_have_a_cache_only_if_a_member_has() {
        let sysfs = Scratch::in_memory();
        let write = |file: &str, text: &str| {
            let path = sysfs.path(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        };
        for (device, file, text, members) in [
            ("md0", "md/level", "raid1", &["sda", "sdb"][..]),
            ("md1", "md/level", "raid5", &["sda", "sdb"]),
            ("thick", "dm/uuid", "LVM-a", &["md0"]),
            ("pool", "dm/uuid", "LVM-b-tpool", &["thick"]),
            ("thin", "dm/uuid", "LVM-c", &["pool"]),
            ("integrity", "dm/uuid", "CRYPT-INTEGRITY-d", &["md0"]),
        ] {
            write(&format!("{device}/queue/write_cache"), "write back");
            write(&format!("{device}/{file}"), text);
            let links = sysfs.path(device).join("slaves");
            fs::create_dir(&links).unwrap();
            for member in members {
                std::os::unix::fs::symlink(sysfs.path(member), links.join(member)).unwrap();
            }
        }
        let uncached = || {
            let all = ["md0", "md1", "thick", "pool", "thin", "integrity"].into_iter();
            Vec::from_iter(all.filter(|it| lacks_cache(&sysfs.path(it), 0)))
        };
        write("sda/queue/write_cache", "write through");
        write("sdb/queue/write_cache", "write through");
        assert_eq!(uncached(), ["md0", "thick"]);
        write("sdb/queue/write_cache", "write back");
        assert!(uncached().is_empty());
    }
}
