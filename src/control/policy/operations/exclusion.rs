//! Which operations may run together on a resource.

use replicator::admin::{Operation, OperationKind, UndoAction};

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
        // It may take hours, during which the only copy needs its backups.
        Kind::ReplaceNode => Access::Files,
        Kind::Cleanup => Access::None,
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
    let (one, other) = (access(one), access(other));
    match (one.min(other), one.max(other)) {
        (_, None) | (Write, Files) => false,
        (Layout | Write, _) => true,
        (Read | Files | Role | None, _) => false,
    }
}

/// Whether it would copy a half-written volume, or take one away from the operation that can complete it.
fn needs_complete_volumes(kind: &OperationKind) -> bool {
    use OperationKind::{Backup, Protect, Release, Snapshot, VolumeDel};
    matches!(kind, VolumeDel | Snapshot | Backup | Protect | Release)
}

/// Whether the two may not run together. A process never excludes itself.
pub(crate) fn conflicts(one: &Operation, other: &Operation) -> bool {
    let is_same_process = one.node == other.node && one.pid.is_some() && one.pid == other.pid;
    let is_of_guest =
        |it: &Operation| matches!(it.kind, OperationKind::Protect | OperationKind::Release);
    let is_same_guest = is_of_guest(one)
        && is_of_guest(other)
        && !one.subject.is_empty()
        && one.subject == other.subject;
    // A guest that was left paused does not wait for the end of a backup.
    let unpauses = |it: &Operation, beside: &Operation| {
        it.is_recovery && is_of_guest(it) && access(&beside.kind) == Access::Read
    };
    !is_same_process
        && !unpauses(one, other)
        && !unpauses(other, one)
        && (one.concerns(&other.resource) || is_same_guest)
        && excludes(&one.kind, &other.kind)
}

/// Whether it has frozen its guest's filesystems, or is about to.
pub fn is_freezing(it: &Operation) -> bool {
    it.undo.iter().any(|it| it.action == UndoAction::Thaw)
}

/// Whether a running operation needs the resource to stay on its Primary.
pub fn pins_primary(records: &[Operation], resource: &str) -> bool {
    obstacle(&Operation::new(OperationKind::Move, resource), records, &[]).is_some()
}

/// Whether it was interrupted between changes to disks or files that belong together.
pub fn is_half_done(it: &Operation) -> bool {
    it.is_interrupted() && is_midway(it)
}

/// Whether it is between such changes, running or not.
pub fn is_midway(it: &Operation) -> bool {
    // It may have created its resource, and not locked it yet.
    let may_leave_blank = it.kind == OperationKind::Restore && it.incomplete.is_empty();
    (it.is_running() || it.is_interrupted())
        && (access(&it.kind) == Access::Layout || may_leave_blank)
        && (it.step.is_some() || !it.data.is_empty())
}

/// Why an operation may not begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// Another one runs.
    Running,
    /// Another one is announced, but not recorded. If that is being admitted, both back off.
    Starting,
    /// Another one has left volumes half written.
    Incomplete,
}

/// What keeps `new` from beginning, and the operation that causes it.
///
/// A node lists `new` as starting before it reads the peer's records and its `starting` ones, and until `new` is
/// recorded. So of two that begin at once, at least one sees the other.
pub fn obstacle<'a>(
    new: &Operation,
    records: &'a [Operation],
    starting: &'a [Operation],
) -> Option<(Obstacle, &'a Operation)> {
    let running =
        |all: &'a [Operation]| all.iter().find(|it| it.is_running() && conflicts(new, it));
    let incomplete = lock_of(records, &new.resource).filter(|_| needs_complete_volumes(&new.kind));
    (running(records).map(|it| (Obstacle::Running, it)))
        .or(incomplete.map(|it| (Obstacle::Incomplete, it)))
        .or(running(starting).map(|it| (Obstacle::Starting, it)))
}

/// The newest record that has left volumes of `resource` incomplete.
pub fn lock_of<'a>(records: &'a [Operation], resource: &str) -> Option<&'a Operation> {
    (records.iter()).rfind(|it| it.resource == resource && !it.incomplete.is_empty())
}

/// The operation that began while the host of the one with `id` was unreachable.
pub fn preemptor<'a>(records: &'a [Operation], id: &str) -> Option<&'a Operation> {
    (records.iter()).find(|it| it.preempts.iter().any(|it| it == id))
}
