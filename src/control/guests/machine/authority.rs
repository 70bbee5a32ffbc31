//! Whether this node may let the guest run: its role, its lease, and what the guest waits for after its volume came
//! from the other host: κ, nothing, or a fence agent (docs/design.md#fence-agents).
//!
//! Invariant: [`Fence::Owed`] only keeps a guest from being created. It never ends the wait for κ, and a guest that is
//! here already is looked after as usual.

use core::time::Duration;

use replicator::types::Instant;

use crate::guests::facts::{
    ActivationFacts, Fence, KillReason, PrimaryChange, ResourceRole, State,
};
use crate::guests::timing::GuestTiming;

/// How long a killed guest may take to end: the kernel has to free its memory.
const DIES_WITHIN: Duration = Duration::from_secs(10);

/// What this node may do with the guest's resource.
#[derive(Clone, Debug)]
pub(super) struct Authority {
    timing: GuestTiming,
    role: ResourceRole,
    role_since: Instant,
    /// Number of the newest activation; 0 before the first one since the daemon started.
    newest: u64,
    /// End of the newest lease; `None` if the node needed none last.
    lease_end: Option<Instant>,
    /// When the last lease known here was last found to have been over for so long that guests are killed. It may have
    /// been renewed. But if this daemon was stopped meanwhile, a guardian has killed the guest.
    outlived_at: Option<Instant>,
    fence: Fence,
    /// From when on the guest may run.
    fence_until: Instant,
}

impl Authority {
    pub(super) fn new(timing: GuestTiming, now: Instant) -> Self {
        Self {
            timing,
            role: ResourceRole::Secondary { superseded: false },
            role_since: now,
            newest: 0,
            lease_end: None,
            outlived_at: None,
            fence: Fence::Bound,
            fence_until: now,
        }
    }

    /// Takes the present role. Returns the activation that begins with it, if any.
    pub(super) fn set_role(&mut self, now: Instant, role: ResourceRole) -> Option<ActivationFacts> {
        let before = self.activation();
        self.role = role;
        let Some(activation) = self.activation() else {
            if before.is_some() {
                self.role_since = now;
            }
            return None;
        };
        let begins = before.is_none_or(|it| it.number != activation.number);
        if begins {
            self.newest = activation.number;
            self.role_since = now;
            self.fence_until = match activation.change {
                PrimaryChange::Planned => now,
                PrimaryChange::None | PrimaryChange::Unplanned => now.plus(self.timing.start_after),
            };
        } else if self.is_outlived(now) {
            self.outlived_at = Some(now);
        }
        self.lease_end = activation.lease;
        self.fence_until = match self.fence {
            Fence::Bound => self.fence_until,
            Fence::Proved => self.fence_until.min(now),
            // The wait for guests that go first counts from there.
            Fence::Owed { .. } => self.fence_until.max(now),
        };
        begins.then_some(activation)
    }

    /// Takes effect with the next [`Self::set_role`].
    pub(super) fn set_fence(&mut self, fence: &Fence) {
        self.fence.clone_from(fence);
    }

    /// Lets the guest run from now on.
    pub(super) fn lift_fence(&mut self, now: Instant) {
        self.fence_until = now;
    }

    /// The activation by which this node is Primary.
    pub(super) fn activation(&self) -> Option<ActivationFacts> {
        match self.role {
            ResourceRole::Primary(activation) => Some(activation),
            ResourceRole::Secondary { .. } => None,
        }
    }

    pub(super) fn is_primary(&self) -> bool {
        self.activation().is_some()
    }

    pub(super) fn newest(&self) -> u64 {
        self.newest
    }

    pub(super) fn fence_until(&self) -> Instant {
        self.fence_until
    }

    pub(super) fn may_run(&self, now: Instant) -> bool {
        self.gate_is_open(now) && now >= self.fence_until
    }

    pub(super) fn gate_is_open(&self, now: Instant) -> bool {
        self.activation()
            .is_some_and(|it| it.serves && it.lease.is_none_or(|end| now < end))
    }

    pub(super) fn is_fence_owed(&self) -> bool {
        matches!(self.fence, Fence::Owed { .. })
    }

    /// The state of a guest that waits for [`Fence::Owed`].
    pub(super) fn state_unfenced(&self) -> State {
        match &self.fence {
            Fence::Owed { failure: Some(why) } => State::Unfenced(why.clone()),
            _ => State::WaitingForFence {
                until: Instant::NEVER,
            },
        }
    }

    /// Why a process of the activation `born` must be killed; `None` if it may live.
    pub(super) fn kill_reason(&self, now: Instant, born: u64) -> Option<KillReason> {
        let superseded = match self.role {
            ResourceRole::Secondary { superseded } => superseded,
            ResourceRole::Primary(activation) => born < activation.taken,
        };
        match superseded {
            true => Some(KillReason::Superseded),
            false => self.is_outlived(now).then_some(KillReason::LeaseOver),
        }
    }

    /// Whether the newest known lease has been over for so long that guests are killed.
    pub(super) fn is_outlived(&self, now: Instant) -> bool {
        self.kill_at().is_some_and(|at| now >= at)
    }

    /// Whether a guest that ended at `end` may have been killed by its guardian.
    pub(super) fn was_outlived_at(&self, end: Instant) -> bool {
        self.outlived_at
            .is_some_and(|at| end.since(at) < DIES_WITHIN)
    }

    pub(super) fn must_freeze(&self, now: Instant) -> bool {
        self.freeze_at().is_some_and(|at| now >= at)
    }

    fn kill_at(&self) -> Option<Instant> {
        self.lease_end.map(|at| at.plus(self.timing.kill_after))
    }

    /// Counts from when clients are not served: the end of the lease or of the activation.
    fn freeze_at(&self) -> Option<Instant> {
        let shut_since = self
            .activation()
            .map_or(Some(self.role_since), |it| it.lease);
        shut_since.map(|at| at.plus(self.timing.freeze_after))
    }

    pub(super) fn deadlines(&self) -> [Option<Instant>; 3] {
        [self.freeze_at(), self.kill_at(), Some(self.fence_until)]
    }

    pub(super) fn check_invariants(&self) {
        if let Some(activation) = self.activation() {
            assert_eq!(
                (self.newest, self.lease_end),
                (activation.number, activation.lease)
            );
        }
    }
}
