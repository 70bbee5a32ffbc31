//! `cargo xtask evidence`: runs the next part of a test campaign, and writes the totals to
//! `target/reports/evidence.md`.
//!
//! A campaign may take days, in parts of minutes. Each part is a line in the log of its commit, and the next part
//! continues with the following seeds.
//!
//! `cargo xtask evidence corpora` puts the best of what fuzzing found into the tree, where the tests repeat it.

mod corpora;
mod fuzz;
mod log;
mod shares;

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use crate::report::now;
use crate::{Outcome, Result, at, plan, run};
use log::{FAILED, Log, Part};

/// First seed of runs under load.
pub(crate) const FIRST_LOAD_SEED: u64 = 30_000_000_000_000;

/// Name of the part of `meet` in which operators give orders, too.
const HISTORIES: &str = "histories";

/// Name of the part of `meet` in which messages and disk operations may end in any order.
const ORDERS: &str = "orders";

/// Name of the part of `meet` that is like [`ORDERS`], with stories so short that all their orders are tried.
const EVERY_ORDER: &str = "every-order";

/// Name of the part of `meet` that opens what a crash can leave of the metadata.
const IMAGES: &str = "images";

/// Stands for the commit in a tree without git.
const UNKNOWN_COMMIT: &str = "unknown";

/// The kinds of evidence.
const KINDS: &[&str] = &[
    "sim", "twice", "load", "explore", "meet", "zoo", "fuzz", "chaos", "tiers",
];

struct Arguments {
    minutes: String,
    /// The log to continue instead of that of the commit. No report is written then.
    parts: Option<PathBuf>,
    kinds: Vec<String>,
    /// The fuzz targets that get the time; empty: all.
    targets: Vec<String>,
}

fn parse(arguments: &[String]) -> Result<Arguments> {
    let mut parsed = Arguments {
        minutes: "3".to_owned(),
        parts: None,
        kinds: Vec::new(),
        targets: Vec::new(),
    };
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        let mut value = || rest.next().ok_or(format!("{argument} needs a value"));
        match argument.as_str() {
            "--minutes" => parsed.minutes = value()?.clone(),
            "--target" => parsed.targets.push(value()?.clone()),
            "--parts" => parsed.parts = Some(value()?.into()),
            kind if KINDS.contains(&kind) => parsed.kinds.push(kind.to_owned()),
            other => return Err(format!("{other} is none of: {}", KINDS.join(" ")).into()),
        }
    }
    Ok(parsed)
}

pub(crate) fn evidence(arguments: &[String]) -> Outcome {
    if arguments == ["corpora"] {
        return corpora::keep();
    }
    let arguments = parse(arguments)?;
    let dir = reports_dir()?;
    let commit = commit();
    let own = dir.join(format!("evidence-{commit}.txt"));
    // Uncommitted code has no name, so earlier parts may be about other code.
    if !is_committed(&commit) {
        std::fs::write(&own, "").map_err(at(&own))?;
    }
    let mut parts = Log::open(arguments.parts.as_ref().unwrap_or(&own))?;
    let ended = run_parts(&arguments, &mut parts);
    // Also if a later kind could not be run: an earlier one may have failed.
    if arguments.parts.is_none() {
        let report = dir.join("evidence.md");
        let text = format!(
            "# Test campaigns at {commit}\n\n{}",
            Log::open(&own)?.report(KINDS)
        );
        std::fs::write(&report, text).map_err(at(&report))?;
        println!("written: {}", report.display());
    }
    ended
}

/// Creates the directory for the reports of campaigns, and returns it.
pub(crate) fn reports_dir() -> Result<PathBuf> {
    let dir = run::target_dir().join("reports");
    std::fs::create_dir_all(&dir).map_err(at(&dir))?;
    Ok(dir)
}

/// The commit that is checked out, followed by `-dirty` if the tree differs from it.
pub(crate) fn commit() -> String {
    let mut git = Command::new("git");
    git.args([
        "describe",
        "--always",
        "--dirty",
        "--abbrev=10",
        "--exclude=*",
    ]);
    let name = run::output(git.current_dir(run::root()));
    name.map_or_else(|| UNKNOWN_COMMIT.to_owned(), |name| name.trim().to_owned())
}

