//! Takes, checks and removes the snapshots of a replica's logical volumes from before a resync, and restores them.
//!
//! Invariant: a snapshot that was not made here is never touched. The daemon knows which one is whole: it records
//! that before the first block is copied.

use std::path::PathBuf;

use replicator::admin::{ErrorId, ErrorReport};
use twinblk::config::size_text;

use super::seen::{BACK, COLUMNS, Kept, Pool, SUFFIX, Seen, TAG, seen};
use crate::operations::provision::lvm::{Volume, failed, report, run};

/// Size of the pieces in which LVM saves what is overwritten first. It is large, since a resync copies long runs.
const CHUNK: &str = "64k";

/// The logical volumes of these disks.
pub(super) fn of(disks: &[PathBuf]) -> Result<Vec<Volume>, ErrorReport> {
    let volume = |disk: &PathBuf| {
        Volume::of(disk).ok_or_else(|| {
            let what = format!("no snapshot of {}", disk.display());
            let why = "its path is not that of a logical volume, /dev/VG/LV";
            ErrorReport::new(ErrorId::VolumeManager, what, why)
                .next("write resync-snapshot = \"none\", or use a logical volume as its disk")
        })
    };
    disks.iter().map(volume).collect()
}

pub(super) fn look(volume: &Volume) -> Result<Seen, ErrorReport> {
    let text = report("lvs", &["-a", "-o", COLUMNS, "--", &volume.group])?;
    seen(&text, &volume.name).ok_or_else(|| {
        let why = format!("it does not list {}/{}", volume.group, volume.name);
        failed("lvs", &why)
    })
}

/// Takes a snapshot of each volume, or of none. Nothing writes to them meanwhile, so all are of the same moment.
pub(super) fn take(volumes: &[Volume], copied: u64) -> Result<(), ErrorReport> {
    drop_all(volumes)?;
    let taken = volumes
        .iter()
        .try_for_each(|volume| take_one(volume, copied));
    if taken.is_err() {
        // The first error is reported. What is left is removed by the next `take` or `drop`.
        drop_all(volumes).ok();
    }
    taken
}

fn take_one(volume: &Volume, copied: u64) -> Result<(), ErrorReport> {
    let seen = look(volume)?;
    let (snapshot, of) = (snapshot_name(volume), full_name(volume));
    let mut words = vec!["--yes", "--snapshot", "--addtag", TAG, "-n", &snapshot];
    let room;
    if let Some(pool) = seen.pool {
        if !fits_in(pool, copied.min(seen.size)) {
            let what = format!("no snapshot of {of}");
            let why = format!(
                "only {} are free in its thin pool, and a full pool stops all its volumes",
                size_text(pool.free)
            );
            return Err(ErrorReport::new(ErrorId::VolumeManager, what, why)
                .next("extend the pool (lvextend)"));
        }
        // A thin snapshot takes its room from the pool. Without this option it could not be read.
        words.extend(["--setactivationskip", "n"]);
    } else {
        let wanted = room_for(seen.size, copied, seen.free, seen.extent).ok_or_else(|| {
            let what = format!("no snapshot of {of}");
            let why = format!(
                "only {} are free in {}, but {} will be overwritten",
                size_text(seen.free),
                volume.group,
                size_text(copied.min(seen.size))
            );
            ErrorReport::new(ErrorId::VolumeManager, what, why).next("extend the group (vgextend)")
        })?;
        room = format!("{wanted}b");
        words.extend(["--chunksize", CHUNK, "-L", &room]);
    }
    words.extend(["--", &of]);
    run("lvcreate", &words).map(drop)
}

