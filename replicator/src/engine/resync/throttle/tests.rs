use proptest::prelude::*;

use super::*;

const TARGET: Duration = Duration::from_millis(10);
const MIB: u64 = 1 << 20;

/// Disks and a link as guests experience them: a write takes `idle`, and longer the closer copying comes to `most`.
struct Model {
    throttle: Throttle,
    now: Instant,
    moved: u64,
    /// Bytes a second that can be copied at all.
    most: u64,
    idle: Duration,
    /// Guest writes a second.
    writes: u64,
    /// Guests that always write, in place of `writes`: this many writes at a time, each followed by the next.
    depth: u32,
    /// Duration of a write in hundredths of `idle`, by the copying rate in hundredths of `most`.
    cost: fn(u32) -> u32,
}

/// Like a queue: writes take twice as long at half of `most`, and twenty times as long at all of it.
fn queue(used: u32) -> u32 {
    10_000 / (105 - used)
}

impl Model {
    fn new(most: u64, idle: Duration, writes: u64) -> Self {
        let mut throttle = Throttle::new();
        throttle.begin_window(Instant::ZERO, 0, Next::Copy);
        Self {
            throttle,
            now: Instant::ZERO,
            moved: 0,
            most,
            idle,
            writes,
            depth: 0,
            cost: queue,
        }
    }

    /// Guests that always write.
    fn busy(depth: u32, idle: Duration, cost: fn(u32) -> u32) -> Self {
        Self {
            depth,
            cost,
            ..Self::new(1000 * MIB, idle, 0)
        }
    }

    fn rate(&self) -> u64 {
        let pace = self.throttle.advice().pace;
        pace.map_or(self.most, |pace| pace.get().min(self.most))
    }

    fn latency(&self) -> Duration {
        let used = u32::try_from(self.rate() * 100 / self.most).unwrap();
        self.idle * (self.cost)(used) / 100
    }

    /// Number of writes in one window if each takes `latency`.
    fn writes(&self, latency: Duration) -> u32 {
        let closed = Engine::THROTTLE_WINDOW.as_nanos() * u128::from(self.depth);
        let closed = u32::try_from(closed / latency.as_nanos()).unwrap();
        closed + u32::try_from(self.writes / 4).unwrap()
    }

    /// Runs one window and returns how many writes were answered.
    fn window(&mut self) -> u32 {
        let (quarter, latency) = (Engine::THROTTLE_WINDOW, self.latency());
        let writes = self.writes(latency);
        for nr in 1..=writes {
            let now = self.now.plus(quarter * nr / writes);
            self.throttle.note(now, latency);
        }
        self.moved += self.rate() / 4 / BLOCK_LEN;
        self.now = self.now.plus(quarter);
        self.throttle
            .turn(self.now, TARGET, self.moved, Duration::ZERO);
        writes
    }

    fn seconds(&mut self, seconds: u64) {
        for _ in 0..4 * seconds {
            self.window();
        }
    }

    /// The copying rate over the next hundred seconds, in MiB a second.
    fn copies(&mut self) -> u64 {
        let mut copied = 0;
        for _ in 0..400 {
            copied += self.rate() / 4;
            self.window();
        }
        copied / 100 / MIB
    }
}

#[test]
fn nothing_is_held_back_that_guests_do_not_feel() {
    for writes in [0, 4, 10_000] {
        let mut model = Model::new(500 * MIB, Duration::from_micros(4), writes);
        for _ in 0..100 {
            model.window();
            assert_eq!(model.throttle.advice.pace, None, "{writes}");
        }
    }
}

/// Writes take 1 ms alone and 20 ms at full copying speed. Guests stay within the target nearly always, and
/// copying uses most of what that leaves.
#[test]
fn guests_stay_within_the_target_and_the_rest_is_used() {
    let mut model = Model::new(500 * MIB, Duration::from_millis(1), 400);
    model.seconds(3);
    let (mut slow, mut copied) = (0, 0);
    for _ in 0..400 {
        model.window();
        slow += u32::from(model.latency() > TARGET);
        copied += model.rate() / 4;
    }
    // Writes take 10 ms at 95 % of the full copying speed.
    assert!(slow < 50, "{slow} windows of 400");
    assert!(copied / 100 > 500 * MIB / 2, "{} MiB/s", copied / 100 / MIB);
}

