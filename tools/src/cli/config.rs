//! Arguments of the `twinadm` subcommands for the configuration: `adjust` puts a node's files into force, `apply` also
//! sends them to the other nodes, `set` edits keys, and `dump` and `schema` print the configuration and its schema.

use clap::{Args, ValueEnum};

use crate::cli::selector::{Selector, whole_resource};

/// `adjust`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Adjust {
    /// A resource [default: all resources, and the settings of the cluster]
    #[arg(value_name = "RES", value_parser = whole_resource)]
    pub(crate) resource: Option<Selector>,
}

/// `apply`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ApplyArgs {
    /// Only the file that defines this resource [default: all files]
    #[arg(value_name = "RES", value_parser = whole_resource)]
    pub(crate) resource: Option<Selector>,
    /// Also replace files that were edited on other nodes; each is kept there as NAME.toml.replaced~
    #[arg(long)]
    pub(crate) force: bool,
    /// Then restart the daemons on which a change waits for that, as `reexec --all` does
    #[arg(long)]
    pub(crate) restart: bool,
}

/// `set`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Set {
    /// Keys with their values; write KEY=VALUE if the value begins with a hyphen
    #[arg(
        value_name = "KEY VALUE",
        required_unless_present = "unset",
        allow_negative_numbers = true
    )]
    pub(crate) pairs: Vec<String>,
    /// Remove a key, so that it has its default, or a whole table
    #[arg(long, value_name = "KEY")]
    pub(crate) unset: Vec<String>,
    /// Then restart the daemons on which a change waits for that, as `reexec --all` does
    #[arg(long)]
    pub(crate) restart: bool,
    /// Only edit and check the files of this node; needs no daemon
    #[arg(long, conflicts_with = "restart")]
    pub(crate) no_apply: bool,
    /// For --dry-run: if this resource does not exist, check its keys as if an earlier command had created it
    #[arg(long, value_name = "RES", value_parser = super::provision::new_name)]
    pub(crate) planned: Option<String>,
}

/// `dump`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Dump {
    /// Leave out all resources but these [default: all]
    #[arg(value_name = "RES", value_parser = whole_resource)]
    pub(crate) resources: Vec<Selector>,
    /// Output format
    #[arg(long, value_enum, default_value = "toml")]
    pub(crate) format: DumpFormat,
    /// Also print keys that have their default value
    #[arg(long)]
    pub(crate) show_defaults: bool,
}

/// Format of `dump`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum DumpFormat {
    /// TOML, like the configuration files.
    Toml,
    /// JSON for programs.
    Json,
}

/// The documents that have a JSON Schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum SchemaSubject {
    /// `twinblk.toml` and the files of `resources.d`.
    Config,
    /// `status --json`.
    Status,
    /// `qualify -o json`.
    Qualify,
}
