//! A backup of disks without snapshots keeps a stopped workload off for the whole copy. It gives way to `start`.

use twinblk_api::{Code, ErrorReport, Operation, OperationKind};

use crate::commands::local::Local;
use crate::operations::cancel::{Cause, cancel};
use crate::report::progress::Voice;
use crate::state::board::BoardState;
use twinblk_host::config::ResourceConfig;
use twinblk_host::wait::Timeout;

/// The process that has reserved the resource.
fn holder(board: &BoardState, resource: &ResourceConfig) -> Option<i32> {
    board.resources.get(&resource.id())?.snapshots.writer
}

/// The backup that has reserved the resource.
pub(super) fn reserving_backup(local: Local<'_>) -> Option<Operation> {
    local.daemon.read(|board| {
        // A process of another PID namespace has the id 0.
        let pid = holder(board, local.resource).filter(|it| *it > 0)?;
        let is_its_record = |it: &Operation| {
            it.kind == OperationKind::Backup
                && it.is_running()
                && it.node == local.node_name()
                && it.pid == Some(pid)
        };
        board
            .operations
            .records
            .iter()
            .find(|it| is_its_record(it))
            .cloned()
    })
}

/// Returns whether there was such a backup. Its process has to end: without the reservation it would go on reading a
/// volume that changes.
pub(super) fn end_reserving_backup(
    local: Local<'_>,
    voice: &mut Voice<'_>,
) -> Result<bool, ErrorReport> {
    let Some(backup) = reserving_backup(local) else {
        return Ok(false);
    };
    let name = local.name();
    voice.tell(format!(
        "ending the backup that keeps {name} unused; a scheduled one is repeated"
    ));
    cancel(local.daemon, &backup.id, Cause::Start, voice)?;
    let ended = local.daemon.wait(Timeout::Commit, |board| {
        (holder(board, local.resource) != backup.pid).then_some(true)
    });
    ended.ok_or_else(|| {
        let what = format!("a backup keeps {name} unused");
        Code::OperationRunning
            .error(
                what,
                "it was cancelled, but its reservation has not ended yet",
            )
            .next("run the command again")
    })
}
