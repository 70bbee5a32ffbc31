//! The snapshot `status` prints: the schema `twinblk.status/1`.
//!
//! Within `/1` fields are only added. `None` is JSON `null` and means unknown or not applicable;
//! sizes are bytes, times seconds, enums the words users see.
//!
//! Terms: the *view* is the numbered record of which node is Primary and which replicas are in sync. A majority of the
//! *voters*, both hosts and the arbitrator, agrees on it, and each records its votes in its *voter store*. A Primary is
//! *activated* once it has committed such a view, and serves under a *lease* that its peer renews by answering
//! *beacons*, the UDP heartbeats.
//!
//! A guest or service is a *workload*, and a long command with a record is an *operation*. A *drill* is a failover test
//! that cuts a node off, and a *hook* is a program of the administrator that the daemon runs. `guest-memory` is the
//! configured limit for the memory of all guests on one host.
//!
//! The doc comments of the types are also the descriptions in the JSON Schema. The methods at the end interpret fields
//! for display, such as the words in [`ResyncStatus::held`].

mod guest;
mod mapping;
mod node;
mod reasons;

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::mapping::{MappedDevice, MappingState};
pub use self::node::{
    AilingStore, ArbitratorStatus, CertificateStatus, LeasesStatus, NodeStatus, PingStatus,
    UnusedFile, WatchdogStatus,
};
pub use self::reasons::{DiskFault, GuestObstacle};
use super::compression::CompressionStatus;
use super::disk_speed::DiskSpeed;
use super::durability::DurabilityStatus;
use super::latency::{LatencyStatus, WaitsStatus};
use super::path_quality::PathQuality;
use super::pool::PoolStatus;
use super::power::WorkloadStatus;
use super::problem::Problem;
use super::task::TaskRecord;
use crate::Code;
use replicator::types::{
    Ailment, ConnectionState, DiskState, Failover, GuestPhase, ReplicationProtocol,
    ReplicationState, Role,
};

/// Value of [`Status::schema`].
pub const SCHEMA: &str = "twinblk.status/1";

/// Value of [`ResyncStatus::held`] while an operator holds the resync.
pub const PAUSED_BY_USER: &str = "paused:user";

/// Prefix of [`ResyncStatus::held`] for a resync that cannot end, because the byte that follows cannot be read on
/// the only node that has it.
pub const UNREADABLE_BYTE: &str = "unreadable:byte ";

/// The state of the cluster and its resources, as one node knows it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    /// Name and version of this format: [`SCHEMA`].
    pub schema: String,
    /// When this status was made, as [`super::rfc3339_seconds`].
    pub generated: String,
    /// The node that made it.
    pub node: String,
    /// The cluster as this node sees it.
    pub cluster: ClusterStatus,
    /// The resources, ordered by name.
    pub resources: Vec<ResourceStatus>,
    /// All problems and notes, one for each cause, each with the resources that it concerns; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub by_cause: Vec<Problem>,
    /// The running and interrupted operations of both hosts; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub operations: Vec<TaskRecord>,
    /// The guests and services of both hosts, in start order; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub workloads: Vec<WorkloadStatus>,
    /// For each host, the guests that twinblk does not protect; absent on the arbitrator.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unprotected: Vec<super::UnprotectedGuests>,
    /// The network paths from this host to the other nodes; absent on the arbitrator.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<PathQuality>,
    /// How this node sends each resource's data. A resource is left out while compression is off and nothing was saved.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub compression: Vec<CompressionStatus>,
    /// The speed of this node's disks; absent if none has had a request lately.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disks: Vec<DiskSpeed>,
    /// Whether each attached disk of this node uses FUA or flushes; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub durability: Vec<DurabilityStatus>,
    /// The pools that hold replicas, of this host and of its peer while that answers; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pools: Vec<PoolStatus>,
}

impl Status {
    /// The resource with this name.
    pub fn resource(&self, name: &str) -> Option<&ResourceStatus> {
        self.resources.iter().find(|resource| resource.name == name)
    }

    /// The names of all nodes, beginning with the one that answers. 0.5.0 has no `other_nodes`.
    pub fn nodes(&self) -> impl Iterator<Item = &str> {
        let configured = self.cluster.other_nodes.iter().map(|other| &other.node);
        let peers = self.resources.iter().flat_map(|resource| &resource.peers);
        let arbitrator = self.cluster.arbitrator.iter().map(|voter| &voter.node);
        let others = configured
            .chain(peers.map(|peer| &peer.node))
            .chain(arbitrator);
        let mut seen = BTreeSet::new();
        let all = [&self.node].into_iter().chain(others).map(String::as_str);
        all.filter(move |name| seen.insert(*name))
    }

