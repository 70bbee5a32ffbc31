//! The one way to wait for a state. After [`catch_signals`], every wait ends at Ctrl-C.

use std::sync::{Condvar, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};

use crate::clock::now;
use crate::error::{Result, TestError};

/// The pause between two checks grows from the first of these to the second.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// A check often runs a program, and tests that wait must leave the processors to those that work. So the pause after a
/// slow check is this many times as long as the check, up to [`REST_MAX`].
const REST_PER_CHECK: u32 = 4;
const REST_MAX: Duration = Duration::from_secs(1);

static INTERRUPT: Interrupt = Interrupt(Mutex::new(false), Condvar::new());

/// Whether SIGINT or SIGTERM has arrived.
struct Interrupt(Mutex<bool>, Condvar);

impl Interrupt {
    fn set(&self, is_set: bool) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = is_set;
        self.1.notify_all();
    }

    fn sleep(&self, time: Duration) -> Result<()> {
        let is_set = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self.1.wait_timeout_while(is_set, time, |is_set| !*is_set);
        match *waited.unwrap_or_else(PoisonError::into_inner).0 {
            true => Err(TestError::Interrupted),
            false => Ok(()),
        }
    }
}

/// Catches SIGINT and SIGTERM for the whole process. Must be called before any thread starts: threads inherit the signal
/// mask, which leaves these signals to the thread that waits for them.
pub fn catch_signals() -> Result<()> {
    let signals = SigSet::from_iter([Signal::SIGINT, Signal::SIGTERM]);
    let blocked = signals.thread_block();
    blocked.map_err(|error| TestError::io("blocking signals", error.into()))?;
    INTERRUPT.set(false);
    thread::spawn(move || INTERRUPT.set(signals.wait().is_ok()));
    Ok(())
}

/// Waits for `time`; fails at an interrupt.
pub fn sleep(time: Duration) -> Result<()> {
    INTERRUPT.sleep(time)
}

fn try_poll<T>(limit: Duration, mut check: impl FnMut() -> Result<Option<T>>) -> Result<Option<T>> {
    let begun = now();
    loop {
        let checked = now();
        let found = check()?;
        if found.is_some() || begun.elapsed() >= limit {
            return Ok(found);
        }
        let pause = (begun.elapsed() / 8).clamp(PAUSE_MIN, PAUSE_MAX);
        sleep((checked.elapsed() * REST_PER_CHECK).clamp(pause, REST_MAX))?;
    }
}

/// Calls `check` until it finds something or fails, for at most `limit`.
pub fn wait_for<T>(
    what: &str,
    limit: Duration,
    check: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let what = what.to_owned();
    try_poll(limit, check)?.ok_or(TestError::Waited { what, limit })
}

/// Like [`wait_for`], for a condition.
pub fn wait_until(what: &str, limit: Duration, mut holds: impl FnMut() -> bool) -> Result<()> {
    wait_for(what, limit, || Ok(holds().then_some(())))
}

/// Calls `check` until it finds something; `None` after `limit`.
pub fn poll<T>(limit: Duration, mut check: impl FnMut() -> Option<T>) -> Option<T> {
    try_poll(limit, || Ok(check())).ok()?
}

/// Like [`poll`], for a condition.
pub fn holds_within(limit: Duration, mut holds: impl FnMut() -> bool) -> bool {
    poll(limit, || holds().then_some(())).is_some()
}

/// Repeats `check` until it succeeds; after `limit`, returns its last error.
pub fn eventually<T>(limit: Duration, mut check: impl FnMut() -> Result<T>) -> Result<T> {
    let mut last = TestError::Interrupted;
    poll(limit, || check().map_err(|error| last = error).ok()).ok_or(last)
}

/// Calls `check` every `interval` during `time`, and fails as soon as that does.
pub fn hold(
    time: Duration,
    interval: Duration,
    mut check: impl FnMut() -> Result<()>,
) -> Result<()> {
    let begun = now();
    while begun.elapsed() < time {
        check()?;
        sleep(interval.min(time.saturating_sub(begun.elapsed())))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_ends_with_what_was_found_or_at_its_limit() {
        let mut checks = 0;
        let found = wait_for("three checks", Duration::from_secs(10), || {
            checks += 1;
            Ok((checks == 3).then_some(checks))
        });
        assert!(matches!(found, Ok(3)));
        let never = wait_until("nothing", Duration::ZERO, || false);
        assert!(matches!(never, Err(TestError::Waited { .. })));
    }

    #[test]
    fn an_interrupt_ends_waiting_at_once() {
        let interrupt = Interrupt(Mutex::new(true), Condvar::new());
        let slept = interrupt.sleep(Duration::from_secs(600));
        assert!(matches!(slept, Err(TestError::Interrupted)));
    }
}
