//! Stories at the limits of the failure model, and beyond them: `world/limits.rs` says what is still promised there.
//! Also one about an Add that is decided late, and one about the wait of R17.

use replicator::types::{Failover, NodeId, ReplicationProtocol};
use serde::{Deserialize, Serialize};

use super::{DATA_NODES, RESTORED_AT, Teller, at_vote_of};
use crate::clock::{MICROS, MILLIS, SECS, SimTime};
use crate::plan::{Blow, DiskOp, FaultWhat, Op, OpKind, Options};
use crate::rng::Rng;

/// A fault that the design assumes not to happen, or an order that takes the operator at his word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Beyond {
    /// The node's data disks only claim to flush. That shows if its power goes while its peer has everything.
    LieOnFlush(NodeId),
    /// A backup of the whole machine is made: disks, metadata and voter store.
    BackupHost(NodeId),
    /// All three machines are restored, if they are off and their backups are of one view.
    RestoreHosts,
    /// `primary --force`, if both other nodes are dead.
    ForceAlone(NodeId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    LyingDisk,
    Drift,
    OldHosts,
    ForceAlone,
    LateAdd,
    SilentKeeper,
}

impl Limit {
    pub(super) fn set_options(self, rng: &mut Rng, options: &mut Options) {
        if matches!(self, Self::LyingDisk | Self::Drift | Self::OldHosts) {
            (options.protocol, options.failover) = (ReplicationProtocol::C, Failover::Auto);
        }
        if self == Self::SilentKeeper {
            return;
        }
        if self != Self::Drift {
            // Lost beacons could make the other node Primary, and it matters here which one is.
            options.net.loss_per_mille = 0;
            return;
        }
        // Leases have a margin that nearly covers 5 %. With 30 % they last beyond the takeover.
        let error = rng.pick(&[50_000, 300_000, -50_000, -300_000]);
        options.rate_ppm = [-error, error, rng.pick(&[error, -error])];
    }
}

impl Teller<'_> {
    pub(super) fn limit(&mut self, limit: Limit, node: NodeId, ops: &mut [Op]) {
        match limit {
            Limit::LyingDisk => self.lying_disk(node),
            Limit::Drift => self.drift(),
            Limit::OldHosts => self.old_hosts(node),
            Limit::ForceAlone => self.force_alone(node),
            Limit::SilentKeeper => self.silent_keeper(),
            Limit::LateAdd => self.late_add(ops),
        }
    }

    fn beyond(&mut self, at: u64, length: u64, what: Beyond) {
        self.add(at, length, FaultWhat::Beyond(what));
    }

    /// The node loses its power, as Primary or as Secondary. Its peer serves from then on.
    fn lying_disk(&mut self, node: NodeId) {
        let (from, at) = (self.within(1000, 6000), self.within(7000, 11_000));
        self.beyond(from, at + MILLIS - from, Beyond::LieOnFlush(node));
        let length = self.rng.log_between(5 * MILLIS, 3 * SECS);
        self.add(at, length, FaultWhat::Power(node));
    }

    /// Each node in turn is a Primary that lives on while the other one takes over.
    fn drift(&mut self) {
        for _ in 0..6 {
            let what = FaultWhat::Strike {
                blow: (self.rng).pick(&[Blow::Isolate, Blow::Isolate, Blow::Mute, Blow::Pause]),
                in_request: self.rng.chance(300),
                after: self.rng.log_between(MICROS, 100 * MILLIS),
            };
            let length = self.within(500, 1600);
            self.add(2 * SECS, length, what);
        }
    }

    /// The backups are not of one moment. A node restarts after them, so that the voter stores have newer views to lose.
    fn old_hosts(&mut self, restarts: NodeId) {
        for node in NodeId::ALL {
            let at = self.within(3000, 6000);
            self.beyond(at, MILLIS, Beyond::BackupHost(node));
            let (at, until) = (self.within(9000, 9500), self.within(10_600, 11_500));
            self.add(at, until - at, FaultWhat::Power(node));
        }
        let at = self.within(6100, 7000);
        self.off_for_a_moment(restarts, at);
        self.beyond(RESTORED_AT * MILLIS, MILLIS, Beyond::RestoreHosts);
    }

    /// The arbitrator returns first: together the two others could go on with the old history.
    fn force_alone(&mut self, node: NodeId) {
        let at = self.within(4000, 6000);
        self.off(NodeId::ARBITRATOR, at, 12 * SECS);
        self.off(node.peer(), at, 14 * SECS);
        let ordered_at = at + self.within(800, 2000);
        self.beyond(ordered_at, 3500 * MILLIS, Beyond::ForceAlone(node));
    }

    /// The Primary loses its power, and its peer falls silent before it can take over. The wait for that peer begins
    /// again if the Primary restarts (`world/patience.rs`).
    fn silent_keeper(&mut self) {
        let [node, peer] = DATA_NODES;
        let (at, away) = (self.within(3000, 4000), self.within(5, 1500));
        self.add(at, away, FaultWhat::Power(node));
        let what = match self.rng.below(4) {
            0 => FaultWhat::Kill(peer),
            1 => FaultWhat::Pause(peer),
            2 => FaultWhat::Mute(peer),
            _ => Blow::Isolate.on(peer),
        };
        let (soon, length) = (self.within(0, 100), self.within(5000, 12_000));
        self.add(at + soon, length, what);
        if self.rng.chance(400) {
            let at = at + away + self.within(1, 6000);
            self.off_for_a_moment(node, at);
        }
    }

    /// The peer returns, and the connection is reset while the voters take long to add it (R4). Mostly the Primary's
    /// disk fails when they have, and then its daemon dies.
    fn late_add(&mut self, ops: &mut [Op]) {
        let [node, peer] = DATA_NODES;
        let (at, back_at) = (self.within(3000, 4000), self.within(5500, 6000));
        self.off(peer, at, back_at);
        let extra = self.within(150, 900);
        // The next vote is for the Add.
        let on_vote = |length, after, what| (length, at_vote_of(node, after, what));
        let stall = |node| FaultWhat::StoreStall { node, extra };
        let mut faults = vec![
            on_vote(100 * MILLIS, 0, stall(peer)),
            on_vote(100 * MILLIS, 0, stall(NodeId::ARBITRATOR)),
            on_vote(MILLIS, self.within(0, 50), FaultWhat::Reset),
        ];
        if self.rng.chance(800) {
            let fails_after = extra - self.within(0, 20);
            let per_mille = 1000;
            let data = FaultWhat::DiskError {
                node,
                op: DiskOp::Any,
                per_mille,
                on: None,
            };
            let dies_after = extra + self.rng.log_between(MILLIS, 200 * MILLIS);
            faults.extend([
                // No further view is decided before it dies.
                on_vote(SECS, fails_after, stall(peer)),
                on_vote(SECS, fails_after, stall(NodeId::ARBITRATOR)),
                on_vote(3 * SECS, fails_after, data),
                on_vote(
                    3 * SECS,
                    fails_after,
                    FaultWhat::MetaError { node, per_mille },
                ),
                on_vote(2 * SECS, dies_after, FaultWhat::Kill(node)),
            ]);
        }
        for (length, what) in faults {
            self.add(back_at, length, what);
        }
        // One of these is under way at the reset.
        for op in ops
            .iter_mut()
            .filter(|it| matches!(it.kind, OpKind::Write { .. }))
        {
            if self.rng.chance(700) {
                op.at = SimTime(back_at + self.within(0, 600));
            }
        }
    }
}
