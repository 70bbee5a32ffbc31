//! What may differ from the peer: bitmap, activity log, and writes not retired yet.
//!
//! The one invariant (promise 4): a block that differs is marked in the bitmap, or its extent is in
//! the durable activity log, or its write is in `unretired` on a live session.

use std::collections::VecDeque;

use super::ops::MetaThen;
use super::{LocalDisk, Replica};
use crate::engine::request::write::Leg;
use crate::engine::{Engine, Outbox};
use crate::meta::{Acquire, Begin, ReplicaState};
use crate::types::{
    BlockCount, BlockIndex, BlockRange, EXTENT_BLOCKS, ExtentNr, InSync, Instant, View, WriteEpoch,
};

/// Writes whose durability on both replicas is not known yet, in order of submission.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unretired {
    writes: VecDeque<(WriteEpoch, BlockRange)>,
    /// Blocks of all these writes; one that is written twice counts twice.
    blocks: u64,
}

impl Unretired {
    fn push(&mut self, epoch: WriteEpoch, range: BlockRange) {
        self.blocks += range.count().0;
        self.writes.push_back((epoch, range));
    }

    /// The blocks of each of these writes.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = BlockRange> {
        self.writes.iter().map(|(_, range)| *range)
    }

    /// Removes and returns the oldest write, if its epoch is not newer than `epoch`.
    pub(crate) fn pop_up_to(&mut self, epoch: WriteEpoch) -> Option<BlockRange> {
        let first = self.writes.front().filter(|(theirs, _)| *theirs <= epoch);
        let (_, range) = *first?;
        self.writes.pop_front();
        self.blocks -= range.count().0;
        Some(range)
    }
}

impl Engine {
    // --- Writes not retired yet ------------------------------------------------------------

    pub(crate) fn note_unretired(&mut self, epoch: WriteEpoch, range: BlockRange) {
        self.unretired.push(epoch, range);
    }

    pub(crate) fn unretired_len(&self) -> usize {
        self.unretired.writes.len()
    }

    /// Whether there are enough unretired writes for a flush round. After a lost session, guests wait until all
    /// of them are equal again.
    pub(crate) fn unretired_is_long(&self) -> bool {
        self.unretired_len() >= Self::UNRETIRED_MAX
            || self.unretired.blocks >= Self::UNRETIRED_BLOCKS_MAX
    }

    /// Whether new writes must wait at the gate until a round has ended.
    pub(crate) fn unretired_is_full(&self) -> bool {
        self.unretired_len() >= 2 * Self::UNRETIRED_MAX
            || self.unretired.blocks >= 2 * Self::UNRETIRED_BLOCKS_MAX
    }

    /// Whether zeroes must wait until a round has ended. A disk may make gigabytes of them in a moment: the rest of
    /// the room is for data writes, which would wait at the gate otherwise.
    pub(crate) fn unretired_is_full_for_zeroes(&self) -> bool {
        self.unretired_is_full() || self.unretired.blocks >= Self::UNRETIRED_BLOCKS_MAX / 2 * 3
    }

    /// Marks what the peer has not made durable, when a session or activation ends and before anything is
    /// acknowledged without the peer (R21).
    pub(crate) fn mark_unretired(&mut self) {
        while let Some(range) = self.unretired.pop_up_to(WriteEpoch(u64::MAX)) {
            crate::rare!("what the peer may lack is marked (R21)");
            self.disk.mark_dirty(range);
        }
    }

    /// Notes that the peer will never answer the writes of this session. `pump` settles them at the end of this
    /// step, after `mark_unretired`: blocks are marked before anything can be answered.
    pub(crate) fn lose_legs(&mut self) {
        self.owed_acks = 0;
        for key in self.writes.keys() {
            if let Some(submitted) = self.submitted_mut(key)
                && submitted.peer == Leg::Pending
            {
                let gone = submitted.is_only_sent();
                submitted.peer = Leg::Lost;
                self.ahead_lost |= gone;
                crate::rare!("guests know of writes that the peer never got", if gone);
                self.queues.lost_legs.push(key);
            }
        }
    }

