//! The state machine of one guest (a virtual machine, or a service) on one node. It keeps the guest running on the node
//! that serves its replicated disks, and never on both nodes at once.
//!
//! For example, this node takes over from a dead peer. The machine waits until the old guest must have ended, and then
//! emits `Create` (paused), `Guard` and `Resume`. If this node is later cut off and its lease expires, the machine
//! emits `Freeze`, and then `Kill` unless the freeze is confirmed.
//!
//! The machine does no I/O, and is level-triggered: each input replaces an older fact, and [`Guest::drive`] then
//! compares the actual state with the wanted one and appends *orders* for the daemon to carry out. The hypervisor gets
//! one order at a time, and each result comes with a *probe* of the guest's state. Freeze, thaw and kill are signals,
//! which never wait for the hypervisor.
//!
//! Terms:
//!
//! - The *resource* is the guest's set of replicated disks (*volumes*), and the Primary is the node that serves it. An
//!   *activation* is one uninterrupted term of this node as Primary.
//! - A *lease* is the peer's promise not to take over for a short time. A guest may outlive it by at most the *start
//!   delay*, so a node that takes over waits that long.
//! - A *guardian* is a separate process that kills the guest after the lease has expired, even if the daemon hangs.
//! - While an operator has *frozen automation*, a guest that ends is not restarted. A node in *standby* is being
//!   emptied of resources, for example before a reboot.
//!
//! Each part of [`Guest`] has its own submodule. This file has the inputs and the decisions; `status` has the queries.
//!
//! Some setters only record a fact, on which the machine acts at the next call of the handler that their comment names.
//!
//! A *hold* keeps a guest off on purpose, and a *demand* is a command's pending request to resume or replace the
//! process. A process is *fresh* while it has never run, *incoming* while it is the unreleased target of a live
//! migration, *departed* once its guest has migrated away, and *foreign* if somebody else started it while this node
//! was not Primary. Of the [`Stop`] requests, `Migrates` lets the guest run, `Graceful` never uses force, and `Forced`
//! kills at once.

mod authority;
mod downtime;
mod exit_facts;
mod exits;
mod inputs;
mod memo;
mod migration;
mod orders;
mod probe;
mod process;
mod starts;
mod status;
mod stopping;

use core::time::Duration;

use replicator::types::Instant;
use twinblk_api::RestartPolicy;

use super::condition::{self, Condition, DomainStatus, Transfer, Treatment, treatment};
use super::exit::Kill;
use super::facts::{
    ActivationFacts, Arrival, DomainState, Ended, Fault, Fence, GuestAction, Hold, KillReason,
    OrderId, PauseReason, PrimaryChange, ProcessId, ResourceRole, Seen, State, Stop, StopStep,
};
use super::timing::GuestTiming;
use authority::Authority;
use downtime::{Downtime, Exit};
pub use exits::ExitMemo;
use exits::Exits;
pub use memo::Memo;
use migration::Migration;
use orders::Orders;
use probe::Probe;
use process::{Demand, Origin, Process};
pub(super) use starts::CRASH_WINDOW;
use starts::Starts;
pub use starts::{CRASHES_MAX, STARTS_MAX};
pub(super) use status::MemoryNeed;
use stopping::{Action, Stopping};

/// Interval between probes on the Primary, where the exit of the process is noticed without a probe.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between probes on a node that does not serve the resource.
const PROBE_INTERVAL_SECONDARY: Duration = Duration::from_secs(10);
/// Interval between probes while a change is expected.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Replaces the configured stop steps for `twinadm stop` and `restart`, which have their own timeout.
const SHUTDOWN_ONLY: [StopStep; 1] = [StopStep::Shutdown(Duration::from_secs(3600))];

/// The configuration of a guest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GuestSettings {
    /// Whether the guest is started automatically on the Primary. If not, it is only stopped and killed.
    pub starts: bool,
    /// The steps by which the guest is stopped before the resource is handed to the peer.
    pub on_demote: Vec<StopStep>,
    /// A Secondary forwards I/O to the Primary (`forward`), so a guest may run here while the peer serves the resource.
    pub forwards: bool,
    /// Deadlines after the end of a lease, and after a takeover.
    pub timing: GuestTiming,
}

