//! The quick part of the explorer: what unoptimised code can check in seconds. `cargo xtask explore` exhausts the large
//! scopes, `cargo xtask test` the small ones, and both must notice every mutant; these are optimised.

use twinblk::explorer::{Rules, Scope, Start, mutants, run, run_with, walk};

/// Most states of a search: unoptimised code takes too long for more.
const QUICK_STATES_MAX: usize = 5_000;

#[test]
fn the_tiny_scope_is_exhausted_and_clean() {
    let report = run(Scope::TINY);
    assert!(report.exhausted, "{report:?}");
    assert!(report.found.is_none(), "{report:#?}");
    assert!(report.states > 3_000, "the scope is not empty: {report:?}");
}

/// Even by force, no node serves beside one whose lease still runs.
#[test]
fn a_tiny_scope_with_a_force_is_exhausted_and_clean() {
    let report = run(Scope::of(Start::Both, [1, 1, 0, 0, 0, 0]).with_force());
    assert!(report.exhausted && report.found.is_none(), "{report:#?}");
}

/// Without another round the old Primary can do little but hear of the new one.
#[test]
fn a_takeover_before_a_write_is_answered_is_clean() {
    let report = run(Scope::of(Start::TookOver, [1, 1, 0, 0, 0, 0]));
    assert!(report.exhausted && report.found.is_none(), "{report:#?}");
    assert!(report.states > 5, "the scope is not empty: {report:?}");
}

#[test]
fn random_walks_beyond_the_exhausted_scope_are_clean() {
    let scope = Scope::of(Start::Both, [7, 3, 3, 2, 0, 1]);
    let report = walk(scope, Rules::ALL, 20_261_121, 300, 120);
    assert!(report.found.is_none(), "{report:#?}");
}

#[test]
fn a_rule_taken_away_is_noticed() {
    let mut noticed = 0;
    for (name, rules, scope) in mutants() {
        let report = run_with(scope, rules, QUICK_STATES_MAX);
        let too_large = report.states > QUICK_STATES_MAX;
        assert!(
            report.found.is_some() || too_large,
            "{name}: {} states without a violation",
            report.states
        );
        noticed += usize::from(report.found.is_some());
    }
    assert!(noticed >= 9, "only {noticed} are quick");
}

/// After a force two lineages may be served side by side, but not before the other node's lease is over.
#[test]
fn a_force_that_is_too_early_is_noticed() {
    let (_, rules, scope) = mutants()
        .into_iter()
        .find(|(name, ..)| *name == "a force does not wait for the lease")
        .expect("it is in the list");
    let found = run_with(scope, rules, QUICK_STATES_MAX).found;
    assert!(found.is_some());
}

#[test]
fn each_rule_has_a_mutant_of_its_own() {
    let mut seen = Vec::new();
    for (name, rules, _) in mutants() {
        assert_ne!(rules, Rules::ALL, "{name} takes nothing away");
        assert!(!seen.contains(&rules), "{name} is another's double");
        seen.push(rules);
    }
    // Each mutant lacks another rule, so there must be as many mutants as rules.
    assert_eq!(seen.len(), Rules::COUNT);
}

#[test]
fn a_violation_is_told_step_by_step() {
    let (_, rules, scope) = mutants()
        .into_iter()
        .find(|(name, ..)| *name == "no boot wait")
        .expect("it is in the list");
    let found = run_with(scope, rules, QUICK_STATES_MAX)
        .found
        .expect("noticed");
    assert!(found.trace[0].starts_with("B crashes"), "{found:#?}");
    assert!(found.trace.last().expect("steps").contains("gate open"));
}