/// Whether a result of [`commit`] names the code exactly.
pub(crate) fn is_committed(commit: &str) -> bool {
    !commit.ends_with("-dirty") && commit != UNKNOWN_COMMIT
}

pub(crate) fn fuzz_target_count() -> usize {
    let files = crate::copy::files(&run::root().join(fuzz::HOME));
    files.iter().filter(|it| it.ends_with(".rs")).count()
}

/// Runs a part of each kind that was asked for.
fn run_parts(arguments: &Arguments, parts: &mut Log) -> Outcome {
    let mut good = true;
    for kind in &arguments.kinds {
        let begun = Begun {
            minutes: &arguments.minutes,
            // Parts of different kinds may run at the same time.
            report: run::target_dir().join(format!("evidence-{kind}.txt")),
        };
        good &= recorded(parts, kind, |parts| match kind.as_str() {
            "sim" | "twice" | "load" => begun.simulate(parts, kind),
            "explore" => begun.explore(parts),
            "meet" => meet(parts),
            "zoo" => zoo(parts),
            "chaos" => begun.chaos(parts),
            "tiers" => begun.tiers(parts),
            _ => begun.fuzz(parts, &arguments.targets),
        })?;
    }
    Ok(good)
}

/// A part that is about to be run.
struct Begun<'a> {
    minutes: &'a str,
    report: PathBuf,
}

impl Begun<'_> {
    /// Simulates the seeds that follow those of earlier parts.
    fn simulate(&self, parts: &mut Log, kind: &str) -> Outcome {
        let first = match kind {
            "load" => FIRST_LOAD_SEED,
            _ => crate::testing::FRESH_FROM,
        };
        let from = first + parts.seeds_used(kind);
        let mut command = plan::campaign();
        command.args(["--seeds", "1000000000", "--base", &from.to_string()]);
        command
            .args(["--minutes", self.minutes, "--report"])
            .arg(&self.report);
        if kind == "twice" {
            command.arg("--twice");
        }
        self.add(parts, kind, &mut command)
    }

    fn explore(&self, parts: &mut Log) -> Outcome {
        let mut command = plan::simulator("explore");
        command.arg("--report").arg(&self.report);
        self.add(parts, "explore", &mut command)
    }

    /// Runs the tests with filesystems and a database on hosts that lose power: once, and again while there is time.
    fn tiers(&self, parts: &mut Log) -> Outcome {
        let end = now() + self.time()?;
        loop {
            let mut command = crate::testing::xtask("test --show-output _survives_power_cuts");
            // A test that cannot run must not count as one that passed.
            command.env("CI", "true");
            let Some(told) = run::output(&mut command) else {
                println!("FAILED: {}", run::shown(&command));
                return Ok(false);
            };
            for line in told.lines().filter_map(|it| it.strip_prefix("tier ")) {
                println!("{line}");
                parts.add("tiers", line)?;
            }
            if now() >= end {
                return Ok(true);
            }
        }
    }

    fn time(&self) -> Result<Duration> {
        let minutes: u64 = self.minutes.parse().map_err(|_| "minutes are a number")?;
        Ok(Duration::from_secs(minutes * 60))
    }

    /// Runs the trials that follow those of earlier parts.
    fn chaos(&self, parts: &mut Log) -> Outcome {
        let from = (1 + parts.seeds_used("chaos")).to_string();
        let report = self.report.display().to_string();
        std::fs::write(&self.report, "").map_err(at(&report))?;
        let words = [
            "--trials",
            "1000000",
            "--seed",
            &from,
            "--minutes",
            self.minutes,
            "--report",
            &report,
        ];
        let good = plan::chaos(&words.map(str::to_owned))?;
        self.add_lines(parts, "chaos")?;
        Ok(good)
    }

    /// Runs two fuzz targets at a time, first those that had least of their share of the time. Only the `wanted`
    /// ones, if any are named.
    fn fuzz(&self, parts: &mut Log, wanted: &[String]) -> Outcome {
        let time = self.time()?;
        let mut targets = fuzz::Targets::build()?;
        if let Some(unknown) = wanted.iter().find(|it| !targets.names.contains(it)) {
            return Err(format!("{unknown} is none of: {}", targets.names.join(" ")).into());
        }
        (targets.names).retain(|it| wanted.is_empty() || wanted.contains(it));
        let sums = parts.totals("fuzz");
        let so_far = sums
            .into_iter()
            .filter_map(|it| it.figure(fuzz::SECONDS).map(|seconds| (it.name, seconds)))
            .collect();
        let end = now() + time;
        targets.run_until(end, so_far, |line| parts.add("fuzz", line))
    }

    /// Runs a program that reports lines of figures, and adds these.
    fn add(&self, parts: &mut Log, kind: &str, command: &mut Command) -> Outcome {
        let told = at(&self.report);
        std::fs::write(&self.report, "").map_err(told)?;
        let good = run::passes(command)?;
        self.add_lines(parts, kind)?;
        Ok(good)
    }

    fn add_lines(&self, parts: &mut Log, kind: &str) -> Result<()> {
        let text = std::fs::read_to_string(&self.report).map_err(at(&self.report))?;
        text.lines().try_for_each(|line| parts.add(kind, line))
    }
}

