//! The outputs of the replication engine, a state machine without I/O: the [`Action`]s that its caller, the *executor*,
//! carries out, the [`Event`]s that it reports, and its status ([`Snapshot`]).
//!
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. The
//! *controller* negotiates views with the other nodes. An *Add* is the view change that lists a replica as in sync. A
//! *Remove* is the view change that drops the peer from the in-sync replicas. A *Leave* is the view change that drops
//! the Primary's own replica, so that it serves from the peer's disk. An *activation* is a node's right to serve
//! guests, from a view that it has committed until it steps down or restarts. A *session* is one replication connection
//! to the peer; it begins with a *hello* from each side. The *voter store* is this node's quorum state, a file on the
//! host's root disk. The *gate* is the check, at admission and before each reply, that this node may serve. A *mark* is
//! a dirty bit in the bitmap.
//!
//! A replica is *whole* if it is complete and consistent.
//!
//! The peer is *equal* if it holds the same data, apart from writes in flight. Numbered rules and promises are in
//! docs/dev/rules.md.

use super::disk::device_identity::OtherDevice;
use super::replication::handshake::Rule;
use super::resize::grow::{GrowReport, Room};
use super::verify::assume_clean::Equality;
pub use crate::meta::MetaPage;
use crate::meta::layout::SUPERBLOCK_OFFSETS;
use crate::protocol::{Message, SessionRefusal};
use crate::types::{
    AddId, BlockCount, BlockIndex, BlockRange, ByteLen, ByteOffset, ConnectionState, DiskError,
    DiskState, Instant, LatencyCounts, OpId, Payload, QuiesceId, ReplicaId, ReplicationProtocol,
    ReplicationState, RequestId, ResyncRate, Role, SessionId, ViewNumber,
};
pub use crate::types::{ReplicaFacts, ReplicaMark};

/// One effect that the executor must carry out. Each `handle` appends its effects to the caller's [`Outbox`], in order.
#[derive(Clone, Debug)]
pub enum Action {
    /// Run this operation on the data devices and answer with `Input::DiskDone`.
    Disk {
        /// Echoed by the completion.
        op: OpId,
        /// The operation.
        command: DiskCommand,
    },
    /// Run this operation on the metadata area and answer with `Input::MetaDone`. Requests are carried out in
    /// order, one after the other. When a write fails, those queued behind it fail too and are not carried out,
    /// since they may depend on it (marks first, then the activity log that forgets them).
    Meta {
        /// Echoed by the completion.
        op: OpId,
        /// The operation.
        request: MetaRequest,
    },
    /// Record this state of the replica durably in the voter store, and answer with `Input::MarkDone`. (This is no
    /// bitmap mark.)
    Mark {
        /// Echoed by the completion.
        op: OpId,
        /// What to record.
        mark: ReplicaMark,
    },
    /// Send a message, if this session is still the current one.
    Send {
        /// The session that the message belongs to.
        session: SessionId,
        /// The message.
        message: Message,
    },
    /// Close the connection after everything already queued was sent.
    CloseLink {
        /// The session to close.
        session: SessionId,
        /// The reason, for the log.
        reason: CloseReason,
    },
    /// Answer a guest. The gate was checked in this very step (R2).
    Complete {
        /// The request that is answered.
        request: RequestId,
        /// The answer.
        result: Result<GuestReply, GuestError>,
    },
    /// Close every guest connection without answering what is in flight (R9): clients reconnect and find the node
    /// that serves.
    DropClients,
    /// Report something to the controller, `events2` or the log.
    Event(Event),
}

/// Collects the actions of an engine. The caller owns and drains it.
pub type Outbox = Vec<Action>;

