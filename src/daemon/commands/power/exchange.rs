//! Exchanges reports with the peer. They travel only in answers, since a request is too short for them.

use replicator::admin::{ErrorId, ErrorReport, PowerReport, PowerRequest, Reply, WorkloadStatus};
use replicator::io::clock;

use super::Power;
use crate::daemon::operations::reconcile::{PeerError, is_peer_seen};
use crate::daemon::state::power::{FILE, merge_intents};
use twinblk_control::policy::run_intents::Intents;
use twinblk_host::rpc::{self, RpcError};
use twinblk_host::wait::{self, Timeout};

pub(super) fn report(it: Power<'_>) -> Reply {
    let resources = it.settings.resources().all();
    let mut report = PowerReport::default();
    it.board.read(|board| {
        report.version = (it.settings.started().to_bits(), board.generation);
        board.power.intents.report_in(&mut report);
        report.unsaved_files.clone_from(&board.power.unsaved);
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

/// Succeeds only if the peer's intents are stored: that is the acknowledgement.
pub(super) fn refresh(it: Power<'_>) -> Result<Reply, ErrorReport> {
    let error = match ask(it, PowerRequest::Report) {
        Ok(()) => (it.board).read(|board| board.power.unsaved.get(FILE).cloned()),
        Err(error) => Some(error.to_string()),
    };
    let Some(error) = error else {
        return Ok(report(it));
    };
    let node = it.settings.name();
    let what = format!("{node} has not stored the report of its peer: {error}");
    Err(ErrorReport::new(ErrorId::NodeUnreachable, what, ""))
}

/// Merges the peer's report.
pub(super) fn pull(it: Power<'_>) -> Result<(), PeerError> {
    check_seen(it)?;
    ask(it, PowerRequest::Report)
}

/// Has both hosts merge each other's reports. Succeeds if the peer has stored this host's intents.
pub(crate) fn exchange(it: Power<'_>) -> Result<(), PeerError> {
    check_seen(it).inspect_err(|_| it.settings.power().note_offered(Intents::new()))?;
    let offered = it.board.read(|board| board.power.intents.current().clone());
    let soon = wait::Deadline::after(Timeout::Brief);
    let stored = ask(it, PowerRequest::Refresh);
    // A peer that refuses, instead of timing out, can still report what it has.
    if matches!(stored, Err(PeerError::NoAnswer(_))) && !soon.is_over() {
        pull(it).ok();
    }
    it.settings.power().note_offered(offered);
    stored
}

fn check_seen(it: Power<'_>) -> Result<(), PeerError> {
    let is_seen = it.board.read(|board| is_peer_seen(it.settings, board));
    is_seen.then_some(()).ok_or(PeerError::Away)
}

fn ask(it: Power<'_>, request: PowerRequest) -> Result<(), PeerError> {
    let theirs = match it.peers.ask(rpc::power_report(request)) {
        Ok(theirs) => theirs,
        Err(RpcError::Refused(report) | RpcError::Unknown(_, report)) => {
            return Err(PeerError::NoAnswer(report.what));
        }
        Err(RpcError::Older(_)) => {
            it.settings.power().forget_peer_report();
            return Err(PeerError::Older);
        }
    };
    // Before the write, so that a cluster stop waits for no disk.
    it.settings.power().merge_peer_report(&theirs);
    merge_intents(it.settings, it.board, &theirs);
    Ok(())
}
