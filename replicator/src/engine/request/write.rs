//! The guest write path of the Primary.
//!
//! ```text
//! begin_write ── lock held? ──▶ edges whole? ──▶ activity log hot? ──▶ submit_write
//!                  │ no            │ no             │ no                 │        │
//!                  ▼               ▼                ▼                 Disk     Send Data
//!              wait for it    read, merge    transaction first          │        │
//!                                                                    local    WriteAck
//!                                                                     leg      peer leg
//!                                                                       └───┬────┘
//!                         both legs over: lock and log released ◀───────────┤
//!                         policy + gate allow: the guest is answered ◀──────┘
//! ```
//! A write that may not be answered yet (lease over, peer lost while strict) waits in `blocked`.
//!
//! A *part* is a block-aligned slice of a guest's write that is locked and replicated on its own. A *leg* is one
//! replica's share of a write or flush.
//!
//! An *edge* is a first or last block that a write covers only partly, and that is read first. An extent is *hot* if
//! the durable activity log lists it; writes to other extents wait in the queue `cold`. The *policy* (`write_result`)
//! says which legs must be done before the guest is answered.
//!
//! The *gate* is the check, at admission and before each reply, that this node may serve. A Primary is *strict* while
//! the peer may be listed as in sync: it then needs the peer's acknowledgements, and a *lease*, the peer's promise not
//! to take over before a given time. The peer is *equal* if it holds the same data, apart from writes in flight.
//!
//! A replica *counts* if the view lists it as in sync.
//!
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. A *Leave*
//! is the view change that drops the Primary's own replica, so that it serves from the peer's disk. A *session* is one
//! replication connection to the peer; it begins with a *hello* from each side. Numbered rules and promises are in
//! docs/dev/rules.md.
//!
//! A *turn* is a group of writes that the peer may run in parallel. An *epoch* is the writes between two flush
//! barriers. `self.leaving()` means that the local disk has failed, and the Leave is not committed yet. `own_resync`
//! copies the peer's data to this Primary's replaced disk.

use core::time::Duration;

use super::alignment::{Content, Part};
use super::flush::Durability;
use super::overlap::{Access, LockOwner, Ticket};
use super::pending_write::{AnsweredEarly, Leg, Submitted, Write};
use crate::engine::disk::ops::DiskOp;
use crate::engine::resync::bitmap_exchange::send_late_marks;
use crate::engine::verify::repair::{RepairOutcome, RepairReason};
use crate::engine::{CloseReason, DiskCommand, Engine, Outbox};
use crate::meta::ReplicaState;
use crate::protocol::{DataKind, Message, WriteId, WriteTerms};
use crate::types::slab::Key;
use crate::types::{BlockCount, BlockRange, DiskError, InSync, Payload, ReplicationProtocol, View};

impl Engine {
    /// Begins a part of a write, and returns its key in `writes`, where it stays until it has ended.
    pub(crate) fn begin_write(
        &mut self,
        request: Key,
        part: Part,
        fua: bool,
        out: &mut Outbox,
    ) -> Key {
        let range = part.range;
        let repair = match part.content {
            Content::Reread(reason) => Some(reason),
            _ => None,
        };
        let key = self.guests.writes.insert(Write {
            request,
            range,
            content: part.content,
            fua,
            repair,
            unreadable: false,
            ticket: Ticket::default(),
            edge: [None, None],
            edges_pending: 0,
            edge_error: None,
            submitted: None,
        });
        self.lock_write(key, range, out);
        key
    }

    fn lock_write(&mut self, key: Key, range: BlockRange, out: &mut Outbox) {
        let (ticket, held) = self
            .locks
            .acquire(range, Access::Exclusive, LockOwner::Write(key));
        if let Some(write) = self.guests.writes.get_mut(key) {
            write.ticket = ticket;
        }
        if held {
            self.on_write_locked(key, out);
        }
    }

