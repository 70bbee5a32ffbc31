//! Checks that the event loop threads of the data path (the shards) still make progress. A turn is one iteration of such
//! a loop. The thread that sends the beacons, this node's heartbeats, calls the check.
//!
//! A thread that waits for work and one that is stuck in a system call look the same from outside. So the thread is
//! woken: if it was waiting it makes a turn, if it hangs it does not. A daemon whose data path hangs must not go on
//! sending beacons, or its peer would never take over.

use core::time::Duration;

use replicator::types::Instant;

/// How often the thread is checked.
pub(crate) const LOOK_EVERY: Duration = Duration::from_secs(1);

/// After more than this many checks in a row without a turn the thread hangs. Checks are counted, not seconds:
/// while a process is stopped, both threads stand still.
pub(crate) const HUNG_LOOKS: u32 = 10;

/// Result of one check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Liveness {
    /// The thread has made a turn since the last check, or it is not time for the next check yet.
    Fine,
    /// The thread made no turn: wake it and check again.
    Poke,
    /// The thread made no turn although it was woken often enough.
    Hung,
}

/// What earlier checks found.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LivenessCheck {
    looked: Option<Instant>,
    turns: u64,
    pokes: u32,
}

impl LivenessCheck {
    /// Checks the thread, if it is time to. `turns`: how many turns it has made so far.
    pub(crate) fn look(&mut self, now: Instant, turns: u64) -> Liveness {
        if self
            .looked
            .is_some_and(|looked| now.since(looked) < LOOK_EVERY)
        {
            return Liveness::Fine;
        }
        self.looked = Some(now);
        if turns != self.turns {
            self.turns = turns;
            self.pokes = 0;
            return Liveness::Fine;
        }
        self.pokes += 1;
        if self.pokes > HUNG_LOOKS {
            Liveness::Hung
        } else {
            Liveness::Poke
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Results of checks a second apart, for a thread that reacts to being woken as `answers` says.
    fn watch(seconds: u32, answers: impl Fn(u32) -> bool) -> Vec<Liveness> {
        let (mut check, mut turns) = (LivenessCheck::default(), 0);
        let mut results = Vec::new();
        for second in 0..seconds {
            let now = Instant::ZERO.plus(LOOK_EVERY * second);
            let result = check.look(now, turns);
            if result == Liveness::Poke && answers(second) {
                turns += 1;
            }
            results.push(result);
        }
        results
    }

    #[test]
    fn a_thread_that_waits_is_poked_now_and_then_and_left_alone() {
        let results = watch(100, |_| true);
        assert!(!results.contains(&Liveness::Hung));
        let pokes = results.iter().filter(|it| **it == Liveness::Poke).count();
        assert_eq!(pokes, 50, "an idle one is woken every other second");
    }

    #[test]
    fn a_thread_that_answers_no_poke_hangs() {
        let results = watch(20, |second| second < 5);
        let hung = results.iter().position(|it| *it == Liveness::Hung);
        assert_eq!(hung, Some(5 + 1 + 10));
    }

    #[test]
    fn a_thread_that_is_slow_once_does_not() {
        let results = watch(100, |second| second % 9 == 0);
        assert!(!results.contains(&Liveness::Hung));
    }

    #[test]
    fn a_process_that_was_stopped_for_an_hour_is_judged_by_looks() {
        let mut check = LivenessCheck::default();
        assert_eq!(check.look(Instant::ZERO, 0), Liveness::Poke);
        let later = Instant::ZERO.plus(Duration::from_secs(3600));
        assert_eq!(check.look(later, 0), Liveness::Poke);
        assert_eq!(check.look(later, 0), Liveness::Fine, "not again at once");
        assert_eq!(check.look(later.plus(LOOK_EVERY), 1), Liveness::Fine);
    }
}
