//! Live migration, as each of the two hosts sees it (docs/design.md#live-migration).
//!
//! ```text
//!  source:  runs ──── sends its memory ──── ends ── hands the volume over ── "release"
//!  target:  awaits ── a process appears, paused ─────────── Primary ──────────────┴── guarded ── runs
//! ```
//!
//! The target cannot see whether the memory of its process is the newest: after a failure in the last moment the source
//! goes on, and the target has a complete, but older copy. Only the source knows.
//!
//! Invariant: a process that appeared while a guest was awaited never runs unless it was released. In every other case
//! it is killed, also by the next daemon process.

use super::Memo;
use crate::guests::facts::{ActivationFacts, Arrival, Ended, OrderId};

/// Whether a process that is found now is the target of a migration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Reception {
    /// It is not.
    #[default]
    None,
    /// It is, and has to wait.
    Open,
    /// It is, and may run in the activation with this number.
    Released(u64),
    /// It is, of one that was given up. That holds until a check has ended that was ordered after this order.
    Abandoned(OrderId),
}

/// The migrations of a guest to and from this node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Migration {
    reception: Reception,
    /// twinblk has begun to migrate it away, and has not seen it run here since that ended.
    departs: bool,
}

impl Migration {
    /// `last`: the number that all orders of this daemon process come after.
    pub(super) fn recall(&mut self, memo: &Memo, last: OrderId) {
        self.departs = memo.departs;
        if memo.is_incoming {
            self.reception = Reception::Abandoned(last);
        }
    }

    /// Takes how far a migration to this node has come, after the order `last`. Returns whether that is news.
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

    /// Whether the target of a migration may run in this activation.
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

    pub(super) fn departs(&self) -> bool {
        self.departs
    }

    /// Notes the end of an order, after which the guest was checked. `stays`: it runs here, after any migration away.
    pub(super) fn note_look(&mut self, order: OrderId, stays: bool) {
        if matches!(self.reception, Reception::Abandoned(last) if order > last) {
            self.reception = Reception::None;
        }
        self.departs &= !stays;
    }

    /// Whether twinblk's own migration has ended the guest here. It then boots again if its volume stays.
    pub(super) fn has_ended_it(&self, how: Ended) -> bool {
        self.departs && how == Ended::Migrated
    }
}
