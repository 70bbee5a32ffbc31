//! Lets a node prove its current identity after a replayed datagram has displaced it.
//!
//! A node is identified by the random id of its *voter store*, its durable record of votes, which is new after a
//! reinstall. Random ids have no order, so the id that is heard later counts as the newer one, and the other is
//! *retired* and ignored (`peer.rs`). A delayed or replayed datagram (a *recording*) from before a reinstall therefore
//! retires the real id. The real node recovers by answering a new heartbeat (*beacon*), which no recording can do.
//!
//! But the arbitrator sends no periodic beacons, and two nodes that have retired each other answer none. So a beacon
//! from a retired id gets a *challenge*: an empty answer and, from the arbitrator, also a beacon that the sender can
//! answer.
//!
//! Invariant: nothing here changes what this node knows, and the answer gives the sender no lease.

use core::time::Duration;

use super::heartbeat::push_beacons;
use crate::controller::Controller;
use crate::controller::context::Outbox;
use crate::controller::wire::header::Header;
use crate::controller::wire::message::Part;

/// Least time between two challenges to one node, since a recording may be replayed at any rate. It is less than the
/// time between beacons to the arbitrator, so that a beacon that comes a little early is answered, too. A fast replay
/// can use up every challenge, but that only delays two hosts that have retired each other.
const CHALLENGE_INTERVAL_MIN: Duration = Duration::from_millis(500);

impl Controller {
    /// Answers a datagram of a retired voter store, if it has a beacon and no other was answered just now.
    pub(crate) fn challenge(&mut self, header: &Header, parts: &[Part], outbox: &mut Outbox) {
        let beacon = parts.iter().find_map(|part| match part {
            Part::Beacon { sent, .. } => Some(*sent),
            _ => None,
        });
        let peer = &mut self.peers[header.from.index()];
        let Some(sent) = beacon.filter(|_| self.now >= peer.challenge_at) else {
            return;
        };
        replicator::rare!("a retired voter store is challenged");
        peer.challenge_at = self.now.plus(CHALLENGE_INTERVAL_MIN);
        let reply = &mut outbox.parts[header.from.index()];
        reply.push(Part::BeaconAck {
            sent,
            incarnation: header.incarnation,
            granted: Vec::new(),
            refused: Vec::new(),
        });
        if !self.me.node.is_data() {
            push_beacons(reply, self.now, &self.me.timing, &[]);
        }
    }
}

#[cfg(test)]
mod tests {
    use replicator::types::{Instant, NodeId, VoterId};

    use super::*;
    use crate::controller::tests::fixtures;
    use crate::controller::{Action, ControllerSettings, Datagram, Input, Timing, Versions};

    /// Id of a voter store that neither node has any more.
    const FORMER: VoterId = VoterId(0x99);

    fn at(millis: u64) -> Instant {
        Instant::ZERO.plus(Duration::from_millis(millis))
    }

    fn present(node: NodeId) -> VoterId {
        VoterId(u128::from(node.raw()) + 1)
    }

    fn controller(node: NodeId) -> Controller {
        let settings = ControllerSettings {
            voter: present(node),
            incarnation: 7,
            ..fixtures::settings(node)
        };
        Controller::new(settings, Instant::ZERO).expect("settings fit")
    }

    /// A beacon of a former voter store of `from`.
    fn recording(from: NodeId, to: NodeId) -> Input {
        let header = Header {
            version: Versions::OURS.newest,
            speaks: Versions::OURS,
            cluster: 1,
            from,
            to,
            boot_id: 1,
            voter: FORMER,
            incarnation: 3,
            seq: 1,
        };
        let mut parts = Vec::new();
        push_beacons(&mut parts, at(0), &Timing::FAST, &[]);
        let datagram = Datagram { header, parts };
        Input::Received { path: 0, datagram }
    }

    /// Two nodes on a network that loses nothing and takes no time.
    struct Two {
        nodes: [Controller; 2],
        millis: u64,
    }

    impl Two {
        fn new(nodes: [NodeId; 2]) -> Self {
            let nodes = nodes.map(controller);
            let mut two = Self { nodes, millis: 0 };
            two.run(2_000);
            two
        }

        fn run(&mut self, millis: u64) {
            for _ in 0..millis / 10 {
                self.millis += 10;
                self.give(0, Input::Tick);
                self.give(1, Input::Tick);
            }
        }

        fn give(&mut self, index: usize, input: Input) {
            for datagram in self.said_after(index, input) {
                self.give(1 - index, Input::Received { path: 0, datagram });
            }
        }

        /// What one node says to the other after this input.
        fn said_after(&mut self, index: usize, input: Input) -> Vec<Datagram> {
            let other = self.nodes[1 - index].me.node;
            let mut out = Vec::new();
            self.nodes[index].handle(at(self.millis), input, &mut out);
            let said = out.into_iter().filter_map(|action| match action {
                Action::Send { to, datagram } if to == other => Some(datagram),
                _ => None,
            });
            said.collect()
        }

        /// One node hears a recording of the other; what it says to that is lost.
        fn replay_to(&mut self, index: usize) -> Vec<Datagram> {
            let [to, from] = [index, 1 - index].map(|index| self.nodes[index].me.node);
            self.said_after(index, recording(from, to))
        }

        /// The store that one node takes the other to have, and whether it sees that node.
        fn believes(&self, index: usize) -> (Option<VoterId>, bool) {
            let (node, other) = (&self.nodes[index], self.nodes[1 - index].me.node);
            let voters = node.voters(at(self.millis));
            (voters.ids[other.index()], node.sees(at(self.millis), other))
        }
    }

    #[test]
    fn nodes_hear_each_other_again_whoever_was_misled() {
        for pair in [[NodeId::A, NodeId::ARBITRATOR], [NodeId::A, NodeId::B]] {
            for misled in [&[0][..], &[1], &[0, 1]] {
                let mut two = Two::new(pair);
                for index in misled {
                    two.replay_to(*index);
                    assert_eq!(two.believes(*index).0, Some(FORMER));
                }
                two.run(5_000);
                for index in 0..2 {
                    let truth = (Some(present(pair[1 - index])), true);
                    assert_eq!(two.believes(index), truth, "{pair:?} {misled:?}");
                }
            }
        }
    }

    #[test]
    fn a_recording_cannot_answer_a_challenge_and_causes_few() {
        let mut two = Two::new([NodeId::A, NodeId::ARBITRATOR]);
        two.replay_to(1);
        two.run(2_000);
        // The host is off from now on.
        let mut challenges = 0;
        for _ in 0..1_000 {
            two.millis += 10;
            challenges += two.replay_to(1).len();
        }
        assert_eq!(challenges, 20);
        assert_eq!(two.believes(1), (Some(present(NodeId::A)), false));
    }
}
