//! A directory of backups: the names of its files, their manifests, and its lock.
//!
//! All files of a backup begin with `backup-NUMBER.`, and the name of its manifest is its state:
//!
//! ```text
//! .partial ── everything is synced ──▶ .json ── --keep ──▶ .dropped ── no backup needs its files ──▶ removed
//!     └──────────────── found by the next backup ─────────────▲
//! ```
//!
//! Invariant: only the files of a dropped backup are removed, and only those with names that we give.
//!
//! A backup has a JSON *manifest*, and for each volume a qcow2 image and a list of its clusters' digests. An image's
//! backing file is the image of an earlier backup. So a *dropped* backup, one that retention has deleted, keeps its
//! images until no later backup needs them. Both hosts may use the directory, over NFS or SMB; `backup.lock` excludes
//! the other.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use twinblk_api::{Code, ErrorReport};

use super::error::{Result, damage_of, damaged, reading, writing};
pub(super) use super::manifest::{GuestRecord, Manifest, SCHEMA, VolumeRecord};
use super::{files, privacy};

const LOCK: &str = "backup.lock";
/// Locked while `backup.offsite-command` copies the directory elsewhere, so that only one copy runs. Its existence
/// shows that the directory is copied off site.
const OFFSITE_LOCK: &str = "offsite.lock";
/// An empty file whose mtime is the time of the last periodic verification.
const VERIFIED: &str = "backup.verified";

/// A file of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    /// The manifest of a backup that is being written.
    Partial,
    Manifest,
    /// The manifest of a backup that was deleted, or an empty marker in its place.
    Dropped,
    /// Like `Dropped`, but written by twinblk 0.2.0. That name is no longer written, since 0.2.0 would remove such a
    /// backup even from the middle of a chain.
    Expired,
    /// An empty file: the last verification has failed.
    Damaged,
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
            Self::Dropped => "dropped",
            Self::Damaged => "damaged",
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
            Self::Dropped,
            Self::Expired,
            Self::Damaged,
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
            let path = path.display();
            match error.kind() {
                ErrorKind::NotFound => Code::NoSuchBackup
                    .error(format!("there is no directory {path}"), error.to_string()),
                _ => Code::BackupUnreadable.error(
                    format!("cannot read the directory {path}"),
                    error.to_string(),
                ),
            }
        })?;
        Ok(Self { path, lock: None })
    }

    /// Opens the directory with a shared lock, which keeps retention from changing the images while they are read. The
    /// directory may be read-only.
    pub(super) fn open_shared(path: &Path) -> Result<Self> {
        let mut dir = Self::open(path)?;
        if let Ok(file) = files::options().open(dir.path.join(LOCK)) {
            match dir.lock(file, FlockArg::LockSharedNonblock) {
                Err(busy) if busy.id == Code::BackupBusy => return Err(busy),
                // A mount without locks must not prevent a restore. The digests still show any change.
                Ok(()) | Err(_) => {}
            }
        }
        Ok(dir)
    }

    /// Opens the directory with an exclusive lock. Creates it if necessary, but not its parent: a missing parent may
    /// mean that the storage is not mounted.
    pub(super) fn open_exclusive(path: &Path) -> Result<Self> {
        match DirBuilder::new().mode(0o700).create(path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(error) => return Err(writing(path)(error)),
            Ok(()) => files::sync(&path.join(".."))?,
        }
        let file = open_lock(&path.join(LOCK))?;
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

    /// Another handle of the directory's lock, if it is locked.
    pub(super) fn lock_file(&self) -> Option<File> {
        self.lock.as_ref()?.try_clone().ok()
    }

    /// Excludes other off-site copies, also those of the other host.
    pub(super) fn lock_for_copy(&self) -> Result<Flock<File>> {
        let file = open_lock(&self.path.join(OFFSITE_LOCK))?;
        Flock::lock(file, FlockArg::LockExclusiveNonblock)
            .map_err(|(_, errno)| not_locked(&self.path, errno))
    }

    pub(super) fn is_copied_off_site(&self) -> bool {
        self.path.join(OFFSITE_LOCK).exists()
    }

    pub(super) fn has(&self, number: u32, part: Part) -> bool {
        self.file(number, part).symlink_metadata().is_ok()
    }

    pub(super) fn file(&self, number: u32, part: Part) -> PathBuf {
        self.path.join(part.file_name(number))
    }

    pub(super) fn image(&self, (number, volume): (u32, u16)) -> PathBuf {
        self.file(number, Part::Image(volume))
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

    /// The backup and the volume of each image.
    pub(super) fn images(&self) -> Result<Vec<(u32, u16)>> {
        let mut images = Vec::new();
        for (number, parts) in self.parts()? {
            for part in parts {
                if let Part::Image(volume) = part {
                    images.push((number, volume));
                }
            }
        }
        Ok(images)
    }

    /// The dropped backups that still have files.
    pub(super) fn dropped(&self) -> Result<BTreeSet<u32>> {
        Ok(self
            .parts()?
            .into_iter()
            .filter(|(_, it)| is_dropped(it))
            .map(|it| it.0)
            .collect())
    }

    /// The time of each backup, in Unix seconds; for a damaged manifest that of its file.
    pub(super) fn times(&self) -> Result<BTreeMap<u32, u64>> {
        let time = |number| match damage_of(self.manifest(number))? {
            Ok(manifest) => Ok((number, manifest.unix_seconds())),
            Err(_) => Ok((number, self.modified(number, Part::Manifest))),
        };
        self.numbers(Part::Manifest)?
            .into_iter()
            .map(time)
            .collect()
    }

    pub(super) fn modified(&self, number: u32, part: Part) -> u64 {
        modified(&self.file(number, part))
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
        Manifest::parse(&files::read_small(&path)?, number).map_err(|it| damaged(&path, it))
    }

    /// The valid manifests, oldest first.
    pub(super) fn manifests(&self) -> Result<Vec<Manifest>> {
        let mut valid = Vec::new();
        for number in self.numbers(Part::Manifest)? {
            valid.extend(damage_of(self.manifest(number))?.ok());
        }
        Ok(valid)
    }

    pub(super) fn rename(&self, from: (u32, Part), to: (u32, Part)) -> Result<()> {
        files::rename(&self.file(from.0, from.1), &self.file(to.0, to.1))?;
        files::sync(&self.path)
    }

    /// Creates or removes an empty file.
    pub(super) fn set_marker(&self, number: u32, part: Part, is_set: bool) -> Result<()> {
        match (self.has(number, part), is_set) {
            (false, true) => drop(files::create(&self.file(number, part))?),
            (true, false) => files::remove(&self.file(number, part))?,
            _ => return Ok(()),
        }
        files::sync(&self.path)
    }

    /// The time of the last periodic verification, in Unix seconds; 0 for never.
    pub(super) fn verified_at(&self) -> u64 {
        modified(&self.path.join(VERIFIED))
    }

    /// Records that the periodic verification has run now. Errors are ignored: they only lead to another verification.
    pub(super) fn note_verified(&self) {
        files::remove(&self.path.join(VERIFIED)).ok();
        files::create(&self.path.join(VERIFIED)).ok();
    }

    pub(super) fn drop_backup(&self, number: u32) -> Result<()> {
        match self.has(number, Part::Manifest) {
            true => self.rename((number, Part::Manifest), (number, Part::Dropped)),
            false => self.set_marker(number, Part::Dropped, true),
        }
    }

    /// Removes the files of these dropped backups, except the `needed` images.
    pub(super) fn remove(
        &self,
        numbers: &BTreeSet<u32>,
        needed: &BTreeSet<(u32, u16)>,
    ) -> Result<()> {
        let mut markers = Vec::new();
        for (number, parts) in self.parts()? {
            if !numbers.contains(&number) || !is_dropped(&parts) {
                continue;
            }
            let is_needed =
                |part: &Part| matches!(part, Part::Image(it) if needed.contains(&(number, *it)));
            for part in parts.iter().filter(|it| !is_needed(it)) {
                match part {
                    // The marker goes last, and only with the last image. Otherwise a crash could leave files that
                    // no later run removes.
                    Part::Dropped | Part::Expired if parts.iter().any(is_needed) => {}
                    Part::Dropped | Part::Expired => markers.push(self.file(number, *part)),
                    _ => files::remove(&self.file(number, *part))?,
                }
            }
        }
        files::sync(&self.path)?;
        markers.iter().try_for_each(|it| files::remove(it))
    }

    /// Removes an unfinished backup. The rename comes first: if the lock does not work, a backup that is still running
    /// fails instead of completing without its files.
    fn discard(&self, number: u32) -> Result<()> {
        self.rename((number, Part::Partial), (number, Part::Dropped))?;
        self.remove(&BTreeSet::from([number]), &BTreeSet::new())
    }

    /// Removes what interrupted backups have left.
    pub(super) fn discard_drafts(&self) -> Result<()> {
        self.numbers(Part::Partial)?
            .into_iter()
            .try_for_each(|it| self.discard(it))
    }

    /// Discards interrupted backups, and begins one with a number that no file has. Refuses if other users could read it.
    pub(super) fn begin(&self) -> Result<Draft<'_>> {
        let last = self.parts()?.into_keys().next_back().unwrap_or(0);
        let number = last.checked_add(1);
        let number = number.ok_or_else(|| damaged(&self.path, "no number is left for a backup"))?;
        self.discard_drafts()?;
        let file = files::create(&self.file(number, Part::Partial))?;
        files::sync(&self.path)?;
        let is_private = privacy::check(&self.path, &file);
        let draft = Draft {
            dir: self,
            number,
            file: Some(file),
        };
        is_private.map(|()| draft)
    }
}

