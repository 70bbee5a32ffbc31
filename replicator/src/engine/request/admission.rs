//! Admits guests' requests on the Primary, starts them, and answers each exactly once.
//!
//! A request first meets the *gate*, the check that this node may serve and has room. It is *held* in order while the
//! gate is closed. Once admitted, it may still wait for `suspend-io`, behind a long write of zeroes, or in the
//! *backlog* of large writes. It is then split into *parts*, block-aligned slices that are locked and replicated on
//! their own, and is answered when its last part ends. The gate is checked again before each answer, since the node may
//! have lost its right to serve meanwhile (R2 in docs/dev/rules.md).
//!
//! The *lease* is the peer's promise not to take over before a given time.
//!
//! An *activation* is a node's right to serve guests, from a view that it has committed until it steps down or
//! restarts. A *flush round* flushes the local disk and, by a barrier, the peer's. The `pump_*` methods run after the
//! engine's inputs, and do whatever has become possible.

use super::alignment::ZeroParts;
use super::gate::Closed;
use super::zeroing::Dequeued;
use super::{GuestIo, alignment, suspend};
use crate::engine::replication::rounds::FlushRounds;
use crate::engine::{Action, Engine, GuestError, GuestKind, GuestReply, GuestRequest, Outbox};
use crate::types::slab::Key;
use crate::types::{ByteLen, ByteOffset, ByteRange, DiskError, Instant, Payload, RequestId};

/// A request that was admitted and not answered yet. `failed` and `data` collect the results of its parts.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    id: RequestId,
    asks: Asks,
    /// When it was admitted.
    began: Instant,
    /// When it was admitted or, for zeroes in several parts, when the latest part began.
    waits_since: Instant,
    /// Parts that have not ended.
    parts: usize,
    failed: Option<DiskError>,
    data: Option<Payload>,
}

impl Request {
    pub(super) fn id(&self) -> RequestId {
        self.id
    }

    pub(super) fn add_part(&mut self) {
        self.parts += 1;
    }
}

/// Kind of a request, for measuring how long it takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asks {
    Read,
    /// A write, a trim or a request for zeroes.
    Write,
    Flush,
}

impl Engine {
    pub(crate) fn handle_guest(&mut self, guest: GuestRequest, out: &mut Outbox) {
        // A node that is not Primary must not even tell whether the range is valid.
        if !self.authority.is_active() {
            out.push(Action::DropClients);
            return;
        }
        if !self.in_range(&guest.kind) {
            let result = Err(GuestError::OutOfRange);
            out.push(Action::Complete {
                request: guest.request,
                result,
            });
            return;
        }
        // If requests are held, a new one is held behind them.
        match self.may_admit() {
            Ok(()) if self.guests.queues.held.is_empty() => self.admit(guest, out),
            Err(Closed::NotPrimary) => out.push(Action::DropClients),
            Ok(()) | Err(Closed::Held(_)) => self.guests.queues.held.push_back(guest),
            Err(Closed::Busy) if self.guests.may_overtake_held_writes(&guest.kind) => {
                self.admit(guest, out)
            }
            Err(Closed::Busy) => {
                // The resync throttle counts the time for which the gate is full (`true`) as guests' latency.
                self.guests.queues.held.push_back(guest);
                self.throttle.note_gate(self.now, true);
            }
        }
    }

    /// Admits held requests, as far as the gate allows.
    fn pump_held(&mut self, out: &mut Outbox) {
        while !self.guests.queues.held.is_empty() {
            match self.may_admit() {
                Ok(()) => {}
                // Tell the resync throttle that the gate is full. The requests may have been held for another reason
                // until now.
                Err(Closed::Busy) => return self.throttle.note_gate(self.now, true),
                Err(Closed::NotPrimary | Closed::Held(_)) => return,
            }
            if let Some(guest) = self.guests.queues.held.pop_front() {
                self.admit(guest, out);
            }
        }
        self.throttle.note_gate(self.now, false);
    }

