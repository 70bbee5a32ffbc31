//! Reads and writes this node's records of the snapshots of one resource, in `snapshots/RES/` of the state directory.
//! Only root can read them, since a guest's state (its definition, UEFI variables and TPM state) has secrets.
//!
//! | file | content |
//! |---|---|
//! | `NAME.snapshot` | a [`SnapshotInfo`] |
//! | `NAME.guest` | the guest's state in that snapshot |
//! | `generations` | the [`Generations`]: when each volume number was last removed |

use std::path::{Path, PathBuf};
use std::sync::MutexGuard;
use std::{fs, io};

use serde::Serialize;
use serde::de::DeserializeOwned;
use twinblk_api::{
    Code, Consistency, ErrorReport, Generations, GuestStateReport, Replacement, SnapshotInfo,
    SnapshotState, snapshot_order,
};

use crate::state::daemon::Daemon;
use twinblk_os::guarded::Guarded;
use twinblk_os::state_file::{Format, Kind, OnDamage, StateFile};

/// The file that tells a volume from removed ones that had the same number.
const GENERATIONS: &str = "generations";
/// The file in which version 0.2.0 records an unfinished rollback or restore. It is only read and removed.
const REPLACEMENT: &str = "replacement";

/// The lock for any read-modify-write of a record. It must not be held while waiting for another process or node.
pub(super) fn lock() -> MutexGuard<'static, ()> {
    static LOCK: Guarded<()> = Guarded::new(());
    LOCK.lock()
}

/// Access to the record files of one resource.
pub(crate) struct Records {
    state_dir: PathBuf,
    resource: String,
    dir: PathBuf,
}

impl Records {
    pub(crate) fn new(daemon: &Daemon, resource: &str) -> Self {
        let dir = daemon.state_dir().join("snapshots").join(resource);
        Self {
            state_dir: daemon.state_dir().to_owned(),
            resource: resource.to_owned(),
            dir,
        }
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The records of all snapshots, oldest first.
    pub(crate) fn snapshots(&self) -> Result<Vec<SnapshotInfo>, ErrorReport> {
        let entries = match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(failed(&self.dir))?,
        };
        let mut all = Vec::new();
        for entry in entries {
            let file = entry.map_err(failed(&self.dir))?.file_name();
            if let Some(name) = file.to_str().and_then(|it| it.strip_suffix(".snapshot")) {
                all.extend(self.snapshot(name)?);
            }
        }
        all.sort_by_key(snapshot_order);
        Ok(all)
    }

    /// The number of the newest snapshot; 0 if there is none.
    pub(super) fn last_number(&self) -> Result<u32, ErrorReport> {
        Ok(self
            .snapshots()?
            .last()
            .map_or(0, |it| snapshot_order(it).0))
    }

    /// The record of the snapshot `name`, if there is one. A damaged record reads as an invalid snapshot without
    /// volumes, so that it does not prevent listing the others.
    pub(super) fn snapshot(&self, name: &str) -> Result<Option<SnapshotInfo>, ErrorReport> {
        let file = self.file(&format!("{name}.snapshot"));
        let damaged = || SnapshotInfo {
            name: name.to_owned(),
            id: String::new(),
            unix_millis: 0,
            consistency: Consistency::Crash,
            has_guest_state: false,
            state: SnapshotState::Invalid,
            volumes: Vec::new(),
        };
        let is_whole = |info: &SnapshotInfo| info.name == name && !info.volumes.is_empty();
        let info = file.read_or(damaged).map_err(failed(&file.path()))?;
        Ok(info.map(|info| if is_whole(&info) { info } else { damaged() }))
    }

    pub(super) fn set_snapshot(&self, info: &SnapshotInfo) -> Result<(), ErrorReport> {
        self.write(&format!("{}.snapshot", info.name), Some(info))
    }

    pub(super) fn remove_snapshot(&self, name: &str) -> Result<(), ErrorReport> {
        self.set_guest_state(name, None)?;
        self.write(&format!("{name}.snapshot"), None::<&()>)
    }

    pub(super) fn guest_state(&self, name: &str) -> Result<Option<GuestStateReport>, ErrorReport> {
        self.read(&format!("{name}.guest"))
    }

    pub(super) fn set_guest_state(
        &self,
        name: &str,
        state: Option<&GuestStateReport>,
    ) -> Result<(), ErrorReport> {
        self.write(&format!("{name}.guest"), state)
    }

    pub(crate) fn generations(&self) -> Result<Generations, ErrorReport> {
        let path = self.dir.join(GENERATIONS);
        let next = format!(
            "connect the peer, which has a copy, or remove {}",
            path.display()
        );
        let known = self.read(GENERATIONS).map_err(|report| report.next(next))?;
        Ok(known.unwrap_or_default())
    }

    /// Like [`Self::generations`], but a damaged file reads as empty, since the merge with the peer's copy repairs it.
    pub(super) fn generations_to_merge(&self) -> Result<Generations, ErrorReport> {
        let file = self.file(GENERATIONS);
        let known = file.read_or(Generations::default);
        Ok(known.map_err(failed(&file.path()))?.unwrap_or_default())
    }

    pub(super) fn set_generations(
        &self,
        generations: Option<&Generations>,
    ) -> Result<(), ErrorReport> {
        self.write(GENERATIONS, generations)
    }

    pub(super) fn legacy_replacement(&self) -> Result<Option<Replacement>, ErrorReport> {
        self.read(REPLACEMENT)
    }

    pub(super) fn remove_legacy_replacement(&self) -> Result<(), ErrorReport> {
        self.write(REPLACEMENT, None::<&()>)
    }

    fn read<T: Serialize + DeserializeOwned>(&self, name: &str) -> Result<Option<T>, ErrorReport> {
        let file = self.file(name);
        file.read().map_err(failed(&file.path()))
    }

    /// Durably replaces a file, or removes it if `value` is `None`.
    fn write<T: Serialize + DeserializeOwned>(
        &self,
        name: &str,
        value: Option<&T>,
    ) -> Result<(), ErrorReport> {
        let file = self.file(name);
        file.set(value).map_err(failed(&file.path()))
    }

    fn file<T: Serialize + DeserializeOwned>(&self, name: &str) -> StateFile<T> {
        // A damaged `generations` is kept for inspection. Other files may be overwritten: their damage shows as an
        // invalid snapshot.
        let on_damage = match name {
            GENERATIONS => OnDamage::SetAside,
            _ => OnDamage::Replace,
        };
        let name = format!("snapshots/{}/{name}", self.resource);
        Kind::private(Format::JSON, on_damage).at(&self.state_dir, &name)
    }
}

fn failed(path: &Path) -> impl Fn(io::Error) -> ErrorReport {
    move |error| {
        let what = format!("{} cannot be read or written", path.display());
        Code::SnapshotFailed.error(what, error.to_string())
    }
}
