//! Arguments of `tasks`, and of the daemon's worker.

use clap::Args;

/// List running, interrupted and recent operations of both hosts
#[derive(Clone, Debug, Args)]
pub(crate) struct Tasks {
    /// Only the operations on this resource
    #[arg(value_name = "RES", group = "subject")]
    pub(crate) resource: Option<String>,
    /// Run the command of an interrupted operation again
    #[arg(long, value_name = "ID", group = "subject")]
    pub(crate) resume: Option<String>,
    /// Pass this confirmation on to the resumed command
    #[arg(long, value_name = "WHAT", requires = "resume")]
    pub(crate) yes_lose: Option<String>,
    /// Forget an interrupted operation; what it has changed stays
    #[arg(long, value_name = "ID", group = "subject")]
    pub(crate) abandon: Option<String>,
}

/// Carry out one job of the daemon
#[derive(Clone, Debug, Args)]
pub(crate) struct Worker {
    /// The job, in JSON [default: standard input]
    pub(crate) job: Option<String>,
}
