//! What the NBD servers of all shards share. It is used when connections come or go, never for a write.
//!
//! A *shard* is a data path thread that runs some of the resources. The first shard accepts all TCP clients, so it
//! needs the *offers* (export lists) of the others, and has to know when they all serve again after a restart. The
//! counters enforce limits for the whole daemon.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use replicator::types::ResourceId;
use twinblk_os::guarded::Guarded;

use super::catalog::Offer;
use crate::reactor::{Count, LISTENER};

/// The state that belongs to the NBD service of the whole daemon.
#[derive(Default)]
pub(crate) struct SharedNbd {
    /// Clients can connect by TCP.
    accepts_tcp: bool,
    offers: Guarded<BTreeMap<ResourceId, Arc<Offer>>>,
    /// Bit n: after a restart, clients wait for resources of shard n that are not back yet.
    returning: AtomicU64,
    /// Clients that are passed on to the Primary.
    pub(super) forwards: Count,
    /// Clients that have all their answers and have not closed their connection yet.
    pub(super) lingering: Count,
    /// Searches for holes under way, including those whose client no longer waits.
    pub(super) hole_searches: Count,
}

impl SharedNbd {
    pub(crate) fn new(accepts_tcp: bool) -> Self {
        Self {
            accepts_tcp,
            ..Self::default()
        }
    }

    /// Whether the listening shard needs to know what this one offers.
    pub(super) fn wants_offers_of(&self, shard: usize) -> bool {
        self.accepts_tcp && shard != LISTENER
    }

    /// Publishes what a resource offers to TCP clients, or withdraws it (`None`).
    pub(super) fn put_offer(&self, resource: ResourceId, offer: Option<Offer>) {
        let mut offers = self.offers.lock();
        match offer {
            Some(offer) => offers.insert(resource, Arc::new(offer)),
            None => offers.remove(&resource),
        };
    }

    /// What the resources of the other shards offer. Handles are copied, so that the lock is held only for a
    /// moment: all event loops take it.
    pub(super) fn offers(&self) -> Vec<(ResourceId, Arc<Offer>)> {
        let offers = self.offers.lock();
        let offers = offers.iter().map(|(id, offer)| (*id, Arc::clone(offer)));
        offers.collect()
    }

    /// Notes that clients wait for a resource of this shard to come back after a restart.
    pub(crate) fn note_returning(&self, shard: usize) {
        let bit = 1 << shard;
        self.returning.fetch_or(bit, Ordering::AcqRel);
    }

    /// Notes that all awaited resources of this shard are back. Returns `true` only once: when those of all shards
    /// are.
    pub(super) fn note_returned(&self, shard: usize) -> bool {
        let bit = 1 << shard;
        let before = self.returning.fetch_and(!bit, Ordering::AcqRel);
        before == bit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_comes_back_last_says_so_once() {
        let shared = SharedNbd::new(true);
        shared.note_returning(0);
        shared.note_returning(1);
        assert!(!shared.note_returned(2), "nobody waited for it");
        assert!(!shared.note_returned(1), "the first one's are awaited");
        assert!(shared.note_returned(0));
        assert!(!shared.note_returned(0) && !shared.note_returned(1));
    }
}
