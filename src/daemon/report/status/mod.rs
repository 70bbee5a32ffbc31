//! Assembles the answer to `twinadm status` from the configuration and the *board*, the daemon's shared state. Pure.
//!
//! For each resource, the board (`known`) has copies of the state of two parts. The *controller* is the consensus
//! logic; its *view* is the voters' numbered decision on who is Primary and which replicas are in sync. The *shard* is
//! the data path's event loop; its *engine* is the replication state machine, with DRBD's roles and disk states.
//!
//! An engine treats all volumes of a resource as one address space, the *row*. So figures that exist only for the whole
//! resource are shown with its first volume (`nr == 0`). A block is *marked* if it is dirty in the resync bitmap.

mod client_errors;
pub(crate) mod cluster;
mod compared;
pub(crate) mod compression;
pub(crate) mod durability;
mod guest;
pub(crate) mod path_quality;
pub(crate) mod power;
mod unjoined;
mod votes;

use std::num::NonZeroU64;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use replicator::engine::{Counters, HeldReason, Snapshot, VerifyReport, Waits};
use replicator::protocol::SessionRefusal;
use replicator::types::time::earliest;
use replicator::types::{
    BLOCK_LEN, BlockCount, ConnectionState, DiskError, DiskState, Instant, NodeId,
    ReplicationProtocol, ReplicationState, ResyncRate, Role, View, VolumeRow,
};
use twinblk_api::text::quoted;
use twinblk_api::{
    DiskFault, FailoverStatus, LatencyStatus, PAUSED_BY_USER, PathStatus, PeerStatus,
    PeerVolumeStatus, Problem, ResourceStatus, ResyncSnapshotStatus, ResyncStatus, SCHEMA, Status,
    UNREADABLE_BYTE, VERIFY_DONE, VolumeStatistics, VolumeStatus, WaitsStatus, rfc3339_seconds,
};

use self::cluster::cluster_status;
use self::compared::{
    differences_on_volume, is_assumed_equal, is_clean, last_resync, last_verify_of_one,
    verify_status,
};
use self::guest::guest_status;
use self::votes::{nodes_without_vote, too_few_votes};
use super::errors;
use crate::state::board::{BoardState, Presence, ResourceBoard};
use crate::state::counters::Tally;
use crate::state::replicas::{is_finding_unrecorded, learnt_at};
use twinblk_datapath::snapshot::{READ_ONLY_SUFFIX, ShardSnapshot, Traffic, VolumeSnapshot};
use twinblk_host::config::{
    Config, OnNoQuorum, ResourceConfig, VolumeConfig, served_vhost_socket, size_text,
};
use twinblk_net::route::paired_address;

pub(crate) use self::compared::{last_verify, resync_reason_words};

/// The node and the configuration that a status is about.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StatusContext<'a> {
    /// The configuration, without its resources.
    pub(crate) config: &'a Config,
    /// Protocol of resources that configure none.
    pub(crate) protocol: ReplicationProtocol,
    /// The resources that the status describes.
    pub(crate) resources: &'a [Arc<ResourceConfig>],
    /// All configured resources, since the entry of one may name others.
    pub(crate) configured: &'a [Arc<ResourceConfig>],
    /// This node.
    pub(crate) node: NodeId,
    /// The run directory: where NBD sockets are.
    pub(crate) run_dir: &'a Path,
}

/// One moment on two clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    /// Time of the monotonic clock, for differences.
    pub(crate) now: Instant,
    /// Wall-clock time for people: milliseconds since 1970-01-01 UTC.
    pub(crate) unix_millis: u64,
}

impl Moment {
    fn seconds_since(self, earlier: Option<Instant>) -> Option<f64> {
        earlier.map(|at| self.now.since(at).as_secs_f64())
    }

    /// Date and time of an earlier moment of the monotonic clock.
    fn date_of(self, earlier: Instant) -> String {
        let ago = u64::try_from(self.now.since(earlier).as_millis()).unwrap_or(u64::MAX);
        rfc3339_seconds(self.unix_millis.saturating_sub(ago))
    }
}

/// The facts of a status, which [`conclude`] completes. The arbitrator has no resources.
pub(crate) fn assemble(context: StatusContext<'_>, board: &BoardState, moment: Moment) -> Status {
    let resources = context.resources.iter().filter(|_| context.node.is_data());
    let resources = resources.map(|resource| resource_status(context, resource, board, moment));
    Status {
        schema: SCHEMA.to_owned(),
        generated: rfc3339_seconds(moment.unix_millis),
        node: context.config.node_name(context.node).to_owned(),
        cluster: cluster_status(context, board, moment),
        pools: pools(context, board),
        resources: resources.collect(),
        ..Status::default()
    }
}

