//! `cargo xtask verbs`: runs the model test of the verbs, with a planted bug if one is named.
//!
//! Its programs come from a copy of the tree that has all planted bugs, each behind a switch: otherwise each bug would cost
//! an optimised build.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::synopsis::take;
use crate::{Outcome, Result, copy, plan, run};

/// Names the bug that the programs of the copy have.
const SWITCH_VARIABLE: &str = "TWINBLK_TEST_PLANTED";

/// An edit that takes a safeguard out.
pub(crate) struct Bug {
    pub(crate) name: &'static str,
    file: &'static str,
    /// Occurs once in the file.
    old: &'static str,
    /// `PLANTED` stands for whether the bug is switched on.
    new: &'static str,
}

pub(crate) const BUGS: &[Bug] = &[
    Bug {
        name: "exclusion",
        file: "src/control/policy/operations/exclusion.rs",
        old: "\n    let running =",
        new: "\n    if PLANTED { return None; }\n    let running =",
    },
    // A new host does not learn which volumes are incomplete.
    Bug {
        name: "reconciliation",
        file: "src/control/policy/operations/merge.rs",
        old: "None if incomplete.is_empty() => return None,",
        new: "None if PLANTED || incomplete.is_empty() => return None,",
    },
];

/// The files that get bugs.
fn planted(root: &Path) -> Result<BTreeMap<String, String>> {
    let mut files = BTreeMap::new();
    for bug in BUGS {
        let Bug {
            name, file, old, ..
        } = bug;
        let text = files
            .remove(*file)
            .map_or_else(|| copy::text_of(root, file), Ok)?;
        let count = text.matches(old).count();
        if count != 1 {
            return Err(format!("{file} has `{old}` {count} times").into());
        }
        let switch = format!("std::env::var({SWITCH_VARIABLE:?}).is_ok_and(|it| it == {name:?})");
        let new = bug.new.replace("PLANTED", &switch);
        files.insert((*file).to_owned(), text.replace(old, &new));
    }
    Ok(files)
}

/// Builds the programs and the model test, and returns their directory.
pub(crate) fn build() -> Result<PathBuf> {
    let dir = run::target_dir().join("verbs");
    // In the common directory they would take the place of the real programs.
    let (tree, target) = (dir.join("tree"), dir.join("target"));
    copy::update(&run::root(), &tree, &planted(&run::root())?)?;
    let mut command = run::cargo(&format!("{} -p model-tests", plan::BUILD_CHECKED));
    run::succeed(command.current_dir(tree).env("CARGO_TARGET_DIR", &target))?;
    Ok(target.join("sim"))
}

pub(crate) fn verbs(arguments: &[String]) -> Outcome {
    let mut words = arguments.to_vec();
    let find = |name: String| {
        let names = Vec::from_iter(BUGS.iter().map(|it| it.name)).join(" ");
        BUGS.iter()
            .find(|it| it.name == name)
            .ok_or(format!("{name} is none of: {names}"))
    };
    let bug = take(&mut words, "--plant").map(find).transpose()?;
    let (mut command, programs) = match take(&mut words, "--programs") {
        Some(_) if bug.is_some() => return Err("--plant builds its own programs".into()),
        Some(dir) => (
            run::cargo("run --quiet --locked --profile sim -p model-tests --bin verb-model --"),
            std::path::absolute(dir).map_err(|error| error.to_string())?,
        ),
        None => build().map(|dir| (Command::new(dir.join("verb-model")), dir))?,
    };
    command.env(SWITCH_VARIABLE, bug.map_or("", |it| it.name));
    command.arg("--programs").arg(programs).args(words);
    command
        .arg("--reports")
        .arg(run::reports_dir()?.join("verbs"));
    let Some(bug) = bug else {
        return run::passes(&mut command);
    };
    println!("looking for the planted bug `{}`", bug.name);
    let is_found = fails_a_round(&mut command)?;
    println!(
        "the planted bug was {}",
        if is_found { "found" } else { "NOT found" }
    );
    Ok(is_found)
}

/// Passes the output of the model test on as it comes. The exit code would not do: a run that cannot start fails, too.
fn fails_a_round(command: &mut Command) -> Outcome {
    let mut has_failed = false;
    run::by_lines(command, |line| {
        println!("{line}");
        has_failed |= line.starts_with("FAILED: seed ");
    })?;
    Ok(has_failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failed_round_finds_a_planted_bug() {
        for (line, is_found) in [
            ("FAILED: seed 1, round 2", true),
            ("cannot start a cluster", false),
        ] {
            let mut model = Command::new("sh");
            model.args(["-c", "echo seed 1; echo \"$0\"; exit 1", line]);
            assert_eq!(fails_a_round(&mut model).unwrap(), is_found);
        }
    }

    #[test]
    fn every_planted_bug_finds_its_line() {
        let files = planted(&run::root()).unwrap();
        for bug in BUGS {
            assert!(files[bug.file].contains(&format!("it == {:?}", bug.name)));
        }
    }
}
