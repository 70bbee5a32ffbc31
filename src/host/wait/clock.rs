//! The clock and the deadline of the current thread. With a clock of its own, a test of a timeout takes no time.
//!
//! [`within`] sets a thread-local deadline that all waits inside it inherit, so that a caller's timeout bounds its
//! callees without a parameter.

use std::cell::Cell;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use replicator::types::Instant;

thread_local! {
    static DEADLINE: Cell<Deadline> = const { Cell::new(Deadline::NEVER) };
    static SIMULATED_TIME: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// The end of a wait that spans several steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deadline(Instant);

impl Deadline {
    /// A deadline that never comes.
    pub const NEVER: Self = Self(Instant::NEVER);

    /// `limit` from now, or the inherited deadline if that is earlier.
    pub fn after(limit: impl Into<Duration>) -> Self {
        Self(now().plus(limit.into())).min(Self::inherited())
    }

    /// The deadline of the enclosing [`within`].
    pub fn inherited() -> Self {
        DEADLINE.get()
    }

    /// The remaining time.
    pub fn left(self) -> Duration {
        match self {
            Self::NEVER => Duration::MAX,
            Self(end) => end.since(now()),
        }
    }

    /// Whether no time remains.
    pub fn is_over(self) -> bool {
        self.left().is_zero()
    }

    fn enter<T>(self, work: impl FnOnce() -> T) -> T {
        let outer = DEADLINE.replace(self);
        let result = work();
        DEADLINE.set(outer);
        result
    }
}

impl From<Deadline> for Duration {
    fn from(deadline: Deadline) -> Self {
        deadline.left()
    }
}

/// Runs `work`, all of whose waits together take at most `limit`.
pub fn within<T>(limit: impl Into<Duration>, work: impl FnOnce() -> T) -> T {
    Deadline::after(limit).enter(work)
}

/// Runs `work` without the inherited deadline. A guest must be resumed even if the time of its move is over.
pub fn detached<T>(work: impl FnOnce() -> T) -> T {
    Deadline::NEVER.enter(work)
}

/// For tests: runs `work` on a clock that starts at zero, and jumps to the end of each pause of this thread.
pub fn simulated<T>(work: impl FnOnce() -> T) -> T {
    let outer = SIMULATED_TIME.replace(Some(Instant::ZERO));
    let result = work();
    SIMULATED_TIME.set(outer);
    result
}

pub(super) fn now() -> Instant {
    if let Some(time) = SIMULATED_TIME.get() {
        return time;
    }
    let time = clock_gettime(ClockId::CLOCK_MONOTONIC_RAW);
    Instant::ZERO.plus(time.expect("every supported kernel has this clock").into())
}

/// Lets `time` pass, where that is the purpose, as in a rate limit. To await a state, use [`super::Wait`].
#[allow(clippy::disallowed_methods, reason = "the only place that sleeps")]
pub fn sleep(time: Duration) {
    block(time, |time| {
        std::thread::sleep(time);
        None::<()>
    });
}

/// Lets `event` block for at most `time`. On the simulated clock it only polls, and the clock jumps ahead if nothing
/// came.
pub(super) fn block<T>(time: Duration, event: impl FnOnce(Duration) -> Option<T>) -> Option<T> {
    let Some(now) = SIMULATED_TIME.get() else {
        return event(time);
    };
    let result = event(Duration::ZERO);
    if result.is_none() {
        SIMULATED_TIME.set(Some(now.plus(time)));
    }
    result
}
