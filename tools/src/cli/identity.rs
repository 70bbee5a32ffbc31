//! Arguments of the `twinadm` commands that manage the nodes' TLS keys. The *authority* is the cluster's own
//! certificate authority, and a *token* is a short-lived secret with which one node gets its certificate.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// The directory with this node's keys and votes.
#[derive(Clone, Debug, Args)]
pub(crate) struct StateDir {
    /// The daemon's state directory
    #[arg(long, value_name = "DIR", default_value = "/var/lib/twinblk")]
    pub(crate) state_dir: PathBuf,
}

/// `init`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Init {
    /// The cluster's name, as in [cluster] name
    #[arg(
        value_name = "NAME",
        required_unless_present = "token",
        conflicts_with = "token"
    )]
    pub(crate) cluster: Option<String>,
    /// Only print another token, for this node; works where `init` was run
    #[arg(long, value_name = "NODE")]
    pub(crate) token: Option<String>,
    /// Write twinblk.toml: give this for both hosts. NAME is what `uname -n` prints there, ADDRESS is IP or IP:PORT.
    /// A NAME alone says which node this is
    #[arg(id = "node", long = "node", value_name = "NAME=ADDRESS[,ADDRESS]")]
    pub(crate) nodes: Vec<String>,
    /// The third machine, in the same form
    #[arg(long, value_name = "NAME=ADDRESS[,ADDRESS]", conflicts_with = "token")]
    pub(crate) arbitrator: Option<String>,
    /// Do not enable and start the daemon
    #[arg(long)]
    pub(crate) no_start: bool,
    #[command(flatten)]
    pub(crate) state_dir: StateDir,
}

/// `join`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Join {
    /// The token, or `-` to read it from standard input
    #[arg(value_name = "TOKEN")]
    pub(crate) token: String,
    /// On an arbitrator that has a cluster already: join a further one, whose twinblk.toml is this file
    #[arg(long, value_name = "FILE")]
    pub(crate) add_cluster: Option<PathBuf>,
    /// Do not enable and start the daemon
    #[arg(long)]
    pub(crate) no_start: bool,
    #[command(flatten)]
    pub(crate) state_dir: StateDir,
}

/// `identity`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum IdentityVerb {
    /// Replace all keys of the cluster while it runs, for example after one was stolen; prints a token for each
    /// other node
    ///
    /// Creates a new authority and new keys for this node. Then run `join` with its token on each other node.
    /// Each node accepts the old keys and the new ones until it has heard all nodes with the new ones; then it
    /// deletes the old ones. Until that has happened, `status` says which nodes are missing. A node that was away
    /// gets the new keys later in the same way: `init --token NODE` prints another token for it.
    Rotate(StateDir),
    /// Accept only the new keys on this node now, although other nodes do not have them
    ///
    /// For nodes that are lost or stolen: run it on each of the others. A node that has only the old keys is not
    /// heard any more until it joins again.
    Finish(StateDir),
}
