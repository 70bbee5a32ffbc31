//! Tests of the controller's timer queue. It is updated incrementally, and must give the same next deadline as a scan
//! of all resources, without the cost of that scan. [`check_schedule`] is the scanning oracle. The tests run three
//! controllers (two data nodes and the arbitrator) in memory, and deliver their datagrams by hand.

use std::collections::VecDeque;

use proptest::prelude::*;
use replicator::types::{InSync, NodeId, ReplicaFacts, VoterId};

use super::*;
use crate::controller::tests::world::used_replica;
use crate::controller::{
    Action, Automation, Command, Configured, ControllerSettings, EngineCommand, EngineReport,
    Input, OrderId, ResourceSnapshot, Timing,
};

/// Checks the next deadline against a look at every resource. All scenarios do this after each input.
pub(crate) fn check_schedule(controller: &Controller) {
    let (now, me, peers) = (controller.now, &controller.me, &controller.peers);
    let of_resources = controller.resources.values().flat_map(|resource| {
        let waits = resource.waits(now, me);
        let suspicion = waits.suspicion.then(|| {
            let peer = &peers[me.node.peer().index()];
            peer.suspect_at(me.timing.suspicion)
        });
        let quiet = waits.quiet_since.map(|_| resource.quiet_at(me, peers));
        let silences = [suspicion, quiet].into_iter().flatten();
        waits
            .deadline
            .into_iter()
            .chain(silences.filter(move |at| *at > now))
    });
    let expected = of_resources.chain(controller.deadline_of_nodes()).min();
    let next = controller.next_deadline();
    // What is due already is so until the next tick, which a look at the resources does not show.
    if next.is_none_or(|at| at > now) {
        assert_eq!(next, expected);
    }
}

/// Three controllers with engines that obey at once. A datagram arrives when the test delivers it.
struct Cluster {
    now: Instant,
    nodes: Vec<Controller>,
    ids: Vec<ResourceId>,
    orders: u64,
    /// Inputs on their way, and the nodes that they are for.
    queue: VecDeque<(usize, Input)>,
}

impl Cluster {
    fn new(resources: u64) -> Self {
        let ids: Vec<_> = (1..=resources).map(ResourceId).collect();
        let now = Instant::ZERO.plus(Duration::from_secs(1));
        let nodes = NodeId::ALL.map(|node| {
            let configured = ids.iter().filter(|_| node.is_data());
            let settings = ControllerSettings {
                node,
                cluster: 1,
                voter: VoterId(u128::from(node.raw()) + 1),
                boot_id: 1,
                incarnation: 1,
                timing: Timing::FAST,
                answered: Timing::FAST,
                has_arbitrator: true,
                starting_until: Instant::ZERO,
                seed: u128::from(node.raw()) + 1,
                configured: configured.copied().map(Configured::usual).collect(),
                stored: Vec::new(),
            };
            Controller::new(settings, now).expect("the timing holds")
        });
        Self {
            now,
            nodes: nodes.into(),
            ids,
            orders: 0,
            queue: VecDeque::new(),
        }
    }

    /// Handles an input. What it does not concern must look the same afterwards; only what other nodes say may change
    /// the view of a resource in another way.
    fn input(&mut self, index: usize, input: Input) {
        let is_heard = matches!(input, Input::Received { .. });
        let before: Vec<_> = self.ids.iter().map(|id| self.look(index, *id)).collect();
        let mut out = Vec::new();
        self.nodes[index].handle(self.now, input, &mut out);
        check_schedule(&self.nodes[index]);
        for (id, (snapshot, until)) in self.ids.iter().zip(before) {
            if self.nodes[index].concerned().contains(id) {
                continue;
            }
            let after = self.look(index, *id);
            assert_eq!(after.1, until, "{id:?}");
            assert!(is_heard || after.0 == snapshot, "{id:?}: {snapshot:?}");
        }
        for action in out {
            self.act(index, action);
        }
    }

