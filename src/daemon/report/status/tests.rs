//! Tests what `status` says in each phase of a resource's life on this node.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use replicator::engine::handshake::Rule;
use replicator::engine::{AttachError, Equality, Progress, VerifyEnd};
use replicator::io::OpenError;
use replicator::types::{
    BlockCount, BlockIndex, BlockRange, DataGeneration, DiskError, InSync, ResourceId, ResyncRate,
    ViewCause, ViewNumber, VoterSet,
};
use twinblk_api::{Code, ErrorReport};

use super::*;
use twinblk_datapath::snapshot::{AttachFailure, NbdClient};
use twinblk_host::config::{FileKind, SourceFile, parse};
use twinblk_quorum::controller;

/// Two data nodes, an arbitrator and one resource.
pub(crate) const CONFIG: &str = r#"
config-version = 1
[cluster]
name = "lab"
[net]
tls = "off"
[node.kvm-a]
address = ["127.0.0.1:1"]
[node.kvm-b]
address = ["127.0.0.1:2"]
[node.arb]
role = "arbitrator"
address = ["127.0.0.1:3"]
[resource.vm]
[[resource.vm.volume]]
id = 0
disk = { kvm-a = "/d/a", kvm-b = "/d/b" }
meta = { kvm-a = "/m/a", kvm-b = "/m/b" }
"#;

const NOW: Moment = Moment {
    now: Instant(100_000_000_000),
    unix_millis: 1_000_000_000_000,
};

pub(crate) fn vm() -> ResourceId {
    ResourceId::of_name("vm")
}

fn status_of(node: NodeId, board: &BoardState) -> Status {
    status_with(CONFIG, node, board)
}

fn status_with(config: &str, node: NodeId, board: &BoardState) -> Status {
    let file = SourceFile {
        kind: FileKind::Cluster,
        path: "lab.toml".to_owned(),
        text: config.to_owned(),
    };
    let config = parse(&[file]).expect("the configuration holds").config;
    let resources: Vec<_> = config.resources.iter().cloned().map(Arc::new).collect();
    let context = StatusContext {
        protocol: ReplicationProtocol::C,
        resources: &resources,
        configured: &resources,
        config: &config,
        node,
        run_dir: Path::new("/run/twinblk"),
    };
    conclude(assemble(context, board, NOW), None)
}

pub(crate) fn view() -> View {
    View {
        number: ViewNumber(7),
        primary: NodeId::A,
        in_sync: InSync::only(NodeId::A),
        data_generation: DataGeneration(1),
        replicas: [None; 2],
        voters: VoterSet::default(),
        size_blocks: 256,
        held: false,
        lossy: false,
        forced: false,
        cause: ViewCause::TookOver,
    }
}

pub(crate) fn known_to_the_controller(up: bool) -> controller::ResourceSnapshot {
    controller::ResourceSnapshot {
        up,
        activated: up,
        view: Some(view()),
        lease_remaining: None,
        lease_lapsed: false,
        may_promote: false,
        blockers: Vec::new(),
        takeover_blocker: None,
        question: None,
        proposal: None,
        last_abort: None,
        awaited_disk: None,
        peer: None,
        peer_disk: None,
        hold_off: None,
        peer_ready_since: None,
        forgot: [false; 3],
        move_blocker: None,
        votes_seen: 3,
        removed: false,
    }
}

