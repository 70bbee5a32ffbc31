//! Resyncs a Primary's own disk from the peer's while guests go on, after the old disk has failed and a new one was
//! attached. A disk that comes back unchanged gets only what it has missed (`missed_writes.rs`).
//!
//! In any other resync the target is the Secondary, and the order of the replication stream keeps a copy from
//! overwriting a newer guest write. Here the target is the Primary, so each copy takes the same range lock as guests'
//! writes.
//!
//! Invariant: until the Add is decided, this replica's metadata name no base, and until it is prepared no lineage. So
//! after a crash at any moment everything is copied again, from whichever history the peer has then, and no guest's
//! write needs a mark or the activity log here. Nothing is answered on behalf of this disk, either: a second failure
//! costs nothing.
//!
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. An *Add*
//! is the view change that lists a replica as in sync. A *mark* is a dirty bit in the bitmap. A bitmap's *base* is what
//! its marks are relative to: zeroes, or a certain replica. A *lineage* is a data generation: an id that changes when
//! the data get a history of their own, as with a forced promotion. A *session* is one replication connection to the
//! peer; it begins with a *hello* from each side. A *flush round* flushes the local disk and, by a barrier, the peer's.
//! The *register* is the voters' consensus on the next view.
//!
//! Numbered rules and promises are in docs/dev/rules.md.
//!
//! The *pace* is the resync's rate limit. `Caution` makes requests one block long after a read error, to isolate bad
//! sectors. The *controller* is this node's part of the quorum protocol, and `authority.is_active()` means that this
//! node is Primary. `peer.is_equal()` means here that the peer is connected, and serves this Primary's requests.

use super::caution::Caution;
use super::holes::Step;
use super::source::request_blocks;
use crate::engine::disk::ops::{DiskOp, MetaThen};
use crate::engine::replication::PeerLink;
use crate::engine::request::overlap::{Access, LockOwner, Ticket};
use crate::engine::role::authority::Authority;
use crate::engine::verify::digest::{blocks, is_zero};
use crate::engine::{
    Action, AttachError, AttachRequest, CloseReason, DiskCommand, Engine, Event, Outbox, Progress,
    ReplicaMark,
};
use crate::meta::{Bitmap, ReplicaState, Superblock};
use crate::types::slab::{Key, Slab};
use crate::types::time::earliest;
use crate::types::{
    BlockCount, BlockIndex, BlockRange, DiskError, Instant, Payload, ReplicaId, SessionId, View,
    ViewNumber,
};

/// The resync of a Primary's own replica.
#[derive(Clone, Debug, Default)]
pub(crate) struct OwnResync {
    stage: Stage,
    /// Everything from this block on has yet to be copied, and so has every marked block.
    cursor: BlockIndex,
    /// If only some of those blocks have to be copied: which ones.
    missed: Option<Bitmap>,
    /// Where to look for the next marked block, once `cursor` is at the end.
    marked: BlockIndex,
    copies: Slab<OwnCopy>,
    /// Limits the requests for marked blocks, once the peer could not read some.
    caution: Caution,
    /// When the marked blocks are requested again.
    retry_at: Option<Instant>,
    /// The session in which the controller was told that nothing is missing.
    reported_in: Option<SessionId>,
    /// The peer's replica, which will be the base of the marks here.
    base: Option<ReplicaId>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    None,
    /// The replica is attached, and waits for a peer that can serve. Until then it stays as it is.
    Attached,
    /// "Resync target" is being recorded.
    Recording,
    /// Blocks are copied, and the disk takes guests' writes.
    Runs,
}

/// Blocks that are being copied to this disk.
#[derive(Clone, Debug)]
struct OwnCopy {
    range: BlockRange,
    ticket: Ticket,
}

impl OwnResync {
    /// Begins `stage` from nothing. Keys of earlier copies stay invalid, since their operations may still end.
    fn restart(&mut self, stage: Stage) {
        *self = Self {
            stage,
            copies: core::mem::take(&mut self.copies),
            ..Self::default()
        };
    }

    /// Advances the first pass over the volume to the end of `range`.
    fn pass(&mut self, range: BlockRange) {
        self.cursor = range.end();
        if let Some(missed) = &mut self.missed {
            missed.clear(range);
        }
    }

