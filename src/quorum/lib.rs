//! Decides which node may serve a resource.
//!
//! Everything here is pure. Time, randomness, disks and the network are inputs, so the daemon, the simulator and the
//! model checker run the same code.
//!
//! | module | decides |
//! |---|---|
//! | [`controller`] | consensus on the view, leases, placement |
//! | [`dialer`] | when to connect to the peer, and by which path |
//! | [`paths`] | which network paths lose packets |
//! | [`engine_adapter`] | nothing: it translates between the engine and the controller |
//! | `explorer` | whether the controller is safe: a model checker |

// SPDX-License-Identifier: MIT OR Apache-2.0

pub mod controller;
pub mod dialer;
pub mod engine_adapter;
#[cfg(any(test, feature = "explorer"))]
pub mod explorer;
pub mod paths;
