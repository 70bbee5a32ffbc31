//! All tests of the workspace, and which of them a run selects.

use std::sync::OnceLock;

use super::programs::{self, Program};
use super::scan::{self, Test};
use super::tiers::{self, Tier, Tiers};
use crate::{Result, files, run};

/// Which tests to run.
#[derive(Clone, Copy, Debug)]
pub(super) enum Selection<'a> {
    Tier(Tier),
    /// Those of any tier whose name contains one of these words.
    Matching(&'a [String]),
}

/// The packages whose binaries the tests in a source file start, by a prefix of that file's path.
const STARTED_BY: &[(&str, &[&str])] = &[
    ("tests/process/", &["twinblk", "twinblk-tools"]),
    ("tests/process/nbd/conformance", &["nbd-conformance"]),
    ("tools/campaigns/", &["twinblk", "twinblk-tools", "sim"]),
    ("tests/model/", &["twinblk", "twinblk-tools"]),
];

/// Tests that bound the resident memory of the programs. Unoptimised code alone would exceed their bounds.
const MEASURE_MEMORY: [&str; 2] = [
    "admin::daemon_startup::the_arbitrator_stays_below_ten_mebibytes",
    "costs::idle::an_idle_terabyte_costs_its_bitmap_and_little_more",
];

/// The slow tier includes one in so many tests of the long tier.
const SAMPLE_EVERY: usize = 16;

pub(super) struct Suite {
    tiers: Tiers,
    /// The names of the long tests that the slow tier includes.
    sample: Vec<String>,
    programs: Vec<(Program, Vec<Test>)>,
}