/// An operation on the data device, in whole blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskCommand {
    /// Read the blocks.
    Read(BlockRange),
    /// Write these bytes, exactly as many as the range has. They are durable with the next flush that begins
    /// after the write has completed, or at once if [`super::Engine::is_durable_write`] says so.
    Write {
        /// Where to write.
        range: BlockRange,
        /// The bytes.
        payload: Payload,
    },
    /// Make the blocks read as zeroes; deallocate if allowed and possible.
    Zeroes {
        /// Where to write zeroes.
        range: BlockRange,
        /// Whether deallocating is allowed.
        may_unmap: bool,
    },
    /// Search for holes from the start of the range on, without reading. A block that is written meanwhile may be
    /// reported as a hole or not.
    FindHoles {
        /// Where to search; not empty.
        range: BlockRange,
        /// Nothing counts that was learnt about the disk before this time: other programs may have written to it.
        since: Instant,
    },
    /// Make everything completed so far durable. Only one flush runs at a time: see `disk/shared_flush.rs`.
    Flush,
}

/// An operation on the metadata area.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetaRequest {
    /// Read `len` bytes at `offset`.
    Read {
        /// Where to read in the metadata area.
        offset: ByteOffset,
        /// How many bytes.
        len: ByteLen,
    },
    /// Write the pages (in any order), then make them durable. Without pages: make durable what was written before,
    /// even by an earlier process.
    Write(Vec<MetaPage>),
}

impl MetaRequest {
    /// Whether a copy of the superblock is among the pages.
    pub(super) fn writes_superblock(&self) -> bool {
        match self {
            Self::Read { .. } => false,
            Self::Write(pages) => pages
                .iter()
                .any(|page| SUPERBLOCK_OFFSETS.contains(&page.offset)),
        }
    }
}

/// Why this side closes a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// An operator's `disconnect` or `down`, or the daemon stops.
    Ordered,
    /// The role changed: a session belongs to one activation (R3).
    RoleChanged,
    /// The view does not count on the peer any more (R21).
    Removed,
    /// A takeover is being decided (R13).
    Drained,
    /// No answer within the timeout.
    Timeout,
    /// The peer sent something that makes no sense in this state.
    Protocol,
    /// The handshake refused the peer.
    Refused(SessionRefusal),
    /// The local disk state changed so that the handshake no longer holds.
    DiskChanged,
    /// A newer connection replaced it.
    Replaced,
    /// The peer could not keep up, or its pause is over and it must catch up now.
    LeftBehind,
    /// A resync is about to write to this replica, which is whole: a snapshot is taken first.
    SnapshotFirst,
}

/// A guest's success.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GuestReply {
    /// Success without data.
    Done,
    /// The bytes read, exactly as asked for.
    Data(Payload),
}

/// Why a guest's request failed. A role change never causes this: requests are then held, or the connection is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GuestError {
    /// No replica could do it.
    Io(DiskError),
    /// Outside the volume. The NBD session checks this first; the engine checks it again.
    OutOfRange,
    /// This node may not serve the request, and the configuration wants an error instead of a wait.
    NoQuorum,
    /// The client is gone, and the request was never begun.
    Forgotten,
}

