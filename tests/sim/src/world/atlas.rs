//! The fault atlas: which faults can cost a copy. It is about the plan alone, and asks no engine.
//!
//! The world calls a run over budget by what the nodes have recorded. If that were believed, an engine that writes off
//! a good replica would be excused by its own mistake. So such a run must have had the faults for it.

use replicator::types::NodeId;

use crate::checkers::Violation;
use crate::checkers::history::Must;
use crate::plan::{FaultWhat, Restored};

use super::World;

/// Which copies were struck in this run.
#[derive(Debug, Default)]
pub(super) struct Atlas {
    struck: [bool; 3],
    /// A copy that counted as lost, and so excused the run, although nothing had struck it.
    written_off: Option<NodeId>,
}

impl Atlas {
    pub(super) fn has_struck(&self, node: NodeId) -> bool {
        self.struck[node.index()]
    }

    /// A fault begins.
    pub(super) fn note(&mut self, what: &FaultWhat) {
        let ruined = match what {
            FaultWhat::Restore(Restored::Both { .. }) => [Some(NodeId::A), Some(NodeId::B)],
            FaultWhat::Restore(Restored::Data(node) | Restored::Metadata(node)) => {
                [Some(*node), None]
            }
            _ => [ruined_by(what), None],
        };
        for node in ruined.into_iter().flatten() {
            self.struck[node.index()] = true;
        }
    }
}

/// The node whose copy may be gone for good after this fault. Every fault is named, so that none is forgotten.
fn ruined_by(what: &FaultWhat) -> Option<NodeId> {
    use FaultWhat as F;
    match what {
        // The disk fails, or is silent for longer than the disk timeout.
        F::DiskError { node, .. }
        | F::MetaError { node, .. }
        | F::DiskStall { node, .. }
        | F::DiskHang { node, .. }
        | F::SlowFlush { node, .. }
        // An operator takes it from the Primary, which records it as failed.
        | F::GiveUpDisk(node)
        // It is another disk, or an older one.
        | F::Exchange { node, .. }
        | F::Swap { node, .. }
        | F::PutBack(node) => Some(*node),
        // Processes, hosts and voter stores.
        F::Kill(_) | F::KillAtView { .. } | F::Power(_) | F::PowerInWrite { .. } | F::Pause(_)
        | F::Forget(_) | F::StoreFull(_) | F::StoreStall { .. }
        // The network.
        | F::Cut(_) | F::Mute(_) | F::Late { .. } | F::Slow { .. } | F::Reset | F::Narrow { .. }
        | F::FlipBit(_) | F::Impair { .. }
        // What a disk gets over, or a verify repairs.
        | F::BadCopy { .. } | F::DiskAway(_) | F::Rot { .. } | F::LoseWrite { .. }
        // Orders.
        | F::Backup(_) | F::Detach(_) | F::DetachAtView(_) | F::Hurry(_)
        | F::Stop(_) | F::HoldResync(_) | F::PaceResync { .. } | F::Invalidate(_) | F::Verify { .. }
        | F::Grow { .. } | F::NameVolume(_) | F::SuspendIo(_) | F::MoveAway(_) | F::Move { .. }
        | F::Disconnect(_) | F::Promote(_) | F::Hasty { .. } | F::Force(_) | F::Fenced(_)
        | F::Configure { .. } | F::Readmit { .. } | F::Automation { .. }
        // NBD clients.
        | F::Rude(_)
        // Bad frames and datagrams, other versions.
        | F::Wire(_)
        | F::BackupArbitrator | F::RemoveVolume(_)
        // The pair must settle all the same.
        | F::Beyond(_)
        // See `Atlas::note`.
        | F::Restore(_)
        // These become other faults before they begin.
        | F::Strike { .. } | F::OnCue { .. } => None,
    }
}

impl World {
    /// The run is over budget, because the copies of these nodes are lost.
    pub(super) fn exceed_budget(&mut self, lost: impl IntoIterator<Item = NodeId>) {
        self.over_budget = true;
        let atlas = &mut self.atlas;
        let spared = lost.into_iter().find(|node| !atlas.struck[node.index()]);
        atlas.written_off = atlas.written_off.or(spared);
    }

    /// The pair has not settled, and is excused. Each copy that counts as lost must have been struck, and one that
    /// counts and was spared must have what was flushed.
    pub(super) fn watch_over_budget(&mut self) {
        if let Some(node) = self.atlas.written_off {
            let detail = format!("nothing struck the copy of {node:?}: {}", self.who_waits());
            return self.fail(Violation::new("only faults exceed the budget", detail));
        }
        for node in [NodeId::A, NodeId::B] {
            let view = self.writer.newest();
            if view.is_some_and(|it| it.in_sync.contains(node)) && !self.atlas.struck[node.index()]
            {
                let checked = self.check_image_for(node, Must::FlushedOn(node));
                self.check(checked);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_that_nothing_struck_excuses_no_run() {
        let is_excused = |lost: &[NodeId]| {
            let mut world = World::quiet(Vec::new());
            world.atlas.note(&FaultWhat::PutBack(NodeId::A));
            world.atlas.note(&FaultWhat::Power(NodeId::B));
            world.exceed_budget(lost.iter().copied());
            world.watch_over_budget();
            world.violation.is_none()
        };
        assert!(is_excused(&[NodeId::A]));
        assert!(!is_excused(&[NodeId::A, NodeId::B]));
    }
}
