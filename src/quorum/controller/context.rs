//! The environment in which one resource's state machine handles an input.
//!
//! The controller does no I/O, so a resource cannot read a clock or send a packet. It gets a [`Context`] with the time,
//! this node's settings and the liveness of the other two nodes, and appends its effects to an [`Outbox`]. For example,
//! when 200 resources start an election at once, their messages collect there and then share a few datagrams.
//!
//! The *peer* is the other data node; the third voter is the arbitrator. A node is *heard* if any datagram from it
//! arrives, and *seen* if it answers this node's heartbeats (*beacons*), which proves both directions. A *view* is the
//! voters' numbered record of the Primary, the in-sync replicas and the ids of the voters' stores. The *engine* is the
//! resource's data path.

use core::time::Duration;

use replicator::types::{Instant, NodeId, OpId, ResourceId, View, VoterId};

use super::ARBITRATOR_BEACON;
use super::consensus::record::Life;
use super::input::{Automation, OrderId};
use super::lease::Timing;
use super::order::{Done, OrderRefusal};
use super::output::{Action, ControllerEvent, EngineCommand};
use super::promotion::outage::Outages;
use super::random::Random;
use super::rules::Rules;
use super::transport::peer::Peer;
use super::wire::message::Part;

/// This node's identity and settings, shared by all its resources. Only the fields from `automation` on change.
#[derive(Clone, Debug)]
pub(super) struct Me {
    pub(super) node: NodeId,
    pub(super) voter: VoterId,
    pub(super) boot_id: u128,
    pub(super) incarnation: u32,
    pub(super) timing: Timing,
    /// The longest timing under which this node may have answered beacons before this start.
    pub(super) answered: Timing,
    /// One switch for each safety rule. All are on, except in tests.
    pub(super) rules: Rules,
    pub(super) has_arbitrator: bool,
    /// Until this time both hosts may still be booting after a common power cut.
    pub(super) starting_until: Instant,
    /// The automatic actions that an operator has disabled on this node.
    pub(super) automation: Automation,
    /// This node needs the consent of the `pre-promote` hook before it becomes Primary.
    pub(super) needs_consent: bool,
    /// The whole cluster is being stopped, so this node must not become Primary (`controller::set_parked`).
    pub(super) is_parked: bool,
    /// The periods in which this node had no majority. After one, a takeover is delayed.
    pub(super) outages: Outages,
}

impl Me {
    /// The timing for the *grant* (the promise not to take over) that this node assumes to have given just before its
    /// start. The grant must also cover beacons that were answered under an earlier, longer timing.
    pub(super) fn at_start(&self) -> Timing {
        self.timing.granting_to(self.answered.relied_on())
    }

    /// The identity of this process.
    pub(super) fn life(&self) -> Life {
        Life {
            boot_id: self.boot_id,
            incarnation: self.incarnation,
        }
    }

    pub(super) fn others(&self) -> impl Iterator<Item = NodeId> + use<> {
        let (me, has_arbitrator) = (self.node, self.has_arbitrator);
        NodeId::ALL
            .into_iter()
            .filter(move |node| *node != me && (has_arbitrator || node.is_data()))
    }
}

/// The inputs that one step of a resource may read, and the sink for its effects.
pub(super) struct Context<'a> {
    pub(super) now: Instant,
    pub(super) resource: ResourceId,
    pub(super) me: &'a Me,
    /// The liveness of each node, by [`NodeId`].
    pub(super) peers: &'a [Peer; 3],
    pub(super) random: &'a mut Random,
    /// The counter from which [`OpId`]s are taken.
    pub(super) ops: &'a mut u64,
    pub(super) outbox: &'a mut Outbox,
}

/// Effects of one `handle`. Its parts are packed into datagrams at the end.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    pub(super) actions: Vec<Action>,
    /// The messages for each node, by [`NodeId`].
    pub(super) parts: [Vec<Part>; 3],
    /// Resources to report to the peer at once, not with the next beacon.
    pub(super) urgent: Vec<ResourceId>,
}