/// Something that the controller, `events2` or the log wants to know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A state that users see has changed; `snapshot()` has the new one.
    Changed,
    /// An attach ended. On success the replica can be used as its disk state says.
    Attached(Result<ReplicaId, AttachError>),
    /// What the attached replica says of itself. Sent right after `Attached(Ok(..))`, and again whenever one of
    /// these facts changes. The controller decides from them.
    Replica(ReplicaFacts),
    /// A disk is not the one recorded in the metadata: its content is not trusted, and everything must be copied to it.
    OtherDevice(OtherDevice),
    /// A disk is being reverted to earlier content, so the replica counts as failed.
    DeviceReverted,
    /// The metadata are older than those last used here, so the disks were restored with them from a backup or a
    /// snapshot. Their content is not trusted, and everything must be compared.
    PutBack,
    /// The metadata keep their options, because those that are configured need a longer area.
    NoRoomForOptions {
        /// Length that the area needs.
        needs: ByteLen,
    },
    /// The disk returned other data for this block than were written. It counts as a block that cannot be read.
    BlockCorrupt(BlockIndex),
    /// Answer to `AdminRequest::Detach`: the device is closed.
    Detached,
    /// The local device failed, or an operator takes it from this Primary. A Primary now needs a Leave; a Secondary can
    /// do nothing until the next attach.
    DiskFailed(DiskError),
    /// The peer is in `in_sync` but does not answer, is not equal or has no session: guests wait for a Remove.
    /// Sent each time this becomes true.
    PeerLost,
    /// The peer answers again in the same session, and is equal: its Remove is not needed any more.
    PeerBack,
    /// The peer reported that its disk failed.
    PeerDiskFailed,
    /// An operator disconnects the nodes or discards the peer's data. The peer must leave `in_sync`, and stays
    /// equal until then.
    PeerGivesUpData,
    /// The peer may lack acknowledged writes (protocol A), lags too far, or has a whole replica whose bitmap cannot be
    /// trusted. A resync would make it inconsistent, so it must leave `in_sync` first. If the local disk fails before
    /// that, the peer is needed, and stays.
    PeerBehind,
    /// The peer that was too far behind has caught up before it was removed, and may stay.
    PeerCaughtUp,
    /// The view counts on a peer that does not count itself as in sync, for example after an Add that was decided
    /// late, when the peer's record of it was lost with its session. The peer must leave and be added again, even
    /// if the local disk has failed meanwhile.
    PeerUnprepared,
    /// This Primary's disk failed, and the peer, which has the only replica left, lacks acknowledged writes
    /// (R16): nothing of this activation can be served any more.
    PeerLostWrites,
    /// The session's handshake is done.
    Connected {
        /// The peer's replica, if it has one.
        peer_replica: Option<ReplicaId>,
    },
    /// Answer to `Input::Activate`: the replica that the view names is not attached any more, or not usable. Also
    /// ends an activation whose failed replica is detached before a Leave.
    NotActivated {
        /// The view that this node was to serve in.
        view: ViewNumber,
    },
    /// A resync is about to write to this replica, which is whole. It begins after `AdminRequest::SnapshotDone`,
    /// when a snapshot was taken or given up. Nothing else waits for that.
    SnapshotWanted {
        /// Id of this request; `AdminRequest::SnapshotDone` repeats it.
        asked: u64,
        /// Blocks that will be copied, as far as known so far.
        blocks: u64,
        /// The view in which the source serves. This replica is left out by that view, or by the one before it.
        view: ViewNumber,
    },
    /// The session ended.
    Disconnected,
    /// The handshake was refused, by either side.
    Refused(SessionRefusal),
    /// Everything that the peer missed is on its disk, or everything that the peer has is on this Primary's new one: an
    /// Add may begin.
    ResyncDone,
    /// All steps of R19 before the accept are done: both disks are flushed, no block is marked, and the peer
    /// recorded the Add.
    AddPrepared {
        /// The view that the Add will make.
        view: ViewNumber,
        /// The replica that returns and that the view will name: the peer's or, after a Leave, this node's own.
        replica: ReplicaId,
        /// The id from the newest `Input::BeginAdd`.
        attempt: AddId,
    },
    /// A block was marked meanwhile or the session ended: the accept must not be sent.
    AddAborted {
        /// The id from the newest `Input::BeginAdd`.
        attempt: AddId,
    },
    /// A Leave may be proposed: the peer has recorded that the Primary's replica will need a resync (R18).
    LeavePrepared {
        /// The view that the Leave will make.
        view: ViewNumber,
    },
    /// Answer to `Input::Drain`: no earlier operation can reach the disk any more.
    Drained {
        /// The `seal` of `Input::Drain`.
        seal: ViewNumber,
        /// Whether this replica may be promoted; `false` vetoes the takeover (R10).
        ok: bool,
    },
    /// The last volume is about to leave, and takes no requests any more: its clients must go.
    VolumeClosed,
    /// Both replicas have the new blocks of a larger volume durably, or nothing uses the volume that leaves: a view with
    /// that size may be proposed.
    ResizePrepared {
        /// The view to propose.
        view: ViewNumber,
        /// Blocks of all volumes in that view.
        size_blocks: u64,
    },
    /// A verify ended.
    Verified(VerifyReport),
    /// A block that this disk could not read was written again with the peer's data.
    BlockRepaired(BlockIndex),
    /// A block that must be copied cannot be read here, and no other replica has it. Reported once per resync.
    BlockUnreadable(BlockIndex),
    /// Answer to this `AdminRequest::Quiesce` and to all earlier ones that were not cancelled: everything acknowledged
    /// is durable on every in-sync replica.
    Quiesced(QuiesceId),
    /// Guests are served from now on.
    Serving,
    /// Guests are not served any more.
    NotServing,
}

