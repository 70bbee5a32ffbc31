//! The target's side of a resync, on the Secondary.
//!
//! After the nodes have exchanged their dirty bitmaps, the target durably records that it is inconsistent, so that it
//! is never promoted after a crash (promise 8). It then *pulls*: it requests runs of marked blocks within a window and
//! a rate limit (the *pace*), with digests of its own content where that pays. It writes the answers, clears the marks,
//! and acknowledges each request. Holes that both replicas have are acknowledged without a request.
//!
//! This file also writes the other superblock records of a target: that it is *whole* (complete) again, that it is in
//! sync from a given view on, and that its data were discarded by `invalidate`.
//!
//! A resync *equalises* if both replicas are listed as in sync, as after a crash; guests then wait for it.
//!
//! A *mark* is a dirty bit in the bitmap. A bitmap's *base* is what its marks are relative to: zeroes, or a certain
//! replica. A *lineage* is a data generation: an id that changes when the data get a history of their own, as with a
//! forced promotion. A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are
//! in sync. A *session* is one replication connection to the peer; it begins with a *hello* from each side. Numbered
//! rules and promises are in docs/dev/rules.md.
//!
//! Marks are *coarse* if many marked blocks may be equal, so that digests are compared first. In the superblock, a
//! `boot_id` other than the current boot's shows that unflushed writes may be lost, and `may_be_behind` that the
//! Primary acknowledges writes before they arrive here (protocol A). `buggify!` marks a legal but unusual choice, which
//! only the simulator takes.

use super::Resync;
use super::bitmap_base::{begin_full_bitmap, name_base};
use super::caution::Caution;
use super::comparing::Comparing;
use super::holes::{HOLES_ACK, Step};
use super::source::request_blocks;
use crate::engine::disk::ops::{DiskOp, MetaThen};
use crate::engine::replication::handshake::Sync;
use crate::engine::replication::session::Phase;
use crate::engine::request::overlap::{Access, LockOwner, Ticket};
use crate::engine::request::write::disk_command;
use crate::engine::role::split_brain::known_view;
use crate::engine::verify::digest::{blocks, digests, is_zero};
use crate::engine::{CloseReason, DiskCommand, Engine, Outbox, ReplicaMark};
use crate::meta::{ReplicaState, Superblock};
use crate::protocol::{DataKind, Message, ResyncReply, WriteId};
use crate::types::slab::Key;
use crate::types::time::earliest;
use crate::types::{
    BlockCount, BlockIndex, BlockRange, DiskError, Instant, Payload, ReplicationProtocol,
    ResyncRate, ViewNumber,
};

/// A request for blocks, sent to the source.
#[derive(Clone, Debug)]
pub(crate) struct TargetRequest {
    range: BlockRange,
    /// The first block not answered yet. The pieces of an answer come in order and leave no gap.
    next: BlockIndex,
    /// Digests were sent, so the source may answer that blocks are the same.
    digested: bool,
    /// Number of blocks that the source has found to be the same.
    same_blocks: u64,
    /// Number of pieces being written.
    writing: usize,
    /// The source has sent its last piece.
    answered: bool,
    /// The source could not read a piece; its marks stay.
    unreadable: bool,
    /// This side's blocks are still being read for their digests.
    digesting: bool,
}

/// A piece of an answer that is being written to this disk.
#[derive(Clone, Debug)]
pub(crate) struct TargetWrite {
    request: Key,
    range: BlockRange,
    kind: DataKind,
    ticket: Ticket,
    started: bool,
}

impl TargetRequest {
    /// Whether this is the next piece of the answer. A piece left out would lose its mark without being copied.
    fn expects(&self, range: BlockRange, reply: &ResyncReply, last: bool) -> bool {
        let in_turn = !self.answered && !self.digesting && range.start() == self.next;
        let inside = !range.is_empty() && self.range.contains(range);
        let fits = match reply {
            ResyncReply::Data(payload) => payload.len() as u64 == range.len().0,
            ResyncReply::Same => self.digested,
            ResyncReply::Zeroes | ResyncReply::Unreadable => true,
        };
        in_turn && inside && fits && last == (range.end() == self.range.end())
    }
}

