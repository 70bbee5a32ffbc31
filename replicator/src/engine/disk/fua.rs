//! Chooses how a write with FUA is made durable on the local disk. It is either one *durable write* (`RWF_DSYNC`), or a
//! plain write followed by the *shared flush*, one device flush that serves all requests waiting for it.
//!
//! A database that commits 4 KiB at a time waits for two operations each time, where one would do. So a small write
//! that finds the disk flushed and no other write under way is a durable one. Others share a flush: where the kernel
//! emulates FUA, each durable write costs a flush of its own. Both ways are safe, and each node chooses for itself.
//!
//! Some disks take longer for FUA than for a write and a flush, and do not say so. So a periodic *trial* times a few
//! writes each way, and the result applies until the next trial.

use core::time::Duration;

use super::LocalDisk;
use super::ops::DiskOp;
use crate::engine::Engine;
use crate::types::slab::Key;
use crate::types::{BlockCount, BlockRange, Instant};

/// Longest write that is made durable by itself on a disk with a cache: 64 KiB. The kernel may split a longer one, and
/// flush for each piece.
pub(crate) const FUA_BLOCKS_MAX: BlockCount = BlockCount(16);

/// Writes from one trial to the next.
const TRIAL_EVERY: usize = 1024;
/// Writes before the first trial.
const TRIAL_FROM: usize = 64;
/// Writes of a trial that go each way.
const SAMPLES: usize = 8;

/// Which way is faster on this disk.
#[derive(Clone, Debug, Default)]
pub(super) struct FuaTrial {
    /// Writes so far, modulo [`TRIAL_EVERY`].
    count: usize,
    /// The write that is being timed, its start, and its number in the trial.
    timed: Option<(Key, Instant, usize)>,
    /// The latencies of the trial's durable writes.
    durable_times: [Duration; SAMPLES],
    /// The latencies of its plain writes, each including its flush.
    flushed_times: [Duration; SAMPLES],
    durable_is_slow: bool,
}

impl FuaTrial {
    /// Returns whether `write` is to be a durable write.
    fn begin(&mut self, now: Instant, write: Key) -> bool {
        let nr = self.count.checked_sub(TRIAL_FROM);
        let nr = nr.filter(|nr| *nr < 2 * SAMPLES);
        self.count = (self.count + 1) % TRIAL_EVERY;
        self.timed = nr.map(|nr| (write, now, nr));
        nr.map_or(!self.durable_is_slow, tries_durable)
    }

    fn end(&mut self, now: Instant, write: Key) {
        let Some((_, began, nr)) = self.timed.take_if(|it| it.0 == write) else {
            return;
        };
        let times = match tries_durable(nr) {
            true => &mut self.durable_times,
            false => &mut self.flushed_times,
        };
        times[nr / 2] = now.since(began);
        if nr + 1 == 2 * SAMPLES {
            // A durable write costs less processor time, so it wins unless it is clearly slower.
            self.durable_is_slow = median(self.durable_times) > median(self.flushed_times) * 5 / 4;
        }
    }
}

/// Whether write `nr` of a trial is a durable write. One write of each pair is, in the Thue-Morse order. Strict
/// alternation would bias the result if a guest alternates short and long writes.
fn tries_durable(nr: usize) -> bool {
    nr.count_ones().is_multiple_of(2)
}

fn median(mut times: [Duration; SAMPLES]) -> Duration {
    times.sort_unstable();
    times[SAMPLES / 2]
}

impl LocalDisk {
    /// Returns whether `write`, which has FUA and is about to be submitted, is to be a durable write.
    pub(crate) fn begin_fua(&mut self, now: Instant, write: Key, range: BlockRange) -> bool {
        // Without a volatile cache, a durable write costs no more than a plain one.
        if self.is_write_through() {
            return true;
        }
        // There is no trial unless `Engine::allow_durable_writes` has enabled durable writes.
        let Some(trial) = &mut self.fua_trial else {
            return false;
        };
        let is_alone = range.count() <= FUA_BLOCKS_MAX
            && self.shared_flush.is_clean(&self.ops)
            && self.ops.keys_of(DiskOp::writes_durably).next().is_none();
        crate::rare!("a write with FUA finds a cache clean", if is_alone);
        // `buggify!` is true only in the simulator, which so covers both ways. Either is a legal result of a trial.
        is_alone && trial.begin(now, write) && !crate::buggify!("FUA is slow")
    }

    /// A write with FUA is durable, or has failed.
    pub(super) fn end_fua(&mut self, now: Instant, write: Key) {
        if let Some(trial) = &mut self.fua_trial {
            trial.end(now, write);
        }
    }
}

impl Engine {
    /// Says whether disks with a volatile cache may get durable writes. The executor is the caller that performs the
    /// engine's I/O. If it has ever passed `true`, it must honour [`Self::is_durable_write`].
    pub fn allow_durable_writes(&mut self, is_allowed: bool) {
        let trial = self.disk.fua_trial.take();
        self.disk.fua_trial = is_allowed.then(|| trial.unwrap_or_default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes a period's writes on a disk with these times in microseconds. Returns how many were durable ones.
    fn durable_writes(trial: &mut FuaTrial, micros: impl Fn(usize, bool) -> u64) -> usize {
        let is_durable = |nr: &usize| {
            let is_durable = trial.begin(Instant::ZERO, Key::default());
            let took = Duration::from_micros(micros(*nr, is_durable));
            trial.end(Instant::ZERO.plus(took), Key::default());
            is_durable
        };
        (0..TRIAL_EVERY).filter(is_durable).count()
    }

    #[test]
    fn a_disk_with_slow_fua_gets_flushes_until_it_changes() {
        let mut trial = FuaTrial::default();
        let slow = |_, is_durable| if is_durable { 3_000 } else { 1_000 };
        assert_eq!(durable_writes(&mut trial, slow), TRIAL_FROM + SAMPLES);
        assert_eq!(durable_writes(&mut trial, slow), SAMPLES);
        let equal = |_, _| 1_000;
        durable_writes(&mut trial, equal);
        assert_eq!(durable_writes(&mut trial, equal), TRIAL_EVERY - SAMPLES);
    }

    #[test]
    fn neither_one_long_write_nor_a_rhythm_decides_a_trial() {
        let once: fn(usize, bool) -> u64 = |nr, _| if nr == TRIAL_FROM { 900_000 } else { 100 };
        let rhythm: fn(usize, bool) -> u64 = |nr, _| [900, 100][nr % 2];
        for micros in [once, rhythm] {
            let found = durable_writes(&mut FuaTrial::default(), micros);
            assert_eq!(found, TRIAL_EVERY - SAMPLES);
        }
    }
}
