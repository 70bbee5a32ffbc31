//! A report of what a replication engine holds in memory, to check that all its queues stay within their limits
//! (promise 10 in docs/dev/rules.md). Fields that end in `_bytes` count payload; the others count entries.
//!
//! The report is made by walking the tables, and not taken from the running totals by which requests are admitted, so
//! it can reveal a wrong total. That is slow, so it is not for the write path.
//!
//! A *session* is one replication connection to the peer; it begins with a *hello* from each side. A *view* is the
//! numbered, majority-agreed record of which node is Primary and which replicas are in sync. A *part* is a
//! block-aligned slice of a guest's write that is locked and replicated on its own.
//!
//! Under protocols A and B, and while the peer is being resynced, a guest is answered before the peer has completed its
//! write. The payload then stays in memory after the answer.

use crate::types::SessionId;

/// Bytes of payload, and entries of the tables that have a limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// The session that `peer_session_bytes` is about.
    pub session: Option<SessionId>,
    /// The payload of requests that are not answered yet.
    pub guest_bytes: u64,
    /// The payload of all writes that have begun, whether answered or not.
    pub write_bytes: u64,
    /// The payload of writes that were answered under protocol A or B before the peer has completed them.
    pub ahead_bytes: u64,
    /// The payload of answered writes that a peer which is not in sync has yet to complete.
    pub trailing_bytes: u64,
    /// The payload of the Primary's writes that this Secondary has not completed yet.
    pub peer_bytes: u64,
    /// The share of `peer_bytes` that arrived in the present session.
    pub peer_session_bytes: u64,
    /// The data that a resync has received, and has yet to write to this disk.
    pub resync_bytes: u64,
    /// Requests of guests, admitted or not.
    pub requests: usize,
    /// Parts of guests' writes.
    pub writes: usize,
    /// Writes that were sent to the peer, and that both disks have not flushed yet.
    pub unretired: usize,
    /// Writes and reads that this Secondary is carrying out for its Primary.
    pub peer_work: usize,
    /// Messages from the peer that wait until a superblock write is durable.
    pub deferred: usize,
    /// Requests for blocks that a resync copies to this disk.
    pub resync_requests: usize,
    /// The peer's requests for blocks that a resync copies from this disk.
    pub resync_reads: usize,
    /// Cached pages of the integrity map, which stores a checksum of each block.
    pub map_pages: usize,
}
