//! The interface through which a shard (a data path thread) drives the replication engine of a resource.
//!
//! The [`Engine`] is an I/O-free state machine: it takes inputs (guest requests, peer messages, disk completions) and
//! returns actions. The trait exists so that the shard's tests can use a simpler engine, for which most methods have
//! defaults. A *place* is a volume's position in the *row*, the address space of all volumes of the resource.

use replicator::engine::{
    Engine, EngineConfig, HeldReason, Input, LinkUse, MarkRun, Outbox, Snapshot,
};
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
    /// This node's role. It is called for each input, where a whole snapshot would cost too much.
    fn role(&self) -> Role {
        self.snapshot().role
    }
    /// Why guests' requests are held; `None` if they are not.
    fn held(&self) -> Option<HeldReason> {
        self.snapshot().held
    }
    /// Whether guests read from the local replica, so that it can be asked for holes.
    fn reads_are_local(&self) -> bool {
        false
    }
    /// Whether the peer's disk of the volume at `place` frees unmapped space, instead of writing zeroes out.
    fn peer_unmaps(&self, place: usize) -> bool {
        let _ = place;
        true
    }
    /// Whether a disk request is overdue, so that the disk may soon be detached as failed.
    fn doubts_disk(&self) -> bool {
        false
    }
    /// Whether the failed disk can serve again without a loss of acknowledged writes.
    fn failed_without_loss(&self) -> bool {
        false
    }
    /// Tells the engine that the device of this volume (`None`: of the metadata) has just completed other I/O, so it is
    /// slow rather than dead.
    fn note_device_busy(&mut self, _now: Instant, _place: Option<usize>) {}
    /// Passes on what was read from the disks of the next attach, by which the engine recognises them.
    fn set_evidence(&mut self, evidence: Evidence) {
        drop(evidence);
    }
    /// Says whether all data devices lack a volatile write cache.
    fn set_write_through(&mut self, write_through: bool) {
        let _ = write_through;
    }
    /// Says whether disks with a volatile cache may get durable (FUA) writes. A wrapper that forwards this must forward
    /// `is_durable_write`, too.
    fn allow_durable_writes(&mut self, is_allowed: bool) {
        let _ = is_allowed;
    }
    /// Takes the use of the network by all resources of the host, and returns this resource's use since the last call.
    /// Engines use that to keep their bulk traffic from delaying each other.
    fn trade_link_use(&mut self, _host: LinkUse) -> LinkUse {
        LinkUse::default()
    }
    /// Whether the socket must keep this resource's queue on the network short, since other resources share it.
    fn yields_link(&self) -> bool {
        false
    }
    /// Whether the pending write `op` must be durable when it completes, as with `RWF_DSYNC`.
    fn is_durable_write(&self, op: OpId) -> bool {
        let _ = op;
        false
    }
    /// Bytes of write payloads that `suspend-io` holds.
    fn suspended_bytes(&self) -> usize {
        0
    }
    /// Whether the resource's volumes may be changed to `row` now.
    fn may_take_row(&self, row: &VolumeRow) -> bool {
        let _ = row;
        true
    }
    /// The size of all volumes together, as guests see it.
    fn offered_blocks(&self) -> BlockCount {
        BlockCount(self.snapshot().size_blocks.unwrap_or(0))
    }
    /// Whether reads of the local replica are verified against checksums.
    fn checks_integrity(&self) -> bool {
        false
    }
    /// Splits `range` into at most `count_max` runs of dirty and clean blocks. `None` without a local replica.
    fn marks(&self, range: BlockRange, count_max: usize) -> Option<Vec<MarkRun>> {
        let _ = (range, count_max);
        None
    }
    /// Number of dirty blocks in `range`.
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

    fn trade_link_use(&mut self, host: LinkUse) -> LinkUse {
        Engine::trade_link_use(self, host)
    }

    fn yields_link(&self) -> bool {
        Engine::yields_link(self)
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

/// Collects the engine's configuration from the settings of the node and of the resource.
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
