//! Polling with a deadline.

use std::time::Duration;

use anyhow::{Result, bail};
use xtask::report::now;

/// The limit for anything that a machine does. It only ends a run that hangs, so it allows for a loaded host.
pub(super) const TIMEOUT: Duration = Duration::from_secs(420);

/// The same for UEFI firmware, which boots under two emulators.
pub(super) const FIRMWARE_TIMEOUT: Duration = Duration::from_secs(1200);

const INTERVAL: Duration = Duration::from_millis(200);

/// Calls `poll` until it returns a value. `what` completes "waiting until".
pub(super) fn until<T>(what: &str, poll: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    within(TIMEOUT, what, poll)
}

pub(super) fn within<T>(
    timeout: Duration,
    what: &str,
    mut poll: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let deadline = now() + timeout;
    loop {
        let begun = now();
        if let Some(value) = poll()? {
            return Ok(value);
        }
        if now() >= deadline {
            bail!("timed out waiting until {what}");
        }
        // A poll that runs a program in a machine takes at most half of that machine's only processor.
        std::thread::park_timeout(begun.elapsed().clamp(INTERVAL, 10 * INTERVAL));
    }
}
