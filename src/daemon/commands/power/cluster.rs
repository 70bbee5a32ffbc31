//! `cluster stop` and `cluster start`. They only set the goal and report; a monitor on each host does the work, so it goes
//! on without the client and without the other host.
//!
//! A cluster stop shuts down all workloads (guests and services) on both hosts by a deadline, for example before a
//! power outage. The monitor, a background thread of the daemon, publishes its progress and the peer's last report on
//! the board, the daemon's shared state. The commands wait for that, and word the result.

use std::time::Duration;

use replicator::io::clock;
use replicator::types::GuestPhase;
use twinblk_api::text::duration;
use twinblk_api::{Code, ErrorReport, StopLeftovers, StopPhase};

use super::Power;
use super::exchange::{exchange, pull};
use crate::commands::node::await_resyncs::is_peer_behind;
use crate::commands::{Outcome, done};
use crate::report::progress::{Progress, SPEAKS_EVERY};
use crate::state::board::{Board, BoardState};
use crate::state::daemon::Daemon;
use crate::tasks::reconcile::is_peer_seen;
use twinblk_host::config::ResourceConfig;
use twinblk_host::wait::Timeout;

/// How long after the deadline the reports of both hosts are waited for.
const REPORT_DELAY: Duration = Duration::from_secs(1);

/// Refuses during a cluster stop.
pub(crate) fn check_not_stopped(
    board: &Board,
    what: impl FnOnce() -> String,
) -> Result<(), ErrorReport> {
    match board.read(|board| board.power.stop.is_on()) {
        true => Err(Code::PowerRefused
            .error(what(), "the cluster is stopped")
            .next("twinadm cluster start")),
        false => Ok(()),
    }
}

/// Whether the resource's workload may be on this host.
pub(crate) fn may_run_here(board: &BoardState, resource: &ResourceConfig) -> bool {
    let shown = board.guest(resource.id());
    // It may be here if the hypervisor has not been probed yet, its process is being created, or it has a process that
    // was not confirmed as stopped.
    shown.is_some_and(|it| !it.looked || it.is_being_created || it.here && it.stopped.is_none())
}

/// Whether the resource's workload may be running on either host.
pub(crate) fn is_on(daemon: &Daemon, board: &BoardState, resource: &ResourceConfig) -> bool {
    let mut theirs = board.power.peer.workloads.iter();
    let is_there =
        theirs.any(|it| it.resource == resource.name && it.state != GuestPhase::Off.word());
    may_run_here(board, resource) || is_there && is_peer_seen(daemon, board)
}

/// Carries out `cluster stop`. `within` is the time allowed; after `resume_after` a cluster that still has power starts
/// again. `record` is called with a description of the step before anything changes.
pub(super) fn stop(
    power: Power<'_>,
    within: Duration,
    resume_after: Duration,
    dry_run: bool,
    record: impl FnOnce(&str),
    progress: &mut Progress<'_>,
) -> Outcome {
    let (daemon, board, began) = (power.daemon, &power.daemon.board, clock::now());
    // The peer may have begun a stop already.
    pull(power).ok();
    // The command changes something if no stop is in force, or if a finished one gets another time to resume.
    let changes = board.read(|board| {
        let stop = &board.power.stop;
        !stop.is_on() || !stop.is_under_way() && stop.resume_after() != resume_after
    });
    let step = format!("stop the cluster within {}", duration(within.as_secs()));
    if dry_run {
        return done(changes, step);
    }
    record(&step);
    daemon
        .power()
        .begin_cluster_stop(began, within, resume_after);
    done(changes, await_stop(daemon, progress)?)
}

/// Waits until both hosts have stopped, or the time is up, and says how that went.
pub(crate) fn await_stop(
    daemon: &Daemon,
    progress: &mut Progress<'_>,
) -> Result<String, ErrorReport> {
    let resources = daemon.resources().all();
    let running = |board: &BoardState| {
        let on = resources.iter().filter(|it| is_on(daemon, board, it));
        on.filter_map(|it| Some(it.guest.as_ref()?.domain.as_str()))
            .collect::<Vec<_>>()
    };
    // The wait ends if the stop was cancelled, or if this host has finished and the peer has finished or is
    // unreachable.
    let is_over = |board: &BoardState| {
        let stop = &board.power.stop;
        !stop.is_on()
            || !stop.is_under_way() && (has_peer_stopped(board) || !is_peer_seen(daemon, board))
    };
    loop {
        let (deadline, names) = daemon.read(|board| (board.power.stop.deadline(), running(board)));
        let left = deadline.plus(REPORT_DELAY).since(clock::now());
        // In one read: a second command may begin the stop anew at any moment.
        let result = daemon.read(|board| {
            (left.is_zero() || is_over(board))
                .then(|| summary(daemon, board, resources.iter().map(|resource| &**resource)))
        });
        if let Some(result) = result {
            return result;
        }
        let awaited = if names.is_empty() {
            "the replicas".to_owned()
        } else {
            names.join(", ")
        };
        progress.tell(format!(
            "waiting for {awaited}, {} s left",
            deadline.since(clock::now()).as_secs()
        ));
        daemon.wait(left.min(SPEAKS_EVERY), |board| {
            (is_over(board) || running(board) != names).then_some(())
        });
    }
}

