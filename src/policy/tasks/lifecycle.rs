//! Updates one node's records of *operations*: administrative tasks of several steps, such as a resize, a backup or a
//! restore.
//!
//! The records let a task be resumed or cleaned up after its process dies. For example, a restore lists the volumes
//! that it overwrites as *incomplete*. If it is killed, its record becomes *interrupted* and keeps those volumes
//! locked, until a second restore takes the record over and completes them. A record's *undo* list holds pending
//! clean-up, such as thawing a guest. Records without such state are only history, which is bounded.
//!
//! The list has the records of both nodes, in the order in which this node learned of them.
//!
//! A record's `data` is what the command has saved in order to resume. A task *resumes* an earlier one if it continues,
//! reverses or overwrites the same work, and *needs recovery* while clean-up or incomplete volumes are pending.

use twinblk_api::{TaskChange, TaskKind, TaskRecord, TaskState, UndoAction};

use super::exclusion::{conflicts, is_half_done};

/// How many records a node keeps of its own operations that have left no state behind.
pub(super) const HISTORY_MAX: usize = 64;

/// For how long after a task was [found finished](finish) the next one of its kind counts as its repetition.
const REPETITION_MILLIS: u64 = 3_600_000;

/// Records an operation that was admitted. It notes the conflicting operations of the other node that it preempts:
/// these count as interrupted, but may still run on an unreachable host.
pub fn begin(records: &mut Vec<TaskRecord>, mut new: TaskRecord) {
    let may_still_run = |record: &&TaskRecord| {
        record.node != new.node && record.is_interrupted() && conflicts(&new, record)
    };
    new.preempts = records
        .iter()
        .filter(may_still_run)
        .map(|record| record.id.clone())
        .collect();
    records.push(new);
}

/// Applies a change to the record with `id`.
pub fn apply(records: &mut Vec<TaskRecord>, id: &str, change: &TaskChange, unix_millis: u64) {
    let Some(mut at) = records.iter().position(|record| record.id == id) else {
        return;
    };
    let mut own = records.remove(at);
    match change {
        TaskChange::TakeOver => records
            .iter_mut()
            .for_each(|earlier| take_over(&mut own, earlier)),
        TaskChange::Step(step) => (own.step, own.progress) = (Some(step.clone()), None),
        // Ignore a report without new bytes, which would only change the mean rate.
        TaskChange::Progress(new)
            if own.progress.is_some_and(|old| {
                (old.done_bytes, old.total_bytes) == (new.done_bytes, new.total_bytes)
            }) => {}
        TaskChange::Progress(progress) => own.progress = Some(*progress),
        TaskChange::Data(data) => own.data.clone_from(data),
        TaskChange::Undo(undo) => own.undo.clone_from(undo),
        TaskChange::Incomplete(volumes) => {
            // This record takes over the lock on the volumes from all earlier ones.
            complete(records, &own.resource);
            own.incomplete.clone_from(volumes);
        }
        TaskChange::End(state, error) => {
            own.state = match own.needs_recovery() {
                true => TaskState::Interrupted,
                false => state.clone(),
            };
            (own.error, own.ended_unix_millis) = (error.clone(), Some(unix_millis));
            (own.stalled_since_unix_millis, own.waiting_for) = (None, None);
            if !own.is_interrupted() {
                own.data.clear();
            }
            // However long it ran, it is the newest entry of the history.
            at = records.len();
        }
        TaskChange::Discard if !own.needs_recovery() => return,
        _ => {}
    }
    records.insert(at, own);
}

/// Whether repeating `earlier` would destroy what `new` creates.
fn reverses(new: &TaskRecord, earlier: &TaskRecord) -> bool {
    use TaskKind::{Create, Protect, Remove, Restore};
    matches!(
        (&new.kind, &earlier.kind),
        (Create | Protect | Restore, Remove)
    ) && new.resource == earlier.resource
}

/// Closes the record `earlier` if `new` resumes or reverses it. On the same node, `new` inherits its pending recovery.
fn take_over(new: &mut TaskRecord, earlier: &mut TaskRecord) {
    if earlier.is_interrupted() && reverses(new, earlier) {
        earlier.state = TaskState::Abandoned;
    }
    if !new.resumes(earlier) {
        return;
    }
    if earlier.node == new.node {
        // The other undo actions stay, so that the daemon keeps trying to thaw or resume the guest, however long the
        // new operation takes.
        new.undo.extend(
            earlier
                .undo
                .extract_if(.., |undo| undo.action == UndoAction::Recover),
        );
    }
    if earlier.is_interrupted() {
        earlier.state = TaskState::Resumed;
    }
}

