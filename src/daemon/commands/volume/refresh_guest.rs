//! Tells the guest that runs here the new size of one of its volumes, after a resize.
//!
//! NBD reports the size only in the handshake, so the guest's connection is closed, and QEMU makes a new one. A QEMU
//! without `reconnect-delay` fails the requests that are in flight then, so the guest is paused meanwhile. The pending
//! resume is recorded on disk first. If this command fails or the daemon dies, a background monitor finds the record
//! and resumes the guest.

use replicator::types::{BlockCount, VolumeId};
use twinblk_api::{Code, Undo, UndoAction};

use super::resize::snapshot_of;
use crate::commands::guest::probe::probe;
use crate::commands::guest::settle::settle;
use crate::commands::local::Local;
use crate::commands::{Outcome, done};
use crate::report::errors::guest_fault;
use crate::report::progress::Progress;
use crate::state::guest_disks::is_disconnected;
use crate::state::shards::Shards;
use crate::tasks::owe;
use crate::workloads::hypervisor::block_resize::resize_node;
use crate::workloads::hypervisor::running_guest::Control;
use twinblk_datapath::api::ShardCommand;
use twinblk_host::qemu_disks::{QemuMonitor, smaller_nodes};
use twinblk_host::wait::{Timeout, Wait};
use twinblk_net::request::Answers;
use twinblk_policy::guests::Fault;
use twinblk_policy::guests::condition::{Action, Condition};

/// Makes the guest see the volume's new size. Does nothing unless the resource's guest runs here and sees a smaller
/// size. A vhost-user disk follows by itself.
pub(crate) fn refresh_guest(
    local: Local<'_>,
    shards: &Shards,
    volume: u16,
    answers: &mut dyn Answers,
) -> Outcome {
    let (name, row) = (local.name(), local.resource.row());
    // Refresh the guest's state, and wait until it is fit for a resize: a shutdown in progress must end first.
    probe(local, &mut Progress::new(answers));
    settle(local, Action::Resize, &mut Progress::new(answers))?;
    // The id of the guest's process, from its last published status (`shown`).
    let process = || {
        local.read(|known| {
            let guest = &known.guest;
            let has_ended = matches!(guest.condition, Some(Condition::Exiting | Condition::Off));
            guest.shown.as_ref()?.pid.filter(|_| !has_ended)
        })
    };
    let pid = process();
    // The block device of a service follows by itself.
    let guest = local.guest().filter(|guest| guest.service.is_none());
    // `place` is the volume's position in the row, the one address space of all volumes of the resource.
    let (Some(guest), Some(pid), Some(place)) = (guest, pid, row.place(VolumeId(volume))) else {
        return done(false, format!("no guest with {name}/{volume} runs here"));
    };
    let total = BlockCount(snapshot_of(local)?.size_blocks.unwrap_or(0));
    let size = row.size_of(place, total).bytes().0;
    let mut exports = vec![format!("{name}/{volume}")];
    // The first volume is also exported under the resource's name.
    exports.extend((place == 0).then(|| name.to_owned()));
    let domain = &guest.domain;
    let failed = |fault: Fault| {
        let what = format!("{name}/{volume} has its new size, but {domain} does not see that yet");
        Code::LibvirtFailed
            .error(what, guest_fault(&fault))
            .next(format!("run the command again, or: twinadm restart {name}"))
    };
    let qemu = Control::of(guest, &local.daemon.libvirt());
    // A guest that shuts down by itself meanwhile has the new size at its next start.
    let has_ended = || process() != Some(pid);
    // The QEMU block nodes that present this volume to the guest with its old size.
    let nodes = smaller_nodes(&qemu, &exports, size).map_err(failed)?;
    if nodes.is_empty() {
        return done(
            false,
            format!("{domain} has no smaller raw NBD disk on {name}/{volume}"),
        );
    }
    // Only a running guest is paused and resumed, so that an operator's pause stays. `owe` records the pending resume,
    // and `settle` deletes that record.
    let resume = Undo::new(UndoAction::Resume, &pid.to_string());
    let pending_resume = match qemu.is_executing().map_err(failed)? {
        true => Some(owe(local.daemon, name, resume)?),
        false => None,
    };
    let paused = pending_resume
        .as_ref()
        .map(|_| qemu.command("stop"))
        .transpose();
    if matches!(paused, Err(Fault::TimedOut)) {
        // The pause may still take effect, so the resume is left to the background monitor.
        return Err(failed(Fault::TimedOut));
    }
    let show_size = || {
        paused?;
        // The shard, the event loop thread that serves the volume, closes the connections of the guest's process.
        shards.send(ShardCommand::Reconnect {
            resource: local.id(),
            place,
            pid,
        });
        (nodes.iter()).try_for_each(|node| resize_node(&qemu, node, size, has_ended))
    };
    let shown = show_size();
    let is_connected = || {
        !local
            .daemon
            .read(|board| is_disconnected(board, local.id()))
    };
    // A guest without its connection stays paused, and the resume is left to the background monitor.
    if let Some(pending_resume) = pending_resume
        && (shown.is_ok() || has_ended() || is_connected())
    {
        retry(has_ended, || qemu.command("cont").map(drop)).map_err(|fault| {
            let what = format!("{domain} was paused to see its larger disk, and is not resumed");
            Code::LibvirtFailed
                .error(what, guest_fault(&fault))
                .next(format!("the daemon keeps trying: twinadm status {name}"))
        })?;
        pending_resume.settle();
    }
    if has_ended() {
        return done(false, format!("{domain} has ended"));
    }
    shown.map_err(failed)?;
    done(true, format!("{domain} sees the new size"))
}

/// Repeats a `step` until it succeeds, or the guest has ended.
fn retry(has_ended: impl Fn() -> bool, step: impl Fn() -> Result<(), Fault>) -> Result<(), Fault> {
    let result = Wait::new(Timeout::Query).retry(|_| !has_ended(), step);
    if has_ended() { Ok(()) } else { result }
}
