//! Changes of the view that the engines prepare before the voters decide: an Add (R19), a Leave and a Resize.
//!
//! Invariant: engines that have prepared an Add hear what became of it. Until then guests need the peer (R4), and wait
//! if it dies.
//!
//! Commands and reports cross between two threads. An engine may report an Add as prepared while the command that gives
//! it up is on its way, and then answer guests without the peer. So only answers to the newest attempt count.

use replicator::types::{AddId, InSync, ReplicaId, View, ViewNumber};

use super::Resource;
use crate::controller::consensus::view::Change;
use crate::controller::context::Context;
use crate::controller::input::EngineReport;
use crate::controller::output::EngineCommand;

/// How far the return of a replica into `in_sync` is (R19).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum AddStage {
    /// A resync is needed or running.
    #[default]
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

/// What the engines have prepared in this activation.
#[derive(Debug, Default)]
pub(super) struct PreparedChanges {
    add: AddStage,
    /// The newest attempt at an Add.
    attempt: AddId,
    /// View of an Add whose Accept was sent: the peer may count until a round of this node commits this view or a newer
    /// one (R4). That another node reports it is not enough: the engine does not go by that.
    undecided_add: Option<ViewNumber>,
    leave: Option<ViewNumber>,
    /// A larger volume, in blocks, that both replicas are prepared for as this view.
    growth: Option<(ViewNumber, u64)>,
}

impl PreparedChanges {
    pub(super) fn on_report(&mut self, report: &EngineReport) {
        match *report {
            EngineReport::ResyncDone if self.add == AddStage::Idle => self.add = AddStage::Resynced,
            EngineReport::AddPrepared {
                view: number,
                replica,
                attempt,
            } => {
                // If that attempt was given up, the engines are about to hear so, or of a view.
                replicator::rare!("an add is prepared that nobody waits for", if attempt != self.attempt);
                if attempt == self.attempt && self.add == AddStage::Preparing(number) {
                    self.add = AddStage::Prepared { number, replica };
                }
            }
            EngineReport::LeavePrepared { view } => self.leave = Some(view),
            EngineReport::ResizePrepared { view, size_blocks } => {
                self.growth = Some((view, size_blocks));
            }
            _ => {}
        }
    }

    /// Forgets what was under way in the last activation: it means nothing to the next one, or to an inactive node.
    pub(super) fn clear(&mut self) {
        *self = Self {
            attempt: self.attempt,
            ..Self::default()
        };
    }

    /// Has the engines prepare an Add as `view`.
    fn prepare_add(&mut self, cx: &mut Context<'_>, view: ViewNumber) {
        self.add = AddStage::Preparing(view);
        self.attempt = AddId(self.attempt.0 + 1);
        let attempt = self.attempt;
        cx.engine(EngineCommand::BeginAdd { view, attempt });
    }

    pub(super) fn note_add_proposed(&mut self, view: ViewNumber) {
        self.undecided_add = Some(view);
    }

    /// A round of this node has committed the view `number`.
    pub(super) fn note_commit(&mut self, number: ViewNumber) {
        self.undecided_add.take_if(|add| number >= *add);
    }

    /// That view continues the activation, by `change` if it was this node's own.
    pub(super) fn note_own_commit(&mut self, change: Option<Change>) {
        match change {
            Some(Change::Remove { .. } | Change::Add { .. }) => self.add = AddStage::Idle,
            Some(Change::Leave { .. }) => self.leave = None,
            Some(Change::Resize { .. }) => self.growth = None,
            _ => {}
        }
    }

    /// `change` was never sent, or a newer view outranks it: the engine may prepare again.
    pub(super) fn note_abort(&mut self, cx: &mut Context<'_>, change: Change) {
        match change {
            Change::Leave { .. } => {
                replicator::rare!("a leave is given up");
                self.leave = None;
                cx.engine(EngineCommand::ProposalAborted);
            }
            Change::Resize { .. } => self.growth = None,
            Change::Add { .. } if self.undecided_add.is_none() => {
                self.add = AddStage::Resynced;
                cx.engine(EngineCommand::ProposalAborted);
            }
            _ => {}
        }
    }

    /// Whether the replica that the view leaves out lacks nothing.
    pub(super) fn has_caught_up(&self) -> bool {
        self.add != AddStage::Idle
    }

    /// Whether it lacks nothing, and its Add has not begun.
    pub(super) fn is_resynced(&self) -> bool {
        self.add == AddStage::Resynced
    }

