//! Merges the results of several runs of `twinadm qualify`, for storing and for `--last`. No I/O.
//!
//! A run may cover only some stages. A finding (a failure or a warning) of an earlier run stands until its stage has
//! run again: after `--only guest` has failed, a pass of `--only readiness` does not make the cluster qualified.
//!
//! A stage that was taken over from an earlier run has that run's start time in `earlier_run_unix_millis`. For a stage
//! of the result's own run, that field is `None`.

use super::outcome::{Qualification, Stage, StageName, Verdict};

/// Merges the stored results of the two hosts. Their start times, each by its own host's clock, decide which is newer.
pub(super) fn merged(one: Qualification, other: Qualification) -> Qualification {
    match one.started_unix_millis >= other.started_unix_millis {
        true => with_older(one, other),
        false => with_older(other, one),
    }
}

/// The run `newer`, with the newest result of each other stage that either of them knows.
pub(super) fn with_older(mut newer: Qualification, older: Qualification) -> Qualification {
    let newer_start = newer.started_unix_millis;
    // The result of an earlier cleanup is dropped, since the daemon itself repeats a cleanup that has failed.
    let stages = older.stages.into_iter();
    for mut stage in stages.filter(|stage| stage.name != StageName::Cleanup) {
        // Date the stage before the newer run, even if the clock was set back between the runs.
        let start = stage
            .earlier_run_unix_millis
            .unwrap_or(older.started_unix_millis);
        let start = start.min(newer_start.saturating_sub(1));
        stage.earlier_run_unix_millis = Some(start);
        let supersedes = |known: &Stage| {
            let is_newer = known.earlier_run_unix_millis.unwrap_or(newer_start) >= start;
            tests_the_same(known, &stage) && is_newer && !leaves_open(known, &stage)
        };
        if newer.stages.iter().any(supersedes) {
            continue;
        }
        let is_superseded = |known: &Stage| {
            let is_older = known.earlier_run_unix_millis.is_some_and(|its| its < start);
            tests_the_same(known, &stage) && is_older && !leaves_open(&stage, known)
        };
        newer.stages.retain(|known| !is_superseded(known));
        newer.stages.push(stage);
    }
    newer
}

/// Leaves out the earlier stages that have found nothing: the hardware may have changed since they passed.
pub(super) fn with_open_findings(mut result: Qualification) -> Qualification {
    let is_shown = |stage: &Stage| stage.earlier_run_unix_millis.is_none() || has_finding(stage);
    result.stages.retain(is_shown);
    result.judged()
}

/// The names of the stages that are from earlier runs.
pub(super) fn names(result: &Qualification) -> Vec<String> {
    let stages = result.stages.iter();
    let earlier = stages.filter(|stage| stage.earlier_run_unix_millis.is_some());
    earlier.map(|stage| stage.name.word().to_owned()).collect()
}

/// Whether both are the same stage. Power cuts also need the same host, since each tests only the host that it hits.
fn tests_the_same(one: &Stage, other: &Stage) -> bool {
    let host = |stage: &Stage| stage.checks.iter().find_map(|check| check.subject.clone());
    one.name == other.name && (one.name != StageName::PowerCut || host(one) == host(other))
}

/// Whether the finding of `earlier` still stands: a later run that has skipped checks does not show that it is gone.
fn leaves_open(later: &Stage, earlier: &Stage) -> bool {
    later.is_incomplete() && has_finding(earlier) && later.verdict != Verdict::Failed
}

fn has_finding(stage: &Stage) -> bool {
    matches!(stage.verdict, Verdict::Failed | Verdict::Warning)
}

#[cfg(test)]
mod tests {
    use super::super::outcome::{Check, sample};
    use super::*;
    use StageName::{Guest, PowerCut, Readiness};
    use Verdict::{Failed, Passed, Skipped};

    /// Each run has one stage, and is stored on one of the two hosts. Returns what `--last` shows.
    fn last(runs: &[(usize, StageName, &str, Verdict)]) -> (Verdict, Vec<String>) {
        let mut stored = [None, None];
        for (started_unix_millis, &(host, name, subject, verdict)) in (1..).zip(runs) {
            let check = Check {
                verdict,
                ..Check::passed("flushed-records", "").about(subject)
            };
            let run = Qualification {
                started_unix_millis,
                stages: vec![Stage::new(name, 1.0, vec![check])],
                ..sample()
            };
            let known = stored[host].take().into_iter();
            stored[host] = Some(known.fold(run.judged(), with_older));
        }
        let shown = with_open_findings(stored.into_iter().flatten().reduce(merged).unwrap());
        (shown.verdict, names(&shown))
    }

    #[test]
    fn a_failure_stays_until_its_stage_has_passed_on_either_host() {
        let open = (Failed, vec!["guest".to_owned()]);
        for hosts in 0..16 {
            let on = |nr: usize| (hosts >> nr) & 1;
            let failed = (on(0), Guest, "", Failed);
            let other = |nr| (on(nr), Readiness, "", Passed);
            assert_eq!(last(&[failed, other(1), other(2)]), open);
            assert_eq!(last(&[failed, (on(1), Guest, "", Skipped)]), open);
            assert_eq!(last(&[failed, (on(1), Guest, "", Skipped), other(2)]), open);
            let mended = (on(2), Guest, "", Passed);
            assert_eq!(last(&[failed, other(1), mended]), (Passed, vec![]));
            assert_eq!(
                last(&[failed, other(1), mended, other(3)]),
                (Passed, vec![])
            );
            let again = (on(1), Guest, "", Failed);
            assert_eq!(last(&[failed, again, other(2), other(3)]), open);
        }
    }

    #[test]
    fn a_pass_under_a_clock_that_was_ahead_hides_no_later_failure() {
        let run = |started_unix_millis, check| Qualification {
            started_unix_millis,
            stages: vec![Stage::new(Guest, 1.0, vec![check])],
            ..sample()
        };
        let stored = with_older(
            run(5, Check::failed("boot", "")),
            run(9, Check::passed("boot", "")),
        );
        assert_eq!(with_open_findings(stored).verdict, Failed);
    }

    #[test]
    fn a_power_cut_of_one_host_says_nothing_about_the_other() {
        let failed = (0, PowerCut, "kvm-b", Failed);
        assert_eq!(last(&[failed, (1, PowerCut, "kvm-a", Passed)]).0, Failed);
        assert_eq!(last(&[failed, (0, PowerCut, "kvm-b", Passed)]).0, Passed);
    }
}