    /// The peer cannot read `range`. If it has several blocks, they are requested again before later marked ones.
    fn note_unreadable(&mut self, range: BlockRange) {
        self.caution.begin();
        if range.count() > BlockCount(1) {
            self.marked = self.marked.min(range.start());
        }
    }

    /// The peer has read the blocks of one of the copies.
    fn note_read(&mut self) {
        self.caution.note(true);
    }

    /// Whether this Primary's own disk is being copied to. It then also takes what guests write.
    pub(crate) fn is_running(&self) -> bool {
        self.stage == Stage::Runs
    }

    /// Number of copies under way.
    pub(crate) fn copies(&self) -> usize {
        self.copies.len()
    }

    /// Number of blocks in `range` that have yet to be copied, without the marked ones.
    pub(crate) fn left_in(&self, range: BlockRange) -> u64 {
        let from = range.start().max(self.cursor);
        match &self.missed {
            Some(missed) => missed.count_in(range).0,
            None if self.is_running() => BlockRange::between(from, range.end()).count().0,
            None => 0,
        }
    }

    /// Remembers the peer's replica, which has recorded the Add. It becomes the base of the marks here.
    pub(crate) fn note_base(&mut self, peer: &PeerLink) {
        self.base = peer.replica();
    }

    /// A replica was attached. If this node serves from its peer's, everything will be copied to it.
    pub(crate) fn on_attached(&mut self, authority: &Authority) {
        if authority.is_active() {
            self.restart(Stage::Attached);
        }
    }

    pub(crate) fn check_invariants(&self, is_active: bool) {
        assert!(
            is_active || self.stage == Stage::None,
            "only a Primary copies to its own disk"
        );
        assert!(self.copies.len() <= Engine::RESYNC_WINDOW);
    }
}

impl Engine {
    /// Whether this Primary serves from its peer's disk, and nothing is copied to its own one. No session needs the own
    /// disk then, so guests do not wait for it, even if it hangs while it is attached, or after it has failed.
    pub(crate) fn serves_without_own_disk(&self) -> bool {
        self.authority.is_active() && !self.authority.own_in_sync() && !self.own_resync.is_running()
    }

    /// Blocks that are still to be copied to this Primary's own disk, without the marked ones.
    pub(crate) fn own_resync_left(&self) -> u64 {
        match &self.own_resync.missed {
            Some(missed) => missed.count().0,
            None => self
                .own_resync
                .left_in(BlockRange::new(BlockIndex(0), self.volume_blocks())),
        }
    }

    /// Whether this Primary's own disk holds what the peer's holds, apart from writes in flight.
    pub(crate) fn is_own_resync_complete(&self) -> bool {
        self.own_resync.is_running()
            && self.peer.is_equal()
            && self.own_resync_left() == 0
            && self.own_resync.copies.is_empty()
            && self.disk.dirty_blocks() == 0
    }

    /// Whether both disks hold the same, and no write has been submitted since the last flush round began. While
    /// `is_adding_own_replica`, none begins either.
    pub(crate) fn is_own_resync_flushed(&self) -> bool {
        self.is_own_resync_complete()
            && self.guests.writes_have_ended()
            && self.write_log.unretired_len() == 0
    }

    /// Records that the attached replica is a resync target, and withdraws all that its superblock claimed about its
    /// old content. Nothing is written to the disk before [`Self::on_own_target_recorded`].
    fn begin_own_resync(&mut self, out: &mut Outbox) {
        crate::rare!("a Primary gets a new disk while it serves");
        self.own_resync.stage = Stage::Recording;
        self.disk.set_has_served(true);
        // Clears the whole bitmap. From now on a mark here means that the block must be copied once more, for example
        // because the peer could not read it, or failed a write that this disk may have taken.
        self.disk.forget_marks_beyond(BlockCount(0));
        self.disk.settle();
        // The superblock write below clears `may_be_ahead`, the warning that this replica may have acknowledged writes
        // which the peer lacks. So protocol A must wait until that is recorded again.
        self.ahead_record.change(false);
        self.disk.take_devices(
            self.now,
            &self.config,
            |superblock| {
                // A half-copied replica gets no lineage, so it causes no split brain if the peer is promoted by force.
                superblock.data_generation = None;
                superblock.bitmap_base = None;
                superblock.zero_proven = false;
                superblock.full_sync_needed = false;
                superblock.put_back = false;
                superblock.assumed_equal = false;
                superblock.may_be_ahead = false;
                superblock.may_be_behind = false;
                superblock.in_sync_from = None;
                superblock.state = ReplicaState::SyncTarget;
            },
            MetaThen::OwnTargetRecorded,
            out,
        );
    }

