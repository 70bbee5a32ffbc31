//! Quick tests of the explorer, the model checker of the failover protocol.
//!
//! They search tiny scopes exhaustively and larger ones by random walks, and expect no violation. The six numbers of a
//! scope bound the voting rounds, guest writes, crashes, disconnects, lost voter stores and demotions. They also run
//! the *mutants*, each of which disables one safety rule, and expect a violation. The last test checks that every rule
//! of docs/dev/rules.md has a mutant.
//!
//! Only searches that take seconds without optimisation are here. Optimised builds do the rest: the slow tier
//! exhausts the small scopes, `cargo xtask explore` the large ones, and both must detect every mutant.

use std::path::Path;

use crate::explorer::{
    Mutant, ReplicationProtocol, Rules, Scope, Start, compare, mutants, run, run_plain, run_with,
    walk,
};

/// Most states of a search: unoptimised code takes too long for more.
const QUICK_STATES_MAX: usize = 5_000;

/// Searches with and without the optional state-space reductions, and checks that these skip nothing.
#[test]
fn the_tiny_scope_is_exhausted_and_clean() {
    let report = compare(Scope::TINY);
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
    let report = compare(Scope::of(Start::TookOver, [1, 1, 0, 0, 0, 0]));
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
fn random_walks_with_other_protocols_failed_disks_and_handovers_are_clean() {
    let scope = Scope {
        moves: 2,
        ..Scope::of(Start::Both, [7, 3, 2, 2, 0, 1])
    };
    let others =
        [ReplicationProtocol::A, ReplicationProtocol::B].map(|protocol| scope.under(protocol));
    for scope in others.into_iter().chain([scope.with_failure()]) {
        let report = walk(scope, Rules::ALL, 20_261_226, 100, 120);
        assert!(report.found.is_none(), "{scope:?}: {report:#?}");
    }
}

#[test]
fn a_rule_taken_away_is_noticed() {
    let mut noticed = 0;
    for mutant in Mutant::all() {
        let (name, report) = (mutant.name(), mutant.run(QUICK_STATES_MAX));
        let too_large = report.states > QUICK_STATES_MAX;
        assert!(
            report.found.is_some() || too_large,
            "{name}: {} states without a violation",
            report.states
        );
        noticed += usize::from(report.found.is_some());
    }
    assert!(noticed >= 16, "only {noticed} are quick");
}

/// After a forced promotion both nodes may serve diverging data, but not before the old Primary's lease has expired.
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
    let found = run_plain(scope, rules, QUICK_STATES_MAX)
        .found
        .expect("noticed");
    assert!(found.trace[0].starts_with("B crashes"), "{found:#?}");
    assert!(found.trace.last().expect("steps").contains("gate open"));
}

