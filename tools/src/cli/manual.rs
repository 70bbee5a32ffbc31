//! The verbs that describe the program itself: version, completions, man pages and help.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::Help;

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ManualCommand {
    /// Print the versions of this program and of the daemon
    Version,
    /// Print the completion script for a shell
    Completions(Completions),
    /// Print the names that fit the last word; used by the completion scripts
    #[command(name = "__complete", hide = true)]
    CompleteNames(CompleteNames),
    /// Write the man pages into a directory
    Man(Man),
    /// Explain a verb, or what an error means and what to do about it
    Help(Help),
}

/// `completions`.
#[derive(Clone, Debug, Args)]
pub struct Completions {
    /// Which shell
    pub shell: clap_complete::Shell,
}

/// `__complete`.
#[derive(Clone, Debug, Args)]
pub struct CompleteNames {
    /// The words typed so far, the last of them maybe empty
    #[arg(last = true, value_name = "WORD")]
    pub words: Vec<String>,
}

/// `man`.
#[derive(Clone, Debug, Args)]
pub struct Man {
    /// An existing directory
    #[arg(value_name = "DIR")]
    pub directory: PathBuf,
}
