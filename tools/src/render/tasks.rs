//! Formats *tasks* for `twinadm tasks` and `status`. A task, also called an operation, is a long command of which the
//! daemon keeps a record. It is *interrupted* if its process ended before its work was done; its lines then say how to
//! finish it. The column alignment in [`table`] is used by other commands, too.

use twinblk_api::text::{duration, printable, resync_line};
use twinblk_api::{ResyncStatus, TaskRecord, rfc3339_seconds};

const HEAD: [&str; 7] = [
    "TASK", "KIND", "RESOURCE", "NODE", "STATE", "STARTED", "TIME",
];

/// A table of operations. Unfinished and failed ones have details below their row, and with `verbose` all do.
pub(crate) fn tasks_text(operations: &[TaskRecord], unix_millis: u64, verbose: bool) -> String {
    let rows = (operations.iter()).map(|task| (row(task, unix_millis), details(task, verbose)));
    table(HEAD, rows)
}

/// Aligns the cells. Each row may have further lines below it.
pub(crate) fn table<const N: usize>(
    head: [&str; N],
    body: impl Iterator<Item = ([String; N], Vec<String>)>,
) -> String {
    let mut rows = vec![(head.map(str::to_owned), Vec::new())];
    rows.extend(body);
    let widths: [usize; N] = std::array::from_fn(|column| {
        rows.iter()
            .map(|row| row.0[column].chars().count())
            .max()
            .unwrap_or(0)
    });
    let entries = rows.iter().map(|(cells, details)| {
        let padded = cells
            .iter()
            .zip(widths)
            .map(|(cell, width)| format!("{cell:width$}"));
        entry(padded.collect::<Vec<_>>().join("  ").trim_end(), details)
    });
    entries.collect()
}

/// An operation on one line, which changes only with its state.
pub(crate) fn task_line(record: &TaskRecord) -> String {
    let (kind, state) = (record.kind.word(), record.state.word());
    printable(&format!(
        "task {}: {kind} of {} on {}, {state}",
        record.id,
        resource(record),
        record.node
    ))
}

/// The lines of an operation in `status`.
pub(crate) fn task_status(record: &TaskRecord) -> String {
    entry(&task_line(record), &details(record, false))
}

fn entry(head: &str, details: &[String]) -> String {
    let details = details
        .iter()
        .map(|line| format!("  {}\n", printable(line)));
    printable(head) + "\n" + &String::from_iter(details)
}

fn resource(record: &TaskRecord) -> &str {
    if record.resource.is_empty() {
        "all"
    } else {
        &record.resource
    }
}

fn row(task: &TaskRecord, unix_millis: u64) -> [String; HEAD.len()] {
    let now = task.is_running().then_some(unix_millis);
    let end = task.ended_unix_millis.or(now);
    let time = end.map(|end| duration(end.saturating_sub(task.started_unix_millis) / 1000));
    let started = rfc3339_seconds(task.started_unix_millis);
    let time = time.as_deref().unwrap_or("--");
    [
        task.id.as_str(),
        task.kind.word(),
        resource(task),
        &task.node,
        task.state.word(),
        &started,
        time,
    ]
    .map(str::to_owned)
}

fn details(record: &TaskRecord, verbose: bool) -> Vec<String> {
    let mut lines = Vec::new();
    if record.is_recovery {
        let kind = record.kind.word();
        lines.push(format!(
            "recovery: the {kind} was interrupted, and this is the daemon's work afterwards"
        ));
    }
    if (verbose || record.is_unfinished()) && !record.command.is_empty() {
        lines.push(format!("command: {}", record.command_line()));
    }
    if record.is_running() || record.is_interrupted() {
        lines.extend(record.step.iter().map(|step| format!("step: {step}")));
        lines.extend(record.progress.map(|progress| {
            let rate = progress
                .rate_bytes_per_second
                .filter(|_| record.is_running());
            resync_line(&ResyncStatus::new(
                progress.done_bytes,
                progress.total_bytes,
                rate,
                None,
            ))
        }));
    }
    if record.is_running() {
        let since = record.stalled_since_unix_millis.map(rfc3339_seconds);
        lines.extend(since.map(|since| format!("stalled: no progress since {since}")));
        lines.extend(
            record
                .waiting_for
                .iter()
                .map(|what| format!("waiting for {what}")),
        );
    }
    if !record.incomplete.is_empty() {
        let volumes = record
            .incomplete
            .iter()
            .map(|nr| format!("{}/{nr}", record.resource));
        lines.push(format!(
            "incomplete: {}",
            volumes.collect::<Vec<_>>().join(", ")
        ));
    }
    lines.extend(record.error.iter().map(|error| format!("error: {error}")));
    if record.is_interrupted() && !record.command.is_empty() {
        let host = if record.kind.follows_primary() {
            "the Primary"
        } else {
            &record.node
        };
        lines.push(format!(
            "to finish it, on {host}: twinadm tasks --resume {}",
            record.id
        ));
        // Abandoning is not offered while the task leaves volumes half written, or a guest paused or frozen.
        if !record.needs_recovery() {
            let goal = match record.kind {
                twinblk_api::TaskKind::Protect => "give it up",
                _ => "forget it",
            };
            lines.push(format!("to {goal}: twinadm tasks --abandon {}", record.id));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use twinblk_api::TaskKind;

    use super::*;

    #[test]
    fn a_recovery_does_not_pass_for_the_command_itself() {
        let mut operation = TaskRecord::new(TaskKind::Qualify, "scratch");
        let is_marked = |it: &TaskRecord| task_status(it).contains("the qualify was interrupted");
        assert!(!is_marked(&operation));
        operation.is_recovery = true;
        assert!(is_marked(&operation));
    }
}