/// Runs the part. If it fails and none of its lines says so, as after a crash, a line is added that does.
fn recorded(parts: &mut Log, kind: &str, run: impl FnOnce(&mut Log) -> Outcome) -> Outcome {
    let before = parts.parts().len();
    let good = run(parts)?;
    if !good && !parts.parts()[before..].iter().any(Part::has_failed) {
        parts.add(kind, &format!("{FAILED} violations=1"))?;
    }
    Ok(good)
}

/// Checks all ways in which two replicas can meet within some steps, all orders of what happens between them,
/// and all that a crash can leave of their metadata.
fn meet(parts: &mut Log) -> Outcome {
    let mut command =
        run::cargo("test --locked --profile sim -p replicator --lib -- --ignored --nocapture");
    command.args(["tests::meetings", "tests::orders"]);
    let Some(told) = run::echoed_output(&mut command)? else {
        println!("FAILED: {}", run::shown(&command));
        return Ok(false);
    };
    for search in ["meetings", HISTORIES, EVERY_ORDER, ORDERS] {
        let is_its = |line: &&str| line.split(' ').next() == Some(search);
        let line = told.lines().rfind(is_its);
        let line = line.ok_or("it does not say how far it came")?;
        parts.add("meet", line)?;
    }
    crash_images(parts)
}

fn crash_images(parts: &mut Log) -> Outcome {
    let mut command = run::cargo(
        "test --locked --profile sim -p replicator --test crash_images -- --show-output",
    );
    let Some(told) = run::echoed_output(&mut command)? else {
        println!("FAILED: {}", run::shown(&command));
        return Ok(false);
    };
    let count = |line: &str| line.split_once(" crash images")?.0.parse::<u64>().ok();
    let images: u64 = told.lines().filter_map(count).sum();
    if images == 0 {
        return Err("the tests do not say how many crash images they opened".into());
    }
    let line = format!("{IMAGES} count={images} exhausted=1");
    println!("{line}");
    parts.add("meet", &line)?;
    Ok(true)
}

fn zoo(parts: &mut Log) -> Outcome {
    let crate::zoo::Hunt { found, all, items } = crate::zoo::hunt_all()?;
    let items = items.map_or_else(String::new, |items| format!(" items={items}"));
    let line = format!("hunt found={found} count={all}{items} exhausted=1");
    parts.add("zoo", &line)?;
    Ok(found == all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_that_fails_leaves_exactly_one_line_that_says_so() {
        let failures = |line: &str, good: bool| {
            let mut parts = Log::open("/dev/null".as_ref()).unwrap();
            let run = |parts: &mut Log| parts.add("meet", line).map(|()| good);
            assert_eq!(recorded(&mut parts, "meet", run).unwrap(), good);
            let failures = parts.totals("meet").into_iter().filter(Part::has_failed);
            failures.map(|it| it.name).collect::<Vec<_>>()
        };
        assert!(failures("orders steps=4", true).is_empty());
        assert_eq!(failures("orders steps=4", false), [FAILED]);
        assert_eq!(failures("orders violations=2", false), ["orders"]);
    }
}
