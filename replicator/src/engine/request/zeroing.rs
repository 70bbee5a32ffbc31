//! Schedules guests' WRITE_ZEROES and TRIM requests, of which a single one may cover a whole volume. Each is carried out
//! in *parts* of at most 4 MiB, which are locked and replicated like ordinary writes.
//!
//! Only a few parts are under way at any time. The rest of a request is just a position in a queue, without a lock, so
//! everything else goes on, and several such requests take turns. A read or write of bytes that are still to be zeroed
//! waits in the same queue, but only until the position has passed them.
//!
//! Invariant: requests for the same bytes begin in the order of their arrival. So no zeroes land on newer data, not
//! even after the client that asked for them is gone (docs/dev/design.md#departing-clients).
//!
//! The rest of a request is deliberately not locked. A resync would wait for it, and the zeroes may be waiting for the
//! resync.
//!
//! A *suspension* is an operator's `suspend-io`, during which zeroes pause.
//!
//! The *gate* is the check, at admission and before each reply, that this node may serve.

use core::ops::Range;
use std::collections::VecDeque;

use super::GuestIo;
use super::admission::place_of;
use super::alignment::{Part, ZeroParts};
use crate::engine::replication::write_log::WriteLog;
use crate::engine::{Action, Engine, GuestError, GuestKind, GuestRequest, Outbox};
use crate::types::slab::Key;
use crate::types::{ByteLen, DiskError, Instant, RequestId};

/// Requests for zeroes that have not begun all their parts, and requests that wait for these.
#[derive(Clone, Debug, Default)]
pub(crate) struct Zeroing {
    /// In order of arrival.
    queue: VecDeque<Waiting>,
    /// The counter for round robin among requests for zeroes: the highest [`Zeroes::turn`] assigned so far.
    turn: u64,
    /// Parts that were begun. Those that have ended are removed when there may be room for another one.
    begun: Vec<Key>,
}

#[derive(Clone, Debug)]
struct Waiting {
    asked: Asked,
    /// The number of earlier requests in the queue whose remaining bytes overlap this one. It may begin when this is 0.
    blockers: usize,
}

#[derive(Clone, Debug)]
enum Asked {
    Zeroes(Zeroes),
    /// A read or a data write.
    Other(GuestRequest),
}

/// What is left of a request for zeroes. Until its last part begins, the request counts one part more, so that it is
/// not answered before.
#[derive(Clone, Debug)]
struct Zeroes {
    request: Key,
    parts: ZeroParts,
    fua: bool,
    /// The request with the lowest turn begins its next part first, and then gets a new turn.
    turn: u64,
}

/// What leaves the queue next.
#[derive(Debug)]
pub(crate) enum Dequeued {
    /// A read or a data write.
    Request(GuestRequest),
    /// A part of this request for zeroes, and whether it is FUA.
    Part(Key, Part, bool),
    /// A part of this request has failed, so the rest is left out.
    Failed(Key, DiskError),
}

impl Asked {
    /// The bytes that have not begun.
    fn bytes(&self) -> Range<u64> {
        match self {
            Self::Zeroes(zeroes) => zeroes.parts.bytes(),
            Self::Other(guest) => bytes_of(&guest.kind),
        }
    }

    /// Reads and data writes go before all zeroes.
    fn turn(&self) -> u64 {
        match self {
            Self::Zeroes(zeroes) => zeroes.turn,
            Self::Other(_) => 0,
        }
    }

    fn is_read(&self) -> bool {
        let Self::Other(guest) = self else {
            return false;
        };
        matches!(guest.kind, GuestKind::Read { .. })
    }
}

