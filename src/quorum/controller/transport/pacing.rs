//! The rate of a host's heartbeats (*beacons*) to the arbitrator, the third voter. One arbitrator serves hundreds of
//! pairs of hosts, so an idle pair sends it only one datagram a second: each host one in two seconds.
//!
//! No decision waits for these beacons, since votes have their own messages. They show whether the arbitrator is alive,
//! and carry committed *views* (the records of which node is Primary and which replicas are in sync) to an arbitrator
//! that has lost them (`replay.rs`). That is urgent when the other host may be stale: the arbitrator may just have been
//! restored from a backup, and the stale host may be about to ask it for its vote. So the rate is low only while this
//! host sees both other nodes, and a host without its peer quickly retries an unanswered beacon.
//!
//! Invariant: at any pace the arbitrator is sent three beacons before it counts as lost, the last of them three seconds
//! after the newest one that it answered.

use core::time::Duration;

use replicator::types::{Instant, NodeId};

use crate::controller::{ARBITRATOR_BEACON, Controller};

/// Time from an answered beacon to the next one, in the steady state.
const STEADY_INTERVAL: Duration = Duration::from_secs(2);

/// Time from an unanswered beacon to the next one, in the steady state.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Time from a beacon that was not answered to the next one, while the peer is not seen.
const RETRY_INTERVAL_WITHOUT_PEER: Duration = Duration::from_millis(200);

impl Controller {
    /// Time from the beacon that is sent to `node` now to the next one, unless [`Self::slow_down`] prolongs it.
    pub(crate) fn beacon_interval(&self, node: NodeId) -> Duration {
        if node.is_data() {
            self.me.timing.beacon
        } else if self.is_steady() {
            RETRY_INTERVAL
        } else if !self.sees(self.now, self.me.node.peer()) {
            RETRY_INTERVAL_WITHOUT_PEER
        } else {
            ARBITRATOR_BEACON
        }
    }

    /// Handles the answer of `from` to the beacon with the send time `sent`. Each beacon to the arbitrator schedules
    /// its own retry. If the answer arrives before that retry is due, the next beacon is postponed to the regular
    /// interval.
    pub(crate) fn slow_down(&mut self, from: NodeId, sent: Instant) {
        let next = self.peers[from.index()].beacon_at;
        if from.is_data() || self.now >= next {
            return;
        }
        // The gap between `sent` and the next beacon shows which retry interval was scheduled. An answer to an older
        // beacon matches neither, and changes nothing.
        if next == sent.plus(RETRY_INTERVAL) && self.is_steady() {
            self.peers[from.index()].beacon_at = sent.plus(STEADY_INTERVAL);
        } else if next == sent.plus(RETRY_INTERVAL_WITHOUT_PEER) {
            self.peers[from.index()].beacon_at = sent.plus(ARBITRATOR_BEACON);
        }
    }

    /// Sends the arbitrator a beacon at once if the node that was `lost` is the peer.
    pub(crate) fn speed_up(&mut self, lost: NodeId) {
        if lost.is_data() && self.me.node.is_data() {
            self.peers[NodeId::ARBITRATOR.index()].beacon_at = self.now;
        }
    }

    /// Whether this host is in the steady state: it sees both other nodes, and no burst of replayed views is running.
    fn is_steady(&self) -> bool {
        let repeats = self.replay.is_in_burst() && !self.resources.is_empty();
        !repeats && self.others().all(|node| self.sees(self.now, node))
    }
}

#[cfg(test)]
mod tests {
    use replicator::types::VoterId;

    use super::*;
    use crate::controller::tests::fixtures;
    use crate::controller::wire::message::Part;
    use crate::controller::{Action, ControllerEvent, ControllerSettings, Input, Timing};

    /// What host A does about the arbitrator in milliseconds 10,000 to 20,000, counted from the first of them.
    #[derive(Debug, Default, PartialEq, Eq)]
    struct Seen {
        beacons: Vec<u64>,
        lost: Vec<u64>,
    }

