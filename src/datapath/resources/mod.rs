//! The table of resources on a *shard* (a data path thread), with the queue of inputs for their replication engines.
//!
//! A *turn* of the event loop handles only the resources that may have changed or whose deadline has come, so its cost
//! does not grow with the number of guests on the host. Other components keep their state for a resource in tables of
//! their own, by its key. This file also feeds the engines their *leases*: the time until which a Primary may serve.
//!
//! Invariant: the next deadline of a resource may change whenever [`Resources::get_mut`] returns it. So it counts as
//! *stirred* (dirty) until [`Resources::settle`] has recomputed that deadline at the end of the turn.
//!
//! R5 is a safety rule in docs/dev/rules.md: the peer takes nothing over until a lease that it has granted has ended.

pub(super) mod engine;
mod lease;
mod link_use;
mod publication;
mod resource;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use replicator::engine::Input;
use replicator::types::slab::{Key, Slab};
use replicator::types::time::earliest;
use replicator::types::{Instant, ResourceId};

use super::api::{ResourceSetup, ShardSetup};
use super::reactor::Place;
pub(crate) use engine::{EngineFactory, engines};
pub(super) use link_use::SharedLinkUse;
pub(super) use resource::Resource;

/// The resources of a shard, by key.
pub(super) struct Resources {
    setup: Rc<ShardSetup>,
    factory: EngineFactory,
    all: Slab<Entry>,
    by_id: BTreeMap<ResourceId, Key>,
    /// Inputs that engines have yet to handle in this turn.
    inputs: VecDeque<(Key, Input)>,
    stirred: Vec<Key>,
    /// When each resource is checked next: never later than its next deadline.
    deadlines: BTreeSet<(Instant, Key)>,
    /// Value of [`ShardSetup::lease_changes`] when the leases were last checked; `None`: check them in any case,
    /// since a resource was added or activated.
    leases_seen: Option<u64>,
    /// How much and how recently all resources of the daemon have used the network link to the peer. An engine keeps
    /// fewer large writes in flight while others need the link, so that their small writes are not delayed. It reads
    /// this sum and adds its own use when it is stirred, and when it is settled.
    link_use: Arc<SharedLinkUse>,
}

struct Entry {
    resource: Resource,
    /// It is in [`Resources::stirred`].
    is_stirred: bool,
    /// Its time in [`Resources::deadlines`].
    check_at: Option<Instant>,
}

impl Resources {
    pub(super) fn new(
        setup: Rc<ShardSetup>,
        factory: EngineFactory,
        link_use: Arc<SharedLinkUse>,
    ) -> Self {
        Self {
            setup,
            factory,
            all: Slab::default(),
            by_id: BTreeMap::new(),
            inputs: VecDeque::new(),
            stirred: Vec::new(),
            deadlines: BTreeSet::new(),
            leases_seen: None,
            link_use,
        }
    }

    /// Adds a resource with a new engine.
    pub(super) fn add(&mut self, setup: ResourceSetup, now: Instant) -> (Key, &ResourceSetup) {
        let (id, engine) = (setup.resource, self.factory.create(&self.setup, &setup));
        let key = self.all.insert(Entry {
            resource: Resource::new(setup, engine, now),
            is_stirred: false,
            check_at: None,
        });
        self.by_id.insert(id, key);
        self.leases_seen = None;
        let resource = self.get_mut(key).expect("it was just inserted");
        (key, resource.setup())
    }

    pub(super) fn remove(&mut self, key: Key) -> Option<Resource> {
        let entry = self.all.remove(key)?;
        if let Some(at) = entry.check_at {
            self.deadlines.remove(&(at, key));
        }
        self.by_id.remove(&entry.resource.setup().resource);
        Some(entry.resource)
    }

    pub(super) fn key_of(&self, id: ResourceId) -> Option<Key> {
        self.by_id.get(&id).copied()
    }

    /// Like [`Self::key_of`], unless the resource is being removed.
    pub(super) fn live_key_of(&self, id: ResourceId) -> Option<Key> {
        self.key_of(id).filter(|key| self.live(*key).is_some())
    }

    /// The resource that a disk operation's token names; `None` if its slab slot has been freed or reused.
    pub(super) fn key_at(&self, place: Place) -> Option<Key> {
        self.all
            .key_at(place.index)
            .filter(|key| Place::of(*key) == place)
    }

    pub(super) fn get(&self, key: Key) -> Option<&Resource> {
        self.all.get(key).map(|it| &it.resource)
    }

    /// Like [`Self::get`], unless the resource is being removed.
    pub(super) fn live(&self, key: Key) -> Option<&Resource> {
        self.get(key).filter(|it| !it.is_removing())
    }

    /// Also marks the resource as dirty, so that its deadline and status are checked at the end of the turn.
    pub(super) fn get_mut(&mut self, key: Key) -> Option<&mut Resource> {
        let entry = self.all.get_mut(key)?;
        if !std::mem::replace(&mut entry.is_stirred, true) {
            self.stirred.push(key);
            entry.resource.trade_link_use(&self.link_use);
        }
        Some(&mut entry.resource)
    }

    /// Notes that another part has changed a deadline of the resource.
    pub(super) fn stir(&mut self, key: Key) {
        self.get_mut(key);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Key, &Resource)> {
        self.all.iter().map(|(key, it)| (key, &it.resource))
    }

    pub(super) fn keys_where(&self, is_wanted: impl Fn(&Resource) -> bool) -> Vec<Key> {
        self.all.keys_where(|it| is_wanted(&it.resource))
    }