impl Engine {
    /// Begins a resync at its target: cuts the bitmap to the source's size, and starts to send the marks.
    pub(crate) fn begin_target(&mut self, sync: Sync, out: &mut Outbox) {
        let state = self.disk.superblock().map(|it| it.state);
        self.resync.has_failed |= state == Some(ReplicaState::Failed);
        let target = TargetSync::new(sync);
        self.enter(Phase::SyncTarget(Box::new(target)), out);
        let volume = self.peer.claim().map_or(self.volume_blocks(), |source| {
            BlockCount(source.size_blocks)
        });
        if sync.full {
            self.disk.mark_everything();
        }
        self.disk.forget_marks_beyond(volume);
        self.send_bitmap(sync, BlockIndex(volume.0), out);
    }

    /// "Resync target" is recorded durably.
    pub(crate) fn on_target_recorded(&mut self, out: &mut Outbox) {
        self.peer.end_recording();
        // Record in the voter store, this node's quorum state on the root disk, that this replica is in use. The attach
        // skips that for a disk that it could not recognise.
        self.disk.note_opened(out);
        self.target_snapshot.forget();
        if let Some(target) = self.peer.target_mut() {
            target.recorded = true;
        }
        self.begin_pulling(out);
        self.pump_deferred(out);
    }

    /// Begins to request blocks, if this side has both recorded that it is a target and sent its marks.
    pub(super) fn begin_pulling(&mut self, out: &mut Outbox) {
        if self
            .peer
            .target_mut()
            .is_some_and(|target| target.is_ready())
        {
            self.peer.send(Message::ResyncReady, out);
            self.pull(out);
        }
    }

    /// The record of [`Self::record_whole`] is durable. Handles the peer's messages that were deferred meanwhile.
    pub(crate) fn on_whole_recorded(&mut self, out: &mut Outbox) {
        self.peer.end_recording();
        self.pump_deferred(out);
    }

    /// A guest's write has come from the source.
    pub(crate) fn note_guest_at_target(&mut self) {
        let until = self.now.plus(Self::GUESTS_BUSY_FOR);
        if let Some(target) = self.peer.target_mut() {
            target.guests_busy_until = until;
        }
    }

    /// Whether no further request is sent, because guests are writing and enough is in flight. The pace limits only the
    /// mean rate, but a guest's write waits behind all that is in flight at that moment.
    fn gives_way_to_guests(&mut self) -> bool {
        let now = self.now;
        let are_busy = |it: &mut TargetSync| now < it.guests_busy_until && !it.sync.equalise;
        // Protocol A is used on long-distance links, which need the whole window to stay busy.
        let is_synchronous = self.config.protocol != ReplicationProtocol::A;
        let come_first =
            is_synchronous && self.resync.orders.rate(&self.config) != ResyncRate::Unlimited;
        if !come_first || !self.peer.target_mut().is_some_and(are_busy) {
            return false;
        }
        let blocks = self
            .resync
            .target_requests
            .iter()
            .map(|(_, it)| it.range.count().0);
        blocks.sum::<u64>() >= Self::RESYNC_BLOCKS_BESIDE_GUESTS
    }

