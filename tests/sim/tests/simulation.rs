//! The simulator's promise about itself: equal seeds give equal runs, and its checkers can fail.
//!
//! Few seeds, because this is the slow build; `cargo xtask sim` runs thousands in the fast one.

use sim::plan::COMPLETE_FROM;
use sim::run::{parse_corpus, run_seed};

#[test]
fn the_same_seed_gives_the_same_run_event_by_event() {
    // The last two may have every kind of fault, and one of them is a series of takeovers.
    let newest = [COMPLETE_FROM + 2, COMPLETE_FROM.next_multiple_of(7)];
    for seed in [1, 2, 3].into_iter().chain(newest) {
        let (first, second) = (run_seed(seed, false), run_seed(seed, true));
        assert_eq!(first.hash, second.hash, "seed {seed}");
        assert_eq!(first.figures, second.figures, "seed {seed}");
        assert_eq!(first.violation, None, "seed {seed}");
    }
}

#[test]
fn the_corpus_is_readable() {
    let seeds = parse_corpus(include_str!("../../seeds.txt")).unwrap();
    assert!(!seeds.is_empty());
}
