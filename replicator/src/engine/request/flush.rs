//! Flush rounds: the only way in which data become durable on both replicas.
//!
//! A round closes the current write epoch. This node waits for the epoch's writes and then flushes; a barrier makes
//! the peer do the same. When both have done so, the epoch is *retired*: its blocks are forgotten, its extents may
//! leave the activity log, and marks cleared before the round may be cleared on disk. Guests' FLUSH requests share
//! rounds: all that come while one runs wait for the next (group commit). A flush covers the device, not the session
//! (interleavings F23).
//!
//! One exception: while this is the only replica in sync, a guest's FLUSH needs this disk alone, and does not wait
//! for a peer that is being resynced. The promise is *durable on every replica in sync*. If an Add began meanwhile
//! (`strict`), the FLUSH joins a round after all, with a barrier (R19, interleavings F5b).

use super::admission::Asks;
use super::write::Leg;
use crate::engine::disk::ops::DiskOp;
use crate::engine::{DiskCommand, Engine, Outbox};
use crate::protocol::Message;
use crate::types::slab::Key;
use crate::types::{DiskError, Instant, RequestId, ViewNumber, WriteEpoch};

/// A round in progress.
#[derive(Clone, Debug)]
pub(crate) struct Round {
    epoch: WriteEpoch,
    /// Writes of the epoch that are not over on both replicas.
    writes: usize,
    local: Leg,
    local_started: bool,
    peer: Leg,
    /// When the peer first acknowledged a write that was sent after the barrier.
    passed: Option<Instant>,
    /// The peer was equal when the barrier was sent: only then does its answer mean that every acknowledged write is
    /// durable there (R15, R16).
    equal: bool,
    /// Guests' FLUSH requests that this round answers.
    guests: Vec<Key>,
    pub(crate) add: Option<ViewNumber>,
    pub(crate) quiesce: bool,
    pub(crate) suspend: bool,
    /// The change to a stricter protocol that waits for this round, by its number.
    switch: Option<u64>,
}

/// What waits for the next round.
#[derive(Clone, Debug, Default)]
pub(crate) struct NextRound {
    /// The engine itself needs a round: it starts even if it can answer no guest.
    wanted: bool,
    guests: Vec<Key>,
    pub(crate) add: Option<ViewNumber>,
    pub(crate) quiesce: bool,
    pub(crate) suspend: bool,
    pub(crate) switch: Option<u64>,
}

impl NextRound {
    /// Whether nothing waits for a round.
    pub(crate) fn is_empty(&self) -> bool {
        let orders = self.wanted || self.quiesce || self.suspend || self.add.is_some();
        !orders && self.guests.is_empty()
    }
}

impl Engine {
    pub(super) fn begin_flush(&mut self, id: RequestId, out: &mut Outbox) {
        self.counters.flushes += 1;
        let request = self.begin_request(id, Asks::Flush, 1);
        if self.flushes_here_only() || (self.replicating() && self.needs_no_peer()) {
            // Every acknowledged write has completed on this disk.
            self.submit_io(DiskOp::GuestFlush(request), DiskCommand::Flush, out);
            return;
        }
        self.next_round.guests.push(request);
        self.pump_round(out);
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
        let counts = self.flushes_here_only() || self.needs_no_peer();
        if result.is_ok() && counts && self.may_reply() {
            self.end_part(request, Ok(None), out);
        } else if self.requests.get(request).is_some() {
            crate::rare!(
                "a flush of this disk alone is no longer enough (R19)",
                if result.is_ok() && !counts
            );
            self.next_round.guests.push(request);
            self.pump_round(out);
        }
    }

    /// Starts a round now, or right after the one that runs.
    pub(crate) fn want_round(&mut self, out: &mut Outbox) {
        self.next_round.wanted = true;
        self.pump_round(out);
    }

