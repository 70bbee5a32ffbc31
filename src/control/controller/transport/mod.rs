//! The exchange of datagrams with the other two nodes: who is alive, and what is sent when.

mod challenge;
pub(super) mod heartbeat;
mod pacing;
pub(super) mod peer;
pub(super) mod replay;
mod send;
