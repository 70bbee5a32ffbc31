//! Runs libvirt's pull-mode backup job for a guest, and freezes the guest's filesystems through its agent while the job
//! begins. Neither may outlive the backup: a frozen guest hangs, and a forgotten job fills its scratch files.
//!
//! The backup runs as a [`Task`], of which the daemon keeps a record with a list of undo actions.
//!
//! Invariant: while the guest may be frozen or have the job, that record says so. So the daemon thaws the guest and
//! ends the job (by [`recover`]) if this process dies.

use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use twinblk_api::{Code, Consistency, TaskRecord, Undo, UndoAction, exit};
use twinblk_host::guarded::Guarded;
use twinblk_host::libvirt::{BACKUP_PREFIX, Domain, FreezeError, Libvirt, LibvirtError};
use twinblk_host::wait::{FOREVER, Timeout, Wait};
use twinblk_policy::guests::condition::Action;

use super::super::digests::checksum;
use super::super::error::{Result, no_thread};
use crate::context::{Context, Failure};
use crate::tasks::task::{self, Intent, Task};

/// libvirt's backup job for one guest. Dropping this value ends the job and thaws the guest.
pub(super) struct Job {
    pub(super) domain: Domain,
    /// The job's name, which is also the prefix of its socket and scratch files.
    pub(super) name: String,
    pending: Arc<Guarded<PendingUndo>>,
}

/// What has to be undone.
struct PendingUndo {
    task: Task,
    domain: String,
    may_be_frozen: bool,
    may_have_job: bool,
}

impl PendingUndo {
    /// Stores the undo actions that are needed now in the task's record.
    fn record(&self) -> Result<()> {
        let actions = [
            self.may_be_frozen.then_some(UndoAction::Thaw),
            self.may_have_job.then_some(UndoAction::Recover),
        ];
        let undo = actions
            .into_iter()
            .flatten()
            .map(|it| Undo::new(it, &self.domain));
        self.task.set_undo(&Vec::from_iter(undo))
    }
}

/// The name of the job for a backup into `directory`. That directory's lock allows only one such job at a time.
fn name_for(directory: &str) -> String {
    format!("{BACKUP_PREFIX}{}", &checksum(directory.as_bytes())[..8])
}

/// The connection to libvirt as `node` configures it, with long timeouts.
pub(crate) fn libvirt_of(context: &Context, node: &str) -> Libvirt {
    let config = context.usable_config();
    Libvirt::of(config.as_ref().and_then(|config| config.node_named(node))).patient()
}

impl Job {
    /// Prepares a job without starting it. First ends the job and the freeze that a killed backup into `directory` may
    /// have left.
    pub(super) fn new(
        context: &Context,
        task: &Task,
        node: &str,
        domain: &str,
        directory: &Path,
    ) -> Result<Self> {
        // If this task resumes an interrupted backup, it takes over that backup's duty to thaw the guest.
        let mut inherited = task.previous().into_iter().flat_map(|it| &it.undo);
        let pending = PendingUndo {
            task: task.clone(),
            domain: domain.to_owned(),
            may_be_frozen: inherited.any(|it| it.action == UndoAction::Thaw),
            may_have_job: false,
        };
        let job = Self {
            domain: libvirt_of(context, node).domain(domain),
            name: name_for(&directory.to_string_lossy()),
            pending: Arc::new(Guarded::new(pending)),
        };
        job.domain.end_backup(&job.name)?;
        job.thaw(Domain::thaw_unconfirmed);
        Ok(job)
    }

    /// Freezes the guest's filesystems, after recording that a thaw is due. Without a usable agent it does nothing, and
    /// the backup is only crash-consistent.
    pub(super) fn freeze(&self, timeout: Option<Duration>) -> Result<Consistency> {
        if !self.domain.can_ask_agent(Action::Backup)? {
            return Ok(Consistency::Crash);
        }
        let mut pending = self.pending.lock();
        let was_frozen = std::mem::replace(&mut pending.may_be_frozen, true);
        pending
            .record()
            .inspect_err(|_| pending.may_be_frozen = was_frozen)?;
        let Err(error) = self
            .domain
            .freeze(timeout.unwrap_or(Timeout::Storage.get()))
        else {
            return Ok(Consistency::Filesystem);
        };
        // If the agent has refused, another tool may have frozen the guest, and a thaw would spoil its snapshot.
        pending.may_be_frozen = was_frozen || matches!(error, FreezeError::Failed(_));
        let (FreezeError::Refused(error) | FreezeError::Failed(error)) = error;
        let what = format!("the filesystems of {} cannot be frozen", self.domain.name());
        Err(Code::SnapshotFailed.error(what, error.to_string()).next(
            "check the agent in the guest, or take a crash-consistent backup with --no-freeze",
        ))
    }

