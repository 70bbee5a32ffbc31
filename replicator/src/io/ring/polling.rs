//! Decides whether the event loop busy-polls io_uring before it sleeps, from the outcome of its recent waits.
//!
//! A guest that waits for each write wakes each daemon two or three times for it, which together takes as long as a
//! fast disk. Polling saves that, but is a loss where the wait is long, or where another thread wants the core.

use std::time::Duration;

use crate::types::Instant;

/// How long a poll lasts for [`Load::Single`]: enough for a fast disk, or a round trip on a fast link.
const SINGLE_POLL_TIME: Duration = Duration::from_micros(200);
/// How long it lasts for [`Load::Bulk`], which keeps the disks busy while the loop wakes up.
const BULK_POLL_TIME: Duration = Duration::from_micros(50);
/// Disk operations of a single request: a write, and a flush or an update of the metadata.
const SINGLE_FILE_OPS_MAX: usize = 2;
/// Longer disk operations are taken for part of a stream.
const SINGLE_LEN_MAX: usize = 32 << 10;

/// A sleep up to this long might have been a successful poll, since it includes the wake-ups of both daemons.
const SHORT_SLEEP_MAX: Duration = Duration::from_micros(400);
/// What a poll that finds nothing costs, in polls that find something; also a long sleep, in short ones.
const MISS_COST: u32 = 8;
/// Most credit that polling can save up, in polls that found something.
const CREDIT_MAX: u32 = 64;
/// Credit of a new attempt. Its first polls may fail, until client and peer have fallen into step with the loop.
const CREDIT_FIRST: u32 = 3 * MISS_COST;
/// Short sleeps before an attempt: at first, and at most after attempts that did not pay.
const PAUSE_MIN: u32 = 32;
const PAUSE_MAX: u32 = 4096;

/// A poll that takes this long has lost its core to a busy thread. A completion wakes a sleeping loop at once, but a
/// displaced one waits for the end of that thread's time slice.
const DISPLACED_TIME_MIN: Duration = Duration::from_millis(1);
/// Successful polls that make up for that delay.
const DISPLACEMENT_COST: u32 = 512;
/// Time without polling after a displacement: after a rare one, and at most.
const BACKOFF_MIN: Duration = Duration::from_millis(4);
const BACKOFF_MAX: Duration = Duration::from_secs(4);

/// What the loop serves, judged by its latest disk operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Load {
    /// One small request at a time, whose latency counts.
    #[default]
    Single,
    /// A deep queue or a stream, whose throughput counts.
    Bulk,
}

impl Load {
    /// After an operation of `len` bytes has begun, with which `file_ops` are in flight.
    pub(super) fn of(file_ops: usize, len: usize) -> Self {
        match file_ops <= SINGLE_FILE_OPS_MAX && len <= SINGLE_LEN_MAX {
            true => Self::Single,
            false => Self::Bulk,
        }
    }

    pub(super) fn poll_time(self) -> Duration {
        match self {
            Self::Single => SINGLE_POLL_TIME,
            Self::Bulk => BULK_POLL_TIME,
        }
    }
}

/// What the loop waits for. Each is judged separately: a disk may be fast although the link is slow or the guest
/// pauses.
#[derive(Clone, Copy)]
pub(super) enum Awaited {
    Disk,
    /// A guest or the peer.
    Message,
}

impl Awaited {
    /// With this many disk operations in flight.
    pub(super) fn with(file_ops: usize) -> Self {
        match file_ops {
            0 => Self::Message,
            _ => Self::Disk,
        }
    }
}

/// Polling begins once nearly all sleeps are short, and lasts while nearly all polls find something in time.
#[derive(Default)]
pub(super) struct Polling {
    /// By [`Awaited`].
    records: [Record; 2],
    crowding: Crowding,
}

impl Polling {
    /// Whether the loop should busy-poll before it sleeps for `awaited`.
    pub(super) fn pays(&self, awaited: Awaited) -> bool {
        matches!(self.records[awaited as usize].state, State::Polling { .. })
    }

