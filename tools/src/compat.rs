//! Reads values that released messages and records carry only as sentences. Their key words never change.

use twinblk_api::{ErrorId, ErrorReport, HistoryEntry, NOT_FROZEN, OUTSIDE_WRITES, Operation};

/// The daemon's reason for a resource of which it knows nothing.
pub(crate) const NOT_CONFIGURED: &str = "it is not configured";

pub(crate) fn is_unconfigured(report: &ErrorReport) -> bool {
    report.id == ErrorId::NoSuchResource.code() && report.why == NOT_CONFIGURED
}

/// Whether a snapshot without a freeze could succeed.
pub(crate) fn is_freeze_failure(report: &ErrorReport) -> bool {
    report.id == ErrorId::SnapshotFailed.code() && report.what.ends_with(NOT_FROZEN)
}

pub(crate) fn is_outside_write(disk_error: &str) -> bool {
    disk_error == OUTSIDE_WRITES
}

/// The amount that a refused `invalidate` wants to have confirmed.
pub(crate) fn size_to_discard(report: &ErrorReport) -> Option<String> {
    (report.next.iter()).find_map(|step| Some(step.split_once("--yes-discard=")?.1.to_owned()))
}

/// Turns a step of a refused `apply` into one for `set`, which has taken its edits back.
pub(crate) fn step_for_set(step: &str) -> String {
    match step.strip_suffix("then: twinadm apply") {
        Some(first) => first.replace("the file", "the value") + "then run the command again",
        None => step.to_owned(),
    }
}

/// Whether a rollback or restore of version 0.4.0 or older has begun to write.
pub(crate) fn is_at_write_step(operation: &Operation) -> bool {
    (operation.step.iter()).any(|step| step.contains("write what differs from the saved volume"))
}

/// Whether `qualify` of version 0.4.0 has skipped a check with this message because it was not requested.
pub(crate) fn is_unrequested_check(message: &str) -> bool {
    const UNREQUESTED: [&str; 4] = [
        "only a power cut shows",
        "it would pause the I/O",
        "the guest's memory travels within TLS",
        // The check of the first migration says why, and decides.
        "the guest has not migrated",
    ];
    UNREQUESTED.iter().any(|start| message.starts_with(start))
}

pub(crate) fn isolates(entry: &HistoryEntry, node: &str) -> bool {
    entry.kind == "order" && entry.text.starts_with(&format!("drill isolate {node}"))
}
