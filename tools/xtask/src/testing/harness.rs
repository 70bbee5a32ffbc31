//! Runs the tests of one executable.

use std::ffi::OsString;
use std::path::Path;
use std::process::{Command, Stdio};

use super::programs::Program;
use crate::{Outcome, Result, kernel, run};

/// The program that starts daemons and guests, and mostly waits for them.
pub(super) const PROCESS: &str = "tests/process/main.rs";

/// Tests whose names begin with this measure time, and run one after the other.
const ALONE: &str = "alone::";

/// More than there are cores, since many tests wait for disks, processes and timeouts. Process tests allow themselves
/// as many (`tests/process/support/concurrency.rs`).
const THREADS: &str = "5";

/// How the tests of one run are started.
pub(super) struct Harness {
    /// Further arguments for each test program, such as `--ignored`.
    flags: Vec<String>,
    variables: Vec<(&'static str, OsString)>,
}

impl Harness {
    /// Tests that skip themselves add a line each to the file `skips`.
    pub(super) fn new(skips: &Path, flags: &[String]) -> Self {
        let built = run::target_dir().join("debug").into();
        let programs = std::env::var_os("TWINBLK_TEST_PROGRAMS").unwrap_or(built);
        // Other cases for every commit, but the same ones whenever that is tested again.
        let seed = run::tree_number().to_string().into();
        let seed = std::env::var_os("PROPTEST_RNG_SEED").unwrap_or(seed);
        Self {
            flags: flags.to_vec(),
            variables: vec![
                ("TWINBLK_TEST_SKIPS", skips.into()),
                ("TWINBLK_TEST_PROGRAMS", programs),
                ("TWINBLK_TEST_GUEST_KERNEL", kernel::SMALL.dir().into()),
                ("PROPTEST_RNG_SEED", seed),
                // Without it, the test harness of a stable toolchain refuses `--report-time`.
                ("RUSTC_BOOTSTRAP", "1".into()),
            ],
        }
    }

    /// Runs the tests with these exact names, and hands each line of their output to `on_line`.
    pub(super) fn run(
        &self,
        program: &Program,
        executable: &Path,
        names: Vec<String>,
        mut on_line: impl FnMut(&str),
    ) -> Outcome {
        let (alone, shared): (Vec<_>, Vec<_>) =
            names.into_iter().partition(|name| name.starts_with(ALONE));
        let mut all_passed = true;
        for (names, threads) in [(shared, THREADS), (alone, "1")] {
            // Without names, all tests would run.
            if names.is_empty() {
                continue;
            }
            on_line(&format!("\n-- {}", program.source));
            let mut command = launcher(program, executable);
            command.args(["-Zunstable-options", "--report-time", "--exact"]);
            command.args(&self.flags).args(names);
            command.envs(self.variables.iter().cloned());
            command.env("RUST_TEST_THREADS", threads);
            run::name_commit(&mut command);
            all_passed &= run::by_lines(command.current_dir(&program.dir), &mut on_line)?;
        }
        Ok(all_passed)
    }
}

fn launcher(program: &Program, executable: &Path) -> Command {
    // libvirt waits until a QEMU that has ended is reaped. A container's init may take seconds for that, or never do it.
    if program.source != PROCESS || !run::has_program("tini") {
        return Command::new(executable);
    }
    let mut tini = run::command("tini -s -g --", &[&executable]);
    // With a terminal, tini would take it from this program for good.
    tini.stdin(Stdio::null());
    tini
}

/// The names of all tests in an executable.
pub(super) fn list(executable: &Path) -> Result<Vec<String>> {
    let listed = run::output(Command::new(executable).args(["--list", "--format=terse"]))?;
    let names = listed
        .lines()
        .filter_map(|line| line.strip_suffix(": test"));
    Ok(names.map(str::to_owned).collect())
}
