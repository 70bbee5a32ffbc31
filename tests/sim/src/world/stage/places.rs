//! Moves that nobody orders, by the production decisions: back to the preferred node, away from a host that has lost
//! its LAN, and back from one on which the guest does not start.
//!
//! Unlike in `world/placement.rs` the wall clock is the true one, so the limit of a day holds for a whole story. What the
//! other node would answer is taken from it directly.

use core::net::{IpAddr, Ipv4Addr};
use core::time::Duration;

use replicator::types::{Failback, Instant, NodeId};
use twinblk_policy::guests::{Attempt, MoveBackAnswer, MoveBackFacts, State};
use twinblk_quorum::controller::placement::reach::Target;
use twinblk_quorum::controller::placement::{
    Clocks, Ended, Facts, Placement, PlacementPolicy, PlacementState, reach,
};

use crate::clock::SECS;
use crate::net::{Path, Wire};
use crate::world::World;

use super::gauges::word;

/// The address that hosts ping. It is reached by the LAN, like the arbitrator.
const GATEWAY: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

/// What one daemon knows of places.
#[derive(Debug, Default)]
pub(super) struct Places {
    placement: Placement,
    /// The resource that it is moving by itself.
    moves: Option<usize>,
    /// What the pings say, and when the next one is due.
    gateway: Option<(Target, Instant)>,
    /// Why the first resource does not go away from here, although it should.
    pub(super) stays: Option<String>,
}

impl World {
    /// A new process remembers only when resources went back.
    pub(super) fn start_places(&mut self, node: NodeId) {
        let old = core::mem::take(&mut self.stage.places[node.index()]);
        let places = &mut self.stage.places[node.index()];
        places.gateway = (self.stage.setup.ping).then(|| (Target::new(GATEWAY), Instant::ZERO));
        for id in &self.stage.resources {
            for unix_seconds in old.placement.went(*id) {
                places.placement.remember(*id, *unix_seconds);
            }
        }
    }

    pub(super) fn tend_places(&mut self, node: NodeId) {
        if !self.is_running(node) {
            return;
        }
        self.ping(node);
        self.stage.places[node.index()].stays = None;
        let looked_at = match self.stage.setup.failback {
            Some(_) => self.stage.resources.len(),
            None => self.stage.guests.len(),
        };
        for nr in 0..looked_at {
            let is_free = self.stage.places[node.index()].moves.is_none()
                && self.stage.departures.iter().all(|it| it.nr != nr);
            if self.should_go(nr, node) && is_free && self.are_linked() {
                let (id, clocks) = (self.stage.resources[nr], self.wall_clocks(node));
                let places = &mut self.stage.places[node.index()];
                places.placement.begin(id, clocks);
                places.moves = Some(nr);
                self.depart(nr, node, false);
            }
        }
    }

    /// A move has ended, which may be one that nobody ordered.
    pub(super) fn note_departed(&mut self, nr: usize, from: NodeId, is_done: bool) {
        let (id, clocks) = (self.stage.resources[nr], self.wall_clocks(from));
        let places = &mut self.stage.places[from.index()];
        if places.moves.take_if(|it| *it == nr).is_some() {
            let ended = if is_done { Ended::Home } else { Ended::Failed };
            places.placement.end(id, ended, clocks);
        }
    }

    fn ping(&mut self, node: NodeId) {
        let (now, to, path) = (self.local_now(node), NodeId::ARBITRATOR, Path::Lan);
        let answers = self.wires.is_up(Wire {
            from: node,
            to,
            path,
        });
        let gateway = self.stage.places[node.index()].gateway.as_mut();
        if let Some((target, due)) = gateway.filter(|it| it.1 <= now) {
            target.note(answers, now);
            *due = now.plus(reach::ROUND);
        }
    }

    fn reached_by(&self, node: NodeId) -> Option<reach::Seen> {
        let (target, _) = self.stage.places[node.index()].gateway.as_ref()?;
        target.seen(self.local_now(node))
    }

