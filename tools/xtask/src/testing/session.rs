//! The test programs of one run: builds the selected ones, runs them, and collects their output.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

use super::harness::{self, Harness, PROCESS};
use super::programs::{self, Program};
use super::suite::{Selection, Suite};
use super::tiers::Tier;
use crate::report::TestOutput;
use crate::run::lock;
use crate::{Outcome, files, plan, run, targets};

/// The package that checks the rules of the tree.
const ARCHITECTURE: &str = "architecture";

/// The two groups of tests that a run times separately.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Group {
    Process,
    Other,
}

#[derive(Default)]
pub(crate) struct Session {
    /// The words of `cargo xtask test FILTER...`, and its flags for each test program.
    pub(super) filters: Vec<String>,
    pub(super) flags: Vec<String>,
    pub(crate) output: TestOutput,
    /// The test programs that are built and have not run yet, by their first source file.
    executables: BTreeMap<String, PathBuf>,
}

impl Session {
    pub(crate) fn build_rules(&mut self) -> Outcome {
        let mut programs = Suite::get()?.all_programs();
        programs.retain(|program| program.package == ARCHITECTURE);
        self.build(build_exactly(&programs, &[]))
    }

    pub(crate) fn build_fast(&mut self) -> Outcome {
        let mut programs = Suite::get()?.programs(Selection::Tier(Tier::Fast));
        programs.retain(|program| program.package != ARCHITECTURE);
        self.build(vec![build_packages(&programs)])
    }

    /// The slow tier builds all programs, so that each one's own list of tests is compared with the scan.
    pub(crate) fn build_all(&mut self) -> Outcome {
        self.build(vec![build_packages(&Suite::get()?.all_programs())])
    }

    pub(crate) fn build_long(&mut self) -> Outcome {
        self.build_selection(Selection::Tier(Tier::Long))
    }

    pub(crate) fn build_matching(&mut self) -> Outcome {
        self.build_selection(Selection::Matching(&self.filters.clone()))
    }

    fn build_selection(&mut self, selection: Selection<'_>) -> Outcome {
        let suite = Suite::get()?;
        let started = suite.started_packages(selection);
        let mut commands = build_exactly(&suite.programs(selection), &started);
        if suite.needs_optimised_daemon(selection) {
            // Last, so that it is the daemon that stays in `target/debug`.
            commands.push(targets::build_optimised_daemon());
        }
        self.build(commands)
    }

    fn build(&mut self, commands: Vec<Command>) -> Outcome {
        for command in commands {
            self.executables.extend(programs::build(command)?);
        }
        Ok(true)
    }

    pub(crate) fn run_tier(&mut self, tier: Tier, group: Group) -> Outcome {
        self.run(Selection::Tier(tier), group)
    }

    pub(crate) fn run_matching(&mut self, group: Group) -> Outcome {
        self.run(Selection::Matching(&self.filters.clone()), group)
    }

    /// Runs the selected tests of the built programs of `group`. Two programs run at a time: each ends with a few tests
    /// that wait for a timeout, and would leave both cores idle.
    fn run(&mut self, selection: Selection<'_>, group: Group) -> Outcome {
        let mut programs = Suite::get()?.all_programs();
        programs.retain(|program| (program.source == PROCESS) == (group == Group::Process));
        let take =
            |program: &'static Program| Some((program, self.executables.remove(&program.source)?));
        let built = Vec::from_iter(programs.into_iter().filter_map(take));
        if built.is_empty() {
            return Ok(true);
        }
        let skips = run::target_dir().join("skipped-tests.txt");
        files::write(&skips, "")?;
        let harness = Harness::new(&skips, &self.flags);
        if group == Group::Process {
            plan::write_back()?;
        }
        let (waiting, output) = (Mutex::new(built.iter()), Mutex::new(&mut self.output));
        let print = |lines: &str| {
            let mut output = lock(&output);
            print!("{lines}");
            lines.lines().for_each(|line| output.note_line(line));
        };
        let next = || lock(&waiting).next();
        let have_passed = run::two_at_a_time(next, |(program, executable)| {
            // The lines of two programs must not mix, so only a single program prints them as they come.
            let mut lines = String::new();
            let outcome = run_program(&harness, selection, program, executable, |line| {
                lines.extend([line, "\n"]);
                if built.len() == 1 {
                    print(&std::mem::take(&mut lines));
                }
            });
            print(&lines);
            outcome
        })?;
        let skipped = files::text(&skips)?;
        self.output
            .skipped
            .extend(skipped.lines().map(str::to_owned));
        Ok(have_passed)
    }
}

fn run_program(
    harness: &Harness,
    selection: Selection<'_>,
    program: &Program,
    executable: &Path,
    mut on_line: impl FnMut(&str),
) -> Outcome {
    let (suite, mut names) = (Suite::get()?, harness::list(executable)?);
    let mut all_known = true;
    for name in names.iter().filter(|name| !suite.knows(program, name)) {
        on_line(&format!(
            "{name} belongs to no tier: xtask does not find it in the source"
        ));
        all_known = false;
    }
    names.retain(|name| suite.selects(selection, program, name));
    Ok(harness.run(program, executable, names, on_line)? && all_known)
}

/// Builds exactly these test programs, and the binaries of the packages `started`.
///
/// Cargo applies a flag such as `--lib` to all selected packages, so programs with different flags get separate commands.
fn build_exactly(programs: &[&Program], started: &[&str]) -> Vec<Command> {
    let mut by_target = BTreeMap::<&str, Vec<&str>>::new();
    for program in programs {
        let packages = by_target.entry(&program.target).or_default();
        packages.push(&program.package);
    }
    let binaries = (!started.is_empty()).then(|| targets::cargo("build", started, "--bins"));
    let tests = by_target.iter();
    let tests = tests.map(|(target, packages)| targets::cargo("test --no-run", packages, target));
    binaries.into_iter().chain(tests).collect()
}

/// Builds all tests and binaries of the packages of these programs. One command keeps all cores busy.
pub(super) fn build_packages(programs: &[&Program]) -> Command {
    let packages = programs.iter().map(|program| program.package.as_str());
    let mut packages = Vec::from_iter(packages);
    packages.dedup();
    targets::cargo("build", &packages, "--bins --tests")
}
