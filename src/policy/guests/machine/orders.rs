//! Numbers the *orders* of one guest (a virtual machine), and keeps at most one in flight to the hypervisor. An order
//! is an action, such as create or shut down, that the guest's state machine appends to `out` for the daemon to carry
//! out.
//!
//! The hypervisor may answer late or never. If libvirt hangs in a `Create`, no further order is sent to it, but the
//! guest must still be killed in time when the other host takes over. So freeze, thaw and kill are *signals*, which go
//! straight to the process and have no answer. The numbers match each answer to its order, so that stale answers are
//! ignored.

use replicator::types::Instant;

use crate::guests::facts::{GuestAction, OrderId};

/// The order counter of one guest, and its order in flight.
#[derive(Clone, Debug)]
pub(super) struct Orders {
    last: OrderId,
    /// The order that the hypervisor is carrying out.
    in_flight: Option<(OrderId, GuestAction)>,
}

impl Orders {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            // Starting from the clock keeps the numbers above those of a state machine that this one replaces, whose
            // orders may still be answered.
            last: OrderId(now.0),
            in_flight: None,
        }
    }

    pub(super) fn last(&self) -> OrderId {
        self.last
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_none()
    }

    pub(super) fn is_creating(&self) -> bool {
        matches!(self.in_flight, Some((_, GuestAction::Create)))
    }

    pub(super) fn awaits(&self, order: OrderId) -> bool {
        matches!(self.in_flight, Some((id, _)) if id == order)
    }

    /// Gives an order to the hypervisor, which answers it.
    pub(super) fn submit(&mut self, order: GuestAction, out: &mut Vec<(OrderId, GuestAction)>) {
        debug_assert!(
            self.in_flight.is_none(),
            "{order:?} beside {:?}",
            self.in_flight
        );
        self.signal(order, out);
        self.in_flight = Some((self.last, order));
    }

    /// Gives an order that does not wait for the hypervisor, and has no answer.
    pub(super) fn signal(&mut self, order: GuestAction, out: &mut Vec<(OrderId, GuestAction)>) {
        self.last.0 += 1;
        out.push((self.last, order));
    }

    /// Completes the order in flight and returns it; `None` if the answer is for another order.
    pub(super) fn finish(&mut self, order: OrderId) -> Option<GuestAction> {
        self.in_flight
            .take_if(|(id, _)| *id == order)
            .map(|(_, finished)| finished)
    }

    pub(super) fn check_invariants(&self) {
        if let Some((id, order)) = self.in_flight {
            assert!(id <= self.last);
            assert!(
                !matches!(
                    order,
                    GuestAction::Freeze(_) | GuestAction::Thaw(_) | GuestAction::Kill(_)
                ),
                "a signal waits for the hypervisor"
            );
        }
    }
}