impl Suite {
    /// Scans the source at the first call.
    pub(super) fn get() -> Result<&'static Self> {
        static SUITE: OnceLock<Suite> = OnceLock::new();
        match SUITE.get() {
            Some(suite) => Ok(suite),
            None => Self::read().map(|suite| SUITE.get_or_init(|| suite)),
        }
    }

    fn read() -> Result<Self> {
        let root = run::root();
        let scanned = |program: Program| {
            let tests = scan::tests_of(&root, &program.source);
            (program, tests)
        };
        let tiers = Tiers::parse(&files::text(root.join(tiers::FILE))?)?;
        let programs = programs::list()?.into_iter().map(scanned).collect();
        Ok(Self::new(tiers, programs, run::tree_number()))
    }

    /// `seed` selects the sample of the long tier.
    fn new(tiers: Tiers, programs: Vec<(Program, Vec<Test>)>, seed: u64) -> Self {
        let mut suite = Self {
            tiers,
            sample: Vec::new(),
            programs,
        };
        let first = usize::try_from(seed).unwrap_or_default() % SAMPLE_EVERY;
        let long = suite.selected(Selection::Tier(Tier::Long));
        // The tests of memory stay out: they need the optimised daemon, which takes minutes to build.
        let long = long.filter(|(_, test)| !MEASURE_MEMORY.contains(&test.name.as_str()));
        let sample = long.skip(first).step_by(SAMPLE_EVERY);
        suite.sample = sample.map(|(_, test)| test.name.clone()).collect();
        suite
    }

    pub(super) fn selects(&self, selection: Selection<'_>, program: &Program, name: &str) -> bool {
        match selection {
            Selection::Tier(tier) => match (tier, self.tiers.of(&program.source, name)) {
                (Tier::Slow, Some(Tier::Long)) => self.sample.iter().any(|it| it == name),
                (_, own) => own == Some(tier),
            },
            Selection::Matching(words) => words.iter().any(|word| name.contains(word)),
        }
    }

    fn tests(&self) -> impl Iterator<Item = (&Program, &Test)> {
        let programs = self.programs.iter();
        programs.flat_map(|(program, tests)| tests.iter().map(move |test| (program, test)))
    }

    fn selected(&self, selection: Selection<'_>) -> impl Iterator<Item = (&Program, &Test)> {
        self.tests()
            .filter(move |(program, test)| self.selects(selection, program, &test.name))
    }

    pub(super) fn count(&self, selection: Selection<'_>) -> usize {
        self.selected(selection).count()
    }

    /// All programs, also those in which the scan has found no test.
    pub(super) fn all_programs(&self) -> Vec<&Program> {
        self.programs.iter().map(|(program, _)| program).collect()
    }

    /// The programs that have selected tests.
    pub(super) fn programs(&self, selection: Selection<'_>) -> Vec<&Program> {
        let mut programs = Vec::from_iter(self.selected(selection).map(|(program, _)| program));
        programs.dedup();
        programs
    }

    /// The packages whose binaries the selected tests start.
    pub(super) fn started_packages(&self, selection: Selection<'_>) -> Vec<&'static str> {
        let is_selected = |prefix| {
            self.selected(selection)
                .any(|(_, test)| test.file.starts_with(prefix))
        };
        let rows = STARTED_BY.iter().filter(|(prefix, _)| is_selected(prefix));
        let mut packages = Vec::from_iter(rows.flat_map(|(_, packages)| packages.iter().copied()));
        packages.sort_unstable();
        packages.dedup();
        packages
    }

    pub(super) fn needs_optimised_daemon(&self, selection: Selection<'_>) -> bool {
        self.selected(selection)
            .any(|(_, test)| MEASURE_MEMORY.contains(&test.name.as_str()))
    }

    /// Whether the scan has found this test. If not, no tier and no filter is sure to run it.
    pub(super) fn knows(&self, program: &Program, name: &str) -> bool {
        let mut programs = self.programs.iter();
        programs.any(|(own, tests)| own == program && tests.iter().any(|test| test.name == name))
    }

    /// What is wrong with the table of tiers.
    pub(super) fn tier_faults(&self) -> Vec<String> {
        let tests = self.tests();
        let tests = tests.map(|(program, test)| (program.source.as_str(), test.name.as_str()));
        self.tiers.faults(&Vec::from_iter(tests))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn suite() -> Suite {
        let program = |source: &str, tests: &[(&str, &str)]| {
            let program = Program {
                package: String::new(),
                dir: "".into(),
                target: String::new(),
                source: source.to_owned(),
            };
            let test = |&(file, name): &(&str, &str)| Test {
                name: name.to_owned(),
                file: file.to_owned(),
            };
            (program, tests.iter().map(test).collect())
        };
        let process = [
            ("tests/process/nbd/conformance.rs", "nbd::conformance::all"),
            ("tests/process/failover/moving.rs", "failover::moves"),
        ];
        Suite {
            tiers: Tiers::parse("fast src/\nfast tests/ failover::\nslow tests/ nbd::").unwrap(),
            sample: Vec::new(),
            programs: vec![
                program("src/lib.rs", &[("src/gate.rs", "gate::moves_wait")]),
                program("tests/process/main.rs", &process),
            ],
        }
    }

    #[test]
    fn a_filter_needs_only_the_programs_of_its_tests() {
        let suite = suite();
        for (word, sources, started) in [
            ("gate::", "src/lib.rs", ""),
            (
                "moves",
                "src/lib.rs tests/process/main.rs",
                "twinblk twinblk-tools",
            ),
            (
                "::all",
                "tests/process/main.rs",
                "nbd-conformance twinblk twinblk-tools",
            ),
            ("misspelt", "", ""),
        ] {
            let words = [word.to_owned()];
            let programs = suite.programs(Selection::Matching(&words));
            let found = Vec::from_iter(programs.iter().map(|program| program.source.as_str()));
            assert_eq!(found.join(" "), sources);
            let packages = suite.started_packages(Selection::Matching(&words));
            assert_eq!(packages.join(" "), started);
        }
    }

    #[test]
    fn only_a_test_of_memory_needs_an_optimised_daemon() {
        let mut suite = suite();
        let words = ["::".to_owned()];
        assert!(!suite.needs_optimised_daemon(Selection::Matching(&words)));
        suite.programs[1].1[0].name = MEASURE_MEMORY[0].to_owned();
        assert!(suite.needs_optimised_daemon(Selection::Matching(&words)));
    }

    #[test]
    fn no_sample_makes_the_slow_tier_need_an_optimised_daemon() {
        let mut suite = Suite::read().unwrap();
        for seed in (0..).take(SAMPLE_EVERY) {
            suite = Suite::new(suite.tiers, suite.programs, seed);
            assert!(!suite.needs_optimised_daemon(Selection::Tier(Tier::Slow)));
            assert!(suite.needs_optimised_daemon(Selection::Tier(Tier::Long)));
        }
    }

    #[test]
    fn consecutive_seeds_put_each_long_test_into_the_slow_tier_once() {
        let mut sampled = Vec::new();
        for seed in (100..).take(SAMPLE_EVERY) {
            let tiers = Tiers::parse("long src/\nlong tests/").unwrap();
            let suite = Suite::new(tiers, suite().programs, seed);
            assert_eq!(suite.count(Selection::Tier(Tier::Long)), 3);
            let slow = suite.selected(Selection::Tier(Tier::Slow));
            sampled.extend(slow.map(|(_, test)| test.name.clone()));
        }
        sampled.sort();
        assert_eq!(
            sampled,
            [
                "failover::moves",
                "gate::moves_wait",
                "nbd::conformance::all"
            ]
        );
    }

    #[test]
    fn the_tiers_divide_the_tests_between_them() {
        let suite = suite();
        let counts = [Tier::Fast, Tier::Slow].map(|tier| suite.count(Selection::Tier(tier)));
        assert_eq!((counts, suite.tier_faults()), ([2, 1], vec![]));
    }
}