pub(crate) fn serving() -> ShardSnapshot {
    ShardSnapshot {
        engine: Snapshot {
            shortenings: 0,
            integrity: false,
            write_through: None,
            role: Role::Primary,
            disk: DiskState::UpToDate,
            connection: ConnectionState::Connected,
            disconnected_at: None,
            link_stalled: false,
            refused: None,
            protocol: ReplicationProtocol::C,
            replication: ReplicationState::SyncSource,
            peer_role: Role::Secondary,
            peer_disk: DiskState::Inconsistent,
            view: ViewNumber(7),
            out_of_sync_blocks: 6,
            resync: Some(Progress {
                total_blocks: 10,
                done_blocks: 4,
                copied_blocks: 3,
                same_blocks: 1,
                rule: Some(Rule::NoLineage),
                full: true,
                unreadable: None,
                began: Instant(98_000_000_000),
                ended: None,
            }),
            sync_paused: false,
            peer_sync_paused: false,
            sync_waits: false,
            resync_rate: ResyncRate::Auto,
            throttled: None,
            resync_pace: None,
            outside_writes: false,
            unclean_end: None,
            blank: false,
            invalidate_pending: false,
            invalidations: 0,
            snapshot_accepted: 0,
            rule: None,
            equality: Equality::Known,
            verify: None,
            verifies_begun: 0,
            held: None,
            room: None,
            grow: None,
            suspension: None,
            resumes: 0,
            size_blocks: Some(BlockCount(256).0),
            rtt: Some(Duration::from_micros(41)),
            lag_bytes: 0,
            lag_since: None,
            marked_since: None,
            inflight: 0,
            counters: Counters::default(),
            waits: Box::default(),
        },
        at: NOW.now,
        nbd_clients: vec![NbdClient {
            forwarded: false,
            pid: Some(5),
            uid: Some(0),
            address: None,
            place: 0,
            only_reads: false,
            is_device: false,
        }]
        .into(),
        device_claims: Vec::new(),
        io_backend: Some("io_uring"),
        attach_error: None,
        volumes: Vec::new(),
        failed_place: None,
        disk_failure: None,
        unfinished: false,
        path: None,
        path_faults: Vec::new(),
        by_path: Vec::new(),
        nbd_returns: 0,
        vhost_interruptions: 0,
        devices: None,
    }
}

#[test]
fn a_configured_resource_that_is_not_up_is_listed_with_nothing_known() {
    let status = status_of(NodeId::A, &BoardState::default());
    let vm = &status.resources[0];
    assert!(!vm.up);
    assert_eq!((vm.role, vm.volumes[0].disk), (None, None));
    assert_eq!(vm.volumes[0].export, None);
    assert_eq!(vm.volumes[0].disk_path.as_deref(), Some("/d/a"));
    assert_eq!(vm.problem, None, "not up is no problem: it was so ordered");
}

#[test]
fn a_resource_that_is_coming_up_serves_nothing_yet() {
    let mut board = BoardState::default();
    board.resource(vm()).controller = Some(known_to_the_controller(true));
    let status = status_of(NodeId::A, &board);
    let vm = &status.resources[0];
    assert!(vm.up);
    assert_eq!(vm.role, Some(Role::Secondary));
    assert_eq!(vm.volumes[0].disk, Some(DiskState::Diskless));
    assert_eq!(
        vm.volumes[0].size_bytes,
        Some(256 * BLOCK_LEN),
        "from the view"
    );
}

#[test]
fn an_export_is_found_from_every_directory() {
    let socket = std::env::current_dir().unwrap().join("run/vm.sock");
    assert_eq!(
        unix_uri("vm", Path::new("run/vm.sock")),
        format!("nbd+unix:///vm?socket={}", socket.display())
    );
}

/// The status of a Primary with a client and a resync.
pub(crate) fn of_a_serving_primary() -> Status {
    let mut board = BoardState::default();
    let known = board.resource(vm());
    known.presence = Presence::Running;
    known.controller = Some(known_to_the_controller(true));
    known.note_shard(Some(serving()));
    status_of(NodeId::A, &board)
}

#[test]
fn a_serving_primary_tells_its_export_its_clients_and_the_resync() {
    let status = of_a_serving_primary();
    let vm = &status.resources[0];
    assert_eq!((vm.role, vm.view), (Some(Role::Primary), Some(7)));
    assert_eq!(vm.in_sync, ["kvm-a"]);
    let volume = &vm.volumes[0];
    assert_eq!(
        volume.export.as_deref(),
        Some("nbd+unix:///vm?socket=/run/twinblk/nbd/vm.sock")
    );
    assert_eq!(volume.nbd_clients, 1);
    let peer = &vm.peers[0].volumes[0];
    assert_eq!(peer.out_of_sync_bytes, Some(6 * BLOCK_LEN));
    let resync = peer.resync.as_ref().expect("it runs");
    assert_eq!(
        (resync.done_bytes, resync.total_bytes),
        (4 * 4096, 10 * 4096)
    );
    assert_eq!(
        resync.rate_bytes_per_second,
        Some(2 * BLOCK_LEN),
        "4 blocks in 2 s"
    );
    assert_eq!(peer.last_resync.copied_bytes, 3 * BLOCK_LEN);
    assert_eq!(peer.last_resync.ended, None);
    assert_eq!(vm.problem.as_ref().map(Code::code), Some("W0107"));
}

