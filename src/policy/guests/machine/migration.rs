//! Tracks the live migration of a guest (a virtual machine) on its source and on its target, so that the target never
//! resumes a stale copy of the guest's memory (docs/dev/design.md#live-migration).
//!
//! ```text
//!  source:  runs ──── sends its memory ──── exits ─ hands the volume over ── "release"
//!  target:  awaits ── a process appears, paused ─────────── Primary ──────────────┴── guarded ── runs
//! ```
//!
//! The *volume* is the guest's replicated disk, and the Primary is the node that serves it. "Guarded" means that a
//! separate process is ready to kill the guest if this node is cut off.
//!
//! The target cannot tell whether its copy of the memory is current. If the migration fails at the last moment, the
//! guest continues on the source, and the target holds a complete but stale copy. Only the source knows, so it sends a
//! *release* once its own process is exiting, and runs no more. A release is valid for one *activation*, a numbered
//! term of the target as Primary.
//!
//! Invariant: a process that appeared while a migration was awaited never runs unless it was released. In every other
//! case it is killed, even after a restart of the daemon.
//!
//! An *order* is a request to the hypervisor. Orders are numbered, and each ends with a probe of the guest, so
//! comparing their numbers tells whether a probe is newer than an event.

use super::Memo;
use crate::guests::facts::{ActivationFacts, Arrival, Ended, OrderId};

/// The state of a migration to this node. Unless it is `None`, a process that is found now is the migration's target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Reception {
    /// No incoming migration: a process that appears is an ordinary guest.
    #[default]
    None,
    /// A migration is awaited or in progress. Its process has to stay paused.
    Open,
    /// The source has released the process, which may run in the activation with this number.
    Released(u64),
    /// The migration was aborted, and its process has to be killed. This state lasts until an order later than this one
    /// has probed the guest.
    Abandoned(OrderId),
}

/// The migrations of a guest to and from this node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Migration {
    reception: Reception,
    /// twinblk has begun to migrate the guest away, and has not seen it run here since the migration ended.
    departs: bool,
}

impl Migration {
    /// Restores the state that the previous daemon process saved; an incoming migration counts as aborted. All orders
    /// of this daemon process have numbers above `last`.
    pub(super) fn recall(&mut self, memo: &Memo, last: OrderId) {
        self.departs = memo.departs;
        if memo.is_incoming {
            self.reception = Reception::Abandoned(last);
        }
    }

    /// Updates the progress of a migration to this node; `last` is the latest order so far. Returns whether the state
    /// has changed.
    pub(super) fn set_arrival(&mut self, arrival: Arrival, last: OrderId) -> bool {
        let next = match (self.reception, arrival) {
            (_, Arrival::Awaited) => Reception::Open,
            (Reception::Open, Arrival::Released { activation }) => Reception::Released(activation),
            (Reception::Open | Reception::Released(_), Arrival::None) => Reception::Abandoned(last),
            (same, _) => same,
        };
        core::mem::replace(&mut self.reception, next) != next
    }

    /// Whether a process that is found now is the target of a migration.
    pub(super) fn is_receiving(&self) -> bool {
        self.reception != Reception::None
    }

    /// Whether a migration to this node may begin.
    pub(super) fn is_open(&self) -> bool {
        self.reception == Reception::Open
    }

    /// Whether the target of a migration may still become the guest.
    pub(super) fn is_awaited(&self) -> bool {
        matches!(self.reception, Reception::Open | Reception::Released(_))
    }

    pub(super) fn is_abandoned(&self) -> bool {
        matches!(self.reception, Reception::Abandoned(_))
    }

    /// Whether the target of a migration may run in this activation. It may not if acknowledged writes may have been
    /// lost (`lossy`).
    pub(super) fn is_released_for(&self, activation: ActivationFacts) -> bool {
        self.reception == Reception::Released(activation.number) && !activation.lossy
    }

    pub(super) fn end_reception(&mut self) {
        self.reception = Reception::None;
    }

    pub(super) fn begin_departure(&mut self) {
        self.departs = true;
    }

    pub(super) fn end_departure(&mut self) {
        self.departs = false;
    }

    /// Whether twinblk has begun to migrate the guest away, and has not seen it run here since.
    pub(super) fn departs(&self) -> bool {
        self.departs
    }

    /// Notes the probe that followed `order`. `stays` says that the guest runs here, and that any migration away is
    /// over.
    pub(super) fn note_probe(&mut self, order: OrderId, stays: bool) {
        if matches!(self.reception, Reception::Abandoned(last) if order > last) {
            self.reception = Reception::None;
        }
        self.departs &= !stays;
    }

    /// Whether twinblk's own migration has ended the guest here. If the volume then stays on this node, the guest is
    /// booted again.
    pub(super) fn caused_exit(&self, how: Ended) -> bool {
        self.departs && how == Ended::Migrated
    }
}
