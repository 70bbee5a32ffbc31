//! Leases and grants keep two nodes from serving at once. If the link between them breaks, the Primary must stop
//! answering guests before its peer takes over, although the two can no longer talk. With the default timing, the
//! Primary stops 2.5 s after it sent its last acknowledged heartbeat (*beacon*), and the peer waits 3 s from receiving
//! it.
//!
//! The peer's promise not to take over is the *grant*, of length G. The Primary's resulting right to serve is the
//! *lease*, of length L. A *view* is the voters' numbered record of which node is Primary. A node that takes over
//! *seals* the old view: it never grants a lease for that view number or a lower one again. R5 and the like cite
//! docs/dev/rules.md.
//!
//! The holder (an active Primary whose peer is in sync) serves only until *send time of an acknowledged beacon + L*,
//! on its own clock. The granter (the peer, the only possible successor) promises no takeover until *receipt of that
//! beacon + G*, on its own clock. The two clocks are never compared; each rate is only assumed to be off by at most
//! [`RATE_ERROR_PERCENT`].
//!
//! [`Rules`] has one switch for each safety rule. All are on in production; tests turn one off to show that it is
//! needed.

use core::time::Duration;

use replicator::types::{Instant, ViewNumber};
use thiserror::Error;

use super::rules::Rules;

/// How far the rate of a clock may be off, in percent, in each direction. `CLOCK_MONOTONIC_RAW` runs on a plain
/// crystal (well under 0.1 %); the rest is margin.
pub const RATE_ERROR_PERCENT: u32 = 1;

/// The durations on which leases and takeovers are based. Both nodes should use the same; while they differ, each
/// waits as long as the other relies on it ([`Timing::granting_to`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Timing {
    /// h: time between two beacons to the peer.
    pub beacon: Duration,
    /// S: after this time without an answer the peer is suspected, and a Primary has it removed from the in-sync set.
    pub suspicion: Duration,
    /// L: a lease lasts this long from the send time of the acknowledged beacon.
    pub lease: Duration,
    /// σ: longest time from a check of the lease until its effect, such as a reply to a guest, has left the process.
    pub effect: Duration,
    /// G: a grant lasts this long from the receipt of the beacon.
    pub grant: Duration,
}

/// Why a timing is unsafe or useless.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum TimingError {
    /// G is too short: two nodes could serve.
    #[error("the grant must last at least {needed:?} for this lease")]
    GrantTooShort {
        /// The shortest safe grant.
        needed: Duration,
    },
    /// S is too long: a Primary would freeze before it removes a dead peer.
    #[error("the suspicion time must leave half of the lease for the removal")]
    SuspicionTooLong,
    /// h is too long: one lost beacon would look like a lost peer.
    #[error("there must be at least three beacons in a suspicion time")]
    BeaconTooSlow,
}

impl Timing {
    /// For a dedicated link between the hosts: takeover in about 0.7 s.
    pub const FAST: Self = Self::millis(50, 200, 500, 100, 650);
    /// Takeover in about 3 s.
    pub const DEFAULT: Self = Self::millis(200, 1_000, 2_500, 250, 3_000);
    /// Shared or long links: takeover in about 10 s.
    pub const RELAXED: Self = Self::millis(500, 3_000, 8_000, 1_000, 10_000);

    const fn millis(beacon: u64, suspicion: u64, lease: u64, effect: u64, grant: u64) -> Self {
        Self {
            beacon: Duration::from_millis(beacon),
            suspicion: Duration::from_millis(suspicion),
            lease: Duration::from_millis(lease),
            effect: Duration::from_millis(effect),
            grant: Duration::from_millis(grant),
        }
    }

    /// The shortest grant that is safe for this lease: (L + σ)(1 + ρ)/(1 − ρ), rounded up, where ρ is
    /// [`RATE_ERROR_PERCENT`].
    pub(crate) fn grant_min(&self) -> Duration {
        let effect_over = self.lease.saturating_add(self.effect);
        effect_over.saturating_mul(100 + RATE_ERROR_PERCENT) / (100 - RATE_ERROR_PERCENT)
            + Duration::from_nanos(1)
    }

    /// Longest time after its last answered beacon in which a node with this timing, or a guest on it, may still
    /// act. Guests outlive the lease by up to two fifths of it (`src/policy/guests/timing.rs`); the rest is margin for
    /// two clocks.
    pub fn relied_on(&self) -> Duration {
        self.grant + self.lease / 2
    }

