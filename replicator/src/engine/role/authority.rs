//! The replication engine's record of what this node may do: whether it is Primary, which replicas it must write to,
//! and until when it may answer guests. This file holds the state and its transitions; their effects on disk,
//! connection and guests are in `activation.rs`.
//!
//! - A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync
//!   (`in_sync`); those replicas *count*. The quorum *controller* negotiates views. A view's *era* changes when a node
//!   decides alone, by force.
//! - An *activation* is the right to serve. Only a view that this node has committed gives it, never one that it
//!   remembers or hears of (R8).
//! - The *lease* is the peer's promise not to take over before a given time.
//! - The *seal* is the highest view that this node refuses for good, because it began a takeover. It then *drains*: it
//!   waits for all disk operations.
//! - An *Add* lists a replica as in sync, and a *Leave* drops the Primary's own. Once the *accept*, the request for
//!   votes, has left, an Add may be decided unseen, so the peer is needed as if it were in sync (R4).
//!
//! Numbered rules and promises are in docs/dev/rules.md.

use crate::engine::{Action, Event, Outbox};
use crate::types::{AddId, InSync, Instant, NodeId, ReplicaId, View, ViewNumber};

/// The right to serve, and what this node knows of the views.
#[derive(Clone, Debug)]
pub(crate) struct Authority {
    node: NodeId,
    active: Option<Active>,
    /// The newest view that is known here, committed by this node or not.
    view: Option<View>,
    lease_until: Instant,
    seal: ViewNumber,
    /// The seal of the takeover that waits for the disk (R13).
    draining: Option<ViewNumber>,
    /// This replica was the only one that counted when this node last stopped serving, and no Add can have followed.
    served_alone: bool,
    /// The latest attempt at an Add that the controller has begun.
    add_attempt: AddId,
}

impl Authority {
    pub(crate) fn new(node: NodeId) -> Self {
        Self {
            node,
            active: None,
            view: None,
            lease_until: Instant::ZERO,
            seal: ViewNumber::NONE,
            draining: None,
            served_alone: false,
            add_attempt: AddId::default(),
        }
    }

    /// Whether this node is activated. It may not serve yet.
    pub(crate) fn is_active(&self) -> bool {
        self.active.is_some()
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.active.as_ref().is_some_and(|active| active.serving)
    }

    /// Whether this node is activated, and waits for its record or for earlier operations before it serves.
    pub(crate) fn is_starting(&self) -> bool {
        self.active.as_ref().is_some_and(|active| !active.serving)
    }

    /// Whether a takeover or an activation waits for the operations on the disk.
    pub(crate) fn is_taking_over(&self) -> bool {
        self.draining.is_some() || self.is_starting()
    }

    pub(crate) fn view(&self) -> Option<&View> {
        self.view.as_ref()
    }

    pub(crate) fn view_number(&self) -> ViewNumber {
        self.view().map_or(ViewNumber::NONE, |view| view.number)
    }

    /// The newest view that this activation has committed.
    pub(crate) fn active_view(&self) -> Option<&View> {
        self.active.as_ref().map(|active| &active.view)
    }

    /// The view that this activation began with.
    pub(crate) fn activation(&self) -> Option<ViewNumber> {
        self.active.as_ref().map(|active| active.began)
    }

    /// Whether the peer is in `in_sync`, or an Add that would make it so may have been committed without this node
    /// knowing (R4).
    pub(crate) fn needs_peer(&self) -> bool {
        self.active.as_ref().is_some_and(|active| {
            active.view.in_sync.contains(self.node.peer()) || active.add.is_some()
        })
    }

    /// Whether the view of this activation names this node's replica in `in_sync`.
    pub(crate) fn own_in_sync(&self) -> bool {
        self.active
            .as_ref()
            .is_some_and(|active| active.view.in_sync.contains(self.node))
    }

    /// Whether the view of this activation names the peer's replica in `in_sync`.
    pub(crate) fn peer_in_sync(&self) -> bool {
        self.active
            .as_ref()
            .is_some_and(|active| active.view.in_sync.contains(self.node.peer()))
    }

    /// Whether the view counts only on the peer's replica, because this Primary's has left it.
    pub(crate) fn peer_is_only_in_sync(&self) -> bool {
        let peer = InSync::only(self.node.peer());
        let active = self.active.as_ref();
        active.is_some_and(|active| active.view.in_sync == peer)
    }

