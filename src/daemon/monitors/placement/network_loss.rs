//! Moves resources away from a host that lost the network of their guests, while the other host has it.
//!
//! The order is `move`, with its checks and its way back. [`reach`](twinblk_control::controller::placement::reach) says whether the
//! other host is better off, [`Placement::may_leave`] which resource may go. Resources move one after the other, but
//! their guests shut down at the same time, since that may take a minute.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use replicator::admin::{ErrorId, ErrorReport, GuestStatus, Response, Status};
use replicator::io::clock;
use replicator::types::{Instant, ResourceId};

use super::{Placer, clocks, count_idle_clients, facts_of};
use crate::daemon::commands::guest::stop::{GuestStopped, ask_guest, time_to_stop};
use crate::daemon::commands::role::manual_placement::{lost_addresses, reached, wish_of};
use crate::daemon::commands::role::pre_promote::check_peer_agrees;
use crate::daemon::monitors::ping;
use crate::daemon::os::log::message_ids;
use crate::daemon::peer::relay::PeerClient;
use crate::daemon::report::decisions::note_history;
use crate::daemon::report::progress::{Nobody, Voice};
use crate::daemon::state::board::Board;
use crate::daemon::state::placement::PlacementFile;
use crate::daemon::state::replicas::serves;
use crate::daemon::state::settings::Settings;
use twinblk_control::controller::placement::reach::{is_reason_to_leave, lost};
use twinblk_control::controller::placement::{Ended, Placement};
use twinblk_control::guests::Stop;
use twinblk_host::config::ResourceConfig;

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
}

impl Loss {
    /// Whether guests were asked to shut down, and their resources have not left yet.
    pub(super) fn is_leaving(&self) -> bool {
        !self.going.is_empty()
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
        let is_lost = || reached(self.board).iter().any(lost);
        if !is_lost() {
            loss.left.clear();
            let all: Vec<_> = loss.going.keys().copied().collect();
            give_up(&mut loss.going, &all, placement);
            return;
        }
        let mut resources = self.settings.resources().all();
        resources.sort_by_key(|it| (!placement.is_late(it.id()), it.priority));
        let now = clock::now();
        let stay = loss.going.iter().filter(|(id, going)| {
            let resource = resources.iter().find(|it| it.id() == **id);
            let hangs = now >= going.until && !going.stopped.is_over();
            hangs
                || !resource.is_some_and(|it| {
                    may_leave(
                        self.settings,
                        self.board,
                        self.placement_file,
                        it,
                        placement,
                        true,
                    )
                })
        });
        let stay: Vec<_> = stay.map(|(id, _)| *id).collect();
        give_up(&mut loss.going, &stay, placement);
        let_more_go(
            self.settings,
            self.board,
            self.peers,
            self.placement_file,
            &resources,
            placement,
            loss,
        );
        for resource in &resources {
            let going = loss.going.get(&resource.id());
            // Each move takes a second or more, and the peer may fail meanwhile.
            if going.is_some_and(|it| it.stopped.is_over())
                && is_lost()
                && may_leave(
                    self.settings,
                    self.board,
                    self.placement_file,
                    resource,
                    placement,
                    true,
                )
                && self.leave(resource, placement, loss)
            {
                loss.left.insert(resource.id());
            }
        }
    }

    /// Moves the resource to the peer. Returns whether it left.
    fn leave(&self, resource: &ResourceConfig, placement: &mut Placement, loss: &mut Loss) -> bool {
        let (id, name) = (resource.id(), &resource.name);
        let peer = self.settings.peer_name();
        let here = self.settings.name();
        let addresses = name_lost_addresses(self.board);
        let message_id = message_ids::PLACEMENT;
        let going = loss.going.remove(&id);
        let outcome = self.move_over(Stop::Asked, resource, placement, |placement| {
            // By now the move itself keeps the guest off.
            drop(going);
            check_still_leaves(
                self.settings,
                self.board,
                self.peers,
                self.placement_file,
                name,
                placement,
                loss,
            )
        });
        let text = match &outcome {
            Ok(Response::Done { message, .. }) => {
                format!("{here} does not reach {addresses}, but {peer} does: {message}")
            }
            Ok(_) => return false,
            Err(report) => {
                format!(
                    "not moved to {peer}, which reaches {addresses}, {}: {}",
                    report.id, report.why
                )
            }
        };
        tracing::warn!(message_id, resource = name, "{text}");
        note_history(
            self.settings,
            self.history,
            id,
            "network",
            None,
            Some(here.to_owned()),
            text,
        );
        // A resource has left even if it was not seen to be served there.
        outcome.is_ok() || !self.board.read(|board| serves(board, resource))
    }
}

