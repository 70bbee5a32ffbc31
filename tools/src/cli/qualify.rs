//! Arguments of `twinadm qualify`, the acceptance test of a cluster on its own hardware. It runs in *stages*, on a
//! temporary *scratch resource*.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::provision::{Pool, pool};

/// `qualify`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Qualify {
    /// Run only these stages [default: all]
    #[arg(long, value_enum, value_name = "STAGE", value_delimiter = ',')]
    pub(crate) only: Vec<QualifyStage>,
    /// Where to create the scratch resource: a volume group, a thin pool, or a directory. With NODE: on that node
    /// only [default: beside each host's first resource, or in its only volume group]
    #[arg(long = "pool", value_name = "[NODE:]VG[/THINPOOL]|/DIR", value_parser = pool)]
    pub(crate) pools: Vec<Pool>,
    /// Also run the checks that pause, move or restart other guests
    #[arg(long)]
    pub(crate) disturb: bool,
    /// Check that HOST keeps flushed writes and votes when you pull its plug. Drain it first, and run this on the
    /// other host
    #[arg(long, value_name = "HOST", conflicts_with_all = ["only", "disturb"])]
    pub(crate) power_cut: Option<String>,
    /// Also write the result as one web page, without secrets or addresses
    #[arg(long, value_name = "FILE.html")]
    pub(crate) report: Option<PathBuf>,
    /// Run nothing, and show the result of the last run with the open findings of earlier ones, and its exit code
    #[arg(long, conflicts_with_all = ["only", "pools", "disturb", "power_cut"])]
    pub(crate) last: bool,
}

/// The stages that `--only` selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum QualifyStage {
    /// `doctor` on all nodes.
    Readiness,
    /// The network paths, the disks and the volume.
    Speed,
    /// Start, live migration, backup and restore of a tiny guest, and a restart of the daemon.
    Guest,
    /// Each node is cut off in turn.
    Failures,
}
