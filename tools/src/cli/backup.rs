//! Arguments of `twinadm backup`, its subcommands (*verbs*) and `twinadm restore`, with the parsers of their values.
//! The doc comments on the clap types are the help texts.
//!
//! A directory holds the backups of one resource as *chains*: a full backup, followed by incremental ones.

use std::ffi::OsString;
use std::num::{NonZeroU64, NonZeroUsize};
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use replicator::types::Zone;
use twinblk_api::unix_seconds;
use twinblk_host::config::{duration_text, parse_rate, parse_size, parse_zone};

use super::{BackupBoot, OneResource, duration};
use crate::cli::selector::one_resource;

/// `backup`. Exactly one of the fields is set.
#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct BackupArgs {
    #[command(subcommand)]
    pub(crate) subcommand: Option<BackupSubcommand>,
    #[command(flatten)]
    pub(crate) create: Option<BackupCreateArgs>,
}

/// The verbs for existing backups.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum BackupSubcommand {
    /// Show the newest backup of each resource, or all backups of one, on both hosts; or those in a directory
    List {
        /// A resource, or a directory, which needs no daemon [default: all resources]
        #[arg(value_name = "DIR|RES")]
        dir: Option<PathBuf>,
    },
    /// Drop old backups in a directory, once those that stay are verified; needs no daemon
    ///
    /// It refuses to drop a backup that `backup browse` or `backup boot` reads. With --timeout it first waits for them.
    Prune(BackupPrune),
    /// Check all backups in a directory against their digests; needs no daemon
    Verify {
        /// The directory
        dir: PathBuf,
    },
    /// Start the guest of a backup as a new domain, on a throw-away overlay; needs libvirt, but no daemon
    Boot(BackupBoot),
    /// Copy single files out of a backup, read-only; needs guestfish, but no daemon
    ///
    /// Verifies the backup, and runs guestfish(1) with all its volumes as disks. Output and exit code are those of
    /// guestfish. No prune drops the backup meanwhile.
    Browse(BackupBrowse),
    /// Expect no more backups of a resource, which ends W0315; disable its timer first
    Unschedule(OneResource),
}

/// Moves the word at `index` to the end of a line that has `--to`, so that `backup browse --to DIR` backs up a resource
/// that is called `browse`. clap does not take a word for a subcommand once it has seen an option of `backup`.
pub(super) fn with_resource_last(arguments: &[OsString], index: usize) -> Option<Vec<OsString>> {
    let is_target = |word: &OsString| word.to_string_lossy().split('=').next() == Some("--to");
    let mut options = arguments.iter().take_while(|word| *word != "--");
    options.any(is_target).then(|| {
        let mut line = arguments.to_vec();
        line[index..].rotate_left(1);
        line
    })
}

/// `backup RES [--to DIR]`.
#[derive(Clone, Debug, Args)]
// clap fills `BackupArgs::create` only if a member of this group is given, and leaves the group of a struct with a
// flattened field empty.
#[group(arg = "resource")]
pub(crate) struct BackupCreateArgs {
    /// A resource, or `all`
    #[arg(value_name = "RES", value_parser = resource_name_or_all)]
    pub(crate) resource: String,
    /// A directory on this host for the backups of this resource alone, whose parent must exist; with `all`, that
    /// parent [default: as the `[backup]` table says, with its other keys]
    #[arg(long, value_name = "DIR")]
    pub(crate) to: Option<PathBuf>,
    /// Keep the newest N backups; with any --keep option, the others are dropped afterwards
    #[arg(long, alias = "keep-last", value_name = "N")]
    pub(crate) keep: Option<NonZeroUsize>,
    /// Read no faster than this, such as 100MiB/s
    #[arg(long, value_name = "RATE", value_parser = rate)]
    pub(crate) max_rate: Option<NonZeroU64>,
    /// Begin a new chain, which needs no earlier backup
    #[arg(long)]
    pub(crate) full: bool,
    /// Take over DIR from another resource of this name, as after the loss of a cluster. Its backups then count for
    /// --keep, and it can add no more
    #[arg(long, conflicts_with = "scheduled")]
    pub(crate) adopt: bool,
    /// For a timer on both hosts: do nothing if DIR has a backup younger than AGE, or than three times AGE on a Primary
    /// with an up-to-date Secondary. `status` reports a failure, and a last backup older than four times AGE
    #[arg(long, value_name = "AGE", value_parser = duration)]
    pub(crate) scheduled: Option<Duration>,
    /// Initial size of each thick LVM snapshot, which grows while its volume group has room [default: a fifth of the volume]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub(crate) snapshot_size: Option<u64>,
    /// Do not ask the guest's agent to freeze its filesystems
    #[arg(long)]
    pub(crate) no_freeze: bool,
    /// Leave out the guest's definition, UEFI variables and TPM state
    #[arg(long)]
    pub(crate) no_guest_state: bool,
    #[command(flatten)]
    pub(crate) periods: KeepPeriods,
    /// On disks without snapshots: a local directory in which QEMU saves what the guest overwrites during the backup
    /// [default: the guest's own in /var/lib/libvirt/qemu]
    #[arg(long, value_name = "DIR")]
    pub(crate) scratch_dir: Option<PathBuf>,
    /// First verify the earlier backups, if that was last done AGE ago; 0s: never [default: 168h]
    #[arg(long, value_name = "AGE", value_parser = duration)]
    pub(crate) verify_every: Option<Duration>,
}

