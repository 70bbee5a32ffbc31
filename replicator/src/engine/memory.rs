//! A report of what a replication engine holds in memory, to check that all its queues stay within their limits
//! (promise 10 in docs/dev/rules.md). Fields that end in `_bytes` count payload; the others count entries.
//!
//! The report is made by walking the tables, and not taken from the running totals by which requests are admitted, so
//! it can reveal a wrong total. That is slow, so it is not for the write path.
//!
//! A *session* is one replication connection to the peer; it begins with a *hello* from each side. A *view* is the
//! numbered, majority-agreed record of which node is Primary and which replicas are in sync. A *part* is a
//! block-aligned slice of a guest's write that is locked and replicated on its own.

use crate::types::SessionId;

/// Bytes of payload, and entries of the tables that have a limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// The session that `peer_session_bytes` is about.
    pub session: Option<SessionId>,
    /// Of requests that guests wait for.
    pub guest_bytes: u64,
    /// Of all writes that have begun, whether answered or not.
    pub write_bytes: u64,
    /// Of writes that were answered on the peer's behalf (protocols A and B).
    pub ahead_bytes: u64,
    /// Of writes that were answered while a peer outside the view lacks them.
    pub trailing_bytes: u64,
    /// Of the peer's writes that have not ended here.
    pub peer_bytes: u64,
    /// The part of these that came in the present session.
    pub peer_session_bytes: u64,
    /// Of blocks that a resync has yet to write here.
    pub resync_bytes: u64,
    /// Requests of guests, admitted or not.
    pub requests: usize,
    /// Parts of guests' writes.
    pub writes: usize,
    /// Writes that no barrier has covered yet.
    pub unretired: usize,
    /// Writes and reads for the peer.
    pub peer_work: usize,
    /// Messages from the peer that wait until a superblock write is durable.
    pub deferred: usize,
    /// Requests for blocks that a resync copies to this disk.
    pub resync_requests: usize,
    /// The peer's requests for blocks that a resync copies from this disk.
    pub resync_reads: usize,
    /// Pages of the integrity map.
    pub map_pages: usize,
}
