//! How much of a test run goes to the proofs: explorer, simulator, bug zoo, and the tests of chaos, tiers and fuzzing.
//!
//! The figure is only shown. A bound on time would fail on a busy machine.

use std::path::PathBuf;
use std::time::Duration;

use crate::beside::Ended;
use crate::run;

/// What the proofs are meant to stay within, on two cores.
const MEANT: Duration = Duration::from_secs(8 * 60);

/// The steps beside the tests that are no proofs.
const OTHER_STEPS: [&str; 1] = ["clippy"];

/// The time of the proofs so far.
pub(crate) struct Share {
    /// Processor time of their steps, with the builds that only they need.
    steps: Duration,
    /// Their tests add a line each with their milliseconds (`tests/common/proof_time.rs`).
    pub(crate) tests: PathBuf,
}

impl Share {
    pub(crate) fn new() -> Self {
        let tests = run::target_dir().join("proof-times.txt");
        // Without the file the summary counts no tests.
        std::fs::write(&tests, "").ok();
        Self {
            steps: Duration::ZERO,
            tests,
        }
    }

    pub(crate) fn note(&mut self, step: &Ended) {
        if !OTHER_STEPS.contains(&step.name) {
            self.steps += step.worked.unwrap_or(step.took);
        }
    }

    /// The line of the summary.
    pub(crate) fn line(&self) -> String {
        let times = std::fs::read_to_string(&self.tests).unwrap_or_default();
        let times = times.lines().filter_map(|line| line.parse().ok());
        let times: Vec<Duration> = times.map(Duration::from_millis).collect();
        let tests: Duration = times.iter().sum();
        format!(
            "proofs, one after the other: {} s (meant: {} s at most); {} s of a core for explore, sim and zoo, \
             {} s for {} runs of chaos, tiers and fuzz corpora",
            (self.steps + tests).as_secs(),
            MEANT.as_secs(),
            self.steps.as_secs(),
            tests.as_secs(),
            times.len()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_common::TestDir;

    #[test]
    fn the_work_of_steps_and_the_time_of_tests_add_up() {
        let dir = TestDir::new("share");
        let mut share = Share {
            steps: Duration::ZERO,
            tests: dir.join("times"),
        };
        std::fs::write(&share.tests, "1500\n2500\n").unwrap();
        for name in ["explore", "sim fresh", "clippy"] {
            share.note(&Ended {
                name,
                took: Duration::from_secs(100),
                worked: Some(Duration::from_secs(10)),
                outcome: Ok(true),
                said: String::new(),
            });
        }
        let line = share.line();
        assert!(line.contains(": 24 s (meant: 480 s"), "{line}");
        assert!(line.contains("20 s of a core") && line.contains("4 s for 2 runs"));
    }
}
