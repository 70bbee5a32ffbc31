//! What takeovers cost, by the answers that guests got and by the disk that serves next. No excuse counts here.
//!
//! A takeover is *lossless* if its Primary begins to serve from a disk that lacks none of the writes which were
//! acknowledged in the whole run. It is *losing* if that disk lacks one which the disk of the previous activation did
//! not lack. It is neither if its node never serves, or if only older losses show.

use std::collections::BTreeSet;

use replicator::types::{NodeId, View};

use crate::checkers::Violation;
use crate::stamp::{CELLS_PER_BLOCK, WriteNr};

use super::World;
use super::watch::cell_of;

#[derive(Debug, Default)]
pub(super) struct Tally {
    /// The node that has taken over, and has not served since.
    pub(super) successor: Option<NodeId>,
    /// The cells that lacked an acknowledged write when the last activation began, each with the newest such write.
    missing: BTreeSet<(u64, WriteNr)>,
}

impl World {
    /// A Primary begins to serve in `view`, and its disk has just been checked for all that is demanded.
    pub(super) fn tally(&mut self, node: NodeId, view: &View) {
        if view.primary != node {
            return;
        }
        // Otherwise that check has looked for every acknowledged write.
        let must_look = self.history.has_excused() || self.violation.is_some();
        let missing = match must_look {
            true => self.missing_on(node),
            false => BTreeSet::new(),
        };
        let known = core::mem::replace(&mut self.tally.missing, missing);
        if self.tally.successor.take() != Some(node) {
            return;
        }
        let missing = &self.tally.missing;
        self.figures.lossless += u64::from(missing.is_empty());
        let mut lost = missing.difference(&known).peekable();
        self.figures.losing += u64::from(lost.peek().is_some());
        let is_single = self.deadlines.only.is_some() && !self.healed;
        // Not what a disk has dropped without an error, or what has left with its volume.
        let is_owed = |block| self.is_inside(block) && !self.is_rotten(block);
        let owed = lost.find(|(cell, _)| is_owed(cell / CELLS_PER_BLOCK));
        if let Some(&(cell, write)) = owed.filter(|_| self.is_under_c() && is_single) {
            self.figures.losing_c += 1;
            let writes = self.history.tell(cell);
            let detail = format!("cell {cell} of {node:?} lacks {write:?}; {writes}");
            self.fail(Violation::new("one failure loses nothing under C", detail));
        }
    }

    pub(super) fn missing_on(&self, node: NodeId) -> BTreeSet<(u64, WriteNr)> {
        let data = &self.nodes[node.index()].data;
        let lacks = |cell| {
            let value = cell_of(data.current(cell / CELLS_PER_BLOCK), cell);
            Some((cell, self.history.lacked(cell, value)?))
        };
        self.history.touched().filter_map(lacks).collect()
    }
}

#[cfg(test)]
mod tests {
    use replicator::types::ReplicationProtocol;

    use super::*;
    use crate::checkers::history::Effect;
    use crate::clock::{SECS, SimTime};

    /// The figures after three takeovers. After the first a write was acknowledged that no disk has, and was excused.
    fn figures(is_single: bool) -> ([u64; 3], bool) {
        let mut world = World::quiet(Vec::new());
        world.plan.options.protocol = ReplicationProtocol::C;
        world.run_until(SimTime(5 * SECS));
        let view = *world.writer.newest().unwrap();
        let take_over = |world: &mut World| {
            world.tally.successor = Some(view.primary);
            world.tally(view.primary, &view);
        };
        take_over(&mut world);
        let write = world.history.invoke(world.now, Effect::Data, 0, 1);
        world.history.acknowledge(world.now, write, None).unwrap();
        world.history.power_cut(world.now, |_| Vec::new()).unwrap();
        world.deadlines.only = is_single.then_some(0);
        take_over(&mut world);
        take_over(&mut world);
        let it = world.figures;
        let counts = [it.lossless, it.losing, it.losing_c];
        (counts, world.violation.is_some())
    }

    #[test]
    fn an_excused_loss_is_counted_once_and_no_later_takeover_is_lossless() {
        assert_eq!(figures(false), ([1, 1, 0], false));
        assert_eq!(figures(true), ([1, 1, 1], true));
    }
}