impl Context<'_> {
    pub(super) fn send(&mut self, to: NodeId, part: Part) {
        self.outbox.parts[to.index()].push(part);
    }

    pub(super) fn send_others(&mut self, part: &Part) {
        for node in self.others() {
            self.send(node, part.clone());
        }
    }

    pub(super) fn others(&self) -> impl Iterator<Item = NodeId> + use<> {
        self.me.others()
    }

    /// Whether a datagram of another voter arrived recently, even if the link works in one direction only.
    pub(super) fn others_heard(&self) -> bool {
        self.others().any(|node| {
            let heard = self.peers[node.index()].heard();
            heard.is_some_and(|at| self.now < at.plus(seen_window(node, self.me)))
        })
    }

    /// Whether a datagram of the peer arrived within the suspicion timeout, even if the link works in one direction
    /// only.
    pub(super) fn hears_peer(&self) -> bool {
        let heard = self.peer().heard();
        heard.is_some_and(|at| self.now < at.plus(self.me.timing.suspicion))
    }

    /// Whether `node`, another one, answers beacons.
    pub(super) fn sees(&self, node: NodeId) -> bool {
        self.peers[node.index()].is_seen(self.now, seen_window(node, self.me))
    }

    /// Id of the store with which a voter answers now; `None` if the voter is not seen.
    pub(super) fn answering_store_id(&self, node: NodeId) -> Option<VoterId> {
        if node == self.me.node {
            return Some(self.me.voter);
        }
        self.peers[node.index()].voter().filter(|_| self.sees(node))
    }

    /// Whether the peer answers with another voter store than the view records. Then its answers give this node no
    /// lease (R11), and nothing can be served together with it until it has a vote again.
    pub(super) fn peer_store_was_replaced(&self, view: &View) -> bool {
        let peer = self.me.node.peer();
        let recorded = view.voters.0[peer.index()];
        let there = self.peer().voter();
        self.me.rules.known_granters && recorded.is_some() && there.is_some() && there != recorded
    }

    pub(super) fn event(&mut self, event: ControllerEvent) {
        self.outbox.actions.push(Action::Event(event));
    }

    /// Sends a command to the engine. The arbitrator has none, and no engine is told of the final view of a removed
    /// resource.
    pub(super) fn engine(&mut self, command: EngineCommand) {
        let is_end = match &command {
            EngineCommand::Committed(committed) => committed.view().is_end(),
            EngineCommand::Learned(view) => view.is_end(),
            _ => false,
        };
        if self.me.node.is_data() && !is_end {
            let resource = self.resource;
            self.outbox
                .actions
                .push(Action::Engine { resource, command });
        }
    }

    pub(super) fn command_done(&mut self, order: OrderId, result: Result<Done, OrderRefusal>) {
        self.outbox
            .actions
            .push(Action::OrderDone { order, result });
    }

    pub(super) fn next_op(&mut self) -> OpId {
        *self.ops += 1;
        OpId(*self.ops)
    }

    pub(super) fn peer(&self) -> &Peer {
        &self.peers[self.me.node.peer().index()]
    }

    /// Whether the peer has answered nothing for the suspicion timeout, so that a Primary continues without it.
    pub(super) fn peer_is_suspect(&self) -> bool {
        self.peer().is_suspect(self.now, self.me.timing.suspicion)
    }
}

/// How old the newest answer of a node may be for it to count as seen. The arbitrator is sent three beacons in that
/// time, even at the slowest beacon rate (`transport/pacing.rs`).
pub(super) fn seen_window(node: NodeId, me: &Me) -> Duration {
    if node.is_data() && me.node.is_data() {
        me.timing.suspicion
    } else {
        me.timing
            .suspicion
            .max(ARBITRATOR_BEACON * 3 + me.timing.beacon)
    }
}
