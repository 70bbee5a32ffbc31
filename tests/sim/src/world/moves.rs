//! Moves by hand as with DRBD: `secondary` on one node, then `primary` there or on the other one.
//!
//! The second order may come while the first one is still carried out. Then it may be refused, and the operator is told
//! so. Nobody serves until `primary` is given again, since the first order came from a person, too.

use replicator::types::{NodeId, View};
use twinblk_quorum::controller::{Blocker, Command, Done, OrderId, OrderRefusal};

use crate::plan::DAMAGE_FROM;

use super::World;

/// The `primary` of the last move.
#[derive(Clone, Copy, Debug)]
pub(super) struct Promotion {
    node: NodeId,
    order: OrderId,
    /// It was refused, because the `secondary` had not ended.
    came_early: bool,
}

impl World {
    pub(super) fn begin_move(&mut self, from: NodeId) {
        self.promotion = None;
        self.order(from, Command::Secondary);
    }

    pub(super) fn end_move(&mut self, to: NodeId) {
        self.order(to, Command::Primary);
        let process = self.nodes[to.index()].process.as_ref();
        self.promotion = process.map(|process| Promotion {
            node: to,
            order: OrderId(process.orders),
            came_early: false,
        });
    }

    /// An order of a node ended, which may be the `primary` of a move.
    pub(super) fn note_promotion(
        &mut self,
        node: NodeId,
        order: OrderId,
        result: &Result<Done, OrderRefusal>,
    ) {
        let serves = |it: &Blocker| matches!(it, Blocker::PeerActive { .. });
        let came_early = match result {
            Err(OrderRefusal::Busy) => true,
            Err(OrderRefusal::Blocked { blockers, .. }) => blockers.iter().any(serves),
            _ => false,
        };
        if let Some(promotion) = &mut self.promotion
            && (promotion.node, promotion.order) == (node, order)
        {
            promotion.came_early = came_early;
        }
    }

    /// Gives the `primary` of a move again if it came too early and the `secondary` has ended since. Smaller seeds keep
    /// their runs: in those nobody checks how long guests wait.
    pub(super) fn promote_again(&mut self, view: &View) {
        let is_due = |it: &Promotion| it.came_early && view.held && self.plan.seed >= DAMAGE_FROM;
        if let Some(promotion) = self.promotion.filter(is_due) {
            self.end_move(promotion.node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::{MILLIS, SimTime};
    use crate::plan::{Fault, FaultWhat, Plan};

    /// A pair that prefers B, with voters that need up to 40 ms to record a vote.
    const SEED: u64 = 7_100_000_019_354;

    #[test]
    fn guests_are_served_soon_after_a_primary_that_came_before_the_secondary_had_ended() {
        // B refuses `primary` because it still carries out `secondary`, and A because a beacon says that B serves.
        for to in [NodeId::B, NodeId::A] {
            let fault = Fault {
                at: SimTime(8_831 * MILLIS),
                length: MILLIS,
                what: FaultWhat::Move {
                    from: NodeId::B,
                    to,
                },
            };
            let plan = Plan {
                ops: Vec::new(),
                faults: vec![fault],
                ..Plan::of_seed(SEED)
            };
            let outcome = World::new(plan, false).run();
            assert_eq!(outcome.violation, None, "moved to {to:?}");
            assert_eq!(outcome.figures.deadlines, 1, "the wait was checked");
        }
    }
}
