//! A directory of backups: the names of its files, their manifests, and its lock.
//!
//! All files of a backup begin with `backup-NUMBER.`, and the name of its manifest is its state:
//!
//! ```text
//! .partial ── everything is synced ──▶ .json ── --keep ──▶ .expired ── no backup needs its files ──▶ removed
//!     └──────────────── found by the next backup ─────────────▲
//! ```
//!
//! Invariant: only the files of an expired backup are changed or removed, and only those with names that we give.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use replicator::admin::{Consistency, ErrorId, ErrorReport};
use serde::{Deserialize, Serialize};

use super::digests::checksum;
use super::error::{Result, damaged, reading, writing};
use super::files;

pub(super) const SCHEMA: &str = "twinblk.backup/1";
const LOCK: &str = "backup.lock";

/// What a complete backup consists of.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) schema: String,
    pub(super) number: u32,
    pub(super) cluster: String,
    pub(super) resource: String,
    /// The node whose replica was read.
    pub(super) node: String,
    /// The instant that it shows.
    pub(super) time: String,
    pub(super) consistency: Consistency,
    /// Id of the snapshot that was read.
    pub(super) snapshot: Option<String>,
    pub(super) volumes: Vec<VolumeRecord>,
    pub(super) guest: Option<GuestRecord>,
    /// Describes each writable disk of the guest that the backup lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) omissions: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct VolumeRecord {
    pub(super) volume: u16,
    pub(super) size_bytes: u64,
    /// It was written with a backing file.
    pub(super) incremental: bool,
    pub(super) read_bytes: u64,
    pub(super) written_bytes: u64,
    /// Checksum of the digest list.
    pub(super) digests: String,
}

/// The checksums of the parts of a guest's state, and the sockets that its definition names.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct GuestRecord {
    pub(super) domain: String,
    pub(super) definition: String,
    pub(super) nvram: Option<String>,
    pub(super) tpm: Option<String>,
    pub(super) nbd_socket: String,
    pub(super) vhost_socket: String,
}

impl Manifest {
    pub(super) fn is_blank(&self) -> bool {
        self.volumes.iter().all(|it| it.digests == checksum(&[]))
    }

    pub(super) fn sum(&self, bytes: fn(&VolumeRecord) -> u64) -> u64 {
        self.volumes.iter().map(bytes).fold(0, u64::saturating_add)
    }

    pub(super) fn volume(&self, volume: u16) -> Option<&VolumeRecord> {
        self.volumes.iter().find(|it| it.volume == volume)
    }
}

/// A file of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Partial,
    Manifest,
    Expired,
    Image(u16),
    Digests(u16),
    Definition,
    Nvram,
    Tpm,
}

impl Part {
    pub(super) fn file_name(self, number: u32) -> String {
        let ending = match self {
            Self::Partial => "partial",
            Self::Manifest => "json",
            Self::Expired => "expired",
            Self::Image(volume) => &format!("vol{volume}.qcow2"),
            Self::Digests(volume) => &format!("vol{volume}.digests"),
            Self::Definition => "domain.xml",
            Self::Nvram => "nvram",
            Self::Tpm => "tpm",
        };
        format!("backup-{number:06}.{ending}")
    }

    /// The reverse of [`Self::file_name`]; `None` for every other name.
    pub(super) fn parse(name: &str) -> Option<(u32, Self)> {
        let (number, ending) = name.strip_prefix("backup-")?.split_once('.')?;
        let number = number.parse().ok()?;
        let volume = ending.trim_start_matches("vol").split('.').next()?;
        let volume = volume.parse().unwrap_or_default();
        let parts = [
            Self::Partial,
            Self::Manifest,
            Self::Expired,
            Self::Image(volume),
            Self::Digests(volume),
            Self::Definition,
            Self::Nvram,
            Self::Tpm,
        ];
        let part = parts.into_iter().find(|it| it.file_name(number) == name)?;
        Some((number, part))
    }
}

pub(super) struct Directory {
    /// Absolute, so that QEMU takes no part of it for a protocol or an option.
    pub(super) path: PathBuf,
    lock: Option<Flock<File>>,
}

