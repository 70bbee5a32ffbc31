//! The exchange of UDP datagrams between the two data nodes and the arbitrator, without the sockets. Datagrams can be
//! lost, duplicated or replayed, and a link may work in one direction only; this layer still has to tell which nodes
//! are alive.
//!
//! - `heartbeat`: sends and answers the heartbeats (*beacons*) that also renew the Primary's lease.
//! - `peer`: the liveness of each other node, and the detection of duplicates and replays.
//! - `challenge`: recovers when a replayed datagram has displaced a node's real identity.
//! - `pacing`: the rate of beacons to the arbitrator.
//! - `replay`: resends committed decisions to an arbitrator that may have been restored from a backup.
//! - `send`: packs messages into datagrams, in a version that the receiver speaks.

mod challenge;
pub(super) mod heartbeat;
mod pacing;
pub(super) mod peer;
pub(super) mod replay;
mod send;
