//! A pair in which one thing happens at a time, and what must hold in each state of it.
//!
//! No engine is asked what guests wrote. Invariants: no replica in `in_sync` lacks an acknowledged write, not even
//! after a power loss if a flush was acknowledged since; and blocks that differ are marked on a disk (promise 4).

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use super::super::pair::{Pending, Shape};
use super::*;
use crate::types::{Activation, InSync};

/// A small volume, so that a resync takes few steps.
const SHAPE: Shape = Shape {
    blocks: [4; 2],
    al_slots: 3,
    ..Shape::SMALL
};
/// The blocks that guests write.
const BLOCKS: [u64; 2] = [0, 1];
/// After this time a ping and a flush round are due. Three times as long ends a silent session, but is too short for a
/// disk to count as hung.
const PAUSE: Duration = Duration::from_millis(1100);
/// An undisturbed pair must have recovered after this many rounds.
const TURNS_MAX: usize = 40;

/// A block and what it holds.
type Value = (u64, u8);

/// A request without an answer.
#[derive(Clone, Debug)]
struct Asked {
    request: u64,
    node: NodeId,
    /// What it writes; `None` for a flush.
    new: Option<Value>,
    /// What is outdated once it is answered. After a flush this must not come back by a power loss either.
    outdated: Vec<Value>,
}

#[derive(Clone)]
pub(super) struct World {
    story: Story,
    /// How many steps of each line are over.
    done: [usize; 2],
    pair: Pair,
    /// A hash of each node.
    nodes: [u64; 2],
    up: [bool; 2],
    /// The newest value that was written.
    newest: u8,
    asked: Vec<Asked>,
    /// What may be on the disk of a replica in sync.
    may_hold: BTreeSet<Value>,
    /// What may be left there after a power loss.
    may_keep: BTreeSet<Value>,
}

impl World {
    pub(super) fn new(story: Story) -> Self {
        let mut pair = Pair::in_sync_shaped(SHAPE);
        // Time passes only in `Wait`. Otherwise two orders would reach the same state at different times.
        pair.step_time = Duration::ZERO;
        let blank = BTreeSet::from(BLOCKS.map(|nr| (nr, 0)));
        let mut world = Self {
            story,
            done: [0; 2],
            pair,
            nodes: [0; 2],
            up: [true; 2],
            newest: 0,
            asked: Vec::new(),
            may_hold: blank.clone(),
            may_keep: blank,
        };
        for step in story.before {
            assert!(world.may(*step), "{step:?} is not possible yet");
            world.take_to_the_end(*step);
        }
        world.tidy();
        world.nodes = [0, 1].map(|at| world.hash_of_node(at));
        world
    }

    // --- What may happen now -----------------------------------------------------------------

    fn view(&self) -> View {
        self.pair.view.expect("founded")
    }

    fn primary(&self) -> Option<&Engine> {
        let engine = &self.pair.nodes[self.view().primary.index()].engine;
        Some(engine).filter(|it| it.authority.is_active())
    }

    /// Whether a replica holds every acknowledged write, according to the view and to its own facts.
    fn is_whole(&self, node: NodeId) -> bool {
        let facts = self.pair.facts(node);
        let whole = facts.is_some_and(|it| it.eligible && !it.lost_volatile && !it.behind);
        whole && self.view().in_sync.contains(node)
    }

    fn may(&self, step: Step) -> bool {
        let view = self.view();
        let (seal, next) = (view.number, view.number.next());
        let both = view.in_sync == InSync::BOTH;
        let serving = self.primary();
        let is_prepared =
            |event: &Event| matches!(event, Event::AddPrepared { view, .. } if *view == next);
        match step {
            Write(_) | Flush => serving.is_some(),
            Cut => self.pair.link.is_some(),
            Meet => self.pair.link.is_none() && self.up == [true; 2],
            Crash(node) => self.up[node.index()],
            // A second fault at the same time could destroy writes that no disk has yet.
            Power(node) => self.up[node.index()] && self.is_whole(node.peer()),
            Start(node) => !self.up[node.index()],
            Remove => both && serving.is_some_and(|it| !it.peer.is_equal()),
            Prepare => !both && serving.is_some_and(|it| it.peer.is_equal() && !it.strict()),
            GiveUp => !both && serving.is_some_and(Engine::strict),
            // Even if the session has ended since: the voters may have been asked before.
            Add => serving.is_some() && self.pair.saw(view.primary, is_prepared),
            Drain => serving.is_none() && self.is_whole(view.primary.peer()),
            Serve(node) if node == view.primary => serving.is_none() && self.is_whole(node),
            Serve(node) => {
                let drained = Event::Drained { seal, ok: true };
                serving.is_none() && self.pair.saw(node, |event| *event == drained)
            }
            Wait => true,
        }
    }

    /// The next step of a line.
    fn next_of(&self, line: usize) -> Option<Step> {
        self.story.lines[line].get(self.done[line]).copied()
    }

