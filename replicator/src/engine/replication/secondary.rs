//! The Secondary's data path: replicated writes, barriers, reads for a diskless Primary.
//!
//! Writes pass the same overlap tracker as everything else, in stream order (interleavings F4). A barrier closes
//! an epoch: when the epoch's writes have completed, the disk is flushed and the barrier is acknowledged. Epochs
//! are acknowledged in order.
//!
//! Under protocols A and B a write is acknowledged to the guest before it is on this disk. So the guest's next
//! write must not reach this disk first (F4), and everything received is carried out even if the session ends. At
//! any moment this replica is what the Primary's disk was a little earlier.
//!
//! The Primary enforces that order with *turns*: only writes of the same turn may be on the disk together. A write is
//! *promised* if the guest may have its acknowledgement before this disk has the data.
//!
//! A *session* is one replication connection to the peer; it begins with a *hello* from each side. A *view* is the
//! numbered, majority-agreed record of which node is Primary and which replicas are in sync. A *mark* is a dirty bit in
//! the bitmap. A cleared mark is *settled* once both disks have flushed the block; only then may it be cleared on disk.
//! Numbered rules and promises are in docs/dev/rules.md.
//!
//! F4 is the race in which two writes reach the replicas in different orders.

use core::time::Duration;
use std::collections::VecDeque;

use super::PeerLink;
use super::session::Phase;
use crate::engine::disk::integrity::MAP_ZEROES_MAX;
use crate::engine::disk::ops::DiskOp;
use crate::engine::request::alignment::PART_LEN_MAX;
use crate::engine::request::overlap::{Access, LockOwner, Ticket};
use crate::engine::request::write::disk_command;
use crate::engine::{CloseReason, DiskCommand, Engine, Memory, Outbox};
use crate::protocol::{DataKind, Message, WriteId, WriteTerms};
use crate::types::slab::{Key, Slab};
use crate::types::{
    BlockRange, DiskError, InSync, Instant, Payload, ReplicationProtocol, SessionId, WriteEpoch,
};

/// The writes and reads that this node carries out for its Primary, with their epochs and turns.
#[derive(Clone, Debug, Default)]
pub(crate) struct Secondary {
    work: Slab<PeerWork>,
    epochs: PeerEpochs,
    order: PeerOrder,
}

impl Secondary {
    /// Number of the Primary's writes and reads that have not ended here.
    pub(crate) fn len(&self) -> usize {
        self.work.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.work.is_empty()
    }

    /// Adds the payloads of the peer's writes.
    pub(crate) fn count_memory(&self, peer: &PeerLink, memory: &mut Memory) {
        for (_, work) in self.work.iter() {
            if let PeerKind::Write { kind, .. } = &work.kind
                && let DataKind::Write(payload) = kind
            {
                let len = payload.len() as u64;
                memory.peer_bytes += len;
                memory.peer_session_bytes += len * u64::from(work.is_of_session(peer));
            }
        }
    }

    pub(crate) fn check_invariants(&self) {
        assert!(self.work.len() <= Engine::PEER_WORK_MAX);
        let mut writes = 0;
        for (_, work) in self.work.iter().take(self.work.len()) {
            if matches!(work.kind, PeerKind::Write { .. }) {
                writes += 1;
                assert!(work.turn >= self.order.now);
                assert!(
                    work.stage != Stage::Disk || work.turn == self.order.now,
                    "a write overtakes an earlier turn (F4)"
                );
            }
        }
        assert_eq!(self.order.pending.iter().sum::<usize>(), writes);
    }

    #[cfg(test)]
    pub(crate) fn forget_keys(&mut self) {
        self.work = Slab::default();
    }
}

/// An operation that the Primary asked for.
#[derive(Clone, Debug)]
struct PeerWork {
    session: SessionId,
    id: WriteId,
    range: BlockRange,
    kind: PeerKind,
    ticket: Ticket,
    stage: Stage,
    /// For a write: the turn in which it may begin, see [`PeerOrder`].
    turn: u64,
    /// The Primary's replica has left the view or is leaving it, so this one alone counts for the write.
    only_here: bool,
    arrived: Instant,
}

impl PeerWork {
    /// Whether the session that asked for this work is still the current one.
    fn is_of_session(&self, peer: &PeerLink) -> bool {
        peer.session_id() == Some(self.session)
    }

