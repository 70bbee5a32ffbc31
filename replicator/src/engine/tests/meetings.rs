//! Tries every way in which two replicas can meet within a few steps, and checks that their decision is right.
//!
//! A step is something that a guest, a fault or the register may do; then the engines run until they are quiet.
//! All orders of steps are tried, but histories that lead to the same pair count as one. Wherever the two meet,
//! their decision is compared with the disks: "nothing to copy" means that they are equal, and the source has
//! every acknowledged write. (DRBD's issue 145 was a wrong decision: two replicas differed, and there was no
//! resync.) And from every state the pair must recover.
//!
//! A second search adds what operators do: they promote a replica by force, stop nodes in order, hold resyncs, put
//! disks back to a backup, and choose between two histories. Each copy then has to keep what only it has (`truth.rs`).
//!
//! Each test run tries four steps of the first search and two of the second; `cargo xtask run meet` tries eight
//! and six.

mod truth;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use self::truth::Truth;
use super::put_back::Backup;
use super::*;
use crate::engine::handshake::{SyncDecision, decide};
use crate::protocol::{Hello, Message, SessionRefusal};
use crate::types::InSync;

/// Two blocks, in different extents of the activity log.
const BLOCKS: [u64; 2] = [1, 2000];
/// An undisturbed pair must have recovered after this many rounds.
const TURNS_MAX: usize = 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    /// A guest writes a block, and may get no answer.
    Write(u64),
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
    /// The node gets a new disk.
    Replace(NodeId),
    /// A Primary learns of its successor.
    Hear(NodeId),
    /// The Primary goes on without its peer.
    Remove,
    /// The peer has caught up and is added.
    Add,
    /// The peer serves instead of a Primary that is dead or cut off.
    TakeOver,
    /// The Primary that the view names serves again.
    Recover,
    /// An operator promotes the node by force.
    Force(NodeId),
    /// A Primary that has not heard of its peer's promotion by force answers a guest.
    WriteApart(u64),
    /// An operator keeps the history of the newest view, and gives the other one up.
    Choose,
    /// An operator stops the node in order.
    Stop(NodeId),
    /// Disk and metadata of a node that is off are put back to its backup.
    PutBack(NodeId),
    /// The two nodes connect while an operator holds resyncs.
    MeetPaused,
}

/// A write that was not answered yet.
#[derive(Clone, Copy)]
struct Asked {
    request: u64,
    node: NodeId,
    block: u64,
    value: u8,
}

#[derive(Clone)]
struct World {
    /// How it began, for the report of a failure.
    beginning: &'static str,
    pair: Pair,
    up: [bool; 2],
    values: u8,
    truth: Truth,
    asked: Vec<Asked>,
    /// The nodes' backups. A new disk has none.
    backups: [Option<Rc<Backup>>; 2],
    /// Two replicas met that differed, and only their marks showed it.
    marks_mattered: bool,
    /// An operator had to choose between two histories.
    has_chosen: bool,
}

impl World {
    /// Both replicas are in sync. They are not new, but have a common history.
    fn new() -> Self {
        let mut pair = Pair::in_sync();
        for nr in BLOCKS {
            pair.written(A, nr, 1);
        }
        Self::of("in sync", pair, [None, None])
    }

    /// Like [`Self::new`], with backups that lack the newest write.
    fn with_backups() -> Self {
        let mut pair = Self::new().pair;
        pair.step_down(A);
        pair.run();
        let backups = back_up(&mut pair);
        pair.recover(A);
        pair.connect();
        Self::of("in sync, with backups", pair, backups).after(&[Step::Write(BLOCKS[0])])
    }

    /// Like [`Self::with_backups`], but A has gone on alone since.
    fn left_behind() -> Self {
        let mut world = Self::with_backups();
        world.beginning = "B was left behind";
        world.after(&[Step::Cut, Step::Remove, Step::Write(BLOCKS[0])])
    }

