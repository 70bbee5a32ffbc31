//! The working directory `NAME.boot` of a guest that `twinadm backup boot` runs from a backup: an *instance*. It has
//! the libvirt definition, and for each volume either a raw copy, or a qcow2 *overlay* with the socket from which that
//! reads the backup. Its [`Record`], `boot.json`, lets a later command restart, complete or discard the instance. The
//! *original* is the guest that was backed up.
//!
//! Invariant: the record is the first file to be written and the last to be removed. A directory that has other files
//! but no record is not ours.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};
use serde::{Deserialize, Serialize};
use twinblk_api::ErrorReport;
use twinblk_api::text::quoted;
use twinblk_host::libvirt::SYSTEM_URI;
use twinblk_host::{files, input_file, system_error};

use super::refusal::BootRefusal;
use crate::cli::BackupBoot;
use crate::tasks::advice::shell_path;
use crate::tasks::backup::error::Result;

const RECORD: &str = "boot.json";
const RECORD_LEN_MAX: u64 = 4 << 20;

/// Mode of the directories: QEMU's user can reach the files that it is given, but cannot list them.
const TRAVERSABLE: u32 = 0o711;

/// Offset of `backing_file_offset` in a qcow2 header.
const BACKING_FIELD: u64 = 8;

/// The content of `boot.json`: which backup the instance came from, and which files belong to it. `uuid` is its
/// domain's.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) uuid: String,
    /// The number of the backup; `time` is when it was taken.
    pub(super) number: u32,
    pub(super) time: String,
    /// Checksums that identify the content of the backup's volumes. An overlay is valid only on exactly that content.
    pub(super) digests: Vec<String>,
    /// Target and volume of each disk.
    pub(super) disks: Vec<(String, u16)>,
    pub(super) has_overlays: bool,
    /// The value of `--network`: `None` for no network, and empty for the original's networks.
    pub(super) network: Option<String>,
    /// UUID of the original, if both guests would have the same addresses on one network. This guest is then not
    /// started while the original runs.
    pub(super) rival: Option<String>,
    /// The parts of the original's definition that were left out of this guest's, in words.
    pub(super) omitted: Vec<String>,
    pub(super) nvram: Option<PathBuf>,
    pub(super) tpm: Option<PathBuf>,
    /// All files exist, so the guest may have run.
    pub(super) is_complete: bool,
}

/// The working directory of one instance, locked while it exists so that two commands cannot work on it at once.
pub(super) struct Instance<'a> {
    pub(super) arguments: &'a BackupBoot,
    pub(super) name: String,
    pub(super) path: PathBuf,
    lock: Option<Flock<File>>,
}

impl<'a> Instance<'a> {
    /// Locks the directory if it exists.
    pub(super) fn open(arguments: &'a BackupBoot, name: String) -> Result<Self> {
        let path = arguments.work_dir.join(format!("{name}.boot"));
        let path = std::path::absolute(&path).map_err(unusable(&path))?;
        let mut instance = Self {
            arguments,
            name,
            path,
            lock: None,
        };
        if instance
            .path
            .try_exists()
            .map_err(unusable(&instance.path))?
        {
            instance.lock()?;
        }
        Ok(instance)
    }

    fn lock(&mut self) -> Result<()> {
        let directory = File::open(&self.path).map_err(unusable(&self.path))?;
        // In a shared directory, another user could plant a record or links.
        let owner = rustix::fs::lstat(&self.path).map(|it| it.st_uid);
        if owner != Ok(nix::unistd::geteuid().as_raw()) {
            return Err(BootRefusal::ForeignDirectory.about(self));
        }
        let lock = Flock::lock(directory, FlockArg::LockExclusiveNonblock);
        self.lock = Some(lock.map_err(|_| BootRefusal::Busy.about(self))?);
        Ok(())
    }

    /// Reads the record; `None` if the directory is missing or empty. Refuses a directory with other files but no
    /// record.
    pub(super) fn load(&self) -> Result<Option<Record>> {
        let path = self.path.join(RECORD);
        match input_file::read_bytes(&path, RECORD_LEN_MAX).map_err(io::Error::from) {
            Err(error) if error.kind() == ErrorKind::NotFound => match self.other_files().next() {
                None => Ok(None),
                Some(_) => Err(BootRefusal::ForeignDirectory.about(self)),
            },
            read => read
                .and_then(|it| Ok(serde_json::from_slice(&it)?))
                .map_err(unusable(&path)),
        }
    }

    /// Makes an empty directory with `record`, in place of an incomplete one.
    pub(super) fn create(&mut self, record: &Record) -> Result<()> {
        create_traversable(&self.path).map_err(unusable(&self.path))?;
        if self.lock.is_none() {
            self.lock()?;
        }
        match self.load()? {
            // Another command has completed the instance since this one looked.
            Some(old) if old.is_complete => return Err(BootRefusal::Busy.about(self)),
            Some(old) => self.clear(&old)?,
            None => {}
        }
        self.save(record)
    }

