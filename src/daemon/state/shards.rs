//! The handle by which the daemon's threads reach the data path, and read what it has published.
//!
//! The data path consists of *shards*: event loop threads, each of which does the disk and network I/O of some
//! resources. An *engine* is the replication state machine of one resource in a shard. Commands are queued, and their
//! results appear in the daemon's shared state through [`Attachments`] and [`EngineStatus`].

// SPDX-License-Identifier: MIT OR Apache-2.0

use std::sync::atomic::AtomicU8;
use std::sync::{Arc, OnceLock};

use replicator::engine::{AdminRequest, Input};
use twinblk_datapath::api::{ShardCommand, ShardHandle};
use twinblk_host::config::ResourceConfig;
use twinblk_net::prober::PathGrades;

use super::attachments::Attachments;
use super::engine_status::EngineStatus;

/// The data path of this node, as the other threads see it. The arbitrator's is empty.
pub(crate) struct Shards {
    pub(crate) attachments: Attachments,
    pub(crate) engines: EngineStatus,
    pub(crate) path_grades: Arc<PathGrades>,
    /// A bit for each address of this node that the peer's heartbeats no longer reach, although they reach others.
    pub(crate) silent_paths: Arc<AtomicU8>,
    running: OnceLock<Arc<dyn ShardHandle>>,
}

impl Shards {
    pub(crate) fn new(attachments: Attachments, engines: EngineStatus) -> Self {
        Self {
            attachments,
            engines,
            path_grades: Arc::default(),
            running: OnceLock::new(),
            silent_paths: Arc::default(),
        }
    }

    /// Connects the shards, before the first resource. Returns `false` if that was done before.
    pub(crate) fn install(&self, handle: Arc<dyn ShardHandle>) -> bool {
        self.running.set(handle).is_ok()
    }

    pub(crate) fn get(&self) -> Option<&Arc<dyn ShardHandle>> {
        self.running.get()
    }

    /// Has the shards read again what they share with other threads.
    pub(crate) fn wake(&self) {
        if let Some(shard) = self.get() {
            shard.wake();
        }
    }

    /// Queues a command. The arbitrator's controller commands no engines.
    pub(crate) fn send(&self, command: ShardCommand) {
        if let Some(shard) = self.get() {
            shard.send(command);
        }
    }

    /// Hands an operator's request to the resource's engine.
    pub(crate) fn admin(&self, resource: &ResourceConfig, request: AdminRequest) {
        self.send(ShardCommand::Engine {
            resource: resource.id(),
            input: Box::new(Input::Admin(request)),
        });
    }
}
