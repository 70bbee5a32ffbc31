//! A peer whose link comes and goes is not added again at once (docs/design.md#views-and-voting).
//!
//! Each time that a peer in sync falls silent, guests wait until it is removed. A peer that the view leaves out gets
//! every write all the same, but nobody waits for it. So after a few losses its connection has to last for a while first.

use core::time::Duration;

use replicator::types::Instant;

/// Losses count together if each comes within this time of the one before.
const LOSSES_WINDOW: Duration = Duration::from_secs(10 * 60);

/// After this many, the peer has to wait.
const LOSSES_MIN: u32 = 3;

/// The first wait, as a multiple of G. Each further loss doubles it, [`DOUBLINGS_MAX`] times at most: meanwhile the peer
/// cannot take over.
const FIRST_WAIT_GRANTS: u32 = 2;
const DOUBLINGS_MAX: u32 = 3;

/// How often this node has gone on without a peer that it no longer reached, since that peer's process began.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Losses {
    count: u32,
    last: Instant,
}

impl Losses {
    pub(super) fn note(&mut self, now: Instant) {
        let earlier = now < self.last.plus(LOSSES_WINDOW);
        self.count = if earlier { self.count } else { 0 }.saturating_add(1);
        self.last = now;
    }

    /// How long a session that began at `since` must last; `None`: the peer is added at once.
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
