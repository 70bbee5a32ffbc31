//! The windows of endless streams in a model: one link that sends in order of arrival, and a disk for each stream.
//! Times are in nanoseconds.

use super::*;

const MICROS: u64 = 1_000;
const MILLIS: u64 = 1_000_000;
/// What TCP carries of 1 Gbit/s, in bytes a second.
const GIGABIT: u64 = 119_000_000;
const RATES: [u64; 5] = [
    GIGABIT / 10,
    GIGABIT,
    5 * GIGABIT / 2,
    10 * GIGABIT,
    25 * GIGABIT,
];
const ROUND_TRIPS: [u64; 4] = [50 * MICROS, 300 * MICROS, 2 * MILLIS, 10 * MILLIS];

/// When a disk completes a write that arrives at this time.
type Disk = fn(u64) -> u64;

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

const SLOW_DISKS: [Disk; 5] = [
    |at| at + 2 * MILLIS,
    rotating,
    |at| stalling(at, 3, 8),
    |at| stalling(at, 20, 40),
    |at| stalling(at, 200, 1000),
];

struct Stream {
    disk: Disk,
    window: Window,
    under_way: VecDeque<Trip>,
    ended: u64,
}

struct Link {
    /// Bytes a second.
    rate: u64,
    round_trip: u64,
    streams: Vec<Stream>,
    host: LinkUse,
    now: u64,
    free_at: u64,
}

/// What the streams achieved.
#[derive(Debug)]
struct Outcome {
    /// Of the link's rate, for each stream.
    percents: Vec<u64>,
    /// The mean and the longest time for which a commit would have queued.
    wait: u64,
    wait_max: u64,
}

impl Outcome {
    fn percent(&self) -> u64 {
        self.percents.iter().sum()
    }

    /// Whether each stream is within a quarter of an equal share.
    fn is_fair(&self) -> bool {
        let equal = self.percent() / self.percents.len() as u64;
        self.percents
            .iter()
            .all(|it| 4 * it.abs_diff(equal) <= equal)
    }
}

impl Link {
    fn new(rate: u64, round_trip: u64, disks: &[Disk]) -> Self {
        let mut link = Self {
            rate,
            round_trip,
            streams: Vec::new(),
            host: LinkUse::default(),
            now: 0,
            free_at: 0,
        };
        disks.iter().for_each(|disk| link.join(*disk));
        link
    }

    fn gigabit(disks: &[Disk]) -> Self {
        Self::new(GIGABIT, 100 * MICROS, disks)
    }

    fn join(&mut self, disk: Disk) {
        self.streams.push(Stream {
            disk,
            window: Window::default(),
            under_way: VecDeque::new(),
            ended: 0,
        });
    }

    /// Runs for `millis` milliseconds.
    fn run(&mut self, width: Width, millis: u64) -> Outcome {
        let (began, end) = (self.now, self.now + millis * MILLIS);
        let (mut busy, mut waits, mut wait_max) = (vec![0; self.streams.len()], 0, 0);
        while self.now < end {
            for (nr, busy) in busy.iter_mut().enumerate() {
                *busy += self.fill(nr, width);
            }
            let acks = self.streams.iter().map(|it| it.under_way[0].acked.0);
            let (acked, nr) = acks.zip(0..).min().unwrap();
            let before = self.free_at.saturating_sub(self.now);
            self.now = self.now.max(acked.min(end));
            let after = self.free_at.saturating_sub(self.now);
            waits += u128::from(before - after) * u128::from(before + after) / 2;
            wait_max = wait_max.max(before);
            if acked <= end {
                self.acknowledge(nr);
            }
        }
        let percent = |busy: u64| (100 * busy + (end - began) / 2) / (end - began);
        Outcome {
            percents: busy.into_iter().map(percent).collect(),
            wait: u64::try_from(waits / u128::from(end - began)).unwrap(),
            wait_max,
        }
    }

