//! What the shard needs of an engine, so that it can be driven by a simpler one in tests.

use replicator::engine::{Engine, EngineConfig, HeldReason, Input, MarkRun, Outbox, Snapshot};
use replicator::meta::evidence::Evidence;
use replicator::types::{BlockCount, BlockRange, Instant, OpId, Role, VolumeRow};

use crate::api::{ResourceSetup, ShardSetup};

/// The state machine of one resource, as the shard drives it.
pub(crate) trait ReplicationEngine {
    /// Consumes one input, appends every resulting action.
    fn handle(&mut self, now: Instant, input: Input, out: &mut Outbox);
    /// When the engine needs an `Input::Tick`, if nothing else happens before.
    fn next_deadline(&self) -> Option<Instant>;
    /// A snapshot of its state, for the rest of the daemon.
    fn snapshot(&self) -> Snapshot;
    /// Like [`Engine::role`]: asked for each input, where a snapshot would cost too much.
    fn role(&self) -> Role {
        self.snapshot().role
    }
    /// See [`Engine::held_reason`].
    fn held(&self) -> Option<HeldReason> {
        self.snapshot().held
    }
    /// See [`Engine::reads_are_local`].
    fn reads_are_local(&self) -> bool {
        false
    }
    /// See [`Engine::peer_unmaps`].
    fn peer_unmaps(&self, place: usize) -> bool {
        let _ = place;
        true
    }
    /// Whether its disk has been silent for so long that it may soon be given up.
    fn doubts_disk(&self) -> bool {
        false
    }
    /// See [`Engine::failed_without_loss`].
    fn failed_without_loss(&self) -> bool {
        false
    }
    /// See [`Engine::note_device_busy`].
    fn note_device_busy(&mut self, _now: Instant, _place: Option<usize>) {}
    /// See [`Engine::set_evidence`].
    fn set_evidence(&mut self, evidence: Evidence) {
        drop(evidence);
    }
    /// See [`Engine::set_write_through`].
    fn set_write_through(&mut self, write_through: bool) {
        let _ = write_through;
    }
    /// See [`Engine::allow_durable_writes`]. An engine that passes this on must pass on `is_durable_write`, too.
    fn allow_durable_writes(&mut self, is_allowed: bool) {
        let _ = is_allowed;
    }
    /// See [`Engine::is_durable_write`].
    fn is_durable_write(&self, op: OpId) -> bool {
        let _ = op;
        false
    }
    /// See [`Engine::suspended_bytes`].
    fn suspended_bytes(&self) -> usize {
        0
    }
    /// See [`Engine::may_take_row`].
    fn may_take_row(&self, row: &VolumeRow) -> bool {
        let _ = row;
        true
    }
    /// See [`Engine::offered_blocks`].
    fn offered_blocks(&self) -> BlockCount {
        BlockCount(self.snapshot().size_blocks.unwrap_or(0))
    }
    /// See [`Engine::checks_integrity`].
    fn checks_integrity(&self) -> bool {
        false
    }
    /// See [`Engine::marks`].
    fn marks(&self, range: BlockRange, count_max: usize) -> Option<Vec<MarkRun>> {
        let _ = (range, count_max);
        None
    }
    /// See [`Engine::marked_blocks`].
    fn marked_blocks(&self, range: BlockRange) -> BlockCount {
        let _ = range;
        BlockCount(0)
    }
}

/// Makes the engine of a resource.
pub(crate) type EngineFactory =
    Box<dyn Fn(&ShardSetup, &ResourceSetup) -> Box<dyn ReplicationEngine> + Send>;

impl ReplicationEngine for Engine {
    fn handle(&mut self, now: Instant, input: Input, out: &mut Outbox) {
        Engine::handle(self, now, input, out);
    }

    fn next_deadline(&self) -> Option<Instant> {
        Engine::next_deadline(self)
    }

    fn snapshot(&self) -> Snapshot {
        Engine::snapshot(self)
    }

    fn role(&self) -> Role {
        Engine::role(self)
    }

    fn held(&self) -> Option<HeldReason> {
        self.held_reason()
    }

    fn reads_are_local(&self) -> bool {
        Engine::reads_are_local(self)
    }

    fn peer_unmaps(&self, place: usize) -> bool {
        Engine::peer_unmaps(self, place)
    }

    fn set_evidence(&mut self, evidence: Evidence) {
        Engine::set_evidence(self, evidence);
    }

    fn doubts_disk(&self) -> bool {
        self.replica_facts().is_some_and(|facts| facts.doubtful)
    }

    fn failed_without_loss(&self) -> bool {
        Engine::failed_without_loss(self)
    }

    fn note_device_busy(&mut self, now: Instant, place: Option<usize>) {
        Engine::note_device_busy(self, now, place);
    }

    fn set_write_through(&mut self, write_through: bool) {
        Engine::set_write_through(self, write_through);
    }

    fn allow_durable_writes(&mut self, is_allowed: bool) {
        Engine::allow_durable_writes(self, is_allowed);
    }

    fn is_durable_write(&self, op: OpId) -> bool {
        Engine::is_durable_write(self, op)
    }

    fn suspended_bytes(&self) -> usize {
        Engine::suspended_bytes(self)
    }

    fn may_take_row(&self, row: &VolumeRow) -> bool {
        Engine::may_take_row(self, row)
    }

    fn offered_blocks(&self) -> BlockCount {
        Engine::offered_blocks(self)
    }

    fn checks_integrity(&self) -> bool {
        Engine::checks_integrity(self)
    }

    fn marks(&self, range: BlockRange, count_max: usize) -> Option<Vec<MarkRun>> {
        Engine::marks(self, range, count_max)
    }

    fn marked_blocks(&self, range: BlockRange) -> BlockCount {
        Engine::marked_blocks(self, range)
    }
}

/// The factory of real engines; tests use others.
pub(crate) fn engines() -> EngineFactory {
    Box::new(|shard, resource| Box::new(Engine::new(config(shard, resource))))
}

pub(crate) fn config(shard: &ShardSetup, resource: &ResourceSetup) -> EngineConfig {
    EngineConfig {
        node: shard.node,
        resource: resource.resource,
        volume: resource.row.first(),
        row: resource.row.clone(),
        timeout: resource.peer_timeout,
        disk_timeout: resource.disk_timeout,
        protocol: resource.protocol,
        ahead: resource.ahead,
        checksum_first: resource.checksum_first,
        resync_rate: resource.resync_rate,
        guest_latency_target: resource.guest_latency_target,
        error_without_quorum: resource.error_without_quorum,
        map_pages_max: replicator::engine::Engine::MAP_PAGES_MAX,
        boot_id: shard.boot_id,
        incarnation: shard.incarnation,
    }
}
