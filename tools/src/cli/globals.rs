//! The options that every subcommand of `twinadm` accepts.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use super::{RUN_DIR, duration};

/// Options of every verb.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Globals {
    /// Directory of twinblk.toml and resources.d [default: /etc/twinblk]
    #[arg(short = 'C', long, global = true, value_name = "DIR")]
    pub(crate) config: Option<PathBuf>,
    /// Directory of the daemon's control.sock
    #[arg(
        long,
        global = true,
        value_name = "DIR",
        default_value = RUN_DIR
    )]
    pub(crate) run_dir: PathBuf,
    /// The node that the command is for; commands on disks and guests must run there [default: this daemon's node]
    #[arg(long, global = true, value_name = "NODE")]
    pub(crate) node: Option<String>,
    /// Change nothing, only print what would change; exit 14 if anything would
    #[arg(short = 'n', long, global = true)]
    pub(crate) dry_run: bool,
    /// Output format
    #[arg(
        short,
        long,
        global = true,
        value_enum,
        default_value = "plain",
        value_name = "FORM"
    )]
    pub(crate) output: OutputForm,
    /// When to colour messages
    #[arg(
        long,
        global = true,
        value_enum,
        default_value = "auto",
        value_name = "WHEN"
    )]
    pub(crate) color: ColorChoice,
    /// Print no messages except errors
    #[arg(short, long, global = true)]
    pub(crate) quiet: bool,
    /// Print more detail
    #[arg(short, long, global = true, action = clap::ArgAction::Count)]
    pub(crate) verbose: u8,
    /// How long to wait, such as 30s or 2m
    #[arg(long, global = true, value_name = "TIME", value_parser = duration)]
    pub(crate) timeout: Option<Duration>,
    /// Answer yes to questions
    #[arg(short, long, global = true)]
    pub(crate) yes: bool,
}

/// Output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutputForm {
    /// Text for people.
    Plain,
    /// JSON for programs.
    Json,
}

/// When messages are coloured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ColorChoice {
    /// On a terminal, unless NO_COLOR is set or TERM=dumb.
    Auto,
    /// Always.
    Always,
    /// Never.
    Never,
}