/// The state of the rest of the node, as last passed to the setters of [`Guest`].
#[derive(Clone, Copy, Debug, Default)]
struct Conditions {
    /// The other node is Primary.
    peer_is_primary: bool,
    /// A client other than the guest, such as a repair tool, is using the volume.
    volume_in_use: bool,
    /// Guests with a higher priority have to be started first.
    waits_for_priority: bool,
    /// Guests that it depends on do not run yet.
    waits_for_dependencies: bool,
    hold: Hold,
    /// Automation is frozen: a guest that ended stays off.
    automation_frozen: bool,
    /// This node is in standby.
    standby: bool,
    /// This node is moving resources automatically.
    is_moving_resources: bool,
    /// The guest was added to the configuration while the peer was Primary.
    added_elsewhere: bool,
    /// Somebody had paused the guest that is migrated here.
    arrives_paused: bool,
    /// It is a service.
    is_service: bool,
    /// The guest's detailed condition, which the daemon passes in just before the result of the same probe.
    probed: Option<Condition>,
    /// A command waits for a probe that is newer than this order.
    probe_after: Option<OrderId>,
    restart: RestartPolicy,
    /// A cluster stop has reached the time at which it kills.
    is_cluster_stop_overdue: bool,
    /// The hypervisor leaves a guest that has panicked as it is.
    preserves_crash: bool,
    /// The hypervisor has reset the guest after a panic; `None` until it has answered.
    was_reset: Option<bool>,
}

/// The state machine of one guest on one node.
#[derive(Clone, Debug)]
pub struct Guest {
    pub(super) settings: GuestSettings,
    now: Instant,
    conditions: Conditions,
    /// This node's role and lease, and the deadlines for freezing and killing the guest.
    authority: Authority,
    process: Option<Process>,
    /// The results and the schedule of probes.
    probe: Probe,
    /// The numbering of orders, and the one that is in flight.
    orders: Orders,
    /// Failed starts, crashes and their backoff.
    starts: Starts,
    /// The stop request, and its progress.
    stopping: Stopping,
    /// Why the guest is off, which decides whether it is restarted.
    downtime: Downtime,
    /// How its processes have ended, for reports.
    exits: Exits,
    migration: Migration,
    /// Since when the guest has been paused, starting or waiting for its disk on the Primary.
    idle_since: Option<Instant>,
}

impl Guest {
    /// A guest of a daemon that has just started: nothing is known yet.
    pub fn new(settings: GuestSettings, now: Instant) -> Self {
        Self {
            now,
            conditions: Conditions::default(),
            authority: Authority::new(settings.timing, now),
            process: None,
            probe: Probe::new(now),
            orders: Orders::new(now),
            starts: Starts::default(),
            stopping: Stopping::default(),
            downtime: Downtime::default(),
            exits: Exits::default(),
            migration: Migration::default(),
            idle_since: None,
            settings,
        }
    }

    /// Restores the state that the previous daemon process saved. Call this before any other input.
    pub fn recall(&mut self, memo: Memo) {
        self.downtime.recall(&memo);
        self.migration.recall(&memo, self.orders.last());
        // A guest that was being created may still appear. If automatic starts are off by now, a process that appears
        // was migrated here instead.
        self.starts
            .recall(memo.is_being_created && self.settings.starts);
    }

    // ---- inputs; the handlers append the resulting orders to `out` ----

    /// Updates this node's role. Call this whenever the role changes, and before each deadline, since lease renewals
    /// are not announced.
    pub fn handle_role(
        &mut self,
        now: Instant,
        role: ResourceRole,
        out: &mut Vec<(OrderId, GuestAction)>,
    ) {
        self.now = self.now.max(now);
        if let Some(activation) = self.authority.set_role(self.now, role) {
            self.begin_activation(activation);
        }
        self.drive(out);
    }

    /// Handles the result of an order to the hypervisor. `seen` is a probe that was made after the order.
    pub fn handle_done(
        &mut self,
        now: Instant,
        order: OrderId,
        result: Result<(), Fault>,
        seen: Seen,
        out: &mut Vec<(OrderId, GuestAction)>,
    ) {
        self.now = self.now.max(now);
        let Some(finished) = self.orders.finish(order) else {
            return;
        };
        self.stopping.note_probe(order);
        self.conditions.probe_after.take_if(|last| order > *last);
        self.note_seen(seen, finished);
        let runs = self.probe.has_seen_domain() && self.process.as_ref().is_some_and(Process::runs);
        let runs_here_without_migration =
            runs && self.stopping.has_probed() && self.stopping.stop() != Stop::Migrates;
        self.migration
            .note_probe(order, runs_here_without_migration);
        if finished == GuestAction::Create && result == Err(Fault::TimedOut) {
            self.starts.note_create_timeout(self.process.is_some());
        }
        self.note_result(finished, result);
        self.drive(out);
    }

    /// Notes that a process has ended.
    pub fn handle_exit(
        &mut self,
        now: Instant,
        process: ProcessId,
        out: &mut Vec<(OrderId, GuestAction)>,
    ) {
        self.now = self.now.max(now);
        if self
            .process
            .as_ref()
            .is_some_and(|known| known.id() == process)
        {
            self.note_process_exit();
        }
        self.drive(out);
    }

