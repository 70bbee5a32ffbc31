//! The verbs for notifications by mail and webhook.

use clap::Subcommand;

/// `notify`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum NotifySubcommand {
    /// Have every node, or that of --node, send a test message to each receiver
    Test,
}
