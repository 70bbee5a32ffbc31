//! Turns the messages (*parts*) that the controller has produced for an input into datagrams, in a protocol version
//! that each receiver speaks (docs/dev/design.md#mixed-versions).
//!
//! During an upgrade the two data nodes and the arbitrator may run different programs. For example, a silent peer may
//! have been restarted with an older one. While its versions are uncertain, each datagram is sent once in every version
//! that this node speaks. A *beacon* is a heartbeat; a report of this node's disk faults travels with it.

use replicator::types::NodeId;

use crate::controller::context::{Outbox, seen_window};
use crate::controller::wire::header::Header;
use crate::controller::wire::message::{self, Datagram, Part};
use crate::controller::{ARBITRATOR_BEACON, Action, Controller};

impl Controller {
    /// Makes a new controller behave like a program that speaks other versions of datagrams, for the simulator.
    #[cfg(feature = "other-versions")]
    #[must_use]
    pub fn speaking(mut self, versions: crate::controller::Versions) -> Self {
        self.speaks = versions;
        self
    }

    /// Appends the actions of an input to `out`, with all messages packed into datagrams.
    pub(crate) fn flush(&mut self, outbox: Outbox, out: &mut Vec<Action>) {
        // Remember which resource each write of the voter store belongs to, since its completion names only the
        // operation.
        for action in &outbox.actions {
            if let Action::Persist { op, resource, .. } = action {
                self.writing.insert(*op, *resource);
            }
        }
        out.extend(outbox.actions);
        let is_beacon = |part: &Part| matches!(part, Part::Beacon { .. } | Part::BeaconAck { .. });
        for (node, mut parts) in NodeId::ALL.into_iter().zip(outbox.parts) {
            if !self.health.is_well() && parts.iter().any(is_beacon) {
                parts.push(Part::Health(self.health.clone()));
            }
            for parts in message::pack(parts) {
                self.send_datagram(node, &parts, out);
            }
        }
    }

    /// Sends `parts` to `node` in each version that it may need. All copies have the same sequence number, so that the
    /// receiver handles only one of them.
    fn send_datagram(&mut self, node: NodeId, parts: &[Part], out: &mut Vec<Action>) {
        self.seq += 1;
        let timeout = seen_window(node, &self.me);
        for version in self.peers[node.index()].versions(self.now, timeout, self.speaks) {
            let header = Header {
                version,
                speaks: self.speaks,
                cluster: self.cluster,
                from: self.me.node,
                to: node,
                boot_id: self.boot_id,
                voter: self.me.voter,
                incarnation: self.me.incarnation,
                seq: self.seq,
            };
            let parts = parts.to_vec();
            let datagram = Datagram { header, parts };
            out.push(Action::Send { to: node, datagram });
        }
    }

    /// Handles a datagram in a version that this node does not know, or from a node with other keys. The arbitrator
    /// answers, at a limited rate, with a bare header that names its versions: it sends no periodic beacons, so it
    /// would otherwise seem dead. Data nodes do not answer.
    pub(crate) fn on_not_understood(&mut self, header: &Header, out: &mut Vec<Action>) {
        if self.me.node.is_data() || !self.is_for_us(header) {
            return;
        }
        // The arbitrator has no beacons to schedule, so `beacon_at` serves as the earliest time of its next answer.
        let peer = &mut self.peers[header.from.index()];
        if self.now >= peer.beacon_at {
            // Half the interval of beacons, so that one that comes a little early is answered, too.
            peer.beacon_at = self.now.plus(ARBITRATOR_BEACON / 2);
            self.send_datagram(header.from, &[], out);
        }
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use replicator::types::{Instant, VoterId};

    use super::*;
    use crate::controller::tests::fixtures;
    use crate::controller::{Input, Versions};

    /// How `node` answers ten datagrams of host B within a second, all in an unknown version.
    fn answers(node: NodeId) -> Vec<Datagram> {
        let settings = fixtures::settings(node);
        let mut controller = Controller::new(settings, Instant::ZERO).expect("settings fit");
        let newer = Versions::OURS.newest + 1;
        let header = Header {
            version: newer,
            speaks: Versions {
                oldest: newer,
                newest: newer,
            },
            cluster: 1,
            from: NodeId::B,
            to: node,
            boot_id: 2,
            voter: VoterId(2),
            incarnation: 1,
            seq: 1,
        };
        let mut out = Vec::new();
        // After the first beacon, which is no answer.
        let begin = Instant::ZERO.plus(Duration::from_secs(10));
        controller.handle(begin, Input::Tick, &mut out);
        out.clear();
        for nr in 0..10 {
            let now = begin.plus(Duration::from_millis(100) * nr);
            let mut header = header;
            header.seq += u64::from(nr);
            controller.handle(now, Input::NotUnderstood { header }, &mut out);
        }
        let sent = out.into_iter().filter_map(|action| match action {
            Action::Send { datagram, .. } => Some(datagram),
            _ => None,
        });
        // Data nodes also send beacons during that time. Only answers are empty.
        sent.filter(|datagram| datagram.parts.is_empty()).collect()
    }

    /// Two hosts that answered each other would go on for ever.
    #[test]
    fn only_the_arbitrator_answers_what_it_does_not_understand_and_seldom() {
        assert_eq!(answers(NodeId::A).len(), 0);
        assert_eq!(answers(NodeId::ARBITRATOR).len(), 2);
    }
}
