//! Arguments of `notify`.

use clap::{Args, Subcommand};

/// Test the notifications by mail and webhook
#[derive(Clone, Debug, Args)]
pub(crate) struct Notify {
    #[command(subcommand)]
    pub(crate) verb: NotifyVerb,
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum NotifyVerb {
    /// Have every node, or that of --node, send a test message to each receiver
    Test,
}
