//! Tries every order in which messages arrive and disks complete, with real engines.
//!
//! A story has two lines: the requests of a guest, and events such as a power loss. Whatever can happen next is tried:
//! the next step of either line, each message, each disk operation. Orders that lead to the same state count as one.
//! The shortest orders come first, so that the report of a failure is short.
//!
//! `world.rs` compares the disks with what guests may rely on, in each state. And wherever nothing is under way, the
//! pair must recover.
//!
//! Some mistakes only show in an order that disks rarely choose. For example, a Secondary may flush for a barrier while
//! a write before it is still under way (`barrier-overtakes-writes` in `tests/zoo`). That write is lost if the flush
//! ends first and the host then loses its power.
//!
//! Each test run tries one event beside a guest; `cargo xtask run meet` tries whole ways back, too. Short stories with
//! one write are tried to their end. Longer ones have too many states: `ended` in the printed line counts the others.

mod world;

use std::collections::{BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use Step::*;

use self::world::World;
use super::*;

/// States from which the search has yet to go on. Each takes up to 70 KiB, so this is 1.1 GiB.
const WAITING_MAX: usize = 16_000;

/// One step of a story.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// A guest writes a block.
    Write(u64),
    /// A guest flushes.
    Flush,
    /// The connection ends.
    Cut,
    /// The two nodes connect.
    Meet,
    /// The process ends.
    Crash(NodeId),
    /// The host loses its power, and what was in its caches.
    Power(NodeId),
    /// The process starts.
    Start(NodeId),
    /// The Primary goes on without its peer.
    Remove,
    /// The Primary prepares to add its peer, which has caught up.
    Prepare,
    /// That is given up before the voters were asked.
    GiveUp,
    /// The voters have decided on that.
    Add,
    /// The Secondary prepares to take over.
    Drain,
    /// The node begins to serve.
    Serve(NodeId),
    /// Nothing else happens until some timers have ended.
    Wait,
}

