//! Tracks whether this node is serving a resource as Primary, and makes it step down when it has been replaced. For
//! example, a Primary that was cut off reconnects and learns that its peer has taken over: it must stop at once.
//!
//! A *view* is the three voters' numbered record of the Primary and the in-sync replicas. An *activation* is one period
//! of serving: it begins when this node commits a view that makes it Primary, and can span later views. While the peer
//! is in sync, or an Add of it to the in-sync set may have been committed, the peer could take over. The Primary then
//! needs a *lease*, which the peer renews by *granting* its heartbeats (*beacons*). A peer that begins a takeover
//! *seals* the view, and refuses them. The *engine* is the data path. R11, F18 and the like cite docs/dev/rules.md.

use replicator::types::{Activation, InSync, Instant, View, ViewCause, ViewNumber, VoterId};

use super::Resource;
use crate::controller::consensus::decision::News;
use crate::controller::context::{Context, Me};
use crate::controller::lease::Lease;
use crate::controller::output::{ControllerEvent, EngineCommand, StepDownReason};

/// This node's role for the resource.
#[derive(Debug, Default)]
pub(super) struct Role {
    active: Option<Active>,
    /// The newest view in which this node served and will never serve again, so that the peer can take over. This
    /// node may serve in a later view, if the register decides so.
    handed_over: Option<ViewNumber>,
    /// The process is about to stop: it must not begin to serve any more.
    stopping: bool,
}

/// The present activation of this node.
#[derive(Clone, Copy, Debug)]
struct Active {
    /// The newest view in which this node serves.
    view: View,
    /// The view that the activation began with, by which the engine knows it.
    began: ViewNumber,
    since: Instant,
    lease: Lease,
    lease_lapsed: bool,
}

impl Role {
    pub(super) fn is_active(&self) -> bool {
        self.active.is_some()
    }

    /// The view in which this node serves.
    pub(super) fn view(&self) -> Option<View> {
        Some(self.active?.view)
    }

    /// When the activation began; zero without one.
    pub(super) fn since(&self) -> Instant {
        self.active.map_or(Instant::ZERO, |active| active.since)
    }

    pub(super) fn activation_began_in(&self, view: ViewNumber) -> bool {
        self.active.is_some_and(|active| active.began == view)
    }

    /// Whether this active node's view lists the peer as in sync: then guests need a lease, and the peer can take over.
    pub(super) fn peer_is_in_sync(&self, me: &Me) -> bool {
        self.view()
            .is_some_and(|view| view.in_sync.contains(me.node.peer()))
    }

    pub(super) fn has_lease(&self, now: Instant) -> bool {
        self.active.is_some_and(|active| active.lease.holds(now))
    }

    pub(super) fn lease_until(&self) -> Option<Instant> {
        self.active?.lease.until()
    }

    pub(super) fn lease_lapsed(&self) -> bool {
        self.active.is_some_and(|active| active.lease_lapsed)
    }

    /// When the lease ends, or the first one is overdue.
    pub(super) fn lease_deadline(&self, me: &Me) -> Option<Instant> {
        let overdue = self.active?.since.plus(me.timing.suspicion);
        self.lease_until().or(Some(overdue))
    }

    pub(super) fn has_handed_over(&self, view: ViewNumber) -> bool {
        self.active.is_none() && self.handed_over == Some(view)
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping
    }

    pub(super) fn continue_in(&mut self, view: View) {
        if let Some(active) = &mut self.active {
            active.view = view;
        }
    }

    /// Records that this node will never serve in `view` again. With `stops`, the process is ending and serves in no
    /// later view either.
    pub(super) fn hand_over(&mut self, view: ViewNumber, stops: bool) {
        self.handed_over = Some(view);
        self.stopping |= stops;
    }

