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

use twinblk_api::{Operation, OperationKind, UndoAction};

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

fn access(kind: &OperationKind) -> Access {
    use OperationKind as Kind;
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
fn excludes(one: &OperationKind, other: &OperationKind) -> bool {
    use Access::{Files, Layout, None, Read, Role, Write};
    let pair = [one, other];
    if pair.contains(&&OperationKind::Clone) && pair.contains(&&OperationKind::SnapshotRemove) {
        return true;
    }
    // Edits on both hosts at once would be a conflict.
    if pair == [&OperationKind::Set; 2] || pair == [&OperationKind::ReplaceNode; 2] {
        return true;
    }
    // There is one scratch resource.
    if pair == [&OperationKind::Qualify; 2] {
        return true;
    }
    let (one, other) = (access(one), access(other));
    match (one.min(other), one.max(other)) {
        (_, None) | (Write, Files) => false,
        (Layout | Write, _) => true,
        (Read | Files | Role | None, _) => false,
    }
}

/// Whether an operation of this kind would copy a half-written volume, or take one away from the operation that can
/// complete it.
fn needs_complete_volumes(kind: &OperationKind) -> bool {
    use OperationKind::{Backup, Protect, Release, Snapshot, VolumeDel};
    matches!(kind, VolumeDel | Snapshot | Backup | Protect | Release)
}

/// Whether the two may not run together. A process never excludes itself.
pub(crate) fn conflicts(one: &Operation, other: &Operation) -> bool {
    let is_same_process = one.node == other.node && one.pid.is_some() && one.pid == other.pid;
    let is_of_guest = |operation: &Operation| {
        matches!(
            operation.kind,
            OperationKind::Protect | OperationKind::Release
        )
    };
    let is_same_guest = is_of_guest(one)
        && is_of_guest(other)
        && !one.subject.is_empty()
        && one.subject == other.subject;
    // The recovery of a guest that was left paused does not wait for a backup to end.
    let unpauses = |operation: &Operation, beside: &Operation| {
        operation.is_recovery && is_of_guest(operation) && access(&beside.kind) == Access::Read
    };
    !is_same_process
        && !unpauses(one, other)
        && !unpauses(other, one)
        && (one.concerns(&other.resource) || is_same_guest)
        && excludes(&one.kind, &other.kind)
}

/// Whether the operation has frozen its guest's filesystems, or is about to.
pub fn is_freezing(operation: &Operation) -> bool {
    operation
        .undo
        .iter()
        .any(|undo| undo.action == UndoAction::Thaw)
}

/// The scratch resource that a `qualify` on either host has yet to remove. A user's resource with that name is none.
pub fn scratch_resource(records: &[Operation]) -> Option<&str> {
    let owes_removal = |it: &&Operation| it.kind == OperationKind::Qualify && !it.undo.is_empty();
    (records.iter().find(owes_removal)).map(|record| record.resource.as_str())
}

/// Whether a running operation needs the resource to stay on its Primary.
pub fn pins_primary(records: &[Operation], resource: &str) -> bool {
    obstacle(&Operation::new(OperationKind::Move, resource), records, &[]).is_some()
}

/// Whether the operation was interrupted between changes to disks or files that belong together.
pub fn is_half_done(operation: &Operation) -> bool {
    operation.is_interrupted() && is_midway(operation)
}

/// Whether the operation, running or interrupted, is between changes to disks or files that belong together.
pub fn is_midway(operation: &Operation) -> bool {
    // A restore may have created its resource, but not yet marked the volumes as incomplete.
    let may_leave_blank =
        operation.kind == OperationKind::Restore && operation.incomplete.is_empty();
    (operation.is_running() || operation.is_interrupted())
        && (access(&operation.kind) == Access::Layout || may_leave_blank)
        && (operation.step.is_some() || !operation.data.is_empty())
}

/// Why an operation may not begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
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
    new: &Operation,
    records: &'a [Operation],
    starting: &'a [Operation],
) -> Option<(Obstacle, &'a Operation)> {
    let running = |all: &'a [Operation]| {
        all.iter()
            .find(|other| other.is_running() && conflicts(new, other))
    };
    let incomplete = lock_of(records, &new.resource).filter(|_| needs_complete_volumes(&new.kind));
    (running(records).map(|other| (Obstacle::Running, other)))
        .or(incomplete.map(|other| (Obstacle::Incomplete, other)))
        .or(running(starting).map(|other| (Obstacle::Starting, other)))
}

/// The newest record that has left volumes of `resource` incomplete.
pub fn lock_of<'a>(records: &'a [Operation], resource: &str) -> Option<&'a Operation> {
    (records.iter()).rfind(|record| record.resource == resource && !record.incomplete.is_empty())
}

/// The conflicting operation, if any, that began while the host of the operation `id` was unreachable.
pub fn preemptor<'a>(records: &'a [Operation], id: &str) -> Option<&'a Operation> {
    (records.iter()).find(|record| record.preempts.iter().any(|preempted| preempted == id))
}