    /// Starts a request that has passed the gate, unless a suspension, unfinished zeroes or the backlog delay it.
    fn admit(&mut self, guest: GuestRequest, out: &mut Outbox) {
        let Some(guest) = self.guests.hold_if_suspended(guest) else {
            return;
        };
        // Overlapping writes in the backlog must get their locks first. If they lack room, this request is held again.
        if !self.begin_overlapped(&guest.kind, out) {
            self.guests.queues.held.push_front(guest);
        } else if self.guests.queues.zeroing.must_wait(&guest.kind) {
            self.guests.queues.zeroing.hold(guest);
        } else if let Some(guest) = self.hold_if_large(guest, out) {
            self.begin_guest(guest, out);
        }
    }

    /// Begins a request that was admitted and waits for nothing any more.
    fn begin_guest(&mut self, guest: GuestRequest, out: &mut Outbox) {
        match guest.kind {
            GuestKind::Read { offset, len } => self.begin_read(guest.request, offset, len, out),
            GuestKind::Flush => self.begin_flush(guest.request, out),
            GuestKind::Write {
                offset,
                payload,
                fua,
            } => {
                self.counters.writes += 1;
                self.counters.written_bytes += payload.len() as u64;
                let has_room = self.guests.queues.waiting_parts.is_empty()
                    && self.guests.writes.len() < Self::WRITES_MAX;
                let payload = match alignment::as_one_part(offset, payload) {
                    Ok(part) if has_room => {
                        let request =
                            self.guests
                                .begin_request(self.now, guest.request, Asks::Write, 1);
                        self.begin_write(request, part, fua, out);
                        return;
                    }
                    Ok(part) => {
                        self.begin_parts(guest.request, core::iter::once(part), fua, out);
                        return;
                    }
                    Err(payload) => payload,
                };
                self.begin_parts(
                    guest.request,
                    alignment::write_parts(offset, payload),
                    fua,
                    out,
                );
            }
            GuestKind::Trim { offset, len, fua } => {
                self.counters.discarded_bytes += len.0;
                // A trim is only a hint. It is skipped if a disk would free no space, and would have to write zeroes
                // instead.
                let trimmed = if self.guests.trims(&self.config, offset, len) {
                    len
                } else {
                    crate::rare!("a trim does nothing, since a disk frees no space");
                    ByteLen(0)
                };
                let parts = alignment::trim_parts(offset, trimmed);
                self.begin_zeroes(guest.request, parts, fua, out);
            }
            GuestKind::Zeroes {
                offset,
                len,
                may_unmap,
                fua,
            } => {
                let parts = alignment::zero_parts(offset, len, may_unmap);
                self.begin_zeroes(guest.request, parts, fua, out);
            }
        }
    }

    /// Registers a write, and queues its parts until there is room for them. A write without parts is answered at once.
    fn begin_parts(
        &mut self,
        id: RequestId,
        parts: impl Iterator<Item = alignment::Part>,
        fua: bool,
        out: &mut Outbox,
    ) {
        let request = self.guests.begin_request(self.now, id, Asks::Write, 0);
        let before = self.guests.queues.waiting_parts.len();
        self.guests
            .queues
            .waiting_parts
            .extend(parts.map(|part| (request, part, fua)));
        let count = self.guests.queues.waiting_parts.len() - before;
        if count == 0 {
            self.finish_request(request, out);
        } else if let Some(request) = self.guests.requests.get_mut(request) {
            request.parts = count;
        }
        self.pump_waiting_parts(out);
    }

    /// Begins waiting parts, as far as there is room.
    pub(super) fn pump_waiting_parts(&mut self, out: &mut Outbox) {
        while self.guests.writes.len() < Self::WRITES_MAX {
            let Some((request, part, fua)) = self.guests.queues.waiting_parts.pop_front() else {
                return;
            };
            self.begin_write(request, part, fua, out);
        }
    }

    /// Ends one part of a request; the last one answers it. The caller has just checked the gate.
    pub(super) fn end_part(
        &mut self,
        key: Key,
        result: Result<Option<Payload>, DiskError>,
        out: &mut Outbox,
    ) {
        let Some(request) = self.guests.requests.get_mut(key) else {
            return;
        };
        match result {
            Ok(data) => request.data = data,
            Err(error) => request.failed = Some(error),
        }
        request.parts -= 1;
        if request.parts == 0 {
            self.finish_request(key, out);
        }
    }