    pub(crate) fn on_write_locked(&mut self, key: Key, out: &mut Outbox) {
        let Some(write) = self.guests.writes.get_mut(key) else {
            return;
        };
        let Some(wanted) = write.wanted_edges() else {
            self.queue_for_activity_log(key, out);
            return;
        };
        write.edges_pending = wanted.iter().flatten().count();
        for (edge, block) in wanted.into_iter().enumerate() {
            if let Some(block) = block {
                let range = BlockRange::new(block, BlockCount(1));
                self.read_blocks(DiskOp::Edge { write: key, edge }, range, out);
            }
        }
    }

    pub(super) fn on_edge_read(
        &mut self,
        key: Key,
        edge: usize,
        result: Result<Payload, DiskError>,
        out: &mut Outbox,
    ) {
        let Some(write) = self.guests.writes.get_mut(key) else {
            return;
        };
        write.edges_pending -= 1;
        match result {
            Ok(block) => write.edge[edge] = Some(block),
            Err(error) => write.edge_error = Some(error),
        }
        if write.edges_pending > 0 {
            return;
        }
        if let Some(error) = write.edge_error.take() {
            self.on_edges_failed(key, error, out);
            return;
        }
        if let Some(reason @ (RepairReason::Unreadable(_) | RepairReason::UnreadableInVerify(..))) =
            write.repair
            && !write.unreadable
        {
            // This disk can read the block after all: there is nothing to repair.
            crate::rare!("a block to be repaired can be read after all");
            let ticket = write.ticket;
            self.guests.writes.remove(key);
            self.end_repair(reason, RepairOutcome::NotNeeded, out);
            self.release_lock(ticket, out);
            return;
        }
        write.merge_edges();
        self.queue_for_activity_log(key, out);
    }

    /// An edge block could not be read. Nothing was written anywhere: the request fails, but the replica does not.
    fn on_edges_failed(&mut self, key: Key, error: DiskError, out: &mut Outbox) {
        let may_show_data = self.may_show_data();
        let Some(write) = self.guests.writes.get_mut(key) else {
            return;
        };
        let is_answered =
            write.repair.is_none() && self.guests.requests.get(write.request).is_none();
        if is_answered {
            crate::rare!("an edge fails for a write that was answered");
            // The guest already got an error for want of a quorum, and may have written these blocks again since.
            let ticket = write.ticket;
            self.guests.writes.remove(key);
            self.release_lock(ticket, out);
            return;
        }
        if write.repair.is_none() && !may_show_data {
            // The peer may have the block and be away for a moment, so the write waits. Its lock is released: the
            // resync may be waiting for it.
            crate::rare!("a write waits for an edge that only the peer has");
            write.edge = [None, None];
            let ticket = write.ticket;
            self.guests.queues.blocked_edges.push(key);
            self.release_lock(ticket, out);
            return;
        }
        let Some(write) = self.guests.writes.remove(key) else {
            return;
        };
        if let Some(reason) = write.repair {
            self.end_repair(reason, RepairOutcome::Interrupted, out);
        } else {
            self.guests.queues.failed_parts.push((write.request, error));
        }
        self.release_lock(write.ticket, out);
        self.pump_failed_parts(out);
    }

    /// Starts writes again whose edge blocks could not be read while guests could not be answered.
    pub(super) fn pump_blocked_edges(&mut self, out: &mut Outbox) {
        if self.guests.queues.blocked_edges.is_empty() || !self.may_show_data() {
            return;
        }
        for key in core::mem::take(&mut self.guests.queues.blocked_edges) {
            if let Some(range) = self.guests.writes.get(key).map(|write| write.range) {
                self.lock_write(key, range, out);
            }
        }
    }

    /// A write that repairs a block has ended.
    fn end_repair(&mut self, reason: RepairReason, outcome: RepairOutcome, out: &mut Outbox) {
        let repaired = outcome == RepairOutcome::Repaired;
        match reason {
            RepairReason::Differs(verify) => self.verify.on_repair_ended(verify, repaired),
            RepairReason::UnreadableInVerify(verify, block) => {
                self.verify.on_repair_ended(verify, repaired);
                if repaired {
                    self.note_repaired(block, out);
                }
            }
            RepairReason::Unreadable(nr) => self.on_repair_ended(nr, outcome, out),
        }
    }

