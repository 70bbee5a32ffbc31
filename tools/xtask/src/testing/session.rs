//! One run of `cargo xtask test`: builds the selected tests, runs them, and keeps the report.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;

use super::harness::{self, Harness, PROCESS};
use super::lanes;
use super::programs::{self, Program};
use super::suite::{Selection, Suite};
use crate::counts::Counts;
use crate::report::Report;
use crate::{Outcome, Result, plan, targets};

/// The two groups of tests that a run times separately.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Group {
    Process,
    Other,
}

pub(super) struct Session<'a> {
    pub(super) suite: &'a Suite,
    pub(super) report: Report,
    pub(super) harness: Harness,
    selection: Selection<'a>,
    skips: PathBuf,
    /// The test programs that are built, by their first source file.
    executables: BTreeMap<String, PathBuf>,
}

impl<'a> Session<'a> {
    pub(super) fn new(suite: &'a Suite, selection: Selection<'a>) -> Result<Self> {
        let skips = harness::new_skip_list()?;
        Ok(Self {
            suite,
            report: Report::new(),
            harness: Harness::new(&skips),
            selection,
            skips,
            executables: BTreeMap::new(),
        })
    }

    /// Runs cargo commands that build tests, up to the first that fails. Returns whether all succeeded.
    pub(super) fn build(&mut self, name: &'static str, commands: Vec<Command>) -> bool {
        self.report.build(name, || {
            for command in commands {
                self.executables.extend(programs::build(command)?);
            }
            Ok(true)
        })
    }

    /// Runs the selected tests of all built programs of `group`, each program only once.
    pub(super) fn run(&mut self, name: &'static str, group: Group) {
        let is_process = group == Group::Process;
        let mut programs = self.suite.all_programs();
        programs.retain(|program| (program.source == PROCESS) == is_process);
        let take =
            |program: &'a Program| Some((program, self.executables.remove(&program.source)?));
        let built = Vec::from_iter(programs.into_iter().filter_map(take));
        if built.is_empty() {
            return;
        }
        let (suite, selection, harness) = (self.suite, self.selection, &self.harness);
        let run_one = |(program, executable): &(&Program, PathBuf),
                       on_line: &mut dyn FnMut(&str)| {
            let mut names = harness::list(executable)?;
            let mut all_known = true;
            for name in names.iter().filter(|name| !suite.knows(program, name)) {
                on_line(&format!(
                    "{name} belongs to no tier: xtask does not find it in the source"
                ));
                all_known = false;
            }
            names.retain(|name| suite.selects(selection, program, name));
            Ok(harness.run(program, executable, names, on_line)? && all_known)
        };
        self.report.tests(name, |output| {
            let is_synced = !is_process || plan::write_back()?;
            let mut counts = Counts::default();
            let passed = lanes::run(&built, run_one, |line| {
                println!("{line}");
                counts.note_line(line);
                output.note_line(line);
            })?;
            Ok((passed && is_synced, counts))
        });
    }

    /// Prints the summary, and returns whether nothing failed.
    pub(super) fn finish(self) -> Outcome {
        let skipped = std::fs::read_to_string(&self.skips).unwrap_or_default();
        let skipped = Vec::from_iter(skipped.lines().map(str::to_owned));
        Ok(self.report.finish(&skipped))
    }
}

/// Builds exactly these test programs, and the binaries of the packages `started`.
///
/// Cargo applies a flag such as `--lib` to all selected packages, so programs with different flags get separate commands.
pub(super) fn build_exactly(programs: &[&Program], started: &[&str]) -> Vec<Command> {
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
