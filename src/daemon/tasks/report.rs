//! Shows tasks in `status` and `events2`. A task, or operation, is a long change to a resource with a durable record.
//!
//! [`with_operations`] also adds the other sections that only a client's `status` has: workloads, compression, disk
//! speeds, network paths and durability. The *scratch resource* is a temporary one on which `twinadm qualify` stages
//! failures, so it is hidden from hooks and notifications.

use twinblk_api::{Event, EventKind, Status, TaskRecord};

use super::store;
use crate::report::status::compression::compression;
use crate::report::status::durability::durability;
use crate::report::status::path_quality;
use crate::report::status::power::{sort_in_start_order, workloads};
use crate::report::survival::{Candidate, unprotected};
use crate::state::board::Board;
use crate::state::daemon::Daemon;
use twinblk_policy::tasks::exclusion::scratch_resource;

/// The records of one resource, or of all.
pub(crate) fn records_of(board: &Board, resource: Option<&str>) -> Vec<TaskRecord> {
    let all = store::records(board);
    all.iter()
        .filter(|it| it.concerns(resource.unwrap_or_default()))
        .cloned()
        .collect()
}

/// Whether `resource` is the scratch resource of `qualify`, which no schedule, hook or notification is about.
pub(crate) fn is_scratch(board: &Board, resource: &str) -> bool {
    scratch_resource(&store::records(board)) == Some(resource)
}

/// The status without the scratch resource, whose failures are staged.
pub(crate) fn without_scratch(board: &Board, mut status: Status) -> Status {
    let records = store::records(board);
    let Some(name) = scratch_resource(&records) else {
        return status;
    };
    status.resources.retain(|resource| resource.name != name);
    let cluster = &mut status.cluster;
    cluster.without_file.retain(|it| it != name);
    let blockers = (cluster.other_nodes.iter_mut()).map(|it| &mut it.takeover_blockers);
    for problems in blockers.chain([&mut cluster.node_problems, &mut cluster.self_check]) {
        problems.retain(|it| it.resource.as_deref() != Some(name));
    }
    status
}

/// Adds the unfinished tasks, and the other sections that only clients get, to `status`.
pub(crate) fn with_operations(
    daemon: &Daemon,
    mut status: Status,
    resource: Option<&str>,
) -> Status {
    status.workloads = daemon.read(|board| workloads(board, &status));
    for workload in &mut status.workloads {
        workload.survival = daemon
            .resources()
            .named(&workload.resource)
            .and_then(|resource| {
                daemon.read(|board| Some(Candidate::of(daemon, board, &resource)?.survival()))
            });
    }
    if resource.is_none() {
        status.unprotected = daemon.read(|board| unprotected(daemon, board));
    }
    sort_in_start_order(&mut status.workloads, &daemon.resources().all());
    let configured = daemon.live().net.compression;
    status.compression = daemon.read(|board| compression(board, configured, &status));
    let disks = daemon.read(|board| board.disks.clone());
    status.disks = disks.unwrap_or_default().speeds_of(resource);
    status.paths = daemon.read(|board| path_quality::figures(daemon.config(), board));
    let allows_fua = daemon.live().disk.fua;
    status.durability = daemon.read(|board| durability(board, allows_fua, &status));
    status.operations = records_of(&daemon.board, resource);
    status.operations.retain(TaskRecord::is_unfinished);
    status
}

/// The `exists` events with which `events2` begins: one for each unfinished task.
pub(crate) fn existing(records: &[TaskRecord], unix_millis: u64) -> impl Iterator<Item = Event> {
    let unfinished = records.iter().filter(|record| record.is_unfinished());
    unfinished.map(move |it| event(EventKind::Exists, it, unix_millis))
}

/// The events that lead from the `old` records to the `new` ones. For `events2`, a task exists while it is unfinished,
/// and its `destroy` event says how it has ended.
pub(crate) fn changes(old: &[TaskRecord], new: &[TaskRecord], unix_millis: u64) -> Vec<Event> {
    use EventKind::{Change, Create, Destroy};
    let mut events = Vec::new();
    for discarded in old
        .iter()
        .filter(|it| it.is_unfinished() && new.iter().all(|new| new.id != it.id))
    {
        let mut event = event(Destroy, discarded, unix_millis);
        event.fields.retain(|it| it.0 != "state");
        events.push(event);
    }
    for now in new {
        let before = old.iter().find(|it| it.id == now.id);
        let is_same =
            before.is_some_and(|it| (&it.state, &it.incomplete) == (&now.state, &now.incomplete));
        let kinds: &[_] = match (before.map(TaskRecord::is_unfinished), now.is_unfinished()) {
            // The task began and ended between the two lists.
            (None, false) => &[Create, Destroy],
            (None | Some(false), true) => &[Create],
            (Some(true), false) => &[Destroy],
            (Some(true), true) if !is_same => &[Change],
            (Some(_), _) => &[],
        };
        events.extend(kinds.iter().map(|kind| event(*kind, now, unix_millis)));
    }
    events
}

/// The `events2` line for a task.
fn event(event: EventKind, record: &TaskRecord, unix_millis: u64) -> Event {
    let volumes: Vec<_> = record.incomplete.iter().map(u16::to_string).collect();
    let volumes = volumes.join(",");
    let fields = [
        (
            "name",
            if record.resource.is_empty() {
                "all"
            } else {
                &record.resource
            },
        ),
        ("task", &record.id),
        ("kind", record.kind.word()),
        ("node", &record.node),
        ("state", record.state.word()),
        (
            "incomplete",
            if volumes.is_empty() { "none" } else { &volumes },
        ),
    ];
    // The name of a resource that does not exist yet is not validated.
    let word = |value: &str| value.replace(|letter: char| !letter.is_ascii_graphic(), "?");
    let progress = record
        .progress
        .iter()
        .flat_map(|it| [("done", it.done_bytes), ("total", it.total_bytes)]);
    Event {
        unix_millis,
        event,
        object: "operation".to_owned(),
        fields: fields
            .map(|(name, value)| (name.to_owned(), word(value)))
            .into(),
        statistics: progress
            .map(|(name, bytes)| (name.to_owned(), bytes.to_string()))
            .collect(),
    }
}
