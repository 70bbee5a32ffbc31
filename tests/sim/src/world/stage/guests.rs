//! The guest of each resource: on each host the production machine (`twinblk_policy::guests`), told what the daemon tells it
//! from the production controller and engine.
//!
//! The checker looks from outside: a guest never executes on two hosts at once, and never with a memory that is older
//! than what another one has done since. Guests do not send the requests of the run; clients do.

use core::time::Duration;

use replicator::types::{Instant, NodeId, Role, View};
use twinblk_policy::guests::{
    ActivationFacts, Arrival, Fence, Guest, GuestSettings, GuestTiming, Memo, ResourceRole, State,
    Stop, StopStep, Trial,
};
use twinblk_policy::newer_data::{self, GuestReport, NewestData};
use twinblk_policy::succession::Succession;
use twinblk_quorum::controller::{Action, ControllerEvent, EngineCommand};

use crate::checkers::Violation;
use crate::clock::SimTime;
use crate::world::World;

use super::DATA_NODES;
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
    /// The host with a snapshot's file to which the guest writes instead of its volume.
    pub(super) snapshot_on: Option<NodeId>,
    /// Whether each node has noted, in a file, that the guest's newest data are only on the other host.
    pub(super) newer_there: [bool; 2],
    /// Number of moments in which it executed, on any host, and the last of them.
    moments: (u64, SimTime),
}

/// What one daemon process knows of a guest.
#[derive(Debug)]
pub(super) struct Watch {
    pub(super) machine: Guest,
    pub(super) view: Option<View>,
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

impl Watch {
    /// As the daemon's board records an activation.
    fn activate(&mut self, succession: Succession) {
        let Succession {
            change,
            follows_another,
            lossy,
        } = succession;
        let (before, taken) = self.activation.map_or((0, 0), |it| (it.number, it.taken));
        self.has_arrived |= follows_another;
        self.activation = Some(ActivationFacts {
            number: before + 1,
            taken: if follows_another || lossy {
                before + 1
            } else {
                taken
            },
            lossy,
            change,
            serves: false,
            lease: None,
        });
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
        let (now, freeze_limit) = (self.local_now(node), self.freeze_limit());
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
            if self.stage.setup.service {
                machine.note_service();
            }
            machine.recall(old.map_or_else(Memo::default, |it| it.machine.memo()));
            machine.set_freeze_limit(freeze_limit);
            tenant.domains[node.index()].forget_job();
            tenant.watches[node.index()] = Some(Watch {
                machine,
                view: process.and_then(|it| it.controller.snapshot(now, *id)?.view),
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
                self.watch_of(nr, node)?.view = Some(*view);
                (self.stage.hooks[node.index()].successions).note_view(*resource, view, node);
            }
            Action::Event(ControllerEvent::Sealed {
                resource,
                seal,
                evidence,
            }) => {
                let hooks = self.stage.hooks.get_mut(node.index())?;
                hooks.successions.note_sealed(*resource, *seal, *evidence);
            }
            Action::Engine {
                resource,
                command: EngineCommand::Activate(activation),
            } => {
                let nr = self.stage.number_of(*resource)?;
                self.supersede_guests(nr, activation.view());
                let (now, stage) = (self.local_now(node), &mut self.stage);
                let watch = stage.guests.get_mut(nr)?.watches[node.index()].as_mut()?;
                let hooks = &mut stage.hooks[node.index()];
                let (succession, before) = hooks.successions.activate(*resource, activation.view());
                let earlier = watch.activation.map(|_| &watch.fence);
                watch.fence =
                    (hooks.fencing).on_activation(before, earlier, stage.setup.fence, now);
                watch.activate(succession);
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

    /// Asks the peer, for the guests that it runs, where their newest data are.
    pub(super) fn look_for_newer_data(&mut self, node: NodeId) {
        if !self.are_linked() || !self.is_running(node) || !self.is_running(node.peer()) {
            return;
        }
        for tenant in &mut self.stage.guests {
            let there = tenant.watches[node.peer().index()].as_ref();
            let report = there.filter(|it| it.until.is_some()).map(|it| GuestReport {
                phase: it.machine.state().phase(),
                can_start: Some(it.machine.can_start()),
            });
            if let Some(found) = report.and_then(newer_data::locate) {
                tenant.newer_there[node.index()] = found == NewestData::OnPeer;
            }
        }
    }

    /// One turn of the daemon's thread for guests.
    fn drive_guest(&mut self, nr: usize, node: NodeId) {
        let now = self.local_now(node);
        let automation = self.places[node.index()].automation;
        let engine = self.nodes[node.index()].engine();
        let serves = nr > 0 || engine.is_some_and(|it| it.role() == Role::Primary);
        let done = self.end_job(nr, node);
        let is_held = self
            .domain(nr, node)
            .guardian()
            .is_some_and(|guardian| guardian.holds);
        let domain = &self.stage.guests[nr].domains[node.index()];
        let (present, start_failure) = (domain.process(), domain.start_failure.clone());
        let Some(watch) = self.watch_of(nr, node) else {
            return;
        };
        let (role, mut out) = (watch.role(node, serves), Vec::new());
        let machine = &mut watch.machine;
        machine.set_freeze_confirmed(is_held);
        machine.set_automation_frozen(automation.frozen);
        machine.set_standby(automation.standby);
        machine.set_peer_is_primary(watch.view.is_some_and(|it| it.primary != node));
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
            machine.set_start_failure(start_failure);
            machine.handle_done(now, order, result, seen, &mut out);
        }
        if machine.may_continue()
            && let Some(guardian) = self.domain(nr, node).guardian()
        {
            guardian.guard.permit(now);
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
        if tenant
            .snapshot_on
            .is_some_and(|it| [on_a, on_b][it.peer().index()])
        {
            let detail = format!("guest {nr} runs without what it wrote last on the other host");
            return self.fail(Violation::new(
                "a guest starts from its newest data",
                detail,
            ));
        }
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
