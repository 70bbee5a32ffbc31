//! The interface between the shard (event loop, disks, replication links, NBD) and the rest of the daemon.
//!
//! Defines only the messages that cross it. Both directions are bounded queues plus a wake-up, so neither side ever
//! waits for the other. The lease travels beside them as a plain atomic, because it is renewed many times a second
//! and only its newest value matters.
//!
//! ```text
//! controller thread ── ShardCommand ──▶ shard ── ShardEvent ──▶ controller, store thread
//!                   ── lease: AtomicU64 ─▶       ── ShardSnapshot ─▶ control socket
//! ```
//!
//! | term | meaning |
//! |---|---|
//! | shard | an event loop thread, which does all I/O of some resources |
//! | engine | the replication state machine of one resource; it does no I/O |
//! | controller | the consensus logic that decides who is Primary; its decisions are numbered *views* |
//! | lease | the time until which a Primary may answer clients without hearing from its peer |
//! | row, place | all volumes of a resource as one address space; the position of one volume in it |
//! | snapshot | a copy of a resource's state, for `status` and commands |
//!
//! A *survey* asks a thin pool which ranges of a volume are unallocated. A *claim* is the right of a mapped volume's
//! kernel block device to write; it is lost once others may have written. *Beacons* are the nodes' heartbeats.
//!
//! The *voter store* is this node's quorum state, a file on the host's root disk. A *drill* is a failover test that an
//! operator starts. A *mapped* volume is one that this host uses through a kernel NBD device.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};
use std::sync::mpsc::SyncSender;

use replicator::engine::{Event, GuestError, Input, ReplicaMark};
use replicator::io::{Disk, OpenError};
use replicator::meta::MetaOptions;
use replicator::types::{
    AheadTerms, ByteLen, Compression, CompressionState, Instant, NodeId, OpId, ReplicationProtocol,
    ResourceId, ResyncRate, Savings, VolumeId, VolumeRow,
};

pub use super::disk::StampFile;
use super::{Devices, Moved};
use crate::save_watch::SaveWatch;
use crate::snapshot::{DiskProbes, FlushReasons};
use twinblk_host::config::{MetaPlace, NbdAllow};
use twinblk_host::disk_identity::Identified;
use twinblk_host::disk_owner::Neighbour;
use twinblk_net::certificates::Certificates;
use twinblk_net::forward::Caller;
use twinblk_net::incoming::IncomingCall;
use twinblk_net::isolation::Isolation;
use twinblk_net::security::Security;
use twinblk_net::wire::Wire;
use twinblk_policy::volume_access::AccessRefusal;

pub use crate::snapshot::{
    AttachFailure, DeviceClaim, NbdClient, OpenDevices, PathTraffic, READ_ONLY_SUFFIX,
    ShardSnapshot, StoredMarks, Traffic, VolumeSnapshot,
};

/// Commands a shard may have waiting. The controller sends a few per view change and none while
/// nothing changes, so this many means that the shard is stuck: the sender then stops the process
/// rather than act on a belief the shard does not share.
pub(crate) const SHARD_COMMANDS_MAX: usize = 65_536;

/// What a shard gets once, when its thread starts.
#[derive(Debug)]
pub struct ShardSetup {
    /// This node.
    pub node: NodeId,
    /// Hash of the cluster's name; part of the link preamble.
    pub cluster: u64,
    /// Listening sockets, one per configured address of this node, bound and listening already
    /// (a taken address is found before anything starts). Nonblocking.
    pub listeners: Vec<TcpListener>,
    /// The peer's addresses, in order of preference. Node B dials, node A listens.
    pub peer_addresses: Vec<SocketAddr>,
    /// Bit n is set while the peer's beacons no longer reach this node's address number n, although they reach
    /// others. Written by the controller thread, which then wakes the shard.
    pub silent_paths: Arc<AtomicU8>,
    /// Incremented after each change of any [`ResourceSetup::lease`]; the shard reads the leases again only then.
    pub lease_changes: Arc<AtomicU64>,
    /// While this holds, a drill cuts this node off, and the shard has no connection with the peer. The controller
    /// thread wakes the shard when it begins or ends.
    pub isolation: Arc<Isolation>,
    /// Random id of this boot of the machine.
    pub boot_id: u128,
    /// Random id of this process.
    pub incarnation: u128,
    /// Most NBD connections per resource.
    pub nbd_connections_max: usize,
    /// Makes the connection to the Primary for NBD clients that come to a Secondary.
    pub caller: Arc<Caller>,
    /// The TCP listener of NBD, if there is one.
    pub nbd_tcp: Option<NbdTcp>,
    /// Unix sockets for NBD that this process inherited at its start.
    pub inherited_sockets: Vec<InheritedSocket<OwnedFd>>,
    /// Keys and certificates by which the nodes know each other; `None`: `tls = "off"`.
    pub security: Option<Arc<Security>>,
}

