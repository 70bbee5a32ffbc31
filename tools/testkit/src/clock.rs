//! The only place in the kit that reads a clock or sleeps.

#![allow(clippy::disallowed_methods, reason = "it measures real processes")]

use std::time::{Duration, Instant, UNIX_EPOCH};

pub fn now() -> Instant {
    Instant::now()
}

/// Sleeps between two checks of a state, or two requests.
pub fn pause(duration: Duration) {
    std::thread::sleep(duration);
}

/// A new seed for each run, which `--seed` repeats. Short, so that it can be typed.
pub fn fresh_seed() -> u64 {
    let millis = u64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis());
    crate::Random::new(millis.unwrap_or(0) ^ u64::from(std::process::id()) << 48).below(1_000_000)
}
