//! The search loops of the explorer, the model checker of the failover protocol: an exhaustive breadth-first search,
//! and random walks for scopes that are too large for it.
//!
//! [`Machine`] supplies the successors of a state and checks the invariants. If a step violates one, for example by
//! letting two nodes serve at once, the search returns the steps that lead there as text. To save memory, a visited
//! state is kept only as a fingerprint and a link to its parent, and the trace is rebuilt by replaying the steps.
//!
//! A [`Scope`] bounds the search, above all by the number of voting *rounds*. [`Rules`] can disable safety rules, to
//! test that the search then finds a violation.

use std::collections::VecDeque;

use super::check::Violation;
use super::machine::{Action, Machine, Successor};
use super::state::State;
use super::visited::{Fingerprint, Visited};
use super::{Rules, Scope};

/// The result of a search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Different states seen.
    pub states: usize,
    /// Steps examined.
    pub steps: usize,
    /// Length of the longest path by which a state was first reached.
    pub depth: usize,
    /// Whether all states were examined.
    pub exhausted: bool,
    /// The first violation.
    pub found: Option<Found>,
}

/// A violated invariant, and the steps that lead to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The violated invariant.
    pub violation: Violation,
    /// The steps as lines of text.
    pub trace: Vec<String>,
}

/// Searches `scope` completely, with all rules in force.
pub fn run(scope: Scope) -> Report {
    run_with(scope, Rules::ALL, usize::MAX)
}

/// Searches with `rules` until all states were seen, a violation is found, or more than `states_max` states were seen.
///
/// States are visited in the order of the rounds that they need, and then of their depth. So a state is first seen with
/// the largest remaining budget of rounds, and need not be searched again with a smaller one.
pub fn run_with(scope: Scope, rules: Rules, states_max: usize) -> Report {
    search(&mut Machine::new(scope, rules), states_max, |_, _| None)
}

/// Like [`run_with`], but without the optional state-space reductions. It takes much longer, and its trace has every
/// step.
pub fn run_plain(scope: Scope, rules: Rules, states_max: usize) -> Report {
    search(&mut Machine::plain(scope, rules), states_max, |_, _| None)
}

/// The search behind [`run_with`]. `inspect` is called once for each state, and may report a violation of its own.
pub(super) fn search(
    machine: &mut Machine,
    states_max: usize,
    mut inspect: impl FnMut(&Machine, &State) -> Option<Violation>,
) -> Report {
    let mut search = Search::new(machine);
    let mut found = None;
    let mut exhausted = false;
    while found.is_none() && !exhausted && search.visited.len() <= states_max {
        match search.next_state() {
            Some(reached) => {
                let violated = inspect(search.machine, &reached.state)
                    .map(|violation| (reached.origin, violation));
                let violated = violated.or_else(|| search.expand(&reached));
                found = violated.map(|(origin, violation)| search.retrace(origin, violation));
            }
            None => exhausted = true,
        }
    }
    Report {
        states: search.visited.len(),
        steps: search.steps,
        depth: search.depth,
        exhausted,
        found,
    }
}

/// A search under way.
struct Search<'a> {
    machine: &'a mut Machine,
    visited: Visited,
    /// States whose successors are not searched yet.
    waiting: VecDeque<Reached>,
    /// States that were reached by beginning another round. They may still be reached with fewer rounds, so they are
    /// not marked as visited yet.
    next_round: Vec<Reached>,
    /// For each state that was expanded, in that order: how it was reached.
    origins: Vec<Origin>,
    successors: Vec<Successor>,
    steps: usize,
    depth: usize,
}

/// The last step to a state.
#[derive(Clone, Copy, Default)]
struct Origin {
    /// Index of the state before it in [`Search::origins`].
    parent: u32,
    /// Which of that state's successors it is.
    choice: u8,
    /// Steps from the initial state.
    depth: u16,
}

struct Reached {
    state: State,
    origin: Origin,
}

impl<'a> Search<'a> {
    fn new(machine: &'a mut Machine) -> Self {
        let initial = Reached {
            state: machine.initial(),
            origin: Origin::default(),
        };
        Self {
            machine,
            visited: Visited::new(),
            waiting: VecDeque::new(),
            next_round: vec![initial],
            origins: Vec::new(),
            successors: Vec::new(),
            steps: 0,
            depth: 0,
        }
    }

