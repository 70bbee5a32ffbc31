//! Mutation tests for the explorer, the model checker of the failover protocol.
//!
//! A checker that finds no violation may simply be blind. So each *mutant* disables one safety rule, and names a small
//! scope in which the search must then find a violation. For example, "no boot wait" lets a restarted node take over at
//! once, although a lease that it granted earlier may still run. One crash then suffices for two Primaries.
//!
//! The six numbers of a scope bound the voting rounds, guest writes, crashes, disconnects, lost voter stores and
//! demotions. [`Rules`] documents each flag, and `src/quorum/explorer/tests.rs` maps each mutant to its rule in
//! docs/dev/rules.md.

use replicator::types::ReplicationProtocol::{A, B};

use super::machine::Machine;
use super::search::{Report, search};
use super::{Rules, Scope, Start};

/// A fault of the protocol for which [`Rules`], whose fields are fixed, has no switch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    /// R24: a proposal that was sent is completed, whatever has happened since.
    NoRecheck,
    /// R24: a withdrawn view is taken for lost as soon as one other voter has not accepted it.
    HastyBypass,
    /// R25: a frozen guest continues because its node knows of no takeover.
    ThawWithoutLease,
}

/// The protocol with one fault, and a scope in which a search must find a violation.
#[derive(Clone, Copy, Debug)]
pub struct Mutant {
    name: &'static str,
    rules: Rules,
    flaw: Option<Flaw>,
    scope: Scope,
}

impl Mutant {
    /// All mutants: those of [`mutants`], and those that need no switch in [`Rules`].
    pub fn all() -> Vec<Self> {
        let switched = mutants().into_iter().map(|(name, rules, scope)| Self {
            name,
            rules,
            flaw: None,
            scope,
        });
        let flawed = [
            ("a Remove outlives the disk", Flaw::NoRecheck),
            ("one voter rules out a withdrawn view", Flaw::HastyBypass),
            ("a guest thaws without a lease", Flaw::ThawWithoutLease),
        ];
        let flawed = flawed.map(|(name, flaw)| Self {
            name,
            rules: Rules::ALL,
            flaw: Some(flaw),
            scope: Scope::of(Start::Both, [2, 0, 0, 0, 0, 0]).with_failure(),
        });
        switched.chain(flawed).collect()
    }

    /// The fault in a few words.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Like [`run_with`](super::run_with), for this mutant.
    pub fn run(&self, states_max: usize) -> Report {
        self.run_on(Machine::new(self.scope, self.rules), states_max)
    }

    /// Like [`run_plain`](super::run_plain), for this mutant.
    pub fn run_plain(&self, states_max: usize) -> Report {
        self.run_on(Machine::plain(self.scope, self.rules), states_max)
    }

    fn run_on(&self, mut machine: Machine, states_max: usize) -> Report {
        machine.flaw = self.flaw;
        search(&mut machine, states_max, |_, _| None)
    }
}

