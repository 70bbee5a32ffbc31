//! Arguments of `backup` and `restore`.

use std::num::{NonZeroU64, NonZeroUsize};
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use replicator::admin::unix_seconds;
use twinblk_host::config::{Rate, duration_text, parse_rate, parse_size};

use super::duration;
use crate::cli::selector::one_resource;

/// `backup`.
#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Backup {
    /// What to do instead of a backup.
    #[command(subcommand)]
    pub verb: Option<BackupVerb>,
    #[command(flatten)]
    #[allow(missing_docs, reason = "clap would take the text for the verb's")]
    pub create: Option<BackupCreate>,
}

/// The verbs for a directory of backups.
#[derive(Clone, Debug, Subcommand)]
pub enum BackupVerb {
    /// Show the backups in a directory; needs no daemon
    List {
        /// The directory
        dir: PathBuf,
    },
    /// Drop old backups in a directory, once those that stay are verified; needs no daemon
    Prune {
        /// The directory
        dir: PathBuf,
        /// Keep the newest N backups
        #[arg(long, alias = "keep-last", value_name = "N")]
        keep: NonZeroUsize,
    },
    /// Check all backups in a directory against their digests; needs no daemon
    Verify {
        /// The directory
        dir: PathBuf,
    },
}

/// `backup RES --to DIR`.
#[derive(Clone, Debug, Args)]
pub struct BackupCreate {
    /// A resource
    #[arg(value_name = "RES", value_parser = name)]
    pub resource: String,
    /// A directory on this host for the backups of this resource alone; its parent must exist
    #[arg(long, value_name = "DIR")]
    pub to: PathBuf,
    /// Keep the newest N backups; with any --keep option, the others are dropped afterwards
    #[arg(long, alias = "keep-last", value_name = "N")]
    pub keep: Option<NonZeroUsize>,
    /// Read no faster than this, such as 100MiB/s
    #[arg(long, value_name = "RATE", value_parser = rate)]
    pub max_rate: Option<NonZeroU64>,
    /// Begin a new chain, which needs no earlier backup
    #[arg(long)]
    pub full: bool,
    /// For a timer on both hosts: do nothing if DIR has a backup younger than AGE, or than three times AGE on a Primary
    /// with an up-to-date Secondary. `status` reports a failure, and a last backup older than four times AGE
    #[arg(long, value_name = "AGE", value_parser = duration)]
    pub scheduled: Option<Duration>,
    /// Room of each thick LVM snapshot for what is written during the backup [default: a fifth of the volume]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub snapshot_size: Option<u64>,
    /// Do not ask the guest's agent to freeze its filesystems
    #[arg(long)]
    pub no_freeze: bool,
    /// Leave out the guest's definition, UEFI variables and TPM state
    #[arg(long)]
    pub no_guest_state: bool,
}

/// The rules that keep backups besides the newest ones.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct KeepPeriods {
    /// Also keep the last backup of N further days, in UTC
    #[arg(long, value_name = "N")]
    pub(crate) keep_daily: Option<NonZeroUsize>,
    /// Also keep the last backup of N further weeks, from Monday to Sunday
    #[arg(long, value_name = "N")]
    pub(crate) keep_weekly: Option<NonZeroUsize>,
    /// Also keep the last backup of N further months
    #[arg(long, value_name = "N")]
    pub(crate) keep_monthly: Option<NonZeroUsize>,
}

/// Further flags of [`BackupCreate`].
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct BackupFlags {
    #[command(flatten)]
    pub(crate) periods: KeepPeriods,
    /// On disks without snapshots: a local directory in which QEMU saves what the guest overwrites during the backup
    /// [default: the guest's own in /var/lib/libvirt/qemu]
    #[arg(long, value_name = "DIR")]
    pub(crate) scratch_dir: Option<PathBuf>,
    /// First verify the earlier backups, if that was last done AGE ago; 0s: never. With a --keep option they always are
    /// [default: 168h]
    #[arg(long, value_name = "AGE", value_parser = duration)]
    pub(crate) verify_every: Option<Duration>,
}