impl Directory {
    /// Takes no lock: enough to read manifests.
    pub(super) fn open(path: &Path) -> Result<Self> {
        let found = fs::read_dir(path).and_then(|_| fs::canonicalize(path));
        let path = found.map_err(|error| {
            let what = format!("cannot read the directory {}", path.display());
            ErrorReport::new(ErrorId::NoSuchBackup, what, error.to_string())
        })?;
        Ok(Self { path, lock: None })
    }

    /// Keeps `--keep` from changing the images while they are read. The directory may be read-only.
    pub(super) fn open_shared(path: &Path) -> Result<Self> {
        let mut dir = Self::open(path)?;
        if let Ok(file) = files::options().open(dir.path.join(LOCK)) {
            match dir.lock(file, FlockArg::LockSharedNonblock) {
                Err(busy) if busy.id == ErrorId::BackupBusy.code() => return Err(busy),
                // A mount without locks must not prevent a restore. The digests still show any change.
                Ok(()) | Err(_) => {}
            }
        }
        Ok(dir)
    }

    /// Creates the directory, but not its parent: within a mount, that is missing while nothing is mounted.
    pub(super) fn open_exclusive(path: &Path) -> Result<Self> {
        match DirBuilder::new().mode(0o700).create(path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(error) => return Err(writing(path)(error)),
            Ok(()) => files::sync(&path.join(".."))?,
        }
        let path_of_lock = path.join(LOCK);
        let file = files::options()
            .write(true)
            .create(true)
            .open(&path_of_lock);
        let file = file.map_err(writing(&path_of_lock))?;
        let mut dir = Self::open(path)?;
        dir.lock(file, FlockArg::LockExclusiveNonblock)?;
        Ok(dir)
    }

    /// NFS and SMB pass the lock on to their server, so it also excludes the other host.
    fn lock(&mut self, file: File, kind: FlockArg) -> Result<()> {
        let lock = Flock::lock(file, kind).map_err(|(_, errno)| not_locked(&self.path, errno))?;
        self.lock = Some(lock);
        Ok(())
    }

    /// Standard input for a child, so that the lock lasts until the child ends, even if this process is killed.
    pub(super) fn lock_for_child(&self) -> Result<Stdio> {
        let file = self.lock.as_ref().map(|it| it.try_clone()).transpose();
        let file = file.map_err(writing(&self.path))?;
        Ok(file.map_or_else(Stdio::null, Stdio::from))
    }

    pub(super) fn file(&self, number: u32, part: Part) -> PathBuf {
        self.path.join(part.file_name(number))
    }

    /// The files of each backup, in any state.
    fn parts(&self) -> Result<BTreeMap<u32, Vec<Part>>> {
        let mut parts = BTreeMap::<_, Vec<_>>::new();
        for entry in fs::read_dir(&self.path).map_err(reading(&self.path))? {
            let name = entry.map_err(reading(&self.path))?.file_name();
            if let Some((number, part)) = name.to_str().and_then(Part::parse) {
                parts.entry(number).or_default().push(part);
            }
        }
        Ok(parts)
    }

    /// All images, each with the number of its backup.
    pub(super) fn images(&self) -> Result<Vec<(u32, PathBuf)>> {
        let parts = self.parts()?.into_iter();
        let files = parts.flat_map(|(number, parts)| parts.into_iter().map(move |it| (number, it)));
        let images = files.filter(|(_, it)| matches!(it, Part::Image(_)));
        Ok(images
            .map(|(number, it)| (number, self.file(number, it)))
            .collect())
    }

    /// The backups that have this file, oldest first.
    pub(super) fn numbers(&self, part: Part) -> Result<Vec<u32>> {
        let having = self
            .parts()?
            .into_iter()
            .filter(|(_, it)| it.contains(&part));
        Ok(having.map(|(number, _)| number).collect())
    }

    pub(super) fn manifest(&self, number: u32) -> Result<Manifest> {
        let path = self.file(number, Part::Manifest);
        let manifest = serde_json::from_slice::<Manifest>(&files::read_small(&path)?);
        match manifest.map_err(|error| damaged(&path, error))? {
            it if it.schema != SCHEMA => {
                let why = format!(
                    "it has the format {:?}, which needs a newer twinblk",
                    it.schema
                );
                Err(damaged(&path, why))
            }
            it if it.number != number => Err(damaged(&path, "it is that of another backup")),
            it => Ok(it),
        }
    }

