//! Arguments of the `twinadm` subcommands that show the state of the cluster, explain its decisions, or predict the
//! effect of a failure. The *voters* are the two hosts and the arbitrator, which elect each resource's Primary.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use super::duration;
use crate::cli::selector::Selector;

/// `status`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Status {
    /// One resource, one of its volumes or peers, or `all`
    #[arg(value_name = "RES[:PEER][/VOL]")]
    pub(crate) selector: Option<Selector>,
    /// Print JSON: twinblk's schema, or that of `drbdsetup status --json`
    #[arg(long, value_enum, value_name = "SCHEMA", num_args = 0..=1, require_equals = true,
          default_missing_value = "twinblk")]
    pub(crate) json: Option<StatusSchema>,
    /// Keep running: redraw on a terminal, otherwise print one line per change
    #[arg(long, value_name = "TIME", num_args = 0..=1, require_equals = true,
          default_missing_value = "1s", value_parser = duration)]
    pub(crate) watch: Option<Duration>,
    /// Show only resources with a problem
    #[arg(long)]
    pub(crate) problems: bool,
    /// Exit 12 if anything is degraded, 13 if data is unavailable or held; a resource that was taken down or demoted
    /// by hand is neither
    #[arg(long)]
    pub(crate) check: bool,
    /// Print one line and exit as Nagios and similar tools expect it
    #[arg(long, conflicts_with_all = ["json", "watch", "check"])]
    pub(crate) nagios: bool,
    /// Add the sizes and counters of each volume, in KiB as in DRBD
    #[arg(short, long, conflicts_with_all = ["watch", "nagios"])]
    pub(crate) statistics: bool,
}

/// Schema of `status --json`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum StatusSchema {
    /// `twinblk.status/1`.
    Twinblk,
    /// `drbdsetup status --json`.
    Drbd9,
}

/// `top`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Top {
    /// Only show commands, do not run them
    #[arg(long)]
    pub(crate) read_only: bool,
    /// Use only ASCII characters; the default if the locale is not UTF-8
    #[arg(long)]
    pub(crate) ascii: bool,
}

/// `why`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Why {
    /// A resource, or `all` for a summary of each
    #[arg(value_name = "RES", default_value = "all")]
    pub(crate) resource: String,
    /// The node to explain [default: the node that answers]
    #[arg(value_name = "NODE")]
    pub(crate) about: Option<String>,
}

/// `quorum`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Quorum {
    /// Show the voters, which ones are seen, what this one has recorded, and what the deadlines mean
    Show,
}

/// `what-if`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum WhatIfCommand {
    /// If a node died now: show which resources would move where, after how long, or why not
    Kill {
        /// The node that would die; the command can be run on any node
        #[arg(value_name = "NODE")]
        dead: String,
    },
    /// If a switch failed now, so that no node heard another: show which guests would be frozen, and which killed
    Switch,
}

/// `history`.
#[derive(Clone, Debug, Args)]
pub(crate) struct History {
    /// A resource, or `all`
    #[arg(value_name = "RES", default_value = "all")]
    pub(crate) resource: String,
    /// Show only the newest COUNT entries
    #[arg(long, value_name = "COUNT", default_value_t = 20)]
    pub(crate) last: u32,
}

/// `events2`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Events2 {
    /// One resource, one of its volumes or peers, or `all`
    #[arg(value_name = "RES[:PEER][/VOL]")]
    pub(crate) selector: Option<Selector>,
    /// Print the present state and exit
    #[arg(long)]
    pub(crate) now: bool,
    /// Print one JSON object per line
    #[arg(long)]
    pub(crate) json: bool,
    /// Begin each line with the time
    #[arg(short = 'T', long)]
    pub(crate) timestamps: bool,
    /// Show changed states as OLD->NEW
    #[arg(long)]
    pub(crate) diff: bool,
    /// Show all states of a changed object; accepted, but every line shows them anyway
    #[arg(long)]
    pub(crate) full: bool,
    /// Add sizes and counters: in KiB as in DRBD, with --json in bytes
    #[arg(short, long)]
    pub(crate) statistics: bool,
}
