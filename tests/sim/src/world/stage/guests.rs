//! The guest of each resource: on each host the production machine (`twinblk::guests`), told what the daemon tells it
//! from the production controller and engine.
//!
//! The checker looks from outside: a guest never executes on two hosts at once, and never with a memory that is older
//! than what another one has done since. Guests do not send the requests of the run; clients do.

use core::time::Duration;

use replicator::types::{Instant, NodeId, Role, View, ViewCause, ViewNumber};
use twinblk::controller::{Action, ControllerEvent, EngineCommand, Evidence};
use twinblk::guests::{
    ActivationFacts, Arrival, Fence, Guest, GuestSettings, GuestTiming, Memo, PrimaryChange,
    ResourceRole, State, Stop, StopStep, Trial,
};

use crate::checkers::Violation;
use crate::clock::SimTime;
use crate::world::World;

use super::DATA_NODES;
use super::hooks::Predecessor;
use super::hypervisor::Domain;

/// How long a guest has to shut down.
const SHUTDOWN_WITHIN: Duration = Duration::from_secs(5);

/// One guest, and what both hosts have of it.
#[derive(Debug, Default)]
pub(super) struct Tenant {
    /// `None` until the first daemon of that host has started. A dead one does nothing with it.
    pub(super) watches: [Option<Watch>; 2],
    pub(super) domains: [Domain; 2],
    /// What each node keeps in a file about the guest's starts.
    pub(super) trials: [Trial; 2],
    /// Number of moments in which it executed, on any host, and the last of them.
    moments: (u64, SimTime),
}

/// What one daemon process knows of a guest.
#[derive(Debug)]
pub(super) struct Watch {
    pub(super) machine: Guest,
    pub(super) view: Option<View>,
    /// A view that has made this node Primary, and in which it has not served.
    came: Option<View>,
    /// The view that the other node has handed over, and that this one has sealed for that reason.
    handed_over: Option<ViewNumber>,
    /// What is known about the end of the guest on the other host.
    pub(super) fence: Fence,
    pub(super) activation: Option<ActivationFacts>,
    /// Until when the controller lets guests run; `None`: it is not active.
    pub(super) until: Option<Instant>,
    /// The resource has come from the other node since its place was last looked at.
    pub(super) has_arrived: bool,
    pub(super) stop: Stop,
    told_stop: Stop,
    pub(super) arrival: Arrival,
}

/// How the Primary changes with a view, and whether the other node was it before.
fn change_of(view: &View) -> (PrimaryChange, bool) {
    match view.cause {
        ViewCause::Founded => (PrimaryChange::Planned, false),
        ViewCause::Claimed => (PrimaryChange::Planned, true),
        ViewCause::TookOver => (PrimaryChange::Unplanned, true),
        ViewCause::Forced => (PrimaryChange::Unplanned, false),
        _ => (PrimaryChange::None, false),
    }
}

/// As `src/daemon/quorum/beacon/succession.rs` and the daemon's board do it.
impl Watch {
    fn note_view(&mut self, view: &View, me: NodeId) {
        self.view = Some(*view);
        if view.primary != me {
            self.came = None;
        } else if change_of(view).0 != PrimaryChange::None {
            self.came = Some(*view);
        }
    }

    pub(super) fn owes_fence(&self) -> bool {
        matches!(self.fence, Fence::Owed { .. })
    }

    fn predecessor(&mut self, view: &View, change: PrimaryChange) -> Predecessor {
        let follows = self.handed_over.take().map(ViewNumber::next) == Some(view.number);
        // What the previous daemon process knew is lost.
        let may_owe = self.activation.is_none() && !view.in_sync.contains(view.primary.peer());
        match change {
            PrimaryChange::Planned => Predecessor::Ended,
            PrimaryChange::Unplanned if follows && view.cause == ViewCause::TookOver => {
                Predecessor::Ended
            }
            PrimaryChange::None if !may_owe && !self.owes_fence() => Predecessor::None,
            PrimaryChange::Unplanned | PrimaryChange::None => Predecessor::Unknown,
        }
    }