    /// Whether the view counts on this node's replica alone, whichever node is Primary. Its disk may have failed.
    pub(crate) fn is_only_in_sync(&self) -> bool {
        let only = InSync::only(self.node);
        self.view.as_ref().is_some_and(|view| view.in_sync == only)
    }

    /// Whether the newest view names this node as Primary, even if it is not activated, and lists only its replica as
    /// in sync. No other node can have changed such a view since.
    pub(crate) fn is_primary_alone_in_sync(&self) -> bool {
        let node = self.node;
        let is_primary = self.view.as_ref().is_some_and(|view| view.primary == node);
        is_primary && self.is_only_in_sync()
    }

    /// Whether this Primary's replica is the only one that counts, and no view can be on its way that counts on the
    /// peer's, too. An Add that is only being prepared can still be given up.
    pub(crate) fn counts_alone(&self) -> bool {
        self.active.as_ref().is_some_and(|active| {
            let is_undecided = active.add.is_some_and(|add| add.may_be_decided);
            active.view.in_sync == InSync::only(self.node) && !is_undecided
        })
    }

    /// Whether this Primary's own replica is about to return to the view. Guests' requests wait until that is decided:
    /// otherwise the view could name a replica that lacks one of their writes.
    pub(crate) fn is_adding_own_replica(&self) -> bool {
        let active = self.active.as_ref();
        active.is_some_and(|active| active.add.is_some()) && !self.own_in_sync()
    }

    /// The number of `view` if it lists only this replica as in sync. The superblock records it, to detect a split
    /// brain later.
    pub(super) fn only_copy_in(&self, view: &View) -> Option<ViewNumber> {
        (view.in_sync == InSync::only(self.node)).then_some(view.number)
    }

    /// Whether the decided `view` replaces the one known here. A higher number always does. While this node is not
    /// Primary, two more cases do, so that an operator can resolve a split brain: a view of the same number with
    /// another Primary, and a view of the others after this node had decided alone, by force.
    pub(super) fn is_news(&self, view: &View) -> bool {
        self.view.is_none_or(|known| {
            let replaces = known.number == view.number && known.primary != view.primary;
            // A view that needs only one vote was forced by this node. The views of the others then stay in an earlier
            // era, and so have lower numbers.
            let was_alone = known.primary == self.node && known.voters.needed() == 1;
            let others_went_on = was_alone && view.number.era() < known.number.era();
            known.number < view.number || ((replaces || others_went_on) && self.active.is_none())
        })
    }

    /// Whether the new `view` shows a split brain: the known view lists only this replica as in sync, and `view` leaves
    /// it out. That needs an Add of the peer in between. There was none if this node was Primary and prepared none, or
    /// if no view number lies between the two.
    pub(super) fn has_other_history(&self, view: &View) -> bool {
        let node = self.node;
        self.view.is_some_and(|known| {
            let never_added =
                (known.primary == node && self.served_alone) || known.number.next() >= view.number;
            known.data_generation == view.data_generation
                && known.in_sync == InSync::only(node)
                && !view.in_sync.contains(node)
                && never_added
        })
    }

    /// Whether the newest view lists `node` as in sync; `None` if no view is known.
    pub(crate) fn view_names(&self, node: NodeId) -> Option<bool> {
        self.view.as_ref().map(|view| view.in_sync.contains(node))
    }

    // --- Lease and seal ----------------------------------------------------------------------

    /// When the lease ends; [`Instant::ZERO`] if there is none.
    pub(crate) fn lease_end(&self) -> Instant {
        self.lease_until
    }

    /// Zero revokes the lease (R2). Any other time extends it and never shortens it.
    pub(crate) fn renew_lease(&mut self, until: Instant) {
        self.lease_until = match until {
            Instant::ZERO => until,
            _ => self.lease_until.max(until),
        };
    }

    pub(crate) fn seal(&self) -> ViewNumber {
        self.seal
    }

    pub(crate) fn raise_seal(&mut self, seal: ViewNumber) {
        self.seal = self.seal.max(seal);
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.draining.is_some()
    }

    pub(super) fn begin_drain(&mut self, seal: ViewNumber) {
        self.raise_seal(seal);
        self.draining = Some(seal);
    }

    /// Returns the seal of the takeover that has waited, if there is one.
    pub(super) fn end_drain(&mut self) -> Option<ViewNumber> {
        self.draining.take()
    }

    // --- Activation and views ----------------------------------------------------------------