/// Removes the snapshots that were made here; a missing one is not an error.
pub(super) fn drop_all(volumes: &[Volume]) -> Result<(), ErrorReport> {
    for volume in volumes {
        let seen = look(volume)?;
        let name = snapshot_of(volume);
        match seen.kept {
            Kept::Nothing => {}
            Kept::Whole | Kept::Overflowed => {
                run("lvremove", &["--yes", "--", &name])?;
            }
            Kept::Merging => {
                let of = full_name(volume);
                let why = "LVM is merging it back; if that waits for the next activation, the volume will then have \
                           old data";
                return Err(failed(&format!("the snapshot of {of}"), why));
            }
            Kept::Foreign => {
                let why = format!("{name} exists, but twinblk did not create it from this volume");
                return Err(failed("the snapshot", &why).next("rename it, or remove it by hand"));
            }
        }
        // Otherwise a later order would take the volume for one that went back.
        if seen.goes_back {
            forget_way_back(volume)?;
        }
    }
    Ok(())
}

/// Makes LVM release the volume and its snapshot, which fails while anything has either open. LVM would otherwise
/// postpone the merge until the next activation, report success, and then discard what was written meanwhile.
/// `began`: see [`Seen::may_go_back`].
pub(super) fn close(volume: &Volume, began: bool) -> Result<(), ErrorReport> {
    // An interrupted order may have left it deactivated, and LVM only knows of active snapshots whether they are
    // whole.
    open(volume)?;
    let seen = look(volume)?;
    if !seen.may_go_back(began) {
        return Err(no_snapshot(volume));
    }
    shut(volume, &seen)
}

/// Deactivates the volume and its snapshot; fails while anything has either open.
fn shut(volume: &Volume, seen: &Seen) -> Result<(), ErrorReport> {
    let of = full_name(volume);
    let close = |name: &str| {
        let closed = run("lvchange", &["--yes", "-an", "--", name]).map(drop);
        closed.map_err(|it| it.next(format!("close whatever has {of} or its snapshot open")))
    };
    // Any other snapshot is activated and deactivated with its volume, as is one that is being merged.
    if seen.pool.is_some() && seen.kept == Kept::Whole {
        close(&snapshot_of(volume))?;
    }
    close(&of)
}

/// Activates the volume; a merge begins with that.
pub(super) fn open(volume: &Volume) -> Result<(), ErrorReport> {
    run("lvchange", &["-ay", "--", &full_name(volume)]).map(drop)
}

/// Merges the snapshot into a deactivated volume, and activates it: from here on it reads like the snapshot. LVM may
/// still copy for hours, see [`is_back`].
pub(super) fn go_back(volume: &Volume) -> Result<(), ErrorReport> {
    let seen = look(volume)?;
    match seen.kept {
        Kept::Whole => {
            // Something may have activated it since, and LVM would postpone the merge while it is open.
            shut(volume, &seen)?;
            merge(volume)?;
        }
        Kept::Merging | Kept::Nothing if seen.goes_back => {}
        _ => return Err(no_snapshot(volume)),
    }
    // The same may have happened just now: then this fails, instead of leaving a merge that waits for a boot. The
    // merge begins with an activation, and nothing can have the volume open before that.
    shut(volume, &look(volume)?)?;
    open(volume)
}

fn merge(volume: &Volume) -> Result<(), ErrorReport> {
    run("lvchange", &["--addtag", BACK, "--", &full_name(volume)])?;
    let merged = run(
        "lvconvert",
        &["--yes", "--merge", "--", &snapshot_of(volume)],
    );
    if merged.is_err() && look(volume).is_ok_and(|seen| seen.was_refused()) {
        // The first error is the one to report.
        forget_way_back(volume).ok();
    }
    merged.map(drop)
}

/// Whether LVM has finished the merge.
///
/// # Errors
/// If it has given up.
pub(super) fn is_back(volume: &Volume) -> Result<bool, ErrorReport> {
    let seen = look(volume)?;
    if seen.is_stuck {
        let what = format!("{} is not restored", full_name(volume));
        let why = "LVM began to merge its snapshot, but failed: the kernel's log says why";
        return Err(ErrorReport::new(ErrorId::VolumeManager, what, why)
            .next("if the disk fails, replace it: /usr/share/doc/twinblk/recovery.md"));
    }
    Ok(seen.kept != Kept::Merging)
}

