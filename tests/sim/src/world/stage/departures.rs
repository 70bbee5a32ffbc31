//! `move` with a guest: a model of the daemon's order. The guest is shut down or migrated, and then the production
//! controller hands the resource over (`src/daemon/commands/guest/migrate.rs` has the real one).

use replicator::types::NodeId;
use twinblk_policy::guests::{Arrival, DomainState, Ended, PauseReason, Stop};
use twinblk_quorum::controller::{Command, Input};

use crate::clock::{MILLIS, SECS, SimTime};
use crate::draws::Whose;
use crate::net::{Path, Wire};
use crate::rng::Stream;
use crate::world::World;

use super::Given;

/// How long the memory of a guest takes to be copied while it runs.
const COPIED_IN: [u64; 2] = [300 * MILLIS, SECS];
/// Longest time of a move.
const TIMEOUT: u64 = 20 * SECS;

/// A resource on its way to the other node.
#[derive(Clone, Debug)]
pub(super) struct Departure {
    pub(super) nr: usize,
    from: NodeId,
    is_live: bool,
    /// What the controller is told when the guest has left.
    order: Command,
    pub(super) phase: Phase,
    began: SimTime,
    copied_at: SimTime,
    /// The daemon processes of both hosts when it began.
    lives: [u32; 2],
    /// The order to the controller.
    pub(super) given: Option<Given>,
}

/// How far a move is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The guest shuts down.
    Stopping,
    /// The target is told to await the guest.
    Awaited,
    /// The target has a process, which receives the memory.
    Copying,
    /// The source is paused, and the target has all of its memory.
    Copied,
    /// The guest has ended on the source.
    Left,
    /// The controller hands the resource over.
    HandingOver,
    /// The target may let the guest go on.
    Released,
    /// The other node has the resource.
    Done,
}

impl World {
    pub(super) fn depart(&mut self, nr: usize, from: NodeId, live: bool) {
        let is_live = live && self.executes(nr, from);
        if let Some(watch) = self.watch_of(nr, from) {
            watch.stop = if is_live { Stop::Migrates } else { Stop::Asked };
        }
        if let Some(watch) = self.watch_of(nr, from.peer()).filter(|_| is_live) {
            watch.arrival = Arrival::Awaited;
        }
        let takes = self.draw(Whose::Node(from), Stream::Client, COPIED_IN);
        self.stage.departures.push(Departure {
            nr,
            from,
            is_live,
            order: Command::Move,
            phase: if is_live {
                Phase::Awaited
            } else {
                Phase::Stopping
            },
            began: self.now,
            copied_at: self.now.plus(takes),
            lives: [self.nodes[0].life, self.nodes[1].life],
            given: None,
        });
    }

    /// As a daemon that stops: its peer is not asked first, and takes over on its word.
    pub(super) fn hand_over(&mut self, from: NodeId) {
        self.depart(0, from, false);
        if let Some(it) = self.stage.departures.last_mut() {
            it.order = Command::HandOver;
        }
    }

    pub(super) fn tend_departures(&mut self) {
        for mut it in core::mem::take(&mut self.stage.departures) {
            let next = self
                .can_go_on(&it)
                .then(|| self.next_phase(&mut it))
                .flatten();
            if next != Some(it.phase) {
                (self.trace).say(self.now, || format!("move of {}: {next:?}", it.nr));
            }
            match next {
                Some(Phase::Done) | None => self.end_departure(&it, next.is_some()),
                Some(phase) => self.stage.departures.push(Departure { phase, ..it }),
            }
        }
    }

    /// Whether both daemons run, and a path joins them in both directions.
    pub(super) fn are_linked(&self) -> bool {
        let is_up = |from, to, path| self.wires.is_up(Wire { from, to, path });
        let joins = |path| is_up(NodeId::A, NodeId::B, path) && is_up(NodeId::B, NodeId::A, path);
        self.is_running(NodeId::A) && self.is_running(NodeId::B) && Path::ALL.into_iter().any(joins)
    }

    fn can_go_on(&self, it: &Departure) -> bool {
        let is_same = it.lives == [self.nodes[0].life, self.nodes[1].life];
        is_same && self.are_linked() && self.now < it.began.plus(TIMEOUT)
    }

    /// `None`: the move fails.
    fn next_phase(&mut self, it: &mut Departure) -> Option<Phase> {
        let (nr, from, to) = (it.nr, it.from, it.from.peer());
        Some(match it.phase {
            Phase::Stopping
                if (self.watch_of(nr, from)).is_none_or(|it| it.machine.is_stopped()) =>
            {
                Phase::Left
            }
            Phase::Awaited if self.watch_of(nr, to)?.machine.awaits_incoming() => {
                self.create_vm(nr, to, PauseReason::Migration);
                Phase::Copying
            }
            Phase::Copying if self.now >= it.copied_at => {
                let source = self
                    .domain(nr, from)
                    .vm
                    .as_mut()
                    .filter(|vm| !vm.is_halted())?;
                source.state = DomainState::Paused(PauseReason::Migration);
                let remembers = source.remembers;
                self.domain(nr, to).vm.as_mut()?.remembers = remembers;
                Phase::Copied
            }
            Phase::Copied => {
                self.end_vm(nr, from, Ended::Migrated);
                Phase::Left
            }
            Phase::Left => {
                if it.order == Command::HandOver {
                    self.tell_controller(from, Input::Stopping);
                }
                it.given = self.give(from, nr, it.order);
                Phase::HandingOver
            }
            Phase::HandingOver => match &it.given.as_ref()?.answer {
                None => Phase::HandingOver,
                Some(Err(_)) => return None,
                Some(Ok(_)) if !it.is_live => Phase::Done,
                Some(Ok(_)) => {
                    let target = self.watch_of(nr, to)?;
                    let Some(active) = target.activation.filter(|_| target.until.is_some()) else {
                        return Some(Phase::HandingOver);
                    };
                    let activation = active.number;
                    target.arrival = Arrival::Released { activation };
                    Phase::Released
                }
            },
            Phase::Released if self.executes(nr, to) => Phase::Done,
            same => same,
        })
    }

    fn end_departure(&mut self, it: &Departure, is_done: bool) {
        if let Some(watch) = self.watch_of(it.nr, it.from) {
            watch.stop = Stop::No;
        }
        if let Some(watch) = self.watch_of(it.nr, it.from.peer()) {
            watch.arrival = Arrival::None;
        }
        self.stage.counts.moves += u64::from(is_done);
        self.note_departed(it.nr, it.from, is_done);
    }
}
