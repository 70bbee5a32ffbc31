//! How a process ends whose disk hangs, and why no program can be started in its place then.
//!
//! The kernel ends a thread only when the operations of its ring are over. `exec` waits for all threads, and so does
//! joining them. An orderly stop does not: it releases what the next process needs, and ends.

use replicator::engine::HeldReason;
use replicator::types::DiskState;

use crate::state::board::{Presence, ResourceBoard};
use crate::state::daemon::Daemon;
use twinblk_datapath::snapshot::ShardSnapshot;

/// Whether the resource has operations on a disk that may never end.
fn is_held(known: &ResourceBoard) -> bool {
    let hangs = |it: &ShardSnapshot| {
        it.unfinished
            || it.engine.disk == DiskState::Detaching
            || it.engine.held == Some(HeldReason::Disk)
    };
    known.presence == Presence::Leaving
        || known.returns.probe_hangs
        || known.shard.as_ref().is_some_and(hangs)
}

/// A disk that does not answer, with the name of its resource.
pub(crate) fn hanging_disk(daemon: &Daemon) -> Option<String> {
    daemon.resources().all().into_iter().find_map(|resource| {
        let failed = daemon.read(|board| {
            let known = board.resources.get(&resource.id())?;
            let place = || known.shard.as_ref().and_then(|it| it.failed_place);
            is_held(known).then(place)
        })?;
        // Until one of several disks counts as failed, it may be any of them.
        let volumes = resource.volumes.iter().enumerate();
        let disks: Vec<_> = volumes
            .filter(|(place, _)| failed.is_none_or(|failed| failed == *place))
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
            is_held(&known)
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
