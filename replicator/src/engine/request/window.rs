//! How many bytes of large writes may be under way: enough to keep the link busy, and no more.
//!
//! Everything on the link arrives in order, so whatever else is queued there only delays a commit. At 1 Gbit/s, 192 KiB
//! fill the link if the disks answer at once, but a disk that takes 10 ms needs more than a megabyte.
//!
//! The peer reports how long its disk took for each write. The rest of the round trip, less that of an empty link, is
//! the time for which the write was on the link. If the link idles although writes wait for the window, the window
//! grows; otherwise it shrinks. Where a disk is the limit, the link always idles, and the window soon holds nothing back.
//!
//! A *commit* is a guest's FLUSH or FUA write, and a *part* is a slice of a large write. Idle time of the link beyond
//! an allowed share accumulates as *debt*, which busy time pays off.

use core::time::Duration;
use std::collections::VecDeque;

use super::alignment::PART_LEN_MAX;
use crate::types::Instant;
use crate::types::slab::Key;

/// Shortest part into which a write is cut: half a millisecond at 1 Gbit/s, and the usual chunk of a thin pool.
pub(super) const PART_LEN_MIN: u64 = 64 << 10;
/// Least number of parts in a window: one is on the link, one on the disks, and one is being prepared.
const PARTS: u64 = 3;
/// Largest window: all the memory that guests may use.
const BYTES_MAX: u64 = 256 << 20;
/// The size is adapted whenever the link has been needed for this long.
const PERIOD: Duration = Duration::from_millis(50);
/// A window grows at most by this factor in a period.
const GROWTH_MAX: u32 = 4;
/// A window shrinks by 1/8 in a period.
const SHRINK_PARTS: u64 = 8;
/// A debt that a busy link makes up for within this time does not make a window grow: any host pauses now and then.
const TOLERANCE: Duration = Duration::from_millis(500);
/// A busy link makes up for any debt within this time. It keeps the window open between the stalls of a disk.
const MEMORY: Duration = Duration::from_secs(3);
/// For each 100 MB/s of throughput, the window holds at least one millisecond of the stream. On a fast link the CPU is
/// the limit, and long parts cost less of it.
const RATE_PER_MILLI: u64 = 100_000_000;

/// What a window is sized for. Each width learns its own size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Width {
    /// The latency of commits beside a stream.
    Narrow,
    /// The throughput of a stream alone. It only bounds the wait of the first commit.
    Wide,
}

/// The constants of a [`Width`].
struct WidthParams {
    bytes_min: u64,
    /// Bounds for the time of the stream that the window holds even if the link never idles.
    time_min: Duration,
    time_max: Duration,
    /// The link may be idle for 1/`idle_parts` of the time.
    idle_parts: u32,
}

impl Width {
    fn terms(self) -> WidthParams {
        match self {
            Self::Narrow => WidthParams {
                bytes_min: PARTS * PART_LEN_MIN,
                time_min: Duration::from_micros(1500),
                time_max: Duration::from_millis(8),
                idle_parts: 16,
            },
            Self::Wide => WidthParams {
                bytes_min: PARTS * PART_LEN_MAX,
                time_min: Duration::from_millis(24),
                time_max: Duration::from_millis(32),
                idle_parts: 50,
            },
        }
    }
}

/// The parts of large writes that are under way, and how many bytes they may have.
#[derive(Clone, Debug, Default)]
pub(super) struct Window {
    /// In the order in which they began. Each stays until it and all before it have ended.
    parts: VecDeque<WindowPart>,
    /// Their sum.
    bytes: u64,
    /// When the link was done with the last part that has left the window.
    link_free_at: Instant,
    /// By [`Width`].
    sizes: [Size; 2],
}

/// A part in the window.
#[derive(Clone, Copy, Debug)]
struct WindowPart {
    write: Key,
    bytes: u64,
    width: Width,
    /// Since when it had waited for the window, if it had to.
    held_since: Option<Instant>,
    /// When it was sent, and when the link was done with it. Known once the peer has acknowledged it.
    on_link: Option<(Instant, Instant)>,
}

impl Window {
    fn size(&self, width: Width) -> u64 {
        self.sizes[width as usize].bytes(&width.terms())
    }

    pub(super) fn is_full(&self, width: Width) -> bool {
        self.bytes >= self.size(width)
    }

    /// The length into which writes are cut: a power of two. Longer parts cost less, so it grows with the window.
    pub(super) fn part_len(&self, width: Width) -> u64 {
        let share = self.size(width) / PARTS;
        PART_LEN_MAX.min(1 << share.ilog2())
    }

    /// A part has begun as `write`. `held_since`: since when it has waited for the window, if it had to.
    pub(super) fn add(
        &mut self,
        write: Key,
        bytes: u64,
        width: Width,
        held_since: Option<Instant>,
    ) {
        self.bytes += bytes;
        self.parts.push_back(WindowPart {
            write,
            bytes,
            width,
            held_since,
            on_link: None,
        });
    }