    /// Two disks that were adopted with `create-md --assume-clean`. A serves already, and has not met B yet.
    fn adopted() -> Self {
        let mut pair = super::assumed::made([7, 7]);
        let backups = back_up(&mut pair);
        pair.found(A);
        Self::of("adopted disks", pair, backups).after(&[Step::Write(BLOCKS[0])])
    }

    /// A has everything, and both nodes are up.
    fn of(beginning: &'static str, pair: Pair, backups: [Option<Rc<Backup>>; 2]) -> Self {
        Self {
            beginning,
            up: [true; 2],
            values: 1,
            truth: Truth::of(&pair, A),
            asked: Vec::new(),
            backups,
            marks_mattered: false,
            has_chosen: false,
            pair,
        }
    }

    fn after(mut self, steps: &[Step]) -> Self {
        for step in steps {
            assert!(self.may(*step), "{}: {step:?}", self.beginning);
            self.take(*step);
        }
        self
    }

    // --- What may happen now -----------------------------------------------------------------

    fn engine(&self, node: NodeId) -> &Engine {
        &self.pair.nodes[node.index()].engine
    }

    fn is_active(&self, node: NodeId) -> bool {
        self.engine(node).authority.is_active()
    }

    /// Whether the node was last refused, or refused its peer, because there are two histories.
    fn has_diverged(&self, node: NodeId) -> bool {
        self.engine(node).peer.refusal() == Some(SessionRefusal::Diverged)
    }

    fn view(&self) -> View {
        self.pair.view.expect("founded")
    }

    fn primary(&self) -> Option<NodeId> {
        let primary = self.view().primary;
        self.is_active(primary).then_some(primary)
    }

    fn is_equal(&self, node: NodeId) -> bool {
        self.engine(node).peer.is_equal()
    }

    /// Whether a replica holds every acknowledged write, according to the view and to its own facts.
    fn is_whole(&self, node: NodeId) -> bool {
        let facts = self.pair.facts(node);
        let whole = facts.is_some_and(|it| it.eligible && !it.lost_volatile && !it.behind);
        self.up[node.index()] && whole && self.view().in_sync.contains(node)
    }

    fn may(&self, step: Step) -> bool {
        let view = self.view();
        let linked = self.pair.link.is_some();
        let both = view.in_sync == InSync::BOTH;
        match step {
            Step::Write(_) => self.primary().is_some() && self.asked.is_empty(),
            Step::Cut => linked,
            Step::Meet | Step::MeetPaused => !linked && self.up == [true; 2],
            Step::Crash(node) => self.up[node.index()],
            // A second fault at the same time could destroy writes that no disk has yet.
            Step::Power(node) => {
                let spare = !view.in_sync.contains(node);
                self.up[node.index()] && (spare || self.is_whole(node.peer()))
            }
            Step::Start(node) => !self.up[node.index()],
            Step::Replace(node) => !self.up[node.index()] && self.is_whole(node.peer()),
            Step::Hear(node) => self.is_active(node) && view.primary != node,
            Step::Remove => self.primary().is_some_and(|it| both && !self.is_equal(it)),
            Step::Add => self
                .primary()
                .is_some_and(|it| !both && !self.engine(it).strict() && self.is_equal(it)),
            Step::TakeOver => {
                let peer = view.primary.peer();
                let gone = !self.is_active(view.primary) || !linked;
                gone && self.is_whole(peer) && !self.is_active(peer)
            }
            Step::Recover => {
                // The only replica left serves, as any disk would after a power cut.
                let alone = view.in_sync == InSync::only(view.primary);
                let facts = self.pair.facts(view.primary);
                let able = facts.is_some_and(|it| it.eligible && (alone || !it.lost_volatile));
                let named = view.in_sync.contains(view.primary) && self.up[view.primary.index()];
                self.primary().is_none() && named && able
            }
            Step::Force(node) => {
                // What is refused even then: a disk without data of this resource, and a peer that is heard serving.
                let facts = self.pair.facts(node);
                let has_data =
                    facts.is_some_and(|it| !it.blank && !it.other_device && !it.stranger);
                let is_heard = linked && self.is_active(node.peer());
                has_data && !is_heard && !self.is_active(node)
            }
            Step::WriteApart(_) => {
                let old = view.primary.peer();
                self.asked.is_empty() && self.is_active(old) && !self.engine(old).strict()
            }
            Step::Choose => {
                let other = view.primary.peer();
                let is_there = self.up[other.index()] && !self.is_active(other) && !linked;
                // Without force there is one history, and nobody must be asked to choose.
                let diverged = self.primary().is_some_and(|it| self.has_diverged(it));
                view.forced && diverged && is_there
            }
            Step::Stop(node) => self.up[node.index()],
            Step::PutBack(node) => {
                let has_backup = self.backups[node.index()].is_some();
                !self.up[node.index()] && has_backup && self.is_whole(node.peer())
            }
        }
    }

