//! Measures how much write throughput busy guests lose to a resync, for the resync's throttle.
//!
//! A latency target is not enough on fast disks, where a write takes a hundredth of it: a guest that writes one block
//! after the other could lose nearly all of its throughput before a single write counts as slow. The throttle works in
//! *windows* of 250 ms. Now and then copying *rests* for one window, which gives a baseline of the guests' writes
//! without it. Windows with copying are compared with that baseline, and the throttle lowers the resync's rate (its
//! *pace*) if guests lose more than a quarter.

use core::time::Duration;

use crate::engine::Engine;
use crate::types::Instant;

/// Guests' writes in a period: their number, the sum of their latencies (`waited`), and the length of the period
/// (`time`).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Load {
    writes: u32,
    waited: Duration,
    time: Duration,
}

impl Load {
    /// Fewer writes than this say nothing.
    const FEW: u32 = 8;

    fn mean(&self) -> Duration {
        self.waited / self.writes.max(1)
    }

    /// Whether guests were waiting for writes at least half of the time. Such guests write less if their writes
    /// take longer.
    fn is_busy(&self) -> bool {
        self.writes >= Self::FEW && self.waited * 2 >= self.time
    }

    /// Whether throughput is more than 1/`parts` below that of `baseline`, and the mean latency is higher to match. A
    /// guest that merely has less to write loses nothing.
    fn lacks(&self, parts: u32, baseline: &Self) -> bool {
        let left = parts - 1;
        let writes = |load: &Self, time: Duration| time.as_micros() * u128::from(load.writes);
        let fewer = writes(self, baseline.time) * u128::from(parts)
            < writes(baseline, self.time) * u128::from(left);
        fewer && self.mean() * left > baseline.mean() * parts
    }
}

/// The guests' writes in one window.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WindowWrites {
    begun: Instant,
    /// Copying rests: hardly anything is copied in this window.
    pub(super) rests: bool,
    load: Load,
}

impl WindowWrites {
    /// Time after which copying that was requested before a rest has ended. Only writes that begin later are measured.
    const SETTLED: Duration = Duration::from_millis(60);

    pub(super) fn begin(now: Instant, rests: bool) -> Self {
        Self {
            begun: now,
            rests,
            load: Load::default(),
        }
    }

    pub(super) fn note(&mut self, now: Instant, latency: Duration) {
        if !self.rests || now.since(self.begun) >= latency.saturating_add(Self::SETTLED) {
            self.load.writes += 1;
            self.load.waited = self.load.waited.saturating_add(latency);
        }
    }

    fn end(self, now: Instant) -> Load {
        let settling = if self.rests {
            Self::SETTLED
        } else {
            Duration::ZERO
        };
        Load {
            time: now.since(self.begun).saturating_sub(settling),
            ..self.load
        }
    }
}

/// What busy guests lose by copying.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    /// Hardly anything.
    Little,
    /// Nearly as much as they may lose.
    Near,
    /// Too much. With this many thousandths of the pace it would be bearable, if the loss grows with the pace.
    TooMuch(u32),
}

/// Purpose of the next window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Copy,
    /// Copying rests, to see what guests write without it.
    Rest,
    /// Copying has no limit, to see how fast it can be.
    Free,
}

/// What guests write without copying, and when to measure it again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rests {
    /// Guests' writes in the last rest; `None`: too few to say anything.
    baseline: Option<Load>,
    /// Windows since the last rest.
    since: u32,
    /// Rests so far, modulo [`Self::UNTIL_FREE`].
    rest_count: u32,
}

impl Rests {
    /// Windows from one rest to the next: 4 s, which costs a resync 6 %.
    const EVERY: u32 = 16;
    /// Guests may lose 1/4 of their throughput.
    const BEARABLE: u32 = 4;
    /// After this many rests one window has no limit. That happens every half minute, in fewer than 1 of 100
    /// windows, so the 99th percentile of guests' writes does not show it.
    const UNTIL_FREE: u32 = 8;
    /// A loss of more than 1/8 counts as [`Loss::Near`].
    const NEAR: u32 = 8;

    pub(super) const fn new() -> Self {
        // The first rest follows the first window with a busy guest: a resync that ends before needs none.
        Self {
            baseline: None,
            since: Self::EVERY,
            rest_count: 0,
        }
    }

    /// A rest has ended. Returns the purpose of the next window.
    pub(super) fn note_rest(&mut self, felt: WindowWrites, now: Instant) -> Next {
        self.baseline = Some(felt.end(now)).filter(|load| load.writes >= Load::FEW);
        self.since = 0;
        self.rest_count = (self.rest_count + 1) % Self::UNTIL_FREE;
        match self.rest_count {
            0 => Next::Free,
            _ => Next::Copy,
        }
    }

    /// A window with copying has ended. Returns what it cost guests, and the purpose of the next window.
    pub(super) fn note_copied(&mut self, felt: WindowWrites, now: Instant) -> (Loss, Next) {
        let load = felt.end(now);
        self.since = self.since.saturating_add(1);
        if self.since > 2 * Self::EVERY {
            // No guest was busy for a long time: the last measurement says nothing about guests now.
            self.baseline = None;
        }
        match load.is_busy() {
            true if self.since >= Self::EVERY => (self.loss(&load), Next::Rest),
            true => (self.loss(&load), Next::Copy),
            false => (Loss::Little, Next::Copy),
        }
    }

    fn loss(&self, load: &Load) -> Loss {
        let Some(baseline) = self.baseline else {
            return Loss::Little;
        };
        if load.lacks(Self::BEARABLE, &baseline) {
            // Assume that the added latency is proportional to the pace. Losing a quarter of the writes means a third
            // more latency, so the pace is scaled by the allowed addition over the measured one.
            let more = load
                .mean()
                .saturating_sub(baseline.mean())
                .as_nanos()
                .max(1);
            let bearable = baseline.mean().as_nanos() / u128::from(Self::BEARABLE - 1);
            Loss::TooMuch(u32::try_from(bearable * 1000 / more).unwrap_or(1000))
        } else if load.lacks(Self::NEAR, &baseline) {
            Loss::Near
        } else {
            Loss::Little
        }
    }
}

const _: () = assert!(
    WindowWrites::SETTLED.as_millis() * 4 < Engine::THROTTLE_WINDOW.as_millis(),
    "most of a rest counts"
);
