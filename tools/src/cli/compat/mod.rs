//! The released clap tree: the command line of version 0.2.0, for outside programs.
//!
//! Those programs construct these types and match them exhaustively, so the types cannot grow: [`Apply`] has no
//! `--restart`, for example. `twinadm` itself uses only `CommandLine`.
//! Both trees share the arguments of the verbs that have not changed.

mod arguments;
pub(crate) mod demo;
#[cfg(test)]
mod tests;
mod verb;

use std::ffi::OsString;

use clap::Parser;

pub use self::arguments::{
    Apply, Backup, BackupCreate, BackupVerb, Guest, NodeVerb, Primary, ReplaceDisk, Restore,
    Schema, SchemaOf, VolumeAdd, VolumeVerb, WhatIf,
};
pub use self::verb::Verb;
use super::{EXIT_CODES, Globals, help};

/// Manages twinblk: replicated volumes for KVM guests.
#[derive(Clone, Debug, Parser)]
#[command(name = "twinadm", version = replicator::admin::version::full(), after_help = EXIT_CODES, arg_required_else_help = true, disable_help_subcommand = true)]
pub struct Cli {
    #[command(flatten)]
    #[allow(missing_docs, reason = "clap would take the text for the program's")]
    pub globals: Globals,
    /// What to do.
    #[command(subcommand)]
    pub verb: Verb,
}

/// Reads a command line of version 0.2.0.
///
/// # Errors
/// If the arguments are not a valid command line, or ask for help.
pub fn parse(arguments: &[OsString]) -> Result<Cli, clap::Error> {
    help::parse_as(arguments)
}
