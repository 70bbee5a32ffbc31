//! Lets `twinadm start` and `restart` cancel a backup that keeps their guest or service off.
//!
//! If a resource's disks cannot take snapshots, a backup reads the volumes themselves. Its process reserves the
//! resource, so that nothing writes for the whole copy. Starting the workload matters more, so the backup is cancelled.
//! The reservation and the records of running tasks are read from the board, the daemon's shared state.

use twinblk_api::{Code, ErrorReport, TaskKind, TaskRecord};

use crate::commands::local::Local;
use crate::report::progress::Progress;
use crate::state::board::BoardState;
use crate::tasks::cancel::{Cause, cancel};
use twinblk_host::config::ResourceConfig;
use twinblk_host::wait::Timeout;

/// The process that has reserved the resource.
fn holder(board: &BoardState, resource: &ResourceConfig) -> Option<i32> {
    board.resources.get(&resource.id())?.snapshots.writer
}

/// The backup that has reserved the resource.
pub(super) fn reserving_backup(local: Local<'_>) -> Option<TaskRecord> {
    local.daemon.read(|board| {
        // A process of another PID namespace has the id 0.
        let pid = holder(board, local.resource).filter(|it| *it > 0)?;
        let is_its_record = |record: &&TaskRecord| {
            record.kind == TaskKind::Backup
                && record.is_running()
                && record.node == local.node_name()
                && record.pid == Some(pid)
        };
        board.operations.records.iter().find(is_its_record).cloned()
    })
}

/// Cancels the backup that has reserved the resource, and returns whether there was one. Its process has to end:
/// without the reservation it would go on reading a volume that changes.
pub(super) fn end_reserving_backup(
    local: Local<'_>,
    progress: &mut Progress<'_>,
) -> Result<bool, ErrorReport> {
    let Some(backup) = reserving_backup(local) else {
        return Ok(false);
    };
    let name = local.name();
    progress.tell(format!(
        "ending the backup that keeps {name} unused; a scheduled one is repeated"
    ));
    cancel(local.daemon, &backup.id, Cause::Start, progress)?;
    let ended = local.daemon.wait(Timeout::Commit, |board| {
        (holder(board, local.resource) != backup.pid).then_some(true)
    });
    ended.ok_or_else(|| {
        let what = format!("a backup keeps {name} unused");
        Code::TaskRunning
            .error(
                what,
                "it was cancelled, but its reservation has not ended yet",
            )
            .next("run the command again")
    })
}