    /// Answers guests about parts that failed before they were submitted. An error is an answer, so it must pass
    /// the gate, too (R2).
    pub(super) fn pump_failed_parts(&mut self, out: &mut Outbox) {
        if self.guests.queues.failed_parts.is_empty() || !self.may_reply() {
            return;
        }
        for (request, error) in core::mem::take(&mut self.guests.queues.failed_parts) {
            self.end_part(request, Err(error), out);
        }
    }

    fn finish_request(&mut self, key: Key, out: &mut Outbox) {
        let Some(request) = self.guests.requests.remove(key) else {
            return;
        };
        let latency = self.now.since(request.began);
        self.waits.note_request(request.asks, latency);
        if request.asks == Asks::Write {
            self.throttle.note(self.now, latency);
        }
        let result = match (request.failed, request.data) {
            (Some(error), _) => Err(GuestError::Io(error)),
            (None, Some(data)) => Ok(GuestReply::Data(data)),
            (None, None) => Ok(GuestReply::Done),
        };
        out.push(Action::Complete {
            request: request.id,
            result,
        });
    }

    fn in_range(&self, kind: &GuestKind) -> bool {
        let volume = self.offered_blocks().bytes();
        place_of(kind).is_none_or(|(offset, len)| byte_range_within(offset, len, volume))
    }

    /// Answers all waiting requests with an error, if that is configured, once the lease has been over for long enough.
    pub(crate) fn pump_no_quorum(&mut self, out: &mut Outbox) {
        // Before the first lease of an activation guests wait, since the peer that grants it was only just asked.
        let had_lease = self.authority.lease_end() != Instant::ZERO;
        let lost = self.config.error_without_quorum && had_lease && !self.lease_holds();
        let is_due = self.guests.no_quorum.note(self.now, lost);
        if is_due && self.authority.is_serving() && self.guests.fail_all(out) {
            self.throttle.note_gate(self.now, false);
        }
    }

    /// Queues a trim or a write of zeroes. The request starts with one placeholder part, so that it is not answered
    /// before its last real part has begun.
    fn begin_zeroes(&mut self, id: RequestId, parts: ZeroParts, fua: bool, out: &mut Outbox) {
        let request = self.guests.begin_request(self.now, id, Asks::Write, 1);
        if parts.is_empty() {
            self.end_part(request, Ok(None), out);
            return;
        }
        self.guests.queues.zeroing.add(request, parts, fua);
        self.pump_zeroing(out);
    }

    /// Begins more parts of zeroes, and what waits for zeroes that have begun, as far as there is room.
    fn pump_zeroing(&mut self, out: &mut Outbox) {
        loop {
            // Zeroes pause for a handover, and while this Primary's own resynced disk is being listed as in sync again.
            let is_held = self.quiesce.holds_guests() || self.authority.is_adding_own_replica();
            match self
                .guests
                .dequeue_zeroing(self.now, &self.write_log, is_held)
            {
                None => return,
                Some(Dequeued::Request(guest)) => self.begin_guest(guest, out),
                Some(Dequeued::Part(request, part, fua)) => {
                    let key = self.begin_write(request, part, fua, out);
                    self.guests.queues.zeroing.note_begun(key);
                }
                Some(Dequeued::Failed(request, error)) => {
                    self.guests.queues.failed_parts.push((request, error));
                    self.pump_failed_parts(out);
                }
            }
        }
    }

    /// Continues a `suspend-io` or `resume-io`.
    pub(crate) fn pump_suspend(&mut self, out: &mut Outbox) {
        let (has_lease, is_idle) = (self.lease_holds(), self.guests.writes_have_ended());
        // All writes from before `suspend-io` have ended, so a flush round can make them durable.
        if self.guests.suspend.advance(has_lease, is_idle, out) {
            self.rounds.queue_suspend();
            self.pump_round(out);
        }
    }

