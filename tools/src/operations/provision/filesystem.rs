//! What the filesystem of a directory can do. The directory need not exist yet, and a probe leaves nothing in it.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use nix::fcntl::OFlag;
use nix::sys::statvfs::statvfs;
use rustix::fs::ioctl_ficlone;

/// The path itself, or the nearest one above it that exists.
pub(super) fn nearest_existing(path: &Path) -> &Path {
    path.ancestors()
        .find(|it| it.symlink_metadata().is_ok())
        .unwrap_or(path)
}

/// Creates a directory, and those above it, durably.
pub(crate) fn create_directory(path: &Path) -> io::Result<()> {
    let existing = nearest_existing(path);
    fs::create_dir_all(path)?;
    let mut changed = path
        .ancestors()
        .skip(1)
        .filter(|it| it.starts_with(existing));
    changed.try_for_each(|it| File::open(it)?.sync_all())
}

pub(crate) fn free_bytes(directory: &Path) -> io::Result<u64> {
    let stats = statvfs(nearest_existing(directory))?;
    Ok(stats
        .blocks_available()
        .saturating_mul(stats.fragment_size()))
}

/// Whether no file there can have `len` bytes, however sparse it is.
pub(super) fn is_too_large(directory: &Path, len: u64) -> bool {
    let tried = nameless_file(directory).and_then(|it| it.set_len(len));
    tried.is_err_and(|it| it.kind() == io::ErrorKind::FileTooLarge)
}

/// Clones one empty file to another.
pub(crate) fn try_reflink(directory: &Path) -> io::Result<()> {
    Ok(ioctl_ficlone(
        nameless_file(directory)?,
        nameless_file(directory)?,
    )?)
}

fn nameless_file(directory: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).mode(0o600);
    options.custom_flags(OFlag::O_TMPFILE.bits());
    options.open(nearest_existing(directory))
}
