//! Sizes the *window*, the bytes of a resource's large writes that may be in flight to the peer: enough to keep the
//! link busy, and no more.
//!
//! Everything on the link arrives in order, so whatever else is queued there only delays a commit. At 1 Gbit/s, 192 KiB
//! fill the link if the disks answer at once, but a disk that takes 10 ms needs more than a megabyte.
//!
//! The peer reports how long its disk took for each write. The rest of the round trip, less that of an empty link, is
//! the *transit*: the time for which the write was queued for the link, or on it. Two rules size the window:
//!
//! * It holds what the stream has on the disks and in the round trip, and the stream's share of a short *queue*. Streams
//!   with equal bytes in one queue get equal rates, however slow their disks are.
//! * If the link idles although writes wait for the window, the window grows beyond that; otherwise it shrinks. Where a
//!   disk is the limit, the link always idles, and the window soon holds nothing back.
//!
//! A *commit* is a guest's FLUSH or FUA write, and a *part* is a slice of a large write. Idle time of the link beyond
//! an allowed share accumulates as *debt*, which busy time pays off.
//!
//! A *stream* is the large writes of one resource, and its *neighbours* are the streams of the host's other resources,
//! which share the link. Each resource reports its use of the link as a `LinkUse`, and gets the host's sum back. The
//! size is adapted once per *period* ([`PERIOD`]).

use core::time::Duration;
use std::collections::VecDeque;

use super::alignment::PART_LEN_MAX;
use super::link_use::LinkUse;
use crate::types::Instant;
use crate::types::slab::Key;

/// Shortest part into which a write is cut: half a millisecond at 1 Gbit/s, and the usual chunk of a thin pool.
const PART_LEN_MIN: u64 = 64 << 10;
/// The shortest part on the slowest links: 1.4 ms at 100 Mbit/s.
const SLOW_PART_LEN_MIN: u64 = 16 << 10;
/// A link is slow if it has never carried [`PART_LEN_MIN`] in this time.
const PART_TIME: Duration = Duration::from_millis(1);
/// Usual number of parts in the windows of a link: one is on the link, one on the disks, and one is being prepared.
const PARTS: u64 = 3;
/// The narrow queue of a link of more than about 4 Gbit/s. There the hosts' processors are often the limit, and a commit
/// waits until they have copied and encrypted these bytes. With fewer, the stream loses more than a tenth.
const FAST_QUEUE_BYTES: u64 = 424 << 10;
/// The shortest part of such a queue. Shorter ones cost the processors more, and so delay commits, too.
const FAST_PART_LEN_MIN: u64 = 256 << 10;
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
/// If a part had to queue behind neighbours, they are assumed to have kept the link busy before it, for at most this
/// many times its queueing delay. That time does not count as idle.
const GAP_PER_QUEUE: u32 = 8;

/// What a window is sized for. Each width learns its own size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Width {
    /// The latency of commits beside a stream, and equal shares for several streams.
    Narrow,
    /// The throughput of a stream alone. It only bounds the wait of the first commit.
    Wide,
}

/// The constants of a [`Width`].
struct WidthParams {
    /// The windows of all streams together hold at least so many of the shortest parts.
    parts_min: u64,
    /// The queue that all streams together keep on the link.
    queue: Duration,
    /// The most bytes in that queue for a stream without neighbours.
    queue_bytes_max: u64,
    /// The link may be idle for 1/`idle_parts` of the time.
    idle_parts: u32,
}

