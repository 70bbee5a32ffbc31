//! The record of a long change to a resource, and the requests about such records (docs/operations.md#tasks).
//!
//! A long command, such as a restore or a resize, is a *task*; the JSON and these comments also call it an *operation*.
//! It runs in a `twinadm` process, which reports its steps to the daemon. Both hosts keep its [`TaskRecord`], so that
//! conflicting tasks wait for each other, and an interrupted one can be resumed or undone. Fields and variants of later
//! versions are kept and passed on unchanged.
//!
//! A volume is *incomplete* while a restore or rollback has only partly overwritten it, and is locked against guests
//! meanwhile. An [`Undo`] is a change to a guest, such as a freeze, that the daemon reverts if the task dies.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::text::quoted;
use crate::timeout::AT_ONCE;
use crate::timeout::Timeout::{Cluster, Disk, Peer, Query, Storage};
use crate::{Access, BackgroundRequest};

/// The subdirectory of the daemon's run directory that has a lock file for each operation, named by its id. An
/// operation counts as running while its `twinadm` process locks that file, so it outlasts a restart of the daemon. The
/// file's text says what the operation waits for, and its modification time is the last sign of life.
pub const OPERATION_LOCKS: &str = "operations";

/// The name of the temporary resource on which `twinadm qualify` tests the hosts.
pub const QUALIFY_RESOURCE: &str = "twinblk-qualify";

/// What an operation does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TaskKind {
    Create,
    Remove,
    Resize,
    VolumeAdd,
    VolumeDel,
    ReplaceDisk,
    ReplaceNode,
    UndoResync,
    Protect,
    Release,
    Transport,
    Set,
    Reexec,
    Apply,
    Move,
    Snapshot,
    SnapshotRemove,
    /// Reads a snapshot for a clone.
    Clone,
    Rollback,
    Restore,
    Backup,
    Qualify,
    /// The daemon has paused or frozen the guest for a moment.
    Cleanup,
    // These five occur only as background tasks, whose kind is the words of their command.
    Start,
    Stop,
    Restart,
    ClusterStart,
    NodeDrain,
    /// A kind of a later version.
    #[serde(untagged)]
    Other(String),
}

/// Whether an operation runs, or how it has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TaskState {
    /// Its process lives.
    Running,
    /// It has stopped halfway, or its host is unreachable.
    Interrupted,
    /// It has succeeded.
    Done,
    /// It was refused or has failed, and has left no state to resume from.
    Failed,
    /// It has ended without a result, and may still take effect.
    Undecided,
    /// A later operation has taken over.
    Resumed,
    /// An operator has given it up, or has removed its resource.
    Abandoned,
    /// A state of a later version.
    #[serde(untagged)]
    Other(String),
}

/// A long change to a resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskRecord {
    /// Random hex digits.
    pub id: String,
    /// What it does, such as `restore` or `volume-add`.
    #[schemars(with = "String")]
    pub kind: TaskKind,
    /// Its resource, which may not exist yet; empty for all resources.
    pub resource: String,
    /// Distinguishes operations of one kind on one resource.
    pub subject: String,
    /// The node that runs it.
    pub node: String,
    /// The process of `twinadm` on that node.
    pub pid: Option<i32>,
    /// The daemon has started it, to finish an interrupted one.
    pub is_recovery: bool,
    /// The arguments of `twinadm` that resume it.
    pub command: Vec<String>,
    /// The working directory of that command.
    pub directory: Option<String>,
    /// `running`, `interrupted`, `done`, `failed`, `resumed` or `abandoned`.
    #[schemars(with = "String")]
    pub state: TaskState,
    /// When it began, in milliseconds since 1970-01-01 UTC.
    pub started_unix_millis: u64,
    /// When it stopped running.
    pub ended_unix_millis: Option<u64>,
    /// The step that began last.
    pub step: Option<String>,
    /// How far that step has copied.
    pub progress: Option<TaskProgress>,
    /// Why it has failed.
    pub error: Option<String>,
    /// The volumes that it may have left half written, in the replica of the node that reports this.
    pub incomplete: Vec<u16>,
    /// What its node undoes once it no longer runs.
    pub undo: Vec<Undo>,
    /// Ids of conflicting operations that seemed interrupted when it began. They may not continue.
    pub preempts: Vec<String>,
    /// Internal state from which the verb resumes.
    pub data: BTreeMap<String, String>,
    /// Since when it has made no progress, once that is a problem. It counts only while it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stalled_since_unix_millis: Option<u64>,
    /// What it waits for on purpose, such as `the resync`. It counts only while it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_for: Option<String>,
    /// An operator has cancelled it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_cancelled: bool,
    #[serde(flatten)]
    #[schemars(skip)]
    unknown: BTreeMap<String, Unknown>,
}

