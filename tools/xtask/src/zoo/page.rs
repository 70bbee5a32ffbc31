//! Writes `target/reports/bug-zoo.md`, which says how soon each planted bug was found.

use std::fs;
use std::path::Path;

use super::known;
use crate::zoo_catalogue::{Bug, Edit};
use crate::{Result, at, run, version};

/// The promise that the simulator names after a panic. No checker has noticed anything then.
const NO_PANIC: &str = "no panic";

/// The result of the hunt for one bug.
struct Catch {
    name: String,
    /// How many seeds it took; `None` if it was not found.
    seeds: Option<u64>,
    seed: String,
    promise: String,
    /// Number of faults and requests that remain when the plan is reduced as far as possible. Orders count as faults.
    faults: String,
    requests: String,
}

impl Catch {
    /// What has noticed the bug.
    fn objector(&self) -> &str {
        match self.promise.as_str() {
            NO_PANIC => "*no checker: an assertion panicked*",
            promise => promise,
        }
    }

    /// Items of the reduced plan.
    fn items(&self) -> Option<u64> {
        Some(self.faults.parse::<u64>().ok()? + self.requests.parse::<u64>().ok()?)
    }
}

pub(super) fn write(bugs: &[Bug], report: &Path, budget: u64) -> Result<()> {
    let catches = read(report)?;
    let left = bugs
        .iter()
        .filter(|bug| catches.iter().all(|it| it.name != bug.name));
    let left = left.count();
    if left > 0 {
        println!(
            "zoo: {left} of {} are left; the same command goes on with them",
            bugs.len()
        );
        return Ok(());
    }
    let text = format!(
        "# Bug zoo\n\n{}{}{}",
        places(bugs),
        rendered(
            bugs,
            &catches,
            budget,
            &version::committed().unwrap_or("uncommitted".into())
        ),
        known::section(bugs)
    );
    let found = catches.iter().filter(|it| it.seeds.is_some());
    let seeds = found
        .map(|it| format!("{} {}\n", it.name, it.seed))
        .collect();
    for (name, text) in [("bug-zoo.md", text), ("zoo-seeds.txt", seeds)] {
        let path = run::reports_dir()?.join(name);
        fs::write(&path, text).map_err(at(&path))?;
        println!("written: {}", path.display());
    }
    Ok(())
}

/// The names of bugs that were hunted already.
pub(super) fn hunted(report: &Path) -> Vec<String> {
    let catches = read(report).unwrap_or_default();
    catches.into_iter().map(|it| it.name).collect()
}

fn read(report: &Path) -> Result<Vec<Catch>> {
    let text = fs::read_to_string(report);
    let text = text.map_err(at(&report))?;
    Ok(text.lines().filter_map(parse).collect())
}

/// How many bugs were found, and how many were hunted.
pub(super) fn count(report: &Path) -> Result<(usize, usize)> {
    let catches = read(report)?;
    let found = catches.iter().filter(|it| it.seeds.is_some()).count();
    Ok((found, catches.len()))
}

/// The median number of items in the reduced plans; `None` if no bug was found.
pub(super) fn items_median(report: &Path) -> Result<Option<u64>> {
    Ok(median_of_items(&read(report)?))
}

fn median_of_items(catches: &[Catch]) -> Option<u64> {
    let mut items: Vec<u64> = catches.iter().filter_map(Catch::items).collect();
    items.sort_unstable();
    items.get(items.len() / 2).copied()
}

fn parse(line: &str) -> Option<Catch> {
    let mut fields = line.split('\t').map(str::to_owned);
    let mut next = || fields.next();
    let (name, seeds, seed) = (next()?, next()?, next()?);
    Some(Catch {
        name,
        seeds: seeds.parse().ok().filter(|_| seed != "-"),
        seed,
        promise: next()?,
        faults: next()?,
        requests: next()?,
    })
}

/// Says which bugs are not in production code alone.
fn places(bugs: &[Bug]) -> String {
    let names = |wanted: fn(&Bug) -> bool| -> Vec<String> {
        let found = bugs.iter().filter(|bug| wanted(bug));
        found.map(|bug| format!("`{}`", bug.name)).collect()
    };
    let only = names(|bug| bug.edits.iter().all(is_in_simulator));
    let any = names(|bug| bug.edits.iter().any(is_in_simulator));
    let both: Vec<String> = any
        .iter()
        .filter(|it| !only.contains(it))
        .cloned()
        .collect();
    format!(
        "{} of them change only code that runs in production. The others change what the simulator has in place of the \
         daemon's\nI/O, so they test its checkers, and not that part of the daemon. Only that: {}.\n\
         That and the engine: {}.\n\n",
        bugs.len() - any.len(),
        only.join(", "),
        both.join(", ")
    )
}

