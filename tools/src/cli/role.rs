//! The verbs that promote and demote this node, and that resolve a split brain.

use clap::{Args, Subcommand};

use super::{OneResource, discard};
use crate::cli::selector::{Selector, one_resource, whole_resource};

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum RoleCommand {
    /// Serve the resources from this node
    ///
    /// Waits for voters, for the peer's first message and for the end of its lease. Refuses at once if
    /// waiting cannot help.
    ///
    /// With --force this node serves the data that it has. Use it only if the node with the newer data, or
    /// the other voters, are lost permanently. It first prints what would be lost, and continues only after
    /// you have typed the resource and the view, as printed. From then on the data has a new history: if a
    /// replica with the old history returns, it is refused, and kept until `split-brain resolve`. Nothing is
    /// forced while the other node is heard as Primary. The hook `pre-promote` is not asked; if nothing
    /// else is in the way, nothing is lost, and nothing has to be typed.
    #[command(visible_alias = "promote")]
    Primary(PrimaryArgs),
    /// If two replicas have different histories: compare them, and choose which one to keep
    #[command(subcommand)]
    SplitBrain(SplitBrain),
    /// Stop serving the resources; no node promotes itself until `primary`, `move` or `up`
    #[command(visible_alias = "demote")]
    Secondary(Forceable),
}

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
pub struct Forceable {
    /// A resource, or `all`
    #[arg(required = true, value_name = "RES", value_parser = whole_resource)]
    pub resources: Vec<Selector>,
    /// Disconnect attached NBD clients, and kill the guest at once instead of shutting it down
    #[arg(long)]
    pub force: bool,
}

/// `split-brain`.
#[derive(Clone, Debug, Subcommand)]
pub enum SplitBrain {
    /// Show what each side has that the other may lack
    Show(OneResource),
    /// Keep the data of one node and discard the other's, like `invalidate` on the node that loses
    Resolve(Resolve),
}

/// `split-brain resolve`.
#[derive(Clone, Debug, Args)]
pub struct Resolve {
    /// A resource
    #[arg(value_name = "RES", value_parser = one_resource)]
    pub resource: Selector,
    /// The node whose data is kept; it must be Primary
    #[arg(long, value_name = "NODE")]
    pub keep: String,
    /// Accept the loss of data that only the other replica has, up to this size, or `all`
    #[arg(long, value_name = "SIZE", num_args = 0..=1, require_equals = true,
          default_missing_value = "all", value_parser = discard)]
    pub yes_discard: Option<u64>,
}