/// Why a backing device cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttachError {
    /// Reading or writing the metadata failed.
    Disk(DiskError),
    /// There are no twinblk metadata in the area.
    NoMetadata,
    /// Both superblock copies are damaged.
    Damaged,
    /// The beginning of the area was zeroed, and the rest holds older metadata: the disks may have been replaced since.
    BeginZeroed,
    /// The metadata were written by a newer version.
    TooNew,
    /// The metadata belong to another resource, volume or node.
    Foreign,
    /// The data device is smaller than the metadata says.
    DeviceTooSmall,
    /// The replica has data, but is not the one that was last attached here.
    OtherReplica,
    /// The replica is new, but the view counts only on the one that was here before.
    OnlyCopyMissing,
    /// A disk is not the one recorded in the metadata, and it cannot be resynced: either the metadata are new, and the
    /// disk that they were made for may hold the data to be copied to the peer; or no other replica has the data.
    OtherDevice {
        /// The disk that was expected, and the one that was found.
        device: OtherDevice,
        /// Whether the metadata are new.
        blank: bool,
    },
    /// The metadata are older than those last used here, and no other replica has what was written since.
    PutBack,
    /// This node serves without its own replica, and this one cannot be copied to now: the view still counts on the one
    /// that failed, or the disk may hold data that an administrator has to decide about.
    Serving,
}

/// Progress of a resync, for `status`, the demo and the TUI.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Blocks that were marked when it began, on either side.
    pub total_blocks: u64,
    /// How many of `total_blocks` are done.
    pub done_blocks: u64,
    /// Blocks whose content was sent and written.
    pub copied_blocks: u64,
    /// Blocks that were equal by digest, so that nothing was sent.
    pub same_blocks: u64,
    /// The handshake's reason for this resync; `None` if a Primary's own disk was replaced.
    pub rule: Option<Rule>,
    /// Whether it began with every block marked, because the bitmaps could not be used, or goes on with one that did
    /// and was interrupted.
    pub full: bool,
    /// A block that the source's disk cannot read. The resync cannot end until this block is written.
    pub unreadable: Option<BlockIndex>,
    /// When it began.
    pub began: Instant,
    /// When it ended; `None` while it runs.
    pub ended: Option<Instant>,
}

/// What has ended a replica's last use, if it was not closed in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UncleanEnd {
    /// The daemon died, or the disk failed.
    Process,
    /// The host crashed or lost power, and its disk may have lost more than it should.
    Host,
}

/// Result of an online verify, so far or in the end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VerifyReport {
    /// Whether differing blocks are written again as they are on the Primary.
    pub repair: bool,
    /// Whether this is a background verify, which runs slowly and yields to all other work.
    pub background: bool,
    /// Blocks of the volume.
    pub total_blocks: u64,
    /// Blocks compared so far.
    pub checked_blocks: u64,
    /// Blocks that differ although no write of them was under way on either side.
    pub differing_blocks: u64,
    /// Blocks that at least one side could not read.
    pub unreadable_blocks: u64,
    /// Differing or unreadable blocks that were written again on both sides, or copied by a later resync of everything.
    pub repaired_blocks: u64,
    /// Where the first differences are; at most [`super::Engine::VERIFY_RANGES_MAX`] ranges.
    pub ranges: Vec<BlockRange>,
    /// When it began.
    pub began: Instant,
    /// When it ended and why; `None` while it runs.
    pub end: Option<(Instant, VerifyEnd)>,
}

