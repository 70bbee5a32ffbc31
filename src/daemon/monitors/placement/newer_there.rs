//! Asks the peer which guests have their newest data only there, and records that in
//! [`NewerThere`](crate::daemon::state::newer_there::NewerThere).

use replicator::admin::{GuestStatus, NEWEST_ELSEWHERE, Status};
use replicator::types::Role;

use crate::config::ResourceConfig;
use crate::daemon::commands::role::move_resource::peer_claim;
use crate::daemon::peer::relay::PeerClient;
use crate::daemon::state::board::Board;
use crate::daemon::state::placement::PlacementFile;
use crate::daemon::state::settings::Settings;
use crate::guests::Trial;

/// Where the newest data of a guest are.
#[derive(Debug, PartialEq, Eq)]
enum Newest {
    /// In the volume.
    Mirrored,
    /// Only on the node `peer`, whose status this is. The text says where there.
    There(String),
}

/// Judges by the status of the node `peer`, which serves the resource. `None` if that does not say. Older versions say
/// it in the same way.
fn newest(guest: &GuestStatus, peer: &str) -> Option<Newest> {
    match guest.state.as_str() {
        "running-unmirrored" => {
            let why = guest.why.as_deref().unwrap_or("its disk is not the volume");
            // The rest explains what this means there.
            let why = why.split(", not the volume").next().unwrap_or(why);
            let why = why.replace('\n', " ");
            Some(Newest::There(format!("{peer}, where {why}")))
        }
        // `can_start` is false while libvirt does not answer there, so that the disk is not known.
        "running" | "running-unguarded" if guest.can_start != Some(false) => Some(Newest::Mirrored),
        _ => None,
    }
}

/// Whether every guest of the node with this status has its newest data in its volume. The status of a single resource
/// is enough: the problems of all are counted in it, and such a guest is one.
fn is_quiet(status: &Status) -> bool {
    status.cluster.problems == 0
}

/// Whether the guest was not started here because of newer data on the other host.
fn is_blamed(trial: &Trial) -> bool {
    let failed = trial.failed.as_ref();
    failed.is_some_and(|why| why.contains(NEWEST_ELSEWHERE))
}

/// Asks the peer, for the guests that it runs, where their newest data are.
pub(crate) fn look_for_newer_data(
    settings: &Settings,
    board: &Board,
    peers: &PeerClient,
    placement_file: &PlacementFile,
) {
    let mut theirs = settings.resources().all();
    let is_there = |it: &ResourceConfig| peer_claim(board, it).is_some_and(|claim| claim.active);
    theirs.retain(|it| it.guest.is_some() && is_there(it));
    let Some(first) = theirs.first() else {
        return;
    };
    let mut trials = theirs.iter().map(|it| placement_file.trial(&it.name));
    let is_noted = !placement_file.newer_there().is_empty() || trials.any(|it| is_blamed(&it));
    // The whole status of hundreds of resources costs much more.
    let brief = || peers.peer_status(Some(&first.name));
    if !is_noted && brief().is_none_or(|it| is_quiet(&it)) {
        return;
    }
    let Some(status) = peers.peer_status(None) else {
        return;
    };
    let peer = settings.peer_name();
    for resource in theirs {
        let name = &resource.name;
        let mut shown = status.resources.iter();
        let shown = shown.find(|it| it.name == *name && it.role == Some(Role::Primary));
        let guest = shown.and_then(|it| it.guest.as_ref());
        match guest.and_then(|it| newest(it, peer)) {
            Some(Newest::There(place)) => {
                let text = format!("its guest is not started here: {NEWEST_ELSEWHERE}{place}");
                if placement_file.newer_there().note(name, Some(place)) {
                    tracing::warn!(resource = name, "{text}");
                }
            }
            Some(Newest::Mirrored) => {
                if placement_file.newer_there().note(name, None) {
                    tracing::info!(resource = name, "its guest may be started here again");
                }
                forgive(placement_file, name);
            }
            None => {}
        }
    }
}

/// Forgets that the guest was not started here because of newer data: that says nothing about this host.
fn forgive(placement_file: &PlacementFile, name: &str) {
    let trial = placement_file.trial(name);
    if is_blamed(&trial) {
        let failed = None;
        placement_file.note_trial(name, &Trial { failed, ..trial });
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    const PLACE: &str = "kvm-a, where vda is /images/web.b";

    #[test]
    fn only_a_guest_that_runs_says_where_its_newest_data_are() {
        let said = |state: &str, can_start, why: Option<&str>| {
            let guest = GuestStatus {
                state: state.to_owned(),
                can_start,
                why: why.map(str::to_owned),
                ..GuestStatus::default()
            };
            newest(&guest, "kvm-a")
        };
        let why = "vda is /images/web.b, not the volume, so what is written there is not mirrored";
        assert_eq!(
            said("running-unmirrored", Some(false), Some(why)),
            Some(Newest::There(PLACE.to_owned()))
        );
        assert_eq!(said("running", Some(true), None), Some(Newest::Mirrored));
        let unguarded = said("running-unguarded", Some(true), Some("no memory"));
        assert_eq!(unguarded, Some(Newest::Mirrored));
        // With `on-failover = "leave"`.
        assert_eq!(said("running", None, None), Some(Newest::Mirrored));
        // libvirt does not answer, and the daemon there has just started.
        assert_eq!(said("running", Some(false), None), None);
        // The host shuts down: libvirt had stopped before it was asked about the disk of the guest, which is off.
        for state in ["off", "blocked", "paused", "unknown", "frozen"] {
            assert_eq!(said(state, Some(true), None), None, "{state}");
        }
    }
}
