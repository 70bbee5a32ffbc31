//! Limits how many tests run at a time: the machine may have two cores, and some tests measure time.

use std::sync::{Condvar, Mutex};

/// Names of tests that run alone begin with this: they are in `alone/`.
const ALONE: &str = "alone::";

/// How many of the other tests run at the same time: they mostly wait for a disk, or for time to pass.
const AT_ONCE: usize = 5;

/// Held by the test that is next, so that one which needs all places is not overtaken.
static NEXT: Mutex<()> = Mutex::new(());
static FREE: Mutex<usize> = Mutex::new(AT_ONCE);
static GIVEN_BACK: Condvar = Condvar::new();

/// The right to run a cluster, until it is dropped. It holds this many places.
pub(crate) struct Turn(usize);

impl Turn {
    /// Waits until the test on this thread may run.
    pub(crate) fn take() -> Self {
        let thread = std::thread::current();
        let test = thread.name().unwrap_or_default();
        let places = if test.starts_with(ALONE) { AT_ONCE } else { 1 };
        let _next = NEXT.lock().unwrap();
        let free = FREE.lock().unwrap();
        *GIVEN_BACK.wait_while(free, |free| *free < places).unwrap() -= places;
        Self(places)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *FREE.lock().unwrap() += self.0;
        GIVEN_BACK.notify_one();
    }
}
