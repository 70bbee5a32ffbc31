//! `cargo xtask conditions`: builds the programs, and runs `tools/guest-conditions` in namespaces of its own, with this
//! machine's libvirt and QEMU or with those of a Debian release.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::synopsis::take;
use crate::{Outcome, Result, at, run, targets};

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
    let packages = [&targets::PRODUCT[..], &["guest-conditions"]].concat();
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
    let (recipe, log) = (tree.with_extension("recipe"), tree.with_extension("log"));
    if !tree.exists() || fs::read_to_string(&recipe).ok().as_deref() != Some(BOOTSTRAP) {
        println!("installing Debian {suite}; see {}", log.display());
        let made = bootstrap(suite, &tree, &log).and_then(|()| fs::write(recipe, BOOTSTRAP));
        made.map_err(|error| format!("installing Debian {suite}: {error}"))?;
    }
    Ok(tree)
}

fn bootstrap(suite: &str, tree: &Path, log: &Path) -> io::Result<()> {
    if !run::has_program("debootstrap") {
        return Err(io::Error::other(
            "debootstrap is missing: apt-get install debootstrap",
        ));
    }
    if tree.exists() {
        fs::remove_dir_all(tree)?;
    }
    fs::create_dir_all(tree)?;
    let log = File::create(log)?;
    let mut script = Command::new("sh");
    script
        .args(["-c", BOOTSTRAP, "bootstrap.sh", suite])
        .arg(tree);
    match script
        .stderr(log.try_clone()?)
        .stdout(log)
        .status()?
        .success()
    {
        true => Ok(()),
        false => Err(io::Error::other("bootstrap.sh has failed")),
    }
}
