//! Takes, inspects and removes the snapshots of this host's disks: LVM snapshots and reflinks.
//!
//! [`named`] and [`resync`] differ in names, sizes and lifetime. Both run in a process of their own, since LVM may hang.
//!
//! Invariant: only what was created here is removed. A logical volume has a tag; a file had to be absent before its
//! snapshot was recorded.

mod error;
pub mod growth;
pub mod marker;
pub mod named;
mod reflink;
pub mod resync;

pub use self::error::{SnapshotBlocker, SnapshotError};