    /// What the daemon keeps of a resource.
    fn look(&self, index: usize, id: ResourceId) -> (Option<ResourceSnapshot>, Option<Instant>) {
        let node = &self.nodes[index];
        let snapshot = node.me.node.is_data().then(|| node.snapshot(self.now, id));
        (snapshot.flatten(), node.serves_until(id))
    }

    fn act(&mut self, index: usize, action: Action) {
        let next = match action {
            Action::Send { to, datagram } => (to.index(), Input::Received { path: 0, datagram }),
            Action::Persist { op, .. } => (index, Input::Persisted { op, ok: true }),
            Action::Engine { resource, command } => {
                let report = match command {
                    EngineCommand::Drain { seal } => EngineReport::Drained { seal, ok: true },
                    EngineCommand::Quiesce(order) => EngineReport::Quiesced(order),
                    EngineCommand::BeginAdd { view, attempt } => EngineReport::AddPrepared {
                        attempt,
                        view,
                        replica: used_replica(1 - index).replica,
                    },
                    _ => return,
                };
                (index, Input::Engine { resource, report })
            }
            Action::OrderDone { .. } | Action::Event(_) => return,
        };
        self.queue.push_back(next);
    }

    /// Delivers what is under way, and at most `most` inputs.
    fn deliver(&mut self, most: usize) {
        for _ in 0..most {
            let Some((index, input)) = self.queue.pop_front() else {
                return;
            };
            self.input(index, input);
        }
    }

    fn pass(&mut self, time: Duration) {
        self.now = self.now.plus(time);
        for index in 0..self.nodes.len() {
            let due = self.nodes[index].next_deadline();
            if due.is_some_and(|at| at <= self.now) {
                self.input(index, Input::Tick);
            }
        }
    }

    fn order(&mut self, index: usize, resource: ResourceId, what: Command) {
        self.orders += 1;
        let input = Input::Order {
            order: OrderId(self.orders),
            resource,
            what,
            deadline: self.now.plus(Duration::from_secs(5)),
        };
        self.input(index, input);
    }

    fn report(&mut self, index: usize, resource: ResourceId, report: EngineReport) {
        self.input(index, Input::Engine { resource, report });
    }

    fn attach(&mut self, index: usize, resource: ResourceId) {
        let facts = ReplicaFacts {
            blank: true,
            ..used_replica(index)
        };
        self.report(index, resource, EngineReport::Replica(facts));
    }

