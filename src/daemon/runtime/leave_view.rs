//! Before an orderly stop or a restart, lets each Primary on the other host continue without this Secondary.
//!
//! A Primary may write without its peer only after the voters have agreed on a *view* (the resource's cluster state) in
//! which the peer is no longer in sync. Without an arbitrator, or while it is away, that needs this node's vote. If
//! this node simply stopped, the I/O of the other host would be held until it is back, and the guests that `[guest]`
//! names would be killed. So it disconnects first, and keeps voting until that view is decided.
//!
//! A *beacon* is a heartbeat between the nodes.

use std::sync::Arc;

use replicator::engine::AdminRequest;
use replicator::types::{NodeId, ResourceId, View, VoterSet};

use crate::commands::resource::up_down::running_resources;
use crate::commands::role::majority::votes_seen;
use crate::state::board::BoardState;
use crate::state::daemon::{Daemon, timing};
use crate::state::shards::Shards;
use twinblk_host::config::ResourceConfig;
use twinblk_host::wait::{Deadline, Timeout, sleep};

/// How many beacon intervals to wait after disconnecting, before a view without this node is believed. A vote that adds
/// this node again may have been under way at the disconnect, and undoing it needs this node's vote, too.
const SETTLED_BEACONS: u32 = 2;

/// Whether the Primary needs this node, by the newest view known here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PrimaryDependence {
    /// The peer serves, and the view counts on this node.
    Counted,
    /// The peer serves without this node.
    LeftOut,
    /// The peer does not serve, is not heard, or has no disk of its own: it would gain nothing.
    None,
}

fn dependence(board: &BoardState, resource: ResourceId, node: NodeId) -> PrimaryDependence {
    let Some(known) = board.controller_state(resource) else {
        return PrimaryDependence::None;
    };
    // After a recent hand-over the view names the peer, though its last beacon may not say yet that it serves. If the
    // peer has handed over, too, or the cluster is stopped, no node serves.
    let served = |view: &View| {
        let named = view.primary == node.peer() && !view.held && !board.power.is_stopped();
        known
            .peer
            .is_some_and(|claim| claim.active || (named && !claim.handed_over))
    };
    // `activated`: this node itself serves. A Primary that is not in sync has lost its disk, and uses this node's.
    match known.view.filter(|view| served(view) && !known.activated) {
        Some(view) if !view.in_sync.contains(node.peer()) => PrimaryDependence::None,
        Some(view) if view.in_sync.contains(node) => PrimaryDependence::Counted,
        Some(_) => PrimaryDependence::LeftOut,
        None => PrimaryDependence::None,
    }
}

/// Disconnects from each Primary and waits, for a limited time, until it goes on alone. A node that `comes_back` stays
/// in the views that can be changed without its vote: a quick restart then costs no resync.
pub(crate) fn part_from_primaries(daemon: &Daemon, shards: &Shards, comes_back: bool) {
    let timing = timing(daemon.config().quorum.timing);
    let deadline = Deadline::after(Timeout::Brief.get().max(timing.suspicion * 2));
    let dependence_of = |resource: &Arc<ResourceConfig>| {
        daemon.read(|board| dependence(board, resource.id(), daemon.node()))
    };
    let mut parting = running_resources(daemon);
    // All three voters are present, so the other two are a majority without this node.
    let is_dispensable = |resource: &Arc<ResourceConfig>| {
        daemon.read(|board| votes_seen(board, resource)) > VoterSet::MAJORITY
    };
    parting.retain(|resource| {
        dependence_of(resource) != PrimaryDependence::None
            && !(comes_back && is_dispensable(resource))
    });
    // A node that is left out may be just about to rejoin.
    let returns = parting
        .iter()
        .any(|resource| dependence_of(resource) == PrimaryDependence::LeftOut);
    for resource in &parting {
        shards.admin(resource, AdminRequest::Disconnect);
    }
    if returns {
        let settled = timing.beacon * SETTLED_BEACONS;
        sleep(settled);
    }
    for resource in &parting {
        let parted = daemon.wait(deadline, |board| {
            (dependence(board, resource.id(), daemon.node()) != PrimaryDependence::Counted)
                .then_some(())
        });
        if parted.is_none() {
            let peer = daemon.peer_name();
            tracing::warn!(
                resource = resource.name,
                "the view still counts on this node, so {peer} may hold its guests until this node is back"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use replicator::types::{InSync, ViewNumber};

    use super::*;
    use crate::report::status::tests::{known_to_the_controller, view, vm};
    use twinblk_quorum::controller::{PeerClaim, ResourceSnapshot};

    #[test]
    fn a_peer_that_is_stopping_too_is_not_waited_for() {
        let claim = PeerClaim {
            up: true,
            active: false,
            attached: true,
            eligible: true,
            handed_over: false,
            view: ViewNumber(7),
        };
        let tie_to = |peer| {
            let mut board = BoardState::default();
            board.resource(vm()).controller = Some(ResourceSnapshot {
                activated: false,
                view: Some(View {
                    in_sync: InSync::BOTH,
                    ..view()
                }),
                peer: Some(peer),
                ..known_to_the_controller(true)
            });
            dependence(&board, vm(), NodeId::B)
        };
        assert_eq!(
            tie_to(claim),
            PrimaryDependence::Counted,
            "it is about to serve"
        );
        let left = PeerClaim {
            handed_over: true,
            ..claim
        };
        assert_eq!(tie_to(left), PrimaryDependence::None);
    }
}
