//! How fast a resync goes when guests come first.
//!
//! The Primary knows how long its guests' writes take. While a resync or a verify runs, it looks back every
//! [`Engine::THROTTLE_WINDOW`]. If the 99th percentile exceeds the target, less is copied; otherwise a little more,
//! until something else is the limit. Small increases and large cuts converge without a model of the disks (TCP's
//! rule, RFC 5681). DRBD's `c-fill-target` controls the fill of the link instead, which says nothing about guests.
//!
//! This suits guests that write now and then. Guests that always write also keep three quarters of the writes
//! that they make without copying ([`rests`]).
//!
//! The side that requests blocks keeps the pace: the Primary in a verify, and the target in a resync, to which
//! the Primary sends it. A pace is advice: no data is less safe without it.
//!
//! The *pace* is the rate limit, and a *window* is one period of measurement. In a *rest* copying nearly stops, to
//! measure guests without it; in a *free* window it has no limit, to measure its own top speed. The *gate* is where
//! guest requests wait for admission.

use core::num::NonZeroU64;
use core::time::Duration;

use self::rests::{Loss, Next, Rests, WindowWrites};
use crate::engine::Engine;
use crate::types::latency::{LATENCY_BUCKETS, latency_bound, latency_bucket};
use crate::types::{BLOCK_LEN, Instant};

mod rests;

/// The limit that guests' writes set for resyncs and verifies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Advice {
    /// Bytes a second; `None`: no limit.
    pub(super) pace: Option<NonZeroU64>,
    /// The write latency of guests that led to this limit (99th percentile).
    pub(super) latency: Duration,
}

impl Advice {
    pub(crate) const NONE: Self = Self {
        pace: None,
        latency: Duration::ZERO,
    };

    /// What the Primary has sent, but never less than the lowest pace.
    pub(super) fn received(pace: Option<NonZeroU64>, latency: Duration) -> Self {
        let floor = NonZeroU64::new(Throttle::FLOOR);
        let pace = pace.max(floor.filter(|_| pace.is_some()));
        Self { pace, latency }
    }
}

/// Latencies of guests' writes, counted by bucket. Older ones weigh less.
#[derive(Clone, Debug)]
struct Latencies {
    weights: [u32; LATENCY_BUCKETS],
}

impl Latencies {
    /// Weight of a new write, large enough to fade in steps.
    const FRESH: u32 = 64;

    const EMPTY: Self = Self {
        weights: [0; LATENCY_BUCKETS],
    };

    fn note(&mut self, latency: Duration) {
        let weight = &mut self.weights[latency_bucket(latency)];
        *weight = weight.saturating_add(Self::FRESH);
    }

    /// Called after each window: every weight loses a quarter.
    fn fade(&mut self) {
        for weight in &mut self.weights {
            *weight = *weight / 4 * 3;
        }
    }

    /// The 99th percentile; `None` without any write.
    fn p99(&self) -> Option<Duration> {
        let total: u64 = self.weights.iter().copied().map(u64::from).sum();
        let mut above = 0;
        let mut rest = self.weights.iter().enumerate().rev();
        rest.find(|(_, weight)| {
            above += u64::from(**weight);
            above * 100 > total
        })
        .map(|(bucket, _)| latency_bound(bucket))
    }
}

/// State of the throttle, which works while `window` is there.
#[derive(Clone, Debug)]
pub(crate) struct Throttle {
    latencies: Latencies,
    window: Option<Window>,
    advice: Advice,
    /// The pace was just reduced. The next window may still show the effect of the old one, so it does not reduce
    /// it again.
    settling: bool,
    /// Grows with each window in which guests were too slow although hardly anything was copied; see `FUTILE_CUT_WEIGHT`.
    futile_cuts: u32,
    /// What the last window copied, in bytes a second.
    rate: u64,
    /// Since when requests wait at the gate because too much is in flight.
    busy_since: Option<Instant>,
    /// Windows in a row without a write.
    quiet: u32,
    /// Write latency of guests that the resync does not cause. `None` while it is not known to exceed the target.
    baseline_latency: Option<Duration>,
    /// What guests that always write achieve without copying.
    rests: Rests,
    /// Copying rate without a limit, in bytes a second. It is measured again now and then, because a volume is
    /// not the same everywhere: one part is zeroes and the next is not.
    free_rate: u64,
}

#[derive(Clone, Copy, Debug)]
struct Window {
    begun: Instant,
    ends: Instant,
    /// Blocks copied or compared before this window.
    moved: u64,
    /// Guests' writes that were answered in this window.
    writes: u32,
    /// The number and latencies of those writes, from which [`rests`] judges the guests' throughput.
    felt: WindowWrites,
    /// Copying has no limit in this window, to measure `free_rate`.
    free: bool,
}