    /// The peer has acknowledged `write`, which was `sent` then, and took `transit` longer to arrive than an empty
    /// message on an empty link.
    pub(super) fn note_ack(&mut self, write: Key, sent: Instant, transit: Duration) {
        if let Some(part) = self.parts.iter_mut().find(|it| it.write == write) {
            part.on_link = Some((sent, sent.plus(transit)));
        }
    }

    /// Removes the oldest parts, as far as they have ended, and learns from them.
    pub(super) fn slide(&mut self, has_ended: impl Fn(Key) -> bool) {
        while let Some(part) = self.parts.front().copied()
            && has_ended(part.write)
        {
            self.parts.pop_front();
            self.bytes -= part.bytes;
            let Some((sent, arrived)) = part.on_link else {
                continue;
            };
            let needed_at = part.held_since.unwrap_or(sent);
            let usage = Usage {
                bytes: part.bytes,
                busy: arrived.since(sent.max(self.link_free_at)),
                idle: sent.since(needed_at.max(self.link_free_at)),
            };
            self.link_free_at = self.link_free_at.max(arrived);
            self.sizes[part.width as usize].note(usage, &part.width.terms());
        }
    }

    pub(super) fn check_invariants(&self) {
        let bytes: u64 = self.parts.iter().map(|it| it.bytes).sum();
        assert_eq!(self.bytes, bytes);
    }
}

/// What the link did while large writes needed it.
#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    bytes: u64,
    busy: Duration,
    /// Time in which it carried nothing, while a write waited for the window.
    idle: Duration,
}

/// The size of the window for one [`Width`].
#[derive(Clone, Copy, Debug, Default)]
struct Size {
    /// The size in bytes, before it is clamped to its limits.
    learned: u64,
    /// For how much longer the link has idled than it may. The window shrinks only once that is made up for.
    debt: Duration,
    /// What the link has done since the last adaptation.
    period: Usage,
}

impl Size {
    fn bytes(&self, terms: &WidthParams) -> u64 {
        self.learned.clamp(terms.bytes_min, BYTES_MAX)
    }

    fn note(&mut self, usage: Usage, terms: &WidthParams) {
        self.period.bytes += usage.bytes;
        self.period.busy += usage.busy;
        self.period.idle += usage.idle;
        if self.period.busy + self.period.idle >= PERIOD {
            self.end_period(terms);
        }
    }

    /// Adapts the size. If the link keeps idling, the window grows by the factor that would have kept it busy. Without
    /// debt it shrinks. It never falls below a few milliseconds of the measured throughput.
    fn end_period(&mut self, terms: &WidthParams) {
        let Usage { bytes, busy, idle } = core::mem::take(&mut self.period);
        let (before, time) = (self.bytes(terms), busy + idle);
        let allowed = time / terms.idle_parts;
        // Grow only if the link has idled in earlier periods and in this one. A single stall, however long, is over by
        // now.
        let idles_again = self.debt > TOLERANCE / terms.idle_parts && idle > allowed;
        let debt = (self.debt + idle).saturating_sub(allowed);
        self.debt = debt.min(MEMORY / terms.idle_parts);
        let wanted = if idles_again {
            scaled(before, time, busy.max(time / GROWTH_MAX))
        } else if self.debt.is_zero() {
            before - before / SHRINK_PARTS
        } else {
            before
        };
        let rate = scaled(bytes, Duration::from_secs(1), time);
        let min_duration = Duration::from_micros(rate / (RATE_PER_MILLI / 1000));
        let min_duration = min_duration.clamp(terms.time_min, terms.time_max);
        self.learned = wanted.max(scaled(bytes, min_duration, time));
    }
}