    /// Submits the write to both replicas in one step. Its extents are in the activity log, or there is no local disk.
    fn submit_write(&mut self, key: Key, logged: bool, out: &mut Outbox) {
        let goes_to_local_disk = self.local_usable() || self.own_resync.is_running();
        let replicating = self.peer.is_replicating();
        let protocol = self.protocol_now();
        let flushes_locally = self.flushes_here_only();
        let durability = self.plan_durability(key);

        let Some(write) = self.guests.writes.get_mut(key) else {
            return;
        };
        let kind = data_kind(&write.content);
        let is_durable = durability == Durability::Fua;
        write.fua |= is_durable;
        let (range, epoch) = (write.range, self.rounds.begin_write(is_durable));
        let (turn, after_earlier) = self.write_log.begin_write(self.now, replicating);
        let terms = WriteTerms {
            fua: write.fua,
            protocol,
            after_earlier,
        };
        let leg = |asked: bool| if asked { Leg::Pending } else { Leg::Unneeded };
        let submitted = Submitted {
            epoch,
            turn,
            at: self.now,
            local: leg(goes_to_local_disk),
            peer: leg(replicating),
            promised: protocol == ReplicationProtocol::A && (!terms.fua || flushes_locally),
            protocol,
            answered_early: AnsweredEarly::No,
            logged,
            released: false,
        };
        write.submitted = Some(submitted);

        if replicating {
            self.note_request_to_peer();
            self.write_log.record_sent(epoch, range, &kind);
            let message = Message::Data {
                write: WriteId(key.to_u64()),
                range,
                kind: kind.clone(),
                terms,
            };
            self.peer.send(message, out);
        } else {
            // The peer does not get this write, so mark its blocks. If the bitmap is being sent, the new marks follow
            // it.
            self.disk.mark_dirty(range);
            send_late_marks(&mut self.peer, &self.disk, range, out);
        }
        if goes_to_local_disk {
            let may_use_fua =
                terms.fua && matches!(kind, DataKind::Write(_)) && self.may_write_durably();
            let what = match may_use_fua && self.disk.begin_fua(self.now, key, range) {
                true => DiskOp::DurableWrite(key),
                false => DiskOp::Write(key),
            };
            self.submit_io(what, disk_command(range, kind), out);
        } else {
            // The local disk is out of use. Remember the blocks, so that only they are copied if it returns.
            self.missed.note_write(range);
        }

        if submitted.local == Leg::Unneeded && submitted.peer == Leg::Unneeded {
            // The local disk failed after the write was admitted, and the peer is away: the write waits until the
            // peer returns (`resend_forwarded`).
            crate::rare!("a write finds neither a disk nor a peer");
            self.settle_write(key, out);
        }
        if durability == Durability::FlushAhead {
            self.flush_ahead(out);
        }
    }

    pub(crate) fn on_local_write(
        &mut self,
        key: Key,
        result: Result<(), DiskError>,
        out: &mut Outbox,
    ) {
        let fua = self.guests.writes.get(key).is_some_and(|write| write.fua);
        if result.is_ok() && fua && self.local_usable() {
            // The local leg ends with this flush.
            self.submit_io(DiskOp::WriteFlush(key), DiskCommand::Flush, out);
            return;
        }
        self.end_local_leg(key, result);
        match result {
            Ok(()) => {}
            Err(_) if self.authority.counts_alone() => self.note_refused_write(key, out),
            Err(error) => self.fail_own_write(error, out),
        }
        self.settle_write(key, out);
    }

    /// A durable write has ended, or the flush that makes a guest's FUA write durable.
    pub(crate) fn on_write_flush(
        &mut self,
        key: Key,
        result: Result<(), DiskError>,
        out: &mut Outbox,
    ) {
        self.end_local_leg(key, result);
        if let Err(error) = result {
            self.fail_local_disk(error, out);
        }
        self.settle_write(key, out);
    }

