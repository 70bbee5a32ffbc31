//! Arguments of `twinadm tasks` and of the hidden `twinadm worker`. A *task* is a long command of which the daemon
//! keeps a record. The *worker* is a `twinadm` process that the daemon starts for a *job*, such as a scheduled backup.

use clap::Args;

/// `tasks`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Tasks {
    /// Only the tasks on this resource
    #[arg(value_name = "RES", group = "subject")]
    pub(crate) resource: Option<String>,
    /// Run the command of an interrupted task again
    #[arg(long, value_name = "ID", group = "subject")]
    pub(crate) resume: Option<String>,
    /// Pass this confirmation on to the resumed command
    #[arg(long, value_name = "WHAT", requires = "resume")]
    pub(crate) yes_lose: Option<String>,
    /// Give up an interrupted task; what it has changed stays, except for the partial copy of a `guest protect`
    #[arg(long, value_name = "ID", group = "subject")]
    pub(crate) abandon: Option<String>,
    /// Have the daemon run COMMAND in the background, on this host or that of --node, and print the task's id
    #[arg(long, group = "subject", requires = "words")]
    pub(crate) start: bool,
    /// Print what a background task has printed so far
    #[arg(long, value_name = "ID", group = "subject")]
    pub(crate) log: Option<String>,
    /// End a running task of either host as Ctrl-C would, or kill it after 10 s
    #[arg(long, value_name = "ID", group = "subject")]
    pub(crate) cancel: Option<String>,
    /// For --start: a long verb with its arguments
    #[arg(last = true, value_name = "COMMAND", requires = "start")]
    pub(crate) words: Vec<String>,
}

/// `worker`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Worker {
    /// The job, in JSON [default: standard input]
    pub(crate) job: Option<String>,
}
