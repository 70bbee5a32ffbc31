//! Decides when a *pool*, the LVM thin pool or filesystem that holds a host's replicas, is reported as filling up, and
//! forecasts when it will be full.
//!
//! A pool's *room* is its free space plus what LVM can add automatically. Its *promises* are the space that its thin
//! volumes or sparse files may still allocate. A pool is *overcommitted* if its promises exceed its room. Only then can
//! writes to the volumes fill it, so only then is it reported at 80 % or when it grows fast. Other pools are reported
//! at 95 %: no snapshot is taken in a thin pool that is so full, and on a filesystem other files may take the rest.
//!
//! A problem ends at lower limits than it begins, so that it does not flap.

use core::time::Duration;
use std::collections::VecDeque;

use replicator::types::Instant;
use twinblk_api::{Code, PoolKind, PoolStatus};

/// The limits beyond which a pool is a problem.
struct Limits {
    /// The used share of an overcommitted pool, and of a thin pool's metadata.
    level: f64,
    /// The used share of any other pool.
    upper_level: f64,
    /// A filesystem is safe from other files while this much stays free after all promises.
    spare_bytes: u64,
    /// A pool counts as overcommitted if its promises, times this, exceed its room.
    promise_factor: f64,
    /// A pool fills fast if so many times its growth within one of the [`WINDOWS`] would fill it.
    growth_factor: f64,
}

const BEGIN: Limits = Limits {
    level: 0.8,
    upper_level: 0.95,
    spare_bytes: 1 << 30,
    promise_factor: 1.0,
    growth_factor: 10.0,
};

const END: Limits = Limits {
    level: 0.75,
    upper_level: 0.9,
    spare_bytes: 2 << 30,
    promise_factor: 1.1,
    growth_factor: 20.0,
};

/// The times over which growth is judged. The longer a rate has lasted, the further ahead it is trusted.
const WINDOWS: [Duration; 2] = [Duration::from_secs(60), Duration::from_secs(600)];

/// How long samples are kept. Slow growth is measured over this time.
const HISTORY: Duration = Duration::from_secs(3600);

/// A pool that cannot be read for this long is a problem. LVM fails briefly while it changes a volume.
const UNKNOWN_TIME_MAX: Duration = Duration::from_secs(30);

/// What is remembered of one pool.
#[derive(Debug, Default)]
pub struct PoolWatch {
    data: Trend,
    metadata: Trend,
    is_filling: bool,
    unknown_since: Option<Instant>,
}

impl PoolWatch {
    /// Sets `problem` and `full_in_seconds` of a pool whose figures were read at `read_at`.
    pub fn assess(&mut self, pool: &mut PoolStatus, read_at: Instant, now: Instant) {
        // Thick volumes have all their space.
        if pool.kind == PoolKind::VolumeGroup {
            return;
        }
        let (Some(size), Some(room), Some(promised)) =
            (pool.size_bytes, pool.room_bytes(), pool.promised_bytes)
        else {
            let since = *self.unknown_since.get_or_insert(now);
            pool.problem = match self.is_filling {
                // Only new figures end this problem.
                true => Some(Code::PoolFilling),
                false => (now.since(since) >= UNKNOWN_TIME_MAX).then_some(Code::PoolUnknown),
            };
            return;
        };
        self.unknown_since = None;
        let limits = if self.is_filling { &END } else { &BEGIN };
        let capacity = size.saturating_add(pool.growth_bytes).max(1) as f64;
        self.data.record(read_at, capacity - room as f64, capacity);
        let is_overcommitted = promised as f64 * limits.promise_factor > room as f64;
        let is_tight = promised > 0 && room < promised.saturating_add(limits.spare_bytes);
        let is_nearly_full = (is_tight || pool.kind == PoolKind::ThinPool)
            && self.data.level() >= limits.upper_level;
        self.is_filling = is_nearly_full || is_overcommitted && self.data.exceeds(limits);
        let mut full_in =
            (self.data.full_in(limits)).filter(|_| is_overcommitted || is_nearly_full);
        // A thin pool's metadata can fill up, too. They are ignored while LVM can grow the pool automatically
        // (`growth_bytes`), since it then extends them as well.
        if let Some(used) = pool.metadata_used_ratio.filter(|_| pool.growth_bytes == 0) {
            self.metadata.record(read_at, used, 1.0);
            if self.metadata.exceeds(limits) {
                self.is_filling = true;
                full_in = full_in
                    .into_iter()
                    .chain(self.metadata.full_in(limits))
                    .min();
            }
        }
        pool.full_in_seconds = full_in.map(|time| time.as_secs().max(1));
        pool.problem = self.is_filling.then_some(Code::PoolFilling);
    }
}

