//! `cargo xtask conditions`: builds the programs, and runs `guest-conditions` in namespaces of its own, with this
//! machine's libvirt and QEMU or with those of a Debian release.

use std::path::PathBuf;

use anyhow::ensure;

use crate::synopsis::{choose, take};
use crate::{Outcome, debian, files, run, targets};

const BOOTSTRAP: &str = include_str!("bootstrap.sh");
const ENTER: &str = include_str!("enter.sh");

pub(crate) fn conditions(arguments: &[String]) -> Outcome {
    let mut words = arguments.to_vec();
    let suite = take(&mut words, "--suite");
    ensure!(run::is_root(), "needs root");
    let mut tree = PathBuf::from("/");
    if let Some(suite) = &suite {
        choose(suite, &debian::SUITES, |known| known)?;
        tree = run::target_dir().join("conditions").join(suite);
        debian::bootstrap(BOOTSTRAP, suite, &tree)?;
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