    pub(crate) fn pump_round(&mut self, out: &mut Outbox) {
        let riders = !self.next_round.guests.is_empty() && self.round_can_answer();
        let closing =
            (self.next_round.quiesce || self.next_round.suspend) && self.round_can_close();
        if self.round.is_none() && (self.next_round.wanted || riders || closing) {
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
        let (can_answer, can_close) = (self.round_can_answer(), self.round_can_close());
        let next = &mut self.next_round;
        next.wanted = false;
        // Guests that this round cannot answer wait for one that can, and do not hold it up.
        let guests = if can_answer {
            core::mem::take(&mut next.guests)
        } else {
            Vec::new()
        };
        let quiesce = can_close && core::mem::take(&mut next.quiesce);
        let suspend = can_close && core::mem::take(&mut next.suspend);
        let add = next.add.take();
        let switch = next.switch.take();
        // Before this Primary's own replica returns to the view, its disk is flushed, too.
        let flushes_here = self.local_usable() || (add.is_some() && self.resyncs_own());
        let epoch = self.epoch;
        self.epoch = WriteEpoch(epoch.0 + 1);
        let replicating = self.replicating();
        if replicating {
            self.note_debt();
        }
        self.round = Some(Round {
            epoch,
            writes: core::mem::take(&mut self.open_writes),
            local: if flushes_here {
                Leg::Pending
            } else {
                Leg::Unneeded
            },
            local_started: false,
            peer: if replicating {
                Leg::Pending
            } else {
                Leg::Unneeded
            },
            passed: None,
            equal: self.peer_is_equal(),
            guests,
            add,
            quiesce,
            suspend,
            switch,
        });
        if replicating {
            self.peer_round_began = self.now;
            self.disk.begin_settle();
            self.send(Message::Barrier { epoch }, out);
        }
        self.advance_round(out);
    }

    /// A write of `epoch` is over on both replicas.
    pub(super) fn end_epoch_write(&mut self, epoch: WriteEpoch, out: &mut Outbox) {
        if let Some(round) = &mut self.round
            && epoch <= round.epoch
        {
            round.writes -= 1;
            self.advance_round(out);
        } else {
            self.open_writes -= 1;
        }
    }

    fn advance_round(&mut self, out: &mut Outbox) {
        let Some(round) = &mut self.round else { return };
        if round.local == Leg::Pending && !round.local_started && round.writes == 0 {
            round.local_started = true;
            let epoch = round.epoch;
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
        let result = result.and(match self.local_usable() || self.resyncs_own() {
            true => Ok(()),
            false => Err(DiskError::Gone),
        });
        if let Some(round) = &mut self.round
            && round.epoch == epoch
        {
            round.local = result.map_or_else(Leg::Failed, |()| Leg::Done);
        }
        self.settle_round(out);
    }

    pub(crate) fn on_barrier_ack(&mut self, epoch: WriteEpoch, out: &mut Outbox) {
        if let Some(round) = &mut self.round
            && round.epoch == epoch
            && round.peer == Leg::Pending
        {
            round.peer = Leg::Done;
            if round.equal {
                // Not at the end of the round: the disk that is given up may be one that hangs in its flush.
                self.leave.note_peer_flushed(epoch);
            }
            self.note_peer_disk();
            self.note_debts_paid();
            self.settle_round(out);
        }
    }

    /// The peer acknowledged a write of `epoch`, which may have been sent after the barrier.
    pub(super) fn note_barrier_passed(&mut self, epoch: WriteEpoch) {
        let now = self.now;
        if let Some(round) = self.round.as_mut().filter(|it| epoch > it.epoch) {
            round.passed.get_or_insert(now);
        }
    }

    /// When the peer will have owed its answer to the barrier for longer than any disk takes, although it answers
    /// later writes. Delays by a slow link do not count.
    pub(crate) fn barrier_stalls_at(&self) -> Option<Instant> {
        let round = self.round.as_ref().filter(|it| it.peer == Leg::Pending)?;
        Some(
            round
                .passed?
                .plus(Self::PEER_STALLED_AFTER * Self::SLOW_DISK_TIMEOUTS),
        )
    }

    /// Whether the peer has yet to answer a barrier.
    pub(crate) fn owes_barrier(&self) -> bool {
        self.round
            .as_ref()
            .is_some_and(|round| round.peer == Leg::Pending)
    }

    /// The session ended: it is unknown what the peer has made durable.
    pub(crate) fn lose_round(&mut self) {
        if let Some(round) = &mut self.round
            && matches!(round.peer, Leg::Pending | Leg::Done)
        {
            round.peer = Leg::Lost;
        }
    }

    /// The local disk failed: a round that has not begun its flush never will.
    pub(crate) fn fail_round(&mut self, error: DiskError) {
        if let Some(round) = &mut self.round
            && round.local == Leg::Pending
            && !round.local_started
        {
            crate::rare!("a disk fails before its round has flushed");
            round.local = Leg::Failed(error);
        }
    }

    /// Answers the round's guests as soon as their data are durable, and ends the round when both replicas are done.
    pub(crate) fn settle_round(&mut self, out: &mut Outbox) {
        self.answer_flushes(out);
        let over = self.round.as_ref().is_some_and(|round| {
            round.local != Leg::Pending && round.peer != Leg::Pending && round.writes == 0
        });
        if !over {
            return;
        }
        let Some(round) = self.round.take() else {
            return;
        };
        let local_ok = matches!(round.local, Leg::Done | Leg::Unneeded);
        let retired = local_ok && round.peer != Leg::Lost;
        if retired {
            self.retire(round.epoch, round.peer == Leg::Done, out);
        }
        // Guests whose data are not durable yet, because the peer went away or became needed, wait for a later round.
        // After a step-down none are left, and a Secondary has no round that they could wait for.
        let is_there = |guest: &Key| self.requests.get(*guest).is_some();
        let waiting = round.guests.into_iter().filter(is_there);
        self.next_round.guests.extend(waiting);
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
            let there = round.peer == Leg::Done && round.equal;
            self.on_suspend_round(retired && (there || !self.strict()), out);
        }
    }

    /// Whether a round could answer the guests that wait for one. It could not if the lease is over, if a peer that
    /// counts is away or not equal, or if a Leave is not committed yet: rounds would then repeat for nothing.
    fn round_can_answer(&self) -> bool {
        self.may_reply() && self.round_can_close()
    }

    /// Whether a round makes everything acknowledged durable on every replica that counts.
    fn round_can_close(&self) -> bool {
        (!self.strict() || self.peer_is_equal()) && !self.leaving()
    }

    fn answer_flushes(&mut self, out: &mut Outbox) {
        if !self.may_reply() {
            return;
        }
        let strict = self.strict();
        let mine_counts = self.authority.own_in_sync();
        let Some(round) = &mut self.round else { return };
        let local_durable = match round.local {
            Leg::Done => true,
            Leg::Failed(_) | Leg::Unneeded => !mine_counts,
            Leg::Pending | Leg::Lost => false,
        };
        let failed = match round.local {
            Leg::Failed(error) if !strict && error != DiskError::Timeout => Some(error),
            Leg::Unneeded if !strict => Some(DiskError::Gone),
            _ => None,
        };
        let durable = local_durable && (!strict || (round.peer == Leg::Done && round.equal));
        if !durable && failed.is_none() {
            return;
        }
        for request in core::mem::take(&mut round.guests) {
            self.end_part(request, failed.map_or(Ok(None), Err), out);
        }
    }

    /// Whether a round has something to retire once guests stop writing.
    pub(crate) fn closes_when_idle(&self) -> bool {
        self.unretired_len() > 0 || self.activity_log_is_long()
    }

    /// Starts a round when one is due although no guest flushes, so that memory and the activity log do not fill up.
    pub(crate) fn round_when_due(&mut self, out: &mut Outbox) {
        let idle = self.now >= self.last_write.plus(Self::IDLE_ROUND_AFTER);
        let due = self.unretired_is_long()
            || (self.closes_when_idle() && idle)
            || self.activity_log_is_short();
        // Allowed: a guest's FLUSH ends an epoch at any time, too.
        let may_end = self.round.is_none() && self.unretired_len() > 0;
        let early = may_end && crate::buggify!("an epoch ends early");
        if (due || early) && self.round.is_none() && self.authority.is_active() {
            self.want_round(out);
        }
    }

    /// A round has ended: everything up to `epoch` is durable here and, if `with_peer`, on the peer.
    fn retire(&mut self, epoch: WriteEpoch, with_peer: bool, out: &mut Outbox) {
        while let Some(range) = self.unretired.pop_up_to(epoch) {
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
        let idle = self.now >= self.last_write.plus(Self::IDLE_ROUND_AFTER);
        // Allowed: extents that are still needed stay, and the marks of the others are written first.
        let early = self.local_usable() && crate::buggify!("extents leave a log that has room");
        if (self.activity_log_is_long() && idle) || early {
            self.disk.reset_activity_log(self.now, out);
        }
        self.pump_activity_log(out);
    }

    /// Whether the activity log must be emptied in the next idle moment. After a crash guests wait until every
    /// extent in it is compared, which must not take longer than after a lost link.
    fn activity_log_is_long(&self) -> bool {
        self.disk.has_long_log() && self.local_usable()
    }

    /// Whether slots are short, so that a round must retire some. Returns `true` once for each shortage.
    fn activity_log_is_short(&mut self) -> bool {
        core::mem::take(&mut self.starved)
    }

    /// Empties a Secondary's activity log. What an earlier activation left there becomes marks, so that the next
    /// start does not mark whole extents again.
    pub(crate) fn tidy_secondary(&mut self, out: &mut Outbox) {
        let quiet = !self.authority.is_active()
            && self.disk.is_attached()
            && self.writes.is_empty()
            && self.round.is_none()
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
        let epoch = self.epoch;
        // Writes of a later activation are not durable yet, and must not count as retired together with these.
        self.epoch = WriteEpoch(epoch.0 + 1);
        self.disk.retire_extents(epoch);
        self.disk.reset_activity_log(self.now, out);
    }
}