impl BackupCreate {
    /// The arguments of `twinadm` that repeat this backup from any directory.
    pub(crate) fn words(&self, flags: &BackupFlags) -> Vec<String> {
        let path = |it: &PathBuf| {
            let absolute = std::path::absolute(it).unwrap_or_else(|_| it.clone());
            absolute.display().to_string()
        };
        let periods = &flags.periods;
        let options = [
            ("--to", Some(path(&self.to))),
            ("--scheduled", self.scheduled.map(duration_text)),
            ("--keep", self.keep.map(|it| it.to_string())),
            ("--max-rate", self.max_rate.map(|it| format!("{it}B/s"))),
            (
                "--snapshot-size",
                self.snapshot_size.map(|it| format!("{it}B")),
            ),
            ("--keep-daily", periods.keep_daily.map(|it| it.to_string())),
            (
                "--keep-weekly",
                periods.keep_weekly.map(|it| it.to_string()),
            ),
            (
                "--keep-monthly",
                periods.keep_monthly.map(|it| it.to_string()),
            ),
            ("--verify-every", flags.verify_every.map(duration_text)),
            ("--scratch-dir", flags.scratch_dir.as_ref().map(path)),
        ];
        let switches = [
            ("--full", self.full),
            ("--no-freeze", self.no_freeze),
            ("--no-guest-state", self.no_guest_state),
        ];
        let mut words = vec!["backup".to_owned(), self.resource.clone()];
        for (name, value) in options {
            words.extend(value.into_iter().flat_map(|it| [name.to_owned(), it]));
        }
        words.extend(switches.iter().filter(|it| it.1).map(|it| it.0.to_owned()));
        words
    }
}

/// The successor of [`BackupVerb::Prune`].
#[derive(Clone, Debug, Args)]
pub(crate) struct BackupPrune {
    pub(crate) dir: PathBuf,
    #[arg(long)]
    pub(crate) keep: Option<NonZeroUsize>,
    #[command(flatten)]
    pub(crate) periods: KeepPeriods,
}

impl BackupPrune {
    /// Any one rule is enough.
    pub(super) fn extend(prune: clap::Command) -> clap::Command {
        let rules =
            ArgGroup::new("rules").args(["keep", "keep_daily", "keep_weekly", "keep_monthly"]);
        KeepPeriods::augment_args(prune.mut_arg("keep", |it| it.required(false)))
            .group(rules.required(true).multiple(true))
    }
}

/// `restore`.
#[derive(Clone, Debug, Args)]
pub struct Restore {
    /// A directory of backups
    pub dir: PathBuf,
    /// The resource to overwrite
    #[arg(long, value_name = "RES", value_parser = name)]
    pub into: String,
    /// A backup's number, or the newest backup up to a time in UTC, such as 2026-03-14 or 2026-03-14T09:30 [default: the
    /// newest]
    #[arg(long, value_name = "NUMBER|TIME", value_parser = restore_point)]
    pub at: Option<String>,
    /// Do not ask: the present content of RES may be lost
    #[arg(long, value_name = "RES")]
    pub yes_lose: Option<String>,
    /// Restore only the disks
    #[arg(long)]
    pub no_guest_state: bool,
}

fn name(text: &str) -> Result<String, String> {
    one_resource(text).map(|it| it.resource.unwrap_or_default())
}

fn rate(text: &str) -> Result<NonZeroU64, String> {
    let rate = match parse_rate(text)? {
        Rate::BytesPerSecond(rate) => NonZeroU64::new(rate),
        Rate::Auto | Rate::Unlimited => None,
    };
    rate.ok_or_else(|| {
        "write a rate such as 100MiB/s; without the option there is no limit".to_owned()
    })
}

/// Parses `--at`: a number, or a time in UTC that has at least its date.
pub(super) fn restore_point(text: &str) -> Result<String, String> {
    let rest = "0000-00-00T00:00:00Z"
        .get(text.len()..)
        .filter(|_| text.len() >= 10);
    let is_time = rest.is_some_and(|rest| unix_seconds(&format!("{text}{rest}")).is_some());
    match is_time || text.parse::<u32>().is_ok() {
        true => Ok(text.to_owned()),
        false => Err(
            "write a backup's number, or a time in UTC such as 2026-03-14 or 2026-03-14T09:30"
                .to_owned(),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_point_is_a_number_or_a_time_with_its_date() {
        for text in [
            "7",
            "2026-03-14",
            "2026-03-14T09:30",
            "2026-03-14T09:30:05Z",
        ] {
            assert!(restore_point(text).is_ok(), "{text}");
        }
        for text in [
            "",
            "yesterday",
            "2026-03",
            "2026-02-30",
            "2026-03-14 09:30",
            "-1",
        ] {
            assert!(restore_point(text).is_err(), "{text}");
        }
    }
}
