//! Words the refusals and the `status` problems that are about tasks.
//!
//! A task is a long change to a resource, such as a restore, and a [`TaskRecord`] is its durable record. A parameter
//! `lock` is the record of a task that has left volumes half written, and so keeps clients away from them.

use twinblk_api::text::quoted;
use twinblk_api::{
    Code, ErrorReport, Problem, Severity, TaskKind, TaskRecord, UndoAction, rfc3339_seconds,
};

use super::cancel::Cause;
use super::running::{is_backup, is_run_by_daemon};
use twinblk_policy::tasks::exclusion::{incomplete_volumes_record, is_half_done};

pub(super) fn name(record: &TaskRecord) -> String {
    format!("{} on {} (task {})", title(record), record.node, record.id)
}

fn title(record: &TaskRecord) -> String {
    match record.resource.as_str() {
        "" => format!("the {}", record.kind.word()),
        resource => format!("the {} of {resource}", record.kind.word()),
    }
}

/// The refusal of `new`, because the conflicting task `other` is running.
pub(super) fn excluded(new: &TaskRecord, other: &TaskRecord) -> ErrorReport {
    let what = format!("{} cannot begin now", title(new));
    let why = format!("{} is running: {}", name(other), other.command_line());
    let report = Code::TaskRunning
        .error(what, why)
        .next("run the command again when that has ended: twinadm tasks shows how far it is");
    let report = report.steps(how_to_stop(other));
    match new.resource.is_empty() {
        true => report.next("or name another resource in the command"),
        false => report,
    }
}

/// The refusal of a move, because the task `by` has frozen the guest's filesystems.
pub(super) fn still_frozen(by: &TaskRecord) -> ErrorReport {
    let why = format!("{} has frozen its guest's filesystems", name(by));
    let next = match by.is_running() {
        true => "run the command again in a moment".to_owned(),
        false => format!(
            "repair the guest's agent, or give up the thaw: twinadm tasks --abandon {}",
            by.id
        ),
    };
    Code::TaskRunning
        .error(format!("{} is not moved", by.resource), why)
        .next(next)
}

fn how_to_stop(record: &TaskRecord) -> Option<String> {
    let has_process = !is_run_by_daemon(record) && record.pid.is_some();
    has_process.then(|| format!("to end it: twinadm tasks --cancel {}", record.id))
}

pub(super) fn cancelled(cause: Cause) -> &'static str {
    match cause {
        Cause::Operator => "it was cancelled",
        Cause::Start => "it was cancelled, since it kept a guest or service from starting",
        Cause::ClusterStop(_) => "it was cancelled by cluster stop",
        Cause::HostShutdown => "it was cancelled, since its host shut down",
        Cause::DaemonExit => "it was cancelled, since its daemon stopped",
    }
}

pub(super) fn left_in_kernel(record: &TaskRecord) -> String {
    format!(
        "{} is killed, but its process waits in the kernel; it keeps its files open until their storage answers",
        name(record)
    )
}

pub(super) fn survives(record: &TaskRecord) -> ErrorReport {
    let what = format!("{} is not cancelled", name(record));
    let why =
        "the daemon cannot see or kill its processes: they belong to another user or container";
    Code::TaskNotCancelled.error(what, why).next(format!(
        "on {}, end this command: {}",
        record.node,
        record.command_line()
    ))
}

pub(super) fn run_by_daemon(record: &TaskRecord) -> ErrorReport {
    let what = format!("{} is not cancelled", name(record));
    let why = "it is a single step of the daemon, which cannot be left half done";
    Code::TaskNotCancelled.error(what, why).next(format!(
        "if it does not end, check the disks, LVM and libvirt on {}",
        record.node
    ))
}

/// The refusal to continue `own`, because the conflicting task `other` began while its host was unreachable.
pub(super) fn preempted(own: &TaskRecord, other: &TaskRecord) -> ErrorReport {
    let what = format!("{} cannot continue", title(own));
    let why = format!("{} began while {} was unreachable", name(other), own.node);
    Code::TaskRunning
        .error(what, why)
        .next("check `twinadm tasks`, then run the command again")
}

