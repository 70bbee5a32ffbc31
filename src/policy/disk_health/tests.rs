//! Modelled disks under load, through the real meter.

use std::collections::VecDeque;

use replicator::types::Instant;
use replicator::types::disk_meter::DiskMeter;
use replicator::types::disk_meter::RequestKind::{Flush, Probe, Read, Write};

use super::*;

/// Requests that repeat, their length, and how many are in flight.
type Load = (&'static [RequestKind], u64, usize);

const IDLE: Load = (&[], 0, 0);
const COMMITS: Load = (&[Write, Flush], 4096, 1);
const LOADS: [Load; 6] = [
    IDLE,
    COMMITS,
    (&[Write], 4096, 128),
    (&[Write], 1 << 20, 8),
    (&[Read], 1 << 20, 32),
    (&[Read, Write, Write, Write, Write, Flush], 64 << 10, 16),
];

/// A disk that serves one request at a time.
#[derive(Default)]
struct Model {
    /// Milliseconds for a request of each kind.
    millis: [u64; 4],
    foreign_rate: f64,
    queue: VecDeque<(RequestKind, u64)>,
    submitted: usize,
    /// When the head of the queue was begun.
    begun: Instant,
    now: Instant,
    meter: DiskMeter,
    health: DiskHealth,
}

impl Model {
    /// It has been idle for a while.
    fn new(millis: u64) -> Self {
        let mut disk = Self {
            millis: [millis; 4],
            ..Self::default()
        };
        disk.run(10, IDLE, None);
        disk
    }

    fn window(
        &mut self,
        (kinds, len, depth): Load,
        twin: impl FnMut(RequestKind) -> Option<Duration>,
    ) {
        if self.queue.is_empty() {
            self.begun = self.now;
        }
        if self.queue.iter().all(|(kind, _)| *kind != Probe) {
            self.meter.begin(self.now, Probe);
            self.queue.push_back((Probe, 0));
        }
        self.now = self.now.plus(WINDOW);
        loop {
            while self.queue.len() < depth {
                let kind = kinds[self.submitted % kinds.len()];
                self.submitted += 1;
                self.meter.begin(self.begun, kind);
                self.queue
                    .push_back((kind, if kind == Flush { 0 } else { len }));
            }
            let Some(&(kind, len)) = self.queue.front() else {
                break;
            };
            let end = self
                .begun
                .plus(Duration::from_millis(self.millis[kind as usize]));
            if end > self.now {
                break;
            }
            self.meter.end(end, kind, len);
            self.queue.pop_front();
            self.begun = end;
        }
        let window = self.meter.take(self.now);
        let speeds = RequestKind::ALL.map(|kind| window.speed(kind, self.foreign_rate));
        self.health.note_window(speeds, window.is_silent(), twin);
    }

    /// Returns whether each window has ended with a verdict.
    fn run(&mut self, seconds: u64, load: Load, twin_micros: Option<u64>) -> Vec<bool> {
        Vec::from_iter((0..seconds / WINDOW.as_secs()).map(|_| {
            self.window(load, |_| twin_micros.map(Duration::from_micros));
            self.health.verdict().is_some()
        }))
    }

    fn warns_within(&mut self, seconds: u64, load: Load) -> bool {
        self.run(seconds, load, Some(500)).contains(&true)
    }
}

#[test]
fn a_slow_disk_is_reported_under_any_load_until_it_is_well() {
    let only = |kind| RequestKind::ALL.map(|other| if other == kind { 1500 } else { 1 });
    let partly = [
        (only(Flush), COMMITS),
        (only(Flush), LOADS[5]),
        (only(Write), COMMITS),
        (only(Read), LOADS[5]),
        (only(Probe), COMMITS),
        ([200; 4], COMMITS),
        ([12_000; 4], IDLE),
    ];
    for (millis, load) in LOADS
        .map(|load| ([1500; 4], load))
        .into_iter()
        .chain(partly)
    {
        let mut disk = Model::new(1);
        disk.millis = millis;
        assert!(disk.warns_within(40, load), "{millis:?} {load:?}");
        assert!(
            !disk.run(600, load, Some(500)).contains(&false),
            "{millis:?} {load:?}"
        );
        disk.millis = [1; 4];
        assert_eq!(
            disk.run(30, load, Some(500)).pop(),
            Some(false),
            "{millis:?} {load:?}"
        );
    }
}

#[test]
fn half_an_hour_of_saturation_with_a_twin_that_is_ten_times_faster_is_no_fault() {
    for millis in [5, 30] {
        // Caches have made both fast while they were idle.
        let (mut fast, mut slow) = (Model::new(1), Model::new(1));
        (fast.millis, slow.millis) = ([millis; 4], [10 * millis; 4]);
        for window in 0..360 {
            let load = LOADS[window / 20 % LOADS.len()];
            fast.window(load, |_| None);
            slow.window(load, |kind| {
                fast.health
                    .recent(kind)
                    .map(|speed| speed.service)
                    .max(fast.health.past.usual(kind))
            });
            assert_eq!(
                [fast.health.verdict(), slow.health.verdict()],
                [None; 2],
                "{millis} {load:?}"
            );
        }
    }
}

#[test]
fn a_hard_disk_whose_cache_fills_is_no_fault_beside_an_ssd() {
    let mut disk = Model::new(12);
    disk.millis = [12, 1, 1, 20];
    assert!(!disk.warns_within(60, COMMITS));
    disk.millis = [12, 15, 25, 110];
    assert!(LOADS.iter().all(|load| !disk.warns_within(60, *load)));
}

#[test]
fn waiting_behind_the_work_of_other_programs_is_no_fault() {
    let mut disk = Model::new(1);
    (disk.millis, disk.foreign_rate) = ([2000; 4], 80.0);
    assert!(!disk.warns_within(600, COMMITS));
}

#[test]
fn single_stalls_and_bad_sectors_are_no_fault() {
    let mut disk = Model::new(1);
    for _ in 0..20 {
        disk.health.note_probe(Err(5));
        disk.millis = [14_000; 4];
        assert!(!disk.warns_within(15, IDLE));
        disk.health.note_probe(Ok(()));
        disk.millis = [1; 4];
        assert!(!disk.warns_within(30, IDLE));
    }
}

#[test]
fn slowness_never_becomes_usual() {
    let mut lasting = Model::new(1);
    lasting.millis = [150; 4];
    assert!(lasting.warns_within(20, IDLE));
    assert!(
        !lasting
            .run(2 * 86_400, IDLE, Some(150_000))
            .contains(&false)
    );

    let mut creeping = Model::new(1);
    assert!((1..30).any(|step| {
        creeping.millis = [10 * step; 4];
        creeping.warns_within(3600, IDLE)
    }));

    let mut from_the_start = Model::new(1500);
    assert!(from_the_start.run(10, IDLE, None).contains(&true));
}

#[test]
fn slow_flushes_are_forgotten_only_when_there_are_none_for_long() {
    let mut disk = Model::new(1);
    disk.millis[Flush as usize] = 1500;
    assert!(disk.warns_within(30, COMMITS));
    assert!(!disk.run(40, IDLE, None).contains(&false));
    assert_eq!(disk.run(15, IDLE, None).pop(), Some(false));
}

#[test]
fn an_idle_disk_that_hangs_or_fails_is_dead_until_it_answers() {
    let mut disk = Model::new(1);
    disk.millis = [29_000; 4];
    disk.run(25, IDLE, None);
    assert_eq!(
        disk.health.verdict(),
        Some(DiskDiagnosis::Hangs(5 * WINDOW))
    );
    assert!(!disk.warns_within(5, IDLE));
    let verdicts = [Err(5), Err(5), Err(5), Ok(()), Ok(()), Ok(())].map(|result| {
        disk.health.note_probe(result);
        disk.health.verdict() == Some(DiskDiagnosis::Fails(5))
    });
    assert_eq!(verdicts, [false, false, true, true, true, false]);
}