impl ShardSetup {
    /// The setup of a further shard: only the first one gets the listening sockets.
    pub(crate) fn without_sockets(&self) -> Self {
        Self {
            node: self.node,
            cluster: self.cluster,
            listeners: Vec::new(),
            peer_addresses: self.peer_addresses.clone(),
            silent_paths: Arc::clone(&self.silent_paths),
            lease_changes: Arc::clone(&self.lease_changes),
            isolation: Arc::clone(&self.isolation),
            boot_id: self.boot_id,
            incarnation: self.incarnation,
            nbd_connections_max: self.nbd_connections_max,
            caller: Arc::clone(&self.caller),
            nbd_tcp: None,
            inherited_sockets: Vec::new(),
            security: self.security.clone(),
        }
    }
}

/// The TCP listener for NBD clients on other machines.
#[derive(Debug)]
pub struct NbdTcp {
    /// Bound and listening. Nonblocking.
    pub listener: TcpListener,
    /// Certificates for TLS; `None`: clear text, on a loopback address.
    pub certificates: Option<Arc<Certificates>>,
    /// Whether exactly one resource is configured, so that an empty export name selects it.
    pub has_default: bool,
    /// The socket was inherited. Clients that wait in it are accepted once the resources that were up serve again,
    /// or after about a second.
    pub inherited: bool,
}

/// A Unix socket for NBD that existed before this process: made by a socket unit, or by an earlier process of this
/// daemon.
#[derive(Debug)]
pub struct InheritedSocket<S> {
    /// Path of the socket, as it is configured for the resource.
    pub path: PathBuf,
    /// The socket itself.
    pub socket: S,
    /// Made by this daemon and not by a socket unit, so its path is removed together with its resource.
    pub own: bool,
    /// Its resource was up and is about to come up again, so clients that wait in the socket are not turned away.
    pub awaited: bool,
}

/// One resource as the shard runs it, from `up` to `down`.
#[derive(Debug)]
pub struct ResourceSetup {
    /// Id of the resource.
    pub resource: ResourceId,
    /// Name of the resource; also the NBD export name.
    pub name: String,
    /// Its volumes, laid end to end.
    pub row: VolumeRow,
    /// Path of its NBD socket.
    pub nbd_socket: PathBuf,
    /// Path of the vhost-user socket of its first volume, if it has such sockets.
    pub vhost_socket: Option<PathBuf>,
    /// The clients that may open it over TCP; `None`: any with a certificate of the authority, and clients without
    /// TLS.
    pub nbd_allow: Option<NbdAllow>,
    /// End of the lease on this node's clock, in nanoseconds ([`Instant`]); 0 before the first
    /// grant. Written by the controller thread, read by the shard in the turn after it changed.
    pub lease: Arc<AtomicU64>,
    /// Is told of each write to the replica and each client that leaves, to know when a guest's saved memory becomes
    /// stale.
    pub save_watch: Arc<SaveWatch>,
    /// How long the peer may leave a request or ping unanswered.
    pub peer_timeout: core::time::Duration,
    /// How long the disk may leave an operation unanswered; `None`: for ever.
    pub disk_timeout: Option<core::time::Duration>,
    /// When a write is acknowledged.
    pub protocol: ReplicationProtocol,
    /// How far guests' acknowledged writes may be ahead of the peer.
    pub ahead: AheadTerms,
    /// How fast resyncs may go.
    pub resync_rate: ResyncRate,
    /// The 99th percentile of guests' write latency that a resync must leave them.
    pub guest_latency_target: core::time::Duration,
    /// Resyncs compare digests before they copy.
    pub checksum_first: bool,
    /// Guests get errors while there is no quorum.
    pub error_without_quorum: bool,
    /// A Secondary passes NBD clients on to the Primary.
    pub forward: bool,
    /// The resource also has a read-only export.
    pub read_only_export: bool,
    /// Several guests of one host may write to it.
    pub shareable: bool,
}