    pub(super) fn choices(&self) -> Vec<Choice> {
        let under_way = (0..self.pair.queue.len()).filter(|at| self.pair.may_go(*at));
        let is_possible = |line: &usize| self.next_of(*line).is_some_and(|step| self.may(step));
        let lines = (0..2).filter(is_possible).map(Choice::Line);
        under_way.map(Choice::UnderWay).chain(lines).collect()
    }

    /// The choice in words, for the report of a failure.
    pub(super) fn words_for(&self, choice: Choice) -> String {
        match choice {
            Choice::UnderWay(at) => format!("{:?}", self.pair.queue[at]),
            Choice::Line(line) => format!("{:?}", self.next_of(line)),
        }
    }

    pub(super) fn is_quiet(&self) -> bool {
        self.pair.queue.is_empty()
    }

    // --- Doing it ----------------------------------------------------------------------------

    pub(super) fn take(&mut self, choice: Choice) {
        let changed = match choice {
            Choice::UnderWay(at) => {
                let node = self.pair.queue[at].0;
                self.pair.carry_out(at);
                node..node + 1
            }
            Choice::Line(line) => {
                let step = self.next_of(line).expect("it is possible");
                self.done[line] += 1;
                self.perform(step);
                0..2
            }
        };
        self.tidy();
        self.notice();
        for at in changed {
            self.nodes[at] = self.hash_of_node(at);
        }
    }

    /// Takes a step, and does everything that follows from it.
    fn take_to_the_end(&mut self, step: Step) {
        self.perform(step);
        self.pair.run();
        self.notice();
        self.check();
    }

    fn perform(&mut self, step: Step) {
        let view = self.view();
        let (primary, peer, next) = (view.primary, view.primary.peer(), view.number.next());
        let pair = &mut self.pair;
        match step {
            Write(nr) => self.write(primary, nr),
            Flush => self.flush(primary),
            Cut => pair.cut_link(),
            Meet => pair.start_link(),
            Crash(node) => {
                pair.crash(node);
                self.up[node.index()] = false;
            }
            Power(node) => {
                pair.lose_power(node);
                self.up[node.index()] = false;
            }
            Start(node) => {
                pair.begin_attach(node);
                pair.input(node, Input::Learned(Box::new(view)));
                self.up[node.index()] = true;
            }
            Remove => pair.remove_peer(primary),
            Prepare => pair.begin_add(primary, next),
            GiveUp => {
                pair.input(primary, Input::ProposalAborted);
                // No answer to an Add that was given up leads to a view.
                let events = &mut pair.state(primary).events;
                events.retain(|it| !matches!(it, Event::AddPrepared { .. }));
            }
            Add => {
                let committed = pair.commit(primary, |view| view.in_sync = InSync::BOTH);
                let view = *committed.view();
                pair.input(primary, Input::Committed(Box::new(committed)));
                if self.up[peer.index()] {
                    pair.input(peer, Input::Learned(Box::new(view)));
                }
            }
            Drain => pair.input(peer, Input::Drain { seal: view.number }),
            Serve(node) => {
                let committed = pair.commit(node, |view| {
                    if view.primary != node {
                        (view.primary, view.in_sync) = (node, InSync::only(node));
                    }
                });
                let activation = Activation::of(committed, node).unwrap();
                pair.input(node, Input::Activate(Box::new(activation)));
                pair.renew_lease(node);
            }
            Wait => pair.pass(PAUSE),
        }
    }

    fn write(&mut self, node: NodeId, nr: u64) {
        self.newest += 1;
        let new = (nr, self.newest);
        // A write that is still under way may come after this one.
        let is_over = |it: &Value| self.asked.iter().all(|asked| asked.new != Some(*it));
        let earlier = self.may_hold.iter().copied().filter(|it| it.0 == nr);
        let outdated = earlier.filter(is_over).collect();
        self.asked.push(Asked {
            request: self.pair.write(node, nr, new.1),
            node,
            new: Some(new),
            outdated,
        });
        self.may_hold.insert(new);
        self.may_keep.insert(new);
    }

    fn flush(&mut self, node: NodeId) {
        self.asked.push(Asked {
            request: self.pair.flush(node),
            node,
            new: None,
            outdated: self.may_keep.difference(&self.may_hold).copied().collect(),
        });
    }

    /// Evaluates answers. A write whose client was dropped may or may not be on the disks.
    fn notice(&mut self) {
        for asked in core::mem::take(&mut self.asked) {
            let node = &self.pair.nodes[asked.node.index()];
            if let Some(answer) = self.pair.answer(asked.request) {
                assert_eq!(answer, Ok(GuestReply::Done));
                let may_be_there = match asked.new {
                    Some(_) => &mut self.may_hold,
                    None => &mut self.may_keep,
                };
                may_be_there.retain(|it| !asked.outdated.contains(it));
            } else if node.unanswered.contains(&asked.request) {
                self.asked.push(asked);
            }
        }
    }

    // --- What must hold ----------------------------------------------------------------------

