//! Advice for a resource whose guests wait.

use super::unserved::too_few;
use super::{Advice, names, reconnects};
use crate::admin::catalogue::ErrorId;
use crate::admin::status::{ClusterStatus, ResourceStatus};
use crate::types::{ConnectionState, DiskState};

pub(super) fn guests_wait(
    node: &str,
    cluster: &ClusterStatus,
    resource: &ResourceStatus,
) -> Option<Advice> {
    let reason = resource.suspended.as_deref()?;
    if reason == "peer" && resource.peers.iter().all(reconnects) {
        // Each change of roles causes this for a moment, and a lost peer is left out of the view as quickly.
        return None;
    }
    Some(match reason {
        "quorum" => no_quorum(node, cluster, resource, "holds all reads and writes"),
        "io-error" => {
            let what = "answers all reads and writes with errors, as `on-no-quorum` says";
            no_quorum(node, cluster, resource, what)
        }
        "no-data" => no_copy(resource),
        "disk" => held(
            format!("the disk of {node} has the only copy and does not answer: requests wait"),
            "fix the disk; the waiting requests then continue, and no data is lost by waiting",
        ),
        "user" => suspended(resource),
        "quiesce" => held("reads and writes are held while the role changes", ""),
        // A peer that was about to be added may be missed, too. It helps only if it still has everything.
        _ if resource.in_sync == [node] && disk_failed(resource) => no_copy(resource),
        _ if both_disks_failed(resource) => no_disk_writes(resource),
        _ if last_copy_failed(resource) => by_force_only(resource),
        _ if served_by_peer(node, resource) => only_copy_away(resource),
        _ => peer_silent(cluster, resource),
    })
}

/// The advice for guests that wait, or get errors, without anybody's order. `action` may be empty.
fn held(status: impl Into<String>, action: impl Into<String>) -> Advice {
    let action = action.into();
    Advice {
        problem: Some(ErrorId::Held),
        status: status.into(),
        action: (!action.is_empty()).then_some(action),
    }
}

/// `what`: what the node does to requests meanwhile.
fn no_quorum(node: &str, cluster: &ClusterStatus, resource: &ResourceStatus, what: &str) -> Advice {
    let peers = names(&resource.peers);
    let (seen, voters) = (cluster.voters_seen, cluster.voters);
    let votes = too_few(cluster, resource).unwrap_or(format!("{seen} of {voters} voters"));
    let sees = format!("{node} sees {votes} and {what}");
    // A guest that twinblk starts was killed when its lease expired.
    let returns = match resource.guest {
        Some(_) => "the guest then boots again",
        None => "I/O then resumes",
    };
    match &cluster.arbitrator {
        Some(arbitrator) => held(
            format!("{sees}; {peers} may have taken over"),
            format!(
                "restore the link to {peers} or {}; {returns}, or, if {peers} took over, {node} rejoins as Secondary \
                 automatically",
                arbitrator.node
            ),
        ),
        // Without an arbitrator no node takes over automatically.
        None => held(
            sees,
            format!(
                "bring back {peers} or the link to it; {returns}. If {peers} is lost permanently: twinadm why {} says \
                 what helps",
                resource.name
            ),
        ),
    }
}

fn no_copy(resource: &ResourceStatus) -> Advice {
    let (name, peers) = (&resource.name, names(&resource.peers));
    held(
        "no up-to-date copy is reachable, so all reads and writes are held",
        format!("fix the disk and run `twinadm attach {name}`, or bring {peers} back"),
    )
}

fn suspended(resource: &ResourceStatus) -> Advice {
    Advice {
        problem: Some(ErrorId::WritesSuspended),
        status: "writes are suspended for snapshots: guests' writes wait, reads continue"
            .to_owned(),
        action: Some(format!(
            "`snapshot create` and `backup` resume them automatically. After `suspend-io`, once your snapshots are \
             taken: twinadm resume-io {}",
            resource.name
        )),
    }
}

fn no_disk_writes(resource: &ResourceStatus) -> Advice {
    let (name, peers) = (&resource.name, names(&resource.peers));
    held(
        "neither disk accepts writes, so reads and writes are held",
        // The disk here stays in use until the other one is back.
        format!("free space on both disks, or fix them, then on {peers}: twinadm attach {name}"),
    )
}

fn only_copy_away(resource: &ResourceStatus) -> Advice {
    let (name, peers) = (&resource.name, names(&resource.peers));
    held(
        format!(
            "the only up-to-date copy is on {peers}, which does not answer: reads and writes are held"
        ),
        format!(
            "bring back {peers} or the link to it; I/O then resumes. If {peers} is lost permanently, once the disk \
             here works: twinadm secondary {name} && twinadm attach {name} && twinadm primary {name} --force, \
             which first says what this copy may lack"
        ),
    )
}