    pub(super) fn note_sleep(&mut self, awaited: Awaited, begin: Instant, end: Instant) {
        if end >= self.crowding.until {
            self.records[awaited as usize].note_sleep(end.since(begin));
        }
    }

    /// Records the result of a poll. A poll that was preempted (*displaced*) stops polling for both kinds of wait.
    pub(super) fn note_poll(
        &mut self,
        awaited: Awaited,
        begin: Instant,
        end: Instant,
        has_found: bool,
    ) {
        if end.since(begin) >= DISPLACED_TIME_MIN {
            self.crowding.note_displacement(end);
            self.records.iter_mut().for_each(Record::stop);
        } else if has_found {
            self.crowding.note_success();
            self.records[awaited as usize].note_success();
        } else {
            self.records[awaited as usize].note_miss();
        }
    }
}

/// How one kind of wait went lately.
struct Record {
    state: State,
    /// Short sleeps before the next attempt.
    pause: u32,
}

/// Short sleeps are counted up to an attempt at polling. Polling then earns credit by hits, and loses it by misses.
enum State {
    Sleeping { short_sleeps: u32 },
    Polling { credit: u32 },
}

impl Default for Record {
    fn default() -> Self {
        Self {
            state: State::Sleeping { short_sleeps: 0 },
            pause: PAUSE_MIN,
        }
    }
}

impl Record {
    fn note_sleep(&mut self, slept: Duration) {
        let State::Sleeping { short_sleeps } = &mut self.state else {
            return;
        };
        *short_sleeps = match slept <= SHORT_SLEEP_MAX {
            true => *short_sleeps + 1,
            false => short_sleeps.saturating_sub(MISS_COST),
        };
        if *short_sleeps >= self.pause {
            let credit = CREDIT_FIRST;
            self.state = State::Polling { credit };
        }
    }

    fn note_success(&mut self) {
        if let State::Polling { credit } = &mut self.state {
            *credit = CREDIT_MAX.min(*credit + 1);
            if *credit == CREDIT_MAX {
                self.pause = PAUSE_MIN;
            }
        }
    }

    fn note_miss(&mut self) {
        if let State::Polling { credit } = &mut self.state {
            *credit = credit.saturating_sub(MISS_COST);
            if *credit == 0 {
                self.pause = PAUSE_MAX.min(self.pause * 4);
                self.stop();
            }
        }
    }

    fn stop(&mut self) {
        self.state = State::Sleeping { short_sleeps: 0 };
    }
}

/// Keeps the loop from polling on a core that others need, for longer each time that a displacement comes too soon.
#[derive(Default)]
struct Crowding {
    /// Sleeps do not count towards the next attempt at polling before this time.
    until: Instant,
    backoff: Duration,
    /// Successful polls that are still needed to make up for the last displacement.
    debt: u32,
}

impl Crowding {
    fn note_success(&mut self) {
        self.debt = self.debt.saturating_sub(1);
    }

