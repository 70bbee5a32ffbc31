//! Gets the peer's acknowledgement for `twinadm start`, and warns if a start or stop is not stored on both hosts.
//!
//! `twinadm stop` records an intent: that the workload (a guest or service) stays off, also after a failover. Each host
//! stores the intents, and the two merge them in an exchange of reports. `start` clears the intent.
//!
//! Invariant: a stopped workload starts only once every host that could take it over knows that the intent is cleared.
//! Otherwise a failover would leave it off. A peer that is out of sync cannot take over, and is told before it rejoins.

use std::time::Duration;

use twinblk_api::{Code, ErrorReport};

use super::Power;
use super::exchange::exchange;
use crate::report::progress::Progress;
use crate::state::board::BoardState;
use crate::state::power::{FILE, restore_intent, set_intent};
use crate::state::workload_handle::WorkloadRequest;
use crate::tasks::reconcile::{PeerError, may_peer_take_over};
use twinblk_host::config::ResourceConfig;
use twinblk_host::wait::{Timeout, Wait};
use twinblk_policy::run_intents::Receipt;

/// Clears the intent to stop. If a concurrent `stop --force` has overruled the calling command, the intent stays.
pub(super) fn withdraw_stop(power: Power<'_>, resource: &ResourceConfig) {
    set_intent(power.daemon, &resource.name, false, |board| {
        board.power.stays_off(&resource.name) && !board.power.overruled.contains_key(&resource.id())
    });
}

/// Ends the stop of a workload, if it has one. On error the stop is still in effect.
pub(super) fn end_stop(
    power: Power<'_>,
    resource: &ResourceConfig,
    timeout: Option<Duration>,
    progress: &mut Progress<'_>,
) -> Result<(), ErrorReport> {
    let daemon = power.daemon;
    let (name, id, peer) = (&resource.name, resource.id(), daemon.peer_name());
    if !daemon.read(|board| board.power.stays_off(name)) {
        return Ok(());
    }
    // Keep the workload off until this command starts it, although the intent is about to be cleared.
    daemon.workloads().send(id, WorkloadRequest::HoldOff);
    // An intent is *unknown* if its record was lost, which also keeps the workload off. A failure restores that state.
    let was_unknown = daemon.read(|board| board.power.intents.is_unknown(name));
    withdraw_stop(power, resource);
    let mut wait = Wait::new(timeout.unwrap_or(Timeout::Commit.get())).slow();
    // A failed exchange does no harm if the peer already knows of the start, or could not take over anyway.
    let is_safe = |board: &BoardState| {
        (!board.power.has_start_unknown_to_peer(name) || !may_peer_take_over(daemon, board, id))
            .then_some(())
    };
    while let Err(error) = exchange(power) {
        if daemon.read(is_safe).is_some() {
            break;
        }
        if wait.pause().is_err() {
            restore_intent(daemon, name, was_unknown);
            let why = format!(
                "{peer} has not confirmed the start, and would leave it off after a failover ({error})"
            );
            return Err(Code::StartUnconfirmed.error("", why)
                .next(format!("fix that on {peer}, then: twinadm start {name}"))
                .next(format!(
                    "or go on without {peer}: twinadm disconnect {name} --node {}; twinadm start {name}",
                    daemon.name()
                )));
        }
        progress.remind(|| format!("waiting for {peer} to confirm the start"));
    }
    Ok(())
}

/// Returns the warnings to append to a command's message if a host has its intent only in memory, or the peer lacks it.
/// The text is empty if both hosts have stored the intent. `shared` is the result of the command's last exchange.
pub(super) fn caveat(power: Power<'_>, resource: &str, shared: Result<(), PeerError>) -> String {
    let (node, peer) = (power.daemon.name(), power.daemon.peer_name());
    let in_memory = |host: &str, error: Option<&String>| {
        error.map_or_else(String::new, |error| {
            format!("\nwarning: {host} cannot store that, and forgets it if its daemon restarts: {error}")
        })
    };
    power.daemon.read(|board| {
        let (own, theirs) = (&board.power, &board.power.peer);
        let of_peer = match (own.intents.receipt(resource, theirs), shared) {
            (Receipt::InMemory, _) => in_memory(peer, theirs.unsaved_files.get(FILE)),
            (Receipt::Missing, Err(error)) => {
                format!("; {peer} learns that when it answers ({error})")
            }
            _ => String::new(),
        };
        of_peer + &in_memory(node, own.unsaved.get(FILE))
    })
}
