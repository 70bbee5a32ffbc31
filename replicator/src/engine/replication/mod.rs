//! The connection to the peer, and the stream of writes on it.

pub(super) mod congestion;
pub mod handshake;
pub(super) mod link_health;
pub(super) mod protocol_switch;
pub(super) mod secondary;
pub(super) mod session;
pub(super) mod write_order;
