//! Checks that the model checker's optional state-space reductions (`shortcuts.rs`) hide no behaviour.
//!
//! A wrong reduction could, for example, drop all states after a crash, and the search would still report success. So a
//! small scope is searched twice, with and without shortcuts, and the first search must reach every *situation* that
//! the second one reaches. A situation is a state without the fields that shortcuts may change, such as leases and the
//! details of votes.

use super::check::Violation;
use super::machine::Machine;
use super::reduce::forget_unused;
use super::search::{Report, search};
use super::state::{Node, Stage, State, ViewIndex};
use super::visited::{Fingerprint, Visited};
use super::{Rules, Scope};

/// Searches `scope` with shortcuts and then without. Returns the report of the second search, or that of the first if
/// it found a violation. A situation that only the second search reaches is reported as [`Violation::Skipped`].
pub fn compare(scope: Scope) -> Report {
    compare_with(scope, scope)
}

fn compare_with(reduced: Scope, plain: Scope) -> Report {
    // One machine for both, so that a view has the same index.
    let mut machine = Machine::new(reduced, Rules::ALL);
    let mut seen = Visited::new();
    let report = search(&mut machine, usize::MAX, |machine, state| {
        for situation in machine.situations(state) {
            seen.insert(situation);
        }
        None
    });
    if report.found.is_some() {
        return report;
    }
    (machine.scope, machine.shortcuts) = (plain, false);
    search(&mut machine, usize::MAX, |machine, state| {
        let is_skipped = machine
            .situations(state)
            .iter()
            .any(|situation| !seen.contains(*situation));
        is_skipped.then_some(Violation::Skipped)
    })
}

impl Machine {
    /// Fingerprints of the situations that `state` covers, based on its [`comparable_part`].
    ///
    /// A reduced state may also have an open gate (a node may answer guests), or a voting round that is not abandoned
    /// yet, where the state that it represents has none. So there is a fingerprint with and without each of these.
    fn situations(&self, state: &State) -> Vec<u64> {
        let common = Fingerprint::of(&comparable_part(state));
        let mut all = vec![common];
        for (node, me) in state.nodes.iter().enumerate() {
            let round = (me.stage, me.kind, me.proposed, me.accepted_by);
            let has_proposed = matches!(me.stage, Stage::Draining | Stage::Accepting);
            let extras = [
                self.is_open(state, node).then(|| Fingerprint::of(&node)),
                has_proposed.then(|| Fingerprint::of(&(node, round))),
            ];
            for extra in extras.into_iter().flatten() {
                for index in 0..all.len() {
                    all.push(Fingerprint::of(&(all[index], extra)));
                }
            }
        }
        all
    }
}

/// The state without its voting rounds and without the fields that shortcuts may change. The voters are replaced by the
/// view (the record of Primary and in-sync replicas) that each majority of them would report.
fn comparable_part(state: &State) -> (State, [ViewIndex; 3]) {
    let reported = [(0, 1), (0, 2), (1, 2)].map(|(one, other)| {
        let [one, other] = [one, other].map(|voter: usize| state.voters[voter].accepted);
        core::cmp::max_by_key(one, other, |accepted| accepted.ballot).view
    });
    let pending = state.nodes.map(|node| node.inflight | node.queue);
    let live = state.acked | state.acked_forced | state.read | pending[0] | pending[1];
    let nodes = state.nodes.map(|node| {
        let mut rest = Node {
            committed: ViewIndex::NONE,
            stage: Stage::None,
            lease: false,
            granted: false,
            seal: 0,
            seal_on_disk: 0,
            session: false,
            peer_has: 0,
            data: node.data & live,
            ..node
        };
        forget_unused(&mut rest);
        rest
    });
    let rest = State {
        nodes,
        voters: Default::default(),
        absent: Default::default(),
        sent: Default::default(),
        rounds: 0,
        writes: 0,
        ..*state
    };
    (rest, reported)
}

#[cfg(test)]
mod tests {
    use super::super::Start;
    use super::*;

    /// A search without crashes plays the part of a wrong shortcut for a search with one crash.
    #[test]
    fn a_search_that_leaves_something_out_is_noticed() {
        let [without, with] =
            [0, 1].map(|crashes| Scope::of(Start::Both, [1, 0, crashes, 0, 0, 0]));
        assert_eq!(compare_with(with, with).found, None);
        let found = compare_with(without, with).found.expect("noticed");
        assert_eq!(found.violation, Violation::Skipped);
    }
}