    fn end_local_leg(&mut self, key: Key, result: Result<(), DiskError>) {
        let usable = self.local_usable();
        let Some(write) = self.guests.writes.get_mut(key) else {
            return;
        };
        let Some(submitted) = &mut write.submitted else {
            return;
        };
        crate::rare!(
            "a durable write ends on a failed replica",
            if result.is_ok() && write.fua && !usable
        );
        submitted.local = match result {
            // The replica has failed meanwhile, so a successful flush proves nothing (promise 6).
            Ok(()) if write.fua && !usable => Leg::Failed(DiskError::Gone),
            Ok(()) => Leg::Done,
            Err(error) => Leg::Failed(error),
        };
        let at = submitted.at;
        self.waits.note_local_leg(self.now, at);
    }

    /// The only replica failed to take a write. The guest gets the error, as from any disk, and everything else
    /// goes on. If the replica counted as failed instead, nothing could ever serve again, only because of a full
    /// filesystem or a bad sector. A peer being resynced may have the write: its session ends, and with it an Add
    /// that is being prepared, so that the marks show again what differs.
    fn note_refused_write(&mut self, key: Key, out: &mut Outbox) {
        crate::rare!(
            "the only replica refuses a write beside its peer",
            if self.peer.session().is_some()
        );
        self.counters.io_errors += 1;
        if let Some(range) = self.guests.writes.get(key).map(|write| write.range) {
            self.disk.mark_dirty(range);
        }
        self.end_session(CloseReason::DiskChanged, out);
    }

    pub(crate) fn on_write_ack(&mut self, id: WriteId, took: Duration, out: &mut Outbox) {
        let key = Key::from_u64(id.0);
        if let Some(submitted) = self.guests.submitted_mut(key)
            && submitted.peer == Leg::Pending
        {
            submitted.peer = Leg::Done;
            let (at, epoch, turn) = (submitted.at, submitted.epoch, submitted.turn);
            self.write_log.record_acked(turn);
            self.waits.note_peer_leg(self.now, at, took);
            self.rounds.note_barrier_passed(self.now, epoch);

            self.peer.note_disk_answer(self.now);
            let rtt = self.now.since(at).saturating_sub(took);
            self.peer.note_round_trip(rtt);
            self.note_transit(key, at, took);
            if let Some(write) = self.guests.writes.get(key) {
                self.peer.note_delivered(write.range);
            }
            self.settle_write(key, out);
        }
    }

    /// The peer's disk failed to take a write. If it is the only replica, the guest gets the error, as from any disk,
    /// and everything else goes on. If more than this write is lost, the peer reports that separately.
    pub(crate) fn on_neg_ack(&mut self, id: WriteId, error: DiskError, out: &mut Outbox) {
        let key = Key::from_u64(id.0);
        // A write that timed out may still land, so no error may say that it did not.
        let reports_error = self.authority.peer_is_only_in_sync() && error != DiskError::Timeout;
        match self.guests.submitted_mut(key).filter(|_| reports_error) {
            Some(submitted) if submitted.peer == Leg::Pending => {
                submitted.peer = Leg::Failed(error);
                self.write_log.record_refused();
                self.peer.note_disk_answer(self.now);
                self.note_refused_by_peer(key);
                self.settle_write(key, out);
            }
            _ => self.on_peer_disk_failed(out),
        }
    }

    /// Protocol B: the peer has received the write, and will write it to its disk even if the session ends.
    pub(crate) fn on_receive_ack(&mut self, id: WriteId, out: &mut Outbox) {
        let key = Key::from_u64(id.0);
        let Some(write) = self.guests.writes.get_mut(key) else {
            return;
        };
        let fua = write.fua;
        let Some(submitted) = &mut write.submitted else {
            return;
        };
        if submitted.protocol != ReplicationProtocol::B {
            self.end_session(CloseReason::Protocol, out);
        } else if submitted.peer == Leg::Pending && !fua {
            submitted.promised = true;
            self.settle_write(key, out);
        }
    }

