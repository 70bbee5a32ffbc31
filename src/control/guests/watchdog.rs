//! Decides when the host's watchdog is fed: the last resort against a guest that runs on where it must not.
//!
//! Once fed, the watchdog lets this host live for another W (its timeout), whatever happens. So it is fed only as long
//! as W ends before the successor may start any guest of this host. A host that hangs is then reset in time without
//! any action, and one that works is reset for a single reason: a guest that must be dead could not be shown to be
//! dead.
//!
//! ```text
//!   fed for the last time │◀──────────── W ────────────▶│ reset, unless every guest is shown to be dead
//!   ──────────────────────┴──── lease ends E ── killed ─┴── E + κ ── the successor starts it
//! ```
//!
//! While no guest depends on a lease, no other node may start one, and the watchdog is stopped.

use core::time::Duration;
use std::collections::BTreeMap;

use replicator::types::Instant;

use super::facts::ProcessId;
use crate::controller::lease::Timing;

/// How many times it is fed within one timeout while leases are renewed.
const MEALS: u32 = 8;

/// Interval of feeding near the last moment in which that is allowed, so that nearly all of W is left after the last
/// time.
const LAST_MEALS: Duration = Duration::from_millis(20);

/// Longest timeout of the watchdog in whole seconds: as long as a fresh lease and κ after it, less two beacon
/// intervals for delays. `None`: leases are too short for any watchdog.
#[must_use]
pub fn watchdog_timeout(timing: &Timing) -> Option<u32> {
    let kappa = timing.lease * 2 / 5;
    let most = (timing.lease + kappa).saturating_sub(timing.beacon * 2);
    u32::try_from(most.as_secs()).ok().filter(|secs| *secs > 0)
}

/// Until when a guest may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bound {
    /// End of the lease; [`Instant::NEVER`] while the node needs none.
    pub until: Instant,
    /// Time from `until` to the kill by its guardian: half of κ.
    pub kill_after: Duration,
}

impl Bound {
    /// When the warden kills the guest, too: a moment after its guardian should have done so.
    #[must_use]
    pub fn kill_at(&self) -> Instant {
        self.until.plus(self.kill_after * 9 / 8)
    }

    /// Whether a warden may begin to answer for the guest. To start one may take as long as a lease, so it may have
    /// missed the newest lease: no guest is killed for the end of an old one. Its guardian knows better.
    #[must_use]
    pub fn can_be_taken_over(&self, now: Instant) -> bool {
        now < self.until
    }

    /// When the guest must be dead: its successor starts later, by either host's clock.
    #[must_use]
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

#[derive(Clone, Copy, Debug)]
struct Ward {
    bound: Bound,
    /// At some moment of this lease, the watchdog's timeout was shorter than the time left until the guest must be
    /// dead: it counts from then on. For a guest that comes too late nothing can be promised, and no host is reset for
    /// it.
    covered: bool,
}

/// Decides when the watchdog is started, fed and stopped.
#[derive(Clone, Debug)]
pub struct Feeder {
    timeout: Duration,
    /// When it was last fed; `None`: it is stopped.
    fed: Option<Instant>,
    wards: BTreeMap<ProcessId, Ward>,
}

impl Feeder {
    /// For a watchdog that is stopped and has this timeout.
    #[must_use]
    pub fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            fed: None,
            wards: BTreeMap::new(),
        }
    }

    /// Sets until when a guest may run, whatever was said before.
    pub fn guard(&mut self, process: ProcessId, bound: Bound) {
        let ward = Ward {
            bound,
            covered: false,
        };
        self.wards.entry(process).or_insert(ward).bound = bound;
    }

    /// Removes a guest that was shown to run no more.
    pub fn release(&mut self, process: ProcessId) {
        self.wards.remove(&process);
    }

    /// Whether the watchdog is counting down.
    #[must_use]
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
        for ward in self.wards.values_mut() {
            let leased = ward.bound.until != Instant::NEVER;
            ward.covered = leased && (ward.covered || end <= ward.bound.dead_by());
        }
        let last_moment = self.last_moment();
        let step = match (self.fed, last_moment) {
            (None, None) => Step::Nothing,
            (Some(_), None) => Step::Stop,
            // A guest has just become covered.
            (None, Some(_)) => Step::Start,
            (Some(fed), Some(last)) if now <= last && now >= fed.plus(self.pause(now, last)) => {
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
    #[must_use]
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let fed = self.fed?;
        let Some(last) = self.last_moment() else {
            return Some(fed.plus(self.timeout / MEALS));
        };
        let near = before(last, self.near());
        let next = fed.plus(self.pause(now, last));
        let next = if now < near { next.min(near) } else { next };
        (now <= last).then_some(next)
    }

    /// Last moment at which the watchdog may be fed, by the leases known now.
    fn last_moment(&self) -> Option<Instant> {
        let covered = self.wards.values().filter(|ward| ward.covered);
        let dead_by = covered.map(|ward| ward.bound.dead_by()).min()?;
        Some(before(dead_by, self.timeout))
    }

    fn pause(&self, now: Instant, last: Instant) -> Duration {
        match last.since(now) > self.near() {
            true => self.timeout / MEALS,
            false => LAST_MEALS,
        }
    }

    fn near(&self) -> Duration {
        self.timeout / (2 * MEALS)
    }
}

