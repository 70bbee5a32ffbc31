//! Limits how many connections a listener serves at a time, and how soon it accepts again after a failure.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Pause after an accept failed because no descriptor was left: the listener stays readable.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The right to be one of a limited number of connections, given back when dropped.
pub struct ConnectionPermit(Arc<AtomicUsize>);

impl ConnectionPermit {
    /// Takes a permit, unless `taken` has reached `max`.
    pub fn take(taken: &Arc<AtomicUsize>, max: usize) -> Option<Self> {
        let permit = Self(Arc::clone(taken));
        // Dropping `permit` gives the count back when there was no room.
        (taken.fetch_add(1, Ordering::AcqRel) < max).then_some(permit)
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}