    /// Notes that the guest may have connected to its volume again. Without `reconnect-delay` QEMU does that only when
    /// a request has failed, and then the guest is paused until somebody resumes it.
    pub fn handle_reconnect(&mut self, now: Instant, out: &mut Vec<(OrderId, GuestAction)>) {
        self.now = self.now.max(now);
        if self.process.is_some() {
            self.probe.note_reconnect();
            self.drive(out);
        }
    }

    /// Sets how the guest has to be stopped.
    pub fn handle_stop(&mut self, now: Instant, stop: Stop, out: &mut Vec<(OrderId, GuestAction)>) {
        self.now = self.now.max(now);
        if stop == Stop::Migrates {
            self.migration.begin_departure();
        }
        // A new kind of stop request cancels the demand of the previous command.
        if let Some(process) = self
            .process
            .as_mut()
            .filter(|_| stop != self.stopping.stop())
        {
            process.set_demand(None);
        }
        if self.stopping.set(stop, self.orders.last()) {
            self.probe.schedule_at(self.now);
        }
        self.drive(out);
    }

    /// Like [`Self::handle_stop`], for a request that directly follows a finished one. The guest is not started in
    /// between.
    pub fn handle_next_stop(
        &mut self,
        now: Instant,
        stop: Stop,
        out: &mut Vec<(OrderId, GuestAction)>,
    ) {
        self.stopping.end();
        self.handle_stop(now, stop, out);
    }

    /// Updates the progress of a live migration to this node. Repeating the same value has no effect.
    pub fn handle_arrival(
        &mut self,
        now: Instant,
        arrival: Arrival,
        out: &mut Vec<(OrderId, GuestAction)>,
    ) {
        self.now = self.now.max(now);
        if self.migration.set_arrival(arrival, self.orders.last()) {
            self.probe_for_incoming();
            self.drive(out);
        }
    }

    /// Acts on expired deadlines. The daemon calls [`Self::handle_role`] instead.
    #[cfg(test)]
    pub(crate) fn handle_tick(&mut self, now: Instant, out: &mut Vec<(OrderId, GuestAction)>) {
        self.now = self.now.max(now);
        self.drive(out);
    }

    /// Makes the next probe due now, if the guest runs, or is configured to start but the last probe found that it
    /// cannot. Takes effect with the next [`Self::handle_role`].
    pub fn recheck(&mut self) {
        if self.process.is_some() || self.settings.starts && !self.can_start() {
            self.probe.schedule_by(self.now);
        }
    }

    /// Notes that the workload is a service. A service has no address and runs nothing until it is resumed, so it is
    /// already created during the start delay. Call this before any other input.
    pub fn note_service(&mut self) {
        self.conditions.is_service = true;
    }

    /// Sets whether the peer is Primary, as far as this node knows. Takes effect with the next [`Self::handle_role`].
    pub fn set_peer_is_primary(&mut self, peer_is_primary: bool) {
        if peer_is_primary && !self.conditions.peer_is_primary {
            self.probe.schedule_by(self.now.plus(RECHECK_INTERVAL));
        }
        self.conditions.peer_is_primary = peer_is_primary;
        if peer_is_primary {
            self.note_peer_served();
        }
    }

    /// Sets whether automation is frozen here. Takes effect with the next [`Self::handle_role`], since the known
    /// role may be outdated.
    pub fn set_automation_frozen(&mut self, automation_frozen: bool) {
        self.conditions.automation_frozen = automation_frozen;
    }

    /// Sets whether this node is in standby. Takes effect with the next [`Self::handle_role`].
    pub fn set_standby(&mut self, standby: bool) {
        self.conditions.standby = standby;
    }

    /// Sets whether this node is moving resources automatically. It moves one at a time, so the restart of a guest that
    /// shut down late for its move is postponed meanwhile. Takes effect with the next [`Self::handle_role`].
    pub fn set_moving_resources(&mut self, is_moving_resources: bool) {
        self.conditions.is_moving_resources = is_moving_resources;
    }

    /// Sets whether the volume is used by a client that connected after the guest had ended, such as a repair tool.
    /// Takes effect with the next [`Self::handle_role`].
    pub fn set_volume_in_use(&mut self, volume_in_use: bool) {
        self.conditions.volume_in_use = volume_in_use;
    }

    /// Sets whether guests with a higher priority are still being started here. Takes effect with the next
    /// [`Self::handle_role`].
    pub fn set_waits_for_priority(&mut self, waits: bool) {
        self.conditions.waits_for_priority = waits;
    }

    /// Sets how the guest on the other host is known to have ended. Takes effect with the next [`Self::handle_role`],
    /// and must refer to the activation that is passed there.
    pub fn set_fence(&mut self, fence: &Fence) {
        self.authority.set_fence(fence);
    }

    /// Sets why the last process exited before it ever ran, if the daemon knows that. The exit then counts as a failed
    /// start, not as a crash. Takes effect with the next [`Self::handle_done`].
    pub fn set_start_failure(&mut self, fault: Option<Fault>) {
        self.starts.set_late_failure(fault);
    }