impl Width {
    fn terms(self) -> WidthParams {
        match self {
            Self::Narrow => WidthParams {
                parts_min: PARTS,
                queue: Duration::from_micros(800),
                queue_bytes_max: FAST_QUEUE_BYTES,
                idle_parts: 16,
            },
            Self::Wide => WidthParams {
                parts_min: PARTS * PART_LEN_MAX / PART_LEN_MIN,
                queue: Duration::from_millis(24),
                queue_bytes_max: BYTES_MAX,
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
    /// The total bytes of `parts`.
    bytes: u64,
    /// How many parts have begun; it wraps around. [`Self::is_full`] derives an evenly spread fraction from it.
    begun: u8,
    /// When the link was done with the last part that has left the window.
    link_free_at: Instant,
    /// The host's use of the link when that part left.
    host: LinkUse,
    /// The most bytes that all streams together have sent in [`PART_TIME`], as the mean of a period.
    peak: Option<u64>,
    /// The learned size for each [`Width`].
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
    /// Until when the host's streams were known to have used the link, when it began.
    link_used_at: Instant,
    /// Known once the peer has acknowledged it.
    trip: Option<Trip>,
}

/// The way of a part to the peer and back.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trip {
    pub(super) sent: Instant,
    /// How much longer it took to arrive than an empty message on an empty link.
    pub(super) transit: Duration,
    pub(super) acked: Instant,
}

impl Window {
    fn part_len_min(&self) -> u64 {
        let len = self.peak.unwrap_or(PART_LEN_MIN);
        1 << len.clamp(SLOW_PART_LEN_MIN, PART_LEN_MIN).ilog2()
    }

    fn size(&self, width: Width) -> u64 {
        let size = &self.sizes[width as usize];
        let least = width.terms().parts_min * self.part_len_min() / (1 + size.neighbours);
        size.learned.clamp(least, BYTES_MAX)
    }

    /// Whether the next part must wait. A fraction of a part is honoured on average: a window of 2.25 parts admits a
    /// third one in a quarter of the cases. With whole parts only, one of two equal streams could keep twice the share
    /// of the other.
    pub(super) fn is_full(&self, width: Width) -> bool {
        let margin = self.part_len(width) * u64::from(self.begun.reverse_bits()) / 256;
        self.bytes > 0 && self.bytes + margin >= self.size(width)
    }

    /// The length into which writes are cut: a power of two. Longer parts cost less, so it grows with the queue: that
    /// of all streams, or what the window has grown by.
    pub(super) fn part_len(&self, width: Width) -> u64 {
        let size = &self.sizes[width as usize];
        let share = size.queue.max(self.size(width).saturating_sub(size.base)) / PARTS;
        let len_min = match size.queue == width.terms().queue_bytes_max {
            true => FAST_PART_LEN_MIN,
            false => self.part_len_min(),
        };
        1 << share.clamp(len_min, PART_LEN_MAX).ilog2()
    }

    /// A part has begun as `write`. `held_since`: since when it has waited for the window, if it had to.
    pub(super) fn add(
        &mut self,
        write: Key,
        bytes: u64,
        width: Width,
        held_since: Option<Instant>,
        host: &LinkUse,
    ) {
        self.bytes += bytes;
        self.begun = self.begun.wrapping_add(1);
        self.parts.push_back(WindowPart {
            write,
            bytes,
            width,
            held_since,
            link_used_at: host.arrived_at,
            trip: None,
        });
    }

    /// The peer has acknowledged `write`.
    pub(super) fn note_ack(&mut self, write: Key, trip: Trip) {
        if let Some(part) = self.parts.iter_mut().find(|it| it.write == write) {
            part.trip = Some(trip);
        }
    }

    /// Removes the oldest parts, as far as they have ended, learns from them, and returns their use of the link.
    /// `ended_at`: when they ended, if the caller knows; otherwise their acknowledgements count.
    pub(super) fn slide(
        &mut self,
        ended_at: Option<Instant>,
        host: &LinkUse,
        has_ended: impl Fn(Key) -> bool,
    ) -> LinkUse {
        let mut report = LinkUse::default();
        while let Some(part) = self.parts.front().copied()
            && has_ended(part.write)
        {
            self.parts.pop_front();
            self.bytes -= part.bytes;
            let Some(trip) = part.trip else {
                continue;
            };
            let mut usage = self.usage_of(&part, trip, ended_at.unwrap_or(trip.acked));
            let arrived_at = trip.sent.plus(trip.transit);
            let earlier = core::mem::replace(&mut self.host, *host);
            self.link_free_at = self.link_free_at.max(arrived_at);
            // Only a stream that waits for its window competes for the link.
            if part.held_since.is_some() {
                // What neighbours did during a stall of this stream does not belong to this period.
                if host.arrived_at.since(earlier.arrived_at) <= usage.time + PERIOD {
                    (usage.host_bytes, usage.host_time) = host.since(&earlier);
                }
                report.add(LinkUse {
                    arrived_at,
                    bytes: part.bytes,
                    // After a stall, its whole length would distort one period of the neighbours.
                    nanos: scaled(1, usage.time.min(PERIOD), Duration::from_nanos(1)),
                    ..LinkUse::default()
                });
            }
            self.learn(part.width, usage);
        }
        report
    }

    fn usage_of(&self, part: &WindowPart, trip: Trip, ended_at: Instant) -> Usage {
        let Trip { sent, transit, .. } = trip;
        let arrived_at = sent.plus(transit);
        let needed_at = part.held_since.unwrap_or(sent).max(self.link_free_at);
        // A gap between this stream's parts is not idle time if neighbours used the link in it. They did so until their
        // last known arrival (`link_used_at`). Their reports come late, so if this part met a queue, a further time
        // (`filled`) is estimated from that delay.
        let size = &self.sizes[part.width as usize];
        let mut filled = Duration::ZERO;
        if size.neighbours > 0 && size.queue > 0 {
            let parts = part.bytes as f64 / size.queue as f64;
            let transfer = part.width.terms().queue.mul_f64(parts);
            filled =
                (transit.saturating_sub(transfer) * GAP_PER_QUEUE).min(size.latency + transfer);
        }
        let gap = sent.since(needed_at.max(part.link_used_at));
        Usage {
            bytes: part.bytes,
            time: arrived_at.since(needed_at),
            idle: gap.saturating_sub(filled),
            off_link: scaled(part.bytes, ended_at.since(arrived_at), PERIOD),
            latency: Some(ended_at.since(arrived_at)),
            ..Usage::default()
        }
    }

    fn learn(&mut self, width: Width, usage: Usage) {
        let (before, part_len_min) = (self.size(width), self.part_len_min());
        let size = &mut self.sizes[width as usize];
        if let Some(period) = size.note(usage) {
            size.adapt(period, before, part_len_min, &width.terms());
            let sent = scaled(period.host_bytes, PART_TIME, period.time);
            self.peak = self.peak.max(Some(sent));
        }
    }

    pub(super) fn check_invariants(&self) {
        let bytes: u64 = self.parts.iter().map(|it| it.bytes).sum();
        assert_eq!(self.bytes, bytes);
    }
}

/// What the link did while a stream needed it.
#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    bytes: u64,
    /// The time in which a part was in transit, or waited for the window.
    time: Duration,
    /// The share of `time` in which the link carried nothing.
    idle: Duration,
    /// The bytes of each part, times the [`PERIOD`]s that it spent on the disks and in the round trip.
    off_link: u64,
    /// The least time that a part spent there.
    latency: Option<Duration>,
    /// The sums of `bytes` and of `time` for all streams of the host.
    host_bytes: u64,
    host_time: Duration,
}

/// The size of the window for one [`Width`].
#[derive(Clone, Copy, Debug, Default)]
struct Size {
    /// The size in bytes, before it is clamped to its limits.
    learned: u64,
    /// The size that keeps the link from idling, as far as that was needed.
    grown: u64,
    /// The idle time of the link beyond its allowed share. The window shrinks only once that is made up for.
    debt: Duration,
    /// The number of other streams in the last period.
    neighbours: u64,
    /// The bytes that all streams together should keep queued.
    queue: u64,
    /// The mean bytes that this stream had on the disks and in the round trip.
    off_link: u64,
    /// The least time that a part spent there.
    latency: Duration,
    /// The least bytes that the stream needs on the disks and in the round trip to get an equal share of the link.
    base: u64,
    /// What the link has done since the last adaptation.
    period: Usage,
}

impl Size {
    /// Adds to the period, and returns it if it is over.
    fn note(&mut self, usage: Usage) -> Option<Usage> {
        let sum = &mut self.period;
        sum.bytes += usage.bytes;
        sum.time += usage.time;
        sum.idle += usage.idle;
        sum.off_link = sum.off_link.saturating_add(usage.off_link);
        sum.latency = sum.latency.into_iter().chain(usage.latency).min();
        sum.host_bytes = sum.host_bytes.saturating_add(usage.host_bytes);
        sum.host_time = sum.host_time.saturating_add(usage.host_time);
        let sum = (sum.time >= PERIOD).then(|| core::mem::take(sum))?;
        Some(Usage {
            host_bytes: sum.host_bytes.max(sum.bytes),
            host_time: sum.host_time.max(sum.time),
            ..sum
        })
    }

