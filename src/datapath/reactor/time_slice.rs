//! Chooses the scheduler time slice that a shard (a data path thread) requests with `sched_setattr`. Does no I/O
//! itself.
//!
//! From Linux 6.12 on, a thread that wakes up may preempt one with a longer slice, while their CPU shares stay the
//! same. So a shard with bulk I/O asks for a long slice, which lets latency-sensitive guests, other shards and kernel
//! workers preempt it. Otherwise it asks for a short one. The load is judged by the length of the event loop's
//! iterations (*turns*).

use core::time::Duration;

/// The least that Linux accepts.
const SHORT: Duration = Duration::from_micros(100);
/// Above Linux's default, which is at most 3 ms.
const LONG: Duration = Duration::from_millis(5);
/// A turn for one small request takes less.
const BUSY_TURN: Duration = Duration::from_micros(60);
/// What a busy turn adds to the load. Any other takes 1 away, so one busy turn in four is enough.
const BUSY_WEIGHT: u8 = 4;
const LOAD_MAX: u8 = 16 * BUSY_WEIGHT;
/// A wait this long means that the shard is idle, and resets the load. Its next turns may be slow only because of cold
/// caches.
const IDLE_WAIT: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
pub(super) struct TimeSlice {
    load: u8,
    /// Set when `load` reaches its maximum, and cleared only at zero, so that the slice does not flap.
    is_long: bool,
    /// The slice that was requested last.
    asked: Option<Duration>,
}

impl TimeSlice {
    pub(super) fn note_wait(&mut self, waited: Duration) {
        if waited >= IDLE_WAIT {
            (self.load, self.is_long) = (0, false);
        }
    }

    /// Returns the slice to ask for, if that has changed.
    pub(super) fn note_turn(&mut self, worked: Duration) -> Option<Duration> {
        self.load = match worked > BUSY_TURN {
            true => LOAD_MAX.min(self.load + BUSY_WEIGHT),
            false => self.load.saturating_sub(1),
        };
        self.is_long = self.load == LOAD_MAX || (self.is_long && self.load > 0);
        let wanted = if self.is_long { LONG } else { SHORT };
        (self.asked.replace(wanted) != Some(wanted)).then_some(wanted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What it asks for during 1,000 turns, of which each `nth` is busy.
    fn asked(slice: &mut TimeSlice, nth: u32) -> Vec<Duration> {
        let worked = |turn: u32| BUSY_TURN * (1 + u32::from(turn.is_multiple_of(nth)));
        Vec::from_iter((1..=1000).filter_map(|turn| slice.note_turn(worked(turn))))
    }

    #[test]
    fn only_a_lasting_change_of_load_costs_a_system_call() {
        let mut slice = TimeSlice::default();
        assert_eq!(asked(&mut slice, 10), [SHORT]);
        assert_eq!(asked(&mut slice, 3), [LONG]);
        assert!(asked(&mut slice, 5).is_empty());
        assert_eq!(asked(&mut slice, 10), [SHORT]);
        assert!(asked(&mut slice, 5).is_empty());
    }

    #[test]
    fn slow_turns_between_long_waits_are_no_stream() {
        let mut slice = TimeSlice::default();
        assert_eq!(asked(&mut slice, 1), [SHORT, LONG]);
        let idle = (0..100).filter_map(|_| {
            slice.note_wait(IDLE_WAIT);
            slice.note_turn(2 * BUSY_TURN)
        });
        assert_eq!(Vec::from_iter(idle), [SHORT]);
    }
}
