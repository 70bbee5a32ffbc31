//! Tracks which blocks may differ from the peer's, with a dirty bitmap and an activity log as in DRBD. These are the
//! engine's accessors for both; without an attached replica they do nothing.
//!
//! Invariant (promise 4 in docs/dev/rules.md): a block that differs is marked in the bitmap, or its extent is in the
//! durable activity log, or its write is in the `WriteLog` of a live connection.
//!
//! A *mark* is a dirty bit in the bitmap. A cleared mark is *settled* once both disks have flushed the block; only then
//! may it be cleared on disk. A *flush round* flushes the local disk and, by a barrier, the peer's. An *epoch* is the
//! writes between two barriers; they are *retired* once both disks have flushed them.
//!
//! An extent may leave the activity log only when its writes are retired, and its marks are on disk.
//!
//! `buggify!` marks a legal but unusual choice, which only the simulator takes. The comment "Allowed" says why it is
//! legal.

use core::time::Duration;

use super::LocalDisk;
use super::ops::MetaThen;
use super::replica::Replica;
use crate::engine::{Engine, Outbox};
use crate::meta::activity_log::Ageing;
use crate::meta::{Acquire, Begin};
use crate::types::{
    BlockCount, BlockIndex, BlockRange, EXTENT_BLOCKS, ExtentNr, Instant, WriteEpoch,
};

impl LocalDisk {
    /// The capacity of the replica in blocks: what both its metadata and its devices cover. This can exceed the volume
    /// size that this node knows, since the Primary may learn of a resize first; its writes are checked against this
    /// limit.
    pub(crate) fn replica_blocks(&self) -> BlockCount {
        let replica = self.replica.as_ref();
        replica.map_or(BlockCount(0), |it| it.bitmap.size().min(it.device))
    }

    pub(crate) fn mark_dirty(&mut self, range: BlockRange) {
        if let Some(replica) = &mut self.replica {
            replica.bitmap.set(range);
        }
    }

    pub(crate) fn mark_everything(&mut self) {
        // This may include blocks behind the end of the volume. Their marks are removed later, once the size is
        // certain.
        let replica = BlockRange::new(BlockIndex(0), self.replica_blocks());
        self.mark_dirty(replica);
    }

    /// Removes marks behind the end of the volume. A device may be larger than the volume that both sides agreed
    /// on, and the peer could neither take nor clear such marks. Only called when a resync begins: no clearing is
    /// unsettled then.
    pub(crate) fn forget_marks_beyond(&mut self, volume: BlockCount) {
        if let Some(Replica { bitmap, .. }) = &mut self.replica {
            let beyond = BlockRange::between(BlockIndex(volume.0), BlockIndex(bitmap.size().0));
            if bitmap.any_in(beyond) {
                bitmap.clear(beyond);
                // These blocks need no flush, so the clearing is settled at once.
                bitmap.begin_settle();
                bitmap.end_settle();
            }
        }
    }

    pub(crate) fn clear_dirty(&mut self, range: BlockRange) {
        if let Some(replica) = &mut self.replica {
            replica.bitmap.clear(range);
        }
    }

    pub(crate) fn dirty_blocks(&self) -> u64 {
        self.replica
            .as_ref()
            .map_or(0, |replica| replica.bitmap.count().0)
    }

    pub(crate) fn unsettled_blocks(&self) -> u64 {
        self.replica
            .as_ref()
            .map_or(0, |replica| replica.bitmap.unsettled_count().0)
    }

    pub(crate) fn next_dirty_run(&self, from: BlockIndex) -> Option<BlockRange> {
        let bitmap = &self.replica.as_ref()?.bitmap;
        bitmap.next_run(from, bitmap.size())
    }

    /// Adds a chunk of the peer's bitmap to the local one. Returns `false` if the chunk is invalid, or there is no
    /// replica.
    pub(crate) fn unite_bitmap(&mut self, first_block: u64, bits: &[u8]) -> bool {
        let first = BlockIndex(first_block);
        self.replica
            .as_mut()
            .is_some_and(|r| r.bitmap.union_chunk(first, bits).is_ok())
    }

    /// A flush begins: the marks cleared so far will be settled by [`Self::end_settle`].
    pub(crate) fn begin_settle(&mut self) {
        if let Some(replica) = &mut self.replica {
            replica.bitmap.begin_settle();
        }
    }

    /// Settles all cleared marks, both those that the last flush has covered and newer ones. Both replicas must have
    /// flushed, with nothing cleared since.
    pub(crate) fn settle(&mut self) {
        if let Some(replica) = &mut self.replica {
            replica.bitmap.end_settle();
            replica.bitmap.begin_settle();
            replica.bitmap.end_settle();
        }
    }

    /// Sets the marks again that were cleared but not settled, since their blocks may not be durable.
    pub(crate) fn unsettle(&mut self) {
        if let Some(replica) = &mut self.replica {
            replica.bitmap.unsettle_all();
        }
    }

    /// Both replicas have flushed since `begin_settle`, so the marks cleared before that may be cleared on disk, too.
    pub(crate) fn end_settle(&mut self, now: Instant, out: &mut Outbox) {
        if let Some(replica) = &mut self.replica {
            replica.bitmap.end_settle();
            // Allowed: a mark too many on the disk only causes a needless comparison after a crash.
            if !crate::buggify!("cleared marks stay on the disk") {
                self.begin_writeback(now, out);
            }
        }
    }

