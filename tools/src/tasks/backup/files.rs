//! Opens and creates the files of a backup. They hold a guest's data and secrets, on a mount that others may share.
//!
//! Every change to a directory of backups passes through here, so that tests can fail or crash at each one.
//!
//! It also has the helpers for holes and the page cache, and the byte-range locks that show whether an image is in use.

use std::fs::{self, File};
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use nix::fcntl::{
    FallocateFlags, FcntlArg, FdFlag, OFlag, PosixFadviseAdvice, fallocate, fcntl, posix_fadvise,
};
use nix::libc;
use twinblk_host::image;
use twinblk_policy::evidence::Fact;

use super::error::{Result, WriteError, damage_of, damaged, reading, writing};

/// Most bytes of a manifest, or of a part of a guest's state.
const SMALL_LEN_MAX: u64 = 4 << 20;

/// Options for opening a backup's file: created for the owner alone, following no symlink, and not blocking on a FIFO.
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

/// A change to a file.
#[cfg_attr(
    not(test),
    allow(dead_code, reason = "only the tests' faults read the fields")
)]
/// Describes a change to the tests' fault injector. `Name` is a creation or a rename, and `Hole` has the punched
/// length.
pub(super) enum Change<'a> {
    Name,
    Removal,
    Length,
    Write(&'a File, Range<u64>),
    Hole(u64),
    Sync(&'a File),
}

/// Makes one change to the file at `path`. In tests, the fault injector sees `_change` first, and may fail it.
fn apply<T, E: From<WriteError>>(
    path: &Path,
    _change: Change<'_>,
    make: impl FnOnce() -> io::Result<T>,
) -> Result<T, E> {
    let failed = |error| E::from(WriteError::new(path, &error));
    #[cfg(test)]
    super::tests::faults::before(path, _change).map_err(failed)?;
    make().map_err(failed)
}

pub(super) fn open_to_write(path: &Path) -> Result<File, WriteError> {
    options()
        .write(true)
        .open(path)
        .map_err(|error| WriteError::new(path, &error))
}

pub(super) fn create(path: &Path) -> Result<File> {
    apply(path, Change::Name, || {
        let file = options().write(true).create_new(true).open(path)?;
        // A file server may add permissions to a new file, and still obey a change.
        if file.metadata()?.mode() & 0o077 != 0 {
            file.set_permissions(fs::Permissions::from_mode(0o600)).ok();
        }
        Ok(file)
    })
}

pub(super) fn rename(from: &Path, to: &Path) -> Result<()> {
    apply(from, Change::Name, || fs::rename(from, to))
}

pub(super) fn remove(path: &Path) -> Result<()> {
    apply(path, Change::Removal, || fs::remove_file(path))
}

pub(super) fn read_small(path: &Path) -> Result<Vec<u8>> {
    let mut content = Vec::new();
    let read = open(path)?
        .take(SMALL_LEN_MAX + 1)
        .read_to_end(&mut content);
    match read.map_err(reading(path))? as u64 {
        ..=SMALL_LEN_MAX => Ok(content),
        _ => Err(damaged(path, "it is too long")),
    }
}

pub(super) fn write_at(
    file: &File,
    path: &Path,
    offset: u64,
    bytes: &[u8],
) -> Result<(), WriteError> {
    let change = Change::Write(file, offset..offset + bytes.len() as u64);
    apply(path, change, || file.write_all_at(bytes, offset))
}

pub(super) fn write_synced(file: &File, path: &Path, content: &[u8]) -> Result<(), WriteError> {
    write_at(file, path, 0, content)?;
    sync_file(file, path)
}

pub(super) fn set_len(file: &File, path: &Path, len: u64) -> Result<(), WriteError> {
    apply(path, Change::Length, || file.set_len(len))
}

pub(super) fn punch(file: &File, path: &Path, bytes: Range<u64>) -> Result<()> {
    let (flags, len) = (
        FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE,
        bytes.end - bytes.start,
    );
    apply(path, Change::Hole(len), || {
        Ok(fallocate(
            file,
            flags,
            bytes.start.cast_signed(),
            len.cast_signed(),
        )?)
    })
}

/// Whether the filesystem can punch holes, which NFS before version 4.2 cannot. The test punches beyond the end of the
/// file, so it changes no data.
pub(super) fn can_punch(path: &Path) -> bool {
    open_to_write(path).is_ok_and(|file| {
        file.metadata()
            .is_ok_and(|it| punch(&file, path, it.len()..it.len() + 1).is_ok())
    })
}

/// The first byte from `offset` on that may not be in a hole; `u64::MAX` if there is none.
pub(super) fn next_data(file: &File, offset: u64) -> u64 {
    image::next_extent(file, offset).map_or(offset, |found| found.map_or(u64::MAX, |it| it.start))
}

/// Has Linux start to write the dirty pages from `offset` on, and drop the clean ones.
pub(super) fn evict(file: &File, offset: u64) {
    posix_fadvise(
        file,
        offset.cast_signed(),
        0,
        PosixFadviseAdvice::POSIX_FADV_DONTNEED,
    )
    .ok();
}

/// Whether no process has a byte-range lock on the file; `Unknown` if the file or its locks cannot be examined. QEMU
/// locks each image that it has open, and so does [`hold`].
pub(super) fn is_unlocked(path: &Path) -> Fact {
    let mut lock = byte_lock(libc::F_WRLCK, 0);
    match damage_of(open(path))
        .map(|opened| opened.map(|file| fcntl(file, FcntlArg::F_OFD_GETLK(&mut lock))))
    {
        // The kernel has answered, and has set the type to `F_UNLCK` if no lock conflicts.
        Ok(Ok(Ok(_))) => (i32::from(lock.l_type) == libc::F_UNLCK).into(),
        // It is missing or no regular file, so nobody reads an image from it.
        Ok(Err(_)) => Fact::Yes,
        Ok(Ok(Err(_))) | Err(_) => Fact::Unknown,
    }
}

/// Takes a read lock on the first byte, which [`is_unlocked`] sees. It lasts until the file is closed, even across an
/// `exec`. QEMU's own locks are on other bytes.
pub(super) fn hold(file: &File) -> io::Result<()> {
    fcntl(file, FcntlArg::F_OFD_SETLK(&byte_lock(libc::F_RDLCK, 1)))?;
    fcntl(file, FcntlArg::F_SETFD(FdFlag::empty()))?;
    Ok(())
}

/// A lock on the first `len` bytes of a file; with 0, on all.
#[allow(
    clippy::cast_possible_truncation,
    reason = "the types of locks are 0 to 2"
)]
fn byte_lock(kind: libc::c_int, len: libc::off_t) -> libc::flock {
    libc::flock {
        l_type: kind as _,
        l_whence: 0,
        l_start: 0,
        l_len: len,
        l_pid: 0,
    }
}

pub(super) fn sync_file(file: &File, path: &Path) -> Result<(), WriteError> {
    apply(path, Change::Sync(file), || file.sync_all())
}

/// Syncs a file or a directory.
pub(super) fn sync(path: &Path) -> Result<()> {
    match File::open(path).and_then(|it| it.sync_all()) {
        // Some network filesystems cannot sync a directory: their servers do it for each change.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput && path.is_dir() => Ok(()),
        synced => synced.map_err(writing(path)),
    }
}