    /// This timing with a grant that is long enough for a peer that relies on an answer for `relied_on`. A peer with
    /// the same timing gets the usual grant, since its guests are waited for separately. A peer with another timing
    /// reports only the total for itself and its guests, so the grant covers that total.
    pub(crate) fn granting_to(&self, relied_on: Duration) -> Self {
        let grant = if relied_on == self.relied_on() {
            self.grant
        } else {
            self.grant.max(relied_on)
        };
        Self { grant, ..*self }
    }

    /// Checks that this timing is safe and useful; called when a controller is created.
    ///
    /// # Errors
    /// [`TimingError`] names the inequality that does not hold.
    pub fn check(&self) -> Result<(), TimingError> {
        let needed = self.grant_min();
        if self.grant < needed {
            return Err(TimingError::GrantTooShort { needed });
        }
        if self.suspicion * 2 > self.lease {
            return Err(TimingError::SuspicionTooLong);
        }
        if self.beacon * 3 > self.suspicion {
            return Err(TimingError::BeaconTooSlow);
        }
        Ok(())
    }
}

/// The Primary's side: until when the peer certainly does not take over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Lease {
    until: Option<Instant>,
}

impl Lease {
    /// Extends the lease because the peer granted the beacon sent at `sent`. Returns the new end if it moved.
    pub fn note_ack(&mut self, sent: Instant, timing: &Timing) -> Option<Instant> {
        let until = sent.plus(timing.lease);
        if self.until.is_some_and(|old| old >= until) {
            replicator::rare!("the answer to an older beacon comes later", if self.until > Some(until));
            return None;
        }
        self.until = Some(until);
        Some(until)
    }

    /// Drops the lease when the node stops being Primary.
    pub fn clear(&mut self) {
        self.until = None;
    }

    /// When the lease ends or has ended; `None` if there was none in this activation.
    pub fn until(&self) -> Option<Instant> {
        self.until
    }

    /// Whether the lease holds at `now`.
    pub fn holds(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| now < until)
    }
}

/// The peer's side: until when this node must not take over, and which views it refuses.
///
/// The check of the grant and the seal are one step on one value, so that no beacon can be acknowledged between them
/// (R22).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Grant {
    until: Instant,
    seal: ViewNumber,
}

/// How a granter answers the beacon of an active peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GrantAnswer {
    /// This node does not take over for G from now on.
    Granted,
    /// The view is sealed: the peer must step down.
    Refused {
        /// The highest refused view.
        seal: ViewNumber,
    },
}

impl Grant {
    /// The grant after a start. What this node granted before is not known, so a grant given just before is assumed
    /// (R7). `seal` is the one in the voter store.
    pub fn at_start(now: Instant, seal: ViewNumber, timing: &Timing, rules: &Rules) -> Self {
        let until = if rules.boot_wait {
            now.plus(timing.grant)
        } else {
            now
        };
        Self { until, seal }
    }

    /// Answers a beacon of the peer, which is active in `view` and asks to renew its lease (R5).
    pub(crate) fn note_beacon(
        &mut self,
        now: Instant,
        view: ViewNumber,
        timing: &Timing,
    ) -> GrantAnswer {
        if view <= self.seal {
            replicator::rare!("a beacon comes for a sealed view (R22)");
            return GrantAnswer::Refused { seal: self.seal };
        }
        self.until = self.until.max(now.plus(timing.grant));
        GrantAnswer::Granted
    }

    /// Gives a peer that has just become Primary the time to send its first beacon, so that it is not taken for dead
    /// before.
    pub(crate) fn expect_beacon(&mut self, now: Instant, timing: &Timing) {
        self.until = self.until.max(now.plus(timing.grant));
    }

    /// Ends the extended grant that covers a planned restart of the peer's daemon. The peer is back, and relies only on
    /// the beacon that is answered now (P4).
    pub(super) fn shorten(&mut self, now: Instant, timing: &Timing) {
        self.until = self.until.min(now.plus(timing.grant));
    }

    /// When the grant ends or ended.
    pub fn until(&self) -> Instant {
        self.until
    }

    /// Whether the peer may still rely on the grant.
    pub fn runs(&self, now: Instant) -> bool {
        now < self.until
    }

    /// The highest refused view.
    pub fn seal(&self) -> ViewNumber {
        self.seal
    }

    /// Refuses every view up to `view` from now on, without waiting for the grant: its Primary has said, or an
    /// operator has confirmed, that it serves no more (R12).
    pub fn seal_handed_over(&mut self, view: ViewNumber, rules: &Rules) {
        if rules.seal {
            self.seal = self.seal.max(view);
        }
    }

