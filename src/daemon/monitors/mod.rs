//! The *monitors*: background activities that need no command, such as periodic checks, schedules, failback and hooks.
//!
//! A periodic check implements [`scheduler::Monitor`], and is listed where `runtime` starts the scheduler. `hooks` has
//! its own threads instead, since it must start before this node can become Primary, and continues during an orderly
//! stop.

pub(crate) mod applied_files;
pub(crate) mod backups;
pub(crate) mod disks;
pub(crate) mod drift;
pub(crate) mod guest_clock;
pub(crate) mod guest_state;
pub(crate) mod guest_watchdog;
pub(crate) mod held_io;
pub(crate) mod hooks;
pub(crate) mod key_rotation;
pub(crate) mod listeners;
pub(crate) mod mapping;
pub(crate) mod peer_sync;
pub(crate) mod ping;
pub(crate) mod placement;
pub(crate) mod pools;
pub(crate) mod power;
pub(crate) mod problems;
pub(crate) mod readiness;
pub(crate) mod reattach;
pub(crate) mod reconnect;
pub(crate) mod resume;
pub(crate) mod resync;
pub(crate) mod scheduler;
pub(crate) mod snapshots;
pub(crate) mod start_order;
pub(crate) mod survival;
pub(crate) mod tasks;