    // --- Doing it ----------------------------------------------------------------------------

    fn take(&mut self, step: Step) -> Option<String> {
        let primary = self.view().primary;
        let mut met = None;
        match step {
            Step::Write(nr) => self.write(primary, nr),
            Step::WriteApart(nr) => self.write(primary.peer(), nr),
            Step::Cut => self.pair.disconnect(),
            Step::Meet => {
                self.order_resyncs(ResyncOrder::Resume);
                met = self.meet();
            }
            Step::MeetPaused => {
                self.order_resyncs(ResyncOrder::Pause);
                met = self.meet();
            }
            Step::Crash(node) => {
                self.pair.crash(node);
                self.up[node.index()] = false;
            }
            Step::Power(node) => {
                self.pair.lose_power(node);
                self.up[node.index()] = false;
                self.truth.note_loss(&self.pair, node);
            }
            Step::Start(node) => self.start(node),
            Step::Replace(node) => {
                self.pair.replace_disk(node, false);
                self.pair.state(node).written = 0;
                self.backups[node.index()] = None;
                self.truth.note_loss(&self.pair, node);
            }
            Step::Hear(node) => self.pair.step_down(node),
            Step::Remove => self.pair.remove_peer(primary),
            Step::Add => self.pair.add_peer(primary),
            Step::TakeOver => {
                self.pair.lapse_lease(primary);
                self.pair.take_over(primary.peer());
            }
            Step::Recover => self.pair.recover(primary),
            Step::Force(node) => {
                self.pair.lapse_lease(node.peer());
                // A Primary that was taken over from answers nothing, so it has no history of its own.
                let peer_serves = self.primary() == Some(node.peer());
                super::lineages::force(&mut self.pair, node);
                self.truth.note_force(&self.pair, node, peer_serves);
            }
            Step::Choose => self.choose(),
            Step::Stop(node) => {
                self.pair.admin(node, AdminRequest::Quiesce(QUIET));
                self.pair.run();
                self.pair.input(node, Input::StepDown);
                self.pair.run();
                super::put_back::stop(&mut self.pair, node);
                self.up[node.index()] = false;
            }
            Step::PutBack(node) => {
                if let Some(backup) = self.backups[node.index()].clone() {
                    super::put_back::put_back(&mut self.pair, node, (*backup).clone());
                }
                self.truth.note_loss(&self.pair, node);
            }
        }
        self.pair.run();
        self.notice();
        self.check();
        met
    }

    /// Starts the process of `node` with what its voter store knows.
    fn start(&mut self, node: NodeId) {
        let (view, last) = (self.view(), self.pair.remembered(node).last);
        let known = KnownReplicas {
            written: self.pair.nodes[node.index()].written,
            ..KnownReplicas::of(node, last, Some(&view))
        };
        self.pair.begin_attach_as(node, known);
        self.pair.run();
        assert!(
            self.pair.facts(node).is_some(),
            "{node:?} refuses its own disk"
        );
        self.pair.input(node, Input::Learned(Box::new(view)));
        self.up[node.index()] = true;
    }

    fn order_resyncs(&mut self, order: ResyncOrder) {
        for node in [A, B] {
            self.pair.admin(node, AdminRequest::Resync(order));
        }
        self.pair.run();
    }