    /// Calls `thaw` if the guest may be frozen, and returns whether it is now known to be thawed. [`Domain::thaw`]
    /// succeeds only if the freeze has lasted until now; Windows ends one after ten seconds.
    fn thaw(&self, thaw: fn(&Domain) -> Result<(), LibvirtError>) -> bool {
        let mut pending = self.pending.lock();
        pending.may_be_frozen = pending.may_be_frozen && thaw(&self.domain).is_err();
        !pending.may_be_frozen
    }

    /// Begins the job that this file describes.
    pub(super) fn begin(&self, xml: &Path) -> Result<()> {
        let mut pending = self.pending.lock();
        pending.may_have_job = true;
        pending.record()?;
        // `virsh` goes on if this process is killed. It holds the task's lock file meanwhile, so that the task counts
        // as running, and is not cleaned up before its job has begun.
        Ok(self.domain.begin_backup(xml, pending.task.lock_handle())?)
    }

    /// Thaws the guest, and returns the backup's consistency: `consistency`, or only crash consistency if the thaw has
    /// failed. A thread then keeps trying.
    pub(super) fn end_freeze(&self, consistency: Consistency) -> Result<Consistency> {
        if self.thaw(Domain::thaw) {
            return self.pending.lock().record().map(|()| consistency);
        }
        // The daemon would thaw the guest only after this process has ended, which may take hours.
        let (domain, pending) = (self.domain.clone(), Arc::clone(&self.pending));
        let retry = move || {
            let thawed = Wait::new(FOREVER).slow().poll(|| domain.thaw().ok());
            let mut pending = pending.lock();
            pending.may_be_frozen = !thawed.is_known();
            pending.record().ok();
        };
        thread::Builder::new().spawn(retry).map_err(no_thread)?;
        Ok(Consistency::Crash)
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        // End the job before the thaw: nothing watches its scratch files any more, and the guest's agent may hang.
        let is_ended = self.domain.end_backup(&self.name).is_ok();
        self.thaw(Domain::thaw_unconfirmed);
        let mut pending = self.pending.lock();
        pending.may_have_job = !is_ended;
        pending.record().ok();
    }
}

/// Ends the job and the freeze that an interrupted backup has left. Once `task` resumes that backup, the daemon no
/// longer does so, so this must be the first step. Returns whether the guest may still be frozen.
pub(crate) fn undo_interrupted_backup(context: &Context, task: &Task, node: &str) -> Result<bool> {
    let left = task
        .previous()
        .filter(|it| it.node == node && !context.dry_run);
    let Some((previous, undo)) = left.and_then(|it| Some((it, it.undo.first()?))) else {
        return Ok(false);
    };
    let job = Job::new(context, task, node, &undo.target, previous.subject.as_ref())?;
    Ok(job.pending.lock().may_be_frozen)
}

/// Ends the job of a backup that was killed.
pub(crate) fn recover(context: &Context, operation: &TaskRecord) -> Result<u8, Failure> {
    task::run(context, Intent::recovery(operation), |task| {
        let inherited = task.previous().into_iter().flat_map(|it| it.undo.clone());
        // A `Recover` action stands for a backup job, and its target is the guest. Other actions stay with the daemon.
        let (jobs, others): (Vec<_>, Vec<_>) =
            inherited.partition(|it| it.action == UndoAction::Recover);
        for job in jobs {
            libvirt_of(context, &operation.node)
                .domain(&job.target)
                .end_backup(&name_for(&operation.subject))?;
        }
        task.set_undo(&others)?;
        // A backup that has succeeded may have left only its job.
        if operation.ended_unix_millis.is_some() && operation.error.is_none() {
            return Ok(exit::OK);
        }
        let what = format!("the backup of {} was not completed", operation.resource);
        let why = operation.error.as_deref().unwrap_or("it was interrupted");
        Err(Code::BackupRefused.error(what, why).into())
    })
}
