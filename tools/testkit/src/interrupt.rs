//! Waits that end at Ctrl-C.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};

use crate::clock::now;
use crate::error::TestError;

/// How often a state is checked while waiting for it.
const POLL_EVERY: Duration = Duration::from_millis(20);

/// Set once SIGINT or SIGTERM arrived.
#[derive(Clone)]
pub struct Interrupt {
    shared: Arc<(Mutex<bool>, Condvar)>,
}

impl Interrupt {
    /// Catches SIGINT and SIGTERM for the whole process. Must be called before any thread starts: threads
    /// inherit the signal mask, which leaves these signals to the thread that waits for them.
    pub fn on_signals() -> Result<Self, TestError> {
        let mut signals = SigSet::empty();
        signals.add(Signal::SIGINT);
        signals.add(Signal::SIGTERM);
        signals
            .thread_block()
            .map_err(|error| TestError::io("blocking signals", error.into()))?;
        let interrupt = Self::never();
        let shared = Arc::clone(&interrupt.shared);
        thread::spawn(move || {
            // `wait` fails only for an invalid set, which this is not; Ctrl-C would then do nothing.
            if signals.wait().is_ok() {
                *lock(&shared.0) = true;
                shared.1.notify_all();
            }
        });
        Ok(interrupt)
    }

    /// An instance that no signal sets.
    pub fn never() -> Self {
        Self {
            shared: Arc::new((Mutex::new(false), Condvar::new())),
        }
    }

    /// Waits for `time`; fails at an interrupt.
    pub fn wait(&self, time: Duration) -> Result<(), TestError> {
        let (flag, changed) = &*self.shared;
        let (set, _) = changed
            .wait_timeout_while(lock(flag), time, |set| !*set)
            .unwrap_or_else(PoisonError::into_inner);
        if *set {
            Err(TestError::Interrupted)
        } else {
            Ok(())
        }
    }

    /// Calls `look` repeatedly until it finds something, for at most `limit`.
    pub fn wait_for<T>(
        &self,
        what: &str,
        limit: Duration,
        mut look: impl FnMut() -> Result<Option<T>, TestError>,
    ) -> Result<T, TestError> {
        let deadline = now() + limit;
        loop {
            if let Some(found) = look()? {
                return Ok(found);
            }
            if now() >= deadline {
                return Err(TestError::Waited {
                    what: what.to_owned(),
                    limit,
                });
            }
            self.wait(POLL_EVERY)?;
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_ends_with_what_was_found_or_at_its_limit() {
        let interrupt = Interrupt::never();
        let mut looks = 0;
        let found = interrupt.wait_for("three looks", Duration::from_secs(10), || {
            looks += 1;
            Ok((looks == 3).then_some(looks))
        });
        assert!(matches!(found, Ok(3)));
        let never = interrupt.wait_for("nothing", Duration::ZERO, || Ok(None::<()>));
        assert!(matches!(never, Err(TestError::Waited { .. })));
    }

    #[test]
    fn an_interrupt_ends_waiting_at_once() {
        let interrupt = Interrupt::never();
        *lock(&interrupt.shared.0) = true;
        assert!(matches!(
            interrupt.wait(Duration::from_secs(600)),
            Err(TestError::Interrupted)
        ));
    }
}
