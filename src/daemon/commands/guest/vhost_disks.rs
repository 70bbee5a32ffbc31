//! Keeps a guest from being migrated while one of its vhost-user disks has no connection.
//!
//! Only the daemon knows which requests of a queue are left, and QEMU does not migrate the record of them. If it stops
//! the guest without a connection, it guesses; on the other host the guest would then wait for some requests for ever,
//! and have others carried out twice.

use std::fs;

use crate::daemon::commands::guest::migration_error::MigrationError;
use crate::daemon::commands::local::Local;
use crate::daemon::state::board::BoardState;
use twinblk_host::config::ResourceConfig;

/// The vhost-user connections of a guest, as they were when its migration began.
pub(super) struct VhostDisks {
    /// See [`ShardSnapshot::vhost_interruptions`](crate::daemon::state::shard_snapshot::ShardSnapshot); `None` if the
    /// guest has no such disk.
    interruptions: Option<u64>,
}

impl VhostDisks {
    /// Fails unless each vhost-user disk of the process `pid` is connected.
    pub(super) fn of(local: Local<'_>, pid: i32) -> Result<Self, MigrationError> {
        let sockets = local.resource.vhost_sockets(local.settings.run_dir());
        let mut places = Vec::new();
        if !sockets.is_empty() {
            let line = fs::read(format!("/proc/{pid}/cmdline")).map_err(MigrationError::Process)?;
            let line = String::from_utf8_lossy(&line);
            let sockets = sockets
                .into_iter()
                .map(|it| std::path::absolute(&it).unwrap_or(it));
            places.extend(
                sockets
                    .enumerate()
                    .filter(|(_, it)| line.contains(&*it.to_string_lossy()))
                    .map(|it| it.0),
            );
        }
        if places.is_empty() {
            return Ok(Self {
                interruptions: None,
            });
        }
        let interruptions = local.read(|known| {
            let shard = known.shard.as_ref()?;
            let is_connected = |place: &usize| {
                shard
                    .nbd_clients
                    .iter()
                    .any(|it| it.pid == Some(pid) && it.place == *place)
            };
            places
                .iter()
                .all(is_connected)
                .then_some(shard.vhost_interruptions)
        });
        match interruptions {
            Some(_) => Ok(Self { interruptions }),
            None => Err(MigrationError::VhostDisconnected),
        }
    }

    /// Fails if a connection may have been lost since.
    pub(super) fn check(
        &self,
        board: &BoardState,
        resource: &ResourceConfig,
    ) -> Result<(), MigrationError> {
        let now = board
            .shard_state(resource.id())
            .map(|it| it.vhost_interruptions);
        match self.interruptions.is_none() || self.interruptions == now {
            true => Ok(()),
            false => Err(MigrationError::VhostInterrupted),
        }
    }
}
