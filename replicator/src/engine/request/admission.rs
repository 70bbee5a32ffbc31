//! Guest requests: admission, holding, and answering once.

use super::gate::Closed;
use super::{alignment, suspend};
use crate::engine::{Action, Engine, GuestError, GuestKind, GuestReply, GuestRequest, Outbox};
use crate::types::slab::Key;
use crate::types::{ByteLen, ByteOffset, ByteRange, DiskError, Instant, Payload, RequestId};

/// A request that was admitted and not answered yet.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    id: RequestId,
    asks: Asks,
    /// When it was admitted.
    began: Instant,
    /// The same, but for zeroes over several parts: when they last got on.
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
            Ok(()) if self.queues.held.is_empty() => self.admit(guest, out),
            Err(Closed::NotPrimary) => out.push(Action::DropClients),
            Ok(()) | Err(Closed::Held(_)) => self.queues.held.push_back(guest),
            Err(Closed::Busy) if self.passes_writes(&guest.kind) => self.admit(guest, out),
            Err(Closed::Busy) => {
                self.queues.held.push_back(guest);
                self.note_gate(true);
            }
        }
    }

    /// Whether this is a read that may pass the writes held at the gate. Under protocols A and B these may wait for
    /// the peer's disk, which no read needs.
    fn passes_writes(&self, kind: &GuestKind) -> bool {
        matches!(kind, GuestKind::Read { .. })
            && self.reads.len() < Self::READS_MAX
            && !self.queues.zeroing.is_full()
            // A part of a large write may not have begun yet, and then holds no lock.
            && self.queues.waiting_parts.is_empty()
            && !suspend::reads_what_is_written(kind, &self.queues.held)
    }

    /// Admits held requests, as far as the gate allows.
    pub(crate) fn pump_held(&mut self, out: &mut Outbox) {
        while !self.queues.held.is_empty() {
            match self.may_admit() {
                Ok(()) => {}
                // They may have been held for another reason until now.
                Err(Closed::Busy) => return self.note_gate(true),
                Err(Closed::NotPrimary | Closed::Held(_)) => return,
            }
            if let Some(guest) = self.queues.held.pop_front() {
                self.admit(guest, out);
            }
        }
        self.note_gate(false);
    }

    fn admit(&mut self, guest: GuestRequest, out: &mut Outbox) {
        let Some(guest) = self.hold_if_suspended(guest) else {
            return;
        };
        if self.queues.zeroing.must_wait(&guest.kind) {
            self.queues.zeroing.hold(guest);
        } else {
            self.begin_guest(guest, out);
        }
    }

    /// Begins a request that was admitted and waits for nothing any more.
    pub(super) fn begin_guest(&mut self, guest: GuestRequest, out: &mut Outbox) {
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
                let has_room =
                    self.queues.waiting_parts.is_empty() && self.writes.len() < Self::WRITES_MAX;
                let payload = match alignment::as_one_part(offset, payload) {
                    Ok(part) if has_room => {
                        let request = self.begin_request(guest.request, Asks::Write, 1);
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
                let trimmed = if self.trims(offset, len) {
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

    fn begin_parts(
        &mut self,
        id: RequestId,
        parts: impl Iterator<Item = alignment::Part>,
        fua: bool,
        out: &mut Outbox,
    ) {
        let request = self.begin_request(id, Asks::Write, 0);
        let before = self.queues.waiting_parts.len();
        self.queues
            .waiting_parts
            .extend(parts.map(|part| (request, part, fua)));
        let count = self.queues.waiting_parts.len() - before;
        if count == 0 {
            self.finish_request(request, out);
        } else if let Some(request) = self.requests.get_mut(request) {
            request.parts = count;
        }
        self.pump_waiting_parts(out);
    }

    /// Begins waiting parts, as far as there is room.
    pub(crate) fn pump_waiting_parts(&mut self, out: &mut Outbox) {
        while self.writes.len() < Self::WRITES_MAX {
            let Some((request, part, fua)) = self.queues.waiting_parts.pop_front() else {
                return;
            };
            self.begin_write(request, part, fua, out);
        }
    }

    pub(super) fn begin_request(&mut self, id: RequestId, asks: Asks, parts: usize) -> Key {
        self.requests.insert(Request {
            id,
            asks,
            began: self.now,
            waits_since: self.now,
            parts,
            failed: None,
            data: None,
        })
    }

    /// Notes that a request for zeroes begins one more part. As long as it goes on, it does not count as waiting:
    /// otherwise a resync would go at its slowest pace until a whole disk is zeroed.
    pub(super) fn add_part(&mut self, request: Key) {
        let now = self.now;
        if let Some(request) = self.requests.get_mut(request) {
            request.parts += 1;
            request.waits_since = now;
        }
    }

    /// The error of a part that has failed, if there is one: the guest will get it.
    pub(super) fn failure_of(&self, request: Key) -> Option<DiskError> {
        self.requests.get(request)?.failed
    }

    /// Ends one part of a request; the last one answers it. The caller has just checked the gate.
    pub(super) fn end_part(
        &mut self,
        key: Key,
        result: Result<Option<Payload>, DiskError>,
        out: &mut Outbox,
    ) {
        let Some(request) = self.requests.get_mut(key) else {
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
    pub(crate) fn pump_failed_parts(&mut self, out: &mut Outbox) {
        if self.queues.failed_parts.is_empty() || !self.may_reply() {
            return;
        }
        for (request, error) in core::mem::take(&mut self.queues.failed_parts) {
            self.end_part(request, Err(error), out);
        }
    }

    fn finish_request(&mut self, key: Key, out: &mut Outbox) {
        let Some(request) = self.requests.remove(key) else {
            return;
        };
        self.note_waited(request.asks, request.began);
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

    /// Since when the oldest write under way has been waiting: since it was admitted, or zeroes last got on.
    pub(crate) fn oldest_write(&self) -> Option<Instant> {
        let requests = self.requests.iter().map(|(_, it)| it);
        let writes = requests.filter(|it| it.asks == Asks::Write);
        writes.map(|it| it.waits_since).min()
    }

    /// Forgets every request, so that none is ever answered (R9). The blocks that they wrote are remembered as marks.
    pub(crate) fn drop_guests(&mut self, out: &mut Outbox) {
        self.queues.held.clear();
        self.forget_suspend();
        // One by one, so that their keys stay invalid: writes in flight still hold them.
        for key in self.requests.keys() {
            self.requests.remove(key);
        }
        out.push(Action::DropClients);
    }

    fn in_range(&self, kind: &GuestKind) -> bool {
        let volume = self.offered_blocks().bytes();
        place_of(kind).is_none_or(|(offset, len)| byte_range_within(offset, len, volume))
    }
}

/// Offset and length of what a request reads or writes; `None` for a flush.
pub(crate) fn place_of(kind: &GuestKind) -> Option<(ByteOffset, ByteLen)> {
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