    /// The protocol for a write that is submitted now. C without `strict`, since nothing is promised on the
    /// peer's behalf, and without a local disk, or soon without one, since the peer's is then the only one.
    pub(crate) fn protocol_now(&self) -> ReplicationProtocol {
        let stays = self.local_usable() && !self.leave.is_detach_pending();
        let ahead = self.strict() && stays && self.peer.is_equal();
        let session = self.peer.session().filter(|_| ahead);
        session.map_or(ReplicationProtocol::C, |it| self.protocol_of(it))
    }

    /// Releases what the write held once both legs are over, and answers the guest once policy and gate allow it.
    pub(crate) fn settle_write(&mut self, key: Key, out: &mut Outbox) {
        let strict = self.strict();
        let Some(write) = self.guests.writes.get_mut(key) else {
            return;
        };
        let Some(submitted) = &mut write.submitted else {
            return;
        };
        let over = submitted.is_over();
        if strict && !over && !submitted.promised {
            // Nothing is promised on the peer's behalf, so the guest is not answered before both legs are over.
            return;
        }
        let first_time = over && !submitted.released;
        submitted.released |= over;
        let (request, fua, mut submitted) = (write.request, write.fua, *submitted);
        // `flush-sync` may have been turned on since the write was sent. A FUA write then waits for the peer after all.
        submitted.promised &= !fua || self.flushes_here_only();
        if first_time {
            self.release_write(key, out);
        }
        let waits = self.guests.requests.get(request).is_some()
            && !self.answer_if_allowed(key, request, submitted, out);
        // A finished write is forgotten once it is answered, and waits in `blocked` until then. An unfinished one that
        // protocol A or B could answer, but for the peer's lag, waits for the lag to shrink.
        if over && !waits {
            self.guests.writes.remove(key);
        } else if over && !self.guests.queues.blocked.contains(&key) {
            self.guests.queues.blocked.push(key);
        } else if !over && waits && submitted.promised && submitted.local == Leg::Done {
            self.congestion
                .wait_for_lag(&self.config, &self.write_log, key, submitted.protocol);
        }
    }

    /// Releases what the write held until both legs were over: its extents in the activity log, its bytes in the lag,
    /// its place in the epoch, and its lock.
    fn release_write(&mut self, key: Key, out: &mut Outbox) {
        let Some(write) = self.guests.writes.get(key) else {
            return;
        };
        let Some(submitted) = write.submitted else {
            return;
        };
        let (ticket, range, repair) = (write.ticket, write.range, write.repair);
        let payload_len = write.content.payload_len();
        if submitted.logged {
            self.disk.release_extents(self.now, range, submitted.epoch);
        }
        let len = range.len().0;
        match submitted.answered_early {
            AnsweredEarly::No => {}
            AnsweredEarly::Ahead { .. } => {
                self.write_log.release_ahead(len);
                self.congestion.note_caught_up(len);
            }
            AnsweredEarly::Trailing => {
                self.write_log.release_trailing(payload_len);
                self.congestion.note_caught_up(len);
            }
        }
        if let Some(reason) = repair {
            let outcome = match (submitted.local, submitted.peer) {
                (Leg::Done, Leg::Done) => RepairOutcome::Repaired,
                _ => RepairOutcome::Interrupted,
            };
            self.end_repair(reason, outcome, out);
        }
        self.end_epoch_write(submitted.epoch, out);
        self.release_lock(ticket, out);
    }

    /// Answers the guest if policy and gate allow it, and returns whether it was answered. Without `strict` that
    /// happens as soon as the local leg is over, even while a replica that is not in sync still works on the write.
    fn answer_if_allowed(
        &mut self,
        key: Key,
        request: Key,
        submitted: Submitted,
        out: &mut Outbox,
    ) -> bool {
        if !self.may_reply() {
            return false;
        }
        let Some(result) = self.write_result(submitted) else {
            return false;
        };
        self.end_part(request, result.map(|()| None), out);
        if !submitted.is_over() {
            if let Some(write) = self.guests.writes.get_mut(key) {
                // The write outlives its request, which has just been answered. The default key is invalid.
                write.request = Key::default();
            }
            if submitted.promised {
                self.answer_ahead(key, out);
            } else {
                self.note_trailing(key, out);
            }
        }
        true
    }

