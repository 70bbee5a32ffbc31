//! `cargo xtask evidence`: runs the next part of a campaign, adds it to what was run before, and writes
//! `docs/evidence.md`.
//!
//! A campaign may take days, in parts of minutes. Each part is a line of `docs/evidence.txt`, so that anybody can
//! continue where somebody else stopped. Parts with the same code add up, and the command beside each figure
//! reproduces it.
//!
//! `cargo xtask evidence corpora` puts the best of what fuzzing found into the tree, where the tests repeat it.

mod code;
mod corpora;
mod found;
mod fuzz;
mod goals;
mod lexer;
mod page;
mod parts;
mod shares;

use std::path::PathBuf;
use std::time::Duration;

use crate::report::now;
use crate::{Outcome, plan, run};
use parts::{FAILED, Part, Parts};

/// First seed of simulated campaigns. From here on every kind of fault is drawn, and every seventh run is a series of
/// takeovers.
const FIRST_SEED: u64 = 22_000_000_000_000;

/// First seed of runs under load.
pub(crate) const FIRST_LOAD_SEED: u64 = 30_000_000_000_000;

/// Name of the line in a simulated part that counts the rare branches taken.
const MARKS: &str = "marks";

/// Name of the part of `meet` in which operators give orders, too.
const HISTORIES: &str = "histories";

/// Name of the part of `meet` in which messages and disk operations may end in any order.
const ORDERS: &str = "orders";

/// Name of the part of `meet` that is like [`ORDERS`], with stories so short that all their orders are tried.
const EVERY_ORDER: &str = "every-order";

/// Name of the part of `meet` that opens what a crash can leave of the metadata.
const IMAGES: &str = "images";

/// The kinds of evidence.
const KINDS: &[&str] = &[
    "sim", "twice", "load", "explore", "meet", "zoo", "fuzz", "chaos", "tiers",
];

struct Arguments {
    minutes: String,
    /// The file with all parts, if it is not that of the tree. The page is left alone then.
    parts: Option<PathBuf>,
    kinds: Vec<String>,
    /// The fuzz targets that get the time; empty: all.
    targets: Vec<String>,
}

fn parse(arguments: &[String]) -> Result<Arguments, String> {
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
            other => return Err(format!("{other} is none of: {}", KINDS.join(" "))),
        }
    }
    Ok(parsed)
}

pub(crate) fn evidence(arguments: &[String]) -> Outcome {
    if arguments == ["corpora"] {
        return corpora::keep();
    }
    let arguments = parse(arguments)?;
    let own = run::root().join(parts::FILE);
    let mut parts = Parts::open(arguments.parts.as_ref().unwrap_or(&own), code::id)?;
    let ended = run_parts(&arguments, &mut parts);
    // Also if a later kind could not be run: an earlier one may have failed.
    if arguments.parts.is_none() {
        page::write(&run::root(), &parts)?;
    }
    ended
}

/// Runs a part of each kind that was asked for.
fn run_parts(arguments: &Arguments, parts: &mut Parts) -> Outcome {
    let mut good = true;
    for kind in &arguments.kinds {
        let commit = code::committed(kind)?;
        let begun = Begun {
            code: code::id(kind, &commit).ok_or("git does not say what is in the commit")?,
            commit,
            minutes: &arguments.minutes,
            // Parts of different kinds may run at the same time.
            report: run::target_dir().join(format!("evidence-{kind}.txt")),
        };
        good &= begun.recorded(parts, kind, |parts| match kind.as_str() {
            "sim" | "twice" | "load" => begun.simulate(parts, kind),
            "explore" => begun.explore(parts),
            "meet" => begun.meet(parts),
            "zoo" => begun.zoo(parts),
            "chaos" => begun.chaos(parts),
            "tiers" => begun.tiers(parts),
            _ => begun.fuzz(parts, &arguments.targets),
        })?;
    }
    Ok(good)
}

/// A part that is about to be run.
struct Begun<'a> {
    code: String,
    commit: String,
    minutes: &'a str,
    report: PathBuf,
}

