//! The verbs that look for problems on the hosts, and collect evidence of them.

use std::path::PathBuf;

use clap::Args;

/// `support-bundle`.
#[derive(Clone, Debug, Args)]
pub(crate) struct SupportBundle {
    /// The file to write, or `-` for standard output [default: twinblk-support-NODE-TIME.tar in this
    /// directory]
    #[arg(value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
}