    /// Notes that memory has become free for the guest, which ends the back-off before its next start. Takes effect
    /// with the next [`Self::handle_role`].
    pub(super) fn note_room(&mut self) {
        self.starts.note_room();
    }

    // ---- recording facts ----

    fn begin_activation(&mut self, activation: ActivationFacts) {
        // A guest may have been paused because it was without its disk for a moment.
        self.probe.schedule_by(self.now.plus(RECHECK_INTERVAL));
        self.probe_for_incoming();
        let (has_stop, was_given_up) = (
            self.stopping.stop() != Stop::No,
            self.starts.blocked().is_some(),
        );
        self.downtime.begin_activation(
            activation.change,
            self.conditions.automation_frozen,
            has_stop,
            was_given_up,
        );
        self.starts.begin_activation();
        // If this node merely steps down and returns, a guest that somebody switched off or works on stays off.
        if activation.change != PrimaryChange::None {
            self.note_peer_served();
        }
        if let Some(process) = &mut self.process {
            process.begin_activation(activation);
        }
    }

    /// Notes that the peer is Primary, or has been.
    fn note_peer_served(&mut self) {
        self.downtime.note_peer_served(self.process.is_some());
        self.exits.acknowledge();
        self.migration.end_departure();
        self.starts.withdraw_request();
    }

    /// Schedules a probe at once if the target process of a migration has not been found yet, or the migration was
    /// aborted. A small guest arrives between two regular probes, and stays paused until it is found.
    fn probe_for_incoming(&mut self) {
        if self.migration.is_receiving() && self.process.is_none() || self.migration.is_abandoned()
        {
            self.probe.schedule_at(self.now);
        }
    }

    /// Records the result of a probe that followed the order `after`.
    fn note_seen(&mut self, seen: Seen, after: GuestAction) {
        let is_first_probe = !self.probe.has_probed();
        let is_first_answer = self.probe.note_seen(&seen);
        let by_state = seen
            .domain
            .as_ref()
            .map(|state| DomainStatus::from(*state).condition);
        let condition = self.conditions.probed.take().or(by_state.ok());
        if let Some(process) = &mut self.process {
            process.note_disk_error(seen.disk_error);
        }
        match (seen.process, &mut self.process) {
            (Some(id), Some(known)) if known.id() == id => {
                let was_fresh = known.is_fresh();
                known.note_probe(self.now, seen.domain.ok(), seen.guarded);
                // A service takes longer to start than the order to resume it.
                if was_fresh && known.runs() {
                    self.starts.succeed();
                }
            }
            (Some(id), _) => self.adopt(id, seen.domain.ok(), is_first_probe, after),
            (None, _) => self.note_no_process(&seen.domain, is_first_answer),
        }
        if let Some((process, condition)) = self.process.as_mut().zip(condition) {
            process.note_condition(condition);
        }
        self.probe.schedule_at(self.now.plus(self.probe_interval()));
    }

    /// Begins to track a newly found process, and determines which activation it belongs to. `domain_state` is its
    /// state according to the hypervisor, if that has answered.
    fn adopt(
        &mut self,
        id: ProcessId,
        domain_state: Option<DomainState>,
        is_first_probe: bool,
        after: GuestAction,
    ) {
        let created_in = self.starts.note_process(after == GuestAction::Create);
        let is_fresh = after == GuestAction::Create || created_in.is_some();
        // `None` marks a foreign process, which is left alone: the guest was only just added to the configuration, or
        // does its I/O through the peer. `Some(0)` marks one that is older than this daemon process.
        let started_in = match self.authority.activation() {
            _ if is_fresh => created_in,
            None if is_first_probe && self.conditions.added_elsewhere => None,
            _ if is_first_probe => Some(0),
            None if self.settings.forwards => None,
            // A guest cannot start without its disk. So one that is found on a Secondary started while this node was
            // still Primary.
            Some(_) | None => Some(self.authority.newest_activation()),
        };
        let origin = match self.migration.is_receiving() {
            true => Origin::Incoming,
            false => Origin::Local,
        };
        self.process = Some(Process::new(
            self.now,
            id,
            origin,
            started_in,
            is_fresh,
            domain_state,
        ));
        self.authority.note_process();
        self.downtime.note_process(is_first_probe);
    }

