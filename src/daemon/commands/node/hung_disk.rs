//! How a process ends whose disk hangs, and why no program can be started in its place then.
//!
//! The kernel ends a thread only when the operations of its ring are over. `exec` waits for all threads, and so does
//! joining them. An orderly stop does not: it releases what the next process needs, and ends.

use std::sync::mpsc::channel;
use std::thread::JoinHandle;
use std::time::Duration;

use replicator::engine::HeldReason;
use replicator::types::DiskState;

use crate::daemon::os::threads::{WAITER_STACK_LEN, spawn_named};
use crate::daemon::runtime::sinks::Node;
use crate::daemon::state::board::{Presence, ResourceBoard};
use crate::daemon::state::shard_snapshot::ShardSnapshot;

/// Waits until all these threads are gone, also for the kernel. `false`: that took longer than `patience`.
pub(crate) fn are_gone(threads: Vec<JoinHandle<()>>, patience: Duration) -> bool {
    let (gone, all_gone) = channel();
    let join = move || {
        for thread in threads {
            thread.join().ok();
        }
        // Fails if the caller has given up waiting.
        gone.send(()).ok();
    };
    if let Err(error) = spawn_named("end", WAITER_STACK_LEN, join) {
        tracing::error!(%error, "cannot start a thread that waits for the others");
    }
    all_gone.recv_timeout(patience).is_ok()
}

/// Whether the resource has operations on a disk that may never end.
fn is_held(known: &ResourceBoard) -> bool {
    let hangs = |it: &ShardSnapshot| {
        it.unfinished
            || it.engine.disk == DiskState::Detaching
            || it.engine.held == Some(HeldReason::Disk)
    };
    known.presence == Presence::Leaving || known.shard.as_ref().is_some_and(hangs)
}

impl Node {
    /// A disk that does not answer, with the name of its resource.
    pub(crate) fn hanging_disk(&self) -> Option<String> {
        self.resources.all().into_iter().find_map(|resource| {
            let failed = self.board.read(|board| {
                let known = board.resources.get(&resource.id())?;
                let place = || known.shard.as_ref().and_then(|it| it.failed_place);
                is_held(known).then(place)
            })?;
            // Until one of several disks counts as failed, it may be any of them.
            let volumes = resource.volumes.iter().enumerate();
            let disks: Vec<_> = volumes
                .filter(|(place, _)| failed.is_none_or(|failed| failed == *place))
                .map(|(_, volume)| volume.replica(self.node).disk.display().to_string())
                .collect();
            Some(format!("{} ({})", disks.join(" or "), resource.name))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;
    use std::thread;

    use super::*;
    use crate::daemon::report::status::tests::serving;

    const LONG: Duration = Duration::from_secs(60);

    #[test]
    fn one_thread_that_hangs_is_not_waited_for_beyond_the_patience_for_all() {
        let quick = || thread::spawn(|| {});
        assert!(are_gone(vec![quick(), quick()], LONG));
        let (release, released) = sync_channel::<()>(0);
        let hangs = thread::spawn(move || {
            released.recv().ok();
        });
        assert!(!are_gone(vec![quick(), hangs], Duration::from_millis(1)));
        drop(release);
    }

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
