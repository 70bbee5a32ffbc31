//! Opens and creates the files of a backup. They hold a guest's data and secrets, on a mount that others may share.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use nix::fcntl::OFlag;

use super::error::{Result, damaged, reading, writing};

/// Most bytes of a manifest, or of a part of a guest's state.
const SMALL_LEN_MAX: u64 = 4 << 20;

/// For the owner alone; follows no link, and does not wait for a pipe.
pub(super) fn options() -> fs::OpenOptions {
    let mut options = File::options();
    let flags = OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK;
    options.read(true).custom_flags(flags.bits()).mode(0o600);
    options
}

pub(super) fn open(path: &Path) -> Result<File> {
    match fs::symlink_metadata(path).map_err(reading(path))?.is_file() {
        true => options().open(path).map_err(reading(path)),
        false => Err(damaged(path, "it is not a regular file")),
    }
}

pub(super) fn create(path: &Path) -> Result<File> {
    let file = options().write(true).create_new(true).open(path);
    file.map_err(writing(path))
}

pub(super) fn read_small(path: &Path) -> Result<Vec<u8>> {
    let mut content = Vec::new();
    let read = open(path)?.take(SMALL_LEN_MAX).read_to_end(&mut content);
    read.map(|_| content).map_err(reading(path))
}

pub(super) fn write_synced(mut file: &File, path: &Path, content: &[u8]) -> Result<()> {
    let written = file.write_all(content).and_then(|()| file.sync_all());
    written.map_err(writing(path))
}

/// Syncs a file or a directory.
pub(super) fn sync(path: &Path) -> Result<()> {
    match File::open(path).and_then(|it| it.sync_all()) {
        // Some network filesystems cannot sync a directory: their servers do it for each change.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput && path.is_dir() => Ok(()),
        synced => synced.map_err(writing(path)),
    }
}

/// A new file that has no name, and so cannot be left behind.
pub(super) fn unnamed(dir: &Path) -> Result<File> {
    let path = dir.join(format!("twinblk-backup.{}", std::process::id()));
    let file = create(&path)?;
    fs::remove_file(&path).map_err(writing(&path))?;
    Ok(file)
}
