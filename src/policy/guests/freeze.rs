//! Decides when a guardian freezes its guest (a virtual machine), and whether a frozen guest may outlive its lease.
//!
//! For example, the only switch reboots. The lease, which is the peer's promise not to take over, expires, but the peer
//! has no majority either. A kill would cost a reboot for nothing, so the guest is frozen until it is known who serves.
//! The *guardian* is the process that does this even if the daemon hangs. G1 to G4 cite docs/dev/rules.md.
//!
//! ```text
//!   runs ── lease ends ──▶ freezing ── confirmed ──▶ frozen ── lease, and the daemon's permit ──▶ runs
//!                             └── kill deadline ──▶ killed ◀── limit, or no longer confirmed
//! ```

use core::time::Duration;

use replicator::types::Instant;

use super::exit::Kill;

/// Why a guest cannot stay frozen, so that it is killed when its lease has expired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FreezeObstacle {
    /// This device, such as passed-through hardware, keeps working for the guest while its QEMU is frozen.
    Device(String),
    /// The guest holds this unreplicated storage, which a new instance of it on the other host would need.
    SharedStorage(String),
    /// The guardian may not ptrace the process, which is how it freezes it.
    Untraceable,
    /// The warden, the process that feeds the host's watchdog, is of an older version that kills frozen guests, too.
    OldWarden,
    /// The guest's devices are not known.
    Unknown,
}

/// What a guardian has to do with its guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GuardianAction {
    /// Let it run.
    Run,
    /// Freeze it, or keep it frozen.
    Freeze,
    /// Kill it.
    Kill(Kill),
}

/// The lease and the freeze of one guest, as its guardian knows them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FreezeGuard {
    until: Instant,
    /// Time from the end of the lease, `until`, to the kill of a guest whose freeze is not confirmed.
    kill_after: Duration,
    /// How long after its lease the guest may stay frozen. Zero: it is killed instead of frozen.
    limit: Duration,
    /// While the guest is frozen or being frozen: the end of the lease under which it last ran.
    frozen_since: Option<Instant>,
}

impl FreezeGuard {
    /// For a guest whose lease lasts `until` then, and that must not run from `kill_after` later on. It is not frozen
    /// before it has a [limit](Self::set_limit).
    pub fn new(until: Instant, kill_after: Duration) -> Self {
        Self {
            until,
            kill_after,
            limit: Duration::ZERO,
            frozen_since: None,
        }
    }

    /// Takes the end of the newest lease. That alone does not thaw the guest, since the peer may have served the disks
    /// between two leases (G2). Only [`Self::permit`] does.
    pub fn renew(&mut self, until: Instant) {
        self.until = until;
    }

    /// Sets for how long after its lease the guest may stay frozen. With zero it is killed instead.
    pub fn set_limit(&mut self, limit: Duration) {
        self.limit = limit;
    }

    /// Thaws the guest, since the daemon has confirmed that it may run under the newest lease. A permit that arrives
    /// after that lease has expired is ignored.
    pub fn permit(&mut self, now: Instant) {
        if now < self.until {
            self.frozen_since = None;
        }
    }

    /// What has to be done now. `is_confirmed` says that the guest is known to be frozen.
    pub fn verdict(&mut self, now: Instant, is_confirmed: bool) -> GuardianAction {
        if self.freeze_at().is_some_and(|at| now >= at) {
            self.frozen_since = Some(self.until);
        }
        let is_spared = is_confirmed && self.is_freezing();
        match self.limit_at() {
            _ if now >= self.kill_at() && !is_spared => GuardianAction::Kill(Kill::LeaseOver),
            Some(at) if now >= at => GuardianAction::Kill(Kill::FreezeLimit),
            Some(_) => GuardianAction::Freeze,
            None => GuardianAction::Run,
        }
    }

    /// When the verdict changes even if nothing else happens.
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let all = [self.freeze_at(), Some(self.kill_at()), self.limit_at()];
        let ahead = |at: &Instant| now < *at && *at != Instant::NEVER;
        all.into_iter().flatten().filter(ahead).min()
    }

    /// The end of the newest lease.
    pub fn until(&self) -> Instant {
        self.until
    }

    /// When a guest is killed whose freeze is not confirmed (G1).
    pub fn kill_at(&self) -> Instant {
        self.until.plus(self.kill_after)
    }

    /// Whether the guest has to be frozen, by the last verdict and the permits since.
    pub fn is_freezing(&self) -> bool {
        self.frozen_since.is_some()
    }

    /// When the guardian begins to freeze the guest. That is before the daemon sends its own SIGSTOP, because a thread
    /// that is already stopped would have to be scheduled again before the guardian could seize it.
    fn freeze_at(&self) -> Option<Instant> {
        let may_begin = !self.limit.is_zero() && !self.is_freezing();
        may_begin.then(|| self.until.plus(self.kill_after / 4))
    }

    /// When a frozen guest is killed after all (G4); `None` unless it is being frozen.
    fn limit_at(&self) -> Option<Instant> {
        Some(self.frozen_since?.plus(self.limit.max(self.kill_after)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE_OVER: GuardianAction = GuardianAction::Kill(Kill::LeaseOver);

    fn at(millis: u64) -> Instant {
        Instant::ZERO.plus(Duration::from_millis(millis))
    }

    fn guard(limit_secs: u64) -> FreezeGuard {
        let mut guard = FreezeGuard::new(at(1_000), Duration::from_millis(400));
        guard.set_limit(Duration::from_secs(limit_secs));
        guard
    }

    #[test]
    fn only_a_confirmed_freeze_within_its_limit_spares_a_guest() {
        use GuardianAction::{Freeze, Run};
        for (limit, now, unconfirmed, confirmed) in [
            (60, 1_099, Run, Run),
            (60, 1_100, Freeze, Freeze),
            (60, 1_399, Freeze, Freeze),
            (60, 1_400, LEASE_OVER, Freeze),
            (60, 60_999, LEASE_OVER, Freeze),
            (
                60,
                61_000,
                LEASE_OVER,
                GuardianAction::Kill(Kill::FreezeLimit),
            ),
            (0, 1_399, Run, Run),
            (0, 1_400, LEASE_OVER, LEASE_OVER),
        ] {
            let found = [false, true].map(|is_so| guard(limit).verdict(at(now), is_so));
            assert_eq!(found, [unconfirmed, confirmed], "{limit} {now}");
        }
    }

    #[test]
    fn a_frozen_guest_needs_a_lease_and_then_a_permit() {
        for until in [at(9_000), Instant::NEVER] {
            let mut guard = guard(60);
            guard.verdict(at(1_100), false);
            guard.permit(at(5_000));
            guard.renew(until);
            assert_eq!(guard.verdict(at(5_000), true), GuardianAction::Freeze);
            guard.permit(at(5_000));
            assert_eq!(guard.verdict(at(5_000), true), GuardianAction::Run);
        }
    }

    #[test]
    fn leases_without_a_permit_do_not_extend_the_limit() {
        let mut guard = guard(60);
        assert_eq!(guard.next_deadline(at(0)), Some(at(1_100)));
        guard.verdict(at(1_100), false);
        assert_eq!(guard.next_deadline(at(1_100)), Some(at(1_400)));
        guard.renew(at(30_000));
        guard.verdict(at(40_000), true);
        assert_eq!(guard.next_deadline(at(40_000)), Some(at(61_000)));
    }
}
