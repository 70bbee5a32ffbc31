//! Remembers on both hosts which volumes were removed, since a later volume may get the same number.

use replicator::admin::{ContentQuery, ErrorReport, Generations};
use replicator::io::clock;

use super::Subject;
use super::records::{self, Records};
use crate::daemon::state::settings::Settings;

/// Call it once the volume has left the view, and before its number is free. Repeating it does no harm.
pub(crate) fn note_removal(it: Subject<'_>, volume: u16) -> Result<(), ErrorReport> {
    let times = it
        .records()
        .snapshots()?
        .into_iter()
        .map(|it| it.unix_millis);
    let mut generations = current(it)?;
    generations.note_removal(volume, times.fold(clock::unix_millis(), u64::max));
    merge(it, &generations)?;
    // A monitor repeats this when the peer returns.
    exchange(it).ok();
    Ok(())
}

/// What this node knows, and its peer if that answers.
pub(super) fn current(it: Subject<'_>) -> Result<Generations, ErrorReport> {
    let merged = it.is_connected().then(|| exchange(it).ok());
    merged
        .flatten()
        .map_or_else(|| it.records().generations(), Ok)
}

pub(crate) fn exchange(it: Subject<'_>) -> Result<Generations, ErrorReport> {
    let query = ContentQuery::Generations(Some(it.records().generations_to_merge()?));
    merge(it, &it.query_peer(query)?.generations)
}

pub(super) fn merge(it: Subject<'_>, other: &Generations) -> Result<Generations, ErrorReport> {
    let (_lock, records) = (records::lock(), it.records());
    let mut new = records.generations_to_merge()?;
    new.merge(other);
    if !records.generations().is_ok_and(|old| old == new) {
        records.set_generations(Some(&new))?;
        it.note_records_changed();
    }
    Ok(new)
}

/// A resource that is created again gets the volumes of its backups by their numbers.
pub(crate) fn forget(settings: &Settings, resource: &str) {
    if let Err(report) = Records::new(settings, resource).set_generations(None) {
        tracing::warn!(resource, why = report.why, "{}", report.what);
    }
}
