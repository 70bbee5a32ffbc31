//! Orderly quiescence: a Primary's guests are held until everything is durable on every replica in sync (R20).

use crate::engine::{Action, Engine, Event, Outbox};
use crate::types::QuiesceId;

/// Stage of an orderly quiescence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Quiesce {
    /// Waiting for requests under way.
    Requests,
    /// Waiting for the closing flush round.
    Flush,
    /// Waiting for the activity log to be empty.
    ActivityLog,
    /// `Event::Quiesced` was sent.
    Done,
}

impl Engine {
    pub(crate) fn begin_quiesce(&mut self, order: QuiesceId, out: &mut Outbox) {
        if self.active.is_none() {
            out.push(Action::Event(Event::Quiesced(order)));
        } else if self.quiesce.is_none() {
            self.quiesce = Some(Quiesce::Requests);
            self.quiesce_order = order;
            if let Some(round) = &mut self.round {
                crate::rare!("a flush is for an order that was taken back", if round.quiesce);
                // It may run for an order that was taken back, and guests may have written since it began.
                round.quiesce = false;
            }
        } else {
            // The controller and the stopping daemon may both want this. One answer then counts for both.
            self.quiesce_order = self.quiesce_order.max(order);
            if self.quiesce == Some(Quiesce::Done) {
                out.push(Action::Event(Event::Quiesced(self.quiesce_order)));
            }
        }
    }

    /// The order is given up. A later one still holds guests' requests.
    pub(crate) fn end_quiesce(&mut self, order: QuiesceId) {
        if order >= self.quiesce_order {
            self.quiesce = None;
            self.next_round.quiesce = false;
        }
    }

    pub(crate) fn pump_quiesce(&mut self, out: &mut Outbox) {
        // The rest of long zeroes waits, like the requests at the gate.
        let ended = self.requests.len() == self.queues.zeroing.unfinished_len();
        let idle = ended && self.writes.is_empty() && self.reads.is_empty();
        if self.quiesce == Some(Quiesce::Requests) && idle {
            crate::rare!("a demotion leaves the rest of long zeroes", if !self.requests.is_empty());
            self.quiesce = Some(Quiesce::Flush);
            self.next_round.quiesce = true;
            self.pump_round(out);
        }
        // A replica that has left the view has no activity log to close.
        if self.quiesce == Some(Quiesce::ActivityLog)
            && (!self.local_usable() || self.reset_activity_log(out))
        {
            self.quiesce = Some(Quiesce::Done);
            out.push(Action::Event(Event::Quiesced(self.quiesce_order)));
        }
    }

    /// The closing round has ended; it began after the last request was answered. If it retired nothing, the
    /// activity log is still pinned, and another round must follow.
    pub(crate) fn on_quiesce_round(&mut self, retired: bool, with_peer: bool, out: &mut Outbox) {
        if self.quiesce != Some(Quiesce::Flush) {
            return;
        }
        if !retired || (self.strict() && !with_peer) {
            crate::rare!("a demotion flushes again (R20)");
            self.quiesce = Some(Quiesce::Requests);
        } else {
            self.quiesce = Some(Quiesce::ActivityLog);
            self.pump_quiesce(out);
        }
    }
}
