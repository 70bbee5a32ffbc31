//! A mutex without poisoning. A panic in one client's thread must not make every later request panic, too.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// A value that stays consistent if a thread panics.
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
