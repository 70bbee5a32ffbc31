//! Assigns resources to shards, the data path threads. A resource's clients, disks and link to the peer all run on its
//! one shard.
//!
//! Invariant: a resource stays on one shard from before it is added until nothing of it is left there, so that its
//! commands arrive in order. It also stays while the shard keeps its socket after `down`, since only
//! that shard knows of the clients that wait in it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use replicator::types::ResourceId;

/// Most shards of a daemon. With more, disks and network could not keep them busy, and each shard reads the state
/// of all others when memory runs short.
pub const SHARDS_MAX: usize = 8;

/// Number of shards on a host with this many cores. The other half of the cores is for what else a write needs: the
/// guest, and the kernel's threads for disks and network. Two cores get two all the same: on a single
/// shard, a quiet guest waits behind every turn of a stream.
pub fn shards_for(cores: usize) -> usize {
    (cores / 2).clamp(cores.clamp(1, 2), SHARDS_MAX)
}

/// Which shard has which resource.
#[derive(Debug)]
pub(super) struct ShardAssignment {
    shards: Mutex<BTreeMap<ResourceId, usize>>,
    /// Number of resources on each shard. Changed only under the lock, but read without it: the thread that keeps
    /// the leases reads it, and must not wait for a thread with a lower priority.
    counts: Vec<AtomicUsize>,
}

impl ShardAssignment {
    /// For this many shards.
    pub(super) fn among(shards: usize) -> Self {
        Self {
            shards: Mutex::default(),
            counts: (0..shards).map(|_| AtomicUsize::new(0)).collect(),
        }
    }

    /// Assigns a new resource to the shard that has the fewest resources, or to the first of several such. One that
    /// is assigned already stays where it is.
    pub(super) fn assign(&self, resource: ResourceId) -> usize {
        let mut shards = self.lock();
        if let Some(shard) = shards.get(&resource) {
            return *shard;
        }
        let counts = self.counts.iter().enumerate();
        let emptiest = counts.min_by_key(|(_, count)| count.load(Ordering::Relaxed));
        let Some((shard, count)) = emptiest else {
            return 0;
        };
        count.fetch_add(1, Ordering::Relaxed);
        shards.insert(resource, shard);
        shard
    }

    pub(super) fn shard_of(&self, resource: ResourceId) -> Option<usize> {
        self.lock().get(&resource).copied()
    }

    pub(super) fn release(&self, resource: ResourceId) {
        let mut shards = self.lock();
        if let Some(shard) = shards.remove(&resource) {
            self.counts[shard].fetch_sub(1, Ordering::Relaxed);
        }
    }

    pub(super) fn count(&self) -> usize {
        self.lock().len()
    }

    pub(super) fn has_resources(&self, shard: usize) -> bool {
        let count = self.counts.get(shard);
        count.is_some_and(|it| it.load(Ordering::Relaxed) > 0)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ResourceId, usize>> {
        self.shards.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_cores_are_for_shards_but_at_least_two() {
        let found = [0, 1, 2, 3, 4, 7, 8, 16, 128].map(shards_for);
        assert_eq!(found, [1, 1, 2, 2, 2, 3, 4, 8, 8]);
    }

    #[test]
    fn resources_go_where_the_fewest_are() {
        let shards = ShardAssignment::among(3);
        let all: Vec<usize> = (0..7).map(|nr| shards.assign(ResourceId(nr))).collect();
        assert_eq!(all, [0, 1, 2, 0, 1, 2, 0]);
        assert_eq!(shards.assign(ResourceId(1)), 1, "it stays");
        // Two of one shard are taken down: the next two come there.
        for gone in [1, 4] {
            shards.release(ResourceId(gone));
        }
        assert_eq!(shards.shard_of(ResourceId(4)), None);
        assert!(!shards.has_resources(1));
        assert_eq!(shards.assign(ResourceId(7)), 1);
        assert_eq!(shards.assign(ResourceId(4)), 1);
        assert_eq!(shards.assign(ResourceId(1)), 1, "two, two and three before");
    }
}