    /// The completion policy (R3, R4): what the guest may be answered; `None`: nothing yet.
    fn write_result(&self, submitted: Submitted) -> Option<Result<(), DiskError>> {
        self.authority.active_view()?;
        if !self.strict() {
            return match (submitted.local, submitted.peer) {
                // Wait for the local leg. If it has failed, wait for the peer's leg, too, since the write may still
                // land there after an error was reported.
                (Leg::Pending, _) | (Leg::Failed(_) | Leg::Unneeded, Leg::Pending) => None,
                // If the disk has failed since, it may have lost the write, which waits like all others.
                (Leg::Done, _) => self.local_usable().then_some(Ok(())),
                // A local write that timed out may still land, so it must not be reported as failed.
                (Leg::Failed(DiskError::Timeout), _) => None,
                // Both replicas failed together. The client sends the write again once this one is attached again.
                (Leg::Failed(_), Leg::Lost) if !self.local_usable() => None,
                // The only good replica failed: the guest must know, even if a peer that catches up has the write.
                (Leg::Failed(error), _) => Some(Err(error)),
                // The only replica failed before it got the write, and may be attached again.
                (Leg::Unneeded | Leg::Lost, _) => None,
            };
        }
        // Protocols A and B: this disk has the write, and the peer will have it.
        let promised =
            submitted.promised && submitted.local == Leg::Done && submitted.peer == Leg::Pending;
        let is_lag_allowed =
            self.congestion
                .may_answer_ahead(&self.config, &self.write_log, submitted.protocol);
        if promised && is_lag_allowed && self.peer.is_equal() && self.local_usable() {
            return Some(Ok(()));
        }
        if let Leg::Failed(error) = submitted.peer
            && submitted.local != Leg::Pending
            && self.authority.peer_is_only_in_sync()
        {
            return Some(Err(error));
        }
        // The peer may have come back without earlier writes: nothing is answered on its behalf before it is
        // equal again (R16).
        if !self.peer.is_equal() || submitted.local == Leg::Pending || submitted.peer != Leg::Done {
            return None;
        }
        // A write that this disk lacks is answered only after the Leave is committed (promise 5). If the disk has
        // failed since it took the write, it may have lost it.
        let mine_counts = self.authority.own_in_sync();
        let mine = submitted.local == Leg::Done && self.local_usable();
        (mine || !mine_counts).then_some(Ok(()))
    }

    /// Step-down: forgets writes that were not submitted. Submitted ones end by themselves.
    pub(crate) fn drop_waiting_writes(&mut self, out: &mut Outbox) {
        self.guests.queues.cold.clear();
        self.guests.queues.blocked.clear();
        self.congestion.forget_waiting();
        self.guests.queues.waiting_parts.clear();
        self.guests.queues.zeroing.forget();
        self.guests.queues.failed_parts.clear();
        self.guests.queues.blocked_edges.clear();
        let gone = self
            .guests
            .writes
            .remove_where(|write| write.submitted.is_none_or(|submitted| submitted.released));
        self.release_locks(gone.into_iter().map(|write| write.ticket), out);
    }

    /// Tries again to answer writes that waited for a lease, a Remove, a Leave or the peer.
    pub(super) fn pump_blocked(&mut self, out: &mut Outbox) {
        if self.guests.queues.blocked.is_empty() || !self.may_reply() {
            return;
        }
        for key in core::mem::take(&mut self.guests.queues.blocked) {
            self.settle_write(key, out);
        }
    }

