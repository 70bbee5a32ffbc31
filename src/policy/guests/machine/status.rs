//! The read-only queries of [`Guest`], the state machine that runs a guest (a virtual machine, or a service) on the
//! node that serves its replicated disks.
//!
//! The daemon uses them to report status, to set its timer, and to coordinate guests and moves. For example, after a
//! failover [`Guest::state`] says "waiting for fence", and [`Guest::next_deadline`] says when that wait ends. Before a
//! planned move, [`Guest::is_stopped`] says when the disks may be handed over.
//!
//! Terms:
//!
//! - The *resource* is the guest's set of replicated disks (*volumes*), and the Primary is the node that serves it. An
//!   *activation* is one uninterrupted term of this node as Primary.
//! - After a failover the guest waits for the *start delay*, within which the old Primary kills its copy, and possibly
//!   for a fence agent to power that host off.
//! - An *order* is an action that the state machine gives the daemon, and a *probe* is a query of the guest's state.
//! - A *foreign* process was started by somebody else while this node was not Primary, and is left alone.
//! - A guest is *blocked* when its start has been given up, although some failures are still retried.

use core::time::Duration;

use replicator::types::Instant;
use twinblk_api::RestartPolicy;

use super::process::Process;
use super::{Guest, Memo};
use crate::guests::condition::Condition;
use crate::guests::exit::Exit;
use crate::guests::facts::{Blocked, Fault, Hold, OrderId, PauseReason, ProcessId, State, Stop};

/// A guest that should run and has not for this long is reported as a problem: the pause for a backup, or a slow
/// start, is over by then.
const IDLE_MAX: Duration = Duration::from_secs(120);
/// Longest time that a guest waits for guests with a higher priority, once it may run. They get the host's memory
/// first, but must not delay a failover for long.
const PRIORITY_WAIT_MAX: Duration = Duration::from_secs(10);

/// Whether a guest needs memory of its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::guests) enum MemoryNeed {
    /// It is off, and stays so.
    None,
    /// It is about to be started, or started again.
    Soon,
    /// Its process is here, or is being migrated here.
    Now,
}

impl Guest {
    /// When the state machine has to run again even if nothing else happens.
    pub fn next_deadline(&self) -> Option<Instant> {
        let own = [
            self.orders.is_idle().then(|| self.probe.next_at()),
            self.starts.retry().map(|(at, _)| *at),
            self.downtime.late_restart_at(),
            self.conditions
                .waits_for_priority
                .then(|| self.priority_wait_end()),
        ];
        own.into_iter()
            .chain(self.authority.deadlines())
            .chain(self.stopping.deadlines())
            .chain(self.process.iter().flat_map(Process::deadlines))
            .flatten()
            .filter(|at| *at > self.now)
            .min()
    }

    /// The state that `status` shows for the guest.
    pub fn state(&self) -> State {
        if let Some(process) = &self.process {
            return self.state_alive(process);
        }
        if !self.probe.has_probed() {
            return State::Unknown;
        }
        if !self.authority.is_primary() || self.stopping.stop() != Stop::No {
            return State::Off;
        }
        // A hold keeps the guest off on purpose: after a shutdown from within (`SwitchedOff`), after `twinadm stop`
        // (`Stopped`), or for the duration of a restart or a cluster stop (`Temporary`).
        match self.conditions.hold {
            Hold::SwitchedOff if !self.is_being_created() => {
                return self.state_without_newer_data(State::OffByHand);
            }
            Hold::Stopped if !self.is_being_created() => return State::OffByHand,
            Hold::Temporary if !self.is_being_created() => return State::Off,
            _ => {}
        }
        if let Some(blocked) = self.starts.blocked() {
            return State::Blocked(blocked.clone());
        }
        if let Some(state) = self
            .downtime
            .manual_start_state(self.conditions.automation_frozen)
        {
            return state;
        }
        let until = self.authority.start_delay_end();
        match (self.starts.retry(), self.is_start_enabled()) {
            // `on-failover = "leave"` has turned automatic starts off.
            (_, false) => self.state_without_newer_data(State::Left),
            // This takes precedence over a retry, which would hide that the start waits for fencing.
            _ if self.authority.awaits_fence_agent() => self.authority.fence_agent_state(),
            (Some((until, fault)), _) => State::WaitingToRetry {
                until: *until,
                fault: fault.clone(),
            },
            _ if self.now < until => State::WaitingForFence { until },
            _ if !self.authority.is_serving(self.now) => State::WaitingForDisk,
            _ => State::Starting,
        }
    }

