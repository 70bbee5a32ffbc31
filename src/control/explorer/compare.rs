//! Checks `shortcuts.rs` against the search without them, in a scope that is small enough for both.

use super::check::Violation;
use super::machine::Machine;
use super::reduce::forget_unused;
use super::search::{Report, search};
use super::state::{Node, Stage, State, ViewIndex};
use super::visited::{Fingerprint, Visited};
use super::{Rules, Scope};

/// Searches `scope` with shortcuts and then without, and returns the report of the second search, or that of the first
/// one if it found a violation. A situation that only the second one comes to is [`Violation::Skipped`].
#[must_use]
pub fn compare(scope: Scope) -> Report {
    compare_with(scope, scope)
}

fn compare_with(short: Scope, plain: Scope) -> Report {
    // One machine for both, so that a view has the same index.
    let mut machine = Machine::new(short, Rules::ALL);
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
            .any(|it| !seen.contains(*it));
        is_skipped.then_some(Violation::Skipped)
    })
}

impl Machine {
    /// Fingerprints of what the state has [`in_common`] with those that stand for it. Such a one may also have a gate
    /// open, or a round that is not given up yet. So there is a fingerprint with and without each of these.
    fn situations(&self, state: &State) -> Vec<u64> {
        let common = Fingerprint::of(&in_common(state));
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

/// The state without rounds and without what the shortcuts may change. In place of the voters it has the view that each
/// majority of them would report.
fn in_common(state: &State) -> (State, [ViewIndex; 3]) {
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

    /// A search without crashes, as a shortcut for one with a crash, would be wrong.
    #[test]
    fn a_search_that_leaves_something_out_is_noticed() {
        let [without, with] = [0, 1].map(|it| Scope::of(Start::Both, [1, 0, it, 0, 0, 0]));
        assert_eq!(compare_with(with, with).found, None);
        let found = compare_with(without, with).found.expect("noticed");
        assert_eq!(found.violation, Violation::Skipped);
    }
}