/// Finds the problems, and narrows the status to `resource`. It needs no board, for whose lock the shards wait.
pub(crate) fn conclude(facts: Status, resource: Option<&str>) -> Status {
    let mut status = facts.concluded();
    // Only now, since the problems of all resources had to be counted.
    if let Some(name) = resource {
        status.resources.retain(|resource| resource.name == name);
        let applies = |problem: &Problem| {
            problem
                .resource
                .as_deref()
                .is_none_or(|about| about == name)
        };
        let cluster = &mut status.cluster;
        cluster.without_file.clear();
        cluster.self_check.retain(applies);
        for other in &mut cluster.other_nodes {
            other.takeover_blockers.retain(applies);
        }
        status.cluster.node_problems = status.node_problems();
    }
    status
}

/// The pools of this host, and those of the peer while it is heard.
fn pools(context: StatusContext<'_>, board: &BoardState) -> Vec<twinblk_api::PoolStatus> {
    let is_heard = || crate::state::guest_state::is_heard(board, context.node.peer());
    let of_peer = board.peer_pools.iter().filter(|_| is_heard());
    let mut pools = Vec::from_iter(board.pools.iter().chain(of_peer).cloned());
    pools.sort_by(|one, other| one.node.cmp(&other.node));
    pools
}

/// The status of one resource on this node, with its volumes, its guest and its peer.
fn resource_status(
    context: StatusContext<'_>,
    resource: &ResourceConfig,
    board: &BoardState,
    moment: Moment,
) -> ResourceStatus {
    let (config, known) = (context.config, board.known(resource.id()));
    let controller = known.controller.as_ref();
    let up = known.presence != Presence::Away || controller.is_some_and(|state| state.up);
    let shard = known.shard.as_ref();
    let engine = shard.filter(|_| up).map(|shard| &shard.engine);
    let view = controller.and_then(|state| state.view.as_ref());
    let lease = Lease {
        lapsed: controller.is_some_and(|state| state.lease_lapsed),
        quorum: board.node.as_ref().is_none_or(|node| node.quorum),
    };
    let suspended = engine.and_then(|engine| suspended(engine, lease, config.quorum.on_no_quorum));
    let protocol = resource.protocol.unwrap_or(context.protocol);
    ResourceStatus {
        name: resource.name.clone(),
        up,
        // `claimed`: a command is bringing it up or down, or attaching or detaching it. `retried`: the daemon keeps
        // trying to attach it.
        changing: up && known.claimed && !known.retried,
        // The controller has it as up, but the data path does not have it, and nothing is adding it.
        not_started: up
            && known.presence == Presence::Away
            && !known.claimed
            && !known.retried
            && known.add_failed.is_none(),
        unserved_seconds: moment.seconds_since(known.times.unserved),
        unchanged_seconds: moment.seconds_since(known.times.unchanged()),
        // Nothing is served between the start of the daemon and the shard's first snapshot.
        role: up.then(|| engine.map_or(Role::Secondary, |engine| engine.role)),
        // While the protocol changes, the engine reports the weaker one.
        protocol: engine.map_or(protocol, |engine| engine.protocol),
        flush_sync: resource.ahead.flush_sync || protocol != ReplicationProtocol::A,
        write_through: engine.and_then(|engine| engine.write_through),
        failover: resource.failover,
        io_backend: shard.and_then(|shard| shard.io_backend.map(str::to_owned)),
        view: view.map(|view| view.number.0),
        without_vote: controller
            .map(|state| nodes_without_vote(config, &state.forgot))
            .unwrap_or_default(),
        too_few_votes: controller
            .is_some_and(|state| too_few_votes(state.view.as_ref(), &state.forgot)),
        removed: known.is_left_over(),
        view_primary: view.map(|view| config.node_name(view.primary).to_owned()),
        in_sync: view
            .map(|view| in_sync_names(config, view))
            .unwrap_or_default(),
        held: view.is_some_and(|view| view.held),
        awaited_disk: controller
            .and_then(|state| state.awaited_disk)
            .map(|node| config.node_name(node).to_owned()),
        hook_refusal: known.hook_refusal().map(str::to_owned),
        sync_paused: engine.is_some_and(|engine| engine.sync_paused),
        resync_limit_bytes_per_second: engine
            .and_then(|engine| engine.resync_rate.limit())
            .map(NonZeroU64::get),
        resync_unlimited: engine.is_some_and(|engine| engine.resync_rate == ResyncRate::Unlimited),
        resync_snapshot: known.snapshot.as_ref().map(|kept| ResyncSnapshotStatus {
            taken: kept.taken.map(|taken| rfc3339_seconds(taken * 1000)),
            why: kept.why.clone(),
        }),
        lossy: known.unaccepted_loss().is_some(),
        forced: view.is_some_and(|view| view.forced),
        data_generation: view.map(|view| format!("{:032x}", view.data_generation.0)),
        replica: view
            .and_then(|view| *view.replicas.get(context.node.index())?)
            .map(|replica| format!("{:032x}", replica.0)),
        prefer: resource
            .prefer
            .map(|node| config.node_name(node).to_owned()),
        may_promote: up && controller.is_some_and(|state| state.may_promote),
        suspended: suspended.map(str::to_owned),
        lease_remaining_seconds: controller
            .and_then(|state| state.lease_remaining)
            .map(|left| left.as_secs_f64()),
        waits: engine.map(|engine| waits(&engine.waits)),
        failovers: failovers(&known.tally),
        disk_hangs: known.tally.disk_hangs,
        nbd_reconnects: shard.map_or(0, |shard| shard.nbd_returns),
        // `Reporter::status` fills this in: the processes have to be looked at.
        idle_clients: Vec::new(),
        last_backup_unix_seconds: None,
        offsite_backup_unix_seconds: None,
        guest: resource
            .guest
            .as_ref()
            .map(|guest| guest_status(context, guest, known, view, board.automation)),
        volumes: (0..resource.volumes.len())
            .map(|nr| volume_status(context, resource, nr, known, up))
            .collect(),
        peers: vec![peer_status(context, resource, board, known, engine, moment)],
        // `Reporter::status` fills this in, since it knows what was ordered by hand.
        placement: None,
        // `Status::concluded` fills in these three fields.
        status: None,
        action: None,
        problem: None,
    }
}