/// The value of a field of a later version, which is stored and passed on.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Unknown {
    Null,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    Text(String),
    List(Vec<Unknown>),
    Map(BTreeMap<String, Unknown>),
}

// JSON has no NaN.
impl Eq for Unknown {}

/// How far a copy is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskProgress {
    /// Bytes so far.
    pub done_bytes: u64,
    /// Bytes in all.
    pub total_bytes: u64,
    /// The mean rate; absent while no bytes are copied.
    pub rate_bytes_per_second: Option<u64>,
}

/// A change to a guest that must not outlast its operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Undo {
    /// `thaw`, `resume` or `recover`.
    #[schemars(with = "String")]
    pub action: UndoAction,
    /// The domain; for `resume`, its process id.
    pub target: String,
    #[serde(flatten)]
    #[schemars(skip)]
    unknown: BTreeMap<String, Unknown>,
}

/// How a change to a guest is undone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UndoAction {
    /// Thaw its filesystems.
    Thaw,
    /// Let its paused QEMU continue.
    Resume,
    /// Have a `twinadm` worker clean up what the operation has left behind ([`Job::Recover`](super::Job::Recover)).
    Recover,
    /// An action of a later version.
    #[serde(untagged)]
    Other(String),
}

/// A request about operations, from `twinadm` or the peer to a daemon. The answer is a [`TaskList`], unless a variant
/// says otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TaskRequest {
    /// List the records of this node.
    List,
    /// The same, after merging those of the peer.
    Refresh,
    /// Wait until the operation may run, and record it. The answer has the unfinished ones of its resource.
    Begin {
        operation: Box<TaskRecord>,
        dry_run: bool,
    },
    /// From the operation's process: change its record.
    Update {
        id: String,
        changes: Vec<TaskChange>,
    },
    /// Give up an interrupted operation.
    Abandon { id: String, dry_run: bool },
    /// Start a `twinadm` command in the background for the client, or ask about one. Requests for output are answered
    /// by [`CommandOutput`](super::CommandOutput).
    Background(super::BackgroundRequest),
    /// Pass `payload` to this host's part of `twinadm qualify`. [`CommandOutput`](super::CommandOutput) answers it.
    Probe { payload: String },
}

impl TaskRequest {
    /// Who may send the request: any user (`Read`), root on any node (`Operate`), root on either host (`Configure`,
    /// `Discard`), or only root on this node (`Local`).
    pub(crate) fn access(&self) -> Access {
        match self {
            Self::List | Self::Refresh | Self::Background(BackgroundRequest::List { .. }) => {
                Access::Read
            }
            // Only `twinadm` can parse a command line. So the process that runs a background command applies the
            // further limits for requests from the arbitrator.
            Self::Background(
                BackgroundRequest::Start(_)
                | BackgroundRequest::Query { .. }
                | BackgroundRequest::Backups(super::BackupQuery::List { .. })
                | BackgroundRequest::Log { .. }
                | BackgroundRequest::Cancel { .. },
            ) => Access::Operate,
            // Abandoning a task releases its half-written volumes to guests, which amounts to accepting data loss.
            Self::Abandon { .. } => Access::Discard,
            Self::Probe { .. } | Self::Background(BackgroundRequest::Backups(_)) => {
                Access::Configure
            }
            Self::Begin { .. } | Self::Update { .. } => Access::Local,
        }
    }

