//! Guests' requests on the Primary, from admission to the answer. [`GuestIo`], defined here, holds them all.
//!
//! A request passes the check that this node may serve (`gate`, `admission`), is cut into block-aligned *parts*
//! (`alignment`), locks its blocks (`overlap`), and is carried out by `write`, `read` or `flush`. On the way it may
//! wait in one of the `queues`, behind a long write of zeroes (`zeroing`), for `resume-io` (`suspend`), or, if it is a
//! large write, in the *backlog* until the link has room (`pacing`).
//!
//! An *activation* is a node's right to serve guests, from a view that it has committed until it steps down or
//! restarts. A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync.
//! No request outlives its activation (R9 in docs/dev/rules.md).

pub(super) mod admission;
pub(super) mod alignment;
mod backlog;
pub(super) mod flush;
pub(super) mod flush_prediction;
mod flush_stride;
pub(super) mod gate;
pub(super) mod latency;
pub(super) mod link_use;
pub(super) mod no_quorum;
pub(super) mod overlap;
mod pacing;
pub(super) mod pending_write;
pub(super) mod queues;
pub(super) mod read;
pub(super) mod suspend;
pub(super) mod trim;
mod window;
pub(super) mod write;
pub(super) mod zeroing;

use self::admission::{Request, place_of};
use self::flush_prediction::FlushPredictor;
use self::flush_stride::FlushStride;
use self::no_quorum::NoQuorum;
use self::pacing::Pacing;
use self::pending_write::{Write, WriteTotals};
use self::queues::Queues;
use self::read::{Read, RemoteRead};
use self::suspend::Suspend;
use self::trim::Unmapping;
use super::{Engine, GuestKind, GuestRequest, Memory};
use crate::types::slab::Slab;
use crate::types::{BlockCount, BlockRange, Instant};

/// Guests' requests from their arrival to their answer: those under way, and those that wait.
#[derive(Clone, Debug, Default)]
pub(crate) struct GuestIo {
    queues: Queues,
    /// The state of `suspend-io`, with the requests that it holds.
    suspend: Suspend,
    /// Admitted, and not answered yet.
    requests: Slab<Request>,
    /// The parts of guests' writes, and writes that repair a block. A part stays after its guest was answered if the
    /// peer has yet to complete it.
    writes: Slab<Write>,
    reads: Slab<Read>,
    /// Reads that were sent to the peer.
    remote_reads: Slab<RemoteRead>,
    /// Which disks of both nodes free space on a trim.
    unmapping: Unmapping,
    /// Times the loss of quorum, after which guests may get errors.
    no_quorum: NoQuorum,
    /// Guesses which writes a FLUSH will follow, so that the flush can start early.
    flush_predictor: FlushPredictor,
    /// How much a sequential stream may write before it is flushed.
    flush_stride: FlushStride,
    /// Limits the large writes on the link, so that small ones do not queue behind them.
    pacing: Pacing,
}

impl GuestIo {
    /// Whether a request was admitted and is not answered yet.
    pub(crate) fn has_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    pub(crate) fn has_writes(&self) -> bool {
        !self.writes.is_empty()
    }

    /// Whether no admitted write is under way, or waits for room.
    pub(crate) fn writes_have_ended(&self) -> bool {
        self.writes.is_empty()
            && self.queues.waiting_parts.is_empty()
            && self.queues.backlog.is_empty()
    }

    /// Whether no I/O is in flight. Requests for zeroes that are paused between two parts do not count.
    pub(crate) fn is_quiet(&self) -> bool {
        self.requests.len() == self.queues.zeroing.unfinished_len()
            && self.writes.is_empty()
            && self.reads.is_empty()
    }

    /// Whether anything waits in a queue.
    pub(crate) fn has_queued(&self) -> bool {
        !self.queues.is_empty()
    }

    pub(crate) fn has_remote_reads(&self) -> bool {
        !self.remote_reads.is_empty()
    }

