//! Takes, inspects and removes LVM snapshots of a resync target's volumes, like DRBD's `before-resync-target` handler.
//!
//! A replica is inconsistent during a resync. If the source is lost, merging the snapshots restores the earlier data.
//! Whether that data is consistent is not decided here: the daemon records it before the first block is copied. An
//! `Origin` is what `lvs` says about one volume and its snapshot. A volume's *merge tag* is an LVM tag which shows that
//! a merge was requested, since the snapshot disappears when the merge ends.

pub mod merge;
mod origin;

use std::path::PathBuf;

pub(super) use self::origin::TAG;
use self::origin::{MERGED_TAG, Origin, Pool, State};
use super::SnapshotError;
use crate::lvm::{SnapshotSpace, Volume};

/// A snapshot has the name of its origin with this suffix.
pub const SUFFIX: &str = ".before-resync";

/// Chunk size of a thick snapshot. It is large, since a resync copies long runs.
pub const CHUNK_KIB: u32 = 64;

/// Whether a replica can return to all of its snapshots together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// It can.
    Valid,
    /// It can, but a thin pool is nearly full.
    PoolFilling,
    /// A snapshot had no room for everything that was overwritten.
    Overflowed,
    /// A snapshot does not exist.
    Missing,
}

impl Health {
    /// The word by which the helper process that runs this module reports the state to the daemon.
    pub fn word(self) -> &'static str {
        match self {
            Self::Valid => "there",
            Self::PoolFilling => "crowded",
            Self::Overflowed => "overflowed",
            Self::Missing => "gone",
        }
    }
}

/// The logical volumes of these disks.
pub fn volumes_of(disks: &[PathBuf]) -> Result<Vec<Volume>, SnapshotError> {
    let volume =
        |path: &PathBuf| Volume::of(path).ok_or_else(|| SnapshotError::NotLogical(path.clone()));
    disks.iter().map(volume).collect()
}

/// Inspects the snapshots of `volumes`.
pub fn health(volumes: &[Volume]) -> Result<Health, SnapshotError> {
    let mut health = Health::Valid;
    for volume in volumes {
        let origin = Origin::read(volume)?;
        match origin.snapshot {
            State::Valid | State::Merging => {}
            // This volume is merged already, which has consumed its snapshot. The others may still have to be merged.
            State::Absent if origin.is_merge_tagged => {}
            State::Overflowed => return Ok(Health::Overflowed),
            State::Absent | State::Foreign => return Ok(Health::Missing),
        }
        if origin.pool.is_some_and(|pool| pool.is_full) {
            health = Health::PoolFilling;
        }
    }
    Ok(health)
}

/// Takes a snapshot of each volume, or of none, for a resync of `copied` bytes. Nothing writes to them meanwhile, so
/// all are of the same moment.
pub fn take(volumes: &[Volume], copied: u64) -> Result<(), SnapshotError> {
    remove_all(volumes)?;
    let taken = volumes.iter().try_for_each(|volume| {
        let space = space_for(volume, &Origin::read(volume)?, copied)?;
        Ok(volume.snapshot(
            &volume.with_suffix(SUFFIX).name,
            TAG,
            space,
            /* is_read_only */ false,
        )?)
    });
    // The first error is reported. The next call removes what is left.
    taken.inspect_err(|_| drop(remove_all(volumes)))
}

/// Removes the snapshots that were created here; a missing one is not an error.
pub fn remove_all(volumes: &[Volume]) -> Result<(), SnapshotError> {
    for volume in volumes {
        let (origin, snapshot) = (Origin::read(volume)?, volume.with_suffix(SUFFIX));
        match origin.snapshot {
            State::Absent => {}
            State::Valid | State::Overflowed => snapshot.remove()?,
            State::Merging => return Err(SnapshotError::Merging(volume.clone())),
            State::Foreign => return Err(SnapshotError::Foreign(snapshot)),
        }
        // Otherwise a later command would take the volume for a merged one.
        if origin.is_merge_tagged {
            volume.remove_tag(MERGED_TAG)?;
        }
    }
    Ok(())
}

/// Chooses a thin or a thick snapshot of `volume` for a resync of `copied` bytes. Fails if its pool or group is too
/// small.
fn space_for(volume: &Volume, state: &Origin, copied: u64) -> Result<SnapshotSpace, SnapshotError> {
    let (origin, needed, free) = (volume.clone(), copied.min(state.size), state.free);
    match state.pool {
        Some(pool) if fits_in(pool, needed) => Ok(SnapshotSpace::ThinPool),
        Some(Pool { free, .. }) => Err(SnapshotError::PoolTooSmall { origin, free }),
        None => match room_for(state.size, copied, free, state.extent) {
            Some(bytes) => Ok(SnapshotSpace::Thick {
                bytes,
                chunk_kib: Some(CHUNK_KIB),
            }),
            None => Err(SnapshotError::GroupTooSmall {
                origin,
                free,
                needed,
            }),
        },
    }
}

/// Whether a thin pool has room for what a resync overwrites and guests write, with a tenth left for its other volumes.
fn fits_in(pool: Pool, copied: u64) -> bool {
    let wanted = copied.saturating_add(copied / 10);
    !pool.is_full && wanted.saturating_add(pool.size / 10) <= pool.free
}

/// Size of a snapshot: four times what will be copied, since that may be scattered, and a tenth of the volume for
/// what guests write meanwhile; but no more than the whole volume, or than the group has. `None` if the group does
/// not even have room for what is copied.
fn room_for(size: u64, copied: u64, free: u64, extent: u64) -> Option<u64> {
    let extent = extent.max(1);
    // The snapshot's exception table takes less than a 64th.
    let with_overhead = |bytes: u64| {
        let bytes = bytes.saturating_add(bytes / 64).saturating_add(extent);
        bytes.div_ceil(extent).saturating_mul(extent)
    };
    let copied = copied.min(size);
    let wanted = copied.saturating_mul(4).saturating_add(size / 10).min(size);
    let room = with_overhead(wanted).min(free / extent * extent);
    (room >= with_overhead(copied)).then_some(room)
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