    /// Whether one FUA write to the device can replace a plain write and the flush behind it (`disk/write_through.rs`,
    /// `disk/fua.rs`).
    fn suits_durable_write(&self) -> bool {
        let has_data = matches!(
            self.kind,
            PeerKind::Write {
                kind: DataKind::Write(_),
                ..
            }
        );
        has_data && is_durable(&self.kind) && !is_promised(&self.kind) && !self.only_here
    }
}

/// What an operation for the Primary waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The lock on its blocks.
    Lock,
    /// Its turn: it has its lock, but must not overtake earlier writes.
    Turn,
    /// The disk, including the flush of a FUA write.
    Disk,
}

/// Which part of a replicated write failed.
#[derive(Clone, Copy, Debug)]
enum WriteFailure {
    /// The write itself: everything completed earlier is intact.
    Write(DiskError),
    /// The flush after the write: everything not flushed before may be lost (promise 6).
    Flush(DiskError),
}

#[derive(Clone, Debug)]
enum PeerKind {
    Write {
        kind: DataKind,
        terms: WriteTerms,
        epoch: u64,
    },
    Read,
}

/// Orders replicated writes in turns: only writes of the same turn may be on the disk at the same time. A write
/// with `after_earlier` opens a new turn, which begins when all writes of the turn before have completed.
#[derive(Clone, Debug, Default)]
struct PeerOrder {
    /// The current turn.
    now: u64,
    /// Number of writes not completed, for each turn from `now` on. New writes join the last one.
    pending: VecDeque<usize>,
    /// Writes of later turns, in order of arrival. Some may have been dropped since.
    later: VecDeque<Key>,
}

impl PeerOrder {
    /// Returns the turn of a write that arrives now.
    fn join(&mut self, after_earlier: bool) -> u64 {
        let fresh = match self.pending.back() {
            None => true,
            Some(last) => after_earlier && *last > 0,
        };
        if fresh {
            self.pending.push_back(0);
        }
        if let Some(last) = self.pending.back_mut() {
            *last += 1;
        }
        self.now + self.pending.len() as u64 - 1
    }

    /// A write of `turn` has completed. Returns whether another turn has begun.
    fn leave(&mut self, turn: u64) -> bool {
        let at = usize::try_from(turn - self.now).expect("few turns are known at a time");
        self.pending[at] -= 1;
        let mut moved = false;
        while self.pending.len() > 1 && self.pending.front() == Some(&0) {
            self.pending.pop_front();
            self.now += 1;
            moved = true;
        }
        moved
    }
}

/// Epochs of the session that are not acknowledged yet, oldest first. The last one is open.
#[derive(Clone, Debug, Default)]
struct PeerEpochs {
    /// Number of the first epoch in `epochs`, as counted on this side.
    first: u64,
    epochs: VecDeque<PeerEpoch>,
    flushing: bool,
}

impl PeerEpochs {
    fn open(&mut self) -> &mut PeerEpoch {
        if self.epochs.is_empty() {
            self.epochs.push_back(PeerEpoch::default());
        }
        let last = self.epochs.len() - 1;
        &mut self.epochs[last]
    }

    /// Returns the epoch of a write that arrives now.
    fn join(&mut self) -> u64 {
        self.open().pending += 1;
        self.first + self.epochs.len() as u64 - 1
    }

    /// A write of `epoch` has ended, so that the flush for the barrier does not wait for it any more.
    fn leave(&mut self, epoch: u64) {
        let at = epoch
            .checked_sub(self.first)
            .and_then(|at| usize::try_from(at).ok());
        if let Some(epoch) = at.and_then(|at| self.epochs.get_mut(at)) {
            epoch.pending -= 1;
        }
    }

    fn is_full(&self) -> bool {
        self.epochs.len() >= Engine::PEER_EPOCHS_MAX
    }

    fn close(&mut self, barrier: WriteEpoch) {
        self.open().barrier = Some(barrier);
        self.epochs.push_back(PeerEpoch::default());
    }

    /// Whether the disk is to be flushed now for the oldest epoch. Returns `true` once.
    fn begin_flush(&mut self) -> bool {
        let is_ready = |epoch: &PeerEpoch| epoch.pending == 0 && epoch.barrier.is_some();
        let begins = !self.flushing && self.epochs.front().is_some_and(is_ready);
        self.flushing |= begins;
        begins
    }

    /// A flush has ended. Returns whether it was of this session.
    fn end_flush(&mut self) -> bool {
        core::mem::take(&mut self.flushing)
    }

    /// Forgets the oldest epoch, which is durable, and returns its barrier.
    fn retire(&mut self) -> Option<WriteEpoch> {
        let barrier = self.epochs.pop_front()?.barrier?;
        self.first += 1;
        Some(barrier)
    }
}

