//! The verbs that change disks, files or guests in several steps.

pub(crate) mod backup;
pub(crate) mod config;
pub(crate) mod guest;
pub(crate) mod provision;
pub(crate) mod replace_disk;
pub(crate) mod replica;
pub(crate) mod resync_snapshot;
pub(crate) mod snapshot;
