//! `volume del`: the last volume leaves a resource that is held, or whose other volumes are in use
//! (docs/dev/design.md#growing-adding-and-removing).
//!
//! Once a view without it is decided, no guest is shown it again. The other checkers see to it that the other volumes
//! keep their data, and that no node is refused, whether its file still names the volume or not.

use replicator::engine::AdminRequest;
use replicator::types::{BlockCount, ConnectionState, DiskState, InSync, NodeId, View};
use twinblk_quorum::controller::Command;

use crate::checkers::Violation;
use crate::clock::MICROS;
use crate::plan::{Fault, FaultWhat, OPTIONS_FROM};
use crate::stamp::CELLS_PER_BLOCK;

use super::World;

const DATA_NODES: [NodeId; 2] = [NodeId::A, NodeId::B];
/// Longer than a request takes from its guest to the engine.
const DETACHED_FOR: u64 = 100 * MICROS;

impl World {
    /// Gives the order, if the daemon would: both nodes are connected and up to date.
    pub(super) fn remove_volume(&mut self, node: NodeId) {
        let is_ready = |node: NodeId| {
            let shown = self.nodes[node.index()].engine().map(|it| it.snapshot());
            shown.is_some_and(|it| {
                it.disk == DiskState::UpToDate && it.connection == ConnectionState::Connected
            })
        };
        let row = &self.plan.options.row;
        let can_be = row.is_several() && DATA_NODES.into_iter().all(is_ready);
        let newest = self
            .writer
            .newest()
            .filter(|_| can_be && !self.has_joined());
        let may_leave =
            |it: &&View| it.in_sync == InSync::BOTH && (it.held || self.plan.seed >= OPTIONS_FROM);
        let Some(view) = newest.filter(may_leave) else {
            return;
        };
        let (blocks, about) = (row.start(row.last_place()).0, view.number);
        self.removed_from = Some(blocks);
        if view.held {
            self.order(node, Command::Shorten { blocks, about });
        } else {
            let (to, primary, view) = (BlockCount(blocks), view.primary, about);
            self.admin(primary, AdminRequest::Shorten { to, view });
        }
    }

    /// The first block that guests do not ask for any more, since its volume is about to leave. What they asked for a
    /// moment ago may still be under way then.
    pub(super) fn detached_from(&self) -> Option<u64> {
        let is_near = |it: &Fault| {
            matches!(it.what, FaultWhat::RemoveVolume(_)) && it.at <= self.now.plus(DETACHED_FOR)
        };
        let row = &self.plan.options.row;
        let is_detached = self.plan.seed >= OPTIONS_FROM
            && row.is_several()
            && self.plan.faults.iter().any(is_near);
        is_detached.then(|| row.start(row.last_place()).0)
    }

    /// Where the resource ends, if a volume has left it.
    fn shortened_to(&self) -> Option<u64> {
        self.removed_from.filter(|it| *it == self.newest_size())
    }

    /// A view was decided. Nothing is promised about the data of a volume that has left.
    pub(super) fn note_removal(&mut self) {
        if let Some(blocks) = self.shortened_to() {
            self.largest = self.largest.min(blocks);
            let end = self.device_blocks().0 * CELLS_PER_BLOCK;
            self.history.disown(blocks * CELLS_PER_BLOCK..end);
        }
    }

    /// The operator deletes the volume from the files, if both nodes have recorded that it has left.
    pub(super) fn unname_removed(&mut self) {
        let Some(blocks) = self.shortened_to() else {
            return;
        };
        let has_recorded = |node: NodeId| {
            let committed = self.nodes[node.index()].record().committed;
            committed.is_some_and(|view| view.size_blocks == blocks)
        };
        if DATA_NODES.into_iter().all(has_recorded) {
            for node in DATA_NODES {
                self.take_row(node, self.plan.options.row.up_to(BlockCount(blocks)));
            }
        }
    }

    /// A guest sees the size of the resource.
    pub(super) fn watch_removed(&mut self, node: NodeId, size: u64) {
        if let Some(blocks) = self.shortened_to().filter(|blocks| size > *blocks) {
            let detail = format!("{node:?} shows {size} blocks, and the view has {blocks}");
            self.fail(Violation::new("a removed volume is not served", detail));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{COMPLETE_FROM, Plan};

    #[test]
    fn a_volume_leaves_the_view_and_the_files_and_may_not_be_shown_again() {
        let removes = |plan: &Plan| {
            let mut faults = plan.faults.iter();
            faults.any(|it| matches!(it.what, FaultWhat::RemoveVolume(_)))
        };
        let plans = (COMPLETE_FROM..).map(Plan::of_seed).filter(removes);
        let mut ends = plans.take(8).map(|plan| {
            let mut world = World::new(plan, false);
            world.begin();
            world.run_until(world.plan.options.safety);
            assert_eq!(world.violation, None);
            world
        });
        let mut world = ends
            .find(|it| it.nodes[0].row != it.plan.options.row)
            .unwrap();
        world.watch_size(NodeId::A, world.plan.options.volume_blocks);
        assert!(world.violation.is_some());
    }
}
