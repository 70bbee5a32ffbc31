//! Remembers whether a failed local disk still has every acknowledged write, until its replica is attached again.
//!
//! For example, the disks of both hosts refuse a write, and work again two seconds later. All earlier writes were
//! flushed, so nothing is lost. The superblock and the voter store (this node's quorum state on the root disk) must
//! outlive a crash, and so record that the disk's cache may be lost. By that record alone the replica could serve again
//! only in a *lossy view*, a cluster state that admits missing writes and so requires a restart of the guest. The state
//! here lives in memory only, and lets the next attach avoid that (D1 in docs/dev/rules.md).
//!
//! A failed replica is *reinstated* when it turns out to be the only copy, and is recorded as in sync again. The
//! failing disk may miss that superblock write, so the reinstatement is remembered here, too.

use crate::engine::Engine;
use crate::meta::{ReplicaState, Superblock};
use crate::types::{ReplicaId, ViewNumber};

/// The volatile cache of a disk that has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cache {
    /// The cache held no completed write, so none can have been lost.
    Empty,
    /// The cache may hold completed writes, and a flush is under way to save them. The disk was taken out of use on
    /// purpose, or has only refused a plain write for lack of space. An unplugged device can report the same error, so
    /// the cache counts as intact only once that flush has succeeded.
    Flushing,
}

/// What this process knows about the last failure of the local disk. By default, nothing is known to be intact.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Failure {
    /// The replica that had every acknowledged write when it failed, and the state of its disk's cache.
    intact: Option<(ReplicaId, Cache)>,
    /// The replica that counts as in sync again since this view, and the sequence of the superblock that says so.
    reinstated: Option<(ReplicaId, ViewNumber, u64)>,
    /// The device ended before its volume did, so it may have lost flushed data, too.
    pub(super) is_truncated: bool,
}

impl Failure {
    /// The state after the first error of an attached replica. `intact` is `None` if it may lack acknowledged writes.
    pub(super) fn new(intact: Option<(ReplicaId, Cache)>) -> Self {
        Self {
            intact,
            ..Self::default()
        }
    }

    /// Notes a further error. It may have destroyed a cache that is not flushed yet, so such a replica is no longer
    /// intact.
    pub(super) fn note_error(&mut self) {
        self.intact.take_if(|(_, cache)| *cache == Cache::Flushing);
    }

    /// The flush that tests the cache of the failed disk has ended. Only if it succeeded is the replica intact.
    pub(super) fn end_flush(&mut self, is_ok: bool) {
        self.intact = self
            .intact
            .filter(|_| is_ok)
            .map(|(replica, _)| (replica, Cache::Empty));
    }

    /// Whether `replica` has every write that it has acknowledged.
    pub(super) fn is_intact(self, replica: ReplicaId) -> bool {
        self.intact == Some((replica, Cache::Empty))
    }

    pub(super) fn note_reinstated(&mut self, record: &Superblock, view: ViewNumber) {
        self.reinstated = Some((record.replica, view, record.sequence));
    }

    /// Called when an attach has read the superblock `found`. The reinstatement is kept only if the disk missed its
    /// superblock write, which shows as an older sequence number and the state `Failed`.
    pub(super) fn note_found(&mut self, found: &Superblock) {
        self.reinstated = self.reinstated.filter(|(replica, _, sequence)| {
            found.replica == *replica
                && found.sequence < *sequence
                && found.state == ReplicaState::Failed
        });
    }

    /// The state that the reinstatement would have recorded, if the disk missed that superblock write.
    pub(super) fn missed_state(self) -> Option<ReplicaState> {
        self.reinstated
            .map(|(_, since, _)| ReplicaState::InSync { since })
    }
}

impl Engine {
    /// Whether the disk that has failed can serve again without a lossy view. If a flush has to prove that first,
    /// `Event::Changed` follows it.
    pub fn failed_without_loss(&self) -> bool {
        matches!(self.disk.failure.intact, Some((_, Cache::Empty)))
    }
}
