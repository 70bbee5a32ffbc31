//! The status of a resource, as its shard (data path thread) publishes it for the rest of the daemon. *Snapshot* means
//! such a status copy here, not a disk snapshot.
//!
//! Also has [`StoredMarks`], which goes the other way: what the *voter store*, this node's persistent quorum state,
//! knows about a replica that is being attached. A *view* is a decision of the voters on who is Primary and in sync. A
//! volume's *place* is its position in the *row*, the address space of all volumes of the resource.

use std::net::SocketAddr;
use std::sync::Arc;

use replicator::engine::{AttachError, GuestKind, KnownReplicas, Snapshot};
use replicator::io::fua::FlushReason;
use replicator::io::probe::DiskProbe;
use replicator::io::{DiskNumber, OpenError};
use replicator::types::{BlockIndex, DiskError, DiskIndex, Instant, NodeId, ViewNumber, VolumeId};

use twinblk_quorum::controller::VoterRecord;

/// For the disk of each volume, and for the metadata (`None`): why it does not use FUA.
pub type FlushReasons = Vec<(Option<VolumeId>, Option<FlushReason>)>;

/// The handle for health probes and latency statistics of each volume's disk, and of separate metadata (`None`).
pub type DiskProbes = Vec<(Option<VolumeId>, DiskProbe)>;

/// Suffix in the name of a read-only export.
pub const READ_ONLY_SUFFIX: &str = "/ro";

/// What the voter store remembers of a resource's replica on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoredMarks {
    /// The replica's disk failed earlier. This is stored on the root disk, since a failed disk cannot record it (R23).
    pub failed: bool,
    /// The replica that was attached last, and the one that the newest view counts on.
    pub known: KnownReplicas,
    /// The newest committed view counts on no other replica. Unlike `known`, this leaves out a view that was only
    /// accepted here, and that other voters may never have heard of.
    pub alone: bool,
    /// The newest view names the peer as Primary.
    pub(crate) was_secondary: bool,
    /// The highest view number that this node refuses for good (its *seal*, R6).
    pub seal: ViewNumber,
}

impl StoredMarks {
    /// Extracts these facts from the `record` that `node` has of a resource. They are no dirty bits, despite the name.
    pub fn of(node: NodeId, record: &VoterRecord) -> Self {
        Self {
            failed: record.replica_failed,
            known: KnownReplicas {
                written: record.written,
                cache_lost: record.cache_lost(),
                ..KnownReplicas::of(node, record.replica, record.newest())
            },
            alone: KnownReplicas::of(node, None, record.committed.as_ref()).only_copy,
            was_secondary: record.newest().is_some_and(|view| view.primary != node),
            seal: record.seal,
        }
    }
}

/// One NBD client, as refusals and `status` name it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NbdClient {
    /// Process id, if the socket gives it.
    pub pid: Option<i32>,
    /// User id, if the socket gives it.
    pub uid: Option<u32>,
    /// The client came to the peer, which forwards it.
    pub forwarded: bool,
    /// Address of a client that came over TCP.
    pub address: Option<SocketAddr>,
    /// Position of the volume that it has opened; 0 while that is not known. Within the shard this is its place, and
    /// in a [`ShardSnapshot`] the index of its disk.
    pub place: usize,
    /// It came over TCP and cannot write. That is usually a backup, which can be repeated.
    pub only_reads: bool,
    /// It is the block device of a mapped volume.
    pub is_device: bool,
}

/// The *claim* of a `/dev/nbdX` device on its volume: the exclusive right to write, which outlasts its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeviceClaim {
    /// The volume.
    pub volume: VolumeId,
    /// The device has a connection.
    pub is_connected: bool,
    /// Size of the volume in bytes.
    pub size: u64,
}

impl NbdClient {
    /// A client that the peer forwards.
    pub(crate) const FORWARDED: Self = Self {
        pid: None,
        uid: None,
        forwarded: true,
        address: None,
        place: 0,
        only_reads: false,
        is_device: false,
    };

    /// The volume of a client in a [`ShardSnapshot`].
    pub fn disk_index(&self) -> DiskIndex {
        DiskIndex(self.place)
    }

