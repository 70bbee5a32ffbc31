//! The only place in the tools that reads a clock. Waits are in [`twinblk_host::wait`].

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// How often a state is checked while waiting for it.
pub(crate) const POLL: Duration = Duration::from_millis(100);

/// Now, on the monotonic clock.
#[allow(
    clippy::disallowed_methods,
    reason = "measurements, and the demo's stop-watch"
)]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Milliseconds since 1970-01-01 UTC.
#[allow(clippy::disallowed_methods, reason = "time stamps for people")]
pub(crate) fn unix_millis() -> u64 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
