//! Whether a block device has a volatile cache. Without one, a durable write costs no more than any other.
//!
//! The answer is only a hint, and may be stale: `pvmove` can put a cache beneath an open volume. Durable writes carry
//! `RWF_DSYNC` and no flush is skipped, so the kernel decides for each request what the device needs.

use std::fs;
use std::path::Path;

use nix::sys::stat::{major, minor};

/// Whether the kernel drops flushes to the block device with this number. It never does for a thin volume, whose flushes
/// commit allocations. May block.
#[must_use]
pub fn is_write_through(number: u64) -> bool {
    let sysfs = format!("/sys/dev/block/{}:{}", major(number), minor(number));
    says_write_through(Path::new(&sysfs))
}

fn says_write_through(device: &Path) -> bool {
    // A partition has the cache of its disk.
    let mut paths = ["queue/write_cache", "../queue/write_cache"].into_iter();
    let mode = paths.find_map(|it| fs::read_to_string(device.join(it)).ok());
    mode.is_some_and(|it| it.trim() == "write through")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::tests::scratch::Scratch;

    #[test]
    fn a_disk_and_its_partitions_have_a_cache_unless_it_says_otherwise() {
        let sysfs = Scratch::in_memory();
        for dir in ["sda/queue", "sda/sda1"] {
            fs::create_dir_all(sysfs.path(dir)).unwrap();
        }
        let found = || ["sda", "sda/sda1"].map(|it| says_write_through(&sysfs.path(it)));
        assert_eq!(found(), [false; 2]);
        for (mode, expected) in [("write through\n", true), ("write back\n", false)] {
            fs::write(sysfs.path("sda/queue/write_cache"), mode).unwrap();
            assert_eq!(found(), [expected; 2]);
        }
    }
}