/// How much of a capacity was used within the last [`HISTORY`].
#[derive(Debug, Default)]
struct Trend {
    samples: VecDeque<(Instant, f64)>,
    used: f64,
    capacity: f64,
}

impl Trend {
    fn record(&mut self, at: Instant, used: f64, capacity: f64) {
        // An operator has extended the pool, so only further growth renews the problem.
        if capacity > self.capacity * 1.05 {
            self.samples.clear();
        }
        (self.used, self.capacity) = (used, capacity);
        self.samples
            .retain(|(then, _)| *then < at && at.since(*then) <= HISTORY);
        self.samples.push_back((at, used));
    }

    fn level(&self) -> f64 {
        self.used / self.capacity
    }

    fn exceeds(&self, limits: &Limits) -> bool {
        self.level() >= limits.level || self.fast_growth(limits).is_some()
    }

    /// The growth within `window`, or within all samples if they cover less, and the time that it took.
    fn growth(&self, window: Duration) -> Option<(f64, Duration)> {
        let (now, _) = self.samples.back()?;
        let before = (self.samples.iter()).rfind(|(at, _)| now.since(*at) >= window);
        let (then, used) = before.or(self.samples.front())?;
        (self.used > *used).then(|| (self.used - used, now.since(*then)))
    }

    fn fast_growth(&self, limits: &Limits) -> Option<(f64, Duration)> {
        let mut growths = WINDOWS.into_iter().filter_map(|window| self.growth(window));
        growths.find(|(growth, _)| growth * limits.growth_factor > self.capacity - self.used)
    }

