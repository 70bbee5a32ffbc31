//! A controller's inputs and actions, and the voter store, as the daemon carries them out.

use replicator::engine::{AdminRequest, Input as EngineInput};
use replicator::protocol::SessionRefusal;
use replicator::types::time::Duration;
use replicator::types::{DiskState, Failover, InSync, Instant, NodeId, OpId, Role, View};
use twinblk_quorum::controller::{
    Action, Blocker, Command, Configured, Controller, ControllerSettings, Datagram, EngineCommand,
    Input, OrderId, Timing, VoterRecord,
};
use twinblk_quorum::engine_adapter;

use crate::draws::Whose;
use crate::net::{Path, Wire};
use crate::plan::Profile;
use crate::rng::{Rng, Stream};
use crate::trace::code_of;

use super::engine::short;
use super::node::{Arrival, StoreKey};
use super::{Event, World};

/// Hash of the cluster's name, the same everywhere.
const CLUSTER: u64 = 0x5157_1b1c;

impl World {
    pub(super) fn timing(&self) -> Timing {
        match self.plan.options.profile {
            Profile::Fast => Timing::FAST,
            Profile::Default => Timing::DEFAULT,
        }
    }

    pub(super) fn new_controller(&self, node: NodeId, record: Option<VoterRecord>) -> Controller {
        let target = &self.nodes[node.index()];
        let timing = self.timing();
        let mut settings = ControllerSettings {
            node,
            cluster: CLUSTER,
            voter: target.voter,
            boot_id: target.boot_id,
            incarnation: target.starts,
            timing,
            answered: timing,
            has_arbitrator: true,
            starting_until: Instant::ZERO,
            seed: Rng::keyed(
                self.plan.seed,
                Stream::Identity,
                u64::from(target.life) << 16,
            )
            .next_id(),
            configured: if node.is_data() {
                vec![self.configured(node)]
            } else {
                Vec::new()
            },
            stored: record
                .map(|record| (self.resource, record))
                .into_iter()
                .collect(),
        };
        self.stage.adjust(&mut settings);
        Controller::new(settings, target.clock.read(self.now)).expect("the profiles are consistent")
    }

    pub(super) fn step_controller(&mut self, node: NodeId, input: Input) {
        let local = self.local_now(node);
        if self.trace.is_text() && !is_dull(&input) {
            let text = short(&input);
            self.trace
                .say(self.now, || format!("{node:?} controller < {text}"));
        }
        self.note_heard(node, &input);
        self.stage.note_input(node, &input, self.local_now(node));
        let mut out = Vec::new();
        let Some(process) = &mut self.node(node).process else {
            return;
        };
        process.controller.handle(local, input, &mut out);
        self.show_to_stage(node, &mut out);
        for action in out {
            self.carry_controller(node, action);
        }
        self.schedule_controller_tick(node);
    }

    fn carry_controller(&mut self, node: NodeId, action: Action) {
        if self.trace.is_text() && !is_dull_action(&action) {
            let text = short(&action);
            self.trace
                .say(self.now, || format!("{node:?} controller > {text}"));
        }
        match action {
            Action::Send { to, datagram } => self.send_datagram(node, to, &datagram),
            Action::Persist {
                op,
                resource,
                record,
            } => {
                assert_eq!(resource, self.resource);
                self.store_write(node, op, record);
            }
            Action::Engine { command, .. } => self.command_engine(node, command),
            Action::OrderDone { order, result } => {
                self.trace.note(self.now, code_of(&(order, &result)));
                let done = self.watch_order(node, order, &result);
                self.note_move_ended(node, order, result.is_ok());
                self.note_promotion(node, order, &result);
                if let Some(what) = done {
                    self.follow_order(node, what);
                }
            }
            Action::Event(event) => {
                self.note_sealed(&event);
                self.trace.note(self.now, code_of(&event));
            }
        }
    }

