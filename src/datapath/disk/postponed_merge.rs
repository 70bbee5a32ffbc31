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

/// Asks LVM only about a replica that is marked as `undo-resync` marks it, so a usable one never waits for LVM.
pub(super) fn check(own: &Superblock, disks: &[PathBuf]) -> Result<(), OpenError> {
    if own.state != ReplicaState::SyncTarget || !own.full_sync_needed || own.bitmap_base.is_some() {
        return Ok(());
    }
    let mut inspection = Inspection::default();
    disks
        .iter()
        .try_for_each(|disk| judge(disk, inspection.of_lvm(disk)))
}

fn judge(disk: &Path, hazards: Vec<Hazard>) -> Result<(), OpenError> {
    for hazard in hazards {
        let cause = match hazard {
            Hazard::MergePostponed(snapshot) if snapshot.name.ends_with(SUFFIX) => {
                format!("the merge of {snapshot} is postponed")
            }
            Hazard::Unknown(cause) => cause,
            // The self check reports these.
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
