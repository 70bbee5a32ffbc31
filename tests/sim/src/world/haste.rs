//! Operators in haste, and what the daemon does with a resource that goes down and comes back in one process: it lets
//! go of the disk, and attaches it before the next `up`.

use replicator::engine::{AdminRequest, Input};
use replicator::types::time::Duration;
use replicator::types::{DiskState, NodeId};
use twinblk_quorum::controller::Command;

use crate::plan::{COMPLETE_FROM, FaultWhat, HastyOrder};

use super::World;

impl World {
    /// Gives an order that is given up after `within` nanoseconds.
    pub(super) fn order_in_haste(&mut self, node: NodeId, order: HastyOrder, within: u64) {
        let what = match order {
            HastyOrder::Primary => {
                self.note_choice(node, node);
                Command::Primary
            }
            HastyOrder::Move => {
                self.note_choice(node, node.peer());
                Command::Move
            }
            HastyOrder::Secondary => {
                self.promotion = None;
                Command::Secondary
            }
            HastyOrder::Down => Command::Down,
            HastyOrder::Up if self.may_come_up(node) => Command::Up,
            HastyOrder::Up => return,
        };
        self.order_within(node, what, Duration::from_nanos(within));
    }

    /// The operator leaves: what was demoted serves again. What is down is brought up at the next turn of another one.
    pub(super) fn end_haste(&mut self, node: NodeId, order: HastyOrder) {
        let is_held = self.writer.newest().is_some_and(|view| view.held);
        if order == HastyOrder::Secondary && is_held {
            self.end_move(node);
        }
    }

    /// Whether an operator wants the resource to stay down on this node for now.
    pub(super) fn is_kept_down(&self, node: NodeId) -> bool {
        let mut faults = self.active_faults.iter();
        faults.any(|nr| match self.plan.faults[*nr].what {
            FaultWhat::Hasty {
                node: on, order, ..
            } => on == node && order == HastyOrder::Down,
            _ => false,
        })
    }

    /// An order was carried out: `down` ends with the release of the disk.
    pub(super) fn follow_order(&mut self, node: NodeId, done: Command) {
        if done != Command::Down {
            return;
        }
        let tells_once = self.plan.seed >= COMPLETE_FROM;
        if let Some(side) = self.node(node).engine_side() {
            let had_left = side.has_left;
            (side.has_left, side.attach_wanted) = (true, false);
            // Told again, it could hear of it after the next attach, which in the daemon takes the same queue.
            if had_left && tells_once {
                return;
            }
        }
        for request in [AdminRequest::Disconnect, AdminRequest::Detach] {
            self.tell_engine(node, Input::Admin(request));
        }
    }

    /// Whether `up` may be ordered: after a `down` the disk is attached first, once the engine has let go of it.
    pub(super) fn may_come_up(&mut self, node: NodeId) -> bool {
        let Some(side) = self.node(node).engine_side() else {
            return true;
        };
        let (has_left, disk) = (side.has_left, side.engine.disk_state());
        if has_left && disk == DiskState::Diskless {
            self.want_attach(node);
        }
        !has_left
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::{MILLIS, SECS, SimTime};
    use crate::plan::Fault;

    #[test]
    fn a_resource_goes_down_and_comes_back_in_one_process() {
        for node in [NodeId::A, NodeId::B] {
            let what = FaultWhat::Hasty {
                node,
                order: HastyOrder::Down,
                within: 2 * SECS,
            };
            let mut world = World::quiet(vec![Fault {
                at: SimTime(3 * SECS),
                length: 2 * SECS,
                what,
            }]);
            for (end, is_up) in [(2900, true), (4900, false), (8900, true)] {
                world.run_until(SimTime(end * MILLIS));
                let target = &world.nodes[node.index()];
                let disk = target.engine().map(|it| it.disk_state());
                let is_there = disk.is_some_and(|it| it != DiskState::Diskless);
                let found = (target.record().up, is_there, target.starts);
                assert_eq!(found, (is_up, is_up, 1), "{node:?} after {end} ms");
            }
            assert_eq!(world.violation, None);
        }
    }
}
