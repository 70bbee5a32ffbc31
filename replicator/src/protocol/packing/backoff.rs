//! Decides when compression pays. On a link of 10 Gbit/s it would be the bottleneck, and on an encrypted disk it would
//! only cost CPU time.
//!
//! | rule | measured by |
//! |---|---|
//! | Compress only while earlier bytes wait for the link, so that the link never waits for the processor. | the socket's backlog |
//! | Do not compress for a link that is fast anyway. | the bytes sent |
//! | Try less often while the data do not shrink. | the latest pieces |
//!
//! By the first rule a slow or busy processor compresses as many pieces as it has time for, and sends the others raw.
//!
//! Payloads are compressed in *pieces* of up to 64 KiB, a few in each *round* of the event loop. The *backlog* is the
//! number of earlier bytes that still wait for the link on this host.

use core::time::Duration;

use crate::types::{Compression, Instant};

/// Least backlog in bytes that a round of compression needs: 0.25 ms of a link of 1 Gbit/s.
const BACKLOG_MIN: usize = 32 << 10;
/// Most backlog in bytes that it ever needs.
const BACKLOG_MAX: usize = 4 << 20;
/// With less backlog in bytes, the link has run dry.
const BACKLOG_DRY: usize = 4 << 10;
/// The needed backlog shrinks by this fraction (1/256) in each round, and doubles when the link runs dry. So at worst
/// the link runs dry in one round of about 180.
const BACKLOG_DECAY_PARTS: usize = 256;

/// Bytes over which the link's rate is measured: far more than a socket takes at once.
const SAMPLE_LEN: u64 = 32 << 20;
/// A link counts as fast if it sends [`SAMPLE_LEN`] bytes in less than this time.
const SAMPLE_TIME_FAST: Duration =
    Duration::from_micros(SAMPLE_LEN * 1_000_000 / Compression::LINK_RATE_MAX);
/// For how long one fast sample counts.
const FAST_FOR: Duration = Duration::from_secs(60);

/// This many pieces in a row may fail to shrink before any is skipped, since a filesystem has compressed files among
/// the others.
const MISSES_FREE: u32 = 4;
/// Most pieces between two tries: 2 MiB.
const SKIPS_MAX: u32 = 32;

/// What one link has shown of itself and of its data.
#[derive(Clone, Debug)]
pub(super) struct Backoff {
    /// Backlog in bytes that is expected to outlast a round of compression.
    backlog_needed: usize,
    /// When the present measurement of the link's rate began. `sample_len` bytes have been sent since.
    sample_start: Instant,
    sample_len: u64,
    fast_until: Instant,
    /// Tries in a row that saved too little.
    misses: u32,
    /// Pieces to send raw before the next try.
    skips: u32,
}

impl Default for Backoff {
    fn default() -> Self {
        Self {
            backlog_needed: BACKLOG_MIN,
            sample_start: Instant::ZERO,
            sample_len: 0,
            fast_until: Instant::ZERO,
            misses: 0,
            skips: 0,
        }
    }
}

impl Backoff {
    pub(super) fn is_link_fast(&self, now: Instant) -> bool {
        now < self.fast_until
    }

    /// The socket has taken `len` more bytes.
    pub(super) fn note_sent(&mut self, now: Instant, len: usize) {
        self.sample_len += len as u64;
        if self.sample_len < SAMPLE_LEN {
            return;
        }
        if now.since(self.sample_start) < SAMPLE_TIME_FAST {
            self.fast_until = now.plus(FAST_FOR);
        }
        (self.sample_start, self.sample_len) = (now, 0);
    }

    /// Begins a round, and returns whether it may compress: whether the `backlog` bytes are expected to keep the link
    /// busy for as long as the compression takes.
    pub(super) fn begin_round(&mut self, backlog: usize) -> bool {
        let needed = self.backlog_needed;
        self.backlog_needed = BACKLOG_MIN.max(needed - needed / BACKLOG_DECAY_PARTS);
        backlog >= needed
    }

    /// Ends a round that has compressed. `backlog` is what remains of the bytes that were queued before it. If they
    /// have nearly run out, the link may have waited for the compressor, so later rounds need twice the backlog.
    pub(super) fn end_round(&mut self, backlog: usize) {
        if backlog < BACKLOG_DRY {
            self.backlog_needed = BACKLOG_MAX.min(2 * self.backlog_needed);
        }
    }

    /// Whether to try the next piece.
    pub(super) fn begin_piece(&mut self) -> bool {
        let is_due = self.skips == 0;
        self.skips = self.skips.saturating_sub(1);
        is_due
    }

