//! Stops a resource's guest before a command (an *order*) gives the resource away, as `move`, `secondary` and `down`
//! do.
//!
//! The guest's state machine, on another thread, carries out the steps of the setting `on-demote`: shut down, wait,
//! perhaps destroy. This file sends it a numbered stop request, follows the result on the *board*, the daemon's shared
//! state, and explains a failure. There `shown` is the guest's latest state. The returned [`GuestStopped`] keeps the
//! guest off until it is dropped.
//!
//! [`Stop`] says how far a request may go: `Forced` kills at once, `Asked` follows `on-demote`, `Graceful` never kills,
//! and `KeptOff` only keeps a guest that is off from starting.

use std::sync::Arc;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::ResourceId;
use twinblk_api::text::{duration, quoted};
use twinblk_api::{Code, ErrorReport};

use super::halted::check_not_halted;
use super::kills::{KillWatch, was_killed};
use crate::commands::local::Local;
use crate::report::errors::guest_fault;
use crate::report::progress::{Progress, WORTH_TELLING};
use crate::state::board::{Board, BoardState, GuestBoard};
use crate::state::workload_handle::{WorkloadHandle, WorkloadRequest};
use twinblk_host::config::{DemoteStep, ResourceConfig, service_of};
use twinblk_host::wait::Timeout;
use twinblk_policy::guests::Stop;
use twinblk_policy::guests::condition::Condition;
use twinblk_policy::guests::exit::Kill;

/// Added to the time that `on-demote` allows: to give up a hung hypervisor, and to let the kernel end the process.
pub(crate) fn stop_grace() -> Duration {
    Timeout::Change + Timeout::Thread
}

/// Time for the kernel to free a GiB of a guest's memory: three times what it takes without huge pages.
const EXIT_TIME_PER_GIB: Duration = Duration::from_secs(1);

/// While this value lives, the guest stays stopped on this node. `resource` is `None` if the resource has no guest.
pub(crate) struct GuestStopped {
    workloads: Arc<WorkloadHandle>,
    board: Board,
    resource: Option<ResourceId>,
    watch: KillWatch,
}

impl Drop for GuestStopped {
    /// Withdraws the stop request. If the command has failed and this node is still Primary, the guest starts again.
    fn drop(&mut self) {
        if let Some(resource) = self.resource {
            self.workloads.send(resource, WorkloadRequest::EndStop);
        }
    }
}

impl GuestStopped {
    /// Waits until the guest is off or libvirt has failed to ask it, at most `timeout`. Returns whether it is off.
    pub(crate) fn is_off_within(&self, timeout: Duration) -> bool {
        self.resource.is_none_or(|id| {
            let off = self.board.wait(timeout, |board| {
                let guest = &board.known(id).guest;
                stop_end(guest, guest.stop_request_id)
                    .filter(|end| *end == StopEnd::Off || guest.has_libvirt_failed_stop)
            });
            off == Some(StopEnd::Off)
        })
    }

    /// Why the guest was killed, if that is how it has stopped.
    pub(crate) fn kill(&self) -> Option<Kill> {
        self.watch.kill()
    }

    /// Whether the stop request has a result: the guest is off, or has failed to stop.
    pub(crate) fn is_over(&self) -> bool {
        self.resource.is_none_or(|id| {
            self.board.read(|board| {
                let known = board.resources.get(&id);
                known.is_none_or(|it| stop_end(&it.guest, it.guest.stop_request_id).is_some())
            })
        })
    }
}

/// A request to a guest to stop.
#[derive(Clone, Copy)]
struct StopRequest<'a> {
    local: Local<'a>,
    domain: &'a str,
    stop: Stop,
    /// How long the guest may take to shut down.
    shutdown_timeout: Duration,
    /// Number of the request on the board.
    stop_request_id: u64,
}

/// What became of a request to stop.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StopEnd {
    Off,
    Failed,
    /// The daemon is shutting down or restarting.
    Interrupted,
    TimedOut,
}

/// Stops the resource's guest on this node, if there is one. That may take minutes; the client hears of it by
/// `progress`.
pub(crate) fn stop_guest(
    local: Local<'_>,
    stop: Stop,
    progress: &mut Progress<'_>,
) -> Result<GuestStopped, ErrorReport> {
    if stop != Stop::Forced {
        check_not_halted(local, || local.stays_here_text())?;
    }
    let stopped = request_guest_stop(local, stop);
    let Some(guest) = &local.resource.guest else {
        return Ok(stopped);
    };
    let request = StopRequest {
        local,
        domain: &guest.domain,
        stop,
        shutdown_timeout: match stop {
            Stop::KeptOff | Stop::Forced => Duration::ZERO,
            _ => time_to_shut_down(&guest.on_demote),
        },
        stop_request_id: local.read(|known| known.guest.stop_request_id),
    };
    match await_stop(&request, progress) {
        StopEnd::Off => {
            // Commands that move many resources report each one as progress.
            if let Some(kill) = stopped.kill() {
                progress.tell(was_killed(&guest.domain, kill));
            }
            Ok(stopped)
        }
        end => Err(still_runs_report(&request, end)),
    }
}