impl Zeroing {
    /// Requests in the queue; more wait at the gate. Each new read or write is compared with all of them.
    const QUEUE_MAX: usize = 1024;

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.queue.len() >= Self::QUEUE_MAX
    }

    /// Number of requests for zeroes that have not begun all their parts.
    pub(super) fn unfinished_len(&self) -> usize {
        let is_zeroes = |it: &&Waiting| matches!(it.asked, Asked::Zeroes(_));
        self.queue.iter().filter(is_zeroes).count()
    }

    /// Whether anything here is about bytes from `end` on.
    pub(super) fn reaches_beyond(&self, end: ByteLen) -> bool {
        self.queue.iter().any(|it| it.asked.bytes().end > end.0)
    }

    /// The reads and data writes that wait here.
    pub(super) fn held(&self) -> impl Iterator<Item = &GuestRequest> {
        self.queue.iter().filter_map(|it| match &it.asked {
            Asked::Zeroes(_) => None,
            Asked::Other(guest) => Some(guest),
        })
    }

    /// Whether a read or data write must wait until something in the queue has begun. Zeroes wait there anyway.
    pub(super) fn must_wait(&self, kind: &GuestKind) -> bool {
        if self.queue.is_empty() {
            return false;
        }
        let waits = matches!(kind, GuestKind::Read { .. } | GuestKind::Write { .. });
        let asked = bytes_of(kind);
        waits && self.queue.iter().any(|it| meet(&it.asked.bytes(), &asked))
    }

    /// Holds a request that something in the queue must precede.
    pub(super) fn hold(&mut self, guest: GuestRequest) {
        crate::rare!("a request waits for zeroes that have not begun");
        self.push(Asked::Other(guest));
    }

    fn push(&mut self, asked: Asked) {
        let bytes = asked.bytes();
        let earlier = self.queue.iter().map(|it| it.asked.bytes());
        let blockers = earlier.filter(|theirs| meet(theirs, &bytes)).count();
        self.queue.push_back(Waiting { asked, blockers });
    }

    fn next_turn(&mut self) -> u64 {
        self.turn += 1;
        self.turn
    }

    /// Turn and index of the unblocked request that begins next. With `reads_only`, only reads are considered.
    fn next_free(&self, reads_only: bool) -> Option<(u64, usize)> {
        let places = self.queue.iter().enumerate();
        let free = places.filter(|(_, it)| it.blockers == 0 && (!reads_only || it.asked.is_read()));
        free.map(|(at, it)| (it.asked.turn(), at)).min()
    }

    /// The request that was taken from index `at` has advanced or is dropped: of its bytes `before`, only `rest` are
    /// still to begin. Later requests that no longer overlap it stop waiting for it.
    fn unblock_later_requests(&mut self, at: usize, before: &Range<u64>, rest: &Range<u64>) {
        for later in self.queue.iter_mut().skip(at) {
            let bytes = later.asked.bytes();
            let is_passed = meet(&bytes, before) && !meet(&bytes, rest);
            later.blockers -= usize::from(is_passed);
        }
    }

    /// Forgets everything that has not begun, and returns the reads and data writes among it. Parts under way end by
    /// themselves.
    pub(super) fn forget(&mut self) -> Vec<RequestId> {
        crate::rare!("zeroes that have not begun are dropped", if !self.queue.is_empty());
        let other = |it: Waiting| match it.asked {
            Asked::Zeroes(_) => None,
            Asked::Other(guest) => Some(guest.request),
        };
        self.queue.drain(..).filter_map(other).collect()
    }

    /// Queues the parts of an admitted request for zeroes.
    pub(super) fn add(&mut self, request: Key, parts: ZeroParts, fua: bool) {
        let turn = self.next_turn();
        self.push(Asked::Zeroes(Zeroes {
            request,
            parts,
            fua,
            turn,
        }));
    }

    /// A part of zeroes has begun as the write `key`.
    pub(super) fn note_begun(&mut self, key: Key) {
        self.begun.push(key);
    }
}

impl GuestIo {
    /// Cancels a request whose client is gone, if it waits here during a suspension. Otherwise the next client would
    /// have to wait for it.
    pub(super) fn cancel_in_zeroing_queue(&mut self, gone: RequestId, out: &mut Outbox) {
        if !self.is_suspended() {
            return;
        }
        let requests = &self.requests;
        let is_gone = |it: &Waiting| match &it.asked {
            Asked::Zeroes(zeroes) => requests
                .get(zeroes.request)
                .is_some_and(|request| request.id() == gone),
            Asked::Other(guest) => guest.request == gone,
        };
        let Some(at) = self.queues.zeroing.queue.iter().position(is_gone) else {
            return;
        };
        let Some(Waiting { asked, .. }) = self.queues.zeroing.queue.remove(at) else {
            return;
        };
        crate::rare!("a client leaves while its zeroes are suspended");
        self.queues
            .zeroing
            .unblock_later_requests(at, &asked.bytes(), &(0..0));
        if let Asked::Zeroes(zeroes) = asked {
            self.requests.remove(zeroes.request);
        }
        let result = Err(GuestError::Forgotten);
        out.push(Action::Complete {
            request: gone,
            result,
        });
    }