    fn send_datagram(&mut self, from: NodeId, to: NodeId, datagram: &Datagram) {
        self.note_proposal(from, datagram);
        if self.node(from).muted + self.node(to).muted > 0 {
            return;
        }
        let bytes = self.datagrams.write(to, datagram);
        let (life, late) = (self.node(to).life, self.node(to).heard_late);
        for path in Path::ALL {
            let wire = Wire { from, to, path };
            if !path.joins(from, to) {
                continue;
            }
            let drawn = self.draws_for(wire);
            for delay in self.wires.datagram(wire, drawn) {
                let what = Arrival::Datagram {
                    path: path as u8,
                    bytes: bytes.clone(),
                };
                // A datagram reaches the process that listens when it arrives, also a later one.
                let life = if self.node(to).process.is_some() {
                    life
                } else {
                    life + 1
                };
                self.schedule(
                    delay + self.slow + late,
                    Event::Arrive {
                        node: to,
                        life,
                        what,
                    },
                );
            }
        }
    }

    /// The resource's settings, as the daemon reads them from the node's file.
    pub(super) fn configured(&self, node: NodeId) -> Configured {
        let protocol = self.nodes[node.index()].protocol;
        Configured {
            prefer: self.plan.options.prefer,
            ..Configured::new(self.resource, protocol, self.plan.options.failover)
        }
    }

    fn command_engine(&mut self, node: NodeId, command: EngineCommand) {
        self.note_command(node, &command);
        if let Some(side) = self.node(node).engine_side() {
            side.last_copy.note_command(&command);
        }
        if let Some(until) = engine_adapter::lease_of(&command) {
            self.set_lease(node, until);
        }
        if let Some(input) = engine_adapter::input_of(command) {
            self.tell_engine(node, input);
        }
    }

    /// The lease does not go through the queue: it is an atomic that the shard reads at each turn, and a
    /// wake-up.
    fn set_lease(&mut self, node: NodeId, until: Instant) {
        self.watch_lease(node, until);
        let Some(side) = self.node(node).engine_side() else {
            return;
        };
        side.lease = until;
        if until == Instant::ZERO {
            // No wake-up is needed here: the command that comes with it wakes the thread.
            return;
        }
        let delay = self.draw(
            Whose::Node(node),
            Stream::Thread,
            self.plan.options.thread_delay,
        );
        self.send_to(node, delay, Arrival::Wake);
    }

    /// Hands a record to the store's thread.
    fn store_write(&mut self, node: NodeId, op: OpId, record: VoterRecord) {
        self.note_vote(node, &record);
        let latency = self.draw(
            Whose::Node(node),
            Stream::Store,
            self.plan.options.store_latency,
        );
        let now = self.now;
        let latency = latency * self.stage.slowness(node);
        let latency = latency + self.stage.wait_for_disk(node, now, latency);
        let target = self.node(node);
        target.store.begin(StoreKey::Record, record);
        target.store_waiters.push_back(op);
        target.note_persisting(now, op);
        let begin = target.store_free_at.max(now);
        target.store_free_at = begin.plus(latency + target.broken.store_extra);
        let (at, life) = (target.store_free_at, target.life);
        self.schedule_at(at, Event::StoreEnds { node, life });
    }

    pub(super) fn store_ends(&mut self, node: NodeId, life: u32) {
        let target = self.node(node);
        if target.life != life {
            return;
        }
        let Some(op) = target.store_waiters.pop_front() else {
            return;
        };
        let ok = target.broken.store_full == 0;
        if ok {
            target.store.end();
        } else {
            target.store.fail();
        }
        target.note_persisted(op, ok);
        self.note_store(node);
        let ended = Input::Persisted { op, ok };
        self.arrive(node, life, Arrival::Controller(Box::new(ended)));
    }

