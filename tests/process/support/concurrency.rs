//! Limits how many tests run at a time: the machine may have two cores, and some tests measure time.

use std::sync::{Condvar, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Names of tests that run alone begin with this: they are in `alone/`.
const ALONE: &str = "alone::";

/// How many of the other tests run at the same time: they mostly wait for a disk, or for time to pass.
const AT_ONCE: usize = 5;

static MACHINE: RwLock<()> = RwLock::new(());
static TAKEN: Mutex<usize> = Mutex::new(0);
static GIVEN_BACK: Condvar = Condvar::new();

/// The right to run a cluster, until it is dropped.
pub(crate) struct Turn {
    _use: Use,
}

#[allow(dead_code, reason = "held, and dropped in this order")]
enum Use {
    Alone(RwLockWriteGuard<'static, ()>),
    Shared(RwLockReadGuard<'static, ()>, Place),
}

impl Turn {
    /// Waits until the test on this thread may run.
    pub(crate) fn take() -> Self {
        let thread = std::thread::current();
        let test = thread.name().unwrap_or_default();
        let _use = if test.starts_with(ALONE) {
            Use::Alone(MACHINE.write().unwrap_or_else(PoisonError::into_inner))
        } else {
            // The place first: a test that waits for one then keeps no other test from running alone.
            let place = Place::take();
            let machine = MACHINE.read().unwrap_or_else(PoisonError::into_inner);
            Use::Shared(machine, place)
        };
        Self { _use }
    }
}

struct Place;

impl Place {
    fn take() -> Self {
        let taken = TAKEN.lock().unwrap_or_else(PoisonError::into_inner);
        let mut taken = GIVEN_BACK
            .wait_while(taken, |taken| *taken == AT_ONCE)
            .unwrap_or_else(PoisonError::into_inner);
        *taken += 1;
        Self
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        *TAKEN.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        GIVEN_BACK.notify_one();
    }
}