/// Backing devices to open for a resource. The shard opens and locks them, so that no write of an earlier process can
/// still land on them (R14), and then offers them to the engine.
#[derive(Clone, Debug)]
pub struct AttachSetup {
    /// The data devices or files, one for each volume.
    pub disks: Vec<PathBuf>,
    /// The metadata area.
    pub meta: MetaPlace,
    /// The configured options of the metadata.
    pub options: MetaOptions,
    /// What the voter store remembers of the replica.
    pub stored: StoredMarks,
    /// The other resources on this node, whose disks these might be if device names were exchanged.
    pub neighbours: Vec<Neighbour>,
    /// Shows whether the disks have changed since the replica was closed.
    pub stamp: StampFile,
}

/// One end of a guest's live migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationSide {
    /// The guest leaves this node. No other guest may attach, not even when this one has ended.
    Source {
        /// Its process.
        pid: i32,
    },
    /// The guest comes to this node. Its QEMU may attach before this node is Primary, and only read until then.
    Target,
}

/// What is done for the block device of a mapped volume.
#[derive(Debug)]
pub enum DeviceAction {
    /// Give a new device a claim on the volume, and serve it on this socket.
    Claim(OwnedFd),
    /// Serve the device on this socket, if it still has its claim.
    Reconnect(OwnedFd),
    /// Let the device use all of the volume, which has grown.
    Grow,
    /// End the claim, and close the connection.
    Release,
}

/// Why a [`DeviceAction`] is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeviceRefusal {
    /// The resource is down, or Secondary.
    #[error("this node is not its Primary")]
    NotServed,
    /// The volume has not joined the resource, or has left it.
    #[error("it is not part of the resource")]
    NoSuchVolume,
    /// Others may have written to the volume.
    #[error("the device has lost its claim on the volume")]
    NotClaimed,
    /// Somebody else can write to the volume; the text says who.
    #[error("{0}")]
    Taken(String),
}