    fn full_in(&self, limits: &Limits) -> Option<Duration> {
        // A few seconds of slow growth say nothing about a pool with plenty of room.
        let is_telling = |time| time >= WINDOWS[0] || self.level() >= limits.level;
        let slow_growth = || self.growth(HISTORY).filter(|(_, time)| is_telling(*time));
        let (growth, time) = self.fast_growth(limits).or_else(slow_growth)?;
        Duration::try_from_secs_f64((self.capacity - self.used) / growth * time.as_secs_f64()).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILLING: Option<Code> = Some(Code::PoolFilling);

    /// A pool of 100 GiB.
    fn pool(kind: PoolKind, used_gib: u64, promised_gib: u64) -> PoolStatus {
        PoolStatus {
            size_bytes: Some(100 << 30),
            free_bytes: Some((100 - used_gib) << 30),
            promised_bytes: Some(promised_gib << 30),
            ..PoolStatus::new("pool", kind)
        }
    }

    fn thin(used_gib: u64) -> PoolStatus {
        pool(PoolKind::ThinPool, used_gib, 200)
    }

    /// Assesses readings that are so many seconds apart.
    fn watch<const N: usize>(seconds: u64, mut readings: [PoolStatus; N]) -> [PoolStatus; N] {
        let (mut watch, mut now) = (PoolWatch::default(), Instant::ZERO);
        for pool in &mut readings {
            watch.assess(pool, now, now);
            now = now.plus(Duration::from_secs(seconds));
        }
        readings
    }

    fn problem(pool: PoolStatus) -> Option<Code> {
        watch(1, [pool])[0].problem
    }

    #[test]
    fn a_problem_begins_at_80_percent_and_ends_below_75() {
        let problems = watch(7200, [79, 80, 79, 76, 74, 79].map(thin)).map(|pool| pool.problem);
        assert_eq!(problems, [None, FILLING, FILLING, FILLING, None, None]);
    }

    #[test]
    fn a_pool_that_its_volumes_cannot_fill_is_no_problem() {
        assert_eq!(problem(pool(PoolKind::VolumeGroup, 100, 0)), None);
        assert_eq!(problem(pool(PoolKind::Filesystem, 100, 0)), None);
        assert_eq!(problem(pool(PoolKind::Filesystem, 97, 1)), None);
        assert_eq!(problem(pool(PoolKind::ThinPool, 90, 5)), None);
        let copied = watch(10, [10, 60].map(|used| pool(PoolKind::Filesystem, used, 1)));
        assert_eq!((copied[1].problem, copied[1].full_in_seconds), (None, None));
    }

    #[test]
    fn a_nearly_full_pool_is_a_problem_without_overcommit() {
        assert_eq!(problem(pool(PoolKind::ThinPool, 97, 1)), FILLING);
        assert_eq!(problem(pool(PoolKind::Filesystem, 97, 3)), FILLING);
    }

    #[test]
    fn fast_growth_is_a_problem_at_any_level_and_slow_growth_only_a_forecast() {
        let [.., fast] = watch(60, [10, 10, 10, 20].map(thin));
        assert_eq!((fast.problem, fast.full_in_seconds), (FILLING, Some(480)));
        let [.., slow] = watch(1800, [10, 11, 12].map(thin));
        assert_eq!(
            (slow.problem, slow.full_in_seconds),
            (None, Some(44 * 3600))
        );
        assert_eq!(watch(5, [10, 11].map(thin))[1].full_in_seconds, None);
        let stopped = watch(300, [10, 20, 20, 20].map(thin)).map(|pool| pool.problem);
        assert_eq!(stopped, [None, FILLING, FILLING, None]);
    }

    #[test]
    fn an_extension_ends_the_problem_at_once() {
        let extended = PoolStatus {
            size_bytes: Some(150 << 30),
            free_bytes: Some(53 << 30),
            ..thin(97)
        };
        let problems = watch(10, [thin(10), thin(97), extended]).map(|pool| pool.problem);
        assert_eq!(problems, [None, FILLING, None]);
    }

    #[test]
    fn room_for_automatic_growth_counts() {
        let growing = |growth_gib: u64| PoolStatus {
            growth_bytes: growth_gib << 30,
            ..thin(82)
        };
        assert_eq!([1, 50].map(growing).map(problem), [FILLING, None]);
    }

    /// Story: the metadata of a thin pool filled up, while it had plenty of room for data.
    #[test]
    fn metadata_fill_a_pool_too() {
        let with_metadata = |used| PoolStatus {
            metadata_used_ratio: Some(used),
            ..pool(PoolKind::ThinPool, 10, 5)
        };
        let [before, after] = watch(3600, [0.75, 0.875].map(with_metadata));
        assert_eq!(before.problem, None);
        assert_eq!(
            (after.problem, after.full_in_seconds),
            (FILLING, Some(3600))
        );
    }

    #[test]
    fn a_pool_that_cannot_be_read_is_not_fine() {
        let unknown = || PoolStatus::unknown("pool", PoolKind::ThinPool, "lvs failed");
        let problems = |first| watch(30, [first, unknown(), unknown()]).map(|pool| pool.problem);
        let alarm = Some(Code::PoolUnknown);
        assert_eq!(problems(thin(10)), [None, None, alarm]);
        assert_eq!(problems(thin(90)), [FILLING; 3]);
    }
}
