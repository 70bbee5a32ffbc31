//! Keeps commands from closing the only up-to-date copy after its file was deleted: it exists only while it is open.

use replicator::types::DiskState;
use twinblk_api::{Code, ErrorReport};

use crate::commands::local::Local;

/// Refuses if the daemon's periodic self-check has found the resource's disk file deleted, and the peer has no
/// up-to-date copy. `refused` is the error's first line, which says what the command leaves undone.
pub(crate) fn check_copy_outlasts_close(
    local: Local<'_>,
    refused: &str,
) -> Result<(), ErrorReport> {
    let is_only_copy = local.engine(|engine| {
        engine.disk == DiskState::UpToDate && engine.peer_disk != DiskState::UpToDate
    });
    let Some(problem) = local.problem(Code::DiskUnlinked).filter(|_| is_only_copy) else {
        return Ok(());
    };
    let why = format!("{}, and it is the only up-to-date copy", problem.what);
    let (name, peer) = (local.name(), local.peer_name());
    Err(Code::LastGoodCopy
        .error(refused, why)
        .next(format!(
            "bring {peer} in sync first: twinadm wait-sync {name}"
        ))
        .next(format!(
            "or save the copy, as twinadm status {name} says; then: twinadm down {name} --force"
        )))
}
