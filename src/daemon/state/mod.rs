//! What the threads of a node share: settings, the newest snapshots, the history, and small persistent records.

pub(crate) mod automation;
pub(crate) mod board;
pub(crate) mod counters;
pub(crate) mod granted_timing;
pub(crate) mod history;
pub(crate) mod history_file;
pub(crate) mod lease_margin;
pub(crate) mod resources;
