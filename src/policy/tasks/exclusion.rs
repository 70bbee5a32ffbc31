//! Decides which *operations* (administrative tasks such as a resize, a backup or a restore) may run at the same time
//! on a resource.
//!
//! For example, two backups may run together, but a backup during a restore would copy a half-written volume. Each kind
//! of operation has an [`Access`] class, and [`excludes`] is the conflict table for those classes. [`obstacle`] applies
//! it to the records of both nodes before an operation begins.
//!
//! An operation is *interrupted* if it stopped before its work was finished, for example because its process died. If
//! it was overwriting volumes, its record lists them as *incomplete*. That acts as a lock until they are written
//! completely.

use twinblk_api::{TaskKind, TaskRecord, UndoAction};

/// What an operation does to its resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Access {
    /// Changes which volumes exist, their sizes and disks, or the guest's disks.
    Layout,
    /// Overwrites the volumes.
    Write,
    /// Copies the volumes, or works on such copies.
    Read,
    /// Distributes the configuration files.
    Files,
    /// Changes the Primary.
    Role,
    None,
}

fn access(kind: &TaskKind) -> Access {
    use TaskKind as Kind;
    match kind {
        Kind::Rollback | Kind::Restore => Access::Write,
        Kind::Snapshot | Kind::SnapshotRemove | Kind::Clone | Kind::Backup => Access::Read,
        Kind::Apply | Kind::Set => Access::Files,
        Kind::Move => Access::Role,
        // Replacing a node may take hours, during which backups of the only copy must remain possible.
        Kind::ReplaceNode => Access::Files,
        // The verbs that `qualify` runs are operations of their own.
        Kind::Cleanup | Kind::Qualify => Access::None,
        // The strictest access also suits the kinds of later versions.
        _ => Access::Layout,
    }
}

/// The exclusion table.
fn excludes(one: &TaskKind, other: &TaskKind) -> bool {
    use Access::{Files, Layout, None, Read, Role, Write};
    let pair = [one, other];
    // A clone may be reading the snapshot that would be removed.
    if pair.contains(&&TaskKind::Clone) && pair.contains(&&TaskKind::SnapshotRemove) {
        return true;
    }
    // `set` and `node replace` edit the configuration files. Two at once could leave the hosts with conflicting edits.
    if pair == [&TaskKind::Set; 2] || pair == [&TaskKind::ReplaceNode; 2] {
        return true;
    }
    // `qualify` tests the cluster on a scratch resource, of which there is only one.
    if pair == [&TaskKind::Qualify; 2] {
        return true;
    }
    // The pair is sorted in the order of `Access`. `Layout` and `Write` exclude every class but `None`, except that
    // a write may run beside `Files`. The remaining classes do not conflict.
    let (one, other) = (access(one), access(other));
    match (one.min(other), one.max(other)) {
        (_, None) | (Write, Files) => false,
        (Layout | Write, _) => true,
        (Read | Files | Role | None, _) => false,
    }
}

/// Whether an operation of this kind would copy a half-written volume, or take one away from the operation that can
/// complete it.
fn needs_complete_volumes(kind: &TaskKind) -> bool {
    use TaskKind::{Backup, Protect, Release, Snapshot, VolumeDel};
    matches!(kind, VolumeDel | Snapshot | Backup | Protect | Release)
}

/// Whether the two may not run together. A process never excludes itself.
pub(crate) fn conflicts(one: &TaskRecord, other: &TaskRecord) -> bool {
    let is_same_process = one.node == other.node && one.pid.is_some() && one.pid == other.pid;
    let is_of_guest =
        |operation: &TaskRecord| matches!(operation.kind, TaskKind::Protect | TaskKind::Release);
    // `Protect` moves a guest's disk onto a volume, and `Release` moves it off. Their `subject` names that disk, so two
    // of them on one disk conflict even if their resources differ.
    let is_same_guest = is_of_guest(one)
        && is_of_guest(other)
        && !one.subject.is_empty()
        && one.subject == other.subject;
    // The recovery of a guest that was left paused does not wait for a backup to end.
    let is_recovery_beside_reader = |operation: &TaskRecord, beside: &TaskRecord| {
        operation.is_recovery && is_of_guest(operation) && access(&beside.kind) == Access::Read
    };
    !is_same_process
        && !is_recovery_beside_reader(one, other)
        && !is_recovery_beside_reader(other, one)
        && (one.concerns(&other.resource) || is_same_guest)
        && excludes(&one.kind, &other.kind)
}