    /// Runs until the windows have settled, and then for as long again.
    fn settled(&mut self, width: Width, millis: u64) -> Outcome {
        self.run(width, millis);
        self.run(width, millis)
    }

    /// Sends what the window admits, and returns for how long that occupies the link.
    fn fill(&mut self, nr: usize, width: Width) -> u64 {
        let (stream, mut busy) = (&mut self.streams[nr], 0);
        while !stream.window.is_full(width) {
            let bytes = stream.window.part_len(width);
            let key = Key::from_u64(stream.ended + stream.under_way.len() as u64);
            let held_since = (stream.ended > 0).then_some(Instant::ZERO);
            stream.window.add(key, bytes, width, held_since, &self.host);
            let transfer = bytes * 1000 * MILLIS / self.rate;
            self.free_at = self.free_at.max(self.now) + transfer;
            stream.under_way.push_back(Trip {
                sent: Instant(self.now),
                transit: Duration::from_nanos(self.free_at - self.now),
                acked: Instant((stream.disk)(self.free_at) + self.round_trip),
            });
            busy += transfer;
        }
        busy
    }

    fn acknowledge(&mut self, nr: usize) {
        let stream = &mut self.streams[nr];
        let (window, trip) = (&mut stream.window, stream.under_way.pop_front().unwrap());
        window.note_ack(Key::from_u64(stream.ended), trip);
        stream.ended += 1;
        let has_ended = |it: Key| it.to_u64() < stream.ended;
        let report = window.slide(Some(Instant(self.now)), &self.host, has_ended);
        self.host.add(report);
    }
}

#[test]
fn any_link_is_full_and_shared_equally_and_its_queue_is_short() {
    for rate in RATES {
        for round_trip in ROUND_TRIPS {
            // The shortest part takes 1.4 ms at 100 Mbit/s.
            let wait_max = MILLIS * if rate < GIGABIT { 4 } else { 2 } + round_trip / 2;
            let mut link = Link::new(rate, round_trip, &[]);
            for count in 1..=3 {
                link.join(flash);
                link.run(Width::Narrow, 1000);
                let outcome = link.run(Width::Narrow, 500);
                let case = format!("{rate} {round_trip} {count}: {outcome:?}");
                assert!(outcome.percent() >= 93 && outcome.is_fair(), "{case}");
                assert!(outcome.wait <= wait_max, "{case}");
            }
        }
    }
}

#[test]
fn a_wide_window_fills_any_link_and_bounds_the_first_commit() {
    for rate in RATES {
        for round_trip in ROUND_TRIPS {
            let outcome = Link::new(rate, round_trip, &[flash]).settled(Width::Wide, 1000);
            let wait_max = MILLIS * if rate < GIGABIT { 70 } else { 33 };
            assert!(outcome.percent() >= 99, "{rate} {round_trip}: {outcome:?}");
            assert!(outcome.wait_max <= wait_max, "{rate}: {outcome:?}");
        }
    }
}

/// Beside its own stream, a commit crosses the link twice.
#[test]
fn at_10_gigabits_a_commit_queues_for_about_half_a_millisecond() {
    let outcome = Link::new(10 * GIGABIT, 50 * MICROS, &[flash]).settled(Width::Narrow, 300);
    assert!(outcome.percent() >= 99, "{outcome:?}");
    assert!(outcome.wait_max <= 700 * MICROS, "{outcome:?}");
}

#[test]
fn slow_and_stalling_disks_cost_the_streams_less_than_a_tenth() {
    for (nr, disk) in SLOW_DISKS.into_iter().enumerate() {
        for (width, count) in [(Width::Narrow, 1), (Width::Wide, 1), (Width::Narrow, 3)] {
            let outcome = Link::gigabit(&vec![disk; count]).settled(width, 10_000);
            assert!(outcome.percent() >= 91, "{nr} {width:?} {outcome:?}");
        }
    }
}