    /// The names of the data nodes, in alphabetical order.
    pub fn hosts(&self) -> Vec<&str> {
        let mut hosts = Vec::from_iter(
            self.nodes()
                .filter(|node| !self.cluster.is_arbitrator(node)),
        );
        hosts.sort_unstable();
        hosts
    }

    /// A copy for display, in which each guest has the state that `workloads` reports for it. A guest that an operator
    /// has stopped shows `stopped` instead of `off` or `unknown`.
    pub fn for_display(&self) -> Self {
        let mut status = self.clone();
        for resource in &mut status.resources {
            let workload = self
                .workloads
                .iter()
                .find(|guest| guest.resource == resource.name);
            if let (Some(guest), Some(workload)) = (&mut resource.guest, workload) {
                guest.state.clone_from(&workload.state);
                if workload.stopped && (guest.is_unknown() || guest.phase() == GuestPhase::Off) {
                    "stopped".clone_into(&mut guest.state);
                }
            }
        }
        status
    }
}

/// The cluster as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterStatus {
    /// Name of the cluster.
    pub name: String,
    /// Whether this node sees a majority of the voters, itself included.
    pub quorum: bool,
    /// Number of configured voters.
    pub voters: u8,
    /// Number of voters heard recently, this node included.
    pub voters_seen: u8,
    /// Number of resources with a `problem`, plus those of `node_problems` that are more than notes.
    pub problems: u32,
    /// The problems that are not the `problem` of a resource.
    #[serde(default)]
    pub node_problems: Vec<Problem>,
    /// The other configured nodes.
    #[serde(default)]
    pub other_nodes: Vec<NodeStatus>,
    /// What the daemon found wrong with its own host, such as files that a restart would miss.
    #[serde(default)]
    pub self_check: Vec<Problem>,
    /// Number of resources configured on this node, including those that are not shown.
    pub resources: Option<u32>,
    /// The arbitrator, if one is configured.
    pub arbitrator: Option<ArbitratorStatus>,
    /// Why this node cannot record its votes; it then has no vote until its disk works again. `None` while it
    /// can record them.
    pub store_error: Option<String>,
    /// Why this node cannot record votes on resources that are new to it; it then has no vote on them. `None`
    /// while it can. It tries again automatically.
    pub store_full: Option<String>,
    /// The other voters that are heard, but say that the disk of their store is unwell; and this one if its disk hangs.
    #[serde(default)]
    pub ailing_stores: Vec<AilingStore>,
    /// Whether this node is in standby: it takes nothing over automatically.
    #[serde(default)]
    pub standby: bool,
    /// Whether maintenance is on at this node: it takes nothing over automatically, and hands nothing over when
    /// it stops.
    #[serde(default)]
    pub maintenance: bool,
    /// Whether automation is frozen at this node: it starts nothing automatically.
    #[serde(default)]
    pub frozen: bool,
    /// The hooks of this node that can prevent something: `pre-promote`, `fence`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub veto_hooks: Vec<String>,
    /// Whether the nodes communicate in clear text beyond loopback addresses (`insecure = true`).
    #[serde(default)]
    pub insecure: bool,
    /// `[net] tls`: `required`, `control-only` or `off`.
    pub tls: Option<String>,
    /// Another node recently sent messages that this node ignores, because its keys or its `[net] tls` differ.
    /// Anybody on the network could cause this, so nothing else depends on it.
    pub tls_mismatch: Option<String>,
    /// Another node recently sent messages that this node does not understand, because the two versions have no
    /// protocol in common. Anybody on the network could cause this, so nothing else depends on it.
    pub version_mismatch: Option<String>,
    /// While the keys of the cluster are replaced: nodes that this node has not heard with the new ones. Until it has
    /// heard all of them, it accepts the old keys, too.
    #[serde(default)]
    pub without_new_keys: Vec<String>,
    /// The other data node, if its daemon runs with a different `[quorum] timing`.
    pub other_timing: Option<String>,
    /// Whether a drill cuts this node off from the other nodes at the moment.
    #[serde(default)]
    pub cut_off: bool,
    /// The addresses of `[quorum] ping` whose state is known.
    #[serde(default)]
    pub ping: Vec<PingStatus>,
    /// Nodes that last reported other configuration files than this node's.
    #[serde(default)]
    pub config_drift: Vec<String>,
    /// Configuration files that cannot be applied, since they were edited on both data nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub file_conflicts: Vec<String>,
    /// Resources that were up on this node before its daemon started, and that no configuration file defines any
    /// more. This node does not serve them.
    #[serde(default)]
    pub without_file: Vec<String>,
    /// Configuration files that were refused or ignored when the daemon last loaded its configuration.
    #[serde(default)]
    pub unused_files: Vec<UnusedFile>,
    /// The watchdog that resets this host if it hangs while it runs guests. `None`: there is none, or `watchdog =
    /// "off"`.
    pub watchdog: Option<WatchdogStatus>,
    /// How close the leases of this node came to their end. `None` if it never served with a peer in sync.
    pub leases: Option<LeasesStatus>,
    /// The certificate for NBD over TCP. `None` if clients do not need one.
    pub nbd_certificate: Option<CertificateStatus>,
}

