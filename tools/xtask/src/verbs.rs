//! `cargo xtask verbs`: builds the programs, with a planted bug if one is named, and runs the model test of the verbs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use crate::synopsis::take;
use crate::{Outcome, copy, evidence, plan, run};

/// An edit that takes a safeguard out.
pub(crate) struct Bug {
    pub(crate) name: &'static str,
    file: &'static str,
    /// Occurs once in the file.
    old: &'static str,
    new: &'static str,
}

pub(crate) const BUGS: &[Bug] = &[
    Bug {
        name: "exclusion",
        file: "src/control/policy/operations/exclusion.rs",
        old: "\n    let running =",
        new: "\n    if true { return None; }\n    let running =",
    },
    // A new host does not learn which volumes are incomplete.
    Bug {
        name: "reconciliation",
        file: "src/control/policy/operations/merge.rs",
        old: "None if incomplete.is_empty() => return None,",
        new: "None if true => return None,",
    },
];

impl Bug {
    fn planted(&self, root: &Path) -> Result<BTreeMap<String, String>, String> {
        let text = copy::text_of(root, self.file)?;
        match text.matches(self.old).count() {
            1 => Ok([(self.file.to_owned(), text.replace(self.old, self.new))].into()),
            count => Err(format!("{} has `{}` {count} times", self.file, self.old)),
        }
    }
}

/// Returns the directory of the programs.
fn build(bug: Option<&Bug>) -> Result<PathBuf, String> {
    let (mut command, mut target) = (run::cargo(plan::BUILD_CHECKED), run::target_dir());
    if let Some(bug) = bug {
        let tree = target.join("verbs/tree");
        copy::update(&run::root(), &tree, &bug.planted(&run::root())?)?;
        // In the common directory they would take the place of the real programs.
        target.push("verbs/target");
        command.current_dir(tree).env("CARGO_TARGET_DIR", &target);
    }
    match run::passes(&mut command)? {
        true => Ok(target.join("sim")),
        false => Err("the programs do not build".to_owned()),
    }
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
    let programs = match take(&mut words, "--programs") {
        Some(_) if bug.is_some() => return Err("--plant builds its own programs".to_owned()),
        Some(dir) => std::path::absolute(dir).map_err(|error| error.to_string())?,
        None => build(bug)?,
    };
    let mut command = run::cargo("run --quiet --locked --profile sim -p verb-model -- --programs");
    command.arg(programs).args(words);
    command
        .arg("--reports")
        .arg(evidence::reports_dir()?.join("verbs"));
    let Some(bug) = bug else {
        return run::passes(&mut command);
    };
    println!("looking for the planted bug `{}`", bug.name);
    let output = command
        .stderr(Stdio::inherit())
        .output()
        .map_err(|error| error.to_string())?;
    let report = String::from_utf8_lossy(&output.stdout);
    // A run that cannot start fails, too.
    let is_found = report.contains("\nFAILED: seed ");
    println!(
        "{report}the planted bug was {}",
        if is_found { "found" } else { "NOT found" }
    );
    Ok(is_found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_planted_bug_finds_its_line() {
        for bug in BUGS {
            assert!(bug.planted(&run::root()).unwrap()[bug.file].contains(bug.new));
        }
    }
}
