//! Arguments of the `twinadm` commands that promote and demote this node, and that resolve a split brain. A *view* is
//! the numbered record of a resource's Primary and in-sync replicas, on which the *voters* (both hosts and the
//! arbitrator) agree.

use clap::{Args, Subcommand};

use super::{OneResource, discard};
use crate::cli::selector::{Selector, one_resource, whole_resource};

/// `primary`.
#[derive(Clone, Debug, Args)]
pub(crate) struct PrimaryArgs {
    /// A resource, or `all`
    #[arg(required = true, value_name = "RES", value_parser = whole_resource)]
    pub(crate) resources: Vec<Selector>,
    /// Serve the data that this node has, even against the view or without the voters
    #[arg(long)]
    pub(crate) force: bool,
    /// Confirms the loss: the resource and the view, exactly as the refusal printed them
    #[arg(
        long,
        value_name = "RES@VIEW",
        require_equals = true,
        requires = "force"
    )]
    pub(crate) yes_lose: Option<String>,
    /// Change no role, but end `lossy:yes` on the present Primary, which allows failback again
    #[arg(long, conflicts_with = "force")]
    pub(crate) accept_loss: bool,
}

/// Resources, with force.
#[derive(Clone, Debug, Args)]
pub(crate) struct Forceable {
    /// A resource, or `all`
    #[arg(required = true, value_name = "RES", value_parser = whole_resource)]
    pub(crate) resources: Vec<Selector>,
    /// Disconnect attached NBD clients, and kill the guest at once instead of shutting it down
    #[arg(long)]
    pub(crate) force: bool,
}

/// `split-brain`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum SplitBrain {
    /// Show what each side has that the other may lack
    Show(OneResource),
    /// Keep the data of one node and discard the other's, like `invalidate` on the node that loses
    Resolve(Resolve),
}

/// `split-brain resolve`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Resolve {
    /// A resource
    #[arg(value_name = "RES", value_parser = one_resource)]
    pub(crate) resource: Selector,
    /// The node whose data is kept; it must be Primary
    #[arg(long, value_name = "NODE")]
    pub(crate) keep: String,
    /// Accept the loss of data that only the other replica has, up to this size, or `all`
    #[arg(long, value_name = "SIZE", num_args = 0..=1, require_equals = true,
          default_missing_value = "all", value_parser = discard)]
    pub(crate) yes_discard: Option<u64>,
}