/// Whether the peer's last report says that it has finished its part of this cluster stop.
fn has_peer_stopped(board: &BoardState) -> bool {
    board.power.stop.phase_of(&board.power.peer.stop) == Some(StopPhase::Stopped)
}

/// The result of a cluster stop: an error if it is unfinished, otherwise a message with warnings about what was killed,
/// is still in use, or is up to date on one host only.
fn summary<'a>(
    daemon: &Daemon,
    board: &BoardState,
    resources: impl Iterator<Item = &'a ResourceConfig>,
) -> Result<String, ErrorReport> {
    let (power, node, peer) = (&board.power, daemon.name(), daemon.peer_name());
    if !power.stop.is_on() {
        let report = Code::PowerRefused.error(
            "the cluster is not stopped",
            "it was started again meanwhile",
        );
        return Err(report.next("twinadm status"));
    }
    let has_peer = has_peer_stopped(board);
    let from_both_hosts = |list: fn(&StopLeftovers) -> &[String]| {
        let theirs = if has_peer {
            list(&power.peer.leftovers)
        } else {
            &[]
        };
        // Sorted, so that the command prints the same text on either host.
        let mut names = [list(&power.leftovers), theirs].concat();
        names.sort();
        names
    };
    let unfinished = from_both_hosts(|it| &it.unfinished);
    let timeout_reason = if !has_peer && is_peer_seen(daemon, board) {
        Some(format!("{peer} has not confirmed its part"))
    } else if !unfinished.is_empty() {
        Some(format!(
            "a process or the last flush has not ended for {}",
            unfinished.join(", ")
        ))
    } else {
        power
            .stop
            .is_under_way()
            .then(|| format!("{node} has not finished its part"))
    };
    if let Some(mut why) = timeout_reason {
        let killed = from_both_hosts(|it| &it.killed);
        if !killed.is_empty() {
            why += &format!("; killed: {}", killed.join(", "));
        }
        return Err(Code::TimedOut
            .error("the cluster has not stopped in time", why)
            .next("power the hosts off all the same; both may be needed for the next start")
            .next("or: twinadm cluster start"));
    }
    let degraded = resources
        .filter(|resource| is_peer_behind(board, resource))
        .map(|resource| resource.name.clone())
        .collect();
    let subject = match has_peer {
        true => "the cluster is stopped".to_owned(),
        false => format!("{peer} does not answer; {node} is stopped"),
    };
    let time = duration(power.stop.resume_after().as_secs());
    let mut lines = vec![format!(
        "{subject}, and starts again at the next boot, in {time}, or with: twinadm cluster start"
    )];
    for (names, text) in [
        (
            from_both_hosts(|it| &it.killed),
            "killed instead of shutting down in time",
        ),
        (
            from_both_hosts(|it| &it.in_use),
            "still served, for clients that twinblk does not manage",
        ),
        (
            from_both_hosts(|it| &it.unmirrored),
            "not started again automatically, since a file is in front of the volume",
        ),
        (degraded, "up to date on one host only, which has to return"),
    ] {
        if !names.is_empty() {
            lines.push(format!("warning: {text}: {}", names.join(", ")));
        }
    }
    Ok(lines.join("\n"))
}

/// Carries out `cluster start`: ends the cluster stop here, and tells the peer. `record` is called before anything
/// changes.
pub(super) fn start(power: Power<'_>, dry_run: bool, record: impl FnOnce(&str)) -> Outcome {
    const STEP: &str = "start the cluster";
    let changes = power.daemon.read(|board| board.power.stop.is_on());
    if dry_run {
        return done(changes, STEP);
    }
    if !changes {
        return done(false, "the cluster is not stopped");
    }
    record(STEP);
    power.daemon.power().end_cluster_stop();
    // The peer's report says whether it has started, even if it cannot store anything.
    exchange(power).ok();
    let has_peer = power.daemon.read(|board| {
        is_peer_seen(power.daemon, board)
            && board.power.stop.phase_of(&board.power.peer.stop) == Some(StopPhase::Running)
    });
    power.daemon.wait(Timeout::Commit, |board| {
        (!board.power.is_stopped()).then_some(())
    });
    let (node, peer) = (power.daemon.name(), power.daemon.peer_name());
    let message = match has_peer {
        true => "the cluster is started; guests and services follow in their order".to_owned(),
        false => format!("{node} is started; {peer} does not answer, or shuts down"),
    };
    done(true, message)
}
