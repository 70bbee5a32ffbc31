//! The jobs that the daemon gives to a worker process, `twinadm worker`.
//!
//! Calls to LVM, libvirt or a filesystem can hang, and the daemon must keep serving meanwhile. So it runs each such
//! [`Job`] in a child process, which answers with lines of [`Reply`](super::Reply), as on the control socket. A
//! resource's *part* is what one node has of it: its disks, metadata and configuration file.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::backup::BackupPlan;
use super::provision::{DiskOrder, PartOrder, RemoveStep};
use super::replace::ReplicaOrder;
use super::snapshot::StorageOrder;
use super::task::TaskRecord;

/// Work that may hang in LVM, libvirt or a filesystem, and so gets a process of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Job {
    /// Create this node's part of a resource.
    Part(PartOrder),
    /// Create or extend disks.
    Disks(DiskOrder),
    /// Create the disks and metadata of a replaced host.
    Replica(ReplicaOrder),
    /// Remove this node's part of a resource.
    Remove { resource: String, step: RemoveStep },
    /// This host's part in renaming or deleting a resource's guest.
    Guest {
        resource: String,
        part: super::GuestPart,
    },
    /// Work on the snapshots that preserve these disks during a resync.
    ResyncSnapshot {
        step: ResyncSnapshotStep,
        disks: Vec<PathBuf>,
    },
    /// Make the scheduled backup that is due at this time, if this node is the one to make it. With `is_fallback`, the
    /// Primary makes it in place of its Secondary.
    Backup {
        plan: Box<BackupPlan>,
        due_unix_seconds: u64,
        #[serde(rename = "steps_in")]
        is_fallback: bool,
    },
    /// Run `backup.offsite-command`, for at most this long.
    OffsiteCopy {
        copy: Box<super::OffsiteCopy>,
        timeout: std::time::Duration,
    },
    /// Look at this host's backup storage.
    BackupQuery(super::BackupQuery),
    /// Execute `twinadm` with the arguments `words`, on behalf of a client of the daemon. The worker first checks that
    /// the command is allowed, given whether the request is a read-only query, and whether it comes from the
    /// arbitrator.
    Command {
        words: Vec<String>,
        is_query: bool,
        json: bool,
        is_from_arbitrator: bool,
    },
    /// Work on named snapshots.
    Storage(StorageOrder),
    /// Extend thick snapshots that are short of space. The answer is a `Result` of a
    /// [`ContentReport`](super::ContentReport).
    GrowSnapshots(Vec<GrowthRequest>),
    /// Read the chunks at `offsets` from the Primary, as a guest would, and compute their digests. The answer has the
    /// same form as that of `GrowSnapshots`.
    ServedDigests {
        volume: ServedVolume,
        size_bytes: u64,
        offsets: Vec<u64>,
    },
    /// Finish or undo what an interrupted operation has left.
    Recover(Box<TaskRecord>),
    /// Check whether an interrupted operation has in fact achieved its result. The worker answers `done` if so, and
    /// otherwise exits without an answer.
    CheckGoal(Box<TaskRecord>),
    /// Give the peer the definition of a guest whose disks were just pivoted.
    Handoff { resource: String, domain: String },
    /// Run a test for `twinadm qualify`, which checks the fitness of the cluster. The daemon does not interpret
    /// `payload`.
    Probe { payload: String, state_dir: PathBuf },
}

/// The writes that one thick snapshot has to be ready for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrowthRequest {
    /// Its device.
    pub path: PathBuf,
    /// The id of a named snapshot; `None` for that of a resync.
    pub id: Option<String>,
    /// How fast its origin is being written.
    pub bytes_per_second: u64,
    /// What a rollback or restore is about to write.
    pub announced_bytes: u64,
}

/// Where the Primary serves a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ServedVolume {
    Export { socket: PathBuf, name: String },
    MappedDevice(PathBuf),
}

/// A step of [`Job::ResyncSnapshot`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ResyncSnapshotStep {
    /// Take the snapshots.
    Take {
        /// How much the resync will copy.
        bytes: u64,
    },
    /// Check whether they are usable.
    Look,
    /// Remove them.
    Drop,
}
