//! Tells whether the traffic of this host and its guests can explain a delay on the network.
//!
//! A resync, a migration or a download fills the queue of a switch, and the probes of that path come late. Between
//! hosts that send next to nothing, the same delay is a fault of the path.
//!
//! The prober, which measures the paths to the other nodes, asks [`Traffic::is_quiet`]. The answer comes from the byte
//! counters in `/proc/net/dev`.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use replicator::types::Instant;

/// An interface is quiet below this many bytes a second, in both directions together. That is 5 Mbit/s.
const QUIET_BYTES_MAX: u128 = 625_000;

/// Shortest time over which a rate is measured.
const SPAN_MIN: Duration = Duration::from_secs(1);
/// A rate that was measured over a longer time says nothing about the present, and counts as unknown.
const SPAN_MAX: Duration = Duration::from_secs(3);

/// The last reading of the kernel's counters.
#[derive(Default)]
pub(super) struct Traffic {
    at: Instant,
    /// By interface, what it has received and sent.
    bytes: BTreeMap<String, u64>,
    is_quiet: bool,
}

impl Traffic {
    /// Whether all interfaces except loopback are quiet. `false` as long as the rate is unknown.
    pub(super) fn is_quiet(&mut self, now: Instant) -> bool {
        if now.since(self.at) >= SPAN_MIN {
            // Unlike rtnetlink, this file waits for no lock.
            self.note(
                now,
                &fs::read_to_string("/proc/net/dev").unwrap_or_default(),
            );
        }
        self.is_quiet
    }

    fn note(&mut self, now: Instant, table: &str) {
        let (span, bytes) = (now.since(self.at), bytes_in(table));
        let is_low = |(name, new): (&String, &u64)| {
            let count = self.bytes.get(name).and_then(|old| new.checked_sub(*old));
            count.is_some_and(|bytes| u128::from(bytes) * 1000 < QUIET_BYTES_MAX * span.as_millis())
        };
        let mut links = bytes.iter().filter(|(name, _)| *name != "lo");
        self.is_quiet = span <= SPAN_MAX && !bytes.is_empty() && links.all(is_low);
        (self.at, self.bytes) = (now, bytes);
    }
}

/// Each line has a name, eight counters of what was received, and eight of what was sent. Each eight begin with bytes.
fn bytes_in(table: &str) -> BTreeMap<String, u64> {
    let interfaces = table.lines().filter_map(|line| {
        let (name, counters) = line.split_once(':')?;
        let bytes = counters.split_whitespace().step_by(8);
        let sum = bytes.flat_map(str::parse).fold(0, u64::wrapping_add);
        Some((name.trim().to_owned(), sum))
    });
    interfaces.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_low_rate_on_every_link_is_quiet() {
        let mut traffic = Traffic::default();
        for (second, [received, sent], is_quiet) in [
            (1, [0, 0], false),
            (2, [300_000, 300_000], true),
            (3, [300_000, 925_000], false),
            (4, [925_000, 925_000], false),
            (60, [925_000, 925_000], false),
            (62, [2_000_000, 925_000], true),
            (63, [7, 7], false),
        ] {
            let local = second << 30;
            let table = format!(
                "    lo: {local} 0 0 0 0 0 0 0 {local} 0 0 0 0 0 0 0\n  eth0: 1 0 0 0 0 0 0 0 1 0 0 0 0 0 0 0\n \
                 vnet0: {received} 9 0 0 0 0 0 0 {sent} 9 0 0 0 0 0 0\n"
            );
            traffic.note(Instant::ZERO.plus(Duration::from_secs(second)), &table);
            assert_eq!(traffic.is_quiet, is_quiet, "{second}");
        }
    }

    #[test]
    fn the_kernel_counts_a_connection() {
        let read = || bytes_in(&fs::read_to_string("/proc/net/dev").unwrap())["lo"];
        let before = read();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        assert!(read() > before);
    }
}
