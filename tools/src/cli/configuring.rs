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

/// Further flags of `apply`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ApplyFlags {
    /// Then restart the daemons on which a change waits for that, as `reexec --all` does
    #[arg(long)]
    pub(crate) restart: bool,
}

/// Further flags of `reexec`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ReexecFlags {
    /// All nodes in turn: the host that serves less, the other host, the arbitrator. Stops at the first trouble
    #[arg(long)]
    pub(crate) all: bool,
}

/// Change keys of the configuration on all nodes
///
/// Edits the files that have the keys, checks them, and applies them. If a key or value is wrong, or a node would
/// refuse it, nothing changes.
///
/// A key is its table and its name, such as log.level, backup.schedule, node.kvm-b.guest-memory, vm-web.prefer,
/// vm-web.guest.on-demote or vm-web.volume.0.integrity. Write a list as a,b, and a table as in TOML.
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
}

/// Switch a guest's volumes to vhost-user or to NBD, from its next start on
///
/// The guest may run, and keeps running. For vhost-user its memory becomes shared; if its resource has no such
/// sockets yet, both daemons are restarted in turn. A reboot from within the guest is no new start.
#[derive(Clone, Debug, Args)]
pub(crate) struct GuestTransport {
    /// The libvirt domain
    #[arg(value_name = "DOMAIN")]
    pub(crate) domain: String,
    /// How it reaches its volumes
    #[arg(value_enum)]
    pub(crate) transport: super::Transport,
}