/// One epoch: how many of its writes are `pending` on this disk, and the `barrier` that closed it.
#[derive(Clone, Copy, Debug, Default)]
struct PeerEpoch {
    pending: usize,
    barrier: Option<WriteEpoch>,
}

impl Engine {
    /// Accepts a replicated write. An invalid range, or more work than the Primary may send, ends the session.
    pub(super) fn on_data(
        &mut self,
        id: WriteId,
        range: BlockRange,
        kind: DataKind,
        terms: WriteTerms,
        out: &mut Outbox,
    ) {
        let fits = match &kind {
            DataKind::Write(payload) => payload.len() as u64 == range.len().0,
            DataKind::Zeroes { .. } => range.count() <= MAP_ZEROES_MAX || !self.checks_integrity(),
        };
        let inside = !range.is_empty() && range.end().0 <= self.disk.replica_blocks().0;
        if !fits || !inside || self.secondary.len() >= Self::PEER_WORK_MAX {
            self.end_session(CloseReason::Protocol, out);
            return;
        }
        let epoch = self.secondary.epochs.join();
        self.note_guest_at_target();
        let turn = self.secondary.order.join(terms.after_earlier);
        if terms.protocol == ReplicationProtocol::B {
            self.peer.send(Message::ReceiveAck { write: id }, out);
        }
        let kind = PeerKind::Write { kind, terms, epoch };
        self.queue_peer_work(id, range, kind, turn, out);
    }

    pub(super) fn on_read_request(&mut self, id: WriteId, range: BlockRange, out: &mut Outbox) {
        let fits = !range.is_empty()
            && range.len().0 <= PART_LEN_MAX
            && range.end().0 <= self.disk.replica_blocks().0;
        // A resync target serves nothing (promise 8).
        let whole = self
            .peer
            .session
            .as_ref()
            .is_some_and(|session| !matches!(session.phase, Phase::SyncTarget(_)));
        if !fits || !whole || self.secondary.len() >= Self::PEER_WORK_MAX {
            self.end_session(CloseReason::Protocol, out);
            return;
        }
        let turn = self.secondary.order.now;
        self.queue_peer_work(id, range, PeerKind::Read, turn, out);
    }

    fn queue_peer_work(
        &mut self,
        id: WriteId,
        range: BlockRange,
        kind: PeerKind,
        turn: u64,
        out: &mut Outbox,
    ) {
        let Some(session) = self.peer.session_id() else {
            return;
        };
        let access = match kind {
            PeerKind::Write { .. } => Access::Exclusive,
            PeerKind::Read => Access::Shared,
        };
        let ticket = Ticket::default();
        let work = PeerWork {
            session,
            id,
            range,
            kind,
            ticket,
            stage: Stage::Lock,
            turn,
            only_here: self.is_only_for_peer(),
            arrived: self.now,
        };
        let key = self.secondary.work.insert(work);
        if turn != self.secondary.order.now {
            self.secondary.order.later.push_back(key);
        }
        let (ticket, held) = self.locks.acquire(range, access, LockOwner::Peer(key));
        if let Some(work) = self.secondary.work.get_mut(key) {
            work.ticket = ticket;
        }
        if held {
            self.on_peer_locked(key, out);
        }
    }

    /// Whether only this replica takes what the Primary sends now, because the Primary's disk has failed. Guests are
    /// answered once the view has left that disk out, and this node may hear of that view later.
    pub(crate) fn is_only_for_peer(&self) -> bool {
        let only = InSync::only(self.config.node);
        let leaves = self.peer.session.as_ref().is_some_and(|it| it.peer_leaves);
        leaves || self.peer.hello().is_some_and(|peer| peer.in_sync == only)
    }

    /// The operation has the lock on its blocks. Submits it, unless it is a write whose turn has not begun.
    pub(crate) fn on_peer_locked(&mut self, key: Key, out: &mut Outbox) {
        let has_other_copy = !self.authority.is_only_in_sync();
        let Some(work) = self.secondary.work.get_mut(key) else {
            return;
        };
        // A read needs only its blocks: the Primary relies on no further order.
        let is_write = matches!(work.kind, PeerKind::Write { .. });
        if is_write && work.turn != self.secondary.order.now {
            work.stage = Stage::Turn;
            return;
        }
        work.stage = Stage::Disk;
        let range = work.range;
        match &work.kind {
            PeerKind::Read => self.submit_io(DiskOp::PeerRead(key), DiskCommand::Read(range), out),
            PeerKind::Write { kind, .. } => {
                let command = disk_command(range, kind.clone());
                // A FUA write goes to the device as such only if another replica is in sync, because its failure fails
                // this replica. Otherwise it is a plain write and then a flush.
                let may_use_fua = has_other_copy && work.suits_durable_write();
                let what = match may_use_fua && self.disk.begin_fua(self.now, key, range) {
                    true => DiskOp::PeerDurableWrite(key),
                    false => DiskOp::PeerWrite(key),
                };
                self.submit_io(what, command, out);
            }
        }
    }

