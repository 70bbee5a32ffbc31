//! Keeps both hosts informed of what is stopped on purpose, so that a failover neither starts a stopped guest or
//! service nor leaves a started one off.
//!
//! A host's `PowerReport` holds its intents (which workloads stay off), its progress in a cluster stop, and the state
//! and memory use of its workloads. A report is too long for a request, so it travels only in a reply. To push its own
//! report, a host therefore sends `Refresh`: the peer then fetches that report with `Report`, stores the intents, and
//! replies with its own. The power commands and the power monitor call this.

use replicator::io::clock;
use replicator::types::ResourceId;
use twinblk_api::{Code, ErrorReport, PowerReport, PowerRequest, Reply, WorkloadStatus};

use super::Power;
use crate::commands::guest::stop::has_guest;
use crate::commands::local::Local;
use crate::report::survival::Candidate;
use crate::state::power::{FILE, merge_intents};
use crate::tasks::reconcile::{PeerError, is_peer_seen};
use twinblk_host::rpc;
use twinblk_host::wait::{self, Timeout};
use twinblk_policy::guests::footprint::MemoryUse;
use twinblk_policy::run_intents::Intents;

/// Answers `Report` from the board, the daemon's shared state.
pub(super) fn report(power: Power<'_>) -> Reply {
    let resources = power.daemon.resources().all();
    let mut report = PowerReport::default();
    power.daemon.read(|board| {
        // The daemon's start time and the board's change counter let the receiver order reports.
        report.version = (power.daemon.started().to_bits(), board.generation);
        board.power.intents.report_in(&mut report);
        report.unsaved_files.clone_from(&board.power.unsaved);
        report.stop = board.power.stop.report(clock::now());
        report.leftovers.clone_from(&board.power.leftovers);
        let workloads = resources.iter().filter_map(|resource| {
            let shown = board.guest(resource.id())?;
            let mut workload = WorkloadStatus::default();
            workload.resource.clone_from(&resource.name);
            power.daemon.name().clone_into(&mut workload.node);
            shown.word.clone_into(&mut workload.state);
            workload.why.clone_from(&shown.why);
            let candidate = Candidate::of(power.daemon, board, resource);
            workload.survival = candidate.and_then(|candidate| candidate.for_primary());
            Some(workload)
        });
        report.workloads = workloads.collect();
        report.unprotected.clone_from(&board.unprotected);
    });
    for resource in &resources {
        let name = &resource.name;
        let shown = Local::new(power.daemon, resource).guest_shown();
        let shown = shown.unwrap_or_default();
        if let Some(record) = power.daemon.memory_uses().get(name).filter(|_| shown.runs) {
            report.memory_use.insert(name.clone(), record.bytes);
        }
        // List the guests whose saved memory (`virsh managedsave`) on this host still matches their disks, since a boot
        // on the peer would lose it. A daemon that has just started has not asked libvirt yet (`looked`), so any of its
        // guests may have such memory.
        let may_be_saved = shown.has_saved_memory || resource.guest.is_some() && !shown.looked;
        if may_be_saved && power.daemon.save_watch(name).has_current_save() {
            report.saved_guests.push(name.clone());
        }
    }
    Reply::Power(Box::new(report))
}

/// Answers `Refresh`. Succeeds only if the peer's intents are stored on this host's disk, since the peer takes success
/// as the acknowledgement.
pub(super) fn refresh(power: Power<'_>) -> Result<Reply, ErrorReport> {
    let daemon = power.daemon;
    let error = match fetch_and_merge(power, PowerRequest::Report) {
        Ok(()) => daemon.read(|board| board.power.unsaved.get(FILE).cloned()),
        Err(error) => Some(error.to_string()),
    };
    let Some(error) = error else {
        return Ok(report(power));
    };
    let node = daemon.name();
    let what = format!("{node} has not stored the report of its peer: {error}");
    Err(Code::NodeUnreachable.error(what, ""))
}

/// Merges the peer's report.
pub(super) fn pull(power: Power<'_>) -> Result<(), PeerError> {
    check_seen(power)?;
    fetch_and_merge(power, PowerRequest::Report)
}

/// Has both hosts merge each other's reports. Succeeds if the peer has stored this host's intents.
pub(crate) fn exchange(power: Power<'_>) -> Result<(), PeerError> {
    check_seen(power).inspect_err(|_| power.daemon.power().note_offered(Intents::new()))?;
    // Remember which intents this exchange offers, whether or not the peer stores them. If the peer's report still
    // lacks an intent that it was offered, that intent counts as unconfirmed.
    let offered = power
        .daemon
        .read(|board| board.power.intents.current().clone());
    let quick_answer = wait::Deadline::after(Timeout::Brief);
    let stored = fetch_and_merge(power, PowerRequest::Refresh);
    // A peer that refuses, instead of timing out, can still report what it has.
    if matches!(stored, Err(PeerError::NoAnswer(_))) && !quick_answer.is_over() {
        pull(power).ok();
    }
    power.daemon.power().note_offered(offered);
    stored
}

/// Fails at once if the peer's heartbeats are missing, instead of waiting for a request to time out.
fn check_seen(power: Power<'_>) -> Result<(), PeerError> {
    let is_seen = power.daemon.read(|board| is_peer_seen(power.daemon, board));
    is_seen.then_some(()).ok_or(PeerError::Away)
}

/// Sends `request` to the peer, and merges the report in its reply: stop progress, memory use and intents.
fn fetch_and_merge(power: Power<'_>, request: PowerRequest) -> Result<(), PeerError> {
    let theirs = power.peers.ask(rpc::power_report(request));
    let theirs = theirs.map_err(|error| PeerError::NoAnswer(error.report().what.clone()))?;
    // Comes before the intents are written to disk, so that a slow disk does not delay a cluster stop.
    power.daemon.power().merge_peer_report(&theirs);
    for (resource, &bytes) in &theirs.memory_use {
        let record = MemoryUse {
            bytes,
            is_local: false,
        };
        // With `forward`, a guest can run on both hosts. Their records would then replace each other for ever.
        let id = ResourceId::of_name(resource);
        let is_here = power.daemon.read(|board| has_guest(board, id));
        if !is_here && power.daemon.memory_uses().set(resource, record) {
            // Wake the power monitor, which writes the record to disk.
            power.daemon.power().announce();
        }
    }
    merge_intents(power.daemon, &theirs);
    Ok(())
}
