//! Fault injection for the simulated cluster (`World`) in which the controller's scenario tests run: the faults that a
//! test can cause besides starting and killing nodes, such as a cut link. Nodes are given by index: the data nodes `A`
//! and `B`, and the arbitrator `T`.

use std::collections::BTreeMap;

use replicator::types::{Ballot, Instant, NodeId, OpId, ReplicaId, ResourceId, View, VoterId};

use super::{World, ms, used_replica};
use crate::controller::transport::heartbeat::push_beacons;
use crate::controller::wire::message::BeaconEntry;
use crate::controller::{
    Datagram, EngineReport, Header, Input, ReplicaFacts, ReplicaMark, Timing, Versions, VoterRecord,
};

/// A copy of a node's state directory.
#[derive(Clone, Debug)]
pub(crate) struct StoreCopy {
    records: BTreeMap<ResourceId, VoterRecord>,
    incarnation: u32,
}

impl World {
    /// Tells a node that an order is about to need its peer.
    pub(crate) fn need_peer(&mut self, index: usize) {
        self.input(index, crate::controller::Input::PeerNeeded(super::RESOURCE));
    }

    /// The controller of a node that runs.
    pub(crate) fn controller(&mut self, index: usize) -> &mut crate::controller::Controller {
        self.nodes[index].controller.as_mut().expect("it runs")
    }

    /// Tells a node how its disks are.
    pub(crate) fn set_health(&mut self, index: usize, health: crate::controller::Health) {
        self.input(index, crate::controller::Input::Health(health));
    }

    pub(crate) fn cut_one_way(&mut self, from: usize, to: usize) {
        self.cut.insert((from, to));
    }

    pub(crate) fn cut(&mut self, one: usize, other: usize) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
        self.tend_session();
    }

    /// Loses all datagrams between the hosts; the data session goes on.
    pub(crate) fn silence_beacons_between_hosts(&mut self) {
        self.beacons_lost = true;
    }

    pub(crate) fn heal(&mut self) {
        self.cut.clear();
        self.data_cut = false;
    }

    pub(crate) fn copy_store(&self, index: usize) -> StoreCopy {
        StoreCopy {
            records: self.nodes[index].durable.clone(),
            incarnation: self.nodes[index].incarnation,
        }
    }

    /// Restores the state directory from a copy, with its voter id and the incarnation that it had then.
    pub(crate) fn put_store_back(&mut self, index: usize, copy: StoreCopy) {
        assert!(self.nodes[index].controller.is_none());
        self.nodes[index].durable = copy.records;
        self.nodes[index].incarnation = copy.incarnation;
    }

    /// The engine has the voter store record that its replica is in use.
    pub(crate) fn open_disk(&mut self, node: usize) {
        let replica = self.nodes[node].engine.facts.expect("attached").replica;
        self.mark_disk(node, ReplicaMark::Attached(replica));
        self.mark_disk(node, ReplicaMark::Opened(1));
    }

    /// The engine has the voter store record this, which then is durable.
    pub(crate) fn mark_disk(&mut self, node: usize, mark: ReplicaMark) {
        self.report(node, EngineReport::Mark { op: OpId(0), mark });
        self.run(ms(50));
    }

    /// The host goes down at once, and its next start is in another boot.
    pub(crate) fn cut_power(&mut self, index: usize) {
        self.kill(index);
        self.nodes[index].boot += 1;
    }

    /// The node's process gets the signal to stop.
    pub(crate) fn begin_stop(&mut self, index: usize) {
        self.input(index, Input::Stopping);
    }

    /// A node gets a recording of its peer's beacon, from a former voter store. Each is a later one than the last.
    pub(crate) fn replay_beacon(&mut self, index: usize, entry: BeaconEntry) {
        let to = NodeId::ALL[index];
        let header = Header {
            version: Versions::OURS.newest,
            speaks: Versions::OURS,
            cluster: 0xc1,
            from: to.peer(),
            to,
            boot_id: 1,
            voter: VoterId(0xdead),
            incarnation: 1,
            seq: self.now_ms(),
        };
        let mut parts = Vec::new();
        push_beacons(&mut parts, Instant::ZERO, &Timing::FAST, &[entry]);
        let datagram = Datagram { header, parts };
        self.input(index, Input::Received { path: 0, datagram });
    }

    pub(crate) fn pause(&mut self, index: usize, paused: bool) {
        self.nodes[index].paused = paused;
    }

    pub(crate) fn wipe_store(&mut self, index: usize) {
        assert!(self.nodes[index].controller.is_none());
        self.nodes[index].durable.clear();
        self.nodes[index].voter = VoterId(900 + index as u128);
        // A new store begins with an incarnation that was never used.
        self.nodes[index].incarnation += 1_000;
    }

    /// Gives the node a new disk with blank metadata.
    pub(crate) fn renew_disk(&mut self, node: usize) {
        let engine = &mut self.nodes[node].engine;
        (engine.data, engine.lineage, engine.whole) = (0, None, true);
        let last = engine.facts.map_or(0, |facts| facts.replica.0);
        let facts = ReplicaFacts {
            replica: ReplicaId(last + 0x10),
            blank: true,
            ..used_replica(node)
        };
        self.close_session();
        self.report_facts(node, facts);
    }

    /// Makes the voter's record say that it accepted `view` last, in the round `ballot`.
    pub(crate) fn put_vote(&mut self, index: usize, ballot: Ballot, view: View) {
        assert!(self.nodes[index].controller.is_none());
        for record in self.nodes[index].durable.values_mut() {
            record.acceptor.promised = ballot;
            record.acceptor.accepted = Some((ballot, view));
        }
    }

    /// Makes the voter's record say that the last possible round was promised.
    pub(crate) fn use_up_rounds(&mut self, index: usize) {
        for record in self.nodes[index].durable.values_mut() {
            record.acceptor.promised.round = Ballot::ROUND_MAX;
        }
    }

    pub(crate) fn break_store(&mut self, index: usize, broken: bool) {
        self.nodes[index].store_broken = broken;
    }

    pub(crate) fn break_drain(&mut self, index: usize) {
        self.nodes[index].engine.drain_fails = true;
    }
}