impl BackupCreateArgs {
    /// The arguments of `twinadm` that repeat this backup from any directory.
    pub(crate) fn words(&self) -> Vec<String> {
        let path = |path: &PathBuf| {
            let absolute = std::path::absolute(path).unwrap_or_else(|_| path.clone());
            absolute.display().to_string()
        };
        let count = |count: NonZeroUsize| count.to_string();
        let periods = &self.periods;
        let options = [
            ("--to", self.to.as_ref().map(path)),
            ("--scheduled", self.scheduled.map(duration_text)),
            ("--keep", self.keep.map(count)),
            ("--max-rate", self.max_rate.map(|rate| format!("{rate}B/s"))),
            (
                "--snapshot-size",
                self.snapshot_size.map(|size| format!("{size}B")),
            ),
            ("--keep-hourly", periods.keep_hourly.map(count)),
            ("--keep-daily", periods.keep_daily.map(count)),
            ("--keep-weekly", periods.keep_weekly.map(count)),
            ("--keep-monthly", periods.keep_monthly.map(count)),
            (
                "--time-zone",
                periods.time_zone.map(|zone| zone.name().to_owned()),
            ),
            ("--verify-every", self.verify_every.map(duration_text)),
            ("--scratch-dir", self.scratch_dir.as_ref().map(path)),
        ];
        let switches = [
            ("--full", self.full),
            ("--adopt", self.adopt),
            ("--no-freeze", self.no_freeze),
            ("--no-guest-state", self.no_guest_state),
        ];
        let mut words = vec!["backup".to_owned(), self.resource.clone()];
        for (name, value) in options {
            words.extend(value.into_iter().flat_map(|value| [name.to_owned(), value]));
        }
        words.extend(
            switches
                .iter()
                .filter(|(_, is_set)| *is_set)
                .map(|(name, _)| (*name).to_owned()),
        );
        words
    }
}

/// The rules that keep backups besides the newest ones.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct KeepPeriods {
    /// Also keep the last backup of N further hours
    #[arg(long, value_name = "N")]
    pub(crate) keep_hourly: Option<NonZeroUsize>,
    /// Also keep the last backup of N further days
    #[arg(long, value_name = "N")]
    pub(crate) keep_daily: Option<NonZeroUsize>,
    /// Also keep the last backup of N further weeks, from Monday to Sunday
    #[arg(long, value_name = "N")]
    pub(crate) keep_weekly: Option<NonZeroUsize>,
    /// Also keep the last backup of N further months
    #[arg(long, value_name = "N")]
    pub(crate) keep_monthly: Option<NonZeroUsize>,
    /// Count those periods in this time zone, such as Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE", value_parser = parse_zone)]
    pub(crate) time_zone: Option<Zone>,
}

/// `backup prune`, which needs at least one retention rule.
#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("rules").required(true).multiple(true)
    .args(["keep", "keep_hourly", "keep_daily", "keep_weekly", "keep_monthly"]))]
pub(crate) struct BackupPrune {
    /// The directory
    pub(crate) dir: PathBuf,
    /// Keep the newest N backups
    #[arg(long, alias = "keep-last", value_name = "N")]
    pub(crate) keep: Option<NonZeroUsize>,
    #[command(flatten)]
    pub(crate) periods: KeepPeriods,
}

