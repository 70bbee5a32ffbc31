//! The state of a guest's write while it is under way on the Primary, and queries over all such writes. `write.rs`
//! drives the transitions.
//!
//! A *part* is a block-aligned slice of a guest's write that is locked and replicated on its own. A *leg* is one
//! replica's share of a write or flush.
//!
//! An *edge* is a first or last block that the write covers only partly, and that must be read first
//! (read-modify-write). An *epoch* is the writes between two flush barriers.
//!
//! A *turn* is a group of writes that the peer may run in parallel under protocols A and B. A *session* is one
//! replication connection to the peer; it begins with a *hello* from each side. A *mark* is a dirty bit in the bitmap.

use super::alignment::Content;
use super::overlap::Ticket;
use super::{GuestIo, alignment};
use crate::engine::Memory;
use crate::engine::replication::write_log::WriteLog;
use crate::engine::replication::write_order::Turn;
use crate::engine::verify::repair::RepairReason;
use crate::types::slab::{Key, Slab};
use crate::types::{
    BlockCount, BlockIndex, BlockRange, DiskError, Instant, Payload, ReplicationProtocol,
    WriteEpoch,
};

/// One part of a guest write in progress.
#[derive(Clone, Debug)]
pub(crate) struct Write {
    /// The guest's request. The key is invalid for a repair, and once the guest has been answered.
    pub(super) request: Key,
    pub(super) range: BlockRange,
    pub(super) content: Content,
    pub(super) fua: bool,
    /// Set if no guest asked for this write: it repairs a block.
    pub(super) repair: Option<RepairReason>,
    /// This disk could not read an edge block of the write.
    pub(super) unreadable: bool,
    /// Its lock on `range`.
    pub(super) ticket: Ticket,
    /// The edge blocks of a partial write that have been read.
    pub(super) edge: [Option<Payload>; 2],
    pub(super) edges_pending: usize,
    /// Error of an edge block that could not be read.
    pub(super) edge_error: Option<DiskError>,
    pub(super) submitted: Option<Submitted>,
}

impl Write {
    /// The blocks that must be read before the write can be submitted; `None` if it has whole blocks.
    pub(super) fn wanted_edges(&self) -> Option<[Option<BlockIndex>; 2]> {
        match &self.content {
            Content::Partial { skip, bytes } => {
                Some(alignment::edges(self.range, *skip, bytes.len()))
            }
            Content::Reread(_) => Some([Some(self.range.start()), None]),
            Content::Whole(_) | Content::Zeroes { .. } => None,
        }
    }

    pub(super) fn merge_edges(&mut self) {
        let edge = [self.edge[0].as_ref(), self.edge[1].as_ref()];
        let whole = match &self.content {
            Content::Partial { skip, bytes } => alignment::merge(self.range, *skip, bytes, edge),
            Content::Reread(_) => alignment::merge(self.range, 0, &[], edge),
            Content::Whole(_) | Content::Zeroes { .. } => return,
        };
        self.content = Content::Whole(whole);
        self.edge = [None, None];
    }
}

/// State of a write since it was submitted to both replicas in one step.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Submitted {
    pub(super) epoch: WriteEpoch,
    pub(super) turn: Turn,
    /// When the write was submitted, or last sent to the peer.
    pub(super) at: Instant,
    pub(super) local: Leg,
    pub(crate) peer: Leg,
    /// The peer has done what the guest's answer needs of it, even if its leg is not over: the write was sent
    /// (protocol A) or received (B). Means nothing once the session has ended.
    pub(super) promised: bool,
    /// The protocol that the write was sent under.
    pub(crate) protocol: ReplicationProtocol,
    pub(super) answered_early: AnsweredEarly,
    /// Its extents are referenced in the activity log.
    pub(super) logged: bool,
    /// Its lock and its references in the activity log were released.
    pub(super) released: bool,
}

impl Submitted {
    /// Whether both legs are over.
    pub(super) fn is_over(&self) -> bool {
        self.local != Leg::Pending && self.peer != Leg::Pending
    }

    /// Whether the guest was answered under protocol A, and the peer has yet to confirm the write.
    pub(super) fn is_only_sent(&self) -> bool {
        let ahead = matches!(self.answered_early, AnsweredEarly::Ahead { .. });
        ahead && self.peer == Leg::Pending && self.protocol == ReplicationProtocol::A
    }
}

/// Whether the guest was answered while the peer still worked on the write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AnsweredEarly {
    No,
    /// The guest was answered at `since`, when the peer had done what the protocol promises.
    Ahead {
        since: Instant,
    },
    /// The guest was answered without the peer, which is being resynced and is not needed for an answer.
    Trailing,
}

/// One replica's share of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leg {
    /// The write was not requested from this replica.
    Unneeded,
    /// Under way.
    Pending,
    /// Completed there.
    Done,
    /// It failed there.
    Failed(DiskError),
    /// The session ended before the peer answered. The peer may lack the write, and its blocks are marked here.
    Lost,
}

