//! The daemon and the arbitrator of twinblk: configuration, the pure controller (who may be
//! Primary), and, with the default feature `daemon`, the wiring of all that to sockets and disks.

pub mod bridge;
pub mod config;
pub mod controller;
#[cfg(feature = "daemon")]
pub mod daemon;
pub mod dialer;
pub mod explorer;
pub mod guests;
pub mod host;
pub mod identity;
pub mod policy;
pub mod seam;
#[cfg(feature = "identity")]
pub mod voter_store;

// The paths of the released versions.
pub use host::input_file;
#[cfg(feature = "identity")]
pub use host::{
    bad_sectors, disk_identity, disk_owner, disk_users, meta_area, output_file, system_error,
};