/// Story: the disk of a Primary failed, and everything is copied to a new one. The peer lacks nothing, so no alert may
/// say that it falls behind.
#[test]
fn what_a_primarys_own_disk_lacks_is_no_lag_of_its_peer() {
    let lag = |disk| {
        let mut snapshot = serving();
        snapshot.engine.disk = disk;
        snapshot.engine.marked_since = Some(Instant(98_000_000_000));
        let mut board = BoardState::default();
        let known = board.resource(vm());
        known.presence = Presence::Running;
        known.note_shard(Some(snapshot));
        let peer = status_of(NodeId::A, &board).resources[0].peers[0].clone();
        (peer.volumes[0].lag_bytes, peer.volumes[0].lag_seconds)
    };
    assert_eq!(lag(DiskState::UpToDate), (6 * BLOCK_LEN, 2.0));
    assert_eq!(lag(DiskState::Inconsistent), (0, 0.0));
}

/// Story: the disk of a Primary failed, and later the link broke for a moment. The writes of that moment are marked on
/// the failed disk, and nothing will ever copy them: the peer has them.
#[test]
fn a_peer_that_serves_for_a_failed_disk_lacks_nothing() {
    let lacks = |in_sync| {
        let mut snapshot = serving();
        snapshot.engine.disk = DiskState::Failed;
        snapshot.engine.replication = ReplicationState::Established;
        let mut board = BoardState::default();
        let known = board.resource(vm());
        known.presence = Presence::Running;
        known.note_shard(Some(snapshot));
        let mut controller = known_to_the_controller(true);
        controller.view = Some(View { in_sync, ..view() });
        known.controller = Some(controller);
        status_of(NodeId::A, &board).resources[0].peers[0].volumes[0].out_of_sync_bytes
    };
    assert_eq!(lacks(InSync::only(NodeId::B)), None);
    // Guests wait, and the peer is behind.
    assert_eq!(lacks(InSync::only(NodeId::A)), Some(6 * BLOCK_LEN));
}

/// The status of a resource with volumes of 100 and 156 blocks; the resync has reached the second.
fn of_two_volumes(change: impl FnOnce(&mut ShardSnapshot)) -> Status {
    let config = CONFIG.replace("id = 0", "id = 0\nsize = \"400KiB\"")
        + "[[resource.vm.volume]]\nid = 3\ndisk = { kvm-a = \"/d/log\", kvm-b = \"/d/b-log\" }\n";
    let mut snapshot = serving();
    let traffic = |writes| Traffic {
        writes,
        ..Traffic::default()
    };
    snapshot.volumes = vec![
        VolumeSnapshot {
            start: BlockIndex(0),
            size_blocks: 100,
            marked_blocks: 0,
            traffic: traffic(5),
        },
        VolumeSnapshot {
            start: BlockIndex(100),
            size_blocks: 156,
            marked_blocks: 6,
            traffic: traffic(7),
        },
    ];
    snapshot.engine.counters.superblock_writes = 9;
    change(&mut snapshot);
    let mut board = BoardState::default();
    let known = board.resource(vm());
    known.presence = Presence::Running;
    known.controller = Some(known_to_the_controller(true));
    known.note_shard(Some(snapshot));
    status_with(&config, NodeId::A, &board)
}

