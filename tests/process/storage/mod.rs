//! Disks, metadata and volumes: their failures, and the commands that change them.

mod assume_clean;
mod bad_disks;
mod devices;
pub(crate) mod foreign_disks;
mod invalidate;
mod large_volumes;
mod late_writes;
mod meta_options;
mod metadata;
mod power_loss;
mod resize;
pub(crate) mod two_volumes;
pub(crate) mod verify;
pub(crate) mod volume_add;
pub(crate) mod volume_del;
mod volume_disks;
