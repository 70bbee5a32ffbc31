//! Records a modifying request as a task, so that conflicting tasks wait for it, and it waits for them.
//!
//! A task ([`TaskRecord`]) is a long change to a resource. `twinadm` registers its own tasks, but a client can also send
//! a single request such as `resize`. Without this gate, that request could grow a volume while a restore on either
//! host overwrites it. With the gate, it waits for the restore, and is refused if the restore does not end in time.
//!
//! The dispatcher passes every verb through [`guard`]:
//!
//! | request | treatment |
//! |---|---|
//! | conflicts with no task, such as `status` | served at once |
//! | sent by the process of a running task | served at once, as a step of that task |
//! | forwarded by the peer, whose gate has admitted it | served at once |
//! | a dry run | waits like its command, but is neither announced nor recorded |
//! | `move` | admitted, and announced in memory while it runs: it leaves nothing to resume |
//! | any other in [`task_for`] | admitted, and recorded as a task until its final reply |
//!
//! To admit a task is to wait until no conflicting task runs on either host.

use std::io;
use std::time::Duration;

use twinblk_api::{
    ErrorReport, Reply, Request, SnapshotStep, TaskChange, TaskKind, TaskRecord, TaskState, Verb,
};
use twinblk_host::wait::Timeout;

use super::admission::{Announcement, Mode, admit};
use super::running::REQUEST;
use super::store::{self, Hold};
use super::{Serve, TaskContext, reconcile, text};
use twinblk_net::request::{Answers, Asker};
use twinblk_policy::tasks::exclusion::preemptor;

/// Calls `serve` once no other task conflicts with `request`, or sends the client a refusal.
///
/// # Errors
/// When the client is gone.
pub(crate) fn guard(
    context: TaskContext<'_>,
    request: Request,
    asker: Asker,
    answers: &mut dyn Answers,
    serve: Serve<'_>,
) -> io::Result<()> {
    match admit_request(context, &request, asker, answers) {
        Ok(None) => serve(request, answers),
        Ok(Some(Permit::Announced(_until_served))) => serve(request, answers),
        Ok(Some(Permit::Recorded(hold))) => serve(request, &mut OutcomeRecorder { hold, answers }),
        Err(report) => answers.send(&Reply::Error(report)),
    }
}

/// Keeps conflicting tasks waiting until it is dropped.
enum Permit<'a> {
    /// For a move, which has no record.
    Announced(Announcement<'a>),
    /// Ownership of the task's record. If the task has not ended when this is dropped, it counts as interrupted.
    Recorded(Hold<'a>),
}

/// Waits until `request` may be served. Returns `None` if it needs no permit of its own.
fn admit_request<'a>(
    context: TaskContext<'a>,
    request: &Request,
    asker: Asker,
    answers: &mut dyn Answers,
) -> Result<Option<Permit<'a>>, ErrorReport> {
    let TaskContext { daemon, .. } = context;
    // A host that gets its vote back can be promoted, so it must first learn which volumes are half written.
    if let Verb::VoterReadmit { voter } | Verb::VoterReplace { voter } = &request.verb
        && daemon
            .config()
            .node_id(voter)
            .is_some_and(|node| node.is_data())
    {
        reconcile::before_readmission(context)?;
    }
    // An empty name means all resources. The command itself handles an unknown name.
    let has_known_resource = |task: &TaskRecord| {
        task.resource.is_empty() || daemon.resources().named(&task.resource).is_some()
    };
    let Some(task) = task_for(&request.verb).filter(has_known_resource) else {
        return Ok(None);
    };
    // Give the task an id, a start time and this node's name.
    let mut task = store::own(daemon, task);
    task.pid = asker.pid;
    let is_move = task.kind == TaskKind::Move;
    // The peer announces a move before it forwards it.
    if is_move && asker.relayed_by == Some(daemon.peer())
        || is_step_of_running_task(context, &task, asker)?
    {
        return Ok(None);
    }
    // The client's timeout may only shorten the wait: the default one is long, and meant for the work itself.
    let timeout = request
        .timeout_ms
        .map(Duration::from_millis)
        .filter(|timeout| *timeout < Timeout::Thread.get());
    if asker.is_dry_run {
        return admit(context, &task, Mode::CheckOnly, timeout, answers).map(|_| None);
    }
    if is_move {
        return admit(context, &task, Mode::AnnounceOnly, timeout, answers)
            .map(|announcement| Some(Permit::Announced(announcement)));
    }
    // The record gets its owner before it exists, since a running record without one is marked as interrupted.
    let hold = Hold::take(daemon, &task.id);
    admit(context, &task, Mode::Record, timeout, answers).map(|_| hold.map(Permit::Recorded))
}