impl Throttle {
    /// The lowest pace in bytes a second, so that a resync always goes on: 1 TiB in a day and a half.
    const FLOOR: u64 = 8 << 20;
    /// Busy guests cannot push copying below 1/4 of the rate that it reaches without a limit. Otherwise a disk
    /// that is slow under mixed load would leave the volume with one copy for days.
    const MIN_RATE_DIVISOR: u64 = 4;
    /// Added to `futile_cuts` for each window in which guests were too slow although copying was near `FLOOR`. A good
    /// window subtracts 1.
    const FUTILE_CUT_WEIGHT: u32 = 16;
    /// From this value of `futile_cuts` on, something other than the resync must be slowing the guests. Reached after
    /// six bad seconds, or after a minute with a bad window every two seconds.
    const FUTILE_CUTS_MAX: u32 = 12 * Self::FUTILE_CUT_WEIGHT;
    /// After more windows than this without a write, there is no guest that could suffer.
    const QUIET: u32 = 2;
    /// The pace grows by 1/`DOUBLE` of itself while no guest writes, by 1/`WALK` far from the target, and by
    /// 1/`CREEP` near it.
    const DOUBLE: u64 = 1;
    const WALK: u64 = 8;
    const CREEP: u64 = 32;

    pub(crate) const fn new() -> Self {
        Self {
            latencies: Latencies::EMPTY,
            window: None,
            advice: Advice::NONE,
            settling: false,
            futile_cuts: 0,
            rate: 0,
            busy_since: None,
            quiet: 0,
            baseline_latency: None,
            rests: Rests::new(),
            free_rate: 0,
        }
    }

    fn is_watching(&self) -> bool {
        self.window.is_some()
    }

    /// The limit that applies now. In a rest its latency is zero, because guests did not cause it.
    pub(super) fn advice(&self) -> Advice {
        match &self.window {
            Some(window) if window.felt.rests => Advice {
                pace: NonZeroU64::new(Self::FLOOR),
                latency: Duration::ZERO,
            },
            Some(window) if window.free => Advice::NONE,
            _ => self.advice,
        }
    }

    fn begin_window(&mut self, now: Instant, moved: u64, next: Next) {
        self.window = Some(Window {
            begun: now,
            ends: now.plus(Engine::THROTTLE_WINDOW),
            moved,
            writes: 0,
            felt: WindowWrites::begin(now, next == Next::Rest),
            free: next == Next::Free,
        });
    }

    /// Counts a guest's write that was answered after `latency`.
    pub(crate) fn note(&mut self, now: Instant, latency: Duration) {
        if let Some(window) = &mut self.window {
            window.writes += 1;
            window.felt.note(now, latency);
            self.latencies.note(latency);
        }
    }

    /// Ends a window and begins the next one. `moved`: blocks copied or compared so far; `waiting`: how long the
    /// oldest write under way has waited. Returns whether the pace has changed.
    pub(super) fn turn(
        &mut self,
        now: Instant,
        target: Duration,
        moved: u64,
        waiting: Duration,
    ) -> bool {
        let Some(window) = self.window else {
            return false;
        };
        let before = self.advice().pace;
        let rate = rate_of(moved.saturating_sub(window.moved), now.since(window.begun));
        let next = if window.felt.rests {
            // A rest is evaluated only by `rests`: hardly anything was copied that could have slowed guests.
            self.forget_latencies();
            self.rests.note_rest(window.felt, now)
        } else if window.free {
            self.forget_latencies();
            self.free_rate = rate;
            Next::Copy
        } else {
            // The window before counts as well: a target that paused for a moment is not slow.
            let rate = rate.max(core::mem::replace(&mut self.rate, rate));
            if self.advice.pace.is_none() {
                self.free_rate = rate;
            }
            let (loss, next) = self.rests.note_copied(window.felt, now);
            self.adapt_pace(&window, rate, target, waiting, loss);
            self.latencies.fade();
            next
        };
        self.begin_window(now, moved, next);
        self.advice().pace != before
    }

    /// Forgets the latencies so far, since copying changes now.
    fn forget_latencies(&mut self) {
        self.settling = false;
        self.latencies = Latencies::EMPTY;
    }

    /// Raises or lowers the pace after a window with copying, by the guests' latency and their `loss` of throughput.
    /// `rate`: what was copied, in bytes a second. `waiting`: the age of the oldest unanswered write.
    fn adapt_pace(
        &mut self,
        window: &Window,
        rate: u64,
        target: Duration,
        waiting: Duration,
        loss: Loss,
    ) {
        // Guests that have stopped writing do not suffer any more.
        let p99 = self.latencies.p99().filter(|_| window.writes > 0);
        let latency = p99.map_or(waiting, |p99| p99.max(waiting));
        let latency_limit = self
            .baseline_latency
            .map_or(target, |baseline| baseline.max(target));
        if latency > Duration::ZERO {
            self.advice.latency = latency;
        }
        let settling = core::mem::take(&mut self.settling);
        if latency > latency_limit {
            if !settling {
                self.slow_down(rate, p99);
            }
            return;
        }
        self.futile_cuts = self.futile_cuts.saturating_sub(1);
        if let (Some(baseline), Some(p99)) = (self.baseline_latency, p99) {
            // The baseline follows better latencies down. It also decays, so that a value from a passing problem is
            // tested again.
            let less = (baseline - baseline / 256).min(with_margin(p99));
            self.baseline_latency = Some(less).filter(|less| *less > target);
        }
        self.quiet = match window.writes {
            0 => self.quiet + 1,
            _ => 0,
        };
        let growth_divisor = match loss {
            Loss::TooMuch(pace_permille) => {
                if !settling {
                    self.slow_down_for_throughput(rate, pace_permille);
                }
                return;
            }
            _ if self.quiet > Self::QUIET => Self::DOUBLE,
            Loss::Little if latency <= latency_limit / 2 => Self::WALK,
            _ => Self::CREEP,
        };
        self.speed_up(rate, growth_divisor);
    }