    /// Returns `otherwise` for a guest that only an operator starts, unless the other host has newer unreplicated data.
    /// The guest is then shown as blocked, so that the operator learns this before starting it.
    fn state_without_newer_data(&self, otherwise: State) -> State {
        match self.probe.disk_mismatch() {
            Some(newer @ Fault::NewerThere(_)) => {
                State::Blocked(Blocked::StartFailed(newer.clone()))
            }
            _ => otherwise,
        }
    }

    /// The state to report while the guest has a process. `Stop` is the pending stop request: none (`No`), a live
    /// migration (`Migrates`), or one of four strengths, from only keeping the guest off (`KeptOff`) to killing it
    /// (`Forced`). A *departed* process is the exiting source of a migration, and an *incoming* one its target.
    fn state_alive(&self, process: &Process) -> State {
        let until = self.authority.start_delay_end();
        match (process.killed(), self.stopping.stop()) {
            (Some(why), _) => State::Killing(why),
            (_, Stop::No) if process.has_departed() && self.authority.is_primary() => {
                State::Stopping
            }
            _ if process.has_departed() => State::Off,
            _ if process.is_incoming() => State::Incoming,
            (_, Stop::KeptOff | Stop::Graceful | Stop::Asked)
                if self.stays_frozen() && self.stopping.has_failed() =>
            {
                State::StopFailed
            }
            _ if process.is_frozen() => State::Frozen,
            (_, Stop::Migrates) => State::Migrating,
            (_, Stop::KeptOff | Stop::Graceful | Stop::Asked | Stop::Forced)
                if !process.is_foreign() =>
            {
                match self.stopping.has_failed() {
                    true => State::StopFailed,
                    false => State::Stopping,
                }
            }
            _ if self.is_created_early() && self.now < until => State::WaitingForFence { until },
            _ => process.state(self.now, self.probe.disk_mismatch()),
        }
    }

    /// Whether the guest's freeze is confirmed, and it is neither thawed nor killed yet.
    pub(super) fn stays_frozen(&self) -> bool {
        let waits = |process: &Process| process.is_frozen() && process.killed().is_none();
        self.authority.is_spared() && self.process.as_ref().is_some_and(waits)
    }

    /// The state that has to survive a restart of the daemon.
    pub fn memo(&self) -> Memo {
        let is_fresh = self.process.as_ref().is_some_and(Process::is_fresh);
        Memo {
            is_being_created: is_fresh || self.is_being_created() || self.starts.may_appear_late(),
            is_incoming: self.may_have_incoming(),
            departs: self.migration.departs(),
            ..self.downtime.memo()
        }
    }

    /// Whether the result of this order is outstanding. If not, the order came from a state machine that this one
    /// replaces, and its result describes that guest.
    pub fn awaits(&self, order: OrderId) -> bool {
        self.orders.awaits(order)
    }

    /// Whether the guest is confirmed not to run here, and is not being created.
    pub fn is_stopped(&self) -> bool {
        let ours = self
            .process
            .as_ref()
            .is_some_and(|process| !process.is_foreign() && !process.has_departed());
        // A probe from before the stop request does not count: somebody may have started the guest since.
        let probed = self.probe.has_probed() && !self.stopping.awaits_probe();
        probed && !self.is_being_created() && !ours
    }

    /// Whether the guest could be started here, according to the last probe: it is configured to start, the hypervisor
    /// answers and knows it, and its disk is the resource.
    pub fn can_start(&self) -> bool {
        let disk_matches = self.probe.disk_mismatch().is_none();
        self.settings.starts && self.probe.knows_domain() && disk_matches
    }

