//! Flap damping: a peer whose link keeps failing is not marked as in sync again at once
//! (docs/dev/design.md#views-and-voting).
//!
//! Each time that an in-sync peer falls silent, guest I/O stalls until the Primary has had it removed from the in-sync
//! set. A cable that fails every few seconds would stall guests again and again. A connected peer outside that set
//! still gets every write, but no guest waits for it. So after a few losses its connection must stay up for a while
//! before it is added again.

use core::time::Duration;

use replicator::types::Instant;

/// Losses count together if each comes within this time of the one before.
const LOSSES_WINDOW: Duration = Duration::from_secs(10 * 60);

/// From this many losses on, the peer has to wait.
const LOSSES_MIN: u32 = 3;

/// The first wait, as a multiple of the takeover delay (`grant`). Each further loss doubles it, [`DOUBLINGS_MAX`] times
/// at most: meanwhile the peer cannot take over.
const FIRST_WAIT_GRANTS: u32 = 2;
const DOUBLINGS_MAX: u32 = 3;

/// How often this node has removed the peer because it was unreachable, since the peer's process began.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Losses {
    count: u32,
    last: Instant,
}

impl Losses {
    /// Counts a loss of the peer at `now`.
    pub(super) fn note(&mut self, now: Instant) {
        let earlier = now < self.last.plus(LOSSES_WINDOW);
        self.count = if earlier { self.count } else { 0 }.saturating_add(1);
        self.last = now;
    }

    /// How long a replication connection that began at `since` must stay up; `None`: the peer is added at once.
    pub(super) fn wait(self, since: Instant, grant: Duration) -> Option<Duration> {
        let doublings = self.count.checked_sub(LOSSES_MIN)?.min(DOUBLINGS_MAX);
        let wait = grant * (FIRST_WAIT_GRANTS << doublings);
        (since < self.last.plus(LOSSES_WINDOW)).then_some(wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losses_are_forgotten_after_ten_quiet_minutes() {
        let at = |minutes: u64| Instant::ZERO.plus(Duration::from_secs(minutes * 60));
        let grant = Duration::from_secs(3);
        let mut losses = Losses::default();
        for minutes in [100, 109, 118] {
            losses.note(at(minutes));
        }
        assert_eq!(losses.wait(at(127), grant), Some(2 * grant));
        assert_eq!(losses.wait(at(128), grant), None);
        losses.note(at(128));
        assert_eq!(losses.wait(at(128), grant), None);
    }
}
