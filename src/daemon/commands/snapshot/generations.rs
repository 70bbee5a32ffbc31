//! Remembers on both hosts when each volume number was last removed from a resource. A later volume may get the same
//! number, and a snapshot or backup from before the removal must not be taken for a copy of that new volume.
//!
//! Each host stores these times as `Generations`, and the hosts merge their records whenever they exchange them.
//! `Subject` is the resource with the daemon's handles.

use replicator::io::clock;
use twinblk_api::{ContentQuery, ErrorReport, Generations};

use super::Subject;
use super::records::{self, Records};
use crate::state::daemon::Daemon;

/// Records that `volume` was removed, at a time no earlier than any existing snapshot. Call it once the voters have
/// committed the removal, and before the number can be reused. Repeating it does no harm.
pub(crate) fn note_removal(context: Subject<'_>, volume: u16) -> Result<(), ErrorReport> {
    let times = context
        .records()
        .snapshots()?
        .into_iter()
        .map(|snapshot| snapshot.unix_millis);
    let mut generations = current(context)?;
    generations.note_removal(volume, times.fold(clock::unix_millis(), u64::max));
    merge(context, &generations)?;
    // A monitor repeats this when the peer returns.
    exchange(context).ok();
    Ok(())
}

/// The times of removal that this node knows, merged with the peer's if the peer answers.
pub(super) fn current(context: Subject<'_>) -> Result<Generations, ErrorReport> {
    let merged = context.is_connected().then(|| exchange(context).ok());
    merged
        .flatten()
        .map_or_else(|| context.records().generations(), Ok)
}

/// Sends this node's record to the peer, which merges it and answers with the result. Stores and returns the merge of
/// both.
pub(crate) fn exchange(context: Subject<'_>) -> Result<Generations, ErrorReport> {
    let query = ContentQuery::Generations(Some(context.records().generations_to_merge()?));
    merge(context, &context.query_peer(query)?.generations)
}

/// Merges `other` into the stored record, and returns the result. A damaged file counts as empty, and is rewritten.
pub(super) fn merge(context: Subject<'_>, other: &Generations) -> Result<Generations, ErrorReport> {
    let (_lock, records) = (records::lock(), context.records());
    let mut new = records.generations_to_merge()?;
    new.merge(other);
    if !records.generations().is_ok_and(|old| old == new) {
        records.set_generations(Some(&new))?;
        context.note_records_changed();
    }
    Ok(new)
}

/// Deletes the record of a removed resource, so that a resource that is created again under its name can be restored
/// from its backups by volume number.
pub(crate) fn forget(daemon: &Daemon, resource: &str) {
    if let Err(report) = Records::new(daemon, resource).set_generations(None) {
        tracing::warn!(resource, why = report.why, "{}", report.what);
    }
}
