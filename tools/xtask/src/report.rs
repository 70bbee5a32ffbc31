//! The summary of a run: a row for each step, the reasons of failures, and the closing line that CI reads.

use std::time::{Duration, Instant};

use crate::counts::Counts;
use crate::failures::Failures;
use crate::timings::Timings;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verdict {
    #[default]
    NotRun,
    Unfinished,
    Passed,
    /// It has succeeded, but left something out.
    Skipped,
    Failed,
}

impl Verdict {
    pub fn of(has_passed: bool) -> Self {
        match has_passed {
            true => Self::Passed,
            false => Self::Failed,
        }
    }

    pub fn word(self) -> &'static str {
        match self {
            Self::NotRun => "NOT RUN",
            Self::Unfinished => "UNFINISHED",
            Self::Passed => "ok",
            Self::Skipped => "SKIPPED",
            Self::Failed => "FAILED",
        }
    }

    pub fn parse(word: &str) -> Option<Self> {
        let recorded = [Self::Unfinished, Self::Passed, Self::Skipped, Self::Failed];
        recorded.into_iter().find(|verdict| verdict.word() == word)
    }
}

/// How a step counts in the closing line.
#[derive(Clone, Copy)]
pub enum Kind {
    /// As one test.
    Check,
    /// Only if it fails.
    Build,
    /// By the output of its tests.
    Tests,
}

/// What the summary takes from the test programs.
#[derive(Default)]
pub struct TestOutput {
    counts: Counts,
    failures: Failures,
    timings: Timings,
    /// The tests that have skipped themselves, with their reasons.
    pub(crate) skipped: Vec<String>,
    /// Which tests the run leaves to other commands.
    pub(crate) left_out: Option<String>,
}

impl TestOutput {
    pub fn note_line(&mut self, line: &str) {
        self.counts.note_line(line);
        self.failures.note_line(line);
        self.timings.note_line(line);
    }
}

pub struct Report {
    started: Instant,
    steps: Vec<(Kind, Verdict)>,
    rows: Vec<String>,
    remarks: Vec<String>,
}

impl Report {
    pub fn start() -> Self {
        Self {
            started: now(),
            steps: Vec::new(),
            rows: Vec::new(),
            remarks: Vec::new(),
        }
    }

    pub fn add(&mut self, name: &str, kind: Kind, verdict: Verdict, took: Duration, note: String) {
        let (word, seconds) = (verdict.word(), took.as_secs_f64());
        self.rows
            .push(format!("{word:<10} {name:<20} {seconds:>7.1} s{note}"));
        self.steps.push((kind, verdict));
    }

    /// Adds a line below the table.
    pub fn remark(&mut self, words: String) {
        self.remarks.push(words);
    }

    /// Prints the table and, last, `xtask: N passed, N failed`; returns whether every step has passed.
    pub fn finish(self, tests: TestOutput) -> bool {
        println!("\n== summary");
        self.rows
            .iter()
            .for_each(|row| println!("  {}", row.trim_end()));
        let seconds = self.started.elapsed().as_secs_f64();
        println!("  {:<10} {:<20} {seconds:>7.1} s", "", "all");
        for (took, name) in tests.timings.slowest() {
            println!("  slowest: {:>5.1} s {name}", took.as_secs_f64());
        }
        for remark in self.remarks.iter().chain(&tests.left_out) {
            println!("  {remark}");
        }
        for skipped in &tests.skipped {
            println!("  skipped: {skipped}");
        }
        tests.failures.lines().for_each(|line| println!("  {line}"));
        println!("xtask: {}", self.totals(&tests));
        tests.counts.failed == 0 && self.steps.iter().all(|step| step.1 == Verdict::Passed)
    }

    fn totals(&self, tests: &TestOutput) -> String {
        let (mut sum, mut open) = (tests.counts, 0);
        // The test harness reports a test that skips itself as passed.
        sum.passed = sum.passed.saturating_sub(tests.skipped.len() as u64);
        sum.skipped += tests.skipped.len() as u64;
        for step in &self.steps {
            match step {
                (Kind::Check, Verdict::Passed) => sum.passed += 1,
                (_, Verdict::Passed) => {}
                // A test program that crashes prints no counts.
                (Kind::Tests, Verdict::Failed) => sum.failed += u64::from(tests.counts.failed == 0),
                (_, Verdict::Failed | Verdict::Skipped) => sum.failed += 1,
                (_, Verdict::NotRun | Verdict::Unfinished) => open += 1,
            }
        }
        let mut line = format!("{} passed, {} failed", sum.passed, sum.failed);
        line.extend((sum.skipped > 0).then(|| format!(", {} skipped", sum.skipped)));
        line.extend((open > 0).then(|| format!(", {open} not run")));
        line
    }
}

#[allow(
    clippy::disallowed_methods,
    reason = "a build script's stop-watch; decides nothing"
)]
pub fn now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_closing_line_counts_tests_and_checks_and_a_crash_as_a_failure() {
        let (mut report, mut tests) = (Report::start(), TestOutput::default());
        report.steps = vec![
            (Kind::Build, Verdict::Passed),
            (Kind::Check, Verdict::Passed),
            (Kind::Tests, Verdict::Failed),
        ];
        assert_eq!(report.totals(&tests), "1 passed, 1 failed");
        tests.note_line("test result: FAILED. 5 passed; 2 failed; 1 ignored");
        tests.skipped.push("needs root".into());
        assert_eq!(report.totals(&tests), "5 passed, 2 failed, 2 skipped");
    }
}