    /// What an operator would do: found the resource, keep both nodes up, end holds after the heal.
    pub(super) fn operator_turn(&mut self) {
        const TIMEOUT: u64 = 200 * crate::clock::MILLIS;
        self.watch_deadlines();
        self.watch_whole_copies();
        for node in [NodeId::A, NodeId::B] {
            self.tend_failed_disk(node);
            let up = self.node(node).record().up;
            if !self.is_kept_down(node) && self.may_come_up(node) && !up {
                self.order(node, Command::Up);
            }
        }
        if self.follows_story() {
            return self.schedule(TIMEOUT, Event::Operator);
        }
        self.resolve_diverged();
        self.put_disks_back();
        for node in [NodeId::A, NodeId::B] {
            if self.gets_disk_back(node) {
                self.attach_again(node);
            }
        }
        if self.healed {
            self.put_files_right();
            self.choose_a_backup();
            self.readmit_voters();
        }
        match self.writer.newest().copied() {
            None => {
                if let Some(node) = self.first_primary() {
                    self.order(node, Command::Primary);
                }
            }
            Some(view) if self.healed => self.put_right(view),
            Some(view) => self.promote_again(&view),
        }
        self.schedule(TIMEOUT, Event::Operator);
    }

    /// Gives voters that lost their store their vote back, as `status` advises.
    fn readmit_voters(&mut self) {
        for node in [NodeId::A, NodeId::B] {
            let now = self.local_now(node);
            let process = self.nodes[node.index()].process.as_ref();
            let shown = process.and_then(|it| it.controller.snapshot(now, self.resource));
            let own = |view: &View| view.primary == node;
            let Some(shown) = shown.filter(|it| it.view.as_ref().is_some_and(own)) else {
                continue;
            };
            // The Primary waits for a peer that kept more, or its own replica failed, was exchanged for another one, or
            // was being copied again when the node went down; and the peer has no vote to take over with.
            let helpless = |it: &Blocker| {
                matches!(
                    it,
                    Blocker::PeerKeptMore { .. }
                        | Blocker::Ineligible
                        | Blocker::WrongReplica
                        | Blocker::NotInSync { .. }
                )
            };
            let waits = shown.blockers.iter().any(helpless);
            let peer = node.peer();
            // The peer's old vote may have ended already, and only a Primary that serves gives it a new one.
            let has_no_seat =
                |it: &View| it.voters.0[peer.index()].is_none() && it.in_sync.contains(peer);
            let no_vote =
                shown.forgot[peer.index()] || shown.view.as_ref().is_some_and(has_no_seat);
            if !shown.activated && waits && no_vote {
                // Then the resource is held, and `put_right` has the peer serve it.
                if shown.view.as_ref().is_some_and(|view| !view.held) {
                    self.order(node, Command::Secondary);
                }
                continue;
            }
            for voter in NodeId::ALL
                .into_iter()
                .filter(|it| shown.forgot[it.index()])
            {
                self.order(node, Command::ReadmitVoter(voter));
            }
        }
    }

    /// `split-brain resolve`: the Primary's history is kept.
    fn resolve_diverged(&mut self) {
        for node in [NodeId::A, NodeId::B] {
            let state = |node: NodeId| Some(self.nodes[node.index()].engine()?.snapshot());
            let (Some(own), Some(peer)) = (state(node), state(node.peer())) else {
                continue;
            };
            let diverged = own.refused == Some(SessionRefusal::Diverged);
            if diverged {
                self.watch_own_lineage(node);
            }
            if diverged && own.role != Role::Primary && peer.role == Role::Primary {
                self.admin(node, AdminRequest::Invalidate);
            }
            if own.refused.is_some() {
                self.admin(node, AdminRequest::Connect);
            }
        }
    }

    /// Whether the node is Primary and serves from its peer's disk, and an operator attaches its own one again while
    /// guests go on. That is so in half of the runs, whatever else fails meanwhile. In the others the resource is moved.
    fn gets_disk_back(&self, node: NodeId) -> bool {
        let is_left =
            |view: &View| view.primary == node && view.in_sync == InSync::only(node.peer());
        let target = &self.nodes[node.index()];
        let broken = &target.broken;
        let works = broken.data.is_empty() && broken.meta.is_empty() && target.disk_away == 0;
        let side = target.process.as_ref().and_then(|it| it.engine.as_ref());
        let is_refused = side.is_none_or(|side| side.attach_failed.is_some());
        let is_drawn = self.plan.seed.is_multiple_of(2);
        is_drawn && works && !is_refused && self.writer.newest().is_some_and(is_left)
    }

