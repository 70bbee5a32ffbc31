//! The first promotion of a resource, which the production policy allows or refuses.
//!
//! Data that a disk holds before count as an acknowledged and flushed write, so every checker protects them.

use replicator::types::NodeId;
use twinblk_policy::first_promotion::{self, NewDisk, PeerDisks};

use crate::checkers::history::{Covers, Effect};
use crate::stamp::{self, CELLS_PER_BLOCK};
use crate::world::World;

use super::DATA_NODES;

/// The block that holds the data.
const BLOCK: u64 = 0;

impl World {
    /// Writes to the disk that the story names, before any daemon runs.
    pub(super) fn put_old_data(&mut self) {
        let Some(node) = self.stage.setup.data_on else {
            return;
        };
        let first = BLOCK * CELLS_PER_BLOCK;
        let write = (self.history).invoke(self.now, Effect::Data, first, CELLS_PER_BLOCK);
        let content = stamp::fill(write, first, CELLS_PER_BLOCK);
        self.node(node).data.write(BLOCK, Some(content), true);
        let covers = Some(Covers::Only(node));
        (self.history.acknowledge(self.now, write, covers)).expect("nothing has served yet");
    }

    /// The operator tries `primary` on A, and then on B. Returns the first node that does not refuse.
    pub(in crate::world) fn first_primary(&self) -> Option<NodeId> {
        let disk = |node| NewDisk {
            disk: "/dev/data".to_owned(),
            content: (self.stage.setup.data_on == Some(node)).then(|| "data".to_owned()),
            likeness: None,
            still_zeroes: self.plan.options.zero_proven.then_some(true),
            volume_bytes: self.volume_blocks().bytes().0,
        };
        DATA_NODES.into_iter().find(|node| {
            let there = PeerDisks::Listed(vec![disk(node.peer())]);
            first_promotion::decide(Some(&[disk(*node)]), &there, false).is_ok()
        })
    }
}