fn before(at: Instant, by: Duration) -> Instant {
    let nanos = u64::try_from(by.as_nanos()).unwrap_or(u64::MAX);
    Instant(at.0.saturating_sub(nanos))
}

/// Shows whether a killed process has stopped running: by the CPU time, in clock ticks, that it and its virtual
/// processors spend outside of the kernel.
///
/// The process may remain for long without harm: while the kernel frees a large guest's memory, or while it waits for
/// a disk that hangs. Once it is within the kernel, a killed process never leaves it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stillness {
    since: Instant,
    ticks: u64,
}

impl Stillness {
    /// How long the process must use no CPU time. That is five ticks, at 100 a second; one of them may be counted
    /// late.
    pub const LASTS: Duration = Duration::from_millis(50);

    /// Begins to measure, right after the kill. `ticks`: CPU time outside of the kernel so far, 100 ticks a second.
    #[must_use]
    pub fn new(now: Instant, ticks: u64) -> Self {
        Self { since: now, ticks }
    }

    /// Measures again; returns whether the process has stopped running.
    pub fn look(&mut self, now: Instant, ticks: u64) -> bool {
        if now.since(self.since) < Self::LASTS {
            return false;
        }
        let still = ticks.saturating_sub(self.ticks) <= 1;
        *self = Self::new(now, ticks);
        still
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
        let timeouts =
            [Timing::FAST, Timing::DEFAULT, Timing::RELAXED].map(|it| watchdog_timeout(&it));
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
            assert!(bound.can_be_taken_over(taken));
            assert!(bound.kill_at().since(taken) > timing.beacon * 2);
            assert!(!bound.can_be_taken_over(at(5_000)));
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
        let mut still = Stillness::new(at(0), 100);
        assert!(!still.look(at(49), 100), "too early to tell");
        assert!(!still.look(at(50), 105), "it runs");
        assert!(still.look(at(100), 106));
    }

    /// A host with a guest: beacons are answered or lost, and from some moment on none is answered.
    #[derive(Clone, Debug)]
    struct Story {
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

    fn stories() -> impl Strategy<Value = Story> {
        (
            any::<bool>(),
            prop::collection::vec(prop::bool::weighted(0.8), 1..40),
            prop::collection::vec(0_u64..100, 1..20),
            prop::option::of(0_u64..20_000),
            0_u64..70,
        )
            .prop_map(|(relaxed, answered, late, hangs, dies_percent)| Story {
                relaxed,
                answered,
                late,
                hangs,
                dies_percent,
            })
    }

    struct Ending {
        /// When the watchdog resets the host.
        reset: Option<Instant>,
        /// When the guest must be dead, by the newest lease.
        dead_by: Instant,
        /// The guest was shown to be dead.
        dead: bool,
    }

    /// Plays a story millisecond by millisecond.
    fn play(story: &Story) -> Ending {
        let timing = if story.relaxed {
            Timing::RELAXED
        } else {
            Timing::DEFAULT
        };
        let timeout = Duration::from_secs(u64::from(watchdog_timeout(&timing).unwrap()));
        let mut feeder = Feeder::new(timeout);
        let beacon = u64::try_from(timing.beacon.as_millis()).unwrap();
        let mut newest = bound(&timing, at(0).plus(timing.lease));
        feeder.guard(GUEST, newest);
        let (mut fed, mut wakes, mut late) = (None::<Instant>, at(0), story.late.iter().cycle());
        let mut dead = false;
        for millis in 0..60_000 {
            let now = at(millis);
            if fed.is_some_and(|fed| now >= fed.plus(timeout)) {
                let (reset, dead_by) = (Some(now), newest.dead_by());
                return Ending {
                    reset,
                    dead_by,
                    dead,
                };
            }
            if story.hangs.is_some_and(|hangs| millis >= hangs) {
                continue;
            }
            if dead && fed.is_none() {
                break;
            }
            let number = usize::try_from(millis / beacon).unwrap();
            let heard = millis % beacon == 0 && story.answered.get(number) == Some(&true);
            if heard && now < newest.until {
                newest = bound(&timing, now.plus(timing.lease));
                feeder.guard(GUEST, newest);
                wakes = now;
            }
            let left = newest.dead_by().since(newest.until.plus(newest.kill_after));
            let shown = left * u32::try_from(story.dies_percent).unwrap() / 100;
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
        Ending {
            reset: None,
            dead_by: newest.dead_by(),
            dead,
        }
    }

    proptest! {
        /// Whenever a host hangs that had a lease, it is reset before its successor starts the guest.
        #[test]
        fn a_host_that_hangs_is_reset_in_time(story in stories()) {
            let ending = play(&story);
            match ending.reset {
                Some(reset) => prop_assert!(!ending.dead && reset <= ending.dead_by),
                // A host that hangs from the start never let a guest run.
                None => prop_assert!(ending.dead || story.hangs == Some(0)),
            }
        }

        /// A host that is cut off and ends its guest in time lives on, however late it wakes up.
        #[test]
        fn a_host_that_shows_its_guest_dead_is_not_reset(mut story in stories()) {
            story.hangs = None;
            prop_assert_eq!(play(&story).reset, None);
        }
    }
}