    /// Emits an event when a needed lease expires or is renewed.
    pub(super) fn note_lease(&mut self, cx: &mut Context<'_>, serves_alone: bool) {
        let is_over = self.lease_deadline(cx.me).is_some_and(|at| cx.now >= at);
        let Some(active) = &mut self.active else {
            return;
        };
        let lapsed = !serves_alone && is_over;
        if lapsed == active.lease_lapsed {
            return;
        }
        active.lease_lapsed = lapsed;
        let resource = cx.resource;
        cx.event(if lapsed {
            ControllerEvent::LeaseLapsed { resource }
        } else {
            ControllerEvent::LeaseReturned { resource }
        });
    }

    pub(super) fn check_invariants(&self, me: &Me) {
        let Some(active) = &self.active else { return };
        assert_eq!(active.view.primary, me.node, "active in a foreign view");
        debug_assert!(active.began <= active.view.number);
    }
}

impl Resource {
    /// Begins to serve in the view that this node has just committed, and tells the engine and the peer.
    pub(super) fn activate(&mut self, cx: &mut Context<'_>, activation: Activation) {
        let view = *activation.view();
        self.role.active = Some(Active {
            view,
            began: view.number,
            since: cx.now,
            lease: Lease::default(),
            lease_lapsed: false,
        });
        self.prepared.clear();
        self.commands.note_activation();
        // After an unclean stop the replicas may differ although the view lists both as in sync.
        let is_unclean =
            view.in_sync == InSync::BOTH && self.replica.reports(|facts| facts.unclean);
        self.session.reset_faults(is_unclean);
        if view.cause == ViewCause::Forced {
            // An earlier failure of this disk no longer counts: what it holds is the resource now.
            self.store.change(|record| record.replica_failed = false);
        }
        cx.engine(EngineCommand::Activate(activation));
        let resource = self.id;
        cx.event(ControllerEvent::Activated { resource, view });
        cx.outbox.urgent.push(self.id);
    }

    /// Ends the activation, if there is one: the engine stops serving, and the peer gets a beacon at once.
    pub(super) fn step_down(&mut self, cx: &mut Context<'_>, reason: StepDownReason) {
        if self.role.active.take().is_none() {
            return;
        }
        self.own_restart = None;
        self.prepared.clear();
        self.proposer.forget_undecided();
        self.session.forget_unclean();
        cx.engine(EngineCommand::StepDown);
        let resource = self.id;
        cx.event(ControllerEvent::SteppedDown { resource, reason });
        cx.outbox.urgent.push(self.id);
    }

    /// Steps down after the replica was detached if it was the only one in sync: nothing is left to serve.
    pub(super) fn leave_without_replica(&mut self, cx: &mut Context<'_>) {
        let only_here = InSync::only(cx.me.node);
        if self.role.view().map(|view| view.in_sync) == Some(only_here) {
            self.step_down(cx, StepDownReason::NoReplica);
        }
    }

    /// The process is about to stop. This node is not promoted any more, but keeps serving until it hands over or
    /// closes the resource.
    pub(crate) fn begin_stop(&mut self) {
        self.role.stopping = true;
    }

    /// The peer granted the beacon sent at `sent`: it does not take over for a while.
    pub(crate) fn on_granted(
        &mut self,
        cx: &mut Context<'_>,
        voter: VoterId,
        view: ViewNumber,
        sent: Instant,
    ) {
        // A grant for an earlier activation does not count for this one. Nor does that of a voter that may have
        // forgotten that it sealed the view (R11).
        // `known_granters` is a switch for the model checker, and always true in production.
        let granter_has_vote = |view: &View| {
            view.voters.recognises(cx.me.node.peer(), voter) || !cx.me.rules.known_granters
        };
        let counts = |active: &&mut Active| {
            sent >= active.since && view <= active.view.number && granter_has_vote(&active.view)
        };
        let Some(active) = self.role.active.as_mut().filter(counts) else {
            replicator::rare!("a grant does not count (R11)");
            return;
        };
        if let Some(until) = active.lease.note_ack(sent, &cx.me.timing) {
            cx.engine(EngineCommand::Lease { until });
        }
    }