    /// Sends all unanswered writes of a diskless Primary again in the new session, since they may exist nowhere
    /// else. They keep the order in which they got their locks: otherwise a partial write could be undone by an
    /// earlier one whose bytes it was merged with.
    pub(crate) fn resend_forwarded(&mut self, out: &mut Outbox) {
        let mut unanswered: Vec<(Ticket, Key)> = self
            .guests
            .writes
            .iter()
            .filter(|(_, write)| write.submitted.is_some())
            .map(|(key, write)| (write.ticket, key))
            .collect();
        unanswered.sort_unstable();
        for (_, key) in unanswered {
            self.note_request_to_peer();
            let Some(write) = self.guests.writes.get_mut(key) else {
                continue;
            };
            let range = write.range;
            let terms = WriteTerms {
                fua: write.fua,
                ..WriteTerms::default()
            };
            let kind = data_kind(&write.content);
            let Some(submitted) = &mut write.submitted else {
                continue;
            };
            if submitted.peer != Leg::Pending {
                crate::rare!("a diskless Primary sends a write again");
                submitted.peer = Leg::Pending;
                submitted.at = self.now;
                self.write_log.record_resent();
                self.peer.send(
                    Message::Data {
                        write: WriteId(key.to_u64()),
                        range,
                        kind,
                        terms,
                    },
                    out,
                );
            }
        }
    }

    // --- Writes that wait for the activity log -----------------------------------------------

    /// Submits a write whose blocks are complete, as soon as its extents are in the activity log.
    fn queue_for_activity_log(&mut self, key: Key, out: &mut Outbox) {
        if !self.local_usable() && !self.leaving() {
            // There is no local disk, so the write is not in the activity log (`logged` is `false`).
            self.submit_write(key, false, out);
            return;
        }
        if self.guests.queues.cold.is_empty() && self.try_hot(key) {
            self.submit_write(key, true, out);
            return;
        }
        self.guests.queues.cold.push_back(key);
        self.pump_activity_log(out);
    }

    /// Pins the write's extents in the activity log if they are all hot, and returns whether they are.
    fn try_hot(&mut self, key: Key) -> bool {
        let write = self.guests.writes.get(key);
        write.is_none_or(|write| self.disk.acquire_extents(write.range))
    }

    /// Submits waiting writes in order of arrival: a large write that needs many extents cannot be overtaken for ever
    /// (F19).
    pub(super) fn pump_activity_log(&mut self, out: &mut Outbox) {
        // The activity log cannot list the write, and the peer keeps marks for this replica only once the Leave is
        // prepared. If it were sent now, the write could be there and not here, without any record (promise 4).
        if self.leaving() {
            return;
        }
        while let Some(key) = self.guests.queues.cold.front().copied() {
            let logged = self.guests.writes.get(key).is_some() && self.local_usable();
            if logged && !self.try_hot(key) {
                break;
            }
            self.guests.queues.cold.pop_front();
            self.submit_write(key, logged, out);
        }
        if self.guests.queues.cold.is_empty() {
            return;
        }
        // The iterator is lazy: this runs after every input, and is not consumed while a transaction is in flight.
        let cold = self.guests.queues.cold.iter();
        let waiting = cold.filter_map(|key| Some(self.guests.writes.get(*key)?.range));
        let starved = self.disk.log_extents(self.now, waiting, out);
        self.rounds.note_starved(starved);
    }

    pub(crate) fn on_activity_log_written(&mut self, out: &mut Outbox) {
        self.disk.end_log_transaction();
        self.submit_hot_writes(out);
        self.pump_activity_log(out);
        self.pump_quiesce(out);
    }

    /// Submits every waiting write whose extents are hot, wherever it is in the queue. A full log would otherwise evict
    /// an extent that later writes wait for, and pay a flush round and a transaction to get it back.
    ///
    /// Writes overtake only at the end of a transaction, and the next one is for the oldest write, so none starves
    /// (F19). Each holds the lock of its blocks, so their order does not matter.
    fn submit_hot_writes(&mut self, out: &mut Outbox) {
        let mut position = 0;
        while self.local_usable()
            && !self.leaving()
            && let Some(key) = self.guests.queues.cold.get(position).copied()
        {
            if self.try_hot(key) {
                self.guests.queues.cold.remove(position);
                self.submit_write(key, true, out);
            } else {
                position += 1;
            }
        }
    }