    pub(super) fn check(&self) {
        let in_sync = self.view().in_sync;
        for node in [A, B].into_iter().filter(|it| in_sync.contains(*it)) {
            let is_whole = self.is_whole(node);
            for nr in BLOCKS {
                let [now, kept] = [self.pair.disk(node, nr), self.pair.durable(node, nr)];
                assert!(
                    self.may_keep.contains(&(nr, kept[0])),
                    "a power loss of {node:?} would undo a flushed write of block {nr}"
                );
                assert!(
                    !is_whole || self.may_hold.contains(&(nr, now[0])),
                    "{node:?} lacks an acknowledged write of block {nr}"
                );
            }
        }
        if !self.pair.differing().is_empty() {
            self.pair.assert_dirty_superset();
        }
    }

    /// Checks that an undisturbed pair recovers: both are in sync and equal, and every request is answered.
    pub(super) fn get_well(mut self) {
        const WAY_BACK: [Step; 10] = [
            Serve(A),
            Serve(B),
            Drain,
            Start(A),
            Start(B),
            Meet,
            Add,
            Prepare,
            Remove,
            Wait,
        ];
        for _ in 0..TURNS_MAX {
            let is_equal = self.primary().is_some_and(|it| it.peer.is_equal());
            if is_equal && self.view().in_sync == InSync::BOTH && self.asked.is_empty() {
                return self.pair.assert_replicas_equal();
            }
            let step = WAY_BACK.into_iter().find(|step| self.may(*step));
            self.take_to_the_end(step.expect("waiting is always possible"));
        }
        let states = [A, B].map(|node| self.pair.snapshot(node));
        panic!("not well: {:?}\n{states:?}\n{:?}", self.view(), self.asked);
    }

    // --- Equal states ------------------------------------------------------------------------

    /// A name for everything that later steps depend on: worlds with the same name have the same future.
    pub(super) fn name(&self) -> u64 {
        let pair = &self.pair;
        let link = pair.link.map(|it| (it.session, it.open));
        let pair = (self.nodes, self.up, &pair.queue, pair.now, pair.view, link);
        let guests = (&self.asked, &self.may_hold, &self.may_keep);
        hash_of(&(self.done, pair, guests))
    }

    fn hash_of_node(&self, at: usize) -> u64 {
        let node = &self.pair.nodes[at];
        // Guests write whole blocks of one value.
        let content = |blocks: &BTreeMap<u64, Vec<u8>>| -> Vec<Value> {
            blocks.iter().map(|(nr, bytes)| (*nr, bytes[0])).collect()
        };
        let disks = [&node.disk.completed, &node.disk.durable].map(content);
        let marks = (node.marked_failed, node.opened_in == Some(0));
        let known = (node.boot_id, marks, &node.unanswered);
        hash_of(&(&node.engine, disks, &node.meta, known, &node.events))
    }

    /// Forgets what no later step depends on, so that more orders lead to the same state.
    fn tidy(&mut self) {
        // No decision waits for the voter store.
        let is_mark = |it: &(usize, Pending)| matches!(it.1, Pending::Mark(_));
        while let Some(at) = self.pair.queue.iter().position(is_mark) {
            self.pair.carry_out(at);
        }
        let link = self.pair.link;
        self.pair.queue.retain(|(at, pending)| match pending {
            Pending::Deliver(session, _) | Pending::Closed(session) => {
                link.is_some_and(|it| it.session == *session && it.open[*at])
            }
            _ => true,
        });
        // Messages and metadata operations keep their order. Disk operations have none.
        let place = |(at, pending): &(usize, Pending)| match pending {
            Pending::Disk(op, _) | Pending::Mark(op) => (*at, 0, op.0),
            Pending::Meta(..) => (*at, 1, 0),
            Pending::Deliver(..) | Pending::Closed(_) => (*at, 2, 0),
        };
        self.pair.queue.make_contiguous().sort_by_key(place);
        for node in &mut self.pair.nodes {
            let events = &mut node.events;
            events.retain(|it| matches!(it, Event::Drained { .. } | Event::AddPrepared { .. }));
            node.engine.forget_past();
        }
    }
}

impl Engine {
    /// Forgets counts, on which no decision depends, and which places its tables have used, once nothing knows them.
    fn forget_past(&mut self) {
        self.counters = Counters::default();
        *self.waits = Waits::default();
        if self.disk.forget_past(self.under_way() == 0) {
            self.guests.forget_keys();
            self.secondary.forget_keys();
            self.resync.forget_keys();
        }
    }
}

fn hash_of(value: &impl core::fmt::Debug) -> u64 {
    let mut hasher = DefaultHasher::new();
    format!("{value:?}").hash(&mut hasher);
    hasher.finish()
}

#[test]
fn a_disk_that_lacks_a_write_is_noticed() {
    let before = &[Write(0), Flush];
    let lines = [&[] as &[Step]; 2];
    for is_durable in [false, true] {
        let mut world = World::new(Story { before, lines });
        world.check();
        let disk = &mut world.pair.state(B).disk;
        if is_durable {
            disk.durable.clear();
        } else {
            disk.completed.clear();
        }
        assert!(catch_unwind(AssertUnwindSafe(|| world.check())).is_err());
    }
}
