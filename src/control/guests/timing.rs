//! Derives the deadlines of guests from those of leases.

use core::time::Duration;

use crate::controller::lease::{RATE_ERROR_PERCENT, Timing};

/// Deadlines that the old and the new Primary keep without talking to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GuestTiming {
    /// From the end of the lease until the guest is frozen; if the lease returns before that, the guest notices
    /// nothing.
    pub freeze_after: Duration,
    /// From the end of the lease until the guest is killed. The rest of κ is time for the kernel to do so.
    pub kill_after: Duration,
    /// From a takeover until the guest is started: κ, lengthened by the most that two clocks may differ.
    pub start_after: Duration,
}

impl GuestTiming {
    /// The deadlines for leases with this `timing`. κ, by which a guest may outlive its lease, is two fifths of the
    /// lease: 0.2 s, 1 s and 3.2 s in the three profiles.
    #[must_use]
    pub fn of(timing: &Timing) -> Self {
        let kappa = timing.lease * 2 / 5;
        Self {
            freeze_after: kappa / 4,
            kill_after: kappa / 2,
            start_after: kappa * (100 + RATE_ERROR_PERCENT) / (100 - RATE_ERROR_PERCENT)
                + Duration::from_nanos(1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn with_the_worst_clocks_half_of_kappa_is_left_for_the_kernel() {
        for timing in [Timing::FAST, Timing::DEFAULT, Timing::RELAXED] {
            let guests = GuestTiming::of(&timing);
            // The holder's clock runs 1 % slow, the successor's 1 % fast. Real nanoseconds.
            let killed = (timing.lease + timing.effect + guests.kill_after).as_nanos() * 100 / 99;
            let started = (timing.grant + guests.start_after).as_nanos() * 100 / 101;
            let left = started - killed;
            assert!(
                left >= guests.kill_after.as_nanos() * 99 / 100,
                "{timing:?}"
            );
            assert!(guests.freeze_after < guests.kill_after);
        }
    }
}
