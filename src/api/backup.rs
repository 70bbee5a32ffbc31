//! What the daemons and `twinadm backup` tell each other: scheduled backups, and their results.
//!
//! A backup is scheduled by an external timer, or by a `[backup]` table in the configuration, which resolves to a
//! [`BackupPlan`] for each resource. A [`BackupEvent`] tells a daemon about a schedule or a result, so that `status`
//! can warn of missing backups. The file also has the queries of a host's backup storage, and the request to copy
//! backups off site with an administrator's shell command.

use std::num::{NonZeroU64, NonZeroUsize};
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::ErrorReport;

/// Most characters of an error that `status` repeats.
const ERROR_LEN_MAX: usize = 500;

/// Something that happened to the backups of a resource.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "kebab-case")]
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
    /// A `[backup]` table applies to the resource from now on.
    Planned,
    /// The backup that the table asks for at this time is made.
    Fulfilled { due_unix_seconds: u64 },
    /// A verification has found these backups of a directory damaged.
    Verified {
        directory: String,
        damaged: Vec<u32>,
    },
    /// An off-site copy is expected from now on.
    CopyPlanned,
    /// `command` has copied the backups off site, up to that of this time.
    Copied { command: String, unix_seconds: u64 },
    /// `command` has failed on `node`.
    CopyFailed {
        command: String,
        node: String,
        why: String,
    },
}

impl BackupEvent {
    /// The failure of a scheduled backup on `node`.
    pub fn failed(node: &str, report: &ErrorReport) -> Self {
        let short = |text: &str| text.chars().take(ERROR_LEN_MAX).collect();
        Self::Failed {
            node: node.to_owned(),
            why: short(report.summary().trim_end_matches(": ")),
            next: short(&report.next.join("; ")),
        }
    }
}

/// Where a `[backup]` table sends its backups.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BackupTarget {
    /// Each resource has a directory of its own in it.
    pub directory: PathBuf,
    pub mount_point: PathBuf,
}

/// A question about the backup storage of one host. A worker answers it, since that storage may hang.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BackupQuery {
    /// Whether a backup could be written to `target`. Without `may_write` the check writes nothing, so that idle disks
    /// stay asleep.
    Check {
        target: BackupTarget,
        may_write: bool,
    },
    /// The backups of one resource, or the newest of each. Only `twinadm` understands the answer.
    List { resource: Option<String> },
}

/// A request to copy the backups of a resource off site, if this host has a new one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffsiteCopy {
    pub plan: BackupPlan,
    /// The shell command that makes the copy, from `backup.offsite-command`.
    pub command: String,
    /// The time of the last good backup, which may be in any directory of either host.
    pub last_unix_seconds: u64,
    /// The time of the newest backup that is off site; 0 for none.
    pub copied_unix_seconds: u64,
    /// Also copy a backup that the other host has made.
    pub is_fallback: bool,
}

/// The backup settings of one resource, resolved from the `[backup]` tables. Most fields become options of `twinadm
/// backup`; the `keep_*` limits say how many backups are retained.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupPlan {
    pub resource: String,
    pub to: PathBuf,
    /// Nothing is written unless a filesystem is mounted here.
    pub mount_point: PathBuf,
    pub keep_last: Option<NonZeroUsize>,
    pub keep_hourly: Option<NonZeroUsize>,
    pub keep_daily: Option<NonZeroUsize>,
    pub keep_weekly: Option<NonZeroUsize>,
    pub keep_monthly: Option<NonZeroUsize>,
    /// The time zone in which retention counts days; `None` means UTC.
    pub time_zone: Option<String>,
    pub verify_every: Option<Duration>,
    pub bytes_per_second_max: Option<NonZeroU64>,
    pub snapshot_bytes: Option<u64>,
    pub scratch_dir: Option<PathBuf>,
    pub no_freeze: bool,
    pub no_guest_state: bool,
}

impl BackupPlan {
    /// How often earlier backups are verified by default.
    pub const VERIFY_EVERY: Duration = Duration::from_secs(7 * 24 * 3600);

    /// The arguments of `twinadm` that make such a backup now.
    pub fn words(&self) -> Vec<String> {
        let count = |limit: Option<NonZeroUsize>| limit.map(|number| number.to_string());
        let options = [
            ("--to", Some(self.to.display().to_string())),
            ("--keep", count(self.keep_last)),
            ("--keep-hourly", count(self.keep_hourly)),
            ("--keep-daily", count(self.keep_daily)),
            ("--keep-weekly", count(self.keep_weekly)),
            ("--keep-monthly", count(self.keep_monthly)),
            ("--time-zone", self.time_zone.clone()),
            (
                "--max-rate",
                self.bytes_per_second_max.map(|rate| format!("{rate}B/s")),
            ),
            (
                "--snapshot-size",
                self.snapshot_bytes.map(|bytes| format!("{bytes}B")),
            ),
            (
                "--scratch-dir",
                self.scratch_dir
                    .as_ref()
                    .map(|path| path.display().to_string()),
            ),
        ];
        let mut words = vec!["backup".to_owned(), self.resource.clone()];
        words.extend(
            options
                .into_iter()
                .filter_map(|(name, value)| Some([name.to_owned(), value?]))
                .flatten(),
        );
        words.extend(self.no_freeze.then(|| "--no-freeze".to_owned()));
        words.extend(self.no_guest_state.then(|| "--no-guest-state".to_owned()));
        words
    }
}