impl Begun<'_> {
    /// Runs the part. If it fails and none of its lines says so, as after a crash, a line is added that does.
    fn recorded(
        &self,
        parts: &mut Parts,
        kind: &str,
        run: impl FnOnce(&mut Parts) -> Outcome,
    ) -> Outcome {
        let before = parts.all().len();
        let good = run(parts)?;
        if !good && !parts.all()[before..].iter().any(Part::has_failed) {
            self.add_line(parts, kind, &format!("{FAILED} violations=1"))?;
        }
        Ok(good)
    }

    /// Simulates the seeds that follow those of earlier parts.
    fn simulate(&self, parts: &mut Parts, kind: &str) -> Outcome {
        let from = parts.next_seed(&self.code, kind);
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

    fn explore(&self, parts: &mut Parts) -> Outcome {
        let mut command = plan::simulator("explore");
        command.arg("--report").arg(&self.report);
        self.add(parts, "explore", &mut command)
    }

    /// Checks all ways in which two replicas can meet within some steps, all orders of what happens between them,
    /// and all that a crash can leave of their metadata.
    fn meet(&self, parts: &mut Parts) -> Outcome {
        let mut command =
            run::cargo("test --locked --profile sim -p replicator --lib -- --ignored --nocapture");
        command.args(["tests::meetings", "tests::orders"]);
        let Some(told) = run::output(&mut command) else {
            println!("FAILED: {}", run::shown(&command));
            return Ok(false);
        };
        for search in ["meetings", HISTORIES, EVERY_ORDER, ORDERS] {
            let is_its = |line: &&str| line.split(' ').next() == Some(search);
            let line = told.lines().rfind(is_its);
            let line = line.ok_or("it does not say how far it came")?;
            println!("{line}");
            self.add_line(parts, "meet", line)?;
        }
        self.crash_images(parts)
    }

    fn crash_images(&self, parts: &mut Parts) -> Outcome {
        let mut command = run::cargo(
            "test --locked --profile sim -p replicator --test crash_images -- --show-output",
        );
        let Some(told) = run::output(&mut command) else {
            println!("FAILED: {}", run::shown(&command));
            return Ok(false);
        };
        let count = |line: &str| line.split_once(" crash images")?.0.parse::<u64>().ok();
        let images: u64 = told.lines().filter_map(count).sum();
        if images == 0 {
            return Err("the tests do not say how many crash images they opened".to_owned());
        }
        let line = format!("{IMAGES} count={images} exhausted=1");
        println!("{line}");
        self.add_line(parts, "meet", &line)?;
        Ok(true)
    }

    /// Runs the tests with filesystems and a database on hosts that lose power: once, and again while there is time.
    fn tiers(&self, parts: &mut Parts) -> Outcome {
        let end = now() + self.time()?;
        loop {
            let mut command = plan::everything("test");
            command.args(["--", "--show-output", "_survives_power_cuts"]);
            // A test that cannot run must not count as one that passed.
            command.env("CI", "true");
            let Some(told) = run::output(&mut command) else {
                println!("FAILED: {}", run::shown(&command));
                return Ok(false);
            };
            for line in told.lines().filter_map(|it| it.strip_prefix("tier ")) {
                println!("{line}");
                self.add_line(parts, "tiers", line)?;
            }
            if now() >= end {
                return Ok(true);
            }
        }
    }

    fn time(&self) -> Result<Duration, String> {
        let minutes: u64 = self.minutes.parse().map_err(|_| "minutes are a number")?;
        Ok(Duration::from_secs(minutes * 60))
    }

    fn zoo(&self, parts: &mut Parts) -> Outcome {
        let crate::zoo::Hunt { found, all, items } = crate::zoo::hunt_all()?;
        let items = items.map_or_else(String::new, |items| format!(" items={items}"));
        let line = format!("hunt found={found} count={all}{items} exhausted=1");
        self.add_line(parts, "zoo", &line)?;
        Ok(found == all)
    }

    /// Runs the trials that follow those of earlier parts.
    fn chaos(&self, parts: &mut Parts) -> Outcome {
        let from = (1 + parts.count(&self.code, "chaos")).to_string();
        let report = self.report.display().to_string();
        std::fs::write(&self.report, "").map_err(|error| format!("{report}: {error}"))?;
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
    fn fuzz(&self, parts: &mut Parts, wanted: &[String]) -> Outcome {
        let time = self.time()?;
        let mut targets = fuzz::Targets::build()?;
        if let Some(unknown) = wanted.iter().find(|it| !targets.names.contains(it)) {
            return Err(format!("{unknown} is none of: {}", targets.names.join(" ")));
        }
        (targets.names).retain(|it| wanted.is_empty() || wanted.contains(it));
        let sums = parts.sums(&self.code, "fuzz");
        let so_far = sums
            .into_iter()
            .map(|it| (it.name, it.figures[fuzz::SECONDS]))
            .collect();
        let end = now() + time;
        targets.run_until(end, so_far, |line| self.add_line(parts, "fuzz", line))
    }

    /// Runs a program that reports lines of figures, and adds these.
    fn add(&self, parts: &mut Parts, kind: &str, command: &mut std::process::Command) -> Outcome {
        let told = |error| format!("{}: {error}", self.report.display());
        std::fs::write(&self.report, "").map_err(told)?;
        let good = run::passes(command)?;
        self.add_lines(parts, kind)?;
        Ok(good)
    }

    fn add_lines(&self, parts: &mut Parts, kind: &str) -> Result<(), String> {
        let text = std::fs::read_to_string(&self.report)
            .map_err(|error| format!("{}: {error}", self.report.display()))?;
        text.lines()
            .try_for_each(|line| self.add_line(parts, kind, line))
    }

    fn add_line(&self, parts: &mut Parts, kind: &str, line: &str) -> Result<(), String> {
        let (name, figures) = parts::named_figures(line).ok_or(format!("no figures: {line}"))?;
        parts.add(Part {
            code: self.code.clone(),
            commit: self.commit.clone(),
            kind: kind.to_owned(),
            name,
            figures,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_that_fails_leaves_exactly_one_line_that_says_so() {
        let begun = Begun {
            code: "c0de".to_owned(),
            commit: "1234".to_owned(),
            minutes: "1",
            report: PathBuf::new(),
        };
        let failures = |line: &str, good: bool| {
            let mut parts = Parts::of(&[]);
            let run = |parts: &mut Parts| begun.add_line(parts, "meet", line).map(|()| good);
            assert_eq!(begun.recorded(&mut parts, "meet", run), Ok(good));
            let failures = parts.failures("meet").into_iter();
            failures.map(|it| it.name).collect::<Vec<_>>()
        };
        assert!(failures("orders steps=4", true).is_empty());
        assert_eq!(failures("orders steps=4", false), [FAILED]);
        assert_eq!(failures("orders violations=2", false), ["orders"]);
    }
}
