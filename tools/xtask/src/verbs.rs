//! `cargo xtask verbs`: runs the model test of the verbs, with a planted bug if one is named.
//!
//! Its programs come from a copy of the tree that has all planted bugs, each behind a switch: otherwise each bug would cost
//! an optimised build.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{bail, ensure};

use crate::synopsis::{choose, take};
use crate::{Outcome, Result, copy, files, plan, run};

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
        file: "src/policy/tasks/exclusion.rs",
        old: "\n    let running =",
        new: "\n    if PLANTED { return None; }\n    let running =",
    },
    // A new host does not learn which volumes are incomplete.
    Bug {
        name: "reconciliation",
        file: "src/policy/tasks/merge.rs",
        old: "None if incomplete.is_empty() => return None,",
        new: "None if PLANTED || incomplete.is_empty() => return None,",
    },
];

/// The files that get bugs.
fn planted(root: &Path) -> Result<BTreeMap<String, String>> {
    let mut planted = BTreeMap::new();
    for bug in BUGS {
        let (name, original) = (bug.name, files::text(root.join(bug.file))?);
        let text = planted.entry(bug.file.to_owned()).or_insert(original);
        let count = text.matches(bug.old).count();
        ensure!(count == 1, "{} has `{}` {count} times", bug.file, bug.old);
        let switch = format!("std::env::var({SWITCH_VARIABLE:?}).is_ok_and(|it| it == {name:?})");
        *text = text.replace(bug.old, &bug.new.replace("PLANTED", &switch));
    }
    Ok(planted)
}

/// Builds the programs and the model test, and returns their directory.
pub(crate) fn build() -> Result<PathBuf> {
    let line = format!("{} -p model-tests", plan::BUILD_CHECKED);
    Ok(copy::build("verbs", &planted(&run::root())?, &line)?.join("sim"))
}

pub(crate) fn verbs(arguments: &[String]) -> Outcome {
    let mut words = arguments.to_vec();
    let find = |name: String| choose(&name, BUGS, |bug| bug.name);
    let bug = take(&mut words, "--plant").map(find).transpose()?;
    let (mut command, programs) = match take(&mut words, "--programs") {
        Some(_) if bug.is_some() => bail!("--plant builds its own programs"),
        Some(dir) => (
            run::cargo("run --quiet --locked --profile sim -p model-tests --bin verb-model --"),
            std::path::absolute(dir)?,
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