#[derive(Clone, Copy, Debug)]
struct Story {
    /// These steps are over, one after the other.
    before: &'static [Step],
    /// The next step of each line may happen at any moment.
    lines: [&'static [Step]; 2],
}

const ONE_WRITE: &[Step] = &[Write(0)];
const ONE_FLUSH: &[Step] = &[Write(0), Flush];
const GUESTS: [&[Step]; 2] = [&[Write(0), Flush, Write(0)], &[Write(0), Write(1), Flush]];

/// The peer has left the view, and lacks a block.
const BEHIND: &[Step] = &[Cut, Remove, Write(1)];
/// The peer has got that block since.
const CAUGHT_UP: &[Step] = &[Cut, Remove, Write(1), Meet];

/// What has happened before a guest begins, and the events beside it.
type Events = [&'static [Step]; 2];

const FAULTS: &[Events] = &[
    [&[], &[Cut]],
    [&[], &[Crash(A)]],
    [&[], &[Crash(B)]],
    [&[], &[Power(A)]],
    [&[], &[Power(B)]],
];

const OTHER_EVENTS: &[Events] = &[[&[], &[Wait]], [CAUGHT_UP, &[Prepare, Add]]];

const WAYS_BACK: &[Events] = &[
    [&[], &[Cut, Meet]],
    [&[], &[Cut, Remove, Meet]],
    [&[], &[Crash(A), Start(A), Serve(A), Meet]],
    [&[], &[Crash(A), Drain, Serve(B), Start(A), Meet]],
    [&[], &[Crash(B), Start(B), Meet]],
    [&[], &[Power(A), Drain, Serve(B), Start(A), Meet]],
    [&[], &[Power(B), Start(B), Meet]],
];

/// Some of these have too many states even with one write.
const LONG_WAYS: &[Events] = &[
    [&[], &[Wait, Wait, Wait]],
    [BEHIND, &[Meet, Prepare, Add]],
    [CAUGHT_UP, &[Prepare, Cut, Add, Meet]],
    [CAUGHT_UP, &[Prepare, GiveUp, Prepare, Add]],
];

/// What may happen next.
#[derive(Clone, Copy)]
enum Choice {
    /// The operation or message at this place of the queue.
    UnderWay(usize),
    /// The next step of this line.
    Line(usize),
}

/// What was tried so far.
#[derive(Default)]
struct Tried {
    states: usize,
    /// How often something was the next to happen.
    steps: usize,
    /// Stories of which every order was tried.
    ended: usize,
}

/// Tries all orders of a story, until there are more than `states_max` states.
fn try_orders(story: Story, states_max: usize, tried: &mut Tried) {
    let start = World::new(story);
    let mut seen = BTreeSet::from([start.name()]);
    // How each state was first reached: from which one, and by what. The first entry stands for the beginning.
    let mut reached = vec![(0, Choice::Line(0))];
    let mut waiting = VecDeque::from([(0, start)]);
    let mut is_complete = true;
    while let Some((from, world)) = waiting.pop_front() {
        for choice in world.choices() {
            let mut next = world.clone();
            let result = catch_unwind(AssertUnwindSafe(|| {
                next.take(choice);
                let is_new = seen.insert(next.name());
                if is_new {
                    next.check();
                    if next.is_quiet() {
                        next.clone().get_well();
                    }
                }
                is_new
            }));
            let is_new = result.unwrap_or_else(|panic| {
                report(story, &reached, from, choice);
                resume_unwind(panic)
            });
            tried.steps += 1;
            if is_new && seen.len() <= states_max && waiting.len() < WAITING_MAX {
                reached.push((from, choice));
                waiting.push_back((reached.len() - 1, next));
            } else if is_new {
                is_complete = false;
            }
        }
    }
    tried.states += seen.len();
    tried.ended += usize::from(is_complete);
}

/// Prints the order that led to a failure.
fn report(story: Story, reached: &[(usize, Choice)], mut from: usize, last: Choice) {
    let mut order = Vec::new();
    while from > 0 {
        let (earlier, choice) = reached[from];
        order.push(choice);
        from = earlier;
    }
    eprintln!("{story:?}, in this order:");
    let mut world = World::new(story);
    for choice in order.into_iter().rev() {
        eprintln!("{}", world.words_for(choice));
        world.take(choice);
    }
    eprintln!("{}", world.words_for(last));
}

/// Tries the stories of each guest beside its events, and prints a line that begins with `name`. Returns whether every
/// order of all of them was tried.
fn search(name: &str, stories: &[(&'static [Step], &[Events])], states_max: usize) -> bool {
    let mut tried = Tried::default();
    let mut count = 0;
    for &(guest, events) in stories {
        for &[before, beside] in events {
            let lines = [guest, beside];
            try_orders(Story { before, lines }, states_max, &mut tried);
            count += 1;
        }
    }
    let is_all = tried.ended == count;
    println!(
        "{name} stories={count} ended={} states={} steps={} exhausted={}",
        tried.ended,
        tried.states,
        tried.steps,
        u8::from(is_all)
    );
    is_all
}

#[test]
fn in_no_order_does_one_fault_cost_an_acknowledged_write() {
    let small = [
        (ONE_WRITE, FAULTS),
        (ONE_WRITE, OTHER_EVENTS),
        (ONE_FLUSH, FAULTS),
    ];
    assert!(search("small", &small, 1_500));
    search("larger", &[(ONE_FLUSH, OTHER_EVENTS)], 1_500);
}

#[test]
#[ignore = "the same to the end: takes a while, and `cargo xtask run meet` runs it"]
fn and_neither_does_any_order_of_a_way_back() {
    let stories = [
        (ONE_FLUSH, FAULTS),
        (ONE_WRITE, OTHER_EVENTS),
        (ONE_WRITE, WAYS_BACK),
    ];
    assert!(search("every-order", &stories, 50_000));
}

#[test]
#[ignore = "the same with more requests: takes minutes, and `cargo xtask run meet` runs it"]
fn and_neither_do_the_shortest_orders_of_more_requests() {
    let stories = GUESTS.map(|guest| [(guest, WAYS_BACK), (guest, LONG_WAYS)]);
    search("orders", stories.as_flattened(), 50_000);
}
