//! Formats the output of `twinadm history`: a node's log of decisions about one resource, such as takeovers and
//! operators' commands, one on each line. An entry of the kind `view` records a new *view*, the numbered record of the
//! Primary and the in-sync replicas.

use twinblk_api::{HistoryEntry, HistoryReport, rfc3339_millis};

/// The whole report; each line ends with a newline.
pub fn history_text(report: &HistoryReport) -> String {
    let mut lines = Vec::new();
    if report.entries.is_empty() {
        let (resource, node) = (&report.resource, &report.node);
        lines.push(format!(
            "{node} has no record of a decision about {resource} yet"
        ));
    } else if report.more {
        lines.push("(older entries are not shown)".to_owned());
    }
    lines.extend(report.entries.iter().map(entry_line));
    lines.join("\n") + "\n"
}

/// One decision, such as `2026-11-21T20:04:11.402Z  takeover   kvm-b: taking over, because …`.
pub(crate) fn entry_line(entry: &HistoryEntry) -> String {
    let at = rfc3339_millis(entry.unix_millis);
    let words = view_in_words(entry).unwrap_or_else(|| match &entry.by {
        Some(by) => format!("{}: {}", person(by), entry.text),
        None => entry.text.clone(),
    });
    format!("{at}  {:<9}  {words}", entry.kind)
}

/// For a text such as `view 7 (TookOver), Primary kvm-b: kvm-b serves instead of kvm-a`: what happened, and
/// then the number of the view.
fn view_in_words(entry: &HistoryEntry) -> Option<String> {
    let number = entry.view.filter(|_| entry.kind == "view")?;
    let (_, happened) = entry.text.split_once(": ")?;
    Some(format!("{happened}  (view {number})"))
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
        let shown = history_text(&report);
        let page = include_str!("../../../docs/operations.md");
        assert!(page.contains(&shown), "{shown}");
    }
}
