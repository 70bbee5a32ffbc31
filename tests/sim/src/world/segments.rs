//! An inner volume grows, or a volume leaves by a tombstone (docs/dev/design.md#growing-adding-and-removing).
//!
//! Either joins the row like a further volume (`volumes.rs`). Here are the orders that an engine must refuse meanwhile.

use replicator::engine::AdminRequest;
use replicator::types::{BlockCount, NodeId, VolumeRow};

use super::World;
use crate::checkers::Violation;

impl World {
    /// The row of this run, if it gets a segment that is not a further volume.
    fn segmented(&self) -> Option<&VolumeRow> {
        self.plan
            .options
            .joined
            .as_ref()
            .filter(|it| !it.is_plain())
    }

    /// Where the tombstone of this run starts.
    pub(super) fn tombstone(&self) -> Option<u64> {
        let row = self.segmented().filter(|it| it.growing().is_none())?;
        Some(row.last_start().0)
    }

    /// Tries to drop the removed volume from the files, and to cut the last volume off although a segment follows it.
    pub(super) fn order_past_segments(&mut self) {
        for node in [NodeId::A, NodeId::B] {
            self.release_disk(node);
        }
        let row = self.segmented().filter(|_| self.has_joined());
        let to = row.map(|it| BlockCount(it.start(it.last_place()).0));
        let newest = self.writer.newest().map(|it| (it.primary, it.number));
        if let Some((to, (primary, view))) = to.zip(newest) {
            self.admin(primary, AdminRequest::Shorten { to, view });
        }
    }

    /// `adjust` with a file that lacks the volume of the tombstone, whether a view has that or not.
    pub(super) fn release_disk(&mut self, node: NodeId) {
        let target = &self.nodes[node.index()];
        let row = self
            .segmented()
            .filter(|it| **it == target.row && target.engine().is_some());
        let without_disk = |row: &VolumeRow| {
            let place = row.place_of(row.last_start());
            // The checkers go on reading a released disk, so it has to be the right one.
            let is_own = !target.exchanged.is_exchanged(place);
            row.clone().without_disk(place).filter(|_| is_own)
        };
        let Some(row) = row.and_then(without_disk) else {
            return;
        };
        self.take_row(node, row);
        self.watch_segments();
    }

    /// A view was decided, or a file has changed.
    pub(super) fn watch_segments(&mut self) {
        let size = self.newest_size();
        let is_forced = self.writer.newest().is_some_and(|it| it.forced);
        let mut nodes = self.nodes.iter().filter(|_| !is_forced);
        if let Some(node) = nodes.find(|it| !it.row.has_disks_for(BlockCount(size))) {
            let detail = format!("{:?} drops the writes to a volume of the view", node.id);
            self.fail(Violation::new(
                "a disk is released after its volume",
                detail,
            ));
        }
        if self
            .tombstone()
            .is_some_and(|at| size > at + VolumeRow::TOMBSTONE.0)
        {
            let detail = format!("the view has {size} blocks");
            self.fail(Violation::new("a tombstone joins alone", detail));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::{MILLIS, SECS, SimTime};
    use crate::plan::{Fault, FaultWhat, HASTE_FROM, Plan};

    /// In the row of this seed, the volume in place 1 gets a tombstone.
    const SEED: u64 = 28_059_308_999_219;

    #[test]
    fn a_disk_is_either_released_or_exchanged() {
        for is_released_first in [true, false] {
            let mut plan = Plan::of_seed(SEED);
            let to = plan.options.device_blocks;
            let fault = |at, length, what| Fault {
                at: SimTime(at * SECS),
                length,
                what,
            };
            plan.faults = vec![
                fault(1, 9 * SECS, FaultWhat::NameVolume(NodeId::A)),
                fault(1, 9 * SECS, FaultWhat::NameVolume(NodeId::B)),
                fault(2, MILLIS, FaultWhat::Grow { to }),
                fault(3, 5 * SECS, FaultWhat::Detach(NodeId::B)),
            ];
            (plan.seed, plan.ops) = (HASTE_FROM, Vec::new());
            let mut world = World::new(plan, false);
            world.begin();
            world.run_until(SimTime(4 * SECS));
            assert!(world.has_joined());
            if is_released_first {
                world.release_disk(NodeId::B);
            }
            world.exchange(NodeId::B, 1, true);
            world.release_disk(NodeId::B);
            let node = world.node(NodeId::B);
            let is_released = node.row.disk_places().all(|place| place != 1);
            assert_eq!(
                (is_released, node.exchanged.is_foreign),
                (is_released_first, !is_released_first)
            );
        }
    }
}
