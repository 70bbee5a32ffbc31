//! The span of time for which a drill cuts this node off from the others.
//!
//! While an [`Isolation`] holds, the controller thread neither sends nor reads datagrams, the shard has no connection
//! with the peer, and no request is passed on. It is nothing but a span of time on this process's clock, so it ends
//! by itself, even if the command, its client or the thread that began it is gone.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use replicator::types::Instant;

/// From when until when this node is cut off from the others.
#[derive(Debug, Default)]
pub struct Isolation {
    /// Read by two threads at every turn; written only while `other` is locked.
    from: AtomicU64,
    until: AtomicU64,
    /// Until when another node is cut off, as it announced. Two at once would leave no majority.
    other: Mutex<Instant>,
}

impl Isolation {
    /// Whether it holds at `now`.
    #[must_use]
    pub fn holds(&self, now: Instant) -> bool {
        now.0 >= self.from.load(Ordering::Acquire) && now.0 < self.until.load(Ordering::Acquire)
    }

    /// When it begins or ends next.
    pub(crate) fn next_change(&self, now: Instant) -> Option<Instant> {
        let times = [&self.from, &self.until].map(|it| Instant(it.load(Ordering::Acquire)));
        times.into_iter().filter(|at| *at > now).min()
    }

    /// When it ends, if it holds or is about to.
    pub(crate) fn until(&self, now: Instant) -> Option<Instant> {
        let until = Instant(self.until.load(Ordering::Acquire));
        (until > now).then_some(until)
    }

    /// Lets it hold for `time` from `from` on. `false`: a drill goes on already, here or on another node.
    pub(crate) fn begin(&self, now: Instant, from: Instant, time: Duration) -> bool {
        let other = self.other.lock().unwrap_or_else(PoisonError::into_inner);
        let free = self.until(now).is_none() && *other <= now;
        if free {
            // In this order: until the new end is stored, the old one is in the past and nothing holds.
            self.from.store(from.0, Ordering::Release);
            self.until.store(from.plus(time).0, Ordering::Release);
        }
        free
    }

    /// Notes that another node is cut off until `until`. `false`: a drill goes on already, here or on another node.
    pub(crate) fn note_other(&self, now: Instant, until: Instant) -> bool {
        let mut other = self.other.lock().unwrap_or_else(PoisonError::into_inner);
        let free = self.until(now).is_none() && *other <= now;
        if free {
            *other = until;
        }
        free
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::ZERO.plus(Duration::from_millis(1000 + millis))
    }

    #[test]
    fn an_isolation_holds_for_its_time_and_ends_by_itself() {
        let isolation = Isolation::default();
        assert!(!isolation.holds(at(0)) && isolation.next_change(at(0)).is_none());
        let time = Duration::from_millis(500);
        assert!(isolation.begin(at(0), at(100), time));
        assert!(!isolation.begin(at(50), at(60), time), "one at a time");
        assert_eq!(isolation.next_change(at(0)), Some(at(100)));
        let held: Vec<u64> = (0..10)
            .filter(|tenth| isolation.holds(at(tenth * 100)))
            .collect();
        assert_eq!(held, [1, 2, 3, 4, 5]);
        assert_eq!(isolation.until(at(300)), Some(at(600)));
        assert!(isolation.begin(at(700), at(700), time) && isolation.holds(at(700)));
    }

    #[test]
    fn no_two_nodes_are_cut_off_at_once() {
        let time = Duration::from_millis(500);
        let told = Isolation::default();
        assert!(told.note_other(at(0), at(500)));
        assert!(!told.note_other(at(100), at(900)), "a third node's");
        assert!(!told.begin(at(100), at(200), time), "its own");
        assert!(told.begin(at(500), at(600), time));
        assert!(!told.note_other(at(550), at(900)), "its own is to come");
    }
}
