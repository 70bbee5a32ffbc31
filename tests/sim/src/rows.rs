//! Numbered failure scenarios, as stories that the world plays.
//!
//! The stories are in `tests/sim/rows.txt`. Each says what happens and what must hold then; a seed only varies
//! latencies, requests and moments. All checkers are on, as in any other run.
//!
//! | file | what |
//! |---|---|
//! | [`story`] | what a story is, and how the table is read |
//! | [`deed`] | the words for faults and orders |
//! | [`setup`] | the words for what a story begins with, and its plan |
//! | [`crate::world::stage`] | plays it |

pub mod deed;
pub mod setup;
pub mod story;

use std::panic::AssertUnwindSafe;

use crate::run::catching;
use crate::world::Outcome;
use crate::world::stage::play;

use story::Story;

/// The stories of all rows.
pub const TABLE: &str = include_str!("../rows.txt");
/// Number of rows.
pub const ROWS: u64 = 101;

/// How a story went with one seed.
#[derive(Debug)]
pub struct Played {
    /// The end of its run; of several, of the one that failed or the last.
    pub outcome: Outcome,
    /// Number of runs: one, and one more for each write that a crash was to meet.
    pub runs: u64,
    /// What was counted in a long stretch.
    pub counts: Option<String>,
}

/// Plays a story; with `text` the trace is kept.
#[must_use]
pub fn run_story(story: &Story, seed: u64, text: bool) -> Played {
    let mut runs = 0;
    loop {
        let (mut has_crashed, mut counts) = (false, None);
        let outcome = catching(AssertUnwindSafe(|| {
            let end = play(story, seed, runs, text);
            (has_crashed, counts) = (end.has_crashed, end.counts);
            end.outcome
        }));
        runs += 1;
        if !has_crashed || outcome.violation.is_some() {
            return Played {
                outcome,
                runs,
                counts,
            };
        }
    }
}
