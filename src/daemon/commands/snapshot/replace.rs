//! The daemon's steps of a rollback or restore, which replace a resource's content.
//!
//! A `twinadm` process writes the data through NBD. The record of its task (long-running command) locks the resource
//! against other clients meanwhile. The process calls `begin`, writes, calls `sync` to make the data durable on both
//! replicas and `restore_guest` for the guest's UEFI variables and TPM state, and unlocks with `end`.
//!
//! `Subject` is the resource with the daemon's handles. A *transfer* copies those files of the guest to the peer.

use std::path::Path;

use twinblk_api::{Code, ContentQuery, ErrorReport, GuestStateReport, SnapshotStep};
use twinblk_host::wait::Timeout;

use super::reserve::{is_replacing, refusal};
use super::{Subject, step_done};
use crate::commands::guest::state::Transfer;
use crate::commands::resource::suspend_io::{resume_io, suspend_io};
use crate::commands::{Outcome, done};
use crate::tasks;
use twinblk_net::request::Asker;
use twinblk_os::state_file;

/// Refuses if the snapshot or backup has UEFI variables or TPM state (`has_guest_files`), and the guest's present files
/// cannot even be read. They could then not be restored at the end.
pub(super) fn check_guest(context: Subject<'_>, has_guest_files: bool) -> Result<(), ErrorReport> {
    let Some(guest) = context.guest_state().filter(|_| has_guest_files) else {
        return Ok(());
    };
    guest.local().capture().map(drop).map_err(|error| {
        let why = format!(
            "the UEFI variables and TPM state of {} cannot be restored: {error}",
            guest.domain
        );
        refusal(context, Code::GuestStateRefused, why)
    })
}

/// Checks that a connected peer is ready, too. If it is not, the resource is unlocked again, unless the task `resumes`
/// an interrupted one: the resource is half written then, so the task has to go on.
pub(super) fn begin(context: Subject<'_>, resumes: bool, asker: Asker) -> Outcome {
    if !is_replacing(context, asker) {
        let why = "the process has no task that replaces its content";
        return Err(refusal(context, Code::NotReplaced, why));
    }
    match context.is_connected().then(|| prepare_peer(context)) {
        Some(Err(report)) if !resumes => end(context).and(Err(report)),
        _ => done(true, "begun"),
    }
}

/// Checks that no guest or client uses the resource on the peer, and that the peer can receive the guest's files.
fn prepare_peer(context: Subject<'_>) -> Outcome {
    context.query_peer(ContentQuery::CheckUnused)?;
    // A peer that cannot take the guest's state would keep the wrong one.
    send_guest_state(context)
}

/// Makes all writes durable on both replicas, by suspending and resuming I/O. An NBD FLUSH is not enough: with
/// `flush-sync = false` it does not wait for the peer. A suspension by an operator's `suspend-io` stays in effect.
pub(super) fn sync(context: Subject<'_>) -> Outcome {
    let (local, claims, shards) = (context.local(), context.claims, context.shards);
    let is_suspended_by_operator = local.engine(|engine| engine.suspension.is_some());
    suspend_io(local, claims, shards, Some(Timeout::Change.get()))?;
    if is_suspended_by_operator {
        return step_done();
    }
    resume_io(local, claims, shards, None, Asker::DAEMON)
}

/// Restores the guest's UEFI variables and TPM state from `file`, a `GuestStateReport` in JSON. `None` means that none
/// were saved.
pub(super) fn restore_guest(context: Subject<'_>, file: Option<&str>) -> Outcome {
    let Some((guest, transfer)) = context.domain().zip(context.guest_state()) else {
        return step_done();
    };
    let failed = |why: String| {
        let what = format!(
            "the UEFI variables and TPM state of {} are not restored",
            guest.domain
        );
        Code::GuestStateRefused.error(what, why)
    };
    let read = |file| Ok(serde_json::from_str(&state_file::read(Path::new(file))?)?);
    let state: std::io::Result<Option<GuestStateReport>> = file.map(read).transpose();
    let state = state.map_err(|error| failed(error.to_string()))?;
    let saved = state
        .map(|state| transfer.parts_of(state))
        .unwrap_or_default();
    let local = transfer.local();
    let restored = local.restore(context.daemon, saved, guest.replicate_state);
    let left_out = restored.map_err(|error| failed(error.to_string()))?;
    // Ignore a failure: a fault of the peer's libvirt must not keep the guest down. A monitor repeats the transfer, and
    // reports it.
    send_guest_state(context).ok();
    left_out.map_or_else(step_done, |left_out| done(false, left_out.to_string()))
}

/// Sends the guest's files to the peer. A peer that is not in sync is skipped: it cannot take over, and gets them when
/// it returns.
fn send_guest_state(context: Subject<'_>) -> Outcome {
    let transfer = Transfer::of(context.daemon, context.peers, context.resource);
    let transfer = transfer.filter(|_| context.is_in_sync());
    transfer.map_or_else(step_done, |it| it.send())
}

/// Unlocks the resource, here and on the peer.
pub(super) fn end(context: Subject<'_>) -> Outcome {
    tasks::complete(context.daemon, context.shards, &context.resource.name)?;
    // The peer's monitor would do that a moment later, but the next command may need it already.
    if context.is_connected() {
        context
            .ask(context.daemon.peer(), SnapshotStep::Follow, None)
            .ok();
    }
    step_done()
}
