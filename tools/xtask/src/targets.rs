//! Which of the workspace's targets a build or a test run is about.
//!
//! Each selection names the whole workspace and at least one test or example. Otherwise cargo would choose other features for it,
//! and build the dependencies again. No documentation has examples that run; they would need `--doc`.

use std::process::{Command, Stdio};

use crate::plan::is_ci;
use crate::run;

/// The test program that starts daemons and guests, and mostly waits for them.
const PROCESS: &str = "process";

/// Cargo for all programs and tests.
pub(crate) fn all(verb: &str) -> Command {
    cargo(verb, "--bins --tests")
}

/// Builds what the process tests need.
pub(crate) fn build_for_process_tests() -> Command {
    cargo("build", &format!("--bins --test {PROCESS}"))
}

/// Builds a driver of trials, and the programs as the tests have them.
pub(crate) fn build_example(name: &str) -> Command {
    cargo("build", &format!("--bins --example {name}"))
}

pub(crate) fn process_tests() -> Command {
    let mut command = cargo("test", &format!("--test {PROCESS}"));
    // libvirt waits until a QEMU that has ended is reaped. A container's init may take seconds for that, or never do it.
    if run::has_program("tini") {
        let runner = "target.'cfg(all())'.runner = 'tini -s -g --'";
        // With a terminal, tini would take it from this program for good.
        command.args(["--config", runner]).stdin(Stdio::null());
    }
    command
}

/// Builds and runs every test but those. Cargo cannot leave a target out, so it is told all others.
pub(crate) fn other_tests() -> Result<Command, String> {
    let mut names = test_programs()?;
    names.retain(|it| it != PROCESS);
    let mut command = cargo("test", "--lib --bins");
    command.args(names.iter().flat_map(|it| ["--test", it]));
    Ok(command)
}

fn test_programs() -> Result<Vec<String>, String> {
    let mut command = run::cargo("metadata --locked --no-deps --format-version 1");
    let json = run::output(&mut command).unwrap_or_default();
    let targets = json.split(r#""kind":["test"]"#).skip(1);
    let names = targets.filter_map(|it| it.split_once(r#""name":""#)?.1.split('"').next());
    let names: Vec<_> = names.map(str::to_owned).collect();
    match names.iter().any(|it| it == PROCESS) {
        true => Ok(names),
        false => Err(format!("`{}` lists no tests", run::shown(&command))),
    }
}

/// In CI clippy checks while it compiles: it is a compiler with more lints. On its own it would read all dependencies
/// again first, a tenth of the work of a whole run. Elsewhere that was mostly done before, and a build by clippy would
/// make the next `cargo build` begin from the start.
fn cargo(verb: &str, targets: &str) -> Command {
    let command = run::cargo(&format!("{verb} --locked --workspace {targets}"));
    match is_ci() {
        true => compiled_by_clippy(command),
        false => command,
    }
}

pub(crate) fn compiled_by_clippy(mut cargo: Command) -> Command {
    cargo.env("RUSTC_WORKSPACE_WRAPPER", "clippy-driver");
    cargo.env("CLIPPY_ARGS", "-Dwarnings");
    cargo
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_test_programs_of_every_package_are_among_the_other_tests() {
        let shown = run::shown(&other_tests().unwrap());
        for name in [
            "architecture",
            "golden_wire",
            "session",
            "cli",
            "simulation",
        ] {
            assert!(shown.contains(&format!("--test {name}")), "{shown}");
        }
        assert!(!shown.contains(PROCESS), "{shown}");
    }
}
