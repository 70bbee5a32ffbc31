//! Exchanges reports with the peer. They travel only in answers, since a request is too short for them.

use std::time::Duration;

use replicator::admin::{
    Command, ErrorId, ErrorReport, PowerReport, PowerRequest, Reply, WorkloadStatus,
};
use replicator::io::clock;

use super::Power;
use crate::daemon::operations::reconcile::{PeerError, is_peer_seen};
use crate::daemon::state::power::merge_intents;

const PULL_TIMEOUT: Duration = Duration::from_secs(3);

/// Includes a call back to this node, and a write to the peer's disk.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(8);

pub(super) fn report(it: Power<'_>) -> Reply {
    let resources = it.settings.resources().all();
    let mut report = PowerReport::default();
    it.board.read(|board| {
        report.version = (it.settings.started().to_bits(), board.generation);
        report.intents.clone_from(board.power.intents());
        report.stop = board.power.stop.report(clock::now());
        report.leftovers.clone_from(&board.power.leftovers);
        let workloads = resources.iter().filter_map(|resource| {
            let shown = board.resources.get(&resource.id())?.guest.shown.as_ref()?;
            let mut workload = WorkloadStatus::default();
            workload.resource.clone_from(&resource.name);
            it.settings.name().clone_into(&mut workload.node);
            shown.word.clone_into(&mut workload.state);
            workload.why.clone_from(&shown.why);
            Some(workload)
        });
        report.workloads = workloads.collect();
    });
    Reply::Power(Box::new(report))
}

pub(super) fn refresh(it: Power<'_>) -> Result<Reply, ErrorReport> {
    ask(it, PowerRequest::Report, PULL_TIMEOUT).map_err(|error| {
        let what = format!(
            "{} has not stored the report of its peer: {error}",
            it.settings.name()
        );
        ErrorReport::new(ErrorId::NodeUnreachable, what, "")
    })?;
    Ok(report(it))
}

/// Merges the peer's report.
pub(super) fn pull(it: Power<'_>) -> Result<(), PeerError> {
    check_seen(it)?;
    ask(it, PowerRequest::Report, PULL_TIMEOUT)
}

/// Has both hosts merge each other's reports.
pub(crate) fn exchange(it: Power<'_>) -> Result<(), PeerError> {
    check_seen(it)?;
    ask(it, PowerRequest::Refresh, EXCHANGE_TIMEOUT)
}

fn check_seen(it: Power<'_>) -> Result<(), PeerError> {
    let is_seen = it.board.read(|board| is_peer_seen(it.settings, board));
    is_seen.then_some(()).ok_or(PeerError::Away)
}

fn ask(it: Power<'_>, request: PowerRequest, timeout: Duration) -> Result<(), PeerError> {
    let theirs = match it.peers.ask_peer(Command::Power(request), timeout) {
        Ok(Reply::Power(theirs)) => *theirs,
        Err(report) if report.id != ErrorId::BadRequest.code() => {
            return Err(PeerError::NoAnswer(report.what));
        }
        _ => {
            it.settings.power().forget_peer_report();
            return Err(PeerError::Older);
        }
    };
    // Before the write, so that a cluster stop needs no disk.
    it.settings.power().merge_peer_report(&theirs);
    merge_intents(it.settings, it.board, &theirs.intents)
        .map_err(|error| PeerError::NoAnswer(error.to_string()))
}