    fn next_state(&mut self) -> Option<Reached> {
        if self.waiting.is_empty() {
            let next_round = self.next_round.drain(..);
            self.waiting.extend(
                next_round.filter(|reached| self.visited.insert(fingerprint(&reached.state))),
            );
        }
        self.waiting.pop_front()
    }

    /// Queues all successors of a state. Returns the first step that violates an invariant.
    fn expand(&mut self, reached: &Reached) -> Option<(Origin, Violation)> {
        let parent = u32::try_from(self.origins.len()).expect("fewer states than 2^32");
        self.origins.push(reached.origin);
        self.depth = self.depth.max(reached.origin.depth.into());
        self.machine
            .successors(&reached.state, &mut self.successors);
        self.steps += self.successors.len();
        for (choice, &(_, state, violation)) in self.successors.iter().enumerate() {
            let origin = Origin {
                parent,
                choice: u8::try_from(choice).expect("a state has few successors"),
                depth: reached.origin.depth + 1,
            };
            if let Some(violation) = violation {
                return Some((origin, violation));
            }
            if state.rounds > reached.state.rounds {
                if !self.visited.contains(fingerprint(&state)) {
                    self.next_round.push(Reached { state, origin });
                }
            } else if self.visited.insert(fingerprint(&state)) {
                self.waiting.push_back(Reached { state, origin });
            }
        }
        None
    }

    /// Repeats the steps up to `last` to describe them.
    fn retrace(&mut self, last: Origin, violation: Violation) -> Found {
        let mut state = self.machine.initial();
        let mut trace = Vec::new();
        for choice in path_to(&self.origins, last) {
            self.machine.successors(&state, &mut self.successors);
            let (action, next, _) = self.successors[usize::from(choice)];
            trace.push(self.machine.describe(&state, &action, &next));
            state = next;
        }
        Found { violation, trace }
    }
}

/// A hash of the state that ignores how many rounds it took to reach it.
fn fingerprint(state: &State) -> u64 {
    Fingerprint::of(&State {
        rounds: 0,
        ..*state
    })
}

fn path_to(origins: &[Origin], mut origin: Origin) -> Vec<u8> {
    let mut choices = Vec::new();
    while origin.depth > 0 {
        choices.push(origin.choice);
        origin = origins[usize::try_from(origin.parent).expect("it is an index")];
    }
    choices.reverse();
    choices
}

/// Takes `walks` random walks of up to `length` steps from the initial state, to reach depths that cannot be
/// searched completely. They take no shortcuts. The same seed gives the same walks.
pub fn walk(scope: Scope, rules: Rules, seed: u64, walks: usize, length: usize) -> Report {
    let mut machine = Machine::plain(scope, rules);
    let mut random = seed ^ 0x9e37_79b9_7f4a_7c15;
    let mut successors = Vec::new();
    let (mut steps, mut depth) = (0, 0);
    for _ in 0..walks {
        let mut state: State = machine.initial();
        let mut taken: Vec<(State, Action, State)> = Vec::new();
        for _ in 0..length {
            machine.successors(&state, &mut successors);
            let Some(choice) = draw(&mut random, successors.len()) else {
                break;
            };
            let (action, next, violation) = successors[choice];
            taken.push((state, action, next));
            steps += 1;
            depth = depth.max(taken.len());
            if let Some(violation) = violation {
                let describe = |(state, action, next): &(State, Action, State)| {
                    machine.describe(state, action, next)
                };
                let trace = taken.iter().map(describe).collect();
                return Report {
                    states: steps,
                    steps,
                    depth,
                    exhausted: false,
                    found: Some(Found { violation, trace }),
                };
            }
            state = next;
        }
    }
    Report {
        states: steps,
        steps,
        depth,
        exhausted: false,
        found: None,
    }
}

/// An index below `count`, by a xorshift generator.
fn draw(random: &mut u64, count: usize) -> Option<usize> {
    *random ^= *random << 13;
    *random ^= *random >> 7;
    *random ^= *random << 17;
    let count = u64::try_from(count).ok().filter(|count| *count > 0)?;
    usize::try_from((*random >> 11) % count).ok()
}