    /// Whether another part may begin: few enough blocks are being zeroed, and few enough finished parts wait for a
    /// flush.
    fn has_room_for_zeroes(&mut self, write_log: &WriteLog) -> bool {
        let mut under_way = 0;
        self.queues.zeroing.begun.retain(|key| {
            let write = self.writes.get(*key);
            under_way += write.map_or(0, |write| write.range.count().0);
            write.is_some()
        });
        under_way < Engine::ZERO_BLOCKS_MAX && !write_log.unretired_is_full_for_zeroes()
    }

    /// Place in the queue of the request that may begin now.
    fn next_in_zeroing(&mut self, write_log: &WriteLog, is_held: bool) -> Option<usize> {
        // `waiting_parts` belong to an earlier write and have no lock yet, so nothing may overtake them.
        let has_room = self.queues.waiting_parts.is_empty()
            && self.writes.len() < Engine::WRITES_MAX
            && self.reads.len() < Engine::READS_MAX;
        if self.queues.zeroing.is_empty() || !has_room || is_held {
            return None;
        }
        let (turn, at) = self.queues.zeroing.next_free(self.is_suspended())?;
        // Turn 0 is a read or data write, to which the limit for zeroes does not apply.
        (turn == 0 || self.has_room_for_zeroes(write_log)).then_some(at)
    }

    /// The next part of a request that was taken from place `at` of the queue.
    fn next_zeroes(&mut self, now: Instant, at: usize, mut zeroes: Zeroes) -> Option<Dequeued> {
        let (request, fua, before) = (zeroes.request, zeroes.fua, zeroes.parts.bytes());
        if let Some(error) = self.failure_of(request) {
            crate::rare!("the rest of failed zeroes is left out");
            // The guest gets the error in any case. On a full disk each further part would fail, too.
            self.queues
                .zeroing
                .unblock_later_requests(at, &before, &(0..0));
            return Some(Dequeued::Failed(request, error));
        }
        let part = zeroes.parts.next()?;
        self.queues
            .zeroing
            .unblock_later_requests(at, &before, &zeroes.parts.bytes());
        if !zeroes.parts.is_empty() {
            self.add_part(now, request);
            zeroes.turn = self.queues.zeroing.next_turn();
            let asked = Asked::Zeroes(zeroes);
            self.queues
                .zeroing
                .queue
                .insert(at, Waiting { asked, blockers: 0 });
        }
        Some(Dequeued::Part(request, part, fua))
    }

    /// Takes what may begin now out of the queue. `is_held`: all requests are held, as for a handover.
    pub(super) fn dequeue_zeroing(
        &mut self,
        now: Instant,
        write_log: &WriteLog,
        is_held: bool,
    ) -> Option<Dequeued> {
        let at = self.next_in_zeroing(write_log, is_held)?;
        match self.queues.zeroing.queue.remove(at)?.asked {
            Asked::Zeroes(zeroes) => self.next_zeroes(now, at, zeroes),
            Asked::Other(guest) => {
                self.queues
                    .zeroing
                    .unblock_later_requests(at, &bytes_of(&guest.kind), &(0..0));
                Some(Dequeued::Request(guest))
            }
        }
    }
}

/// The bytes that a request reads or writes.
pub(super) fn bytes_of(kind: &GuestKind) -> Range<u64> {
    place_of(kind).map_or(0..0, |(offset, len)| offset.0..offset.0 + len.0)
}

/// Whether two ranges have a byte in common.
pub(super) fn meet(one: &Range<u64>, other: &Range<u64>) -> bool {
    one.start.max(other.start) < one.end.min(other.end)
}
