//! Generates the statuses of kvm-a under every combination of a few faults.

use replicator::types::ConnectionState::{Connecting, StandAlone};
use replicator::types::DiskState::*;
use replicator::types::{
    Ailment, Failover, PathFault, ReplicationProtocol, ReplicationState, Role,
};
use twinblk_api::*;

type Fault = (&'static str, fn(&mut ClusterStatus, &mut ResourceStatus));

/// A list of changes, each with its own text as its name.
macro_rules! faults {
    (|$cluster:ident, $resource:ident| $($change:expr;)+) => {
        &[$((stringify!($change), |$cluster, $resource| { let _ = (&$cluster, &$resource); $change; })),+]
    };
}

const FAULTS: &[Fault] = faults! { |cluster, resource|
    lose_peer(resource, 0.5);
    lose_peer(resource, 5.0);
    lose_peer(resource, 60.0);
    hear_peer(resource, true);
    hear_peer(resource, false);
    lose_peer(resource, 60.0).connection = StandAlone;
    refuse_peer(resource).diverged = false;
    refuse_peer(resource).diverged = true;
    (cluster.quorum, cluster.voters_seen, arbitrator(cluster).seen) = (false, 1, false);
    arbitrator(cluster).hears_peer = Some(true);
    arbitrator(cluster).hears_peer = Some(false);
    cluster.standby = true;
    cluster.maintenance = true;
    cluster.frozen = true;
    cluster.other_nodes[0].udp_blocked = true;
    cluster.other_nodes[0].from_copy = true;
    cluster.other_nodes[0].tcp_error = some("refused");
    (cluster.other_nodes[0].seen, cluster.other_nodes[0].heard) = (false, false);
    (cluster.tls_mismatch, cluster.store_error, cluster.store_full) = (some("keys"), some("EIO"), some("ENOSPC"));
    (cluster.without_file, cluster.config_drift, cluster.file_conflicts) = (one("db"), one("arb"), one("db.toml"));
    (resource.lossy, resource.forced) = (true, true);
    resource.up = false;
    resource.removed = true;
    resource.changing = true;
    resource.not_started = true;
    resource.held = true;
    resource.may_promote = true;
    (resource.view, resource.view_primary, resource.in_sync) = (None, None, Vec::new());
    resource.in_sync = one("kvm-a");
    resource.in_sync = one("kvm-b");
    resource.failover = Failover::Manual;
    resource.protocol = ReplicationProtocol::A;
    resource.without_vote = one("kvm-b");
    (resource.without_vote, resource.too_few_votes) = (one("arb"), true);
    resource.awaited_disk = some("kvm-a");
    resource.hook_refusal = some("no licence");
    resource.unserved_seconds = (resource.role != Some(Role::Primary)).then_some(60.0);
    resource.unchanged_seconds = Some(60.0);
    resource.resync_snapshot = Some(ResyncSnapshotStatus { taken: some("noon"), why: None });
    suspend(resource, "quorum");
    suspend(resource, "peer");
    suspend(resource, "no-data");
    suspend(resource, "disk");
    suspend(resource, "user");
    resource.volumes[0].disk = Some(Failed);
    resource.volumes[0].disk = Some(Attaching);
    resource.volumes[0].disk = Some(Outdated);
    set_fault(resource, DiskFault::NoSpace);
    set_fault(resource, DiskFault::OutsideWrites);
    set_fault(resource, DiskFault::StillLeaving);
    resource.peers[0].disk_ailment = Some(Ailment::Full);
    resource.peers[0].hold_off_seconds = Some(9.0);
    resource.peers[0].link_stalled = true;
    resource.peers[0].paths = vec![path(false, None), path(true, None)];
    resource.peers[0].paths = vec![path(true, Some(PathFault::Unused))];
    replica(resource).disk = Diskless;
    replica(resource).disk = Inconsistent;
    replica(resource).replication = ReplicationState::Ahead;
    replica(resource).assumed_equal = true;
    replica(resource).last_verify = Some(LastVerify::default());
    replica(resource).last_verify = Some(LastVerify { differing_bytes: 1, ..LastVerify::default() });
    replica(resource).resync = resync(None);
    replica(resource).resync = resync(some("unreadable:byte 0"));
    (resource.sync_paused, replica(resource).resync) = (true, resync(some(PAUSED_BY_USER)));
    (resource.peers[0].sync_paused, replica(resource).resync) = (true, resync(some(PAUSED_BY_USER)));
    set_phase(resource, "blocked", "no bridge");
    set_obstacle(resource, "blocked", GuestObstacle::NotFenced);
    set_obstacle(resource, "blocked", GuestObstacle::NewerDataElsewhere);
    set_phase(resource, "paused-io", "vda: error");
    set_phase(resource, "paused", "by hand");
    set_phase(resource, "starting", "for minutes");
    set_phase(resource, "running-unmirrored", "an overlay");
    set_phase(resource, "unknown", "no bridge");
    set_obstacle(resource, "unknown", GuestObstacle::LibvirtSilent);
    guest(resource).can_start = Some(false);
    guest(resource).failed = some("no bridge");
    guest(resource).lacks_memory_bytes = Some(1 << 30);
    guest(resource).program = some("/srv/web");
    (guest(resource).service, guest(resource).domain) = (true, resource.name.clone());
};

/// Calls `check` with each status that has up to `count` faults, not yet concluded, and with the names of those.
pub(super) fn for_each(count: usize, check: &mut dyn FnMut(&Status, &[&str])) {
    for (name, role, peer_role, primary) in [
        ("serves", Role::Primary, Role::Secondary, "kvm-a"),
        ("has served", Role::Secondary, Role::Secondary, "kvm-a"),
        ("peer serves", Role::Secondary, Role::Primary, "kvm-b"),
    ] {
        let mut status = samples::healthy();
        status.resources[0] = samples::resource("vm-web", role, primary);
        status.resources[0].peers[0].role = peer_role;
        let mut peer = NodeStatus::default();
        (peer.node, peer.seen, peer.heard) = ("kvm-b".to_owned(), true, true);
        status.cluster.other_nodes.push(peer);
        combine(&status, &[name], FAULTS, count, check);
    }
}

fn combine(
    status: &Status,
    names: &[&str],
    faults: &[Fault],
    count: usize,
    check: &mut dyn FnMut(&Status, &[&str]),
) {
    check(status, names);
    for (index, (name, apply)) in faults.iter().enumerate().take_while(|_| count > 0) {
        let (mut status, names) = (status.clone(), [names, &[name]].concat());
        apply(&mut status.cluster, &mut status.resources[0]);
        combine(&status, &names, &faults[index + 1..], count - 1, check);
    }
}

fn some(text: &str) -> Option<String> {
    Some(text.to_owned())
}

fn one(name: &str) -> Vec<String> {
    vec![name.to_owned()]
}

fn arbitrator(cluster: &mut ClusterStatus) -> &mut ArbitratorStatus {
    cluster.arbitrator.as_mut().unwrap()
}

fn lose_peer(resource: &mut ResourceStatus, seconds: f64) -> &mut PeerStatus {
    let peer = &mut resource.peers[0];
    (peer.connection, peer.role, peer.volumes[0].disk) = (Connecting, Role::Unknown, DUnknown);
    (peer.disconnected_seconds, peer.last_seen_seconds) = (Some(seconds), Some(seconds));
    peer
}

fn hear_peer(resource: &mut ResourceStatus, is_up: bool) {
    let serves = is_up && resource.view_primary == some("kvm-b");
    let peer = lose_peer(resource, 60.0);
    (peer.last_seen_seconds, peer.up, peer.serves) = (Some(0.1), Some(is_up), Some(serves));
}

fn refuse_peer(resource: &mut ResourceStatus) -> &mut PeerStatus {
    let peer = lose_peer(resource, 60.0);
    (peer.connection, peer.refused) = (StandAlone, some("its replica differs"));
    peer
}

fn suspend(resource: &mut ResourceStatus, reason: &str) {
    resource.suspended =
        some(reason).filter(|_| resource.up && resource.role == Some(Role::Primary));
}

fn path(up: bool, fault: Option<PathFault>) -> PathStatus {
    PathStatus {
        address: "192.0.2.2:7790".to_owned(),
        up,
        used: up,
        sent_bytes: 0,
        received_bytes: 0,
        invalid_frames: 0,
        fault,
    }
}

fn replica(resource: &mut ResourceStatus) -> &mut PeerVolumeStatus {
    &mut resource.peers[0].volumes[0]
}

fn resync(held: Option<String>) -> Option<ResyncStatus> {
    Some(ResyncStatus::new(1, 2, None, held))
}

fn guest(resource: &mut ResourceStatus) -> &mut GuestStatus {
    resource.guest.get_or_insert_with(|| GuestStatus {
        domain: "web".to_owned(),
        state: "unknown".to_owned(),
        can_start: Some(true),
        ..GuestStatus::default()
    })
}

fn set_phase(resource: &mut ResourceStatus, state: &str, why: &str) {
    (guest(resource).state, guest(resource).why) = (state.to_owned(), some(why));
}

fn set_fault(resource: &mut ResourceStatus, fault: DiskFault) {
    resource.volumes[0].disk_error = some("it cannot be used");
    resource.volumes[0].disk_fault = Some(fault);
}

fn set_obstacle(resource: &mut ResourceStatus, phase: &str, obstacle: GuestObstacle) {
    set_phase(resource, phase, "it cannot run");
    if let Some(guest) = &mut resource.guest {
        guest.obstacle = Some(obstacle);
    }
}