    /// Notes that a probe found no process. `is_first_answer` says that the hypervisor has answered for the first time.
    fn note_no_process(&mut self, domain: &Result<DomainState, Fault>, is_first_answer: bool) {
        self.note_process_exit();
        // A process that appears from now on was started by hand.
        if self.conditions.hold == Hold::Stopped && matches!(domain, Ok(DomainState::Off(_))) {
            self.starts.end_late_create();
        }
        if self.starts.has_late_failure() {
            self.exits.note_failed_start();
        }
        // An apparent crash just after a missed kill deadline was the guardian's kill.
        let gone_since = self.exits.gone_since();
        let is_fenced = gone_since.is_some_and(|at| self.authority.may_have_been_fenced_at(at));
        let has_vanished = matches!(domain, Ok(DomainState::Off(Ended::Crashed)));
        let kill = (is_fenced && has_vanished).then_some(Kill::LeaseOver);
        self.exits.note_gone(self.now, kill);
        self.exits.explain(self.now, domain);
        // The first answer may show that somebody switched the guest off before this daemon started.
        if let Ok(DomainState::Off(how)) = *domain
            && is_first_answer
            && how.is_meant()
            && !self.migration.caused_exit(how)
        {
            let has_stayed_on_this_node = self
                .authority
                .activation()
                .is_none_or(|activation| activation.change == PrimaryChange::None);
            self.downtime.note_earlier_end(
                self.now,
                how,
                has_stayed_on_this_node,
                self.conditions.standby,
            );
        }
        // Classify a recent exit by the hypervisor's answer. A crash counts towards the restart limit.
        if self
            .downtime
            .explain(self.now, domain, &self.migration, &self.authority)
        {
            self.starts.note_unexpected_end(self.now);
        }
    }

    /// Handles the exit of the tracked process, if there is one. The reason for the exit decides whether the guest is
    /// restarted.
    fn note_process_exit(&mut self) {
        let Some(process) = self.process.take() else {
            return;
        };
        self.probe.schedule_at(self.now);
        self.probe.cancel_extra_probes();
        if process.is_incoming() {
            // The target process of an unfinished migration never was this node's guest.
            return;
        }
        let kill = self.authority.lease_kill(self.now);
        // A process that was frozen, or was past its kill deadline, was killed for its expired lease and has not
        // crashed.
        let is_fenced =
            self.authority.end_freeze() || self.authority.is_past_kill_deadline(self.now);
        self.exits.note_gone(self.now, is_fenced.then_some(kill));
        if process.demand() == Some(Demand::Replace) {
            return self.request_start();
        }
        let exit = if self.is_end_ordered() || process.has_departed() {
            Exit::Ordered
        } else if process.killed().is_some() || is_fenced {
            Exit::Killed
        } else {
            Exit::Unexpected {
                // With frozen automation and no stop request, the guest stays off: somebody may be working on its disk.
                stays_off: self.conditions.automation_frozen && self.stopping.stop() == Stop::No,
                was_shutting_down: process.domain_state() == DomainState::ShuttingDown,
            }
        };
        self.downtime
            .note_exit(self.now, exit, self.conditions.standby);
    }

    /// Whether a stop request waits for the end of the process, or the hypervisor is still destroying it for one.
    fn is_end_ordered(&self) -> bool {
        self.stopping.awaits_end() || self.downtime.is_being_destroyed(self.now)
    }

    /// Applies the result of a finished order to the part of the machine that it concerns.
    fn note_result(&mut self, order: GuestAction, result: Result<(), Fault>) {
        let now = self.now;
        match (order, result, &mut self.process) {
            // The hypervisor reports the guest's state, but not which storage backs its disk.
            (GuestAction::Inspect, Err(_), Some(_)) if self.probe.has_seen_domain() => {
                self.stopping.note_failed_inspection()
            }
            // No process uses the resource after the start. If the hypervisor reported success, the guest has another
            // disk.
            (GuestAction::Create, result, None) => {
                let fault = result.err().unwrap_or(Fault::OtherDisk);
                self.starts.fail(now, fault, self.probe.is_unresponsive());
            }
            (GuestAction::Guard(id), result, Some(process)) if process.id() == id => {
                process.note_guard(now, result)
            }
            (GuestAction::Resume, result, Some(process)) => {
                process.note_resume(now, result.is_err() && self.probe.is_unresponsive());
                if result.is_ok() && process.runs() {
                    self.starts.succeed();
                }
            }
            (GuestAction::Shutdown, result, Some(_)) => {
                self.stopping.note_asked(now, result.is_ok())
            }
            // The hypervisor failed: end this step now, so that the process is killed.
            (GuestAction::Destroy, Err(_), Some(_)) => self.stopping.end_step(now),
            _ => {}
        }
    }