    /// Adapts the size, which was `before`. If the link keeps idling, the window grows by the factor that would have
    /// kept it busy. Without debt it shrinks, as far as the stream keeps its share of the queue.
    fn adapt(&mut self, period: Usage, before: u64, part_len_min: u64, terms: &WidthParams) {
        let Usage { time, idle, .. } = period;
        let allowed = time / terms.idle_parts;
        // Grow only if the link has idled in earlier periods and in this one. A single stall, however long, is over by
        // now.
        let idles_again = self.debt > TOLERANCE / terms.idle_parts && idle > allowed;
        let debt = (self.debt + idle).saturating_sub(allowed);
        self.debt = debt.min(MEMORY / terms.idle_parts);
        let equal_share = |time| scaled(period.host_bytes, time, period.host_time);
        // Neighbours see no idle time while this window is large enough for all, so it has to give way first.
        let exceeds_share = period.bytes - period.bytes / SHRINK_PARTS > equal_share(time);
        self.grown = if idles_again && !exceeds_share {
            scaled(before, time, (time - idle).max(time / GROWTH_MAX))
        } else if self.debt.is_zero() || exceeds_share {
            self.grown - self.grown / SHRINK_PARTS
        } else {
            self.grown
        };
        // `host_time / time` is the number of streams. This rounds it, and subtracts the own stream.
        self.neighbours = scaled(1, period.host_time - time / 2, time);
        let unbounded = scaled(period.host_bytes, terms.queue, time);
        self.queue = match self.neighbours {
            0 => unbounded.min(terms.queue_bytes_max),
            // Equal shares need more parts in the queue than that bound has room for.
            _ => unbounded,
        };
        let queue_time = match unbounded > self.queue {
            true => terms.queue.mul_f64(self.queue as f64 / unbounded as f64),
            false => terms.queue,
        };
        // Half a part is always added, so that a stream can regain its share from traffic that this host does not know
        // of.
        let share = equal_share(queue_time) + part_len_min / 2;
        // The lower of two periods, so that a single stall does not count.
        let off_link = scaled(period.off_link, PERIOD, time);
        let off_link = off_link.min(core::mem::replace(&mut self.off_link, off_link));
        self.latency = period.latency.unwrap_or_default();
        self.base = equal_share(self.latency);
        self.learned = self
            .grown
            .max(off_link.max(self.base).saturating_add(share));
    }
}

/// `bytes` times `numerator`, divided by `denominator`, which is not zero.
fn scaled(bytes: u64, numerator: Duration, denominator: Duration) -> u64 {
    let scaled = u128::from(bytes).saturating_mul(numerator.as_nanos()) / denominator.as_nanos();
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