/// `bytes` times `numerator`, divided by `denominator`, which is not zero.
fn scaled(bytes: u64, numerator: Duration, denominator: Duration) -> u64 {
    let scaled = u128::from(bytes) * numerator.as_nanos() / denominator.as_nanos();
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MICROS: u64 = 1_000;
    const MILLIS: u64 = 1_000_000;
    const GIGABIT: u64 = 119_000_000;

    /// An endless stream over a link to a disk. Times are in nanoseconds.
    struct Path {
        /// Bytes a second.
        rate: u64,
        round_trip: u64,
        /// When the disk completes a write that arrives at this time.
        disk: fn(u64) -> u64,
        window: Window,
        now: u64,
        link_free_at: u64,
        /// Sent, arrived and acknowledged, for each part under way.
        under_way: VecDeque<[u64; 3]>,
        ended: u64,
    }

    /// What a stream achieved.
    #[derive(Debug)]
    struct Outcome {
        /// Of the link's rate.
        percent: u64,
        /// The longest queue on the link.
        queue: u64,
    }

    impl Path {
        fn new(rate: u64, disk: fn(u64) -> u64) -> Self {
            Self {
                rate,
                round_trip: 100 * MICROS,
                disk,
                window: Window::default(),
                now: 0,
                link_free_at: 0,
                under_way: VecDeque::new(),
                ended: 0,
            }
        }

        fn stream(&mut self, width: Width, millis: u64) -> Outcome {
            let (began, mut busy, mut queue) = (self.now, 0, 0);
            while self.now < began + millis * MILLIS {
                while !self.window.is_full(width) {
                    let bytes = self.window.part_len(width);
                    let key = Key::from_u64(self.ended + self.under_way.len() as u64);
                    self.window.add(key, bytes, width, Some(Instant::ZERO));
                    let transfer = bytes * 1000 * MILLIS / self.rate;
                    self.link_free_at = self.link_free_at.max(self.now) + transfer;
                    let acked = (self.disk)(self.link_free_at) + self.round_trip;
                    self.under_way
                        .push_back([self.now, self.link_free_at, acked]);
                    busy += transfer;
                    queue = queue.max(self.link_free_at - self.now);
                }
                let [sent, arrived, acked] = self.under_way.pop_front().unwrap();
                self.now = self.now.max(acked);
                let transit = Duration::from_nanos(arrived - sent);
                let key = Key::from_u64(self.ended);
                self.window.note_ack(key, Instant(sent), transit);
                self.ended += 1;
                self.window.slide(|it| it.to_u64() < self.ended);
                self.window.check_invariants();
            }
            let percent = 100 * busy / (self.now - began);
            Outcome { percent, queue }
        }
    }

    fn flash(at: u64) -> u64 {
        at + 200 * MICROS
    }

    fn rotating(at: u64) -> u64 {
        at + 15 * MILLIS
    }

    /// A disk that does nothing for the first `length` milliseconds of `every` so many.
    fn stalling(at: u64, length: u64, every: u64) -> u64 {
        flash(at.max(at - at % (every * MILLIS) + length * MILLIS))
    }

    #[test]
    fn with_fast_disks_any_link_is_full_and_its_queue_is_short() {
        for (rate, narrow_max) in [(GIGABIT, 2), (5 * GIGABIT / 2, 4), (25 * GIGABIT, 9)] {
            for (width, queue_max) in [(Width::Narrow, narrow_max), (Width::Wide, 33)] {
                let mut path = Path::new(rate, flash);
                path.stream(width, 200);
                let outcome = path.stream(width, 2000);
                assert!(outcome.percent >= 99, "{rate} {width:?}: {outcome:?}");
                assert!(outcome.queue <= queue_max * MILLIS, "{rate}: {outcome:?}");
            }
        }
    }

    #[test]
    fn slow_and_stalling_disks_cost_the_stream_less_than_a_tenth() {
        let disks: [fn(u64) -> u64; 5] = [
            |at| at + 2 * MILLIS,
            rotating,
            |at| stalling(at, 3, 8),
            |at| stalling(at, 20, 40),
            |at| stalling(at, 200, 1000),
        ];
        for (nr, disk) in disks.into_iter().enumerate() {
            for width in [Width::Narrow, Width::Wide] {
                let mut path = Path::new(GIGABIT, disk);
                path.stream(width, 5000);
                let outcome = path.stream(width, 30_000);
                assert!(outcome.percent >= 92, "{nr} {width:?} {outcome:?}");
            }
        }
    }

    #[test]
    fn a_distant_peer_gets_a_window_for_its_round_trip() {
        let mut path = Path::new(GIGABIT, flash);
        path.round_trip = 40 * MILLIS;
        path.stream(Width::Narrow, 1000);
        let outcome = path.stream(Width::Narrow, 10_000);
        assert!(outcome.percent >= 92, "{outcome:?}");
    }

    #[test]
    fn the_window_opens_within_a_moment_and_closes_again_when_the_disk_has_recovered() {
        let mut path = Path::new(GIGABIT, rotating);
        path.stream(Width::Narrow, 400);
        let outcome = path.stream(Width::Narrow, 500);
        assert!(outcome.percent >= 90, "{outcome:?}");
        path.disk = flash;
        path.stream(Width::Narrow, 5000);
        assert_eq!(path.window.size(Width::Narrow), PARTS * PART_LEN_MIN);
    }

    #[test]
    fn a_rare_pause_of_the_peer_does_not_open_the_window() {
        let disks: [fn(u64) -> u64; 2] =
            [|at| stalling(at, 20, 1000), |at| stalling(at, 500, 5000)];
        for disk in disks {
            let outcome = Path::new(GIGABIT, disk).stream(Width::Narrow, 20_000);
            assert!(outcome.queue <= 2 * MILLIS, "{outcome:?}");
        }
    }

    #[test]
    fn a_link_that_idles_because_guests_pause_does_not_open_the_window() {
        let mut window = Window::default();
        for nr in 1..100 {
            let (key, sent) = (Key::from_u64(nr), Instant(nr * 100 * MILLIS));
            window.add(key, PART_LEN_MIN, Width::Narrow, None);
            window.note_ack(key, sent, Duration::from_millis(1));
            window.slide(|_| true);
        }
        assert_eq!(window.size(Width::Narrow), PARTS * PART_LEN_MIN);
    }
}
