//! Decisions about safety that lie outside the engine and the controller. Pure: the daemon and the simulator both run them.

pub mod cluster_stop;
pub mod fencing;
pub mod first_promotion;
pub mod guest_state;
pub mod libvirt_hook;
pub mod mapping;
pub mod newer_data;
pub mod notify;
pub mod operations;
pub mod ownership;
pub mod preconditions;
pub mod readiness;
pub mod replica_fit;
pub mod succession;
pub mod workloads;
