//! Measures how long a resource has been unserved, degraded, or without any change. Each is normal for a moment, as
//! during a failover, so `status` raises an alarm only if it lasts.
//!
//! The input is each new [`ShardSnapshot`], the data path's copy of the state of the resource's replication engine.

use replicator::engine::{HeldReason, Snapshot};
use replicator::types::{ConnectionState, DiskState, Instant, ReplicationState, Role};

use twinblk_datapath::snapshot::ShardSnapshot;

/// Since when a resource is unserved, degraded or unchanged.
#[derive(Debug, Default)]
pub(crate) struct StateTimes {
    /// Since when neither this node nor a connected peer serves, without an operator having ordered that.
    pub(crate) unserved: Option<Instant>,
    /// Since when the replicas are not both connected and up to date.
    pub(crate) degraded: Option<Instant>,
    /// The newest state, and since when it lasts.
    state: Option<(State, Instant)>,
}

/// The parts of the engine's state that change while a degraded resource recovers. Each pair is this node's value and
/// the peer's, and `held` is why I/O is suspended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct State {
    roles: [Role; 2],
    disks: [DiskState; 2],
    connection: ConnectionState,
    replication: ReplicationState,
    held: Option<HeldReason>,
    resynced_blocks: Option<u64>,
}

impl State {
    fn of(engine: &Snapshot) -> Self {
        Self {
            roles: [engine.role, engine.peer_role],
            disks: [engine.disk, engine.peer_disk],
            connection: engine.connection,
            replication: engine.replication,
            held: engine.held,
            resynced_blocks: engine.resync.map(|resync| resync.done_blocks),
        }
    }
}

impl StateTimes {
    /// Takes a new snapshot; `None`: the resource is down. `is_held`: an operator has demoted it.
    pub(crate) fn note(&mut self, snapshot: Option<&ShardSnapshot>, is_held: bool) {
        let Some(ShardSnapshot { engine, at, .. }) = snapshot else {
            *self = Self::default();
            return;
        };
        let state = State::of(engine);
        let since = |began: Option<Instant>, lasts: bool| lasts.then(|| began.unwrap_or(*at));
        // No node is expected to serve a resource that an operator has demoted, or a new (`blank`) one.
        let is_wanted = !is_held && !engine.blank;
        let is_served = state.roles.contains(&Role::Primary);
        self.unserved = since(self.unserved, is_wanted && !is_served);
        self.degraded = since(self.degraded, state.disks != [DiskState::UpToDate; 2]);
        if self.state.is_none_or(|(old, _)| old != state) {
            self.state = Some((state, *at));
        }
    }

    /// Since when the state has not changed. `None` if no change is expected, because the resource is neither degraded
    /// nor has its I/O suspended.
    pub(crate) fn unchanged(&self) -> Option<Instant> {
        let (state, since) = self.state?;
        let is_waiting = self.degraded.is_some() || state.held.is_some();
        is_waiting.then_some(since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::status::tests::serving;

    #[test]
    fn each_time_counts_from_the_beginning_of_its_state() {
        let mut times = StateTimes::default();
        let mut snapshot = serving();
        let mut at = |nanos, change: fn(&mut Snapshot)| {
            snapshot.at = Instant(nanos);
            change(&mut snapshot.engine);
            times.note(Some(&snapshot), false);
            [times.unserved, times.degraded, times.unchanged()].map(|it| it.map(|at| at.0))
        };
        assert_eq!(at(1, |_| ()), [None, Some(1), Some(1)]);
        assert_eq!(at(2, |it| it.inflight = 9), [None, Some(1), Some(1)]);
        let advance = |it: &mut Snapshot| it.resync.as_mut().unwrap().done_blocks += 1;
        assert_eq!(at(3, advance), [None, Some(1), Some(3)]);
        assert_eq!(at(4, |it| it.peer_disk = DiskState::UpToDate), [None; 3]);
        assert_eq!(at(5, |it| it.role = Role::Secondary), [Some(5), None, None]);
        assert_eq!(at(6, |_| ()), [Some(5), None, None]);
        assert_eq!(at(7, |it| it.peer_role = Role::Primary), [None; 3]);
    }
}
