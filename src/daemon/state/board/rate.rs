//! Measures the mean rate of a running resync or verify, from which `status` estimates the remaining time.
//!
//! The data path reports the number of finished blocks about twice a second. A sliding window over those samples
//! smooths the rate.

use std::collections::VecDeque;
use std::time::Duration;

use replicator::types::Instant;

/// Most samples of a resync's progress: two a second for [`RATE_WINDOW`], with some reserve.
const RATE_SAMPLES_MAX: usize = 128;

/// The rate shown is the mean over this time.
const RATE_WINDOW: Duration = Duration::from_secs(30);

/// Mean rate of a resync over the last [`RATE_WINDOW`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RateMeter {
    /// Start of the resync measured.
    began: Option<Instant>,
    /// When, and how many blocks were done by then; oldest first.
    samples: VecDeque<(Instant, u64)>,
}

impl RateMeter {
    /// Takes a sample at the time `at`. `progress` is the start time of the running resync and its number of finished
    /// blocks, or `None` if no resync runs. A different start time means a new resync, and resets the meter.
    pub(crate) fn note(&mut self, at: Instant, progress: Option<(Instant, u64)>) {
        let Some((began, done)) = progress else {
            *self = Self::default();
            return;
        };
        if self.began != Some(began) {
            self.began = Some(began);
            self.samples = VecDeque::from([(began, 0)]);
        }
        self.samples.push_back((at, done));
        // The oldest sample stays until the second oldest is as old as the window.
        while self.samples.len() > RATE_SAMPLES_MAX
            || self
                .samples
                .get(1)
                .is_some_and(|(then, _)| at.since(*then) >= RATE_WINDOW)
        {
            self.samples.pop_front();
        }
    }

    /// Blocks per second; `None` until there are two moments to compare.
    pub(crate) fn blocks_per_second(&self) -> Option<u64> {
        let ((first, before), (last, after)) = (self.samples.front()?, self.samples.back()?);
        let nanos = last.since(*first).as_nanos();
        let blocks = u128::from(after.saturating_sub(*before));
        (blocks * 1_000_000_000)
            .checked_div(nanos)
            .and_then(|rate| u64::try_from(rate).ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::ZERO.plus(Duration::from_secs(seconds))
    }

    #[test]
    fn the_rate_is_the_mean_of_the_last_half_minute() {
        let mut meter = RateMeter::default();
        assert_eq!(meter.blocks_per_second(), None);
        for second in 1..=100 {
            // 10 blocks a second at first, 30 from second 50 on.
            let done = if second <= 50 {
                second * 10
            } else {
                500 + (second - 50) * 30
            };
            meter.note(at(second), Some((at(0), done)));
        }
        assert_eq!(meter.blocks_per_second(), Some(30));
    }

    #[test]
    fn another_resync_starts_at_nothing() {
        let mut meter = RateMeter::default();
        meter.note(at(9), Some((at(0), 900)));
        assert_eq!(meter.blocks_per_second(), Some(100));
        meter.note(at(12), Some((at(10), 4)));
        assert_eq!(meter.blocks_per_second(), Some(2));
        meter.note(at(13), None);
        assert_eq!(meter, RateMeter::default());
    }

    #[test]
    fn samples_are_bounded_however_often_one_is_taken() {
        let mut meter = RateMeter::default();
        for nano in 0..10_000 {
            meter.note(Instant(nano), Some((Instant::ZERO, nano)));
        }
        assert!(meter.samples.len() <= RATE_SAMPLES_MAX);
    }
}
