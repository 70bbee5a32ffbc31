//! The tasks that run on this host, each with the lock that keeps it running.
//!
//! One process may have several: `tasks --start -- snapshot clone` is a background task that records two operations.
//!
//! A task is a long command. It has a record either as an *operation*, which excludes conflicting changes on both
//! hosts, or as a *background task*, which the daemon has started for a client. Its process holds a `flock` while it
//! lives. Cancelling and stall detection use this list.

use std::path::PathBuf;

use twinblk_api::{TaskKind, TaskRecord};

use super::background::Tasks;
use super::store;
use crate::state::daemon::Daemon;

/// The `subject` of an operation that the daemon has recorded for a single request, such as `resize`, and carries out
/// itself.
pub(super) const REQUEST: &str = "request";

/// What runs a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Runner {
    /// A thread of the daemon.
    Daemon,
    /// A `twinadm` that has recorded an operation, and the children to which it has passed this lock file.
    Operation(PathBuf),
    /// A `twinadm` that the daemon has started for a client. It locks its log.
    Background(PathBuf),
}

pub(super) struct RunningTask {
    pub(super) task: TaskRecord,
    pub(super) runner: Runner,
}

impl RunningTask {
    /// The process of its `twinadm`. `None` if the daemon runs the task, or if the process is in another PID namespace,
    /// for which the kernel reports the id 0.
    pub(super) fn pid(&self) -> Option<i32> {
        let is_process = self.runner != Runner::Daemon;
        self.task.pid.filter(|pid| is_process && *pid > 1)
    }
}

/// Whether the task is `backup` or one of its subcommands, whose kinds begin with `backup-`.
pub(super) fn is_backup(operation: &TaskRecord) -> bool {
    operation.kind.word().split('-').next() == Some(TaskKind::Backup.word())
}

/// Whether a thread of its node's daemon carries the operation out. Its `pid` is then only that of the client.
pub(super) fn is_run_by_daemon(operation: &TaskRecord) -> bool {
    // The subject of a `twinadm` task may be the name of a snapshot or a guest, which could be "request", too. But only
    // such a task records a working directory.
    let is_request = operation.subject == REQUEST && operation.directory.is_none();
    is_request || operation.kind == TaskKind::Cleanup
}

/// Lists the tasks that run on this host: operations first, then background tasks.
pub(super) fn running_tasks(daemon: &Daemon) -> Vec<RunningTask> {
    store::reap(daemon);
    let records = store::records(&daemon.board);
    let own = (records.iter()).filter(|it| it.is_running() && it.node == daemon.name());
    let operations = own.map(|task| {
        let lock = store::lock_path(daemon, &task.id).filter(|_| !is_run_by_daemon(task));
        RunningTask {
            task: task.clone(),
            runner: lock.map_or(Runner::Daemon, Runner::Operation),
        }
    });
    let tasks = Tasks::of(daemon);
    let started = tasks.all().into_iter().filter(TaskRecord::is_running);
    let started = started.map(|task| RunningTask {
        runner: Runner::Background(tasks.path(&task.id, "log")),
        task,
    });
    operations.chain(started).collect()
}