fn waits(waits: &Waits) -> WaitsStatus {
    WaitsStatus {
        total: LatencyStatus::of(&waits.write),
        local: LatencyStatus::of(&waits.local),
        wire: LatencyStatus::of(&waits.wire),
        peer_disk: LatencyStatus::of(&waits.peer_disk),
        flush: LatencyStatus::of(&waits.flush),
    }
}

fn failovers(tally: &Tally) -> Vec<FailoverStatus> {
    let all = tally.failovers.iter().map(|(reason, took)| FailoverStatus {
        reason: (*reason).to_owned(),
        took: LatencyStatus::of(took),
    });
    all.collect()
}

pub(crate) fn in_sync_names(config: &Config, view: &View) -> Vec<String> {
    [NodeId::A, NodeId::B]
        .into_iter()
        .filter(|node| view.in_sync.contains(*node))
        .map(|node| config.node_name(node).to_owned())
        .collect()
}

/// What the controller knows of the lease that a Primary with a peer needs.
#[derive(Clone, Copy)]
struct Lease {
    /// The lease has expired, or did not come in time. The first one comes a moment after the promotion.
    lapsed: bool,
    /// A majority of the voters is seen, so that this node can go on without the peer.
    quorum: bool,
}

/// Why guests are held: the word after `suspended:`, or `io-error` if they get errors instead.
///
/// An engine whose peer is gone does nothing until it gets an input, so it does not notice the end of its lease.
/// The controller does.
fn suspended(engine: &Snapshot, lease: Lease, wanted: OnNoQuorum) -> Option<&'static str> {
    if engine.role != Role::Primary {
        return None;
    }
    let errors = wanted == OnNoQuorum::IoError;
    // Report `quorum` only if the lease has expired, and either no majority is seen or clients get errors. Otherwise
    // the Primary just waits for the peer, or for the vote to continue without it.
    let held = match engine.held? {
        HeldReason::Peer if lease.lapsed && !lease.quorum => HeldReason::Lease,
        HeldReason::Lease if !lease.lapsed || (lease.quorum && !errors) => HeldReason::Peer,
        held => held,
    };
    Some(match held {
        HeldReason::Lease => match wanted {
            OnNoQuorum::SuspendIo => "quorum",
            OnNoQuorum::IoError => "io-error",
        },
        HeldReason::Peer => "peer",
        HeldReason::NoData => "no-data",
        HeldReason::Quiesce => "quiesce",
        HeldReason::Disk => "disk",
        HeldReason::User => "user",
    })
}

