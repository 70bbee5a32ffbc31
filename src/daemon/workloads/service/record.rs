//! The record of a service: a file in the run directory that lists the mounts, IP addresses and systemd units that the
//! service has, or may have, on this host.
//!
//! The *keeper*, the process that runs the service, writes it. From the record alone, any other process can undo the
//! service: the daemon, or the *guardian* that fences the service when the lease expires.
//!
//! Invariant: a step is in the record before it is taken. While a keeper runs, nobody else writes the record. A later
//! version of twinblk must be able to read it, so new fields need defaults.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use replicator::io::clock;
use replicator::io::pidfd::PidFd;
use replicator::types::{Instant, VolumeId};
use serde::{Deserialize, Serialize};

use super::error::ServiceError;
use crate::workloads::process::hold;
use twinblk_host::config::ServiceDefinition;
use twinblk_os::state_file::{Format, Kind, StateFile};
use twinblk_policy::guests::ProcessId;

/// How far the start has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Phase {
    /// The keeper has set up nothing, and waits for the signal to start, which comes once it has a guardian.
    Waiting,
    Starting,
    Running,
}

/// Why a keeper has given up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(crate) why: String,
    /// The service had not run yet.
    pub(crate) at_start: bool,
    /// When it happened, in nanoseconds of the monotonic clock.
    at_nanos: u64,
}

impl Failure {
    pub(super) fn age(&self) -> Duration {
        clock::now().since(Instant(self.at_nanos))
    }
}

/// A unit that was started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StartedUnit {
    pub(super) name: String,
    /// Directory of its cgroup, once systemd has made one.
    pub(super) cgroup: Option<PathBuf>,
    /// It is active without a process, as the kernel's NFS server is. Only its stop commands can end it.
    #[serde(default)]
    pub(super) has_exited: bool,
}

/// One run of a service.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) resource: String,
    /// As it was at the start; the files may have changed since.
    pub(super) config: ServiceDefinition,
    /// Process id and start time.
    keeper: Option<(i32, u64)>,
    pub(super) phase: Phase,
    /// The block device of each mount.
    pub(super) devices: Vec<PathBuf>,
    /// The IP addresses were probed and found unused, so the keeper may have added them. From then on, any of them that
    /// is on this host belongs to this service, and may be removed.
    pub(super) has_addresses: bool,
    pub(super) units: Vec<StartedUnit>,
    /// The keeper has stopped and unmounted everything in order.
    pub(super) is_undone: bool,
    pub(super) failure: Option<Failure>,
}

impl Record {
    pub(super) fn new(resource: &str, config: &ServiceDefinition) -> Self {
        Self {
            resource: resource.to_owned(),
            config: config.clone(),
            keeper: None,
            phase: Phase::Waiting,
            devices: Vec::new(),
            has_addresses: false,
            units: Vec::new(),
            is_undone: false,
            failure: None,
        }
    }

    pub(super) fn keeper(&self) -> Option<ProcessId> {
        self.keeper.map(|(pid, start)| ProcessId { pid, start })
    }

    pub(super) fn set_keeper(&mut self, keeper: Option<ProcessId>) {
        self.keeper = keeper.map(|keeper| (keeper.pid, keeper.start));
    }

    /// Opens the keeper; `None` if it has ended.
    pub(super) fn hold_keeper(&self) -> Option<PidFd> {
        hold(self.keeper()?)
    }

    /// The volume of each mount.
    pub(super) fn volumes(&self) -> impl Iterator<Item = VolumeId> {
        let mounts = self.config.mounts.iter();
        mounts.map(|mount| VolumeId(mount.volume))
    }

    pub(super) fn failure_by(&self, error: &ServiceError) -> Failure {
        Failure {
            why: error.to_string(),
            at_start: self.phase != Phase::Running,
            at_nanos: clock::now().0,
        }
    }
}

/// The place of a resource's [`Record`].
#[derive(Clone, Debug)]
pub(in crate::workloads) struct RecordFile(PathBuf);

impl RecordFile {
    /// `guardians`: the directory of the guardians' sockets.
    pub(in crate::workloads) fn new(guardians: &Path, resource: &str) -> Self {
        Self(guardians.join(format!("{resource}.service.json")))
    }

    pub(super) fn at(path: &Path) -> Self {
        Self(path.to_owned())
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// The daemon's run directory, which has that of the guardians.
    pub(super) fn run_dir(&self) -> &Path {
        self.0.ancestors().nth(2).unwrap_or(&self.0)
    }

    /// Whether anything of the service may be on this host.
    pub(in crate::workloads) fn exists(&self) -> bool {
        self.0.exists()
    }

    /// The keeper, if one lives.
    pub(in crate::workloads) fn keeper(&self) -> Option<(ProcessId, PidFd)> {
        let record = self.read().ok()??;
        Some((record.keeper()?, record.hold_keeper()?))
    }

    pub(super) fn read(&self) -> Result<Option<Record>, ServiceError> {
        self.file().read().map_err(|error| self.error(error))
    }

    pub(super) fn write(&self, record: &Record) -> Result<(), ServiceError> {
        self.file().write(record).map_err(|error| self.error(error))
    }

    pub(super) fn remove(&self) -> Result<(), ServiceError> {
        self.file().remove().map_err(|error| self.error(error))
    }

    fn file(&self) -> StateFile<Record> {
        let name = self.0.file_name().unwrap_or_default().to_string_lossy();
        Kind::volatile(Format::JSON).at(self.0.parent().unwrap_or(&self.0), &name)
    }

    fn error(&self, error: io::Error) -> ServiceError {
        ServiceError::io(self.0.display().to_string())(error)
    }
}
