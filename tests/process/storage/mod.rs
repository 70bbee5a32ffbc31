//! Disks, metadata and volumes: their failures, and the commands that change them.

mod assume_clean;
mod backup;
mod backup_browse;
mod backup_files;
mod backup_hangs;
mod backup_table;
mod bad_disks;
mod btrfs;
pub(crate) mod compression;
mod devices;
mod evidence;
pub(crate) mod foreign_disks;
mod hung_filesystems;
mod inner_volumes;
mod invalidate;
mod large_volumes;
mod late_writes;
mod meta_options;
mod metadata;
mod power_loss;
mod qualify_power_cut;
mod resize;
mod snapshots;
pub(crate) mod two_volumes;
pub(crate) mod verify;
pub(crate) mod volume_add;
pub(crate) mod volume_del;