    /// A write has completed or was dropped. If this begins the next turn, the writes of that turn that have
    /// their blocks start.
    fn leave_turn(&mut self, turn: u64, out: &mut Outbox) {
        if !self.secondary.order.leave(turn) {
            return;
        }
        while let Some(key) = self.secondary.order.later.front().copied() {
            let work = self.secondary.work.get(key);
            if work.is_some_and(|work| work.turn > self.secondary.order.now) {
                break;
            }
            self.secondary.order.later.pop_front();
            if work.is_some_and(|work| work.stage == Stage::Turn) {
                self.on_peer_locked(key, out);
            }
        }
    }

    pub(crate) fn on_peer_write(
        &mut self,
        key: Key,
        result: Result<(), DiskError>,
        out: &mut Outbox,
    ) {
        let work = self.secondary.work.get(key);
        let waits = work.is_some_and(|it| is_durable(&it.kind) && it.is_of_session(&self.peer));
        if result.is_ok() && waits {
            // The write is acknowledged after this flush.
            self.submit_io(DiskOp::PeerWriteFlush(key), DiskCommand::Flush, out);
            return;
        }
        self.end_peer_write(key, result.map_err(WriteFailure::Write), out);
    }

    /// A durable write has ended, or the flush that makes a replicated FUA write durable.
    pub(crate) fn on_peer_write_flush(
        &mut self,
        key: Key,
        result: Result<(), DiskError>,
        out: &mut Outbox,
    ) {
        self.end_peer_write(key, result.map_err(WriteFailure::Flush), out);
    }

    fn end_peer_write(&mut self, key: Key, result: Result<(), WriteFailure>, out: &mut Outbox) {
        let Some(work) = self.secondary.work.remove(key) else {
            return;
        };
        let current = work.is_of_session(&self.peer);
        if result.is_ok() {
            self.leave_turn(work.turn, out);
        }
        self.release_lock(work.ticket, out);
        if let Err(failed) = result {
            return self.on_peer_write_failed(&work, current, failed, out);
        }
        if !current {
            return;
        }
        // At least one microsecond, since zero means "not measured" to the Primary.
        let took = self.now.since(work.arrived).max(Duration::from_micros(1));
        let write = work.id;
        self.peer.send(Message::WriteAck { write, took }, out);
        self.end_epoch_work(&work.kind, out);
    }

    /// A replicated write failed on this disk. If it was the last copy, only this write is lost.
    fn on_peer_write_failed(
        &mut self,
        work: &PeerWork,
        current: bool,
        failed: WriteFailure,
        out: &mut Outbox,
    ) {
        let (WriteFailure::Write(error) | WriteFailure::Flush(error)) = failed;
        if current {
            let write = work.id;
            self.peer.send(
                Message::NegAck {
                    write,
                    error: error.into(),
                },
                out,
            );
        }
        let is_only = work.only_here || self.authority.is_only_in_sync();
        if is_only && matches!(failed, WriteFailure::Write(_)) {
            // The guest gets the error, and everything else goes on.
            crate::rare!("the last copy refuses a write of a diskless Primary");
            self.counters.io_errors += 1;
            self.leave_turn(work.turn, out);
            if current {
                self.end_epoch_work(&work.kind, out);
            }
            return;
        }
        // If guests have an acknowledgement for this write or a queued one, the replica lacks acknowledged data and has
        // failed. Otherwise a disk that is only full is taken out of use, but not recorded as failed.
        let others = self.secondary.work.iter();
        let promised = others.filter(|(_, other)| is_promised(&other.kind)).count();
        if is_promised(&work.kind) || promised > 0 {
            self.fail_local_disk(error, out);
        } else if matches!(failed, WriteFailure::Flush(_)) {
            self.fail_peers_flush(error, out);
        } else {
            self.fail_peers_write(error, out);
        }
        // Drop all queued work before the turn ends, so that no later write is applied without the failed one.
        self.drop_unbegun_peer_work(|_| false, out);
        self.leave_turn(work.turn, out);
    }

