//! After `move` or `node drain` has handed a resource to the peer, waits until its guest runs there, and reports to the
//! operator if it does not.
//!
//! This only observes. The peer starts the guest by itself, and gives the resource back if it cannot. So each poll
//! reads both the peer's status and the *board*, this daemon's shared state. An *activation* is one period in which
//! this node serves the resource. They are numbered, so a higher number shows that the resource has come back. An
//! *order* is an operator's command.

use std::sync::Arc;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{GuestPhase, ResourceId};
use twinblk_api::{Code, ErrorReport, GuestStatus, ResourceStatus};

use crate::commands::role::move_resource::Mover;
use crate::report::progress::Progress;
use crate::state::board::BoardState;
use crate::state::daemon::Daemon;
use crate::state::guest_moves::GuestMoves;
use twinblk_host::config::{GuestConfig, ResourceConfig};
use twinblk_host::wait::{Timeout, scaled};
use twinblk_policy::guests::Stop;
use twinblk_policy::workloads::START_TIME_MAX;

/// How often the other node is asked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A guest counts as running once it was seen so this many times in a row: one that dies at once is seen only once.
const RUNNING_POLLS_MIN: u32 = 2;

/// While a guest is waited for, the client hears something at least this often.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// A resource that an order moves away, and whose guest is waited for. While this value lives, this node would take
/// the resource back even if it is in standby.
pub(crate) struct AwaitedGuest<'a> {
    daemon: &'a Daemon,
    moves: &'a GuestMoves,
    resource: Arc<ResourceConfig>,
    /// Number of this node's newest activation before the move.
    activation: u64,
    /// How many times in a row the guest was seen running.
    running_polls: u32,
    /// The obstacle that was last reported to the client.
    last_reported: Option<String>,
    /// Why the guest did not start on the other node, as that node said last.
    failed: Option<String>,
}

/// A resource that was moved and whose guest does not run on the other node.
pub(crate) struct FailedArrival {
    pub(crate) resource: Arc<ResourceConfig>,
    /// The resource is served here again.
    pub(crate) is_back: bool,
    pub(crate) report: ErrorReport,
}

/// The awaited guests that do not run on the other node.
#[derive(Default)]
pub(crate) struct AbsentGuests {
    pub(crate) not_running: Vec<FailedArrival>,
    /// How many are off because a `stop` or `cluster stop` came meanwhile. Their moves have not failed.
    pub(crate) stopped: usize,
}

/// How far a guest has come on the other node.
enum Arrival {
    /// It does not run yet; why, if that is known.
    Pending(Option<String>),
    /// It runs on the other node.
    Runs,
    /// An operator no longer wants it to run.
    Stopped,
    /// It will not run on the other node without help.
    Failed(Fate),
}

/// What became of a guest that does not run on the other node.
enum Fate {
    /// The resource came back, and the guest runs here again.
    Back,
    /// The resource came back, and the guest does not start here either. The text says why.
    Nowhere(String),
    /// The resource stays on the other node, and the guest does not start there. The text says why.
    Stays(String),
    /// An operator has demoted the resource since.
    Held,
    /// The guest was not seen running in time. The text is the last known reason.
    Unseen(Option<String>),
}

impl Drop for AwaitedGuest<'_> {
    fn drop(&mut self) {
        self.moves.end_awaiting(self.resource.id());
    }
}