    /// Requests marked blocks until the window is full.
    pub(super) fn pull(&mut self, out: &mut Outbox) {
        if let Some(target) = self.peer.target_mut() {
            target.paced = false;
        }
        loop {
            let Some(target) = self.peer.target_mut() else {
                return;
            };
            let (cursor, coarse, is_single_block_mode) =
                (target.cursor, target.sync.coarse, target.caution.holds());
            let has_requests = target.requests > 0;
            if !target.is_ready()
                || target.requests >= Self::RESYNC_WINDOW
                || (has_requests && is_single_block_mode)
                || self.peer.is_recording()
            {
                return;
            }
            // Legal, since the answer to the request under way leads here again.
            if has_requests && crate::buggify!("a resync has one request under way") {
                return;
            }
            if has_requests && self.gives_way_to_guests() {
                return;
            }
            let Some(run) = self.disk.next_dirty_run(cursor) else {
                self.finish_target_when_done(out);
                return;
            };
            // Checked only here, so that a resync with nothing left to request ends even while it is held.
            if self.sync_is_paused() {
                return;
            }
            if self.pace_due().is_some() {
                if let Some(target) = self.peer.target_mut() {
                    target.paced = true;
                }
                return;
            }
            match self.step_at(run, out) {
                Step::Read => {}
                Step::Wait => return,
                Step::Skip(range) => {
                    self.skip_holes(range, out);
                    continue;
                }
            }
            // Legal for `buggify!`, since a marked block may be alone anyway.
            let single =
                is_single_block_mode || crate::buggify!("a resync requests a single block");
            let max = if single { 1 } else { self.paced_blocks_max() };
            let range = self.cut_at_removal(request_blocks(run, max));
            self.note_paced(range.count());
            let mut digesting = coarse || self.config.checksum_first;
            if let Some(target) = self.peer.target_mut() {
                target.cursor = range.end();
                target.requests += 1;
                // Compare where that has paid so far. A disk that has failed may return data that it could not store,
                // so it does not compare merely to save time.
                digesting |= !self.resync.has_failed && target.comparing.begin_request();
            }
            let request = TargetRequest {
                range,
                next: range.start(),
                digested: false,
                same_blocks: 0,
                writing: 0,
                answered: false,
                unreadable: false,
                digesting,
            };
            let key = self.resync.target_requests.insert(request);
            if digesting {
                self.submit_io(DiskOp::TargetDigest(key), DiskCommand::Read(range), out);
            } else {
                self.request_blocks_of(key, range, Payload::default(), out);
            }
        }
    }

    /// Clears the marks of blocks that are holes on both replicas, and has the source do so.
    fn skip_holes(&mut self, range: BlockRange, out: &mut Outbox) {
        crate::rare!("a resync skips holes");
        if let Some(target) = self.peer.target_mut() {
            target.cursor = range.end();
        }
        self.disk.clear_dirty(range);
        self.resync.count_blocks(0, range.count().0);
        self.note_progress();
        let id = HOLES_ACK;
        self.peer.send(Message::ResyncAck { id, range }, out);
    }

    fn request_blocks_of(
        &mut self,
        key: Key,
        range: BlockRange,
        digests: Payload,
        out: &mut Outbox,
    ) {
        self.peer.send(
            Message::ResyncRequest {
                id: WriteId(key.to_u64()),
                range,
                digests,
            },
            out,
        );
    }

    /// This side's blocks were read: sends their digests to the source. A guest's write may overtake the read;
    /// then the digest shows the older content. The source answers in stream order, and says "same" only about
    /// what it held before it sent that write.
    pub(crate) fn on_target_digest(
        &mut self,
        key: Key,
        result: Result<Payload, DiskError>,
        out: &mut Outbox,
    ) {
        let digest_key = self.peer.digest_key(&self.config);
        let Some(request) = self.resync.target_requests.get_mut(key) else {
            return;
        };
        request.digesting = false;
        let range = request.range;
        // Blocks that the target cannot read are requested without digests. So are zeroes in a thin pool that does not
        // zero new chunks (`exposes_old_data`): they may turn into old data unless they are written.
        let may_change = |data: &Payload| self.resync.exposes_old_data && blocks(data).any(is_zero);
        let data = result.ok().filter(|data| !may_change(data));
        let answer = data.map_or_else(Payload::default, |data| digests(&data, &digest_key));
        if let Some(request) = self.resync.target_requests.get_mut(key) {
            request.digested = !answer.is_empty();
        }
        self.request_blocks_of(key, range, answer, out);
    }