#[test]
fn each_of_several_volumes_says_its_own_and_what_is_the_resources_is_said_once() {
    let report = |end| VerifyReport {
        differing_blocks: 3,
        ranges: vec![BlockRange::new(BlockIndex(99), BlockCount(3))],
        end,
        ..VerifyReport::default()
    };
    let status = of_two_volumes(|snapshot| {
        let client = NbdClient {
            place: 1,
            ..snapshot.nbd_clients[0].clone()
        };
        snapshot.nbd_clients = vec![client].into();
        snapshot.engine.verify = Some(report(Some((NOW.now, VerifyEnd::Done))));
    });
    let [data, log] = status.resources[0].volumes.as_slice() else {
        panic!("two volumes");
    };
    assert_eq!((data.volume, log.volume), (0, 3));
    assert_eq!(data.size_bytes, Some(100 * BLOCK_LEN));
    assert_eq!(log.size_bytes, Some(156 * BLOCK_LEN));
    assert_eq!(log.disk_path.as_deref(), Some("/d/log"));
    assert_eq!(
        log.export.as_deref(),
        Some("nbd+unix:///vm/3?socket=/run/twinblk/nbd/vm.sock")
    );
    assert_eq!((data.nbd_clients, log.nbd_clients), (0, 1));
    let counts = [data, log].map(|it| it.statistics.expect("attached"));
    assert_eq!(counts.map(|it| it.writes), [5, 7]);
    assert_eq!(counts.map(|it| it.superblock_writes), [9, 0]);
    let [data, log] = status.resources[0].peers[0].volumes.as_slice() else {
        panic!("two volumes");
    };
    assert_eq!(data.out_of_sync_bytes, Some(0));
    assert_eq!(log.out_of_sync_bytes, Some(6 * BLOCK_LEN));
    assert!(
        data.resync.is_none() && log.resync.is_some(),
        "it is there now"
    );
    let found = [data, log].map(|it| it.last_verify.clone().expect("both have some"));
    assert_eq!(
        found.each_ref().map(|it| it.differing_bytes),
        [3 * BLOCK_LEN, 0]
    );
    let places = found.map(|it| (it.ranges[0].offset_bytes, it.ranges[0].len_bytes));
    assert_eq!(places, [(99 * BLOCK_LEN, BLOCK_LEN), (0, 2 * BLOCK_LEN)]);
}

#[test]
fn of_several_disks_the_one_that_failed_is_shown() {
    for (engine, other) in [
        (DiskState::Failed, DiskState::Detaching),
        (DiskState::Diskless, DiskState::Diskless),
    ] {
        let status = of_two_volumes(|snapshot| {
            snapshot.engine.disk = engine;
            snapshot.failed_place = Some(1);
        });
        let vm = &status.resources[0];
        let disks = vm.volumes.iter().map(|it| it.disk);
        assert!(disks.eq([other, DiskState::Failed].map(Some)));
        let said = vm.status.as_deref().expect("a problem");
        assert!(said.contains("Failed (volume 3, /d/log)"), "{said}");
    }
}

/// This holds before the shard has reported anything, and for a resource that is down.
#[test]
fn the_sizes_of_several_volumes_are_known_from_the_view() {
    let config = CONFIG.replace("id = 0", "id = 0\nsize = \"400KiB\"")
        + "[[resource.vm.volume]]\nid = 1\ndisk = \"/d/log\"\n";
    let mut board = BoardState::default();
    board.resource(vm()).controller = Some(known_to_the_controller(false));
    let status = status_with(&config, NodeId::A, &board);
    let sizes = status.resources[0].volumes.iter().map(|it| it.size_bytes);
    assert!(sizes.eq([Some(100 * BLOCK_LEN), Some(156 * BLOCK_LEN)]));
}

/// Story: `secondary` was ordered, and the session is being made again.
#[test]
fn a_session_that_just_ended_is_no_problem_until_a_second_is_over() {
    let after = |millis: u64| {
        let mut snapshot = serving();
        snapshot.engine.role = Role::Secondary;
        snapshot.engine.connection = ConnectionState::Connecting;
        snapshot.engine.replication = ReplicationState::Off;
        snapshot.engine.peer_disk = DiskState::DUnknown;
        snapshot.engine.resync = None;
        snapshot.engine.disconnected_at = Some(Instant(NOW.now.0 - millis * 1_000_000));
        let mut board = BoardState::default();
        let known = board.resource(vm());
        known.presence = Presence::Running;
        let mut controller = known_to_the_controller(true);
        controller.view = Some(View {
            held: true,
            ..view()
        });
        known.controller = Some(controller);
        known.note_shard(Some(snapshot));
        status_of(NodeId::A, &board).resources[0].problem
    };
    assert_eq!(after(500), None);
    assert_eq!(after(1_500), Some(Code::PeerAway));
}

