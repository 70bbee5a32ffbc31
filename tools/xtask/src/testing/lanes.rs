//! Runs two test programs at a time. Each ends with a few tests that wait for a timeout, and would leave both cores idle.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread;

use crate::Outcome;

const LANES: usize = 2;

/// Calls `run_one` for each job, and returns whether all passed. `print` gets the lines of each job in one piece, or as
/// they come if there is only one job.
pub(super) fn run<J: Sync>(
    jobs: &[J],
    run_one: impl Fn(&J, &mut dyn FnMut(&str)) -> Outcome + Sync,
    mut print: impl FnMut(&str),
) -> Outcome {
    if let [only] = jobs {
        return run_one(only, &mut print);
    }
    let next = AtomicUsize::new(0);
    let (sender, finished) = mpsc::channel();
    thread::scope(|scope| {
        for _ in 0..LANES {
            let (sender, next, run_one) = (sender.clone(), &next, &run_one);
            scope.spawn(move || {
                while let Some(job) = jobs.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let mut lines = Vec::new();
                    let outcome = run_one(job, &mut |line| lines.push(line.to_owned()));
                    if sender.send((lines, outcome)).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        let mut all_passed = true;
        for (lines, outcome) in finished {
            lines.iter().for_each(|line| print(line));
            all_passed &= outcome?;
        }
        Ok(all_passed)
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn two_jobs_overlap_without_mixing_their_lines_and_one_failure_counts() {
        let both_run = Barrier::new(LANES);
        let run_one = |job: &&str, on_line: &mut dyn FnMut(&str)| {
            on_line(job);
            both_run.wait();
            on_line(job);
            Ok(*job != "a")
        };
        let mut printed = String::new();
        assert!(!run(&["a", "b"], run_one, |line| printed += line).unwrap());
        assert!(["aabb", "bbaa"].contains(&printed.as_str()), "{printed}");
    }

    #[test]
    fn a_job_that_cannot_start_is_an_error() {
        for jobs in [&[1][..], &[0, 1, 2]] {
            let run_one = |job: &u8, _: &mut dyn FnMut(&str)| match job {
                1 => Err("missing".into()),
                _ => Ok(true),
            };
            assert!(run(jobs, run_one, |_| {}).is_err());
        }
    }
}
