//! Resync: copying the blocks in which the replicas differ. [`Resync`], defined here, holds the requests under way on
//! either side.
//!
//! The nodes first unite their dirty bitmaps (`bitmap_exchange`, `bitmap_base`). Then the `target` requests the dirty
//! blocks from the `source`, as fast as operators' `orders` and guests' latency (`throttle`) allow (`control`). A
//! Primary whose own disk was replaced copies from the peer to itself (`primary_target`, `missed_writes`). `invalidate`
//! forces a full resync, and `target_snapshot` preserves the target's old state first. A target saves
//! work by `comparing` digests, and by skipping the `holes` that both replicas have.

pub(super) mod bitmap_base;
pub(super) mod bitmap_exchange;
mod caution;
mod comparing;
pub(super) mod control;
pub(super) mod holes;
pub(super) mod invalidate;
pub(super) mod missed_writes;
pub(super) mod orders;
pub(super) mod primary_target;
mod removed;
pub(super) mod source;
pub(super) mod target;
pub(super) mod target_snapshot;
pub(super) mod throttle;

use self::orders::ResyncOrders;
use self::source::SourceRead;
use self::target::{TargetRequest, TargetWrite};
use super::replication::PeerLink;
use super::replication::session::Phase;
use super::{Engine, Progress};
use crate::types::slab::Slab;
use crate::types::{BlockCount, BlockRange};

/// The requests of a resync on either side, its progress, and the operators' orders about it. Its stage is not here,
/// but in the `Phase` of the connection to the peer, since it ends with that connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Resync {
    source_reads: Slab<SourceRead>,
    target_requests: Slab<TargetRequest>,
    target_writes: Slab<TargetWrite>,
    /// Of the running resync, or of the last one.
    progress: Option<Progress>,
    orders: ResyncOrders,
    /// Resyncs and verifies also cover removed volumes. Only the simulator sets this.
    covers_removed: bool,
    /// A local disk is in a thin pool that does not zero new chunks. An unallocated block reads as zeroes, but may show
    /// old data after a write nearby, so the target must not report it as equal to the source's zeroes.
    exposes_old_data: bool,
    /// This replica has failed, and no resync has ended since. Its disk may return from a cache what it could not store
    /// (promise 6), or hang on a sector that only a write repairs. So it does not compare to save time.
    has_failed: bool,
}

impl Resync {
    pub(crate) fn progress(&self) -> Option<Progress> {
        self.progress
    }

    pub(crate) fn orders(&self) -> &ResyncOrders {
        &self.orders
    }

    /// This node's resyncs wait for no other resource any more.
    pub(crate) fn stop_waiting(&mut self) {
        self.orders.set_waits(false);
    }

    pub(crate) fn set_exposes_old_data(&mut self, exposes: bool) {
        self.exposes_old_data = exposes;
    }

    /// Entries of all tables.
    pub(crate) fn under_way(&self) -> usize {
        self.source_reads.len() + self.target_requests.len() + self.target_writes.len()
    }

    /// Number of this side's requests for blocks that are under way.
    pub(crate) fn requests(&self) -> usize {
        self.target_requests.len()
    }

    /// Number of the peer's requests for blocks that are under way.
    pub(crate) fn reads(&self) -> usize {
        self.source_reads.len()
    }

    /// Counts blocks that were copied, and blocks that were found to be the same.
    fn count_blocks(&mut self, copied: u64, same: u64) {
        if let Some(progress) = &mut self.progress {
            progress.copied_blocks += copied;
            progress.same_blocks += same;
        }
    }

    pub(crate) fn check_invariants(&self, peer: &PeerLink) {
        let asked = match peer.phase() {
            Some(Phase::SyncTarget(target)) => target.requests,
            _ => 0,
        };
        assert_eq!(self.target_requests.len(), asked);
        assert!(self.source_reads.len() <= Engine::RESYNC_REQUESTS_MAX);
    }

    #[cfg(test)]
    pub(crate) fn forget_keys(&mut self) {
        (self.source_reads, self.target_requests, self.target_writes) = Default::default();
    }

    /// Remembers for status which block the source could not read. Only a request for one block identifies it, and
    /// failed blocks are retried one at a time. Of several such blocks, the first stays named until it is copied.
    fn note_unreadable(&mut self, range: BlockRange) {
        if let Some(progress) = &mut self.progress
            && range.count() == BlockCount(1)
        {
            progress.unreadable.get_or_insert(range.start());
        }
    }
}
