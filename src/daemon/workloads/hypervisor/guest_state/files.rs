//! Reads and replaces a guest's UEFI variables and TPM state, and twinblk's copies of them.
//!
//! These files contain secrets, and lie in directories that QEMU or swtpm may write to. So they are created with mode
//! 0600, symlinks are never followed, and every replacement is atomic and durable.
//!
//! This file also has the lock that keeps swtpm away during a replacement, and [`Stamp`], which detects a change of a
//! file without reading it.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use rustix::fs::{FlockOperation, fcntl_lock};
use twinblk_api::StatePart;

use super::StateError;
use twinblk_host::files::{self, Durability};
use twinblk_policy::guests::definition::LEN_MAX;

/// Names the path in an error.
pub(super) fn at(path: &Path) -> impl Fn(io::Error) -> StateError {
    move |error| StateError::File(path.to_owned(), error)
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// Open options that refuse a symlink, and do not block on a FIFO.
fn options() -> fs::OpenOptions {
    let mut options = File::options();
    let flags = OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK;
    options.custom_flags(flags.bits()).mode(0o600);
    options
}

/// The content of a file; `None` if it is missing or empty.
pub(super) fn read(path: &Path, len_max: usize) -> Result<Option<Vec<u8>>, StateError> {
    let Some(file) = unless_missing(options().read(true).open(path)).map_err(at(path))? else {
        return Ok(None);
    };
    let mut content = Vec::new();
    let read = file.take(len_max as u64 + 1).read_to_end(&mut content);
    match read.map_err(at(path))? {
        0 => Ok(None),
        len if len > len_max => Err(StateError::TooLarge),
        _ => Ok(Some(content)),
    }
}

/// The readable XML files of a directory: their names without the extension, and their texts.
pub(super) fn xml_in(directory: PathBuf) -> impl Iterator<Item = (String, String)> {
    twinblk_host::files::entries(&directory).filter_map(|path| {
        let name = path.file_name()?.to_str()?.strip_suffix(".xml")?.to_owned();
        Some((name, String::from_utf8(read(&path, LEN_MAX).ok()??).ok()?))
    })
}

/// Creates a directory, and those above it, durably.
pub(super) fn create_dir(path: &Path, mode: u32, mode_above: u32) -> Result<(), StateError> {
    let Some(above) = path.parent().filter(|_| !path.is_dir()) else {
        return Ok(());
    };
    files::create_dir_all(above, mode_above).map_err(at(above))?;
    files::create_dir_all(path, mode).map_err(at(path))
}

/// Replaces a file atomically and durably. The new file has mode 0600, and the owner of the old file, or else of the
/// directory.
pub(super) fn replace(path: &Path, content: &[u8]) -> Result<(), StateError> {
    let write = |fresh: &Path| {
        let directory = path.parent().unwrap_or(path);
        let owner = fs::symlink_metadata(path).or_else(|_| fs::metadata(directory))?;
        unless_missing(fs::remove_file(fresh))?;
        let mut file = options().write(true).create_new(true).open(fresh)?;
        // libvirt sets the owner, too, when it starts the guest.
        fchown(&file, Some(owner.uid()), Some(owner.gid())).ok();
        file.write_all(content)?;
        Ok(file)
    };
    let fresh = files::with_suffix(path, ".twinblk-new");
    files::replace_with(path, &fresh, Durability::Durable, write)
        .map(drop)
        .map_err(at(path))
}

/// Writes one of libvirt's state files, with the directories above it.
pub(super) fn install(part: StatePart, path: &Path, content: &[u8]) -> Result<(), StateError> {
    let directory = path.parent().unwrap_or(path);
    if part == StatePart::Tpm {
        // The modes are libvirt's, which gives the directory to swtpm's user at each start.
        create_dir(directory, 0o700, 0o711)?;
        // swtpm would resume from these, and they belong to the old state.
        for volatile in ["volatilestate", "savestate"] {
            remove(&path.with_extension(volatile))?;
        }
    } else {
        create_dir(directory, 0o755, 0o755)?;
    }
    replace(path, content)
}

/// Removes one of libvirt's state files, so that the next start creates a blank one.
pub(super) fn discard(part: StatePart, path: &Path) -> Result<(), StateError> {
    match path.parent() {
        // libvirt gives a TPM its certificates only if it has to create this directory.
        Some(directory) if part == StatePart::Tpm && directory.exists() => {
            fs::remove_dir_all(directory).map_err(at(directory))
        }
        _ => remove(path),
    }
}

/// Removes a file durably, if it exists.
pub(super) fn remove(path: &Path) -> Result<(), StateError> {
    files::remove(path).map_err(at(path))
}

/// Takes the lock that swtpm holds while it uses the state `file`, if swtpm has ever run here.
pub(super) fn lock_out_swtpm(file: &Path) -> Result<Option<File>, StateError> {
    let path = file.with_file_name(".lock");
    let Some(lock) = unless_missing(options().write(true).open(&path)).map_err(at(&path))? else {
        return Ok(None);
    };
    fcntl_lock(&lock, FlockOperation::NonBlockingLockExclusive).map_err(|_| StateError::Active)?;
    Ok(Some(lock))
}

/// The inode and ctime of a file, which reveal a change without reading it. Two changes within one tick of the kernel's
/// clock give the same stamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    inode: u64,
    changed_unix_nanos: i128,
}

impl Stamp {
    /// Far longer than a tick.
    const SETTLES_NANOS: u128 = 50_000_000;

    pub(super) fn of(path: &Path) -> Option<Self> {
        let file = fs::symlink_metadata(path).ok()?;
        Some(Self {
            inode: file.ino(),
            changed_unix_nanos: i128::from(file.ctime()) * 1_000_000_000
                + i128::from(file.ctime_nsec()),
        })
    }

    /// Whether the last change is so far from `unix_millis` that any later one must give another stamp.
    pub(crate) fn is_settled(self, unix_millis: u64) -> bool {
        let now = i128::from(unix_millis) * 1_000_000;
        now.abs_diff(self.changed_unix_nanos) > Self::SETTLES_NANOS
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use test_common::TestDir;

    #[test]
    fn a_file_is_private_bounded_and_never_reached_through_a_link() {
        let dir = TestDir::new("guest-state-files");
        let (path, other) = (dir.join("a/b/vars"), dir.join("other"));
        assert_eq!(read(&path, 3).unwrap(), None);
        create_dir(&dir.join("a/b"), 0o700, 0o711).unwrap();
        fs::write(&other, "own").unwrap();
        symlink(&other, &path).unwrap();
        symlink(&other, dir.join("a/b/vars.twinblk-new")).unwrap();
        assert!(matches!(read(&path, 3), Err(StateError::File(..))));
        let before = Stamp::of(&path);
        replace(&path, b"new").unwrap();
        assert_ne!(Stamp::of(&path), before);
        assert_eq!(fs::read(&other).unwrap(), b"own");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        assert_eq!(read(&path, 3).unwrap().unwrap(), b"new");
        assert!(matches!(read(&path, 2), Err(StateError::TooLarge)));
    }
}
