//! Decides whether a host that shuts down should wait for resyncs, so that it can move its guests to the peer.
//!
//! For example, on patch day the peer has just rebooted, and still lacks some writes. A guest cannot move until the
//! resync of its disks has ended, and would otherwise stay down until this host is back. But systemd allows the
//! shutdown only limited time, and guests that do not move need some of it to shut down. So the host waits only while
//! [`may_end_within`] holds for the time that is left.

use core::time::Duration;

/// The resync backlog of one resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backlog {
    /// The resource's guest is waiting to move to the peer.
    pub is_awaited: bool,
    /// The number of blocks that the peer still lacks.
    pub blocks: u64,
    /// The rate of its resync; 0 if that has not begun, waits for another one, or is not measured yet.
    pub blocks_per_second: u64,
}

/// Whether the resync of any awaited resource may end within `time`, at the combined rate of all resyncs. `true` if a
/// resource is awaited and no rate is known yet.
pub fn may_end_within(backlogs: &[Backlog], time: Duration) -> bool {
    let is_moving = |backlog: &&Backlog| backlog.blocks_per_second > 0;
    let moving = || backlogs.iter().filter(is_moving);
    let rate: u64 = moving().map(|backlog| backlog.blocks_per_second).sum();
    // A resync that waits gets its turn when the first of the others has ended.
    let until_turn = moving().map(|backlog| backlog.blocks).min().unwrap_or(0);
    let mut awaited = backlogs.iter().filter(|backlog| backlog.is_awaited);
    awaited.any(|backlog| {
        let blocks = match backlog.blocks_per_second {
            0 => backlog.blocks.saturating_add(until_turn),
            _ => backlog.blocks,
        };
        (blocks.checked_div(rate)).is_none_or(|seconds| seconds <= time.as_secs())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_waits_for_whatever_may_end_in_time() {
        for (backlogs, is_worth_waiting) in [
            (&[(true, 600, 10)][..], true),
            (&[(true, 610, 10)], false),
            (&[(true, 9000, 0)], true),
            (&[(false, 10, 10)], false),
            (&[(true, 9000, 5), (true, 100, 5)], true),
            (&[(false, 500, 10), (true, 100, 0)], true),
            (&[(false, 9000, 10), (true, 100, 0)], false),
        ] {
            let all = backlogs.iter();
            let all = Vec::from_iter(all.map(|&(is_awaited, blocks, blocks_per_second)| Backlog {
                is_awaited,
                blocks,
                blocks_per_second,
            }));
            assert_eq!(
                may_end_within(&all, Duration::from_secs(60)),
                is_worth_waiting,
                "{backlogs:?}"
            );
        }
    }
}
