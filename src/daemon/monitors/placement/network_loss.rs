//! Evacuates resources from a host that has lost its guests' network, while the peer still has it.
//!
//! Both hosts ping the addresses of `[quorum] ping`. An address is lost if it has answered before, and no longer does.
//! The placement monitor calls `check_network_loss` once a second. While an address is lost, each resource goes through
//! these steps:
//! 1. [`Placement::may_leave`] says that it may move automatically now, and the peer's status shows that the peer
//!    reaches more addresses and can receive it.
//! 2. The checks of an ordinary `twinadm move` pass, and its guest is asked to shut down. From here on it is an
//!    `Evacuation`.
//! 3. Once the guest is off, the resource is moved, and the peer starts the guest.
//!
//! Guests shut down in parallel, since that may take a minute; the resources then move one after the other. An
//! evacuation is cancelled if the network returns, the resource may no longer move, or the guest does not stop in time.
//! A guest that is off then starts here again.
//!
//! `Placer` holds the placement monitor's handles. `Placement` is its pure policy, which also remembers past moves to
//! limit flapping. The board is the daemon's shared state, on which the ping results are published. `Stop::Asked` stops
//! a guest by its configured `on-demote` steps, which may end with a kill.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{Instant, ResourceId};
use twinblk_api::{Code, ErrorReport, Reply};

use super::{CHANGED, Placer, clocks};
use crate::commands::guest::stop::{GuestStopped, request_guest_stop, time_to_stop};
use crate::commands::local::Local;
use crate::commands::role::destination::Destination;
use crate::commands::role::manual_placement::{lost_addresses, placement_policy, reached};
use crate::report::decisions::note_local;
use crate::report::progress::{Nobody, Progress};
use crate::state::board::Board;
use crate::state::replicas::serves;
use twinblk_host::config::ResourceConfig;
use twinblk_os::log::message_ids;
use twinblk_policy::guests::Stop;
use twinblk_policy::reception::Reason;
use twinblk_quorum::controller::placement::reach::lost;
use twinblk_quorum::controller::placement::{Ended, Placement};

/// How often the peer is asked what it reaches, while this node does not reach everything.
const PEER_QUERY_INTERVAL: Duration = Duration::from_secs(5);

/// Most guests that shut down at a time. If the network returns meanwhile, they have shut down for nothing.
const EVACUATIONS_MAX: usize = 16;

/// The state of the evacuation, kept for as long as an address is lost.
#[derive(Default)]
pub(super) struct NetworkLoss {
    /// When the peer's status was last fetched without an evacuation beginning. It limits the rate of such requests.
    peer_asked_at: Option<Instant>,
    /// Resources that were moved away during this loss. One whose guest does not start on the peer is moved back here.
    /// Its next evacuation must meet stricter requirements, or it would move back and forth for as long as the loss
    /// lasts.
    evacuated: BTreeSet<ResourceId>,
    /// Resources that leave as soon as their guests are off.
    evacuations: BTreeMap<ResourceId, Evacuation>,
    /// Resources whose move was refused before their guests were asked to shut down, and the id of that error. The same
    /// refusal is logged only once.
    refused: BTreeMap<ResourceId, Code>,
}

impl NetworkLoss {
    /// Whether guests were asked to shut down, and their resources have not left yet.
    pub(super) fn is_leaving(&self) -> bool {
        !self.evacuations.is_empty()
    }

    /// The kind of move, which selects the requirements on the peer.
    fn reason(&self, id: ResourceId) -> Reason {
        match self.evacuated.contains(&id) {
            true => Reason::NetworkLossAgain,
            false => Reason::NetworkLoss,
        }
    }
}

/// A resource whose guest was asked to shut down.
struct Evacuation {
    /// The request to stop the guest. It keeps the guest off; when it is dropped, the guest starts here again.
    stopped: GuestStopped,
    /// Shutdown deadline. After it the guest counts as hung, and frees its slot.
    deadline: Instant,
}