    /// Writes the marks of extents that leave the activity log. They must be durable before the log forgets these
    /// extents; metadata requests are carried out in order, so it is enough to request this first.
    fn write_leaving(&mut self, now: Instant, leaving: &[ExtentNr], out: &mut Outbox) {
        let Some(Replica { bitmap, .. }) = &self.replica else {
            return;
        };
        // A bitmap page has "grown" if it has marks that are not on disk yet.
        let grown =
            |extent: &ExtentNr| bitmap.pages_with_new_marks_in(extent.blocks(bitmap.size()));
        let mut pages: Vec<_> = leaving.iter().flat_map(grown).collect();
        pages.sort_unstable();
        pages.dedup();
        self.write_bitmap_pages(now, pages, out);
    }

    /// Empties the activity log if nothing pins it, as at the orderly end of an activation. Returns whether it is
    /// empty.
    pub(crate) fn reset_activity_log(&mut self, now: Instant, out: &mut Outbox) -> bool {
        // The log of a failed replica does not matter: the replica gets everything when it comes back.
        let failed = self.is_abandoned();
        let replica = self.replica.as_ref().filter(|_| !failed);
        if replica.is_none_or(|it| it.activity_log.is_clean()) {
            return true;
        }
        // If many marks of the logged extents are unwritten, a batch of them goes first, and the caller tries again.
        if !self.write_slice_of_logged_marks(now, out)
            && let Some(replica) = &mut self.replica
            && let Begin::Transaction(transaction) = replica.activity_log.begin_reset()
        {
            self.write_leaving(now, &transaction.leaving, out);
            self.counters.activity_log_writes += 1;
            self.meta_write(now, vec![transaction.page], MetaThen::ActivityLog, out);
        }
        false
    }

    /// A write of `epoch` has ended. Its extents stay in the activity log until that epoch is retired.
    pub(crate) fn release_extents(&mut self, now: Instant, range: BlockRange, epoch: WriteEpoch) {
        if let Some(replica) = &mut self.replica {
            replica.activity_log.set_time(now);
            replica.activity_log.release(range, epoch);
        }
    }

    /// References the extents of `range`, and returns whether the durable log lists them all.
    pub(crate) fn acquire_extents(&mut self, range: BlockRange) -> bool {
        let replica = self.replica.as_mut();
        replica.is_none_or(|it| it.activity_log.acquire(range) == Acquire::Hot)
    }

    /// Begins an activity-log transaction that adds the extents of the `waiting` writes, or drops idle extents, unless
    /// one is in flight. Returns whether a flush round is needed to free slots of the log.
    pub(crate) fn log_extents(
        &mut self,
        now: Instant,
        waiting: impl Iterator<Item = BlockRange>,
        out: &mut Outbox,
    ) -> bool {
        let Some(replica) = &mut self.replica else {
            return false;
        };
        let log = &mut replica.activity_log;
        log.set_time(now);
        // Allowed: an extent may leave as soon as its writes are retired.
        let ageing = match crate::buggify!("extents age at once") {
            true => Ageing::at_once(now),
            false => Ageing::of(log.slots(), now),
        };
        // An extent that is old enough to leave the log may still wait for a flush of its writes.
        let needs_round = log.awaits_retirement(ageing);
        match log.begin_prefetching(now, waiting, ageing) {
            Begin::Transaction(transaction) => {
                self.write_leaving(now, &transaction.leaving, out);
                self.counters.activity_log_writes += 1;
                self.meta_write(now, vec![transaction.page], MetaThen::ActivityLog, out);
                needs_round
            }
            Begin::Starved => true,
            Begin::NotNeeded | Begin::InFlight => false,
        }
    }

    pub(crate) fn end_log_transaction(&mut self) {
        if let Some(replica) = &mut self.replica {
            replica.activity_log.commit_done();
        }
    }

    /// The writes up to `epoch` are durable or marked, so their extents may leave the log.
    pub(crate) fn retire_extents(&mut self, epoch: WriteEpoch) {
        if let Some(replica) = &mut self.replica {
            replica.activity_log.retire(epoch);
        }
    }

    /// For how long guests must have been idle before a long log is emptied. A log of at least the default size
    /// prefetches extents, and is kept longer. A smaller one was configured to keep the resync after a crash short.
    pub(crate) fn log_idle_time(&self) -> Duration {
        match &self.replica {
            Some(replica) if replica.activity_log.prefetches_extents() => Engine::LOG_WARM_FOR,
            _ => Engine::IDLE_ROUND_AFTER,
        }
    }

    /// Whether the log lists more extents than guests should wait for after a crash, and no transaction runs.
    pub(crate) fn has_long_log(&self) -> bool {
        let Some(Replica { activity_log, .. }) = &self.replica else {
            return false;
        };
        let extents_max =
            u64::from(activity_log.slots() / 2).min(Engine::UNRETIRED_BLOCKS_MAX / EXTENT_BLOCKS);
        activity_log.slots_used() as u64 > extents_max && !activity_log.is_in_flight()
    }
}
