//! Tracks whether this node may let its guest (a virtual machine) run, and when it has to freeze or kill it, so that
//! the guest never runs on both hosts.
//!
//! Only the Primary, the node that serves the guest's replicated disks, may run it. Each uninterrupted term as Primary
//! is a numbered *activation*. While the peer could take over, the Primary also needs a *lease*: the peer's promise not
//! to do so for a short time.
//!
//! For example, with the default timing a Primary that is cut off freezes its guest 0.25 s after the lease has expired,
//! and kills it after 0.5 s. A separate *guardian* process does the same, in case the daemon hangs. The peer takes
//! over, and waits for the *start delay* of 1 s before it runs the guest. It skips the delay if the old guest is known
//! to have ended, and may also have to wait for a fence agent to power the other host off
//! (docs/dev/design.md#fence-agents).
//!
//! The kill is postponed, up to a limit, while the guardian confirms that it has frozen the guest (G1 and G4 in
//! docs/dev/rules.md). Such a guest is *spared*.
//!
//! Invariant: waiting for a fence agent ([`Fence::Owed`]) only keeps a guest from being created. It never shortens the
//! start delay, and a guest that already exists here is managed as usual.

use core::time::Duration;

use replicator::types::Instant;

use crate::guests::exit::Kill;
use crate::guests::facts::{
    ActivationFacts, Fence, KillReason, PrimaryChange, ResourceRole, State,
};
use crate::guests::timing::GuestTiming;

/// How long a killed guest may take to end: the kernel has to free its memory.
const KILL_DURATION_MAX: Duration = Duration::from_secs(10);

/// This node's role and lease for the guest's disks, and the deadlines that follow from them.
#[derive(Clone, Debug)]
pub(super) struct Authority {
    timing: GuestTiming,
    role: ResourceRole,
    role_since: Instant,
    /// Number of the newest activation; 0 before the first one since the daemon started.
    newest_activation: u64,
    /// End of the newest lease; `None` if the node needed no lease when it was last Primary.
    lease_end: Option<Instant>,
    /// When a role update last found the previous lease expired beyond the kill deadline. That update may have renewed
    /// the lease, but if the daemon was suspended meanwhile, the guardian has killed the process of that time.
    missed_kill_deadline_at: Option<Instant>,
    /// How long after its lease a guest may stay frozen.
    freeze_limit: Duration,
    is_freeze_confirmed: bool,
    /// The end of the lease with which the confirmed freeze began.
    frozen_since: Option<Instant>,
    /// How the end of the peer's guest is established: by the start delay (`Bound`), by a confirmation (`Proved`), or
    /// by a fence agent that has yet to succeed (`Owed`).
    fence: Fence,
    /// Earliest time at which the guest may run: the end of the start delay.
    start_delay_end: Instant,
}

impl Authority {
    pub(super) fn new(timing: GuestTiming, now: Instant) -> Self {
        Self {
            timing,
            role: ResourceRole::Secondary { superseded: false },
            role_since: now,
            newest_activation: 0,
            lease_end: None,
            missed_kill_deadline_at: None,
            freeze_limit: Duration::ZERO,
            is_freeze_confirmed: false,
            frozen_since: None,
            fence: Fence::Bound,
            start_delay_end: now,
        }
    }

    /// Updates the role. Returns the activation if a new one begins.
    pub(super) fn set_role(&mut self, now: Instant, role: ResourceRole) -> Option<ActivationFacts> {
        let before = self.activation();
        self.role = role;
        let Some(activation) = self.activation() else {
            if before.is_some() {
                self.role_since = now;
            }
            self.frozen_since = self
                .frozen_since
                .or(self.lease_end.filter(|_| self.is_spared()));
            return None;
        };
        let begins = before.is_none_or(|previous| previous.number != activation.number);
        if begins {
            self.newest_activation = activation.number;
            self.role_since = now;
            // After a planned move the peer has already stopped its guest, so there is nothing to wait for.
            self.start_delay_end = match activation.change {
                PrimaryChange::Planned => now,
                PrimaryChange::None | PrimaryChange::Unplanned => now.plus(self.timing.start_after),
            };
        } else if self.is_past_kill_deadline(now) {
            self.missed_kill_deadline_at = Some(now);
        }
        // Remember the first lease that expired during a freeze, so that later leases cannot extend the freeze limit
        // unless the node serves again.
        self.frozen_since = match self.is_serving(now) {
            true => None,
            false => self.frozen_since.or(activation
                .lease
                .filter(|end| self.is_spared() && *end <= now)),
        };
        self.lease_end = activation.lease;
        self.start_delay_end = match self.fence {
            Fence::Bound => self.start_delay_end,
            Fence::Proved => self.start_delay_end.min(now),
            // The wait for guests with a higher priority counts from this time, so it begins only after fencing.
            Fence::Owed { .. } => self.start_delay_end.max(now),
        };
        begins.then_some(activation)
    }

    /// Takes effect with the next [`Self::set_role`].
    pub(super) fn set_fence(&mut self, fence: &Fence) {
        self.fence.clone_from(fence);
    }

    pub(super) fn set_freeze_limit(&mut self, limit: Duration) {
        self.freeze_limit = limit;
    }

    pub(super) fn set_freeze_confirmed(&mut self, is_confirmed: bool) {
        self.is_freeze_confirmed = is_confirmed;
    }