    /// Records whether compression has shrunk a piece. Each failure in a row beyond [`MISSES_FREE`] makes one more
    /// piece go out raw before the next try.
    pub(super) fn end_piece(&mut self, has_shrunk: bool) {
        self.misses = match has_shrunk {
            true => 0,
            false => self.misses.saturating_add(1),
        };
        self.skips = self.misses.saturating_sub(MISSES_FREE).min(SKIPS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND: u64 = 128 << 10;
    const GIGABIT: u64 = 119_000_000;

    /// A sender with endless data that LZ4 halves, before a link of `link_rate`. Rates are in bytes a second. Returns
    /// its throughput in percent of the link's rate, and the percentage of rounds that it has compressed.
    fn stream(link_rate: u64, compression_rate: u64) -> (u64, u64) {
        const ROUNDS: u64 = 20_000;
        const SOCKET_LEN: u64 = 4 << 20;
        let nanos = |len: u64, rate: u64| len * 1_000_000_000 / rate;
        let mut backoff = Backoff::default();
        // The link has sent everything at `idle_at`.
        let (mut now, mut idle_at, mut compressed) = (0_u64, 0_u64, 0);
        for _ in 0..ROUNDS {
            let backlog = |now: u64| {
                let len = idle_at.saturating_sub(now) * link_rate / 1_000_000_000;
                usize::try_from(len).unwrap()
            };
            let mut len = ROUND;
            if !backoff.is_link_fast(Instant(now)) && backoff.begin_round(backlog(now)) {
                now += nanos(ROUND, compression_rate);
                backoff.end_round(backlog(now));
                (len, compressed) = (ROUND / 2, compressed + 1);
            }
            idle_at = idle_at.max(now) + nanos(len, link_rate);
            now = now.max(idle_at.saturating_sub(nanos(SOCKET_LEN, link_rate)));
            backoff.note_sent(Instant(now), usize::try_from(len).unwrap());
        }
        let throughput = 100 * nanos(ROUNDS * ROUND, link_rate) / idle_at;
        (throughput, 100 * compressed / ROUNDS)
    }

    #[test]
    fn a_slow_link_carries_twice_its_rate() {
        for link_rate in [GIGABIT / 10, GIGABIT] {
            let (throughput, _) = stream(link_rate, 300_000_000);
            assert!(throughput >= 198, "{throughput} at {link_rate}");
        }
    }

    #[test]
    fn a_slow_processor_compresses_what_it_can_and_never_slows_the_link() {
        for (compression_rate, least) in [(GIGABIT / 10, 99), (GIGABIT / 2, 120), (GIGABIT, 145)] {
            let (throughput, _) = stream(GIGABIT, compression_rate);
            assert!(throughput >= least, "{throughput} at {compression_rate}");
        }
    }

    #[test]
    fn a_fast_link_is_left_alone() {
        let (throughput, compressed) = stream(10 * GIGABIT, 300_000_000);
        assert!(throughput >= 99, "{throughput}");
        assert_eq!(compressed, 0);
    }

    #[test]
    fn a_link_counts_as_fast_for_a_minute() {
        let mut backoff = Backoff::default();
        let at = |millis| Instant::ZERO.plus(Duration::from_millis(millis));
        // 2.5 and 10 Gbit/s.
        for (millis, is_fast) in [(1_000, false), (1_113, false), (1_141, true)] {
            backoff.note_sent(at(millis), 32 << 20);
            assert_eq!(backoff.is_link_fast(at(millis)), is_fast, "{millis}");
        }
        assert!(backoff.is_link_fast(at(61_000)) && !backoff.is_link_fast(at(62_000)));
    }

    #[test]
    fn a_link_that_has_run_dry_needs_more_backlog_for_a_while() {
        let mut backoff = Backoff::default();
        assert!(!backoff.begin_round(0) && backoff.begin_round(100 << 10));
        (0..100).for_each(|_| backoff.end_round(0));
        let waited = (0..10_000).position(|_| backoff.begin_round(100 << 10));
        assert!(
            waited.is_some_and(|it| (100..2000).contains(&it)),
            "{waited:?}"
        );
    }

    #[test]
    fn data_that_do_not_shrink_are_rarely_tried_and_others_soon_again() {
        let mut backoff = Backoff::default();
        let mut tries = |pieces, shrinks: fn(u32) -> bool| {
            let mut count = 0;
            for nr in 0..pieces {
                if backoff.begin_piece() {
                    backoff.end_piece(shrinks(nr));
                    count += 1;
                }
            }
            count
        };
        assert!(tries(10_000, |_| false) < 350);
        assert!(tries(100, |_| true) >= 100 - SKIPS_MAX);
        assert_eq!(tries(100, |nr| nr % 4 == 0), 100);
    }
}
