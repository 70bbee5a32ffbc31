//! Moves a running guest to a healthy peer for one of two reasons:
//! - Return: the guest left the peer because that host shut down, and the peer's status now asks for it back.
//! - Separation: it runs on the same host as a partner, a guest that its `apart-from` rule names. The rules divide such
//!   guests into two sides, and the pure `separate` chooses which guests move.
//!
//! A `Departure` is this host's record of why a guest has left it: a shutdown, or an operator's move, which overrules
//! `apart-from`. The placement monitor calls this when nothing else is due. Both are moves like a failback: they never
//! kill a guest, and keep to the failback's time window and daily limit.
//!
//! Results are published on the *board*, the daemon's shared state. The parameter `step` of the closures that do so is
//! the locked board.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{Failback, Instant, ResourceId};
use twinblk_api::Reply;

use super::{CHANGED, Placer, clocks, facts};
use crate::commands::guest::migrate::migrate_or_stop;
use crate::commands::guest::stop::has_guest;
use crate::commands::local::Local;
use crate::commands::role::destination::Destination;
use crate::commands::role::manual_placement::placement_policy;
use crate::peer::view::PeerView;
use crate::report::decisions::note_local;
use crate::state::guest_rules::{Departure, RulesBoard};
use crate::state::replicas::serves;
use twinblk_host::config::{ResourceConfig, Workloads};
use twinblk_policy::guests::Stop;
use twinblk_policy::reception::Reason;
use twinblk_policy::workloads::{Member, Separation, separate};
use twinblk_quorum::controller::placement::Placement;

const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// How long after its start a daemon asks for its guests back. Later, a move would surprise.
const RETURN_WITHIN: Duration = Duration::from_secs(24 * 60 * 60);

/// The state between passes: the times of the first pass and of the next one.
#[derive(Default)]
pub(super) struct Relocation {
    started: Option<Instant>,
    next_at: Option<Instant>,
    /// The resources that the peer does not want back, each with the time since which the peer was healthy when it said
    /// so. The peer is asked again only when that time changes.
    unwanted: BTreeMap<ResourceId, Instant>,
}