    /// Goes on with the requests that wait, and with the flush rounds. Two passes, because the first may open the gate
    /// for held requests.
    pub(crate) fn pump_requests(&mut self, out: &mut Outbox) {
        for _ in 0..2 {
            // Writes whose connection to the peer ended before it answered.
            for key in core::mem::take(&mut self.guests.queues.lost_legs) {
                self.settle_write(key, out);
            }
            self.pump_activity_log(out);
            self.pump_blocked(out);
            self.pump_failed_parts(out);
            self.pump_blocked_reads(out);
            self.pump_blocked_edges(out);
            self.pump_parked_reads(out);
            self.pump_waiting_parts(out);
            self.pump_zeroing(out);
            self.pump_backlog(out);
            self.pump_held(out);
            self.settle_round(out);
            self.round_when_due(out);
            self.pump_round(out);
        }
    }
}

impl GuestIo {
    /// Whether this is a read that may pass the writes held at the gate. Under protocols A and B these may wait for
    /// the peer's disk, which no read needs.
    fn may_overtake_held_writes(&self, kind: &GuestKind) -> bool {
        matches!(kind, GuestKind::Read { .. })
            && self.reads.len() < Engine::READS_MAX
            && !self.queues.zeroing.is_full()
            // A part of a large write may not have begun yet, and then holds no lock.
            && self.queues.waiting_parts.is_empty()
            && !suspend::reads_held_write(kind, &self.queues.held)
    }

    /// Registers an admitted request that is answered once `parts` parts have ended. The caller may add parts later.
    pub(super) fn begin_request(
        &mut self,
        now: Instant,
        id: RequestId,
        asks: Asks,
        parts: usize,
    ) -> Key {
        self.requests.insert(Request {
            id,
            asks,
            began: now,
            waits_since: now,
            parts,
            failed: None,
            data: None,
        })
    }

    /// Notes that a request for zeroes begins one more part. As long as it goes on, it does not count as waiting:
    /// otherwise a resync would go at its slowest pace until a whole disk is zeroed.
    pub(super) fn add_part(&mut self, now: Instant, request: Key) {
        if let Some(request) = self.requests.get_mut(request) {
            request.add_part();
            request.waits_since = now;
        }
    }

    /// The error of a part that has failed, if there is one: the guest will get it.
    pub(super) fn failure_of(&self, request: Key) -> Option<DiskError> {
        self.requests.get(request)?.failed
    }

    /// Since when the oldest write under way has been waiting: since its admission or, for zeroes, since its latest
    /// part began.
    pub(crate) fn oldest_write(&self) -> Option<Instant> {
        let requests = self.requests.iter().map(|(_, it)| it);
        let writes = requests.filter(|it| it.asks == Asks::Write);
        writes.map(|it| it.waits_since).min()
    }

    /// Forgets every request, so that none is ever answered (R9). Blocks that they may have written stay marked in the
    /// dirty bitmap.
    pub(crate) fn drop_guests(&mut self, rounds: &mut FlushRounds, out: &mut Outbox) {
        self.queues.held.clear();
        self.queues.backlog.clear();
        self.forget_suspend(rounds);
        // Remove the requests one by one instead of replacing the table. Writes in flight still hold their keys, which
        // a new table would hand out again.
        for key in self.requests.keys() {
            self.requests.remove(key);
        }
        out.push(Action::DropClients);
    }
}

/// Offset and length of what a request reads or writes; `None` for a flush.
pub(super) fn place_of(kind: &GuestKind) -> Option<(ByteOffset, ByteLen)> {
    match kind {
        GuestKind::Flush => None,
        GuestKind::Write {
            offset, payload, ..
        } => Some((*offset, ByteLen(payload.len() as u64))),
        GuestKind::Read { offset, len }
        | GuestKind::Trim { offset, len, .. }
        | GuestKind::Zeroes { offset, len, .. } => Some((*offset, *len)),
    }
}

fn byte_range_within(offset: ByteOffset, len: ByteLen, volume: ByteLen) -> bool {
    ByteRange::new(offset, len).is_some_and(|range| range.end().0 <= volume.0)
}