/// No write ever takes long, and yet nearly all of them would be lost without a limit.
#[test]
fn guests_that_always_write_keep_most_of_their_writes() {
    for (depth, idle) in [(1, 168), (4, 600), (1, 4000)] {
        let mut model = Model::busy(depth, Duration::from_micros(idle), queue);
        let alone = model.writes(model.idle);
        model.seconds(2);
        let (mut writes, mut copied) = (0, 0);
        for _ in 0..200 {
            copied += model.rate() / 4;
            writes += model.window();
        }
        let kept = writes / (alone * 2);
        assert!(kept >= 75, "{kept} of 100 writes of {idle} µs");
        assert!(copied / 50 > 200 * MIB, "{} MiB/s", copied / 50 / MIB);
    }
}

/// A disk that is slow under mixed load: guests become faster only when hardly anything is copied.
#[test]
fn a_quarter_is_copied_whatever_busy_guests_lose() {
    let seeks = |used| if used > 1 { 500 } else { 100 };
    let mut model = Model::busy(1, Duration::from_millis(1), seeks);
    model.seconds(2);
    let copied = model.copies();
    assert!(copied > 230, "{copied} MiB/s");
}

/// Something else slows everybody for ten seconds; afterwards copying is as fast as before.
#[test]
fn a_bad_moment_is_over_when_it_is_over() {
    let seeks = |used| if used > 1 { 160 } else { 100 };
    let mut model = Model::busy(1, Duration::from_millis(2), seeks);
    model.seconds(4);
    model.idle = Duration::from_millis(50);
    model.seconds(10);
    assert!(model.rate() < 100 * MIB, "{} MiB/s", model.rate() / MIB);
    model.idle = Duration::from_millis(2);
    model.seconds(15);
    let copied = model.copies();
    assert!(copied > 230, "{copied} MiB/s");
}

/// A volume may begin with scattered blocks or zeroes, and go on with ordinary data.
#[test]
fn what_can_be_copied_is_learnt_anew() {
    let seeks = |used| if used > 2 { 200 } else { 100 };
    for first in [11 * MIB, 4000 * MIB] {
        let mut model = Model::busy(1, Duration::from_millis(1), seeks);
        model.most = first;
        model.seconds(3);
        model.most = 400 * MIB;
        model.seconds(40);
        let copied = model.copies();
        assert!((90..140).contains(&copied), "{copied} MiB/s after {first}");
    }
}

/// A guest was busy once and is nearly idle now: what it wrote then does not count any more.
#[test]
fn a_guest_that_was_busy_once_holds_nothing_back() {
    let mut model = Model::busy(1, Duration::from_micros(100), queue);
    model.seconds(20);
    assert!(model.throttle.advice.pace.is_some());
    (model.depth, model.writes, model.cost) = (0, 20, |_| 250);
    model.seconds(20);
    assert_eq!(model.throttle.advice.pace, None);
}

#[test]
fn a_guest_that_has_less_to_write_holds_nothing_back() {
    let mut model = Model::busy(32, Duration::from_micros(600), |_| 100);
    let mut rests = 0;
    for window in 0..170 {
        model.depth = if window % 5 == 0 { 3 } else { 32 };
        model.window();
        assert_eq!(model.throttle.advice.pace, None);
        rests += u32::from(model.throttle.advice().pace.is_some());
    }
    assert_eq!(rests, 10, "of one window each");
}

#[test]
fn it_goes_at_full_speed_again_when_guests_are_idle() {
    let mut model = Model::new(500 * MIB, Duration::from_millis(1), 400);
    model.seconds(10);
    assert!(model.throttle.advice.pace.is_some());
    model.writes = 0;
    model.seconds(3);
    assert_eq!(model.throttle.advice.pace, None);
}

/// Slow disks: the target cannot be reached even if nothing is copied.
#[test]
fn what_guests_wait_for_anyhow_holds_nothing_back_for_long() {
    let mut model = Model::new(100 * MIB, Duration::from_millis(30), 100);
    model.seconds(10);
    let (mut copied, mut slow) = (0, 0);
    for _ in 0..480 {
        model.window();
        copied += model.rate() / 4;
        slow += u32::from(model.latency() > Duration::from_millis(60));
    }
    assert!(copied / 120 > 12 * MIB, "{} MiB/s", copied / 120 / MIB);
    assert!(slow < 48, "{slow} windows of 480");
}