/// Like [`stop_guest`], but does not wait for the guest, so that others can be asked at the same time.
pub(crate) fn request_guest_stop(local: Local<'_>, stop: Stop) -> GuestStopped {
    let id = local.resource.guest.is_some().then(|| local.id());
    let watch = KillWatch::begin(&local.daemon.board, local.resource);
    if let Some(id) = id {
        local.workloads().send(id, WorkloadRequest::BeginStop(stop));
    }
    GuestStopped {
        workloads: Arc::clone(local.workloads()),
        board: local.daemon.board.clone(),
        resource: id,
        watch,
    }
}

/// Waits for the result of `request`, with progress messages. The deadline is extended while the kernel frees the
/// memory of a guest that has already powered off.
fn await_stop(request: &StopRequest<'_>, progress: &mut Progress<'_>) -> StopEnd {
    let (daemon, id, domain) = (request.local.daemon, request.local.id(), request.domain);
    let begun = clock::now();
    let asked_until = begun.plus(request.shutdown_timeout);
    let until = asked_until.plus(stop_grace());
    loop {
        let exit_time = daemon.read(|board| time_to_exit(board, id));
        let left = until
            .plus(exit_time.unwrap_or_default())
            .since(clock::now());
        let ended = daemon.wait(left.min(progress.silence_left()), |board| {
            let end = stop_end(&board.known(id).guest, request.stop_request_id);
            end.or(board.stopping.then_some(StopEnd::Interrupted))
        });
        match ended {
            Some(StopEnd::Off) if clock::now().since(begun) >= WORTH_TELLING => {
                // The client restarts its timeout at each progress message, so the next step gets the full timeout.
                progress.tell(format!("{domain} is off"));
                return StopEnd::Off;
            }
            Some(end) => return end,
            None if left.is_zero() => return StopEnd::TimedOut,
            None => progress.tell(waiting_message(domain, asked_until.since(clock::now()))),
        }
    }
}

/// Why the guest still runs, and what to do about it.
fn still_runs_report(request: &StopRequest<'_>, end: StopEnd) -> ErrorReport {
    let local = request.local;
    let (resource, domain) = (local.resource, request.domain);
    let (stop, shutdown_timeout) = (request.stop, request.shutdown_timeout);
    let (name, node) = (&resource.name, local.node_name());
    if end == StopEnd::Interrupted {
        let what = format!("{name} stays on {node}: {domain} has not stopped yet");
        return Code::GuestStays
            .error(what, "twinblkd was stopped or restarted meanwhile")
            .next("run the command again");
    }
    if service_of(resource).is_some() {
        let what = format!("{name} stays on {node}: its service has not stopped");
        let why = "a unit does not end, or a filesystem cannot be unmounted";
        return Code::GuestStays
            .error(what, why)
            .next(format!(
                "on {node}: systemctl list-jobs; journalctl -u twinblkd"
            ))
            .next("or kill it: the same command with --force");
    }
    let what = format!("{name} stays on {node}: its guest {domain} runs there");
    // `astray` is set if the guest's disk is not the resource, such as an overlay file, which a move would leave
    // behind.
    let disk_fault = local.guest_shown().and_then(|shown| shown.astray);
    if let (StopEnd::Failed, Some(fault)) = (end, disk_fault) {
        let domain = quoted(domain);
        let disk = quoted(fault.bypassing_disk().unwrap_or("DISK"));
        return Code::GuestStays.error(what, guest_fault(&fault))
            .next(format!(
                "bring its data back into the volume: virsh blockcommit {domain} {disk} --active --pivot"
            ))
            .next(format!(
                "or shut it down first: twinadm stop {name}; --force kills it, and the data that is only \
                 there stays there"
            ));
    }
    if let (StopEnd::Failed, Some(report)) = (end, libvirt_stop_failure(local, domain, &what)) {
        return report;
    }
    let too_slow = format!(
        "it has not shut down within {}",
        duration(shutdown_timeout.as_secs())
    );
    let why = match (end, stop) {
        (StopEnd::TimedOut, _) => "it could not be stopped in time",
        (_, Stop::KeptOff) => "it runs again, and no command asked to stop it",
        (_, Stop::Graceful) if shutdown_timeout.is_zero() => {
            "`on-demote` has no `shutdown`, and no command asked to end it"
        }
        (_, Stop::Graceful) => {
            "it was asked to shut down, but has not done so yet; if it still does, the move follows"
        }
        _ => &too_slow,
    };
    let report = Code::GuestStays.error(what, why);
    if (end, stop) == (StopEnd::TimedOut, Stop::Forced) {
        // The kernel ends the process as soon as the disk that it waits for answers.
        return report.next(format!(
            "it was killed, but waits for a disk: check which disk hangs on {node}"
        ));
    }
    report
        .next(format!(
            "run the command again, and shut {domain} down from within the guest meanwhile"
        ))
        .next(format!(
            "or give it more time: twinadm set {name}.guest.on-demote shutdown:{}m",
            (shutdown_timeout.as_secs() / 30).max(10)
        ))
        .next("or kill it: the same command with --force")
}

