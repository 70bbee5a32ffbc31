//! Atomic and durable changes of files and directories, the usual ways to open them, and probes of their filesystem.
//!
//! Invariant: after a crash at any moment, a replaced file has its old content or its new one.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use nix::sys::statvfs::statvfs;
use rustix::fs::{CWD, RenameFlags, ioctl_ficlone, renameat_with};

/// How much a file may grow in one [`replace_with_spare`] while its filesystem is full.
const SPARE_GROWTH_LEN: u64 = 1024;

/// What a replacement survives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// A power cut.
    Durable,
    /// The end of this process; for the run directory, which is in memory.
    Volatile,
}

/// Durably replaces or creates a file, through `PATH.new`. The caller keeps other writers away.
pub fn replace(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
    replace_content(path, content.as_ref(), 0o666, Durability::Durable)
}

/// Like [`replace`], for a file that only its owner may read.
pub fn replace_private(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
    replace_content(path, content.as_ref(), 0o600, Durability::Durable)
}

/// Like [`replace`], but syncs nothing.
pub fn replace_volatile(path: &Path, content: &str) -> io::Result<()> {
    replace_content(path, content.as_ref(), 0o666, Durability::Volatile)
}

/// Like [`replace`], but also works when the filesystem is full, unless that copies on write: the content then goes into
/// the blocks of `PATH.spare`, and the two files swap their names.
pub fn replace_with_spare(path: &Path, content: &[u8]) -> io::Result<()> {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    // Without a spare, this is a plain replacement.
    reserve_spare(path, content.len()).ok();
    match replace(path, content) {
        Err(full) if matches!(full.kind(), StorageFull | QuotaExceeded) => {
            swap_with_spare(path, content).or(Err(full))
        }
        replaced => replaced,
    }
}

/// Allocates the space that [`replace_with_spare`] needs for a successor of `len` bytes of content. Nothing is
/// synced, so call it again after a boot.
pub fn reserve_spare(path: &Path, len: usize) -> io::Result<()> {
    let mut spare = open_spare(path, File::options().create(true).append(true))?;
    let missing = (len as u64 + SPARE_GROWTH_LEN).saturating_sub(spare.metadata()?.len());
    // Real bytes instead of `fallocate`, since a preallocated block may still need space when it is first written.
    io::copy(&mut io::repeat(b' ').take(missing), &mut spare).map(drop)
}

/// Overwrites the spare file in place, which needs no new blocks, and exchanges it with `path` atomically.
fn swap_with_spare(path: &Path, content: &[u8]) -> io::Result<()> {
    // If the last swap is not durable, a crash would give `path` the file that is overwritten here.
    sync_parent(path)?;
    let mut spare = open_spare(path, File::options().write(true))?;
    spare.write_all(content)?;
    spare.set_len(content.len() as u64)?;
    spare.sync_all()?;
    let flags = match path.try_exists()? {
        true => RenameFlags::EXCHANGE,
        false => RenameFlags::empty(),
    };
    renameat_with(CWD, spare_of(path), CWD, path, flags)?;
    sync_parent(path)
}

fn open_spare(path: &Path, options: &mut fs::OpenOptions) -> io::Result<File> {
    (options.custom_flags(OFlag::O_NOFOLLOW.bits())).open(spare_of(path))
}

fn spare_of(path: &Path) -> PathBuf {
    with_suffix(path, ".spare")
}

/// Writes `content` to `PATH.new`, created with `mode`, and renames that to `path`.
fn replace_content(
    path: &Path,
    content: &[u8],
    mode: u32,
    durability: Durability,
) -> io::Result<()> {
    let write = |temporary: &Path| {
        let mut options = File::options();
        options.write(true).create(true).truncate(true).mode(mode);
        let mut file = options
            .custom_flags(OFlag::O_NOFOLLOW.bits())
            .open(temporary)?;
        file.write_all(content).map(|()| file)
    };
    replace_with(path, &with_suffix(path, ".new"), durability, write).map(drop)
}

/// Has `write` create the file `temporary`, which is beside `path`, and renames it to `path`. Returns the open file.
///
/// # Errors
/// If the new content may not be durable; the old one may still be there. `temporary` is removed.
pub fn replace_with(
    path: &Path,
    temporary: &Path,
    durability: Durability,
    write: impl FnOnce(&Path) -> io::Result<File>,
) -> io::Result<File> {
    let replaced = write(temporary).and_then(|file| {
        match durability {
            // Without the first sync, the name could lead to an empty file after a power cut.
            Durability::Durable => file.sync_all().and_then(|()| rename(temporary, path))?,
            Durability::Volatile => fs::rename(temporary, path)?,
        }
        Ok(file)
    });
    replaced.inspect_err(|_| drop(fs::remove_file(temporary)))
}

/// `path` with `suffix` appended to its name.
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Renames a file or directory durably.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_parent(to)?;
    if from.parent() != to.parent() {
        sync_parent(from)?;
    }
    Ok(())
}

/// Removes a file durably, if it exists.
pub fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_parent(path)),
    }
}

/// Makes it durable that `path` was created, replaced or removed.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(parent(path).unwrap_or(Path::new(".")))?.sync_all()
}

fn parent(path: &Path) -> Option<&Path> {
    path.parent().filter(|dir| !dir.as_os_str().is_empty())
}

/// Durably creates a directory and the missing ones above it, each with `mode` less the umask.
pub fn create_dir_all(path: &Path, mode: u32) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    if let Some(above) = parent(path).filter(|above| !above.exists()) {
        create_dir_all(above, mode)?;
    }
    // This accepts a directory that another process has just created.
    create_dirs(path, mode)?;
    sync_parent(path)
}

