//! Flush rounds: they make plain writes durable on both replicas, and retire all writes.
//!
//! A round closes the current write epoch. This node waits for the epoch's writes and then flushes; a barrier makes the
//! peer do the same. When both have done so, the epoch is *retired*: its blocks are forgotten, its extents may leave
//! the activity log, and marks cleared before the round may be cleared on disk. Guests' FLUSH requests share rounds:
//! all that come while one runs wait for the next (group commit). A flush is not skipped because the current session
//! has written nothing: the disk's cache may still hold writes of an earlier one (F23).
//!
//! A round may start together with a write whose FLUSH is predicted (`flush_prediction.rs`). That FLUSH then needs no
//! round of its own, unless more was written meanwhile, and the two cost one round trip. Nor does a FLUSH need one if
//! all writes since the last round had FUA added to them ([`Durability`]): each was durable on both replicas before it
//! was answered. FUA makes no other write durable, so a single write without it means a round again (`Coverage`).
//!
//! One exception: while this is the only replica in sync, a guest's FLUSH needs this disk alone, and does not wait for
//! a peer that is being resynced. The promise is *durable on every replica in sync*. If an Add began meanwhile
//! (`strict`), the FLUSH joins a round after all, with a barrier (R19, F5b).
//!
//! A replica *counts* if the view lists it as in sync. A stream's *stride* is the amount that may stay unflushed.
//!
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. A Primary
//! is *strict* while the peer may be listed as in sync: it then needs the peer's acknowledgements, and a *lease*, the
//! peer's promise not to take over before a given time. An *Add* is the view change that lists a replica as in sync. A
//! *Leave* is the view change that drops the Primary's own replica, so that it serves from the peer's disk. A *mark* is
//! a dirty bit in the bitmap. A *session* is one replication connection to the peer; it begins with a *hello* from each
//! side. Numbered rules and promises are in docs/dev/rules.md.
//!
//! The peer is *equal* if it holds the same data, apart from writes in flight. `buggify!` marks a legal but unusual
//! choice, which only the simulator takes; the comment "Allowed" says why it is legal.

use super::admission::Asks;
use super::alignment::Content;
use super::pending_write::Leg;
use crate::engine::disk::fua::FUA_BLOCKS_MAX;
use crate::engine::disk::ops::DiskOp;
use crate::engine::replication::rounds::{Coverage, RoundTerms};
use crate::engine::{DiskCommand, Engine, Outbox};
use crate::protocol::Message;
use crate::types::slab::Key;
use crate::types::{DiskError, Instant, RequestId, WriteEpoch};

/// No flush is predicted with more unflushed blocks, 4 MiB. The round trip that it could save is short beside such a flush,
/// and a wrong prediction would stall a stream.
const PREDICTED_BLOCKS_MAX: u64 = 1 << 10;

/// How a write is submitted so that the guest's next FLUSH need not wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Durability {
    /// Nothing but what the guest has asked for.
    AsRequested,
    /// A round starts right behind the write.
    FlushAhead,
    /// The write gets FUA, although the guest may not have asked for it.
    Fua,
}

impl Engine {
    /// Starts a guest's FLUSH. It goes to this disk alone under `flush-sync = false`, or if the peer is only being
    /// resynced. Otherwise it shares the newest round if that covers all writes, or waits for the next one.
    pub(super) fn begin_flush(&mut self, id: RequestId, out: &mut Outbox) {
        self.counters.flushes += 1;
        self.guests.flush_predictor.note_flush();
        let request = self.guests.begin_request(self.now, id, Asks::Flush, 1);
        if self.flushes_here_only() || (self.peer.is_replicating() && self.needs_no_peer()) {
            // Every acknowledged write has completed on this disk.
            self.submit_io(DiskOp::GuestFlush(request), DiskCommand::Flush, out);
            return;
        }
        let may_share = self.is_mirrored() && self.may_reply();
        match self.rounds.coverage() {
            Coverage::Durable if may_share => {
                crate::rare!("a flush finds everything durable");
                self.end_part(request, Ok(None), out);
                // Retire the writes as a round would, so that a lost session does not resync them. `true`: the peer has
                // them, too.
                if self.rounds.all_are_durable() && self.write_log.unretired_len() > 0 {
                    let epoch = self.rounds.close_epoch();
                    self.retire(epoch, true, out);
                }
            }
            Coverage::Flushing if may_share => {
                crate::rare!("a flush joins the round in progress");
                self.rounds.join_running(request);
            }
            _ => {
                self.rounds.queue_guest(request);
                self.pump_round(out);
            }
        }
    }

