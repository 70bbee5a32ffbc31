//! Moves resources away from a host that lost the network of their guests, while the other host has it.
//!
//! The order is `move`, with its checks and its way back. [`reach`](twinblk_quorum::controller::placement::reach) says whether the
//! other host is better off, [`Placement::may_leave`] which resource may go. Resources move one after the other, but
//! their guests shut down at the same time, since that may take a minute.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{Instant, ResourceId};
use twinblk_api::{Code, ErrorReport, Reply};

use super::{CHANGED, Placer, clocks};
use crate::commands::guest::stop::{GuestStopped, ask_guest, time_to_stop};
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
const ASK_EVERY: Duration = Duration::from_secs(5);

/// At most this many resources are on their way at a time. If the network returns meanwhile, their guests have shut
/// down for nothing.
const GOING_MAX: usize = 16;

/// What is remembered while this node does not reach everything.
#[derive(Default)]
pub(super) struct Loss {
    /// When the peer was last asked.
    asked: Option<Instant>,
    /// Resources that were moved away since the network was last complete. If a guest did not start there, its
    /// resource came back (`failed_start.rs`), and would otherwise be moved back and forth for as long as the loss
    /// lasts.
    left: BTreeSet<ResourceId>,
    /// Resources that leave as soon as their guests are off.
    going: BTreeMap<ResourceId, Going>,
    /// Resources whose move was refused before their guests were asked, and the id of that error.
    refused: BTreeMap<ResourceId, Code>,
}

impl Loss {
    /// Whether guests were asked to shut down, and their resources have not left yet.
    pub(super) fn is_leaving(&self) -> bool {
        !self.going.is_empty()
    }

    fn reason(&self, id: ResourceId) -> Reason {
        match self.left.contains(&id) {
            true => Reason::NetworkLossAgain,
            false => Reason::NetworkLoss,
        }
    }
}

/// A resource whose guest was asked to shut down.
struct Going {
    /// Without this, a guest that is off starts here again.
    stopped: GuestStopped,
    /// A guest that has not stopped by then hangs, and others have its turn.
    until: Instant,
}

impl Placer<'_> {
    /// Moves resources away, if this host lost an address that the other one reaches: those whose guests are off.
    pub(super) fn look_at_network(&self, placement: &mut Placement, loss: &mut Loss) {
        let is_lost = || reached(&self.daemon.board).iter().any(lost);
        if !is_lost() {
            loss.left.clear();
            loss.refused.clear();
            let all: Vec<_> = loss.going.keys().copied().collect();
            cancel_evacuations(&mut loss.going, &all, placement);
            return;
        }
        let mut resources = self.daemon.resources().all();
        resources.sort_by_key(|it| (!placement.is_late(it.id()), it.priority));
        let now = clock::now();
        let stay = loss.going.iter().filter(|(id, going)| {
            let resource = resources.iter().find(|it| it.id() == **id);
            let hangs = now >= going.until && !going.stopped.is_over();
            hangs || !resource.is_some_and(|it| self.may_leave(it, placement, true))
        });
        let stay: Vec<_> = stay.map(|(id, _)| *id).collect();
        cancel_evacuations(&mut loss.going, &stay, placement);
        self.start_evacuations(&resources, placement, loss);
        for resource in &resources {
            let going = loss.going.get(&resource.id());
            // Each move takes a second or more, and the peer may fail meanwhile.
            if going.is_some_and(|it| it.stopped.is_over())
                && is_lost()
                && self.may_leave(resource, placement, true)
                && self.leave(resource, placement, loss)
            {
                loss.left.insert(resource.id());
            }
        }
    }

    /// Asks the guests of further resources to shut down, in the given order, once their moves have passed all checks.
    fn start_evacuations(
        &self,
        resources: &[Arc<ResourceConfig>],
        placement: &Placement,
        loss: &mut Loss,
    ) {
        // The peer says of each guest only whether it would fit there by itself.
        let is_limited = self.daemon.guest_memory(self.daemon.peer()).is_some();
        let at_once = if is_limited { 1 } else { GOING_MAX };
        let before = loss.going.len();
        if before >= at_once
            || loss
                .asked
                .is_some_and(|at| clock::now().since(at) < ASK_EVERY)
        {
            return;
        }
        let view = OnceCell::new();
        for resource in resources {
            let (id, reason) = (resource.id(), loss.reason(resource.id()));
            // Another refusal may be slow, and must not delay the guests that are off already.
            let must_wait =
                loss.going.len() >= at_once || loss.is_leaving() && loss.refused.contains_key(&id);
            if must_wait
                || loss.going.contains_key(&id)
                || !self.may_leave(resource, placement, false)
            {
                continue;
            }
            let view = view.get_or_init(|| self.peers.view(None));
            if Destination::new(self.mover, reason, resource).is_candidate(view) {
                self.begin_leaving(resource, loss);
            }
        }
        if view.get().is_some() && loss.going.len() == before {
            loss.asked = Some(clock::now());
        }
    }

    fn begin_leaving(&self, resource: &ResourceConfig, loss: &mut Loss) {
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
        // Nobody reaches the guest here, so it has nothing to lose: it is stopped as by an operator's order.
        let going = Going {
            stopped: ask_guest(Local::new(self.daemon, resource), Stop::Asked),
            until: clock::now().plus(time_to_stop(resource)),
        };
        loss.going.insert(id, going);
    }

    /// Moves the resource to the peer. Returns whether it left.
    fn leave(&self, resource: &ResourceConfig, placement: &mut Placement, loss: &mut Loss) -> bool {
        let addresses = name_lost_addresses(&self.daemon.board);
        let (going, reason) = (
            loss.going.remove(&resource.id()),
            loss.reason(resource.id()),
        );
        let outcome = self.move_over(reason, Stop::Asked, resource, placement, |placement| {
            // By now the move itself keeps the guest off.
            drop(going);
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
        // A resource has left even if it was not seen to be served there.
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

    /// Whether the resource may be moved away. `own`: a move under way asks this, and its own effects do not count.
    fn may_leave(&self, resource: &ResourceConfig, placement: &Placement, own: bool) -> bool {
        let mut facts = self.facts_of(resource, own);
        self.count_idle_clients(resource, &mut facts);
        let policy = placement_policy(self.daemon, resource);
        placement.may_leave(resource.id(), &policy, &facts, clocks())
    }
}

fn name_lost_addresses(board: &Board) -> String {
    let addresses: Vec<_> = lost_addresses(board)
        .iter()
        .map(IpAddr::to_string)
        .collect();
    addresses.join(", ")
}

/// Lets the resources `stay` after all. Their guests were asked to shut down for nothing, so they are not asked again
/// at once: a bad cable may lose and find the network all day. But one that still shuts down may leave.
fn cancel_evacuations<T>(
    going: &mut BTreeMap<ResourceId, T>,
    stay: &[ResourceId],
    placement: &mut Placement,
) {
    for id in stay {
        going.remove(id);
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
        let mut going = BTreeMap::from([(web, "asked"), (mail, "asked")]);
        cancel_evacuations(&mut going, &[web], &mut placement);
        assert!(going.keys().eq([&mail]));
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
            peer_well_since: Some(Instant::ZERO),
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