    pub(crate) fn on_resync_data(
        &mut self,
        id: WriteId,
        range: BlockRange,
        reply: ResyncReply,
        last: bool,
        out: &mut Outbox,
    ) {
        let key = Key::from_u64(id.0);
        let is_expected = self
            .resync
            .target_requests
            .get(key)
            .is_some_and(|request| request.expects(range, &reply, last));
        if !is_expected {
            self.end_session(CloseReason::Protocol, out);
            return;
        }
        let Some(request) = self.resync.target_requests.get_mut(key) else {
            return;
        };
        request.next = range.end();
        request.answered = last;
        let count = range.count().0;
        let (kind, copied, same) = match reply {
            ResyncReply::Data(payload) => (Some(DataKind::Write(payload)), count, 0),
            ResyncReply::Zeroes => (Some(DataKind::Zeroes { may_unmap: true }), count, 0),
            ResyncReply::Same => {
                request.same_blocks += count;
                (None, 0, count)
            }
            ResyncReply::Unreadable => {
                request.unreadable = true;
                self.resync.note_unreadable(range);
                (None, 0, 0)
            }
        };
        self.resync.count_blocks(copied, same);
        // The disk of a removed volume is not written to.
        if let Some(kind) = kind.filter(|_| !self.is_all_removed(range)) {
            self.write_resynced(key, range, kind, out);
        }
        self.settle_target_request(key, out);
    }

    fn write_resynced(
        &mut self,
        request: Key,
        range: BlockRange,
        kind: DataKind,
        out: &mut Outbox,
    ) {
        if let Some(request) = self.resync.target_requests.get_mut(request) {
            request.writing += 1;
        }
        let ticket = Ticket::default();
        let write = TargetWrite {
            request,
            range,
            kind,
            ticket,
            started: false,
        };
        let key = self.resync.target_writes.insert(write);
        let owner = LockOwner::Target(key);
        let (ticket, held) = self.locks.acquire(range, Access::Exclusive, owner);
        if let Some(write) = self.resync.target_writes.get_mut(key) {
            write.ticket = ticket;
        }
        if held {
            self.on_target_locked(key, out);
        }
    }

    pub(crate) fn on_target_locked(&mut self, key: Key, out: &mut Outbox) {
        let Some(write) = self.resync.target_writes.get_mut(key) else {
            return;
        };
        write.started = true;
        let command = disk_command(write.range, write.kind.clone());
        self.submit_io(DiskOp::TargetWrite(key), command, out);
    }

    pub(crate) fn on_target_write(
        &mut self,
        key: Key,
        result: Result<(), DiskError>,
        out: &mut Outbox,
    ) {
        let Some(write) = self.resync.target_writes.remove(key) else {
            return;
        };
        self.release_lock(write.ticket, out);
        if let Err(error) = result {
            crate::rare!("a resync's write fails at its target");
            self.fail_peers_write(error, out);
            return;
        }
        if let Some(request) = self.resync.target_requests.get_mut(write.request) {
            request.writing -= 1;
        }
        self.settle_target_request(write.request, out);
    }

    /// Ends a request once it is answered and written: clears its marks and acknowledges it, unless the source could
    /// not read it.
    fn settle_target_request(&mut self, key: Key, out: &mut Outbox) {
        let over = self
            .resync
            .target_requests
            .get(key)
            .is_some_and(|r| r.answered && r.writing == 0);
        if !over {
            return;
        }
        let Some(request) = self.resync.target_requests.remove(key) else {
            return;
        };
        let was_read = !request.unreadable;
        if let Some(target) = self.peer.target_mut() {
            target.requests -= 1;
            target.caution.note(was_read);
            let same_blocks = request.digested.then_some(request.same_blocks);
            (target.comparing).end_request(self.now, request.range.count().0, same_blocks);
        }
        if was_read {
            self.disk.clear_dirty(request.range);
            let range = request.range;
            self.peer.send(
                Message::ResyncAck {
                    id: WriteId(key.to_u64()),
                    range,
                },
                out,
            );
        }
        self.note_progress();
        self.pull(out);
    }

    /// No marked block is left behind the cursor. Ends the resync once all requests are over, or schedules a retry of
    /// unreadable blocks.
    fn finish_target_when_done(&mut self, out: &mut Outbox) {
        let done = self.disk.dirty_blocks() == 0;
        let retry_at = self.now.plus(Self::RESYNC_RETRY_AFTER);
        let Some(target) = self.peer.target_mut() else {
            return;
        };
        if target.requests > 0 {
            return;
        }
        if done {
            let equalised = target.sync.equalise;
            self.resync.has_failed = false;
            self.end_progress();
            self.verify.settle();
            self.enter(Phase::MirrorTarget, out);
            if equalised {
                self.disk.set_coarse(false);
                self.record_whole(out);
            }
        } else {
            // The source could not read the blocks that are left.
            target.caution.begin();
            target.retry_at.get_or_insert(retry_at);
        }
    }