    /// Decides whether the write `key`, which is about to be submitted, gets FUA or a round right behind it. On
    /// write-through disks it always gets FUA; otherwise only if a FLUSH is predicted to follow.
    pub(super) fn plan_durability(&mut self, key: Key) -> Durability {
        let Some(write) = self.guests.writes.get(key) else {
            return Durability::AsRequested;
        };
        let (range, has_data) = (write.range, matches!(write.content, Content::Whole(_)));
        if has_data && self.writes_through() {
            return Durability::Fua;
        }
        let needs_flush = !write.fua && write.repair.is_none();
        // Allowed: a wrong prediction costs only time.
        let is_expected = needs_flush
            && (self.guests.flush_predictor.note_write(range.start())
                || crate::buggify!("a flush is expected"));
        if !is_expected || self.unflushed_blocks() > PREDICTED_BLOCKS_MAX {
            return Durability::AsRequested;
        }
        let is_small = has_data && range.count() <= FUA_BLOCKS_MAX;
        if is_small && self.rounds.all_are_durable() && self.may_write_durably() {
            crate::rare!("FUA stands for a predicted flush");
            return Durability::Fua;
        }
        Durability::FlushAhead
    }

    /// Starts a round behind the write that was just submitted.
    pub(super) fn flush_ahead(&mut self, out: &mut Outbox) {
        if !self.rounds.is_running() && self.is_mirrored() && !self.flushes_here_only() {
            self.want_round(out);
            self.rounds.offer_running();
        }
    }

    /// Starts a round once a stream has written its stride, so that a guest's next FLUSH finds little to write back.
    pub(super) fn flush_stream(&mut self, out: &mut Outbox) {
        let is_due = self.unflushed_blocks() >= self.guests.flush_stride.blocks(self.now);
        if is_due && !self.rounds.is_running() && self.is_mirrored() {
            crate::rare!("a stream is flushed after its stride");
            self.want_round(out);
        }
    }

    fn unflushed_blocks(&self) -> u64 {
        self.write_log
            .unretired_data_blocks(self.rounds.open_epoch())
    }

    /// Whether both replicas count, work, and are equal. Then only the writes of an epoch change their disks.
    pub(crate) fn is_mirrored(&self) -> bool {
        self.strict()
            && self.authority.own_in_sync()
            && self.local_usable()
            && self.peer.is_mirroring()
    }

    /// Whether only this replica counts, and no Add may have changed that.
    fn needs_no_peer(&self) -> bool {
        !self.strict() && self.local_usable()
    }

    /// A flush of this disk alone has ended. If more than that is needed by now, the guest's FLUSH joins a round.
    pub(crate) fn on_guest_flush(
        &mut self,
        request: Key,
        result: Result<(), DiskError>,
        out: &mut Outbox,
    ) {
        if let Err(error) = result {
            self.fail_local_disk(error, out);
        }
        let is_enough = self.flushes_here_only() || self.needs_no_peer();
        if result.is_ok() && is_enough && self.may_reply() {
            self.end_part(request, Ok(None), out);
        } else if self.guests.requests.get(request).is_some() {
            crate::rare!(
                "a flush of this disk alone is no longer enough (R19)",
                if result.is_ok() && !is_enough
            );
            self.rounds.queue_guest(request);
            self.pump_round(out);
        }
    }

    /// Starts a round now, or right after the one that runs.
    pub(crate) fn want_round(&mut self, out: &mut Outbox) {
        self.rounds.want();
        self.pump_round(out);
    }

    /// Starts a round if none runs, and something waits that a round could serve now.
    pub(crate) fn pump_round(&mut self, out: &mut Outbox) {
        let waits = self.rounds.is_awaited() && !self.rounds.is_running();
        if waits
            && self
                .rounds
                .is_due(self.round_can_answer(), self.round_can_close())
        {
            self.start_round(out);
        }
    }

    fn start_round(&mut self, out: &mut Outbox) {
        if self.local_usable()
            // Allowed: a page of the bitmap may be written at any moment.
            && crate::buggify!("marks are written before they must be")
        {
            self.disk.begin_writeback(self.now, out);
        }
        let terms = RoundTerms {
            can_answer: self.round_can_answer(),
            can_close: self.round_can_close(),
            local_usable: self.local_usable(),
            resyncs_own: self.own_resync.is_running(),
            replicating: self.peer.is_replicating(),
            peer_is_equal: self.peer.is_equal(),
        };
        if terms.replicating {
            self.note_request_to_peer();
        }
        let epoch = self.rounds.start(self.now, terms);
        if self.writes_through() {
            self.rounds.offer_running();
        }
        if terms.replicating {
            self.disk.begin_settle();
            self.peer.send(Message::Barrier { epoch }, out);
        }
        self.advance_round(out);
    }

