//! Decides which of the two data nodes may serve a resource, so that a failover never leaves two Primaries.
//!
//! The data nodes and an arbitrator agree by Paxos on each resource's *view*: the numbered record of its Primary and of
//! the replicas that are in sync. A Primary whose peer is in sync answers guests only while it holds a *lease*, the
//! peer's promise not to take over yet.
//!
//! Everything here is pure. Time, randomness, disks and the network are inputs, so the daemon, the simulator and the
//! model checker run the same code.
//!
//! | module | decides |
//! |---|---|
//! | [`controller`] | consensus on the view, leases, placement |
//! | [`dialer`] | when to connect to the peer, and by which path |
//! | [`paths`] | which network paths lose packets |
//! | [`engine_adapter`] | nothing: it translates between the replication engine and the controller |
//! | `explorer` | whether the controller is safe: a model checker |

// SPDX-License-Identifier: MIT OR Apache-2.0

pub mod controller;
pub mod dialer;
pub mod engine_adapter;
#[cfg(any(test, feature = "explorer"))]
pub mod explorer;
pub mod paths;