    /// Whether a table or queue has no room for a further request.
    fn is_full(&self) -> bool {
        self.writes.len() + self.queues.backlog.len() >= Engine::WRITES_MAX
            || !self.queues.waiting_parts.is_empty()
            || self.queues.zeroing.is_full()
            || self.reads.len() >= Engine::READS_MAX
    }

    /// Since when the oldest write has been waiting, if writes wait for the activity log (the queue `cold`), or zeroes
    /// wait for room. `is_quiescing`: zeroes are paused for a handover, which does not count.
    pub(crate) fn blocked_since(&self, is_quiescing: bool) -> Option<Instant> {
        let zeroes = !self.queues.zeroing.is_empty() && !is_quiescing && !self.is_suspended();
        let waits = zeroes || !self.queues.cold.is_empty();
        waits.then(|| self.oldest_write()).flatten()
    }

    /// The requests that were not admitted yet.
    fn held(&self) -> impl Iterator<Item = &GuestRequest> {
        let held = self.queues.held.iter().chain(self.queues.zeroing.held());
        held.chain(self.suspend.held())
    }

    /// Number of requests that guests wait for, admitted or not.
    pub(crate) fn inflight(&self) -> usize {
        self.requests.len()
            + self.queues.held.len()
            + self.suspend.held().count()
            + self.queues.zeroing.held().count()
    }

    /// Entries of all tables.
    pub(crate) fn under_way(&self) -> usize {
        self.requests.len() + self.writes.len() + self.reads.len() + self.remote_reads.len()
    }

    pub(crate) fn count_memory(&self, memory: &mut Memory) {
        memory.requests += self.requests.len();
        for guest in self.held() {
            memory.requests += 1;
            memory.guest_bytes += payload_len(guest);
        }
        for (_, part, _) in &self.queues.waiting_parts {
            memory.guest_bytes += part.content.payload_len();
        }
        for (_, bytes) in self.queues.backlog.iter() {
            memory.guest_bytes += bytes.end - bytes.start;
        }
        self.count_writes(memory);
    }

    pub(crate) fn check_safety(&self, is_active: bool) {
        let is_waited_for =
            self.has_requests() || !self.queues.held.is_empty() || self.is_suspended();
        assert!(
            is_active || !is_waited_for,
            "a request outlives its activation (R9)"
        );
    }

    /// Checks the invariants, and returns totals of the writes, against which other parts of the engine check their
    /// own.
    pub(crate) fn check_invariants(&self) -> WriteTotals {
        self.suspend.check_invariants();
        self.check_pacing();
        WriteTotals::of(&self.writes)
    }

    #[cfg(test)]
    pub(crate) fn queues(&self) -> &Queues {
        &self.queues
    }

    #[cfg(test)]
    pub(crate) fn write_keys(&self) -> Vec<crate::types::slab::Key> {
        self.writes.keys()
    }

    #[cfg(test)]
    pub(crate) fn forget_keys(&mut self) {
        (self.requests, self.writes) = Default::default();
    }

    /// Whether anything is left of a request for blocks from `end` on. This includes requests whose client has
    /// disconnected. A volume can be removed only once there is none.
    pub(crate) fn has_requests_beyond(&self, end: BlockCount) -> bool {
        let is_beyond = |range: BlockRange| range.end().0 > end.0;
        let asks_beyond = |guest: &GuestRequest| {
            place_of(&guest.kind).is_some_and(|(at, len)| at.0 + len.0 > end.bytes().0)
        };
        let queues = &self.queues;
        queues
            .held
            .iter()
            .chain(self.suspend.held())
            .any(asks_beyond)
            || queues.zeroing.reaches_beyond(end.bytes())
            || queues.backlog.iter().any(|(_, it)| it.end > end.bytes().0)
            || queues
                .waiting_parts
                .iter()
                .any(|(_, part, _)| is_beyond(part.range))
            || self.writes.iter().any(|(_, write)| is_beyond(write.range))
            || self.reads.iter().any(|(_, read)| is_beyond(read.range))
    }
}

fn payload_len(guest: &GuestRequest) -> u64 {
    match &guest.kind {
        GuestKind::Write { payload, .. } => payload.len() as u64,
        _ => 0,
    }
}
