//! Checks that no package needs a feature which `tools/feature-set` lacks. Testing such a package would compile the
//! shared crates a second time.

use std::collections::BTreeSet;

use crate::targets::FEATURE_SET;
use crate::{Outcome, Result, run};

pub(crate) fn check() -> Outcome {
    let provided = tree(&format!("-p {FEATURE_SET} --edges normal,build"))?;
    let needed = tree("--workspace --edges normal,build,dev")?;
    let missing = missing(&provided, &needed);
    for line in &missing {
        println!("tools/feature-set/Cargo.toml lacks a dependency that brings in: {line}");
    }
    Ok(missing.is_empty())
}

/// One line for each crate of a selection: its name, its version, a bar, and its features.
fn tree(selection: &str) -> Result<String> {
    let mut command = run::cargo(&format!("tree --locked --prefix none {selection}"));
    run::output(command.args(["--format", "{p}|{f}"]))
}

fn missing<'a>(provided: &'a str, needed: &'a str) -> Vec<&'a str> {
    // Cargo marks a crate that it has listed before. A crate without features is the same in every build.
    let with_features = |tree: &'a str| {
        let lines = tree.lines().map(|line| line.trim_end_matches(" (*)"));
        BTreeSet::from_iter(lines.filter(|line| !line.is_empty() && !line.ends_with('|')))
    };
    let provided = with_features(provided);
    Vec::from_iter(with_features(needed).difference(&provided).copied())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_feature_that_only_a_test_enables_is_missing() {
        let provided = "nix v0.31.3|fs\nserde v1.0.0|std\n";
        let needed = "rules v0.4.0|\n\nnix v0.31.3|fs,user\nserde v1.0.0|std (*)\n";
        assert_eq!(missing(provided, needed), ["nix v0.31.3|fs,user"]);
        assert!(missing(needed, needed).is_empty());
    }
}