    /// Begins an activation, without a lease. `is_first`: the replica was never served or resynced before.
    pub(super) fn activate(&mut self, view: View, is_first: bool) {
        self.lease_until = Instant::ZERO;
        self.draining = None;
        self.view = Some(view);
        self.active = Some(Active {
            began: view.number,
            view,
            recorded: false,
            serving: false,
            is_first,
            add: None,
        });
    }

    /// The superblock has recorded the activation that began with `view`. Returns whether that is a new replica's first
    /// use.
    pub(super) fn note_recorded(&mut self, view: ViewNumber) -> bool {
        let Some(active) = self.active.as_mut().filter(|it| it.began == view) else {
            return false;
        };
        active.recorded = true;
        core::mem::take(&mut active.is_first)
    }

    /// Begins to serve if the activation is recorded and the disk is `drained`. Returns the view that is served then.
    pub(super) fn begin_serving(&mut self, drained: bool) -> Option<&View> {
        let active = self.active.as_mut().filter(|it| it.recorded)?;
        crate::rare!("serving waits for operations of before (R14)", if !drained);
        if !drained || active.serving {
            return None;
        }
        active.serving = true;
        Some(&active.view)
    }

    /// Ends the activation and its lease. Returns whether there was one.
    pub(super) fn step_down(&mut self) -> bool {
        if !self.is_active() {
            return false;
        }
        self.served_alone = self.counts_alone();
        self.active = None;
        self.lease_until = Instant::ZERO;
        true
    }

    /// Takes over a newer view that this activation has committed, which also ends its Add. `None` if the view has
    /// another Primary: the controller will step down, and nothing here may depend on it.
    pub(super) fn commit(&mut self, view: View) -> Option<ViewChange> {
        let (node, peer) = (self.node, self.node.peer());
        let active = self.active.as_mut().filter(|_| view.primary == node)?;
        let before = core::mem::replace(&mut active.view, view).in_sync;
        let add = active.add.take();
        self.view = Some(view);
        let (counted, counts) = (before.contains(peer), view.in_sync.contains(peer));
        Some(ViewChange {
            add_overtaken: add
                .is_some_and(|add| add.view != view.number || view.in_sync != InSync::BOTH),
            peer_removed: (counted || add.is_some()) && !counts,
            peer_added: counts && !counted,
            own_returns: view.in_sync.contains(node) && !before.contains(node),
        })
    }

    /// Takes note of a view that others have committed.
    pub(super) fn learn(&mut self, view: View) {
        assert!(
            self.active.is_none(),
            "only a commit changes a Primary's view (R8)"
        );
        self.view = Some(view);
    }

    /// What was being prepared will never become a view. Returns whether that was an Add.
    pub(super) fn abort_proposal(&mut self) -> bool {
        self.draining = None;
        self.active
            .as_mut()
            .is_some_and(|active| active.add.take().is_some())
    }

    // --- Add (R19) ---------------------------------------------------------------------------

    fn current_add(&self) -> Option<Add> {
        self.active.as_ref()?.add
    }

    pub(crate) fn is_adding(&self) -> bool {
        self.current_add().is_some()
    }

    /// The view of the Add whose accept may have left.
    pub(super) fn undecided_add(&self) -> Option<ViewNumber> {
        self.current_add()
            .filter(|add| add.may_be_decided)
            .map(|add| add.view)
    }

    pub(super) fn is_add_at(&self, stage: AddStage, view: ViewNumber) -> bool {
        self.current_add()
            .is_some_and(|add| add.view == view && add.stage == stage)
    }

    /// Handles the controller's request for an Add that would become `view`, and returns whether its preparation begins
    /// now. If not, the controller has been answered, or will be when the running preparation ends. `ready`: the
    /// replicas are equal. `prepared`: the replica that has recorded this Add over the present connection.
    pub(super) fn begin_add(
        &mut self,
        view: ViewNumber,
        attempt: AddId,
        ready: bool,
        prepared: Option<ReplicaId>,
        out: &mut Outbox,
    ) -> bool {
        self.add_attempt = attempt;
        let Some(active) = self.active.as_mut().filter(|_| ready) else {
            self.report_add_aborted(out);
            return false;
        };
        let known = active.add.filter(|add| add.view == view);
        if known.is_some_and(|add| add.stage != AddStage::Prepared) {
            return false; // The request was repeated; one answer is enough.
        }
        if let Some(replica) = prepared.filter(|_| known.is_some()) {
            self.report_add_prepared(view, replica, out);
            return false;
        }
        active.add = Some(Add {
            view,
            stage: AddStage::Recording,
            may_be_decided: known.is_some_and(|add| add.may_be_decided),
        });
        true
    }