/// The refusal for a stop that has failed, if libvirt is the cause and not the guest.
pub(crate) fn libvirt_stop_failure(
    local: Local<'_>,
    domain: &str,
    what: &str,
) -> Option<ErrorReport> {
    if !local.read(|known| known.guest.has_libvirt_failed_stop) {
        return None;
    }
    let why = "it was not asked to shut down, because libvirt has failed or not answered";
    let (node, domain) = (local.node_name(), quoted(domain));
    let check = format!(
        "on {node}, check the load and libvirt's daemon; run the command again when \
    `virsh dumpxml {domain}` answers promptly"
    );
    let report = Code::GuestStays.error(what, why).next(check);
    Some(report.next("or kill it: the same command with --force"))
}

/// Whether the resource's guest is on this node, or has shut down only after an earlier stop request timed out
/// (`has_shut_down_late`).
pub(crate) fn had_guest(board: &BoardState, resource: ResourceId) -> bool {
    let shown = board.guest(resource);
    shown.is_some_and(|shown| shown.here || shown.has_shut_down_late)
}

/// Whether a process of the resource's guest is on this node.
pub(crate) fn has_guest(board: &BoardState, resource: ResourceId) -> bool {
    board.guest(resource).is_some_and(|shown| shown.here)
}

/// What became of the request `stop_request_id`; `None`: the guest may still stop.
fn stop_end(guest: &GuestBoard, stop_request_id: u64) -> Option<StopEnd> {
    let shown = guest.shown.as_ref()?;
    // `stopped` is the number of the newest request for which the guest was seen off. An older number does not count:
    // somebody may have started the guest since.
    if shown.stopped >= Some(stop_request_id) {
        return Some(StopEnd::Off);
    }
    (shown.stop_failed == Some((stop_request_id, guest.stop))).then_some(StopEnd::Failed)
}

/// How long the resource's guest may take to stop. After that, its hypervisor or its process hangs.
pub(crate) fn time_to_stop(resource: &ResourceConfig) -> Duration {
    let steps = resource.guest.as_ref().map(|guest| &guest.on_demote[..]);
    time_to_shut_down(steps.unwrap_or_default()).saturating_add(stop_grace())
}

/// How long the guest's process may still exist, if the guest has powered off or was killed.
pub(crate) fn time_to_exit(board: &BoardState, resource: ResourceId) -> Option<Duration> {
    let guest = &board.known(resource).guest;
    let gibibytes = guest.shown.as_ref()?.build.memory_bytes.unwrap_or(0) >> 30;
    let time = EXIT_TIME_PER_GIB.saturating_mul(u32::try_from(gibibytes).unwrap_or(u32::MAX));
    (guest.condition == Some(Condition::Exiting)).then_some(time)
}

/// How long `on-demote` gives a guest to shut down, in total.
pub(crate) fn time_to_shut_down(steps: &[DemoteStep]) -> Duration {
    steps.iter().fold(Duration::ZERO, |sum, step| match step {
        DemoteStep::Shutdown(time) => sum.saturating_add(*time),
        DemoteStep::Destroy | DemoteStep::KillAtHostShutdown => sum,
    })
}

fn waiting_message(domain: &str, left: Duration) -> String {
    match left.as_secs() {
        0 => format!("waiting for {domain} to stop"),
        seconds => format!("waiting for {domain} to shut down, {seconds} s left"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::board::GuestShown;
    use crate::state::workload_handle::Stops;

    #[test]
    fn only_a_guest_that_is_exiting_gets_time_for_its_memory() {
        let (id, mut board) = (ResourceId(1), BoardState::default());
        let mut shown = GuestShown::default();
        shown.build.memory_bytes = Some(512 << 30);
        board.resource(id).guest.shown = Some(shown);
        for condition in Condition::ALL {
            board.resource(id).guest.condition = Some(condition);
            let expected = (condition == Condition::Exiting).then_some(Duration::from_secs(512));
            assert_eq!(time_to_exit(&board, id), expected);
        }
    }

    /// Story: a host had lost its uplink, and a guest did not shut down as it was asked to. `secondary --force` was
    /// refused at once for that, and killed the guest all the same.
    #[test]
    fn a_guest_that_did_not_follow_one_order_may_follow_the_next() {
        let mut guest = GuestBoard::default();
        let mut stops = Stops::default();
        let asked = stops.begin(Stop::Asked, &mut guest);
        guest.shown = Some(GuestShown {
            here: true,
            stop_failed: Some((asked, Stop::Asked)),
            ..GuestShown::default()
        });
        assert!(stop_end(&guest, asked) == Some(StopEnd::Failed));
        let forced = stops.begin(Stop::Forced, &mut guest);
        assert!(stop_end(&guest, forced).is_none());
        stops.end(&mut guest);
        stops.end(&mut guest);
        // Both have ended, and the thread of the guests has not noticed yet.
        let again = stops.begin(Stop::Asked, &mut guest);
        assert!(stop_end(&guest, again).is_none());
    }
}