    fn connect(&mut self, index: usize, resource: ResourceId) {
        let peer_replica = Some(used_replica(1 - index).replica);
        self.report(index, resource, EngineReport::Connected { peer_replica });
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// Whatever happens to a few resources in whatever order.
    #[test]
    fn what_is_kept_equals_what_a_look_at_all_finds(
        steps in prop::collection::vec((0..14_u8, 0..2_usize, 1..4_u64, 0..60_usize), 1..80),
    ) {
        let mut cluster = Cluster::new(3);
        for (step, index, id, number) in steps {
            let id = ResourceId(id);
            match step {
                0 => cluster.order(index, id, Command::Up),
                1 => cluster.attach(index, id),
                2 => cluster.order(index, id, Command::Primary),
                3 => cluster.connect(index, id),
                4 => cluster.report(index, id, EngineReport::ResyncDone),
                5 => cluster.order(index, id, Command::Move),
                6 => cluster.order(index, id, Command::Secondary),
                7 => cluster.report(index, id, EngineReport::Disconnected),
                8 => cluster.queue.retain(|(_, input)| !matches!(input, Input::Received { .. })),
                9 => {
                    let standby = number % 2 == 0;
                    let automation = Automation { standby, ..Automation::default() };
                    cluster.input(index, Input::Automation(automation));
                }
                10 => {
                    let left = cluster.ids.iter().filter(|it| **it != id || number % 2 == 0);
                    let left = left.copied().map(Configured::usual).collect();
                    cluster.input(index, Input::Configured(left));
                }
                11 => cluster.pass(Duration::from_secs(1)),
                _ => cluster.pass(Duration::from_millis(10)),
            }
            cluster.deliver(number);
        }
    }
}

/// Scenario: the node is busy, and an input about one resource comes just before the tick for the other one.
#[test]
fn a_deadline_that_passes_during_another_input_is_not_missed() {
    let mut cluster = Cluster::new(2);
    let is_due = |cluster: &Cluster| {
        let next = cluster.nodes[0].next_deadline();
        next.is_some_and(|at| at <= cluster.now)
    };
    // Both wait for the end of a grant that this node may have given before it started.
    cluster.now = cluster.now.plus(Timing::FAST.grant);
    cluster.order(0, ResourceId(1), Command::Up);
    assert!(is_due(&cluster), "the other one has not acted on it");
    cluster.input(0, Input::Tick);
    assert!(!is_due(&cluster));
}

/// Scenario: the other nodes have been silent for as long as a grant lasts. At this moment one resource gets an order.
#[test]
fn a_silence_that_is_long_enough_during_another_input_is_not_missed() {
    let mut cluster = Cluster::new(2);
    let is_due = |cluster: &Cluster| {
        let next = cluster.nodes[0].next_deadline();
        next.is_some_and(|at| at <= cluster.now)
    };
    cluster.pass(Duration::from_millis(10));
    cluster.deliver(1_000);
    // Nothing is delivered any more.
    let moment = Duration::from_millis(1);
    cluster.now = cluster.now.plus(Timing::FAST.grant - moment);
    cluster.input(0, Input::Tick);
    assert!(!is_due(&cluster));
    cluster.now = cluster.now.plus(moment);
    cluster.order(0, ResourceId(1), Command::Up);
    assert!(is_due(&cluster), "the other one has not acted on it");
    cluster.input(0, Input::Tick);
    assert!(!is_due(&cluster));
}

/// Scenario: all of a host's guests get their resources one after the other.
#[test]
fn an_input_about_one_of_many_resources_costs_no_look_at_the_others() {
    let mut cluster = Cluster::new(200);
    // Nothing is left of what a start waits for.
    cluster.pass(Duration::from_secs(600));
    cluster.queue.clear();
    for id in [7, 8].map(ResourceId) {
        let asked = |cluster: &Cluster| cluster.nodes[0].schedule.asked;
        let before = asked(&cluster);
        cluster.order(0, id, Command::Up);
        assert_eq!(cluster.nodes[0].concerned(), [id]);
        // The record is written.
        cluster.deliver(1);
        assert_eq!(cluster.nodes[0].concerned(), [id]);
        cluster.attach(0, id);
        assert_eq!(cluster.nodes[0].concerned(), [id]);
        assert_eq!(asked(&cluster) - before, 3, "once for each input");
        cluster.queue.clear();
    }
}

impl Cluster {
    /// Delivers everything that is under way between the living nodes. A node's records wait until nothing else is left,
    /// and are then written together. Returns how often each node did that.
    fn settle(&mut self, dead: Option<usize>) -> [usize; 3] {
        let mut syncs = [0; 3];
        let mut written = Vec::new();
        loop {
            while let Some((index, input)) = self.queue.pop_front() {
                match input {
                    _ if Some(index) == dead => {}
                    Input::Persisted { .. } => written.push((index, input)),
                    _ => self.unchecked(index, vec![input]),
                }
            }
            if written.is_empty() {
                return syncs;
            }
            for (node, count) in syncs.iter_mut().enumerate() {
                let own = written.extract_if(.., |(index, _)| *index == node);
                let answers: Vec<_> = own.map(|(_, input)| input).collect();
                if !answers.is_empty() {
                    *count += 1;
                    self.unchecked(node, answers);
                }
            }
        }
    }

    /// Like [`Self::input`], without its look at every resource.
    fn unchecked(&mut self, index: usize, inputs: Vec<Input>) {
        let mut out = Vec::new();
        self.nodes[index].handle_all(self.now, inputs, &mut out);
        for action in out {
            self.act(index, action);
        }
    }

