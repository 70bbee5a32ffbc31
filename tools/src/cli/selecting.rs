//! The positional arguments that several verbs share. Each [`Selector`] names a resource, one of its volumes or peers,
//! or `all`.

use clap::Args;

use crate::cli::selector::{Selector, whole_resource, with_peer, with_volume};

/// Resources.
#[derive(Clone, Debug, Args)]
pub(crate) struct Resources {
    /// A resource, or `all`
    #[arg(required = true, value_name = "RES", value_parser = whole_resource)]
    pub(crate) resources: Vec<Selector>,
}

/// Resources or volumes.
#[derive(Clone, Debug, Args)]
pub(crate) struct Volumes {
    /// A resource or one of its volumes, or `all`
    #[arg(required = true, value_name = "RES[/VOL]", value_parser = with_volume)]
    pub(crate) volumes: Vec<Selector>,
}

/// Resources or connections.
#[derive(Clone, Debug, Args)]
pub(crate) struct Peers {
    /// A resource or one of its peers, or `all`
    #[arg(required = true, value_name = "RES[:PEER]", value_parser = with_peer)]
    pub(crate) peers: Vec<Selector>,
}

/// One resource.
#[derive(Clone, Debug, Args)]
pub(crate) struct OneResource {
    /// A resource
    #[arg(value_name = "RES")]
    pub(crate) resource: String,
}

/// What is shown.
#[derive(Clone, Debug, Args)]
pub(crate) struct Selected {
    /// A resource, one of its volumes or peers, or `all`
    #[arg(value_name = "RES[:PEER][/VOL]")]
    pub(crate) selector: Selector,
}