    /// How long the daemon may need, as a sum of named timeouts. The caller derives its own timeout from it.
    pub(crate) fn work_time(&self) -> Duration {
        match self {
            Self::List | Self::Background(BackgroundRequest::List { with_peer: false }) => AT_ONCE,
            Self::Refresh => Peer + Disk,
            Self::Background(BackgroundRequest::Query { .. }) => Storage + Query,
            _ => Cluster + Disk,
        }
    }
}

/// A change to the record of a running operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TaskChange {
    /// Close the interrupted operations that it resumes, and inherit their [`UndoAction::Recover`].
    TakeOver,
    /// A step begins.
    Step(String),
    /// The step has advanced.
    Progress(TaskProgress),
    /// Replaces [`TaskRecord::data`].
    Data(BTreeMap<String, String>),
    /// Replaces [`TaskRecord::undo`].
    Undo(Vec<Undo>),
    /// Exactly these volumes of the resource are incomplete from now on.
    Incomplete(Vec<u16>),
    /// It ends in this state, with this error.
    End(TaskState, Option<String>),
    /// It has changed nothing, and is not worth a record.
    Discard,
}

/// The operations that one node knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskList {
    /// That node.
    pub node: String,
    /// An id of the daemon process that made the list, and a counter that grows within that process. The peer ignores a
    /// list that is older than one that it has merged.
    pub version: (u64, u64),
    /// The records of both data nodes.
    pub operations: Vec<TaskRecord>,
    /// Stand-in records for configuration files that `twinadm apply` has yet to deliver to another node. They are
    /// derived from the versions of the files, so the peer never merges them into its own records.
    #[serde(default)]
    pub deliveries: Vec<TaskRecord>,
    /// Operations of that node that are being checked for conflicts and have no record yet, and its running moves,
    /// which never get a record.
    pub starting: Vec<TaskRecord>,
    /// The resources that it is giving up as Primary, for any reason. After [`TaskRequest::Refresh`], also those of
    /// its peer.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub moving: BTreeSet<String>,
    /// The resources of which it is Primary, each with whether its peer is in sync.
    pub served: BTreeMap<String, bool>,
    /// Why the records of its peer may be stale.
    pub peer_error: Option<String>,
    /// Why the records are not durable.
    pub store_error: Option<String>,
}

impl TaskKind {
    /// The word in JSON and for people.
    pub fn word(&self) -> &str {
        match self {
            Self::Create => "create",
            Self::Remove => "remove",
            Self::Resize => "resize",
            Self::VolumeAdd => "volume-add",
            Self::VolumeDel => "volume-del",
            Self::ReplaceDisk => "replace-disk",
            Self::ReplaceNode => "replace-node",
            Self::UndoResync => "undo-resync",
            Self::Protect => "protect",
            Self::Release => "release",
            Self::Transport => "transport",
            Self::Set => "set",
            Self::Reexec => "reexec",
            Self::Apply => "apply",
            Self::Move => "move",
            Self::Snapshot => "snapshot",
            Self::SnapshotRemove => "snapshot-remove",
            Self::Clone => "clone",
            Self::Rollback => "rollback",
            Self::Restore => "restore",
            Self::Backup => "backup",
            Self::Qualify => "qualify",
            Self::Cleanup => "cleanup",
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Restart => "restart",
            Self::ClusterStart => "cluster-start",
            Self::NodeDrain => "node-drain",
            Self::Other(word) => word,
        }
    }

    /// Whether it only waits for a start or a shutdown, which the daemon completes even without its process.
    pub fn is_irrevocable(&self) -> bool {
        matches!(
            self,
            Self::Start | Self::Stop | Self::Restart | Self::ClusterStart
        )
    }

