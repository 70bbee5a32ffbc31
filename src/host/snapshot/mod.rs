//! Takes, inspects and removes the snapshots of this host's disks: LVM snapshots and reflinks.
//!
//! [`named`] handles the snapshots that an operator or a backup asks for, and [`resync`] those that the daemon takes
//! before a resync overwrites a replica. Both run in a helper process, since LVM may hang. [`growth`] extends thick
//! snapshots before they overflow, and [`marker`] defines the sector that flags a half-restored volume.
//!
//! Invariant: only what was created here is removed. An LVM snapshot is recognised by its tag. A reflink is recorded as
//! twinblk's only if no file had its name before.

mod error;
pub mod growth;
pub mod marker;
pub mod named;
mod reflink;
pub mod resync;

pub use self::error::{SnapshotBlocker, SnapshotError};
