//! Decides when the host's watchdog is fed. The watchdog is the last resort against a guest (a virtual machine) that
//! keeps running here after the peer has taken it over, for example because this host's kernel hangs and kills nothing.
//!
//! A guest runs under a *lease*, the peer's promise not to take over for a short time. The peer renews it by answering
//! periodic *beacons*. Once the lease has expired, the guest must be dead within the *start delay* (1 s by default),
//! after which the peer may start it. Normally the guest's *guardian* process kills it. The *warden*, the process that
//! feeds the watchdog and uses this module, kills it too, and verifies that it has stopped ([`CpuIdleDetector`]).
//!
//! Each feed lets the host live for another watchdog timeout, whatever happens. So [`Feeder`] feeds only while that
//! timeout would end before the peer may start any guest of this host. A host that hangs is then reset in time without
//! any action. A working host is reset only if a guest that must be dead cannot be shown to be dead.
//!
//! ```text
//!   last feed             │◀───── watchdog timeout ────▶│ reset, unless every guest is shown to be dead
//!   ──────────────────────┴───── lease ends ─── killed ─┴── start delay ends ── the peer starts the guest
//! ```
//!
//! While no guest depends on a lease, the peer may not start any of them, and the watchdog is stopped.

use core::time::Duration;
use std::collections::BTreeMap;

use replicator::types::Instant;

use super::facts::ProcessId;
use super::timing::start_delay;
use twinblk_quorum::controller::lease::Timing;

/// How many times the watchdog is fed within one timeout while leases are renewed.
const FEEDS_PER_TIMEOUT: u32 = 8;

/// Feed interval shortly before feeding has to end, so that nearly a whole timeout is left after the last feed.
const FINAL_FEED_INTERVAL: Duration = Duration::from_millis(20);

/// The longest usable watchdog timeout, in whole seconds: a fresh lease plus the start delay, less two beacon intervals
/// for latency. `None` if leases are too short for any watchdog.
pub fn watchdog_timeout(timing: &Timing) -> Option<u32> {
    let timeout_max = (timing.lease + start_delay(timing)).saturating_sub(timing.beacon * 2);
    u32::try_from(timeout_max.as_secs())
        .ok()
        .filter(|secs| *secs > 0)
}

/// The time limit of one guest: the end of its lease, and the deadlines that follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bound {
    /// End of the lease; [`Instant::NEVER`] while the node needs none.
    pub until: Instant,
    /// Time from `until` until the guardian kills the guest: half of the start delay.
    pub kill_after: Duration,
}

impl Bound {
    /// When the warden kills the guest, too: a moment after its guardian should have done so.
    pub fn kill_at(&self) -> Instant {
        self.until.plus(self.kill_after * 9 / 8)
    }

    /// Whether a newly started warden may take responsibility for the guest. Starting a warden may take as long as a
    /// lease, so an expired lease may have been renewed meanwhile. The warden must not kill a guest for that, and
    /// leaves it to the guardian, which knows the current lease.
    pub fn may_warden_adopt(&self, now: Instant) -> bool {
        now < self.until
    }

    /// When the guest must be dead. The peer starts it later than this, by either host's clock.
    pub fn dead_by(&self) -> Instant {
        self.until.plus(self.kill_after * 2)
    }
}

/// What to do with the watchdog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing.
    Nothing,
    /// Start it: it counts down from now on.
    Start,
    /// Feed it.
    Feed,
    /// Stop it.
    Stop,
}

/// A guest that the watchdog protects.
#[derive(Clone, Copy, Debug)]
struct GuardedGuest {
    bound: Bound,
    /// Whether the watchdog can enforce this guest's deadline: at some moment under a lease, a whole timeout still
    /// fitted before the guest must be dead. For a guest that is registered too late nothing can be guaranteed, and the
    /// host is not reset for it.
    covered: bool,
}

/// Decides when the watchdog is started, fed and stopped.
#[derive(Clone, Debug)]
pub struct Feeder {
    timeout: Duration,
    /// When it was last fed; `None`: it is stopped.
    fed: Option<Instant>,
    guests: BTreeMap<ProcessId, GuardedGuest>,
}

