//! Derives the deadlines that keep a guest (a virtual machine) from running on both hosts during a failover.
//!
//! The Primary, the node that serves the guest's disks, holds a *lease*: its peer's promise not to take over for a
//! short time. The guest may outlive the lease by at most the *start delay*, and a node that takes over waits that long
//! before it starts the guest. For example, the default lease is 2.5 s and the start delay 1 s. A Primary that is cut
//! off freezes its guest 0.25 s after the lease has expired and kills it after 0.5 s, while the peer starts the guest
//! just over 1 s after its takeover. Only a confirmed freeze spares the guest that kill (`freeze.rs`).

use core::time::Duration;

use twinblk_quorum::controller::lease::{RATE_ERROR_PERCENT, Timing};

/// Deadlines that the old and the new Primary keep without talking to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GuestTiming {
    /// From the end of the lease until the guest is frozen; if the lease returns before that, the guest notices
    /// nothing.
    pub freeze_after: Duration,
    /// From the end of the lease until the guest is killed. The rest of the start delay is time for the kernel to end
    /// the process.
    pub kill_after: Duration,
    /// From a takeover until the guest is started: the start delay, lengthened by the largest difference between the
    /// rates of two clocks.
    pub start_after: Duration,
}

/// The start delay for leases with this `timing`: 0.2 s, 1 s and 3.2 s in the three timing profiles.
pub(super) fn start_delay(timing: &Timing) -> Duration {
    timing.lease * 2 / 5
}

impl GuestTiming {
    /// The deadlines for leases with this `timing`.
    pub fn of(timing: &Timing) -> Self {
        let start_delay = start_delay(timing);
        Self {
            freeze_after: start_delay / 4,
            kill_after: start_delay / 2,
            start_after: start_delay * (100 + RATE_ERROR_PERCENT) / (100 - RATE_ERROR_PERCENT)
                + Duration::from_nanos(1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinblk_quorum::controller::restart::{RESTART_GRANT, restart_lease};

    #[test]
    fn with_the_worst_clocks_half_of_the_start_delay_is_left_for_the_kernel() {
        for timing in [Timing::FAST, Timing::DEFAULT, Timing::RELAXED] {
            let guests = GuestTiming::of(&timing);
            // The old Primary's clock runs 1 % slow, the new Primary's 1 % fast. Both results are in real nanoseconds.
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

    #[test]
    fn with_the_worst_clocks_a_guest_is_dead_before_the_long_grant_ends() {
        for timing in [Timing::FAST, Timing::DEFAULT, Timing::RELAXED] {
            let (lease, kill_after) = (restart_lease(&timing), GuestTiming::of(&timing).kill_after);
            // The guest's clock runs 1 % slow, the peer's 1 % fast. The peer's own start delay may be shorter.
            let dead = (lease + timing.effect + kill_after * 2) * 100 / 99;
            assert!(dead < RESTART_GRANT * 100 / 101, "{timing:?}");
            assert!(lease > Duration::from_secs(38), "{timing:?}");
            assert!(timing.relied_on() < RESTART_GRANT, "{timing:?}");
        }
    }
}