    /// Time until the next probe.
    fn probe_interval(&self) -> Duration {
        let changing = self.process.as_ref().is_some_and(|process| !process.runs());
        match self.authority.activation() {
            // A command needs a probe that is newer than its request.
            _ if self.stopping.awaits_probe() => Duration::ZERO,
            _ if self.conditions.probe_after.is_some() => Duration::ZERO,
            // So does the start of a guest after an aborted migration.
            _ if self.migration.is_abandoned() => Duration::ZERO,
            _ if self.migration.is_receiving() => RECHECK_INTERVAL,
            _ if changing || self.downtime.is_unexplained() => RECHECK_INTERVAL,
            Some(_) => PROBE_INTERVAL,
            // One failed probe may only mean that the hypervisor is restarting, so check again soon.
            None if self.probe.has_missed_once() => PROBE_INTERVAL,
            None => PROBE_INTERVAL_SECONDARY,
        }
    }

    // ---- decisions ----

    /// Compares the actual state with the wanted one, and appends the orders that are due.
    fn drive(&mut self, out: &mut Vec<(OrderId, GuestAction)>) {
        // Only the Primary counts: on a Secondary, the guest may be paused because it is still being migrated in.
        let is_idle = self.authority.is_primary()
            && matches!(
                self.state(),
                State::Paused(_) | State::Starting | State::WaitingForDisk
            );
        self.idle_since = is_idle.then(|| self.idle_since.unwrap_or(self.now));
        // A guest that is being created has its disk open, too.
        let is_used =
            self.conditions.volume_in_use && !self.is_being_created() && self.process.is_none();
        self.downtime
            .note_use(self.now, is_used, self.starts.blocked().is_some());
        if self.conditions.is_moving_resources {
            self.downtime.postpone_restart(self.now);
        }
        self.take_over_incoming();
        self.follow_exits();
        self.drive_restart(out);
        self.drive_signals(out);
        if self.stays_frozen() {
            self.drive_frozen(out);
        } else if self.orders.is_idle() {
            match self.stopping.stop() {
                Stop::No => self.drive_run(out),
                // A guest that is migrating away needs its guardian for as long as it runs here.
                Stop::Migrates if self.process.is_some() => self.drive_run(out),
                _ => self.drive_stop(out),
            }
        }
        if self.orders.is_idle() && !self.stays_frozen() {
            self.drive_probes(out);
        }
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
    }

    /// Makes the target process of a migration this node's guest, once the source has released it to run.
    fn take_over_incoming(&mut self) {
        if let Some(activation) = self.authority.activation()
            && self.migration.is_released_for(activation)
            && self.process.as_mut().is_some_and(|process| {
                process.arrive(activation.number, self.conditions.arrives_paused)
            })
        {
            self.migration.end_reception();
            // The process on the source is known to run no more.
            self.authority.end_start_delay(self.now);
        }
    }

    /// Keeps the record of exits current, before any order of this round can end the process.
    fn follow_exits(&mut self) {
        if let Some(alive) = exit_facts::alive(self) {
            let is_unsignalled = self
                .process
                .as_ref()
                .is_some_and(|process| process.killed().is_none());
            // The process has survived a `Destroy`, and no stop is pending, so a later exit has another cause.
            if is_unsignalled && self.orders.is_idle() && !self.is_end_ordered() {
                self.exits.withdraw_kill();
            }
            self.exits.note_alive(alive);
        }
        if self.conditions.hold == Hold::Stopped {
            self.exits.acknowledge();
        }
    }

    /// With `restart = "always"`, treats an exit that would keep the guest off as a crash. The guest is then restarted,
    /// and the crash limit bounds these restarts, too.
    fn drive_restart(&mut self, out: &mut Vec<(OrderId, GuestAction)>) {
        if !exit_facts::must_restart(self) {
            return;
        }
        if self.is_preserved_after_crash() {
            self.kill(KillReason::Forced, out);
        } else if !self.downtime.override_switch_off() {
            return;
        }
        self.starts.note_unexpected_end(self.now);
    }

    /// Kills, freezes and thaws: these never wait for the hypervisor.
    fn drive_signals(&mut self, out: &mut Vec<(OrderId, GuestAction)>) {
        if let Some(why) = self
            .process
            .as_ref()
            .and_then(|process| self.kill_reason(process))
        {
            self.kill(why, out);
        }
        if let Some(process) = &mut self.process {
            let must_freeze = self.authority.must_freeze(self.now) && !process.is_foreign();
            // Until this node serves with a lease, the guest may have been replaced on the peer (G3).
            let may_thaw = self.authority.is_serving(self.now) || process.is_foreign();
            if (must_freeze || may_thaw)
                && let Some(order) = process.set_frozen(must_freeze)
            {
                self.orders.signal(order, out);
            }
        }
    }

    /// Replaces the normal orders while the guest is frozen, since its QEMU answers nothing. A stop request can still
    /// time out, and then kills the guest.
    fn drive_frozen(&mut self, out: &mut Vec<(OrderId, GuestAction)>) {
        self.conditions.probe_after = None;
        // The warden, the process that feeds the host's watchdog, may restart meanwhile, and then accepts no guest
        // without a lease. So mark the guest as unguarded (`Some(false)`), which registers it again after the thaw.
        if let Some(process) = &mut self.process {
            process.note_probe(self.now, None, Some(false));
        }
        // QEMU's reconnect delay may run out meanwhile, so that the guest pauses as soon as it is thawed.
        self.probe.note_reconnect();
        if self
            .stopping
            .must_kill_frozen(self.now, &self.settings.on_demote)
        {
            self.kill(KillReason::Forced, out);
        }
    }

