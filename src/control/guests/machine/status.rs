//! The questions that a guest answers. None of them changes it.

use core::time::Duration;

use replicator::types::Instant;

use super::process::Process;
use super::{Guest, Memo};
use crate::guests::facts::{Blocked, Fault, Hold, OrderId, PauseReason, ProcessId, State, Stop};

/// A guest that should run and has not for this long is reported as a problem: the pause for a backup, or a slow
/// start, is over by then.
const IDLE_MAX: Duration = Duration::from_secs(120);
/// Longest time that a guest waits for those that go first, once it may run. They get the host's memory first, but no
/// failover should take long for that.
const TURN_PATIENCE: Duration = Duration::from_secs(10);

/// Whether a guest needs memory of its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::guests) enum Need {
    /// It is off, and stays so.
    None,
    /// It is about to be started, or started again.
    Soon,
    /// Its process is here, or is being migrated here.
    Now,
}

impl Guest {
    /// When [`Self::handle_tick`] is due even if nothing else happens.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let own = [
            self.orders.is_idle().then(|| self.probe.next_at()),
            self.starts.retry().map(|(at, _)| *at),
            self.downtime.late_until(),
            self.conditions.waits.then(|| self.turn_at()),
        ];
        own.into_iter()
            .chain(self.authority.deadlines())
            .chain(self.stopping.deadlines())
            .chain(self.process.iter().flat_map(Process::deadlines))
            .flatten()
            .filter(|at| *at > self.now)
            .min()
    }

    /// The state to show.
    #[must_use]
    pub fn state(&self) -> State {
        if let Some(process) = &self.process {
            return self.state_alive(process);
        }
        if !self.probe.has_looked() {
            return State::Unknown;
        }
        if !self.authority.is_primary() || self.stopping.stop() != Stop::No {
            return State::Off;
        }
        match self.conditions.hold {
            Hold::Stopped if !self.is_made() => return State::OffByHand,
            Hold::Temporary if !self.is_made() => return State::Off,
            _ => {}
        }
        if let Some(blocked) = self.starts.blocked() {
            return State::Blocked(blocked.clone());
        }
        if let Some(state) = self.downtime.left_off(self.conditions.still) {
            return state;
        }
        let until = self.authority.fence_until();
        match (self.starts.retry(), self.is_started_here()) {
            // People start it in any case, and should know first that this gives data up.
            (_, false) => match self.probe.astray() {
                Some(newer @ Fault::NewerThere(_)) => {
                    State::Blocked(Blocked::StartFailed(newer.clone()))
                }
                _ => State::Left,
            },
            // Before a retry, which would wait for it unseen.
            _ if self.authority.is_fence_owed() => self.authority.state_unfenced(),
            (Some((until, fault)), _) => State::WaitingToRetry {
                until: *until,
                fault: fault.clone(),
            },
            _ if self.now < until => State::WaitingForFence { until },
            _ if !self.authority.gate_is_open(self.now) => State::WaitingForDisk,
            _ => State::Starting,
        }
    }

    fn state_alive(&self, process: &Process) -> State {
        let until = self.authority.fence_until();
        match (process.killed(), self.stopping.stop()) {
            (Some(why), _) => State::Killing(why),
            _ if process.is_incoming() => State::Incoming,
            _ if process.is_frozen() => State::Frozen,
            (_, Stop::Migrates) => State::Migrating,
            (_, Stop::KeptOff | Stop::Wished | Stop::Asked | Stop::Forced)
                if !process.is_foreign() =>
            {
                match self.stopping.has_failed() {
                    true => State::StopFailed,
                    false => State::Stopping,
                }
            }
            _ if self.is_created_early() && self.now < until => State::WaitingForFence { until },
            _ => process.state(self.now, self.probe.astray()),
        }
    }

    /// What the next daemon process has to know.
    #[must_use]
    pub fn memo(&self) -> Memo {
        let is_fresh = self.process.as_ref().is_some_and(Process::is_fresh);
        Memo {
            is_made: is_fresh || self.is_made() || self.starts.may_appear_late(),
            is_incoming: self.may_have_incoming(),
            departs: self.migration.departs(),
            ..self.downtime.memo()
        }
    }

    /// Whether the result of this order is still to come. If not, the order was given for a guest that this one
    /// replaces, and what was seen is that guest.
    #[must_use]
    pub fn awaits(&self, order: OrderId) -> bool {
        self.orders.awaits(order)
    }

    /// Whether it does not run here, and twinblk is not about to start it.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        let ours = self.process.as_ref().is_some_and(|it| !it.is_foreign());
        // A check made before the order to stop does not count: somebody may have started the guest since.
        let looked = self.probe.has_looked() && !self.stopping.awaits_look();
        looked && !self.is_made() && !ours
    }

    /// Whether it could be started here, according to the last check: it is configured to be started, the hypervisor
    /// answers and knows the domain, and its disk is the resource. A disk that is not on this host does not count,
    /// since a hook of the hypervisor may bring it.
    #[must_use]
    pub fn can_start(&self) -> bool {
        let astray = self.probe.astray();
        let is_its_own = astray.is_none_or(|it| matches!(it, Fault::NotHere { .. }));
        self.settings.starts && self.probe.knows_domain() && is_its_own
    }

    /// Why its disk is not the resource, or would not be.
    #[must_use]
    pub fn astray(&self) -> Option<&Fault> {
        self.probe.astray()
    }

    /// Its process, if it is watched.
    #[must_use]
    pub fn process(&self) -> Option<ProcessId> {
        self.process.as_ref().map(Process::id)
    }

    /// Why it is not started any more in [`Self::activation`]; also while orders keep it off.
    #[must_use]
    pub fn given_up(&self) -> Option<&Blocked> {
        self.starts.blocked()
    }

    /// Number of the newest known activation; 0 before the first.
    #[must_use]
    pub fn activation(&self) -> u64 {
        self.authority.newest()
    }

    /// Whether it should run, and has not for minutes.
    #[must_use]
    pub fn is_overdue(&self) -> bool {
        let since = self.idle_since;
        since.is_some_and(|since| self.now.since(since) >= IDLE_MAX)
    }

    /// Whether it would be started if the other host were known to be off.
    #[must_use]
    pub fn awaits_fence(&self) -> bool {
        self.authority.is_fence_owed() && self.state() == self.authority.state_unfenced()
    }

    /// Whether a migration to this node may begin: its process will be taken for what it is.
    #[must_use]
    pub fn awaits_incoming(&self) -> bool {
        self.migration.is_open()
    }

    /// Whether a process that was not released is here, or may be.
    pub(super) fn may_have_incoming(&self) -> bool {
        self.migration.is_receiving() || self.process.as_ref().is_some_and(Process::is_incoming)
    }

    /// Whether it shut down as requested, but later than the order waited, and is about to be started again. Until
    /// then, the other node can have it.
    #[must_use]
    pub fn went_late(&self) -> bool {
        let is_off = self.process.is_none() && self.settings.starts;
        // Somebody who uses its volume wants it here.
        let is_free = !self.downtime.is_used() && !self.is_left_off();
        is_off && is_free && self.downtime.late_until().is_some()
    }

    pub(in crate::guests) fn need(&self) -> Need {
        if self.process.is_some() || self.may_have_incoming() {
            return Need::Now;
        }
        let is_ours = self.authority.is_primary();
        let is_wanted = is_ours && self.is_started_here() && !self.is_left_off();
        let is_due =
            self.starts.blocked().is_none() || self.is_tried_on() && !self.starts.pauses(self.now);
        match self.is_made() || is_wanted && is_due {
            true => Need::Soon,
            false => Need::None,
        }
    }

    /// Whether it is blocked because this host has no memory for it.
    #[must_use]
    pub fn lacks_room(&self) -> bool {
        self.starts.lacks_room()
    }

    /// Whether it would be started if there were memory for it.
    pub(in crate::guests) fn waits_for_room(&self) -> bool {
        let is_ours = self.authority.is_primary() && self.stopping.stop() == Stop::No;
        // After any other failure, such as a hypervisor that does not answer, the pause has to be kept.
        let was_refused = matches!(self.starts.retry(), Some((_, Fault::NoRoom(_))));
        is_ours && was_refused && self.is_tried_on() && self.starts.pauses(self.now)
    }

    /// Whether its first start in this activation is due or under way, so that others may have to wait for it.
    #[must_use]
    pub fn goes_first(&self) -> bool {
        let is_made = self.is_made();
        let is_ours = self.authority.is_primary();
        let is_wanted =
            self.settings.starts && !self.is_left_off() && self.stopping.stop() == Stop::No;
        let is_due = is_ours && is_wanted && self.process.is_none() && self.starts.tries() == 0;
        is_due && !self.conditions.held && self.now < self.turn_at()
            || (is_made || self.is_created_early()) && self.starts.tries() == 1
    }

    /// Whether it is a service that was created in this activation, and waits for κ or for its turn.
    pub(super) fn is_created_early(&self) -> bool {
        let is_ready = |it: &Process| {
            it.born() == Some(self.authority.newest())
                && it.state(self.now, None) == State::Starting
        };
        let waits = self.now < self.authority.fence_until() || !self.is_its_turn();
        self.conditions.is_service && waits && self.process.as_ref().is_some_and(is_ready)
    }

    pub(super) fn is_its_turn(&self) -> bool {
        !self.conditions.waits || self.now >= self.turn_at()
    }

    /// Whether libvirt is creating it. QEMU has its disks open then, even if the start fails later.
    #[must_use]
    pub fn is_made(&self) -> bool {
        self.orders.is_creating()
    }

    /// When it stops waiting for guests that go first.
    pub(super) fn turn_at(&self) -> Instant {
        self.authority.fence_until().plus(TURN_PATIENCE)
    }

    /// Whether it is shown as blocked, but still tried again from time to time.
    #[must_use]
    pub fn is_tried_on(&self) -> bool {
        self.starts.may_recover() && !self.conditions.still && !self.downtime.is_in_hand()
    }

    /// Whether it is left to people to start it here.
    pub(super) fn is_left_off(&self) -> bool {
        self.conditions.hold != Hold::None
            || self.downtime.left_off(self.conditions.still).is_some()
    }

    /// Whether twinblk starts it, by its table or by a command.
    pub(super) fn is_started_here(&self) -> bool {
        self.settings.starts || self.starts.is_requested()
    }

    /// Whether no change is expected, and nothing waits for the next check.
    pub(super) fn is_settled(&self) -> bool {
        let lasts = matches!(
            self.state(),
            State::Running { .. }
                | State::Paused(PauseReason::Other)
                | State::Off
                | State::OffByHand
                | State::Ended
                | State::Left
        );
        let is_expected = self.downtime.is_unexplained() || self.migration.is_receiving();
        lasts && self.stopping.stop() == Stop::No && !is_expected
    }
}