/// The serde default of flags that are true if a daemon does not send them.
fn yes() -> bool {
    true
}

/// The snapshot of a replica's disks from before a resync. `twinadm undo-resync` goes back to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ResyncSnapshotStatus {
    /// When the snapshot was taken. `None`: there is no snapshot.
    pub taken: Option<String>,
    /// Why the replica cannot go back to the snapshot. `None`: it can.
    pub why: Option<String>,
}

/// One configured resource.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ResourceStatus {
    /// Name of the resource.
    pub name: String,
    /// Whether the resource is up on this node.
    pub up: bool,
    /// Whether the daemon or a command is bringing it up or down, or attaching or detaching its disk.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub changing: bool,
    /// Whether it is recorded as up, but was not started, because its file was missing when the daemon started.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub not_started: bool,
    /// How long this node has neither served it nor been connected to a peer that does. `None` if it is served, or
    /// demoted by hand.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unserved_seconds: Option<f64>,
    /// How long no state has changed and no resync has advanced. `None` while both replicas are mirrored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unchanged_seconds: Option<f64>,
    /// Role of this node: Primary only while activated. `None` unless up.
    pub role: Option<Role>,
    /// Replication protocol: when a write is acknowledged.
    pub protocol: ReplicationProtocol,
    /// Whether flushes of guests wait for the peer under protocol A, too.
    #[serde(default = "yes")]
    pub flush_sync: bool,
    /// Whether no disk of this node's replica has a volatile cache, and all are trusted with FUA. Absent unless the
    /// replica is attached, and before 0.6.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub write_through: Option<bool>,
    /// `auto`, `bounded` or `manual`: whether the survivor takes over automatically.
    #[serde(default)]
    pub failover: Failover,
    /// Event loop that serves the resource: `io_uring` or `portable`.
    pub io_backend: Option<String>,
    /// Number of the newest view that this node knows. `None` before the first view.
    pub view: Option<u64>,
    /// Nodes that lost the voter store that the view knows. They have no vote until they are readmitted.
    #[serde(default)]
    pub without_vote: Vec<String>,
    /// Whether fewer than two voters of the view are left. Then no voter can be readmitted, and only `primary
    /// --force` helps.
    #[serde(default)]
    pub too_few_votes: bool,
    /// Whether the resource was removed while this node was away. This node still has its data.
    #[serde(default)]
    pub removed: bool,
    /// The node that the newest known view names Primary.
    pub view_primary: Option<String>,
    /// The nodes that the newest known view names in sync.
    pub in_sync: Vec<String>,
    /// Whether an operator demoted the resource: no node promotes itself until `primary` or `up`.
    #[serde(default)]
    pub held: bool,
    /// While no node serves: the node whose disk the other one waits for, because that disk may have kept acknowledged
    /// writes that the other one lost.
    pub awaited_disk: Option<String>,
    /// While the hook `pre-promote` keeps this node from taking over: what it said.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hook_refusal: Option<String>,
    /// Whether resyncs are paused by a command on this node.
    #[serde(default)]
    pub sync_paused: bool,
    /// The configured or ordered rate limit of resyncs. `None`: no limit, or not up.
    pub resync_limit_bytes_per_second: Option<u64>,
    /// Whether resyncs run at full speed even if guests become slow, as configured or ordered.
    #[serde(default)]
    pub resync_unlimited: bool,
    /// The snapshot that this node keeps of its replica from before a resync.
    pub resync_snapshot: Option<ResyncSnapshotStatus>,
    /// Whether the view was activated over data that may lack acknowledged writes.
    #[serde(default)]
    pub lossy: bool,
    /// Whether the view results from `primary --force` and no replica was added since. Other nodes may then hold
    /// earlier data that is missing here.
    #[serde(default)]
    pub forced: bool,
    /// Id of the data's lineage in the newest known view, as in `show-gi`. A replica of another lineage is never
    /// overwritten without an operator's command.
    pub data_generation: Option<String>,
    /// Id of this node's replica in the newest known view, as in `show-gi`.
    pub replica: Option<String>,
    /// The preferred node, as configured.
    pub prefer: Option<String>,
    /// Whether the resource is on its preferred node, or why it does not go back. `None` without a preferred
    /// node.
    pub placement: Option<PlacementStatus>,
    /// Whether `primary` on this node would succeed, as far as this node knows.
    pub may_promote: bool,
    /// Why guests' requests are held: `quorum`, `peer`, `no-data`, `quiesce`, `disk` or `user`. With `io-error`
    /// they are not held, but fail, because there is no quorum. `None`: they are served.
    pub suspended: Option<String>,
    /// How long this Primary may still answer guests without hearing from its peer. `None` if it needs no lease,
    /// or does not serve.
    pub lease_remaining_seconds: Option<f64>,
    /// How long guests' requests took, and what they waited for, since the resource came up. `None` unless up.
    pub waits: Option<WaitsStatus>,
    /// How often this node became Primary in place of the other one, since its daemon started.
    #[serde(default)]
    pub failovers: Vec<FailoverStatus>,
    /// How often this node's disk did not answer in time, since the daemon started.
    #[serde(default)]
    pub disk_hangs: u64,
    /// How often NBD clients came back after the last one had disconnected, since the resource came up.
    #[serde(default)]
    pub nbd_reconnects: u64,
    /// Processes of this host that have a volume to write to, but no connection now, such as `process 4711`. QEMU
    /// connects again when its guest uses the disk.
    #[serde(default)]
    pub idle_clients: Vec<String>,
    /// The instant that the last good backup shows, in seconds since 1970-01-01 UTC, whichever host has made it; 0 if
    /// none has succeeded. Absent if that is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_backup_unix_seconds: Option<u64>,
    /// Likewise for the newest backup that is copied off site. Absent without `backup.offsite-command`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offsite_backup_unix_seconds: Option<u64>,
    /// The guest that uses the resource, if one is bound to it.
    pub guest: Option<GuestStatus>,
    /// The volumes, ordered by number.
    pub volumes: Vec<VolumeStatus>,
    /// The peers, ordered by name.
    pub peers: Vec<PeerStatus>,
    /// One sentence about what is wrong. `None` if all is well.
    pub status: Option<String>,
    /// What to do about it. `None` if nothing has to be done.
    pub action: Option<String>,
    /// Error id of the problem, for alerts and `--problems`. `None` if all is well.
    #[schemars(with = "Option<String>")]
    pub problem: Option<Code>,
}

