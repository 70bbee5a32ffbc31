//! Removing a resource, by order (docs/design.md#removing-a-resource): a last view is committed, which only the first
//! view of another resource with the same name can follow. Its last volume is removed in the same way
//! (docs/design.md#growing-adding-and-removing): the next view ends where that volume begins.
//!
//! At that time no node serves: the Primary of record proposes the last view itself while it is not active, or the
//! view is held. A node that was away reads the last view before it may serve anything, or hears of a newer one. Its
//! replica then belongs to no resource.
//!
//! Invariant: no engine ever gets the last view, since the attached replica may be a new one already.

use replicator::types::{View, VoterSet};

use super::orders::Stage;
use super::{Context, Resource};
use crate::controller::consensus::view::{Abort, ProposalKind};
use crate::controller::input::Order;
use crate::controller::order::OrderRefusal;
use crate::controller::output::{Blocker, EngineCommand};

/// Whether a command contains the view that ended the resource.
pub(super) fn speaks_of_end(command: &EngineCommand) -> bool {
    match command {
        EngineCommand::Committed(committed) => committed.view().is_end(),
        EngineCommand::Learned(view) => view.is_end(),
        _ => false,
    }
}

impl Resource {
    /// Whether the newest view known here ended the resource.
    pub(in super::super) fn has_ended(&self) -> bool {
        self.record().newest().is_some_and(|view| view.is_end())
    }

    /// Why the resource cannot be ended from here, as far as this node knows.
    pub(super) fn end_blocker(&self, cx: &Context<'_>) -> Option<Blocker> {
        if self.active.is_some() {
            return Some(Blocker::MayServe { here: true });
        }
        let standing = self.record().standing();
        if let Some(view) = standing.filter(|view| view.voters.needed() < VoterSet::MAJORITY) {
            let (view, heard) = (view.number, cx.others_heard());
            return Some(Blocker::DecidedAlone { view, heard });
        }
        let theirs = |view: &View| !view.held && view.primary != cx.me.node;
        let serves = self.fresh_claim(cx).is_some_and(|claim| claim.active);
        (serves || standing.is_some_and(theirs)).then_some(Blocker::MayServe { here: false })
    }

    /// Ends the order once the last view, or the one without the last volume, is committed, or if it cannot be.
    pub(super) fn progress_ending(&mut self, cx: &mut Context<'_>) {
        let is_wanted = |view: View| match self.order_what() {
            Some(Order::Shorten { blocks, .. }) => view.size_blocks <= blocks,
            _ => view.is_end(),
        };
        match self.last_abort {
            _ if self.committed().is_some_and(is_wanted) => self.end_order(cx, false),
            Some((ProposalKind::End, Abort::NotFounded)) => self.end_order(cx, true),
            // Another view was decided, in which a guest may have got the volume.
            Some((ProposalKind::Resize, _)) => self.supersede_order(cx),
            _ => {
                if let Some(blocker) = self.end_blocker(cx) {
                    self.refuse_order(cx, vec![blocker]);
                }
            }
        }
    }

    /// Begins the order to end the resource or its last volume, or says why it is refused.
    pub(super) fn check_end(&mut self, cx: &Context<'_>, what: Order) -> Result<(), OrderRefusal> {
        if !matches!(what, Order::End | Order::Shorten { .. }) {
            return Ok(());
        }
        // The result of an earlier order does not concern this one.
        self.last_abort = None;
        match self.end_blocker(cx) {
            None => Ok(()),
            Some(blocker) => Err(OrderRefusal::Blocked {
                blockers: vec![blocker],
                waited: core::time::Duration::ZERO,
            }),
        }
    }

    /// Whether an order to end the resource or its last volume is being carried out.
    pub(super) fn is_ending(&self) -> bool {
        self.order_stage() == Some(Stage::Ending)
    }

    /// Whether this node proposes anything for the resource. One that no configuration contains any more can still
    /// be ended.
    pub(super) fn takes_part(&self) -> bool {
        self.configured.is_some() || self.is_ending()
    }
}
