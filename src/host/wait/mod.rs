//! The one way in which the management layer waits: for a thread, the peer, a disk, libvirt or a guest.
//!
//! Waits nest: `twinadm move` asks the peer, which asks its libvirt. If each level had its own hard-coded timeout, a
//! caller could give up before its callee can answer, and the timeouts could not be scaled for a slow host. So a wait
//! names a [`Timeout`] class, and a caller adds the classes of its callee. A caller that has less time passes its
//! [`Deadline`] down with [`within`], which shortens every wait on that thread. A wait ends in an [`Answer`]: the
//! result, or the reason why it is [`Unknown`].
//!
//! Leases, the fencing of guests, the watchdog and the data path keep their own times, since safety depends on them.

mod answer;
mod clock;
#[cfg(test)]
mod tests;

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

pub use self::answer::{Answer, Unknown};
pub use self::clock::{Deadline, detached, simulated, sleep, within};
pub use twinblk_api::timeout::{SCALE_KEY, Timeout, fixed, scaled, set_scale};

/// The time of `class`, or less if the deadline of this thread comes first.
pub fn time_left(class: Timeout) -> Duration {
    class.get().min(Deadline::inherited().left())
}

/// The limit of a wait that ends only with its result, or by cancellation.
pub const FOREVER: Duration = Duration::MAX;

/// The first pause between two checks. Pauses double, so a short wait ends promptly and a long one costs little.
const INTERVAL_MIN: Duration = Duration::from_millis(5);
const INTERVAL_MAX: Duration = Duration::from_millis(100);

/// One wait. Its condition is checked at least once, and once more when the time is over.
#[must_use]
pub struct Wait<'a> {
    /// The timeout; with [`Self::progress`], the longest time without progress.
    limit: Duration,
    deadline: Deadline,
    interval: Duration,
    interval_max: Duration,
    /// The last value given to [`Self::progress`].
    position: Option<u64>,
    /// Checks that are still made even after the deadline.
    forced_checks_left: usize,
    is_cancelled: Option<Box<dyn FnMut() -> bool + 'a>>,
}

impl<Limit: Into<Duration>> From<Limit> for Wait<'_> {
    fn from(limit: Limit) -> Self {
        Self::new(limit)
    }
}

impl<'a> Wait<'a> {
    /// Begins a wait for a [`Timeout`], a sum of them, a [`Deadline`], or the time that a user has given.
    pub fn new(limit: impl Into<Duration>) -> Self {
        let limit = limit.into().min(Deadline::inherited().left());
        Self {
            limit,
            deadline: Deadline::after(limit),
            interval: INTERVAL_MIN,
            interval_max: INTERVAL_MAX,
            position: None,
            forced_checks_left: 0,
            is_cancelled: None,
        }
    }

    /// Checks less often, up to a second apart, because each check runs a program or asks another node.
    pub fn slow(mut self) -> Self {
        (self.interval, self.interval_max) = (INTERVAL_MAX, 10 * INTERVAL_MAX);
        self
    }

    /// Keeps checking at the shortest interval, because a guest is paused meanwhile, or others compete for the result.
    pub fn fast(mut self) -> Self {
        self.interval_max = INTERVAL_MIN;
        self
    }

    /// Allows `count` more checks after the first, even past the limit. This is for checks that themselves bring the
    /// result about.
    pub fn repeating(mut self, count: usize) -> Self {
        self.forced_checks_left = count;
        self
    }

    /// Calls `is_cancelled` between the checks. It may also report progress to the user.
    pub fn unless(mut self, is_cancelled: impl FnMut() -> bool + 'a) -> Self {
        self.is_cancelled = Some(Box::new(is_cancelled));
        self
    }

    /// Calls `report` between the checks, which tells the user what is awaited.
    pub fn reporting(self, mut report: impl FnMut() + 'a) -> Self {
        self.unless(move || {
            report();
            false
        })
    }

