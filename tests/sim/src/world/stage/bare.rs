//! Further resources of a story. Their controllers are those of the first one, but they have no data: in place of engines
//! a model answers at once, and finds nothing to copy.
//!
//! Their views must form a chain like any, and only one node may have a lease. A voter store writes all of their
//! records that wait with one fsync, as `src/daemon/quorum/store.rs` does.

use replicator::types::{InSync, NodeId, OpId, ReplicaId, ResourceId, View, ViewNumber};
use twinblk_quorum::controller::{
    Action, Command, ControllerEvent, EngineCommand, EngineReport, Input, ReplicaFacts, VoterRecord,
};

use crate::checkers::Violation;
use crate::checkers::writer::{Accepted, OneWriter};
use crate::draws::Whose;
use crate::rng::Stream;
use crate::world::node::Arrival;
use crate::world::{Event, World};

use super::{DATA_NODES, Turn};

/// All further resources.
#[derive(Debug, Default)]
pub(super) struct Bare {
    all: Vec<Resource>,
    stores: [Batches; 3],
}

#[derive(Debug)]
struct Resource {
    id: ResourceId,
    /// What each voter store has durably.
    records: [Option<VoterRecord>; 3],
    writer: OneWriter,
    engines: [Stub; 2],
    is_connected: bool,
}

/// What stands in for an engine.
#[derive(Debug, Default)]
struct Stub {
    /// The newest view that it was told of; its replica keeps that.
    known: Option<View>,
    is_active: bool,
    seal: ViewNumber,
    has_told_loss: bool,
}

/// Records that a voter store has not written yet, each with the place of its resource.
#[derive(Debug, Default)]
struct Batches {
    writing: Vec<(OpId, usize, VoterRecord)>,
    waiting: Vec<(OpId, usize, VoterRecord)>,
}

impl Stub {
    fn facts(&self, node: NodeId) -> ReplicaFacts {
        let used = self.known.filter(|it| it.replicas[node.index()].is_some());
        ReplicaFacts {
            replica: replica_of(node),
            data_generation: used.map(|it| it.data_generation),
            size_blocks: 100,
            eligible: used.is_some_and(|it| it.in_sync.contains(node)),
            blank: used.is_none(),
            failed_new: false,
            protected: false,
            stranger: false,
            lost_volatile: false,
            unclean: false,
            other_device: false,
            outside_writes: false,
            doubtful: false,
            behind: false,
            ahead: false,
            unvouched: None,
        }
    }
}

fn replica_of(node: NodeId) -> ReplicaId {
    ReplicaId(1 + u128::from(node.raw()))
}

impl Bare {
    pub(super) fn new(ids: &[ResourceId]) -> Self {
        let resource = |id: &ResourceId| Resource {
            id: *id,
            records: [None; 3],
            writer: OneWriter::default(),
            engines: Default::default(),
            is_connected: false,
        };
        Self {
            all: ids.iter().map(resource).collect(),
            stores: Default::default(),
        }
    }

    pub(super) fn stored(&self, node: NodeId) -> impl Iterator<Item = (ResourceId, VoterRecord)> {
        (self.all.iter()).filter_map(move |it| Some((it.id, it.records[node.index()]?)))
    }

    /// How many are connected, in a view that counts on both replicas and has all voters.
    pub(super) fn mirrored(&self) -> usize {
        let is_whole = |view: &View| view.in_sync == InSync::BOTH && !view.voters.0.contains(&None);
        let is_well = |it: &&Resource| it.is_connected && it.writer.newest().is_some_and(is_whole);
        self.all.iter().filter(is_well).count()
    }
}

impl World {
    fn report(&mut self, at: usize, node: NodeId, report: EngineReport) {
        let resource = self.stage.bare.all[at].id;
        self.tell_controller(node, Input::Engine { resource, report });
    }

    pub(super) fn start_bare(&mut self, node: NodeId) {
        self.stage.bare.stores[node.index()] = Batches::default();
        for at in (0..self.stage.bare.all.len()).filter(|_| node.is_data()) {
            self.disconnect_bare(at);
            let stub = &mut self.stage.bare.all[at].engines[node.index()];
            stub.is_active = false;
            let facts = stub.facts(node);
            self.report(at, node, EngineReport::Replica(facts));
        }
    }

    /// Operators bring each resource up, and promote it on its first node.
    pub(super) fn found_bare(&mut self) {
        for at in 0..self.stage.bare.all.len() {
            let it = &self.stage.bare.all[at];
            let is_down = |node: &NodeId| !it.records[node.index()].is_some_and(|it| it.up);
            let down: Vec<_> = DATA_NODES.into_iter().filter(is_down).collect();
            if down.is_empty() && it.writer.newest().is_none() {
                self.give(self.stage.home(at + 1), at + 1, Command::Primary);
            }
            for node in down {
                self.give(node, at + 1, Command::Up);
            }
        }
    }

    /// Carries the action out, and returns `true`, if it is about a further resource.
    pub(super) fn carry_bare(&mut self, node: NodeId, action: &Action) -> bool {
        let (Action::Persist { resource, .. }
        | Action::Engine { resource, .. }
        | Action::Event(ControllerEvent::Sealed { resource, .. })) = action
        else {
            return false;
        };
        let Some(at) = (self.stage.number_of(*resource)).and_then(|nr| nr.checked_sub(1)) else {
            return false;
        };
        match action {
            Action::Persist { op, record, .. } => {
                let life = self.node(node).life;
                let store = &mut self.stage.bare.stores[node.index()];
                let is_idle = store.writing.is_empty() && store.waiting.is_empty();
                store.waiting.push((*op, at, *record));
                if is_idle {
                    self.schedule(0, Event::Stage(Turn::Stored { node, life }));
                }
            }
            Action::Engine { command, .. } => self.command_stub(at, node, command),
            _ => {}
        }
        true
    }