/// What `status` says that guests wait for while the engine holds them for `held`, and this number of three voters is
/// seen.
fn suspended(held: HeldReason, lease_lapsed: bool, voters_seen: usize) -> Option<String> {
    let mut snapshot = serving();
    snapshot.engine.held = Some(held);
    let mut board = BoardState {
        node: Some(controller::NodeSnapshot {
            voters: Default::default(),
            voters_seen,
            voters_total: 3,
            quorum: voters_seen >= 2,
        }),
        ..BoardState::default()
    };
    let known = board.resource(vm());
    known.controller = Some(controller::ResourceSnapshot {
        lease_lapsed,
        ..known_to_the_controller(true)
    });
    known.note_shard(Some(snapshot));
    status_of(NodeId::A, &board).resources[0].suspended.clone()
}

/// Story: the peer and the arbitrator die. Guests wait for the peer first, and then for any majority.
#[test]
fn held_for_a_dead_peer_without_a_majority_is_held_for_the_quorum() {
    let shown = |lease_lapsed, voters_seen| suspended(HeldReason::Peer, lease_lapsed, voters_seen);
    assert_eq!(shown(true, 1).as_deref(), Some("quorum"));
    assert_eq!(shown(true, 2).as_deref(), Some("peer"), "it is removed");
    assert_eq!(shown(false, 1).as_deref(), Some("peer"));
}

/// Story: `status` is asked right after `primary`. The first lease and the link come a moment later; no quorum was
/// lost.
#[test]
fn a_lease_that_is_only_about_to_come_is_no_lost_quorum() {
    let shown = |lease_lapsed, voters_seen| suspended(HeldReason::Lease, lease_lapsed, voters_seen);
    assert_eq!(shown(false, 3).as_deref(), Some("peer"));
    assert_eq!(shown(true, 3).as_deref(), Some("peer"), "it is removed");
    assert_eq!(shown(true, 1).as_deref(), Some("quorum"));
}

/// A disk that does not answer and is then given up has hung once.
#[test]
fn a_disk_that_hangs_is_counted_once() {
    let mut board = BoardState::default();
    let (fine, mut silent, mut failed) = (serving(), serving(), serving());
    silent.engine.held = Some(HeldReason::Disk);
    failed.disk_failure = Some(DiskError::Timeout);
    for snapshot in [&fine, &silent, &failed, &failed, &fine, &silent] {
        board.resource(vm()).note_shard(Some(snapshot.clone()));
    }
    assert_eq!(status_of(NodeId::A, &board).resources[0].disk_hangs, 2);
}

/// Story: both copies were compared last week, and today a new disk got everything. The alert `VerifyStale` fired at
/// once.
#[test]
fn a_verify_that_found_nothing_counts_after_everything_was_copied() {
    let shown = |differing_blocks, ranges| {
        let mut snapshot = serving();
        snapshot.engine.verify = Some(VerifyReport {
            differing_blocks,
            ranges,
            end: Some((Instant(97_000_000_000), VerifyEnd::Done)),
            ..VerifyReport::default()
        });
        let resync = snapshot.engine.resync.as_mut().unwrap();
        resync.ended = Some(Instant(99_000_000_000));
        let mut board = BoardState::default();
        let known = board.resource(vm());
        known.presence = Presence::Running;
        known.note_shard(Some(snapshot));
        let status = status_of(NodeId::A, &board);
        status.resources[0].peers[0].volumes[0]
            .last_verify
            .is_some()
    };
    assert!(shown(0, Vec::new()));
    let range = BlockRange::new(BlockIndex(99), BlockCount(3));
    assert!(!shown(3, vec![range]), "those differences are gone");
}

/// Story: a resource was taken down while its disk hung. `attach` would be refused.
#[test]
fn a_resource_that_cannot_go_down_is_not_attached_but_brought_up() {
    let mut board = BoardState::default();
    let known = board.resource(vm());
    known.controller = Some(known_to_the_controller(false));
    known.presence = Presence::Leaving;
    let mut snapshot = serving();
    (snapshot.engine.role, snapshot.engine.disk) = (Role::Secondary, DiskState::Detaching);
    known.note_shard(Some(snapshot));
    let action = status_of(NodeId::A, &board).resources[0].action.clone();
    assert!(action.is_some_and(|it| it.ends_with("twinadm up vm")));
}

