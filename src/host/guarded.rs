//! A mutex without poisoning. A panic in one client's thread must not make every later request panic, too.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// A mutex that can still be locked after a thread has panicked while holding it. Use it only for values that such a
/// panic cannot leave inconsistent.
#[derive(Debug, Default)]
pub struct Guarded<T>(Mutex<T>);

impl<T> Guarded<T> {
    pub const fn new(value: T) -> Self {
        Self(Mutex::new(value))
    }

    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
