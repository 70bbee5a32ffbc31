//! What acts without a command: periodic checks, schedules, failback and hooks.

pub(crate) mod drift;
pub(crate) mod hooks;
pub(crate) mod key_rotation;
pub(crate) mod ping;
pub(crate) mod placement;
pub(crate) mod problems;
pub(crate) mod resync;
pub(crate) mod snapshots;