    fn note_displacement(&mut self, now: Instant) {
        self.backoff = match self.debt {
            0 => BACKOFF_MIN,
            _ => BACKOFF_MAX.min(self.backoff * 4),
        };
        (self.until, self.debt) = (now.plus(self.backoff), DISPLACEMENT_COST);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME_SLICE: Duration = Duration::from_millis(3);

    /// An event loop whose waits take given times.
    #[derive(Default)]
    struct Loop {
        polling: Polling,
        now: Instant,
        polls: u32,
        /// Each poll with a multiple of this number is displaced; 0: none.
        displaced_each: u32,
    }

    impl Loop {
        /// Repeats the waits, given as disk operations in flight and microseconds. Returns the share of the time that
        /// it polls, or is displaced.
        fn run(&mut self, seconds: u64, waits: &[(usize, u64)]) -> f64 {
            let (begin, time) = (self.now, Duration::from_secs(seconds));
            let mut polled = Duration::ZERO;
            while self.now.since(begin) < time {
                for &(file_ops, micros) in waits {
                    polled += self.wait(file_ops, Duration::from_micros(micros));
                }
            }
            polled.div_duration_f64(time)
        }

        fn wait(&mut self, file_ops: usize, time: Duration) -> Duration {
            let (awaited, begin) = (Awaited::with(file_ops), self.now);
            let mut polled = Duration::ZERO;
            if self.polling.pays(awaited) {
                self.polls += 1;
                polled = match self.polls.is_multiple_of(self.displaced_each) {
                    true => TIME_SLICE,
                    false => time.min(Load::of(file_ops, 4096).poll_time()),
                };
                let end = begin.plus(polled);
                self.polling.note_poll(awaited, begin, end, polled >= time);
            }
            self.now = begin.plus(time.max(polled));
            if polled < time {
                self.polling.note_sleep(awaited, begin, self.now);
            }
            polled
        }
    }

    /// A write after a write, with a fast disk and a fast link.
    const BUSY: [(usize, u64); 3] = [(1, 80), (0, 120), (0, 30)];

    #[test]
    fn deep_queues_and_streams_are_no_single_requests() {
        assert_eq!(Load::of(2, 16 << 10), Load::Single);
        assert_eq!(Load::of(3, 4096), Load::Bulk);
        assert_eq!(Load::of(1, 1 << 20), Load::Bulk);
    }

    #[test]
    fn it_polls_for_a_guest_that_waits_for_each_write() {
        assert!(Loop::default().run(1, &BUSY) > 0.98);
        let with_rare_pauses = [BUSY.repeat(20), vec![(0, 300)]].concat();
        assert!(Loop::default().run(1, &with_rare_pauses) > 0.95);
    }

    #[test]
    fn it_never_polls_when_idle_or_for_a_slow_disk() {
        let idle = [(0, 100_000), (0, 10), (0, 10)];
        let slow_disk = [(1, 4000)];
        let slow_flushes = [(1, 50), (1, 50), (1, 50), (1, 2000)];
        for waits in [&idle[..], &slow_disk, &slow_flushes] {
            let mut shard = Loop::default();
            shard.run(60, waits);
            assert_eq!(shard.polls, 0, "{waits:?}");
        }
    }

    #[test]
    fn for_a_guest_that_writes_now_and_then_it_polls_only_for_the_disk() {
        let mut shard = Loop::default();
        assert!(shard.run(10, &[(1, 80), (0, 120), (0, 10_000)]) < 0.01);
        assert!(shard.polling.pays(Awaited::Disk) && !shard.polling.pays(Awaited::Message));
    }

    #[test]
    fn it_hardly_polls_for_waits_that_are_a_little_too_long() {
        assert!(Loop::default().run(10, &[(1, 300), (0, 250)]) < 0.005);
        assert!(Loop::default().run(10, &[(32, 100)]) < 0.005);
    }

    #[test]
    fn it_stops_within_a_few_polls_when_the_load_ends_and_resumes_with_it() {
        let mut shard = Loop::default();
        shard.run(1, &BUSY);
        let before = shard.polls;
        shard.run(60, &[(0, 100_000)]);
        assert_eq!(shard.polls - before, CREDIT_MAX / MISS_COST);
        assert!(shard.run(1, &BUSY) > 0.98);
    }

    #[test]
    fn on_a_crowded_core_it_tries_only_once_in_seconds_until_the_core_is_free() {
        for displaced_each in [1, 10, 200] {
            let mut shard = Loop {
                displaced_each,
                ..Loop::default()
            };
            shard.run(60, &BUSY);
            let displacements = shard.polls / displaced_each;
            assert!(displacements <= 25, "{displacements}");
            shard.displaced_each = 0;
            shard.run(BACKOFF_MAX.as_secs(), &BUSY);
            assert!(shard.run(1, &BUSY) > 0.98);
        }
    }

    #[test]
    fn a_rare_displacement_stops_it_only_for_a_moment() {
        let mut shard = Loop {
            displaced_each: 5000,
            ..Loop::default()
        };
        assert!(shard.run(10, &BUSY) > 0.95);
    }
}
