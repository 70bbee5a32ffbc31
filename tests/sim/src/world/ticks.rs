//! Deadlines: each thread is woken when its next one is due.
//!
//! A deadline that stays in the past has its thread woken for ever, at one moment. In production that is a core at
//! 100 %; here time would stand still, so it is a violation that names the node and the deadline.

use replicator::engine::Input as EngineInput;
use replicator::types::{Instant, NodeId};
use twinblk_quorum::controller::Input as ControllerInput;

use crate::checkers::Violation;

use super::node::Arrival;
use super::{Event, World};

/// Ticks in a row after each of which something was due already. A few follow from one another, and end.
const OVERDUE_MAX: u32 = 100;

impl World {
    pub(super) fn on_engine_tick(&mut self, node: NodeId) {
        let now = self.now;
        if let Some(side) = self.node(node).engine_side() {
            if side.tick == Some(now) {
                side.tick = None;
            }
            self.step_engine(node, EngineInput::Tick);
        }
        let engine = self.nodes[node.index()].engine();
        let next = engine.and_then(|engine| engine.next_deadline());
        self.watch_next(node, "engine", next);
    }

    pub(super) fn schedule_engine_tick(&mut self, node: NodeId) {
        let now = self.now;
        let target = self.node(node);
        let (life, clock) = (target.life, target.clock);
        let Some(side) = target.engine_side() else {
            return;
        };
        let Some(deadline) = side.engine.next_deadline() else {
            return;
        };
        let at = clock.when(deadline, now);
        if side.tick.is_none_or(|tick| tick > at || tick <= now) {
            side.tick = Some(at);
            let what = Arrival::EngineTick;
            self.schedule_at(at, Event::Arrive { node, life, what });
        }
    }

    pub(super) fn on_controller_tick(&mut self, node: NodeId) {
        let now = self.now;
        if let Some(process) = &mut self.node(node).process {
            if process.controller_tick == Some(now) {
                process.controller_tick = None;
            }
            self.step_controller(node, ControllerInput::Tick);
        }
        let process = self.nodes[node.index()].process.as_ref();
        let next = process.and_then(|process| process.controller.next_deadline());
        self.watch_next(node, "controller", next);
    }

    pub(super) fn schedule_controller_tick(&mut self, node: NodeId) {
        let now = self.now;
        let target = self.node(node);
        let (life, clock) = (target.life, target.clock);
        let Some(process) = &mut target.process else {
            return;
        };
        let Some(deadline) = process.controller.next_deadline() else {
            return;
        };
        let at = clock.when(deadline, now);
        let tick = process.controller_tick;
        if tick.is_none_or(|tick| tick > at || tick <= now) {
            process.controller_tick = Some(at);
            let what = Arrival::ControllerTick;
            self.schedule_at(at, Event::Arrive { node, life, what });
        }
    }

    /// A thread was woken and says when it wants to be woken next.
    fn watch_next(&mut self, node: NodeId, thread: &str, next: Option<Instant>) {
        let is_overdue = next.is_some_and(|at| at <= self.local_now(node));
        let overdue = &mut self.node(node).overdue;
        *overdue = if is_overdue { *overdue + 1 } else { 0 };
        if *overdue > OVERDUE_MAX {
            let now = self.local_now(node);
            let engine = self.nodes[node.index()].engine();
            let state = engine.map(|engine| engine.snapshot());
            let detail = format!(
                "the {thread} of {node:?} is woken at {now:?} and wants it at {next:?}, again and again: {state:?}"
            );
            self.fail(Violation::new("no thread spins", detail));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Plan;

    #[test]
    fn a_deadline_that_stays_in_the_past_is_caught_and_one_that_is_met_is_not() {
        let mut world = World::new(Plan::of_seed(1), false);
        let (overdue, later) = (Some(Instant::ZERO), Some(Instant(u64::MAX)));
        for next in [overdue, later] {
            for _ in 0..OVERDUE_MAX {
                world.watch_next(NodeId::A, "engine", next);
            }
        }
        assert_eq!(world.violation, None);
        for _ in 0..=OVERDUE_MAX {
            world.watch_next(NodeId::A, "engine", overdue);
        }
        assert!(world.violation.is_some());
    }
}
