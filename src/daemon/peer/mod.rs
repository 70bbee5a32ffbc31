//! The client side of requests to other nodes.
//!
//! `relay` sends requests and forwards those of clients, `deadline` tells the other node how long the caller waits, and
//! `view` wraps the peer's status, which may be unknown.

mod deadline;
pub(crate) mod relay;
pub(crate) mod view;