    fn should_go(&mut self, nr: usize, node: NodeId) -> bool {
        let (id, clocks) = (self.stage.resources[nr], self.wall_clocks(node));
        let Some(facts) = self.facts_of(nr, node) else {
            self.stage.places[node.index()].placement.note_gone(id);
            return false;
        };
        let failback = self.stage.setup.failback;
        let wish = PlacementPolicy {
            prefer: failback.map(|_| self.stage.home(nr)),
            failback: Failback::WhenSynced,
            hold_down: Duration::from_nanos(failback.unwrap_or_default()),
            priority: 10,
            manual: self.people_decide(),
        };
        let is_given_up = self.note_trial(nr, node);
        let [here, there] = [node, node.peer()].map(|it| self.reached_by(it));
        let placement = &self.stage.places[node.index()].placement;
        let (goes, stays) = if is_given_up {
            let trials = &self.stage.guests[nr].trials;
            let failed = trials[node.peer().index()].failed.clone();
            let way_back = MoveBackFacts {
                came: trials[node.index()].may_leave(self.stage.setup.service),
                manual: wish.manual,
                still: facts.maintenance,
                lossy: facts.lossy,
                peer_ready: facts.peer_ready_since.is_some() && facts.blocker.is_none(),
                paused: !placement.may_return(id, &wish, &facts, clocks.now),
                peer: failed.map_or(MoveBackAnswer::Takes, MoveBackAnswer::CouldNot),
            };
            let obstacle = way_back.obstacle();
            (obstacle.is_none(), obstacle.map(word))
        } else if reach::is_reason_to_leave(here.as_slice(), there.as_slice()) {
            (placement.may_leave(id, &wish, &facts, clocks), None)
        } else {
            match placement.state(node, id, &wish, &facts, clocks) {
                PlacementState::Due => {
                    let next = placement.next([(id, wish.priority)].into_iter(), clocks.now);
                    (next.is_some(), None)
                }
                PlacementState::Stays(stay) => (false, Some(word(stay))),
                _ => (false, None),
            }
        };
        if nr == 0 {
            self.stage.places[node.index()].stays = stays;
        }
        goes
    }

    /// `None` if the node does not serve the resource.
    fn facts_of(&self, nr: usize, node: NodeId) -> Option<Facts> {
        let controller = &self.nodes[node.index()].process.as_ref()?.controller;
        let shown = controller.snapshot(self.local_now(node), self.stage.resources[nr])?;
        shown.activated.then(|| Facts {
            serves: true,
            by_hand: false,
            maintenance: self.places[node.index()]
                .automation
                .forbids_automatic_moves(),
            lossy: shown.view.is_some_and(|view| view.lossy),
            peer_ready_since: shown.peer_ready_since,
            blocker: shown.move_blocker,
            busy: None,
            guest_idle: false,
        })
    }

    /// Notes what has become of the guest on the node that serves. Returns whether its start was given up.
    fn note_trial(&mut self, nr: usize, node: NodeId) -> bool {
        let Some(watch) = self.watch_of(nr, node) else {
            return false;
        };
        let attempt = match (watch.machine.given_up(), watch.machine.state()) {
            (Some(why), _) => Attempt::GivenUp(word(why)),
            (None, State::Running { .. }) => Attempt::Runs { settled: false },
            (None, _) => Attempt::Open,
        };
        let has_arrived = core::mem::take(&mut watch.has_arrived);
        let trial = &mut self.stage.guests[nr].trials[node.index()];
        *trial = trial.after(has_arrived, &attempt);
        matches!(attempt, Attempt::GivenUp(_))
    }

    fn wall_clocks(&self, node: NodeId) -> Clocks {
        Clocks {
            now: self.local_now(node),
            unix_seconds: self.now.0 / SECS,
        }
    }
}
