//! The operator's commands that remove a resource, or its last volume. A node that is offline at that time must not
//! bring the resource back later, so the removal is itself a *view*: a numbered record, committed by a majority of the
//! three voters, that normally names the Primary and the in-sync replicas.
//!
//! `Command::End` commits a final view, which only the first view of another resource with the same name can follow
//! (docs/dev/design.md#removing-a-resource). `Command::Shorten` commits a view whose size ends where the last volume
//! begins (docs/dev/design.md#growing-adding-and-removing).
//!
//! No node may serve at that time: either the Primary that the view names proposes the change itself while it is not
//! serving, or the view is *held*, that is, stopped by an operator. A node that was offline reads the final view, or
//! hears of a newer one, before it may serve anything. Its replica then belongs to no resource.
//!
//! Invariant: no replication engine ever gets the final view, since the attached replica may be a new one already.

use core::time::Duration;

use replicator::types::{View, VoterSet};

use crate::controller::consensus::view::{Abort, ProposalKind};
use crate::controller::context::Context;
use crate::controller::input::Command;
use crate::controller::order::OrderRefusal;
use crate::controller::output::Blocker;
use crate::controller::resource::Resource;

impl Resource {
    /// Why this node cannot remove the resource or its last volume now, as far as it knows.
    pub(super) fn end_blocker(&self, cx: &Context<'_>) -> Option<Blocker> {
        if self.role.is_active() {
            return Some(Blocker::MayServe { here: true });
        }
        // `standing` is the newest view, unless that is a final one. If one vote suffices for it, it was forced without
        // a quorum, and the other voters may have committed newer views in which the peer serves.
        let standing = self.record().standing();
        if let Some(view) = standing.filter(|view| view.voters.needed() < VoterSet::MAJORITY) {
            let (view, heard) = (view.number, cx.others_heard());
            return Some(Blocker::DecidedAlone { view, heard });
        }
        let theirs = |view: &View| !view.held && view.primary != cx.me.node;
        let serves = self.peer.serves(cx);
        (serves || standing.is_some_and(theirs)).then_some(Blocker::MayServe { here: false })
    }

    /// Completes the command once its view is committed, and refuses it if that has become impossible.
    pub(super) fn progress_ending(&mut self, cx: &mut Context<'_>) {
        let is_wanted = |view: View| match self.commands.kind() {
            Some(Command::Shorten { blocks, .. }) => view.size_blocks <= blocks,
            _ => view.is_end(),
        };
        match self.proposer.last_abort() {
            _ if self.committed().is_some_and(is_wanted) => self.complete_command(cx, false),
            // The resource never had a view, so there is nothing to remove (`true`: nothing has changed).
            Some((ProposalKind::End, Abort::NotFounded)) => self.complete_command(cx, true),
            // Another view was decided first. A guest may have begun to use the volume in it.
            Some((ProposalKind::Resize, _)) => self.supersede_command(cx),
            _ => {
                if let Some(blocker) = self.end_blocker(cx) {
                    self.fail_command(cx, vec![blocker]);
                }
            }
        }
    }

    /// Checks that a command to remove the resource or its last volume may begin. Any other command passes.
    pub(super) fn check_end(
        &mut self,
        cx: &Context<'_>,
        kind: Command,
    ) -> Result<(), OrderRefusal> {
        if !matches!(kind, Command::End | Command::Shorten { .. }) {
            return Ok(());
        }
        // The result of an earlier command does not concern this one.
        self.proposer.forget_abort();
        match self.end_blocker(cx) {
            None => Ok(()),
            Some(blocker) => Err(OrderRefusal::Blocked {
                blockers: vec![blocker],
                waited: Duration::ZERO,
            }),
        }
    }
}
