//! Measures the speed of a disk independently of its queue depth, so that a slow disk can be told from a busy one.
//!
//! A write that waits behind 99 others takes a hundred times as long, even on the best disk. So the latency of each
//! request is divided by the *work* that the disk has completed meanwhile, which gives the *service time*. Work is
//! counted in units: one for each request, and more for large ones and for flushes. The caller reports each submission
//! and completion, and periodically takes the sums as a [`Window`].

use core::time::Duration;

use super::Instant;

/// A request is one unit of work, plus one for each [`UNIT_LEN`] bytes that it transfers.
pub const UNIT_LEN: u64 = 32 << 10;
/// A flush counts one more unit for every this many units that were written since the previous flush.
const WRITTEN_PER_FLUSHED: u64 = 4;
/// Most extra units for one flush, since the size of the disk's cache limits what it has to write back.
const FLUSHED_MAX: u64 = 32;
/// Least units for zeroing or freeing a range: even a single block may cost a commit of the filesystem's journal.
const ZEROES_WORK_MIN: u64 = 64;

/// The requests whose times are kept apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// A read of one block at a random offset, which the daemon issues only to measure the disk.
    Probe,
    /// Any other read.
    Read,
    /// A write that may stay in the cache.
    Write,
    /// A flush, or a durable write.
    Flush,
}

impl RequestKind {
    /// In the order of their discriminants, which index arrays.
    pub const ALL: [Self; 4] = [Self::Probe, Self::Read, Self::Write, Self::Flush];

    /// Its name in JSON and in labels of metrics.
    pub fn word(self) -> &'static str {
        ["probe", "read", "write", "flush"][self as usize]
    }
}

/// Means of the requests of one kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Speed {
    /// From submission to completion.
    pub latency: Duration,
    /// For one unit of work.
    pub service: Duration,
}

/// Sums over the requests of one kind.
#[derive(Clone, Copy, Debug, Default)]
struct Sums {
    in_flight: u64,
    completed: u64,
    /// Total time that the requests have been in flight, in nanoseconds.
    nanos: u64,
    /// The work that was completed while each was in flight, with its own.
    work: u64,
}

/// Counts the requests of one disk. It keeps nothing for a single request, so it never allocates.
#[derive(Clone, Debug, Default)]
pub struct DiskMeter {
    sums: [Sums; 4],
    /// The time up to which `sums` are current.
    updated: Instant,
    work: u64,
    /// Units of work written since the last flush.
    unflushed: u64,
}

impl DiskMeter {
    /// A request is submitted.
    pub fn begin(&mut self, now: Instant, kind: RequestKind) {
        self.advance(now, 0);
        self.sums[kind as usize].in_flight += 1;
    }

    /// A request for `len` bytes has completed.
    pub fn end(&mut self, now: Instant, kind: RequestKind, len: u64) {
        let mut work = 1 + len / UNIT_LEN;
        match kind {
            RequestKind::Write => self.unflushed += work,
            RequestKind::Flush => {
                work += FLUSHED_MAX.min(core::mem::take(&mut self.unflushed) / WRITTEN_PER_FLUSHED);
            }
            RequestKind::Probe | RequestKind::Read => {}
        }
        self.advance(now, work);
        let sums = &mut self.sums[kind as usize];
        sums.in_flight = sums.in_flight.saturating_sub(1);
        sums.completed += 1;
    }

    /// A range was zeroed or freed. Its own time says nothing, but other requests have waited for it.
    pub fn note_zeroes(&mut self, now: Instant, len: u64) {
        let work = ZEROES_WORK_MIN + len / UNIT_LEN;
        self.unflushed += work;
        self.advance(now, work);
    }

    /// Charges every request in flight with the time since the last event, and with the `work` that has just completed.
    fn advance(&mut self, now: Instant, work: u64) {
        // Several threads read the clock, so `now` may go back a little.
        let passed = now.0.saturating_sub(self.updated.0);
        self.updated.0 += passed;
        self.work += work;
        for sums in self.sums.iter_mut().filter(|sums| sums.in_flight > 0) {
            sums.nanos = sums
                .nanos
                .saturating_add(passed.saturating_mul(sums.in_flight));
            sums.work = sums.work.saturating_add(work * sums.in_flight);
        }
    }

    /// Ends a window. The sums of a kind without a completion go on into the next one.
    pub fn take(&mut self, now: Instant) -> Window {
        self.advance(now, 0);
        let window = Window {
            sums: self.sums,
            work: core::mem::take(&mut self.work),
        };
        for sums in self.sums.iter_mut().filter(|sums| sums.completed > 0) {
            *sums = Sums {
                in_flight: sums.in_flight,
                ..Sums::default()
            };
        }
        window
    }
}

/// What a [`DiskMeter`] has counted in some seconds.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    sums: [Sums; 4],
    /// The units that were completed.
    pub work: u64,
}

impl Window {
    /// The mean latency and service time of one kind of request; `None` if no such request has completed.
    /// `foreign_rate`: the units per second that the same hardware has completed for other volumes and programs.
    pub fn speed(&self, kind: RequestKind, foreign_rate: f64) -> Option<Speed> {
        let sums = self.sums[kind as usize];
        let time = Duration::from_nanos(sums.nanos);
        let work = sums.work as f64 + foreign_rate * time.as_secs_f64();
        Some(Speed {
            latency: Duration::from_nanos(sums.nanos.checked_div(sums.completed)?),
            service: time.div_f64(work.max(1.0)),
        })
    }

    /// Whether the disk seems to hang: a probe is in flight, and no request has completed in the whole window.
    pub fn is_silent(&self) -> bool {
        self.work == 0 && self.sums[RequestKind::Probe as usize].in_flight > 0
    }

    /// The highest mean latency of a kind other than probes, with the requests that are still in flight.
    pub fn latency_max(&self) -> Duration {
        let means = self.sums[1..]
            .iter()
            .map(|sums| sums.nanos / (sums.completed + sums.in_flight).max(1));
        Duration::from_nanos(means.max().unwrap_or(0))
    }
}
