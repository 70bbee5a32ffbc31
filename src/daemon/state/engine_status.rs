//! Publishes what the data path reports about each resource, so that commands and `status` can read it and wait for it.
//!
//! A *shard* is an event loop of the data path, and an *engine* is the replication state machine of one resource in it.
//! Their reports go to the *board*, the in-memory state that the daemon's threads share. A [`ShardSnapshot`] is a copy
//! of one resource's state; the snapshot of a replica that an engine asks for is an LVM snapshot. A resource's *tally*
//! holds its counters, which last as long as this process.
//!
//! A [`Publisher`] is the exclusive right to write some fields of the board. Its `publish` runs a closure as one
//! *step*: with the board locked, and waking the threads that wait for a change.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use replicator::types::{Instant, ResourceId};

use super::board::{Publisher, Step, subject};
use super::snapshots::Question;
use crate::state::counters::Tally;
use twinblk_datapath::snapshot::ShardSnapshot;
use twinblk_os::state_file::{Format, Kind, StateFile};

/// Publishes the reports of all shards.
pub(crate) struct EngineStatus(Publisher<subject::Engines>);

impl EngineStatus {
    pub(crate) fn new(publisher: Publisher<subject::Engines>) -> Self {
        Self(publisher)
    }

    /// Publishes a shard's new state of each resource; `None` means that the shard no longer has it. `compare` gets the
    /// old and the new snapshot of each resource that has both, while the board is locked.
    pub(crate) fn note_snapshots(
        &self,
        news: Vec<(ResourceId, Option<ShardSnapshot>)>,
        mut compare: impl FnMut(ResourceId, &ShardSnapshot, &ShardSnapshot),
    ) {
        self.0.publish(|step| {
            for (id, snapshot) in news {
                if let (Some(old), Some(new)) = (step.shard_state(id), &snapshot) {
                    compare(id, old, new);
                }
                step.note_shard(id, snapshot);
            }
        });
    }

    /// Drops the snapshot of an engine that is gone. This joins the caller's `step`, so that readers see both changes
    /// at once.
    pub(super) fn forget<S>(&self, step: &mut Step<'_, S>, id: ResourceId) {
        step.join(&self.0).note_shard(id, None);
    }

    /// Records that the engine has made every acknowledged write durable for the daemon's stop.
    pub(crate) fn note_quiesced(&self, id: ResourceId) {
        self.0.publish(|step| *step.quiesced(id) = true);
    }

    /// The engine waits for a snapshot of its replica before a resync.
    pub(crate) fn ask_for_snapshot(&self, id: ResourceId, question: Question) {
        self.0
            .publish(|step| *step.snapshot_wanted(id) = Some(question));
    }

    /// Takes one pending request of an engine for an LVM snapshot, if there is any. Does not wait.
    pub(crate) fn take_snapshot_question(&self) -> Option<(ResourceId, Question)> {
        self.0.wait_and_take(Duration::ZERO, |step| {
            let mut all = step.resources.iter();
            let (&id, _) = all.find(|(_, known)| known.snapshot_wanted.is_some())?;
            Some((id, step.snapshot_wanted(id).take()?))
        })
    }

    /// Records since when the local client `pid` has been waiting for a reply. `None` ends a long wait.
    pub(crate) fn note_long_wait(&self, pid: i32, id: ResourceId, since: Option<Instant>) {
        self.0.publish(|step| match since {
            Some(since) => step.long_waits().insert((pid, id), since),
            None => step.long_waits().remove(&(pid, id)),
        });
    }

    pub(crate) fn count_connection(&self, id: ResourceId) {
        self.0.publish(|step| {
            let view = step.view(id);
            step.tally(id).note_connected(view.as_ref());
        });
    }

    pub(crate) fn update_tally(&self, id: ResourceId, change: impl FnOnce(&mut Tally)) {
        self.0.publish(|step| change(step.tally(id)));
    }

    /// Loads the times of I/O errors that the previous daemon process has stored with [`Self::save_client_errors`].
    pub(crate) fn recall_client_errors(&self, run_dir: &Path) {
        let saved = client_errors_file(run_dir).load(BTreeMap::new);
        self.0.publish(|step| {
            for (id, at) in saved.unwrap_or_default() {
                step.tally(ResourceId(id)).earlier_client_error = Some(Instant(at));
            }
        });
    }

    /// Saves the time of each resource's last I/O error for the next daemon process. A guest outlives the daemon, and
    /// its filesystem stays read-only after an error, so `status` must go on showing it.
    pub(crate) fn save_client_errors(&self, run_dir: &Path) {
        let times = self.0.board().read(|board| {
            BTreeMap::from_iter(board.resources.iter().filter_map(|(id, known)| {
                let newest = known.tally.client_error.map(|(at, _)| at);
                Some((id.0, newest.or(known.tally.earlier_client_error)?.0))
            }))
        });
        if !times.is_empty() {
            client_errors_file(run_dir).write(&times).ok();
        }
    }
}

/// The file that maps each resource's id to the monotonic time of its last client I/O error.
fn client_errors_file(run_dir: &Path) -> StateFile<BTreeMap<u64, u64>> {
    Kind::volatile(Format::JSON).at(run_dir, "client-errors")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::board::Board;

    #[test]
    fn the_time_of_an_error_of_a_client_survives_restarts() {
        let (dir, id) = (test_common::TestDir::new("client-errors"), ResourceId(1));
        let start = || EngineStatus::new(Board::with_publishers().1.engines);
        let mut engines = start();
        let error = (Instant(7), replicator::engine::GuestError::NoQuorum);
        engines.update_tally(id, |tally| tally.client_error = Some(error));
        for _ in 0..2 {
            engines.save_client_errors(&dir);
            engines = start();
            engines.recall_client_errors(&dir);
        }
        let tally = engines
            .0
            .board()
            .read(|board| board.known(id).tally.clone());
        assert_eq!(tally.earlier_client_error, Some(Instant(7)));
    }
}
