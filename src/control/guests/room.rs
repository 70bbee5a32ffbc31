//! Shares out the memory that a host has for guests (`guest-memory`, docs/design.md#memory).
//!
//! Invariant: twinblk starts a guest only if it fits beside those that have their share. Nothing is ever taken from a
//! guest that runs, whoever started it.

use std::collections::BTreeMap;

use replicator::types::ResourceId;

use super::facts::Shortage;
use super::machine::{Guest, Need};

/// The memory for guests, and who has how much of it.
#[derive(Clone, Debug, Default)]
pub struct Room {
    /// `None`: everything fits.
    limit_bytes: Option<u64>,
    shares: BTreeMap<ResourceId, u64>,
}

/// A guest, with what decides about its share.
#[derive(Debug)]
pub struct Tenant<'a> {
    /// Its resource.
    pub resource: ResourceId,
    /// Lower values go first.
    pub priority: u32,
    /// Most memory that it may have; 0 if that is not known.
    pub memory_bytes: u64,
    /// Its state machine.
    pub guest: &'a mut Guest,
}

impl Room {
    /// An empty host.
    #[must_use]
    pub fn new(limit_bytes: Option<u64>) -> Self {
        Self {
            limit_bytes,
            shares: BTreeMap::new(),
        }
    }

    /// Changes the limit. Guests keep the shares that they have.
    pub fn set_limit(&mut self, limit_bytes: Option<u64>) {
        self.limit_bytes = limit_bytes;
    }

    /// Why a guest with this much memory does not fit; `None` if it does, or has its share already.
    #[must_use]
    pub fn shortage(&self, resource: ResourceId, needed_bytes: u64) -> Option<Shortage> {
        let limit = self.limit_bytes?;
        let own = self.shares.get(&resource).copied().unwrap_or(0);
        let others = self.shares.iter().filter(|(id, _)| **id != resource);
        let free_bytes = others.fold(limit, |left, (_, share)| left.saturating_sub(*share));
        (needed_bytes > free_bytes.max(own)).then_some(Shortage {
            needed_bytes,
            free_bytes,
        })
    }

    /// Gives a guest its share, before it is started.
    ///
    /// # Errors
    /// If it does not fit.
    pub fn claim(&mut self, resource: ResourceId, needed_bytes: u64) -> Result<(), Shortage> {
        if let Some(shortage) = self.shortage(resource, needed_bytes) {
            return Err(shortage);
        }
        self.shares.insert(resource, needed_bytes);
        Ok(())
    }

    /// Brings the shares up to date with all guests of the host, and gives what is free to those that wait for it.
    pub fn share_out(&mut self, tenants: &mut [Tenant<'_>]) {
        let before = core::mem::take(&mut self.shares);
        for it in tenants.iter() {
            let share = match it.guest.need() {
                Need::Now => Some(it.memory_bytes),
                // So a guest that has crashed does not lose its place to one that waits.
                Need::Soon => before.get(&it.resource).copied(),
                Need::None => None,
            };
            self.shares.extend(share.map(|share| (it.resource, share)));
        }
        tenants.sort_by_key(|it| it.priority);
        for it in tenants.iter_mut().filter(|it| it.guest.waits_for_room()) {
            if self.claim(it.resource, it.memory_bytes).is_ok() {
                it.guest.note_room();
            }
        }
    }

    /// The room as it will be once the guests that are due here have started: what one more has to fit into.
    #[must_use]
    pub fn planned(&self, tenants: &[Tenant<'_>]) -> Self {
        let mut planned = self.clone();
        for it in tenants {
            if it.guest.need() != Need::None && it.guest.given_up().is_none() {
                planned.shares.insert(it.resource, it.memory_bytes);
            }
        }
        planned
    }
}
