//! Stands in for the data path: its engines follow the view, and it notes what it is told.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use replicator::engine::{AdminRequest, Equality, Input, Suspension};
use replicator::types::{
    ConnectionState, DiskIndex, DiskState, Instant, ReplicationState, ResourceId, Role, VolumeId,
};

use super::controller::Controllers;
use super::network::Network;
use crate::report::status::tests::serving;
use crate::runtime::handles::Handles;
use crate::state::board::Presence;
use crate::state::guest_disks::Unconnected;
use twinblk_datapath::api::{DeviceClaim, ShardCommand, ShardHandle, ShardSnapshot};

/// The condition of a resource on one host. Without one it is up to date, and has no clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replica {
    /// The shard does not have it.
    Down,
    /// Its volume is mapped as a block device.
    Mapped,
    /// Its writes are suspended.
    Suspended,
    /// Both copies were declared equal, and never compared.
    NotCompared,
    /// The peer is far behind the writes, and does not catch up.
    PeerLags,
}

#[derive(Default)]
pub(super) struct Shard(Mutex<ShardState>);

#[derive(Default)]
pub(super) struct ShardState {
    pub(super) conditions: BTreeMap<ResourceId, Replica>,
    /// The resources that turn clients away.
    pub(super) locked: BTreeSet<ResourceId>,
    pub(super) admin_requests: Vec<AdminRequest>,
}

impl Shard {
    pub(super) fn state(&self) -> MutexGuard<'_, ShardState> {
        self.0.lock().unwrap()
    }

    /// Puts the shard's snapshots on the board.
    pub(super) fn publish(&self, handles: &Handles, controllers: &Controllers, network: &Network) {
        let node = handles.daemon.node();
        for resource in handles.daemon.resources().ids() {
            let role_of = |node| match controllers.serves(node, resource) {
                true => Role::Primary,
                false => Role::Secondary,
            };
            let peer_role = network.has_beacons().then(|| role_of(node.peer()));
            let condition = self.state().conditions.get(&resource).copied();
            let new = snapshot(role_of(node), peer_role, condition);
            if handles
                .daemon
                .board
                .read(|board| board.shard_state(resource) == new.as_ref())
            {
                continue;
            }
            handles.daemon.board.update(|board| {
                let known = board.resource(resource);
                known.presence = match new {
                    Some(_) => Presence::Running,
                    None => Presence::Away,
                };
                known.note_shard(new);
                // The stand-in for a guest's process opens no volume.
                let (pid, disks) = (i32::MAX, vec![DiskIndex(0)]);
                known.guest.harmless_unconnected = Some(Unconnected { pid, disks });
            });
        }
    }
}

/// `peer_role` is `None` without a connection.
fn snapshot(
    role: Role,
    peer_role: Option<Role>,
    condition: Option<Replica>,
) -> Option<ShardSnapshot> {
    let mut shard = serving();
    shard.nbd_clients = Arc::default();
    let engine = &mut shard.engine;
    (engine.role, engine.peer_role) = (role, peer_role.unwrap_or(Role::Unknown));
    (engine.resync, engine.out_of_sync_blocks) = (None, 0);
    (engine.connection, engine.replication, engine.peer_disk) = match peer_role {
        Some(_) => (
            ConnectionState::Connected,
            ReplicationState::Established,
            DiskState::UpToDate,
        ),
        None => (
            ConnectionState::Connecting,
            ReplicationState::Off,
            DiskState::Outdated,
        ),
    };
    match condition {
        None => {}
        Some(Replica::Down) => return None,
        Some(Replica::Mapped) => shard.device_claims.push(DeviceClaim {
            volume: VolumeId(0),
            is_connected: true,
            size: 1 << 20,
        }),
        Some(Replica::Suspended) => engine.suspension = Some(Suspension::Settled),
        Some(Replica::NotCompared) => engine.equality = Equality::Assumed,
        Some(Replica::PeerLags) => engine.lag_since = Some(Instant::ZERO),
    }
    Some(shard)
}

impl ShardHandle for Shard {
    fn send(&self, command: ShardCommand) {
        let mut state = self.state();
        match command {
            ShardCommand::Lock { resource, locked } => match locked {
                true => _ = state.locked.insert(resource),
                false => _ = state.locked.remove(&resource),
            },
            ShardCommand::Engine { input, .. } => match *input {
                Input::Admin(request) => state.admin_requests.push(request),
                input => panic!("no stand-in for {input:?}"),
            },
            command => panic!("no stand-in for {command:?}"),
        }
    }

    fn wake(&self) {}

    fn turns(&self) -> u64 {
        0
    }
}
