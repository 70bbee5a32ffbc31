//! Status documents for tests: the samples that the documentation shows.

use replicator::types::{ConnectionState, DiskState, ReplicationState, Role};
use twinblk_api::{GuestStatus, ResourceStatus, ResyncStatus, Status, samples as shared};

pub(crate) fn healthy() -> Status {
    let mut db = resource("vm-db", Role::Secondary, "kvm-b");
    db.peers[0].role = Role::Primary;
    Status {
        resources: vec![db, resource("vm-web", Role::Primary, "kvm-a")],
        ..shared::healthy()
    }
    .concluded()
}

/// Only vm-web, whose peer is the target of a resync.
pub(crate) fn resyncing() -> Status {
    let mut status = healthy();
    status.resources.remove(0);
    let volume = &mut status.resources[0].peers[0].volumes[0];
    volume.disk = DiskState::Inconsistent;
    volume.replication = ReplicationState::SyncSource;
    volume.out_of_sync_bytes = Some(26_972_389_376);
    let resync = ResyncStatus::new(15_977_152_512, 42_949_541_888, Some(222_298_112), None);
    volume.resync = Some(resync);
    status.concluded()
}

/// Only vm-web, on a node that is cut off from all others.
pub(crate) fn quorum_lost() -> Status {
    let mut status = healthy();
    status.resources.remove(0);
    status.cluster.quorum = false;
    status.cluster.voters_seen = 1;
    if let Some(arbitrator) = &mut status.cluster.arbitrator {
        arbitrator.seen = false;
    }
    let resource = &mut status.resources[0];
    resource.suspended = Some("quorum".to_owned());
    if let Some(guest) = &mut resource.guest {
        // Its lease has run out, so kvm-b may run the guest.
        guest.state = "waiting-for-disk".to_owned();
    }
    let peer = &mut resource.peers[0];
    peer.connection = ConnectionState::Connecting;
    peer.last_seen_seconds = Some(48.2);
    peer.role = Role::Unknown;
    peer.volumes[0].disk = DiskState::DUnknown;
    peer.volumes[0].replication = ReplicationState::Off;
    status.concluded()
}

/// A resource that is configured and not up.
pub(crate) fn down() -> ResourceStatus {
    let mut down = resource("vm-web", Role::Secondary, "kvm-a");
    down.up = false;
    down.role = None;
    down.volumes[0].disk = None;
    down.peers[0].connection = ConnectionState::StandAlone;
    down.peers[0].volumes[0].disk = DiskState::DUnknown;
    down
}

fn resource(name: &str, role: Role, primary: &str) -> ResourceStatus {
    let state = match role {
        Role::Primary => "running",
        _ => "unknown",
    };
    ResourceStatus {
        guest: Some(GuestStatus {
            domain: name.trim_start_matches("vm-").to_owned(),
            node: Some(primary.to_owned()),
            state: state.to_owned(),
            ..GuestStatus::default()
        }),
        ..shared::resource(name, role, primary)
    }
}

/// The text as the manual shows it, with `TIME` for each timestamp.
pub(crate) fn undated(text: &str) -> String {
    let timestamps = text.split_whitespace().filter(|word| word.ends_with('Z'));
    timestamps.fold(text.to_owned(), |text, time| text.replace(time, "TIME"))
}