/// The status of the local replica of one volume. `nr` is the volume's position in the configuration.
fn volume_status(
    context: StatusContext<'_>,
    resource: &ResourceConfig,
    nr: usize,
    known: &ResourceBoard,
    up: bool,
) -> VolumeStatus {
    let (volume, view) = (&resource.volumes[nr], known.view());
    let shard = known.shard.as_ref().filter(|_| up);
    let own = shard.and_then(|shard| shard.volumes.get(nr));
    let share_of_total = |total: u64| {
        let row = resource.row();
        row.place(volume.id)
            .map_or(0, |place| row.size_of(place, BlockCount(total)).0)
    };
    let size_blocks = match own {
        Some(own) => Some(own.size_blocks),
        None => shard
            .and_then(|shard| shard.engine.size_blocks)
            .or(view.map(|view| view.size_blocks))
            .map(share_of_total),
    };
    let size_blocks = size_blocks.filter(|size| *size > 0);
    // Of several volumes, show the one that failed.
    let failed = shard.and_then(|shard| shard.failed_place.filter(|_| shard.volumes.len() > 1));
    let awaits_join = waits_to_join(own);
    let export = export_name(resource, nr, volume);
    let clients = shard.iter().flat_map(|shard| shard.nbd_clients.iter());
    let client_count = clients.filter(|client| client.disk_index().0 == nr).count();
    let socket = context
        .config
        .nbd_socket(context.node, context.run_dir, &resource.name);
    // The engine has one disk state for the whole resource, which is refined for this volume. A disk that the daemon
    // keeps retrying is `Attaching`, unless the daemon has decided to leave it out.
    let disk = up.then(|| match shard {
        Some(_) if known.presence == Presence::Leaving => DiskState::Detaching,
        Some(shard)
            if known.retried
                && known.returns.left_out.is_none()
                && shard.engine.disk == DiskState::Diskless =>
        {
            DiskState::Attaching
        }
        Some(shard) => match (shard.engine.disk, failed) {
            (DiskState::UpToDate, _) if awaits_join => DiskState::Attaching,
            (DiskState::Diskless, Some(failed)) if failed == nr => DiskState::Failed,
            (DiskState::Failed, Some(failed)) if failed != nr => DiskState::Detaching,
            (disk, _) => disk,
        },
        None if known.retried => DiskState::Attaching,
        None => DiskState::Diskless,
    });
    let add_failed = known.add_failed.as_ref().filter(|_| up);
    VolumeStatus {
        volume: volume.id.0,
        disk,
        size_bytes: size_blocks.map(|blocks| blocks.saturating_mul(BLOCK_LEN)),
        disk_path: Some(volume.replica(context.node).disk.display().to_string()),
        export: up.then(|| unix_uri(&export, &socket)),
        export_read_only: (up && resource.read_only_export)
            .then(|| unix_uri(&format!("{export}{READ_ONLY_SUFFIX}"), &socket)),
        export_tcp: nbd_tcp_uri(context, &export).filter(|_| up),
        export_vhost_user: served_vhost_socket(resource, context.run_dir, volume.id)
            .filter(|_| up)
            .map(|path| path.display().to_string()),
        mapped: known.mapped.get(&volume.id).cloned(),
        integrity: shard.is_some_and(|shard| shard.engine.integrity),
        nbd_clients: u32::try_from(client_count).unwrap_or(u32::MAX),
        inflight_requests: shard
            .filter(|_| nr == 0)
            .map(|shard| u64::try_from(shard.engine.inflight).unwrap_or(u64::MAX)),
        disk_error: match known.presence {
            Presence::Leaving => Some(errors::STILL_LEAVING.to_owned()),
            Presence::Away if add_failed.is_some() => {
                add_failed.map(|why| format!("its NBD socket cannot be created: {why}"))
            }
            Presence::Running | Presence::Away => shard.and_then(|shard| {
                let failed = disk == Some(DiskState::Failed);
                let failure = shard.disk_failure.filter(|_| failed);
                disk_words(shard).or_else(|| failure.map(errors::disk_failure_words))
            }),
        },
        disk_fault: match known.presence {
            Presence::Leaving => Some(DiskFault::StillLeaving),
            _ => shard.and_then(|shard| disk_fault(shard, disk)),
        },
        statistics: shard
            .filter(|shard| shard.engine.disk != DiskState::Diskless)
            .map(|shard| match shard.volumes.get(nr) {
                Some(own) => statistics_of_one(shard.engine.counters, nr, own.traffic),
                None => statistics(shard.engine.counters),
            }),
    }
}

/// Bytes that this node has acknowledged to guests and the peer may lack.
fn lag_bytes(engine: &Snapshot) -> u64 {
    let marked = behind_since(engine).map_or(0, |_| engine.out_of_sync_blocks);
    engine.lag_bytes + bytes(marked)
}

/// Since when the peer has lacked the dirty blocks. `None` unless the local disk is up to date: otherwise the bitmap
/// describes what this node lacks.
fn behind_since(engine: &Snapshot) -> Option<Instant> {
    let is_whole = engine.disk == DiskState::UpToDate;
    engine.marked_since.filter(|_| is_whole)
}

/// Whether this volume was just added, and the size that the voters have agreed on does not include it yet.
fn waits_to_join(own: Option<&VolumeSnapshot>) -> bool {
    own.is_some_and(|own| own.size_blocks == 0)
}