pub(super) fn half_written(new: &TaskRecord, lock: &TaskRecord) -> ErrorReport {
    incomplete(format!("{} cannot begin now", title(new)), lock)
}

fn incomplete(what: String, lock: &TaskRecord) -> ErrorReport {
    let why = format!("{} has left {} half written", name(lock), volumes(lock));
    Code::VolumesIncomplete
        .error(what, why)
        .steps(ways_to_complete(lock))
}

pub(super) fn not_abandoned(record: &TaskRecord) -> ErrorReport {
    let what = format!("task {} cannot be abandoned", record.id);
    if !record.is_running() {
        return incomplete(what, record);
    }
    let report = Code::TaskRunning.error(what, "it is running");
    report.steps(how_to_stop(record))
}

pub(super) fn unknown(id: &str) -> ErrorReport {
    Code::NoSuchTask.error(
        format!("there is no task {id}"),
        "this node has no such record",
    )
}

fn volumes(lock: &TaskRecord) -> String {
    let names = lock
        .incomplete
        .iter()
        .map(|it| format!("{}/{it}", lock.resource));
    names.collect::<Vec<_>>().join(", ")
}

/// The advice for half-written volumes. If their task has ended well, only this host's replica still lacks the new
/// content.
fn ways_to_complete(lock: &TaskRecord) -> impl Iterator<Item = String> {
    let command = lock.command_line();
    let first = match lock.kind {
        _ if lock.is_running() => "wait for it: twinadm tasks".to_owned(),
        _ if !lock.is_interrupted() => {
            format!("wait for the resync: twinadm wait-sync {}", lock.resource)
        }
        _ if lock.command.is_empty() => "repeat the restore or rollback on the Primary".to_owned(),
        TaskKind::Rollback => {
            format!("wait; to see why it does not end, on the Primary: {command}")
        }
        _ => format!("finish it, on the Primary: {command}"),
    };
    let second = "or replace it by another snapshot or a backup".to_owned();
    let (resource, node) = (&lock.resource, &lock.node);
    let move_back = (lock.is_interrupted() && lock.kind == TaskKind::Rollback)
        .then(|| format!("if only {node} has that snapshot: twinadm move {resource} {node}"));
    [first]
        .into_iter()
        .chain(move_back)
        .chain(lock.is_interrupted().then_some(second))
}

/// The warnings of `status` on `node`: half-written volumes, pending undo steps, and interrupted or stalled tasks.
pub(super) fn problems(node: &str, records: &[TaskRecord]) -> Vec<Problem> {
    let unfinished = || records.iter().filter(|record| record.needs_recovery());
    let locks = unfinished().filter(|it| {
        incomplete_volumes_record(records, &it.resource).is_some_and(|lock| lock.id == it.id)
    });
    let own = unfinished().filter(|it| it.node == node && !it.is_running());
    locks
        .map(locked)
        .chain(own.filter_map(not_undone))
        .chain(records.iter().filter(|it| is_half_done(it)).map(half_done))
        .chain(records.iter().filter_map(stalled))
        .collect()
}

/// The warning about a stalled task; `None` if it is not stalled. The text names the start of the stall and not its
/// length, so that it stays the same while the stall lasts.
pub(super) fn stalled(task: &TaskRecord) -> Option<Problem> {
    let since = task
        .stalled_since_unix_millis
        .filter(|_| task.is_running())?;
    let step = task
        .step
        .as_ref()
        .map(|step| format!(", in the step: {step}"));
    let (node, since, step) = (&task.node, rfc3339_seconds(since), step.unwrap_or_default());
    let check = match is_backup(task) || task.kind == TaskKind::Restore {
        true => format!("check the filesystem of the backups on {node}, and its server"),
        false => format!("check the disks, LVM and libvirt on {node}"),
    };
    let problem = Problem::new(
        Code::TaskStalled,
        format!("{} makes no progress", name(task)),
    )
    .why(format!("it has hung or been suspended since {since}{step}"))
    .steps(
        [format!("{check}; the task continues once they answer")]
            .into_iter()
            .chain(how_to_stop(task)),
    );
    Some(match task.resource.as_str() {
        "" => problem,
        resource => problem.about(resource),
    })
}