/// Like [`create_dir_all`], but whatever the umask is: for directories that QEMU's user has to enter.
pub fn create_shared_dir_all(path: &Path, mode: u32) -> io::Result<()> {
    let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.exists();
    let missing: Vec<_> = path.ancestors().take_while(is_missing).collect();
    create_dir_all(path, mode)?;
    missing.into_iter().try_for_each(|created| {
        let directory = File::open(created)?;
        directory.set_permissions(fs::Permissions::from_mode(mode))?;
        directory.sync_all()
    })
}

/// Removes the group's and others' permissions from a regular file, before a guest's data go into it. A device keeps
/// the mode from udev's rules.
///
/// # Errors
/// If the mode cannot be changed, or the filesystem ignores the change.
pub fn make_private(path: &Path) -> io::Result<()> {
    let metadata = fs::metadata(path)?;
    let mode = metadata.permissions().mode();
    if !metadata.is_file() || mode & 0o077 == 0 {
        return Ok(());
    }
    let file = File::open(path)?;
    file.set_permissions(fs::Permissions::from_mode(mode & 0o700))?;
    check_not_wider(&file, 0o700)?;
    file.sync_all()
}

/// Refuses a file that gives its group or others more than `mode`. SMB and FAT take modes from their mount options, and
/// accept a change without making it.
pub fn check_not_wider(file: &File, mode: u32) -> io::Result<()> {
    match file.metadata()?.permissions().mode() & !mode & 0o077 {
        0 => Ok(()),
        _ => Err(io::Error::other(
            "its filesystem ignores modes, so other users could read the data; mount it with file_mode=0600 or umask=077",
        )),
    }
}

/// The path itself, or the nearest one above it that exists.
pub fn nearest_existing(path: &Path) -> &Path {
    let mut paths = path.ancestors();
    paths
        .find(|path| path.symlink_metadata().is_ok())
        .unwrap_or(path)
}

/// Free space on the filesystem of `directory`, which need not exist yet.
pub fn free_bytes(directory: &Path) -> io::Result<u64> {
    let stats = statvfs(nearest_existing(directory))?;
    Ok(stats
        .blocks_available()
        .saturating_mul(stats.fragment_size()))
}

/// Whether no file in `directory` can have `len` bytes, however sparse it is.
pub fn is_too_large(directory: &Path, len: u64) -> bool {
    let tried = unnamed(directory).and_then(|file| file.set_len(len));
    tried.is_err_and(|error| error.kind() == io::ErrorKind::FileTooLarge)
}

/// Probes whether the filesystem of `directory` makes reflinks.
pub fn try_reflink(directory: &Path) -> io::Result<()> {
    Ok(ioctl_ficlone(unnamed(directory)?, unnamed(directory)?)?)
}

/// A file on the filesystem of `directory` that disappears when it is closed.
pub fn unnamed(directory: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).mode(0o600);
    options.custom_flags(OFlag::O_TMPFILE.bits());
    options.open(nearest_existing(directory))
}

/// Creates a file that only its owner can read or write. Fails if the path exists.
pub fn create_private(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).create_new(true).mode(0o600);
    options.open(path)
}

/// Opens a file that serves only as a lock, and creates it for its owner alone if it is missing.
pub fn open_lock(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.write(true).create(true).truncate(false).mode(0o600);
    options.open(path)
}

/// Opens a file or device for reading, with these further flags.
pub fn open_with(path: &Path, flags: OFlag) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).custom_flags(flags.bits()).open(path)
}

/// Opens a file or device for reading past the page cache, if its filesystem allows that.
pub fn open_direct(path: &Path) -> io::Result<File> {
    match open_with(path, OFlag::O_DIRECT) {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => File::open(path),
        opened => opened,
    }
}

/// The paths in a directory; none if it cannot be read.
pub fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

/// Creates a directory and the missing ones above it, each with `mode` less the umask. Syncs nothing.
pub fn create_dirs(path: &Path, mode: u32) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(mode).create(path)
}

/// Removes a file, if it exists. Syncs nothing.
pub fn remove_volatile(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use test_common::TestDir;

    use super::*;

    #[test]
    fn a_file_and_its_spare_take_turns_and_need_no_third_one() {
        let dir = TestDir::new("files-spare");
        let path = dir.join("record");
        reserve_spare(&path, 0).unwrap();
        swap_with_spare(&path, b"first").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"first");
        replace_with_spare(&path, b"second").unwrap();
        let inode = |path: &Path| fs::metadata(path).unwrap().ino();
        for content in ["a much longer text", "short", "longer again"] {
            let spare = inode(&spare_of(&path));
            swap_with_spare(&path, content.as_bytes()).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
            assert_eq!(inode(&path), spare);
        }
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 2);
    }

    #[test]
    fn a_failed_replacement_leaves_only_the_old_file() {
        let top = TestDir::new("files");
        let (dir, path) = (top.join("a/b"), top.join("a/b/record"));
        create_dir_all(&dir, 0o700).unwrap();
        replace_private(&path, "old").unwrap();
        for private in [&top.join("a"), &dir, &path] {
            assert_eq!(fs::metadata(private).unwrap().mode() & 0o077, 0);
        }
        let fill_up = |it: &Path| fs::write(it, "ne").and(Err(io::ErrorKind::StorageFull.into()));
        assert!(replace_with(&path, &dir.join("next"), Durability::Durable, fill_up).is_err());
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
        let below_file = create_dir_all(&path.join("c"), 0o700).unwrap_err();
        assert_eq!(below_file.kind(), io::ErrorKind::NotADirectory);
    }
}
