//! Processes that have a volume without a connection. After a restart of the daemon, QEMU reconnects only with its
//! guest's next request, so an idle guest would lose its disk to every command that only counts connections.
//!
//! The shard records these processes in a file beside the NBD socket. The file and `/proc` are read when somebody asks,
//! since a process that ends without a connection tells nobody.
//!
//! Invariant: none of this is called while the board is locked.

use std::path::PathBuf;
use std::sync::Arc;

use crate::config::ResourceConfig;
use crate::daemon::runtime::sinks::Node;
use crate::daemon::shard;
use crate::daemon::state::shard_snapshot::NbdClient;
use replicator::admin::text::quoted;

impl Node {
    /// Running processes of this host that have a volume of the resource to write to, but no connection now.
    pub(crate) fn idle_clients(&self, resource: &ResourceConfig) -> Vec<NbdClient> {
        // In this order, a client that says goodbye meanwhile is in neither list.
        let connected = self.board.read(|board| {
            let shard = board.shard_state(resource.id());
            shard.map(|it| Arc::clone(&it.nbd_clients))
        });
        let connected = connected.as_deref().unwrap_or_default();
        let is_idle = |pid| !connected.iter().any(|it| it.pid == Some(pid));
        let mut idle = shard::owners_on_record(&self.socket_of(resource), is_idle);
        // A guest may have several volumes.
        idle.sort_by_key(|it| it.pid);
        idle.dedup_by_key(|it| it.pid);
        idle
    }

    /// Like [`Self::idle_clients`], but only those that this node, a Secondary, passes on to the Primary. Others have
    /// nothing to lose here.
    pub(crate) fn idle_passed_on(&self, resource: &ResourceConfig) -> Vec<NbdClient> {
        let passed_on = shard::pids_passed_on(&self.socket_of(resource));
        let mut idle = self.idle_clients(resource);
        idle.retain(|it| it.pid.is_some_and(|pid| passed_on.contains(&pid)));
        idle
    }

    /// The next step if such a process does not use the volume any more: a disk that was detached while it had no
    /// connection has said no goodbye.
    pub(crate) fn forget_idle_clients(&self, resource: &ResourceConfig) -> String {
        let file = shard::owners_file(&self.socket_of(resource));
        let node = self.name();
        format!(
            "or, if it no longer uses it, on {node}: rm {}",
            quoted(&file.to_string_lossy())
        )
    }

    fn socket_of(&self, resource: &ResourceConfig) -> PathBuf {
        let name = &resource.name;
        self.config.nbd_socket(self.node, &self.run_dir, name)
    }
}
