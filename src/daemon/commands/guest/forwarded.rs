//! Protects a guest that runs on the Secondary, as it does after `virsh migrate`. A restart or a move of the Primary
//! ends its connection, and this node cannot pause it.

use replicator::admin::{Code, ErrorReport};
use replicator::types::Role;

use crate::daemon::peer::relay::PeerClient;
use crate::daemon::state::board::Board;
use twinblk_host::config::ResourceConfig;

/// Refuses to interrupt `resource` if the peer forwards a guest that may get I/O errors from that.
pub(crate) fn check_forwarded_guests(
    board: &Board,
    peers: &PeerClient,
    resource: &ResourceConfig,
    what: impl FnOnce() -> String,
) -> Result<(), ErrorReport> {
    let is_forwarding = board.read(|board| {
        let primary = board
            .shard_state(resource.id())
            .filter(|shard| shard.engine.role == Role::Primary);
        primary.is_some_and(|shard| shard.nbd_clients.iter().any(|client| client.forwarded))
    });
    if !is_forwarding {
        return Ok(());
    }
    let Some(peer) = peers.peer_status(Some(&resource.name)) else {
        let why = format!(
            "the peer forwards clients of {}, and does not say whether they would get I/O errors",
            resource.name
        );
        return Err(ErrorReport::new(Code::GuestNotPaused, what(), why)
            .next("run the command again when it answers"));
    };
    let mut problems = peer.cluster.self_check.into_iter();
    problems
        .find(|problem| problem.is(Code::ForwardedGuestGetsErrors))
        .map_or(Ok(()), |problem| {
            Err(ErrorReport::new(Code::GuestNotPaused, what(), problem.what)
                .next("migrate that guest back with virsh; then run the command again")
                .next("or shut it down; then run the command again"))
        })
}
