//! A row of the table of jobs.

use std::path::Path;

use crate::Outcome;
use crate::testing::Session;

/// From this seed on, the simulator draws every kind of fault, and every seventh run is a series of takeovers.
const FIRST_FRESH_SEED: u64 = 28_000_000_000_000;

/// From this seed on, the simulator runs under load.
const FIRST_LOAD_SEED: u64 = 30_000_000_000_000;

pub(super) struct Job {
    pub(super) name: &'static str,
    /// The selections that include it, separated by blanks.
    pub(super) selections: &'static str,
    /// The builds that it needs, separated by blanks: `tests` stands for the earlier row `build-tests`.
    pub(super) builds: &'static str,
    /// Its planned time on two cores. A campaign runs this long. No job fails for it, since the machine may be busy.
    pub(super) budget_minutes: u32,
    pub(super) lane: Lane,
    pub(super) work: Work,
}

/// Jobs start in the order of the table. Adjacent jobs of one lane run one after the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    Main,
    /// In the background, while the following rows run.
    Beside,
    /// Likewise, for a command that may use only idle processor time, so that tests keep their timing.
    Idle,
    /// After all jobs in the background have ended.
    Alone,
}

pub(super) enum Work {
    /// Variables and arguments of `cargo xtask`, with the placeholders of [`Inputs`]. Its output goes to a file. Only the
    /// result of a command is reused by a later run.
    Command(&'static str),
    Check(fn() -> Outcome),
    Build(fn() -> Outcome),
    BuildTests(fn(&mut Session) -> Outcome),
    Tests(fn(&mut Session) -> Outcome),
}

impl Job {
    pub(super) fn is_in(&self, selection: &str) -> bool {
        self.selections
            .split_whitespace()
            .any(|own| own == selection)
    }

    pub(super) fn needs(&self, build: &Self) -> bool {
        let name = build.name.strip_prefix("build-");
        self.builds.split_whitespace().any(|own| Some(own) == name)
    }

    pub(super) fn command(&self) -> Option<&'static str> {
        match self.work {
            Work::Command(line) => Some(line),
            _ => None,
        }
    }

    /// A campaign runs for a given time, and its runs add up.
    pub(super) fn is_campaign(&self) -> bool {
        self.command()
            .is_some_and(|line| line.contains("{minutes}"))
    }
}

/// The values of the placeholders in a command.
pub(super) struct Inputs<'a> {
    /// Depends only on the committed tree, so a commit always gets the same seeds.
    pub(super) tree: u64,
    /// How many seeds the earlier runs of a campaign have used.
    pub(super) used: u64,
    pub(super) minutes: u64,
    /// The file to which the command writes its figures.
    pub(super) report: &'a Path,
    /// The file with the totals of a campaign's earlier runs.
    pub(super) totals: &'a Path,
}

impl Inputs<'_> {
    pub(super) fn expand(&self, line: &str) -> Vec<String> {
        let expand = |word: &str| match word {
            "{tree}" => self.tree.to_string(),
            "{fresh+tree}" => (FIRST_FRESH_SEED + self.tree).to_string(),
            "{fresh+used}" => (FIRST_FRESH_SEED + self.used).to_string(),
            "{load}" => FIRST_LOAD_SEED.to_string(),
            "{load+used}" => (FIRST_LOAD_SEED + self.used).to_string(),
            "{1+used}" => (1 + self.used).to_string(),
            "{minutes}" => self.minutes.to_string(),
            "{report}" => self.report.display().to_string(),
            "{totals}" => self.totals.display().to_string(),
            _ => word.to_owned(),
        };
        line.split_whitespace().map(expand).collect()
    }
}