    /// "Resync target" is recorded (promise 8): the disk may be written to.
    pub(crate) fn on_own_target_recorded(&mut self, out: &mut Outbox) {
        if self.own_resync.stage != Stage::Recording {
            return;
        }
        self.disk.note_opened(out);
        let missed = self.missed.take(self.volume_blocks());
        let total = missed.as_ref().map_or(self.volume_blocks(), Bitmap::count);
        let full = missed.is_none();
        self.own_resync.restart(Stage::Runs);
        self.own_resync.missed = missed;
        self.resync.progress = Some(Progress {
            total_blocks: total.0,
            // `rule` names the handshake decision that caused a resync. None has caused this one.
            rule: None,
            full: self.verify.outdate(full),
            began: self.now,
            ..Progress::default()
        });
        // The next hello tells the peer which replica this is.
        self.end_session(CloseReason::DiskChanged, out);
    }

    /// Others may have written to the peer's disk since blocks were copied from it: the copying begins again.
    pub(crate) fn copy_all_again(&mut self) {
        if !self.own_resync.is_running() {
            return;
        }
        crate::rare!("the copying to the Primary's disk begins again");
        self.own_resync.restart(Stage::Runs);
        let (total_blocks, full) = (self.volume_blocks().0, self.verify.outdate(true));
        if let Some(progress) = &mut self.resync.progress {
            (progress.total_blocks, progress.full) = (total_blocks, full);
        }
    }

    /// Copies more blocks, as far as the window and the pace allow, and reports when none is left.
    pub(crate) fn pump_own_resync(&mut self, out: &mut Outbox) {
        if !self.peer.is_equal() || self.authority.is_adding_own_replica() {
            return;
        }
        match self.own_resync.stage {
            Stage::Attached => return self.begin_own_resync(out),
            Stage::None | Stage::Recording => return,
            Stage::Runs => {}
        }
        if self.own_resync.retry_at.is_some_and(|at| at <= self.now) {
            self.own_resync.retry_at = None;
            self.own_resync.marked = BlockIndex(0);
        }
        while self.own_resync.copies.len() < Self::RESYNC_WINDOW {
            let Some(range) = self.next_own_copy() else {
                break;
            };
            // A request must not span both a removed volume and one in use.
            let range = self.cut_at_removal(range);
            if self.sync_is_paused() || self.pace_due().is_some() {
                return;
            }
            // Blocks that are holes on both replicas are skipped. `Wait` means that a search for holes is running.
            match self.next_missing_run().map(|run| self.step_at(run, out)) {
                None | Some(Step::Read) => {}
                Some(Step::Wait) => return,
                Some(Step::Skip(holes)) => {
                    self.own_resync.pass(holes);
                    self.resync.count_blocks(0, holes.count().0);
                    self.note_progress();
                    continue;
                }
            }
            self.note_paced(range.count());
            // Advance the cursor of the first pass or, once that is over, that of the retries of marked blocks.
            match self.own_resync_left() {
                0 => self.own_resync.marked = range.end(),
                _ => self.own_resync.pass(range),
            }
            self.begin_own_copy(range, out);
        }
        self.report_own_resync_done(out);
    }

    /// The next run of blocks that have not been copied yet.
    fn next_missing_run(&self) -> Option<BlockRange> {
        let (own, size) = (&self.own_resync, self.volume_blocks());
        match &own.missed {
            Some(missed) => missed.next_run(own.cursor, size),
            None => Some(BlockRange::between(own.cursor, BlockIndex(size.0))),
        }
        .filter(|run| !run.is_empty())
    }

    /// The next blocks to copy: first all that are missing, in order, then the marked ones, which must be copied again.
    fn next_own_copy(&self) -> Option<BlockRange> {
        let own = &self.own_resync;
        let max = self.paced_blocks_max();
        if self.own_resync_left() > 0 {
            return Some(request_blocks(self.next_missing_run()?, max));
        }
        // Unless the peer had a fault, few blocks are marked, so one request at a time is enough.
        let run = self.disk.next_dirty_run(own.marked);
        let max = if own.caution.holds() { 1 } else { max };
        run.filter(|_| own.copies.is_empty())
            .map(|run| request_blocks(run, max))
    }