    pub(super) fn save(&self, record: &Record) -> Result<()> {
        let path = self.path.join(RECORD);
        let json = serde_json::to_vec_pretty(record).map_err(io::Error::from);
        json.and_then(|it| files::replace_private(&path, it))
            .map_err(unusable(&path))
    }

    /// Deletes the instance. The record is first marked incomplete, so that a half-removed instance is never started.
    pub(super) fn remove(&self, record: &Record) -> Result<()> {
        // A full filesystem must not prevent the removal.
        self.save(&Record {
            is_complete: false,
            ..record.clone()
        })
        .ok();
        self.clear(record)?;
        fs::remove_dir_all(&self.path).map_err(unusable(&self.path))
    }

    /// Removes everything but the record, including the UEFI variables and TPM state, which may lie outside the
    /// directory.
    fn clear(&self, record: &Record) -> Result<()> {
        // libvirt keeps the TPM state in a directory that is named after the domain's UUID.
        let mut above_tpm = record.tpm.iter().flat_map(|it| it.ancestors());
        if let Some(directory) =
            above_tpm.find(|it| it.file_name() == Some(record.uuid.as_ref()) && it.exists())
        {
            fs::remove_dir_all(directory).map_err(unusable(directory))?;
        }
        let mut paths = self.other_files().chain(record.nvram.clone());
        paths.try_for_each(|it| files::remove(&it).map_err(unusable(&it)))
    }

    fn other_files(&self) -> impl Iterator<Item = PathBuf> {
        let entries = fs::read_dir(&self.path).into_iter().flatten().flatten();
        entries
            .filter(|it| !it.file_name().to_string_lossy().starts_with(RECORD))
            .map(|it| it.path())
    }

    /// A file that does not belong to this instance, such as twinblk's metadata (`.md`) for a disk. `guest protect`
    /// puts its replicas here, and those must not be discarded.
    pub(super) fn foreign_file(&self, record: &Record) -> Option<PathBuf> {
        let is_own = |path: &PathBuf| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let stem = name
                .trim_start_matches('.')
                .split('.')
                .next()
                .unwrap_or_default();
            let is_disk = record
                .disks
                .iter()
                .any(|(_, volume)| stem == format!("vol{volume}"));
            (is_disk || ["domain", "nvram"].contains(&stem)) && !name.ends_with(".md")
        };
        self.other_files().filter(|path| !is_own(path)).min()
    }

    pub(super) fn definition(&self) -> PathBuf {
        self.path.join("domain.xml")
    }

    pub(super) fn file(&self, volume: u16, extension: &str) -> PathBuf {
        self.path.join(format!("vol{volume}.{extension}"))
    }

    pub(super) fn disk(&self, is_overlay: bool, volume: u16) -> PathBuf {
        self.file(volume, if is_overlay { "qcow2" } else { "img" })
    }

    /// Whether the volume has an overlay that still reads from the backup: its qcow2 header names a backing file. An
    /// overlay that cannot be read counts as backed.
    pub(super) fn reads_from_backup(&self, volume: u16) -> bool {
        let mut offset = [0; 8];
        match File::open(self.disk(true, volume))
            .and_then(|it| it.read_exact_at(&mut offset, BACKING_FIELD))
        {
            Ok(()) => offset != [0; 8],
            Err(error) => error.kind() != ErrorKind::NotFound,
        }
    }

    pub(super) fn needs_backup(&self, record: &Record) -> bool {
        record
            .disks
            .iter()
            .any(|(_, volume)| self.reads_from_backup(*volume))
    }

    /// The command that finds this instance again, for a shell.
    pub(super) fn command(&self) -> String {
        let word = |path: &Path| shell_path(&std::path::absolute(path).unwrap_or_default());
        let mut command = format!(
            "twinadm backup boot {} --name {}",
            word(&self.arguments.dir),
            self.name
        );
        if self.arguments.work_dir != Path::new(BackupBoot::WORK_DIR) {
            command += &format!(" --work-dir {}", word(&self.arguments.work_dir));
        }
        command + &self.connect_option()
    }

    pub(super) fn virsh(&self, verb: &str) -> String {
        format!("virsh{} {verb} {}", self.connect_option(), self.name)
    }

    fn connect_option(&self) -> String {
        match self.arguments.connect.as_str() {
            SYSTEM_URI => String::new(),
            uri => format!(" --connect {}", quoted(uri)),
        }
    }
}

/// Creates the missing directories of `path`, whatever the umask is.
pub(super) fn create_traversable(path: &Path) -> io::Result<()> {
    files::create_shared_dir_all(path, TRAVERSABLE)
}

pub(super) fn unusable(path: &Path) -> impl Fn(io::Error) -> ErrorReport {
    move |error| system_error::report(format!("cannot use {}", path.display()), &error)
}
