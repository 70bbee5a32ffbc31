//! How long the guest goes without an acknowledged write, on the clock of the machine that runs the test.

use std::time::Duration;

use anyhow::Result;
use xtask::report::now;
use xtask::run;

use super::lab::Lab;

const RESOLUTION: Duration = Duration::from_millis(50);

/// Longer pauses are printed with their time, which the logs of the machines can explain.
const NOTABLE: Duration = Duration::from_secs(1);

/// Does `action`, and measures the longest pause meanwhile.
pub(super) fn longest_pause<T: Send>(
    lab: &Lab,
    action: impl FnOnce() -> Result<T> + Send,
) -> Result<(T, Duration)> {
    std::thread::scope(|scope| {
        let (begun, action) = (now(), scope.spawn(action));
        let (mut known, mut since, mut longest) = (0, now(), Duration::ZERO);
        while !action.is_finished() {
            std::thread::park_timeout(RESOLUTION);
            longest = longest.max(since.elapsed());
            let writes = lab.journal_len()?;
            if writes != known {
                if since.elapsed() > NOTABLE {
                    println!(
                        "a pause of {:.1?} began after {:.0?}",
                        since.elapsed(),
                        since - begun
                    );
                }
                (known, since) = (writes, now());
            }
        }
        Ok((run::join(action)?, longest))
    })
}
