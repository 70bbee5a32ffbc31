//! The daemon and the arbitrator of twinblk: configuration, the pure controller (who may be
//! Primary), and, with the default feature `daemon`, the wiring of all that to sockets and disks.

#[cfg(feature = "identity")]
pub mod bad_sectors;
pub mod bridge;
pub mod config;
pub mod controller;
#[cfg(feature = "daemon")]
pub mod daemon;
pub mod dialer;
#[cfg(feature = "identity")]
pub mod disk_identity;
#[cfg(feature = "identity")]
pub mod disk_owner;
#[cfg(feature = "identity")]
pub mod disk_users;
pub mod explorer;
pub mod guests;
pub mod identity;
pub mod input_file;
#[cfg(feature = "identity")]
pub mod meta_area;
#[cfg(feature = "identity")]
pub mod output_file;
pub mod policy;
pub mod seam;
#[cfg(feature = "identity")]
pub mod system_error;
#[cfg(feature = "identity")]
pub mod voter_store;
