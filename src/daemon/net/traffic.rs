//! Tells whether this host's own traffic can explain a delay on the network.
//!
//! A resync or a migration fills the queue of a switch, and the probes of that path come late. On a host that sends next
//! to nothing, the same delay is a fault of the path.

use std::fs;
use std::time::Duration;

use replicator::types::Instant;

/// Fewer TCP segments a second, in both directions together, fill no link of 5 Mbit/s.
const QUIET_SEGMENTS_MAX: u128 = 500;
/// A rate is taken over at least the first time, and says nothing of the present beyond the second.
const SPAN_MIN: Duration = Duration::from_secs(1);
const SPAN_MAX: Duration = Duration::from_secs(3);

/// The last reading of the kernel's counters.
#[derive(Default)]
pub(super) struct Traffic {
    at: Instant,
    segments: Option<u64>,
    is_quiet: bool,
}

impl Traffic {
    /// False as long as the rate is unknown.
    pub(super) fn is_quiet(&mut self, now: Instant) -> bool {
        if now.since(self.at) >= SPAN_MIN {
            self.note(now, read_segments());
        }
        self.is_quiet
    }

    fn note(&mut self, now: Instant, segments: Option<u64>) {
        let span = now.since(self.at);
        let count = segments.and_then(|new| new.checked_sub(self.segments?));
        let is_low = |count| u128::from(count) * 1000 < QUIET_SEGMENTS_MAX * span.as_millis();
        self.is_quiet = span <= SPAN_MAX && count.is_some_and(is_low);
        (self.at, self.segments) = (now, segments);
    }
}

/// The counters include IPv6, and reading them waits for no lock.
fn read_segments() -> Option<u64> {
    let text = fs::read_to_string("/proc/net/snmp").ok()?;
    let mut lines = text.lines().filter(|line| line.starts_with("Tcp:"));
    let columns = lines.next()?.split(' ').zip(lines.next()?.split(' '));
    let value = |wanted| {
        columns
            .clone()
            .find(|(name, _)| *name == wanted)?
            .1
            .parse::<u64>()
            .ok()
    };
    value("InSegs")?.checked_add(value("OutSegs")?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_low_rate_is_quiet() {
        let mut traffic = Traffic::default();
        for (second, segments, is_quiet) in [
            (1, Some(0), false),
            (2, Some(499), true),
            (3, Some(999), false),
            (60, Some(1000), false),
            (62, Some(1900), true),
            (63, Some(7), false),
            (64, None, false),
        ] {
            traffic.note(Instant::ZERO.plus(Duration::from_secs(second)), segments);
            assert_eq!(traffic.is_quiet, is_quiet, "{second}");
        }
    }

    #[test]
    fn the_kernel_counts_a_connection() {
        let before = read_segments().unwrap();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        assert!(read_segments().unwrap() > before);
    }
}