/// Why a verify ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VerifyEnd {
    /// Every block was compared.
    Done,
    /// An operator stopped it.
    Stopped,
    /// The session with the peer ended.
    SessionLost,
    /// This node is not Primary any more.
    RoleChanged,
    /// A disk failed.
    DiskFailed,
    /// The replicas were only assumed to be equal, and are not: the Secondary discards its data.
    Refuted,
}

/// Counters for status and metrics. They count since this engine was made, and only grow. `mended_blocks` are
/// unreadable blocks that were rewritten with the peer's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    pub reads: u64,
    pub read_bytes: u64,
    pub writes: u64,
    pub written_bytes: u64,
    pub flushes: u64,
    pub activity_log_writes: u64,
    pub bitmap_writes: u64,
    pub superblock_writes: u64,
    pub integrity_writes: u64,
    pub io_errors: u64,
    pub read_errors: u64,
    pub checksum_errors: u64,
    pub mended_blocks: u64,
    pub discarded_bytes: u64,
}

/// How long guests waited, and for what, since this engine was made. The stages of a write overlap: the local
/// disk and the peer work at the same time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Waits {
    /// Writes, trims and zeroes, from admission to the answer.
    pub write: LatencyCounts,
    /// Parts of writes, from their submission to their completion on this disk.
    pub local: LatencyCounts,
    /// Parts of writes: the network both ways, and queues on both sides.
    pub wire: LatencyCounts,
    /// Parts of writes, from their arrival at the peer's engine to their completion on its disk.
    pub peer_disk: LatencyCounts,
    /// Flushes, from admission to the answer.
    pub flush: LatencyCounts,
}

