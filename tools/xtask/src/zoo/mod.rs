//! `cargo xtask zoo`: plants every bug of `tests/zoo/` in a copy of the tree; the simulator must find each
//! within a limited number of seeds. `target/reports/bug-zoo.md` says how many it took.

mod known;
mod page;
mod plant;

use std::path::Path;

use anyhow::bail;

use crate::synopsis::{take, take_number};
use crate::{Outcome, files, jobs, plan, run, zoo_catalogue as catalogue};

/// Number of seeds within which a planted bug must be found.
const SEEDS: u64 = 5_000;

/// For each bug a seed that has shown it. A sample tries that first, which saves the search.
const KNOWN_SEEDS: &str = "tests/zoo-seeds.txt";

pub(crate) fn zoo(arguments: &[String]) -> Outcome {
    // The words from `--seed` or `--healthy` on are for a program of the copy.
    let is_own = |word: &&String| *word != "--seed" && *word != "--healthy";
    let mut names = Vec::from_iter(arguments.iter().take_while(is_own).cloned());
    let passed_on = &arguments[names.len()..];
    let sample_len = take_number(&mut names, "--sample")?;
    let seeds = take_number(&mut names, "--seeds")?.unwrap_or(SEEDS);
    let (minutes, figures) = (take(&mut names, "--minutes"), take(&mut names, "--report"));
    if let Some(option) = names.iter().find(|name| name.starts_with('-')) {
        bail!("{option} belongs after `NAME --seed S`");
    }
    let root = run::root();
    let bugs = catalogue::read(&root)?;
    let tree = run::target_dir().join("zoo").join("tree");
    let reports = tree.with_file_name("reports");
    if plant::plant(&root, &tree, &bugs)? {
        // They are about other code.
        files::remove(&reports)?;
    }
    files::dir(&reports)?;
    let mut command = planted(&tree, "zoo");
    match (&names[..], passed_on) {
        (_, []) => {}
        (_, [option, program, words @ ..]) if option == "--healthy" => {
            return run::passes(planted(&tree, program).args(words));
        }
        ([name], _) => return run::passes(command.arg(name).args(passed_on)),
        _ => bail!("--seed replays one bug: put its name first"),
    }
    if let Some(count) = sample_len {
        names = sample(&bugs, count, run::tree_number());
        command.arg("--known").arg(root.join(KNOWN_SEEDS));
    }
    command.args(["--seeds", &seeds.to_string()]);
    if !names.is_empty() {
        return run::passes(command.args(names));
    }
    // Each number of seeds has its own results: what was found within a larger one must not count.
    let report = reports.join(format!("{seeds}.txt"));
    let catches = page::read(&report);
    let mut left = Vec::from_iter(bugs.iter().map(|bug| &bug.name));
    left.retain(|name| !catches.contains_key(*name));
    if let Some(minutes) = &minutes {
        command.args(["--minutes", minutes]);
    }
    command
        .arg("--shrink")
        .arg("--report")
        .arg(&report)
        .args(&left);
    let passed = left.is_empty() || run::passes(&mut command)?;
    let catches = page::read(&report);
    page::write(&bugs, &catches, seeds)?;
    let found = catches.values().flatten().count();
    let items = page::items_median(&catches);
    let line = format!("hunt found={found} count={} items={items}", bugs.len());
    jobs::report(figures.as_deref(), &line)?;
    let is_complete = minutes.is_some() || found == bugs.len();
    Ok(passed && is_complete && found == catches.len())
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
