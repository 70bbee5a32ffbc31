//! `cargo xtask scenarios`: rows of the failure model, each as a story with real daemons on hosts of their own
//! (docs/dev/design.md#test-design).
//!
//! ```text
//! rows (the stories) ─▶ play ─▶ steps (the faults), expecting (what must be seen) ─▶ heal ─▶ judge
//! story (their words)
//! ```
//!
//! This module chooses the rows, runs several at once, since they mostly wait, and prints a line for each.

mod expecting;
mod judge;
mod packets;
mod play;
mod rows;
mod steps;
mod story;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use clap::Parser;
use testkit::error::{Result, TestError, ensure};
use testkit::{fault_disk, network};

use crate::outcome::Outcome;
use crate::{exit_code, in_parallel, programs_dir, say};
use play::{Bench, play};
use story::Row;

/// The seed of the first row, which is in the name of its directory. No test of chaos has one so high.
const FIRST_SEED: u64 = 0x5000;

/// Names the directory of the packages' programs, with which row 76 is timed. `cargo xtask scenarios` builds them.
const OPTIMISED: &str = "TWINBLK_TEST_OPTIMISED";

/// Flags of `cargo xtask scenarios`.
#[derive(Parser, Clone, Debug)]
#[command(
    name = "cargo xtask scenarios",
    about = "Play rows of tests/sim/rows.txt with real nodes in network namespaces; needs root"
)]
pub struct ScenarioArgs {
    /// Numbers of rows, whose faults then last as long as the row says (default: all, with short faults)
    #[arg(value_name = "ROW")]
    pub rows: Vec<u32>,
    /// How many stories run at the same time
    #[arg(long, value_name = "N", default_value_t = 6, value_parser = clap::value_parser!(u8).range(1..=64))]
    pub jobs: u8,
    /// Keep the directory of each story: configuration, disks, logs and journal
    #[arg(long)]
    pub keep: bool,
    /// Also have each journal judged by `PROGRAM --journal FILE`; `cargo xtask scenarios` names the simulator
    #[arg(long, value_name = "PROGRAM")]
    pub checker: Option<PathBuf>,
    /// The programs of the next version, for row 55; `cargo xtask scenarios` builds them
    #[arg(long, value_name = "DIRECTORY")]
    pub next: Option<PathBuf>,
}

/// Runs the rows, and returns the exit code.
#[must_use]
pub fn run(args: &ScenarioArgs) -> u8 {
    exit_code("scenarios", || try_run(args))
}

fn try_run(args: &ScenarioArgs) -> Result<bool> {
    let rows = chosen(&args.rows)?;
    if args.next.is_none() && rows.iter().any(Row::upgrades) {
        let words = "row 55 needs the programs of the next version: name them by --next";
        return Err(TestError::Unexpected(words.to_owned()));
    }
    if let Some(why) = network::obstacle().or_else(fault_disk::obstacle) {
        return Err(TestError::Unexpected(format!("a host for each node {why}")));
    }
    let bench = Bench {
        programs: &programs_dir()?,
        next: args.next.as_deref(),
        checker: args.checker.as_deref(),
        keep: args.keep,
        in_full: !args.rows.is_empty(),
    };
    let optimised = std::env::var_os(OPTIMISED).map(PathBuf::from);
    let passes = |row: &Row, seed| {
        let mut outcome = play(row, seed, bench)?;
        // The first programs have the assertions, the second ones the speed that users get.
        if let Some(programs) = optimised.as_deref()
            && row.is_heavy()
            && outcome.violations.is_empty()
            && outcome.missed.is_none()
        {
            if !args.keep {
                outcome.discard()?;
            }
            outcome = play(row, seed + 1, Bench { programs, ..bench })?;
        }
        say(&lines(row, &outcome));
        Ok(outcome.found().is_empty())
    };
    let (heavy, light): (Vec<Row>, Vec<Row>) = rows.into_iter().partition(Row::is_heavy);
    let mut results = each(&light, args.jobs, passes)?;
    results.extend(each(&heavy, 1, |row, seed| passes(row, 2 * seed))?);
    let failed = results.iter().filter(|passed| !**passed).count();
    let verdict = if failed == 0 { "OK" } else { "FAILED" };
    let passed = results.len() - failed;
    say(&format!("{verdict}: {passed} passed, {failed} failed"));
    Ok(failed == 0)
}

/// The stories of the rows with these numbers; all of them if there is no number.
fn chosen(nrs: &[u32]) -> Result<Vec<Row>> {
    let mut all = rows::all();
    for nr in nrs {
        let otherwise = format!("row {nr} has no story; docs/dev/testing.md lists those with one");
        ensure(all.iter().any(|row| row.nrs.contains(nr)), otherwise)?;
    }
    all.retain(|row| nrs.is_empty() || row.nrs.iter().any(|nr| nrs.contains(nr)));
    Ok(all)
}

/// Calls `work` for each row with a seed of its own, in this many threads. Returns the results in any order.
fn each<T: Send>(
    rows: &[Row],
    jobs: u8,
    work: impl Fn(&Row, u64) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    in_parallel(jobs, rows.iter().zip(FIRST_SEED..), |(row, seed)| {
        work(row, seed)
    })
}

/// A line for a row that has passed, and some more for one that has not.
fn lines(row: &Row, outcome: &Outcome) -> String {
    let nrs: Vec<_> = row.nrs.iter().map(u32::to_string).collect();
    let nrs = nrs.join(" ");
    outcome.report(
        &format!("{nrs:>5}  {}", row.what),
        &format!("scenarios {nrs}"),
    )
}