    /// Why the process has to be killed now; `None` if it may live.
    fn kill_reason(&self, process: &Process) -> Option<KillReason> {
        // The guest runs on the other host now, and this process is exiting by itself.
        if process.has_departed() {
            return None;
        }
        if process.is_incoming() {
            // An unreleased migration target must stay paused. If it runs, somebody has started or resumed it by hand.
            let is_abandoned =
                !self.migration.is_awaited() || process.runs() || process.killed().is_some();
            return is_abandoned.then_some(KillReason::Abandoned);
        }
        // A foreign process has no `started_in`, and is never killed.
        let by_lease = self.authority.kill_reason(self.now, process.started_in()?);
        let has_crashed = process.condition(self.now) == Some(Condition::Crashed);
        let is_forced = self.stopping.stop() == Stop::Forced
            || has_crashed && process.demand() == Some(Demand::Replace);
        by_lease.or(is_forced.then_some(KillReason::Forced))
    }

    fn kill(&mut self, why: KillReason, out: &mut Vec<(OrderId, GuestAction)>) {
        self.note_kill(why);
        if let Some(order) = self
            .process
            .as_mut()
            .and_then(|process| process.kill(self.now, why))
        {
            self.orders.signal(order, out);
        }
    }

    /// Records that the process is about to be ended by force, by a signal or by the hypervisor.
    fn note_kill(&mut self, why: KillReason) {
        // A process that is exiting was killed before, or its guest has ended in another way.
        let is_not_exiting =
            |process: &&Process| process.condition(self.now) != Some(Condition::Exiting);
        let Some(process) = self.process.as_ref().filter(is_not_exiting) else {
            return;
        };
        let kill = exit_facts::kill_cause(self, process, why);
        match process.is_foreign() {
            true => self.exits.note_other_kill(kill),
            false => self.exits.note_kill(kill),
        }
    }

    /// On the Primary, gives the next order that gets the guest running: create, guard or resume.
    fn drive_run(&mut self, out: &mut Vec<(OrderId, GuestAction)>) {
        let Some(activation) = self.authority.activation() else {
            return;
        };
        let (now, may_run) = (self.now, self.authority.may_run(self.now));
        // Only a service is created during the start delay. For a virtual machine, libvirt's hooks and devices are
        // active as soon as it is created.
        let may_create = may_run || self.conditions.is_service && self.authority.is_serving(now);
        let is_stopped = self.conditions.hold == Hold::Stopped && !self.conditions.is_service;
        match &self.process {
            // A hung start has produced a paused process after `stop --force`. Kill it, but only once the hypervisor
            // has confirmed that the guest has never run.
            Some(process) if is_stopped && process.is_unbooted() && process.is_guarded() => {
                let has_never_run = self.probe.has_seen_domain();
                if has_never_run {
                    self.kill(KillReason::Forced, out);
                }
            }
            Some(_) => self.drive_resume(out),
            None if may_create => self.drive_start(activation, out),
            None => {}
        }
    }

    /// On the Primary, guards the guest's process, and then resumes it if that is due.
    fn drive_resume(&mut self, out: &mut Vec<(OrderId, GuestAction)>) {
        let now = self.now;
        let may_resume = self.authority.may_run(now) && !self.is_created_early();
        let starts = self.is_start_enabled();
        match &mut self.process {
            _ if self.authority.activation().is_none() => {}
            Some(process) if !process.takes_orders(now) => {}
            Some(process) if !process.is_guarded() => {
                self.orders.submit(GuestAction::Guard(process.id()), out)
            }
            Some(process) if process.is_incoming() => {}
            // If the guest were resumed after its last page was sent, the target's memory would be stale.
            Some(_) if self.stopping.stop() == Stop::Migrates => {}
            Some(process) => {
                let departs = self.migration.departs();
                if may_resume && process.begin_resume(now, starts, departs) {
                    self.probe.cancel_extra_probes();
                    self.orders.submit(GuestAction::Resume, out);
                }
            }
            None => {}
        }
    }

