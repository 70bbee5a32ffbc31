//! The daemon and the arbitrator of twinblk, with the default feature `daemon`: threads, sockets and disks around the
//! pure decisions of `twinblk-control`. The other modules re-export the stable parts of that crate and of `twinblk-host`.

mod compat;
#[cfg(feature = "daemon")]
pub mod daemon;

pub use compat::from_control::*;
pub use compat::from_host::*;
