//! What the shards of one daemon share, and how one reaches another.
//!
//! A write uses none of this: its client, engine, disks and link are on one shard. Shared state is read when
//! connections arrive or memory runs short, and a single shard needs none.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use replicator::types::ResourceId;

use super::api::{ShardCommand, ShardHandle};
use super::assignment::ShardAssignment;
use super::counts::Counts;
use super::memory::{InUse, Memory};
use super::moving::Moved;
use super::offers::Offer;
use super::queue::ShardQueue;

/// The shard that listens by TCP, for clients and for the peer.
pub(super) const LISTENER: usize = 0;

/// One shard's view of all shards.
#[derive(Clone)]
pub(super) struct ShardGroup {
    /// Number of this shard.
    pub(super) nr: usize,
    shared: Arc<Shared>,
}

struct Shared {
    count: usize,
    /// NBD clients can connect by TCP.
    accepts_tcp: bool,
    /// The queue of each shard; set once all have started.
    queues: OnceLock<Vec<Arc<ShardQueue>>>,
    assignment: ShardAssignment,
    offers: Mutex<BTreeMap<ResourceId, Arc<Offer>>>,
    memory: Memory,
    /// Sessions dialled so far; part of the next one's id.
    sessions_dialled: AtomicU32,
    counts: Counts,
    /// Bit n: after a restart, clients wait for resources of shard n that are not back yet.
    returning: AtomicU64,
}

impl Default for ShardGroup {
    /// For a single shard.
    fn default() -> Self {
        Self::of(1, false)
    }
}

impl ShardGroup {
    /// For `count` shards, as the first one sees them; `accepts_tcp`: NBD clients can connect by TCP.
    pub(super) fn of(count: usize, accepts_tcp: bool) -> Self {
        let shared = Shared {
            count,
            accepts_tcp,
            queues: OnceLock::new(),
            assignment: ShardAssignment::among(count),
            offers: Mutex::default(),
            memory: Memory::of(count),
            sessions_dialled: AtomicU32::new(0),
            counts: Counts::default(),
            returning: AtomicU64::new(0),
        };
        Self {
            nr: LISTENER,
            shared: Arc::new(shared),
        }
    }

    /// The same shards, as number `nr` sees them.
    pub(super) fn seen_by(&self, nr: usize) -> Self {
        let shared = Arc::clone(&self.shared);
        Self { nr, shared }
    }

    /// Name of this shard's thread.
    pub(super) fn thread_name(&self) -> String {
        match self.nr {
            LISTENER => "shard".to_owned(),
            nr => format!("shard-{nr}"),
        }
    }

    pub(super) fn is_alone(&self) -> bool {
        self.shared.count == 1
    }

    /// Sets the queues that [`Self::send`] uses.
    pub(super) fn set_queues(&self, queues: Vec<Arc<ShardQueue>>) {
        // Called only once, by the thread that has started the shards.
        self.shared.queues.set(queues).ok();
    }

    /// Hands something to another shard. If that does not run yet, a connection is dropped, and its other end
    /// connects again.
    pub(super) fn send(&self, shard: usize, moved: Moved) {
        let queues = self.shared.queues.get();
        if let Some(queue) = queues.and_then(|it| it.get(shard)) {
            queue.send(ShardCommand::Moved(moved));
        }
    }

    /// Number of the shard for a resource that is about to be added.
    pub(super) fn assign_shard(&self, resource: ResourceId) -> usize {
        self.shared.assignment.assign(resource)
    }

    pub(super) fn shard_of(&self, resource: ResourceId) -> Option<usize> {
        self.shared.assignment.shard_of(resource)
    }

    pub(super) fn release_shard(&self, resource: ResourceId) {
        self.shared.assignment.release(resource);
    }

    /// Whether the shard can have anything to do.
    pub(super) fn has_work(&self, shard: usize) -> bool {
        shard == LISTENER || self.shared.assignment.has_resources(shard)
    }

    /// The shard that has a resource, if it is not this one.
    pub(super) fn elsewhere(&self, resource: ResourceId) -> Option<usize> {
        if self.is_alone() {
            return None;
        }
        self.shard_of(resource).filter(|shard| *shard != self.nr)
    }

    /// Whether the listening shard needs to know what this one offers.
    pub(super) fn wants_offers(&self) -> bool {
        self.shared.accepts_tcp && self.nr != LISTENER
    }

    /// Publishes what a resource offers to TCP clients, or withdraws it (`None`).
    pub(super) fn put_offer(&self, resource: ResourceId, offer: Option<Offer>) {
        let mut offers = self.lock_offers();
        match offer {
            Some(offer) => offers.insert(resource, Arc::new(offer)),
            None => offers.remove(&resource),
        };
    }

    /// What the resources of the other shards offer. Handles are copied, so that the lock is held only for a
    /// moment: all event loops take it.
    pub(super) fn offers(&self) -> Vec<(ResourceId, Arc<Offer>)> {
        let offers = self.lock_offers();
        let offers = offers.iter().map(|(id, offer)| (*id, Arc::clone(offer)));
        offers.collect()
    }

    fn lock_offers(&self) -> MutexGuard<'_, BTreeMap<ResourceId, Arc<Offer>>> {
        let offers = &self.shared.offers;
        offers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn memory(&self) -> &Memory {
        &self.shared.memory
    }

    /// See [`Memory::in_use`].
    pub(super) fn memory_in_use(&self, own: InUse, more: usize) -> InUse {
        self.shared.memory.in_use(self.nr, own, more)
    }

    pub(super) fn tell_memory(&self, own: InUse) {
        if !self.is_alone() {
            self.shared.memory.tell(self.nr, own);
        }
    }

    /// See [`Memory::tell_suspended`].
    pub(super) fn tell_suspended(&self, own: usize) -> usize {
        self.shared.memory.tell_suspended(self.nr, own)
    }

    pub(super) fn next_session_nr(&self) -> u32 {
        let before = &self.shared.sessions_dialled;
        before.fetch_add(1, Ordering::Relaxed).wrapping_add(1)
    }

    pub(super) fn counts(&self) -> &Counts {
        &self.shared.counts
    }

    /// Notes that clients wait for a resource of this shard to come back after a restart.
    pub(super) fn note_returning(&self, shard: usize) {
        let bit = 1 << shard;
        self.shared.returning.fetch_or(bit, Ordering::AcqRel);
    }

    /// Notes that all awaited resources of this shard are back. Returns `true` only once: when those of all shards
    /// are.
    pub(super) fn note_returned(&self) -> bool {
        let bit = 1 << self.nr;
        let before = self.shared.returning.fetch_and(!bit, Ordering::AcqRel);
        before == bit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_comes_back_last_says_so_once() {
        let first = ShardGroup::of(3, true);
        let second = first.seen_by(1);
        first.note_returning(0);
        first.note_returning(1);
        assert!(!first.seen_by(2).note_returned(), "nobody waited for it");
        assert!(!second.note_returned(), "the first one's are awaited");
        assert!(first.note_returned());
        assert!(!first.note_returned() && !second.note_returned());
    }
}