impl Feeder {
    /// For a watchdog that is stopped and has this timeout.
    pub fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            fed: None,
            guests: BTreeMap::new(),
        }
    }

    /// Registers a guest, or replaces its time limit.
    pub fn guard(&mut self, process: ProcessId, bound: Bound) {
        let guest = GuardedGuest {
            bound,
            covered: false,
        };
        self.guests.entry(process).or_insert(guest).bound = bound;
    }

    /// Removes a guest that was shown to run no more.
    pub fn release(&mut self, process: ProcessId) {
        self.guests.remove(&process);
    }

    /// Whether the watchdog is counting down.
    pub fn is_running(&self) -> bool {
        self.fed.is_some()
    }

    /// Notes that the watchdog could not be stopped: it is fed until a stop succeeds, or the host would be reset for
    /// nothing.
    pub fn note_unstopped(&mut self, fed: Instant) {
        self.fed = Some(fed);
    }

    /// Returns what to do now, and assumes that it is done.
    pub fn look(&mut self, now: Instant) -> Step {
        let end = now.plus(self.timeout);
        for guest in self.guests.values_mut() {
            let leased = guest.bound.until != Instant::NEVER;
            guest.covered = leased && (guest.covered || end <= guest.bound.dead_by());
        }
        let feed_deadline = self.feed_deadline();
        let step = match (self.fed, feed_deadline) {
            (None, None) => Step::Nothing,
            (Some(_), None) => Step::Stop,
            // A guest has just become covered.
            (None, Some(_)) => Step::Start,
            (Some(fed), Some(last))
                if now <= last && now >= fed.plus(self.feed_interval(now, last)) =>
            {
                Step::Feed
            }
            (Some(_), Some(_)) => Step::Nothing,
        };
        match step {
            Step::Nothing => {}
            Step::Start | Step::Feed => self.fed = Some(now),
            Step::Stop => self.fed = None,
        }
        step
    }

    /// When to call [`Self::look`] again even if nothing else happens.
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let fed = self.fed?;
        let Some(last) = self.feed_deadline() else {
            return Some(fed.plus(self.timeout / FEEDS_PER_TIMEOUT));
        };
        let final_start = before(last, self.final_period());
        let next = fed.plus(self.feed_interval(now, last));
        let next = if now < final_start {
            next.min(final_start)
        } else {
            next
        };
        (now <= last).then_some(next)
    }

    /// The latest time at which the watchdog may be fed, by the leases known now; `None` if no guest is covered.
    fn feed_deadline(&self) -> Option<Instant> {
        let covered = self.guests.values().filter(|guest| guest.covered);
        let dead_by = covered.map(|guest| guest.bound.dead_by()).min()?;
        Some(before(dead_by, self.timeout))
    }

    /// The time between feeds. It is short just before `last`, the latest time at which a feed is allowed.
    fn feed_interval(&self, now: Instant, last: Instant) -> Duration {
        match last.since(now) > self.final_period() {
            true => self.timeout / FEEDS_PER_TIMEOUT,
            false => FINAL_FEED_INTERVAL,
        }
    }

    /// Length of the period before the last allowed feed in which the watchdog is fed at the short interval.
    fn final_period(&self) -> Duration {
        self.timeout / (2 * FEEDS_PER_TIMEOUT)
    }
}

fn before(at: Instant, by: Duration) -> Instant {
    let nanos = u64::try_from(by.as_nanos()).unwrap_or(u64::MAX);
    Instant(at.0.saturating_sub(nanos))
}

/// Detects that a killed process has stopped running, from the CPU time, in clock ticks, that it and its virtual
/// processors spend outside the kernel.
///
/// The process may linger without harm while the kernel frees a large guest's memory, or waits for a hung disk. Once a
/// killed process is inside the kernel, it never leaves it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CpuIdleDetector {
    since: Instant,
    ticks: u64,
}

impl CpuIdleDetector {
    /// How long the process must use no CPU time. That is five ticks, at 100 a second; one of them may be counted
    /// late.
    pub const LASTS: Duration = Duration::from_millis(50);