    /// `split-brain resolve`: the copy that the newest view does without is given up.
    fn choose(&mut self) {
        let kept = self.view().primary;
        self.pair.step_down(kept.peer());
        self.pair.run();
        self.pair.admin(kept.peer(), AdminRequest::Invalidate);
        self.pair.run();
        self.pair.admin(kept, AdminRequest::Connect);
        self.truth.note_choice();
        self.has_chosen = true;
    }

    fn write(&mut self, node: NodeId, block: u64) {
        self.pair.renew_lease(node);
        self.values += 1;
        let value = self.values;
        let request = self.pair.write(node, block, value);
        self.truth.note_write(node, block, value);
        self.asked.push(Asked {
            request,
            node,
            block,
            value,
        });
    }

    /// Evaluates answers: an answered write counts from now on, a dropped one may or may not be on the disks.
    fn notice(&mut self) {
        for asked in core::mem::take(&mut self.asked) {
            let node = &self.pair.nodes[asked.node.index()];
            if self.pair.answer(asked.request).is_some() {
                self.truth.note_answer(asked.node, asked.block, asked.value);
            } else if node.unanswered.contains(&asked.request) {
                self.asked.push(asked);
            }
        }
    }

    /// Checks that nothing was overwritten, that guests are served from a disk with everything, and that replicas which
    /// count as equal are equal.
    fn check(&self) {
        self.truth.assert_kept(&self.pair);
        if let Some(primary) = self.primary() {
            self.truth.assert_newest(&self.pair, primary);
        }
        for node in [A, B] {
            let quiet = self.asked.is_empty() && self.pair.queue.is_empty();
            if quiet && self.primary() == Some(node) && self.is_equal(node) {
                self.pair.assert_replicas_equal();
            }
        }
    }

    /// Connects the two nodes and checks both decisions against the disks. Returns the two hellos as a name for
    /// this kind of meeting.
    fn meet(&mut self) -> Option<String> {
        self.pair.start_link();
        let [a, b] = [A, B].map(|node| {
            let sent = self.pair.messages_to(node.peer());
            sent.into_iter().find_map(|message| match message {
                Message::Hello(hello) => Some((**hello).clone()),
                _ => None,
            })
        });
        let (a, b) = (a?, b?);
        for (own, other) in [(&a, &b), (&b, &a)] {
            let (decision, rule) = decide(own, other);
            match decision {
                SyncDecision::MirrorSource => {
                    assert_eq!(self.pair.differing(), [0; 0], "{rule:?}: nothing to copy");
                }
                SyncDecision::SyncSource(_) => self.truth.assert_newest(&self.pair, own.node),
                SyncDecision::ForwardSource => self.truth.assert_newest(&self.pair, other.node),
                _ => {}
            }
        }
        let [blind_a, blind_b] = [&a, &b].map(without_marks);
        let (blind, _) = decide(&blind_a, &blind_b);
        self.marks_mattered = matches!(
            blind,
            SyncDecision::MirrorSource | SyncDecision::MirrorTarget
        ) && !self.pair.differing().is_empty();
        let name = [&a, &b].map(|hello| self.named(hello));
        self.pair.run();
        Some(name.join(" | "))
    }

    /// The content of a hello, without numbers that only count up.
    fn named(&self, hello: &Hello) -> String {
        let newest = self.view().number.0;
        let ago = |number: ViewNumber| newest - number.0.min(newest);
        let active = hello.active.map(ago);
        let claim = hello.replica.as_ref().map(|it| {
            let lineage = it
                .data_generation
                .map(|own| own == self.view().data_generation);
            let flags = [
                it.blank,
                it.inconsistent,
                it.lost_volatile,
                it.marks_are_coarse,
            ];
            (it.replica, lineage, flags, it.bitmap_base, it.dirty_blocks)
        });
        let (view, seal) = (ago(hello.view), ago(hello.seal));
        format!("{claim:?} {view} {:?} {active:?} {seal}", hello.in_sync)
    }

