//! Passes a resource's lease from the controller (the quorum thread) to its replication engine.
//!
//! The *lease* is the time until which this Primary may answer requests, because no other node can take over before
//! then. The controller stores it in an atomic, where zero means none, and the data path polls that. A lease from
//! before a suspend of the machine is void, since the monotonic clock stood still while the other nodes' clocks ran on.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use replicator::types::Instant;

/// Tracks which value of the atomic [`ResourceSetup::lease`](crate::api::ResourceSetup::lease) the engine was last
/// given (`seen`).
pub(super) struct Lease {
    stored: Arc<AtomicU64>,
    seen: u64,
    /// The stored lease was granted before the machine slept and does not count.
    is_void: bool,
}

impl Lease {
    pub(super) fn new(stored: Arc<AtomicU64>) -> Self {
        Self {
            stored,
            seen: 0,
            is_void: false,
        }
    }

    /// Whether the engine must be given a new value. While leases are void, only a stored zero counts.
    pub(super) fn has_changed(&self) -> bool {
        let stored = self.stored.load(Ordering::Acquire);
        stored != self.seen && (!self.is_void || stored == 0)
    }

    /// Makes the stored lease count as new. An engine forgets its lease when it becomes Primary, but the stored one may
    /// have been granted for this very promotion and have arrived first.
    pub(super) fn repeat(&mut self) {
        if !self.is_void {
            self.seen = 0;
        }
    }

    /// Ignores all leases until the controller thread has noticed the suspension, too, and stores a zero. Before
    /// that it may still store leases from before the suspension.
    pub(super) fn void(&mut self) {
        self.seen = self.stored.load(Ordering::Acquire);
        self.is_void = self.seen != 0;
    }

    /// Returns the stored lease, and notes that the engine has it.
    pub(super) fn take(&mut self) -> Instant {
        self.seen = self.stored.load(Ordering::Acquire);
        self.is_void = false;
        Instant(self.seen)
    }

    /// The lease that the engine has. Given to it again, it only tells the engine the time.
    pub(super) fn in_force(&self) -> Instant {
        match self.is_void {
            true => Instant::ZERO,
            false => Instant(self.seen),
        }
    }
}
