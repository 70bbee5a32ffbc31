//! Finds block devices in sysfs, and walks down from one to the physical disks that hold its data.
//!
//! A device's *place* is its directory in sysfs. A stacked device, such as a logical volume or an array, lists the
//! devices directly below it in `slaves/`. A partition is a subdirectory of its disk.

use crate::files::entries;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::sys::stat::{major, minor};

/// Limit of the recursion through stacked devices; more than any real setup has.
pub const DEPTH_MAX: usize = 16;

/// The place of the block device with this device number.
pub fn place_of(device: u64) -> PathBuf {
    format!("/sys/dev/block/{}:{}", major(device), minor(device)).into()
}

/// The place of the block device at `path`; `None` for any other file.
pub(crate) fn block_device(path: &Path) -> Option<PathBuf> {
    let found = fs::metadata(path).ok()?;
    let is_device = found.file_type().is_block_device();
    is_device.then(|| place_of(found.rdev()))
}

/// The place of the block device at `path`, or of the one that holds the filesystem of any other file.
pub fn place_below(path: &Path) -> Option<PathBuf> {
    let found = fs::metadata(path).ok()?;
    Some(place_of(match found.file_type().is_block_device() {
        true => found.rdev(),
        false => found.dev(),
    }))
}

/// The kernel's names of the physical disks below a device, or below the filesystem of a file.
pub fn disks_of(path: &Path) -> Vec<String> {
    place_below(path).map_or_default(|place| physical_disks(&place, 0))
}

/// The kernel's names of the physical disks below `place`, which is `depth` layers below the start of the walk.
pub(crate) fn physical_disks(place: &Path, depth: usize) -> Vec<String> {
    let Some(place) = whole_device(place) else {
        return Vec::new();
    };
    let below = slaves(&place);
    if below.is_empty() || depth == DEPTH_MAX {
        return Vec::from_iter(place.file_name().map(|name| name.display().to_string()));
    }
    let disks = |lower: &PathBuf| physical_disks(lower, depth + 1);
    below.iter().flat_map(disks).collect()
}

/// The places of the devices directly below a stacked device.
pub fn slaves(place: &Path) -> Vec<PathBuf> {
    entries(&place.join("slaves")).collect()
}

/// The place of the whole disk if `place` is a partition, or else of the device itself, with links resolved.
pub fn whole_device(place: &Path) -> Option<PathBuf> {
    let mut place = fs::canonicalize(place).ok()?;
    if place.join("partition").exists() {
        place.pop();
    }
    Some(place)
}

/// The value of the attribute `name`, without its newline.
pub fn attribute(place: &Path, name: &str) -> Option<String> {
    Some(fs::read_to_string(place.join(name)).ok()?.trim().to_owned())
}
