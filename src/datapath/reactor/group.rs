//! The shards of one daemon: which has which resource, and how one reaches another.
//!
//! A write uses none of this: its client, engine, disks and link are on one shard.
//!
//! A *shard* is a data path thread with its own event loop and command queue. Shard 0 accepts all TCP connections, and
//! uses this to hand each one over to the shard that runs its resource.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use replicator::types::ResourceId;

use super::assignment::ShardAssignment;
use super::queue::ShardQueue;
use crate::api::{ShardCommand, ShardHandle};

/// The shard that listens by TCP, for clients and for the peer.
pub(crate) const LISTENER: usize = 0;

/// One shard's view of all shards.
#[derive(Clone)]
pub(crate) struct ShardGroup {
    nr: usize,
    shared: Arc<Shared>,
}

struct Shared {
    count: usize,
    /// The queue of each shard; set once all have started.
    queues: OnceLock<Vec<Arc<ShardQueue>>>,
    assignment: ShardAssignment,
    /// Sessions dialled so far; part of the next one's id.
    sessions_dialled: AtomicU32,
}

impl ShardGroup {
    /// For `count` shards, as the first one sees them.
    pub(crate) fn of(count: usize) -> Self {
        let shared = Shared {
            count,
            queues: OnceLock::new(),
            assignment: ShardAssignment::among(count),
            sessions_dialled: AtomicU32::new(0),
        };
        Self {
            nr: LISTENER,
            shared: Arc::new(shared),
        }
    }

    /// Number of this shard.
    pub(crate) fn nr(&self) -> usize {
        self.nr
    }

    /// The same shards, as number `nr` sees them.
    pub(crate) fn seen_by(&self, nr: usize) -> Self {
        let shared = Arc::clone(&self.shared);
        Self { nr, shared }
    }

    /// Name of this shard's thread.
    pub(crate) fn thread_name(&self) -> String {
        match self.nr {
            LISTENER => "shard".to_owned(),
            nr => format!("shard-{nr}"),
        }
    }

    fn is_alone(&self) -> bool {
        self.shared.count == 1
    }

    /// Sets the queues that [`Self::send`] uses.
    pub(crate) fn set_queues(&self, queues: Vec<Arc<ShardQueue>>) {
        // Called only once, by the thread that has started the shards.
        self.shared.queues.set(queues).ok();
    }

    /// Hands something to another shard. If that does not run yet, a connection is dropped, and its other end
    /// connects again.
    pub(crate) fn send(&self, shard: usize, moved: impl Into<ShardCommand>) {
        let queues = self.shared.queues.get();
        if let Some(queue) = queues.and_then(|it| it.get(shard)) {
            queue.send(moved.into());
        }
    }

    /// Number of the shard for a resource that is about to be added.
    pub(crate) fn assign_shard(&self, resource: ResourceId) -> usize {
        self.shared.assignment.assign(resource)
    }

    pub(crate) fn shard_of(&self, resource: ResourceId) -> Option<usize> {
        self.shared.assignment.shard_of(resource)
    }

    pub(crate) fn release_shard(&self, resource: ResourceId) {
        self.shared.assignment.release(resource);
    }

    /// The number of resources that are assigned to any shard.
    pub(crate) fn assigned_count(&self) -> usize {
        self.shared.assignment.count()
    }

    /// Whether the shard can have anything to do.
    pub(crate) fn has_work(&self, shard: usize) -> bool {
        shard == LISTENER || self.shared.assignment.has_resources(shard)
    }

    /// The shard that has a resource, if it is not this one.
    pub(crate) fn elsewhere(&self, resource: ResourceId) -> Option<usize> {
        if self.is_alone() {
            return None;
        }
        self.shard_of(resource).filter(|shard| *shard != self.nr)
    }

    pub(crate) fn next_session_nr(&self) -> u32 {
        let before = &self.shared.sessions_dialled;
        before.fetch_add(1, Ordering::Relaxed).wrapping_add(1)
    }
}