impl AwaitedGuest<'_> {
    pub(crate) fn domain(&self) -> &str {
        let guest = self.resource.guest.as_ref();
        guest.map_or("its guest", |it| it.domain.as_str())
    }

    /// Reports to the client what keeps the guest from running, if that is new.
    fn tell(&mut self, why: Option<String>, peer: &str, progress: &mut Progress<'_>) {
        if let Some(why) = why.filter(|why| self.last_reported.as_ref() != Some(why)) {
            progress.tell(format!(
                "{} does not run on {peer} yet: {why}",
                self.domain()
            ));
            self.last_reported = Some(why);
        }
    }

    /// Judges by this node's board, and by `there`, the peer's status of the resource.
    fn poll_arrival(&mut self, there: Option<&ResourceStatus>) -> Arrival {
        if there.is_some_and(|it| it.held) {
            return Arrival::Failed(Fate::Held);
        }
        let there = there.and_then(|it| it.guest.as_ref());
        if let Some(why) = there.and_then(|it| it.failed.clone()) {
            self.failed = Some(why);
        }
        let (id, before) = (self.resource.id(), self.activation);
        let here = self
            .daemon
            .read(|board| fate_if_returned(board, id, before));
        // An operator has stopped this guest or the whole cluster meanwhile.
        let is_stopped = self
            .daemon
            .read(|board| board.power.stays_off(&self.resource.name) || board.power.stop.is_on());
        match (here, there) {
            (Some(arrival), _) => arrival,
            (None, Some(guest)) if guest.phase().is_running() => {
                self.running_polls += 1;
                match self.running_polls >= RUNNING_POLLS_MIN {
                    true => Arrival::Runs,
                    false => Arrival::Pending(None),
                }
            }
            (None, _) if is_stopped => Arrival::Stopped,
            (None, Some(guest)) => {
                self.running_polls = 0;
                let why = guest.why.clone();
                // `Some(false)`: the peer has given up starting the guest, and will not hand the resource back.
                match guest.goes_back {
                    Some(false) => {
                        let why = why.unwrap_or_else(|| guest.state.clone());
                        Arrival::Failed(Fate::Stays(why))
                    }
                    // Report a reason only after a failed start. In other phases the guest just waits for its turn.
                    _ => Arrival::Pending(
                        why.filter(|_| guest.phase() == GuestPhase::WaitingToRetry),
                    ),
                }
            }
            (None, None) => Arrival::Pending(None),
        }
    }

    fn report(&self, fate: &Fate) -> ErrorReport {
        let (name, domain) = (&self.resource.name, self.domain());
        let here = self.daemon.name();
        let there = self.daemon.peer_name();
        let failed = match &self.failed {
            Some(why) => format!("it did not start on {there}: {why}"),
            None => format!("{there} no longer serves it"),
        };
        let again = format!("fix that on {there}, then: twinadm move {name} {there}");
        let guest = self.resource.guest.as_ref();
        let command = guest.map_or_else(String::new, GuestConfig::start_command);
        let start = |node| format!("fix that on {node}, then: {command}");
        let report = |what, why: &str| Code::GuestNotStarted.error(what, why);
        match fate {
            Fate::Back => {
                let what = format!("{name} is back on {here}, where {domain} runs");
                report(what, &failed).next(again)
            }
            Fate::Nowhere(why) => {
                let what =
                    format!("{name} is back on {here}, but {domain} does not run on any node");
                report(what, &format!("{failed}; nor on {here}: {why}"))
                    .next(start(here))
                    .next(format!("or {again}"))
            }
            Fate::Stays(why) => {
                let what = format!("{name} is on {there}, where {domain} does not start");
                report(what, why)
                    .next(start(there))
                    .next(format!("or move it back: twinadm move {name} {here}"))
            }
            Fate::Held => {
                let what = format!("{name} was moved to {there}, but {domain} does not run");
                report(
                    what,
                    "an operator has demoted it since, so no node serves it",
                )
                .next(format!("twinadm why {name}"))
            }
            Fate::Unseen(why) => {
                let what = format!("{name} is on {there}, where {domain} does not run yet");
                let why = why.as_deref().unwrap_or("the time for waiting is over");
                Code::TimedOut
                    .error(what, why)
                    .next(format!("twinadm status {name} --node {there}"))
            }
        }
    }
}

/// The guest's fate if the resource has come back: this node serves it in a later activation than `before`. Otherwise
/// `None`.
fn fate_if_returned(board: &BoardState, resource: ResourceId, before: u64) -> Option<Arrival> {
    // The resource must be served here now: another command may have moved it to the peer again.
    board.controller_state(resource).filter(|it| it.activated)?;
    let guest = &board.resources.get(&resource)?.guest;
    let activation = guest.activation.filter(|it| it.number > before)?;
    // `shown` is the guest's last published state. It counts only if it belongs to this activation.
    let shown = guest.shown.as_ref();
    let shown = shown.filter(|shown| shown.activation == activation.number);
    let given_up = shown.and_then(|shown| shown.given_up.clone());
    Some(match (shown.is_some_and(|shown| shown.runs), given_up) {
        (true, _) => Arrival::Failed(Fate::Back),
        (false, Some(why)) => Arrival::Failed(Fate::Nowhere(why)),
        (false, None) => Arrival::Pending(None),
    })
}

