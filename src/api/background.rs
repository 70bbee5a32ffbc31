//! Requests and results of *background tasks*: commands of `twinadm` that a daemon runs for a client, which may
//! disconnect, or be on another node (docs/operations.md#background-tasks).
//!
//! An *operation* is the record that both hosts keep of any long command.

use serde::{Deserialize, Serialize};

use super::report::ErrorReport;
use super::task::TaskRecord;

/// The environment variable that names the file for a background task's [`TaskResult`]. The stem of that file is the
/// task's id.
pub const TASK_RESULT_VARIABLE: &str = "TWINBLK_TASK_RESULT";

/// A request about the background tasks of a data node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BackgroundRequest {
    /// List the background tasks, each as an operation record. `with_peer` adds those of the other host.
    List { with_peer: bool },
    /// Start the command of this operation. The answer lists it with its id.
    Start(Box<TaskRecord>),
    /// Run a read-only `twinadm` command with the arguments `words`, and wait for its [`CommandOutput`].
    Query { words: Vec<String>, json: bool },
    /// Look at the backup storage, and wait for the [`CommandOutput`].
    Backups(super::BackupQuery),
    /// The [`CommandOutput`] of a task so far.
    Log { id: String },
    /// End a task or an operation, and wait for that.
    Cancel { id: String },
}

/// How a command has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskResult {
    /// When, in milliseconds since 1970-01-01 UTC.
    pub unix_millis: u64,
    /// Its exit code.
    pub exit: u8,
    /// The error that ended it.
    pub error: Option<ErrorReport>,
}

/// What a command has printed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandOutput {
    /// Standard output; for a task, the end of both streams.
    pub stdout: String,
    /// Standard error of a query.
    pub stderr: String,
    /// `None` while it runs, and if it was killed.
    pub result: Option<TaskResult>,
}
