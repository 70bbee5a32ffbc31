//! Keeps the records of operations equal on both hosts, and cleans up after interrupted ones.

pub(crate) mod recovery;
pub(crate) mod watch;