    /// Everything that the next steps depend on: two histories with the same name have the same future.
    fn name(&self) -> String {
        let newest = self.view();
        let mut name = format!(
            "{:?} {:?} {:?} {:?} {} {} {}",
            self.up,
            newest.in_sync,
            newest.primary,
            newest.data_generation,
            self.pair.link.is_some(),
            [A, B].iter().any(|it| self.engine(*it).sync_is_paused()),
            self.asked.len()
        );
        for node in [A, B] {
            let state = &self.pair.nodes[node.index()];
            let found = self.pair.recovered(node);
            let block = found.superblock.current();
            let known = state.engine.view_number().0;
            let facts = self.pair.facts(node);
            name += &format!(
                "\n{} {} {} {facts:?} {:?} {:?} {:?} {} {} {} {} {} {:?}",
                self.is_active(node),
                self.has_diverged(node),
                newest.number.0 - known,
                block.state,
                block.bitmap_base,
                block.data_generation,
                block.open,
                block.boot_id == state.boot_id(),
                block.full_sync_needed,
                block.only_copy_in.is_some(),
                block.put_back,
                found.replayed,
            );
            for nr in BLOCKS {
                // The write is identified by its place among the possible values, not by its number.
                let places = |block: Vec<u8>| self.truth.places(node, nr, block[0]);
                let marked = found.bitmap.is_set(crate::types::BlockIndex(nr));
                let (now, kept) = (self.pair.disk(node, nr), self.pair.durable(node, nr));
                let backup = self.backups[node.index()].as_ref();
                let backup = backup.map(|it| places(it.0.read(nr)));
                name += &format!(" {marked} {:?} {:?} {backup:?}", places(now), places(kept));
            }
        }
        name + &format!(" {:?}", self.pair.differing())
    }

    /// Checks that an undisturbed pair recovers: both are in sync, equal, and have every acknowledged write. Returns
    /// whether an operator had to choose between two histories.
    fn get_well(mut self) -> bool {
        const ORDER: [Step; 10] = [
            Step::Start(A),
            Step::Start(B),
            Step::Hear(A),
            Step::Hear(B),
            Step::Recover,
            Step::TakeOver,
            Step::Choose,
            Step::Meet,
            Step::Add,
            Step::Remove,
        ];
        self.order_resyncs(ResyncOrder::Resume);
        for _ in 0..TURNS_MAX {
            let primary = self.primary().filter(|it| self.is_equal(*it));
            if primary.is_some() && self.view().in_sync == InSync::BOTH {
                self.pair.assert_replicas_equal();
                self.truth.assert_newest(&self.pair, self.view().primary);
                return self.has_chosen;
            }
            match ORDER.into_iter().find(|step| self.may(*step)) {
                Some(step) => drop(self.take(step)),
                None => self.pair.live(Duration::from_millis(400)),
            }
        }
        panic!(
            "not well: {:?}\n{:?}\n{:?}",
            self.view(),
            self.pair.snapshot(A),
            self.pair.snapshot(B)
        );
    }
}

/// The same hello as if no block were marked.
fn without_marks(hello: &Hello) -> Hello {
    let mut hello = hello.clone();
    if let Some(claim) = &mut hello.replica {
        claim.dirty_blocks = 0;
    }
    hello
}

/// Stops each node in order, copies its disk and starts it again.
fn back_up(pair: &mut Pair) -> [Option<Rc<Backup>>; 2] {
    [A, B].map(|node| {
        super::put_back::stop(pair, node);
        let backup = super::put_back::copy_of(pair, node);
        pair.restart(node);
        Some(Rc::new(backup))
    })
}

/// What faults, guests and the register can do.
fn faults() -> Vec<Step> {
    let of_nodes = [A, B].into_iter().flat_map(|node| {
        [
            Step::Crash,
            Step::Power,
            Step::Start,
            Step::Replace,
            Step::Hear,
        ]
        .map(|it| it(node))
    });
    let others = [
        Step::Write(BLOCKS[0]),
        Step::Write(BLOCKS[1]),
        Step::Cut,
        Step::Meet,
        Step::Remove,
        Step::Add,
        Step::TakeOver,
        Step::Recover,
    ];
    of_nodes.chain(others).collect()
}