/// A single write of eight seconds must not make eight seconds an accepted latency.
#[test]
fn what_guests_wait_for_anyhow_is_forgotten_when_they_wait_for_less() {
    let mut model = Model::new(500 * MIB, Duration::from_millis(1), 400);
    model.throttle.baseline_latency = Some(Duration::from_secs(10));
    model.seconds(40);
    assert_eq!(model.throttle.baseline_latency, None);
    assert!(model.rate() < 500 * MIB);
}

/// A database syncs every two seconds, no matter what is copied.
#[test]
fn a_guest_that_is_slow_by_itself_now_and_then_holds_nothing_back_for_ever() {
    let mut model = Model::new(500 * MIB, Duration::from_micros(100), 400);
    let mut fastest = 0;
    for window in 0..1200 {
        let own = if window % 8 == 0 { 60 } else { 0 };
        model.idle = Duration::from_micros(100) + Duration::from_millis(own);
        model.window();
        if window > 600 {
            fastest = fastest.max(model.rate());
        }
    }
    assert!(fastest > 100 * MIB, "{}", fastest / MIB);
}

/// Guests are held by an order, so none can suffer.
#[test]
fn what_nobody_feels_holds_nothing_back() {
    let mut model = Model::new(500 * MIB, Duration::from_millis(1), 400);
    model.seconds(10);
    assert!(model.throttle.advice.pace.is_some());
    for _ in 0..12 {
        model.now = model.now.plus(Engine::THROTTLE_WINDOW);
        model.moved += model.rate() / 4 / BLOCK_LEN;
        model
            .throttle
            .end_window_without_guests(model.now, model.moved);
    }
    assert_eq!(model.throttle.advice.pace, None);
}

#[test]
fn a_write_that_does_not_end_is_felt_before_it_ends() {
    let mut model = Model::new(500 * MIB, Duration::from_micros(100), 0);
    let step = |model: &mut Model, waiting: u64| {
        model.now = model.now.plus(Engine::THROTTLE_WINDOW);
        model.moved += model.rate() / 4 / BLOCK_LEN;
        let waiting = Duration::from_millis(waiting);
        model.throttle.turn(model.now, TARGET, model.moved, waiting)
    };
    assert!(!step(&mut model, 9));
    assert!(step(&mut model, 260));
    assert_eq!(model.throttle.advice.latency, Duration::from_millis(260));
    let pace = model.throttle.advice.pace.unwrap().get();
    assert!((340 * MIB..351 * MIB).contains(&pace), "{pace}");
    // The pace is reduced once, and again only after this has taken effect.
    assert!(!step(&mut model, 510));
    assert!(step(&mut model, 760));
}

proptest! {
    /// Oracle: the sorted latencies. The result is right within a quarter of an octave.
    #[test]
    fn the_percentile_is_that_of_the_sorted_latencies(
        mut micros in prop::collection::vec(1_u64..10_000_000, 1..400),
    ) {
        let mut latencies = Latencies::EMPTY;
        for one in &micros {
            latencies.note(Duration::from_micros(*one));
        }
        micros.sort_unstable();
        // The smallest latency that at most 1 of 100 writes exceeds.
        let exact = micros[micros.len() - 1 - micros.len() / 100];
        let found = latencies.p99().unwrap();
        prop_assert!(found >= Duration::from_micros(exact));
        prop_assert!(found <= Duration::from_micros(exact * 5 / 4 + 4), "{found:?} of {exact}");
    }

    /// With any latencies the resync goes on, never slower than the floor.
    #[test]
    fn a_resync_always_goes_on(felt in prop::collection::vec((0_u64..100_000, 0_u64..1 << 40), 1..200)) {
        let mut throttle = Throttle::new();
        throttle.begin_window(Instant::ZERO, 0, Next::Copy);
        let mut now = Instant::ZERO;
        for (waiting, moved) in felt {
            now = now.plus(Engine::THROTTLE_WINDOW);
            throttle.turn(now, TARGET, moved, Duration::from_micros(waiting));
            let pace = throttle.advice().pace.map_or(u64::MAX, NonZeroU64::get);
            prop_assert!(pace >= Throttle::FLOOR);
        }
    }
}