/// The takeovers by this node for one reason.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct FailoverStatus {
    /// Why this node could take over: `silence`, `fenced`, `handed-over` or `forced`.
    pub reason: String,
    /// How long no node served: from the last message of the other node, or from its handover, until this node
    /// was Primary.
    pub took: LatencyStatus,
}

/// Whether a resource is on its preferred node, as one node sees it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PlacementStatus {
    /// `home`: on its preferred node. `not-here`: this node does not serve it. `due`: it is about to go back. Any
    /// other word says why it does not go back: `never`, `manual`, `by-hand`, `maintenance`, `standby`, `lossy`,
    /// `not-ready`, `hold-down`, `window`, `flap-limit`, `back-off`, `other-wish` (the two nodes' files differ),
    /// `guest` (it does not run here, or could not be started there), `unknown`, `busy` or `blocked`.
    pub word: String,
    /// The meaning of `word` in one sentence, without a full stop.
    pub text: String,
    /// How long this lasts, if it only takes time.
    pub left_seconds: Option<f64>,
    /// `failback` in this node's files, or `manual` if an operator decides. The node that serves compares it with
    /// its own.
    pub failback: Option<String>,
}

/// A guest that is bound to a resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GuestStatus {
    /// Name of the libvirt domain. A service has that of its resource.
    pub domain: String,
    /// It is a service on the host, and no virtual machine.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub service: bool,
    /// The program that starts the guest without libvirt. Only the daemon needs it, for its advice.
    #[serde(skip)]
    pub program: Option<String>,
    /// The node that runs the guest.
    pub node: Option<String>,
    /// `running`, `paused-io`, `off` and others. `unknown` if this node cannot see it.
    pub state: String,
    /// The reason for the state, if the state alone does not explain it.
    pub why: Option<String>,
    /// The kind of that reason, if it has a remedy of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<GuestObstacle>,
    /// For a guest that writes past its volume: which disk is which file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unmirrored_disk: Option<String>,
    /// The name of that disk in the guest, such as `vda`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unmirrored_target: Option<String>,
    /// How this node freezes the guest if it loses its lease: `cgroup2`, `cgroup1`, or `signal` for SIGSTOP alone.
    /// `None` unless the guest runs here.
    pub freezer: Option<String>,
    /// Id of the guest's process. `None` unless it has one on this node.
    pub pid: Option<i32>,
    /// Whether this node could start the guest: libvirt answers here and knows the domain, and there is room for it.
    pub can_start: Option<bool>,
    /// How much of this node's `guest-memory` is missing to start it here. `None` if it fits.
    pub lacks_memory_bytes: Option<u64>,
    /// The `guest-memory` with which all guests would fit here. Absent if this one fits, even beside all guests of the
    /// other host that start before it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needed_limit_bytes: Option<u64>,
    /// Why the last attempt to start the guest on this node failed. `None` once it has run here again.
    pub failed: Option<String>,
    /// On a node that does not serve: whether it takes the resource back if the guest does not start on the other
    /// node.
    pub takes_back: Option<bool>,
    /// On the node that serves, after it failed to start the guest: whether the resource goes back automatically.
    pub goes_back: Option<bool>,
    /// It ran on this node before a shutdown, and has not come back yet.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub wanted_back: bool,
    /// An operator has moved it from this node to a guest that it is to be apart from.
    // The rule `apart-from` keeps two guests on different hosts, and `after` orders their starts. An operator's move
    // overrules `apart-from`.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub moved_by_hand: bool,
    /// What `after` and `apart-from` mean for it now, in sentences.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<String>,
    /// Whether both hosts have its definition, UEFI variables and TPM state. Absent without `replicate-state`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state_copy: Option<super::GuestStateStatus>,
}

