//! Admission control for guest memory: keeps a failover from starting more guests (virtual machines) than the host has
//! memory for (docs/dev/design.md#memory). With the setting `guest-memory`, their maximum sizes have to fit into that.
//! By default, their [`Footprint`]s have to fit into the memory that is available.
//!
//! For example, a host with a limit of 56 GiB runs guests of 40 GiB and takes over two more of 16 GiB each. The one
//! with the lower priority number gets a *share*, a reservation of memory, and starts. The other is blocked until a
//! share is released. Guests are identified by their *resource*, the set of replicated disks that they run on.
//!
//! Guests that are due together get their shares in a fixed order, so `status` can say beforehand which is left out.
//!
//! Invariant: twinblk starts a guest only if it fits beside the existing shares. A running guest never loses its share,
//! whoever started it.
//!
//! A [`Footprint`] estimates how much more memory a guest will take (`growth_bytes`), and says whether the guest is
//! *arriving* from the peer. Without `guest-memory`, only an arriving guest is ever refused.

use std::collections::{BTreeMap, BTreeSet};

use replicator::types::ResourceId;

use super::facts::Shortage;
use super::footprint::Footprint;
use super::machine::{Guest, MemoryNeed};

/// A host's memory limit for guests, and the share that each guest has reserved.
#[derive(Clone, Debug, Default)]
pub struct Room {
    /// `None` if no limit is set.
    limit_bytes: Option<u64>,
    /// What the host can still give to guests; `None` if its kernel does not say.
    available_bytes: Option<u64>,
    shares: BTreeMap<ResourceId, u64>,
    /// The guests whose first start has not begun. A guest that becomes due later may still take their shares.
    provisional: BTreeSet<ResourceId>,
    footprints: BTreeMap<ResourceId, Footprint>,
}

/// A guest, with the facts that determine its share.
#[derive(Debug)]
pub struct Tenant<'a> {
    /// The resource that identifies the guest.
    pub resource: ResourceId,
    /// Lower values go first.
    pub priority: u32,
    /// Its maximum memory size; 0 if that is not known.
    pub memory_bytes: u64,
    /// What it is expected to take of the available memory.
    pub footprint: Footprint,
    /// Its state machine.
    pub guest: &'a mut Guest,
}

impl Room {
    /// A host on which no memory is reserved yet.
    pub fn new(limit_bytes: Option<u64>) -> Self {
        Self {
            limit_bytes,
            ..Self::default()
        }
    }

    /// Sets how much memory the host can still give to guests. Measure that together with their footprints.
    pub fn set_available(&mut self, available_bytes: Option<u64>) {
        self.available_bytes = available_bytes;
    }

    /// The shortage if a guest of this size does not fit; `None` if it fits, or if its existing share is large enough.
    pub fn shortage(&self, resource: ResourceId, needed_bytes: u64) -> Option<Shortage> {
        let Some(limit) = self.limit_bytes else {
            return self.measured_shortage(resource);
        };
        let own = self.shares.get(&resource).copied().unwrap_or(0);
        let others = self.shares.iter().filter(|(id, _)| **id != resource);
        let free_bytes = others.fold(limit, |left, (_, share)| left.saturating_sub(*share));
        (needed_bytes > free_bytes.max(own)).then_some(Shortage {
            is_measured: false,
            needed_bytes,
            free_bytes,
        })
    }

    /// The shortage without a configured limit, judged by the host's available memory. Guests with a share may still be
    /// booting, so their expected growth is subtracted first.
    fn measured_shortage(&self, resource: ResourceId) -> Option<Shortage> {
        let own = self.footprints.get(&resource)?;
        if !own.is_arriving || self.shares.contains_key(&resource) {
            return None;
        }
        let others = self.shares.keys().filter_map(|id| self.footprints.get(id));
        let free_bytes = others.fold(self.available_bytes?, |left, other| {
            left.saturating_sub(other.growth_bytes)
        });
        (own.growth_bytes > free_bytes).then_some(Shortage {
            is_measured: true,
            needed_bytes: own.growth_bytes,
            free_bytes,
        })
    }

    /// Reserves memory for a guest that is about to be started.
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

    /// Recomputes the shares from the states of all guests of the host. Then gives free memory to the guests that are
    /// blocked for lack of it or about to start for the first time, in order of priority, and then of `tenants`.
    pub fn distribute_memory(&mut self, tenants: &mut [Tenant<'_>]) {
        // A provisional share is withdrawn until its guest is being created, so that it is assigned by priority again.
        let mut before = core::mem::take(&mut self.shares);
        for tenant in tenants.iter() {
            if self.provisional.remove(&tenant.resource) && !tenant.guest.is_being_created() {
                before.remove(&tenant.resource);
            }
        }
        let footprints = tenants
            .iter()
            .map(|tenant| (tenant.resource, tenant.footprint));
        self.footprints = footprints.collect();
        for tenant in tenants.iter() {
            let share = match tenant.guest.need() {
                // Without a limit, a guest that is not arriving is never refused. Reserve its memory before that of
                // others.
                MemoryNeed::Soon if self.limit_bytes.is_none() && !tenant.footprint.is_arriving => {
                    Some(tenant.memory_bytes)
                }
                MemoryNeed::Now => Some(tenant.memory_bytes),
                // A guest that is restarted after a crash keeps its share, so that no waiting guest takes it.
                MemoryNeed::Soon => before.get(&tenant.resource).copied(),
                MemoryNeed::None => None,
            };
            self.shares
                .extend(share.map(|share| (tenant.resource, share)));
        }
        tenants.sort_by_key(|tenant| tenant.priority);
        for tenant in tenants {
            let (resource, guest) = (tenant.resource, &mut *tenant.guest);
            let is_due = guest.is_first_start_pending() && !self.shares.contains_key(&resource);
            if guest.is_waiting_for_memory() {
                if self.claim(resource, tenant.memory_bytes).is_ok() {
                    guest.note_room();
                }
            } else if is_due && self.claim(resource, tenant.memory_bytes).is_ok() {
                self.provisional.insert(resource);
            }
        }
    }

    /// The reservations as they will be once all guests that are due to start here have started. A further guest, such
    /// as one to be moved here, has to fit beside these.
    pub fn planned(&self, tenants: &[Tenant<'_>]) -> Self {
        let mut planned = self.clone();
        for tenant in tenants {
            if tenant.guest.need() != MemoryNeed::None && tenant.guest.given_up().is_none() {
                planned.shares.insert(tenant.resource, tenant.memory_bytes);
            }
        }
        planned
    }
}

/// Changes the limit. Guests keep the shares that they have.
pub fn set_memory_limit(room: &mut Room, limit_bytes: Option<u64>) {
    room.limit_bytes = limit_bytes;
}