/// Whether the sender of a request already runs a task on the resource. A local sender is identified by its process
/// id. A forwarded request has none, so any running task of the forwarding node counts.
///
/// # Errors
/// If that task is preempted: a conflicting one began while its host was unreachable, so it must not continue.
fn is_step_of_running_task(
    context: TaskContext<'_>,
    requested: &TaskRecord,
    asker: Asker,
) -> Result<bool, ErrorReport> {
    // The peer may have recorded the task only a moment ago.
    if asker.relayed_by == Some(context.daemon.peer()) {
        reconcile::pull(context).ok();
    }
    let belongs_to_sender = |record: &TaskRecord| match asker.relayed_by {
        Some(node) => record.node == context.daemon.node_name(node),
        None => record.node == requested.node && record.pid == requested.pid,
    };
    let records = store::records(&context.daemon.board);
    // A cleanup record only notes that the daemon has paused or frozen a guest. It has no steps.
    let mut running = records
        .iter()
        .filter(|record| record.is_running() && record.kind != TaskKind::Cleanup);
    let Some(parent) =
        running.rfind(|record| record.concerns(&requested.resource) && belongs_to_sender(record))
    else {
        return Ok(false);
    };
    preemptor(&records, &parent.id).map_or(Ok(true), |other| Err(text::preempted(parent, other)))
}

/// The task that stands for `verb`. `None` for a verb that conflicts with no task.
fn task_for(verb: &Verb) -> Option<TaskRecord> {
    use TaskKind as Kind;
    let resource = verb.resource().unwrap_or_default();
    let (kind, command) = match verb {
        Verb::Resize { volume, size, .. } => {
            let volume = volume.map(|id| format!("/{id}")).unwrap_or_default();
            let size = size
                .map(|bytes| format!("--size {bytes}B"))
                .unwrap_or_default();
            (Kind::Resize, format!("resize {resource}{volume} {size}"))
        }
        Verb::VolumeAdd { volume, .. } => {
            (Kind::VolumeAdd, format!("volume add {resource}/{volume}"))
        }
        Verb::VolumeDel { volume, .. } => {
            (Kind::VolumeDel, format!("volume del {resource}/{volume}"))
        }
        Verb::End { .. } => (Kind::Remove, format!("remove {resource}")),
        Verb::Move { to, .. } => (Kind::Move, format!("move {resource} {to}")),
        Verb::Apply { dry_run: false, .. } => (Kind::Apply, format!("apply {resource}")),
        Verb::Snapshot { step, .. } => match step {
            SnapshotStep::Create(new) => (
                Kind::Snapshot,
                format!("snapshot create {resource} {}", new.name),
            ),
            SnapshotStep::Remove { name, id: None } => (
                Kind::SnapshotRemove,
                format!("snapshot remove {resource} {name}"),
            ),
            _ => return None,
        },
        _ => return None,
    };
    Some(new_task(kind, resource, &command))
}

/// `command` is the equivalent `twinadm` command line, which is shown to the operator.
fn new_task(kind: TaskKind, resource: &str, command: &str) -> TaskRecord {
    let mut operation = TaskRecord::new(kind, resource);
    // A task resumes interrupted ones of the same kind and subject. This subject keeps a single request from closing
    // an interrupted `twinadm` task, of which it would repeat only one step.
    REQUEST.clone_into(&mut operation.subject);
    operation.command = command.split_whitespace().map(str::to_owned).collect();
    operation
}

/// Forwards replies to the client, and ends the task just before the final one, so that the client's next command does
/// not conflict with it.
struct OutcomeRecorder<'a, 'b> {
    hold: Hold<'a>,
    answers: &'b mut dyn Answers,
}

impl Answers for OutcomeRecorder<'_, '_> {
    fn send_line(&mut self, line: &[u8]) -> io::Result<()> {
        use TaskChange::{End, TakeOver};
        match serde_json::from_slice(line) {
            Ok(Reply::Progress { .. }) => {}
            Ok(Reply::Error(report)) => {
                let error = report.summary();
                self.hold
                    .note(&[End(TaskState::after(&report), Some(error))]);
            }
            // A success also closes the records of earlier attempts that were interrupted.
            _ => self.hold.note(&[TakeOver, End(TaskState::Done, None)]),
        }
        self.answers.send_line(line)
    }

    fn is_gone(&self) -> bool {
        self.answers.is_gone()
    }
}