/// Totals that are recounted from the writes in progress, to check the running counters in other parts of the engine.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WriteTotals {
    /// Writes that the peer has not answered.
    pub(crate) awaiting_peer: usize,
    /// Submitted writes that are not over on both replicas.
    pub(crate) unreleased: usize,
    /// How many of those were acknowledged to their guests.
    pub(crate) answered_early: usize,
    pub(crate) ahead_bytes: u64,
    pub(crate) trailing_bytes: u64,
}

impl WriteTotals {
    pub(super) fn of(writes: &Slab<Write>) -> Self {
        let mut totals = Self::default();
        for (_, write) in writes.iter().take(writes.len()) {
            let Some(submitted) = &write.submitted else {
                continue;
            };
            totals.awaiting_peer += usize::from(submitted.peer == Leg::Pending);
            if submitted.released {
                continue;
            }
            totals.unreleased += 1;
            totals.answered_early += usize::from(submitted.answered_early != AnsweredEarly::No);
            match submitted.answered_early {
                AnsweredEarly::No => {}
                AnsweredEarly::Ahead { .. } => totals.ahead_bytes += write.range.len().0,
                AnsweredEarly::Trailing => totals.trailing_bytes += write.content.payload_len(),
            }
        }
        totals
    }
}

impl GuestIo {
    pub(super) fn submitted_mut(&mut self, key: Key) -> Option<&mut Submitted> {
        self.writes.get_mut(key)?.submitted.as_mut()
    }

    /// The block that is read for edge `edge` (0 or 1) of a partial write.
    pub(super) fn edge_block(&self, key: Key, edge: usize) -> Option<BlockRange> {
        let block = self.writes.get(key)?.wanted_edges()?[edge]?;
        Some(BlockRange::new(block, BlockCount(1)))
    }

    /// Notes that this disk could not read an edge block of the write.
    pub(super) fn note_unreadable_edge(&mut self, key: Key) {
        if let Some(write) = self.writes.get_mut(key) {
            write.unreadable = true;
        }
    }

    /// Whether the write copies this side's block to the peer because a verify has found a difference.
    pub(super) fn repairs_for_verify(&self, key: Key) -> bool {
        let write = self.writes.get(key);
        write.is_some_and(|write| matches!(write.repair, Some(RepairReason::Differs(_))))
    }

    /// When the oldest write was answered that is not known to be on the peer's disk.
    pub(crate) fn ahead_since(&self, write_log: &WriteLog) -> Option<Instant> {
        if write_log.ahead_bytes() == 0 {
            return None;
        }
        let pending = self.writes.iter().filter_map(|(_, write)| write.submitted);
        pending
            .filter(|submitted| submitted.peer == Leg::Pending)
            .filter_map(|submitted| match submitted.answered_early {
                AnsweredEarly::Ahead { since } => Some(since),
                AnsweredEarly::No | AnsweredEarly::Trailing => None,
            })
            .min()
    }

    /// Adds the payloads of the writes in progress to `memory`, by whether their guests have been answered.
    pub(super) fn count_writes(&self, memory: &mut Memory) {
        for (_, write) in self.writes.iter() {
            let edges = write.edge.iter().flatten().map(|it| it.len() as u64);
            let len = write.content.payload_len() + edges.sum::<u64>();
            memory.writes += usize::from(write.repair.is_none());
            memory.write_bytes += len;
            match write.submitted.map(|it| it.answered_early) {
                Some(AnsweredEarly::Ahead { .. }) => memory.ahead_bytes += len,
                Some(AnsweredEarly::Trailing) => memory.trailing_bytes += len,
                _ if self.requests.get(write.request).is_some() => memory.guest_bytes += len,
                _ => {}
            }
        }
    }

    /// The peer was made equal: it has the writes whose answers were lost with an earlier session, and those
    /// submitted while there was none.
    pub(crate) fn complete_legs_after_resync(&mut self, write_log: &mut WriteLog) {
        for key in self.writes.keys() {
            if let Some(Submitted { local, peer, .. }) = self.submitted_mut(key)
                && *local == Leg::Done
                && matches!(peer, Leg::Lost | Leg::Unneeded)
            {
                *peer = Leg::Done;
            }
        }
        write_log.set_ahead_lost(false);
    }

    /// Notes that the peer will never answer the writes of this session. The writes are queued in `lost_legs`, and
    /// finished only after the current input. By then their blocks are marked, which must precede any answer.
    pub(crate) fn lose_legs(&mut self, write_log: &mut WriteLog) {
        let mut ahead_lost = false;
        for key in self.writes.keys() {
            if let Some(submitted) = self.submitted_mut(key)
                && submitted.peer == Leg::Pending
            {
                let is_only_here = submitted.is_only_sent();
                submitted.peer = Leg::Lost;
                ahead_lost |= is_only_here;
                crate::rare!("guests know of writes that the peer never got", if is_only_here);
                self.queues.lost_legs.push(key);
            }
        }
        write_log.lose_session(ahead_lost);
    }

    pub(crate) fn submitted(&self, key: Key) -> Option<Submitted> {
        self.writes.get(key)?.submitted
    }

    /// The replica is gone. Its writes under way must not release extents in the activity log of a later one.
    pub(crate) fn forget_logged(&mut self) {
        for key in self.writes.keys() {
            if let Some(submitted) = self.submitted_mut(key) {
                submitted.logged = false;
            }
        }
    }
}
