//! libvirt's backup job, and the freeze around its beginning.
//!
//! Invariant: while the guest may be frozen or have the job, the operation's record says so. So the daemon undoes both if
//! this process dies.

use std::path::Path;
use std::thread;
use std::time::Duration;

use replicator::admin::{Consistency, ErrorId, ErrorReport, Operation, Undo, UndoAction, exit};
use twinblk::host::libvirt::{AGENT_TIMEOUT, BACKUP_PREFIX, Libvirt};

use super::super::digests::checksum;
use super::super::error::Result;
use crate::context::clock::pause;
use crate::context::{Context, Failure};
use crate::operations::task::{self, Intent, Task};

const THAW_INTERVAL: Duration = Duration::from_secs(5);

/// Dropping it ends the job.
pub(super) struct Job {
    pub(super) libvirt: Libvirt,
    pub(super) domain: String,
    /// Begins the names of its files.
    pub(super) name: String,
    task: Task,
    may_be_frozen: bool,
}

/// `directory` is that of the backups, whose lock keeps the name unique.
fn name_for(directory: &str) -> String {
    format!("{BACKUP_PREFIX}{}", &checksum(directory.as_bytes())[..8])
}

fn libvirt_of(context: &Context, node: &str) -> Libvirt {
    let usable = context.load_usable().ok();
    let config = usable.as_ref().map(|it| &it.checked.config);
    Libvirt::of(config.and_then(|it| it.node(it.node_id(node)?)))
}

impl Job {
    /// Undoes what a killed backup into this directory has left.
    pub(super) fn new(
        context: &Context,
        task: &Task,
        node: &str,
        domain: &str,
        directory: &Path,
    ) -> Result<Self> {
        let mut inherited = task.previous().into_iter().flat_map(|it| &it.undo);
        let mut job = Self {
            libvirt: libvirt_of(context, node),
            domain: domain.to_owned(),
            name: name_for(&directory.to_string_lossy()),
            task: task.clone(),
            may_be_frozen: inherited.any(|it| it.action == UndoAction::Thaw),
        };
        job.thaw();
        job.libvirt.end_backup(domain, &job.name)?;
        Ok(job)
    }

    fn record(&self, may_run: bool) -> Result<()> {
        let actions = [
            self.may_be_frozen.then_some(UndoAction::Thaw),
            may_run.then_some(UndoAction::Recover),
        ];
        self.task.set_undo(&Vec::from_iter(
            actions
                .into_iter()
                .flatten()
                .map(|it| Undo::new(it, &self.domain)),
        ))
    }

    /// Does nothing for a guest without an agent.
    pub(super) fn freeze(&mut self, timeout: Option<Duration>) -> Result<Consistency> {
        if !self.libvirt.has_agent(&self.domain)? {
            return Ok(Consistency::Crash);
        }
        let was_frozen = std::mem::replace(&mut self.may_be_frozen, true);
        self.record(false)
            .inspect_err(|_| self.may_be_frozen = was_frozen)?;
        let Err(error) = self
            .libvirt
            .freeze(&self.domain, timeout.unwrap_or(AGENT_TIMEOUT))
        else {
            return Ok(Consistency::Filesystem);
        };
        // A thaw could spoil the snapshot of whoever has frozen it.
        self.may_be_frozen = was_frozen || !error.is_refused_by_agent();
        let what = format!("the filesystems of {} cannot be frozen", self.domain);
        Err(
            ErrorReport::new(ErrorId::SnapshotFailed, what, error.to_string()).next(
                "check the agent in the guest, or take a crash-consistent backup with --no-freeze",
            ),
        )
    }

    /// Returns whether the agent has confirmed that the freeze lasted. Windows ends it after ten seconds.
    fn thaw(&mut self) -> bool {
        self.may_be_frozen = self.may_be_frozen && self.libvirt.thaw(&self.domain).is_err();
        !self.may_be_frozen
    }

    /// Begins the job that this file describes.
    pub(super) fn begin(&self, xml: &Path) -> Result<()> {
        self.record(true)?;
        Ok(self
            .libvirt
            .begin_backup(&self.domain, xml, self.task.lock_handle())?)
    }

    /// Returns what is left of `consistency`.
    pub(super) fn end_freeze(&mut self, consistency: Consistency) -> Result<Consistency> {
        let consistency = if self.thaw() {
            consistency
        } else {
            Consistency::Crash
        };
        if !self.thaw() {
            // The daemon takes over only when this process ends.
            let (libvirt, domain) = (self.libvirt.clone(), self.domain.clone());
            let retry = move || {
                while libvirt.thaw(&domain).is_err() {
                    pause(THAW_INTERVAL);
                }
            };
            thread::Builder::new().spawn(retry).ok();
        }
        self.record(true).map(|()| consistency)
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.thaw();
        let may_run = self.libvirt.end_backup(&self.domain, &self.name).is_err();
        self.record(may_run).ok();
    }
}

/// Ends the job of a backup that was killed.
pub(crate) fn recover(
    context: &Context,
    operation: &Operation,
) -> std::result::Result<u8, Failure> {
    task::run(context, Intent::recovery(operation), |task| {
        let inherited = task.previous().into_iter().flat_map(|it| it.undo.clone());
        let (jobs, others): (Vec<_>, Vec<_>) =
            inherited.partition(|it| it.action == UndoAction::Recover);
        for job in jobs {
            libvirt_of(context, &operation.node)
                .end_backup(&job.target, &name_for(&operation.subject))?;
        }
        task.set_undo(&others)?;
        Ok(exit::OK)
    })
}
