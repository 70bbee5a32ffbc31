//! Says how the guests that run are frozen if their host loses its lease.

use std::collections::BTreeMap;

use twinblk_api::Status;

use super::judge::Check;

/// Counts the guests for each way, and names those that only get a signal; `None` if no guest runs. It finds nothing
/// wrong: either way a guest is halted by its guardian before it runs elsewhere.
pub(super) fn freezers<'a>(statuses: impl Iterator<Item = &'a Status>) -> Option<Check> {
    let resources = statuses.flat_map(|it| &it.resources);
    let mut ways = BTreeMap::<&str, Vec<&str>>::new();
    for guest in resources.filter_map(|it| it.guest.as_ref()) {
        if let Some(way) = &guest.freezer {
            ways.entry(way).or_default().push(&guest.domain);
        }
    }
    let shown = ways.iter().map(|(way, guests)| match *way {
        "signal" => format!("only by SIGSTOP, the log says why: {}", guests.join(", ")),
        _ => format!("{} by {way}", guests.len()),
    });
    let well = shown.collect::<Vec<_>>().join("; ");
    (!ways.is_empty()).then(|| Check::new("freezing", well, Vec::new()))
}
