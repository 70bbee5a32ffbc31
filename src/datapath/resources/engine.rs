//! Creates the replication engine of a resource on a shard (a data path thread).
//!
//! The [`Engine`] is an I/O-free state machine: it takes inputs (guest requests, peer messages, disk completions) and
//! returns actions.

use replicator::engine::{Engine, EngineConfig, Input, Outbox};
use replicator::types::Instant;

use crate::api::{ResourceSetup, ShardSetup};

/// Gives one input to an engine, and appends the resulting actions.
pub(crate) type InputHandler = fn(&mut Engine, Instant, Input, &mut Outbox);

/// Creates the engines of a shard.
#[derive(Clone, Copy)]
pub(crate) struct EngineFactory {
    /// [`Engine::handle`], except in a test that intercepts inputs.
    pub(crate) handler: InputHandler,
}

impl EngineFactory {
    pub(super) fn create(
        self,
        shard: &ShardSetup,
        resource: &ResourceSetup,
    ) -> (Box<Engine>, InputHandler) {
        (Box::new(Engine::new(config(shard, resource))), self.handler)
    }
}

/// The factory of engines that get every input.
pub(crate) fn engines() -> EngineFactory {
    EngineFactory {
        handler: Engine::handle,
    }
}

/// Collects the engine's configuration from the settings of the node and of the resource.
fn config(shard: &ShardSetup, resource: &ResourceSetup) -> EngineConfig {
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
        map_pages_max: Engine::MAP_PAGES_MAX,
        boot_id: shard.boot_id,
        incarnation: shard.incarnation,
    }
}
