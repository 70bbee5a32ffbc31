//! The decisions of a node: who may be Primary, when a guest starts and stops, and the other safety policies.
//!
//! Everything here is pure. Time, randomness, disks and the network are inputs, so the daemon, the simulator and the
//! model checker run the same code.
//!
//! | module | decides |
//! |---|---|
//! | [`controller`] | which node may serve a resource: consensus on the view, leases, placement |
//! | [`guests`] | when a guest or service is started, frozen, stopped and killed |
//! | [`policy`] | fencing, exclusion of tasks, readiness, notifications and other single questions |
//! | [`dialer`] | when to connect to the peer, and by which path |
//! | [`paths`] | which network paths lose packets |
//! | [`bridge`] | nothing: it translates between NBD requests and the engine |
//! | [`engine_adapter`] | nothing: it translates between the engine and the controller |
//! | [`explorer`] | whether the controller is safe: a model checker |

pub mod bridge;
pub mod controller;
pub mod dialer;
pub mod engine_adapter;
pub mod explorer;
pub mod guests;
pub mod paths;
pub mod policy;
