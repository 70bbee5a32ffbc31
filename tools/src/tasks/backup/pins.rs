//! *Pins*: marker files that keep retention from deleting a backup on which a booted guest depends.
//!
//! `twinadm backup boot` runs a guest on qcow2 overlays, which are useless without their backup. While that guest is
//! off, nothing locks the images, and retention may run on another machine. So the command leaves an empty file
//! `pin-NUMBER.UUID` in the backup directory, named after the backup and the guest.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::error::{Result, reading};
use super::files;

const PREFIX: &str = "pin-";

/// The pin of the guest with this `uuid` on backup `number`.
pub(super) fn path(directory: &Path, number: u32, uuid: &str) -> PathBuf {
    directory.join(format!("{PREFIX}{number:06}.{uuid}"))
}

/// Creates a pin durably, unless it exists.
pub(super) fn create(pin: &Path) -> Result<()> {
    if !pin.exists() {
        files::create(pin)?;
    }
    pin.parent().map_or(Ok(()), files::sync)
}

/// Each pin in `directory`, with the number of its backup.
pub(super) fn list(directory: &Path) -> Result<BTreeMap<PathBuf, u32>> {
    let number_in = |name: &str| name.strip_prefix(PREFIX)?.split_once('.')?.0.parse().ok();
    let mut pins = BTreeMap::new();
    for entry in fs::read_dir(directory).map_err(reading(directory))? {
        let entry = entry.map_err(reading(directory))?;
        if let Some(number) = entry.file_name().to_str().and_then(number_in) {
            pins.insert(entry.path(), number);
        }
    }
    Ok(pins)
}