/// Name of the NBD export of a volume.
fn export_name(resource: &ResourceConfig, nr: usize, volume: &VolumeConfig) -> String {
    match nr {
        0 => resource.name.clone(),
        _ => format!("{}/{}", resource.name, volume.id.0),
    }
}

/// The URI of an export on a Unix socket. Clients may run in another directory than this daemon.
fn unix_uri(export: &str, socket: &Path) -> String {
    let absolute = std::path::absolute(socket);
    let socket = absolute.as_deref().unwrap_or(socket);
    format!("nbd+unix:///{export}?socket={}", socket.display())
}

/// URI by which clients of other machines reach an export, if they can.
fn nbd_tcp_uri(context: StatusContext<'_>, resource: &str) -> Option<String> {
    let nbd = &context.config.nbd;
    let address = nbd.listen_of(context.node)?;
    let scheme = if nbd.tls_dir.is_some() { "nbds" } else { "nbd" };
    if address.ip().is_unspecified() {
        let name = context.config.node_name(context.node);
        return Some(format!("{scheme}://{name}:{}/{resource}", address.port()));
    }
    Some(format!("{scheme}://{address}/{resource}"))
}

fn statistics(counters: Counters) -> VolumeStatistics {
    VolumeStatistics {
        reads: counters.reads,
        read_bytes: counters.read_bytes,
        writes: counters.writes,
        written_bytes: counters.written_bytes,
        flushes: counters.flushes,
        activity_log_writes: counters.activity_log_writes,
        bitmap_writes: counters.bitmap_writes,
        superblock_writes: counters.superblock_writes,
        io_errors: counters.io_errors,
        read_errors: counters.read_errors,
        discarded_bytes: counters.discarded_bytes,
        mended_blocks: counters.mended_blocks,
        checksum_errors: counters.checksum_errors,
        integrity_writes: counters.integrity_writes,
    }
}

/// Statistics of one of several volumes. What is counted for the replica as a whole is shown with the first volume.
fn statistics_of_one(counters: Counters, nr: usize, traffic: Traffic) -> VolumeStatistics {
    let of_replica = match nr {
        0 => statistics(counters),
        _ => VolumeStatistics::default(),
    };
    VolumeStatistics {
        reads: traffic.reads,
        read_bytes: traffic.read_bytes,
        writes: traffic.writes,
        written_bytes: traffic.written_bytes,
        flushes: traffic.flushes,
        discarded_bytes: traffic.discarded_bytes,
        ..of_replica
    }
}

/// The connection to the peer for one resource, and the peer's replica as this node knows it.
fn peer_status(
    context: StatusContext<'_>,
    resource: &ResourceConfig,
    board: &BoardState,
    known: &ResourceBoard,
    engine: Option<&Snapshot>,
    moment: Moment,
) -> PeerStatus {
    let peer = context.node.peer();
    let connection = engine.map_or(ConnectionState::StandAlone, |engine| engine.connection);
    let voter = board.node.as_ref().map(|node| node.voters[peer.index()]);
    let snapshot_age = board
        .node_at
        .map_or(Duration::ZERO, |at| moment.now.since(at));
    let controller = known.controller.as_ref();
    let peer_report = controller.and_then(|controller| controller.peer);
    let refusal = engine.and_then(|engine| engine.refused);
    let held = engine.and_then(|engine| {
        held_words(context, board, engine)
            .or_else(|| unreadable_words(&resource.row(), engine))
            .or_else(|| throttled_words(engine))
    });
    let held = held.as_deref();
    PeerStatus {
        node: context.config.node_name(peer).to_owned(),
        connection,
        role: engine.map_or(Role::Unknown, |engine| engine.peer_role),
        rule: engine
            .and_then(|engine| engine.rule)
            .map(|rule| rule.name().to_owned()),
        verdict: engine.and_then(super::handshake::word).map(str::to_owned),
        // The engine measures the link only while it is idle; beacons are answered all the time.
        rtt_seconds: engine
            .filter(|engine| engine.connection == ConnectionState::Connected)
            .and_then(|engine| engine.rtt.or_else(|| voter?.rtt))
            .map(|rtt| rtt.as_secs_f64()),
        last_seen_seconds: voter
            .and_then(|voter| voter.last_seen)
            .filter(|_| connection != ConnectionState::Connected)
            .map(|ago| (ago + snapshot_age).as_secs_f64()),
        disconnected_seconds: moment
            .seconds_since(engine.and_then(|engine| engine.disconnected_at)),
        degraded_seconds: moment.seconds_since(known.times.degraded),
        up: peer_report.map(|peer| peer.up),
        serves: peer_report.map(|peer| peer.active),
        sync_paused: engine.is_some_and(|engine| engine.peer_sync_paused),
        refused: refusal.map(refusal_words),
        refused_until: refusal.and_then(|refusal| steps_after(refusal, context, resource, known)),
        diverged: refusal == Some(SessionRefusal::Diverged),
        reconnects: known.tally.reconnects,
        disk_ailment: controller.and_then(|controller| controller.peer_disk),
        hold_off_seconds: controller
            .and_then(|controller| Some(controller.hold_off?.as_secs_f64())),
        link_stalled: engine.is_some_and(|engine| engine.link_stalled),
        paths: paths(context, board, known.shard.as_ref()),
        volumes: (0..resource.volumes.len())
            .map(|nr| peer_volume_status(resource, nr, peer, known, engine, held, moment))
            .collect(),
    }
}