fn is_in_simulator(edit: &Edit) -> bool {
    edit.file.starts_with("tests/")
}

fn rendered(bugs: &[Bug], catches: &[Catch], budget: u64, commit: &str) -> String {
    let mut found: Vec<u64> = catches.iter().filter_map(|it| it.seeds).collect();
    found.sort_unstable();
    let median = found.get(found.len() / 2).copied().unwrap_or_default();
    let most = found.last().copied().unwrap_or_default();
    let items = median_of_items(catches).unwrap_or_default();
    let panics = catches.iter().filter(|it| it.promise == NO_PANIC).count();
    let checked = found.len() - panics;
    let mut text = format!(
        "**{} of {} found.** Half of them within {median} seeds, the last one after {most}; the budget is {budget}. \
         Checkers found {checked}, assertions {panics}. Commit {commit}.\n\n\
         Half of the shrunk plans have at most {items} items: faults, orders and requests. Orders count as faults.\n\n\
         | bug | what is wrong | class, and where the like was seen | seeds | the promise that broke | items | least to show it |\n\
         |---|---|---|---:|---|---:|---|\n",
        found.len(),
        catches.len(),
    );
    for bug in bugs {
        let Some(catch) = catches.iter().find(|it| it.name == bug.name) else {
            continue;
        };
        let seen = match bug.seen.as_str() {
            "" => String::new(),
            seen => format!(" ({seen})"),
        };
        let told = match catch.seeds {
            None => "**not found** | | |".to_owned(),
            Some(seeds) => format!(
                "{seeds} | {} | {} | seed {}: {} faults, {} requests",
                catch.objector(),
                catch.items().unwrap_or_default(),
                catch.seed,
                catch.faults,
                catch.requests
            ),
        };
        text.push_str(&format!(
            "| `{}` | {} | {}{seen} | {told} |\n",
            bug.name, bug.does, bug.class
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bugs_that_change_the_simulator_are_named() {
        let bug = |name: &str, files: &[&str]| {
            let edit = |file: &&str| Edit {
                file: (*file).into(),
                ..Edit::default()
            };
            Bug {
                name: name.into(),
                edits: files.iter().map(edit).collect(),
                ..Bug::default()
            }
        };
        let (real, model) = ("src/control/engine_adapter.rs", "tests/sim/src/net.rs");
        let text = places(&[
            bug("a", &[real]),
            bug("b", &[model]),
            bug("c", &[real, model]),
        ]);
        assert!(text.starts_with("1 of them"), "{text}");
        assert!(text.contains("Only that: `b`.\nThat and the engine: `c`."));
    }

    #[test]
    fn a_panic_is_not_told_as_the_work_of_a_checker() {
        let bug = Bug {
            name: "one".into(),
            ..Bug::default()
        };
        let catch = parse("one\t7\t13\tno panic\t2\t3\twhy").unwrap();
        let text = rendered(&[bug], &[catch], 5000, "c0de");
        assert!(text.contains("Checkers found 0, assertions 1."), "{text}");
        assert!(text.contains("| 7 | *no checker: an assertion panicked* |"));
    }

    #[test]
    fn what_was_not_found_is_said() {
        let bug = |name: &str| Bug {
            name: name.into(),
            class: "two writers".into(),
            does: "It does.".into(),
            ..Bug::default()
        };
        let lines = [
            "one\t7\t13\tone writer\t2\t3\tA answered",
            "two\t5000\t-\t-\t-\t-\t-",
        ];
        let catches: Vec<_> = lines.into_iter().filter_map(parse).collect();
        let text = rendered(&[bug("one"), bug("two")], &catches, 5000, "c0de");
        assert!(text.starts_with("**1 of 2 found.**"), "{text}");
        assert!(
            text.contains("| 7 | one writer | 5 | seed 13: 2 faults, 3 requests |"),
            "{text}"
        );
        assert!(text.contains("**not found**"), "{text}");
        assert!(text.contains("at most 5 items"), "{text}");
    }
}
