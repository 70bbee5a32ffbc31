//! Checks that a majority of the voters is reachable, before `secondary` or `down` stops a guest. Giving up the Primary
//! role must be committed by a vote. Without a majority the controller (the quorum thread) would refuse the command,
//! and the guest would have been stopped for nothing.

use replicator::types::VoterSet;
use twinblk_api::ErrorReport;

use crate::commands::local::Local;
use crate::report::errors;
use crate::state::board::BoardState;
use twinblk_host::config::ResourceConfig;
use twinblk_host::wait::Timeout;
use twinblk_quorum::controller::{Blocker, Command, OrderRefusal};

/// Number of reachable voters that have a vote: the same count by which the controller decides the order.
pub(crate) fn votes_seen(board: &BoardState, resource: &ResourceConfig) -> usize {
    let controller = board.controller_state(resource.id());
    controller.map_or(1, |controller| controller.votes_seen)
}

/// Refuses an order that would be refused anyway after its guest was stopped: without a majority nobody can
/// record that this node no longer serves. Waits a little, since a lost arbitrator is asked only once a second.
pub(crate) fn check_majority(local: Local<'_>, order: Command) -> Result<(), ErrorReport> {
    if local.resource.guest.is_none() {
        return Ok(());
    }
    let may_begin = local.daemon.wait(Timeout::Peer, |board| {
        let controller = board.controller_state(local.id());
        let serves = controller.is_some_and(|controller| controller.activated);
        let seen = votes_seen(board, local.resource);
        // A view that was forced without the other voters needs no vote but this node's.
        let view = controller.and_then(|controller| controller.view.as_ref());
        let needed = view.map_or(VoterSet::MAJORITY, |it| it.voters.needed());
        (seen >= needed || !serves).then_some(())
    });
    if may_begin.is_some() {
        return Ok(());
    }
    let seen = local.daemon.read(|board| votes_seen(board, local.resource));
    let refusal = OrderRefusal::Blocked {
        blockers: vec![Blocker::NoQuorum { seen }],
        waited: Timeout::Peer.get(),
    };
    Err(errors::refusal_report(&refusal, order, local.names()))
}