fn open_lock(path: &Path) -> Result<File> {
    let file = files::options().write(true).create(true).open(path);
    file.map_err(writing(path))
}

fn modified(path: &Path) -> u64 {
    let unix_seconds = path.symlink_metadata().map_or(0, |it| it.mtime());
    u32::try_from(unix_seconds).map_or(0, u64::from)
}

/// Whether a backup with these files is dropped. A mount without locks, or a copy that deletes nothing, can leave a
/// manifest beside the marker; then the backup is still valid.
fn is_dropped(parts: &[Part]) -> bool {
    let is_marked = parts.contains(&Part::Dropped) || parts.contains(&Part::Expired);
    // A `Damaged` marker alone is a leftover, too: version 0.2.0 removes all other files of such a backup.
    (is_marked && !parts.contains(&Part::Manifest)) || parts == [Part::Damaged]
}

/// A backup that is being written. Unless it is committed, dropping it removes its files.
pub(super) struct Draft<'a> {
    dir: &'a Directory,
    pub(super) number: u32,
    file: Option<File>,
}

impl Draft<'_> {
    /// Writes the manifest and renames it, which completes the backup. All its other files must already be synced.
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
            let why =
                "a backup, verify, restore or off-site copy runs there, on this host or another";
            Code::BackupBusy.error(what, why).steps([
                "wait for it to end, then run the command again",
                "or end that twinadm; a scheduled backup is repeated later",
                "to end an off-site copy, empty the resource's backup.offsite-command for a while",
            ])
        }
        _ => writing(&dir.join(LOCK))(errno.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_that_is_held_means_busy_on_every_filesystem() {
        let is_busy = |errno| not_locked(Path::new("/b"), errno).id == Code::BackupBusy;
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
