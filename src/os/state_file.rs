//! Reads and atomically replaces the small files in which the daemon keeps its records.
//!
//! A [`Kind`] declares the format of a file, and what happens if it is damaged or its disk is full. That matters
//! because a lost record is not the same as no record. For example, one file lists the differences that a verify has
//! found between the replicas. If a bad sector made it read as "no differences", a repair could overwrite the good
//! copy.
//!
//! The *state directory* is on disk and survives a reboot; the *run directory* does not.
//!
//! Invariants: after a crash at any moment a file has its old text or its new one. An unreadable file never reads as a
//! missing one.

use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use nix::errno::Errno;
use serde::Serialize;
use serde::de::DeserializeOwned;
use twinblk_host::files;
use twinblk_host::files::entries;
pub use twinblk_host::files::replace_volatile;

/// Longest file in bytes. The largest record has a guest's UEFI variables and TPM state.
const LEN_MAX: u64 = 6 << 20;

/// Begins the name under which an unreadable file is kept, at the top of the state directory.
const SET_ASIDE_PREFIX: &str = "unreadable.";

/// Converts between a value and the text of its file.
#[derive(Debug)]
pub struct Format<T> {
    printer: Printer<T>,
    parse: fn(&str) -> Option<T>,
}

#[derive(Debug)]
enum Printer<T> {
    Plain(fn(&T) -> String),
    /// It fails for a path that is not UTF-8.
    Json(fn(&T) -> serde_json::Result<String>),
}

impl<T> Format<T> {
    /// `parse` returns `None` for a damaged text.
    pub const fn new(print: fn(&T) -> String, parse: fn(&str) -> Option<T>) -> Self {
        let printer = Printer::Plain(print);
        Self { printer, parse }
    }
}

impl<T: Serialize + DeserializeOwned> Format<T> {
    pub const JSON: Self = Self {
        printer: Printer::Json(serde_json::to_string),
        parse: |text| serde_json::from_str(text).ok(),
    };
}

impl Format<String> {
    pub const TEXT: Self = Self::new(String::clone, |text| Some(text.to_owned()));
}

/// What becomes of a file that cannot be read or parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnDamage {
    /// It is replaced only after a hard link `unreadable.NAME` preserves it. `status` reports that link until an
    /// operator removes it.
    SetAside,
    /// It is never replaced, and changes stay in memory.
    Preserve,
    /// It is simply replaced: its reader assumes the worst or reports the damage, or only advice depends on it.
    Replace,
}

/// What becomes of a change that cannot be written, for example because the disk is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnFull {
    /// It fails.
    Fail,
    /// It is written into a spare file whose blocks were allocated in advance, and fails only if that fails. For
    /// decisions that an operator must be able to revoke on a full disk.
    UseSpare,
    /// It takes effect in memory, and the write is repeated.
    Retry,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Storage {
    /// In the state directory, and synced.
    Durable,
    /// Like `Durable`, and readable only by its owner.
    Private,
    /// In the run directory, and not synced.
    Volatile,
}

/// The format and the policies of a file.
#[derive(Debug)]
pub struct Kind<T> {
    format: Format<T>,
    pub(super) on_damage: OnDamage,
    pub(super) on_full: OnFull,
    storage: Storage,
}

impl<T> Kind<T> {
    /// A file of the state directory.
    pub const fn new(format: Format<T>, on_damage: OnDamage, on_full: OnFull) -> Self {
        Self {
            format,
            on_damage,
            on_full,
            storage: Storage::Durable,
        }
    }

    /// A file of the state directory that only its owner may read.
    pub const fn private(format: Format<T>, on_damage: OnDamage) -> Self {
        Self {
            storage: Storage::Private,
            ..Self::new(format, on_damage, OnFull::Fail)
        }
    }

    /// A file of the run directory. It ends with the boot, so nothing is synced.
    pub const fn volatile(format: Format<T>) -> Self {
        Self {
            storage: Storage::Volatile,
            ..Self::new(format, OnDamage::Replace, OnFull::Fail)
        }
    }

    /// The file `name` below `dir`. Directories within `name` are created when it is written.
    pub fn at(self, dir: &Path, name: &str) -> StateFile<T> {
        StateFile {
            kind: self,
            dir: dir.to_owned(),
            name: name.to_owned(),
        }
    }
}

/// One file. Its owner must serialize writes, or leave that to [`Stored`](super::stored::Stored).
#[derive(Debug)]
pub struct StateFile<T> {
    pub(super) kind: Kind<T>,
    dir: PathBuf,
    name: String,
}

impl<T> StateFile<T> {
    pub fn path(&self) -> PathBuf {
        self.dir.join(&self.name)
    }