    /// Ends a hold, and moves a Primary that serves from its peer's disk to that peer, unless it gets its own back. If
    /// the recorded Primary is refused, the other replica in sync is tried the next time.
    fn put_right(&mut self, view: View) {
        for node in [NodeId::A, NodeId::B] {
            if view.in_sync == InSync::only(node) && view.primary == node {
                self.attach_again(node);
            }
        }
        // A forced view may be decided though its order was given up: then the replica's own record does not
        // know of it.
        if view.forced && !self.is_served() {
            return self.order(view.primary, Command::Force);
        }
        let turn = usize::try_from(self.figures.events % 2).unwrap_or_default();
        let good = [NodeId::A, NodeId::B][turn];
        let wanted = view.held || (self.people_decide() && !self.is_served());
        if wanted && view.in_sync.contains(good) {
            self.order(good, Command::Primary);
        } else if !view.held
            && !view.in_sync.contains(view.primary)
            && !self.gets_disk_back(view.primary)
        {
            self.order(view.primary, Command::Secondary);
        }
    }

    /// Whether only an operator may have another node serve: writes that were acknowledged under protocol A
    /// are not given up automatically, even if the protocol has changed since.
    pub(super) fn people_decide(&self) -> bool {
        self.plan.options.failover == Failover::Manual || self.switches
    }

    pub(super) fn is_served(&self) -> bool {
        self.nodes.iter().any(|node| {
            node.engine()
                .is_some_and(|engine| engine.role() == Role::Primary)
        })
    }

    /// The only replica failed, and its disk works again: it is detached and attached again.
    fn attach_again(&mut self, node: NodeId) {
        let disk = self.nodes[node.index()]
            .engine()
            .map(|engine| engine.disk_state());
        match disk {
            Some(DiskState::Failed) => {
                self.step_engine(node, EngineInput::Admin(AdminRequest::Detach));
            }
            Some(DiskState::Diskless) => {
                if let Some(side) = self.node(node).engine_side() {
                    side.attach_wanted = true;
                }
                self.attach_if_quiet(node);
            }
            _ => {}
        }
    }

    pub(super) fn order(&mut self, node: NodeId, what: Command) {
        self.order_within(node, what, Duration::from_secs(2));
    }

    pub(super) fn order_within(&mut self, node: NodeId, what: Command, limit: Duration) {
        let deadline = self.local_now(node).plus(limit);
        let resource = self.resource;
        let Some(process) = &mut self.node(node).process else {
            return;
        };
        process.orders += 1;
        let order = OrderId(process.orders);
        process.given.insert(order, what);
        if what == Command::Force {
            self.node(node).exchanged.is_reverted_since_force = false;
        }
        self.tell_controller(
            node,
            Input::Order {
                order,
                resource,
                what,
                deadline,
            },
        );
    }
}

fn is_dull(input: &Input) -> bool {
    use twinblk_quorum::controller::wire::message::Part;
    match input {
        Input::Tick => true,
        Input::Received { datagram, .. } => datagram
            .parts
            .iter()
            .all(|part| matches!(part, Part::Beacon { .. } | Part::BeaconAck { .. })),
        _ => false,
    }
}

fn is_dull_action(action: &Action) -> bool {
    use twinblk_quorum::controller::wire::message::Part;
    match action {
        Action::Send { datagram, .. } => datagram
            .parts
            .iter()
            .all(|part| matches!(part, Part::Beacon { .. } | Part::BeaconAck { .. })),
        Action::Engine {
            command: EngineCommand::Lease { .. },
            ..
        } => true,
        _ => false,
    }
}