    fn activate(&mut self, view: &View) -> Predecessor {
        let ((mut change, mut follows), mut lossy) = (change_of(view), view.lossy);
        if let Some(earlier) = self.came.take().filter(|_| change == PrimaryChange::None) {
            (change, follows) = (PrimaryChange::Unplanned, change_of(&earlier).1);
            lossy |= earlier.lossy;
        }
        let predecessor = self.predecessor(view, change);
        let (before, taken) = self.activation.map_or((0, 0), |it| (it.number, it.taken));
        self.has_arrived |= follows;
        self.activation = Some(ActivationFacts {
            number: before + 1,
            taken: if follows || lossy { before + 1 } else { taken },
            lossy,
            change,
            serves: false,
            lease: None,
        });
        predecessor
    }

    fn role(&self, me: NodeId, serves: bool) -> ResourceRole {
        match self.until.zip(self.activation) {
            Some((until, activation)) => ResourceRole::Primary(ActivationFacts {
                serves,
                lease: (until != Instant::NEVER).then_some(until),
                ..activation
            }),
            None => ResourceRole::Secondary {
                superseded: self.view.is_some_and(|it| it.primary != me || it.held),
            },
        }
    }
}

impl World {
    pub(super) fn watch_of(&mut self, nr: usize, node: NodeId) -> Option<&mut Watch> {
        self.stage.guests.get_mut(nr)?.watches[node.index()].as_mut()
    }

    /// What `status` says of a guest on this node.
    pub(super) fn guest_state(&self, nr: usize, node: NodeId) -> Option<State> {
        let watch = self.stage.guests.get(nr)?.watches[node.index()].as_ref()?;
        self.is_running(node).then(|| watch.machine.state())
    }

    /// Whether the processors of a guest run on this host.
    pub(super) fn executes(&self, nr: usize, node: NodeId) -> bool {
        let tenant = self.stage.guests.get(nr);
        let is_on = self.is_same_boot(node) && !self.stage.is_suspended(node);
        is_on && tenant.is_some_and(|it| it.domains[node.index()].executes())
    }

    /// A daemon starts. It finds the guests and the memos of its predecessor, unless the host has booted since.
    pub(super) fn start_guests(&mut self, node: NodeId) {
        let has_booted = self.note_boot(node);
        let now = self.local_now(node);
        let settings = GuestSettings {
            starts: true,
            on_demote: vec![StopStep::Shutdown(SHUTDOWN_WITHIN), StopStep::Destroy],
            forwards: false,
            timing: GuestTiming::of(&self.timing_of(node)),
        };
        let process = self.nodes[node.index()].process.as_ref();
        for (tenant, id) in self.stage.guests.iter_mut().zip(&self.stage.resources) {
            let old = tenant.watches[node.index()].take().filter(|_| !has_booted);
            let mut machine = Guest::new(settings.clone(), now);
            machine.recall(old.map_or_else(Memo::default, |it| it.machine.memo()));
            tenant.domains[node.index()].forget_job();
            tenant.watches[node.index()] = Some(Watch {
                machine,
                view: process.and_then(|it| it.controller.snapshot(now, *id)?.view),
                came: None,
                handed_over: None,
                fence: Fence::Bound,
                activation: None,
                until: None,
                has_arrived: false,
                stop: Stop::No,
                told_stop: Stop::No,
                arrival: Arrival::None,
            });
        }
    }

    /// Guests and guardians hear what a controller has decided before any datagram leaves.
    pub(super) fn show_to_guests(&mut self, node: NodeId, actions: &[Action]) {
        for action in actions {
            self.show_to_guest(node, action);
        }
        let process = self.nodes[node.index()].process.as_ref();
        for (tenant, id) in self.stage.guests.iter_mut().zip(&self.stage.resources) {
            let until = process.and_then(|it| it.controller.serves_until(*id));
            if let Some(watch) = &mut tenant.watches[node.index()] {
                watch.until = until;
            }
            tenant.domains[node.index()].tell_guardian(until);
        }
    }

