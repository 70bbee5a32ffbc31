//! Keeps resyncs and verifies away from volumes that were removed.
//!
//! All volumes of a resource lie in one address space, the *row*. A removed volume keeps its range there. Its removal
//! is recorded by a *tombstone* at the row's end, and takes effect once the *view*, the cluster's majority-agreed
//! state, has a size that includes the tombstone.
//!
//! Each node then closes the volume's disk in its own time, and reads zeroes in that range from then on. If `volume
//! del` is interrupted between the two nodes, a resync would copy those zeroes over the disk that the other node still
//! has open.

use crate::engine::Engine;
use crate::types::{BlockIndex, BlockRange};

impl Engine {
    /// Has resyncs and verifies cover removed volumes, too. The simulator's clients use every block of the row.
    #[doc(hidden)]
    pub fn mirror_removed_volumes(&mut self) {
        self.resync.covers_removed = true;
    }

    /// Whether the Primary's view has removed the volume of `block`. A resync target takes the view's size from the
    /// Primary's handshake message (its *hello*, in which `active` is set), since it may not know the view yet after a
    /// start. The Primary uses its own view.
    pub(crate) fn is_removed(&self, block: BlockIndex) -> bool {
        let size_blocks = match self.peer.hello().and_then(|hello| hello.active) {
            Some(_) => self.peer.claim().map(|claim| claim.size_blocks),
            None => self.authority.active_view().map(|view| view.size_blocks),
        };
        let row = &self.config.row;
        let tombstone = row.tombstone(row.place_of(block));
        !self.resync.covers_removed && tombstone.is_some_and(|start| Some(start.0) < size_blocks)
    }

    /// Whether all of `range` is removed. A copy that was begun before the removal may reach into another volume.
    pub(super) fn is_all_removed(&self, range: BlockRange) -> bool {
        self.is_removed(range.start()) && self.cut_at_removal(range) == range
    }

    /// The longest prefix of `range` whose blocks are either all removed or all in use.
    pub(super) fn cut_at_removal(&self, range: BlockRange) -> BlockRange {
        let is_removed = self.is_removed(range.start());
        let mut starts = self
            .config
            .row
            .locate(range)
            .map(|piece| piece.in_row.start());
        let edge = starts.find(|start| self.is_removed(*start) != is_removed);
        BlockRange::between(range.start(), edge.unwrap_or(range.end()))
    }
}
