//! The packages and programs of earlier releases, built from their commits.

use std::path::PathBuf;

use anyhow::Context;

use crate::run::succeed;
use crate::{Outcome, Result, files, run, version};

/// The versions from which an upgrade can start, and their commits; the latest first.
pub const RELEASES: [(&str, &str); 5] = [
    ("0.5.0", "b95788af39d1"),
    ("0.4.0", "be1735840139"),
    ("0.3.0", "ec7e6a635b5a"),
    ("0.2.0", "f4bc128ea7b2"),
    ("0.1.0", "42b3211952ea"),
];

/// For releases before the latest, which serve only as the start of an upgrade: their speed does not matter.
const QUICK_BUILD: [(&str, &str); 4] = [
    ("CARGO_PROFILE_RELEASE_OPT_LEVEL", "1"),
    ("CARGO_PROFILE_RELEASE_LTO", "off"),
    ("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "16"),
    ("CARGO_PROFILE_RELEASE_DEBUG", "false"),
];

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
        if commit != RELEASES[0].1 {
            cargo.envs(QUICK_BUILD);
        }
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
    let mut tests = run::xtask(
        "test released:: risks::a_guest_that_an_older_peer risks::an_upgrade_makes --ignored",
    );
    run::passes(tests.env("TWINBLK_TEST_RELEASED", dir).env("CI", "true"))
}