    /// A write of `epoch` is over on both replicas.
    pub(super) fn end_epoch_write(&mut self, epoch: WriteEpoch, out: &mut Outbox) {
        if self.rounds.end_write(epoch) {
            self.advance_round(out);
        }
    }

    fn advance_round(&mut self, out: &mut Outbox) {
        if !self.rounds.is_running() {
            return;
        }
        if let Some(epoch) = self.rounds.begin_local_flush() {
            self.guests.flush_stride.begin_flush(self.now);
            self.submit_io(DiskOp::RoundFlush(epoch), DiskCommand::Flush, out);
        }
        self.settle_round(out);
    }

    pub(crate) fn on_round_flush(
        &mut self,
        epoch: WriteEpoch,
        result: Result<(), DiskError>,
        out: &mut Outbox,
    ) {
        if let Err(error) = result {
            // A failed flush is never repeated and then believed (promise 6): the replica is out.
            self.fail_local_disk(error, out);
        }
        // If the replica has failed meanwhile, for instance by the flush of a durable write, a flush that succeeds
        // proves nothing.
        let result = result.and(match self.local_usable() || self.own_resync.is_running() {
            true => Ok(()),
            false => Err(DiskError::Gone),
        });
        self.rounds.end_local_flush(epoch, result);
        self.settle_round(out);
    }

    pub(crate) fn on_barrier_ack(&mut self, epoch: WriteEpoch, out: &mut Outbox) {
        if let Some(round) = self.rounds.end_barrier(epoch) {
            if round.equal {
                // An operator's detach of the local disk waits for the peer's flush. It must not wait for the whole
                // round, since the local disk may be hanging.
                self.leave.note_peer_flushed(epoch);
            }
            self.peer.note_disk_answer(self.now);
            self.peer.note_peer_answered_all(self.now);
            self.settle_round(out);
        }
    }

    /// Answers the round's guests as soon as their data are durable, and ends the round when both replicas are done.
    pub(crate) fn settle_round(&mut self, out: &mut Outbox) {
        self.answer_flushes(out);
        let Some(round) = self.rounds.take_finished() else {
            return;
        };
        let local_ok = matches!(round.local, Leg::Done | Leg::Unneeded);
        let retired = local_ok && round.peer != Leg::Lost;
        if retired {
            if round.local == Leg::Done && round.equal {
                let flushed = self.write_log.unretired_data_blocks(round.epoch);
                self.guests.flush_stride.end_flush(self.now, flushed);
            }
            self.retire(round.epoch, round.peer == Leg::Done, out);
        }
        // Guests whose data are not durable yet, because the peer went away or became needed, wait for a later round.
        // After a step-down none are left, and a Secondary has no round that they could wait for.
        for guest in round.guests {
            if self.guests.requests.get(guest).is_some() {
                self.rounds.queue_guest(guest);
            }
        }
        // Tell everything else that waited for this round: an Add, a resync, a handover, a protocol change,
        // `suspend-io`.
        if let Some(view) = round.add {
            self.on_add_round(view, round.peer == Leg::Done && local_ok, out);
        }
        self.on_round_over(round.peer == Leg::Done, out);
        if round.quiesce {
            self.on_quiesce_round(retired, round.peer == Leg::Done, out);
        }
        if let Some(number) = round.switch {
            let durable = retired && round.peer == Leg::Done && round.equal;
            self.on_switch_round(number, durable, out);
        }
        if round.suspend {
            let is_durable_on_peer = round.peer == Leg::Done && round.equal;
            self.guests
                .on_suspend_round(retired && (is_durable_on_peer || !self.strict()), out);
        }
    }

    /// Whether a round could answer the guests that wait for one. It could not if the lease is over, if a peer that
    /// counts is away or not equal, or if a Leave is not committed yet: rounds would then repeat for nothing.
    fn round_can_answer(&self) -> bool {
        self.may_reply() && self.round_can_close()
    }

    /// Whether a round makes everything acknowledged durable on every replica that counts.
    fn round_can_close(&self) -> bool {
        (!self.strict() || self.peer.is_equal()) && !self.leaving()
    }

    fn answer_flushes(&mut self, out: &mut Outbox) {
        if !self.may_reply() {
            return;
        }
        let answers = self
            .rounds
            .take_answers(self.strict(), self.authority.own_in_sync());
        let Some((guests, failed)) = answers else {
            return;
        };
        for request in guests {
            self.end_part(request, failed.map_or(Ok(None), Err), out);
        }
    }