    /// The records that were being written are durable, and those that wait are begun.
    pub(super) fn bare_stored(&mut self, node: NodeId, life: u32) {
        let target = self.node(node);
        if target.life != life || target.process.is_none() {
            return;
        }
        let voter = target.voter;
        let store = &mut self.stage.bare.stores[node.index()];
        let written = core::mem::replace(&mut store.writing, core::mem::take(&mut store.waiting));
        if !store.writing.is_empty() {
            self.stage.counts.fsyncs += u64::from(!node.is_data());
            let latency = self.plan.options.store_latency;
            let takes = self.draw(Whose::Node(node), Stream::Store, latency);
            self.schedule(takes, Event::Stage(Turn::Stored { node, life }));
        }
        for (op, at, record) in written {
            let it = &mut self.stage.bare.all[at];
            it.records[node.index()] = Some(record);
            if let Some((ballot, view)) = record.acceptor.accepted {
                let checked = it.writer.note_accepted(
                    node,
                    Accepted {
                        voter,
                        ballot,
                        view,
                    },
                );
                self.check(checked);
            }
            let stored = Box::new(Input::Persisted { op, ok: true });
            self.send_to(node, 0, Arrival::Controller(stored));
        }
    }

    fn command_stub(&mut self, at: usize, node: NodeId, command: &EngineCommand) {
        let is_connected = self.stage.bare.all[at].is_connected;
        let stub = &mut self.stage.bare.all[at].engines[node.index()];
        let before = stub.facts(node);
        let (ends_session, answer) = match *command {
            EngineCommand::Activate(ref activation) => {
                (stub.known, stub.is_active) = (Some(*activation.view()), true);
                (true, None)
            }
            EngineCommand::StepDown => (core::mem::take(&mut stub.is_active), None),
            EngineCommand::Committed(ref committed) => {
                stub.known = Some(*committed.view());
                (committed.view().in_sync != InSync::BOTH, None)
            }
            EngineCommand::Learned(view) => {
                stub.known = Some(view);
                (false, None)
            }
            EngineCommand::Drain { seal } => {
                stub.seal = stub.seal.max(seal);
                (true, Some(EngineReport::Drained { seal, ok: true }))
            }
            EngineCommand::BeginAdd { view, attempt } if is_connected => {
                let replica = replica_of(node.peer());
                (
                    false,
                    Some(EngineReport::AddPrepared {
                        view,
                        replica,
                        attempt,
                    }),
                )
            }
            EngineCommand::BeginAdd { attempt, .. } => {
                (false, Some(EngineReport::AddAborted { attempt }))
            }
            EngineCommand::Quiesce(order) => (false, Some(EngineReport::Quiesced(order))),
            _ => (false, None),
        };
        let facts = Some(stub.facts(node)).filter(|it| *it != before);
        if ends_session {
            self.disconnect_bare(at);
        }
        for report in facts.map(EngineReport::Replica).into_iter().chain(answer) {
            self.report(at, node, report);
        }
    }

    fn disconnect_bare(&mut self, at: usize) {
        if core::mem::take(&mut self.stage.bare.all[at].is_connected) {
            for node in DATA_NODES {
                self.report(at, node, EngineReport::Disconnected);
            }
        }
    }

    /// Sessions begin and end, and the leases are looked at.
    pub(super) fn tend_bare(&mut self) {
        let are_linked = self.are_linked();
        for at in 0..self.stage.bare.all.len() {
            self.tend_session(at, are_linked);
            let id = self.stage.bare.all[at].id;
            let has_lease = |node: NodeId| {
                let process = self.nodes[node.index()].process.as_ref();
                process.and_then(|it| it.controller.serves_until(id)) > Some(self.local_now(node))
            };
            if DATA_NODES.into_iter().all(has_lease) {
                let detail = format!("both nodes may serve resource {}", at + 1);
                self.fail(Violation::new("one writer", detail));
            }
        }
    }

    fn tend_session(&mut self, at: usize, are_linked: bool) {
        let it = &mut self.stage.bare.all[at];
        let is_alone = |node: &NodeId| {
            it.engines[node.index()].is_active && !it.engines[node.peer().index()].is_active
        };
        let primary = DATA_NODES.into_iter().find(is_alone);
        let Some((node, view)) =
            primary.and_then(|node| Some((node, it.engines[node.index()].known?)))
        else {
            return self.disconnect_bare(at);
        };
        let connects = are_linked && view.number > it.engines[node.peer().index()].seal;
        let is_lost = !connects && view.in_sync == InSync::BOTH;
        let was_lost = core::mem::replace(&mut it.engines[node.index()].has_told_loss, is_lost);
        if !connects {
            self.disconnect_bare(at);
        } else if !core::mem::replace(&mut it.is_connected, true) {
            for node in DATA_NODES {
                let peer_replica = Some(replica_of(node.peer()));
                self.report(at, node, EngineReport::Connected { peer_replica });
            }
            if view.in_sync != InSync::BOTH {
                self.report(at, node, EngineReport::ResyncDone);
            }
        }
        if is_lost && !was_lost {
            self.report(at, node, EngineReport::PeerLost);
        }
    }
}