    /// `None` if there is no file. Changes nothing.
    ///
    /// # Errors
    /// If the content is unknown; see [`is_damage`].
    pub fn read(&self) -> io::Result<Option<T>> {
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "it is damaged");
        let text = match read(&self.path()) {
            // One failed attempt is no reason to give a file up.
            Err(error) if is_media_error(&error) => read(&self.path()),
            text => text,
        };
        match text {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            text => (self.kind.format.parse)(&text?)
                .map(Some)
                .ok_or_else(damaged),
        }
    }

    /// Like [`Self::read`], for an owner that reads the file at each use. A damaged file yields the value of `assume`.
    /// Other errors are returned, since they may be transient.
    pub fn read_or(&self, assume: impl FnOnce() -> T) -> io::Result<Option<T>> {
        match self.read() {
            Err(error) if is_damage(&error) => Ok(Some(assume())),
            read => read,
        }
    }

    /// For an owner that reads the file once, at the start, and has to go on. If the content is unknown, that is
    /// reported, and `assume` gives the value that is safe.
    pub fn load(&self, assume: impl FnOnce() -> T) -> Option<T> {
        let path = self.path();
        let value = self.read().unwrap_or_else(|error| {
            tracing::error!(%error, "{} cannot be read, so its records are unknown", path.display());
            let assumed = assume();
            // After a transient error the file stays in place for the next start, unless the value changes.
            if self.prepare_replacement().is_ok() && is_damage(&error) {
                self.write(&assumed).ok();
            }
            Some(assumed)
        });
        if self.kind.on_full == OnFull::UseSpare {
            let len = read(&path).map_or(0, |text| text.len());
            files::reserve_spare(&path, len).ok();
        }
        value
    }

    /// Replaces the file atomically. If the old content is unreadable, [`OnDamage`] applies first.
    ///
    /// # Errors
    /// If the new content may not be durable; the old one may still be there.
    pub fn write(&self, value: &T) -> io::Result<()> {
        let text = match self.kind.format.printer {
            Printer::Plain(print) => print(value),
            Printer::Json(print) => print(value)?,
        };
        let path = self.path();
        let dir = path.parent().unwrap_or(&self.dir);
        match self.kind.storage {
            Storage::Volatile => {
                return fs::create_dir_all(dir).and_then(|()| replace_volatile(&path, &text));
            }
            // A missing state directory is a fault, such as a filesystem that is not mounted.
            _ if dir == self.dir => {}
            Storage::Private => files::create_dir_all(dir, 0o700)?,
            Storage::Durable => files::create_dir_all(dir, 0o777)?,
        }
        if self.kind.on_damage != OnDamage::Replace {
            match self.read() {
                Ok(_) => {}
                Err(error) if is_damage(&error) || self.is_set_aside() => {
                    // While the whole disk fails, a healthy file is unreadable, too. So test that the disk works.
                    let probe = files::with_suffix(&path, ".probe");
                    files::replace(&probe, "\n")?;
                    files::remove(&probe)?;
                    self.prepare_replacement()?;
                }
                Err(error) => return Err(error),
            }
        }
        match (self.kind.storage, self.kind.on_full) {
            (Storage::Private, _) => files::replace_private(&path, text),
            // The replaced file becomes the next spare and is overwritten later, so it must not be a preserved one.
            (_, OnFull::UseSpare) if !self.is_set_aside() => {
                files::replace_with_spare(&path, text.as_bytes())
            }
            _ => files::replace(&path, text),
        }
    }

    /// Writes the file, or removes it for `None`.
    pub fn set(&self, value: Option<&T>) -> io::Result<()> {
        value.map_or_else(|| self.remove(), |value| self.write(value))
    }

    /// Removes the file if it exists, whatever its content.
    pub fn remove(&self) -> io::Result<()> {
        match fs::remove_file(self.path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Ok(()) if self.kind.storage != Storage::Volatile => files::sync_parent(&self.path()),
            removed => removed,
        }
    }

    /// Does what [`OnDamage`] requires before an unreadable file is replaced.
    fn prepare_replacement(&self) -> io::Result<()> {
        match self.kind.on_damage {
            OnDamage::Preserve => Err(io::Error::other("it is unreadable, and is not replaced")),
            // Use a hard link. After a rename, a crash would leave no file, which would read as "no records".
            OnDamage::SetAside if !self.is_set_aside() => {
                files::remove(&self.set_aside_path())?;
                fs::hard_link(self.path(), self.set_aside_path())?;
                files::sync_parent(&self.set_aside_path())
            }
            OnDamage::SetAside | OnDamage::Replace => Ok(()),
        }
    }

    fn set_aside_path(&self) -> PathBuf {
        let name = self.name.replace('/', ".");
        self.dir.join(format!("{SET_ASIDE_PREFIX}{name}"))
    }

    /// Whether the present file is already preserved by its `unreadable.` hard link.
    fn is_set_aside(&self) -> bool {
        let inode = |path| fs::symlink_metadata(path).ok().map(|file| file.ino());
        inode(self.set_aside_path()).is_some_and(|link| inode(self.path()) == Some(link))
    }
}

