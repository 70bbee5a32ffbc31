//! Makes every write durable at once if the disks have no volatile cache, where that costs no more than a plain write.
//!
//! If both replicas are on such disks, the Primary treats each write as one with FUA, and each node has its disk write
//! it durably instead of flushing afterwards. A guest's FLUSH can then be answered without a round trip to the peer.
//!
//! Safety rests on FUA alone, never on what is known of a disk: if a cache appears, these writes become slower and stay
//! durable. The kernel may then flush for them, so a failed one counts as a failed flush (`shared_flush.rs`). A failed
//! flush takes a replica out of use, which the only replica in sync cannot afford, so this mode needs both replicas.
//!
//! Durable writes do not wait for each other. If such a flush loses the cache, a write beside it may be answered with
//! the peer's copy alone, just before the failure takes this replica out.
//!
//! A *durable write* is one with `RWF_DSYNC`. A Secondary tells its Primary that its disks are write-through in the top
//! byte of `Hello::unmaps`, a bit set that otherwise lists the volumes whose disks support discard.
//!
//! The *executor* is the caller that performs the engine's I/O. An *Add* is the view change that lists a replica as in
//! sync. A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync.

use crate::engine::Engine;
use crate::types::slab::Key;
use crate::types::{Instant, OpId, Places, ReplicationProtocol};

/// The highest byte of `Hello::unmaps` stands for no volume, and carries hints about the disks. Older versions ignore
/// it, and send 0 or 255.
const HINT_MASK: u64 = 0xff << 56;
const HINT_WRITE_THROUGH: u64 = 1 << 56;

impl Engine {
    /// Says whether all data devices of this replica lack a volatile cache. With a stale `true`, writes are slower and
    /// still durable. An executor that has ever passed `true` must honour [`Self::is_durable_write`].
    pub fn set_write_through(&mut self, write_through: bool) {
        if core::mem::replace(&mut self.disk.write_through, write_through) != write_through {
            // Turn off the fast path that skips the engine's periodic checks, so that a Secondary reports the change
            // after the next input.
            self.calm_until = Instant::ZERO;
        }
    }

    /// Whether the write `op`, which has not been answered yet, must be durable when it completes, as with `RWF_DSYNC`.
    pub fn is_durable_write(&self, op: OpId) -> bool {
        let op = self.disk.ops.disk_op(Key::from_u64(op.0));
        op.is_some_and(|(what, _)| what.writes_durably())
    }

    /// Whether guests' data are written durably on both replicas.
    pub(crate) fn writes_through(&self) -> bool {
        self.disk.is_write_through()
            && self.guests.peer_unmaps().bits() & HINT_MASK == HINT_WRITE_THROUGH
            && self.may_write_durably()
    }

    /// Whether this Primary can do without its disk if a durable write fails, and every write waits for the peer anyway.
    pub(crate) fn may_write_durably(&self) -> bool {
        self.is_mirrored()
            // Until an Add is committed, this replica is still the only one in sync.
            && self.authority.peer_in_sync()
            && self.protocol_now() == ReplicationProtocol::C
    }

    /// What the peer is told of the disks here: which of them unmap, and whether all are write-through.
    pub(crate) fn disk_hints(&self) -> Places {
        let unmaps = self.guests.own_unmaps();
        match self.disk.is_write_through() {
            true => Places::from_bits((unmaps.bits() & !HINT_MASK) | HINT_WRITE_THROUGH),
            false => unmaps,
        }
    }
}