/// Compare <https://github.com/openebs/openebs/issues/2854>: one slow replica holds up everything behind its target.
#[test]
fn a_stream_to_a_slow_disk_neither_starves_nor_holds_back_its_neighbours() {
    for rate in [GIGABIT, 10 * GIGABIT] {
        for (nr, disk) in SLOW_DISKS.into_iter().enumerate() {
            let mut link = Link::new(rate, 100 * MICROS, &[disk, flash, flash]);
            let outcome = link.settled(Width::Narrow, 2000);
            let is_shared = outcome.percents[0] >= 18 && outcome.percents[1] >= 29;
            assert!(is_shared && outcome.percent() >= 94, "{nr} {outcome:?}");
            assert!(outcome.wait <= 2 * MILLIS, "{nr} {outcome:?}");
        }
    }
}

/// Compare <https://github.com/spdk/spdk/issues/3055>: requests that hold a shared pool starve those of other threads.
#[test]
fn streams_to_hung_disks_leave_the_whole_link_to_their_neighbour_at_once() {
    let hanging: Disk = |at| {
        if at < 500 * MILLIS {
            flash(at)
        } else {
            1 << 60
        }
    };
    for rate in RATES {
        let mut link = Link::new(rate, 100 * MICROS, &[flash, hanging, hanging]);
        link.run(Width::Narrow, 700);
        let outcome = link.run(Width::Narrow, 500);
        assert!(outcome.percents[0] >= 99, "{rate}: {outcome:?}");
    }
}

/// Compare <https://github.com/longhorn/longhorn/issues/2021>: ten volumes that are written at once time out.
#[test]
fn ten_streams_get_a_tenth_each_and_queue_one_part_each() {
    let outcome = Link::gigabit(&[flash as Disk; 10]).settled(Width::Narrow, 1000);
    assert_eq!(outcome.percents, [10; 10]);
    assert!(outcome.wait_max <= 6 * MILLIS, "{outcome:?}");
}

#[test]
fn a_distant_peer_gets_a_window_for_its_round_trip() {
    let mut link = Link::new(GIGABIT, 40 * MILLIS, &[flash]);
    link.run(Width::Narrow, 1000);
    let outcome = link.run(Width::Narrow, 10_000);
    assert!(outcome.percent() >= 92, "{outcome:?}");
}

#[test]
fn the_window_opens_within_a_moment_and_closes_again_when_the_disk_has_recovered() {
    let mut link = Link::gigabit(&[rotating]);
    link.run(Width::Narrow, 400);
    let outcome = link.run(Width::Narrow, 500);
    assert!(outcome.percent() >= 90, "{outcome:?}");
    link.streams[0].disk = flash;
    link.run(Width::Narrow, 5000);
    let size = link.streams[0].window.size(Width::Narrow);
    assert_eq!(size, PARTS * PART_LEN_MIN);
}

#[test]
fn a_rare_pause_of_the_peer_does_not_open_the_window() {
    let disks: [Disk; 2] = [|at| stalling(at, 20, 1000), |at| stalling(at, 500, 5000)];
    for disk in disks {
        let outcome = Link::gigabit(&[disk]).run(Width::Narrow, 20_000);
        assert!(outcome.wait_max <= 2 * MILLIS, "{outcome:?}");
    }
}

#[test]
fn a_link_that_idles_because_guests_pause_does_not_open_the_window() {
    let (mut window, host) = (Window::default(), LinkUse::default());
    for nr in 1..1000 {
        let (key, sent) = (Key::from_u64(nr), Instant(nr * 100 * MILLIS));
        let (transit, acked) = (Duration::from_micros(550), Instant(sent.0 + 850 * MICROS));
        window.add(key, PART_LEN_MIN, Width::Narrow, None, &host);
        window.note_ack(
            key,
            Trip {
                sent,
                transit,
                acked,
            },
        );
        assert_eq!(window.slide(None, &host, |_| true), LinkUse::default());
    }
    assert_eq!(window.size(Width::Narrow), PARTS * PART_LEN_MIN);
}
