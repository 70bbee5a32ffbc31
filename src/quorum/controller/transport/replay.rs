//! Resends committed views to the arbitrator, in case it has lost them. A *view* is the numbered record of a resource's
//! Primary and in-sync replicas, on which two hosts and the arbitrator agree by Paxos.
//!
//! An arbitrator whose state directory was restored from a backup votes with its old state. Together with a host that
//! has been off since then, it forms a majority that knows nothing of the views in between, and could promote a stale
//! replica. The arbitrator cannot detect its loss. The hosts may even ignore it, because to a node that has heard its
//! later starts, its datagrams look like replays. So both hosts keep resending their last accepted views unasked,
//! round-robin, a few resources with each heartbeat (*beacon*). When the arbitrator seems to have restarted, they
//! resend all of them in a *burst*.
//!
//! This cannot decide anything new: a voter that has promised a higher ballot since refuses the Accept, unless it
//! knows that the view is chosen ([`Acceptor::catch_up`](crate::controller::consensus::register::Acceptor::catch_up)).

use core::ops::Bound::{Excluded, Unbounded};

use replicator::types::{Instant, NodeId, ResourceId, VoterId};

use crate::controller::wire::header::Header;
use crate::controller::wire::message::Part;
use crate::controller::{ARBITRATOR_BEACON, Controller};

/// Number of existing resources replayed with each beacon: 520 bytes, which fit into the beacon's datagram if that
/// lists up to 20 resources. This only makes up for datagrams of the burst that were lost.
const RESOURCES_PER_BEACON: usize = 2;

/// Number of resources replayed with each beacon during a burst, which lasts until every resource, even a removed one,
/// has been sent twice: 23 datagrams a second.
const RESOURCES_PER_BURST_BEACON: usize = 100;

/// The progress of the replay to the arbitrator.
#[derive(Debug, Default)]
pub(crate) struct ViewReplay {
    /// Voter id, boot id and incarnation in the newest datagram of the arbitrator, even if it looked like an old
    /// one. After a restore from a copy made before the last start the incarnation is the same again; only the boot
    /// id differs.
    life: Option<(VoterId, u128, u32)>,
    /// The resource that was replayed last.
    last: ResourceId,
    /// How many resources the burst still has to send.
    burst_left: usize,
    /// When the newest parts were first sent, and the values of `last` and `burst_left` before that, for a
    /// retransmission.
    newest: Option<(Instant, ResourceId, usize)>,
}

impl ViewReplay {
    /// Notes a datagram of the arbitrator. If it has restarted since its last one, it may have forgotten any of the
    /// `resources`. Returns whether to send it a beacon at once: not during a burst, or each replayed datagram of an
    /// earlier life would cause a beacon.
    pub(crate) fn note_identity(&mut self, header: &Header, resources: usize) -> bool {
        let life = Some((header.voter, header.boot_id, header.incarnation));
        if self.life == life {
            return false;
        }
        self.life = life;
        self.begin_burst(resources)
    }

    /// Whether a burst is running.
    pub(crate) fn is_in_burst(&self) -> bool {
        self.burst_left > 0
    }

    /// Begins a burst over all `resources`. Returns whether to send a beacon at once, as [`Self::note_identity`] does.
    pub(crate) fn begin_burst(&mut self, resources: usize) -> bool {
        self.newest = None;
        core::mem::replace(&mut self.burst_left, 2 * resources.max(1)) == 0
    }
}

impl Controller {
    /// The parts to send with a beacon to the arbitrator. A beacon that retries an unanswered one carries the same
    /// parts, but only within the usual beacon interval: the arbitrator may be receiving although its answers are lost.
    pub(crate) fn replay_parts(&mut self) -> Vec<Part> {
        let answered = self.peers[NodeId::ARBITRATOR.index()].answered();
        // `answered` is the send time of the newest beacon that the arbitrator has answered. If the last beacon seems
        // lost, rewind the position, so that the same resources are sent again.
        let is_lost =
            |sent: Instant| answered < Some(sent) && self.now < sent.plus(ARBITRATOR_BEACON);
        let own = &mut self.replay;
        match own.newest.filter(|(sent, ..)| is_lost(*sent)) {
            Some((_, last, burst_left)) => (own.last, own.burst_left) = (last, burst_left),
            None => own.newest = Some((self.now, own.last, own.burst_left)),
        }
        self.next_replay_parts()
    }