    /// Why the guest's disk is not the resource, or would not be if the guest were started.
    pub fn astray(&self) -> Option<&Fault> {
        self.probe.disk_mismatch()
    }

    /// The guest's process on this host, if one is known.
    pub fn process(&self) -> Option<ProcessId> {
        self.process.as_ref().map(Process::id)
    }

    /// Why its start has been given up in [`Self::activation`]. Unlike [`Self::state`], this also answers while a stop
    /// request keeps the guest off.
    pub fn given_up(&self) -> Option<&Blocked> {
        self.starts.blocked()
    }

    /// Number of the newest known activation; 0 before the first.
    pub fn activation(&self) -> u64 {
        self.authority.newest_activation()
    }

    /// Whether the guest should run, and has not run for [`IDLE_MAX`].
    pub fn is_overdue(&self) -> bool {
        // A preserved crash has a warning of its own.
        let since = self.idle_since.filter(|_| !self.is_preserved_after_crash());
        since.is_some_and(|since| self.now.since(since) >= IDLE_MAX)
    }

    /// Whether the guest has panicked, and its process stays until somebody ends it.
    pub(super) fn is_preserved_after_crash(&self) -> bool {
        let process = self
            .process
            .as_ref()
            .filter(|process| !process.is_foreign());
        let condition = process.and_then(|process| process.condition(self.now));
        self.conditions.preserves_crash && condition == Some(Condition::Crashed)
    }

    /// Whether it would be started if the other host were known to be off.
    pub fn awaits_fence(&self) -> bool {
        self.authority.awaits_fence_agent() && self.state() == self.authority.fence_agent_state()
    }

    /// Whether a live migration to this node may begin: the process that appears will be recognised as its target.
    pub fn awaits_incoming(&self) -> bool {
        self.migration.is_open()
    }

    /// Whether the target process of an unfinished live migration is here, or may be.
    pub(super) fn may_have_incoming(&self) -> bool {
        self.migration.is_receiving() || self.process.as_ref().is_some_and(Process::is_incoming)
    }

    /// Whether the guest shut down as requested, but after the command had timed out, and is about to be restarted.
    /// Until then, the resource can still move to the peer.
    pub fn has_shut_down_late(&self) -> bool {
        let is_off = self.process.is_none() && self.settings.starts;
        // If a tool uses the volume, or an operator keeps the guest off, the resource must stay here.
        let is_free = !self.downtime.is_used() && !self.needs_manual_start();
        is_off && is_free && self.downtime.late_restart_at().is_some()
    }

    /// Whether a command of twinblk keeps the guest off.
    pub fn is_stopped_by_command(&self) -> bool {
        matches!(self.conditions.hold, Hold::Stopped)
    }

    /// Whether somebody has switched the guest off on purpose, and that is not stored as a hold yet. Without such a
    /// record, the other host would start the guest after a failover.
    pub fn is_switched_off(&self) -> bool {
        let is_meant = match self.exits.last() {
            Some(Exit::Migrated) => false,
            Some(Exit::Destroyed) => true,
            // A late response to twinblk's own shutdown request is not deliberate. This uses the longer time window,
            // that of a node which is not in standby.
            _ => !self.downtime.was_asked(self.now, /* standby */ false),
        };
        let would_start = self.settings.starts && self.conditions.hold == Hold::None;
        self.downtime.is_switched_off()
            && is_meant
            && would_start
            && self.authority.is_primary()
            && self.conditions.restart == RestartPolicy::OnFailure
            && !self.conditions.is_service
    }

    /// Whether its processors run on this host.
    pub fn runs_here(&self) -> bool {
        self.process.as_ref().is_some_and(Process::runs)
    }