    /// Reports once in each session that nothing is missing, or schedules a retry if only marked blocks are left.
    fn report_own_resync_done(&mut self, out: &mut Outbox) {
        let is_over = self.own_resync_left() == 0 && self.own_resync.copies.is_empty();
        if is_over && self.disk.dirty_blocks() > 0 {
            let retry_at = self.now.plus(Self::RESYNC_RETRY_AFTER);
            self.own_resync.retry_at.get_or_insert(retry_at);
        }
        let session = self.peer.session_id();
        if self.is_own_resync_complete() && self.own_resync.reported_in != session {
            self.own_resync.reported_in = session;
            self.end_progress();
            self.verify.settle();
            out.push(Action::Event(Event::ResyncDone));
            out.push(Action::Event(Event::Changed));
        }
    }

    pub(crate) fn own_resync_deadline(&self) -> Option<Instant> {
        if !self.own_resync.is_running() || !self.peer.is_equal() {
            return None;
        }
        let left = self.own_resync_left() + self.disk.dirty_blocks();
        earliest(
            self.own_resync.retry_at,
            self.pace_due().filter(|_| left > 0),
        )
    }

    fn begin_own_copy(&mut self, range: BlockRange, out: &mut Outbox) {
        let ticket = Ticket::default();
        let key = self.own_resync.copies.insert(OwnCopy { range, ticket });
        let owner = LockOwner::OwnCopy(key);
        let (ticket, held) = self.locks.acquire(range, Access::Exclusive, owner);
        if let Some(copy) = self.own_resync.copies.get_mut(key) {
            copy.ticket = ticket;
        }
        if held {
            self.on_own_copy_locked(key, out);
        }
    }

    /// No guest's write of these blocks is under way, on either disk, until the copy has ended.
    pub(crate) fn on_own_copy_locked(&mut self, key: Key, out: &mut Outbox) {
        if let Some(range) = self.own_resync.copies.get(key).map(|copy| copy.range) {
            self.read_from_peer(DiskOp::OwnRead(key), range, DiskError::Gone, out);
        }
    }

    pub(crate) fn on_own_copy_read(
        &mut self,
        key: Key,
        result: Result<Payload, DiskError>,
        out: &mut Outbox,
    ) {
        let Some(range) = self.own_resync.copies.get(key).map(|copy| copy.range) else {
            return;
        };
        let Ok(payload) = result else {
            // The only good replica cannot read one of these blocks.
            crate::rare!("a block for the Primary's new disk cannot be read");
            self.own_resync.note_unreadable(range);
            self.disk.mark_dirty(range);
            self.resync.note_unreadable(range);
            return self.end_own_copy(key, out);
        };
        self.own_resync.note_read();
        // The blocks belong to a removed volume, whose disk must not be overwritten.
        if self.is_all_removed(range) {
            return self.on_own_copy_written(key, Ok(()), out);
        }
        let is_empty = blocks(&payload).all(is_zero);
        let command = match is_empty {
            true => DiskCommand::Zeroes {
                range,
                may_unmap: true,
            },
            false => DiskCommand::Write { range, payload },
        };
        self.submit_io(DiskOp::OwnWrite(key), command, out);
    }

    pub(crate) fn on_own_copy_written(
        &mut self,
        key: Key,
        result: Result<(), DiskError>,
        out: &mut Outbox,
    ) {
        let Some(range) = self.own_resync.copies.get(key).map(|copy| copy.range) else {
            return;
        };
        if let Err(error) = result {
            crate::rare!("the Primary's new disk fails while it is copied to");
            return self.fail_local_disk(error, out);
        }
        self.disk.clear_dirty(range);
        self.resync.count_blocks(range.count().0, 0);
        self.note_progress();
        self.end_own_copy(key, out);
    }

    fn end_own_copy(&mut self, key: Key, out: &mut Outbox) {
        if let Some(copy) = self.own_resync.copies.remove(key) {
            self.release_lock(copy.ticket, out);
        }
    }

    /// Ends the resync: the disk has failed, the role ends, or the replica has returned to the view. Operations on the
    /// disk end by themselves (R14).
    pub(crate) fn forget_own_resync(&mut self, out: &mut Outbox) {
        if self.own_resync.is_running() {
            self.end_progress();
        }
        let gone = self.own_resync.copies.remove_where(|_| true);
        self.own_resync.restart(Stage::None);
        self.release_locks(gone.into_iter().map(|copy| copy.ticket), out);
    }

