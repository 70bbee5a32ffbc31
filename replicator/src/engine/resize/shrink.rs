//! Removes a resource's last volume (`volume del`) while guests use the others. The Primary closes the volume to new
//! requests, drains it, and then has the controller propose a view with the smaller size
//! (docs/dev/design.md#growing-adding-and-removing).
//!
//! ```text
//! closed to new requests ─► earlier ones have ended ─► a round has retired them ─► Event::ResizePrepared ─► the view
//! ```
//! Invariant: when the shorter view is proposed, nothing of the volume is under way on either node, and nothing can
//! begin until it is known how that ended. So its disks may be released as soon as a node knows the view.
//!
//! The volumes lie end to end in one address space, and the view's size says how many of them are served.
//!
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. The
//! *controller* negotiates views with the other nodes. A *flush round* flushes the local disk and, by a barrier, the
//! peer's.
//!
//! A write is *retired* once both disks have flushed it.

use crate::engine::{Action, CloseReason, Engine, Event, Outbox, VerifyEnd};
use crate::types::{BlockCount, View, ViewNumber};

/// The order under way, and how many have ended.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Shrink {
    order: Option<ShrinkRequest>,
    ended: u64,
}

impl Shrink {
    pub(crate) fn is_running(&self) -> bool {
        self.order.is_some()
    }

    /// How many such orders have ended, in whichever way.
    pub(crate) fn count(&self) -> u64 {
        self.ended
    }

    fn end(&mut self, out: &mut Outbox) {
        self.order = None;
        self.ended += 1;
        out.push(Action::Event(Event::Changed));
    }

    /// Ends the order, if there is one, because this node is not Primary any more.
    pub(crate) fn abort(&mut self, out: &mut Outbox) {
        if self.is_running() {
            self.end(out);
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct ShrinkRequest {
    /// Blocks of the volumes that stay.
    to: BlockCount,
    /// The view in which the command has checked that no guest uses the volume. The order ends if the view changes.
    view: ViewNumber,
    /// `Event::ResizePrepared` was sent: only a view, or the end of this activation, ends the order now.
    is_reported: bool,
}

impl Engine {
    /// Closes the volume that begins at block `to`, if it is the last one, and `view` is still that of this Primary.
    pub(crate) fn begin_shorten(&mut self, to: BlockCount, view: ViewNumber, out: &mut Outbox) {
        if self.shrink.is_running() {
            return;
        }
        let row = self.config.row.up_to(self.volume_blocks());
        // Only a plain row, in which each volume is one contiguous range, can be cut off at the start of its last
        // volume. Otherwise ranges of other volumes may lie behind that point.
        let is_last = row.is_plain() && row.is_several() && row.start(row.last_place()).0 == to.0;
        if !is_last || self.mirrored_view() != Some(view) || self.grow.is_running() {
            return self.shrink.end(out);
        }
        // A running verify would go on into the closed volume, and its repairs would write there.
        self.end_verify(VerifyEnd::Stopped, out);
        let is_reported = false;
        self.shrink.order = Some(ShrinkRequest {
            to,
            view,
            is_reported,
        });
        out.push(Action::Event(Event::VolumeClosed));
    }

    /// The size against which guests' requests are checked. A volume that is being removed counts as gone already.
    pub fn offered_blocks(&self) -> BlockCount {
        // A volume that cannot be cut off is removed by a growth instead, which appends a small *tombstone* entry. This
        // returns the size with that tombstone, so that callers treat the volume as removed.
        if let Some(range) = self.grow.ordered()
            && self.config.row.removed_by(range).next().is_some()
        {
            return BlockCount(range.end().0);
        }
        let order = self.shrink.order;
        order.map_or_else(|| self.volume_blocks(), |order| order.to)
    }

    /// Continues the order: waits until no request for the volume is left and its writes are retired, and then asks the
    /// controller for the smaller view. It gives up if the replicas are no longer mirrored in the same view.
    pub(crate) fn pump_shorten(&mut self, out: &mut Outbox) {
        let Some(order) = self.shrink.order.filter(|it| !it.is_reported) else {
            return;
        };
        if self.mirrored_view() != Some(order.view) {
            return self.shrink.end(out);
        }
        if self.guests.has_requests_beyond(order.to) {
            return;
        }
        // Drop the queued repairs of unreadable blocks, which could write to the volume. No read of it is left to queue
        // new ones.
        self.repair.forget();
        if self.write_log.unretired().any(|it| it.end().0 > order.to.0) {
            if !self.rounds.is_running() {
                self.want_round(out);
            }
            return;
        }
        crate::rare!("a volume leaves while the others are served");
        self.shrink.order = Some(ShrinkRequest {
            is_reported: true,
            ..order
        });
        let (view, size_blocks) = (order.view.next(), order.to.0);
        out.push(Action::Event(Event::ResizePrepared { view, size_blocks }));
    }

    /// Ends the order if the view that this Primary has committed decides it.
    pub(crate) fn note_view_of_shortening(&mut self, view: &View, out: &mut Outbox) {
        let Some(order) = self.shrink.order.filter(|it| it.view != view.number) else {
            return;
        };
        if view.size_blocks <= order.to.0 && !self.peer.is_mirroring() {
            // A resync may have begun since the proposal, with the old size. End its session, so that the next
            // handshake uses the new size.
            self.end_session(CloseReason::DiskChanged, out);
        }
        self.shrink.end(out);
    }
}