impl Placer<'_> {
    /// One pass: cancels the evacuations that cannot go on, begins new ones, and moves the resources whose guests are
    /// off.
    pub(super) fn check_network_loss(&self, placement: &mut Placement, loss: &mut NetworkLoss) {
        // `reached` returns the ping state of every address, whether it answers or not.
        let is_lost = || reached(&self.daemon.board).iter().any(lost);
        if !is_lost() {
            loss.evacuated.clear();
            loss.refused.clear();
            let all: Vec<_> = loss.evacuations.keys().copied().collect();
            cancel_evacuations(&mut loss.evacuations, &all, placement);
            return;
        }
        let mut resources = self.daemon.resources().all();
        // Guests that have shut down late, after an earlier request, come first: they are off already.
        resources.sort_by_key(|resource| (!placement.is_late(resource.id()), resource.priority));
        let now = clock::now();
        let cancelled = loss.evacuations.iter().filter(|(id, evacuation)| {
            let resource = resources.iter().find(|resource| resource.id() == **id);
            // Cancel if the guest has not stopped by its deadline, or the resource may no longer move (`true`: ignoring
            // this evacuation's own stop request).
            let hangs = now >= evacuation.deadline && !evacuation.stopped.is_over();
            hangs || !resource.is_some_and(|resource| self.may_leave(resource, placement, true))
        });
        let cancelled: Vec<_> = cancelled.map(|(id, _)| *id).collect();
        cancel_evacuations(&mut loss.evacuations, &cancelled, placement);
        self.start_evacuations(&resources, placement, loss);
        for resource in &resources {
            let evacuation = loss.evacuations.get(&resource.id());
            // Each move takes a second or more, and the peer may fail meanwhile.
            if evacuation.is_some_and(|evacuation| evacuation.stopped.is_over())
                && is_lost()
                && self.may_leave(resource, placement, true)
                && self.finish_evacuation(resource, placement, loss)
            {
                loss.evacuated.insert(resource.id());
            }
        }
    }

    /// Asks the guests of further resources to shut down, in the given order, once their moves have passed all checks.
    fn start_evacuations(
        &self,
        resources: &[Arc<ResourceConfig>],
        placement: &Placement,
        loss: &mut NetworkLoss,
    ) {
        // The peer reports whether each guest would fit into its memory alone, not whether several would together. With
        // a memory limit there, guests therefore leave one at a time.
        let is_limited = self.daemon.guest_memory(self.daemon.peer()).is_some();
        let at_once = if is_limited { 1 } else { EVACUATIONS_MAX };
        let before = loss.evacuations.len();
        if before >= at_once
            || loss
                .peer_asked_at
                .is_some_and(|at| clock::now().since(at) < PEER_QUERY_INTERVAL)
        {
            return;
        }
        // The peer's status, which is fetched at most once, and only if a resource may leave.
        let view = OnceCell::new();
        for resource in resources {
            let (id, reason) = (resource.id(), loss.reason(resource.id()));
            // A resource that was refused is not checked again while others are leaving: the checks may be slow, and
            // would delay the moves of guests that are off already.
            let must_wait = loss.evacuations.len() >= at_once
                || loss.is_leaving() && loss.refused.contains_key(&id);
            if must_wait
                || loss.evacuations.contains_key(&id)
                || !self.may_leave(resource, placement, false)
            {
                continue;
            }
            let view = view.get_or_init(|| self.peers.view(None));
            if Destination::new(self.mover, reason, resource).is_candidate(view) {
                self.begin_evacuation(resource, loss);
            }
        }
        if view.get().is_some() && loss.evacuations.len() == before {
            loss.peer_asked_at = Some(clock::now());
        }
    }

    /// Runs the checks of a move, and asks the guest to shut down if they pass. Does not wait for the shutdown.
    fn begin_evacuation(&self, resource: &ResourceConfig, loss: &mut NetworkLoss) {
        let (id, mut nobody) = (resource.id(), Nobody);
        let progress = &mut Progress::new(&mut nobody);
        let addresses = name_lost_addresses(&self.daemon.board);
        if let Err(report) =
            self.mover
                .prepare(loss.reason(id), Stop::Asked, resource, None, progress)
        {
            if loss.refused.insert(id, report.id) != Some(report.id) {
                self.record(resource, &addresses, Err(&report));
            }
            return;
        }
        let (here, peer) = (self.daemon.name(), self.daemon.peer_name());
        tracing::warn!(
            message_id = message_ids::PLACEMENT,
            resource = resource.name,
            "leaving for {peer}, which reaches addresses that {here} does not: {addresses}"
        );
        // Nobody can reach the guest here, so it is stopped as by an operator's command, with force if need be.
        let evacuation = Evacuation {
            stopped: request_guest_stop(Local::new(self.daemon, resource), Stop::Asked),
            deadline: clock::now().plus(time_to_stop(resource)),
        };
        loss.evacuations.insert(id, evacuation);
        debug_assert!(
            loss.evacuations.len() <= EVACUATIONS_MAX,
            "an evacuation begins only in a free slot"
        );
    }

    /// Moves the resource to the peer. Returns whether it left.
    fn finish_evacuation(
        &self,
        resource: &ResourceConfig,
        placement: &mut Placement,
        loss: &mut NetworkLoss,
    ) -> bool {
        let addresses = name_lost_addresses(&self.daemon.board);
        let evacuation = loss.evacuations.remove(&resource.id());
        let reason = loss.reason(resource.id());
        let outcome = self.move_to_peer(reason, Stop::Asked, resource, placement, |placement| {
            // This runs just before the handover. The move has its own stop request by now, which keeps the guest off.
            drop(evacuation);
            let current = self.daemon.resources().named(&resource.name);
            let may_leave =
                current.is_some_and(|current| self.may_leave(&current, placement, true));
            (!may_leave).then(|| CHANGED.to_owned())
        });
        match &outcome {
            Ok(Reply::Done { message, .. }) => self.record(resource, &addresses, Ok(message)),
            Ok(_) => return false,
            Err(report) => self.record(resource, &addresses, Err(report)),
        }
        // The move may report an error after this node has stepped down. The resource has left all the same.
        outcome.is_ok() || !self.daemon.read(|board| serves(board, resource))
    }

    /// Writes the result of a move to the log and the history.
    fn record(
        &self,
        resource: &ResourceConfig,
        addresses: &str,
        moved: Result<&str, &ErrorReport>,
    ) {
        let (here, peer) = (self.daemon.name(), self.daemon.peer_name());
        let text = match moved {
            Ok(message) => format!("{here} does not reach {addresses}, but {peer} does: {message}"),
            Err(ErrorReport { id, why, .. }) => {
                format!("not moved to {peer}, which reaches {addresses}, {id}: {why}")
            }
        };
        let (message_id, id) = (message_ids::PLACEMENT, resource.id());
        tracing::warn!(message_id, resource = resource.name, "{text}");
        note_local(self.daemon, self.history, id, "network", text);
    }

    /// Whether the resource may be moved away. With `is_under_way`, its evacuation has begun, so the stop request and
    /// the guest being off are no obstacles.
    fn may_leave(
        &self,
        resource: &ResourceConfig,
        placement: &Placement,
        is_under_way: bool,
    ) -> bool {
        let mut facts = self.facts_of(resource, is_under_way);
        self.count_idle_clients(resource, &mut facts);
        let policy = placement_policy(self.daemon, resource);
        placement.may_leave(resource.id(), &policy, &facts, clocks())
    }
}

