//! The state of another process, and when it started.

use std::time::Duration;

pub use twinblk_host::procfs::ProcessStat;

/// USER_HZ: clock ticks per second in `/proc`, the same in every kernel that Debian builds.
const TICKS_PER_SECOND: u64 = 100;

/// When a process began, as time since the machine booted. `None` if it is gone or not visible.
pub fn process_began(pid: i32) -> Option<Duration> {
    let ticks = ProcessStat::of(pid).ok()?.start;
    Some(Duration::from_millis(
        ticks.checked_mul(1000 / TICKS_PER_SECOND)?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_known_when_a_process_began() {
        let now = replicator::io::clock::since_boot();
        let own = process_began(std::process::id().cast_signed()).unwrap();
        assert!(
            own <= now && now - own < Duration::from_secs(3600),
            "{own:?} {now:?}"
        );
        assert!(process_began(1).unwrap() <= own);
        assert_eq!(process_began(i32::MAX), None);
    }
}
