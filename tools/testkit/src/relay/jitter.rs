//! Delays at random. A datagram that waits holds up no other one, so they overtake each other.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::Random;

/// The delays of one direction, and the datagrams that are on their way in it.
pub(super) struct Jitter {
    random: Random,
    /// By the time at which each arrives, and its number.
    on_way: BTreeMap<(Instant, u64), Vec<u8>>,
    count: u64,
}

impl Jitter {
    /// Directions with different ports get different delays.
    pub(super) fn new(port: u16) -> Self {
        Self {
            random: Random::new(port.into()),
            on_way: BTreeMap::new(),
            count: 0,
        }
    }

    /// A delay of up to `max`, each as likely as the others.
    pub(super) fn draw(&mut self, max: Duration) -> Duration {
        let micros = u32::try_from(max.as_micros()).unwrap_or(u32::MAX);
        Duration::from_micros(self.random.below(u64::from(micros) + 1))
    }

    /// Keeps a datagram for up to `max`.
    pub(super) fn hold(&mut self, datagram: &[u8], now: Instant, max: Duration) {
        self.count += 1;
        let due = now + self.draw(max);
        self.on_way.insert((due, self.count), datagram.to_vec());
    }

    /// The next datagram whose time has come.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<Vec<u8>> {
        let first = self.on_way.first_entry()?;
        (first.key().0 <= now).then(|| first.remove())
    }

    /// The time until the next datagram arrives; `None` if there is none.
    pub(super) fn next_due(&self, now: Instant) -> Option<Duration> {
        let (due, _) = self.on_way.keys().next()?;
        Some(due.saturating_duration_since(now))
    }
}
