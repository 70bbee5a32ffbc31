//! The packages and programs of earlier releases, built from their commits.

use std::path::PathBuf;

use anyhow::Context;

use crate::run::succeed;
use crate::{Outcome, Result, files, run, version};

/// The versions from which an upgrade can start, and their commits; the latest first.
pub const RELEASES: [(&str, &str); 1] = [("0.5.0", "b95788af39d1")];

/// The directory with the programs of the latest release, which are built if need be.
pub(crate) fn programs() -> Result<PathBuf> {
    let packages = packages(RELEASES[0].1)?;
    Ok(packages.with_file_name("release"))
}

/// The released commit packs itself, with its own units and scripts.
pub fn packages(commit: &str) -> Result<PathBuf> {
    let source = run::target_dir().join(format!("released-{commit}"));
    let target = source.join("target");
    files::cached(&source, commit, || {
        println!("building the packages of commit {commit}");
        let archive = files::dir(&source)?.join("source.tar");
        let hint =
            "this clone lacks the released commit: `git fetch --unshallow`, or pass --released DIR";
        let mut git = run::command("git archive -o", &[&archive, &commit]);
        succeed(git.current_dir(run::root())).context(hint)?;
        run::tool("tar -xf", &[&archive, &"-C", &source])?;
        let mut cargo = run::cargo("run --quiet --locked --package xtask -- deb");
        cargo.env(version::COMMIT_VARIABLE, commit);
        succeed(cargo.current_dir(&source).env("CARGO_TARGET_DIR", &target))
    })?;
    Ok(target.join("deb"))
}

/// `cargo xtask mixed`: the programs of the last release beside those of this tree, in one cluster.
pub(crate) fn mixed(arguments: &[String]) -> Outcome {
    let dir = match arguments {
        [_, dir] => std::path::absolute(dir)?,
        _ => programs()?,
    };
    let mut tests = run::xtask("test released:: --ignored");
    run::passes(tests.env("TWINBLK_TEST_RELEASED", dir).env("CI", "true"))
}
