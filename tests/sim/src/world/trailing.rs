//! Whether a peer outside the view keeps the order of writes while it is whole.
//!
//! While blocks are marked it has half a copy, and nothing is promised. From then until the Add it has a whole, if old,
//! copy that an operator may force to serve. So it begins no write without those that were answered, with no block
//! marked, before that write was made. Only writes within one block are remembered for this.

use replicator::types::{BlockIndex, BlockRange, InSync, NodeId, Role};

use crate::checkers::Violation;
use crate::stamp::{CELLS_PER_BLOCK, Value, WriteNr};

use super::World;

impl World {
    /// A guest got an answer to a write.
    pub(super) fn note_trailing(&mut self, node: NodeId, write: WriteNr) {
        // Of a request in several parts, some may have ended while blocks were still marked.
        let cells = self.history.cells_of(write);
        let is_one_part = cells.start / CELLS_PER_BLOCK == (cells.end - 1) / CELLS_PER_BLOCK;
        if is_one_part && self.has_whole_peer_outside(node) {
            self.trailing.push(write);
        }
    }

    /// A node's disk begins to write data that begin with `value`.
    pub(super) fn watch_trailing(&mut self, node: NodeId, value: Value) {
        let primary = self.writer.newest().map(|view| view.primary);
        let (Value::Written(write), true) = (value, primary != Some(node)) else {
            return;
        };
        if !self.has_whole_peer_outside(node.peer()) {
            return self.trailing.clear();
        }
        // They are in the order of their answers.
        let history = &self.history;
        let known = self
            .trailing
            .partition_point(|it| history.precedes(*it, write));
        let mut earlier = self.trailing[..known].iter().copied();
        if let Some(lacking) = earlier.find(|it| self.lacks(node, *it)) {
            let detail =
                format!("{node:?}, outside the view, begins {write:?} without {lacking:?}");
            self.fail(Violation::new("survivor is a prefix", detail));
        }
        self.trailing.drain(..known);
    }

    /// Whether the node is Primary, the view counts on its replica alone, and it has no marks.
    fn has_whole_peer_outside(&self, node: NodeId) -> bool {
        let view = self.writer.newest();
        let is_alone =
            view.is_some_and(|it| it.primary == node && it.in_sync == InSync::only(node));
        let engine = self.nodes[node.index()].engine().filter(|_| is_alone);
        engine.is_some_and(|engine| {
            let all = BlockRange::new(BlockIndex(0), engine.volume_blocks());
            engine.role() == Role::Primary
                && engine.reads_are_local()
                && engine.marked_blocks(all).0 == 0
        })
    }
}