    fn for_each_resource(&mut self, index: usize, input: impl Fn(ResourceId) -> Input) {
        let inputs = self.ids.iter().map(|id| (index, input(*id)));
        self.queue.extend(inputs);
        self.settle(None);
    }

    /// Lets a beacon's time pass.
    fn beat(&mut self, dead: Option<usize>) -> [usize; 3] {
        self.now = self.now.plus(Timing::FAST.beacon);
        self.queue.extend((0..3).map(|index| (index, Input::Tick)));
        self.settle(dead)
    }

    /// Lets time pass until node 0 serves all resources with both replicas.
    fn serve_all(&mut self) {
        let deadline = self.now.plus(Duration::from_secs(60));
        let order = |what| {
            move |resource: ResourceId| Input::Order {
                order: OrderId(resource.0),
                resource,
                what,
                deadline,
            }
        };
        let report = |report| move |resource| Input::Engine { resource, report };
        for index in [0, 1] {
            let blank = ReplicaFacts {
                blank: true,
                ..used_replica(index)
            };
            self.for_each_resource(index, order(Command::Up));
            self.for_each_resource(index, report(EngineReport::Replica(blank)));
        }
        self.for_each_resource(0, order(Command::Primary));
        self.beat_until(None, |it| it.activated, 0);
        for index in [0, 1] {
            let peer_replica = Some(used_replica(1 - index).replica);
            self.for_each_resource(index, report(EngineReport::Replica(used_replica(index))));
            self.for_each_resource(index, report(EngineReport::Connected { peer_replica }));
        }
        self.for_each_resource(0, report(EngineReport::ResyncDone));
        let both = |it: &ResourceSnapshot| it.view.is_some_and(|it| it.in_sync == InSync::BOTH);
        self.beat_until(None, both, 1);
        self.beat(None);
    }

    /// Lets time pass until `wanted` holds for all resources of a node; returns the syncs of each node.
    fn beat_until(
        &mut self,
        dead: Option<usize>,
        wanted: impl Fn(&ResourceSnapshot) -> bool,
        index: usize,
    ) -> [usize; 3] {
        let mut syncs = [0; 3];
        for _ in 0..100 {
            let more = self.beat(dead);
            syncs = [0, 1, 2].map(|node| syncs[node] + more[node]);
            let holds = |id: &ResourceId| self.look(index, *id).0.is_some_and(|it| wanted(&it));
            if self.ids.iter().all(holds) {
                return syncs;
            }
        }
        panic!("not within 5 s: {:?}", self.look(index, self.ids[0]));
    }
}

/// One sync for the promises, one for the accepts, and one for the result, which nothing waits for. The new Primary has one
/// more for its seals.
#[test]
fn two_hundred_resources_are_taken_over_in_the_round_and_with_the_syncs_of_one() {
    let take_over = |resources| {
        let mut cluster = Cluster::new(resources);
        cluster.serve_all();
        let rounds = |cluster: &Cluster| -> Vec<u32> {
            let records = cluster.nodes[2].voters(cluster.now).records;
            records
                .iter()
                .map(|(_, it)| it.acceptor.promised.round)
                .collect()
        };
        let before = rounds(&cluster);
        let syncs = cluster.beat_until(Some(0), |it| it.activated, 1);
        let next: Vec<_> = before.iter().map(|round| round + 1).collect();
        assert_eq!(rounds(&cluster), next);
        syncs
    };
    assert_eq!([take_over(1), take_over(200)], [[0, 4, 3]; 2]);
}

/// A socket holds a few hundred datagrams, and those that overtake each other by 64 count as lost (`transport/peer.rs`).
#[test]
fn the_votes_of_one_sync_share_their_datagrams() {
    let mut cluster = Cluster::new(200);
    cluster.serve_all();
    let before = cluster.nodes[2].seq;
    cluster.beat_until(Some(0), |it| it.activated, 1);
    let sent = cluster.nodes[2].seq - before;
    assert!(sent < 64, "{sent} datagrams for 400 votes");
}
