//! `cargo xtask zoo`: plants every bug of `tests/zoo/` in a copy of the tree; the simulator must find each
//! within a limited number of seeds. `target/reports/bug-zoo.md` says how many it took.

mod known;
mod page;
mod plant;

use std::path::{Path, PathBuf};

use xtask::zoo_catalogue as catalogue;

use crate::{Outcome, Result, at, plan, run};

/// Number of seeds within which a planted bug must be found.
const SEEDS: u64 = 5_000;

/// For each bug a seed that has shown it. A sample tries that first, which saves the search.
const KNOWN_SEEDS: &str = "tests/zoo-seeds.txt";

#[derive(Default)]
struct Arguments {
    /// Hunt only this many bugs; which ones depends on the committed tree.
    sample: Option<usize>,
    seeds: Option<u64>,
    /// Stop after this time; the next run continues.
    minutes: Option<String>,
    names: Vec<String>,
    /// Passed on to the simulator, to run it with one of the bugs.
    replay: Vec<String>,
    /// A program of the copy to run without any bug, and its arguments.
    healthy: Vec<String>,
}

fn parse(arguments: &[String]) -> Result<Arguments> {
    let mut parsed = Arguments::default();
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        let mut value = || rest.next().ok_or(format!("{argument} needs a value"));
        match argument.as_str() {
            "--sample" => {
                let text = value()?;
                let count = text.parse().map_err(|_| format!("{text} is no number"))?;
                parsed.sample = Some(count);
            }
            "--minutes" => parsed.minutes = Some(value()?.clone()),
            "--seeds" => {
                let text = value()?;
                let seeds = text.parse().map_err(|_| format!("{text} is no number"))?;
                parsed.seeds = Some(seeds);
            }
            "--seed" => {
                parsed.replay = [argument.clone()]
                    .into_iter()
                    .chain(rest.cloned())
                    .collect();
                break;
            }
            "--healthy" => {
                parsed.healthy = rest.cloned().collect();
                break;
            }
            option if option.starts_with('-') => {
                return Err(format!("unknown option {option}").into());
            }
            _ => parsed.names.push(argument.clone()),
        }
    }
    Ok(parsed)
}

pub(crate) fn zoo(arguments: &[String]) -> Outcome {
    let mut arguments = parse(arguments)?;
    let root = run::root();
    let bugs = catalogue::read(&root)?;
    let tree = run::target_dir().join("zoo").join("tree");
    let reports = reports();
    let told = at(&reports);
    if plant::plant(&root, &tree, &bugs)? && reports.exists() {
        // They are about other code.
        std::fs::remove_dir_all(&reports).map_err(told)?;
    }
    std::fs::create_dir_all(&reports).map_err(told)?;
    if let ([name], [_, ..]) = (arguments.names.as_slice(), arguments.replay.as_slice()) {
        let mut command = planted(&tree, "zoo");
        command.arg(name).args(&arguments.replay);
        return run::passes(&mut command);
    }
    if let [program, words @ ..] = arguments.healthy.as_slice() {
        return run::passes(planted(&tree, program).args(words));
    }
    if let Some(count) = arguments.sample {
        arguments.names = sample(&bugs, count, run::tree_number());
    }
    let mut command = planted(&tree, "zoo");
    if arguments.sample.is_some() {
        command.arg("--known").arg(root.join(KNOWN_SEEDS));
    }
    let seeds = arguments.seeds.unwrap_or(SEEDS);
    command.args(["--seeds", &seeds.to_string()]);
    if !arguments.names.is_empty() {
        return run::passes(command.args(&arguments.names));
    }
    let report = report(seeds);
    let hunted = page::hunted(&report);
    let names = bugs.iter().map(|bug| &bug.name);
    let left: Vec<_> = names.filter(|name| !hunted.contains(name)).collect();
    if let Some(minutes) = &arguments.minutes {
        command.args(["--minutes", minutes]);
    }
    command
        .arg("--shrink")
        .arg("--report")
        .arg(&report)
        .args(&left);
    let passed = left.is_empty() || run::passes(&mut command)?;
    page::write(&bugs, &report, seeds)?;
    let (found, hunted) = page::count(&report)?;
    Ok(passed && found == hunted)
}

fn reports() -> PathBuf {
    run::target_dir().join("zoo").join("reports")
}

/// The file with the results so far. Each budget has its own: what was found within a larger one must not count.
fn report(seeds: u64) -> PathBuf {
    reports().join(format!("{seeds}.txt"))
}

/// The result of a hunt for all bugs.
pub(crate) struct Hunt {
    pub(crate) found: usize,
    pub(crate) all: usize,
    /// The median number of items in the shrunk plans; `None` if no bug was found.
    pub(crate) items: Option<u64>,
}

/// Hunts all bugs like [`zoo`].
pub(crate) fn hunt_all() -> Result<Hunt> {
    zoo(&[])?;
    let report = report(SEEDS);
    let (found, _) = page::count(&report)?;
    // A hunt that crashed has not come to all of them.
    let all = catalogue::read(&run::root())?.len();
    let items = page::items_median(&report)?;
    Ok(Hunt { found, all, items })
}

/// The command that runs a program of the simulator, built from the copy.
fn planted(tree: &Path, program: &str) -> std::process::Command {
    let mut command = plan::simulator(program);
    // Cargo gives the copy's crates the same file names as the real ones, so each would have the other built again.
    command.env("CARGO_TARGET_DIR", tree.with_file_name("target"));
    command.current_dir(tree);
    command
}

/// Names of `count` bugs, evenly spread. The first one depends on `number`. The seeds of a hunt do not: so a bug that is
/// in one sample and not found is not found by the whole zoo either.
fn sample(bugs: &[catalogue::Bug], count: usize, number: u64) -> Vec<String> {
    let first = usize::try_from(number % bugs.len().max(1) as u64).expect("below a length");
    let every = (bugs.len() / count.max(1)).max(1);
    let picked = (0..count.min(bugs.len())).map(|nr| &bugs[(first + nr * every) % bugs.len()]);
    picked.map(|bug| bug.name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_sample_has_different_bugs_and_each_bug_is_in_some() {
        let bugs = catalogue::read(&run::root()).unwrap();
        let mut all = BTreeSet::new();
        for number in 0..bugs.len() as u64 {
            let names = BTreeSet::from_iter(sample(&bugs, 10, number));
            assert_eq!(names.len(), 10);
            all.extend(names);
        }
        assert_eq!(all.len(), bugs.len());
    }
}
