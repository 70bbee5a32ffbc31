//! The methods of [`Guest`], the state machine of a virtual machine or service, that concern how its process ends.
//!
//! The machine keeps a record of exits, for `twinadm history` and for notifications. This file has the daemon's inputs
//! and queries for that record, and derives three things from the machine's state: what it would mean if the process
//! ended now ([`alive`]), why a kill is made ([`kill_cause`]), and whether `restart = "always"` starts the guest again
//! ([`must_restart`]).
//!
//! For example, the same SIGKILL may be the step `destroy` of the setting `on-demote`, an operator's `--force`, or the
//! deadline of a *cluster stop*, the orderly shutdown of both hosts. Only the requests that are in force tell which.
//!
//! The *guardian* is a separate process that kills the guest if this node is cut off. A *hold* keeps a guest off on
//! purpose, as after `twinadm stop`. A *foreign* process was started by somebody else while this node was not Primary.

use twinblk_api::RestartPolicy;

use super::Guest;
use super::exits::{Alive, ExitMemo};
use super::process::Process;
use crate::guests::condition::Condition;
use crate::guests::exit::{Exit, Kill};
use crate::guests::facts::{DomainState, Hold, KillReason, ProcessId, State, Stop, StopStep};

impl Guest {
    /// Restores what the previous daemon process saved. Call this before any other input.
    pub fn recall_exits(&mut self, memo: ExitMemo) {
        self.exits.recall(memo);
    }

    /// What has to survive a restart of the daemon.
    pub fn exit_memo(&self) -> ExitMemo {
        self.exits.memo()
    }

    /// Sets after which exits the guest is started again. Takes effect with the next [`Guest::handle_role`].
    pub fn set_restart(&mut self, restart: RestartPolicy) {
        self.conditions.restart = restart;
    }

    /// Sets whether a cluster stop has reached the time at which it kills.
    pub fn set_cluster_stop_overdue(&mut self, is_overdue: bool) {
        self.conditions.is_cluster_stop_overdue = is_overdue;
    }

    /// Sets whether the hypervisor leaves a guest that has panicked as it is. Otherwise it is about to end or reset the
    /// guest, perhaps after a dump of its memory that takes minutes, and must not be disturbed.
    pub fn set_preserves_crash(&mut self, preserves: bool) {
        self.conditions.preserves_crash = preserves;
    }

    /// Sets whether the hypervisor has reset the guest after a kernel panic; `None` keeps the previous answer. Takes
    /// effect with the next [`Guest::handle_done`].
    pub fn set_was_reset(&mut self, was_reset: Option<bool>) {
        self.conditions.was_reset = was_reset.or(self.conditions.was_reset);
    }

    /// The process whose exit has no cause yet. It may still exist.
    pub fn unexplained_process(&self) -> Option<ProcessId> {
        self.exits.watched()
    }

    /// Notes that the guardian has killed [`Self::unexplained_process`], which may not have ended yet.
    pub fn note_guardian_kill(&mut self, kill: Kill) {
        self.exits.note_kill(kill);
    }

    /// Returns each exit once, except those that are routine. A kill is returned as soon as it is ordered.
    pub fn take_exits(&mut self) -> Vec<Exit> {
        self.exits.take_unreported()
    }

    /// How the newest process has ended.
    pub fn last_exit(&self) -> Option<Exit> {
        self.exits.last()
    }

    /// The unexpected exit after which the guest waits for an operator, unless its start has been given up (`blocked`),
    /// which is reported separately. An exit is *unacknowledged* until the guest runs again, an operator stops it, or
    /// the peer serves its disks.
    pub fn stays_off(&self) -> Option<Exit> {
        // `Self::state` is of no use here: a backup changes the state for a while, which must not end the warning.
        let frozen = self.conditions.automation_frozen;
        let needs_operator = match (&self.process, self.downtime.manual_start_state(frozen)) {
            (Some(_), _) => self.is_preserved_after_crash(),
            (None, Some(state)) => matches!(state, State::OffByHand | State::Ended),
            (None, None) => !self.is_start_enabled(),
        };
        let is_held_by_command = !matches!(self.conditions.hold, Hold::None | Hold::SwitchedOff);
        let is_ours = self.authority.is_primary() && !is_held_by_command;
        let exit = self.exits.unacknowledged();
        exit.filter(|_| is_ours && needs_operator && self.starts.blocked().is_none())
    }
}

/// Describes the current process for the record of exits, including how its end would be classified. `None` without a
/// process, or for a foreign one.
pub(super) fn alive(guest: &Guest) -> Option<Alive> {
    let process = guest
        .process
        .as_ref()
        .filter(|process| !process.is_foreign())?;
    let (now, conditions) = (guest.now, &guest.conditions);
    let expected = if process.has_departed() {
        Some(Exit::Migrated)
    } else if guest.stopping.awaits_end() || conditions.hold == Hold::Stopped {
        Some(Exit::Requested)
    } else if guest.stopping.stop() == Stop::Migrates || guest.migration.departs() {
        Some(Exit::Migrated)
    } else {
        (guest.downtime.was_asked(now, conditions.standby)).then_some(Exit::Late)
    };
    let has_panicked = process.condition(now) == Some(Condition::Crashed);
    // A paused process that twinblk did not create may be a tool's QEMU that only copies disks. One from before this
    // daemon process (activation 0) is assumed to be the guest.
    let is_paused = matches!(process.domain_state(), DomainState::Paused(_));
    Some(Alive {
        id: process.id(),
        is_started: !is_paused || process.is_fresh() || process.started_in() == Some(0),
        runs: process.runs(),
        has_panicked,
        was_reset: conditions.was_reset,
        expected,
    })
}

/// The exact reason for ending `process` by force. [`KillReason`] is coarser: it has only `Forced` for all commands.
pub(super) fn kill_cause(guest: &Guest, process: &Process, why: KillReason) -> Kill {
    let is_lossy = guest
        .authority
        .activation()
        .is_some_and(|active| active.lossy);
    match (why, process.condition(guest.now)) {
        (KillReason::LeaseOver, _) => guest.authority.lease_kill(guest.now),
        (KillReason::Superseded, _) if is_lossy => Kill::Lossy,
        (KillReason::Superseded, _) => Kill::Superseded,
        (KillReason::Abandoned, _) => Kill::Abandoned,
        (KillReason::Forced, Some(Condition::Crashed)) => Kill::Crashed,
        (KillReason::Forced, _) => {
            match (guest.stopping.stop(), guest.settings.on_demote.first()) {
                // `Stop::Forced` is a request to kill at once, and `Stop::No` the absence of any stop request. A
                // process that has never booted is killed without a shutdown.
                (Stop::Forced, _) if guest.conditions.is_cluster_stop_overdue => Kill::ClusterStop,
                (Stop::Forced, _) => Kill::Forced,
                (Stop::No, _) if process.is_unbooted() => Kill::Forced,
                (_, Some(StopStep::Destroy)) => Kill::OnDemote,
                _ => Kill::Timeout,
            }
        }
    }
}

/// Whether `restart = "always"` calls for a start now. A node in standby may be shutting down, and all guests with it.
pub(super) fn must_restart(guest: &Guest) -> bool {
    let conditions = &guest.conditions;
    let is_not_kept_off = conditions.hold == Hold::None && guest.stopping.stop() == Stop::No;
    let is_automatic = !conditions.automation_frozen && !conditions.standby;
    conditions.restart == RestartPolicy::Always
        && guest.exits.unacknowledged().is_some()
        && guest.settings.starts
        && guest.authority.is_primary()
        && is_not_kept_off
        && is_automatic
}