fn name_lost_addresses(board: &Board) -> String {
    Vec::from_iter(lost_addresses(board).iter().map(IpAddr::to_string)).join(", ")
}

/// Ends the evacuations of the `cancelled` resources. Their guests were asked to shut down for nothing, so `placement`
/// notes the attempt, and delays the next one: a bad cable may lose and regain the network all day. A guest that shuts
/// down late, after the cancellation, may still leave.
fn cancel_evacuations<T>(
    evacuations: &mut BTreeMap<ResourceId, T>,
    cancelled: &[ResourceId],
    placement: &mut Placement,
) {
    for id in cancelled {
        evacuations.remove(id);
        placement.end(*id, Ended::Asked { counts: false }, clocks());
    }
}

#[cfg(test)]
mod tests {
    use replicator::types::Failback;

    use super::*;
    use twinblk_quorum::controller::placement::{Facts, PlacementPolicy};

    /// Story: a host's uplink came and went every half minute. Each time sixteen guests shut down, and started again
    /// where they were.
    #[test]
    fn guests_that_were_asked_for_nothing_are_left_alone_for_a_while() {
        let (web, mail) = (ResourceId(1), ResourceId(2));
        let mut placement = Placement::default();
        let mut evacuations = BTreeMap::from([(web, "asked"), (mail, "asked")]);
        cancel_evacuations(&mut evacuations, &[web], &mut placement);
        assert!(evacuations.keys().eq([&mail]));
        let policy = PlacementPolicy {
            prefer: None,
            failback: Failback::Never,
            hold_down: Duration::ZERO,
            priority: 0,
            manual: false,
        };
        let facts = Facts {
            serves: true,
            by_hand: false,
            maintenance: false,
            lossy: false,
            peer_ready_since: Some(Instant::ZERO),
            blocker: None,
            busy: None,
            guest_idle: false,
        };
        let may_leave =
            |placement: &Placement, id| placement.may_leave(id, &policy, &facts, clocks());
        assert!(may_leave(&placement, mail));
        assert!(!may_leave(&placement, web));
        placement.note_late(web, true, clock::now());
        assert!(may_leave(&placement, web), "it shut down all the same");
    }
}