    /// Queues an input for a resource's engine, which handles it in this turn.
    pub(super) fn push(&mut self, key: Key, input: Input) {
        self.inputs.push_back((key, input));
    }

    pub(super) fn has_inputs(&self) -> bool {
        !self.inputs.is_empty()
    }

    pub(super) fn next_input(&mut self) -> Option<(Key, Input)> {
        self.inputs.pop_front()
    }

    /// Queues leases that have changed: returned after a lapse, prolonged, or revoked (R5).
    pub(super) fn poll_leases(&mut self) {
        let changes = self.setup.lease_changes.load(Ordering::Acquire);
        if self.leases_seen.replace(changes) == Some(changes) {
            return;
        }
        for key in self.keys_where(|it| it.lease().has_changed()) {
            if let Some(resource) = self.get_mut(key) {
                let until = resource.lease_mut().take();
                self.push(key, Input::Lease { until });
            }
        }
    }

    /// Queues the lease again for a resource that is becoming Primary, since its engine forgets any earlier lease then.
    pub(super) fn repeat_lease(&mut self, key: Key) {
        if let Some(resource) = self.get_mut(key) {
            resource.lease_mut().repeat();
            self.leases_seen = None;
        }
    }

    /// Revokes the leases of all engines after a suspend of the machine, during which they may have expired.
    pub(super) fn void_leases(&mut self) {
        for key in self.all.keys() {
            if let Some(resource) = self.get_mut(key) {
                resource.lease_mut().void();
            }
            // A lease until time zero has expired.
            let until = Instant::ZERO;
            self.push(key, Input::Lease { until });
        }
    }

    /// Makes an engine compare its lease with the clock after this thread has stalled, by giving it the same lease
    /// again. `Input::Tick` would also make it check its timeouts, and so end the session of a peer whose last messages
    /// have merely not been read yet.
    pub(super) fn recheck_lease(&mut self, key: Key) {
        if let Some(resource) = self.get(key) {
            let until = resource.lease().in_force();
            self.push(key, Input::Lease { until });
        }
    }

    /// Bytes of write payloads held by `suspend-io`, of all resources of this shard.
    pub(super) fn suspended_bytes(&self) -> usize {
        self.iter()
            .map(|(_, it)| it.engine().suspended_bytes())
            .sum()
    }

    /// The suspended bytes that count against the clients of the resource `key`: those of the whole shard, including
    /// its own. Returns 0 if it holds no suspended writes itself, since the memory limit for such writes must not stop
    /// the clients of resources that are not suspended.
    pub(super) fn suspended_bytes_beside(&self, key: Key) -> usize {
        match self.get(key).map_or(0, |it| it.engine().suspended_bytes()) {
            0 => 0,
            _ => self.suspended_bytes(),
        }
    }

    /// A resource for which something may be due now; returns each only once until [`Self::settle`]. Its engine's tick
    /// is queued if that is due.
    pub(super) fn next_due(&mut self, now: Instant) -> Option<Key> {
        let &(_, key) = self.deadlines.first().filter(|(at, _)| *at <= now)?;
        self.deadlines.pop_first();
        self.stir(key);
        if let Some(entry) = self.all.get_mut(key) {
            entry.check_at = None;
        }
        let tick_at = self.live(key).and_then(|it| it.engine().next_deadline());
        if tick_at.is_some_and(|at| at <= now) {
            self.push(key, Input::Tick);
        }
        Some(key)
    }

    /// Number `nr` of the resources that may have changed since the last [`Self::settle`].
    pub(super) fn stirred(&self, nr: usize) -> Option<Key> {
        self.stirred.get(nr).copied()
    }

    /// The earliest deadline of all resources. Called last in a turn. `dial_at`: when the peer is dialled for a
    /// resource.
    pub(super) fn settle(
        &mut self,
        dial_at: impl Fn(Key, &Resource) -> Option<Instant>,
    ) -> Option<Instant> {
        for key in self.stirred.drain(..) {
            let Some(entry) = self.all.get_mut(key) else {
                continue;
            };
            entry.is_stirred = false;
            entry.resource.trade_link_use(&self.link_use);
            let next = earliest(
                entry.resource.next_deadline(),
                dial_at(key, &entry.resource),
            );
            // Only an earlier deadline updates the set. Under load, deadlines move later with every request; one early
            // wake-up is cheaper than an update each time.
            if let Some(next) = next
                && entry.check_at.is_none_or(|noted| next < noted)
            {
                if let Some(noted) = entry.check_at.replace(next) {
                    self.deadlines.remove(&(noted, key));
                }
                self.deadlines.insert((next, key));
            }
        }
        self.deadlines.first().map(|&(at, _)| at)
    }

    /// `dial_at`: as for [`Self::settle`].
    pub(super) fn check_invariants(&self, dial_at: impl Fn(Key, &Resource) -> Option<Instant>) {
        assert_eq!(self.by_id.len(), self.all.len());
        let watched = self.all.iter().filter(|(_, it)| it.check_at.is_some());
        assert_eq!(watched.count(), self.deadlines.len());
        for (key, entry) in self.all.iter() {
            assert_eq!(self.key_of(entry.resource.setup().resource), Some(key));
            assert_eq!(entry.is_stirred, self.stirred.contains(&key));
            assert!(
                entry
                    .check_at
                    .is_none_or(|at| self.deadlines.contains(&(at, key)))
            );
            let next = earliest(
                entry.resource.next_deadline(),
                dial_at(key, &entry.resource),
            );
            let is_watched = earliest(entry.check_at, next) == entry.check_at;
            assert!(entry.is_stirred || is_watched, "a deadline would be missed");
        }
    }
}