    /// Whether only this disk may have some acknowledged writes (protocol A): they are on their way to the peer, or
    /// were lost with their session.
    pub(super) fn alone_has_answered(&self) -> bool {
        if !self.authority.is_active() {
            return self.left_peer_behind();
        }
        let mut submitted = self.writes.iter().filter_map(|(_, write)| write.submitted);
        self.ahead_lost || submitted.any(|it| it.is_only_sent())
    }

    /// The same after this node stopped serving, or was restarted: nobody has served since, and the peer, which the
    /// view counts on too, has not been made equal.
    fn left_peer_behind(&self) -> bool {
        let node = self.config.node;
        let is_last = |view: &View| view.primary == node && view.in_sync == InSync::BOTH;
        let is_whole = matches!(self.disk.replica_state(), Some(ReplicaState::InSync { .. }));
        let has_more = self.disk.says_ahead() && self.disk.dirty_blocks() > 0;
        self.authority.view().is_some_and(is_last) && is_whole && has_more
    }
}

impl LocalDisk {
    /// Blocks that the replica has durably, at least those of the volumes. A Primary that already knows a view
    /// with larger volumes writes only to these.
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
        let max = BlockCount(Engine::RESYNC_REQUEST_BLOCKS);
        self.replica.as_ref()?.bitmap.next_run(from, max)
    }

    pub(crate) fn unite_bitmap(&mut self, first_block: u64, bits: &[u8]) -> bool {
        let first = BlockIndex(first_block);
        self.replica
            .as_mut()
            .is_some_and(|r| r.bitmap.union_chunk(first, bits).is_ok())
    }

    pub(crate) fn begin_settle(&mut self) {
        if let Some(replica) = &mut self.replica {
            replica.bitmap.begin_settle();
        }
    }

    /// Settles all cleared marks: both replicas have flushed, and nothing was cleared since.
    pub(crate) fn settle(&mut self) {
        if let Some(replica) = &mut self.replica {
            replica.bitmap.end_settle();
            replica.bitmap.begin_settle();
            replica.bitmap.end_settle();
        }
    }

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
        let grown = |extent: &ExtentNr| bitmap.grown_pages_in(extent.blocks(bitmap.size()));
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
        if !self.writes_logged_marks(now, out)
            && let Some(replica) = &mut self.replica
            && let Begin::Transaction(transaction) = replica.activity_log.begin_reset()
        {
            self.write_leaving(now, &transaction.leaving, out);
            self.counters.activity_log_writes += 1;
            self.meta_write(now, vec![transaction.page], MetaThen::ActivityLog, out);
        }
        false
    }

    pub(crate) fn release_extents(&mut self, range: BlockRange, epoch: WriteEpoch) {
        if let Some(replica) = &mut self.replica {
            replica.activity_log.release(range, epoch);
        }
    }

    /// References the extents of `range`, and returns whether the durable log lists them all.
    pub(crate) fn acquire_extents(&mut self, range: BlockRange) -> bool {
        let replica = self.replica.as_mut();
        replica.is_none_or(|it| it.activity_log.acquire(range) == Acquire::Hot)
    }

    /// Begins a transaction for the writes that wait, unless one runs. Returns whether no slot is free for them.
    pub(crate) fn log_extents(
        &mut self,
        now: Instant,
        waiting: impl Iterator<Item = BlockRange>,
        out: &mut Outbox,
    ) -> bool {
        let Some(replica) = &mut self.replica else {
            return false;
        };
        match replica.activity_log.begin_transaction(waiting) {
            Begin::Transaction(transaction) => {
                self.write_leaving(now, &transaction.leaving, out);
                self.counters.activity_log_writes += 1;
                self.meta_write(now, vec![transaction.page], MetaThen::ActivityLog, out);
                false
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

    /// Whether the log lists more extents than guests should wait for after a crash, and no transaction runs.
    pub(crate) fn has_long_log(&self) -> bool {
        let Some(Replica { activity_log, .. }) = &self.replica else {
            return false;
        };
        let most =
            u64::from(activity_log.slots() / 2).min(Engine::UNRETIRED_BLOCKS_MAX / EXTENT_BLOCKS);
        activity_log.slots_used() as u64 > most && !activity_log.is_in_flight()
    }
}
