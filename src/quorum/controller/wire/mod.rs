//! The format of the UDP datagrams in which the two data nodes and the arbitrator exchange heartbeats and votes on
//! which node is Primary. During an upgrade the nodes run different versions, so the format is fixed byte by byte
//! (docs/dev/protocol.md).
//!
//! - `header`: sender, receiver and versions, the same in every version.
//! - `message`: the heartbeats and votes that follow it.
//! - `health`: an optional report of disk faults.
//! - `codec`: the encoding of single fields.

pub mod codec;
pub mod header;
pub mod health;
pub mod message;