fn by_force_only(resource: &ResourceStatus) -> Advice {
    let (name, peers) = (&resource.name, names(&resource.peers));
    held(
        format!(
            "the last copy is on {peers}, and is marked failed or inconsistent: reads and writes are held"
        ),
        format!(
            "twinadm secondary {name}; then, on {peers}: twinadm primary {name} --force, which first says what may \
             be lost"
        ),
    )
}

fn peer_silent(cluster: &ClusterStatus, resource: &ResourceStatus) -> Advice {
    let (name, peers) = (&resource.name, names(&resource.peers));
    let action = match (cluster.quorum, resource.without_vote.first()) {
        (true, None) => String::new(),
        (true, Some(voter)) => format!(
            "{voter} lost its store and has no vote, so I/O cannot continue without {peers}: bring {peers} back; twinadm \
             why {name} says what else helps"
        ),
        (false, _) => format!(
            "there is no quorum to continue without {peers}: bring it or another voter back; twinadm why \
             {name} says what else helps"
        ),
    };
    held(
        format!("reads and writes are held until {peers} answers or is marked outdated"),
        action,
    )
}

/// Whether guests here are served from the peer's replica: the view has left this node's replica out, or its disk
/// failed and the peer fell silent before a view could say so.
fn served_by_peer(node: &str, resource: &ResourceStatus) -> bool {
    let is_named = resource.in_sync.iter().any(|name| name == node);
    let left_out = !resource.in_sync.is_empty() && !is_named;
    let mut peers = resource.peers.iter();
    let silent = peers.all(|peer| peer.connection != ConnectionState::Connected);
    left_out || (disk_failed(resource) && silent && resource.in_sync.len() > 1)
}

fn disk_failed(resource: &ResourceStatus) -> bool {
    let mut volumes = resource.volumes.iter();
    volumes.any(|it| it.disk == Some(DiskState::Failed))
}

/// Whether the view counts on the peer's replica alone, which is attached, but cannot serve.
fn last_copy_failed(resource: &ResourceStatus) -> bool {
    let mut peers = resource.peers.iter();
    peers.any(|peer| {
        let mut disks = peer.volumes.iter().map(|it| it.disk);
        resource.in_sync == [peer.node.as_str()]
            && peer.connection == ConnectionState::Connected
            && disks.any(|disk| disk == DiskState::Inconsistent)
    })
}

/// Whether both disks have failed. Two of the same size run full at the same write: the peer is connected, but
/// cannot answer for it.
fn both_disks_failed(resource: &ResourceStatus) -> bool {
    let failed = |disk| matches!(disk, DiskState::Failed | DiskState::Diskless);
    let here = resource.volumes.iter().filter_map(|it| it.disk).any(failed);
    let mut peers = resource.peers.iter();
    here && peers.any(|peer| {
        let mut disks = peer.volumes.iter().map(|it| it.disk);
        peer.connection == ConnectionState::Connected && disks.any(failed)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::samples::healthy;

    /// Story: the disk of kvm-a, the Primary, has failed. What helps depends on which copies the view counts on, and on
    /// what kvm-b can do.
    #[test]
    fn guests_that_wait_for_a_failed_disk_are_helped_by_the_commands_that_are_named() {
        let here = "fix the disk and run `twinadm attach vm-web`";
        let away =
            "twinadm secondary vm-web && twinadm attach vm-web && twinadm primary vm-web --force";
        let there = "twinadm secondary vm-web; then, on kvm-b: twinadm primary vm-web --force";
        for (in_sync, is_there, step) in [
            // It was about to be added.
            (&["kvm-a"][..], false, here),
            (&["kvm-a", "kvm-b"], false, away),
            (&["kvm-b"], false, away),
            (&["kvm-b"], true, there),
        ] {
            let mut status = healthy();
            let resource = &mut status.resources[0];
            resource.suspended = Some("peer".to_owned());
            resource.in_sync = in_sync.iter().map(|name| (*name).to_owned()).collect();
            resource.volumes[0].disk = Some(DiskState::Failed);
            let peer = &mut resource.peers[0];
            (peer.connection, peer.volumes[0].disk) = match is_there {
                true => (ConnectionState::Connected, DiskState::Inconsistent),
                false => (ConnectionState::Connecting, DiskState::DUnknown),
            };
            let action = status.concluded().resources.remove(0).action.unwrap();
            assert!(action.contains(step), "{in_sync:?}: {action}");
        }
    }
}