    /// Starts a guest that is off on the Primary and may be created, if that is due.
    fn drive_start(&mut self, activation: ActivationFacts, out: &mut Vec<(OrderId, GuestAction)>) {
        let waits = self.starts.is_backing_off(self.now) || self.downtime.delays_start(self.now);
        // Start only if no operator, migration, fence or other guest has to come first. A guest whose start has been
        // given up is started only if its failure is of a kind that is retried.
        let wanted = self.is_start_enabled()
            && !self.needs_manual_start()
            && !self.may_have_incoming()
            && !self.authority.awaits_fence_agent()
            && self.is_priority_wait_over()
            && !self.conditions.waits_for_dependencies
            && (self.starts.blocked().is_none() || self.is_retried_while_blocked());
        // Somebody may have switched it off before this daemon started, which only the hypervisor knows.
        let is_last_exit_known =
            self.probe.has_answer() || activation.change != PrimaryChange::None;
        if is_last_exit_known && self.probe.has_probed() && wanted && !waits {
            self.downtime.note_start();
            self.starts.begin(activation.number);
            self.orders.submit(GuestAction::Create, out);
        }
    }

    /// Gives the next order that stops the guest.
    fn drive_stop(&mut self, out: &mut Vec<(OrderId, GuestAction)>) {
        let is_ours = |process: &Process| {
            !process.is_foreign() && !process.has_departed() && process.killed().is_none()
        };
        if !self.process.as_ref().is_some_and(is_ours) {
            return;
        }
        let hold = self.conditions.hold;
        // Writes that bypassed replication matter only if the resource moves to the peer.
        let has_disk_mismatch = self.probe.disk_mismatch().is_some() && hold == Hold::None;
        // `twinadm stop` and `restart` set a hold, and never use the force that `on-demote` may list.
        let steps = match hold != Hold::None && self.stopping.stop() == Stop::Graceful {
            true => &SHUTDOWN_ONLY[..],
            false => &self.settings.on_demote[..],
        };
        let treatment = self.stop_treatment();
        match self
            .stopping
            .next_action(self.now, steps, has_disk_mismatch, treatment)
        {
            Some(Action::Inspect) => self.orders.submit(GuestAction::Inspect, out),
            Some(Action::Resume) => {
                self.demand(Demand::Resume);
                self.drive_resume(out);
            }
            Some(Action::Shutdown(deadline)) => {
                if let Some(process) = &mut self.process {
                    process.note_asked(self.now, deadline);
                }
                // A guest that obeys `twinadm stop` only after the timeout counts as switched off on purpose, and is
                // not restarted.
                if hold != Hold::Stopped {
                    self.downtime.note_shutdown_request(self.now);
                }
                self.orders.submit(GuestAction::Shutdown, out);
            }
            Some(Action::Destroy) => {
                self.note_kill(KillReason::Forced);
                self.downtime.note_destroy(self.now);
                self.orders.submit(GuestAction::Destroy, out);
            }
            Some(Action::Kill) => self.kill(KillReason::Forced, out),
            None => {}
        }
    }

    /// What the guest's condition calls for in the stop that is in force.
    fn stop_treatment(&self) -> Treatment {
        // A graceful stop without a hold is an automatic move, which must not override an operator's pause.
        let action = match (self.stopping.stop(), self.conditions.hold) {
            (Stop::Graceful, Hold::None) => condition::Action::Failback(Transfer::Reboot),
            _ => condition::Action::Stop,
        };
        let Some(process) = self
            .process
            .as_ref()
            .filter(|_| !self.conditions.is_service)
        else {
            return Treatment::Proceed;
        };
        match (process.condition(self.now), process.domain_state()) {
            (Some(condition), _) => treatment(condition, action),
            // twinblk did not begin this migration, so the guest may already run on the target: never resume it.
            (None, DomainState::Paused(PauseReason::Migration)) if !self.migration.departs() => {
                Treatment::Proceed
            }
            (None, _) => Treatment::Resume,
        }
    }

    fn demand(&mut self, demand: Demand) {
        if let Some(process) = &mut self.process {
            process.set_demand(Some(demand));
        }
    }

    /// Orders a probe if one is due. The cheaper `Glance` is enough while no decision depends on the answer.
    fn drive_probes(&mut self, out: &mut Vec<(OrderId, GuestAction)>) {
        if self.probe.take_extra_probe() {
            self.orders.submit(GuestAction::Look, out);
        } else if self.probe.is_due(self.now) {
            let order = match self.is_settled() && self.conditions.probe_after.is_none() {
                true => GuestAction::Glance,
                false => GuestAction::Look,
            };
            self.orders.submit(order, out);
        }
    }

    fn check_invariants(&self) {
        self.authority.check_invariants();
        self.probe.check_invariants();
        self.orders.check_invariants();
        self.starts.check_invariants();
        self.exits.check_invariants();
        self.downtime.check_invariants(self.process.is_some());
        if let Some(process) = &self.process {
            process.check_invariants();
            assert!(self.probe.has_answer());
            let is_kill_overdue = self.kill_reason(process).is_some() && process.killed().is_none();
            assert!(!is_kill_overdue, "a guest may run on two hosts");
        }
    }
}
