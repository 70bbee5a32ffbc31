//! Formats the output of `twinadm history`: a node's log of decisions about one resource, such as takeovers and
//! operators' commands, one on each line. An entry of the kind `view` records a new *view*, the numbered record of the
//! Primary and the in-sync replicas.

use twinblk_api::text::{brief_list, classes, shared_wording};
use twinblk_api::{HistoryEntry, HistoryReport, rfc3339_millis};

/// In the history of all resources, decisions with the same wording are merged into one *event* if they are at most
/// this far apart, as when a dead host causes a takeover of each resource.
const EVENT_MILLIS: u64 = 10_000;

const OLDER: &str = "(older entries are not shown)";

/// The whole report; each line ends with a newline.
pub fn history_text(report: &HistoryReport) -> String {
    let mut lines = Vec::new();
    if report.entries.is_empty() {
        let (resource, node) = (&report.resource, &report.node);
        lines.push(format!(
            "{node} has no record of a decision about {resource} yet"
        ));
    } else if report.more {
        lines.push(OLDER.to_owned());
    }
    lines.extend(report.entries.iter().map(entry_line));
    lines.join("\n") + "\n"
}

/// The `last` events of all `reports`, oldest first. An event that concerns several resources is one line.
pub(crate) fn history_of_all_text(reports: &[HistoryReport], last: usize) -> String {
    type Decision<'a> = (&'a str, &'a HistoryEntry);
    let mut all: Vec<Decision<'_>> = Vec::new();
    for report in reports {
        all.extend(
            report
                .entries
                .iter()
                .map(|entry| (&*report.resource, entry)),
        );
    }
    all.sort_by_key(|(_, entry)| entry.unix_millis);
    // The common wording of two decisions, with `RES` for their resources' names; `None` if they differ otherwise.
    let shared = |one: Decision<'_>, other: Decision<'_>| {
        shared_wording(
            [&words(one.1), &words(other.1)],
            &[([one.0, other.0], "RES")],
        )
    };
    // A decision joins an event of its kind that is recent, has the same wording, and lacks its resource so far.
    let events = classes(
        all,
        |(_, entry)| Some(entry.kind.clone()),
        |event, new| {
            new.1.unix_millis - event[0].1.unix_millis <= EVENT_MILLIS
                && event.iter().all(|(name, _)| *name != new.0)
                && shared(event[0], *new).is_some()
        },
    );
    let skipped = events.len().saturating_sub(last);
    let mut text = match events.len() {
        0 => "there is no record of a decision yet\n".to_owned(),
        _ if skipped > 0 || reports.iter().any(|report| report.more) => format!("{OLDER}\n"),
        _ => String::new(),
    };
    for event in &events[skipped..] {
        let names = brief_list(&Vec::from_iter(event.iter().map(|(name, _)| *name)));
        let (first, general) = (
            event[0].1,
            event.get(1).and_then(|second| shared(event[0], *second)),
        );
        text += &line(
            first,
            &format!("{names}: {}\n", general.unwrap_or_else(|| words(first))),
        );
    }
    text
}

/// One decision, such as `2026-11-21T20:04:11.402Z  takeover   kvm-b: taking over, because …`.
pub(crate) fn entry_line(entry: &HistoryEntry) -> String {
    match entry.view_change() {
        Some((happened, number)) => line(entry, &format!("{happened}  (view {number})")),
        None => line(entry, &words(entry)),
    }
}

fn line(entry: &HistoryEntry, words: &str) -> String {
    format!(
        "{}  {:<9}  {words}",
        rfc3339_millis(entry.unix_millis),
        entry.kind
    )
}

/// What happened, without the number of a view.
fn words(entry: &HistoryEntry) -> String {
    match (entry.view_change(), &entry.by) {
        (Some((happened, _)), _) => happened.to_owned(),
        (None, Some(by)) => format!("{}: {}", person(by), entry.text),
        (None, None) => entry.text.clone(),
    }
}

/// Shows user 0 as `root`.
fn person(by: &str) -> String {
    match by.strip_prefix("user 0") {
        Some(rest) if rest.is_empty() || rest.starts_with(' ') => format!("root{rest}"),
        _ => by.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(entries: Vec<HistoryEntry>, more: bool) -> HistoryReport {
        HistoryReport {
            schema: String::new(),
            node: "kvm-b".to_owned(),
            resource: "vm-web".to_owned(),
            entries,
            more,
        }
    }

    #[test]
    fn each_decision_is_a_line_with_time_kind_and_who() {
        let entry = HistoryEntry {
            unix_millis: 1_795_291_451_402,
            kind: "view".to_owned(),
            view: Some(7),
            by: Some("kvm-b".to_owned()),
            text: "view 7 (TookOver), Primary kvm-b: kvm-b serves instead of kvm-a".to_owned(),
        };
        let order = HistoryEntry {
            unix_millis: 1_795_291_451_403,
            kind: "order".to_owned(),
            view: None,
            by: Some("user 0 on kvm-a".to_owned()),
            text: "up".to_owned(),
        };
        assert_eq!(
            history_text(&report(vec![entry, order], true)),
            "(older entries are not shown)\n\
             2026-11-21T20:04:11.402Z  view       kvm-b serves instead of kvm-a  (view 7)\n\
             2026-11-21T20:04:11.403Z  order      root on kvm-a: up\n"
        );
    }

    #[test]
    fn a_failover_of_forty_resources_is_one_line() {
        let reports = Vec::from_iter((0..40).map(|nr| {
            let entry = |unix_millis| HistoryEntry {
                unix_millis,
                kind: "view".to_owned(),
                view: Some(nr),
                by: None,
                text: format!("view {nr} (TookOver), Primary kvm-b: kvm-b serves r{nr}"),
            };
            HistoryReport {
                resource: format!("r{nr}"),
                ..report(vec![entry(nr), entry(60_000 + nr)], false)
            }
        }));
        assert_eq!(history_of_all_text(&reports, 20).lines().count(), 2);
        assert_eq!(
            history_of_all_text(&reports, 1),
            "(older entries are not shown)\n\
             1970-01-01T00:01:00.000Z  view       r0, r1, r2, r3, r4 and 35 more: kvm-b serves RES\n"
        );
    }

    #[test]
    fn nothing_is_said_as_such() {
        let text = history_text(&report(Vec::new(), false));
        assert!(
            text.contains("no record of a decision about vm-web"),
            "{text}"
        );
    }

    /// The sample is the unchanged answer of a real pair.
    #[test]
    fn the_page_for_operators_shows_what_is_printed() {
        let report = serde_json::from_str(include_str!("samples/history.json")).unwrap();
        let shown = crate::render::samples::undated(&history_text(&report));
        let page = include_str!("../../../docs/operations.md");
        assert!(page.contains(&shown), "{shown}");
    }
}