/// What operators can do, and what can happen because of that.
fn orders() -> Vec<Step> {
    let of_nodes = [A, B]
        .into_iter()
        .flat_map(|node| [Step::Force, Step::Stop, Step::PutBack].map(|it| it(node)));
    let others = [Step::WriteApart(BLOCKS[1]), Step::Choose, Step::MeetPaused];
    of_nodes.chain(others).collect()
}

/// Prints the beginning and the steps since if a panic happens within them.
struct Told<'a>(&'static str, &'a [Step]);

impl Drop for Told<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}, after {:?}", self.0, self.1);
        }
    }
}

#[derive(Default)]
struct Search {
    /// All steps that are tried.
    steps: Vec<Step>,
    /// Pairs that were reached.
    seen: BTreeSet<String>,
    /// Kinds of meetings that were seen.
    meetings: BTreeSet<String>,
    /// Whether a decision that ignored the marks would have been noticed.
    marks_mattered: bool,
    /// Whether an operator had to choose between two histories.
    has_chosen: bool,
    taken: u64,
}

/// A beginning, and the steps since. Taking them again costs little, and keeping the pairs would cost much memory.
type Way<'a> = (&'a World, Vec<Step>);

impl Search {
    /// Whether this pair is new. If so, it must recover.
    fn reach(&mut self, world: World) -> bool {
        let is_new = self.seen.insert(world.name());
        if is_new {
            self.has_chosen |= world.get_well();
        }
        is_new
    }

    /// Tries each step that is possible after this way, and returns the ways to new pairs.
    fn go_on<'a>(&mut self, (beginning, history): &Way<'a>) -> Vec<Way<'a>> {
        let world = (*beginning).clone().after(history);
        let mut possible = self.steps.clone();
        possible.retain(|step| world.may(*step));
        let mut ways = Vec::new();
        for step in possible {
            let history = [history.as_slice(), &[step]].concat();
            let _told = Told(world.beginning, &history);
            let mut next = world.clone();
            self.meetings.extend(next.take(step));
            self.marks_mattered |= next.marks_mattered;
            self.taken += 1;
            if self.reach(next) {
                ways.push((*beginning, history.clone()));
            }
        }
        ways
    }
}

/// Searches with one step more each time, so that the first failure has a short history.
fn search(name: &str, beginnings: &[World], steps: Vec<Step>, most: usize) -> Search {
    let mut search = Search {
        steps,
        ..Search::default()
    };
    let mut ways: Vec<Way<'_>> = beginnings.iter().map(|it| (it, Vec::new())).collect();
    ways.retain(|(world, _)| search.reach((*world).clone()));
    for steps in 1..=most {
        ways = ways.iter().flat_map(|way| search.go_on(way)).collect();
        println!(
            "{name} steps={steps} pairs={} kinds={} taken={} exhausted=1",
            search.seen.len(),
            search.meetings.len(),
            search.taken
        );
    }
    search
}

fn search_faults(most: usize) {
    let search = search("meetings", &[World::new()], faults(), most);
    assert!(search.meetings.len() > 12, "hardly anybody met");
    assert!(
        search.marks_mattered,
        "no two met whose marks alone said that they differ"
    );
}

fn search_orders(most: usize) {
    let beginnings = [
        World::with_backups(),
        World::left_behind(),
        World::adopted(),
    ];
    let steps = [faults(), orders()].concat();
    let search = search("histories", &beginnings, steps, most);
    assert!(search.has_chosen, "no two histories met");
}

#[test]
fn wherever_two_replicas_meet_they_decide_what_is_true() {
    search_faults(4);
}

#[test]
fn whatever_operators_do_no_history_is_overwritten_before_one_is_chosen() {
    search_orders(2);
}

#[test]
#[ignore = "the same, further: takes minutes, and `cargo xtask run meet` runs it"]
fn and_after_more_steps() {
    search_faults(8);
}

#[test]
#[ignore = "the same, further: takes minutes, and `cargo xtask run meet` runs it"]
fn and_after_more_orders() {
    search_orders(6);
}
