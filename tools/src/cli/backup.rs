//! Arguments of `backup` and `restore`.

use std::num::{NonZeroU64, NonZeroUsize};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use twinblk::config::{Rate, parse_rate, parse_size};

use super::duration;
use crate::cli::selector::one_resource;
use crate::operations::backup::restore_point;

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
    /// Drop all but the newest backups in a directory; needs qemu-img, but no daemon
    Prune {
        /// The directory
        dir: PathBuf,
        /// How many stay
        #[arg(long, value_name = "N")]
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
    /// Afterwards drop all but the newest N backups; needs qemu-img
    #[arg(long, value_name = "N")]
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