    /// Moves the Add `view` on to the stage `to`, and returns whether it was at `from`.
    pub(super) fn advance_add(&mut self, view: ViewNumber, from: AddStage, to: AddStage) -> bool {
        let add = self.active.as_mut().and_then(|active| active.add.as_mut());
        let Some(add) = add.filter(|add| add.view == view && add.stage == from) else {
            return false;
        };
        add.stage = to;
        add.may_be_decided |= to == AddStage::Prepared;
        true
    }

    /// Gives up the Add, and returns whether there was one. The peer stays needed only if the accept may already have
    /// left.
    pub(super) fn abort_add(&mut self) -> bool {
        let (Some(add), Some(active)) = (self.current_add(), &mut self.active) else {
            return false;
        };
        active.add = add.may_be_decided.then_some(Add {
            stage: AddStage::Prepared,
            ..add
        });
        crate::rare!("an add is aborted after its accept may have left (R19)", if active.add.is_some());
        true
    }

    pub(super) fn report_add_prepared(
        &self,
        view: ViewNumber,
        replica: ReplicaId,
        out: &mut Outbox,
    ) {
        let attempt = self.add_attempt;
        out.push(Action::Event(Event::AddPrepared {
            view,
            replica,
            attempt,
        }));
    }

    pub(super) fn report_add_aborted(&self, out: &mut Outbox) {
        let attempt = self.add_attempt;
        out.push(Action::Event(Event::AddAborted { attempt }));
    }

    pub(crate) fn check_safety(&self) {
        assert!(self.draining.is_none_or(|seal| seal <= self.seal));
        assert!(
            (self.active.as_ref()).is_none_or(|active| active.recorded || !active.serving),
            "guests are served before the activation is recorded"
        );
    }

    pub(crate) fn check_invariants(&self) {
        let Some(active) = &self.active else { return };
        assert_eq!(self.view_number(), active.view.number);
        assert!(active.began <= active.view.number);
        assert!(
            active
                .add
                .is_none_or(|add| add.may_be_decided || add.stage != AddStage::Prepared)
        );
    }

    #[cfg(test)]
    pub(crate) fn add_view(&self) -> Option<ViewNumber> {
        self.current_add().map(|add| add.view)
    }

    /// Like a new process, which has not heard of a view yet.
    #[cfg(test)]
    pub(crate) fn forget_view(&mut self) {
        self.view = None;
    }
}

/// What a committed view changes for its Primary.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ViewChange {
    /// An Add was under way, and this is not its view.
    pub(super) add_overtaken: bool,
    /// The peer was needed, and is not any more.
    pub(super) peer_removed: bool,
    pub(super) peer_added: bool,
    /// This node's replica is in `in_sync` again, after a Leave.
    pub(super) own_returns: bool,
}

/// State of an activated Primary.
#[derive(Clone, Debug)]
struct Active {
    /// The view that the activation began with.
    began: ViewNumber,
    /// The newest view this activation committed.
    view: View,
    /// The replica's superblock has recorded the activation.
    recorded: bool,
    /// The activation is recorded and no earlier operation can still reach the disk, so guests are served.
    serving: bool,
    /// The replica was new, and the quorum state on the root disk does not record yet that it is in use.
    is_first: bool,
    /// An Add that was started, until a view shows how it ended (R4).
    add: Option<Add>,
}

/// An Add under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Add {
    /// The view that the Add will make.
    view: ViewNumber,
    stage: AddStage,
    /// `Event::AddPrepared` was sent, perhaps during an earlier connection, so the accept may have left. The peer is
    /// then needed until a view arrives, or the controller says that none will (R4).
    may_be_decided: bool,
}

/// Stage of an Add.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AddStage {
    /// This replica is recording it.
    Recording,
    /// Its flush round is requested or runs.
    Round,
    /// This Primary's own replica returns after a Leave, and is recording that. The peer has not been asked yet, so an
    /// answer from it belongs to an earlier attempt.
    Returning,
    /// The peer was asked to record it.
    Asked,
    /// `Event::AddPrepared` was sent. If its session has ended since, the Add can be prepared again.
    Prepared,
}
