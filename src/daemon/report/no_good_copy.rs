//! The advice if neither node can serve a resource, because neither replica is consistent and up to date.
//!
//! A node that refuses `primary` because of its replica normally sends the operator to its peer. If the peer would do
//! the same, that advice goes in a circle, and only force helps. The peer's state is known from its claim, which is
//! what its last heartbeat says about the resource, and from the view, the voters' record of the in-sync replicas.

use replicator::types::{NodeId, View};

use super::errors::names_of;
use super::refusals::Names;
use crate::state::daemon::Daemon;
use twinblk_host::config::ResourceConfig;
use twinblk_quorum::controller::{Blocker, PeerClaim};

/// The advice that replaces the usual one for `blockers`, the reasons why this node may not serve. `None` if the peer
/// may be able to serve.
pub(crate) fn steps_without_copy(
    daemon: &Daemon,
    resource: &ResourceConfig,
    blockers: &[Blocker],
) -> Option<Vec<String>> {
    let (view, claim) = daemon.read(|board| {
        let controller = board.controller_state(resource.id())?;
        Some((controller.view?, controller.peer))
    })?;
    let is_circle = sends_to_peer(blockers) && is_unfit(daemon.peer(), &view, claim);
    is_circle.then(|| steps(&names_of(daemon, resource)))
}

/// Whether the main blocker is a fault of this node's replica, for which the usual advice is to promote the peer.
fn sends_to_peer(blockers: &[Blocker]) -> bool {
    matches!(
        Blocker::first_of(blockers.iter().copied()),
        Some(Blocker::Ineligible | Blocker::WrongReplica | Blocker::NotInSync { .. })
    )
}

/// Whether `twinadm primary` would be refused on `peer` because of its replica: that is outdated, or attached but
/// incomplete or failed (not `eligible`). `claim` is `None` if the peer is not heard.
fn is_unfit(peer: NodeId, view: &View, claim: Option<PeerClaim>) -> bool {
    // A peer that is silent, or knows a newer view, may have come back into sync since this view.
    claim.is_some_and(|claim| {
        let is_left_out = claim.view <= view.number && !view.in_sync.contains(peer);
        !claim.active && (is_left_out || claim.attached && !claim.eligible)
    })
}

fn steps(names: &Names<'_>) -> Vec<String> {
    let (resource, node, peer) = (names.resource, names.node, names.peer);
    vec![
        format!(
            "{peer} cannot serve it either, so choose the better copy: twinadm why {resource} {node}, twinadm why \
             {resource} {peer}"
        ),
        format!(
            "if its disk has failed or was exchanged, bring it back, then on its node: twinadm attach {resource}"
        ),
        format!(
            "if that is not enough, on that node, see what force would lose: twinadm primary {resource} --force"
        ),
        "if neither disk can be used, restore a backup: /usr/share/doc/twinblk/recovery.md"
            .to_owned(),
    ]
}

#[cfg(test)]
mod tests {
    use replicator::types::InSync;

    use super::*;
    use crate::report::status;

    #[test]
    fn a_peer_is_unfit_only_if_that_is_known() {
        let view = |in_sync| View {
            in_sync,
            ..status::tests::view()
        };
        let (both, alone) = (view(InSync::BOTH), view(InSync::only(NodeId::A)));
        let unfit = |view: &View, change: fn(&mut PeerClaim)| {
            let mut claim = PeerClaim {
                up: true,
                active: false,
                attached: true,
                eligible: true,
                handed_over: false,
                view: view.number,
            };
            change(&mut claim);
            is_unfit(NodeId::B, view, Some(claim))
        };
        assert!(!unfit(&both, |_| {}));
        assert!(unfit(&both, |it| it.eligible = false));
        assert!(unfit(&alone, |_| {}));
        // Its disk may be whole once it is attached.
        assert!(!unfit(&both, |it| (it.attached, it.eligible) = (false, false)));
        assert!(!unfit(&both, |it| (it.active, it.eligible) = (true, false)));
        assert!(!unfit(&alone, |it| it.view = it.view.next()));
        assert!(!is_unfit(NodeId::B, &alone, None));
    }
}
