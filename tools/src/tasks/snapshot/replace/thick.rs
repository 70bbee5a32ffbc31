//! Before a rollback or restore overwrites a resource, extends its thick LVM snapshots by the amount that will be
//! written, and refuses the command if they cannot be extended.
//!
//! A thick snapshot has a copy-on-write area of fixed size, and is lost if that overflows. A restore writes faster than
//! any guest, so it cannot count on the snapshot being extended in time.

use twinblk_api::text::size;
use twinblk_api::{
    Code, ContentOrigin, ContentQuery, ErrorReport, SnapshotInfo, SnapshotKind, SnapshotRoom,
    snapshot_order,
};
use twinblk_host::image::CHUNK_LEN;
use twinblk_host::snapshot::named::FULL_PERCENT;

use super::Replacement;
use super::copy::VolumeCopy;
use crate::tasks::snapshot::query;

/// Has each host extend its thick snapshots of the volumes that will be written. Refuses if one could still overflow.
pub(super) fn make_room(replacement: &Replacement<'_>) -> Result<(), ErrorReport> {
    let Replacement { target, origin, .. } = replacement;
    let is_rollback = matches!(origin, ContentOrigin::Snapshot { .. });
    let source_id = replacement.source.snapshot_id().filter(|_| is_rollback);
    let mut snapshots = target.copies().map(|(_, info)| info);
    let source = snapshots.find(|info| Some(&info.id) == source_id);
    // A resumed command is not refused: its first run has made room, and the resource is unusable until it ends.
    let reservation = target.reservation()?;
    let resumes = reservation.is_half_written() && reservation.origin() == Some(origin);
    for &pair in &replacement.plan.pairs {
        // The bytes that will be written to this volume. Counting them takes a full comparison, so it is done only
        // once, and only if a snapshot needs it.
        let mut differing = None;
        for (node, info) in target.copies().filter(|(_, info)| info.state.is_usable()) {
            let mut volumes = info.volumes.iter();
            let Some(copy) =
                volumes.find(|copy| (copy.volume, copy.kind) == (pair.target, SnapshotKind::Thick))
            else {
                continue;
            };
            let has_saved = has_saved_the_changes(info, source);
            let written = match differing {
                _ if has_saved => 0,
                Some(bytes) => bytes,
                None => {
                    let mut bytes = 0;
                    let volume = VolumeCopy::new(replacement, pair)?;
                    volume.rehearse(|range, _| bytes += range.end - range.start)?;
                    *differing.insert(bytes)
                }
            };
            // The margin is for the snapshot's exception table, and for the sector that marks the volume as half
            // written.
            let bytes = written + written / 128 + CHUNK_LEN as u64;
            let request = ContentQuery::GrowSnapshot {
                snapshot: info.name.clone(),
                volume: pair.target,
                bytes,
            };
            let room = match query(target.context, Some(node), target.name, request) {
                Ok(mut report) => report.rooms.pop().unwrap_or(SnapshotRoom::Unlimited),
                Err(report) => SnapshotRoom::Unknown(report.summary()),
            };
            let needs_little =
                has_saved && copy.used_percent.is_some_and(|used| used < FULL_PERCENT);
            if !resumes && !is_enough(&room, bytes, needs_little) {
                let (name, group) = (&info.name, &copy.pool);
                return Err(refusal(target.name, node, name, group, &room, bytes));
            }
        }
    }
    Ok(())
}

/// Whether the snapshot `info` already holds the old content of every block that will be written, and so needs no more
/// space. A rollback to `source` writes only blocks that have changed since, which that snapshot and all older ones
/// have saved. Only sequence numbers are compared, since a clock may have been wrong. Snapshots of older versions all
/// have number 0.
fn has_saved_the_changes(info: &SnapshotInfo, source: Option<&SnapshotInfo>) -> bool {
    source.is_some_and(|source| {
        info.id == source.id || snapshot_order(info).0 < snapshot_order(source).0
    })
}

/// Whether the snapshot can take `bytes` more. If its room is unknown, as on a host of version 0.5.0, it passes only
/// with `needs_little`: it has saved the changes already, and is not nearly full.
fn is_enough(room: &SnapshotRoom, bytes: u64, needs_little: bool) -> bool {
    match room {
        SnapshotRoom::Unlimited => true,
        SnapshotRoom::Limited { free_bytes } => *free_bytes >= bytes,
        SnapshotRoom::Unknown(_) => needs_little,
    }
}

fn refusal(
    resource: &str,
    node: &str,
    name: &str,
    group: &str,
    room: &SnapshotRoom,
    bytes: u64,
) -> ErrorReport {
    let what = format!("the content of {resource} is not replaced");
    let danger = format!(
        "writing {} could overflow the snapshot {name} on {node}",
        size(bytes)
    );
    let (why, next) = match room {
        SnapshotRoom::Unknown(why) => (
            format!("{danger}, which cannot be extended: {why}"),
            format!("check LVM on {node}, and that it has this version of twinblk"),
        ),
        _ => (
            format!("{danger}, and {group} has no room to extend it"),
            format!("on {node}: free some space in {group}, or extend that with vgextend"),
        ),
    };
    Code::NoRoom.error(what, why).next(next).next(format!(
        "or give up the snapshot: twinadm snapshot remove {resource} {name}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_never_permits_overflowing_a_snapshot() {
        test_common::assert_unknown_never_permits(|[fits]| {
            let room = fits.map_or(SnapshotRoom::Unknown(String::new()), |fits| {
                let free_bytes = if fits { 10 } else { 9 };
                SnapshotRoom::Limited { free_bytes }
            });
            is_enough(&room, 10, false)
        });
    }
}
