//! What may differ from the peer: bitmap, activity log, and writes not retired yet.
//!
//! The one invariant (promise 4): a block that differs is marked in the bitmap, or its extent is in
//! the durable activity log, or its write is in `unretired` on a live session.

use std::collections::VecDeque;

use super::attach::MetaThen;
use super::writeback::Writeback;
use crate::engine::request::write::Leg;
use crate::engine::{Engine, LocalDisk, Outbox};
use crate::meta::{Acquire, ActivityLog, Begin, Bitmap, ReplicaState, SuperblockWriter};
use crate::types::slab::Key;
use crate::types::{
    BlockCount, BlockIndex, BlockRange, DeviceIdentity, EXTENT_BLOCKS, ExtentNr, InSync, View,
    ViewNumber, WriteEpoch,
};

/// Metadata and devices of the attached (or failed) replica.
#[derive(Clone, Debug)]
pub(crate) struct Replica {
    pub(crate) superblock: SuperblockWriter,
    pub(crate) activity_log: ActivityLog,
    pub(crate) bitmap: Bitmap,
    pub(crate) writeback: Writeback,
    /// The replica was last open in another boot and was not closed: writes that completed without a flush may be lost.
    pub(crate) lost_volatile: bool,
    /// It was closed in order before a new voter store attached it for the first time. So its disk has everything that
    /// was written to it up to the superblock's `last_view`.
    pub(crate) was_closed: bool,
    /// Size of all data devices in blocks, as last measured.
    pub(crate) device: BlockCount,
    /// Identities of the data devices, including those of volumes that wait to join.
    pub(crate) devices: Vec<DeviceIdentity>,
    /// A device is not the one that the metadata know, or was put back to older data (`device_identity.rs`).
    pub(crate) doubted: bool,
    /// Size in blocks of the newest view that this node had recorded when it attached the replica; that of the
    /// metadata if it had recorded none.
    pub(crate) reaches: BlockCount,
    /// The newest view that the metadata had heard of when the replica was attached. The next one may include a volume
    /// whose join they record.
    pub(crate) heard_of: ViewNumber,
    /// Value of `Engine::meta_failures` when it was attached. Unless that has grown since, it is known which pages of
    /// the bitmap are on disk.
    pub(crate) meta_failures: u64,
}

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
    fn pop_up_to(&mut self, epoch: WriteEpoch) -> Option<BlockRange> {
        let first = self.writes.front().filter(|(theirs, _)| *theirs <= epoch);
        let (_, range) = *first?;
        self.writes.pop_front();
        self.blocks -= range.count().0;
        Some(range)
    }
}

impl Engine {
    // --- Marks -----------------------------------------------------------------------------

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
        let max = BlockCount(Self::RESYNC_REQUEST_BLOCKS);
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