    /// Runs three nodes. `is_deaf` says which one gets no datagram at a time, counted like those of [`Seen`].
    fn run(is_deaf: impl Fn(NodeId, u64) -> bool) -> Seen {
        let mut nodes = NodeId::ALL.map(|node| {
            let settings = ControllerSettings {
                voter: VoterId(u128::from(node.raw()) + 1),
                timing: Timing::DEFAULT,
                ..fixtures::settings(node)
            };
            Controller::new(settings, Instant::ZERO).unwrap()
        });
        let mut seen = Seen::default();
        for millis in (0..20_000_u64).step_by(100) {
            let now = Instant::ZERO.plus(Duration::from_millis(millis));
            let counted = millis.checked_sub(10_000);
            let mut inputs = Vec::from(NodeId::ALL.map(|node| (node, Input::Tick)));
            while let Some((node, input)) = inputs.pop() {
                let mut actions = Vec::new();
                nodes[node.index()].handle(now, input, &mut actions);
                let of_a = counted.filter(|_| node == NodeId::A);
                for action in actions {
                    match action {
                        Action::Send { to, datagram } => {
                            if !to.is_data() && matches!(datagram.parts[0], Part::Beacon { .. }) {
                                seen.beacons.extend(of_a);
                            }
                            if !counted.is_some_and(|at| is_deaf(to, at)) {
                                inputs.push((to, Input::Received { path: 0, datagram }));
                            }
                        }
                        Action::Event(ControllerEvent::NodeLost { node }) if !node.is_data() => {
                            seen.lost.extend(of_a);
                        }
                        _ => {}
                    }
                }
            }
        }
        seen
    }

    /// The first beacon of a calm time.
    fn first() -> u64 {
        run(|_, _| false).beacons[0]
    }

    fn pauses(seen: &Seen) -> Vec<u64> {
        seen.beacons.windows(2).map(|two| two[1] - two[0]).collect()
    }

    #[test]
    fn while_all_is_well_a_host_sends_a_beacon_in_two_seconds() {
        let seen = run(|_, _| false);
        assert_eq!((pauses(&seen), seen.lost), (vec![2000; 4], vec![]));
    }

    #[test]
    fn two_lost_beacons_in_a_row_are_not_taken_for_a_lost_arbitrator() {
        let lost = first() + 2000..first() + 3000;
        let seen = run(|node, at| !node.is_data() && lost.contains(&at));
        assert_eq!(pauses(&seen)[..4], [2000, 500, 500, 2000]);
        assert!(seen.lost.is_empty());
    }

    #[test]
    fn a_dead_arbitrator_is_noticed_in_three_seconds_and_then_asked_once_a_second() {
        let first = first();
        let seen = run(|node, at| !node.is_data() && at > first);
        assert_eq!(seen.lost, [first + 3200]);
        assert_eq!(pauses(&seen)[..6], [2000, 500, 500, 500, 1000, 1000]);
    }

    #[test]
    fn a_host_that_has_lost_its_peer_sends_a_beacon_at_once_and_then_each_second() {
        let first = first();
        let seen = run(|node, at| node == NodeId::B && at > first);
        let pauses = pauses(&seen);
        assert!(pauses[0] <= 1000, "{pauses:?}");
        assert_eq!(pauses[1..5], [1000; 4]);
    }

    /// Scenario: the arbitrator was restored from a backup, and two beacons that would have told it what it forgot were
    /// lost. Then the host that was behind came back, and the two took over.
    #[test]
    fn a_host_without_its_peer_soon_repeats_a_beacon_that_was_not_answered() {
        let first = first();
        let lost = first + 3000..first + 5000;
        let seen = run(|node, at| match node.is_data() {
            true => node == NodeId::B && at > first,
            false => lost.contains(&at),
        });
        let tried = seen.beacons.iter().filter(|at| lost.contains(at)).count();
        assert!(tried >= 5, "{seen:?}");
        assert_eq!(pauses(&seen).last(), Some(&1000));
    }
}