    /// Whether the guest occupies host memory, is about to, or stays off.
    pub(in crate::guests) fn need(&self) -> MemoryNeed {
        if self.process.is_some() || self.may_have_incoming() {
            return MemoryNeed::Now;
        }
        let is_ours = self.authority.is_primary();
        let is_wanted = is_ours && self.is_start_enabled() && !self.needs_manual_start();
        let is_due = self.starts.blocked().is_none()
            || self.is_retried_while_blocked() && !self.starts.is_backing_off(self.now);
        match self.is_being_created() || is_wanted && is_due {
            true => MemoryNeed::Soon,
            false => MemoryNeed::None,
        }
    }

    /// Whether it is blocked because this host has no memory for it.
    pub fn lacks_room(&self) -> bool {
        self.starts.lacks_room()
    }

    /// Whether it would be started if there were memory for it.
    pub(in crate::guests) fn is_waiting_for_memory(&self) -> bool {
        let is_ours = self.authority.is_primary() && self.stopping.stop() == Stop::No;
        // Free memory ends the backoff only if the last start failed for lack of memory.
        let was_refused = matches!(self.starts.retry(), Some((_, Fault::NoRoom(_))));
        is_ours
            && was_refused
            && self.is_retried_while_blocked()
            && self.starts.is_backing_off(self.now)
    }

    /// Whether its first start in this activation is due or in progress, so that guests with a lower priority may have
    /// to wait.
    pub fn is_first_start_pending(&self) -> bool {
        let is_being_created = self.is_being_created();
        let is_primary_here = self.authority.is_primary();
        let is_wanted =
            self.settings.starts && !self.needs_manual_start() && self.stopping.stop() == Stop::No;
        let is_due =
            is_primary_here && is_wanted && self.process.is_none() && self.starts.tries() == 0;
        is_due && !self.conditions.waits_for_dependencies && self.now < self.priority_wait_end()
            || (is_being_created || self.is_created_early()) && self.starts.tries() == 1
    }

    /// Whether it is a service that was created paused in this activation, and waits for the start delay or for guests
    /// with a higher priority.
    pub(super) fn is_created_early(&self) -> bool {
        let is_ready = |process: &Process| {
            process.started_in() == Some(self.authority.newest_activation())
                && process.state(self.now, None) == State::Starting
        };
        let waits = self.now < self.authority.start_delay_end() || !self.is_priority_wait_over();
        self.conditions.is_service && waits && self.process.as_ref().is_some_and(is_ready)
    }

    /// Whether the guest need not wait for guests with a higher priority any longer.
    pub(super) fn is_priority_wait_over(&self) -> bool {
        !self.conditions.waits_for_priority || self.now >= self.priority_wait_end()
    }

    /// Whether libvirt is creating it. QEMU has its disks open then, even if the start fails later.
    pub fn is_being_created(&self) -> bool {
        self.orders.is_creating()
    }

    /// When the guest stops waiting for guests with a higher priority.
    pub(super) fn priority_wait_end(&self) -> Instant {
        self.authority.start_delay_end().plus(PRIORITY_WAIT_MAX)
    }

    /// Whether the guest is blocked, but its start is still retried periodically.
    pub fn is_retried_while_blocked(&self) -> bool {
        self.starts.may_recover()
            && !self.conditions.automation_frozen
            && !self.downtime.is_under_repair()
    }

    /// Whether only an operator may start the guest here.
    pub(super) fn needs_manual_start(&self) -> bool {
        self.conditions.hold != Hold::None
            || self
                .downtime
                .manual_start_state(self.conditions.automation_frozen)
                .is_some()
    }

    /// Whether twinblk starts the guest, by its configuration or on an operator's command.
    pub(super) fn is_start_enabled(&self) -> bool {
        self.settings.starts || self.starts.is_requested()
    }

    /// Whether no change is expected, and no decision waits for the next probe.
    pub(super) fn is_settled(&self) -> bool {
        let is_stable = matches!(
            self.state(),
            State::Running { .. }
                | State::Paused(PauseReason::Other)
                | State::Off
                | State::OffByHand
                | State::Ended
                | State::Left
        );
        let is_expected = self.downtime.is_unexplained() || self.migration.is_receiving();
        is_stable && self.stopping.stop() == Stop::No && !is_expected
    }
}