/// While data keep the engine from measuring the link, the round trip of the beacons is shown.
#[test]
fn the_round_trip_is_known_while_data_go_by_the_link() {
    let mut snapshot = serving();
    snapshot.engine.rtt = None;
    let mut board = BoardState::default();
    let mut voters: [controller::VoterSnapshot; 3] = Default::default();
    voters[NodeId::B.index()].rtt = Some(Duration::from_millis(2));
    board.node = Some(controller::NodeSnapshot {
        voters,
        voters_seen: 3,
        voters_total: 3,
        quorum: true,
    });
    board.resource(vm()).note_shard(Some(snapshot));
    let rtt = |board: &BoardState| status_of(NodeId::A, board).resources[0].peers[0].rtt_seconds;
    // Nothing is shown for a resource that is not up.
    assert_eq!(rtt(&board), None);
    board.resource(vm()).presence = Presence::Running;
    assert_eq!(rtt(&board), Some(0.002));
}

#[test]
fn what_the_board_knows_of_arbitrator_and_certificate_becomes_a_problem() {
    let mut board = BoardState::default();
    let mut voters: [controller::VoterSnapshot; 3] = Default::default();
    voters[NodeId::ARBITRATOR.index()].from_copy = true;
    board.node = Some(controller::NodeSnapshot {
        voters,
        voters_seen: 2,
        voters_total: 3,
        quorum: true,
    });
    let troubles = |board: &BoardState| {
        let problems = status_of(NodeId::A, board).cluster.node_problems;
        Vec::from_iter(problems.iter().map(|problem| problem.id))
    };
    assert_eq!(troubles(&board), [Code::ArbitratorCopied]);
    board.certificate_valid = Some(0..NOW.unix_millis / 1000 + 60);
    let both = [Code::ArbitratorCopied, Code::CertificateExpires];
    assert_eq!(troubles(&board), both);
}

/// Scripts that watched DRBD look for `Established` on a healthy pair, whoever is Primary.
#[test]
fn a_pair_of_equal_secondaries_is_established() {
    let shown = |change: fn(&mut Snapshot)| {
        let mut snapshot = serving();
        let engine = &mut snapshot.engine;
        (engine.role, engine.peer_disk) = (Role::Secondary, DiskState::UpToDate);
        (engine.replication, engine.resync) = (ReplicationState::Off, None);
        engine.out_of_sync_blocks = 0;
        change(engine);
        let mut board = BoardState::default();
        let known = board.resource(vm());
        known.controller = Some(known_to_the_controller(true));
        known.note_shard(Some(snapshot));
        status_of(NodeId::A, &board).resources[0].peers[0].volumes[0].replication
    };
    assert_eq!(shown(|_| {}), ReplicationState::Established);
    let lost = |it: &mut Snapshot| it.connection = ConnectionState::Connecting;
    assert_eq!(shown(lost), ReplicationState::Off);
    let marked = |it: &mut Snapshot| it.out_of_sync_blocks = 1;
    assert_eq!(shown(marked), ReplicationState::Off, "a Primary resyncs it");
    let behind = |it: &mut Snapshot| it.peer_disk = DiskState::Outdated;
    assert_eq!(shown(behind), ReplicationState::Off);
}

#[test]
fn a_voter_store_that_takes_nothing_is_a_problem_on_every_node() {
    for node in [NodeId::A, NodeId::ARBITRATOR] {
        let mut board = BoardState::default();
        let before = status_of(node, &board).cluster.problems;
        board.store_error = Some("no space left on device".to_owned());
        let cluster = status_of(node, &board).cluster;
        assert_eq!(cluster.problems, before + 1);
        assert_eq!(
            cluster.store_error.as_deref(),
            Some("no space left on device")
        );
    }
}