fn half_done(record: &TaskRecord) -> Problem {
    // The interruption may have been a failover, and some kinds of tasks are resumed on the new Primary.
    let host = match record.kind.follows_primary() {
        true => format!("the Primary ({}, if there is none)", record.node),
        false => record.node.clone(),
    };
    Problem::new(
        Code::TaskInterrupted,
        format!("{} was interrupted", name(record)),
    )
    .why("it may have made only some of its changes")
    .steps([
        format!("finish it, on {host}: twinadm tasks --resume {}", record.id),
        format!(
            "or leave it as it is: twinadm tasks --abandon {}",
            record.id
        ),
    ])
    .about(&record.resource)
}

fn locked(lock: &TaskRecord) -> Problem {
    let resource = &lock.resource;
    let what = match lock.kind {
        TaskKind::Rollback => format!("{resource} is being rolled back"),
        _ => format!("the content of {resource} is being replaced"),
    };
    let (severity, effect) = match lock.is_running() || lock.is_interrupted() {
        true => (Severity::Critical, "so no guest or client can use it"),
        // The Primary has all of the new content, and serves it.
        false => (Severity::Warning, "so this host cannot take over"),
    };
    Problem {
        severity,
        ..Problem::new(Code::BeingReplaced, what)
            .why(format!("{} may be half written, {effect}", volumes(lock)))
            .steps(ways_to_complete(lock))
            .about(resource)
    }
}

/// The warning that an ended task has left something behind: a frozen or paused guest, or the temporary (*scratch*)
/// resource on which `twinadm qualify` tests the hosts.
fn not_undone(record: &TaskRecord) -> Option<Problem> {
    let (undo, resource) = (record.undo.first()?, &record.resource);
    let cause = record
        .error
        .as_deref()
        .unwrap_or("a command was interrupted");
    if record.kind == TaskKind::Qualify {
        // The problem names no resource, since problems about the scratch resource are hidden from reports.
        let what = format!("the scratch resource {resource} is not removed yet");
        let problem = Problem::new(Code::ScratchLeft, what).why(cause).steps([
            "bring both hosts back; the daemon keeps trying".to_owned(),
            format!(
                "or leave it as it is: twinadm tasks --abandon {}",
                record.id
            ),
        ]);
        return Some(problem);
    }
    let problem = match undo.action {
        UndoAction::Thaw => {
            let domain = &undo.target;
            let what = format!("the filesystems of {domain} may still be frozen: {cause}");
            Problem::new(Code::GuestFrozen, what).steps([format!(
                "check the agent in the guest; this is repeated automatically: virsh domfsthaw {}",
                quoted(domain)
            )])
        }
        _ => Problem::new(
            Code::GuestLeftPaused,
            format!("the guest of {resource} may still be paused: {cause}"),
        )
        .steps(["the daemon keeps trying to resume it: twinadm tasks"]),
    };
    Some(problem.about(resource))
}

#[cfg(test)]
mod tests {
    use twinblk_api::TaskState;

    use super::*;

    #[test]
    fn a_half_written_volume_is_critical_until_the_primary_has_all_of_it() {
        for (state, severity) in [
            (TaskState::Running, Severity::Critical),
            (TaskState::Interrupted, Severity::Critical),
            (TaskState::Done, Severity::Warning),
        ] {
            let mut restore = TaskRecord::new(TaskKind::Restore, "web");
            (restore.state, restore.incomplete) = (state, vec![0]);
            assert_eq!(locked(&restore).severity, severity);
        }
    }
}