/// What the shard is asked to do. The commands of one resource are carried out in order.
#[derive(Debug)]
pub enum ShardCommand {
    /// Make the resource's engine and NBD socket; no disk, no connection yet.
    Add(Box<ResourceSetup>),
    /// Remove the resource: its NBD socket, clients, session and engine. An engine that served was quiesced or
    /// stepped down before. Answered by [`ShardEvent::Removed`] once no disk operation is left.
    Remove {
        /// The resource.
        resource: ResourceId,
    },
    /// Open the devices and attach. Answered by `Event::Attached` or [`ShardEvent::OpenFailed`],
    /// unless a detach comes while it waits for a device in use.
    Attach {
        /// The resource.
        resource: ResourceId,
        /// The devices.
        setup: Box<AttachSetup>,
    },
    /// Measure the attached devices again and report their sizes to the engine. A metadata file is first made at
    /// least `meta` long.
    Measure {
        /// The resource.
        resource: ResourceId,
        /// Length that the metadata need for a larger volume; `None`: only measure.
        meta: Option<ByteLen>,
    },
    /// Lend the metadata device, for slow work on another thread. The answer is `None` if none is attached. It
    /// stays locked until the borrower drops it, also after a detach.
    LendMeta {
        /// The resource.
        resource: ResourceId,
        /// Has room for one answer, so that the shard never waits.
        answer: SyncSender<Option<Disk>>,
    },
    /// Close the NBD connections of a guest to a volume. It connects again, and learns the volume's present size.
    Reconnect {
        /// The resource.
        resource: ResourceId,
        /// Place of the volume in the row.
        place: usize,
        /// The guest's process.
        pid: i32,
    },
    /// Act for the block device of a volume. The answer is the size of the volume in bytes.
    Device {
        /// The resource.
        resource: ResourceId,
        /// The volume.
        volume: VolumeId,
        /// What to do.
        action: DeviceAction,
        /// Has room for one answer, so that the shard never waits.
        answer: SyncSender<Result<u64, DeviceRefusal>>,
    },
    /// Change which volumes the resource has: add some, with these devices, or drop some. This concerns only volumes
    /// that are not yet part of the size that the voters have agreed on, or are removed. The answer is whether the
    /// shard has done it.
    Volumes {
        /// The resource.
        resource: ResourceId,
        /// All volumes of the resource from now on.
        row: VolumeRow,
        /// Devices of the added volumes, open and locked.
        disks: Vec<Disk>,
        /// Set by the shard when it begins, or by the caller when it stops waiting. A shard that finds it set does
        /// nothing; a caller that finds it set waits for the answer after all.
        begun: Arc<AtomicBool>,
        /// Has room for one answer, so that the shard never waits.
        answer: SyncSender<bool>,
    },
    /// From the shard's own helper: the devices of an attach are open, or cannot be opened.
    Opened {
        /// The resource.
        resource: ResourceId,
        /// Number of the attach that asked for them.
        order: u64,
        /// The data devices and the metadata device, with what the kernel and LVM say about them.
        devices: Result<Box<(Devices, Identified)>, OpenError>,
    },
    /// Pass an input to the resource's engine.
    Engine {
        /// The resource.
        resource: ResourceId,
        /// The input.
        input: Box<Input>,
    },
    /// From the shard's own helper: the call to the Primary for an NBD client has ended.
    Called {
        /// Number of the client that waits to be forwarded.
        forward: u64,
        /// The connection, or why there is none.
        answer: Result<Wire, String>,
    },
    /// Let only the process `pid` of this machine attach, until [`Self::Free`]. The answer is `false` if a client
    /// is attached already, or if the resource is reserved already.
    Reserve {
        /// The resource.
        resource: ResourceId,
        /// The process that may attach.
        pid: i32,
        /// Has room for one answer, so that the shard never waits.
        answer: SyncSender<bool>,
    },
    /// End the reservation made by [`Self::Reserve`], if it is for `pid`.
    Free {
        /// The resource.
        resource: ResourceId,
        /// The process of the reservation.
        pid: i32,
    },
    /// While `locked`, only a process with a reservation may attach: the content may be half written.
    Lock {
        /// The resource.
        resource: ResourceId,
        /// Whether it is locked from now on.
        locked: bool,
    },
    /// A live migration of the resource's guest begins, or is over (`None`).
    Migration {
        /// The resource.
        resource: ResourceId,
        /// Which end of it this node is.
        side: Option<MigrationSide>,
    },
    /// New rules for NBD over TCP. Clients that are attached already stay.
    NbdAccess(Box<NbdAccess>),
    /// From another shard: a connection that arrived there and is for a resource here.
    Moved(Moved),
    /// From the shard's own helper: the pool of a thin volume was asked for its holes.
    Surveyed {
        /// Number of the survey.
        survey: u64,
        /// `None`: it did not say.
        holes: Option<replicator::io::Holes>,
    },
    /// The daemon begins to stop: TCP clients in their handshake are told so.
    Closing,
    /// Accept no further clients, and leave the NBD sockets where they are: the next process of this daemon accepts
    /// from them.
    KeepListeners,
    /// End the thread. In an orderly stop all resources were removed before.
    Stop,
}

/// Which clients may open which resource over TCP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NbdAccess {
    /// See [`NbdTcp::has_default`].
    pub has_default: bool,
    /// See [`ResourceSetup::nbd_allow`].
    pub allowed: BTreeMap<ResourceId, Option<NbdAllow>>,
}