/// The network paths to the peer.
fn paths(
    context: StatusContext<'_>,
    board: &BoardState,
    shard: Option<&ShardSnapshot>,
) -> Vec<PathStatus> {
    let used = shard.and_then(|shard| shard.path);
    let by_path = shard.map_or(&[][..], |shard| &shard.by_path);
    let peer = context.node.peer();
    let addresses = |node| {
        let node = context.config.node(node);
        node.map(|node| node.addresses.as_slice())
            .unwrap_or_default()
    };
    let (own, theirs) = (addresses(context.node), addresses(peer));
    let voter = board.node.as_ref().map(|node| node.voters[peer.index()]);
    // A bit mask of the local heartbeat sockets on which the peer is heard. The last bit stands for all further
    // sockets.
    let up = voter
        .filter(|voter| voter.seen)
        .map_or(0, |voter| voter.paths_up);
    let each = theirs.iter().enumerate().map(|(nr, address)| {
        let socket = paired_address(own, nr, *address);
        let traffic = by_path.get(nr).copied().unwrap_or_default();
        PathStatus {
            address: address.to_string(),
            up: socket.is_some_and(|nr| up >> nr.min(7) & 1 == 1),
            used: used == Some(nr),
            sent_bytes: traffic.sent,
            received_bytes: traffic.received,
            invalid_frames: traffic.invalid_frames,
            fault: shard.and_then(|shard| *shard.path_faults.get(nr)?),
        }
    });
    each.collect()
}

/// The peer's replica of one volume, with resync and verify. `held` says why the running resync is paused or slow.
fn peer_volume_status(
    resource: &ResourceConfig,
    nr: usize,
    peer: NodeId,
    known: &ResourceBoard,
    engine: Option<&Snapshot>,
    held: Option<&str>,
    moment: Moment,
) -> PeerVolumeStatus {
    let (volume, row) = (&resource.volumes[nr], &resource.row());
    let volumes = known.shard.as_ref().map_or(&[][..], |shard| &shard.volumes);
    let own = volumes.get(nr).filter(|_| engine.is_some());
    // Resyncs and verifies belong to the resource, and are shown once.
    let resync = engine.and_then(|engine| engine.resync);
    let running =
        resync.filter(|resync| resync.ended.is_none() && nr == volume_being_resynced(volumes));
    let verify = engine.and_then(|engine| engine.verify.as_ref());
    let differs = |report: &VerifyReport| !differences_on_volume(report, row, own).is_empty();
    let verify = verify.filter(|report| nr == 0 || differs(report));
    // The peer has reported, after this verify, that the copies are equal or were repaired.
    let settled = verify
        .and_then(|report| report.end)
        .is_some_and(|(at, _)| known.settled >= Some(at));
    // Everything was copied since, so those differences are gone.
    let copied_since = resync.is_some_and(|resync| {
        let after = verify.and_then(|verify| verify.end).map(|(at, _)| at);
        resync.full && resync.ended.is_some() && after.is_some_and(|at| resync.began >= at)
    });
    // The other node found differences while it served, later than anything that this node knows.
    let peer_found_later = known.peer_found_at.is_some()
        && engine.is_none_or(|engine| learnt_at(engine) <= known.peer_found_at);
    PeerVolumeStatus {
        volume: volume.id.0,
        disk: engine.map_or(DiskState::DUnknown, |engine| {
            match peer_disk(engine, known, peer) {
                DiskState::UpToDate if waits_to_join(own) => DiskState::Attaching,
                DiskState::Outdated
                    if engine.role == Role::Secondary && serves_from_peer_disk(known) =>
                {
                    DiskState::Diskless
                }
                disk => disk,
            }
        }),
        replication: engine.map_or(ReplicationState::Off, replication),
        assumed_equal: engine.is_some_and(is_assumed_equal),
        out_of_sync_bytes: engine
            .filter(|engine| engine.disk != DiskState::Diskless)
            // If the Primary's own disk has failed, it serves from the peer's, so the peer lacks nothing.
            .filter(|engine| engine.disk != DiskState::Failed || !serves_from_peer_disk(known))
            .map(|engine| bytes(own.map_or(engine.out_of_sync_blocks, |own| own.marked_blocks))),
        // All volumes share one stream to the peer, so its lag is shown once.
        lag_bytes: engine.filter(|_| nr == 0).map_or(0, lag_bytes),
        lag_seconds: engine
            .filter(|_| nr == 0)
            .and_then(|engine| earliest(engine.lag_since, behind_since(engine)))
            .map_or(0.0, |since| moment.now.since(since).as_secs_f64()),
        last_resync: resync
            .filter(|_| nr == 0)
            .map(|resync| last_resync(&resync, engine, moment))
            .unwrap_or_default(),
        resync: running.map(|resync| {
            let rate = known.rate.blocks_per_second().map(bytes);
            let held = held.map(str::to_owned);
            ResyncStatus::new(
                bytes(resync.done_blocks),
                bytes(resync.total_blocks),
                rate,
                held,
            )
            .limited(engine.and_then(|engine| engine.resync_pace))
        }),
        verification: known.verification.clone().filter(|_| nr == 0),
        // A verify is shown as running until its findings are durable, since a client that waits for its end relies on
        // them after a crash, too.
        verify: verify
            .filter(|report| (report.end.is_none() || is_finding_unrecorded(known)) && nr == 0)
            .map(|report| verify_status(report, known, engine)),
        last_verify: verify
            .filter(|_| !peer_found_later)
            .and_then(|report| {
                let all = last_verify(report, report.end?, moment);
                Some(match own {
                    None => all,
                    Some(_) => last_verify_of_one(all, report, nr, row, own),
                })
            })
            // A verify that ended early does not hide what an earlier one found, possibly in an earlier run.
            .filter(|last| {
                let is_conclusive =
                    last.why.as_deref() == Some(VERIFY_DONE) || last.unrepaired_bytes() > 0;
                is_conclusive || known.found.is_none()
            })
            .or_else(|| known.found.clone().filter(|_| nr == 0))
            // Hide differences that a full resync or a repair has removed since.
            .filter(|last| peer_found_later || is_clean(last) || !(copied_since || settled)),
    }
}