impl Placer<'_> {
    /// One pass: updates each guest's departure record and separation state, and moves at most one resource.
    pub(super) fn relocate(&self, placement: &mut Placement, state: &mut Relocation) {
        let now = clock::now();
        if state.next_at.is_some_and(|at| now < at) {
            return;
        }
        state.next_at = Some(now.plus(CHECK_INTERVAL));
        let is_return_period_over = now.since(*state.started.get_or_insert(now)) > RETURN_WITHIN;
        let all = self.daemon.resources().all();
        let workloads = Workloads::of(all.iter().map(Arc::as_ref));
        let peer = LazyCell::new(|| self.peers.view(None));
        for resource in &all {
            let Some(guest) = &resource.guest else {
                continue;
            };
            let (id, partners) = (resource.id(), workloads.partners(&guest.domain));
            let partners: Vec<_> = partners
                .iter()
                .filter_map(|name| named(&all, name))
                .collect();
            self.end_departure(resource, &partners, is_return_period_over);
            // Since when the peer has been healthy and able to take over; `None` if it is not.
            let since = self
                .daemon
                .read(|board| board.controller_state(id)?.peer_ready_since);
            let shares_host_with_partner =
                self.runs_here(resource) && partners.iter().any(|partner| self.runs_here(partner));
            let separation = shares_host_with_partner.then(|| {
                let plan = since.and_then(|_| {
                    self.separation(&all, &workloads.sides(&guest.domain)?, resource, &peer)
                });
                plan.unwrap_or(Separation::AwaitsPeer)
            });
            self.publisher.set(|step| step.separation(id), separation);
            let Some(since) = since.filter(|_| self.runs_here(resource)) else {
                continue;
            };
            // The peer has already said that it does not want this guest back, and has been up ever since.
            if separation != Some(Separation::Moves) && state.unwanted.get(&id) == Some(&since) {
                continue;
            }
            if peer.status().is_err() {
                continue;
            }
            let reason = if self.is_wanted_back(resource, &peer) {
                Reason::Return
            } else if separation == Some(Separation::Moves) {
                Reason::Separation
            } else {
                state.unwanted.insert(id, since);
                continue;
            };
            let destination = Destination::new(self.mover, reason, resource);
            // The peer must have been healthy for the hold-down time, and be able to run the guest.
            let is_ready =
                now.since(since) >= destination.hold_down() && destination.is_candidate(&peer);
            if is_ready && self.may_relocate(resource, placement) {
                // One move for each pass: it takes time, so the peer's status is stale afterwards.
                return self.relocate_to_peer(resource, placement, reason);
            }
        }
    }

    /// The guest's published placement state, which includes its departure.
    fn rules(&self, resource: &ResourceConfig) -> RulesBoard {
        self.daemon
            .read(|board| board.known(resource.id()).guest.rules.clone())
    }

    fn runs_here(&self, resource: &ResourceConfig) -> bool {
        self.daemon
            .read(|board| serves(board, resource) && has_guest(board, resource.id()))
    }

    /// Forgets why a guest has left, once it is back, or the operator's choice no longer breaks a rule.
    fn end_departure(
        &self,
        resource: &ResourceConfig,
        partners: &[&ResourceConfig],
        is_return_period_over: bool,
    ) {
        let is_served =
            |resource: &ResourceConfig| self.daemon.read(|board| serves(board, resource));
        let is_over = match self.rules(resource).departure {
            None => false,
            // While this host is in standby it is still being emptied, so the record has to stay.
            Some(Departure::Shutdown) => {
                (is_return_period_over || is_served(resource))
                    && !self.daemon.read(|board| board.automation.standby)
            }
            Some(Departure::ByHand) => {
                is_served(resource) || partners.iter().all(|partner| is_served(partner))
            }
        };
        if is_over {
            self.mover.moves.set_departure(self.daemon, resource, None);
        }
    }

    /// Whether the peer asks for the guest back after its shutdown, and the configuration does not keep the resource
    /// here.
    fn is_wanted_back(&self, resource: &ResourceConfig, peer: &PeerView) -> bool {
        let guest = peer.guest(&resource.name);
        guest.is_some_and(|guest| guest.wanted_back)
            && resource.prefer != Some(self.daemon.node())
            && resource.failback != Failback::Never
    }

    /// Whether the guest of `resource` should move to satisfy `apart-from`. `sides` assigns each guest of its group to
    /// one of two sides. `None` if the peer's status lacks one of them.
    fn separation(
        &self,
        all: &[Arc<ResourceConfig>],
        sides: &BTreeMap<&str, bool>,
        resource: &ResourceConfig,
        peer: &PeerView,
    ) -> Option<Separation> {
        let mut group = Vec::new();
        for (name, &side) in sides {
            let other = named(all, name)?;
            let there = peer.resource(&other.name)?;
            let guest = there.guest.as_ref()?;
            if guest.moved_by_hand || self.rules(other).departure == Some(Departure::ByHand) {
                return Some(Separation::Overruled);
            }
            let node = match there.is_primary() && guest.phase().is_running() {
                true => self.daemon.peer(),
                false if self.runs_here(other) => self.daemon.node(),
                // A guest that runs on neither host does not count.
                false => continue,
            };
            let placement = there.placement.as_ref();
            let is_pinned = placement_policy(self.daemon, other).manual
                || self.placement_file.mark(&other.name).is_some()
                || placement.is_some_and(|shown| shown.word == "by-hand");
            // The node on which the guest belongs for other reasons, if any. A guest that an operator has placed stays
            // where it is.
            let home = match other.prefer {
                _ if is_pinned => Some(node),
                _ if self.is_wanted_back(other, peer) => Some(self.daemon.peer()),
                prefer => {
                    prefer.filter(|prefer| *prefer == node || other.failback != Failback::Never)
                }
            };
            group.push((other, Member { side, node, home }));
        }
        group.sort_by_key(|(member, _)| member.priority);
        let at = group
            .iter()
            .position(|(member, _)| member.name == resource.name)?;
        let members: Vec<_> = group.iter().map(|(_, member)| *member).collect();
        separate(&members).get(at).copied()
    }

    /// Whether an automatic move is allowed now: within the failback window, with nothing to interrupt, and below the
    /// limits on flapping.
    fn may_relocate(&self, resource: &ResourceConfig, placement: &Placement) -> bool {
        let (id, clocks) = (resource.id(), clocks());
        let policy = placement_policy(self.daemon, resource);
        // An operator's choice of node is not taken into account here.
        let (is_pinned, is_under_way) = (false, false);
        let facts = self
            .daemon
            .read(|board| facts(board, resource, is_pinned, is_under_way));
        let is_outside_window = match policy.failback {
            Failback::Window(window) => !window.opens_in(clocks.unix_seconds).is_zero(),
            _ => false,
        };
        !is_outside_window
            && facts.busy.is_none()
            && placement.may_leave(id, &policy, &facts, clocks)
            && placement.may_return(id, &policy, &facts, clocks.now)
    }

    fn relocate_to_peer(
        &self,
        resource: &ResourceConfig,
        placement: &mut Placement,
        reason: Reason,
    ) {
        let (name, peer) = (&resource.name, self.daemon.peer_name());
        let stop = migrate_or_stop(Local::new(self.daemon, resource), Stop::Graceful);
        let outcome = self.move_to_peer(reason, stop, resource, placement, |_| {
            let stays = self
                .daemon
                .read(|board| board.automation.forbids_automatic_moves());
            stays.then(|| CHANGED.to_owned())
        });
        let reason = match reason {
            Reason::Return => "it ran there before a shutdown",
            _ => "`apart-from` separates it from a guest here",
        };
        let text = match outcome {
            Ok(Reply::Done { message, .. }) => format!("{message}, since {reason}"),
            Ok(_) => return,
            Err(report) => format!(
                "did not go to {peer} although {reason}, {}: {}",
                report.id, report.why
            ),
        };
        tracing::info!(resource = name, "{text}");
        note_local(self.daemon, self.history, resource.id(), "guest", text);
    }
}

/// The resource whose guest is called `domain`.
fn named<'a>(all: &'a [Arc<ResourceConfig>], domain: &str) -> Option<&'a ResourceConfig> {
    let mut all = all.iter().map(Arc::as_ref);
    all.find(|resource| resource.guest.iter().any(|guest| guest.domain == domain))
}