/// Whether another attempt to read would fail in the same way.
pub fn is_damage(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData || is_media_error(error)
}

/// A bad sector, or a checksum or structure of the filesystem that is wrong.
fn is_media_error(error: &io::Error) -> bool {
    let errno = error.raw_os_error().map(Errno::from_raw);
    matches!(errno, Some(Errno::EIO | Errno::EBADMSG | Errno::EUCLEAN))
}

/// The files that [`OnDamage::SetAside`] has kept, by name.
pub fn set_aside(state_dir: &Path) -> Vec<PathBuf> {
    let is_kept = |name: &OsStr| name.to_string_lossy().starts_with(SET_ASIDE_PREFIX);
    let kept = entries(state_dir).filter(|path| path.file_name().is_some_and(is_kept));
    let mut paths = Vec::from_iter(kept);
    paths.sort();
    paths
}

/// The text of any small file.
///
/// # Errors
/// If it cannot be read, or is longer than any of ours.
pub fn read(path: &Path) -> io::Result<String> {
    let bytes = twinblk_host::input_file::read_bytes(path, LEN_MAX)?;
    String::from_utf8(bytes)
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "it is not UTF-8 text"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_common::TestDir;

    #[test]
    fn a_file_is_replaced_as_a_whole_whatever_a_crash_left() {
        let dir = TestDir::new("state");
        let path = dir.join("words");
        assert_eq!(
            read(&path).unwrap_err().kind(),
            io::ErrorKind::NotFound,
            "nothing was kept yet"
        );
        let file = Kind::new(Format::TEXT, OnDamage::SetAside, OnFull::Fail).at(&dir, "words");
        file.write(&"a long first text\n".to_owned()).unwrap();
        fs::write(dir.join("words.new"), "half a sec").unwrap();
        assert_eq!(read(&path).unwrap(), "a long first text\n");
        file.write(&"short\n".to_owned()).unwrap();
        assert_eq!(read(&path).unwrap(), "short\n");
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);

        // A text that is cut off could look complete.
        let len = usize::try_from(LEN_MAX).unwrap();
        fs::write(&path, "\n".repeat(len)).unwrap();
        assert_eq!(read(&path).unwrap().len(), len);
        fs::write(&path, "\n".repeat(len + 1)).unwrap();
        assert!(read(&path).is_err());
    }

    #[test]
    fn a_damaged_file_is_no_missing_one_and_is_kept_when_it_is_replaced() {
        let dir = TestDir::new("state-damaged");
        let file = Kind::private(Format::JSON, OnDamage::SetAside).at(&dir, "guests/web");
        assert_eq!(file.read().unwrap(), None);
        file.write(&[1, 2]).unwrap();
        let kept = dir.join("unreadable.guests.web");
        for damaged in [&b""[..], b"[1,", b"\0\0\0\0\0", b"[1,2]\xff"] {
            fs::write(file.path(), damaged).unwrap();
            assert!(is_damage(&file.read().unwrap_err()));
            file.write(&[3, 4]).unwrap();
            assert_eq!(file.read().unwrap(), Some([3, 4]));
            assert_eq!(fs::read(&kept).unwrap(), damaged);
        }
        assert_eq!(fs::metadata(&kept).unwrap().mode() & 0o077, 0);
        assert_eq!(set_aside(&dir), [kept]);
    }

    #[test]
    fn no_file_is_set_aside_while_its_disk_takes_no_writes() {
        let dir = TestDir::new("state-outage");
        let file = Kind::new(Format::JSON, OnDamage::SetAside, OnFull::Fail).at(&dir, "count");
        fs::write(file.path(), "").unwrap();
        fs::create_dir(dir.join("count.probe.new")).unwrap();
        assert!(file.write(&1).is_err());
        assert!(set_aside(&dir).is_empty());
    }

    #[test]
    fn a_bad_sector_is_damage_and_a_lack_of_descriptors_is_not() {
        assert!(is_damage(&Errno::EIO.into()));
        assert!(!is_damage(&Errno::EMFILE.into()));
    }

    #[test]
    fn a_file_that_cannot_be_opened_is_not_replaced_before_it_is_set_aside() {
        let dir = TestDir::new("state-unopened");
        let file = Kind::new(Format::JSON, OnDamage::SetAside, OnFull::Fail).at(&dir, "count");
        std::os::unix::fs::symlink("count", file.path()).unwrap();
        assert!(file.read_or(|| 0).is_err() && file.write(&1).is_err());
        assert_eq!(file.load(|| 9), Some(9));
        assert!(file.path().is_symlink());
        file.write(&1).unwrap();
        assert!(set_aside(&dir)[0].is_symlink());
    }
}