/// State of the peer's replica. An engine that has had no disk since its start knows no view, so it can only call a
/// complete replica Consistent.
fn peer_disk(engine: &Snapshot, known: &ResourceBoard, peer: NodeId) -> DiskState {
    match (engine.peer_disk, known.view()) {
        (DiskState::Consistent, Some(view)) if view.in_sync.contains(peer) => DiskState::UpToDate,
        (DiskState::Consistent, Some(_)) => DiskState::Outdated,
        (DiskState::Consistent, None) if engine.peer_role == Role::Primary => DiskState::UpToDate,
        (disk, _) => disk,
    }
}

/// Whether the view leaves out its own Primary, whose disk failed or was detached: guests are served from the other
/// node's.
fn serves_from_peer_disk(known: &ResourceBoard) -> bool {
    let view = known.view();
    view.is_some_and(|view| !view.in_sync.contains(view.primary))
}

/// The replication state to show. Without a Primary nothing is mirrored; but two equal replicas, which would be
/// mirrored from the first write on, are shown as `Established`.
pub(crate) fn replication(engine: &Snapshot) -> ReplicationState {
    let both = [engine.disk, engine.peer_disk];
    let equal = both == [DiskState::UpToDate; 2] && engine.out_of_sync_blocks == 0;
    let connected = engine.connection == ConnectionState::Connected;
    match engine.replication {
        ReplicationState::Off if connected && equal => ReplicationState::Established,
        other => other,
    }
}

/// Index of the volume that the running resync has reached: it goes from the first block to the last.
fn volume_being_resynced(volumes: &[VolumeSnapshot]) -> usize {
    let marked = volumes.iter().position(|volume| volume.marked_blocks > 0);
    marked.unwrap_or(volumes.len().saturating_sub(1))
}

/// Why the running resync is paused, in words.
fn held_words(context: StatusContext<'_>, board: &BoardState, engine: &Snapshot) -> Option<String> {
    match engine.replication {
        ReplicationState::PausedSyncS | ReplicationState::PausedSyncT => {}
        _ => return None,
    }
    if engine.sync_paused || engine.peer_sync_paused {
        return Some(PAUSED_BY_USER.to_owned());
    }
    let first = awaited(context, board, engine).unwrap_or("another one");
    Some(format!("paused:waiting-for {first}"))
}

/// Names the unreadable block that keeps the running resync from ending, by its offset in the volume.
fn unreadable_words(row: &VolumeRow, engine: &Snapshot) -> Option<String> {
    let block = engine.resync?.unreadable?;
    let (_, own) = row
        .pieces(replicator::types::BlockRange::new(block, BlockCount(1)))
        .next()?;
    Some(format!("{UNREADABLE_BYTE}{}", own.offset().0))
}

