//! How one node's list of records changes. The list is in the order in which the node learned of them.

use replicator::admin::{Operation, OperationChange, OperationKind, OperationState, UndoAction};

use super::exclusion::{conflicts, is_half_done};

/// How many records a node keeps of its own operations that have left no state behind.
pub(super) const HISTORY_MAX: usize = 64;

/// Records an operation that has no obstacle.
pub fn begin(records: &mut Vec<Operation>, mut new: Operation) {
    let may_live =
        |it: &&Operation| it.node != new.node && it.is_interrupted() && conflicts(&new, it);
    new.preempts = records
        .iter()
        .filter(may_live)
        .map(|it| it.id.clone())
        .collect();
    records.push(new);
}

/// Applies a change to the record with `id`.
pub fn apply(records: &mut Vec<Operation>, id: &str, change: &OperationChange, unix_millis: u64) {
    let Some(mut at) = records.iter().position(|it| it.id == id) else {
        return;
    };
    let mut own = records.remove(at);
    match change {
        OperationChange::TakeOver => records.iter_mut().for_each(|it| take_over(&mut own, it)),
        OperationChange::Step(step) => (own.step, own.progress) = (Some(step.clone()), None),
        OperationChange::Progress(progress) => own.progress = Some(*progress),
        OperationChange::Data(data) => own.data.clone_from(data),
        OperationChange::Undo(undo) => own.undo.clone_from(undo),
        OperationChange::Incomplete(volumes) => {
            complete(records, &own.resource);
            own.incomplete.clone_from(volumes);
        }
        OperationChange::End(state, error) => {
            own.state = match own.needs_recovery() {
                true => OperationState::Interrupted,
                false => state.clone(),
            };
            (own.error, own.ended_unix_millis) = (error.clone(), Some(unix_millis));
            if !own.is_interrupted() {
                own.data.clear();
            }
            // However long it ran, it is the newest entry of the history.
            at = records.len();
        }
        OperationChange::Discard if !own.needs_recovery() => return,
        _ => {}
    }
    records.insert(at, own);
}

/// Whether repeating `earlier` would destroy what `new` creates.
fn reverses(new: &Operation, earlier: &Operation) -> bool {
    use OperationKind::{Create, Protect, Remove, Restore};
    matches!(
        (&new.kind, &earlier.kind),
        (Create | Protect | Restore, Remove)
    ) && new.resource == earlier.resource
}

fn take_over(new: &mut Operation, earlier: &mut Operation) {
    if earlier.is_interrupted() && reverses(new, earlier) {
        earlier.state = OperationState::Abandoned;
    }
    if !new.resumes(earlier) {
        return;
    }
    if earlier.node == new.node {
        // The daemon goes on thawing or resuming, however long the new operation takes.
        new.undo.extend(
            earlier
                .undo
                .extract_if(.., |it| it.action == UndoAction::Recover),
        );
    }
    if earlier.is_interrupted() {
        earlier.state = OperationState::Resumed;
    }
}

/// Notes that the running operations which `is_dead` selects have lost their process.
pub fn interrupt(records: &mut [Operation], is_dead: impl Fn(&Operation) -> bool) {
    for record in records
        .iter_mut()
        .filter(|it| it.is_running() && is_dead(it))
    {
        record.state = OperationState::Interrupted;
    }
}

/// Notes that no volume of `resource` is half written.
pub(crate) fn complete(records: &mut [Operation], resource: &str) {
    for record in records.iter_mut().filter(|it| it.resource == resource) {
        record.incomplete.clear();
    }
}

/// Turns the records of a removed resource into history, so that the next one with its name inherits nothing. The removal
/// itself may have steps left.
pub fn forget(records: &mut [Operation], resource: &str) {
    complete(records, resource);
    for record in records.iter_mut().filter(|it| {
        it.resource == resource && it.is_interrupted() && it.kind != OperationKind::Remove
    }) {
        record.state = OperationState::Abandoned;
    }
}

/// Drops the oldest history of `node`. Its peer follows at the next merge.
pub fn prune(records: &mut Vec<Operation>, node: &str) {
    let is_history = |it: &Operation| {
        let has_state =
            it.needs_recovery() || is_half_done(it) || it.is_interrupted() && !it.data.is_empty();
        it.node == node && !it.is_running() && !has_state
    };
    let mut left = records.iter().filter(|it| is_history(it)).count();
    records.retain(|it| {
        let is_dropped = left > HISTORY_MAX && is_history(it);
        left -= usize::from(is_dropped);
        !is_dropped
    });
}

/// Records an operation of an older version in the place of those that it resumes.
pub fn import(records: &mut Vec<Operation>, mut new: Operation) {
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

/// Notes that an older version has finished writing `resource`.
pub fn finish_imported(records: &mut [Operation], resource: &str) {
    for record in records.iter_mut().filter(|it| it.resource == resource) {
        if record.is_interrupted() && !record.incomplete.is_empty() {
            record.state = OperationState::Done;
        }
        record.incomplete.clear();
    }
}
