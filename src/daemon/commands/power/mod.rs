//! `start`, `stop` and `restart` of a guest or service, and `cluster stop` and `cluster start`.
//!
//! A workload is the guest or service that runs on a resource, on the host that is its Primary. This file routes a
//! command to that host, and dispatches it there. It also dispatches the requests by which the two daemons exchange
//! their lists of workloads that stay off. Where a resource is served is read from the board, the daemon's shared
//! state, which has the peer's last heartbeat and the view: the voters' agreed record of who is Primary.

mod agreement;
mod backup;
pub(crate) mod cluster;
pub(crate) mod exchange;
#[cfg(test)]
mod tests;
mod workload;

use std::time::Duration;

use twinblk_api::{ErrorReport, PowerRequest, Reply, Request, Verb};

use self::workload::Workload;
use super::checks::{arbitrator_refusal, find_resource};
use crate::commands::checks::note_command;
use crate::commands::{Outcome, done};
use crate::peer::relay::PeerClient;
use crate::report::errors::directory_refusal;
use crate::report::progress::Progress;
use crate::state::board::BoardState;
use crate::state::daemon::Daemon;
use crate::state::history::History;
use crate::state::power::store_stop;
use crate::state::replicas::serves;
use twinblk_host::config::ResourceConfig;
use twinblk_host::wait::Timeout;
use twinblk_net::request::{Answers, Asker};

/// The handles that these commands need.
#[derive(Clone, Copy)]
pub(crate) struct Power<'a> {
    pub(crate) daemon: &'a Daemon,
    pub(crate) peers: &'a PeerClient,
}

/// Readdresses a call about a workload to the host that has it.
pub(crate) fn route(
    daemon: &Daemon,
    call: &mut Request,
    asker: Asker,
    progress: &mut Progress<'_>,
) {
    if let Verb::Power(PowerRequest::Workload { resource, .. }) = &call.verb
        && let Some(resource) = daemon
            .resources()
            .named(resource)
            .filter(|it| it.guest.is_some())
        && daemon.node().is_data()
        && asker.relayed_by.is_none()
    {
        let is_known = |board: &BoardState| is_located(daemon, board, &resource);
        if !daemon.read(is_known) {
            let (peer, name) = (daemon.peer_name(), &resource.name);
            progress.tell(format!("waiting for {peer} to say whether it has {name}"));
            daemon.wait(Timeout::Peer, |board| is_known(board).then_some(()));
        }
        let is_there = daemon.read(|board| is_on_peer(daemon, board, &resource));
        call.node = is_there.then(|| daemon.peer_name().to_owned());
    }
}

/// Whether this host knows where the resource is. A peer that it does not hear may have taken the resource over.
fn is_located(daemon: &Daemon, board: &BoardState, resource: &ResourceConfig) -> bool {
    let known = board.controller_state(resource.id());
    serves(board, resource)
        || known.is_some_and(|it| it.peer.is_some())
        || is_on_peer(daemon, board, resource)
}

/// Whether the peer serves the resource, or is named Primary by a view that is not `held`. A view is held when an
/// operator has demoted the resource, so that no node serves it without a further command.
fn is_on_peer(daemon: &Daemon, board: &BoardState, resource: &ResourceConfig) -> bool {
    let known = board.controller_state(resource.id());
    !serves(board, resource)
        && known.is_some_and(|it| {
            it.peer.is_some_and(|it| it.active)
                || it
                    .view
                    .is_some_and(|view| view.primary == daemon.peer() && !view.held)
        })
}

/// Records that a guest stays off, before the resource's configuration gets its `[guest]` table. Otherwise the Primary
/// would boot the guest as soon as that table is in force.
fn keep_off(power: Power<'_>, resource: &str) -> Outcome {
    let daemon = power.daemon;
    let name = &find_resource(daemon, resource)?.name;
    store_stop(daemon, name).map_err(|error| directory_refusal(daemon.state_dir(), &error))?;
    // A failure is harmless: the power monitor repeats the exchange.
    exchange::exchange(power).ok();
    done(true, format!("the guest of {name} stays off"))
}

/// Carries out a `PowerRequest` on this host. Commands that change something are recorded in the resources' history.
pub(crate) fn answer(
    power: Power<'_>,
    history: &History,
    request: &PowerRequest,
    timeout: Option<Duration>,
    asker: Asker,
    answers: &mut dyn Answers,
) -> Result<Reply, ErrorReport> {
    let daemon = power.daemon;
    let progress = &mut Progress::new(answers);
    let record = |resource: &ResourceConfig, text: &str| {
        note_command(daemon, history, resource.id(), asker, text.to_owned());
    };
    let record_all = |text: &str| {
        for resource in daemon.resources().all() {
            record(&resource, text);
        }
    };
    match *request {
        _ if !daemon.node().is_data() => Err(arbitrator_refusal(daemon)),
        PowerRequest::Report => Ok(exchange::report(power)),
        PowerRequest::Refresh => exchange::refresh(power),
        PowerRequest::Workload {
            ref resource,
            action,
            force,
            dry_run,
        } => {
            let resource = find_resource(daemon, resource)?;
            let workload = Workload::of(power, &resource, action, force, timeout)?;
            workload.run(dry_run, |text| record(&resource, text), progress)
        }
        PowerRequest::KeepOff { ref resource } => keep_off(power, resource),
        PowerRequest::ClusterStop {
            within_ms,
            resume_after_ms,
            dry_run,
        } => {
            let [within, resume_after] = [within_ms, resume_after_ms].map(Duration::from_millis);
            cluster::stop(power, within, resume_after, dry_run, record_all, progress)
        }
        PowerRequest::ClusterStart { dry_run } => cluster::start(power, dry_run, record_all),
    }
}