/// Whether the operation has frozen its guest's filesystems, or is about to.
pub fn is_freezing(operation: &TaskRecord) -> bool {
    operation
        .undo
        .iter()
        .any(|undo| undo.action == UndoAction::Thaw)
}

/// The scratch resource that a `qualify` on either host has yet to remove. It is found by the task's pending clean-up,
/// so that a user's resource of the same name is not mistaken for it.
pub fn scratch_resource(records: &[TaskRecord]) -> Option<&str> {
    let owes_removal = |it: &&TaskRecord| it.kind == TaskKind::Qualify && !it.undo.is_empty();
    (records.iter().find(owes_removal)).map(|record| record.resource.as_str())
}

/// Whether a running operation needs the resource to stay on its Primary.
pub fn pins_primary(records: &[TaskRecord], resource: &str) -> bool {
    obstacle(&TaskRecord::new(TaskKind::Move, resource), records, &[]).is_some()
}

/// Whether the operation was interrupted between changes to disks or files that belong together.
pub fn is_half_done(operation: &TaskRecord) -> bool {
    operation.is_interrupted() && is_midway(operation)
}

/// Whether the operation, running or interrupted, is between changes to disks or files that belong together.
pub fn is_midway(operation: &TaskRecord) -> bool {
    // A restore may have created its resource, but not yet marked the volumes as incomplete.
    let may_leave_blank = operation.kind == TaskKind::Restore && operation.incomplete.is_empty();
    // An operation that has recorded neither a step nor data has changed nothing yet.
    (operation.is_running() || operation.is_interrupted())
        && (access(&operation.kind) == Access::Layout || may_leave_blank)
        && (operation.step.is_some() || !operation.data.is_empty())
}

/// Why an operation may not begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskBlocker {
    /// A conflicting operation runs.
    Running,
    /// A conflicting operation is announced, but not recorded yet. If both are being admitted at once, both back off.
    Starting,
    /// Another operation has left volumes half written.
    Incomplete,
}

/// Why `new` may not begin, and the operation that is the cause; `None` if it may.
///
/// A node announces `new` as starting before it reads the peer's `records` and `starting` operations, and until `new`
/// is recorded. So of two operations that begin at once, at least one sees the other.
pub fn obstacle<'a>(
    new: &TaskRecord,
    records: &'a [TaskRecord],
    starting: &'a [TaskRecord],
) -> Option<(TaskBlocker, &'a TaskRecord)> {
    let running = |all: &'a [TaskRecord]| {
        all.iter()
            .find(|other| other.is_running() && conflicts(new, other))
    };
    let incomplete = incomplete_volumes_record(records, &new.resource)
        .filter(|_| needs_complete_volumes(&new.kind));
    (running(records).map(|other| (TaskBlocker::Running, other)))
        .or(incomplete.map(|other| (TaskBlocker::Incomplete, other)))
        .or(running(starting).map(|other| (TaskBlocker::Starting, other)))
}

/// The newest record that has left volumes of `resource` incomplete.
pub fn incomplete_volumes_record<'a>(
    records: &'a [TaskRecord],
    resource: &str,
) -> Option<&'a TaskRecord> {
    (records.iter()).rfind(|record| record.resource == resource && !record.incomplete.is_empty())
}

/// The conflicting operation, if any, that began while the host of the operation `id` was unreachable.
pub fn preemptor<'a>(records: &'a [TaskRecord], id: &str) -> Option<&'a TaskRecord> {
    (records.iter()).find(|record| record.preempts.iter().any(|preempted| preempted == id))
}
