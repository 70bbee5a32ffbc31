//! Makes sure that a guest is resumed or thawed after a command has paused it or frozen its filesystems, even if the
//! command fails or the daemon dies.
//!
//! Before the change, [`owe`] writes a durable task record of the kind `Cleanup`, and returns a [`PendingUndo`]. The
//! command settles that once it has undone the change. Otherwise the record stays, and a background monitor calls
//! [`settle`] until the guest runs again.
//!
//! Invariant: from before such a change until it is known to be undone, a record names it.

use std::fs;

use replicator::types::{ResourceId, Role};
use twinblk_api::{Code, ErrorReport, TaskChange, TaskKind, TaskRecord, Undo, UndoAction};

use super::store::{self, Hold};
use super::text;
use crate::report::errors::guest_fault;
use crate::state::daemon::Daemon;
use crate::state::guest_disks::{halt_of, is_disconnected};
use crate::workloads::hypervisor::running_guest::Control;
use twinblk_host::qemu_disks::QemuMonitor;
use twinblk_host::wait::Timeout;
use twinblk_os::process_stat::ProcessStat;
use twinblk_os::state_file;
use twinblk_policy::guests::Fault;
use twinblk_policy::tasks::exclusion::is_freezing;

/// The changes that settle a pending undo: nothing is left to undo, and the record is discarded.
const SETTLED: [TaskChange; 2] = [TaskChange::Undo(Vec::new()), TaskChange::Discard];

/// The duty to resume or thaw a guest. If it is dropped without [`Self::settle`], a monitor takes it over.
pub(crate) struct PendingUndo<'a> {
    hold: Hold<'a>,
    was_already_pending: bool,
}

impl PendingUndo<'_> {
    /// Whether an earlier command has left the same change behind.
    pub(crate) fn was_already_pending(&self) -> bool {
        self.was_already_pending
    }

    /// Notes that the change is undone, or was never made.
    pub(crate) fn settle(self) {
        self.hold.note(&SETTLED);
    }
}

/// Durably records how to undo a pause or freeze that is about to be made. An equal earlier record is reused, and the
/// call fails if another thread still holds that one.
pub(crate) fn owe<'a>(
    daemon: &'a Daemon,
    resource: &str,
    undo: Undo,
) -> Result<PendingUndo<'a>, ErrorReport> {
    let mut new = store::own(daemon, TaskRecord::new(TaskKind::Cleanup, resource));
    new.undo.push(undo);
    let mut pending = None;
    store::commit(daemon, |records| {
        let earlier = (records.iter())
            .find(|it| (&it.kind, &it.node, &it.undo) == (&new.kind, &new.node, &new.undo));
        let was_already_pending = earlier.is_some();
        pending = Hold::take(daemon, &earlier.unwrap_or(&new).id).map(|hold| PendingUndo {
            hold,
            was_already_pending,
        });
        records.extend((!was_already_pending).then_some(new));
    })?;
    pending.ok_or_else(|| {
        let what = format!("the guest of {resource} is busy");
        Code::OrderUnderWay.error(what, "an earlier freeze or pause has not ended")
    })
}

/// Waits until no operation of this node has the guest frozen: after a live migration, nobody would thaw it.
pub(crate) fn wait_until_thawed(daemon: &Daemon, resource: &str) -> Result<(), ErrorReport> {
    let mut other = None;
    daemon.wait(Timeout::Thread, |board| {
        let mut all = board.operations.records.iter();
        other = all
            .find(|it| it.resource == resource && it.node == daemon.name() && is_freezing(it))
            .cloned();
        other.is_none().then_some(())
    });
    other.map_or(Ok(()), |other| Err(text::still_frozen(&other)))
}

/// Tries once to thaw or resume the guest of a record that no longer runs. It may wait long for the guest.
pub(crate) fn settle(daemon: &Daemon, id: &str) {
    let Some(hold) = Hold::take(daemon, id) else {
        return;
    };
    let records = store::records(&daemon.board);
    let Some(mut record) = records.iter().find(|record| record.id == id).cloned() else {
        return;
    };
    record.undo.retain(|undo| {
        let undone = try_undo(daemon, &record.resource, undo);
        !undone.unwrap_or_else(|fault| {
            record.error = Some(guest_fault(&fault));
            false
        })
    });
    if record.undo.is_empty() && record.kind == TaskKind::Cleanup {
        return hold.note(&SETTLED);
    }
    store::note(daemon, |all| {
        if let Some(own) = all.iter_mut().find(|it| it.id == id) {
            own.undo.retain(|it| record.undo.contains(it));
            own.error = record.error;
        }
    });
}

/// Tries one undo step. Returns `true` if it is done or no longer needed, and `false` if it must be tried again later.
fn try_undo(daemon: &Daemon, resource: &str, undo: &Undo) -> Result<bool, Fault> {
    // Try later if the guest is frozen for lack of a lease, or paused because its I/O is held.
    let id = ResourceId::of_name(resource);
    if daemon.read(|board| halt_of(board, id)).is_some() {
        return Ok(false);
    }
    let libvirt = daemon.libvirt();
    match undo.action {
        UndoAction::Thaw => {
            let domain = libvirt.domain(&undo.target);
            match domain.thaw_unconfirmed() {
                Err(error) if !domain.has_ended() => Err(error.into()),
                _ => Ok(true),
            }
        }
        UndoAction::Resume => try_resume(daemon, id, &undo.target),
        // Other actions are not carried out here, and stay on the record.
        _ => Ok(false),
    }
}

/// Like [`try_undo`], for the paused process whose id is `target`.
fn try_resume(daemon: &Daemon, id: ResourceId, target: &str) -> Result<bool, Fault> {
    let pid = target
        .parse()
        .ok()
        .filter(|pid| ProcessStat::of(*pid).is_ok());
    let Some(resource) = daemon.resources().with_id(id).filter(|_| pid.is_some()) else {
        return Ok(true);
    };
    let Some(guest) = &resource.guest else {
        return Ok(true);
    };
    let shown = daemon.read(|board| board.known(id).guest.shown.clone());
    let is_primary = daemon
        .board
        .engine(&resource, |engine| engine.role == Role::Primary);
    // Without its connections, the guest would get the errors that the pause is to prevent.
    let is_served = is_primary && !daemon.read(|board| is_disconnected(board, id));
    // Decide only once the supervisor has probed the guest since the daemon started.
    match shown.filter(|shown| shown.looked) {
        Some(shown) if shown.pid == pid && is_served => {
            let control = Control::of(guest, &daemon.libvirt());
            control.await_pause()?;
            control.command("cont").map(|_| true)
        }
        // If the guest is another process now, or gone, the paused one has ended and its id was reused. Otherwise wait
        // until the volume is served.
        Some(shown) => Ok(shown.pid != pid && (shown.pid.is_some() || !shown.here)),
        None => Ok(false),
    }
}

/// Converts the files in which version 0.2.0 noted a frozen or paused guest into task records, and deletes them.
pub(crate) fn import_released(daemon: &Daemon) {
    for resource in daemon.resources().all() {
        let name = &resource.name;
        let frozen = daemon
            .state_dir()
            .join("snapshots")
            .join(name)
            .join("frozen");
        let paused = daemon.run_dir().join(format!("{name}.paused"));
        for (action, path) in [(UndoAction::Thaw, frozen), (UndoAction::Resume, paused)] {
            let Ok(text) = state_file::read(&path) else {
                continue;
            };
            let target: String = serde_json::from_str(&text).unwrap_or(text);
            if owe(daemon, name, Undo::new(action, &target)).is_ok() {
                fs::remove_file(path).ok();
            }
        }
    }
}
