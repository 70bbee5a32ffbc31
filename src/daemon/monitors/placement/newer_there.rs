//! Keeps a guest from being started here from stale data after a failover.
//!
//! A guest on the peer may write to a file outside its mirrored volume, for example the overlay of an external libvirt
//! snapshot. Its newest data is then only on that host. The drift monitor periodically calls `look_for_newer_data`,
//! which reads the peer's status, and records such guests in [`NewerThere`](crate::state::newer_there::NewerThere). The
//! note ends once the peer reports that the guest writes to its volume again. A `Trial` is the stored record of whether
//! a guest has failed to start here. The placement file stores both.

use replicator::types::Role;
use twinblk_api::Status;

use crate::commands::role::move_resource::peer_claim;
use crate::monitors::scheduler::Node;
use crate::state::newer_there::{NEWEST_ELSEWHERE, ReportCount};
use crate::state::placement::PlacementFile;
use twinblk_host::config::ResourceConfig;
use twinblk_policy::evidence::Fact;
use twinblk_policy::guests::Trial;
use twinblk_policy::newer_data::{self, GuestReport, NewestData};

/// A guest with data outside its volume is a problem in `status`, and even the status of one resource counts the
/// problems of all. So a count of zero rules such guests out.
fn has_no_problems(status: &Status) -> bool {
    status.cluster.problems == 0
}

/// Asks the peer, for the guests that it runs, where their newest data are.
pub(crate) fn look_for_newer_data(node: &Node) {
    let mut theirs = node.daemon.resources().all();
    // The peer's last heartbeat says that it is Primary.
    let is_there = |resource: &ResourceConfig| {
        peer_claim(&node.daemon.board, resource).is_some_and(|claim| claim.active)
    };
    theirs.retain(|resource| resource.guest.is_some() && is_there(resource));
    let Some(first) = theirs.first() else {
        return;
    };
    let is_noted = !node.placement_file.newer_there().is_empty()
        || (theirs.iter())
            .any(|resource| node.placement_file.failed_for_newer_data(&resource.name));
    // The whole status of hundreds of resources costs much more.
    if !is_noted && node.peers.view(Some(&first.name)).fact(has_no_problems) != Fact::No {
        return;
    }
    // The peer also reports newer data unasked. This count lets `end_note` ignore an answer that such a report has
    // overtaken.
    let asked = node.placement_file.newer_there().report_count();
    let view = node.peers.view(None);
    let peer = node.daemon.peer_name();
    for resource in theirs {
        let name = &resource.name;
        let shown = view
            .resource(name)
            .filter(|shown| shown.role == Some(Role::Primary));
        let Some(guest) = shown.and_then(|shown| shown.guest.as_ref()) else {
            continue;
        };
        let (phase, can_start) = (guest.phase(), guest.can_start);
        match newer_data::locate(GuestReport { phase, can_start }) {
            Some(NewestData::OnPeer) => {
                let disk = guest
                    .unmirrored_disk
                    .as_deref()
                    .unwrap_or("its disk is not the volume");
                let place = format!("{peer}, where {}", disk.replace('\n', " "));
                let text = format!("its guest is not started here: {NEWEST_ELSEWHERE}{place}");
                if node.placement_file.newer_there().note(name, Some(place)) {
                    tracing::warn!(resource = name, "{text}");
                }
            }
            Some(NewestData::Mirrored) => end_note(&node.placement_file, name, asked),
            None => {}
        }
    }
}

/// Ends the note about newer data on the peer. Also forgets a start that has failed for that reason, which says nothing
/// about this host's ability to run the guest.
fn end_note(placement_file: &PlacementFile, name: &str, asked: ReportCount) {
    if placement_file.newer_there().end(name, asked) {
        tracing::info!(resource = name, "its guest may be started here again");
    }
    if placement_file.failed_for_newer_data(name) {
        let (trial, failed) = (placement_file.trial(name), None);
        placement_file.note_trial(name, &Trial { failed, ..trial });
    }
}