    /// Refuses every view up to `view` from now on, if the grant is over. Returns whether it is over.
    pub fn seal_if_over(&mut self, now: Instant, view: ViewNumber, rules: &Rules) -> bool {
        if self.runs(now) && rules.grant_outlives_lease {
            return false;
        }
        if rules.seal {
            self.seal = self.seal.max(view);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::ZERO.plus(Duration::from_millis(millis))
    }

    #[test]
    fn every_profile_is_safe() {
        for timing in [Timing::FAST, Timing::DEFAULT, Timing::RELAXED] {
            assert_eq!(timing.check(), Ok(()), "{timing:?}");
        }
    }

    #[test]
    fn a_grant_shorter_than_the_stretched_lease_is_refused() {
        let timing = Timing {
            grant: Duration::from_millis(600),
            ..Timing::FAST
        };
        // (500 + 100) * 101 / 99 is a little more than 612 ms.
        assert!(matches!(
            timing.check(),
            Err(TimingError::GrantTooShort { needed }) if needed > Duration::from_millis(612)
        ));
    }

    #[test]
    fn a_suspicion_that_leaves_no_time_to_remove_is_refused() {
        let timing = Timing {
            suspicion: Duration::from_millis(300),
            ..Timing::FAST
        };
        assert_eq!(timing.check(), Err(TimingError::SuspicionTooLong));
        let timing = Timing {
            beacon: Duration::from_millis(100),
            ..Timing::FAST
        };
        assert_eq!(timing.check(), Err(TimingError::BeaconTooSlow));
    }

    #[test]
    fn a_lease_counts_from_the_send_time_and_never_shrinks() {
        let mut lease = Lease::default();
        assert!(!lease.holds(at(0)));
        assert_eq!(lease.note_ack(at(100), &Timing::FAST), Some(at(600)));
        assert_eq!(lease.note_ack(at(50), &Timing::FAST), None);
        assert!(lease.holds(at(599)) && !lease.holds(at(600)));
    }

    #[test]
    fn with_the_worst_clocks_the_last_effect_precedes_the_takeover() {
        // The holder's clock runs 1 % slow, the granter's 1 % fast. Real time in nanoseconds.
        for timing in [Timing::FAST, Timing::DEFAULT, Timing::RELAXED] {
            let last_effect = (timing.lease + timing.effect).as_nanos() * 100 / 99;
            let takeover = timing.grant.as_nanos() * 100 / 101;
            assert!(last_effect < takeover, "{timing:?}");
        }
    }

    #[test]
    fn a_peer_with_another_timing_is_waited_for_as_long_as_it_relies_on_it() {
        let all = [Timing::FAST, Timing::DEFAULT, Timing::RELAXED];
        for (own, peer) in all
            .iter()
            .flat_map(|own| all.iter().map(move |peer| (own, peer)))
        {
            let towards = own.granting_to(peer.relied_on());
            assert!(towards.grant >= peer.grant.max(own.grant));
            assert_eq!(towards.grant == own.grant, own.lease >= peer.lease);
        }
    }

    #[test]
    fn a_restarted_granter_waits_a_whole_grant() {
        let grant = Grant::at_start(at(1_000), ViewNumber::NONE, &Timing::FAST, &Rules::ALL);
        assert!(grant.runs(at(1_649)) && !grant.runs(at(1_650)));
    }

    #[test]
    fn a_seal_waits_for_the_grant_and_refuses_at_once() {
        let mut grant = Grant::at_start(at(0), ViewNumber::NONE, &Timing::FAST, &Rules::ALL);
        assert_eq!(
            grant.note_beacon(at(600), ViewNumber(4), &Timing::FAST),
            GrantAnswer::Granted
        );
        assert!(!grant.seal_if_over(at(1_249), ViewNumber(4), &Rules::ALL));
        assert!(grant.seal_if_over(at(1_250), ViewNumber(4), &Rules::ALL));
        let refused = GrantAnswer::Refused {
            seal: ViewNumber(4),
        };
        assert_eq!(
            grant.note_beacon(at(1_250), ViewNumber(4), &Timing::FAST),
            refused
        );
        assert_eq!(
            grant.note_beacon(at(1_250), ViewNumber(3), &Timing::FAST),
            refused
        );
        assert_eq!(
            grant.note_beacon(at(1_250), ViewNumber(5), &Timing::FAST),
            GrantAnswer::Granted
        );
    }
}
