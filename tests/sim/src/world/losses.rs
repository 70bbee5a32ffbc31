//! Whether guests are told when the last copy of acknowledged writes is lost (R17).
//!
//! A view marked lossy tells them. Without one, whatever the faults were, the disk that serves must hold everything.
//! One case is excused (docs/dev/design.md#the-last-replica): the process died before the metadata or the voter store
//! could record that a disk lost its cache.

use replicator::types::{DiskState, NodeId, View};

use crate::clock::{SECS, SimTime};
use crate::plan::{Fault, FaultWhat};
use crate::stamp::CELLS_PER_BLOCK;

use super::World;
use super::watch::{cell_of, on_replica};

/// A voter store that works has recorded a loss after this time: a write takes it 40 ms, and a few may wait.
const RECORDED_WITHIN: u64 = SECS;

/// A disk that lost its cache in a flush that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LostCache {
    at: SimTime,
    /// Number of the process that noticed it.
    noticed_by: u32,
    /// There was no time or no place to record it before that process died, so the node cannot know.
    is_forgotten: bool,
}

impl LostCache {
    pub(super) fn new(at: SimTime, noticed_by: u32) -> Self {
        Self {
            at,
            noticed_by,
            is_forgotten: false,
        }
    }

    /// What is left of it after a boot. The new boot tells of a loss only if the replica was open, and one whose loss was
    /// forgotten may have been closed in order since.
    pub(super) fn after_boot(self) -> Option<Self> {
        self.is_forgotten.then_some(self)
    }
}

impl World {
    /// A Primary begins to serve in `view`.
    pub(super) fn watch_loss(&mut self, node: NodeId, view: &View) {
        if view.primary != node {
            // It was replaced meanwhile, and can answer nothing.
            return;
        }
        let lost_cache = self.node(node).lost_cache.take();
        self.node(node.peer()).lost_cache = None;
        if view.lossy || lost_cache.is_some_and(|it| it.is_forgotten) {
            return self.history.tell_loss();
        }
        if !view.in_sync.contains(node) {
            // It serves from its peer's disk: what guests read there is checked.
            return;
        }
        let target = self.node(node);
        if target.engine().map(|it| it.disk_state()) == Some(DiskState::Failed) {
            // It failed before the activation was recorded, and answers nothing until the next one.
            target.lost_cache = lost_cache;
            return;
        }
        let data = &self.nodes[node.index()].data;
        let checked = self.history.touched().try_for_each(|cell| {
            let value = cell_of(data.current(cell / CELLS_PER_BLOCK), cell);
            self.history.check_told(cell, value, self.now, self.now)
        });
        self.check(checked.map_err(|violation| on_replica(node, violation)));
    }

    /// The node's process has died, or is about to attach its disk: does anything durable say that the disk lost its
    /// cache? After a power cut the new boot says it. The process that noticed the loss remembers it without a record.
    pub(super) fn look_for_record(&mut self, node: NodeId) {
        let target = &self.nodes[node.index()];
        let Some(lost) = target.lost_cache else {
            return;
        };
        let is_remembered = target.process.is_some() && target.life == lost.noticed_by;
        if !is_remembered && !self.is_loss_recorded(node) && self.could_not_record(node, lost.at) {
            self.node(node).lost_cache = Some(LostCache {
                is_forgotten: true,
                ..lost
            });
        }
    }

    /// Whether the node can vouch for the writes that it has not flushed. After an error of its disk it cannot, even if
    /// the cache has survived (D2). Its record of that is believed only if a fault has struck that disk.
    pub(super) fn vouches_for_cache(&self, node: NodeId) -> bool {
        let has_failed = self.atlas.has_struck(node) && self.is_loss_recorded(node);
        !self.nodes[node.index()].tainted && !has_failed
    }

    fn is_loss_recorded(&self, node: NodeId) -> bool {
        let target = &self.nodes[node.index()];
        let loaded = self.load_metadata(node);
        let known = loaded.as_ref().as_ref().ok();
        let is_other_boot = known.is_none_or(|it| {
            let superblock = it.superblock.current();
            superblock.boot_id != target.boot_id
        });
        is_other_boot || target.record().cache_lost().is_some() || self.is_marked_failed(node)
    }

    /// Whether the loss was only a moment ago, or the node's voter store could not keep a record since.
    fn could_not_record(&self, node: NodeId, lost_at: SimTime) -> bool {
        let hinders = |fault: &Fault| {
            let hit = match fault.what {
                FaultWhat::Pause(hit)
                | FaultWhat::Forget(hit)
                | FaultWhat::StoreFull(hit)
                | FaultWhat::StoreStall { node: hit, .. } => hit,
                _ => return false,
            };
            hit == node && fault.at <= self.now && fault.at.plus(fault.length) >= lost_at
        };
        self.now <= lost_at.plus(RECORDED_WITHIN) || self.plan.faults.iter().any(hinders)
    }
}

#[cfg(test)]
mod tests {
    use replicator::types::{
        Ballot, DataGeneration, InSync, ViewCause, ViewNumber, VoterId, VoterSet,
    };

    use super::*;
    use crate::checkers::history::Effect;
    use crate::checkers::writer::Accepted;
    use crate::clock::MILLIS;
    use crate::plan::{DAMAGE_FROM, Plan};

    /// Whether A, the only copy, may serve without an acknowledged write. Its disk lost that in a failed flush. Nothing
    /// recorded this, and the process died so much later, or attaches the disk again.
    fn may_serve(lossy: bool, after: u64, lives: bool) -> bool {
        let mut plan = Plan::of_seed(DAMAGE_FROM);
        plan.faults.clear();
        let mut world = World::new(plan, false);
        world.create_metadata();
        if lives {
            world.start(NodeId::A);
        }
        let view = View {
            number: ViewNumber(1),
            primary: NodeId::A,
            in_sync: InSync::only(NodeId::A),
            data_generation: DataGeneration(1),
            replicas: [None, None],
            voters: VoterSet([Some(VoterId(1)), Some(VoterId(2)), Some(VoterId(3))]),
            size_blocks: 8,
            held: false,
            lossy,
            forced: false,
            cause: ViewCause::Recovered,
        };
        let ballot = Ballot {
            round: 1,
            node: NodeId::A.raw(),
            incarnation: 1,
        };
        for (node, voter) in [(NodeId::A, VoterId(1)), (NodeId::B, VoterId(2))] {
            let accepted = Accepted {
                voter,
                ballot,
                view,
            };
            world.writer.note_accepted(node, accepted).unwrap();
        }
        let history = &mut world.history;
        let write = history.invoke(SimTime(1), Effect::Data, 0, CELLS_PER_BLOCK);
        history.acknowledge(SimTime(2), write, None).unwrap();
        history.power_cut(SimTime(3), |_| Vec::new()).unwrap();
        // The new metadata name no boot, as if that was this one.
        world.node(NodeId::A).boot_id = 0;
        let life = world.node(NodeId::A).life;
        world.node(NodeId::A).lost_cache = Some(LostCache::new(SimTime(3), life));
        world.now = SimTime(3).plus(after);
        world.look_for_record(NodeId::A);
        world.watch_serving(NodeId::A);
        world.violation.is_none()
    }

    #[test]
    fn the_only_copy_says_what_it_lost_unless_nothing_could_record_it() {
        assert!(may_serve(true, 2 * SECS, false));
        assert!(!may_serve(false, 2 * SECS, false));
        assert!(may_serve(false, MILLIS, false), "killed at once");
        assert!(!may_serve(false, MILLIS, true), "the process knows it");
    }
}
