//! What an engine holds in memory (promise 10).
//!
//! Everything is counted where it lies, and not taken from the sums that the gate goes by: so the result can show that
//! one of those is wrong. That takes time, so nothing here is for the path of a write.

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
    /// Messages that wait for a record.
    pub deferred: usize,
    /// Requests for blocks that a resync copies to this disk.
    pub resync_requests: usize,
    /// Such requests of the peer.
    pub resync_reads: usize,
    /// Pages of the integrity map.
    pub map_pages: usize,
}
