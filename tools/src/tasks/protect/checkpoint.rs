//! The durable state from which an interrupted `guest protect` or `guest release` resumes. It is unrelated to libvirt's
//! backup checkpoints.
//!
//! A repeated command reads most of its position from libvirt and the daemons. The checkpoint has what it cannot see
//! there: that the resource or the image files were created by this command, and so may be overwritten, and that the
//! command has paused the guest (a [`Hold`]). It is stored in the task's record, which the daemons keep.

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use twinblk_api::{ErrorReport, Undo, UndoAction};
use twinblk_host::files;
use twinblk_host::input_file::read_bytes;

use crate::tasks::replica::create_md::failed;
use crate::tasks::task::Task;

/// The key of the checkpoint in the task's record.
pub(super) const KEY: &str = "guest";

const LEGACY_LEN_MAX: u64 = 1 << 20;

/// The state of a command that has begun.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    pub(super) resource: String,
    /// The disks that are copied, by their names in the guest. For `protect`, in the order of the volumes.
    pub(super) disks: Vec<String>,
    #[serde(alias = "task")]
    pub(super) direction: Direction,
    /// `Some` while the command may have left the guest paused.
    pub(super) hold: Option<Hold>,
    /// The disks that are copied to further volumes of an existing resource.
    #[serde(default)]
    pub(super) added: Vec<AddedDisk>,
    /// Whether the resource holds nothing but a partial copy, and so may be deleted: this `protect` creates it, and has
    /// not begun to switch the guest to it. `None` in a checkpoint of version 0.5.0.
    #[serde(default)]
    pub(super) is_partial: Option<bool>,
}

impl Checkpoint {
    /// Stores the checkpoint durably. While it has a hold, an undo action is registered, with which the daemon ends the
    /// hold if this process dies.
    pub(super) fn save(&self, task: &Task) -> Result<(), ErrorReport> {
        task.set_data(KEY, self)?;
        let recover = |_| Undo::new(UndoAction::Recover, &self.resource);
        task.set_undo(self.hold.map(recover).as_slice())
    }

    /// Where a `release` puts the disks.
    pub(super) fn directory(&self) -> Option<&PathBuf> {
        match &self.direction {
            Direction::Release { directory } => Some(directory),
            Direction::Protect { .. } => None,
        }
    }

    /// Whether the guest's disk `target` is among those that are copied.
    pub(super) fn copies(&self, target: &str) -> bool {
        let added = self.added.iter().map(|disk| &disk.target);
        self.disks
            .iter()
            .chain(added)
            .any(|copied| copied == target)
    }
}

/// A disk that is copied to a new volume of an existing resource. `target` is its name in the guest, such as `vdb`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AddedDisk {
    pub(super) target: String,
    pub(super) volume: u16,
    /// The volume was created for this disk, and the guest has never been switched to it. So a new copy may overwrite
    /// it.
    pub(super) is_scratch: bool,
}

/// Which of the two commands has begun.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Direction {
    Protect {
        /// The `--pool` arguments: each an optional node, and the volume group, thin pool or directory for new disks.
        pools: Vec<(Option<String>, String)>,
        /// The random id of the resource's data, recorded once the resource is created. By it a repeated command
        /// recognizes its own resource, and does not overwrite another one of the same name.
        generation: Option<String>,
    },
    Release {
        directory: PathBuf,
    },
}

/// A pause of the guest that this command has caused, and must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Hold {
    /// The guest was off, and its QEMU was started paused, only to copy the disks. Ending the hold stops that QEMU.
    Started,
    /// The guest ran, and was paused for the switch to the copies. Ending the hold resumes it.
    Paused,
}

/// The file in which version 0.2.0 kept a checkpoint.
pub(super) struct LegacyFile(PathBuf);

impl LegacyFile {
    pub(super) fn of(state_dir: &Path, uuid: &str) -> Self {
        Self(state_dir.join(format!("protecting/{uuid}.json")))
    }

    pub(super) fn read(&self) -> Result<Option<Checkpoint>, ErrorReport> {
        let bytes = read_bytes(&self.0, LEGACY_LEN_MAX).map_err(io::Error::from);
        match bytes.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Ok(checkpoint) => Ok(Some(checkpoint)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed(&self.0, &error)),
        }
    }

    pub(super) fn remove(&self) -> Result<(), ErrorReport> {
        for path in [&self.0, &self.0.with_extension("lock")] {
            files::remove(path).map_err(|error| failed(path, &error))?;
        }
        Ok(())
    }
}