    /// Takes an ended write out of its epoch, so that the flush for the barrier does not wait for it any more.
    fn end_epoch_work(&mut self, kind: &PeerKind, out: &mut Outbox) {
        if let PeerKind::Write { epoch, .. } = kind {
            self.secondary.epochs.leave(*epoch);
        }
        self.pump_peer_flush(out);
    }

    pub(crate) fn on_peer_read(
        &mut self,
        key: Key,
        result: Result<Payload, DiskError>,
        out: &mut Outbox,
    ) {
        let Some(work) = self.secondary.work.remove(key) else {
            return;
        };
        self.release_lock(work.ticket, out);
        if work.is_of_session(&self.peer) {
            let (read, range) = (work.id, work.range);
            let data = result.map_err(Into::into);
            self.peer
                .send(Message::ReadReply { read, range, data }, out);
        }
    }

    pub(super) fn on_barrier(&mut self, barrier: WriteEpoch, out: &mut Outbox) {
        if self.secondary.epochs.is_full() {
            self.end_session(CloseReason::Protocol, out);
            return;
        }
        self.secondary.epochs.close(barrier);
        // The source sends a barrier only after the previous round has ended on both sides. So the dirty bits that a
        // resync cleared before the flush of that round are settled.
        self.disk.end_settle(self.now, out);
        self.pump_peer_flush(out);
    }

    fn pump_peer_flush(&mut self, out: &mut Outbox) {
        if self.secondary.epochs.begin_flush() {
            self.disk.begin_settle();
            self.submit_io(DiskOp::PeerFlush, DiskCommand::Flush, out);
        }
    }

    pub(crate) fn on_peer_flush(&mut self, result: Result<(), DiskError>, out: &mut Outbox) {
        let current = self.secondary.epochs.end_flush();
        if let Err(error) = result {
            crate::rare!("a flush for the peer fails after its session", if !current);
            // This also counts if the session has ended: the next flush would succeed and prove nothing (promise 6).
            self.fail_local_disk(error, out);
            return;
        }
        if !current {
            return;
        }
        if let Some(epoch) = self.secondary.epochs.retire() {
            self.peer.send(Message::BarrierAck { epoch }, out);
        }
        self.pump_peer_flush(out);
    }

    /// The session ended: drops the Primary's writes that have not reached this disk, unless guests may rely on
    /// them. Under protocol C they were not acknowledged and are dropped. Under B they were acknowledged, and
    /// under A a node that takes over should have them, so they are carried out as long as there is a disk.
    /// Operations on the disk end by themselves (R13, R14).
    ///
    /// While the peer adds this replica to the view, writes of both kinds are under way. Then the writes under C that
    /// came before the others are carried out as well, since the replica would otherwise hold a later write without an
    /// earlier one.
    pub(super) fn drop_peer_work(&mut self, out: &mut Outbox) {
        let attached = self.disk.is_attached();
        let is_write = |work: &PeerWork| matches!(work.kind, PeerKind::Write { .. });
        let works = self.secondary.work.iter().map(|(_, work)| work);
        let last_promised_turn = works
            .filter(|it| is_promised(&it.kind))
            .map(|it| it.turn)
            .max();
        let is_kept = |work: &PeerWork| {
            attached && is_write(work) && last_promised_turn.is_some_and(|it| work.turn <= it)
        };
        self.drop_unbegun_peer_work(is_kept, out);
        crate::rare!(
            "writes of the peer outlive their session (R14)",
            if !self.secondary.is_empty()
        );
        self.secondary.epochs = PeerEpochs::default();
    }

    fn drop_unbegun_peer_work(&mut self, is_kept: impl Fn(&PeerWork) -> bool, out: &mut Outbox) {
        let dropped = self
            .secondary
            .work
            .remove_where(|work| work.stage != Stage::Disk && !is_kept(work));
        for work in dropped {
            crate::rare!("the unacknowledged tail of a session is dropped (R13)");
            if matches!(work.kind, PeerKind::Write { .. }) {
                self.leave_turn(work.turn, out);
            }
            self.release_lock(work.ticket, out);
        }
    }
}

/// Whether the write is acknowledged only once it is durable.
fn is_durable(kind: &PeerKind) -> bool {
    matches!(kind, PeerKind::Write { terms, .. } if terms.fua)
}

/// Whether guests may have an acknowledgement of the write before this disk has it.
fn is_promised(kind: &PeerKind) -> bool {
    match kind {
        PeerKind::Write { terms, .. } => terms.protocol != ReplicationProtocol::C,
        PeerKind::Read => false,
    }
}
