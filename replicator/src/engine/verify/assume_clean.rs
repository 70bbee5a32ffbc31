//! Two disks that an administrator declared equal (`create-md --assume-clean`): first believed, then compared.
//!
//! ```text
//!   create-md --assume-clean on both nodes
//!     │ the first Primary copies only what it has written since
//!     ▼
//!   in sync, "assumed equal" ── a verify
//!     ├─ every block is the same: both nodes record that nothing is assumed any more
//!     └─ one is not, and the verify does not repair: the Secondary gives its data up. It leaves
//!        `in_sync`, every block is compared, and what differs is copied (`resync/invalidate.rs`)
//! ```
//! One difference disproves the claim for all blocks. Repairing only that block would leave a Secondary with unknown
//! data in `in_sync`, and a takeover would give guests a mixture of two disks (promise 3).

use crate::engine::{Engine, Outbox, VerifyEnd, VerifyReport};
use crate::protocol::{Message, ReplicaClaim};
use crate::types::NodeId;

/// Why two replicas count as equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Equality {
    /// They were copied or compared.
    #[default]
    Known,
    /// An administrator declared them equal when they were made, and they have not been compared since.
    Assumed,
    /// Both are new, but only the replica of the node given here was declared equal to the other one.
    SaidOfOne(NodeId),
    /// Both are new and were declared equal, but their disks differ.
    Different,
}

impl Engine {
    /// Why both replicas count as equal, as far as this node knows.
    pub(crate) fn equality(&self) -> Equality {
        // A new replica whose disk has failed does not claim to be blank, but still what was said of it.
        let is_new = |claim: &ReplicaClaim| {
            claim.blank || (claim.data_generation.is_none() && claim.bitmap_base.is_some())
        };
        if let (Some(own), Some(peer)) = (self.claim(), self.peer.claim())
            && is_new(&own)
            && is_new(peer)
        {
            // A replica that names itself only protects its data (`Superblock::protected`).
            let said = |claim: &ReplicaClaim| claim.bitmap_base.filter(|it| *it != claim.replica);
            match (said(&own), said(peer)) {
                (Some(_), None) => return Equality::SaidOfOne(self.config.node),
                (None, Some(_)) => return Equality::SaidOfOne(self.config.node.peer()),
                (own, peer) if own != peer => return Equality::Different,
                _ => {}
            }
        }
        match self.disk.is_assumed_equal() {
            true => Equality::Assumed,
            false => Equality::Known,
        }
    }

    /// Primary: whether a verify that ends this way proves that replicas assumed equal are. If so, this is recorded
    /// here, and the caller must inform the peer.
    pub(super) fn proves_equality(&mut self, end: VerifyEnd, out: &mut Outbox) -> bool {
        let is_same = self.verify_report().is_some_and(VerifyReport::is_same);
        let proven = end == VerifyEnd::Done && is_same && self.disk.is_assumed_equal();
        if proven {
            self.disk.record_equal(self.now, out);
        }
        proven
    }

    /// Primary: a block differs although the replicas were assumed equal. Ends the verify and has the Secondary give
    /// its data up.
    pub(super) fn refute_equality(&mut self, out: &mut Outbox) {
        self.end_verify(VerifyEnd::Refuted, out);
        self.peer.send(Message::Invalidate, out);
    }

    /// Secondary: the Primary found a difference although the replicas were assumed equal. Gives this replica's data
    /// up.
    pub(crate) fn on_equality_refuted(&mut self, out: &mut Outbox) {
        self.begin_invalidate(out);
        self.compare_when_invalid();
    }
}

impl VerifyReport {
    /// Whether both replicas hold the same now, as far as they were compared: all differences were repaired.
    #[must_use]
    pub fn is_same(&self) -> bool {
        self.differing_blocks + self.unreadable_blocks == self.repaired_blocks
    }
}
