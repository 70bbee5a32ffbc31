//! Checks, before a rollback or restore overwrites a resource, that the filesystem or thin pool of each host has room
//! for the writes. Otherwise both disks could fail halfway.
//!
//! A write needs new space where the disk has a hole, or shares its block with a snapshot. The first estimate counts
//! all data of the source. Only if that does not fit are the volumes compared, to count just the blocks that would be
//! written.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use twinblk_api::text::size;
use twinblk_api::{Code, ContentOrigin, ContentQuery, ErrorReport, PoolSpace, snapshot_order};

use super::copy::VolumeCopy;
use super::{Pair, Replacement};
use crate::tasks::snapshot::compare::{NodeVolume, bytes};
use crate::tasks::snapshot::query;

/// A disk that takes its space from a pool.
struct Disk<'a> {
    pair: Pair,
    replica: NodeVolume<'a>,
    space: PoolSpace,
    /// The snapshots that may share the blocks that are overwritten.
    sharers: BTreeSet<&'a str>,
    /// At most so many bytes are written where the disk has no space of its own.
    new_bytes: u64,
}

/// Refuses if a pool of either host lacks room. A host that does not report its space is not checked.
pub(super) fn check(replacement: &Replacement<'_>) -> Result<(), ErrorReport> {
    let Replacement { target, plan, .. } = replacement;
    let mut disks = survey(replacement)?;
    for &pair in &plan.pairs {
        if shortage(&disks).is_none() {
            break;
        }
        target.context.tell(&format!(
            "{}/{}: measuring the space that it needs",
            target.name, pair.target
        ));
        let mut counted = Vec::new();
        for disk in disks.iter_mut().filter(|disk| disk.pair == pair) {
            // Without a snapshot that shares them, the blocks that the disk has are overwritten in place.
            let owned = disk.sharers.is_empty().then(|| disk.replica.extents().ok());
            disk.new_bytes = 0;
            counted.push((disk, owned.flatten().unwrap_or_default()));
        }
        VolumeCopy::new(replacement, pair)?.rehearse(|range, is_data| {
            for (disk, owned) in counted.iter_mut().filter(|_| is_data) {
                disk.new_bytes += outside(&range, owned);
            }
        })?;
    }
    let Some((disk, needed)) = shortage(&disks) else {
        return Ok(());
    };
    let (name, node, pool) = (target.name, disk.replica.node, &disk.space.pool);
    let what = format!("the content of {name} is not replaced");
    let why = format!(
        "that may take {} in {pool} on {node}, where {} are free",
        size(needed),
        size(disk.space.free_bytes)
    );
    let report = Code::NoRoom.error(what, why).next(format!(
        "on {node}: extend {pool}, or free some space there"
    ));
    let removal =
        |snapshot| format!("or give up a snapshot: twinadm snapshot remove {name} {snapshot}");
    Err(report.steps(disk.sharers.iter().map(removal)))
}

/// The disks of both hosts that will be written, each with the first estimate.
fn survey<'a>(replacement: &'a Replacement<'_>) -> Result<Vec<Disk<'a>>, ErrorReport> {
    let Replacement { target, source, .. } = replacement;
    // A rollback writes only blocks that have changed since its snapshot, and these are shared with neither that
    // snapshot nor an older one. So only snapshots newer than `since` count as sharers; with `None`, all do.
    let since = match &replacement.origin {
        ContentOrigin::Snapshot { name } => target
            .copies()
            .find(|(_, copy)| copy.name == *name)
            .map(|(_, copy)| snapshot_order(copy)),
        ContentOrigin::External { .. } => None,
    };
    let mut disks = Vec::new();
    for &pair in &replacement.plan.pairs {
        let (volume, new_bytes) = (pair.target, bytes(&source.extents(pair.index)?));
        for replica in target.replicas(volume) {
            let request = ContentQuery::Space { volume };
            let answer = query(target.context, Some(replica.node), target.name, request);
            let copies = target.copies().filter(|(node, _)| node == replica.node);
            let newer = copies.filter(|(_, copy)| Some(snapshot_order(copy)) > since);
            let sharers = newer.map(|(_, copy)| copy.name.as_str()).collect();
            disks.extend(
                answer
                    .ok()
                    .and_then(|report| report.space)
                    .map(|space| Disk {
                        pair,
                        replica,
                        space,
                        sharers,
                        new_bytes,
                    }),
            );
        }
    }
    Ok(disks)
}

/// A disk whose pool is too small, and the bytes that all disks together need in that pool.
fn shortage<'a>(disks: &'a [Disk<'a>]) -> Option<(&'a Disk<'a>, u64)> {
    let pool_of = |disk: &'a Disk<'a>| (disk.replica.node, &disk.space.pool);
    let mut needs: BTreeMap<_, u64> = BTreeMap::new();
    for disk in disks {
        let data = match disk.sharers.is_empty() {
            true => disk.new_bytes.min(disk.space.unallocated_bytes),
            false => disk.new_bytes,
        };
        // The margin is for the pool's own metadata.
        *needs.entry(pool_of(disk)).or_default() += data + data / 32;
    }
    let mut needed = disks.iter().map(|disk| (disk, needs[&pool_of(disk)]));
    needed.find(|(disk, needed)| *needed > disk.space.free_bytes)
}

/// The bytes of `range` that none of the ascending `extents` has.
fn outside(range: &Range<u64>, extents: &[Range<u64>]) -> u64 {
    let near = extents[extents.partition_point(|run| run.end <= range.start)..].iter();
    let overlap = |run: &Range<u64>| {
        run.end
            .min(range.end)
            .saturating_sub(run.start.max(range.start))
    };
    let inside = near.take_while(|run| run.start < range.end).map(overlap);
    inside.fold(range.end - range.start, u64::saturating_sub)
}