/// To be called before an order moves a resource away. `None` if the other node starts no guest, or if none runs or
/// is about to start here: one that was off before is no failure of the move. A migration waits for its guest itself.
pub(crate) fn await_guest<'a>(
    daemon: &'a Daemon,
    moves: &'a GuestMoves,
    stop: Stop,
    resource: &ResourceConfig,
) -> Option<AwaitedGuest<'a>> {
    let guest = resource.guest.as_ref();
    let current = daemon.resources().named(&resource.name)?;
    guest.filter(|guest| guest.start_on_failover && stop != Stop::Migrates)?;
    let is_wanted = daemon.read(|board| {
        board.known(resource.id()).guest.is_wanted() && !board.power.stays_off(&resource.name)
    });
    if !is_wanted {
        return None;
    }
    let activation = moves.begin_awaiting(resource.id());
    Some(AwaitedGuest {
        daemon,
        moves,
        resource: current,
        activation,
        running_polls: 0,
        last_reported: None,
        failed: None,
    })
}

/// Waits until each guest runs on the other node, is back here or was stopped, within [`arrival_timeout`].
pub(crate) fn await_guests_on_peer(
    mover: &Mover,
    mut awaited: Vec<AwaitedGuest<'_>>,
    progress: &mut Progress<'_>,
) -> AbsentGuests {
    let peer = mover.daemon.peer_name();
    // Allow for two role changes: if the other node cannot start a guest, it gives the resource back.
    let (began, mut timeout) = (clock::now(), Timeout::Change + Timeout::Change);
    let mut absent = AbsentGuests::default();
    while !awaited.is_empty() {
        let peer_status = mover.peers.view(None);
        let phases = awaited.iter().filter_map(|awaited| {
            peer_status
                .guest(&awaited.resource.name)
                .map(GuestStatus::phase)
        });
        let waited = clock::now().since(began);
        timeout = arrival_timeout(timeout, waited, phases);
        let is_over = waited >= timeout || mover.daemon.read(|board| board.stopping);
        awaited.retain_mut(|it| {
            let there = peer_status.resource(&it.resource.name);
            let fate = match it.poll_arrival(there) {
                Arrival::Runs => return false,
                Arrival::Stopped => {
                    absent.stopped += 1;
                    return false;
                }
                Arrival::Pending(why) if !is_over => {
                    it.tell(why, peer, progress);
                    return true;
                }
                Arrival::Pending(why) => Fate::Unseen(why),
                Arrival::Failed(fate) => fate,
            };
            absent.not_running.push(FailedArrival {
                resource: Arc::clone(&it.resource),
                is_back: matches!(fate, Fate::Back | Fate::Nowhere(_)),
                report: it.report(&fate),
            });
            false
        });
        if let Some(first) = awaited.first() {
            progress.remind_after(PROGRESS_INTERVAL, || {
                format!("waiting until {} runs on {peer}", first.domain())
            });
            mover
                .daemon
                .wait(POLL_INTERVAL, |board| board.stopping.then_some(()));
        }
    }
    absent
}

/// The new `timeout`, once the guests were seen in `phases`. It does not run out while the other node creates one of
/// them: a large guest needs minutes, and the others may wait for their turn behind it.
fn arrival_timeout(
    timeout: Duration,
    waited: Duration,
    mut phases: impl Iterator<Item = GuestPhase>,
) -> Duration {
    match phases.any(|it| it == GuestPhase::Starting) {
        true => Timeout::Change + Timeout::Change + waited.min(scaled(START_TIME_MAX)),
        false => timeout,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After how many seconds the wait ends, if the guest is being created for `starts_for` and then never runs.
    fn gives_up_after(starts_for: u64) -> Option<u64> {
        let mut timeout = Timeout::Change + Timeout::Change;
        (0..7200).find(|second| {
            let phase = match *second < starts_for {
                true => GuestPhase::Starting,
                false => GuestPhase::WaitingToRetry,
            };
            let waited = Duration::from_secs(*second);
            timeout = arrival_timeout(timeout, waited, [phase].into_iter());
            waited >= timeout
        })
    }

    #[test]
    fn a_guest_that_allocates_its_memory_for_minutes_is_waited_for_but_not_for_ever() {
        let ends = [0, 601, u64::MAX].map(gives_up_after);
        assert_eq!(ends, [Some(120), Some(720), Some(1320)]);
    }
}
