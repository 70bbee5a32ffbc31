//! The verbs that describe the program itself: version, completions, man pages and help.

use std::path::PathBuf;

use clap::Args;

/// `completions`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Completions {
    /// Which shell
    pub(crate) shell: clap_complete::Shell,
}

/// `__complete`.
#[derive(Clone, Debug, Args)]
pub(crate) struct CompleteNames {
    /// The words typed so far, the last of them maybe empty
    #[arg(last = true, value_name = "WORD")]
    pub(crate) words: Vec<String>,
}

/// `man`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Man {
    /// An existing directory
    #[arg(value_name = "DIR")]
    pub(crate) directory: PathBuf,
}
