//! The daemon's loop that attaches a failed replica again, on either role and while faults last. The production
//! [`Reattach`] chooses the moment; the probes and the monitor around it are a model.

use replicator::engine::{AdminRequest, HeldReason};
use replicator::types::{DiskState, InSync, Instant, NodeId, Role};
use twinblk_policy::reattach::{Outcome, Reattach, Replica, Stake, Step};

use super::World;
use crate::plan::{DiskOp, has_transients};

/// What one process knows of the failures of its replica.
#[derive(Debug, Default)]
pub(super) struct Returns {
    policy: Reattach,
    /// The loop has detached the replica, and attaches it as soon as that is done.
    is_closing: bool,
}

impl World {
    /// Called several times a second.
    pub(super) fn tend_failed_disk(&mut self, node: NodeId) -> Option<()> {
        // The faults of a plan last only seconds, so there the probations are shorter.
        let speed = match self.stage.reattaches() {
            true => 1,
            false => has_transients(self.plan.seed).then_some(1 + self.plan.seed % 11)?,
        };
        let (now, replica) = (Instant(self.now.0 * speed), self.replica_state(node)?);
        let target = self.node(node);
        let mut errors = target.broken.data.iter();
        let fails = errors.any(|(op, per_mille, _)| {
            matches!(op, DiskOp::Any | DiskOp::Gone) && *per_mille == 1000
        });
        let answers = !fails && target.broken.stalls.is_empty();
        let returns = &mut target.engine_side()?.returns;
        if replica != Replica::Unsettled
            && core::mem::take(&mut returns.is_closing)
            && replica == Replica::Closed
        {
            self.want_attach(node);
            return Some(());
        }
        match returns.policy.next(now, replica, false)? {
            Step::Probe if answers => returns.policy.note(now, Outcome::Works),
            Step::Probe => returns.policy.note(now, Outcome::Fails),
            Step::Attach | Step::Release => {
                returns.is_closing = true;
                self.admin(node, AdminRequest::Detach);
            }
            Step::Announce | Step::GiveUp => {}
        }
        Some(())
    }

    /// `None` while the daemon does not run.
    fn replica_state(&self, node: NodeId) -> Option<Replica> {
        let (target, now) = (&self.nodes[node.index()], self.local_now(node));
        let process = target.process.as_ref().filter(|_| target.paused == 0)?;
        let side = process.engine.as_ref()?;
        let in_sync = process
            .controller
            .snapshot(now, self.resource)?
            .view?
            .in_sync;
        let (engine, counts) = (side.engine.snapshot(), in_sync.contains(node));
        let serves = engine.role == Role::Primary;
        let awaits_vote = engine.held == Some(HeldReason::Quiesce)
            || counts && !process.controller.node_snapshot(now).quorum;
        Some(match engine.disk {
            _ if side.has_left => Replica::Unwanted,
            DiskState::Diskless if side.returns.is_closing => Replica::Closed,
            DiskState::Diskless => Replica::Unwanted,
            DiskState::Attaching | DiskState::Detaching => Replica::Unsettled,
            DiskState::Failed if awaits_vote => Replica::Unsettled,
            // The daemon waits longer if writes may be lost, but safety must not depend on that.
            DiskState::Failed if serves && in_sync == InSync::BOTH => {
                Replica::Failed(Stake::Stranded)
            }
            DiskState::Failed if counts => Replica::Failed(Stake::Needed),
            DiskState::Failed => Replica::Failed(Stake::Spare),
            _ if engine.held == Some(HeldReason::Disk) && !serves && !counts => Replica::Hanging,
            DiskState::UpToDate => Replica::UpToDate,
            _ => Replica::Behind,
        })
    }
}
