//! Processes that have a volume without a connection. After a restart of the daemon, QEMU reconnects only with its
//! guest's next request, so an idle guest would lose its disk to every command that only counts connections.
//!
//! The shard records these processes in a file beside the NBD socket. The file and `/proc` are read when somebody asks,
//! since a process that ends without a connection tells nobody.
//!
//! Invariant: none of this is called while the board is locked.

use std::path::PathBuf;

use replicator::admin::text::quoted;
use replicator::admin::{ErrorId, ErrorReport};

use crate::daemon::commands::role::change_role::client_names;
use crate::daemon::shard;
use crate::daemon::state::board::Board;
use crate::daemon::state::settings::Settings;
use crate::daemon::state::shard_snapshot::NbdClient;
use twinblk_host::config::ResourceConfig;

/// Running processes and mapped devices of this host that have a volume of the resource to write to, but no connection now.
pub(crate) fn idle_clients(
    settings: &Settings,
    board: &Board,
    resource: &ResourceConfig,
) -> Vec<NbdClient> {
    // In this order, a client that says goodbye meanwhile is in neither list.
    let connected = connected_clients(board, resource);
    let is_idle = |pid| !connected.iter().any(|it| it.pid == Some(pid));
    let mut idle = shard::owners_on_record(&socket_of(settings, resource), is_idle);
    // A guest may have several volumes.
    idle.sort_by_key(|it| it.pid);
    idle.dedup_by_key(|it| it.pid);
    let has_idle_device = board.read(|board| {
        let shard = board.shard_state(resource.id());
        shard.is_some_and(|it| it.device_claims.iter().any(|it| !it.is_connected))
    });
    idle.extend(has_idle_device.then(|| NbdClient {
        is_device: true,
        ..NbdClient::default()
    }));
    idle
}

/// Like [`idle_clients`], but only those that this node, a Secondary, passes on to the Primary. Others have
/// nothing to lose here.
pub(crate) fn idle_passed_on(
    settings: &Settings,
    board: &Board,
    resource: &ResourceConfig,
) -> Vec<NbdClient> {
    let passed_on = shard::pids_passed_on(&socket_of(settings, resource));
    let mut idle = idle_clients(settings, board, resource);
    idle.retain(|it| it.pid.is_some_and(|pid| passed_on.contains(&pid)));
    idle
}

/// The next step if such a process does not use the volume any more: a disk that was detached while it had no
/// connection has said no goodbye.
pub(crate) fn forget_idle_clients(settings: &Settings, resource: &ResourceConfig) -> String {
    let file = shard::owners_file(&socket_of(settings, resource));
    let node = settings.name();
    format!(
        "or, if it no longer uses it, on {node}: rm {}",
        quoted(&file.to_string_lossy())
    )
}

fn socket_of(settings: &Settings, resource: &ResourceConfig) -> PathBuf {
    let name = &resource.name;
    settings
        .config()
        .nbd_socket(settings.node(), settings.run_dir(), name)
}

pub(crate) fn connected_clients(board: &Board, resource: &ResourceConfig) -> Vec<NbdClient> {
    let clients = board.read(|board| Some(board.shard_state(resource.id())?.nbd_clients.to_vec()));
    clients.unwrap_or_default()
}

/// Refuses while a process of this host has the resource without a connection. `what` heads the error.
pub(crate) fn check_none_idle(
    settings: &Settings,
    board: &Board,
    resource: &ResourceConfig,
    what: String,
) -> Result<(), ErrorReport> {
    let idle = idle_clients(settings, board, resource);
    if idle.is_empty() {
        return Ok(());
    }
    let (names, node) = (client_names(&idle), settings.name());
    let why = format!("{names} has it on {node}, and will connect again");
    Err(ErrorReport::new(ErrorId::ClientsAttached, what, why)
        .next("stop that process, then run the command again")
        .next(forget_idle_clients(settings, resource)))
}
