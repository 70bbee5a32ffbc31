//! Merges a volume's snapshot from before a resync back into it.
//!
//! Invariant: a merge is never postponed. While the volume or its snapshot is open, LVM would report success, merge at
//! the next activation, and so discard what was written meanwhile.
//!
//! This restores a consistent replica after the source of its resync was lost. The caller runs [`prepare`], [`begin`]
//! and [`end`] in that order, and can repeat them after an interruption; [`remaining`] reports the progress.
//!
//! LVM forgets a snapshot once it is merged. So the volume gets an LVM tag, `MERGED_TAG`, before the merge is
//! requested, by which a repeated command recognises a finished merge. An `Origin` is what `lvs` says about the volume
//! and its snapshot.

use super::SUFFIX;
use super::origin::{MERGED_TAG, Origin, State};
use crate::lvm::Volume;
use crate::snapshot::SnapshotError;

/// Whether the snapshot can be merged, or was by an interrupted command. `began`: the replica's metadata say that such a
/// command has begun, and that nothing was copied to the replica since.
pub fn is_possible(volume: &Volume, began: bool) -> Result<bool, SnapshotError> {
    Ok(Origin::read(volume)?.can_merge(began))
}

/// Checks [`is_possible`], and deactivates the volume and its snapshot.
pub fn prepare(volume: &Volume, began: bool) -> Result<(), SnapshotError> {
    // An interrupted command may have left it inactive, and LVM knows only of an active snapshot whether it is valid.
    volume.activate()?;
    let origin = Origin::read(volume)?;
    if !origin.can_merge(began) {
        return Err(SnapshotError::Lost(volume.clone()));
    }
    deactivate(volume, &origin)
}

/// Begins the merge, and activates the volume: from here on it reads like the snapshot. LVM may still copy for hours.
pub fn begin(volume: &Volume) -> Result<(), SnapshotError> {
    let origin = Origin::read(volume)?;
    match origin.snapshot {
        State::Valid => {
            // Something may have activated it since `prepare`.
            deactivate(volume, &origin)?;
            request(volume)?;
        }
        // An interrupted command has requested the merge already, and it may even have finished.
        State::Merging | State::Absent if origin.is_merge_tagged => {}
        _ => return Err(SnapshotError::Lost(volume.clone())),
    }
    // Deactivate again, in case something activated the volume just before the request. If it is open, this fails,
    // instead of silently leaving a merge that waits for the next boot. The activation below then starts the merge.
    deactivate(volume, &Origin::read(volume)?)?;
    Ok(volume.activate()?)
}

/// About how many bytes LVM still has to copy; `None` if no merge runs or is pending.
///
/// # Errors
/// If LVM has given up, or does not answer.
pub fn remaining(volume: &Volume) -> Result<Option<u64>, SnapshotError> {
    let origin = Origin::read(volume)?;
    if origin.is_stuck {
        return Err(SnapshotError::MergeFailed(volume.clone()));
    }
    Ok((origin.snapshot == State::Merging).then_some(origin.snapshot_bytes))
}

/// Removes the tag of a merged volume, once the replica's metadata record its state.
pub fn end(volume: &Volume) -> Result<(), SnapshotError> {
    Ok(volume.remove_tag(MERGED_TAG)?)
}

/// Tags the volume and asks LVM for the merge. If LVM has certainly refused, the tag is removed again, so that the
/// volume cannot later pass for a merged one.
fn request(volume: &Volume) -> Result<(), SnapshotError> {
    volume.add_tag(MERGED_TAG)?;
    let requested = volume.with_suffix(SUFFIX).merge();
    if requested.is_err() && Origin::read(volume).is_ok_and(|origin| origin.was_refused()) {
        // The first error is the one to report.
        end(volume).ok();
    }
    Ok(requested?)
}

/// Fails while the volume or its snapshot is open.
fn deactivate(volume: &Volume, origin: &Origin) -> Result<(), SnapshotError> {
    let in_use = |error| SnapshotError::InUse(volume.clone(), error);
    // A thick or merging snapshot is deactivated with its origin.
    if origin.pool.is_some() && origin.snapshot == State::Valid {
        volume.with_suffix(SUFFIX).deactivate().map_err(in_use)?;
    }
    volume.deactivate().map_err(in_use)
}
