//! Finds a disk on which this daemon's I/O hangs, so that `reexec` can refuse to restart the program.
//!
//! The kernel ends a thread only when the operations of its io_uring have completed, and `exec` waits for all threads.
//! With a hung disk the new program would never begin, and no resource would be served. An orderly stop does not wait:
//! it releases what the next process needs, and exits.
//!
//! The facts come from the *board*, the daemon's shared status, to which each *shard* (I/O thread) publishes the state
//! of its resources.

use replicator::engine::HeldReason;
use replicator::types::DiskState;

use crate::state::board::{Presence, ResourceBoard};
use crate::state::daemon::Daemon;
use twinblk_datapath::snapshot::ShardSnapshot;

/// Whether the resource has disk operations that may never end: it is stuck in `down` or `detach`, operations are still
/// in flight on a failed or released device (`unfinished`), a test read of its disk hangs, or the replication engine
/// holds requests because the disk does not answer.
fn has_hung_io(known: &ResourceBoard) -> bool {
    let hangs = |shard: &ShardSnapshot| {
        shard.unfinished
            || shard.engine.disk == DiskState::Detaching
            || shard.engine.held == Some(HeldReason::Disk)
    };
    known.presence == Presence::Leaving
        || known.returns.probe_hangs
        || known.shard.as_ref().is_some_and(hangs)
}

/// A disk that does not answer, with the name of its resource.
pub(crate) fn hanging_disk(daemon: &Daemon) -> Option<String> {
    daemon.resources().all().into_iter().find_map(|resource| {
        // The outer `Option` says whether I/O hangs, and the inner one has the index of the failed volume, if known.
        let failed = daemon.read(|board| {
            let known = board.resources.get(&resource.id())?;
            let index = || known.shard.as_ref().and_then(|shard| shard.failed_place);
            has_hung_io(known).then(index)
        })?;
        // Until one of several disks counts as failed, it may be any of them.
        let volumes = resource.volumes.iter().enumerate();
        let disks: Vec<_> = volumes
            .filter(|(index, _)| failed.is_none_or(|failed| failed == *index))
            .map(|(_, volume)| volume.replica(daemon.node()).disk.display().to_string())
            .collect();
        Some(format!("{} ({})", disks.join(" or "), resource.name))
    })
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::report::status::tests::serving;

    #[test]
    fn a_disk_holds_a_process_until_its_operations_are_over() {
        let with = |change: fn(&mut ResourceBoard, &mut ShardSnapshot)| {
            let (mut known, mut shard) = (ResourceBoard::default(), serving());
            change(&mut known, &mut shard);
            known.shard = Some(shard);
            has_hung_io(&known)
        };
        assert!(!with(|_, _| {}));
        assert!(with(|known, _| known.presence = Presence::Leaving));
        assert!(with(|_, shard| shard.engine.disk = DiskState::Detaching));
        assert!(with(|_, shard| shard.engine.held = Some(HeldReason::Disk)));
        // First the disk has failed and operations may still land; then they have ended.
        assert!(with(|_, shard| {
            shard.engine.disk = DiskState::Failed;
            shard.unfinished = true;
        }));
        assert!(!with(|_, shard| shard.engine.disk = DiskState::Failed));
    }
}
