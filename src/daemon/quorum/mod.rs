//! Runs the *controller*, the pure state machine that decides with the other nodes who is Primary of each resource.
//!
//! `beacon` is its thread, with the UDP sockets, and `handle` is how other threads reach it. `store` is the thread that
//! makes its votes durable. `restart_record` remembers a planned restart of the peer, and `shard_liveness` detects a
//! hung data path.

pub(crate) mod beacon;
pub(crate) mod handle;
pub(crate) mod restart_record;
pub(crate) mod shard_liveness;
pub(crate) mod store;
