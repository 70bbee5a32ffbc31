//! Serves the requests by which `twinadm` and the peer read and change task records.
//!
//! A task, or operation, is a long change to a resource, such as a restore. `twinadm` does the work, and the daemon
//! keeps the durable record:
//!
//! | request | effect |
//! |---|---|
//! | `Begin` | waits until no conflicting task runs on either host, then records the task |
//! | `Update` | records its step, its half-written (`incomplete`) volumes, what must be undone, or its end |
//! | `Abandon` | gives up an interrupted task |
//! | `List`, `Refresh` | returns the records; `Refresh` first merges those of the peer |
//! | `Background`, `Probe` | runs a command in a child process |

use std::time::Duration;

use replicator::types::{ResourceId, Role};
use twinblk_api::{
    Code, ErrorReport, Reply, TaskChange, TaskList, TaskRecord, TaskRequest, TaskState, UndoAction,
};
use twinblk_host::wait::{Timeout, Wait};

use super::admission::{Mode, admit};
use super::{TaskContext, background, lock, reconcile, store, text};
use crate::state::daemon::Daemon;
use twinblk_net::request::{Answers, Asker};
use twinblk_policy::tasks::exclusion::{is_freezing, is_midway, preemptor};
use twinblk_policy::tasks::lifecycle::repeated;

/// Serves one request of the table above.
pub(crate) fn answer(
    context: TaskContext<'_>,
    request: TaskRequest,
    timeout: Option<Duration>,
    asker: Asker,
    answers: &mut dyn Answers,
) -> Result<Reply, ErrorReport> {
    let list = || reconcile::list(context.daemon);
    let list = match request {
        TaskRequest::Background(request) => {
            return background::answer(context, request, asker, answers);
        }
        TaskRequest::Probe { payload } => return background::probe(context.daemon, payload),
        TaskRequest::List => list(),
        TaskRequest::Refresh => {
            let theirs = reconcile::pull(context);
            let mut list = list();
            let merge = |theirs: TaskList| {
                list.moving.extend(theirs.moving);
                list.deliveries.extend(theirs.deliveries);
            };
            let error = theirs.map(merge).err();
            list.peer_error = error.map(|why| format!("{}: {why}", context.daemon.peer_name()));
            list
        }
        TaskRequest::Begin { operation, dry_run } => {
            let new = validate_new(context.daemon, *operation, asker)?;
            let mode = if dry_run {
                Mode::CheckOnly
            } else {
                Mode::Record
            };
            admit(context, &new, mode, timeout, answers)?;
            let mut list = list();
            // Return the resource's unfinished tasks. Add a just finished task that this command may be repeating,
            // since the client then needs its data.
            let earlier = repeated(&list.operations, &new).cloned();
            list.operations
                .retain(|record| record.resource == new.resource && record.is_unfinished());
            list.operations.extend(earlier);
            list
        }
        TaskRequest::Update { id, changes } => {
            update(context, &id, &changes)?;
            TaskList::default()
        }
        TaskRequest::Abandon { id, dry_run } => {
            abandon(context, &id, dry_run)?;
            TaskList::default()
        }
    };
    Ok(Reply::Operations(Box::new(list)))
}

/// Validates a client's new record, and makes it one of this node.
fn validate_new(
    daemon: &Daemon,
    operation: TaskRecord,
    asker: Asker,
) -> Result<TaskRecord, ErrorReport> {
    let mut new = store::own(daemon, operation);
    let records = store::records(&daemon.board);
    let is_known = records.iter().any(|record| record.id == new.id);
    if is_known
        || store::lock_path(daemon, &new.id).is_none()
        || !new.is_running()
        || new.needs_recovery()
    {
        let why = "it needs a new id, and must not have changed anything yet";
        return Err(Code::BadValue.error("the operation is not recorded", why));
    }
    new.pid = asker.pid;
    // Drop `--node THIS-NODE` from the recorded command, since after a failover it is resumed on the other node.
    if matches!(&new.command[..], [flag, node, ..] if flag == "--node" && *node == new.node) {
        new.command.drain(..2);
    }
    Ok(new)
}