    /// Both replicas have flushed since `begin_settle`, so the marks cleared before that may be cleared on disk, too.
    pub(crate) fn end_settle(&mut self, out: &mut Outbox) {
        if let Some(replica) = &mut self.replica {
            replica.bitmap.end_settle();
            // Allowed: a mark too many on the disk only causes a needless comparison after a crash.
            if !crate::buggify!("cleared marks stay on the disk") {
                self.begin_writeback(out);
            }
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

    /// A round has ended: everything up to `epoch` is durable here and, if `with_peer`, on the peer.
    pub(crate) fn retire(&mut self, epoch: WriteEpoch, with_peer: bool, out: &mut Outbox) {
        while let Some(range) = self.unretired.pop_up_to(epoch) {
            if !with_peer {
                // A round without the peer begins before anything is sent to it, so this cannot happen. The
                // blocks are marked all the same.
                debug_assert!(false, "{range:?} is the last session's, and was not marked");
                self.mark_dirty(range);
            }
        }
        if let Some(replica) = &mut self.replica {
            replica.activity_log.retire(epoch);
        }
        if with_peer {
            self.end_settle(out);
        }
        let idle = self.now >= self.last_write.plus(Self::IDLE_ROUND_AFTER);
        // Allowed: extents that are still needed stay, and the marks of the others are written first.
        let early = self.local_usable() && crate::buggify!("extents leave a log that has room");
        if (self.activity_log_is_long() && idle) || early {
            self.reset_activity_log(out);
        }
        self.pump_activity_log(out);
    }

    /// Marks what the peer has not made durable, when a session or activation ends and before anything is
    /// acknowledged without the peer (R21).
    pub(crate) fn mark_unretired(&mut self) {
        while let Some(range) = self.unretired.pop_up_to(WriteEpoch(u64::MAX)) {
            crate::rare!("what the peer may lack is marked (R21)");
            self.mark_dirty(range);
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
        let is_whole = matches!(self.replica_state(), Some(ReplicaState::InSync { .. }));
        let has_more = self.says_ahead() && self.dirty_blocks() > 0;
        self.authority.view().is_some_and(is_last) && is_whole && has_more
    }

    // --- Activity log ----------------------------------------------------------------------

    /// Submits a write whose blocks are complete, as soon as its extents are in the activity log.
    pub(crate) fn queue_for_activity_log(&mut self, key: Key, out: &mut Outbox) {
        if !self.local_usable() && !self.leaving() {
            self.submit_write(key, false, out);
            return;
        }
        if self.queues.cold.is_empty() && self.try_hot(key) {
            self.submit_write(key, true, out);
            return;
        }
        self.queues.cold.push_back(key);
        self.pump_activity_log(out);
    }

    fn try_hot(&mut self, key: Key) -> bool {
        let Some(range) = self.writes.get(key).map(|write| write.range) else {
            return true;
        };
        let Some(replica) = &mut self.replica else {
            return true;
        };
        replica.activity_log.acquire(range) == Acquire::Hot
    }

    /// Submits waiting writes in order of arrival: none can overtake a large one for ever (interleavings F19).
    pub(crate) fn pump_activity_log(&mut self, out: &mut Outbox) {
        // The activity log cannot list the write, and the peer keeps marks for this replica only once the Leave is
        // prepared. If it were sent now, the write could be there and not here, without any record (promise 4).
        if self.leaving() {
            return;
        }
        while let Some(key) = self.queues.cold.front().copied() {
            let logged = self.writes.get(key).is_some() && self.local_usable();
            if logged && !self.try_hot(key) {
                break;
            }
            self.queues.cold.pop_front();
            self.submit_write(key, logged, out);
        }
        if self.queues.cold.is_empty() {
            return;
        }
        // Not collected: every input comes here, and while a transaction is being written nobody looks at them.
        let cold = self.queues.cold.iter();
        let waiting = cold.filter_map(|key| Some(self.writes.get(*key)?.range));
        let Some(replica) = &mut self.replica else {
            return;
        };
        match replica.activity_log.begin_transaction(waiting) {
            Begin::Transaction(transaction) => {
                self.write_leaving(&transaction.leaving, out);
                self.counters.activity_log_writes += 1;
                self.meta_write(vec![transaction.page], MetaThen::ActivityLog, out);
            }
            Begin::Starved => self.starved = true,
            Begin::NotNeeded | Begin::InFlight => {}
        }
    }

    /// Writes the marks of extents that leave the activity log. They must be durable before the log forgets these
    /// extents; metadata requests are carried out in order, so it is enough to request this first.
    fn write_leaving(&mut self, leaving: &[ExtentNr], out: &mut Outbox) {
        let Some(Replica { bitmap, .. }) = &self.replica else {
            return;
        };
        let grown = |extent: &ExtentNr| bitmap.grown_pages_in(extent.blocks(bitmap.size()));
        let mut pages: Vec<_> = leaving.iter().flat_map(grown).collect();
        pages.sort_unstable();
        pages.dedup();
        self.write_bitmap_pages(pages, out);
    }

    pub(super) fn on_activity_log_written(&mut self, out: &mut Outbox) {
        if let Some(replica) = &mut self.replica {
            replica.activity_log.commit_done();
        }
        self.pump_activity_log(out);
        self.pump_quiesce(out);
    }

    /// Whether the activity log must be emptied in the next idle moment. After a crash guests wait until every
    /// extent in it is compared, which must not take longer than after a lost link.
    pub(crate) fn activity_log_is_long(&self) -> bool {
        let Some(Replica { activity_log, .. }) = &self.replica else {
            return false;
        };
        let most =
            u64::from(activity_log.slots() / 2).min(Self::UNRETIRED_BLOCKS_MAX / EXTENT_BLOCKS);
        let is_long = activity_log.slots_used() as u64 > most;
        is_long && !activity_log.is_in_flight() && self.local_usable()
    }

    /// Whether slots are short, so that a round must retire some. Returns `true` once for each shortage.
    pub(crate) fn activity_log_is_short(&mut self) -> bool {
        core::mem::take(&mut self.starved)
    }

    pub(crate) fn release_extents(&mut self, range: BlockRange, epoch: WriteEpoch) {
        if let Some(replica) = &mut self.replica {
            replica.activity_log.release(range, epoch);
        }
    }

    /// Empties the activity log if nothing pins it, as at the orderly end of an activation. Returns whether it is
    /// empty.
    pub(crate) fn reset_activity_log(&mut self, out: &mut Outbox) -> bool {
        // The log of a failed replica does not matter: the replica gets everything when it comes back.
        let failed = matches!(self.local, LocalDisk::Failed | LocalDisk::LettingGo);
        let replica = self.replica.as_ref().filter(|_| !failed);
        if replica.is_none_or(|it| it.activity_log.is_clean()) {
            return true;
        }
        if !self.writes_logged_marks(out)
            && let Some(replica) = &mut self.replica
            && let Begin::Transaction(transaction) = replica.activity_log.begin_reset()
        {
            self.write_leaving(&transaction.leaving, out);
            self.counters.activity_log_writes += 1;
            self.meta_write(vec![transaction.page], MetaThen::ActivityLog, out);
        }
        false
    }

    /// Empties a Secondary's activity log. What an earlier activation left there becomes marks, so that the next
    /// start does not mark whole extents again.
    pub(crate) fn tidy_secondary(&mut self, out: &mut Outbox) {
        let quiet = !self.authority.is_active()
            && self.local == LocalDisk::Attached
            && self.writes.is_empty()
            && self.round.is_none()
            && self.meta_ops == 0;
        let unclean = self
            .replica
            .as_ref()
            .is_some_and(|r| !r.activity_log.is_clean());
        if !quiet || !unclean {
            return;
        }
        // Every block of a failed or unretired write is marked. Once the marks are durable, the log is not needed.
        self.begin_writeback(out);
        let epoch = self.epoch;
        // Writes of a later activation are not durable yet, and must not count as retired together with these.
        self.epoch = WriteEpoch(epoch.0 + 1);
        if let Some(replica) = &mut self.replica {
            replica.activity_log.retire(epoch);
        }
        self.reset_activity_log(out);
    }
}