/// What the shard reports to the rest of the daemon.
#[derive(Debug)]
pub enum ShardEvent {
    /// An event of the resource's engine.
    Engine {
        /// The resource.
        resource: ResourceId,
        /// The event.
        event: Event,
    },
    /// The engine needs a fact about its replica, such as a disk failure, made durable in the voter store on the root
    /// disk. Answered by `Input::MarkDone`.
    Mark {
        /// The resource.
        resource: ResourceId,
        /// Repeated in the answer.
        op: OpId,
        /// What to record.
        mark: ReplicaMark,
    },
    /// The backing devices could not be opened.
    OpenFailed {
        /// The resource.
        resource: ResourceId,
        /// The reason, for messages.
        error: OpenError,
    },
    /// The resource's NBD socket is open.
    Listening {
        /// The resource.
        resource: ResourceId,
        /// Path of the socket.
        path: PathBuf,
        /// A duplicate of its descriptor.
        fd: OwnedFd,
        /// See [`InheritedSocket::own`].
        own: bool,
    },
    /// Answer to [`ShardCommand::Remove`].
    Removed {
        /// The resource.
        resource: ResourceId,
    },
    /// A resource could not be added: its NBD socket could not be made.
    AddFailed {
        /// The resource.
        resource: ResourceId,
        /// Path of the socket and the system's error message.
        error: String,
    },
    /// A connection that claims to be from another node and is no data link. The shard leaves it to the control
    /// threads, which authenticate it.
    Call(IncomingCall),
    /// The shard cannot go on (its ring broke): the process must end, guests reconnect elsewhere.
    Fatal {
        /// The reason, for the log.
        error: String,
    },
}

/// Takes the events and states that a shard reports. Implementations must not block: they are called on the event
/// loop.
pub trait ShardSink: Send {
    /// Takes one event.
    fn tell(&self, event: ShardEvent);
    /// Takes the new states of resources; `None`: the resource was removed.
    fn publish(&self, news: Vec<(ResourceId, Option<ShardSnapshot>)>);
    /// Takes the news that a resource was promoted with a half-written volume. It stays locked until a
    /// [`ShardCommand::Lock`] says otherwise.
    fn tell_half_written(&self, _resource: ResourceId, _volume: VolumeId) {}
    /// A local process has been waiting for a reply `since` then, or no longer waits for long (`None`).
    fn tell_long_wait(&self, _pid: i32, _resource: ResourceId, _since: Option<Instant>) {}
    /// Takes the news of whether a disk that has just failed is expected to have every acknowledged write.
    fn tell_disk_failed(&self, _resource: ResourceId, _is_intact: bool) {}
    /// The present `[disk] fua`. It is asked for each durable write, so that a change takes effect at once.
    fn allows_fua(&self) -> bool {
        true
    }
    /// Whether a resource has `vhost-user = true`. QEMU's group may then open its vhost-user sockets even if the NBD
    /// socket is restricted.
    fn is_vhost_user_configured(&self, _resource: ResourceId) -> bool {
        false
    }
    /// Whether a client of this host may open the resource. One that connects by TCP has no `pid`.
    ///
    /// # Errors
    /// If it may not.
    fn check_access(
        &self,
        _resource: ResourceId,
        _pid: Option<i32>,
        _uid: Option<u32>,
    ) -> Result<(), AccessRefusal> {
        Ok(())
    }
    /// Takes the handles for health probes of a resource's disks, whenever those disks change.
    fn report_disks(&self, _resource: ResourceId, _probes: DiskProbes) {}
    /// Takes the reasons why a resource's disks get a write and a flush instead of a FUA write, whenever they change.
    fn tell_flush_reasons(&self, _resource: ResourceId, _reasons: FlushReasons) {}
    /// The present `[net] compression`. It is asked for each large payload, so that a change needs no new session.
    fn compression(&self) -> Compression {
        Compression::Off
    }
    /// Takes the state of a resource's link, and what it has saved since the last call.
    fn tell_compression(&self, _resource: ResourceId, _state: CompressionState, _saved: Savings) {}
    /// A client has got an I/O error. If there are many, only one is reported for each published snapshot.
    fn tell_client_error(&self, _resource: ResourceId, _at: Instant, _error: GuestError) {}
}

/// How the rest of the daemon reaches a shard.
pub trait ShardHandle: Send + Sync {
    /// Queues a command and wakes the shard.
    ///
    /// # Panics
    /// When [`SHARD_COMMANDS_MAX`] commands are waiting.
    fn send(&self, command: ShardCommand);
    /// Wakes the shard so that it reads again what it shares with the controller thread, such as the leases.
    fn wake(&self);
    /// Turns of the event loop so far. A shard that waits makes another one when it is woken; one that hangs does
    /// not.
    fn turns(&self) -> u64;
}
