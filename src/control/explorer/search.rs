//! Searches all states, or some of them by random walks.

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
    /// Steps on the longest way by which a state was first reached.
    pub depth: usize,
    /// Whether all states were examined.
    pub exhausted: bool,
    /// The first broken promise.
    pub found: Option<Found>,
}

/// A broken promise, and the steps that lead to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The broken promise.
    pub violation: Violation,
    /// The steps as lines of text.
    pub trace: Vec<String>,
}

/// Searches `scope` completely, with all rules in force.
#[must_use]
pub fn run(scope: Scope) -> Report {
    run_with(scope, Rules::ALL, usize::MAX)
}

/// Searches with `rules` until all states were seen, a violation is found, or more than `states_max` states were seen.
///
/// States that take fewer rounds come first, and among them the nearer ones. So a state is first seen with the most
/// rounds left, and is not searched again with fewer.
#[must_use]
pub fn run_with(scope: Scope, rules: Rules, states_max: usize) -> Report {
    search(&mut Machine::new(scope, rules), states_max, |_, _| None)
}

/// Like [`run_with`], without the shortcuts that let fewer states stand for all. It takes much longer, and its trace has
/// every step.
#[must_use]
pub fn run_plain(scope: Scope, rules: Rules, states_max: usize) -> Report {
    search(&mut Machine::plain(scope, rules), states_max, |_, _| None)
}

/// The search of [`run_with`]. `look` sees each state once, and may object to it.
pub(super) fn search(
    machine: &mut Machine,
    states_max: usize,
    mut look: impl FnMut(&Machine, &State) -> Option<Violation>,
) -> Report {
    let mut search = Search::new(machine);
    let mut found = None;
    let mut exhausted = false;
    while found.is_none() && !exhausted && search.visited.len() <= states_max {
        match search.next_state() {
            Some(reached) => {
                let broken = look(search.machine, &reached.state).map(|it| (reached.origin, it));
                let broken = broken.or_else(|| search.expand(&reached));
                found = broken.map(|(origin, violation)| search.retrace(origin, violation));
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
    /// States after the beginning of another round. They may still be reached without it, so they are not visited yet.
    later: Vec<Reached>,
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
            later: vec![initial],
            origins: Vec::new(),
            successors: Vec::new(),
            steps: 0,
            depth: 0,
        }
    }

    fn next_state(&mut self) -> Option<Reached> {
        if self.waiting.is_empty() {
            let later = self.later.drain(..);
            self.waiting
                .extend(later.filter(|it| self.visited.insert(fingerprint(&it.state))));
        }
        self.waiting.pop_front()
    }

    /// Examines all steps from a state. Returns the first one that breaks a promise.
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
                    self.later.push(Reached { state, origin });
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
        for choice in way_to(&self.origins, last) {
            self.machine.successors(&state, &mut self.successors);
            let (action, next, _) = self.successors[usize::from(choice)];
            trace.push(self.machine.tell(&state, &action, &next));
            state = next;
        }
        Found { violation, trace }
    }
}

/// The same for states that differ only in how many rounds it took to reach them.
fn fingerprint(state: &State) -> u64 {
    Fingerprint::of(&State {
        rounds: 0,
        ..*state
    })
}

fn way_to(origins: &[Origin], mut origin: Origin) -> Vec<u8> {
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
#[must_use]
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
                let tell = |(state, action, next): &(State, Action, State)| {
                    machine.tell(state, action, next)
                };
                let trace = taken.iter().map(tell).collect();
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