/// One volume on this node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeStatus {
    /// Number of the volume.
    pub volume: u16,
    /// State of this node's replica. `None` unless up.
    pub disk: Option<DiskState>,
    /// Why the backing device could not be attached, or why it failed.
    pub disk_error: Option<String>,
    /// The kind of that error, if it has a remedy of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_fault: Option<DiskFault>,
    /// Size that the nodes agreed on, or of the attached device. `None` if neither is known.
    pub size_bytes: Option<u64>,
    /// Path of the backing device on this node.
    pub disk_path: Option<String>,
    /// URI for NBD clients on this host. `None` unless up.
    pub export: Option<String>,
    /// URI for NBD clients that only read. `None` unless up and configured.
    pub export_read_only: Option<String>,
    /// URI for NBD clients on other machines. `None` unless up and served over TCP.
    pub export_tcp: Option<String>,
    /// Path of the vhost-user socket. Absent unless up, and before 0.5.0 unless configured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub export_vhost_user: Option<String>,
    /// Its block device on this host. Absent unless it is mapped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mapped: Option<MappedDevice>,
    /// Whether reads of this node's disk are checked against checksums (`integrity`).
    #[serde(default)]
    pub integrity: bool,
    /// Number of connected NBD clients.
    pub nbd_clients: u32,
    /// Requests of guests without an answer yet. If there are several volumes, the first one has the number for
    /// all.
    pub inflight_requests: Option<u64>,
    /// Counters since the resource came up. `None` unless attached.
    pub statistics: Option<VolumeStatistics>,
}

/// Counters of one volume. They only grow while the resource is up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeStatistics {
    pub reads: u64,
    pub read_bytes: u64,
    pub writes: u64,
    pub written_bytes: u64,
    pub flushes: u64,
    pub activity_log_writes: u64,
    pub bitmap_writes: u64,
    pub superblock_writes: u64,
    pub io_errors: u64,
    /// Failed reads, included in `io_errors`.
    #[serde(default)]
    pub read_errors: u64,
    // Blocks that could not be read from this node's disk, and were written again with the peer's data.
    #[serde(default)]
    pub mended_blocks: u64,
    #[serde(default)]
    pub discarded_bytes: u64,
    /// Reads of this node's disk that did not match the integrity map.
    #[serde(default)]
    pub checksum_errors: u64,
    /// Pages of the integrity map that were written.
    #[serde(default)]
    pub integrity_writes: u64,
}