    pub(super) fn has_undecided_add(&self) -> bool {
        self.undecided_add.is_some()
    }

    /// The Add to propose, if the engines have prepared one.
    pub(super) fn add(&self, has_lease: bool) -> Option<Change> {
        match self.add {
            AddStage::Prepared { number, replica } if has_lease => {
                Some(Change::Add { replica, number })
            }
            _ => None,
        }
    }

    pub(super) fn leave(&self) -> Option<Change> {
        self.leave.map(|number| Change::Leave { number })
    }

    /// The Resize to propose after `view`. Not after any other view in between, which may name another replica.
    pub(super) fn resize(&self, view: &View) -> Option<Change> {
        let (number, size_blocks) = self.growth?;
        (number == view.number.next()).then_some(Change::Resize {
            size_blocks,
            number,
        })
    }

    pub(super) fn check_invariants(&self, is_active: bool) {
        assert!(is_active || !self.add.is_begun());
        debug_assert!(is_active || self.undecided_add.is_none());
    }
}

impl Resource {
    /// Begins an Add when nothing speaks against it.
    pub(super) fn begin_add(&mut self, cx: &mut Context<'_>) {
        let Some(view) = self.role.view() else { return };
        let free = self.proposer.is_idle(cx.now) && self.next_proposal(cx).is_none();
        let peer_there = self.session.is_up() && !cx.peer_is_suspect();
        if self.prepared.is_resynced()
            && view.in_sync != InSync::BOTH
            && free
            && peer_there
            && self.hold_off_left(cx.now, cx.me).is_none()
            && !cx.peer_forgot(&view)
            && self.role.has_lease(cx.now)
        {
            self.prepared.prepare_add(cx, view.number.next());
        }
    }

    /// The engines have given an Add up. The replicas are equal all the same: a marked block or a flush was in the way.
    /// If the session ended, its end is reported next.
    pub(super) fn on_add_aborted(&mut self, cx: &mut Context<'_>, attempt: AddId) {
        if attempt == self.prepared.attempt && self.prepared.add.is_begun() {
            replicator::rare!("an add is tried again (R19)");
            self.try_add_later(cx);
        }
    }

    pub(super) fn on_session_end(&mut self, cx: &mut Context<'_>) {
        // The peer may come back without the data that it vouched for: it is asked again in each session.
        self.prepared.leave = None;
        self.forget_add(cx, AddStage::Idle);
    }

    fn try_add_later(&mut self, cx: &mut Context<'_>) {
        self.proposer.pause(cx.now.plus(cx.me.timing.beacon));
        self.forget_add(cx, AddStage::Resynced);
    }

    /// Whether the engines have prepared to add the peer, and this node's disk, the only one that counts, has failed
    /// since. The peer has everything, and guests wait until a view counts on it. So this Add is not given up.
    fn depends_on_add(&self, cx: &Context<'_>) -> bool {
        let AddStage::Prepared { number, .. } = self.prepared.add else {
            return false;
        };
        let is_next =
            |view: View| view.in_sync.contains(cx.me.node) && view.number.next() == number;
        // Under protocol A, acknowledged writes may have been lost on their way when the session ended.
        let has_all = self.session.is_up() || !self.answers_ahead();
        has_all && self.replica.has_failed() && self.role.view().is_some_and(is_next)
    }

    /// Ends an Add that came to nothing at the engines. One that they have prepared, even if that was not reported
    /// yet, binds them until they hear that it will never be a view. If its Accept was sent, that is not certain,
    /// and a Remove must end it (R4).
    fn forget_add(&mut self, cx: &mut Context<'_>, next: AddStage) {
        if self.depends_on_add(cx) {
            replicator::rare!("an add goes on after the only disk has failed (R4)");
            return;
        }
        if self.prepared.add.is_begun() && !self.prepared.has_undecided_add() {
            replicator::rare!("engines hear that a prepared add is off (R4)");
            cx.engine(EngineCommand::ProposalAborted);
        }
        self.prepared.add = next;
    }

    /// Cancels an Add without a lease. During an Add guests need a lease, which a Primary without a peer does not:
    /// if the peer falls silent, they are released before they notice much.
    pub(super) fn cancel_add_without_lease(&mut self, cx: &mut Context<'_>) {
        if self.prepared.add.is_begun()
            && !self.prepared.has_undecided_add()
            && !self.role.has_lease(cx.now)
            && !self.depends_on_add(cx)
        {
            replicator::rare!("an add is cancelled for want of a lease");
            self.try_add_later(cx);
        }
    }
}
