//! `cargo xtask conditions`: builds the programs, and runs `guest-conditions` in namespaces of its own, with this
//! machine's libvirt and QEMU or with those of a Debian release.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cache::cached;
use crate::synopsis::take;
use crate::{Error, Outcome, Result, at, run, targets};

/// Debian 12 and 13.
pub(crate) const SUITES: [&str; 2] = ["bookworm", "trixie"];

const BOOTSTRAP: &str = include_str!("bootstrap.sh");
const ENTER: &str = include_str!("enter.sh");

pub(crate) fn conditions(arguments: &[String]) -> Outcome {
    let mut words = arguments.to_vec();
    let suite = take(&mut words, "--suite");
    if run::output(Command::new("id").arg("-u")).is_none_or(|id| id.trim() != "0") {
        return Err("needs root".into());
    }
    let tree = suite.as_deref().map_or(Ok("/".into()), install)?;
    let packages = [&targets::PRODUCT[..], &["model-tests"]].concat();
    if !run::passes(&mut targets::cargo("build", &packages, "--bins"))? {
        return Ok(false);
    }
    let programs = run::target_dir().join("debug");
    let reports = run::reports_dir()?.join("conditions");
    let reports = reports.join(suite.as_deref().unwrap_or("local"));
    fs::create_dir_all(&reports).map_err(at(&reports))?;

    let mut command = Command::new("unshare");
    command.args([
        "--mount",
        "--net",
        "--pid",
        "--fork",
        "--kill-child",
        "sh",
        "-c",
        ENTER,
        "enter.sh",
    ]);
    command.args([
        &tree,
        &programs,
        &reports,
        &programs.join("guest-conditions"),
    ]);
    command
        .arg("--programs")
        .arg(&programs)
        .arg("--reports")
        .arg(&reports);
    run::passes(command.args(words))
}

/// Returns a directory with that release's libvirt and QEMU. It is made once, and again when its recipe changes.
fn install(suite: &str) -> Result<PathBuf> {
    if !SUITES.contains(&suite) {
        return Err(format!("{suite} is none of: {}", SUITES.join(" ")).into());
    }
    let tree = run::target_dir().join("conditions").join(suite);
    cached(&tree, BOOTSTRAP, || bootstrap(suite, &tree))?;
    Ok(tree)
}

fn bootstrap(suite: &str, tree: &Path) -> Result<()> {
    if !run::has_program("debootstrap") {
        return Err("debootstrap is missing: apt-get install debootstrap".into());
    }
    let log = tree.with_extension("log");
    println!("installing Debian {suite}; see {}", log.display());
    fs::create_dir_all(tree).map_err(at(tree))?;
    let file = File::create(&log).map_err(at(&log))?;
    let mut script = Command::new("sh");
    script.args(["-c", BOOTSTRAP, "bootstrap.sh", suite]);
    script.arg(tree).stderr(file.try_clone().map_err(at(&log))?);
    run::succeed(script.stdout(file)).map_err(|_| Error::Program("bootstrap.sh".into()))
}