    /// Records how far long work has come. Each new `position` restarts the limit, so only a stall ends the wait.
    pub fn progress(&mut self, position: u64) {
        if self.position.replace(position) != Some(position) {
            self.deadline = Deadline::after(self.limit);
        }
    }

    /// Pauses until the next check, in a loop that has several exits.
    ///
    /// # Errors
    /// If the wait is over.
    pub fn pause(&mut self) -> Result<(), Unknown> {
        self.next_interval().map(sleep)
    }

    /// Calls `check` until it has a result.
    pub fn poll<T>(mut self, mut check: impl FnMut() -> Option<T>) -> Answer<T> {
        loop {
            if let Some(result) = check() {
                return Answer::Known(result);
            }
            if let Err(cause) = self.pause() {
                return Answer::Unknown(cause);
            }
        }
    }

    /// Waits until a condition holds, and returns whether it does.
    pub fn until(self, mut holds: impl FnMut() -> bool) -> bool {
        self.poll(|| holds().then_some(())).is_known()
    }

    /// Repeats `attempt` while it fails with an error that `is_transient`.
    ///
    /// # Errors
    /// The last one of `attempt`.
    pub fn retry<T, E>(
        mut self,
        is_transient: impl Fn(&E) -> bool,
        mut attempt: impl FnMut() -> Result<T, E>,
    ) -> Result<T, E> {
        loop {
            match attempt() {
                Err(error) if is_transient(&error) && self.pause().is_ok() => {}
                result => return result,
            }
        }
    }

    /// Waits for an event. `block` waits for it at most for the time that it is given.
    pub fn on<T>(mut self, mut block: impl FnMut(Duration) -> Option<T>) -> Answer<T> {
        // Without a cancellation to poll, block for the whole remaining time, so that an idle daemon does not wake up.
        if self.is_cancelled.is_none() {
            self.interval_max = FOREVER;
        }
        self.interval = self.interval_max;
        let mut result = block(Duration::ZERO);
        loop {
            if let Some(result) = result {
                return Answer::Known(result);
            }
            match self.next_interval() {
                Ok(interval) => result = clock::block(interval, &mut block),
                Err(cause) => return Answer::Unknown(cause),
            }
        }
    }

    /// Waits for a message of another thread.
    pub fn recv<T>(self, receiver: &Receiver<T>) -> Answer<T> {
        let received = self.on(|time| match receiver.recv_timeout(time) {
            Ok(message) => Some(Answer::Known(message)),
            Err(RecvTimeoutError::Disconnected) => Some(Answer::Unknown(Unknown::Gone)),
            Err(RecvTimeoutError::Timeout) => None,
        });
        received.result().unwrap_or_else(Answer::Unknown)
    }

    /// Calls `check` whenever another thread has `changed` the `state`, until it has a result.
    pub fn watch<S, T>(
        self,
        state: &Mutex<S>,
        changed: &Condvar,
        mut check: impl FnMut(&mut S) -> Option<T>,
    ) -> Answer<T> {
        self.on(|time| {
            let mut result = None;
            let state = state.lock().unwrap_or_else(PoisonError::into_inner);
            drop(changed.wait_timeout_while(state, time, |state| {
                result = check(state);
                result.is_none()
            }));
            result
        })
    }

    /// Decides for every kind of wait whether it continues, and when its next check is due.
    fn next_interval(&mut self) -> Result<Duration, Unknown> {
        if self.is_cancelled.as_mut().is_some_and(|check| check()) {
            return Err(Unknown::Cancelled);
        }
        let interval = self.interval.min(self.deadline.left());
        self.interval = self.interval_max.min(self.interval.saturating_mul(2));
        let is_over = interval.is_zero() && self.forced_checks_left == 0;
        self.forced_checks_left = self.forced_checks_left.saturating_sub(1);
        match (is_over, self.position) {
            (false, _) => Ok(interval),
            (true, None) => Err(Unknown::TimedOut(self.limit)),
            (true, Some(_)) => Err(Unknown::Stalled(self.limit)),
        }
    }
}
