//! Writes `target/reports/bug-zoo.md`, which says how soon each planted bug was found.

use std::collections::BTreeMap;
use std::path::Path;

use super::known;
use crate::zoo_catalogue::Bug;
use crate::{Result, files, run, version};

/// The promise that the simulator names after a panic. No checker has noticed anything then.
const NO_PANIC: &str = "no panic";

/// The bugs that were hunted, by name; `None` for one that was not found.
type Catches = BTreeMap<String, Option<Catch>>;

pub(super) struct Catch {
    /// How many seeds it took.
    seeds: u64,
    seed: u64,
    promise: String,
    /// The faults and requests that remain when the plan is reduced as far as possible. A story has no plan.
    items: Option<(u64, u64)>,
}

pub(super) fn write(bugs: &[Bug], catches: &Catches, budget: u64) -> Result<()> {
    let left = bugs.iter().filter(|bug| !catches.contains_key(&bug.name));
    if let left @ 1.. = left.count() {
        println!("zoo: {left} bugs are left; the same command goes on with them");
        return Ok(());
    }
    let commit = version::committed().unwrap_or("uncommitted".into());
    let (places, table) = (places(bugs), rendered(bugs, catches, budget, &commit));
    let text = format!("# Bug zoo\n\n{places}{table}{}", known::section(bugs));
    let line = |Bug { name, .. }: &Bug| Some(format!("{name} {}\n", catches[name].as_ref()?.seed));
    let seeds = bugs.iter().filter_map(line).collect();
    for (name, text) in [("bug-zoo.md", text), ("zoo-seeds.txt", seeds)] {
        let path = run::reports_dir()?.join(name);
        files::write(&path, text)?;
        println!("written: {}", path.display());
    }
    Ok(())
}

/// The results so far; there is no file before the first one.
pub(super) fn read(report: &Path) -> Catches {
    let text = files::text(report).unwrap_or_default();
    text.lines().filter_map(parse).collect()
}

/// The median number of items in the reduced plans.
pub(super) fn items_median(catches: &Catches) -> u64 {
    let items = catches.values().flatten().filter_map(|catch| catch.items);
    median(items.map(|(faults, requests)| faults + requests).collect())
}

fn median(mut values: Vec<u64>) -> u64 {
    values.sort_unstable();
    values.get(values.len() / 2).copied().unwrap_or_default()
}

fn parse(line: &str) -> Option<(String, Option<Catch>)> {
    let [name, seeds, seed, promise, faults, requests] =
        *Vec::from_iter(line.split('\t')).first_chunk::<6>()?;
    let catch = |(seeds, seed)| Catch {
        seeds,
        seed,
        promise: promise.to_owned(),
        items: faults.parse().ok().zip(requests.parse().ok()),
    };
    let found = seeds.parse().ok().zip(seed.parse().ok());
    Some((name.to_owned(), found.map(catch)))
}

/// Says which bugs are not in production code alone.
fn places(bugs: &[Bug]) -> String {
    let (mut only, mut both) = (Vec::new(), Vec::new());
    for Bug { name, edits, .. } in bugs {
        let in_simulator = edits.iter().filter(|edit| edit.file.starts_with("tests/"));
        match in_simulator.count() {
            0 => {}
            count if count == edits.len() => only.push(format!("`{name}`")),
            _ => both.push(format!("`{name}`")),
        }
    }
    format!(
        "{} of them change only code that runs in production. The others change what the simulator has in place of the \
         daemon's\nI/O, so they test its checkers, and not that part of the daemon. Only that: {}.\n\
         That and the engine: {}.\n\n",
        bugs.len() - only.len() - both.len(),
        only.join(", "),
        both.join(", ")
    )
}

fn rendered(bugs: &[Bug], catches: &Catches, budget: u64, commit: &str) -> String {
    let found = Vec::from_iter(catches.values().flatten());
    let seeds = Vec::from_iter(found.iter().map(|catch| catch.seeds));
    let most = seeds.iter().copied().max().unwrap_or_default();
    let (median, items) = (median(seeds), items_median(catches));
    let is_panic = |catch: &Catch| catch.promise == NO_PANIC;
    let panics = found.iter().filter(|catch| is_panic(catch)).count();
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
        let seen = match bug.seen.as_str() {
            "" => String::new(),
            seen => format!(" ({seen})"),
        };
        let catch = catches[&bug.name].as_ref();
        let told = catch.map_or("**not found** | | |".to_owned(), cells);
        text.push_str(&format!(
            "| `{}` | {} | {}{seen} | {told} |\n",
            bug.name, bug.does, bug.class
        ));
    }
    text
}

fn cells(catch: &Catch) -> String {
    let Catch { seeds, seed, .. } = catch;
    let promise = match catch.promise.as_str() {
        NO_PANIC => "*no checker: an assertion panicked*",
        promise => promise,
    };
    let Some((faults, requests)) = catch.items else {
        return format!("{seeds} | {promise} | | seed {seed} of a story");
    };
    let items = faults + requests;
    format!("{seeds} | {promise} | {items} | seed {seed}: {faults} faults, {requests} requests")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::zoo_catalogue::Edit;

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
        let (real, model) = ("src/quorum/engine_adapter.rs", "tests/sim/src/net.rs");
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
        let text = rendered(&[bug], &[catch].into(), 5000, "c0de");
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
        let catches: Catches = lines.into_iter().filter_map(parse).collect();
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
