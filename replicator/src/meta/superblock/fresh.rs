//! The superblock's rules for a *new* replica: one that was never served and never the target of a resync.
//!
//! Its disk may still hold data from before, which the first resync would overwrite. Such a replica can be *protected*.
//! The superblock has no flag for that. Instead `bitmap_base`, which names the replica that the dirty bitmap is
//! relative to, is set to the replica's own id, and the handshake between the nodes refuses to resync a new replica
//! with that value.

use super::{ReplicaState, Superblock};

impl Superblock {
    /// Whether nothing of the resource was ever copied to it, and it was never served. A failure of its disk changes
    /// nothing about that.
    pub fn is_new(&self) -> bool {
        match self.state {
            ReplicaState::Blank => true,
            ReplicaState::Failed => self.failed_new,
            _ => false,
        }
    }

    /// Records that its disk failed.
    pub fn note_failed(&mut self) {
        self.failed_new = self.is_new();
        self.state = ReplicaState::Failed;
    }

    /// Protects what is on the disk of a new replica: nothing is copied over it before an operator has decided whose
    /// data count. The bitmap is relative to the replica itself, which no handshake accepts for a new one.
    #[must_use]
    pub fn protected(mut self) -> Self {
        self.bitmap_base = Some(self.replica);
        self
    }

    /// Ends [that protection](Self::protected), if there is one.
    pub fn allow_overwrite_by_peer(&mut self) {
        if self.is_protected() {
            self.bitmap_base = None;
        }
    }

    /// Whether this is a new replica with data that are [protected](Self::protected).
    pub fn is_protected(&self) -> bool {
        self.is_new() && self.bitmap_base == Some(self.replica)
    }
}
