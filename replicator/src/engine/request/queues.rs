//! The queues in which guests' requests wait on the Primary, gathered in one struct.
//!
//! Each queue is filled and drained by the module whose requests wait in it. They are together so that the engine can
//! test cheaply whether anything waits: only if all are empty may it skip its follow-up steps after an input
//! (`pump.rs`).
//!
//! The *gate* is the check, at admission and before each reply, that this node may serve. A *part* is a block-aligned
//! slice of a guest's write that is locked and replicated on its own. A *session* is one replication connection to the
//! peer; it begins with a *hello* from each side.
//!
//! The *window* limits the bytes of large writes on the link.

use std::collections::VecDeque;

use super::alignment::Part;
use super::backlog::Backlog;
use super::read::ParkedRead;
use super::zeroing::Zeroing;
use crate::engine::GuestRequest;
use crate::types::DiskError;
use crate::types::slab::Key;

/// Requests of guests, and parts of them, that wait for something.
#[derive(Clone, Debug, Default)]
pub(crate) struct Queues {
    /// Requests that the gate does not admit yet.
    pub(super) held: VecDeque<GuestRequest>,
    /// Parts of admitted data writes for which there is no room yet. Each with its request, and whether it is FUA.
    pub(crate) waiting_parts: VecDeque<(Key, Part, bool)>,
    /// What is left of admitted large writes that wait for the window.
    pub(crate) backlog: Backlog,
    /// Requests to write zeroes, and what must wait for them.
    pub(crate) zeroing: Zeroing,
    /// Parts that failed before they were submitted, and whose guests could not be answered then.
    pub(super) failed_parts: Vec<(Key, DiskError)>,
    /// Reads that only the peer can answer, and that wait for it.
    pub(crate) parked_reads: VecDeque<ParkedRead>,
    /// Writes that have ended on both replicas, but cannot be answered yet, for example while the lease has expired.
    pub(super) blocked: Vec<Key>,
    /// Reads whose result was dropped, because the gate was closed or the replicas might differ. They are repeated
    /// later.
    pub(super) blocked_reads: Vec<Key>,
    /// Unaligned writes whose first or last block could not be read for the read-modify-write, at a time when guests
    /// could not be answered. They start again later, when the peer may be able to supply the block.
    pub(super) blocked_edges: Vec<Key>,
    /// Writes that the peer will not answer any more, because the session ended.
    pub(super) lost_legs: Vec<Key>,
    /// Writes that wait until the activity log lists their extents, in order of arrival.
    pub(super) cold: VecDeque<Key>,
}

impl Queues {
    /// Whether nothing waits.
    pub(super) fn is_empty(&self) -> bool {
        // Every field is named, so that a new queue cannot be forgotten.
        let Self {
            held,
            waiting_parts,
            backlog,
            zeroing,
            failed_parts,
            parked_reads,
            blocked,
            blocked_reads,
            blocked_edges,
            lost_legs,
            cold,
        } = self;
        held.is_empty()
            && waiting_parts.is_empty()
            && backlog.is_empty()
            && zeroing.is_empty()
            && failed_parts.is_empty()
            && parked_reads.is_empty()
            && blocked.is_empty()
            && blocked_reads.is_empty()
            && blocked_edges.is_empty()
            && lost_legs.is_empty()
            && cold.is_empty()
    }
}
