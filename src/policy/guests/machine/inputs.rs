//! The inputs of [`Guest`], the state machine that runs a virtual machine on the node that serves its replicated disks,
//! that come from operators, the configuration and libvirt's hook. The queries by which a command follows its request
//! are here, too.
//!
//! For example, `twinadm stop` sets a [`Hold`], so that the machine does not start the guest again. Each input only
//! records a fact. The machine acts on it in the next *handler*, such as [`Guest::handle_role`], which the daemon calls
//! afterwards.
//!
//! A *probe* is a query of the guest's state from the hypervisor. A *demand* is a command's pending request to resume
//! or replace a process. The *lease* is the peer's promise not to take over for a short time. When it expires, the
//! guest's *guardian*, a separate process, freezes or kills the guest. G3 cites docs/dev/rules.md.

use core::time::Duration;

use twinblk_api::RestartPolicy;

use super::process::{Demand, Process};
use super::{Guest, GuestSettings};
use crate::guests::condition::{Action, Condition, Treatment, treatment};
use crate::guests::{Hold, Stop};

impl Guest {
    /// Notes that the hypervisor has started the guest, so that one that was started by hand is guarded at once. Takes
    /// effect with the next [`Guest::handle_role`].
    pub fn note_started(&mut self) {
        if self.process.is_none() && !self.is_being_created() {
            self.probe.note_started();
        }
    }

    /// Sets whether the guest is kept off. This does not stop a running guest. Takes effect with the next
    /// [`Guest::handle_role`].
    pub fn set_hold(&mut self, hold: Hold) {
        // The stored record that the guest was switched off is cleared only a moment after somebody has started it
        // again, so a running guest overrides it.
        let is_overridden =
            self.process.is_some() || self.conditions.restart == RestartPolicy::Always;
        self.conditions.hold = match hold {
            Hold::SwitchedOff if is_overridden => Hold::None,
            hold => hold,
        };
        if hold == Hold::Stopped {
            // Forget earlier failures. `false`: no start is requested.
            self.starts.reset(false);
        }
    }

    /// Handles an operator's command to start the guest, in whatever condition it is, and however it ended or failed
    /// before. Takes effect with the next [`Guest::handle_role`].
    pub fn request_start(&mut self) {
        let Some(process) = &self.process else {
            self.downtime.reset();
            // Forget earlier failures. `true`: start the guest even if automatic starts are off.
            self.starts.reset(true);
            return;
        };
        // The guest may still obey an earlier `stop` that has timed out. Record that request, so that such a late
        // shutdown is followed by a restart.
        if let Some(asked_at) = process.asked_at() {
            self.downtime.note_shutdown_request(asked_at);
        }
        match process
            .condition(self.now)
            .map(|condition| treatment(condition, Action::Start))
        {
            // A paused or suspended guest continues. One that has crashed or is exiting gets a new process, and one
            // that runs needs nothing.
            Some(Treatment::Resume | Treatment::Wake) => self.demand(Demand::Resume),
            Some(Treatment::Kill | Treatment::AwaitOff) => self.demand(Demand::Replace),
            _ => {}
        }
    }

    /// Requests one attempt to resume a paused guest, or to wake a suspended one. Takes effect with the next
    /// [`Guest::handle_role`].
    pub fn request_resume(&mut self) {
        let needs = self
            .condition()
            .map(|condition| treatment(condition, Action::Start));
        if matches!(needs, Some(Treatment::Resume | Treatment::Wake)) {
            self.demand(Demand::Resume);
        }
    }

    /// Requests an immediate probe. Takes effect with the next [`Guest::handle_role`].
    pub fn request_probe(&mut self) {
        self.conditions.probe_after = Some(self.orders.last());
        self.probe.schedule_at(self.now);
    }

    /// Sets the condition that a probe found, such as paused, suspended or crashed. It is more exact than the domain
    /// state in the probe's result. Takes effect with the next [`Guest::handle_done`].
    pub fn set_condition(&mut self, condition: Option<Condition>) {
        self.conditions.probed = condition;
    }

