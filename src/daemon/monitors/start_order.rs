//! The background monitor that enforces the start order of guests: one with `after` starts once its predecessors run,
//! on either host, or will not.
//!
//! Such a guest is held after each activation (promotion of this node, identified by a number). This monitor finds each
//! predecessor's progress on the board (the daemon's shared state) or in the peer's status, and the pure `waits`
//! decides whether to wait on. When no predecessor is left, it publishes the activation's number as released, and the
//! guest's supervisor starts it.
//!
//! A guest's `shown` is its last published status. The *view* is the voters' record of the Primary; it is *held* while
//! an operator has stopped the resource.
//!
//! Results are published on the board. The parameter `step` of the closures that do so is the locked board.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use replicator::io::clock;
use replicator::types::{GuestPhase, Instant, ResourceId};

use super::scheduler::{IDLE, Monitor, Node};
use crate::peer::view::PeerView;
use crate::state::board::{BoardState, Publisher, subject};
use crate::state::daemon::Daemon;
use crate::state::guest_rules::is_held;
use crate::state::replicas::serves;
use twinblk_host::config::{ResourceConfig, Workloads};
use twinblk_policy::workloads::{Progress, waits};

pub(crate) struct StartOrderMonitor {
    publisher: Publisher<subject::StartOrder>,
    /// Since when each guest waits.
    waiting: BTreeMap<ResourceId, Instant>,
    /// The version of the configured resources at the last pass.
    followed: Option<u64>,
    interval: Duration,
}

impl StartOrderMonitor {
    pub(crate) fn new(publisher: Publisher<subject::StartOrder>) -> Self {
        Self {
            publisher,
            waiting: BTreeMap::new(),
            followed: None,
            interval: IDLE,
        }
    }
}

impl Monitor for StartOrderMonitor {
    fn interval(&self) -> Duration {
        self.interval
    }

    fn has_news(&self, daemon: &Daemon, _board: &BoardState) -> bool {
        self.followed != Some(daemon.resources().version())
    }

    fn run(&mut self, node: &Node) {
        // Read the version before the resources, so that a change in between causes another pass.
        self.followed = Some(node.daemon.resources().version());
        let all = node.daemon.resources().all();
        let mut guests = all.iter().filter_map(|resource| resource.guest.as_ref());
        self.interval = match guests.all(|guest| guest.after.is_empty()) {
            true => IDLE,
            false => Duration::from_millis(500),
        };
        let peer = LazyCell::new(|| node.peers.view(None));
        let earlier = core::mem::take(&mut self.waiting);
        for resource in &all {
            let id = resource.id();
            let held = node.daemon.read(|board| {
                let is_held = is_held(board, id, Some(resource)) && serves(board, resource);
                let guest = &board.resources.get(&id).filter(|_| is_held)?.guest;
                let is_here = guest.shown.as_ref().is_some_and(|shown| shown.here);
                let waits_for = guest.rules.waits_for.clone();
                Some((guest.activation?.number, is_here, waits_for))
            });
            // `is_here`: the guest already has a process on this host, and so waits for nobody. `shown`: the
            // predecessors that `status` names now.
            let Some(((activation, is_here, shown), guest)) = held.zip(resource.guest.as_ref())
            else {
                continue;
            };
            let since = earlier.get(&id).copied().unwrap_or_else(clock::now);
            let rules = Workloads::of(all.iter().map(Arc::as_ref));
            let count = rules.predecessors(&guest.domain).len();
            let mut waits_for = guest.after.clone();
            waits_for.retain(|name| {
                let other = all
                    .iter()
                    .find(|other| other.guest.iter().any(|guest| guest.domain == *name));
                other.filter(|_| !is_here).is_some_and(|other| {
                    let known = node.daemon.read(|board| progress_here(board, other));
                    let progress = known.unwrap_or_else(|| progress_there(&peer, other));
                    waits(progress, clock::now().since(since), count)
                })
            });
            if !waits_for.is_empty() {
                self.waiting.insert(id, since);
            }
            if waits_for.is_empty() || waits_for != shown {
                self.publisher.publish(|step| {
                    if waits_for.is_empty() {
                        *step.released(id) = activation;
                    }
                    *step.waits_for(id) = waits_for;
                });
            }
        }
    }
}

/// How far the guest of `resource` is, according to this host. `None` if the peer serves the resource, and has to be
/// asked.
fn progress_here(board: &BoardState, resource: &ResourceConfig) -> Option<Progress> {
    if serves(board, resource) {
        let activation = board
            .known(resource.id())
            .guest
            .activation
            .map(|activation| activation.number);
        let shown = board
            .guest(resource.id())
            .filter(|shown| Some(shown.activation) == activation);
        return Some(shown.map_or(Progress::Expected, |shown| progress_of(shown.phase())));
    }
    let peer = board
        .controller_state(resource.id())
        .and_then(|state| state.peer);
    match board.view(resource.id()) {
        _ if peer.is_some_and(|peer| peer.active) => None,
        Some(view) if view.held => Some(Progress::NotComing),
        _ => Some(Progress::Expected),
    }
}

fn progress_there(peer: &PeerView, resource: &ResourceConfig) -> Progress {
    let guest = peer.guest(&resource.name);
    guest.map_or(Progress::Expected, |shown| progress_of(shown.phase()))
}

fn progress_of(phase: GuestPhase) -> Progress {
    match phase {
        _ if phase.is_running() => Progress::Running,
        GuestPhase::Starting => Progress::Starting,
        GuestPhase::Off | GuestPhase::Blocked => Progress::NotComing,
        _ => Progress::Expected,
    }
}
