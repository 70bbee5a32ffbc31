//! The resources of a shard, and which of them may have changed.
//!
//! A turn handles only those and the ones with a deadline that has come, so its cost does not grow with the number
//! of guests on the host.
//!
//! Invariant: the next deadline of a resource may change whenever [`Resources::get_mut`] returns it, so it counts
//! as stirred until [`Resources::settle`] has checked it.

use std::collections::BTreeSet;
use std::ops::Deref;

use replicator::types::Instant;
use replicator::types::slab::{Key, Slab};

use super::resource::Resource;

/// The resources of a shard, by key.
pub(super) struct Resources {
    all: Slab<Resource>,
    stirred: Vec<Key>,
    /// When each resource is checked next: never later than its next deadline.
    looks: BTreeSet<(Instant, Key)>,
}

/// What [`Resources`] keeps in each resource.
#[derive(Debug, Default)]
pub(super) struct Watch {
    stirred: bool,
    look_at: Option<Instant>,
}

/// Read access, which does not have to be noted.
impl Deref for Resources {
    type Target = Slab<Resource>;

    fn deref(&self) -> &Slab<Resource> {
        &self.all
    }
}

impl Resources {
    pub(super) fn new() -> Self {
        Self {
            all: Slab::default(),
            stirred: Vec::new(),
            looks: BTreeSet::new(),
        }
    }

    pub(super) fn insert(&mut self, resource: Resource) -> Key {
        let key = self.all.insert(resource);
        self.get_mut(key);
        key
    }

    pub(super) fn remove(&mut self, key: Key) -> Option<Resource> {
        let resource = self.all.remove(key)?;
        if let Some(at) = resource.watch.look_at {
            self.looks.remove(&(at, key));
        }
        Some(resource)
    }

    pub(super) fn get_mut(&mut self, key: Key) -> Option<&mut Resource> {
        let resource = self.all.get_mut(key)?;
        if !std::mem::replace(&mut resource.watch.stirred, true) {
            self.stirred.push(key);
        }
        Some(resource)
    }

    /// A resource for which something may be due now; returns each only once until [`Self::settle`].
    pub(super) fn next_due(&mut self, now: Instant) -> Option<Key> {
        let &(_, key) = self.looks.first().filter(|(at, _)| *at <= now)?;
        self.looks.pop_first();
        if let Some(resource) = self.get_mut(key) {
            resource.watch.look_at = None;
        }
        Some(key)
    }

    /// Number `nr` of the resources that may have changed since the last [`Self::settle`].
    pub(super) fn stirred(&self, nr: usize) -> Option<Key> {
        self.stirred.get(nr).copied()
    }

    /// The earliest deadline of all resources. Called last in a turn.
    pub(super) fn settle(&mut self) -> Option<Instant> {
        for key in self.stirred.drain(..) {
            let Some(resource) = self.all.get_mut(key) else {
                continue;
            };
            resource.watch.stirred = false;
            let (noted, next) = (resource.watch.look_at, resource.next_deadline());
            // A deadline that was put off, as all are while data flow, is corrected only when the old time comes.
            if let Some(next) = next
                && noted.is_none_or(|noted| next < noted)
            {
                if let Some(noted) = noted {
                    self.looks.remove(&(noted, key));
                }
                self.looks.insert((next, key));
                resource.watch.look_at = Some(next);
            }
        }
        self.looks.first().map(|&(at, _)| at)
    }
}
