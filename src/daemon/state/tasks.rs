//! The in-memory state of tasks: long changes to resources, such as a restore, that have a durable record. Some names
//! call them operations. Only `crate::tasks` changes this state.
//!
//! [`TaskBoard`] is the part on the board, the state that all threads of the daemon read. [`TaskClaims`] has the locks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use replicator::types::{Instant, ResourceId, VolumeId};
use twinblk_api::{Problem, TaskRecord};

use super::board::{Publisher, subject};
use twinblk_os::guarded::Guarded;
use twinblk_quorum::controller::EngineReport;

/// The in-memory copy of the task records, which threads can read without waiting for a disk.
#[derive(Debug, Default)]
pub(crate) struct TaskBoard {
    pub(crate) records: Arc<Vec<TaskRecord>>,
    /// Grows with each change of `records`.
    pub(crate) changes: u64,
    /// Grows whenever the records have changed in a way that the peer has to learn. That wakes the monitor that
    /// exchanges them.
    pub(crate) news: u64,
    /// The host shuts down, so it schedules no backup before this time.
    pub(crate) backups_held_until: Option<Instant>,
    /// Why `records` are not durable.
    pub(crate) store_error: Option<String>,
}

/// Locks and claims, and the owner of the [`TaskBoard`].
pub(crate) struct TaskClaims {
    publisher: Publisher<subject::Operations>,
    /// Held while the records are changed. Its value is the version of the peer's list that was merged last: an id of
    /// the peer's process, and a serial number.
    pub(crate) writer: Guarded<(u64, u64)>,
    /// Ids of the records that a thread of this process works on.
    pub(crate) held: Guarded<BTreeSet<String>>,
    /// Tasks that are being checked for conflicts and have no record yet, and moves, which never get one.
    pub(crate) starting: Guarded<Vec<TaskRecord>>,
    /// The resources that are closed to clients, because a restore or rollback has left their volumes half written.
    pub(crate) locked: Guarded<BTreeSet<String>>,
    /// The resources that the data path has locked by itself, each with the volume in whose first block it has found
    /// the marker that a restore leaves until it is complete. They stay here until they have a task record.
    pub(crate) half_written: Guarded<BTreeMap<ResourceId, VolumeId>>,
    /// The data path's reports that the peer has caught up. They are held back until the peer knows of half-written
    /// volumes and started guests, since it may take over once it counts as in sync.
    pub(crate) deferred_adds: Guarded<BTreeMap<ResourceId, EngineReport>>,
}

impl TaskClaims {
    pub(crate) fn new(publisher: Publisher<subject::Operations>) -> Self {
        Self {
            publisher,
            writer: Guarded::default(),
            held: Guarded::default(),
            starting: Guarded::default(),
            locked: Guarded::default(),
            half_written: Guarded::default(),
            deferred_adds: Guarded::default(),
        }
    }

    pub(crate) fn show_records(&self, records: Vec<TaskRecord>, problems: Vec<Problem>) {
        self.publisher.publish(|step| {
            let shown = step.operations();
            shown.records = Arc::new(records);
            shown.changes += 1;
            *step.task_problems() = problems;
        });
    }

    pub(crate) fn show_stalled_commands(&self, problems: Vec<Problem>) {
        self.publisher.set(|step| step.stalled_commands(), problems);
    }

    pub(crate) fn hold_backups(&self, until: Option<Instant>) {
        self.publisher
            .publish(|step| step.operations().backups_held_until = until);
    }

    /// `error`: why the records could not be saved.
    pub(crate) fn note_saved(&self, error: Option<String>) {
        self.publisher
            .publish(|step| step.operations().store_error = error);
    }

    /// Has the records exchanged with the peer soon.
    pub(crate) fn add_news(&self) {
        self.publisher.publish(|step| step.operations().news += 1);
    }
}
