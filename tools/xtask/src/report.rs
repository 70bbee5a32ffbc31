//! Runs named steps one after the other, measures their time, and prints a summary at the end.

use std::time::{Duration, Instant};

use crate::beside::Ended;
use crate::counts::Counts;
use crate::failures::Failures;
use crate::timings::Timings;
use crate::{Outcome, Result};

/// What the summary repeats of the output of test programs.
#[derive(Default)]
pub(crate) struct TestOutput {
    failures: Failures,
    timings: Timings,
}

impl TestOutput {
    pub(crate) fn note_line(&mut self, line: &str) {
        self.failures.note_line(line);
        self.timings.note_line(line);
    }
}

/// One finished step.
struct Line {
    name: &'static str,
    took: Duration,
    /// Its processor time, if that is known.
    worked: Option<Duration>,
    ok: bool,
    counts: Counts,
}

/// The steps so far.
pub(crate) struct Report {
    started: Instant,
    lines: Vec<Line>,
    output: TestOutput,
    /// Time in steps that build, and in steps that run tests.
    build_time: Duration,
    test_time: Duration,
    /// What the summary says below its table.
    remarks: Vec<String>,
}

impl Report {
    pub(crate) fn new() -> Self {
        Self {
            started: now(),
            lines: Vec::new(),
            output: TestOutput::default(),
            build_time: Duration::ZERO,
            test_time: Duration::ZERO,
            remarks: Vec::new(),
        }
    }

    pub(crate) fn remark(&mut self, words: String) {
        self.remarks.push(words);
    }

    /// Runs a step that is a single check: it counts as one test that passed or failed.
    pub(crate) fn check(&mut self, name: &'static str, step: impl FnOnce() -> Outcome) {
        self.step(name, |_| step().map(|ok| (ok, Counts::of_check(ok))));
    }

    /// Runs a step that builds, and returns whether it succeeded.
    pub(crate) fn build(&mut self, name: &'static str, step: impl FnOnce() -> Outcome) -> bool {
        let (ok, took) = self.step(name, |_| step().map(|ok| (ok, Counts::default())));
        self.build_time += took;
        ok
    }

    /// Runs a step that counts its own tests.
    pub(crate) fn tests(
        &mut self,
        name: &'static str,
        step: impl FnOnce(&mut TestOutput) -> Result<(bool, Counts)>,
    ) {
        let (_, took) = self.step(name, step);
        self.test_time += took;
    }

    fn step(
        &mut self,
        name: &'static str,
        step: impl FnOnce(&mut TestOutput) -> Result<(bool, Counts)>,
    ) -> (bool, Duration) {
        println!("\n== {name}");
        let begun = now();
        let ended = step(&mut self.output);
        let (ok, took) = (matches!(ended, Ok((true, _))), begun.elapsed());
        self.add(name, took, None, ended);
        (ok, took)
    }

    /// Adds a check that ran beside the others, and prints its output.
    pub(crate) fn beside(&mut self, ended: Ended) {
        println!("\n== {}\n{}", ended.name, ended.said.trim_end());
        let mut tests = Counts::default();
        for line in ended.said.lines() {
            tests.note_line(line);
            self.output.note_line(line);
        }
        let counted = ended.outcome.map(|ok| match tests == Counts::default() {
            true => (ok, Counts::of_check(ok)),
            false => (ok, tests),
        });
        self.add(ended.name, ended.took, ended.worked, counted);
    }

    fn add(
        &mut self,
        name: &'static str,
        took: Duration,
        worked: Option<Duration>,
        ended: Result<(bool, Counts)>,
    ) {
        let (ok, mut counts) = ended.unwrap_or_else(|why| {
            eprintln!("xtask: {name}: {why}");
            (false, Counts::default())
        });
        if !ok && counts.failed == 0 {
            // It failed before it could count: by a build error, or because a program is missing.
            counts.failed = 1;
        }
        self.lines.push(Line {
            name,
            took,
            worked,
            ok,
            counts,
        });
    }

    /// Prints the table and, last, `xtask: N passed, N failed`; returns whether nothing failed.
    pub(crate) fn finish(self, skipped_tests: &[String]) -> bool {
        println!("\n== summary");
        for line in &self.lines {
            let mark = if line.ok { "ok    " } else { "FAILED" };
            let worked = line
                .worked
                .map(|it| format!(", {:.1} s of a core", it.as_secs_f64()));
            println!(
                "  {mark} {:<13} {:>7.1} s{}",
                line.name,
                line.took.as_secs_f64(),
                worked.unwrap_or_default()
            );
        }
        println!(
            "         {:<13} {:>7.1} s, of which {:.1} s to build and {:.1} s to test",
            "all",
            self.started.elapsed().as_secs_f64(),
            self.build_time.as_secs_f64(),
            self.test_time.as_secs_f64()
        );
        for (took, name) in self.output.timings.slowest() {
            println!("  slowest: {:>5.1} s {name}", took.as_secs_f64());
        }
        for remark in &self.remarks {
            println!("  {remark}");
        }
        for skipped in skipped_tests {
            println!("  skipped: {skipped}");
        }
        for line in self.output.failures.lines() {
            println!("  {line}");
        }
        let mut sum = self
            .lines
            .iter()
            .fold(Counts::default(), |sum, line| sum.plus(line.counts));
        // The test harness reports a test that skips itself as passed.
        let skipped = u64::try_from(skipped_tests.len()).unwrap_or(u64::MAX);
        sum.passed = sum.passed.saturating_sub(skipped);
        sum.skipped += skipped;
        let tail = if sum.skipped > 0 {
            format!(", {} skipped", sum.skipped)
        } else {
            String::new()
        };
        println!("xtask: {} passed, {} failed{tail}", sum.passed, sum.failed);
        sum.failed == 0 && self.lines.iter().all(|line| line.ok)
    }
}

#[allow(
    clippy::disallowed_methods,
    reason = "a build script's stop-watch; decides nothing"
)]
pub(crate) fn now() -> Instant {
    Instant::now()
}