/// Asks the guests of further resources to shut down, in the given order, if the peer takes them.
fn let_more_go<'a>(
    settings: &'a Settings,
    board: &'a Board,
    peers: &'a PeerClient,
    placement_file: &'a PlacementFile,
    resources: &[Arc<ResourceConfig>],
    placement: &Placement,
    loss: &mut Loss,
) {
    // The peer says of each guest only whether it would fit there by itself.
    let is_limited = settings.guest_memory(settings.peer()).is_some();
    let at_once = if is_limited { 1 } else { GOING_MAX };
    let room = at_once.saturating_sub(loss.going.len());
    let is_early = loss
        .asked
        .is_some_and(|at| clock::now().since(at) < ASK_EVERY);
    if room == 0 || is_early {
        return;
    }
    let may_leave = |it: &&Arc<ResourceConfig>| {
        !loss.going.contains_key(&it.id())
            && may_leave(settings, board, placement_file, it, placement, false)
    };
    let mut next: Vec<_> = resources.iter().filter(may_leave).collect();
    if next.is_empty() {
        return;
    }
    let said = peers.peer_status(None);
    next.retain(|it| {
        let said = said.as_deref();
        said.is_some_and(|said| peer_takes(board, it, said, loss))
    });
    // Before any guest is asked to shut down.
    let agrees = |it: &&Arc<ResourceConfig>| {
        check_peer_agrees(settings, board, peers, it, &mut Voice::new(&mut Nobody)).is_ok()
    };
    let next: Vec<_> = next.into_iter().filter(agrees).take(room).collect();
    if next.is_empty() {
        loss.asked = Some(clock::now());
    }
    let (here, peer) = (settings.name(), settings.peer_name());
    let addresses = name_lost_addresses(board);
    for resource in next {
        tracing::warn!(
            message_id = message_ids::PLACEMENT,
            resource = resource.name,
            "leaving for {peer}, which reaches addresses that {here} does not: {addresses}"
        );
        // Nobody reaches the guest here, so it has nothing to lose: it is stopped as by an operator's order.
        let going = Going {
            stopped: ask_guest(settings, board, resource, Stop::Asked),
            until: clock::now().plus(time_to_stop(resource)),
        };
        loss.going.insert(resource.id(), going);
    }
}

fn name_lost_addresses(board: &Board) -> String {
    let addresses: Vec<_> = lost_addresses(board)
        .iter()
        .map(IpAddr::to_string)
        .collect();
    addresses.join(", ")
}

/// Whether the resource may be moved away. `own`: a move under way asks this, and its own effects do not count.
fn may_leave(
    settings: &Settings,
    board: &Board,
    placement_file: &PlacementFile,
    resource: &ResourceConfig,
    placement: &Placement,
    own: bool,
) -> bool {
    let mut facts = facts_of(board, placement_file, resource, own);
    count_idle_clients(settings, board, resource, &mut facts);
    placement.may_leave(
        resource.id(),
        &wish_of(settings, resource),
        &facts,
        clocks(),
    )
}