    /// Whether only this disk may have some acknowledged writes (protocol A): they are on their way to the peer, or
    /// were lost with their session.
    pub(crate) fn has_unreplicated_acks(&self) -> bool {
        if !self.authority.is_active() {
            return self.left_peer_behind();
        }
        let mut submitted = self
            .guests
            .writes
            .iter()
            .filter_map(|(_, write)| write.submitted);
        self.write_log.ahead_lost() || submitted.any(|it| it.is_only_sent())
    }

    /// Whether only this disk may have some acknowledged writes although this node has stopped serving, or was
    /// restarted: nobody has served since, and the peer, which the view also lists as in sync, has not been resynced.
    fn left_peer_behind(&self) -> bool {
        let node = self.config.node;
        let is_last = |view: &View| view.primary == node && view.in_sync == InSync::BOTH;
        let is_whole = matches!(self.disk.replica_state(), Some(ReplicaState::InSync { .. }));
        let has_more = self.disk.may_be_ahead() && self.disk.dirty_blocks() > 0;
        self.authority.view().is_some_and(is_last) && is_whole && has_more
    }

    /// Releases the lock of a write that was answered ahead of the peer. The guest may now write the same blocks
    /// again: here this write has ended, and on the peer the next write begins after it.
    fn answer_ahead(&mut self, key: Key, out: &mut Outbox) {
        let now = self.now;
        let Some(write) = self.guests.writes.get_mut(key) else {
            return;
        };
        let (ticket, len) = (write.ticket, write.range.len().0);
        if let Some(submitted) = &mut write.submitted {
            submitted.answered_early = AnsweredEarly::Ahead { since: now };
            self.write_log.answer_ahead(submitted.turn, len);
        }
        self.congestion.note_late(self.now, len);
        self.release_lock(ticket, out);
    }

    /// Releases the lock of a write that was answered although a resyncing peer has not written its blocks yet.
    /// Later writes and resync reads reach the peer after this one, on the same stream. Before the view counts on
    /// the peer, a barrier covers the write (R19).
    ///
    /// If no block is marked, the peer has a whole, if old, copy that an operator may come to need. It must stay
    /// a prefix of the acknowledged writes, as under protocols A and B.
    fn note_trailing(&mut self, key: Key, out: &mut Outbox) {
        let is_whole = self.disk.dirty_blocks() == 0;
        if let Some(write) = self.guests.writes.get_mut(key)
            && let Some(submitted) = &mut write.submitted
        {
            submitted.answered_early = AnsweredEarly::Trailing;
            let turn = is_whole.then_some(submitted.turn);
            let (ticket, len) = (write.ticket, write.range.len().0);
            self.write_log
                .answer_trailing(turn, write.content.payload_len());
            self.congestion.note_late(self.now, len);
            self.release_lock(ticket, out);
        }
    }

    /// The peer's disk, the only one that counts, failed to take a write. This one may have taken it.
    fn note_refused_by_peer(&mut self, write: Key) {
        let range = self.guests.writes.get(write).map(|write| write.range);
        if let Some(range) = range.filter(|_| self.own_resync.is_running()) {
            crate::rare!("only the Primary's new disk takes a write");
            self.disk.mark_dirty(range);
        }
    }
}

/// What the peer is sent for a write whose edges are merged.
fn data_kind(content: &Content) -> DataKind {
    match content {
        Content::Whole(payload) => DataKind::Write(payload.clone()),
        Content::Zeroes { may_unmap } => DataKind::Zeroes {
            may_unmap: *may_unmap,
        },
        Content::Partial { .. } | Content::Reread(_) => {
            unreachable!("edges are merged before the activity log")
        }
    }
}

/// The disk command for a replicated or local write.
pub(crate) fn disk_command(range: BlockRange, kind: DataKind) -> DiskCommand {
    match kind {
        DataKind::Write(payload) => DiskCommand::Write { range, payload },
        DataKind::Zeroes { may_unmap } => DiskCommand::Zeroes { range, may_unmap },
    }
}