    /// The parts for the next resources in round-robin order.
    fn next_replay_parts(&mut self) -> Vec<Part> {
        let Some((arbitrator, ..)) = self.replay.life else {
            return Vec::new();
        };
        let ViewReplay {
            last, burst_left, ..
        } = self.replay;
        let count = burst_left.min(RESOURCES_PER_BURST_BEACON);
        let later = (self.resources).range((Excluded(last), Unbounded));
        let in_turn = later.chain(self.resources.range(..=last));
        let due: Vec<_> = match count {
            // Outside a burst, removed resources are skipped.
            0 => in_turn
                .filter(|(_, resource)| !resource.has_ended())
                .take(RESOURCES_PER_BEACON)
                .collect(),
            _ => in_turn.take(count).collect(),
        };
        self.replay.burst_left = burst_left.saturating_sub(due.len());
        self.replay.last = due.last().map_or(last, |(id, _)| **id);
        // Each resource contributes its committed view and the Accept for it, if the view records this arbitrator's
        // store.
        let settled = due
            .iter()
            .filter_map(|(_, resource)| resource.view_to_replay(&self.me, arbitrator));
        settled.flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;
    use std::collections::BTreeSet;

    use replicator::types::{View, ViewCause, VoterSet};

    use super::*;
    use crate::controller::consensus::register::Acceptor;
    use crate::controller::tests::fixtures::{ballot, founded, settings};
    use crate::controller::{Action, ControllerSettings, Datagram, Input, Versions, VoterRecord};

    fn controller(stored: Vec<(ResourceId, VoterRecord)>) -> Controller {
        let settings = ControllerSettings {
            stored,
            ..settings(NodeId::A)
        };
        Controller::new(settings, Instant::ZERO).unwrap()
    }

    fn record(view: View) -> VoterRecord {
        VoterRecord {
            acceptor: Acceptor {
                promised: ballot(5, 1),
                accepted: Some((ballot(4, 1), view)),
            },
            committed: Some(view),
            ..VoterRecord::default()
        }
    }

    fn ended() -> View {
        View {
            cause: ViewCause::Ended,
            ..founded()
        }
    }

    fn voice(voter: u128, boot_id: u128, incarnation: u32) -> Header {
        Header {
            version: Versions::OURS.newest,
            speaks: Versions::OURS,
            cluster: 1,
            from: NodeId::ARBITRATOR,
            to: NodeId::A,
            boot_id,
            voter: VoterId(voter),
            incarnation,
            seq: 1,
        }
    }

    fn hear(controller: &mut Controller, voter: u128, boot_id: u128, incarnation: u32) -> bool {
        let header = voice(voter, boot_id, incarnation);
        let count = controller.resources.len();
        controller.replay.note_identity(&header, count)
    }

    fn repeated(controller: &mut Controller) -> Vec<u64> {
        let parts = controller.next_replay_parts();
        let ids = parts.chunks(2).map(|pair| match pair {
            [
                Part::Learned { view, .. },
                Part::Accept {
                    resource,
                    view: again,
                    ..
                },
            ] if view == again => resource.0,
            other => panic!("{other:?}"),
        });
        ids.collect()
    }

    /// Records of removed resources are kept for ever. They must not delay the repetition of existing ones.
    #[test]
    fn each_life_gets_everything_at_once_and_then_what_stands_in_turn() {
        let past = (1..=300).map(|id| (ResourceId(id), record(ended())));
        let stand = (301..=303).map(|id| (ResourceId(id), record(founded())));
        let mut controller = controller(past.chain(stand).collect());
        assert!(repeated(&mut controller).is_empty(), "nobody was heard");
        for (boot, incarnation) in [(1, 7), (1, 8), (2, 8), (3, 5)] {
            assert!(hear(&mut controller, 3, boot, incarnation));
            assert!(!hear(&mut controller, 3, boot, incarnation));
            let mut all: Vec<_> = (0..7).flat_map(|_| repeated(&mut controller)).collect();
            all.sort_unstable();
            let twice: Vec<_> = (1..=303).flat_map(|id| [id, id]).collect();
            assert_eq!(all, twice);
            let mut later: Vec<_> = (0..3).flat_map(|_| repeated(&mut controller)).collect();
            later.sort_unstable();
            assert_eq!(later, [301, 301, 302, 302, 303, 303]);
        }
    }

    /// Two arbitrators run with copies of one state directory. If each change between them caused a beacon, the
    /// beacons would never stop.
    #[test]
    fn two_voices_in_turn_are_no_reason_to_begin_again() {
        let stored = (1..=3).map(|id| (ResourceId(id), record(founded())));
        let mut controller = controller(stored.collect());
        assert!(hear(&mut controller, 3, 1, 7));
        assert_eq!(repeated(&mut controller), [1, 2, 3]);
        assert!(!hear(&mut controller, 3, 2, 8));
        assert!(!hear(&mut controller, 3, 1, 7));
        assert_eq!(repeated(&mut controller), [1, 2, 3]);
    }

    #[test]
    fn what_was_not_answered_is_sent_again_for_a_second() {
        let stored = (1..=300).map(|id| (ResourceId(id), record(founded())));
        let mut controller = controller(stored.collect());
        hear(&mut controller, 3, 1, 7);
        let mut first_at = |millis, is_answered| {
            let now = Instant::ZERO.plus(Duration::from_millis(millis));
            controller.now = now;
            let parts = controller.replay_parts();
            if is_answered {
                controller.peers[NodeId::ARBITRATOR.index()].note_answer(now, now);
            }
            match parts[0] {
                Part::Learned { resource, .. } => resource.0,
                _ => 0,
            }
        };
        let beacons = [
            (0, false),
            (200, false),
            (800, false),
            (1000, false),
            (1200, true),
            (1400, false),
        ];
        assert_eq!(
            beacons.map(|(at, is)| first_at(at, is)),
            [1, 1, 1, 101, 101, 201]
        );
    }

    /// Scenario: the arbitrator's machine is put back to a snapshot with its memory. Its process is the one from
    /// before, by all that its datagrams say.
    #[test]
    fn an_arbitrator_whose_memory_was_restored_gets_everything_again() {
        let stored = (1..=300).map(|id| (ResourceId(id), record(founded())));
        let mut controller = controller(stored.collect());
        let mut left_after_answer = |second, seq| {
            let header = Header {
                seq,
                ..voice(3, 1, 7)
            };
            let sent = Instant::ZERO.plus(Duration::from_secs(second));
            let parts = vec![Part::BeaconAck {
                sent,
                incarnation: 1,
                granted: Vec::new(),
                refused: Vec::new(),
            }];
            let datagram = Datagram { header, parts };
            let input = Input::Received { path: 0, datagram };
            controller.handle(sent, input, &mut Vec::new());
            controller.replay.burst_left
        };
        let left = [1, 2, 3, 4, 5, 6, 7].map(|second| left_after_answer(second, 500 + second));
        assert_eq!(left, [500, 400, 300, 200, 100, 0, 0]);
        let left = [8, 9, 10].map(|second| left_after_answer(second, second));
        assert_eq!(left, [500, 400, 300]);
    }

    /// Scenario: an upgraded arbitrator is restored from a snapshot of its machine, with the older program. This node
    /// spoke to it in the newer version, and takes its datagrams for replayed old ones.
    #[test]
    fn all_is_repeated_in_a_version_that_a_restored_arbitrator_speaks() {
        let this = Versions::OURS;
        let next = Versions {
            newest: this.newest + 1,
            ..this
        };
        for count in [1, 4, 8, 40] {
            let stored = (1..=count).map(|id| (ResourceId(id), record(founded())));
            let mut controller = controller(stored.collect());
            controller.speaks = next;
            let mut said_in = |second, speaks, boot_id, parts| {
                let header = Header {
                    speaks,
                    seq: second,
                    ..voice(3, boot_id, 7)
                };
                let datagram = Datagram { header, parts };
                let now = Instant::ZERO.plus(Duration::from_secs(second));
                let mut out = Vec::new();
                controller.handle(now, Input::Received { path: 0, datagram }, &mut out);
                let mut said = [BTreeSet::new(), BTreeSet::new()];
                for action in out {
                    if let Action::Send { to, datagram } = action
                        && to == NodeId::ARBITRATOR
                    {
                        let newer = datagram.header.version == next.newest;
                        let parts = datagram.parts.into_iter();
                        said[usize::from(newer)].extend(parts.filter_map(|part| match part {
                            Part::Accept { resource, .. } => Some(resource.0),
                            _ => None,
                        }));
                    }
                }
                said
            };
            let answer = |second| Part::BeaconAck {
                sent: Instant::ZERO.plus(Duration::from_secs(second)),
                incarnation: 1,
                granted: Vec::new(),
                refused: Vec::new(),
            };
            for second in 1..5 {
                let [older, newer] = said_in(second, next, 1, vec![answer(second)]);
                assert!(older.is_empty() && !newer.is_empty());
            }
            let [older, _] = said_in(5, this, 2, Vec::new());
            assert_eq!(older, (1..=count).collect());
        }
    }

    /// An undecided view is left to its proposer, and a view that one voter decided alone has no majority.
    #[test]
    fn only_what_a_majority_decided_is_repeated() {
        let mut undecided = record(founded());
        undecided.committed = None;
        let alone = record(View {
            voters: VoterSet([Some(VoterId(1)), None, None]),
            ..founded()
        });
        let stored = [VoterRecord::default(), undecided, alone, record(founded())];
        let stored = (1..).map(ResourceId).zip(stored);
        let mut controller = controller(stored.collect());
        hear(&mut controller, 3, 1, 1);
        assert_eq!(repeated(&mut controller), [4]);
    }

    /// The arbitrator's store is new: by order, it may have helped to found another resource of that name.
    #[test]
    fn an_arbitrator_without_a_vote_gets_nothing() {
        let mut controller = controller(vec![(ResourceId(1), record(founded()))]);
        hear(&mut controller, 0x99, 1, 1);
        assert!(repeated(&mut controller).is_empty());
    }
}
