//! The clock and the deadline of the current thread. With a clock of its own, a test of a timeout takes no time.

use std::cell::RefCell;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use replicator::types::Instant;

/// A replacement for the system's clock.
pub trait Clock: Send + Sync {
    /// The current time.
    fn now(&self) -> Instant;

    /// Lets `time` pass, unless an event comes first. `has_come` waits for that event, for the real time that it is
    /// given. It must be called at least once.
    fn pass(&self, time: Duration, has_come: &mut dyn FnMut(Duration) -> bool);
}

/// A clock that jumps to the end of each pause.
#[derive(Debug, Default)]
pub struct SimulatedClock(Mutex<Duration>);

impl SimulatedClock {
    fn elapsed(&self) -> MutexGuard<'_, Duration> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Clock for SimulatedClock {
    fn now(&self) -> Instant {
        Instant::ZERO.plus(*self.elapsed())
    }

    fn pass(&self, time: Duration, has_come: &mut dyn FnMut(Duration) -> bool) {
        if !has_come(Duration::ZERO) {
            *self.elapsed() += time;
        }
    }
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
    #[must_use]
    pub fn inherited() -> Self {
        SCOPE.with_borrow(|scope| scope.deadline)
    }

    /// The remaining time.
    #[must_use]
    pub fn left(self) -> Duration {
        match self {
            Self::NEVER => Duration::MAX,
            Self(end) => end.since(now()),
        }
    }

    /// Whether no time remains.
    #[must_use]
    pub fn is_over(self) -> bool {
        self.left().is_zero()
    }
}

impl From<Deadline> for Duration {
    fn from(deadline: Deadline) -> Self {
        deadline.left()
    }
}

#[derive(Clone)]
struct Scope {
    clock: Option<Arc<dyn Clock>>,
    deadline: Deadline,
}

thread_local! {
    static SCOPE: RefCell<Scope> = const {
        RefCell::new(Scope { clock: None, deadline: Deadline::NEVER })
    };
}

impl Scope {
    fn current() -> Self {
        SCOPE.with_borrow(Self::clone)
    }

    fn enter<T>(self, work: impl FnOnce() -> T) -> T {
        let outer = SCOPE.replace(self);
        let result = work();
        SCOPE.set(outer);
        result
    }
}

/// Runs `work`, all of whose waits together take at most `limit`.
pub fn within<T>(limit: impl Into<Duration>, work: impl FnOnce() -> T) -> T {
    let mut scope = Scope::current();
    scope.deadline = Deadline::after(limit);
    scope.enter(work)
}

/// Runs `work` without the inherited deadline. A guest must be resumed even if the time of its move is over.
pub fn detached<T>(work: impl FnOnce() -> T) -> T {
    let mut scope = Scope::current();
    scope.deadline = Deadline::NEVER;
    scope.enter(work)
}

/// Runs `work` on another clock.
pub fn with_clock<T>(clock: Arc<dyn Clock>, work: impl FnOnce() -> T) -> T {
    let (clock, deadline) = (Some(clock), Deadline::NEVER);
    Scope { clock, deadline }.enter(work)
}

/// Gives `work`, which another thread will run, the clock and the deadline of this one.
pub fn inherit<T>(work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let scope = Scope::current();
    move || scope.enter(work)
}

/// The time on this thread's clock. Never compare it with the times of controller or engine.
#[must_use]
pub fn now() -> Instant {
    if let Some(clock) = Scope::current().clock {
        return clock.now();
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

pub(super) fn block<T>(time: Duration, mut event: impl FnMut(Duration) -> Option<T>) -> Option<T> {
    let Some(clock) = Scope::current().clock else {
        return event(time);
    };
    let mut result = None;
    clock.pass(time, &mut |time| {
        result = result.take().or_else(|| event(time));
        result.is_some()
    });
    result
}