    /// Like [`Self::turn`], for a window whose latencies say nothing, because no guest is served or writes are
    /// suspended.
    pub(super) fn end_window_without_guests(&mut self, now: Instant, moved: u64) -> bool {
        self.latencies = Latencies::EMPTY;
        self.quiet = Self::QUIET;
        if let Some(window) = &mut self.window {
            window.writes = 0;
            window.felt = WindowWrites::begin(window.begun, window.felt.rests);
        }
        self.turn(now, Duration::MAX, moved, Duration::ZERO)
    }

    /// Cuts the pace to 70 %, because guests' latency is too high. If cuts near the floor keep having no effect, the
    /// resync is not the cause, and the present latency becomes the accepted baseline.
    fn slow_down(&mut self, rate: u64, p99: Option<Duration>) {
        let pace = self.advice.pace.map_or(rate, |pace| pace.get().min(rate));
        if pace <= 2 * Self::FLOOR
            && let Some(p99) = p99
        {
            self.futile_cuts += Self::FUTILE_CUT_WEIGHT;
            if self.futile_cuts >= Self::FUTILE_CUTS_MAX {
                self.futile_cuts = 0;
                self.baseline_latency = Some(with_margin(p99));
            }
        }
        self.reduce_pace_to(pace / 10 * 7);
    }

    /// Busy guests lose too many writes: reduces the pace to about `pace_permille` thousandths.
    fn slow_down_for_throughput(&mut self, rate: u64, pace_permille: u32) {
        let asked = self.advice.pace.map_or(rate, NonZeroU64::get);
        let pace = asked.min(rate);
        let least = self.free_rate / Self::MIN_RATE_DIVISOR;
        if pace > least {
            let less = (pace / 1000).saturating_mul(u64::from(pace_permille));
            // Cut by at least 30 %, but not below `least`.
            self.reduce_pace_to(less.min(pace / 10 * 7).max(least));
        } else if asked < least {
            // Something else slowed guests for a moment and pushed the pace below `least`: it recovers.
            self.set(Some((asked + asked / Self::WALK).min(least)));
        }
    }

    fn reduce_pace_to(&mut self, pace: u64) {
        self.set(Some(pace));
        self.settling = true;
        self.quiet = 0;
        // Only writes from now on show the effect of the new pace.
        self.latencies = Latencies::EMPTY;
    }

    /// Raises the pace by 1/`part` of itself.
    fn speed_up(&mut self, rate: u64, part: u64) {
        let Some(pace) = self.advice.pace.map(NonZeroU64::get) else {
            return;
        };
        let pace = pace.saturating_add((pace / part).max(1));
        // A pace that copying does not come near is no limit, so it is removed. Near the floor this is not known yet.
        let idle = pace > 2 * Self::FLOOR && pace / 2 > rate;
        self.set((!idle).then_some(pace));
    }

    fn set(&mut self, pace: Option<u64>) {
        self.advice.pace = pace.and_then(|pace| NonZeroU64::new(pace.max(Self::FLOOR)));
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.window.map(|window| window.ends)
    }

    /// Since when requests wait at the gate because too much is in flight.
    pub(crate) fn busy_since(&self) -> Option<Instant> {
        self.busy_since
    }

    /// Notes whether requests wait at the gate because too much is in flight.
    pub(crate) fn note_gate(&mut self, now: Instant, busy: bool) {
        let since = self.busy_since.take();
        self.busy_since = since.or(Some(now)).filter(|_| busy);
    }

    /// Nothing is copied any more. Returns whether the throttle has worked until now.
    pub(super) fn stop(&mut self) -> bool {
        let was_watching = self.is_watching();
        if was_watching {
            *self = Self {
                busy_since: self.busy_since,
                ..Self::new()
            };
        }
        was_watching
    }

    /// Whether a window is over at `now`. Begins the first one if there is none.
    pub(super) fn ends_window(&mut self, now: Instant, moved: u64) -> bool {
        match self.window {
            Some(window) => now >= window.ends,
            None => {
                self.begin_window(now, moved, Next::Copy);
                false
            }
        }
    }
}

/// Adds half to a latency, which is two histogram buckets.
fn with_margin(latency: Duration) -> Duration {
    latency.saturating_add(latency / 2)
}

/// Converts blocks in a time to bytes a second.
fn rate_of(blocks: u64, time: Duration) -> u64 {
    let bytes = u128::from(blocks) * u128::from(BLOCK_LEN) * 1_000_000;
    u64::try_from(bytes / time.as_micros().max(1)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
