//! The resources as this process has them: as the files had them at its start, with the changes that
//! [`crate::commands::node::adjust`] has applied since.
//!
//! The rest of the configuration stays as it was read at the start. Readers get handles, so that an order under way
//! keeps the configuration that it began with.
//!
//! Each resource also has the end of its *lease* here: the time until which this node may serve as Primary without
//! hearing from the peer. The beacon thread, which exchanges heartbeats, writes it. The *shard* (the data path's event
//! loop) and the *guardians* (processes that stop a guest whose lease has expired) enforce it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use replicator::types::{Instant, ResourceId};

use super::guardian_links::GuardLinks;
use twinblk_host::config::ResourceConfig;
use twinblk_os::guarded::Guarded;

/// The configured resources and their leases. The lock is held only for lookups, since the beacon thread is among
/// the readers.
#[derive(Debug, Default)]
pub(crate) struct Resources {
    table: RwLock<Table>,
    /// Incremented after each change of a lease. The shards read the leases again only then.
    pub(crate) lease_changes: Arc<AtomicU64>,
    /// Resources whose data on this node is being discarded by an `invalidate` that a client waits for.
    pub(crate) invalidating: Guarded<BTreeSet<ResourceId>>,
}

#[derive(Debug, Default)]
struct Table {
    /// Grows with each change of the configured resources.
    version: u64,
    /// The resources in the order of the configuration.
    list: Vec<Arc<ResourceConfig>>,
    /// The same by id, which is a hash of the name.
    by_id: BTreeMap<ResourceId, Arc<ResourceConfig>>,
    /// End of each resource's lease, shared with the shard. A resource that is no longer configured keeps its
    /// entry: it is the same one if it comes back.
    leases: BTreeMap<ResourceId, Arc<AtomicU64>>,
    /// Guardians of each resource that has or had a guest.
    guards: BTreeMap<ResourceId, Arc<GuardLinks>>,
}

impl Resources {
    pub(crate) fn new(list: Vec<ResourceConfig>) -> Self {
        let resources = Self::default();
        resources.put(list.into_iter().map(Arc::new).collect());
        resources
    }

    fn table(&self) -> RwLockReadGuard<'_, Table> {
        self.table.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the configured resources.
    pub(crate) fn put(&self, list: Vec<Arc<ResourceConfig>>) {
        let mut table = self.table.write().unwrap_or_else(PoisonError::into_inner);
        for resource in &list {
            table.leases.entry(resource.id()).or_default();
            if resource.guest.is_some() {
                table.guards.entry(resource.id()).or_default();
            }
        }
        let by_id = list
            .iter()
            .map(|resource| (resource.id(), Arc::clone(resource)));
        table.by_id = by_id.collect();
        table.list = list;
        table.version += 1;
    }

    /// Differs from that of an earlier call if the configured resources may have changed since.
    pub(crate) fn version(&self) -> u64 {
        self.table().version
    }

    pub(crate) fn all(&self) -> Vec<Arc<ResourceConfig>> {
        self.table().list.clone()
    }

    pub(crate) fn named(&self, name: &str) -> Option<Arc<ResourceConfig>> {
        (self.with_id(ResourceId::of_name(name))).filter(|resource| resource.name == name)
    }

    pub(crate) fn with_id(&self, id: ResourceId) -> Option<Arc<ResourceConfig>> {
        self.table().by_id.get(&id).cloned()
    }

    pub(crate) fn ids(&self) -> Vec<ResourceId> {
        self.table().by_id.keys().copied().collect()
    }

    /// Those of `ids` that are configured.
    pub(crate) fn among(&self, ids: impl IntoIterator<Item = ResourceId>) -> Vec<ResourceId> {
        let table = self.table();
        let ids = ids.into_iter().filter(|id| table.by_id.contains_key(id));
        ids.collect()
    }

    /// End of a resource's lease on this node's clock, in nanoseconds; 0: none.
    pub(crate) fn lease(&self, id: ResourceId) -> Option<Arc<AtomicU64>> {
        self.table().leases.get(&id).cloned()
    }

    /// The guardians of a resource's guest.
    pub(crate) fn guards_of(&self, id: ResourceId) -> Option<Arc<GuardLinks>> {
        self.table().guards.get(&id).cloned()
    }

    pub(crate) fn guards(&self) -> Vec<(ResourceId, Arc<GuardLinks>)> {
        let table = self.table();
        let guards = table.guards.iter();
        guards.map(|(id, links)| (*id, Arc::clone(links))).collect()
    }

    /// Those of `ids` that have or had a guest, with its guardians.
    pub(crate) fn guards_among(&self, ids: &[ResourceId]) -> Vec<(ResourceId, Arc<GuardLinks>)> {
        let table = self.table();
        let guards = ids.iter().filter_map(|id| {
            let links = table.guards.get(id)?;
            Some((*id, Arc::clone(links)))
        });
        guards.collect()
    }

    /// Sets the end of a resource's lease, and returns the previous end. The shard sees it in its next loop iteration.
    pub(crate) fn set_lease(&self, id: ResourceId, until: Instant) -> Option<Instant> {
        let lease = self.lease(id)?;
        let before = lease.swap(until.0, Ordering::AcqRel);
        self.lease_changes.fetch_add(1, Ordering::Release);
        Some(Instant(before))
    }

    /// Ends all leases at once.
    pub(crate) fn void_leases(&self) {
        for lease in self.table().leases.values() {
            lease.store(0, Ordering::Release);
        }
        self.lease_changes.fetch_add(1, Ordering::Release);
    }
}