    /// Who it is, for messages.
    pub fn describe(&self) -> String {
        match (self.pid, self.address) {
            (Some(pid), _) => format!("process {pid}"),
            (None, Some(address)) => format!("a client at {address}"),
            (None, None) if self.forwarded => "a client passed on by the peer".to_owned(),
            (None, None) if self.is_device => "a mapped device".to_owned(),
            (None, None) => "an unknown client".to_owned(),
        }
    }

    /// Whether this node should stay Primary for this client. A forwarded client can be served by the peer itself, and
    /// a read-only TCP client, usually a backup, does not block a role change.
    pub fn needs_this_node(&self) -> bool {
        !self.forwarded && !self.only_reads
    }
}

/// State of one resource as the control socket shows it. Published by the shard whenever it
/// changed, and at least twice a second while a resync runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardSnapshot {
    /// State of the engine.
    pub engine: Snapshot,
    /// When it was taken.
    pub at: Instant,
    /// Clients that have finished their handshake. If there are many, the list may be half a second old.
    pub nbd_clients: Arc<[NbdClient]>,
    /// Name of the ring in use, `io_uring` or `portable`; `None` without a disk.
    pub io_backend: Option<&'static str>,
    /// Outcome of the newest attach that failed; `None` once one succeeded.
    pub attach_error: Option<AttachFailure>,
    /// The state of each volume; empty if there is only one.
    pub volumes: Vec<VolumeSnapshot>,
    /// Index of the disk that failed, in the configuration's order, until an attach succeeds. `None` if that is not
    /// known, or if the metadata failed.
    pub failed_place: Option<usize>,
    /// Why the disk failed, until an attach succeeds.
    pub disk_failure: Option<DiskError>,
    /// Operations are still in flight on devices that have failed or are being released. They may never end.
    pub unfinished: bool,
    /// Index of the address that the data link uses: one of the peer's where this node dials, one of its own where
    /// it listens. `None` without a connection.
    pub path: Option<usize>,
    /// What is wrong with each of the paths before `path`, which are preferred to it.
    pub path_faults: Vec<Option<replicator::types::PathFault>>,
    /// Traffic by address, with the same index as `path`. It ends with the last address that was used.
    pub by_path: Vec<PathTraffic>,
    /// How often a client attached after the last one had gone, since the resource came up here.
    pub nbd_returns: u64,
    /// The volumes that block devices of this host have.
    pub device_claims: Vec<DeviceClaim>,
    /// How many vhost-user connections have ended before their queues were stopped, since the resource came up here.
    pub vhost_interruptions: u64,
    /// The devices that are open; `None` without a disk.
    pub devices: Option<OpenDevices>,
}

/// Device numbers of a replica. They still identify the devices when paths have changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenDevices {
    /// The data devices, in the order of the volumes.
    pub disks: Vec<DiskNumber>,
    /// The metadata area.
    pub meta: DiskNumber,
}

/// Bytes sent and received over one path to the peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PathTraffic {
    pub sent: u64,
    pub received: u64,
    pub invalid_frames: u64,
}

/// State of one volume of a resource that has several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VolumeSnapshot {
    /// Where the volume starts in the resource's row.
    pub start: BlockIndex,
    /// Size of the volume in blocks; 0 while it is not known.
    pub size_blocks: u64,
    /// Blocks that are marked because the peer may not have them.
    pub marked_blocks: u64,
    /// Guests' requests since the resource came up here.
    pub traffic: Traffic,
}

/// Counts of guests' requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    pub reads: u64,
    pub read_bytes: u64,
    pub writes: u64,
    pub written_bytes: u64,
    pub flushes: u64,
    pub discarded_bytes: u64,
}

impl Traffic {
    /// Counts one request.
    pub fn note(&mut self, kind: &GuestKind) {
        match kind {
            GuestKind::Read { len, .. } => {
                self.reads += 1;
                self.read_bytes += len.0;
            }
            GuestKind::Write { payload, .. } => {
                self.writes += 1;
                self.written_bytes += payload.len() as u64;
            }
            GuestKind::Flush => self.flushes += 1,
            GuestKind::Trim { len, .. } => self.discarded_bytes += len.0,
            GuestKind::Zeroes { .. } => {}
        }
    }
}

/// Why an attach failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttachFailure {
    /// A device could not be opened.
    Open(OpenError),
    /// The devices are open, and the engine refused them.
    Engine(AttachError),
}