/// Applies `changes` to a running task of this node. Changes on which a recovery depends must become durable, and newly
/// incomplete volumes must be known to the peer, before the client may go on.
fn update(context: TaskContext<'_>, id: &str, changes: &[TaskChange]) -> Result<(), ErrorReport> {
    use TaskChange::{Data, Incomplete, Step, Undo};
    let TaskContext { daemon, .. } = context;
    let records = store::records(&daemon.board);
    let own =
        (records.iter()).find(|it| it.id == id && it.node == daemon.name() && it.is_running());
    let own = own.ok_or_else(|| text::unknown(id))?;
    let has = |is_meant: fn(&TaskChange) -> bool| changes.iter().any(is_meant);
    // A conflicting task began while this host was unreachable. This one may still clean up and end, but not advance.
    if let Some(other) =
        preemptor(&records, id).filter(|_| has(|it| matches!(it, Step(_) | Incomplete(_))))
    {
        return Err(text::preempted(own, other));
    }
    let changes_lock = has(|it| matches!(it, Incomplete(_)));
    if changes_lock {
        check_primary(daemon, &own.resource)?;
    }
    let edit = store::applying(id, changes);
    match has(|it| matches!(it, Data(_) | Undo(_) | Incomplete(_))) {
        true => store::commit(daemon, edit)?,
        false => store::note(daemon, edit),
    }
    // A guest must not be frozen during a move. This check follows the record, so a move that begins later sees the
    // freeze and waits for it.
    let freezes =
        has(|it| matches!(it, Undo(all) if all.iter().any(|it| it.action == UndoAction::Thaw)));
    if freezes && !is_freezing(own) && is_changing_role(daemon, &own.resource) {
        store::note(daemon, store::applying(id, &[Undo(own.undo.clone())]));
        let what = format!("the guest of {} is not frozen", own.resource);
        return Err(
            Code::OrderUnderWay.error(what, "a command is moving, stopping or suspending it")
        );
    }
    if changes_lock {
        lock::enforce_all(daemon, context.shards);
        match lock::incomplete(&daemon.board, &own.resource) {
            Some(_) => reconcile::await_peer_knows_incomplete(context, &own.resource)?,
            // The volumes are complete again. Tell the peer now, not through the periodic sync, since the next command
            // may be a move.
            None => drop(reconcile::exchange(context)),
        }
    } else if is_midway(own)
        != (store::records(&daemon.board).iter()).any(|it| it.id == id && is_midway(it))
        && daemon.read(|board| reconcile::is_peer_seen(daemon, board))
    {
        // The task has just begun or finished changing things. Tell the peer now: if this host is lost, it must neither
        // overlook begun work nor advise repeating finished work.
        reconcile::exchange(context).ok();
    }
    Ok(())
}

/// Whether a command is moving or demoting the resource, or suspending its writes.
fn is_changing_role(daemon: &Daemon, name: &str) -> bool {
    let id = ResourceId::of_name(name);
    daemon.read(|board| !board.known(id).passage.is_free())
}

fn check_primary(daemon: &Daemon, name: &str) -> Result<(), ErrorReport> {
    if let Some(resource) = daemon.resources().named(name)
        && daemon
            .board
            .engine(&resource, |engine| engine.role == Role::Primary)
    {
        return Ok(());
    }
    let what = format!("{name} cannot be written on {}", daemon.name());
    Err(Code::NoPrimary
        .error(what, "this host is not its Primary")
        .next(format!(
            "run the command on the Primary: twinadm status {name}"
        )))
}

/// Gives up an interrupted task and its pending undo steps. Refuses a task that is running, or has left volumes half
/// written.
fn abandon(context: TaskContext<'_>, id: &str, dry_run: bool) -> Result<(), ErrorReport> {
    await_death(context, id);
    let mut result = Ok(());
    store::commit(context.daemon, |records| {
        match records.iter_mut().find(|record| record.id == id) {
            None => result = Err(text::unknown(id)),
            Some(record) if record.is_running() || !record.incomplete.is_empty() => {
                result = Err(text::not_abandoned(record));
            }
            Some(record) if record.is_unfinished() && !dry_run => {
                record.state = TaskState::Abandoned;
                record.undo.clear();
            }
            Some(_) => {}
        }
    })?;
    result
}

/// Brings the record `id` up to date. Only its own host sees that its process has died, and a process that was killed
/// keeps its lock for a moment.
fn await_death(context: TaskContext<'_>, id: &str) {
    let mut wait = Wait::new(Timeout::Brief.get() / 4);
    loop {
        store::reap(context.daemon);
        let records = store::records(&context.daemon.board);
        match records.iter().find(|record| record.id == id) {
            Some(record) if !record.is_running() => return,
            Some(record) if record.node == context.daemon.name() => {}
            Some(_) => drop(reconcile::pull(context)),
            None => return,
        }
        if wait.pause().is_err() {
            return;
        }
    }
}
