//! Divides the ten minutes of a run of `twinadm qualify` among its stages. `cluster.timeout-scale` multiplies all of
//! these times.
//!
//! A stage may use all the time that the later ones do not need, so a quick stage leaves more to a slow one. A stage
//! that runs alone (`--only`) is given more time when it needs it, because that is how a user makes up for checks that
//! were skipped for lack of time.

use std::time::Duration;

use twinblk_host::wait::{Timeout, scaled};

use super::outcome::StageName;

/// The time that is planned for a run, unless it waits for a power cut.
const RUN_TIME_MAX: Duration = Duration::from_secs(600);

/// The time limit of a run with `--power-cut`, in which a person pulls the plug and the host boots again.
const POWER_CUT_TIME_MAX: Duration = Duration::from_secs(3600);

/// How long a step is given before it counts as failed. A step may include a start of the guest, so it gets at least
/// twice the longest start so far.
pub(super) fn step_timeout(time_left: Duration, longest_start: Duration) -> Duration {
    (time_left + Timeout::Cluster).max(2 * longest_start)
}

/// The time that is set aside for a stage.
pub(super) fn budget(stage: StageName) -> Duration {
    scaled(Duration::from_secs(match stage {
        StageName::Readiness => 60,
        StageName::Speed => 100,
        StageName::Guest | StageName::Failures => 200,
        StageName::PowerCut => 300,
        StageName::Cleanup => 40,
    }))
}

/// The stages of a run, in order.
#[derive(Clone, Debug)]
pub(super) struct Schedule(pub(super) Vec<StageName>);

impl Schedule {
    /// The time that is set aside for all stages after `stage`.
    fn after(&self, stage: StageName) -> Duration {
        let later = self.0.iter().skip_while(|other| **other != stage).skip(1);
        later.copied().map(budget).sum()
    }

    /// How long after the start of the run `stage` must end.
    pub(super) fn deadline(&self, stage: StageName) -> Duration {
        match self.0.contains(&StageName::PowerCut) {
            true => scaled(POWER_CUT_TIME_MAX),
            false => scaled(RUN_TIME_MAX).saturating_sub(self.after(stage)),
        }
    }

    /// The deadline of a stage once it begins a check that would be over at `end`. `None`: the check is skipped.
    pub(super) fn admit(&self, deadline: Duration, end: Duration) -> Option<Duration> {
        match self.0[..] {
            // A stage that runs alone skips no check. Its deadline moves to a whole budget beyond `end`, since `end` is
            // only an estimate, and the deadline also limits how long the check may wait.
            [only, StageName::Cleanup] => Some(deadline.max(end + budget(only))),
            _ => (end <= deadline).then_some(deadline),
        }
    }

    /// Percent done, and the time that may be left, when `stage` has run for `elapsed`.
    pub(super) fn progress(&self, stage: StageName, elapsed: Duration) -> (u128, Duration) {
        let whole: Duration = self.0.iter().copied().map(budget).sum();
        let left = self.after(stage) + budget(stage).saturating_sub(elapsed);
        let done = whole.saturating_sub(left).as_millis();
        ((100 * done / whole.as_millis().max(1)).min(99), left)
    }
}

#[cfg(test)]
mod tests {
    use super::StageName::{Cleanup, Failures, Guest, Readiness, Speed};
    use super::*;

    #[test]
    fn a_run_ends_within_ten_minutes_and_a_stage_gets_the_time_of_those_left_out() {
        let all = Schedule(vec![Readiness, Speed, Guest, Failures, Cleanup]);
        let ends = Vec::from_iter(all.0.iter().map(|it| all.deadline(*it).as_secs()));
        assert_eq!(ends, [60, 160, 360, 560, 600]);
        assert_eq!(
            Schedule(vec![Guest, Cleanup]).deadline(Guest).as_secs(),
            560
        );
    }

    #[test]
    fn no_step_fails_because_the_guest_starts_as_slowly_as_before() {
        // Seconds: the time left, the longest start, and the timeout.
        for (left, start, timeout) in [(200, 0, 230), (0, 3, 30), (200, 84, 230), (45, 84, 168)] {
            let [left, start] = [left, start].map(Duration::from_secs);
            assert_eq!(step_timeout(left, start).as_secs(), timeout);
        }
    }

    #[test]
    fn a_stage_that_runs_alone_skips_no_check_for_lack_of_time() {
        let deadlines = |stages: &[StageName]| {
            let (schedule, deadline) = (Schedule(stages.to_vec()), Duration::from_secs(560));
            let admit = |end| schedule.admit(deadline, Duration::from_secs(end));
            [100, 560, 700].map(|end| admit(end).map(|it| it.as_secs()))
        };
        for stage in [Guest, Failures] {
            assert_eq!(deadlines(&[stage, Cleanup]), [560, 760, 900].map(Some));
        }
        let together = deadlines(&[Guest, Failures, Cleanup]);
        assert_eq!(together, [Some(560), Some(560), None]);
    }

    #[test]
    fn progress_never_goes_back_when_a_stage_overruns() {
        let all = Schedule(vec![Readiness, Speed, Guest, Failures, Cleanup]);
        let at = |stage, seconds| {
            let (percent, left) = all.progress(stage, Duration::from_secs(seconds));
            (percent, left.as_secs())
        };
        assert_eq!(at(Readiness, 0), (0, 600));
        assert_eq!(at(Guest, 140), (50, 300));
        assert_eq!(at(Guest, 999), at(Failures, 0));
        assert_eq!(at(Cleanup, 999), (99, 0));
    }
}