/// Whether the operation is interrupted, and the state of the cluster could show that it has in fact reached its goal.
/// That is impossible for an operation that copies data, such as a backup.
pub fn awaits_goal(record: &TaskRecord) -> bool {
    use TaskKind::{Backup, Cleanup, Clone, Other, Qualify, Restore, Rollback};
    record.is_interrupted()
        && !record.needs_recovery()
        && !matches!(
            record.kind,
            Backup | Restore | Rollback | Clone | Qualify | Cleanup | Other(_)
        )
}

/// Closes an interrupted operation whose goal holds.
pub fn finish(record: &mut TaskRecord, unix_millis: Option<u64>) {
    use TaskKind::{Remove, ReplaceDisk, VolumeAdd};
    // An operator who has not seen `volume add --size` end repeats it, and must not get a second volume. So the record
    // keeps its data for the repetition.
    if !matches!(record.kind, VolumeAdd | ReplaceDisk | Remove) {
        record.data.clear();
    }
    record.error = None;
    (record.state, record.ended_unix_millis) = (TaskState::Done, unix_millis);
}

/// The operation that was [found finished](finish), if `new` may be its repetition, and so needs its data.
pub fn repeated<'a>(records: &'a [TaskRecord], new: &TaskRecord) -> Option<&'a TaskRecord> {
    let has_begun = |record: &TaskRecord| record.state == TaskState::Done || record.step.is_some();
    let last = records
        .iter()
        .rfind(|record| new.resumes(record) && has_begun(record))?;
    let age = new
        .started_unix_millis
        .saturating_sub(last.ended_unix_millis?);
    (last.state == TaskState::Done && !last.data.is_empty() && age < REPETITION_MILLIS)
        .then_some(last)
}

/// Marks as interrupted each running operation for which `is_dead` says that its process is gone.
pub fn interrupt(records: &mut [TaskRecord], is_dead: impl Fn(&TaskRecord) -> bool) {
    for record in records
        .iter_mut()
        .filter(|record| record.is_running() && is_dead(record))
    {
        record.state = TaskState::Interrupted;
    }
}

/// Notes that no volume of `resource` is half written.
pub(crate) fn complete(records: &mut [TaskRecord], resource: &str) {
    for record in records
        .iter_mut()
        .filter(|record| record.resource == resource)
    {
        record.incomplete.clear();
    }
}

/// Turns the records of a removed resource into history, so that the next one with its name inherits nothing. The
/// removal itself may have steps left.
pub fn forget(records: &mut [TaskRecord], resource: &str) {
    complete(records, resource);
    for record in records.iter_mut().filter(|record| {
        record.resource == resource && record.is_interrupted() && record.kind != TaskKind::Remove
    }) {
        record.state = TaskState::Abandoned;
    }
}

/// Drops the oldest history of `node`. Its peer follows at the next merge.
pub fn prune(records: &mut Vec<TaskRecord>, node: &str) {
    let is_history = |record: &TaskRecord| {
        let has_state = record.needs_recovery()
            || is_half_done(record)
            || record.is_interrupted() && !record.data.is_empty();
        record.node == node && !record.is_running() && !has_state
    };
    let mut left = records.iter().filter(|record| is_history(record)).count();
    records.retain(|record| {
        let is_dropped = left > HISTORY_MAX && is_history(record);
        left -= usize::from(is_dropped);
        !is_dropped
    });
}

/// Records an operation that was started by an older version of twinblk. It takes over the records that it resumes,
/// with their incomplete volumes.
pub fn import(records: &mut Vec<TaskRecord>, mut new: TaskRecord) {
    for earlier in records.iter_mut() {
        take_over(&mut new, earlier);
        if new.resumes(earlier) {
            new.incomplete.append(&mut earlier.incomplete);
        }
    }
    new.incomplete.sort_unstable();
    new.incomplete.dedup();
    records.push(new);
}

/// Notes that an older version of twinblk has finished writing the volumes of `resource`.
pub fn finish_imported(records: &mut [TaskRecord], resource: &str) {
    for record in records
        .iter_mut()
        .filter(|record| record.resource == resource)
    {
        if record.is_interrupted() && !record.incomplete.is_empty() {
            record.state = TaskState::Done;
        }
        record.incomplete.clear();
    }
}