/// The other data node as this node sees it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PeerStatus {
    /// Name of the peer.
    pub node: String,
    /// State of this resource's connection to the peer.
    pub connection: ConnectionState,
    /// Role that the peer last reported. Unknown while it is unreachable.
    pub role: Role,
    /// The rule by which the two nodes decided how to synchronise, such as `bitmap-base-matches`, or refused each
    /// other, such as `diverged`. `None` if none applied.
    pub rule: Option<String>,
    /// What they decided by that rule: `mirror`, `resync`, `forward` (the Primary uses the peer's disk), `idle` or
    /// `refuse`.
    pub verdict: Option<String>,
    /// Round-trip time of the last ping.
    pub rtt_seconds: Option<f64>,
    /// Time since the peer was last heard. `None` while connected, or if it was never heard.
    pub last_seen_seconds: Option<f64>,
    /// Time since the connection ended. `None` while connected, or if there never was a connection.
    pub disconnected_seconds: Option<f64>,
    /// Time since both replicas were last connected and up to date, or since the resource came up. `None` while they
    /// are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub degraded_seconds: Option<f64>,
    /// Whether the resource is up on the peer, according to its heartbeats. `None` if they do not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub up: Option<bool>,
    /// Whether the peer serves the resource, according to its heartbeats. `None` if they do not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serves: Option<bool>,
    /// Whether resyncs are paused by a command on the peer, as it reported while connected.
    #[serde(default)]
    pub sync_paused: bool,
    /// Why the connection was refused, if it is StandAlone for that reason.
    pub refused: Option<String>,
    /// What to do so that the connection is accepted again.
    pub refused_until: Option<String>,
    /// Whether it was refused because the peer's data has a different history: one of the two copies must be
    /// given up.
    #[serde(default)]
    pub diverged: bool,
    /// How often the connection was made again, since this daemon started.
    #[serde(default)]
    pub reconnects: u64,
    /// What the peer's beacons say is wrong with the disk of its replica.
    pub disk_ailment: Option<Ailment>,
    /// How much longer the connection must last before the peer counts as in sync again: it lacks nothing, but was
    /// lost several times within minutes. Only the Primary knows this.
    pub hold_off_seconds: Option<f64>,
    /// Whether connections to the peer are made, but keep failing before their data get through.
    #[serde(default)]
    pub link_stalled: bool,
    /// The network paths to the peer, the preferred one first.
    #[serde(default)]
    pub paths: Vec<PathStatus>,
    /// The volumes, ordered by number.
    pub volumes: Vec<PeerVolumeStatus>,
}

/// One network path to the peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PathStatus {
    /// The peer's address.
    pub address: String,
    /// Whether data arrived by this path recently.
    pub up: bool,
    /// Whether the data of this resource uses this path.
    pub used: bool,
    /// Bytes sent by this path for this resource, since it came up.
    #[serde(default)]
    pub sent_bytes: u64,
    /// Bytes received by this path for this resource, since it came up.
    #[serde(default)]
    pub received_bytes: u64,
    /// Frames that came damaged by this path, since the resource came up. Each has ended a connection.
    #[serde(default)]
    pub invalid_frames: u64,
    /// Why the data use a later path although beacons arrive by this one.
    pub fault: Option<replicator::types::PathFault>,
}

/// How one volume is replicated to the peer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PeerVolumeStatus {
    /// Number of the volume.
    pub volume: u16,
    /// State of the peer's replica: UpToDate only if the committed view names it in sync.
    pub disk: DiskState,
    /// Replication state between the two replicas.
    pub replication: ReplicationState,
    /// Whether both replicas count as equal only because of `create-md --assume-clean`, and no verify has
    /// confirmed it yet.
    #[serde(default)]
    pub assumed_equal: bool,
    /// Bytes that the peer's replica lacks, as marked on this node. `None` if not attached.
    pub out_of_sync_bytes: Option<u64>,
    /// Bytes acknowledged to guests of this node that the peer does not have yet: on their way, or marked for a
    /// resync.
    pub lag_bytes: u64,
    /// Age of the oldest write in `lag_bytes`.
    pub lag_seconds: f64,
    /// The last finished resync, or what the running one has done so far.
    pub last_resync: LastResync,
    /// The running resync.
    pub resync: Option<ResyncStatus>,
    /// The verify that this Primary is running.
    pub verify: Option<VerifyStatus>,
    /// The last verify that ended on this node, since the daemon started.
    pub last_verify: Option<LastVerify>,
    /// What both nodes know of the resource's verifies, also from before a restart. Only with its first volume.
    pub verification: Option<Verification>,
}

