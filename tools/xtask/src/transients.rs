//! `cargo xtask transients`: builds the table of transient faults, and the programs unless they are given, and runs it.

use std::path::PathBuf;
use std::process::Command;

use anyhow::ensure;

use crate::synopsis::take;
use crate::{Outcome, run, targets};

pub(crate) fn transients(arguments: &[String]) -> Outcome {
    ensure!(run::is_root(), "needs root");
    let mut words = arguments.to_vec();
    let given = take(&mut words, "--programs");
    let mut packages = vec!["model-tests"];
    if given.is_none() {
        packages.extend(targets::PRODUCT);
    }
    run::succeed(&mut targets::cargo("build", &packages, "--bins"))?;
    let built = run::target_dir().join("debug");
    let mut command = Command::new(built.join("transients"));
    command
        .arg("--programs")
        .arg(given.map_or(built, PathBuf::from));
    command
        .arg("--reports")
        .arg(run::reports_dir()?.join("transients"));
    run::passes(command.args(words))
}