    /// Notes that the kernel is ending the guest's process. No probe would find that out in time, since libvirt answers
    /// nothing about a domain while it waits for its process. Takes effect with the next [`Guest::handle_role`].
    pub fn note_exiting(&mut self) {
        if let Some(process) = &mut self.process {
            process.note_exiting();
        }
    }

    /// The guest's condition; `None` before the first probe, and while it is being started or paused by a migration.
    pub fn condition(&self) -> Option<Condition> {
        match &self.process {
            // Once the command has given up (`Stop::No`), a guest that is still shutting down counts as ignoring the
            // request (`Deaf`).
            Some(process) => process
                .condition(self.now)
                .map(|condition| match condition {
                    Condition::ShuttingDown if self.stopping.stop() == Stop::No => Condition::Deaf,
                    condition => condition,
                }),
            None => (self.probe.has_probed() && !self.is_being_created()).then_some(Condition::Off),
        }
    }

    /// Whether a request for a probe, or to start or resume a guest that has a process, is still being carried out.
    pub fn has_demand(&self) -> bool {
        self.conditions.probe_after.is_some()
            || self.process.as_ref().and_then(Process::demand).is_some()
    }

    /// Whether the hypervisor did not answer the last probe.
    pub fn is_hypervisor_silent(&self) -> bool {
        self.probe.is_unresponsive()
    }

    /// Whether the stop has failed before the request reached the guest, through a fault of the hypervisor.
    pub fn has_hypervisor_failed_stop(&self) -> bool {
        self.stopping.has_hypervisor_failed()
    }

    /// Notes that the target of a migration has all of the guest, and that its process here is exiting. The process
    /// only holds memory from now on. Takes effect with the next [`Guest::handle_role`].
    pub fn note_departed(&mut self) {
        if let Some(process) = &mut self.process {
            process.note_departed();
            self.exits.note_departed();
        }
    }

    /// Sets whether the guest that is being migrated here stays paused. Call this before the source host permits the
    /// guest to run here, since it is resumed at that moment.
    pub fn set_arrives_paused(&mut self, arrives_paused: bool) {
        self.conditions.arrives_paused = arrives_paused;
    }

    /// Replaces the settings after a configuration change. They apply from the next start or stop.
    pub fn reconfigure(&mut self, settings: GuestSettings) {
        self.settings = settings;
    }

    /// Notes that the guest was added to the configuration while the peer is Primary. A process that already exists
    /// here has never been managed by this node, and is left alone. Call this before any other input.
    pub fn note_added_elsewhere(&mut self) {
        self.conditions.added_elsewhere = true;
    }

    /// Sets for how long after its lease the guest may stay frozen instead of being killed. The initial value of zero
    /// means that it is always killed. Takes effect with the next [`Guest::handle_role`].
    pub fn set_freeze_limit(&mut self, limit: Duration) {
        self.authority.set_freeze_limit(limit);
    }

    /// Sets whether the guardian is known to keep the guest frozen. Call this before each handler, with a fact that is
    /// no older than the handler's time.
    pub fn set_freeze_confirmed(&mut self, is_confirmed: bool) {
        self.authority.set_freeze_confirmed(is_confirmed);
    }

    /// Whether the guardian may thaw the process: this node serves with a valid lease, and the process is not being
    /// killed. Otherwise the peer may have replaced the guest (G3).
    pub fn may_continue(&self) -> bool {
        let is_current = |process: &Process| process.killed().is_none();
        self.authority.is_serving(self.now) && self.process.as_ref().is_some_and(is_current)
    }

    /// Sets whether it has to wait for guests that it depends on. Takes effect with the next [`Guest::handle_role`].
    pub fn set_waits_for_dependencies(&mut self, waits_for_dependencies: bool) {
        self.conditions.waits_for_dependencies = waits_for_dependencies;
    }
}