    /// Notes that the process is gone. Returns whether it was frozen, in which case it cannot have crashed.
    pub(super) fn end_freeze(&mut self) -> bool {
        self.is_freeze_confirmed = false;
        self.frozen_since.take().is_some()
    }

    /// Whether the kill at the end of the lease is postponed, because the guardian has confirmed the freeze and a
    /// freeze limit is configured.
    pub(super) fn is_spared(&self) -> bool {
        self.is_freeze_confirmed && !self.freeze_limit.is_zero()
    }

    /// The cause to report for a guest that is killed after its lease: the expired lease itself, or the freeze limit.
    pub(super) fn lease_kill(&self, now: Instant) -> Kill {
        let was_spared = self.is_spared() || self.frozen_since.is_some();
        match was_spared && self.freeze_limit_end().is_some_and(|at| now >= at) {
            true => Kill::FreezeLimit,
            false => Kill::LeaseOver,
        }
    }

    /// Notes that the guest has a new process, which no earlier deadline can have killed.
    pub(super) fn note_process(&mut self) {
        self.missed_kill_deadline_at = None;
    }

    /// Lets the guest run from now on.
    pub(super) fn end_start_delay(&mut self, now: Instant) {
        self.start_delay_end = now;
    }

    /// The current activation; `None` on a Secondary.
    pub(super) fn activation(&self) -> Option<ActivationFacts> {
        match self.role {
            ResourceRole::Primary(activation) => Some(activation),
            ResourceRole::Secondary { .. } => None,
        }
    }

    pub(super) fn is_primary(&self) -> bool {
        self.activation().is_some()
    }

    pub(super) fn newest_activation(&self) -> u64 {
        self.newest_activation
    }

    pub(super) fn start_delay_end(&self) -> Instant {
        self.start_delay_end
    }

    pub(super) fn may_run(&self, now: Instant) -> bool {
        self.is_serving(now) && now >= self.start_delay_end
    }

    /// Whether this node serves I/O: it is Primary, and holds a valid lease if it needs one.
    pub(super) fn is_serving(&self, now: Instant) -> bool {
        self.activation().is_some_and(|activation| {
            activation.serves && activation.lease.is_none_or(|end| now < end)
        })
    }

    pub(super) fn awaits_fence_agent(&self) -> bool {
        self.fence.is_owed()
    }

    /// The state to report for a guest that waits for the fence agent.
    pub(super) fn fence_agent_state(&self) -> State {
        match &self.fence {
            Fence::Owed { failure: Some(why) } => State::Unfenced(why.clone()),
            _ => State::WaitingForFence {
                until: Instant::NEVER,
            },
        }
    }

    /// Why a process that was started in the activation `started_in` must be killed; `None` if it may live. It is
    /// superseded if the peer has been Primary since then, or acknowledged writes were lost.
    pub(super) fn kill_reason(&self, now: Instant, started_in: u64) -> Option<KillReason> {
        let superseded = match self.role {
            ResourceRole::Secondary { superseded } => superseded,
            // `taken` is the number of the latest activation that followed a term of the peer, or a loss of writes.
            ResourceRole::Primary(activation) => started_in < activation.taken,
        };
        match superseded {
            true => Some(KillReason::Superseded),
            false => self
                .is_past_kill_deadline(now)
                .then_some(KillReason::LeaseOver),
        }
    }

    /// Whether the newest known lease expired so long ago that the guest has to be killed.
    pub(super) fn is_past_kill_deadline(&self, now: Instant) -> bool {
        self.kill_at().is_some_and(|at| now >= at)
    }

    /// Whether a guest that ended at `end` may have been killed by its guardian.
    pub(super) fn may_have_been_fenced_at(&self, end: Instant) -> bool {
        self.missed_kill_deadline_at
            .is_some_and(|at| end.since(at) < KILL_DURATION_MAX)
    }

    /// Whether the guest must be frozen now. After a confirmed freeze it stays so until this node serves I/O again.
    pub(super) fn must_freeze(&self, now: Instant) -> bool {
        self.freeze_at().is_some_and(|at| now >= at) || self.is_spared() && !self.is_serving(now)
    }

    /// When the guest must be killed: shortly after its lease or, while it is safely frozen, at the freeze limit.
    /// `None` without a lease.
    fn kill_at(&self) -> Option<Instant> {
        match self.is_spared() {
            true => self.freeze_limit_end(),
            false => self.lease_end.map(|at| at.plus(self.timing.kill_after)),
        }
    }

    fn freeze_limit_end(&self) -> Option<Instant> {
        let since = self.frozen_since.or(self.lease_end)?;
        Some(since.plus(self.freeze_limit.max(self.timing.kill_after)))
    }

    /// When the guest is frozen. The delay counts from when I/O stopped being served: the end of the lease or of the
    /// activation.
    fn freeze_at(&self) -> Option<Instant> {
        let unserved_since = self
            .activation()
            .map_or(Some(self.role_since), |activation| activation.lease);
        unserved_since.map(|at| at.plus(self.timing.freeze_after))
    }

    pub(super) fn deadlines(&self) -> [Option<Instant>; 3] {
        [self.freeze_at(), self.kill_at(), Some(self.start_delay_end)]
    }

    pub(super) fn check_invariants(&self) {
        if let Some(activation) = self.activation() {
            assert_eq!(
                (self.newest_activation, self.lease_end),
                (activation.number, activation.lease)
            );
        }
    }
}
