//! The check of `twinadm doctor` that shows how each running guest would be frozen. A Primary that loses contact with
//! the other nodes loses its *lease*, the peer's promise not to take over. Its guests must then be halted at once,
//! before they can start on the peer. The status names the mechanism for each guest; `SIGSTOP` is the fallback.

use std::collections::BTreeMap;

use twinblk_api::Status;

use super::judge::Check;

/// Counts the guests for each mechanism, and names those that only get a signal; `None` if no guest runs. It reports no
/// problem: with any mechanism a guest is halted before it runs elsewhere.
pub(super) fn freezers<'a>(statuses: impl Iterator<Item = &'a Status>) -> Option<Check> {
    let resources = statuses.flat_map(|status| &status.resources);
    let mut ways = BTreeMap::<&str, Vec<&str>>::new();
    for guest in resources.filter_map(|resource| resource.guest.as_ref()) {
        if let Some(way) = &guest.freezer {
            ways.entry(way).or_default().push(&guest.domain);
        }
    }
    let shown = ways.iter().map(|(way, guests)| match *way {
        "signal" => format!("only by SIGSTOP, the log says why: {}", guests.join(", ")),
        _ => format!("{} by {way}", guests.len()),
    });
    let summary = shown.collect::<Vec<_>>().join("; ");
    (!ways.is_empty()).then(|| Check::new("freezing", summary, Vec::new()))
}
