//! The steps of the slow tier that only need processor time: the explorer, the simulator, the planted bugs, and clippy.
//!
//! Explorer, simulator and planted bugs are built without the features for disks, networks and processes, so that the
//! pure parts cannot use these. The tests' builds have all features, which would hide such a use.
//!
//! Explorer and simulator come from the copy with the planted bugs, all of them switched off: optimising the pure parts
//! a second time would take longer than most of these checks. `cargo xtask sim` is built from the tree itself.

use crate::evidence::FIRST_LOAD_SEED;
use crate::plan::is_ci;
use crate::synopsis::words;
use crate::{beside, run};

/// Seeds that once found a bug.
const CORPUS: &str = "tests/seeds.txt";

/// Number of new seeds in each run. The tree decides which ones, so a given commit always passes or always fails.
const FRESH_SEEDS: &str = "1200";

/// First of the new seeds. From here on every kind of fault is drawn, and every seventh run is a series of takeovers.
pub(crate) const FRESH_FROM: u64 = 28_000_000_000_000;

/// How many of the new seeds are run again, twice each: both runs must have the same events.
const TWICE_SEEDS: &str = "50";

/// Number of runs under load, always the same ones.
const LOAD_SEEDS: &str = "20";

/// Number of seeds for each story of the numbered scenarios, always the same ones.
const ROW_SEEDS: &str = "3";

/// How many planted bugs each test run looks for: others with each commit.
const ZOO_SAMPLE: &str = "10";

pub(super) fn steps() -> Vec<beside::Step> {
    let base = FRESH_FROM + run::tree_number();
    // What the tests leave out, if clippy compiled those.
    let clippy = match is_ci() {
        true => "clippy --rest",
        false => "clippy",
    };
    vec![
        ("explore", words("zoo --healthy explore --small")),
        (
            "sim corpus",
            words(&format!("zoo --healthy sim --corpus {CORPUS}")),
        ),
        (
            "sim fresh",
            words(&format!(
                "zoo --healthy sim --seeds {FRESH_SEEDS} --base {base}"
            )),
        ),
        (
            "sim twice",
            words(&format!(
                "zoo --healthy sim --seeds {TWICE_SEEDS} --base {base} --twice"
            )),
        ),
        (
            "sim load",
            words(&format!(
                "zoo --healthy sim --seeds {LOAD_SEEDS} --base {FIRST_LOAD_SEED}"
            )),
        ),
        (
            "sim rows",
            words(&format!("zoo --healthy sim --rows --seeds {ROW_SEEDS}")),
        ),
        ("zoo", words(&format!("zoo --sample {ZOO_SAMPLE}"))),
        ("clippy", words(clippy)),
    ]
}