#[test]
fn the_end_of_a_resync_is_a_date_and_what_is_held_a_word() {
    let mut board = BoardState::default();
    let mut snapshot = serving();
    if let Some(progress) = &mut snapshot.engine.resync {
        progress.ended = Some(Instant(99_000_000_000));
    }
    snapshot.engine.held = Some(HeldReason::Lease);
    let known = board.resource(vm());
    known.presence = Presence::Running;
    known.note_shard(Some(snapshot));
    let status = status_of(NodeId::A, &board);
    let peer = &status.resources[0].peers[0].volumes[0];
    assert_eq!(peer.resync, None);
    assert_eq!(
        peer.last_resync.ended.as_deref(),
        Some("2001-09-09T01:46:39Z")
    );
    assert_eq!(status.resources[0].suspended.as_deref(), Some("peer"));
}

#[test]
fn who_gets_errors_instead_of_waiting_is_not_called_suspended() {
    let mut board = BoardState::default();
    let mut snapshot = serving();
    snapshot.engine.held = Some(HeldReason::Lease);
    let known = board.resource(vm());
    known.presence = Presence::Running;
    known.note_shard(Some(snapshot));
    known.controller = Some(controller::ResourceSnapshot {
        lease_lapsed: true,
        ..known_to_the_controller(true)
    });
    let config = format!("{CONFIG}\n[quorum]\non-no-quorum = \"io-error\"\n");
    let status = status_with(&config, NodeId::A, &board);
    assert_eq!(status.resources[0].suspended.as_deref(), Some("io-error"));
}

#[test]
fn a_held_and_limited_resync_says_both() {
    let mut snapshot = serving();
    let rate = NonZeroU64::new(250 << 20).expect("not 0");
    snapshot.engine.replication = ReplicationState::PausedSyncS;
    snapshot.engine.sync_paused = true;
    snapshot.engine.resync_rate = ResyncRate::BytesPerSecond(rate);
    snapshot.engine.resync_pace = Some(rate.get());
    let mut board = BoardState::default();
    let known = board.resource(vm());
    known.presence = Presence::Running;
    known.note_shard(Some(snapshot));
    let vm = &status_of(NodeId::A, &board).resources[0];
    let resync = vm.peers[0].volumes[0].resync.as_ref().expect("it runs");
    assert_eq!(resync.held.as_deref(), Some("paused:user"));
    assert_eq!(resync.limit_bytes_per_second, Some(rate.get()));
    assert_eq!(resync.eta_seconds, None);
    assert_eq!(vm.resync_limit_bytes_per_second, Some(rate.get()));
    assert!(vm.sync_paused && !vm.peers[0].sync_paused);
    assert_eq!(vm.problem.as_ref().map(Code::code), Some("W0139"));
}

#[test]
fn a_resync_that_makes_room_for_guests_says_what_they_feel_and_when_it_ends() {
    for (felt, words) in [
        (14_400, "throttled:guest-latency 14ms"),
        (1_250, "throttled:guest-latency 1.2ms"),
    ] {
        let mut snapshot = serving();
        snapshot.engine.throttled = Some(Duration::from_micros(felt));
        let mut board = BoardState::default();
        let known = board.resource(vm());
        known.presence = Presence::Running;
        known.note_shard(Some(snapshot));
        let vm = &status_of(NodeId::A, &board).resources[0];
        let resync = vm.peers[0].volumes[0].resync.as_ref().expect("it runs");
        assert_eq!(resync.held.as_deref(), Some(words));
        assert_eq!(
            vm.problem.as_ref().map(Code::code),
            Some("W0107"),
            "not held"
        );
    }
}

#[test]
fn the_arbitrator_has_no_resources_and_sees_itself() {
    let status = status_of(NodeId::ARBITRATOR, &BoardState::default());
    assert!(status.resources.is_empty());
    assert_eq!(status.node, "arb");
    assert_eq!(status.cluster.voters, 3);
}

/// What an operator is told if the disk of `vm` on kvm-a cannot be attached.
fn refused(failure: &AttachFailure) -> ErrorReport {
    refused_on(failure, false)
}

fn refused_on(failure: &AttachFailure, is_primary: bool) -> ErrorReport {
    let file = SourceFile {
        kind: FileKind::Cluster,
        path: "lab.toml".to_owned(),
        text: CONFIG.to_owned(),
    };
    let config = parse(&[file]).expect("the configuration holds").config;
    errors::attach_report(
        failure,
        &config.resources[0],
        NodeId::A,
        "kvm-a",
        is_primary,
    )
}