/// When the replicas of a resource were compared, and whether that is due.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Verification {
    /// When every block was last compared or copied, as [`super::rfc3339_seconds`].
    pub last_complete: Option<String>,
    /// Whether the regular verify is more than a week late.
    pub overdue: bool,
    /// Grows when a replica was not closed in order. A verify is pending while this is greater than `served`.
    pub requested: u64,
    /// The value of `requested` at the end of the last complete verify.
    pub served: u64,
}

/// A running verify.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct VerifyStatus {
    /// Progress of the verify.
    #[serde(flatten)]
    pub progress: ResyncStatus,
    /// Whether differences are repaired with the Primary's data.
    pub repair: bool,
    /// Bytes that differ, so far.
    pub differing_bytes: u64,
}

/// Value of [`LastVerify::why`] when everything was compared.
pub const VERIFY_DONE: &str = "done";

/// Value of [`LastVerify::why`], and of [`LastResync::why`] for the resync that follows, when two replicas that
/// were only said to be equal turn out to differ.
pub const VERIFY_REFUTED: &str =
    "the disks were declared equal (create-md --assume-clean), but they differ";

/// Result of a verify.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LastVerify {
    /// Whether differences were to be repaired.
    pub repair: bool,
    /// Bytes that were compared.
    pub checked_bytes: u64,
    /// Bytes that differed.
    pub differing_bytes: u64,
    /// Bytes that could not be read on one of the nodes.
    pub unreadable_bytes: u64,
    /// Differing or unreadable bytes that were written again on both nodes.
    pub repaired_bytes: u64,
    /// Duration of the verify.
    pub seconds: f64,
    /// When the verify ended, as [`super::rfc3339_seconds`].
    pub ended: Option<String>,
    /// [`VERIFY_DONE`], or why the verify ended early.
    pub why: Option<String>,
    /// The first differing ranges.
    pub ranges: Vec<ByteSpan>,
}

/// A range of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ByteSpan {
    /// Start of the range.
    pub offset_bytes: u64,
    /// Length of the range.
    pub len_bytes: u64,
}

impl LastVerify {
    /// Bytes that differ or could not be read, and were not repaired.
    pub fn unrepaired_bytes(&self) -> u64 {
        let found = self.differing_bytes.saturating_add(self.unreadable_bytes);
        found.saturating_sub(self.repaired_bytes)
    }
}

/// Result of a resync.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LastResync {
    /// Bytes that were copied.
    pub copied_bytes: u64,
    /// Bytes that were checked: copied, or found equal.
    pub checked_bytes: u64,
    /// Duration of the resync.
    pub seconds: f64,
    /// When the resync ended, as [`super::rfc3339_seconds`]. `None` while it runs, or if there was none.
    pub ended: Option<String>,
    /// Why the resync was needed, or why it ended early.
    pub why: Option<String>,
}

/// A running resync.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ResyncStatus {
    /// Bytes that this resync has finished.
    pub done_bytes: u64,
    /// Size of this resync.
    pub total_bytes: u64,
    /// Finished part of this resync, 0 to 1.
    pub done_ratio: f64,
    /// Mean rate of the last 30 s. `None` while it is not known.
    pub rate_bytes_per_second: Option<u64>,
    /// Time until the resync ends. `None` while it is not known.
    pub eta_seconds: Option<u64>,
    /// The rate limit. `None`: no limit.
    pub limit_bytes_per_second: Option<u64>,
    /// Why the resync does not run at full speed: `paused:user`, `paused:waiting-for vm-db`,
    /// `throttled:guest-latency 14ms`, `stalled 95s` or `unreadable:byte 4096`.
    pub held: Option<String>,
}

fn is_throttled(held: &str) -> bool {
    held.starts_with("throttled")
}

/// Reads the words of `held`, which may come from a node of any version.
impl ResyncStatus {
    /// A resync that has done `done` of `total` bytes at `rate` bytes a second. The ratio stays within 0 to 1,
    /// whatever the counters say; without a rate there is no ETA.
    pub fn new(done: u64, total: u64, rate: Option<u64>, held: Option<String>) -> Self {
        let done = done.min(total);
        let done_ratio = if total == 0 {
            1.0
        } else {
            done as f64 / total as f64
        };
        let moves = held.as_deref().is_none_or(is_throttled);
        let eta_seconds = rate
            .filter(|rate| *rate > 0 && moves)
            .map(|rate| (total - done) / rate);
        Self {
            done_bytes: done,
            total_bytes: total,
            done_ratio,
            rate_bytes_per_second: rate,
            eta_seconds,
            limit_bytes_per_second: None,
            held,
        }
    }

    /// Sets the limit that the resync keeps to, in bytes a second.
    #[must_use]
    pub fn limited(mut self, bytes_per_second: Option<u64>) -> Self {
        self.limit_bytes_per_second = bytes_per_second;
        self
    }

