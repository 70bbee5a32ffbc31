//! Runs named steps one after the other, measures their time, and prints a summary at the end.

use std::time::{Duration, Instant};

use crate::beside::Ended;
use crate::counts::Counts;
use crate::failures::Failures;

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
    failures: Failures,
    /// What the summary says below its table.
    remarks: Vec<String>,
}

impl Report {
    pub(crate) fn new() -> Self {
        Self {
            started: now(),
            lines: Vec::new(),
            failures: Failures::default(),
            remarks: Vec::new(),
        }
    }

    pub(crate) fn remark(&mut self, words: String) {
        self.remarks.push(words);
    }

    /// Runs a step that is a single check: it counts as one test that passed or failed.
    pub(crate) fn check(
        &mut self,
        name: &'static str,
        step: impl FnOnce() -> Result<bool, String>,
    ) {
        self.tests(name, |_| {
            let ok = step()?;
            Ok((ok, Counts::of_check(ok)))
        });
    }

    /// Runs a step that counts its own tests, and notes why they failed.
    pub(crate) fn tests(
        &mut self,
        name: &'static str,
        step: impl FnOnce(&mut Failures) -> Result<(bool, Counts), String>,
    ) {
        println!("\n== {name}");
        let begun = now();
        let ended = step(&mut self.failures);
        self.add(name, begun.elapsed(), None, ended);
    }

    /// Adds a check that ran beside the others, and prints its output.
    pub(crate) fn beside(&mut self, ended: Ended) {
        println!("\n== {}\n{}", ended.name, ended.said.trim_end());
        let mut tests = Counts::default();
        for line in ended.said.lines() {
            tests.note_line(line);
            self.failures.note_line(line);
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
        ended: Result<(bool, Counts), String>,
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
                "  {mark} {:<12} {:>7.1} s{}",
                line.name,
                line.took.as_secs_f64(),
                worked.unwrap_or_default()
            );
        }
        println!(
            "         {:<12} {:>7.1} s",
            "all",
            self.started.elapsed().as_secs_f64()
        );
        for remark in &self.remarks {
            println!("  {remark}");
        }
        for skipped in skipped_tests {
            println!("  skipped: {skipped}");
        }
        for line in self.failures.lines() {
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