/// For each rule of docs/dev/rules.md: the mutants that remove it from the explorer's model, and the planted bugs of
/// `tests/zoo` that break it in the code.
#[rustfmt::skip]
const BROKEN_BY: &[(&str, &[&str], &[&str])] = &[
    ("promise 3", &["in_sync ignored"], &["stale-replica-promoted"]),
    ("promise 9", &["a force goes on with the old lineage"], &[]),
    ("R1", &["ballots not compared", "amnesiac voters"], &["votes-told-before-durable"]),
    ("R2", &["a gate that needs no lease"], &["lease-ignored"]),
    ("R3", &["answers without the peer", "a receipt counts as a write"],
        &["ack-before-peer", "receipt-is-no-write", "lost-answer-counts"]),
    ("R4", &["Add without strictness", "undecided Add taken for dead"],
        &["add-decided-without-the-peer", "sent-add-forgotten", "add-not-awaited"]),
    ("R5", &["grant shorter than lease", "a force does not wait for the lease"],
        &["takeover-before-the-lease", "grant-shorter-than-lease"]),
    ("R6", &["no seal", "volatile seal"], &[]),
    ("R7", &["no boot wait"], &[]),
    ("R8", &["serving without an own commit"], &[]),
    ("R9", &["requests survive a step-down"], &["requests-outlive-the-role", "step-down-clears-marks"]),
    ("R10", &["a failed replica is promoted"], &["exchanged-disk-trusted", "backup-trusted"]),
    ("R11", &["strangers vote", "strangers grant leases", "strangers take over", "a lost voter's seat is given away in one step"],
        &[]),
    ("R12", &["a handover without stepping down", "a handover counts for later views"],
        &["silence-taken-for-a-fence"]),
    ("R13", &["no drain"], &["takeover-beside-old-writes"]),
    ("R14", &["a session beside a hung write", "an activation beside a hung write"],
        &["hung-writes-forgotten", "attach-over-old-writes"]),
    ("R15", &["a read outruns the peer"], &["read-outruns-peer", "flush-beside-resync"]),
    ("R16", &["no wait for a peer that kept more"], &["restart-unnoticed", "process-death-loses-nothing"]),
    ("R17", &["a takeover under A is not lossy", "a claim under A is not lossy", "a loss in a restart is not told", "a loss that nobody saw is forgotten"],
        &["loss-not-told", "lost-cache-not-told", "unrecorded-loss-forgotten", "wait-without-grant"]),
    ("R18", &["answers before the Leave", "a Primary without a disk removes its peer"],
        &["ack-before-detach", "read-before-the-leave"]),
    ("R19", &["a peer is added that lacks a write"], &["added-without-record", "add-decided-without-the-peer"]),
    ("R20", &["a handover leaves writes behind"], &["hands-over-at-once"]),
    ("R21", &["a write outlives its session"], &["closed-connection-heard", "lost-session-unmarked"]),
    ("R22", &["a seal counts only on the disk"], &["seal-unseen-until-durable"]),
    ("R23", &["a failure is recorded only on the failed disk"], &["failure-recorded-once"]),
    ("R24", &["a Remove outlives the disk", "one voter rules out a withdrawn view"],
        &["proposal-outlives-the-disk", "proposal-repeated-unchecked", "proposal-activates-a-stopped-node"]),
    ("R25", &["a guest thaws without a lease"], &[]),
];

/// Checks [`BROKEN_BY`] against docs/dev/rules.md, the mutants and `tests/zoo`. The zoo's own catalogue checks that
/// each interleaving of that page has a planted bug.
#[test]
fn each_rule_is_broken_on_purpose() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let read = |path: &Path| std::fs::read_to_string(root.join(path)).expect("it is in the tree");
    let files = std::fs::read_dir(root.join("tests/zoo")).expect("it is in the tree");
    let zoo: String = files
        .map(|file| read(&file.expect("it is listed").path()))
        .collect();
    let bugs: Vec<&str> = zoo
        .lines()
        .filter_map(|line| line.strip_prefix("bug "))
        .map(str::trim)
        .collect();
    let known: Vec<&str> = Mutant::all().iter().map(Mutant::name).collect();

    let page = read("docs/dev/rules.md".as_ref());
    let first_cells = page.lines().filter_map(|line| line.split('|').nth(1));
    let rules: Vec<&str> = first_cells
        .map(str::trim)
        .filter(|cell| cell.starts_with('R'))
        .collect();
    let covered = BROKEN_BY.iter().map(|(rule, ..)| *rule);
    assert_eq!(
        Vec::from_iter(covered.filter(|rule| rule.starts_with('R'))),
        rules
    );
    for (rule, rule_mutants, rule_bugs) in BROKEN_BY {
        assert!(!rule_mutants.is_empty(), "{rule} has no mutant");
        for name in *rule_mutants {
            assert!(known.contains(name), "there is no mutant `{name}`");
        }
        for name in *rule_bugs {
            assert!(bugs.contains(name), "there is no planted bug `{name}`");
        }
    }
    for name in known {
        let is_named = BROKEN_BY
            .iter()
            .any(|(_, rule_mutants, _)| rule_mutants.contains(&name));
        assert!(is_named, "`{name}` stands for no rule");
    }
}
