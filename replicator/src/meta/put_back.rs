//! Changes to a replica's superblock for the cases in which its disks changed without the dirty bitmap recording it:
//!
//! - `repair-md --yes` accepts a replica that was restored ("put back") from a backup
//!   (docs/dev/design.md#disk-identity).
//! - `undo-resync` returns a replica to the snapshot taken before a resync (docs/dev/design.md#snapshots).
//! - An attach finds that the disks may have been written while twinblk was down
//!   (docs/dev/design.md#writes-that-bypass-twinblk).
//!
//! In each case the *marks*, the bitmap's dirty bits, no longer cover all differences from the peer. So each function
//! requires a full resync. Clearing `bitmap_base` says that the bitmap is relative to no known replica, clearing
//! `zero_proven` that it is not relative to a disk of zeroes either, and clearing `in_sync_from` that this replica can
//! no longer claim to be in sync. `bits_coarse` makes the resync compare digests before it copies. `forget_content`
//! drops the block checksums, and the sampled sectors by which the disks are recognised.

use super::{ReplicaState, Superblock};

/// Accepts a replica that was restored to older data. Its marks describe newer data, so every block counts as out of
/// sync. Acknowledged writes may be missing, so unless it is the only copy, it is promoted only by force.
pub fn go_on_with_older_data(superblock: &mut Superblock, is_only_copy: bool) {
    superblock.put_back = false;
    superblock.forget_content();
    if !is_only_copy {
        // A replica that was half copied or had failed at that time still is.
        if matches!(superblock.state, ReplicaState::InSync { .. }) {
            superblock.state = ReplicaState::Outdated;
        }
        superblock.in_sync_from = None;
        // Without a base, every block counts as different from any other replica's. A full resync records the same
        // before its first block.
        superblock.bitmap_base = None;
    }
    superblock.full_sync_needed = true;
    superblock.bits_coarse = true;
    // Make the next attach treat the replica as after a power cut: it is `open`, and has no boot id, so unflushed
    // writes count as lost.
    (superblock.open, superblock.boot_id) = (true, 0);
}

/// Records that the disks may differ from the peer's where no mark says so. The replica serves only if no peer in sync
/// does, and every block is compared when the two meet.
pub fn require_comparison(superblock: &mut Superblock) {
    superblock.bitmap_base = None;
    superblock.zero_proven = false;
    superblock.full_sync_needed = true;
    superblock.bits_coarse = true;
}

/// Records that the disks were written past twinblk. Until a resync has compared every block, the replica is promoted
/// only by force.
pub fn note_changed_content(superblock: &mut Superblock) {
    require_comparison(superblock);
    superblock.forget_checksums();
    if matches!(superblock.state, ReplicaState::InSync { .. }) {
        superblock.state = ReplicaState::Outdated;
    }
    superblock.in_sync_from = None;
}

/// Records a step of `undo-resync`: `SyncTarget` before the disks change, `Outdated` once they are old again. The
/// resync has cleared the marks of blocks that will be old again, so everything may differ from any peer (F13).
pub fn note_undone_resync(superblock: &mut Superblock, state: ReplicaState) {
    superblock.forget_content();
    superblock.full_sync_needed = true;
    superblock.bitmap_base = None;
    superblock.in_sync_from = None;
    // LVM may give the restored volume the identity of its snapshot.
    superblock.devices.clear();
    superblock.state = state;
}