    /// Whether it only waits for moves.
    pub fn waits_for_moves(&self) -> bool {
        matches!(self, Self::Move | Self::NodeDrain)
    }

    /// Whether it is resumed on the present Primary, wherever it began.
    pub fn follows_primary(&self) -> bool {
        self.replaces_content() || *self == Self::VolumeAdd
    }

    /// Whether it overwrites volumes.
    pub fn replaces_content(&self) -> bool {
        matches!(self, Self::Rollback | Self::Restore)
    }
}

impl TaskState {
    /// The state of an operation that has ended with this error, and has left no state to resume from.
    pub fn after(error: &super::ErrorReport) -> Self {
        match error.is_undecided() {
            true => Self::Undecided,
            false => Self::Failed,
        }
    }

    /// The word in JSON and for people.
    pub fn word(&self) -> &str {
        match self {
            Self::Running => "running",
            Self::Interrupted => "interrupted",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Undecided => "undecided",
            Self::Resumed => "resumed",
            Self::Abandoned => "abandoned",
            Self::Other(word) => word,
        }
    }
}

impl TaskRecord {
    /// A running operation that has no id and no node yet.
    pub fn new(kind: TaskKind, resource: &str) -> Self {
        Self {
            id: String::new(),
            kind,
            resource: resource.to_owned(),
            subject: String::new(),
            node: String::new(),
            pid: None,
            is_recovery: false,
            command: Vec::new(),
            directory: None,
            state: TaskState::Running,
            started_unix_millis: 0,
            ended_unix_millis: None,
            step: None,
            progress: None,
            error: None,
            incomplete: Vec::new(),
            undo: Vec::new(),
            preempts: Vec::new(),
            data: BTreeMap::new(),
            stalled_since_unix_millis: None,
            waiting_for: None,
            is_cancelled: false,
            unknown: BTreeMap::new(),
        }
    }

    /// The command that resumes it, for a shell.
    pub fn command_line(&self) -> String {
        let words = self.command.iter();
        words.fold("twinadm".into(), |line, word| line + " " + &quoted(word))
    }

    /// Whether it is about `resource`. An empty name means all resources.
    pub fn concerns(&self, resource: &str) -> bool {
        self.resource == resource || self.resource.is_empty() || resource.is_empty()
    }

    /// Whether its process lives.
    pub fn is_running(&self) -> bool {
        self.state == TaskState::Running
    }

    /// Whether it runs, but makes no progress.
    pub fn is_stalled(&self) -> bool {
        self.is_running() && self.stalled_since_unix_millis.is_some()
    }

    /// Whether it waits to be resumed.
    pub fn is_interrupted(&self) -> bool {
        self.state == TaskState::Interrupted
    }

    /// Whether it leaves volumes locked, or a guest paused or frozen.
    pub fn needs_recovery(&self) -> bool {
        !self.incomplete.is_empty() || !self.undo.is_empty()
    }

    /// Whether it still runs, or waits to be resumed or cleaned up.
    pub fn is_unfinished(&self) -> bool {
        self.is_running() || self.is_interrupted() || self.needs_recovery()
    }

    /// Whether it continues, reverses or overwrites the work of `earlier`.
    pub fn resumes(&self, earlier: &Self) -> bool {
        use TaskKind::{Protect, Release, Restore, Rollback};
        let is_same_work = match (&self.kind, &earlier.kind) {
            (Rollback | Restore, Rollback | Restore) => true,
            (Protect | Release, Protect | Release) => self.subject == earlier.subject,
            (own, other) => own == other && self.subject == earlier.subject,
        };
        is_same_work && self.resource == earlier.resource && !earlier.is_running()
    }
}

impl Undo {
    /// An action and its target.
    pub fn new(action: UndoAction, target: &str) -> Self {
        Self {
            action,
            target: target.to_owned(),
            unknown: BTreeMap::new(),
        }
    }
}