    /// Requests more blocks when the pace allows it, and again those that the source could not read.
    pub(crate) fn tick_target(&mut self, out: &mut Outbox) {
        let now = self.now;
        let held_up = self.peer.target_mut().is_some_and(|target| target.paced);
        if held_up && self.pace_due().is_none() {
            self.pull(out);
        }
        if let Some(target) = self.peer.target_mut()
            && target.retry_at.is_some_and(|at| now >= at)
        {
            target.retry_at = None;
            target.cursor = BlockIndex(0);
            self.pull(out);
        }
    }

    pub(crate) fn target_deadline(&self) -> Option<Instant> {
        match self.peer.phase()? {
            Phase::SyncTarget(target) => {
                let pace = target.paced.then_some(self.resync.orders.due());
                earliest(target.retry_at, pace)
            }
            _ => None,
        }
    }

    /// The session ended: pieces that are being written end by themselves, all others are forgotten.
    pub(super) fn abandon_target(&mut self, out: &mut Outbox) {
        self.resync.target_requests.remove_where(|_| true);
        let gone = self
            .resync
            .target_writes
            .remove_where(|write| !write.started);
        self.release_locks(gone.into_iter().map(|write| write.ticket), out);
    }

    /// Handles `PrepareAdd`: the Primary is about to propose `view`, which lists this replica as in sync again. Records
    /// "in sync from `view`", if this replica lacks nothing (R19).
    pub(crate) fn on_prepare_add(&mut self, view: crate::types::ViewNumber, out: &mut Outbox) {
        let phase = self.peer.phase();
        // This node serves for a Primary whose disk had failed, so it is the Primary's replica that returns.
        if matches!(phase, Some(Phase::ForwardTarget)) {
            return self.on_prepare_return(view, out);
        }
        let equal = matches!(phase, Some(Phase::MirrorTarget));
        if !equal || self.disk.dirty_blocks() > 0 || self.disk.is_doubted() {
            self.end_session(CloseReason::Protocol, out);
            return;
        }
        // The source sends this only after the round that made both sides durable.
        self.disk.settle();
        self.disk.set_coarse(false);
        self.disk.begin_writeback(self.now, out);
        name_base(self.now, &mut self.peer, &mut self.disk, out);
        self.record_in_sync_from(view, out);
    }

    /// Target: records the source as the base of the united marks, its lineage, and the state "resync target" unless
    /// this replica still holds every acknowledged write (promise 8).
    pub(super) fn record_target(&mut self, out: &mut Outbox) {
        let Some(session) = self.peer.session() else {
            return;
        };
        let (Some(sync), Some(peer)) = (self.peer.resync(), &session.hello_received) else {
            return;
        };
        let Some(source) = peer.replica.clone() else {
            return;
        };
        let (id, marked) = (session.id, self.disk.dirty_blocks() > 0);
        self.peer.begin_recording();
        if sync.coarse {
            self.disk.set_coarse(true);
        }
        if !sync.full {
            self.disk.begin_writeback(self.now, out);
        }
        let change = |superblock: &mut Superblock| {
            superblock.data_generation = source.data_generation;
            superblock.bitmap_base = (!sync.full).then_some(source.replica);
            superblock.zero_proven = false;
            superblock.full_sync_needed = false;
            superblock.put_back &= !sync.full;
            superblock.only_copy_in = None;
            superblock.assumed_equal &= !sync.full;
            if !sync.equalise {
                superblock.in_sync_from = None;
                // Without a marked block nothing is copied, so the replica stays consistent, and is merely outdated.
                superblock.state = match superblock.state {
                    _ if marked => ReplicaState::SyncTarget,
                    ReplicaState::SyncTarget => ReplicaState::SyncTarget,
                    _ => ReplicaState::Outdated,
                };
            }
        };
        let then = MetaThen::TargetRecorded(id);
        if sync.full {
            self.disk
                .take_devices(self.now, &self.config, change, then, out);
            begin_full_bitmap(self.now, &mut self.peer, &mut self.disk, out);
        } else {
            // A resync of marked blocks alone does not change which devices are recorded.
            self.disk.record(self.now, change, then, out);
        }
    }