/// Whether LVM merges a snapshot, or will when the volume is activated next; also true if LVM does not answer.
pub(super) fn may_be_merging(volume: &Volume) -> bool {
    look(volume).map_or(true, |seen| seen.kept == Kept::Merging)
}

/// Removes the tag of a volume that went back. The replica's metadata record its state.
pub(super) fn forget_way_back(volume: &Volume) -> Result<(), ErrorReport> {
    run("lvchange", &["--deltag", BACK, "--", &full_name(volume)]).map(drop)
}

fn no_snapshot(volume: &Volume) -> ErrorReport {
    let what = format!("{} is not restored", full_name(volume));
    let why = "LVM has no complete snapshot of it any more";
    ErrorReport::new(ErrorId::NoWayBack, what, why)
}

fn full_name(volume: &Volume) -> String {
    format!("{}/{}", volume.group, volume.name)
}

fn snapshot_name(volume: &Volume) -> String {
    format!("{}{SUFFIX}", volume.name)
}

fn snapshot_of(volume: &Volume) -> String {
    format!("{}/{}", volume.group, snapshot_name(volume))
}

/// Whether a thin pool has room for what a resync overwrites and guests write, with a tenth left for its other
/// volumes. Pure.
fn fits_in(pool: Pool, copied: u64) -> bool {
    let wanted = copied.saturating_add(copied / 10);
    !pool.is_full && wanted.saturating_add(pool.size / 10) <= pool.free
}

/// Size of a snapshot: four times what will be copied, since that may be scattered, and a tenth of the volume for
/// what guests write meanwhile; but no more than the whole volume, or than the group has. `None` if the group does
/// not even have room for what is copied. Pure.
fn room_for(size: u64, copied: u64, free: u64, extent: u64) -> Option<u64> {
    let extent = extent.max(1);
    // LVM's own records of where each piece is take less than a 64th.
    let with_notes = |bytes: u64| {
        let bytes = bytes.saturating_add(bytes / 64).saturating_add(extent);
        bytes.div_ceil(extent).saturating_mul(extent)
    };
    let copied = copied.min(size);
    let wanted = copied.saturating_mul(4).saturating_add(size / 10).min(size);
    let room = with_notes(wanted).min(free / extent * extent);
    (room >= with_notes(copied)).then_some(room)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;

    #[test]
    fn there_is_room_for_what_is_copied_or_no_snapshot() {
        let room = |copied, free| room_for(40 * GIB, copied, free, 4 * MIB);
        // Little to copy: what guests write meanwhile decides.
        assert!((4 * GIB..5 * GIB).contains(&room(MIB, 100 * GIB).unwrap()));
        // Everything is copied: as large as the volume, with LVM's records.
        let all = room(40 * GIB, 100 * GIB).unwrap();
        assert!((40 * GIB + 40 * GIB / 64..42 * GIB).contains(&all));
        assert_eq!(
            room(400 * GIB, 100 * GIB),
            Some(all),
            "marks of a larger volume"
        );
        // A group that is nearly full gives what it has, if that can be enough.
        assert_eq!(room(GIB, 2 * GIB + 1), Some(2 * GIB));
        assert_eq!(room(GIB, GIB), None);
        assert_eq!(room(0, 0), None);
        for copied in [0, MIB, GIB, 39 * GIB] {
            let given = room(copied, 100 * GIB).unwrap();
            assert!(given > copied && given.is_multiple_of(4 * MIB));
        }
    }

    #[test]
    fn a_thin_pool_keeps_room_for_its_other_volumes() {
        let pool = |free, is_full| Pool {
            size: 100 * GIB,
            free,
            is_full,
        };
        assert!(fits_in(pool(30 * GIB, false), 10 * GIB));
        assert!(!fits_in(pool(30 * GIB, false), 40 * GIB));
        assert!(
            !fits_in(pool(20 * GIB, false), 10 * GIB),
            "it would be full"
        );
        assert!(!fits_in(pool(30 * GIB, true), 0));
    }
}