/// A name, the rules that remain enabled, and a scope.
type Switched = (&'static str, Rules, Scope);

/// One mutant for each rule: its name, the remaining rules, and a scope in which the search must find a violation.
pub fn mutants() -> Vec<(&'static str, Rules, Scope)> {
    [register_mutants(), replica_mutants(), guest_io_mutants()].concat()
}

fn without(name: &'static str, disable: fn(&mut Rules), scope: Scope) -> Switched {
    let mut rules = Rules::ALL;
    disable(&mut rules);
    (name, rules, scope)
}

fn mutant(
    name: &'static str,
    disable: fn(&mut Rules),
    start: Start,
    bounds: [usize; 6],
) -> Switched {
    without(name, disable, Scope::of(start, bounds))
}

/// Disables the rules of consensus, leases and voter identity. A "stranger" is a voter with a replaced store.
fn register_mutants() -> Vec<Switched> {
    let forced = |(name, rules, scope): (_, _, Scope)| (name, rules, scope.with_force());
    let (both, solo) = (Start::Both, Start::Solo);
    vec![
        mutant(
            "volatile seal",
            |rules| rules.durable_seal = false,
            both,
            [1, 1, 1, 0, 0, 0],
        ),
        mutant(
            "no seal",
            |rules| rules.seal = false,
            both,
            [1, 1, 0, 0, 0, 0],
        ),
        mutant(
            "grant shorter than lease",
            |rules| rules.grant_outlives_lease = false,
            both,
            [1, 1, 0, 0, 0, 0],
        ),
        mutant(
            "no boot wait",
            |rules| rules.boot_wait = false,
            both,
            [1, 1, 1, 0, 0, 0],
        ),
        mutant(
            "Add without strictness",
            |rules| rules.strict_add = false,
            solo,
            [1, 1, 0, 0, 0, 0],
        ),
        mutant(
            "undecided Add taken for dead",
            |rules| rules.end_undecided_add = false,
            solo,
            [3, 1, 0, 0, 0, 0],
        ),
        mutant(
            "serving without an own commit",
            |rules| rules.own_commit = false,
            both,
            [2, 1, 1, 0, 0, 0],
        ),
        mutant(
            "in_sync ignored",
            |rules| rules.in_sync = false,
            solo,
            [1, 1, 0, 0, 0, 0],
        ),
        mutant(
            "ballots not compared",
            |rules| rules.ballots = false,
            both,
            [2, 1, 0, 0, 0, 0],
        ),
        mutant(
            "amnesiac voters",
            |rules| rules.durable_votes = false,
            both,
            [2, 1, 1, 0, 0, 0],
        ),
        mutant(
            "requests survive a step-down",
            |rules| rules.drop_inflight = false,
            Start::TookOver,
            [3, 1, 0, 0, 0, 0],
        ),
        mutant(
            "no drain",
            |rules| rules.drain = false,
            both,
            [1, 1, 0, 0, 0, 0],
        ),
        mutant(
            "strangers vote",
            |rules| rules.known_voters = false,
            both,
            [2, 1, 0, 0, 1, 0],
        ),
        mutant(
            "strangers grant leases",
            |rules| rules.known_granters = false,
            both,
            [1, 1, 0, 0, 1, 0],
        ),
        mutant(
            "strangers take over",
            |rules| rules.voting_successor = false,
            both,
            [1, 1, 0, 0, 2, 0],
        ),
        mutant(
            "a lost voter's seat is given away in one step",
            |rules| rules.dismissed_first = false,
            both,
            [2, 0, 0, 0, 2, 0],
        ),
        forced(mutant(
            "a force goes on with the old lineage",
            |rules| rules.new_lineage = false,
            solo,
            [1, 1, 0, 0, 0, 0],
        )),
        forced(mutant(
            "a force does not wait for the lease",
            |rules| rules.force_waits = false,
            both,
            [1, 1, 0, 0, 0, 0],
        )),
    ]
}

/// Disables the rules for the asynchronous protocols A and B, for a failed disk and for a planned handover.
fn replica_mutants() -> Vec<Switched> {
    let both = |bounds| Scope::of(Start::Both, bounds);
    let answered = |bounds| Scope::of(Start::Answered, bounds);
    vec![
        without(
            "a takeover under A is not lossy",
            |rules| rules.lossy_takeover = false,
            both([1, 1, 0, 0, 0, 0]).under(A),
        ),
        without(
            "a claim under A is not lossy",
            |rules| rules.lossy_claim = false,
            answered([2, 1, 1, 0, 0, 1]).under(A),
        ),
        without(
            "a loss in a restart is not told",
            |rules| rules.lossy_after_loss = false,
            both([1, 1, 1, 0, 0, 0]).under(B),
        ),
        without(
            "a loss that nobody saw is forgotten",
            |rules| rules.lossy_until_served = false,
            answered([2, 1, 1, 0, 0, 0]).under(A),
        ),
        without(
            "no wait for a peer that kept more",
            |rules| rules.wait_for_kept = false,
            both([1, 1, 1, 0, 0, 0]).under(B),
        ),
        without(
            "answers before the Leave",
            |rules| rules.leave_first = false,
            both([1, 1, 0, 0, 0, 0]).with_failure(),
        ),
        without(
            "a Primary without a disk removes its peer",
            |rules| rules.keep_peer = false,
            answered([2, 1, 1, 0, 0, 0]).with_failure(),
        ),
        without(
            "a failed replica is promoted",
            |rules| rules.own_record = false,
            both([1, 1, 1, 0, 0, 0]).with_failure(),
        ),
        without(
            "a failure is recorded only on the failed disk",
            |rules| rules.mark_twice = false,
            both([1, 1, 1, 0, 0, 0]).with_failure(),
        ),
        without(
            "a handover leaves writes behind",
            |rules| rules.quiesce = false,
            both([1, 1, 0, 0, 0, 0]).under(A).with_move(),
        ),
        without(
            "a handover without stepping down",
            |rules| rules.stop_first = false,
            both([1, 0, 0, 0, 0, 0]).with_move(),
        ),
        without(
            "a handover counts for later views",
            |rules| rules.evidence_of_view = false,
            both([2, 0, 0, 0, 0, 0]).with_move(),
        ),
    ]
}

/// Disables the rules on when a guest is answered, and on which old writes may still reach a disk.
fn guest_io_mutants() -> Vec<Switched> {
    let both = |bounds| Scope::of(Start::Both, bounds);
    vec![
        without(
            "a gate that needs no lease",
            |rules| rules.lease_gate = false,
            both([1, 0, 0, 0, 0, 0]),
        ),
        without(
            "answers without the peer",
            |rules| rules.peer_answers = false,
            both([1, 1, 0, 0, 0, 0]),
        ),
        without(
            "a receipt counts as a write",
            |rules| rules.peer_has_written = false,
            both([1, 1, 1, 0, 0, 0]),
        ),
        without(
            "a session beside a hung write",
            |rules| rules.session_waits = false,
            both([1, 2, 1, 0, 0, 0]).with_io(),
        ),
        without(
            "an activation beside a hung write",
            |rules| rules.activation_waits = false,
            both([1, 2, 1, 0, 0, 0]).with_io(),
        ),
        without(
            "a read outruns the peer",
            |rules| rules.read_waits = false,
            both([1, 1, 0, 0, 0, 0]).with_io(),
        ),
        without(
            "a peer is added that lacks a write",
            |rules| rules.add_when_equal = false,
            Scope::of(Start::Solo, [2, 1, 0, 0, 0, 0]),
        ),
        without(
            "a write outlives its session",
            |rules| rules.session_ends = false,
            both([1, 1, 0, 0, 0, 0]),
        ),
        without(
            "a seal counts only on the disk",
            |rules| rules.seal_at_once = false,
            both([1, 0, 0, 0, 0, 0]),
        ),
    ]
}