    /// Whether an operator holds the resync.
    pub fn is_paused(&self) -> bool {
        self.held.as_deref() == Some(PAUSED_BY_USER)
    }

    /// Whether it waits for the resync of another resource.
    pub fn is_queued(&self) -> bool {
        let held = self.held.as_deref();
        held.is_some_and(|why| why.starts_with("paused:waiting"))
    }

    /// The word for why the resync stands still, such as `paused`. `None` if it runs, even if throttled.
    pub fn standstill(&self) -> Option<&str> {
        let held = self.held.as_deref().filter(|why| !is_throttled(why))?;
        held.split([':', ' ']).next()
    }

    /// Offset in the volume of the byte that cannot be read, if the resync waits for that.
    pub fn unreadable_byte(&self) -> Option<&str> {
        self.held.as_deref()?.strip_prefix(UNREADABLE_BYTE)
    }
}

impl VolumeStatus {
    /// The state of the replica for display. A replica whose attach has failed and is being retried shows as Diskless,
    /// since it has no disk meanwhile, and its peer reports it so, too.
    pub fn shown_disk(&self) -> Option<DiskState> {
        match self.disk {
            Some(DiskState::Attaching) if self.disk_error.is_some() => Some(DiskState::Diskless),
            disk => disk,
        }
    }
}

impl PeerStatus {
    /// The volume with this number.
    pub fn volume(&self, number: u16) -> Option<&PeerVolumeStatus> {
        self.volumes.iter().find(|own| own.volume == number)
    }

    /// Whether the replicas are connected.
    pub fn is_connected(&self) -> bool {
        self.connection == ConnectionState::Connected
    }

    /// The path that the data take, if it is not the preferred one.
    pub fn detour(&self) -> Option<&PathStatus> {
        self.paths.iter().skip(1).find(|path| path.used)
    }
}

impl ResourceStatus {
    /// The volume with this number.
    pub fn volume(&self, number: u16) -> Option<&VolumeStatus> {
        self.volumes.iter().find(|own| own.volume == number)
    }

    /// Whether this node is its Primary.
    pub fn is_primary(&self) -> bool {
        self.role == Some(Role::Primary)
    }

    /// The peer's side of each volume.
    pub fn peer_volumes(&self) -> impl Iterator<Item = &PeerVolumeStatus> {
        self.peers.iter().flat_map(|peer| &peer.volumes)
    }

    /// The peer, if it is Primary.
    pub fn primary_peer(&self) -> Option<&PeerStatus> {
        self.peers.iter().find(|peer| peer.role == Role::Primary)
    }

    /// The peer, if the replicas are connected.
    pub fn connected_peer(&self) -> Option<&PeerStatus> {
        self.peers.iter().find(|peer| peer.is_connected())
    }

    /// The number of NBD clients of all volumes.
    pub fn nbd_clients(&self) -> u32 {
        self.volumes.iter().map(|volume| volume.nbd_clients).sum()
    }

    /// The first volume that is in the configuration, and waits for `volume add`.
    pub fn waiting_volume(&self) -> Option<u16> {
        let find = |disk| self.volumes.iter().find(|volume| volume.disk == Some(disk));
        // The volumes of a replica attach together, so one that is Attaching beside an UpToDate one has not been added.
        let waiting = find(DiskState::UpToDate).and(find(DiskState::Attaching));
        waiting.map(|volume| volume.volume)
    }

    /// Disk state of volume `volume`; `None` unless up.
    pub fn disk(&self, volume: u16) -> Option<DiskState> {
        self.volume(volume)?.disk
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_never_leaves_its_range() {
        let over = ResyncStatus::new(u64::MAX, 4096, Some(1), None);
        assert!((over.done_ratio - 1.0).abs() < f64::EPSILON);
        assert_eq!(over.eta_seconds, Some(0));
        assert!((ResyncStatus::new(0, 0, None, None).done_ratio - 1.0).abs() < f64::EPSILON);
    }

    #[test]
    fn without_a_rate_or_while_held_there_is_no_eta() {
        assert_eq!(ResyncStatus::new(0, 10, None, None).eta_seconds, None);
        assert_eq!(ResyncStatus::new(0, 10, Some(0), None).eta_seconds, None);
        assert_eq!(
            ResyncStatus::new(0, 10, Some(5), Some("paused:user".into())).eta_seconds,
            None
        );
        assert_eq!(ResyncStatus::new(0, 11, Some(5), None).eta_seconds, Some(2));
    }
}
