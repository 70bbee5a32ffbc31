//! Arguments of the verbs for configuration files.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use crate::cli::selector::{Selector, whole_resource};

/// `adjust`.
#[derive(Clone, Debug, Args)]
pub struct Adjust {
    /// A resource [default: all resources, and the settings of the cluster]
    #[arg(value_name = "RES", value_parser = whole_resource)]
    pub resource: Option<Selector>,
}

/// `apply`.
#[derive(Clone, Debug, Args)]
pub struct Apply {
    /// Only the file that defines this resource [default: all files]
    #[arg(value_name = "RES", value_parser = whole_resource)]
    pub resource: Option<Selector>,
    /// Also replace files that were edited on other nodes; each is kept there as NAME.toml.replaced~
    #[arg(long)]
    pub force: bool,
}

/// `dump`.
#[derive(Clone, Debug, Args)]
pub struct Dump {
    /// Leave out all resources but these [default: all]
    #[arg(value_name = "RES", value_parser = whole_resource)]
    pub resources: Vec<Selector>,
    /// Output format
    #[arg(long, value_enum, default_value = "toml")]
    pub format: DumpFormat,
    /// Also print keys that have their default value
    #[arg(long)]
    pub show_defaults: bool,
}

/// Format of `dump`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum DumpFormat {
    /// TOML, like the configuration files.
    Toml,
    /// JSON for programs.
    Json,
}

/// `check`.
#[derive(Clone, Debug, Args)]
pub struct Check {
    /// A configuration directory or one file of it [default: the configuration directory]
    #[arg(value_name = "FILE|DIR")]
    pub file: Option<PathBuf>,
}
