//! Freezes the guest's filesystems through the QEMU guest agent while a snapshot is taken.
//!
//! A guest must never stay frozen. So the pending thaw is recorded on disk before the freeze, and settled after the
//! thaw. If the agent answers late, or the daemon is killed in between, a background monitor finds the record and thaws
//! the guest.

use std::time::Duration;

use twinblk_api::{Code, Consistency, ErrorCause, ErrorReport, Undo, UndoAction};

use super::Subject;
use crate::report::errors::guest_fault;
use crate::report::progress::Progress;
use crate::tasks;
use twinblk_host::libvirt::{FreezeError, LibvirtError};
use twinblk_policy::guests::Fault;
use twinblk_policy::guests::condition::Action;

/// Runs `take` while the guest's filesystems are frozen, and returns the consistency that the snapshot has by that. If
/// no libvirt guest with an agent runs on this host, it runs `take` without a freeze, which is only crash-consistent.
pub(super) fn while_frozen(
    context: Subject<'_>,
    timeout: Duration,
    progress: &mut Progress<'_>,
    take: impl FnOnce() -> Result<(), ErrorReport>,
) -> Result<Consistency, ErrorReport> {
    let is_here = context.local().has_guest();
    let Some(domain) = context.domain().filter(|_| is_here).map(|it| &it.domain) else {
        return take().map(|()| Consistency::Crash);
    };
    let refusal = |why: String| {
        let what = format!("the filesystems of {domain} cannot be frozen");
        let next =
            "check the agent in the guest, or take a crash-consistent snapshot with --no-freeze";
        Code::SnapshotFailed
            .error(what, why)
            .caused_by(ErrorCause::NotFrozen)
            .next(next)
    };
    let guest = context.daemon.libvirt().domain(domain);
    let has_agent = guest.can_ask_agent(Action::Snapshot);
    if !has_agent.map_err(|error| refusal(cause(&error.into())))? {
        return take().map(|()| Consistency::Crash);
    }
    // `owe` stores the pending thaw, and `settle` deletes it. Returning without `settle` leaves it to the monitor.
    let thaw = Undo::new(UndoAction::Thaw, domain);
    let pending_thaw =
        tasks::owe(context.daemon, &context.resource.name, thaw).map_err(|it| refusal(it.why))?;
    let taken = match guest.freeze(timeout) {
        Ok(()) => take(),
        // The freeze was refused, perhaps because another program has frozen the guest, and a thaw would spoil that
        // program's snapshot. If an earlier command still owes a thaw, that command is the likely cause, so the guest
        // is thawed below.
        Err(FreezeError::Refused(error)) if !pending_thaw.was_already_pending() => {
            pending_thaw.settle();
            return Err(refusal(cause(&error.into())));
        }
        // A thaw would wait behind the freeze, so it is left to the monitor.
        Err(FreezeError::Failed(LibvirtError::TimedOut { .. })) => {
            return Err(refusal(cause(&Fault::TimedOut)));
        }
        // The guest has shut down or crashed meanwhile, so there is nothing to thaw.
        Err(_) if guest.has_ended() => {
            pending_thaw.settle();
            return take().map(|()| Consistency::Crash);
        }
        Err(FreezeError::Refused(error) | FreezeError::Failed(error)) => {
            Err(refusal(cause(&error.into())))
        }
    };
    let consistency = match guest.thaw().err().filter(|_| !guest.has_ended()) {
        None => {
            pending_thaw.settle();
            Consistency::Filesystem
        }
        // Windows thaws itself after ten seconds, and then its agent reports an error.
        Some(error) => {
            progress.tell(format!(
                "the filesystems of {domain} may still be frozen: {}",
                cause(&error.into())
            ));
            Consistency::Crash
        }
    };
    taken.map(|()| consistency)
}

fn cause(fault: &Fault) -> String {
    match fault {
        Fault::TimedOut => "libvirt or the guest's agent does not answer".to_owned(),
        fault => guest_fault(fault),
    }
}
