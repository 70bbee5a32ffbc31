//! Background monitors for tasks, the long-running commands that have a stored record: `watch` finds stalled ones, and
//! `recovery` cleans up after interrupted ones.

pub(crate) mod recovery;
pub(crate) mod watch;