    /// On a target that the Primary's view lists as in sync: records that the source has supplied everything that was
    /// missing. From then on this replica counts as having every acknowledged write (R16), so the peer's further
    /// messages wait until the record is durable. Writes nothing if the superblock says so already.
    pub(crate) fn record_whole(&mut self, out: &mut Outbox) {
        let view = self.peer.hello().map_or(ViewNumber::NONE, |peer| peer.view);
        let node = self.config.node;
        let is_left_out = self
            .authority
            .view()
            .is_some_and(|it| it.number > view && !it.in_sync.contains(node));
        if is_left_out {
            // The source went on alone before its hello, or its last blocks, arrived over a stalled connection.
            return self.end_session(CloseReason::DiskChanged, out);
        }
        let Some(session) = self.peer.session() else {
            return;
        };
        let (session, boot_id, behind) = (
            session.id,
            self.peer.volatile_scope_id(&self.config),
            self.peer.receives_under_protocol_a(),
        );
        let Some(replica) = self.disk.replica() else {
            return;
        };
        let current = replica.superblock.current();
        let recorded = current.boot_id == boot_id
            && current.may_be_behind == behind
            && current.bits_coarse == self.disk.marks_are_coarse();
        let (lost, state) = (replica.lost_volatile, current.state);
        self.disk.set_has_served(false);
        self.disk.set_lost_volatile(false);
        if !lost && recorded && matches!(state, ReplicaState::InSync { .. }) {
            return;
        }
        self.peer.begin_recording();
        self.disk.record(
            self.now,
            |superblock| {
                superblock.boot_id = boot_id;
                superblock.may_be_behind = behind;
                if !matches!(state, ReplicaState::InSync { .. }) {
                    superblock.state = ReplicaState::InSync { since: view };
                    superblock.in_sync_from = None;
                }
            },
            MetaThen::WholeRecorded(session),
            out,
        );
    }

    /// Target: records "in sync from `view` on", which is void unless the voters decide that view (R19).
    fn record_in_sync_from(&mut self, view: ViewNumber, out: &mut Outbox) {
        let Some(session) = self.peer.session_id() else {
            return;
        };
        let (boot_id, behind) = (
            self.peer.volatile_scope_id(&self.config),
            self.peer.receives_under_protocol_a(),
        );
        self.disk.set_lost_volatile(false);
        self.disk.set_has_served(false);
        // Clear any record of a disk failure in the voter store. Otherwise a restart before this node hears of the view
        // would find the replica marked as failed.
        self.disk.record_in_store(ReplicaMark::Clean, out);
        self.disk.record(
            self.now,
            |superblock| {
                superblock.in_sync_from = Some(view);
                superblock.boot_id = boot_id;
                superblock.may_be_behind = behind;
            },
            MetaThen::AddRecorded(view, session),
            out,
        );
    }

    /// Whether a snapshot of this disk must be taken before this resync, to keep its old but consistent state.
    pub(crate) fn needs_snapshot(&self, sync: Sync) -> bool {
        // If the view names both replicas in `in_sync`, there is nothing to go back to: this one may be promoted at
        // any moment.

        self.target_snapshot.is_due() && !sync.equalise && self.is_whole()
    }

    /// Whether all blocks are of one moment, as far as is known: the replica may be old, but is of use alone.
    pub(crate) fn is_whole(&self) -> bool {
        self.claim().is_some_and(|claim| {
            claim.data_generation.is_some() && !claim.blank && !claim.inconsistent
        })
    }

    /// An upper bound for the blocks to copy: the marks here plus those that the peer's hello has reported.
    pub(crate) fn marked_blocks_on_both(&self) -> u64 {
        let theirs = self.peer.claim().map_or(0, |it| it.dirty_blocks);
        let marked = self.disk.dirty_blocks().saturating_add(theirs);
        marked.min(self.volume_blocks().0)
    }

