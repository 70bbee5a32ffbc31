//! The verbs that compare the replicas, or copy one over the other.

use clap::Args;
use twinblk_api::MaxRate;
use twinblk_host::config::parse_rate;

use super::discard;
use crate::cli::selector::{Selector, one_resource, whole_resource};

/// `resync`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Resync {
    /// A resource, or `all`
    #[arg(required = true, value_name = "RES", value_parser = whole_resource)]
    pub(crate) resources: Vec<Selector>,
    /// `auto` or a rate such as 250MiB/s, both slower while guests would notice; or `unlimited`, even if
    /// guests notice
    #[arg(long, value_name = "RATE", value_parser = parse_rate)]
    pub(crate) max_rate: Option<MaxRate>,
    /// Resync these resources before others, until they are up to date [default without --max-rate]
    #[arg(long)]
    pub(crate) first: bool,
}

/// `verify`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Verify {
    /// A resource, or `all`
    #[arg(required = true, value_name = "RES", value_parser = whole_resource)]
    pub(crate) resources: Vec<Selector>,
    /// Overwrite differing blocks with the Primary's data
    #[arg(long, conflicts_with = "stop")]
    pub(crate) repair: bool,
    /// The node that has the good copy; the repair is refused unless it is Primary
    #[arg(long, value_name = "NODE", requires = "repair")]
    pub(crate) keep: Option<String>,
    /// Stop the verify that is running
    #[arg(long)]
    pub(crate) stop: bool,
    /// Wait until the verify has finished; exit 1 if the replicas differ
    #[arg(long, conflicts_with = "stop")]
    pub(crate) wait: bool,
}

/// `invalidate`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Invalidate {
    /// A resource
    #[arg(value_name = "RES", value_parser = one_resource)]
    pub(crate) resource: Selector,
    /// The node whose data is kept
    #[arg(long, value_name = "PEER")]
    pub(crate) from: String,
    /// Accept the loss of data that only this replica has, up to this size, or `all`
    #[arg(long, value_name = "SIZE", num_args = 0..=1, require_equals = true,
          default_missing_value = "all", value_parser = discard)]
    pub(crate) yes_discard: Option<u64>,
}

/// `invalidate-remote`.
#[derive(Clone, Debug, Args)]
pub(crate) struct InvalidateRemote {
    /// A resource
    #[arg(value_name = "RES", value_parser = one_resource)]
    pub(crate) resource: Selector,
    /// The node whose data is discarded
    #[arg(long, value_name = "PEER")]
    pub(crate) peer: String,
    /// Accept the loss of data that only that replica has, up to this size, or `all`
    #[arg(long, value_name = "SIZE", num_args = 0..=1, require_equals = true,
          default_missing_value = "all", value_parser = discard)]
    pub(crate) yes_discard: Option<u64>,
}
