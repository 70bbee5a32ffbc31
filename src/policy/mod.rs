//! Decisions about safety that lie outside the engine and the controller. Pure: the daemon and the simulator both run them.

#[cfg(feature = "daemon")]
pub(crate) mod cluster_stop;
pub mod fencing;
pub mod first_promotion;
#[cfg(feature = "daemon")]
pub(crate) mod guest_state;
#[cfg(feature = "daemon")]
pub(crate) mod libvirt_hook;
#[cfg(feature = "daemon")]
pub(crate) mod mapping;
pub mod newer_data;
#[cfg(feature = "daemon")]
pub(crate) mod notify;
#[cfg(feature = "daemon")]
pub(crate) mod operations;
pub mod ownership;
pub mod preconditions;
#[cfg(feature = "daemon")]
pub(crate) mod readiness;
#[cfg(feature = "daemon")]
pub(crate) mod replica_fit;
pub mod succession;
#[cfg(feature = "daemon")]
pub(crate) mod workloads;
