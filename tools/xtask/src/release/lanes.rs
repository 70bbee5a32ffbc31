//! Which parts of a group run at the same time.

use std::thread;

use crate::Result;

/// When a part runs. The parts of one lane run one after the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    Main,
    /// Beside the main lane: for parts that mostly wait for timeouts.
    Beside,
    /// After both: for parts that need an idle machine.
    Alone,
}

/// Calls `work` for each lane, and ends with the first error.
pub(super) fn run(work: impl Fn(Lane) -> Result<()> + Sync) -> Result<()> {
    thread::scope(|scope| {
        let beside = scope.spawn(|| work(Lane::Beside));
        work(Lane::Main)?;
        beside
            .join()
            .map_err(|_| "a lane has panicked".to_owned())?
    })?;
    work(Lane::Alone)
}

/// How long [`run`] takes for parts with these minutes.
pub(super) fn minutes(parts: &[(Lane, f64)]) -> f64 {
    let sum = |lane| {
        let own = parts.iter().filter(|it| it.0 == lane);
        own.fold(0.0, |sum: f64, it| sum + it.1)
    };
    sum(Lane::Main).max(sum(Lane::Beside)) + sum(Lane::Alone)
}

#[cfg(test)]
mod tests {
    use std::sync::{Barrier, Mutex};

    use super::Lane::{Alone, Beside, Main};
    use super::*;

    #[test]
    fn two_lanes_overlap_and_the_third_follows_unless_one_has_an_error() {
        for broken in [None, Some(Main), Some(Beside)] {
            let (both_run, ended) = (Barrier::new(2), Mutex::new(Vec::new()));
            let result = run(|lane| {
                if lane != Alone {
                    both_run.wait();
                }
                ended.lock().unwrap().push(lane);
                (broken != Some(lane)).then_some(()).ok_or("".into())
            });
            assert_eq!(result.is_ok(), broken.is_none());
            let place = ended.lock().unwrap().iter().position(|it| *it == Alone);
            assert_eq!(place, broken.is_none().then_some(2));
        }
    }

    #[test]
    fn of_the_two_lanes_that_overlap_the_longer_one_counts() {
        for (beside, expected) in [(20.0, "35"), (40.0, "45")] {
            let parts = [(Main, 10.0), (Beside, beside), (Main, 20.0), (Alone, 5.0)];
            assert_eq!(minutes(&parts).to_string(), expected);
        }
    }
}
