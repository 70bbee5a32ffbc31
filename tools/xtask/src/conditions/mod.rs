//! `cargo xtask conditions`: builds the programs, and runs `guest-conditions` in namespaces of its own, with this
//! machine's libvirt and QEMU or with those of a Debian release.

use std::path::PathBuf;

use anyhow::ensure;

use crate::synopsis::{choose, take};
use crate::{Outcome, debian, files, run, targets};

const BOOTSTRAP: &str = include_str!("bootstrap.sh");
const ENTER: &str = include_str!("enter.sh");

/// The directory with libvirt and QEMU of a Debian release, which are installed if need be.
fn system(suite: &str) -> crate::Result<PathBuf> {
    choose(suite, &debian::SUITES, |known| known)?;
    let tree = run::target_dir().join("conditions").join(suite);
    debian::bootstrap(BOOTSTRAP, suite, &tree)?;
    Ok(tree)
}

/// `cargo xtask debian-upgrade`
pub(crate) fn upgrade_debian(_: &[String]) -> Outcome {
    ensure!(run::is_root(), "needs root");
    for suite in debian::SUITES {
        system(suite)?;
    }
    let mut test = run::xtask("test debian_upgrade:: --ignored");
    run::passes(test.env("TWINBLK_TEST_SYSTEMS", run::target_dir().join("conditions")))
}

/// `cargo xtask debian-test`
pub(crate) fn test_under_debian(arguments: &[String]) -> Outcome {
    ensure!(run::is_root(), "needs root");
    let mut test = run::xtask("test");
    test.env("TWINBLK_TEST_SYSTEM", system(&arguments[0])?);
    run::passes(test.args(&arguments[1..]))
}

pub(crate) fn conditions(arguments: &[String]) -> Outcome {
    let mut words = arguments.to_vec();
    let suite = take(&mut words, "--suite");
    ensure!(run::is_root(), "needs root");
    let mut tree = PathBuf::from("/");
    if let Some(suite) = &suite {
        tree = system(suite)?;
    }
    let packages = [&targets::PRODUCT[..], &["model-tests"]].concat();
    run::succeed(&mut targets::cargo("build", &packages, "--bins"))?;
    let programs = run::target_dir().join("debug");
    let reports = run::reports_dir()?.join("conditions");
    let reports = files::dir(reports.join(suite.as_deref().unwrap_or("local")))?;
    let line = "unshare --mount --net --pid --fork --kill-child sh -c";
    let mut command = run::command(line, &[&ENTER, &"enter.sh", &tree, &programs, &reports]);
    command.arg(programs.join("guest-conditions"));
    command.arg("--programs").arg(programs);
    run::passes(command.arg("--reports").arg(reports).args(words))
}
