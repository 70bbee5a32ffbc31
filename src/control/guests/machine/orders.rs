//! Numbers a guest's orders, and lets the hypervisor have one at a time.

use replicator::types::Instant;

use crate::guests::facts::{Order, OrderId};

/// The orders given for a guest.
#[derive(Clone, Debug)]
pub(super) struct Orders {
    last: OrderId,
    /// The one that the hypervisor is carrying out.
    busy: Option<(OrderId, Order)>,
}

impl Orders {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            // Higher than the numbers of a guest that this one replaces: its driver may still answer.
            last: OrderId(now.0),
            busy: None,
        }
    }

    pub(super) fn last(&self) -> OrderId {
        self.last
    }

    pub(super) fn is_idle(&self) -> bool {
        self.busy.is_none()
    }

    pub(super) fn is_creating(&self) -> bool {
        matches!(self.busy, Some((_, Order::Create)))
    }

    pub(super) fn awaits(&self, order: OrderId) -> bool {
        matches!(self.busy, Some((id, _)) if id == order)
    }

    /// Gives an order to the hypervisor, which answers it.
    pub(super) fn ask(&mut self, order: Order, out: &mut Vec<(OrderId, Order)>) {
        debug_assert!(self.busy.is_none(), "{order:?} beside {:?}", self.busy);
        self.signal(order, out);
        self.busy = Some((self.last, order));
    }

    /// Gives an order that does not wait for the hypervisor, and has no answer.
    pub(super) fn signal(&mut self, order: Order, out: &mut Vec<(OrderId, Order)>) {
        self.last.0 += 1;
        out.push((self.last, order));
    }

    /// Notes that an order was answered; `None` if it was not awaited.
    pub(super) fn finish(&mut self, order: OrderId) -> Option<Order> {
        self.busy
            .take_if(|(id, _)| *id == order)
            .map(|(_, what)| what)
    }

    pub(super) fn check_invariants(&self) {
        if let Some((id, order)) = self.busy {
            assert!(id <= self.last);
            assert!(
                !matches!(order, Order::Freeze(_) | Order::Thaw(_) | Order::Kill(_)),
                "a signal waits for the hypervisor"
            );
        }
    }
}