    pub(super) fn rename(&self, from: (u32, Part), to: (u32, Part)) -> Result<()> {
        let from = self.file(from.0, from.1);
        fs::rename(&from, self.file(to.0, to.1)).map_err(writing(&from))?;
        files::sync(&self.path)
    }

    /// Removes the files of an expired backup.
    pub(super) fn remove(&self, number: u32) -> Result<()> {
        let remove = |part| {
            let path = self.file(number, part);
            fs::remove_file(&path).map_err(writing(&path))
        };
        let mut parts = self.parts()?.remove(&number).unwrap_or_default();
        // A mount without locks, or a copy that deletes nothing, can leave both. Then the backup counts.
        if !parts.contains(&Part::Manifest) {
            parts.retain(|it| *it != Part::Expired);
            parts.into_iter().try_for_each(remove)?;
            files::sync(&self.path)?;
        }
        remove(Part::Expired)
    }

    /// The rename comes first: if the lock does not work, a backup that is still running fails instead of completing
    /// without its files.
    fn discard(&self, number: u32) -> Result<()> {
        self.rename((number, Part::Partial), (number, Part::Expired))?;
        self.remove(number)
    }

    /// Removes what interrupted backups have left, and begins one with a number that no file has.
    pub(super) fn begin(&self) -> Result<Draft<'_>> {
        let last = self.parts()?.into_keys().next_back().unwrap_or(0);
        let number = last.checked_add(1);
        let number = number.ok_or_else(|| damaged(&self.path, "no number is left for a backup"))?;
        for interrupted in self.numbers(Part::Partial)? {
            self.discard(interrupted)?;
        }
        let file = files::create(&self.file(number, Part::Partial))?;
        files::sync(&self.path)?;
        Ok(Draft {
            dir: self,
            number,
            file: Some(file),
        })
    }
}

/// A backup that is being written. Unless it is committed, dropping it removes its files.
pub(super) struct Draft<'a> {
    dir: &'a Directory,
    pub(super) number: u32,
    file: Option<File>,
}

impl Draft<'_> {
    /// All its other files must be synced.
    pub(super) fn commit(mut self, manifest: &Manifest) -> Result<()> {
        let (dir, number) = (self.dir, self.number);
        let path = dir.file(number, Part::Partial);
        let json = serde_json::to_vec_pretty(manifest).map_err(|it| writing(&path)(it.into()))?;
        if let Some(file) = self.file.take() {
            files::write_synced(&file, &path, &json)?;
        }
        files::sync(&dir.path)?;
        dir.rename((number, Part::Partial), (number, Part::Manifest))
    }
}

impl Drop for Draft<'_> {
    fn drop(&mut self) {
        self.file = None;
        // After the commit there is nothing to rename. After any other failure the next backup tries again.
        self.dir.discard(self.number).ok();
    }
}

/// Why the lock of `dir` could not be taken.
fn not_locked(dir: &Path, errno: Errno) -> ErrorReport {
    match errno {
        // The kernel's SMB client reports another host's lock as `EACCES`.
        Errno::EWOULDBLOCK | Errno::EACCES => {
            let what = format!("{} is in use", dir.display());
            let why = "a backup, verify or restore runs there, on this host or another";
            ErrorReport::new(ErrorId::BackupBusy, what, why)
        }
        _ => writing(&dir.join(LOCK))(errno.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_that_is_held_means_busy_on_every_filesystem() {
        let is_busy = |errno| not_locked(Path::new("/b"), errno).id == ErrorId::BackupBusy.code();
        assert!(is_busy(Errno::EWOULDBLOCK) && is_busy(Errno::EACCES));
        assert!(!is_busy(Errno::ENOLCK));
    }

    #[test]
    fn only_names_that_we_give_are_ours() {
        let name = "backup-000012.vol3.qcow2";
        assert_eq!(Part::parse(name), Some((12, Part::Image(3))));
        for name in [
            "backup-12.vol3.qcow2",
            "backup-000012.vol03.qcow2",
            "backup-000012.vol3.qcow2.old",
            "backup-000012.notes",
            "backup-+00012.json",
            "../backup-000012.vol3.qcow2",
        ] {
            assert_eq!(Part::parse(name), None, "{name}");
        }
    }
}
