//! Tracks the view changes that the replication *engines* (the data paths of both nodes) must prepare before the voters
//! decide. A *view* is the voters' numbered record of the Primary and the in-sync replicas. An *Add* puts a resynced
//! replica back into `in_sync` (R19), a *Leave* takes the Primary's own failed replica out, and a *Resize* enlarges the
//! volume. The rule numbers cite docs/dev/rules.md.
//!
//! For example, once an Add is committed the peer may take over, so it must already have every acknowledged write. The
//! engines therefore first make every write wait for the peer, and only then is the Add proposed. From then on the
//! Primary also needs a *lease*, the peer's promise not to take over.
//!
//! Invariant: engines that have prepared an Add are told its outcome. Until then guests need the peer (R4), and wait if
//! it dies.
//!
//! Commands and reports cross between two threads. An engine may report an Add as prepared while the command that
//! aborts it is in flight, and then answer guests without the peer. So only answers to the newest attempt count.

use replicator::types::{AddId, InSync, ReplicaId, View, ViewNumber};

use super::Resource;
use crate::controller::consensus::view::Change;
use crate::controller::context::Context;
use crate::controller::input::EngineReport;
use crate::controller::output::EngineCommand;

/// The progress of a replica's return into `in_sync` (R19).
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

/// The changes that the engines have prepared since this node became Primary.
#[derive(Debug, Default)]
pub(super) struct PreparedChanges {
    add: AddStage,
    /// The newest attempt at an Add.
    attempt: AddId,
    /// The view number of an Add that was sent to the voters. The peer is treated as in sync until a round of this node
    /// commits this view or a newer one (R4). Another node's report of the commit is not enough, since the engine does
    /// not act on it.
    undecided_add: Option<ViewNumber>,
    /// The view number for which a Leave is prepared.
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
                // If that attempt was aborted, the engines are about to be told so, or to get a new view.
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

    /// Drops all prepared changes when this node starts or stops serving.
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

    /// This node stays Primary in a newly committed view. `change` is the change that made it, if this node proposed
    /// it.
    pub(super) fn note_own_commit(&mut self, change: Option<Change>) {
        match change {
            Some(Change::Remove { .. } | Change::Add { .. }) => self.add = AddStage::Idle,
            Some(Change::Leave { .. }) => self.leave = None,
            Some(Change::Resize { .. }) => self.growth = None,
            _ => {}
        }
    }

    /// Notes that `change` will never be committed, because it was never sent or a newer view outranks it. The engine
    /// may then prepare it again.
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

    /// Whether the replica outside `in_sync` has finished its resync.
    pub(super) fn has_caught_up(&self) -> bool {
        self.add != AddStage::Idle
    }

    /// Whether that replica has finished its resync, and its Add has not begun.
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
    /// Begins an Add if the resync is complete, the peer is reachable and no other change is pending.
    pub(super) fn begin_add(&mut self, cx: &mut Context<'_>) {
        let Some(view) = self.role.view() else { return };
        let free = self.proposer.is_idle(cx.now) && self.next_proposal(cx).is_none();
        let peer_there = self.session.is_up() && !cx.peer_is_suspect();
        // The peer must also have outlasted flap damping, and be able to grant a lease, which a replaced voter store
        // cannot. The lease must already hold, or guests would stall as soon as the Add begins.
        if self.prepared.is_resynced()
            && view.in_sync != InSync::BOTH
            && free
            && peer_there
            && self.hold_off_left(cx.now, cx.me).is_none()
            && !cx.peer_store_was_replaced(&view)
            && self.role.has_lease(cx.now)
        {
            self.prepared.prepare_add(cx, view.number.next());
        }
    }

    /// Handles an Add that the engines have aborted because of a dirty block or a pending flush. No new resync is
    /// needed. If the session has ended, that is reported next.
    pub(super) fn on_add_aborted(&mut self, cx: &mut Context<'_>, attempt: AddId) {
        if attempt == self.prepared.attempt && self.prepared.add.is_begun() {
            replicator::rare!("an add is tried again (R19)");
            self.try_add_later(cx);
        }
    }

    /// Drops the prepared Leave and Add when the replication connection ends.
    pub(super) fn on_session_end(&mut self, cx: &mut Context<'_>) {
        // The peer may come back without the data that it vouched for: it is asked again in each session.
        self.prepared.leave = None;
        self.forget_add(cx, AddStage::Idle);
    }

    /// Aborts the Add, and retries it after one heartbeat interval.
    fn try_add_later(&mut self, cx: &mut Context<'_>) {
        self.proposer.pause(cx.now.plus(cx.me.timing.beacon));
        self.forget_add(cx, AddStage::Resynced);
    }

    /// Whether the engines have prepared to add the peer, and this node's disk, the only one in sync, has failed since.
    /// The peer has every write, and guests wait until a view lists it as in sync. So this Add must not be aborted.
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

    /// Aborts an Add. Engines that have prepared it, even if they have not reported that yet, keep waiting for the peer
    /// until they are told that it will never be committed. If it was already sent to the voters, that is not certain,
    /// and a committed Remove of the peer must end it (R4).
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

    /// Cancels an Add when the lease has expired. Guests need a lease during an Add, but not on a Primary that serves
    /// alone. So if the peer falls silent, their I/O resumes after a short stall.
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