    /// Begins to measure, right after the kill. `ticks`: CPU time outside of the kernel so far, 100 ticks a second.
    pub fn new(now: Instant, ticks: u64) -> Self {
        Self { since: now, ticks }
    }

    /// Measures again; returns whether the process has stopped running.
    pub fn look(&mut self, now: Instant, ticks: u64) -> bool {
        if now.since(self.since) < Self::LASTS {
            return false;
        }
        let stopped = ticks.saturating_sub(self.ticks) <= 1;
        *self = Self::new(now, ticks);
        stopped
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::guests::GuestTiming;

    const GUEST: ProcessId = ProcessId { pid: 7, start: 1 };

    fn at(millis: u64) -> Instant {
        Instant::ZERO.plus(Duration::from_millis(millis))
    }

    fn bound(timing: &Timing, until: Instant) -> Bound {
        let kill_after = GuestTiming::of(timing).kill_after;
        Bound { until, kill_after }
    }

    #[test]
    fn each_timing_leaves_as_much_as_it_can() {
        let timeouts = [Timing::FAST, Timing::DEFAULT, Timing::RELAXED]
            .map(|timing| watchdog_timeout(&timing));
        assert_eq!(timeouts, [None, Some(3), Some(10)]);
    }

    #[test]
    fn alone_a_host_is_never_reset() {
        let mut feeder = Feeder::new(Duration::from_secs(3));
        assert_eq!(feeder.look(at(0)), Step::Nothing);
        feeder.guard(GUEST, bound(&Timing::DEFAULT, Instant::NEVER));
        assert_eq!(feeder.look(at(1)), Step::Nothing);
        feeder.guard(GUEST, bound(&Timing::DEFAULT, at(2_501)));
        assert_eq!(feeder.look(at(1)), Step::Start);
        feeder.guard(GUEST, bound(&Timing::DEFAULT, Instant::NEVER));
        assert_eq!(feeder.look(at(2)), Step::Stop);
        assert_eq!(feeder.next_deadline(at(2)), None);
    }

    #[test]
    fn one_that_cannot_be_stopped_is_tried_again_in_time() {
        let mut feeder = Feeder::new(Duration::from_secs(8));
        feeder.guard(GUEST, bound(&Timing::RELAXED, at(8_001)));
        assert_eq!(feeder.look(at(1)), Step::Start);
        feeder.release(GUEST);
        assert_eq!(feeder.look(at(2)), Step::Stop);
        feeder.note_unstopped(at(2));
        assert!(feeder.is_running());
        assert_eq!(feeder.next_deadline(at(2)), Some(at(1_002)));
        assert_eq!(feeder.look(at(1_002)), Step::Stop);
        assert_eq!(feeder.next_deadline(at(1_002)), None);
    }

    #[test]
    fn between_an_old_lease_and_the_kill_there_is_time_to_hear_of_a_new_one() {
        for timing in [Timing::DEFAULT, Timing::RELAXED] {
            let bound = bound(&timing, at(5_000));
            let taken = at(4_999);
            assert!(bound.may_warden_adopt(taken));
            assert!(bound.kill_at().since(taken) > timing.beacon * 2);
            assert!(!bound.may_warden_adopt(at(5_000)));
        }
    }

    /// For example a guest whose warden was started again when the host was already cut off.
    #[test]
    fn a_guest_that_comes_too_late_starts_nothing() {
        let mut feeder = Feeder::new(Duration::from_secs(3));
        feeder.guard(GUEST, bound(&Timing::DEFAULT, at(1_000)));
        assert_eq!(feeder.look(at(500)), Step::Nothing);
    }

    #[test]
    fn a_killed_process_that_uses_no_time_is_past_running() {
        let mut detector = CpuIdleDetector::new(at(0), 100);
        assert!(!detector.look(at(49), 100), "too early to tell");
        assert!(!detector.look(at(50), 105), "it runs");
        assert!(detector.look(at(100), 106));
    }

    /// A host with a guest: beacons are answered or lost, and from some moment on none is answered.
    #[derive(Clone, Debug)]
    struct Scenario {
        relaxed: bool,
        /// Of each beacon before the cut, whether it was answered.
        answered: Vec<bool>,
        /// How late the host's processes wake up, in milliseconds.
        late: Vec<u64>,
        /// When the host hangs, in milliseconds from the beginning.
        hangs: Option<u64>,
        /// How long it takes to show that the guest is dead, in percent of the time between the kill and the last
        /// moment for it.
        dies_percent: u64,
    }

    fn scenarios() -> impl Strategy<Value = Scenario> {
        (
            any::<bool>(),
            prop::collection::vec(prop::bool::weighted(0.8), 1..40),
            prop::collection::vec(0_u64..100, 1..20),
            prop::option::of(0_u64..20_000),
            0_u64..70,
        )
            .prop_map(|(relaxed, answered, late, hangs, dies_percent)| Scenario {
                relaxed,
                answered,
                late,
                hangs,
                dies_percent,
            })
    }

    struct Outcome {
        /// When the watchdog resets the host.
        reset: Option<Instant>,
        /// When the guest must be dead, by the newest lease.
        dead_by: Instant,
        /// The guest was shown to be dead.
        dead: bool,
    }

    /// Simulates a scenario millisecond by millisecond.
    fn play(scenario: &Scenario) -> Outcome {
        let timing = if scenario.relaxed {
            Timing::RELAXED
        } else {
            Timing::DEFAULT
        };
        let timeout = Duration::from_secs(u64::from(watchdog_timeout(&timing).unwrap()));
        let mut feeder = Feeder::new(timeout);
        let beacon = u64::try_from(timing.beacon.as_millis()).unwrap();
        let mut newest = bound(&timing, at(0).plus(timing.lease));
        feeder.guard(GUEST, newest);
        let (mut fed, mut wakes, mut late) = (None::<Instant>, at(0), scenario.late.iter().cycle());
        let mut dead = false;
        for millis in 0..60_000 {
            let now = at(millis);
            if fed.is_some_and(|fed| now >= fed.plus(timeout)) {
                let (reset, dead_by) = (Some(now), newest.dead_by());
                return Outcome {
                    reset,
                    dead_by,
                    dead,
                };
            }
            if scenario.hangs.is_some_and(|hangs| millis >= hangs) {
                continue;
            }
            if dead && fed.is_none() {
                break;
            }
            let number = usize::try_from(millis / beacon).unwrap();
            let heard = millis % beacon == 0 && scenario.answered.get(number) == Some(&true);
            if heard && now < newest.until {
                newest = bound(&timing, now.plus(timing.lease));
                feeder.guard(GUEST, newest);
                wakes = now;
            }
            let left = newest.dead_by().since(newest.until.plus(newest.kill_after));
            let shown = left * u32::try_from(scenario.dies_percent).unwrap() / 100;
            if now >= newest.until.plus(newest.kill_after + shown) {
                feeder.release(GUEST);
                dead = true;
                wakes = wakes.min(now);
            }
            if now < wakes {
                continue;
            }
            match feeder.look(now) {
                Step::Start | Step::Feed => fed = Some(now),
                Step::Stop => fed = None,
                Step::Nothing => {}
            }
            let late = Duration::from_millis(*late.next().unwrap());
            let next = feeder.next_deadline(now);
            wakes = next.map_or(Instant::NEVER, |next| next.max(at(millis + 1)).plus(late));
        }
        Outcome {
            reset: None,
            dead_by: newest.dead_by(),
            dead,
        }
    }

    proptest! {
        /// A host that hangs while it has a lease is reset before the peer starts the guest.
        #[test]
        fn a_host_that_hangs_is_reset_in_time(scenario in scenarios()) {
            let outcome = play(&scenario);
            match outcome.reset {
                Some(reset) => prop_assert!(!outcome.dead && reset <= outcome.dead_by),
                // A host that hangs from the start never let a guest run.
                None => prop_assert!(outcome.dead || scenario.hangs == Some(0)),
            }
        }

        /// A host that is cut off and ends its guest in time lives on, however late it wakes up.
        #[test]
        fn a_host_that_shows_its_guest_dead_is_not_reset(mut scenario in scenarios()) {
            scenario.hangs = None;
            prop_assert_eq!(play(&scenario).reset, None);
        }
    }
}
