//! Runs many seeds, and sums up their results.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;

use crate::checkers::Violation;
use crate::plan::Plan;
use crate::world::{Figures, Outcome, World};

/// One run of a plan. A panic of the code under test is a violation like any other.
#[must_use]
pub fn run_plan(plan: &Plan, text: bool) -> Outcome {
    let world = AssertUnwindSafe(|| World::new(plan.clone(), text).run());
    catching(world)
}

/// Makes a run. A panic in it is its violation.
pub(crate) fn catching(run: AssertUnwindSafe<impl FnOnce() -> Outcome>) -> Outcome {
    catch_unwind(run).unwrap_or_else(|panic| {
        let message = panic
            .downcast_ref::<String>()
            .cloned()
            .or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()))
            .unwrap_or_else(|| "a panic without words".into());
        Outcome {
            violation: Some(Violation::new("no panic", message)),
            figures: Figures::default(),
            hash: 0,
            trace: String::new(),
        }
    })
}

/// One run of a seed.
#[must_use]
pub fn run_seed(seed: u64, text: bool) -> Outcome {
    run_plan(&Plan::of_seed(seed), text)
}

/// Sums over many runs.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// Runs made.
    pub seeds: u64,
    /// Sums.
    pub figures: Figures,
    /// Seeds with a violation, in order.
    pub failures: Vec<(u64, Violation)>,
}

impl Summary {
    fn add(&mut self, seed: u64, outcome: Outcome) {
        self.seeds += 1;
        let (sum, one) = (&mut self.figures, outcome.figures);
        sum.events += one.events;
        sum.writes += one.writes;
        sum.reads += one.reads;
        sum.flushes += one.flushes;
        sum.failovers += one.failovers;
        sum.takeovers += one.takeovers;
        sum.lossless += one.lossless;
        sum.losing += one.losing;
        sum.losing_c += one.losing_c;
        sum.unserved = sum.unserved.max(one.unserved);
        sum.deadlines += one.deadlines;
        sum.faults += one.faults;
        sum.forced += one.forced;
        sum.grown += one.grown;
        sum.joined += one.joined;
        sum.mended += one.mended;
        sum.failbacks += one.failbacks;
        sum.over_budget += one.over_budget;
        if let Some(violation) = outcome.violation {
            self.failures.push((seed, violation));
        }
    }
}

/// Failures after which a campaign ends, since more of them teach nothing.
pub const FAILURES_MAX: usize = 20;

/// Runs a seed twice; both runs must be equal.
#[must_use]
pub fn run_seed_twice(seed: u64) -> Outcome {
    let (first, mut second) = (run_seed(seed, false), run_seed(seed, false));
    if first.hash != second.hash {
        let detail = format!("trace hashes {:016x} and {:016x}", first.hash, second.hash);
        second.violation = Some(Violation::new("equal seeds give equal runs", detail));
    }
    second
}

/// Does `work` for each item on `threads` threads, and returns the results in the order of the items. An item is drawn only
/// when a thread is free, so the iterator can end the run.
pub fn parallel<T, R: Send>(
    threads: usize,
    items: impl Iterator<Item = T> + Send,
    work: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    let items = Mutex::new(items.enumerate().fuse());
    let next = || items.lock().expect("runs do not panic").next();
    let drain = || Vec::from_iter(std::iter::from_fn(next).map(|(nr, item)| (nr, work(item))));
    let mut results = std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..threads.max(1)).map(|_| scope.spawn(drain)));
        let results = threads.into_iter().map(|thread| thread.join());
        Vec::from_iter(results.flat_map(|own| own.expect("runs do not panic")))
    });
    results.sort_by_key(|(nr, _)| *nr);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Runs the seeds until `failures_max` of them have failed.
pub fn campaign(
    threads: usize,
    seeds: impl Iterator<Item = u64> + Send,
    failures_max: usize,
    run: impl Fn(u64) -> Outcome + Sync,
) -> Summary {
    let summary = Mutex::new(Summary::default());
    let lock = || summary.lock().expect("runs do not panic");
    let seeds = seeds.take_while(|_| lock().failures.len() < failures_max);
    parallel(threads, seeds, |seed| {
        let outcome = run(seed);
        lock().add(seed, outcome);
    });
    lock().failures.sort_by_key(|(seed, _)| *seed);
    lock().clone()
}

/// The seeds of a corpus file: one a line, `#` begins a comment.
///
/// # Errors
/// Names the line that is no number.
pub fn parse_corpus(text: &str) -> Result<Vec<u64>, String> {
    text.lines()
        .zip(1..)
        .map(|(line, nr)| (line.split('#').next().unwrap_or_default().trim(), nr))
        .filter(|(seed, _)| !seed.is_empty())
        .map(|(seed, nr)| {
            seed.parse()
                .map_err(|_| format!("line {nr}: {seed} is no seed"))
        })
        .collect()
}

/// Runs at once, unless `--threads` says otherwise: CI has two cores.
pub const THREADS: usize = 2;

/// Wall time; no simulation sees it.
#[allow(clippy::disallowed_methods, reason = "only says how long it took")]
pub fn now() -> std::time::Instant {
    std::time::Instant::now()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_corpus_has_comments_and_its_mistakes_have_lines() {
        assert_eq!(parse_corpus("1 # first\n\n# none\n22\n"), Ok(vec![1, 22]));
        assert!(parse_corpus("1\nx\n").is_err_and(|error| error.contains("line 2")));
    }
}
