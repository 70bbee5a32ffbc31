//! What the threads of a node share: settings, the newest snapshots, the history, and small persistent records.

pub(crate) mod automation;
pub(crate) mod board;
pub(crate) mod counters;
pub(crate) mod file_ledger;
pub(crate) mod granted_timing;
pub(crate) mod guardian_links;
pub(crate) mod guest_rules;
pub(crate) mod guest_state;
pub(crate) mod health;
pub(crate) mod history;
pub(crate) mod history_file;
pub(crate) mod hook_state;
pub(crate) mod lease_margin;
pub(crate) mod newer_there;
pub(crate) mod outcomes;
pub(crate) mod passage;
pub(crate) mod placement;
pub(crate) mod readiness;
pub(crate) mod replicas;
pub(crate) mod resources;
pub(crate) mod settings;
pub(crate) mod shard_snapshot;
pub(crate) mod shutdown;
pub(crate) mod snapshot_board;
pub(crate) mod snapshots;
pub(crate) mod times;