    // --- The way back into the view ----------------------------------------------------------

    /// Everything is on both disks, and guests wait. Records "in sync from `view` on", which is void unless the
    /// register agrees (R19).
    pub(crate) fn record_own_add(&mut self, view: ViewNumber, out: &mut Outbox) {
        self.disk.set_lost_volatile(false);
        let boot_id = self.config.boot_id;
        let lineage = self
            .authority
            .active_view()
            .map(|view| view.data_generation);
        // Clear the record of the disk's failure in the voter store, this node's quorum state on the root disk.
        // Otherwise a restart after the Add would find the replica marked as failed.
        self.disk.record_in_store(ReplicaMark::Clean, out);
        self.disk.begin_writeback(self.now, out);
        self.disk.record(
            self.now,
            |superblock| {
                superblock.data_generation = lineage;
                superblock.in_sync_from = Some(view);
                superblock.boot_id = boot_id;
            },
            MetaThen::OwnReturnRecorded(view),
            out,
        );
    }

    /// The Add of this Primary's own replica was aborted, so its record is withdrawn: guests' writes go on, and may be
    /// missing here after a crash.
    pub(crate) fn revoke_own_add_record(&mut self, out: &mut Outbox) {
        if self.own_resync.is_running() {
            crate::rare!("the return of the Primary's disk is off");
            let change = |superblock: &mut Superblock| {
                superblock.data_generation = None;
                superblock.in_sync_from = None;
            };
            self.disk.record(self.now, change, MetaThen::Nothing, out);
        }
    }

    /// The view counts on this Primary's own replica again.
    pub(crate) fn end_own_resync(&mut self, view: &View, out: &mut Outbox) {
        let (is_whole, base) = (self.own_resync.is_running(), self.own_resync.base);
        self.forget_own_resync(out);
        // If its disk has failed meanwhile, it leaves again (`role/leave.rs`). No guest was answered since.
        if is_whole {
            self.disk.set_coarse(false);
            self.disk.record(
                self.now,
                |superblock| {
                    superblock.state = ReplicaState::InSync { since: view.number };
                    superblock.data_generation = Some(view.data_generation);
                    superblock.in_sync_from = None;
                    superblock.bitmap_base = base;
                },
                MetaThen::Nothing,
                out,
            );
        }
        self.end_session(CloseReason::DiskChanged, out);
    }

    /// Secondary: the replica of the Primary that this node serves for is equal to this one, and is about to count
    /// again. From now on the marks here are relative to it.
    pub(super) fn on_prepare_return(&mut self, view: ViewNumber, out: &mut Outbox) {
        let Some(session) = self.peer.session() else {
            return;
        };
        let (id, base) = (session.id, session.peer_replica());
        // Both replicas are equal: clear the whole bitmap. Later marks are exact, so they need no comparison by
        // digests.
        self.disk.forget_marks_beyond(BlockCount(0));
        self.disk.settle();
        self.disk.set_coarse(false);
        self.disk.begin_writeback(self.now, out);
        let change = |superblock: &mut Superblock| superblock.bitmap_base = base;
        self.disk
            .record(self.now, change, MetaThen::AddRecorded(view, id), out);
    }
}

/// Refuses a replica that must not be overwritten, or has no room, while this node serves from its peer's. What the
/// handshake would refuse needs an administrator here, too.
pub(crate) fn check_own_resync(
    authority: &Authority,
    superblock: &Superblock,
    request: &AttachRequest,
) -> Result<(), AttachError> {
    let Some(view) = authority.active_view() else {
        return Ok(());
    };
    let room = BlockCount::whole_blocks_in(request.device_len).min(superblock.size);
    if room.0 < view.size_blocks {
        return Err(AttachError::DeviceTooSmall);
    }
    // A new replica has a base only if its disk was found to hold data, or was declared equal to the peer's
    // (`--assume-clean`).
    let claims_data = superblock.is_new() && superblock.bitmap_base.is_some();
    let lineage = superblock.data_generation;
    // Another lineage, or a record that it was once the only copy: the replica may hold writes that the peer lacks.
    let has_other_history =
        lineage.is_some_and(|it| it != view.data_generation) || superblock.only_copy_in.is_some();
    match claims_data || has_other_history {
        true => Err(AttachError::Serving),
        false => Ok(()),
    }
}