    /// Ends the session and asks for a snapshot. The next session sends its hello once that is answered.
    pub(crate) fn ask_for_snapshot(&mut self, sync: Sync, out: &mut Outbox) {
        let view = self
            .peer
            .hello()
            .and_then(|it| it.active)
            .unwrap_or(ViewNumber::NONE);
        let (all, marked) = (self.volume_blocks().0, self.marked_blocks_on_both());
        let blocks = if sync.full { all } else { marked };
        self.target_snapshot.ask(self.now, blocks, view, out);
        // Otherwise the source blames the link, and may delay its next greeting.
        self.peer.send(Message::Goodbye, out);
        self.end_session(CloseReason::SnapshotFirst, out);
    }

    pub(crate) fn pump_invalidate(&mut self, out: &mut Outbox) {
        if self
            .invalidate
            .advance(&self.config, &self.authority, &self.peer, &self.disk, out)
        {
            self.record_invalid(out);
        }
    }

    /// Records that this replica's data are discarded: without a lineage and a base, the next handshake starts a full
    /// resync.
    fn record_invalid(&mut self, out: &mut Outbox) {
        self.end_session(CloseReason::DiskChanged, out);
        // This replica gives its lineage up, which may be why the session was refused.
        self.peer.forget_refusal();
        if self.invalidate.begin_recording() {
            self.disk.set_coarse(true);
        }
        let known = known_view(&self.authority, &self.disk);
        self.disk.take_devices(
            self.now,
            &self.config,
            |superblock| {
                // This lowers the view only if this node had decided one alone, by force, and now follows the majority
                // again.
                superblock.last_view = superblock.last_view.min(known);
                superblock.state = match superblock.state {
                    // A failed replica gets a full resync as well, and only a complete one clears that state.
                    ReplicaState::Failed => ReplicaState::Failed,
                    _ => ReplicaState::SyncTarget,
                };
                superblock.in_sync_from = None;
                superblock.bitmap_base = None;
                superblock.data_generation = None;
                superblock.zero_proven = false;
                superblock.assumed_equal = false;
            },
            MetaThen::Invalidated,
            out,
        );
    }

    /// Secondary: the Primary found a difference although the replicas were assumed equal. Gives this replica's data
    /// up.
    pub(crate) fn on_equality_refuted(&mut self, out: &mut Outbox) {
        self.invalidate.begin(out);
        self.invalidate.compare_first();
    }
}

impl Resync {
    /// Bytes that were received and are not written yet.
    pub(crate) fn target_bytes(&self) -> u64 {
        let len = |write: &TargetWrite| match &write.kind {
            DataKind::Write(payload) => payload.len() as u64,
            DataKind::Zeroes { .. } => 0,
        };
        self.target_writes.iter().map(|(_, it)| len(it)).sum()
    }
}

/// State of a running resync at its target.
#[derive(Clone, Debug)]
pub(crate) struct TargetSync {
    pub(crate) sync: Sync,
    /// Where the next slice of this side's marks begins; `None` once all are sent.
    pub(crate) unsent: Option<BlockIndex>,
    /// The source's bitmap has arrived: guests' writes may follow.
    pub(crate) pulling: bool,
    /// "Resync target" is recorded durably.
    recorded: bool,
    /// Where to look for the next marked block.
    cursor: BlockIndex,
    /// Number of requests under way.
    pub(super) requests: usize,
    /// When blocks that the source could not read are requested again.
    retry_at: Option<Instant>,
    /// After read errors at the source, requests are one block long, to isolate the bad sectors.
    caution: Caution,
    comparing: Comparing,
    /// Only the pace holds up the next request.
    paced: bool,
    /// Until when fewer requests are under way, because guests write.
    guests_busy_until: Instant,
}

impl TargetSync {
    /// Whether blocks may be requested.
    fn is_ready(&self) -> bool {
        self.recorded && self.unsent.is_none()
    }

    fn new(sync: Sync) -> Self {
        Self {
            sync,
            unsent: Some(BlockIndex(0)),
            pulling: false,
            recorded: false,
            cursor: BlockIndex(0),
            requests: 0,
            retry_at: None,
            caution: Caution::default(),
            comparing: Comparing::new(sync.full),
            paced: false,
            guests_busy_until: Instant::ZERO,
        }
    }
}