/// `backup browse`.
#[derive(Clone, Debug, Args)]
pub(crate) struct BackupBrowse {
    /// A directory of backups; it is only read
    pub(crate) dir: PathBuf,
    /// A backup's number, or the newest backup up to a time in UTC [default: the newest]
    #[arg(long, value_name = "NUMBER|TIME", value_parser = restore_point)]
    pub(crate) at: Option<String>,
    /// Start at once, without checking the data against their digests
    #[arg(long)]
    pub(crate) no_verify: bool,
    /// Options and commands of guestfish. With -i it mounts the guest's filesystems, and without a command it is a shell
    #[arg(last = true, value_name = "WORD", default_value = "-i")]
    pub(crate) guestfish: Vec<OsString>,
}

/// `restore`.
#[derive(Clone, Debug, Args)]
pub(crate) struct RestoreArgs {
    /// A directory of backups
    pub(crate) dir: PathBuf,
    /// The resource to overwrite
    #[arg(long, value_name = "RES", value_parser = resource_name)]
    pub(crate) into: String,
    /// A backup's number, or the newest backup up to a time in UTC, such as 2026-03-14 or 2026-03-14T09:30 [default: the
    /// newest]
    #[arg(long, value_name = "NUMBER|TIME", value_parser = restore_point)]
    pub(crate) at: Option<String>,
    /// Do not ask: the present content of RES may be lost
    #[arg(long, value_name = "RES")]
    pub(crate) yes_lose: Option<String>,
    /// Restore only the disks
    #[arg(long)]
    pub(crate) no_guest_state: bool,
    /// Restore only this volume of the backup, into the volume TO of RES, and no guest state; may be repeated [default:
    /// each volume that RES still has]
    #[arg(long = "volume", value_name = "FROM[:TO]", value_parser = volume_pair)]
    pub(crate) volumes: Vec<(u16, u16)>,
}

pub(super) fn resource_name(text: &str) -> Result<String, String> {
    one_resource(text).map(|selector| selector.resource.unwrap_or_default())
}

pub(super) fn resource_name_or_all(text: &str) -> Result<String, String> {
    match text {
        "all" => Ok(text.to_owned()),
        _ => resource_name(text),
    }
}

pub(super) fn rate(text: &str) -> Result<NonZeroU64, String> {
    let rate = parse_rate(text)?.limit().and_then(NonZeroU64::new);
    rate.ok_or_else(|| {
        "write a rate such as 100MiB/s; without the option there is no limit".to_owned()
    })
}

/// Parses `--volume FROM[:TO]` into the volume's number in the backup and its number in the resource.
fn volume_pair(text: &str) -> Result<(u16, u16), &'static str> {
    let (from, to) = text.split_once(':').unwrap_or((text, text));
    from.parse()
        .ok()
        .zip(to.parse().ok())
        .ok_or("write the number of a volume, or two such as 1:3")
}

/// Parses `--at`: a number, or a time in UTC that has at least its date.
pub(super) fn restore_point(text: &str) -> Result<String, String> {
    // A shortened time is completed with zeroes, so that it can be validated. Its first 10 characters are the date.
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
    use crate::cli::{CommandLine, help};

    fn parse(line: &str) -> Result<String, String> {
        let words = Vec::from_iter(line.split(' ').map(OsString::from));
        let parsed = help::parse_as::<CommandLine>(&words);
        parsed
            .map(|it| format!("{it:?}"))
            .map_err(|error| error.to_string())
    }

    #[test]
    fn a_resource_that_is_called_browse_is_still_backed_up() {
        for line in [
            "twinadm backup RES --to /dir --keep 2",
            "twinadm -n backup RES --to=/dir",
        ] {
            let expected = parse(line).unwrap().replace("RES", "browse");
            assert_eq!(parse(&line.replace("RES", "browse")), Ok(expected));
        }
    }

    #[test]
    fn a_mistake_before_the_words_for_guestfish_is_the_one_that_is_named() {
        let error = parse("twinadm backup browse /dir --at yesterday -- -i ls /").unwrap_err();
        assert!(error.contains("yesterday"), "{error}");
    }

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
