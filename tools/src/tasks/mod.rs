//! The verbs that change disks, files or guests in several steps.

mod advice;
pub(crate) mod backup;
mod clear_text;
pub(crate) mod config;
mod disk_guard;
mod exposure;
mod goal;
pub(crate) mod guest;
mod hosts;
pub(crate) mod migrate;
mod old_disks;
pub(crate) mod protect;
pub(crate) mod provision;
pub(crate) mod qualify;
pub(crate) mod remove;
pub(crate) mod replace;
pub(crate) mod replica;
pub(crate) mod resize;
mod resource;
pub(crate) mod resync_snapshot;
pub(crate) mod snapshot;
pub(crate) mod task;
pub(crate) mod transport;
pub(crate) mod worker;
