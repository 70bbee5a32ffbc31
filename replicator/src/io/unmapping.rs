//! Whether a device frees space when a range is unmapped. Determined when the device is opened, because a trim
//! is worthwhile only where it frees space (docs/dev/design.md#trim-and-thin-volumes).
//!
//! That a block device supports discards is not enough: after one it may return zeroes, the old bytes, or
//! sometimes these and sometimes those. So only devices that unmap when they are asked for zeroes count, and thin
//! volumes, of which it is known what they return (`thin.rs`).

use std::fs;
use std::os::fd::AsFd;
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::stat::{major, minor};

use super::op::ZeroMode;
use super::thin;
use crate::types::{BLOCK_LEN, ByteOffset, EXTENT_LEN};

/// What a device can do to free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unmapping {
    /// It can punch a hole, which frees the space.
    Punch,
    /// It is a thin volume, which frees whole chunks that are discarded.
    Thin {
        /// Length of its chunks in bytes.
        chunk_len: u64,
    },
    /// It cannot free space: zeroes would have to be written.
    Nothing,
}

impl Unmapping {
    /// Whether trims free space on the device if its volume begins at `start` in the resource's row, the address space
    /// that holds all its volumes one after another. The engine splits trims at the boundaries of 4 MiB extents, so a
    /// thin chunk that crosses a boundary would never be discarded whole: zeroes would be written to it instead.
    pub(crate) fn frees(self, start: ByteOffset) -> bool {
        match self {
            Self::Punch => true,
            Self::Thin { chunk_len } => {
                EXTENT_LEN.is_multiple_of(chunk_len) && start.0.is_multiple_of(chunk_len)
            }
            Self::Nothing => false,
        }
    }

    /// How a range that may be unmapped is made zero on the device.
    pub(super) fn mode(self) -> ZeroMode {
        match self {
            Self::Thin { .. } => ZeroMode::Discard,
            // Where nothing is known to be freed, the device is asked once, and refuses.
            Self::Punch | Self::Nothing => ZeroMode::Punch,
        }
    }
}

/// How far behind the end of a file a hole is punched as a test. Not right behind the end: someone may be
/// copying an image to this path, and would silently lose a block if the file has grown since.
const PROBE_DISTANCE: u64 = 1 << 40;

/// Whether a file of this length can free space. The test changes its times, as a write does.
pub(super) fn of_file(file: &impl AsFd, len: u64) -> Unmapping {
    let Ok(behind) = i64::try_from(
        len.next_multiple_of(BLOCK_LEN)
            .saturating_add(PROBE_DISTANCE),
    ) else {
        return Unmapping::Nothing;
    };
    let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    match fallocate(file, flags, behind, 1 << 12) {
        Err(Errno::EOPNOTSUPP | Errno::ENOSYS) => Unmapping::Nothing,
        // Other errors, too: a filesystem that only refuses the position, since no file can be that long, does
        // punch holes.
        Ok(()) | Err(_) => Unmapping::Punch,
    }
}

/// What the block device with this number can do to free space.
pub fn of_device(number: u64) -> Unmapping {
    let sysfs = format!("/sys/dev/block/{}:{}", major(number), minor(number));
    let limit = |name: &str| {
        // A partition has the limits of its disk.
        let paths = ["queue", "../queue"].map(|queue| Path::new(&sysfs).join(queue).join(name));
        let text = paths.iter().find_map(|path| fs::read_to_string(path).ok());
        text.and_then(|text| text.trim().parse::<u64>().ok())
            .unwrap_or(0)
    };
    // A device that can only write the zeroes by itself, as hard disks can, is busy for as long as with any
    // other write.
    let discard_len_max = limit("discard_max_bytes");
    if discard_len_max > 0 && limit("write_zeroes_max_bytes") > 0 {
        return Unmapping::Punch;
    }
    // Asking device-mapper would load its module on hosts without it.
    let is_mapped = Path::new(&sysfs).join("dm").exists();
    let chunk_len = is_mapped.then(|| thin::chunk_len(number)).flatten();
    match chunk_len.filter(|len| *len <= discard_len_max) {
        Some(chunk_len) => Unmapping::Thin { chunk_len },
        None => Unmapping::Nothing,
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::unix::fs::FileExt;

    use super::*;
    use crate::io::Disk;
    use crate::io::tests::scratch::{Scratch, loop_device};

    /// An image is being restored while a daemon already opens the path as its disk.
    #[test]
    fn a_file_that_grows_meanwhile_loses_nothing() {
        let scratch = Scratch::on_disk();
        let path = scratch.file("a.img", 1 << 20);
        let file = File::options().read(true).write(true).open(&path).unwrap();
        let len = file.metadata().unwrap().len();
        file.write_all_at(&[7; 1 << 16], len).unwrap();
        assert_eq!(of_file(&file, len), Unmapping::Punch);
        let mut found = [0; 1 << 16];
        file.read_exact_at(&mut found, len).unwrap();
        assert!(found.iter().all(|byte| *byte == 7));
    }

    #[test]
    fn a_thin_volume_counts_if_trims_cover_whole_chunks() {
        const MIB: u64 = 1 << 20;
        for (chunk_len, start, frees) in [
            (MIB / 16, 0, true),
            (4 * MIB, 0, true),
            (8 * MIB, 0, false),
            (3 * MIB, 0, false),
            (MIB, 5 * MIB, true),
            (2 * MIB, 5 * MIB, false),
        ] {
            let unmapping = Unmapping::Thin { chunk_len };
            let case = (chunk_len, start);
            assert_eq!(unmapping.frees(ByteOffset(start)), frees, "{case:?}");
        }
    }

    #[test]
    fn files_and_devices_that_zero_by_unmapping_are_punched() {
        let scratch = Scratch::on_disk();
        let path = scratch.file("a.img", 1 << 20);
        let modified = || fs::metadata(&path).unwrap().modified().unwrap();
        let before = modified();
        let mut disk = Disk::open(&path).unwrap();
        assert_eq!(modified(), before, "that would look like a write of others");
        disk.probe_unmapping();
        assert_eq!(disk.unmapping(), Unmapping::Punch);
        drop(disk);
        let Some(device) = loop_device(&path) else {
            return;
        };
        let disk = Disk::open(device.path()).unwrap();
        assert_eq!(disk.unmapping(), Unmapping::Punch);
    }
}
