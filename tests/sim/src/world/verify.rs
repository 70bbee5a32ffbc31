//! Silent corruption, and the online verify that must find it, all of it and nothing else.
//!
//! Bytes change below an engine only where no request of the plan goes, so that no other checker is affected. A disk
//! loses only the last write of a block that nobody reads, or puts it where no request goes.
//! At the end a verify with repair must find exactly what differs, and the replicas must be equal after it.

use std::collections::BTreeSet;

use replicator::engine::{AdminRequest, Engine, VerifyEnd, VerifyOrder, VerifyReport};
use replicator::types::{NodeId, Payload, Role};

use crate::checkers::{Violation, dirty};
use crate::disk::{Content, PAGE_LEN};
use crate::plan::VERIFIES_FROM;
use crate::stamp::{CELLS_PER_BLOCK, Value};

use super::World;
use super::watch::cell_of;

/// What is known of rot and of verifies.
#[derive(Debug, Default)]
pub(super) struct Verified {
    /// Blocks that ever changed below an engine.
    pub(super) rotten: BTreeSet<u64>,
    /// The last verify of the run.
    last: Last,
}

#[derive(Debug, Default)]
enum Last {
    #[default]
    Wanted,
    /// It must find these blocks.
    Running(Vec<u64>),
    Done,
}

impl World {
    pub(super) fn rot(&mut self, node: NodeId, block: u64) {
        let page = Payload::from(vec![0xbd; PAGE_LEN]);
        self.change_silently(node, block, Some(page));
    }

    pub(super) fn change_silently(&mut self, node: NodeId, block: u64, content: Content) {
        self.node(node).data.write(block, content, true);
        self.verified.rotten.insert(block);
    }

    /// The pages that a write changes, which are not always those that it was meant for. An exchanged disk loses
    /// nothing, since it must be copied in full.
    pub(super) fn stored(
        &mut self,
        node: NodeId,
        mut pages: Vec<(u64, Content)>,
    ) -> Vec<(u64, Content)> {
        let target = &mut self.nodes[node.index()];
        let strays = &mut target.broken.strays;
        let lost = pages.iter().position(|(page, content)| {
            let value = || cell_of(content, page * CELLS_PER_BLOCK);
            strays.contains_key(page) && matches!(value(), Value::Written(_))
        });
        let Some(at) = lost.filter(|_| !target.exchanged.is_foreign) else {
            return pages;
        };
        let (page, content) = pages.remove(at);
        let lands_at = strays.remove(&page).flatten();
        pages.extend(lands_at.map(|other| (other, content)));
        let changed = lands_at.into_iter().chain([page]);
        self.verified.rotten.extend(changed);
        let first = page * CELLS_PER_BLOCK;
        self.history.disown(first..first + CELLS_PER_BLOCK);
        self.trace.say(self.now, || {
            format!("{node:?} disk: the data of block {page} are lost, or at {lands_at:?}")
        });
        pages
    }

    pub(super) fn is_rotten(&self, block: u64) -> bool {
        self.verified.rotten.contains(&block)
    }

    /// A verify may find only blocks that changed below the engines, and the last one must find and repair
    /// all that differ.
    pub(super) fn watch_verified(&mut self, node: NodeId, report: &VerifyReport) {
        let told: Vec<u64> = report
            .ranges
            .iter()
            .flat_map(|range| range.iter())
            .map(|block| block.0)
            .collect();
        let invented = told.iter().find(|block| !self.is_rotten(**block));
        if let Some(block) = invented {
            let detail = format!("{node:?} finds block {block} to differ: {report:?}");
            self.fail(Violation::new("verify is true", detail));
        }
        let Last::Running(expected) = &self.verified.last else {
            return;
        };
        let done = matches!(report.end, Some((_, VerifyEnd::Done)));
        // A report has room for only so many places.
        let is_cut = expected.len() > Engine::VERIFY_RANGES_MAX
            && told.len() >= Engine::VERIFY_RANGES_MAX
            && told.iter().all(|block| expected.contains(block));
        let found =
            (*expected == told || is_cut) && report.differing_blocks == expected.len() as u64;
        // A block that one disk cannot read is repaired from the other, unless that cannot either.
        let mended = (report.repaired_blocks.checked_sub(report.differing_blocks))
            .is_some_and(|further| further <= report.unreadable_blocks);
        if done && !(found && mended) {
            let detail = format!("{expected:?} differ, and {node:?} finds {report:?}");
            self.fail(Violation::new("verify is complete", detail));
        }
        self.verified.last = if done { Last::Done } else { Last::Wanted };
    }

    /// Whether the settled pair was verified; begins that if not.
    pub(super) fn is_verified_at_end(&mut self) -> bool {
        if self.plan.seed < VERIFIES_FROM {
            return true;
        }
        match self.verified.last {
            Last::Done => true,
            Last::Running(_) => false,
            Last::Wanted => {
                self.verify_at_end();
                false
            }
        }
    }

    fn verify_at_end(&mut self) {
        let serves = |node: &NodeId| {
            let engine = self.nodes[node.index()].engine();
            engine.is_some_and(|engine| engine.role() == Role::Primary)
        };
        let Some(primary) = [NodeId::A, NodeId::B].into_iter().find(serves) else {
            return;
        };
        let [a, b] = [&self.nodes[0].data, &self.nodes[1].data];
        let unequal = dirty::unequal(a, b).filter(|page| self.is_inside(*page));
        self.verified.last = Last::Running(unequal.collect());
        let order = VerifyOrder::Start { repair: true };
        self.admin(primary, AdminRequest::Verify(order));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::history::Effect;
    use crate::clock::SimTime;
    use crate::plan::{DAMAGE_FROM, Plan};
    use crate::stamp;

    #[test]
    fn a_disk_puts_a_write_in_a_wrong_place_once_and_both_blocks_may_differ_then() {
        let mut world = World::new(Plan::of_seed(DAMAGE_FROM), false);
        let history = &mut world.history;
        let write = history.invoke(SimTime(1), Effect::Data, 0, CELLS_PER_BLOCK);
        let asked = || vec![(0, Some(stamp::fill(write, 0, CELLS_PER_BLOCK)))];
        world.node(NodeId::A).broken.strays.insert(0, Some(3));
        let stored = world.stored(NodeId::A, asked());
        assert_eq!(stored, [(3, asked()[0].1.clone())]);
        assert!(world.is_rotten(0) && world.is_rotten(3));
        assert_eq!(world.stored(NodeId::A, asked()), asked());
    }
}
