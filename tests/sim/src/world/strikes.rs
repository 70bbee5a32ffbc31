//! Hits the Primary again and again (`plan/strikes.rs`), and counts takeovers.
//!
//! Where nothing else happens each strike is a single failure, and guests are answered again within a bound.

use std::collections::VecDeque;

use replicator::types::{InSync, NodeId, Role, View, ViewCause, ViewNumber};
use twinblk_quorum::controller::{ControllerEvent, Evidence};

use crate::checkers::waiting::{Sight, Waiting};
use crate::clock::{MILLIS, SimTime};
use crate::plan::{FaultWhat, LASTING_FROM, Plan};

use super::{Event, World};

/// How often it is checked whether both replicas are in sync again.
const LOOK_EVERY: u64 = 10 * MILLIS;

#[derive(Debug, Default)]
pub(super) struct Strikes {
    /// Nothing else goes wrong in this run.
    is_alone: bool,
    /// The node that the last strike hit.
    struck: Option<NodeId>,
    guests: Waiting,
    /// Time of the next check; a check at another time is outdated.
    looks_at: SimTime,
    /// Faults of the plan that wait for their moment, in order.
    waiting: VecDeque<usize>,
    /// The strike that happened last.
    last: Option<usize>,
    /// The next strike waits for a guest's request.
    is_armed: bool,
    /// The last view that a node sealed because its Primary was silent.
    silent: Option<ViewNumber>,
}

impl Strikes {
    pub(super) fn of(plan: &Plan) -> Self {
        let faults = plan.faults.iter().map(|it| &it.what);
        let mut faults = faults.filter(|it| !it.is_harmless_mischief());
        Self {
            is_alone: faults.all(|it| matches!(it, FaultWhat::Strike { .. } | FaultWhat::Rude(_))),
            ..Self::default()
        }
    }
}

impl World {
    pub(super) fn await_strike(&mut self, nr: usize) {
        if self.strikes.waiting.is_empty() {
            self.look_on();
        }
        self.strikes.waiting.push_back(nr);
    }

    fn look_on(&mut self) {
        self.strikes.looks_at = self.now.plus(LOOK_EVERY);
        self.schedule(LOOK_EVERY, Event::LookToStrike);
    }

    pub(super) fn look_to_strike(&mut self) {
        if self.strikes.looks_at != self.now {
            return;
        }
        self.watch_waiting();
        let Some((_, in_request, after)) = self.next_strike() else {
            return;
        };
        if self.strikes.is_armed || self.mirrored_primary().is_none() {
            self.look_on();
        } else if in_request {
            self.strikes.is_armed = true;
            if self.plan.seed >= LASTING_FROM {
                // All guests may be waiting, so that no request comes.
                self.look_on();
            }
        } else {
            self.schedule(after, Event::Strike);
        }
    }

    /// A guest asks for something.
    pub(super) fn strike_in_request(&mut self) {
        if core::mem::take(&mut self.strikes.is_armed)
            && let Some((_, _, after)) = self.next_strike()
        {
            self.schedule(after, Event::Strike);
        }
    }

    /// Hits the Primary, if both replicas are still in sync. From here on this is a fault like any other.
    pub(super) fn strike(&mut self) {
        if let Some(primary) = self.mirrored_primary()
            && let Some((nr, ..)) = self.next_strike()
            && let FaultWhat::Strike { blow, .. } = self.plan.faults[nr].what
        {
            self.strikes.waiting.pop_front();
            self.strikes.last = Some(nr);
            self.plan.faults[nr].what = blow.on(primary);
            self.strikes.struck = Some(primary);
            self.strikes.guests.strike(self.now);
            self.fault_begins(nr);
        }
        self.look_on();
    }

    /// Checks how long guests wait after one node, and nothing else, has failed.
    fn watch_waiting(&mut self) {
        let last = self.strikes.last;
        let is_over = last.is_none_or(|nr| !self.active_faults.contains(&nr));
        let Some(view) = self.writer.newest().filter(|_| self.strikes.is_alone) else {
            return;
        };
        let node = view.primary;
        let sight = Sight {
            is_struck: !is_over && self.strikes.struck == Some(node),
            is_only_copy: view.in_sync == InSync::only(node),
            ..self.sight_of(node)
        };
        let checked = self.strikes.guests.look(&sight);
        self.figures.unserved = self.strikes.guests.longest();
        self.check_waiting(checked);
    }

    fn next_strike(&self) -> Option<(usize, bool, u64)> {
        let nr = *self.strikes.waiting.front().filter(|_| !self.healed)?;
        match self.plan.faults[nr].what {
            FaultWhat::Strike {
                in_request, after, ..
            } => Some((nr, in_request, after)),
            _ => None,
        }
    }

    /// The Primary, if the last strike is over and the other replica could take over.
    fn mirrored_primary(&self) -> Option<NodeId> {
        let last = self.strikes.last;
        let is_over = last.is_none_or(|nr| !self.active_faults.contains(&nr));
        let view = self.writer.newest().filter(|_| is_over)?;
        let engine = self.nodes[view.primary.index()].engine()?;
        let serves = engine.role() == Role::Primary;
        (serves && view.in_sync == InSync::BOTH).then_some(view.primary)
    }

    pub(super) fn note_sealed(&mut self, event: &ControllerEvent) {
        if let ControllerEvent::Sealed { seal, evidence, .. } = event {
            self.strikes.silent = (*evidence == Evidence::Silence).then_some(*seal);
        }
    }

    /// A view was decided. It counts as a takeover if the old Primary had died or was cut off, not if an operator
    /// moved it or it announced that it leaves.
    pub(super) fn count_takeover(&mut self, view: &View) {
        let sealed = ViewNumber(view.number.0 - 1);
        let silent = self.strikes.silent == Some(sealed);
        if view.cause == ViewCause::TookOver && silent {
            self.figures.takeovers += 1;
            self.tally.successor = Some(view.primary);
        } else if self.tally.successor != Some(view.primary) {
            self.tally.successor = None;
        }
    }
}
