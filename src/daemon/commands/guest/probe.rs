//! Refreshes the daemon's knowledge of a guest that seems to be off, before a command relies on that.
//!
//! Commands read a guest's state from the *board*, the daemon's shared status, which is updated by periodic *probes* of
//! the hypervisor. If a script runs `virsh start`, and `twinadm move` right after it, the last probe is seconds old.
//! The move would neither migrate the guest nor check its destination, and a snapshot would not freeze it.
//!
//! A guest that was started or shut down outside twinblk also changes its *intent*: the record on both hosts of whether
//! it should run or stay off.

use std::time::Duration;

use replicator::types::GuestPhase;

use super::switched_off::record_switch_off;
use crate::commands::local::Local;
use crate::commands::power::Power;
use crate::commands::power::exchange::exchange;
use crate::report::progress::Progress;
use crate::state::board::BoardState;
use crate::state::daemon::Daemon;
use crate::state::power::set_intent;
use crate::state::replicas::serves;
use crate::state::workload_handle::WorkloadRequest;
use twinblk_host::config::ResourceConfig;
use twinblk_host::wait::{Timeout, Wait};
use twinblk_policy::guests::condition::Condition;
use twinblk_policy::run_intents::Receipt;

/// Probes a guest of which no process is known, and waits for the result. If the hypervisor does not answer, the board
/// stays as it is.
pub(crate) fn probe(local: Local<'_>, progress: &mut Progress<'_>) {
    let (id, workloads) = (local.id(), local.workloads());
    // `shown` is the guest's latest published state, in which `here` means that it has a process on this host. A guest
    // that is being created, or is migrating here (`incoming`), needs no probe.
    let seems_off = local.daemon.read(|board| {
        let guest = &board.known(id).guest;
        guest.incoming.is_none()
            && guest
                .shown
                .iter()
                .any(|shown| !shown.here && !shown.is_being_created)
    });
    // Only twinblk starts a service, so what the board says of one is always current.
    let Some(guest) = local
        .guest()
        .filter(|guest| seems_off && guest.service.is_none())
    else {
        return;
    };
    // Only one command at a time has the turn to start or probe a guest. If another one has it, that one requests the
    // probe, and this one only waits for the result.
    let has_turn = workloads.begin_turn(id, Duration::ZERO);
    if has_turn {
        workloads.send(id, WorkloadRequest::Probe);
    }
    // The resource stays in `power.starts` until the board has the probe's result. A process that the probe has found
    // is `Starting` until twinblk has taken it under control.
    let is_current = |board: &BoardState| {
        let mut shown = board.known(id).guest.shown.iter();
        let is_being_adopted =
            shown.any(|shown| shown.here && shown.phase() == GuestPhase::Starting);
        (board.stopping || !board.power.starts.contains(&id) && !is_being_adopted).then_some(())
    };
    let wait = Wait::new(Timeout::Query).reporting(|| {
        progress.remind_after(Timeout::Brief.get(), || {
            format!("checking whether {} runs", guest.domain)
        });
    });
    if local.daemon.wait(wait, is_current).is_none() {
        progress.tell(format!(
            "the hypervisor does not confirm that {} is off",
            guest.domain
        ));
    }
    if has_turn {
        workloads.end_turn(id, local.daemon.power());
    }
}

/// Before a move: notices a guest that was started or switched off outside twinblk, updates its intent, and sends that
/// to the peer unless the peer has confirmed it.
pub(crate) fn notice_start(
    power: Power<'_>,
    resource: &ResourceConfig,
    progress: &mut Progress<'_>,
) {
    let daemon = power.daemon;
    if !daemon.read(|board| serves(board, resource)) {
        return;
    }
    probe(Local::new(daemon, resource), progress);
    end_stop_if_running(daemon, resource);
    record_switch_off(daemon, resource);
    let receipt = daemon.read(|board| {
        board
            .power
            .intents
            .receipt(&resource.name, &board.power.peer)
    });
    if receipt == Receipt::Missing {
        // A failure can be ignored: a background thread repeats the exchange, and no running guest is moved to a peer
        // that does not answer.
        exchange(power).ok();
    }
}

/// Clears the intent to stay off if somebody has started the guest or service outside twinblk, so that it is started
/// again after a failover. That also withdraws a `stop` that the end of the daemon has interrupted, even if the guest is
/// paused, asleep or crashed. A `start`, `stop` or `restart` that is under way (`power.commands`) sets the intent itself.
pub(crate) fn end_stop_if_running(daemon: &Daemon, resource: &ResourceConfig) {
    let (id, name) = (resource.id(), &resource.name);
    let runs = |board: &BoardState| {
        use Condition::{Crashed, IoError, Paused, Suspended};
        let guest = &board.known(id).guest;
        // A guest that stays as it has crashed may count as switched off.
        let is_halted = matches!(
            guest.condition,
            Some(Paused | IoError | Suspended | Crashed)
        ) && !board.power.intents.is_switched_off(name);
        board.power.stays_off(name)
            && !board.power.commands.contains_key(&id)
            && serves(board, resource)
            && (is_halted || guest.shown.iter().any(|shown| shown.runs))
    };
    if daemon.read(runs) {
        set_intent(daemon, name, false, runs);
    }
}