/// Name of the resource whose resync this one waits for: the most important one that is running in the same
/// direction.
fn awaited<'a>(
    context: StatusContext<'a>,
    board: &BoardState,
    engine: &Snapshot,
) -> Option<&'a str> {
    let direction = match engine.replication {
        ReplicationState::PausedSyncT => ReplicationState::SyncTarget,
        _ => ReplicationState::SyncSource,
    };
    let goes_on = |resource: &&Arc<ResourceConfig>| {
        board.engine(resource.id()).map(|engine| engine.replication) == Some(direction)
    };
    let running = context.configured.iter().filter(goes_on);
    Some(&running.min_by_key(|resource| resource.priority)?.name)
}

/// Says that the resync is slowed down because guests come first.
fn throttled_words(engine: &Snapshot) -> Option<String> {
    let latency = engine.throttled?.as_secs_f64() * 1000.0;
    let digits = usize::from(latency < 10.0);
    Some(format!("throttled:guest-latency {latency:.digits$}ms"))
}

fn bytes(blocks: u64) -> u64 {
    blocks.saturating_mul(BLOCK_LEN)
}

/// What to do about a refusal that only a new replica on the Secondary ends.
fn steps_after(
    refusal: SessionRefusal,
    context: StatusContext<'_>,
    resource: &ResourceConfig,
    known: &ResourceBoard,
) -> Option<String> {
    let (name, view) = (&resource.name, known.view()?);
    let node = context.config.node_name(view.primary.peer());
    let primary = context.config.node_name(view.primary);
    let renew = format!(
        "twinadm down {name} && twinadm create-md {name} --force && twinadm up {name}; then, on {primary}: twinadm \
         connect {name}"
    );
    match refusal {
        SessionRefusal::SizeMismatch => {
            let size = size_text(bytes(view.size_blocks));
            Some(format!(
                "on {node}, whose disk needs a size of {size} (lvextend, truncate -s): {renew}"
            ))
        }
        SessionRefusal::NotAsSaid => {
            let disk = &resource.volumes.first()?.replica(view.primary.peer()).disk;
            let disk = disk.to_string_lossy();
            let (overwrite, source) = (quoted(&disk), format!("{node}:{disk}"));
            Some(format!(
                "if the data on {node} may be lost, there: twinadm down {name} && twinadm create-md {name} --force \
                 --yes-overwrite={overwrite} && twinadm up {name}; then, on {primary}: twinadm connect {name}. If it is \
                 the good data, on {primary}: twinadm secondary {name} && twinadm remove {name}; delete the disk of \
                 {primary}, then: twinadm adopt {name} --source {}",
                quoted(&source)
            ))
        }
        _ => None,
    }
}

/// Why a session was refused, in words.
pub(crate) fn refusal_words(refusal: SessionRefusal) -> String {
    match refusal {
        SessionRefusal::Foreign => {
            "the peer's replica belongs to another resource, or to one with other volumes"
        }
        SessionRefusal::Diverged => "the two replicas have different histories",
        SessionRefusal::SizeMismatch => "the Secondary's replica is smaller than the volume",
        SessionRefusal::BothActive => "both nodes claimed to be Primary",
        SessionRefusal::Sealed => "one node has been superseded",
        SessionRefusal::UnknownReplica => "the peer's replica is not the one that the view recorded",
        SessionRefusal::NotAsSaid => {
            "the Secondary's disk holds data that differs from the Primary's, and no operator has said that it may be \
             lost, so nothing is copied over it"
        }
    }
    .to_owned()
}

/// The fault of the local disk as a value, for the faults that clients treat specially.
fn disk_fault(shard: &ShardSnapshot, disk: Option<DiskState>) -> Option<DiskFault> {
    let is_full = disk == Some(DiskState::Failed) && shard.disk_failure == Some(DiskError::NoSpace);
    match shard.engine.held {
        Some(HeldReason::Disk) => None,
        _ if shard.engine.outside_writes => Some(DiskFault::OutsideWrites),
        _ => (is_full && shard.attach_error.is_none()).then_some(DiskFault::NoSpace),
    }
}

/// Why the disk could not be attached, or cannot be used, in words.
pub(crate) fn disk_words(shard: &ShardSnapshot) -> Option<String> {
    if shard.engine.held == Some(HeldReason::Disk) {
        return Some("the disk does not answer".to_owned());
    }
    if shard.engine.outside_writes {
        return Some(
            "somebody wrote directly to it while twinblk did not use it, so the two copies differ"
                .to_owned(),
        );
    }
    shard
        .attach_error
        .as_ref()
        .map(errors::attach_failure_words)
}

#[cfg(test)]
pub(crate) mod tests;
