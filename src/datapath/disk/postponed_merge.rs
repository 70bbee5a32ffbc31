//! Keeps a replica detached while LVM has postponed the merge of an interrupted `undo-resync`.
//!
//! A resync would make that replica up to date, and the next boot would merge the old snapshot over it.
//!
//! `undo-resync` returns a replica to the LVM snapshot that was taken before a resync. LVM postpones such a merge until
//! the next activation if the volume is open.

use std::path::{Path, PathBuf};

use replicator::io::OpenError;
use replicator::meta::{ReplicaState, Superblock};
use twinblk_host::snapshot::resync::SUFFIX;
use twinblk_host::storage_hazards::{Hazard, Inspection};

/// Refuses the attach if a merge into one of `disks` is postponed. `undo-resync` leaves the superblock `own` as a
/// resync target that needs a full resync and has no bitmap base. LVM is asked only in that state, so a usable replica
/// never waits for it.
pub(super) fn check(own: &Superblock, disks: &[PathBuf]) -> Result<(), OpenError> {
    if own.state != ReplicaState::SyncTarget || !own.full_sync_needed || own.bitmap_base.is_some() {
        return Ok(());
    }
    let mut inspection = Inspection::default();
    disks
        .iter()
        .try_for_each(|disk| judge(disk, inspection.of_lvm(disk)))
}

/// Refuses `disk` if the postponed merge is of twinblk's own snapshot, whose name ends with `SUFFIX`, or if LVM gave no
/// answer.
fn judge(disk: &Path, hazards: Vec<Hazard>) -> Result<(), OpenError> {
    for hazard in hazards {
        let cause = match hazard {
            Hazard::MergePostponed(snapshot) if snapshot.name.ends_with(SUFFIX) => {
                format!("the merge of {snapshot} is postponed")
            }
            Hazard::Unknown(cause) => cause,
            // Other hazards do not block an attach. The daemon's periodic check of the host reports them.
            _ => continue,
        };
        return Err(OpenError::MergePostponed {
            path: disk.to_owned(),
            cause,
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use twinblk_host::lvm::Volume;

    use super::*;

    #[test]
    fn unknown_never_permits_a_resync_below_a_postponed_merge() {
        test_common::assert_unknown_never_permits(|[has_no_merge]| {
            let hazards = match has_no_merge {
                Some(true) => Vec::new(),
                Some(false) => vec![Hazard::MergePostponed(Volume::new(
                    "vg0",
                    "web.before-resync",
                ))],
                None => vec![Hazard::Unknown("lvs failed".to_owned())],
            };
            judge(Path::new("/dev/vg0/web"), hazards).is_ok()
        });
    }
}
