//! Arguments of the verbs that show something to people or programs.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use super::duration;
use crate::cli::selector::Selector;

/// `top`.
#[derive(Clone, Debug, Args)]
pub struct Top {
    /// Only show commands, do not run them
    #[arg(long)]
    pub read_only: bool,
    /// Use only ASCII characters; the default if the locale is not UTF-8
    #[arg(long)]
    pub ascii: bool,
}

/// `support-bundle`.
#[derive(Clone, Debug, Args)]
pub struct SupportBundle {
    /// The file to write, or `-` for standard output [default: twinblk-support-NODE-TIME.tar in this
    /// directory]
    #[arg(value_name = "FILE")]
    pub file: Option<PathBuf>,
}

/// `completions`.
#[derive(Clone, Debug, Args)]
pub struct Completions {
    /// Which shell
    pub shell: clap_complete::Shell,
}

/// `man`.
#[derive(Clone, Debug, Args)]
pub struct Man {
    /// An existing directory
    #[arg(value_name = "DIR")]
    pub directory: PathBuf,
}

/// `__complete`.
#[derive(Clone, Debug, Args)]
pub struct CompleteNames {
    /// The words typed so far, the last of them maybe empty
    #[arg(last = true, value_name = "WORD")]
    pub words: Vec<String>,
}

/// `schema`.
#[derive(Clone, Debug, Args)]
pub struct Schema {
    /// Which schema to print
    #[arg(value_enum, default_value = "config", value_name = "WHAT")]
    pub of: SchemaOf,
}

/// What has a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum SchemaOf {
    /// `twinblk.toml` and the files of `resources.d`.
    Config,
    /// `status --json`.
    Status,
}

/// `status`.
#[derive(Clone, Debug, Args)]
pub struct Status {
    /// One resource, one of its volumes or peers, or `all`
    #[arg(value_name = "RES[:PEER][/VOL]")]
    pub selector: Option<Selector>,
    /// Print JSON: twinblk's schema, or that of `drbdsetup status --json`
    #[arg(long, value_enum, value_name = "SCHEMA", num_args = 0..=1, require_equals = true,
          default_missing_value = "twinblk")]
    pub json: Option<StatusSchema>,
    /// Keep running: redraw on a terminal, otherwise print one line per change
    #[arg(long, value_name = "TIME", num_args = 0..=1, require_equals = true,
          default_missing_value = "1s", value_parser = duration)]
    pub watch: Option<Duration>,
    /// Show only resources with a problem
    #[arg(long)]
    pub problems: bool,
    /// Exit 12 if anything is degraded, 13 if data is unavailable or held; a resource that was taken down or demoted
    /// by hand is neither
    #[arg(long)]
    pub check: bool,
    /// Print one line and exit as Nagios and similar tools expect it
    #[arg(long, conflicts_with_all = ["json", "watch", "check"])]
    pub nagios: bool,
    /// Add the sizes and counters of each volume, in KiB as in DRBD
    #[arg(short, long, conflicts_with_all = ["watch", "nagios"])]
    pub statistics: bool,
}

/// Schema of `status --json`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum StatusSchema {
    /// `twinblk.status/1`.
    Twinblk,
    /// `drbdsetup status --json`.
    Drbd9,
}

/// `events2`.
#[derive(Clone, Debug, Args)]
pub struct Events2 {
    /// One resource, one of its volumes or peers, or `all`
    #[arg(value_name = "RES[:PEER][/VOL]")]
    pub selector: Option<Selector>,
    /// Print the present state and exit
    #[arg(long)]
    pub now: bool,
    /// Print one JSON object per line
    #[arg(long)]
    pub json: bool,
    /// Begin each line with the time
    #[arg(short = 'T', long)]
    pub timestamps: bool,
    /// Show changed states as OLD->NEW
    #[arg(long)]
    pub diff: bool,
    /// Show all states of a changed object; accepted, but every line shows them anyway
    #[arg(long)]
    pub full: bool,
    /// Add sizes and counters: in KiB as in DRBD, with --json in bytes
    #[arg(short, long)]
    pub statistics: bool,
}