/// State of an engine, for status, metrics and the TUI.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// Primary only while activated.
    pub role: Role,
    /// The local replica.
    pub disk: DiskState,
    /// State of the connection to the peer.
    pub connection: ConnectionState,
    /// When the last session that got through its handshake ended; `None` while one is up and
    /// before the first.
    pub disconnected_at: Option<Instant>,
    /// Sessions with the peer keep failing before their data get through.
    pub link_stalled: bool,
    /// Why the handshake was refused last; this side may be StandAlone because of it.
    pub refused: Option<SessionRefusal>,
    /// The weakest protocol under which writes were acknowledged that the peer may still lack.
    pub protocol: ReplicationProtocol,
    /// What the two replicas are doing together.
    pub replication: ReplicationState,
    /// The peer's role, as its hello said.
    pub peer_role: Role,
    /// State of the peer's replica.
    pub peer_disk: DiskState,
    /// The newest view that this node knows.
    pub view: ViewNumber,
    /// Marked blocks: the peer may lack them.
    pub out_of_sync_blocks: u64,
    /// The running or the last resync.
    pub resync: Option<Progress>,
    /// Whether `pause-sync` on this node holds resyncs.
    pub sync_paused: bool,
    /// Whether `pause-sync` on the connected peer holds resyncs.
    pub peer_sync_paused: bool,
    /// Whether resyncs into this node wait until those of other resources are done. This only counts while it is
    /// Secondary.
    pub sync_waits: bool,
    /// The limit for resyncs, as ordered or configured.
    pub resync_rate: ResyncRate,
    /// The limit that applies to the running resync now, in bytes a second. `None`: no limit, as when guests wait
    /// for the resync.
    pub resync_pace: Option<u64>,
    /// The write latency of guests for which resyncs and verifies are slowed down (99th percentile); `None`: they
    /// are not.
    pub throttled: Option<core::time::Duration>,
    /// Whether others wrote to the local disk while it was not attached. The replica takes no part before an operator
    /// has decided which copy to keep.
    pub outside_writes: bool,
    /// How the last use of the attached replica ended, unless it was closed in order.
    pub unclean_end: Option<UncleanEnd>,
    /// Whether the local replica is new: it was never served, and nothing was copied to it.
    pub blank: bool,
    /// Whether an order to discard this replica's data waits for a view without this replica, or is being
    /// recorded and cannot be taken back.
    pub invalidate_pending: bool,
    /// How often this replica's data were discarded by order, durably, since the engine was made.
    pub invalidations: u64,
    /// `asked` of the last `Event::SnapshotWanted` for which the resync really waited until the answer. Only then
    /// does the snapshot show the disk as it was at one moment.
    pub snapshot_accepted: u64,
    /// The rule of the handshake that decided what the present session does, or why there is none (`refused`).
    pub rule: Option<Rule>,
    /// The grounds on which both replicas count as equal, such as an operator's `--assume-clean`.
    pub equality: Equality,
    /// The running or the last verify that this Primary did.
    pub verify: Option<VerifyReport>,
    /// How many verifies have begun on either node since the engine was made.
    pub verifies_begun: u64,
    /// Why guests' requests are held; `None`: they are not.
    pub held: Option<HeldReason>,
    /// Sizes of the attached devices when they were last measured.
    pub room: Option<Room>,
    /// The running or the last order to enlarge the volume.
    pub grow: Option<GrowReport>,
    /// How many orders to let a volume leave have ended.
    pub shortenings: u64,
    /// Whether reads of the attached replica are checked against an integrity map.
    pub integrity: bool,
    /// Whether a durable write costs the attached replica no more than a plain one. `None` without a replica.
    pub write_through: Option<bool>,
    /// Progress of `suspend-io`; `None`: writes are not suspended.
    pub suspension: Option<Suspension>,
    /// How many suspensions `resume-io` has ended since the engine was made. One during which another node may have
    /// served is not counted.
    pub resumes: u64,
    /// Size of all volumes together in blocks; `None` while neither a replica nor a view says it.
    pub size_blocks: Option<u64>,
    /// Round trip time of the last ping.
    pub rtt: Option<core::time::Duration>,
    /// Bytes that were acknowledged to guests and may not be on the peer's disk yet (protocols A and B).
    pub lag_bytes: u64,
    /// When the oldest write counted in `lag_bytes` was acknowledged.
    pub lag_since: Option<Instant>,
    /// Since when this Primary has had marked blocks: the peer is away or catching up, and lacks acknowledged writes.
    pub marked_since: Option<Instant>,
    /// Guest requests in flight, including held ones.
    pub inflight: usize,
    /// Operation counts.
    pub counters: Counters,
    /// Latencies. Boxed, since snapshots are passed around on small stacks.
    pub waits: Box<Waits>,
}

/// A run of blocks that are all marked, or all unmarked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MarkRun {
    /// Length of the run; never 0.
    pub count: BlockCount,
    /// Whether the blocks are marked: the peer may lack them.
    pub is_marked: bool,
}

/// Progress of `suspend-io`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suspension {
    /// Earlier writes are still under way, or not durable yet.
    Settling,
    /// Everything acknowledged is durable on every in-sync replica, and no new write begins.
    Settled,
}

/// Why a Primary holds its guests' requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeldReason {
    /// The lease has run out (`suspended:quorum`).
    Lease,
    /// The peer is in `in_sync` but not connected, or not equal yet.
    Peer,
    /// No good replica is available (`suspended:no-data`).
    NoData,
    /// An orderly demotion or stop, or an activation that is not complete yet.
    Quiesce,
    /// This node's disk does not answer, and no other node can serve instead (`suspended:disk`). On a Secondary:
    /// it rejoins its Primary once its disk answers.
    Disk,
    /// `suspend-io` (`suspended:user`): writes wait, reads go on.
    User,
}