/// Story: the disk of a Primary was detached and mounted, and could not be attached. `up` said that all was well.
#[test]
fn a_primary_is_not_told_to_attach_its_disk_by_up() {
    let failure = AttachFailure::Open(OpenError::InUse {
        path: "/d/a".into(),
    });
    let said = |is_primary| refused_on(&failure, is_primary).next.pop().unwrap();
    assert_eq!(said(false), "then: twinadm up vm");
    assert_eq!(said(true), "then: twinadm adjust vm, twinadm attach vm");
}

#[test]
fn metadata_of_a_newer_version_are_not_taken_for_swapped_ones() {
    let report = refused(&AttachFailure::Engine(AttachError::TooNew));
    assert_eq!(report.id, "E0421");
    assert!(!report.next.iter().any(|it| it.contains("swapped")));
}

/// `down` of a resource that is down does not help.
#[test]
fn a_disk_in_use_names_its_user_and_what_ends_that() {
    let path = PathBuf::from("/d/a");
    for (by, helps) in [
        ("/dev/loop7", "losetup -d /dev/loop7"),
        ("qemu-system-x86 (4711)", "shut down the guest"),
    ] {
        let (path, by) = (path.clone(), by.to_owned());
        let report = refused(&AttachFailure::Open(OpenError::WrittenTo { path, by }));
        assert_eq!(report.id, "E0404");
        assert!(report.next[0].contains(helps), "{report:?}");
        assert_eq!(report.next[1], "then: twinadm up vm");
    }
    let report = refused(&AttachFailure::Open(OpenError::InUse { path }));
    assert!(report.why.starts_with("/d/a is in use: "), "{report:?}");
    assert_eq!(report.next.last().unwrap(), "then: twinadm up vm");
}

#[test]
fn only_a_node_that_was_never_met_is_told_to_join() {
    let advice = |last_seen, recorded| {
        let mut board = BoardState::default();
        let mut voters: [controller::VoterSnapshot; 3] = Default::default();
        voters[NodeId::ARBITRATOR.index()].last_seen = last_seen;
        board.node = Some(controller::NodeSnapshot {
            voters,
            voters_seen: 1,
            voters_total: 3,
            quorum: false,
        });
        let mut known = known_to_the_controller(false);
        known.view.as_mut().unwrap().voters.0[NodeId::ARBITRATOR.index()] = recorded;
        board.resources.entry(vm()).or_default().controller = Some(known);
        let status = status_with(&CONFIG.replace("off", "required"), NodeId::A, &board);
        format!("{:?}", status.problems())
    };
    let new = advice(None, None);
    assert!(new.contains("on kvm-b: twinadm join") && new.contains("on arb: twinadm join"));
    assert!(!new.contains("replace"), "{new}");
    let (ago, id) = (
        std::time::Duration::from_secs(60),
        replicator::types::VoterId(1),
    );
    for lost in [advice(Some(ago), None), advice(None, Some(id))] {
        assert!(
            lost.contains("node replace arb") && !lost.contains("on arb:"),
            "{lost}"
        );
    }
}

#[test]
fn an_error_of_a_client_is_an_alarm_and_then_a_note() {
    use twinblk_api::Severity;
    for (seconds, severity) in [(59, Severity::Critical), (60, Severity::Note)] {
        let mut board = BoardState::default();
        let at = Instant(NOW.now.0 - seconds * 1_000_000_000);
        let error = replicator::engine::GuestError::NoQuorum;
        board.resources.entry(vm()).or_default().tally.client_error = Some((at, error));
        let found = status_of(NodeId::A, &board).cluster.self_check.remove(0);
        assert_eq!((found.id.code(), found.severity), ("W0421", severity));
    }
}

#[test]
fn an_error_of_a_client_before_a_restart_is_a_note() {
    let mut board = BoardState::default();
    board.resource(vm()).tally.earlier_client_error = Some(NOW.now);
    let found = status_of(NodeId::A, &board).cluster.self_check.remove(0);
    assert!(found.id == "W0421" && !found.is_alarm(), "{found:?}");
}
