//! Status documents for tests of this crate and of the tools.

use crate::{
    ArbitratorStatus, ClusterStatus, LastResync, PeerStatus, PeerVolumeStatus, ResourceStatus,
    SCHEMA, Status, VolumeStatus,
};
use replicator::types::{ConnectionState, DiskState, ReplicationState, Role};

/// The status of a Primary without any problem.
pub fn healthy() -> Status {
    Status {
        schema: SCHEMA.to_owned(),
        generated: "2026-11-21T20:04:11Z".to_owned(),
        node: "kvm-a".to_owned(),
        cluster: ClusterStatus {
            name: "lab".to_owned(),
            quorum: true,
            voters: 3,
            voters_seen: 3,
            arbitrator: Some(ArbitratorStatus {
                node: "arb".to_owned(),
                seen: true,
                hears_peer: None,
                from_copy: false,
                two_run: false,
            }),
            tls: Some("required".to_owned()),
            ..ClusterStatus::default()
        },
        resources: vec![resource("vm-web", Role::Primary, "kvm-a")],
        ..Status::default()
    }
}

/// A resource without any problem and without a guest, as kvm-a sees it. `primary` serves it, and is its preferred
/// node.
pub fn resource(name: &str, role: Role, primary: &str) -> ResourceStatus {
    ResourceStatus {
        name: name.to_owned(),
        up: true,
        role: Some(role),
        flush_sync: true,
        io_backend: Some("io_uring".to_owned()),
        view: Some(7),
        view_primary: Some(primary.to_owned()),
        in_sync: vec!["kvm-a".to_owned(), "kvm-b".to_owned()],
        prefer: Some(primary.to_owned()),
        volumes: vec![VolumeStatus {
            disk: Some(DiskState::UpToDate),
            size_bytes: Some(40 << 30),
            disk_path: Some(format!("/dev/vg0/{name}")),
            export: Some(format!(
                "nbd+unix:///{name}?socket=/run/twinblk/nbd/{name}.sock"
            )),
            nbd_clients: 1,
            ..VolumeStatus::default()
        }],
        peers: vec![PeerStatus {
            node: "kvm-b".to_owned(),
            connection: ConnectionState::Connected,
            role: Role::Secondary,
            rule: Some("both-in-sync".to_owned()),
            verdict: Some("mirror".to_owned()),
            rtt_seconds: Some(0.000_041),
            last_seen_seconds: None,
            disconnected_seconds: None,
            degraded_seconds: None,
            up: None,
            serves: None,
            sync_paused: false,
            refused: None,
            refused_until: None,
            diverged: false,
            reconnects: 0,
            disk_ailment: None,
            hold_off_seconds: None,
            link_stalled: false,
            paths: Vec::new(),
            volumes: vec![PeerVolumeStatus {
                volume: 0,
                disk: DiskState::UpToDate,
                replication: ReplicationState::Established,
                assumed_equal: false,
                out_of_sync_bytes: Some(0),
                lag_bytes: 0,
                lag_seconds: 0.0,
                verify: None,
                last_verify: None,
                verification: None,
                last_resync: LastResync::default(),
                resync: None,
            }],
        }],
        ..ResourceStatus::default()
    }
}
