//! The state machine that quiesces a Primary before it hands over or stops, so that no acknowledged write is left on
//! one disk only (R20 in docs/dev/rules.md).
//!
//! New guest requests are held. When those under way have ended, a *closing round* flushes every in-sync replica, the
//! activity log is emptied, and `Event::Quiesced` is sent. The engine performs these steps; this file tracks the
//! [`Stage`]. Several *orders* to quiesce may overlap, from the quorum controller and from the daemon, and a later one
//! has a higher id.

use crate::engine::{Action, Event, Outbox};
use crate::types::QuiesceId;

/// An order to stop writing, and how far it is.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Quiesce {
    stage: Option<Stage>,
    /// The latest order for which it runs.
    order: QuiesceId,
}

impl Quiesce {
    /// Whether guests' requests are held.
    pub(crate) fn holds_guests(&self) -> bool {
        self.stage.is_some()
    }

    /// Takes an order, and returns whether it begins to hold requests.
    pub(super) fn begin(&mut self, order: QuiesceId, out: &mut Outbox) -> bool {
        if self.stage.is_none() {
            self.stage = Some(Stage::Requests);
            self.order = order;
            return true;
        }
        // The controller and the stopping daemon may both want this. One answer then counts for both.
        self.order = self.order.max(order);
        if self.stage == Some(Stage::Done) {
            out.push(Action::Event(Event::Quiesced(self.order)));
        }
        false
    }

    /// Gives up `order`, and returns whether that ends it all: a later order still holds guests' requests.
    pub(super) fn cancel(&mut self, order: QuiesceId) -> bool {
        let is_latest = order >= self.order;
        if is_latest {
            self.forget();
        }
        is_latest
    }

    pub(super) fn forget(&mut self) {
        self.stage = None;
    }

    /// No request is under way. Returns whether the closing round is due now.
    pub(super) fn begin_flush(&mut self) -> bool {
        let is_due = self.stage == Some(Stage::Requests);
        if is_due {
            self.stage = Some(Stage::Flush);
        }
        is_due
    }

    /// The closing round has ended. Unless everything is `durable` now, another round must follow. Returns whether the
    /// activity log is next.
    pub(super) fn end_flush(&mut self, durable: bool) -> bool {
        if self.stage != Some(Stage::Flush) {
            return false;
        }
        crate::rare!("a demotion flushes again (R20)", if !durable);
        self.stage = Some(if durable {
            Stage::ActivityLog
        } else {
            Stage::Requests
        });
        durable
    }

    pub(super) fn awaits_activity_log(&self) -> bool {
        self.stage == Some(Stage::ActivityLog)
    }

    pub(super) fn finish(&mut self, out: &mut Outbox) {
        self.stage = Some(Stage::Done);
        out.push(Action::Event(Event::Quiesced(self.order)));
    }
}

/// Stage of an orderly quiescence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Waiting for requests under way.
    Requests,
    /// Waiting for the closing flush round.
    Flush,
    /// Waiting for the activity log to be empty.
    ActivityLog,
    /// `Event::Quiesced` was sent.
    Done,
}
