//! Keeps a guest from being migrated while one of its vhost-user disks has no connection.
//!
//! Only the daemon knows which requests of a virtqueue are still in flight, and QEMU does not migrate the record of
//! them. If QEMU stops the guest without a connection, it guesses the queue's position. On the other host the guest
//! would then wait for some requests for ever, and have others carried out twice.
//!
//! The source of a migration checks at its beginning that all such disks are connected, and from then on that the data
//! path has counted no interruption.

use std::path::Path;

use replicator::types::DiskIndex;

use crate::commands::guest::migration_error::MigrationError;
use crate::commands::local::Local;
use crate::state::board::BoardState;
use twinblk_host::config::{ResourceConfig, served_vhost_socket};
use twinblk_policy::guests::definition::VhostUse;
use twinblk_policy::guests::definition::socket::usual_socket;

/// The vhost-user connections of a guest, as they were when its migration began.
pub(super) struct VhostDisks {
    /// The data path's count of interrupted vhost-user connections for this resource; `None` if the guest has no such
    /// disk.
    interruptions: Option<u64>,
}

impl VhostDisks {
    /// Fails unless each vhost-user disk in the `live` definition of the process `pid` is connected. Its command line would
    /// not show which disks were plugged in or out.
    pub(super) fn of(local: Local<'_>, live: &str, pid: i32) -> Result<Self, MigrationError> {
        let used = VhostUse::of(live);
        let volumes = local.resource.volumes.iter().enumerate();
        let disks = Vec::from_iter(volumes.filter_map(|(index, volume)| {
            // Compare only the end of the path, since the run directory may have several names. A volume has further
            // sockets, such as one for write-through, and `usual_socket` maps each to the main one.
            let own = served_vhost_socket(local.resource, "".as_ref(), volume.id)?;
            let is_own = |socket: &String| Path::new(usual_socket(socket)).ends_with(&own);
            used.sockets.iter().any(is_own).then_some(DiskIndex(index))
        }));
        if disks.is_empty() {
            return Ok(Self {
                interruptions: None,
            });
        }
        let interruptions = local.read(|known| {
            let shard = known.shard.as_ref()?;
            let is_connected = |disk: &DiskIndex| {
                // Despite its name, `nbd_clients` lists vhost-user connections, too.
                let mut clients = shard.nbd_clients.iter();
                clients.any(|client| client.pid == Some(pid) && client.disk_index() == *disk)
            };
            disks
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
            .map(|shard| shard.vhost_interruptions);
        match self.interruptions.is_none() || self.interruptions == now {
            true => Ok(()),
            false => Err(MigrationError::VhostInterrupted),
        }
    }
}