    /// The peer sealed the views up to `seal`: this node must step down at once, and ask for a new view (F18).
    pub(crate) fn on_refused(&mut self, cx: &mut Context<'_>, seal: ViewNumber) {
        if self.role.view().is_some_and(|view| view.number <= seal) {
            replicator::rare!("a sealed Primary steps down (R22)");
            self.step_down(cx, StepDownReason::Refused);
        }
    }

    /// Another node says that `view` is committed.
    pub(crate) fn on_learned(&mut self, cx: &mut Context<'_>, view: View) {
        // If this node has forced a view without a quorum and does not serve, that view may have to give way first.
        self.yield_to_others(cx, &view);
        match News::of(&view, &self.knowledge(cx)) {
            News::Old => {}
            News::Contradiction => self.contradiction(cx, view.number),
            // Another node has finished this node's own proposal. Only a commit in a round of this node may activate it
            // (R8).
            News::Own => self.note_committed(cx, view),
            News::StepDown => {
                replicator::rare!("a Primary learns of its successor");
                self.note_committed(cx, view);
                self.step_down(cx, StepDownReason::Superseded);
                cx.engine(EngineCommand::Learned(view));
            }
            News::Learn => {
                self.note_committed(cx, view);
                cx.engine(EngineCommand::Learned(view));
            }
        }
    }

    pub(super) fn note_committed(&mut self, cx: &mut Context<'_>, view: View) {
        if !self.is_news(&view) {
            return;
        }
        self.postpone_takeover_for_new_primary(cx, &view);
        // This write need not be durable before the node goes on: a majority of the voters already holds the view.
        self.store.change(|record| record.committed = Some(view));
        self.proposer.forget_abort();
        let resource = self.id;
        cx.event(ControllerEvent::ViewChanged { resource, view });
    }

    /// Whether `view`, which the voters hold, is not known here. A view with the known number also counts if it names
    /// another Primary and this node does not serve. That happens if the arbitrator has lost the view that this node
    /// knows, and the other voters have decided that number anew.
    pub(super) fn is_news(&self, view: &View) -> bool {
        let (number, committed) = (self.committed_number(), self.committed());
        let differs = committed.is_some_and(|known| known.primary != view.primary);
        view.number > number || (view.number == number && !self.role.is_active() && differs)
    }

    /// Reports that another node or the voters hold a view that contradicts one known here as committed.
    pub(super) fn contradiction(&mut self, cx: &mut Context<'_>, view: ViewNumber) {
        let resource = self.id;
        cx.event(ControllerEvent::Contradiction { resource, view });
    }

    /// Whether this active node has no in-sync replica of its own: its disk has failed, or is still a resync target.
    pub(super) fn depends_on_peer(&self, cx: &Context<'_>) -> bool {
        let view = self.role.view();
        view.is_some_and(|view| self.replica.has_failed() || !view.in_sync.contains(cx.me.node))
    }

    /// Whether the peer cannot take over from this activation in any view that may have been decided.
    pub(super) fn serves_alone(&self, me: &Me) -> bool {
        !self.role.peer_is_in_sync(me) && !self.prepared.has_undecided_add()
    }

    /// Until when this node may serve if it hears nothing more: for ever if it serves alone, otherwise until its
    /// lease ends. While an Add is undecided the lease counts (R4). `None` if the node is not active. A planned restart
    /// has leases of its own, which count only for guests.
    pub(crate) fn serves_until(&self, me: &Me) -> Option<Instant> {
        if self.role.is_active() && self.serves_alone(me) {
            return Some(Instant::NEVER);
        }
        let lease = (self.role.active).map(|active| active.lease.until().unwrap_or(active.since));
        (self.own_restart).map_or(lease, |restart| restart.guests_until(lease))
    }
}