    /// Whether a round is needed once guests stop writing, to retire their last writes or to empty a long activity log.
    fn closes_when_idle(&self) -> bool {
        self.write_log.unretired_len() > 0 || self.activity_log_is_long()
    }

    /// When that round begins, if no guest writes until then.
    fn idle_round_at(&self) -> Instant {
        match self.write_log.unretired_len() {
            0 => self.log_expires_at(),
            _ => self.write_log.idle_at(),
        }
    }

    /// When a long activity log is emptied, if no guest writes until then.
    fn log_expires_at(&self) -> Instant {
        self.write_log.last_write().plus(self.disk.log_idle_time())
    }

    /// Starts a round when one is due although no guest flushes, so that memory and the activity log do not fill up.
    pub(super) fn round_when_due(&mut self, out: &mut Outbox) {
        let idle = self.now >= self.idle_round_at();
        // A round is due if many writes are unretired, guests have gone idle, or the activity log has no free slot.
        let due = self.write_log.unretired_is_long()
            || (self.closes_when_idle() && idle)
            || self.rounds.take_starved();
        // Allowed: a guest's FLUSH ends an epoch at any time, too.
        let may_end = !self.rounds.is_running() && self.write_log.unretired_len() > 0;
        let early = may_end && crate::buggify!("an epoch ends early");
        if (due || early) && !self.rounds.is_running() && self.authority.is_active() {
            self.want_round(out);
        }
    }

    /// A round has ended: everything up to `epoch` is durable here and, if `with_peer`, on the peer.
    fn retire(&mut self, epoch: WriteEpoch, with_peer: bool, out: &mut Outbox) {
        while let Some(range) = self.write_log.retire_next(epoch) {
            if !with_peer {
                // A round without the peer begins before anything is sent to it, so this cannot happen. The
                // blocks are marked all the same.
                debug_assert!(false, "{range:?} is the last session's, and was not marked");
                self.disk.mark_dirty(range);
            }
        }
        self.disk.retire_extents(epoch);
        if with_peer {
            self.disk.end_settle(self.now, out);
        }
        let idle = self.now >= self.log_expires_at();
        // Allowed: extents that are still needed stay, and the marks of the others are written first.
        let early = self.local_usable() && crate::buggify!("extents leave a log that has room");
        if (self.activity_log_is_long() && idle) || early {
            self.disk.reset_activity_log(self.now, out);
        }
        self.pump_activity_log(out);
        if self.local_usable() && self.authority.is_serving() && self.guests.queues.cold.is_empty()
        {
            // No write waits for the activity log (the queue `cold` is empty), so this only lets idle extents leave it.
            self.disk.log_extents(self.now, core::iter::empty(), out);
        }
    }

    /// Whether the activity log must be emptied once guests are idle, so that the crash of an idle host costs no long
    /// comparison.
    fn activity_log_is_long(&self) -> bool {
        self.disk.has_long_log() && self.local_usable()
    }

    /// Empties a Secondary's activity log. What an earlier activation left there becomes marks, so that the next
    /// start does not mark whole extents again.
    pub(crate) fn tidy_secondary(&mut self, out: &mut Outbox) {
        let quiet = !self.authority.is_active()
            && self.disk.is_attached()
            && self.guests.writes.is_empty()
            && !self.rounds.is_running()
            && self.disk.ops().meta_ops() == 0;
        let unclean = self
            .disk
            .replica()
            .is_some_and(|r| !r.activity_log.is_clean());
        if !quiet || !unclean {
            return;
        }
        // Every block of a failed or unretired write is marked. Once the marks are durable, the log is not needed.
        self.disk.begin_writeback(self.now, out);

        // Writes of a later activation are not durable yet, and must not count as retired together with these.
        let epoch = self.rounds.close_epoch();
        self.disk.retire_extents(epoch);
        self.disk.reset_activity_log(self.now, out);
    }

    /// Whether a round runs, or a stream of writes has made one necessary.
    pub(crate) fn needs_round(&self) -> bool {
        self.rounds.is_running() || self.rounds.is_starved() || self.write_log.unretired_is_long()
    }

    /// When a round closes the last epoch, if no guest writes until then.
    pub(crate) fn idle_round_deadline(&self) -> Option<Instant> {
        let closes =
            self.closes_when_idle() && !self.rounds.is_running() && self.authority.is_active();
        closes.then(|| self.idle_round_at())
    }
}