    fn show_to_guest(&mut self, node: NodeId, action: &Action) -> Option<()> {
        match action {
            Action::Event(ControllerEvent::ViewChanged { resource, view }) => {
                let nr = self.stage.number_of(*resource)?;
                self.watch_of(nr, node)?.note_view(view, node);
            }
            Action::Event(ControllerEvent::Sealed {
                resource,
                seal,
                evidence,
            }) => {
                let nr = self.stage.number_of(*resource)?;
                self.watch_of(nr, node)?.handed_over =
                    (*evidence == Evidence::HandedOver).then_some(*seal);
            }
            Action::Engine {
                resource,
                command: EngineCommand::Activate(activation),
            } => {
                let nr = self.stage.number_of(*resource)?;
                let before = self.watch_of(nr, node)?.activate(activation.view());
                let fence = self.stage.fence_after(node, before, self.local_now(node));
                self.watch_of(nr, node)?.fence = fence;
            }
            _ => {}
        }
        Some(())
    }

    pub(super) fn tend_guests(&mut self) {
        for node in DATA_NODES {
            if !self.is_same_boot(node) || self.stage.is_suspended(node) {
                continue;
            }
            for nr in 0..self.stage.guests.len() {
                if self.is_running(node) {
                    self.drive_guest(nr, node);
                }
                self.tend_domain(nr, node);
            }
            self.tend_watchdog(node);
        }
        (0..self.stage.guests.len()).for_each(|nr| self.watch_guest(nr));
    }

    /// One turn of the daemon's thread for guests.
    fn drive_guest(&mut self, nr: usize, node: NodeId) {
        let now = self.local_now(node);
        let automation = self.places[node.index()].automation;
        let engine = self.nodes[node.index()].engine();
        let serves = nr > 0 || engine.is_some_and(|it| it.role() == Role::Primary);
        let done = self.end_job(nr, node);
        let present = self.stage.guests[nr].domains[node.index()].process();
        let Some(watch) = self.watch_of(nr, node) else {
            return;
        };
        let (role, mut out) = (watch.role(node, serves), Vec::new());
        let machine = &mut watch.machine;
        machine.set_still(automation.frozen);
        machine.set_standby(automation.standby);
        machine.set_elsewhere(watch.view.is_some_and(|it| it.primary != node));
        machine.set_fence(&watch.fence);
        machine.handle_arrival(now, watch.arrival, &mut out);
        machine.handle_role(now, role, &mut out);
        if core::mem::replace(&mut watch.told_stop, watch.stop) != watch.stop {
            machine.handle_stop(now, watch.stop, &mut out);
        }
        if let Some(gone) = machine.process().filter(|it| Some(*it) != present) {
            machine.handle_exit(now, gone, &mut out);
        }
        if let Some((order, result, seen)) = done {
            machine.handle_done(now, order, result, seen, &mut out);
        }
        for (id, order) in out {
            (self.trace).say(self.now, || format!("{node:?} guest {nr} > {order:?}"));
            self.perform(nr, node, id, order);
        }
    }

    fn watch_guest(&mut self, nr: usize) {
        const PROMISE: &str = "a guest runs once";
        let [on_a, on_b] = DATA_NODES.map(|node| self.executes(nr, node));
        if on_a && on_b {
            let detail = format!("guest {nr} executes on both hosts");
            return self.fail(Violation::new(PROMISE, detail));
        }
        let tenant = &mut self.stage.guests[nr];
        let vm = tenant.domains[usize::from(on_b)].vm.as_mut();
        let Some(vm) = vm.filter(|_| on_a || on_b) else {
            return;
        };
        let ((moments, last), counts) = (tenant.moments, &mut self.stage.counts);
        tenant.moments = (moments + 1, self.now);
        match vm.remembers.replace(moments + 1) {
            None => counts.boots += 1,
            Some(known) if known == moments => {
                counts.pause_max = counts.pause_max.max(self.now.0 - last.0);
            }
            Some(_) => {
                let detail = format!("guest {nr} goes on, and another one has run meanwhile");
                self.fail(Violation::new(PROMISE, detail));
            }
        }
    }
}