/// Whether the peer reaches more than this node now, and would take the resource.
fn peer_takes(board: &Board, resource: &ResourceConfig, said: &Status, loss: &Loss) -> bool {
    let cluster = &said.cluster;
    let is_away = cluster.standby || cluster.maintenance || cluster.frozen;
    let shown = said.resources.iter().find(|it| it.name == resource.name);
    let has_left = loss.left.contains(&resource.id());
    let starts = |it: &GuestStatus| may_start(it, has_left);
    let takes_guest =
        resource.guest.is_none() || shown.and_then(|it| it.guest.as_ref()).is_some_and(starts);
    !is_away && takes_guest && is_reason_to_leave(&reached(board), &ping::heard(&cluster.ping))
}

/// Checks again right before the step that cannot be undone. A guest may have taken a minute to stop: the
/// network may be back, and operators may have given orders meanwhile, here or there.
fn check_still_leaves(
    settings: &Settings,
    board: &Board,
    peers: &PeerClient,
    placement_file: &PlacementFile,
    name: &str,
    placement: &Placement,
    loss: &Loss,
) -> Result<(), ErrorReport> {
    let resource = settings.resources().named(name);
    let still = resource.is_some_and(|it| {
        let said = peers.peer_status(Some(name));
        may_leave(settings, board, placement_file, &it, placement, true)
            && said.is_some_and(|said| peer_takes(board, &it, &said, loss))
            && !board.read(|board| board.stopping)
    });
    if still {
        return Ok(());
    }
    let what = format!("{name} stays on {}", settings.name());
    let why = "the situation changed while the move was being prepared";
    Err(ErrorReport::new(ErrorId::Busy, what, why))
}

/// Lets the resources `stay` after all. Their guests were asked to shut down for nothing, so they are not asked again
/// at once: a bad cable may lose and find the network all day. But one that still shuts down may leave.
fn give_up<T>(going: &mut BTreeMap<ResourceId, T>, stay: &[ResourceId], placement: &mut Placement) {
    for id in stay {
        going.remove(id);
        placement.end(*id, Ended::Asked { counts: false }, clocks());
    }
}

/// Whether the guest may start on the peer. One that failed to start there weeks ago is tried again: where nobody
/// reaches it, it has little to lose. `has_left`: the resource was moved there since the network was lost.
fn may_start(there: &GuestStatus, has_left: bool) -> bool {
    there.can_start == Some(true) && !(has_left && there.failed.is_some())
}

#[cfg(test)]
mod tests {
    use replicator::types::Failback;

    use super::*;
    use twinblk_control::controller::placement::{Facts, Wish};

    /// Story: a host's uplink came and went every half minute. Each time sixteen guests shut down, and started again
    /// where they were.
    #[test]
    fn guests_that_were_asked_for_nothing_are_left_alone_for_a_while() {
        let (web, mail) = (ResourceId(1), ResourceId(2));
        let mut placement = Placement::default();
        let mut going = BTreeMap::from([(web, "asked"), (mail, "asked")]);
        give_up(&mut going, &[web], &mut placement);
        assert!(going.keys().eq([&mail]));
        let wish = Wish {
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
            |placement: &Placement, id| placement.may_leave(id, &wish, &facts, clocks());
        assert!(may_leave(&placement, mail));
        assert!(!may_leave(&placement, web));
        placement.note_late(web, true, clock::now());
        assert!(may_leave(&placement, web), "it shut down all the same");
    }

    /// Story: a host lost its uplink, and the other one lacks the guest's bridge. The guest went there and back
    /// three times within minutes.
    #[test]
    fn a_guest_that_came_back_is_not_sent_there_again_before_the_network_is_whole() {
        let there = |can_start, failed: Option<&str>| GuestStatus {
            domain: "web".to_owned(),
            program: None,
            node: None,
            state: "unknown".to_owned(),
            why: None,
            freezer: None,
            pid: None,
            can_start: Some(can_start),
            lacks_memory_bytes: None,
            failed: failed.map(str::to_owned),
            takes_back: None,
            goes_back: None,
            ..GuestStatus::default()
        };
        let failed = there(true, Some("no br7"));
        assert!(may_start(&failed, false), "that was weeks ago");
        assert!(!may_start(&failed, true));
        // It ran there, and came back for another reason.
        assert!(may_start(&there(true, None), true));
        assert!(!may_start(&there(false, None), false));
    }
}
