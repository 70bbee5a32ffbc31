//! How far an Add is (R19), as the engines report it, and how one ends that comes to nothing.
//!
//! Invariant: engines that have prepared an Add hear what became of it. Until then guests need the peer (R4), and wait
//! if it dies.
//!
//! Commands and reports cross between two threads. An engine may report an Add as prepared while the command that gives
//! it up is on its way, and then answer guests without the peer. So only answers to the newest attempt count.

use replicator::types::{AddId, ReplicaId, ViewNumber};

use super::{Active, Context, Resource};
use crate::controller::output::EngineCommand;

/// How far the return of a replica into `in_sync` is (R19).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AddStage {
    /// A resync is needed or running.
    Idle,
    /// The engine reported that the replica lacks nothing any more.
    Resynced,
    /// The engines prepare the Add as this view.
    Preparing(ViewNumber),
    /// The engines have prepared the Add; now the voters decide.
    Prepared {
        number: ViewNumber,
        replica: ReplicaId,
    },
}

impl AddStage {
    /// Whether the engines were told to prepare an Add, and have not been told since what became of it.
    fn is_begun(self) -> bool {
        matches!(self, Self::Preparing(_) | Self::Prepared { .. })
    }
}

impl Resource {
    /// Has the engines prepare an Add as `view`.
    pub(super) fn prepare_add(&mut self, cx: &mut Context<'_>, view: ViewNumber) {
        self.add = AddStage::Preparing(view);
        self.add_attempt = AddId(self.add_attempt.0 + 1);
        let attempt = self.add_attempt;
        cx.engine(self.id, EngineCommand::BeginAdd { view, attempt });
    }

    /// The engines have prepared an Add. If that attempt was given up, they are about to hear so, or of a view.
    pub(super) fn on_add_prepared(
        &mut self,
        attempt: AddId,
        number: ViewNumber,
        replica: ReplicaId,
    ) {
        replicator::rare!("an add is prepared that nobody waits for", if attempt != self.add_attempt);
        if attempt == self.add_attempt && self.add == AddStage::Preparing(number) {
            self.add = AddStage::Prepared { number, replica };
        }
    }

    /// The engines have given an Add up. The replicas are equal all the same: a marked block or a flush was in the way.
    /// If the session ended, its end is reported next.
    pub(super) fn on_add_aborted(&mut self, cx: &mut Context<'_>, attempt: AddId) {
        if attempt == self.add_attempt && self.add.is_begun() {
            replicator::rare!("an add is tried again (R19)");
            self.try_add_later(cx);
        }
    }

    fn try_add_later(&mut self, cx: &mut Context<'_>) {
        self.pause_until = self.pause_until.max(cx.now.plus(cx.me.timing.beacon));
        self.forget_add(cx, AddStage::Resynced);
    }

    /// Whether the engines have prepared to add the peer, and this node's disk, the only one that counts, has failed
    /// since. The peer has everything, and guests wait until a view counts on it. So this Add is not given up.
    fn depends_on_add(&self, cx: &Context<'_>) -> bool {
        let AddStage::Prepared { number, .. } = self.add else {
            return false;
        };
        let is_next = |active: Active| {
            active.view.in_sync.contains(cx.me.node) && active.view.number.next() == number
        };
        // Under protocol A, acknowledged writes may have been lost on their way when the session ended.
        let has_all = self.session_up || !self.answers_ahead();
        has_all && self.local_failed && self.active.is_some_and(is_next)
    }

    /// Ends an Add that came to nothing at the engines. One that they have prepared, even if that was not reported
    /// yet, binds them until they hear that it will never be a view. If its Accept was sent, that is not certain,
    /// and a Remove must end it (R4).
    pub(super) fn forget_add(&mut self, cx: &mut Context<'_>, next: AddStage) {
        if self.depends_on_add(cx) {
            replicator::rare!("an add goes on after the only disk has failed (R4)");
            return;
        }
        if self.add.is_begun() && self.add_at_large.is_none() {
            replicator::rare!("engines hear that a prepared add is off (R4)");
            cx.engine(self.id, EngineCommand::ProposalAborted);
        }
        self.add = next;
    }

    /// Cancels an Add without a lease. During an Add guests need a lease, which a Primary without a peer does not:
    /// if the peer falls silent, they are released before they notice much.
    pub(super) fn cancel_add_without_lease(&mut self, cx: &mut Context<'_>) {
        if self.add.is_begun()
            && self.add_at_large.is_none()
            && !self.lease.holds(cx.now)
            && !self.depends_on_add(cx)
        {
            replicator::rare!("an add is cancelled for want of a lease");
            self.try_add_later(cx);
        }
    }
}
