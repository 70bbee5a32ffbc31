//! What `twinadm backup` tells the daemons, so that they can report backups that fail or are overdue.

use serde::{Deserialize, Serialize};

/// Something that happened to the backups of a resource.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "kebab-case")]
#[non_exhaustive]
#[allow(missing_docs, reason = "each variant explains its fields")]
pub enum BackupEvent {
    /// A timer runs `command`, which makes a backup once the last one is `age_seconds` old.
    Scheduled { age_seconds: u64, command: String },
    /// There is a good backup of the resource as it was at that time.
    Succeeded { unix_seconds: u64 },
    /// A scheduled backup failed on `node`; `next` is the remedy.
    Failed {
        node: String,
        why: String,
        next: String,
    },
    /// Backups were given up, or the resource was removed. Earlier events no longer count.
    Unscheduled,
}
