//! What an interrupted `protect` or `release` needs to know and cannot see: that the resource or the files are its own,
//! and that it has paused the guest. It is a file for each domain below the daemon's state directory.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use replicator::admin::{ErrorId, ErrorReport};
use serde::{Deserialize, Serialize};
use twinblk::host::input_file::read_bytes;

use crate::context::clock::{Deadline, POLL, pause};
use crate::operations::replica::create_md::failed;

const DIRECTORY: &str = "protecting";

const LEN_MAX: u64 = 1 << 20;

/// How long to wait for the lock. The switch of a command that was killed goes on for a moment, and holds it.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// A command that was begun.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Journal {
    pub(super) resource: String,
    /// The disks that are copied, by their names in the guest. For `protect`, in the order of the volumes.
    pub(super) disks: Vec<String>,
    pub(super) task: Task,
    pub(super) hold: Option<Hold>,
    /// The disks that are copied to further volumes of an existing resource.
    #[serde(default)]
    pub(super) added: Vec<AddedDisk>,
}

impl Journal {
    pub(super) fn copies(&self, target: &str) -> bool {
        let added = self.added.iter().map(|it| &it.target);
        self.disks.iter().chain(added).any(|it| it == target)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AddedDisk {
    pub(super) target: String,
    pub(super) volume: u16,
    /// The volume was made for this disk, and the guest has never been switched to it.
    pub(super) is_scratch: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Task {
    Protect {
        /// Node and place, as in `--pool`.
        pools: Vec<(Option<String>, String)>,
        /// The data generation of the resource once it is made: another one of the same name is not overwritten.
        generation: Option<String>,
    },
    Release {
        directory: PathBuf,
    },
}

/// Why the guest may be paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Hold {
    /// It was off, and its QEMU was started only to copy.
    Started,
    /// It ran, and was paused for the switch.
    Paused,
}

/// The place of one domain's journal.
pub(super) struct JournalFile {
    dir: PathBuf,
    path: PathBuf,
    lock: Option<Flock<File>>,
}

impl JournalFile {
    pub(super) fn of(state_dir: &Path, uuid: &str) -> Self {
        let dir = state_dir.join(DIRECTORY);
        Self {
            path: dir.join(format!("{uuid}.json")),
            dir,
            lock: None,
        }
    }

    /// Keeps other commands for this domain away, until this one and those that it gave [`Self::lock_handle`] end.
    pub(super) fn lock(&mut self, domain: &str) -> Result<(), ErrorReport> {
        let path = self.path.with_extension("lock");
        let created = fs::create_dir_all(&self.dir).and_then(|()| sync_parent(&self.dir));
        let file = created.and_then(|()| File::create(&path));
        let mut file = file.map_err(|error| failed(&path, &error))?;
        let deadline = Deadline::after(Some(LOCK_TIMEOUT));
        loop {
            match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
                Ok(lock) => {
                    self.lock = Some(lock);
                    return Ok(());
                }
                Err((_, Errno::EWOULDBLOCK)) if deadline.is_over() => {
                    let what = format!("{domain} is left to another command");
                    let why = "`guest protect` or `guest release` is running for it";
                    return Err(ErrorReport::new(ErrorId::Busy, what, why));
                }
                Err((again, Errno::EWOULDBLOCK)) => file = again,
                Err((_, errno)) => return Err(failed(&path, &errno.into())),
            }
            pause(POLL);
        }
    }

    pub(super) fn lock_handle(&self) -> Option<File> {
        self.lock.as_ref()?.try_clone().ok()
    }

    pub(super) fn read(&self) -> Result<Option<Journal>, ErrorReport> {
        let bytes = read_bytes(&self.path, LEN_MAX).map_err(io::Error::from);
        match bytes.and_then(|it| Ok(serde_json::from_slice(&it)?)) {
            Ok(journal) => Ok(Some(journal)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed(&self.path, &error)),
        }
    }

    /// Replaces it durably, and as a whole.
    pub(super) fn write(&self, journal: &Journal) -> Result<(), ErrorReport> {
        let write = || {
            let fresh = self.path.with_extension("new");
            let mut file = File::create(&fresh)?;
            file.write_all(&serde_json::to_vec_pretty(journal)?)?;
            file.sync_all()?;
            fs::rename(&fresh, &self.path)?;
            sync_parent(&self.path)
        };
        write().map_err(|error| failed(&self.path, &error))
    }

    pub(super) fn remove(&self) -> Result<(), ErrorReport> {
        let removed = fs::remove_file(&self.path).and_then(|()| sync_parent(&self.path));
        removed.map_err(|error| failed(&self.path, &error))
    }
}

/// Makes the name of `path` durable.
pub(super) fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or(path))?.sync_all()
}
