//! Finds idle clients: processes that use a volume, but have no NBD connection at the moment. After a restart of the
//! daemon, QEMU reconnects only with its guest's next request. A command that only counted connections would take an
//! idle guest's disk away.
//!
//! The shard (the event loop thread that serves the resource) records its clients' processes in a file beside the NBD
//! socket. The file and `/proc` are read on each call, since the daemon is not notified when a process without a
//! connection ends.
//!
//! Invariant: none of this is called while the board, the daemon's shared state, is locked.

use twinblk_api::text::quoted;
use twinblk_api::{Code, ErrorReport};

use crate::commands::local::Local;
use crate::commands::role::change_role::client_names;
use twinblk_datapath as shard;
use twinblk_datapath::snapshot::NbdClient;

/// Running processes and mapped devices of this host that have a volume of the resource to write to, but no connection now.
pub(crate) fn idle_clients(local: Local<'_>) -> Vec<NbdClient> {
    // The connections are read before the file, so that a client that disconnects cleanly in between is not taken for idle.
    let connected = local.clients();
    let is_idle = |pid| !connected.iter().any(|it| it.pid == Some(pid));
    let owners = shard::owners_on_record(&local.nbd_socket(), is_idle);
    let mut idle = Vec::from_iter(owners.into_iter().map(|(pid, _)| NbdClient {
        pid: Some(pid),
        ..NbdClient::default()
    }));
    // A guest may have several volumes.
    idle.sort_by_key(|client| client.pid);
    idle.dedup_by_key(|it| it.pid);
    // A *device claim* is a volume that is mapped as a block device on this host. It, too, may lack a connection.
    let has_idle_device = local.read(|known| {
        let shard = known.shard.as_ref();
        shard.is_some_and(|shard| shard.device_claims.iter().any(|claim| !claim.is_connected))
    });
    idle.extend(has_idle_device.then(|| NbdClient {
        is_device: true,
        ..NbdClient::default()
    }));
    idle
}

/// Like [`idle_clients`], but only those that this node, a Secondary, passes on to the Primary. Others have
/// nothing to lose here.
pub(crate) fn idle_passed_on(local: Local<'_>) -> Vec<NbdClient> {
    let passed_on = shard::forwarded_pids(&local.nbd_socket());
    let mut idle = idle_clients(local);
    idle.retain(|client| client.pid.is_some_and(|pid| passed_on.contains(&pid)));
    idle
}

/// The advice for a listed process that no longer uses the volume. That can happen, since QEMU sends no disconnect for
/// a disk that is unplugged while it has no connection.
pub(crate) fn forget_idle_clients(local: Local<'_>) -> String {
    let file = shard::owners_file(&local.nbd_socket());
    let node = local.node_name();
    format!(
        "or, if it no longer uses it, on {node}: rm {}",
        quoted(&file.to_string_lossy())
    )
}

/// Refuses while a process of this host has the resource without a connection. `what` heads the error.
pub(crate) fn check_none_idle(local: Local<'_>, what: String) -> Result<(), ErrorReport> {
    let idle = idle_clients(local);
    if idle.is_empty() {
        return Ok(());
    }
    let (names, node) = (client_names(&idle), local.node_name());
    let why = format!("{names} has it on {node}, and will connect again");
    Err(Code::ClientsAttached
        .error(what, why)
        .next("stop that process, then run the command again")
        .next(forget_idle_clients(local)))
}
