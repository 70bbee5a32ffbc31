//! The state that the daemon's threads share: the configuration in force, the history, small persistent records, and
//! the *board*, which holds the newest in-memory state of every part of the daemon.
//!
//! Most modules here are either the only writer of some fields of the board, or the owner of one state file. The two
//! functions below help to read such files.

pub(crate) mod attachments;
pub(crate) mod automation;
pub(crate) mod board;
pub(crate) mod counters;
pub(crate) mod daemon;
pub(crate) mod disks;
pub(crate) mod engine_status;
pub(crate) mod exits;
pub(crate) mod fences;
pub(crate) mod file_ledger;
pub(crate) mod file_status;
pub(crate) mod granted_timing;
pub(crate) mod guardian_links;
pub(crate) mod guest_disks;
pub(crate) mod guest_moves;
pub(crate) mod guest_rules;
pub(crate) mod guest_state;
pub(crate) mod health;
pub(crate) mod history;
pub(crate) mod history_file;
pub(crate) mod hook_state;
pub(crate) mod lease_margin;
pub(crate) mod memory_uses;
pub(crate) mod newer_there;
pub(crate) mod outcomes;
pub(crate) mod passage;
pub(crate) mod placement;
pub(crate) mod power;
pub(crate) mod process_status;
pub(crate) mod readiness;
pub(crate) mod replicas;
pub(crate) mod resources;
pub(crate) mod shards;
pub(crate) mod shutdown;
pub(crate) mod snapshot_board;
pub(crate) mod snapshots;
pub(crate) mod store_status;
pub(crate) mod tasks;
pub(crate) mod times;
pub(crate) mod workload_handle;

/// The lines of a state file after the first one. `None` if that is not `head`, or if the last line is cut off.
fn lines_after<'a>(head: &str, text: &'a str) -> Option<impl Iterator<Item = &'a str>> {
    let mut lines = text.strip_suffix('\n')?.split('\n');
    (lines.next() == Some(head)).then_some(lines)
}
