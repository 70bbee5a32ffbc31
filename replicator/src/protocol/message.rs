//! Messages of a session between the two data nodes of a resource.
//!
//! A session is one TCP connection. Each frame carries the session id and the sender's view number
//! in its header (the codec's business); the receiver drops frames of any other session (R21).
//! Names follow DRBD's packets (drbd_protocol.h) where there is one: Data, WriteAck, NegAck,
//! Barrier, BarrierAck.
//!
//! Terms: a *view* is the cluster's numbered, majority-agreed record of which node is Primary and which replicas are
//! `in_sync`, and the *register* is the consensus on it. A node is *activated* when it has committed a view that makes
//! it Primary, and it *seals* a view by refusing it for good. A *mark* is a set bit of the dirty bitmap. A *lineage*,
//! or data generation, is a random id that changes when the history of the data forks. R21 and similar numbers refer to
//! docs/dev/rules.md.
//!
//! In a resync, the *source* has the current data, and the *target* requests the blocks that it lacks. A *hole* is a
//! range that reads as zeroes because the disk stores nothing there. A *Leave* is the change of view that takes the
//! Primary's own failed disk out of `in_sync`. Under protocol A, B or C a write is acknowledged as in DRBD: when it is
//! queued for the peer, in the peer's memory, or on the peer's disk.

use core::num::NonZeroU64;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::types::{
    BlockRange, DataGeneration, DiskError, HoleMap, InSync, NodeId, Payload, Places, ReplicaId,
    ReplicationProtocol, ResourceId, ResyncRate, ViewNumber, VolumeId, WriteEpoch,
};

/// Identity of one write (or read, resync or other request) inside its session. The requester chooses it, and
/// the answer repeats it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId(pub u64);

/// What a replicated write does to its blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataKind {
    /// These bytes (exactly the range's length).
    Write(Payload),
    /// Zeroes; the blocks may be deallocated if they then read as zeroes.
    Zeroes {
        /// Whether deallocating is allowed.
        may_unmap: bool,
    },
}

/// Everything that the handshake decides by. Each side sends it once, as its first message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The sender's place in the cluster.
    pub node: NodeId,
    /// Identity of the resource and its volumes ([`VolumeRow::identity`](crate::types::VolumeRow::identity)).
    pub resource: ResourceId,
    /// Number of the resource's first volume.
    pub volume: VolumeId,
    /// State of the sender's replica; `None` when Diskless. If the sender is Primary but not in `in_sync`, its replica
    /// is still the target of a resync.
    pub replica: Option<ReplicaClaim>,
    /// The newest view the sender knows (committed or learned); `NONE` if the resource has never had a Primary.
    pub view: ViewNumber,
    /// `in_sync` of that view.
    pub in_sync: InSync,
    /// The view the sender is activated in, if it is Primary.
    pub active: Option<ViewNumber>,
    /// Highest view the sender has sealed.
    pub seal: ViewNumber,
    /// Random id of the sender's boot.
    pub boot_id: u128,
    /// Random id of the sender's process.
    pub incarnation: u128,
    /// Protocol that the sender is configured with; the stricter of both nodes' counts.
    pub protocol: ReplicationProtocol,
    /// No resync begins yet. From a Primary: the receiver could not keep up, and is left behind for now. From a
    /// Secondary: its replica is outdated but consistent, and other resources resync first.
    pub defers_resync: bool,
    /// A bit for each volume whose disk on the sender frees unmapped space and then reads zeroes there. Older versions
    /// set no bit. The highest byte stands for no volume: it is 1 if no disk of the sender has a volatile cache.
    pub unmaps: Places,
}

/// State of a replica, from its superblock, bitmap and activity log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaClaim {
    /// Identity of the replica.
    pub replica: ReplicaId,
    /// Lineage of its data; `None` while blank.
    pub data_generation: Option<DataGeneration>,
    /// Size in blocks.
    pub size_blocks: u64,
    /// Never written through twinblk and never synced.
    pub blank: bool,
    /// Every block was proven to read as zero when the metadata was made, and its bitmap is still relative to
    /// that.
    pub zero_proven: bool,
    /// The replica its bitmap is relative to. `None`: a device full of zeroes if `zero_proven`, else nothing,
    /// so that every block counts as different. After `create-md --assume-clean`, until the first resync: a digest of
    /// what its device held.
    pub bitmap_base: Option<ReplicaId>,
    /// Blocks marked in its bitmap.
    pub dirty_blocks: u64,
    /// Some of those marks come from an activity log after a crash, so the blocks may be equal.
    pub marks_are_coarse: bool,
    /// It is the target of a resync that has not ended.
    pub inconsistent: bool,
    /// It lost writes it had completed but not flushed (another boot since it was last open).
    pub lost_volatile: bool,
}

/// Why a session is refused. `BothActive` and `Sealed` are transient: they end as soon as both nodes know the newest
/// view. The other reasons persist however long the nodes wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionRefusal {
    /// The hello names another resource, volume or the receiver itself.
    Foreign,
    /// The data generations differ and neither replica is blank.
    Diverged,
    /// The Secondary's replica is smaller than the Primary's.
    SizeMismatch,
    /// Both nodes claim to be Primary. One of them has been superseded and must learn that first.
    BothActive,
    /// The Secondary has sealed the Primary's view, or knows a newer one.
    Sealed,
    /// The replica is not the one that the view recorded for its node, and this node may not replace that
    /// record by itself.
    UnknownReplica,
    /// The Secondary's replica is new and was declared equal to the Primary's (`create-md --assume-clean`), but the
    /// digests that `create-md` recorded differ. Or its disk holds existing data that no operator has agreed to
    /// discard.
    NotAsSaid,
}

/// One message. The messages of a session take effect in the order in which they are sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// The first message from each side.
    Hello(Box<Hello>),
    /// The receiver of a hello refuses the session; the connection is then closed.
    Refused(SessionRefusal),
    /// A piece of the sender's bitmap: `bits` holds whole little-endian 64-bit words from the block
    /// `first_block` (a multiple of 64) on; all-zero pieces are not sent.
    BitmapChunk {
        /// Block of the first bit.
        first_block: u64,
        /// The words; at most [`Message::MAX_BITMAP_CHUNK`] bytes.
        bits: Payload,
    },
    /// The sender has sent all pieces of its bitmap.
    BitmapEnd,
    /// Target → source: the marks of both sides are united and durable here, and this replica is recorded as
    /// resync target.
    ResyncReady,
    /// Primary → Secondary: a write. Answered by `WriteAck` or `NegAck`, under protocol B by
    /// `ReceiveAck` before that.
    Data {
        /// Echoed by the answer.
        write: WriteId,
        /// Blocks written.
        range: BlockRange,
        /// What is written.
        kind: DataKind,
        /// What the peer must do besides writing.
        terms: WriteTerms,
    },
    /// Secondary → Primary: the write has completed on the Secondary's disk, durably if it had FUA.
    WriteAck {
        /// The completed write.
        write: WriteId,
        /// Time from the write's arrival at the peer to its completion there, in whole microseconds; zero: not
        /// reported.
        took: Duration,
    },
    /// Secondary → Primary: the write has failed on the Secondary's disk. That replica is not used any more, unless it
    /// is the only one.
    NegAck {
        /// The failed write.
        write: WriteId,
        /// How it failed.
        error: DiskErrorCode,
    },
    /// Primary → Secondary: make every earlier write of this session durable.
    Barrier {
        /// The epoch that ends here; grows by one, and is echoed by the answer.
        epoch: WriteEpoch,
    },
    /// Secondary → Primary: every write before that barrier is durable on the Secondary.
    BarrierAck {
        /// The epoch that this barrier ended.
        epoch: WriteEpoch,
    },
    /// Primary → Secondary: send these blocks, because the Primary's disk failed or cannot read them. With id 0 the
    /// Primary only wants to see whether the Secondary's disk answers.
    ReadRequest {
        /// Echoed by the answer.
        read: WriteId,
        /// Blocks wanted.
        range: BlockRange,
    },
    /// Answer to `ReadRequest`.
    ReadReply {
        /// Id of the `ReadRequest`.
        read: WriteId,
        /// The blocks asked for.
        range: BlockRange,
        /// Content of the blocks, or why they cannot be read.
        data: Result<Payload, DiskErrorCode>,
    },
    /// Target → source: send these blocks, all of which are marked. With `digests` (16 bytes for each block,
    /// of what the target holds there), equal blocks need not be sent.
    ResyncRequest {
        /// Echoed by the answer.
        id: WriteId,
        /// Blocks wanted.
        range: BlockRange,
        /// Digests of the target's blocks, or empty.
        digests: Payload,
    },
    /// Source → target: answer to `ResyncRequest`, in one or more pieces.
    ResyncData {
        /// Id of the request.
        id: WriteId,
        /// The blocks of the request, or a part of them.
        range: BlockRange,
        /// Content of these blocks.
        reply: ResyncReply,
        /// Whether this is the request's last piece.
        last: bool,
    },
    /// Target → source: the request's blocks are completed on the target's disk.
    ResyncAck {
        /// Id of the request; 0 for blocks that were not requested, because both replicas have a hole there.
        id: WriteId,
        /// Blocks of the request.
        range: BlockRange,
    },
    /// Primary → Secondary, at the end of a resync: record durably "in sync from `view` on". The record is void unless
    /// the voters commit that view (R19).
    ///
    /// If the resync went to the Primary's own disk, that replica rejoins with `view`. The Secondary then records that
    /// its bitmap is relative to that replica from now on.
    PrepareAdd {
        /// The view that will name the receiver in `in_sync`.
        view: ViewNumber,
    },
    /// Secondary → Primary: what `PrepareAdd` asked for is recorded.
    AddReady {
        /// The view in that `PrepareAdd`.
        view: ViewNumber,
    },
    /// Primary → Secondary, on Leave (R18): the Primary's disk has failed, and the Secondary's serves alone.
    /// The Secondary records that it knows nothing of the failed replica, so that everything is copied there
    /// when it returns.
    LeaveMarks {
        /// The view that will leave the Primary's disk out.
        view: ViewNumber,
    },
    /// Secondary → Primary: what `LeaveMarks` asked for is recorded.
    LeaveReady {
        /// The view in that `LeaveMarks`.
        view: ViewNumber,
    },
    /// Liveness probe without data, answered by `Pong`.
    Ping,
    /// Answer to `Ping`.
    Pong,
    /// The sender closes the session on purpose.
    Goodbye,
    /// Secondary → Primary, under protocol B: the Secondary holds the write in memory and will carry it out even if the
    /// session ends (DRBD's `P_RECV_ACK`).
    ReceiveAck {
        /// The received write.
        write: WriteId,
    },
    /// In either direction: what operators have ordered about this resource's resyncs, as far as the sender knows. Sent
    /// once a session if anything was ordered, and after each change.
    ResyncControl {
        /// Resyncs are paused on the sender.
        paused: bool,
        /// The sender is the target, and lets other resyncs go first.
        waits: bool,
        /// The newest order about their speed that the sender knows; `None`: no order.
        rate: Option<RateOrder>,
    },
    /// Secondary → Primary: leave this replica out of the view, because its data will be discarded. Primary →
    /// Secondary: discard your data, because they do not equal the Primary's as was assumed.
    Invalidate,
    /// Primary → Secondary: a verify has begun or ended.
    VerifyState {
        /// Whether a verify is running.
        running: bool,
        /// The verify is over and has proved the replicas equal, which had only been assumed.
        same: bool,
    },
    /// Primary → Secondary: send the digests of these blocks.
    VerifyRequest {
        /// Echoed by the answer.
        id: WriteId,
        /// Blocks to read.
        range: BlockRange,
        /// Whether to read them only after every earlier write to them, and not at once.
        in_turn: bool,
    },
    /// Answer to `VerifyRequest`.
    VerifyDigests {
        /// Id of the `VerifyRequest`.
        id: WriteId,
        /// Blocks of the request.
        range: BlockRange,
        /// 16 bytes for each block, or why the blocks cannot be read.
        digests: Result<Payload, DiskErrorCode>,
    },
    /// Primary → Secondary: the volume is to grow. Make these blocks, from its present end to its new one, read
    /// as zeroes, and record durably that the replica has them.
    Grow {
        /// Echoed by the answer.
        id: WriteId,
        /// The new blocks.
        range: BlockRange,
        /// 0 if the blocks belong to the last volume. If they are a new volume: a checksum of where the volumes
        /// then start ([`VolumeRow::check`](crate::types::VolumeRow::check)).
        joins: u32,
    },
    /// Answer to `Grow`: the replica has the blocks durably, or cannot have them.
    Grown {
        /// Id of the `Grow`.
        id: WriteId,
        /// Blocks of the `Grow`.
        range: BlockRange,
        /// The disk error if it cannot.
        result: Result<(), DiskErrorCode>,
    },
    /// Primary → target of a resync: the speed at which guests are not slowed. It is only advice, and only for
    /// this session.
    ResyncAdvice {
        /// Bytes a second; `None`: guests need no limit.
        pace: Option<NonZeroU64>,
        /// The 99th percentile of guests' write latencies that led to this speed; in microseconds on the wire.
        latency: Duration,
    },
    /// Secondary → Primary: replaces what the Secondary's hello said about its configuration and its disks.
    Configured {
        /// Protocol that the Secondary is configured with; the stricter of both nodes' counts.
        protocol: ReplicationProtocol,
        /// As in [`Hello::unmaps`].
        unmaps: Places,
    },
    /// Primary → Secondary: record durably that this replica answers for writes under `protocol`. If this is
    /// stricter than before, everything sent under the weaker one is already durable on the Secondary.
    PrepareProtocol {
        /// Protocol of the writes to come.
        protocol: ReplicationProtocol,
    },
    /// Secondary → Primary: what `PrepareProtocol` asked for is recorded.
    ProtocolReady {
        /// The recorded protocol.
        protocol: ReplicationProtocol,
    },
    /// Sent by the node that requests blocks for a resync, or digests for a verify: list the holes among these blocks.
    /// One such request is outstanding at a time. The message exists only from
    /// [`HOLES_VERSION`](super::preamble::HOLES_VERSION) on.
    HolesRequest {
        /// Blocks to search.
        range: BlockRange,
    },
    /// Answer to `HolesRequest`. It leaves out blocks that were being written when the request arrived.
    Holes(HoleMap),
}

/// An operator's order about the speed of resyncs. It applies on both nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RateOrder {
    /// An order gets a greater number than those known to its node, and the greatest number counts. If both
    /// nodes give an order at once, the numbers can be equal; then the slower one counts.
    pub number: u32,
    /// The ordered speed.
    pub rate: ResyncRate,
}

/// What the peer must do with a replicated write besides writing it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteTerms {
    /// The write must be durable before it is acknowledged (FUA).
    pub fua: bool,
    /// When the guest gets its answer. Under C it waits for the peer's disk, so the peer drops writes that it
    /// had not begun when the session ends. Under A and B it does not, so the peer carries out everything that
    /// it received, in order; under B it also confirms at once that it received a write.
    pub protocol: ReplicationProtocol,
    /// The guest may have known that an earlier write was complete when it made this one. The peer must not
    /// begin it before every earlier write of the session has completed there.
    pub after_earlier: bool,
}

impl Default for WriteTerms {
    /// Protocol C, nothing special.
    fn default() -> Self {
        Self {
            fua: false,
            protocol: ReplicationProtocol::C,
            after_earlier: false,
        }
    }
}

impl Message {
    /// Largest bitmap piece in bytes: one 4 KiB bitmap page, 128 MiB of volume.
    pub const MAX_BITMAP_CHUNK: usize = 4096;
    /// Largest payload of one frame, in bytes. The engine never makes larger ones, so nothing has to be split
    /// when sending.
    pub const MAX_PAYLOAD: usize = 1 << 20;
}

/// Content of resynced blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResyncReply {
    /// These bytes.
    Data(Payload),
    /// All zeroes.
    Zeroes,
    /// The digests are equal: the target has these blocks already.
    Same,
    /// The source cannot read them; the request is over.
    Unreadable,
}

/// A disk error on the wire: a byte, so that a newer peer's kind never fails decoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskErrorCode(pub u8);

impl From<DiskError> for DiskErrorCode {
    fn from(error: DiskError) -> Self {
        Self(match error {
            DiskError::Io => 1,
            DiskError::NoSpace => 2,
            DiskError::Gone => 3,
            DiskError::ReadOnly => 4,
            DiskError::Short => 5,
            DiskError::Timeout => 6,
            DiskError::Corrupt => 7,
            DiskError::Other(_) => 0,
        })
    }
}

impl From<DiskErrorCode> for DiskError {
    fn from(code: DiskErrorCode) -> Self {
        match code.0 {
            2 => Self::NoSpace,
            3 => Self::Gone,
            4 => Self::ReadOnly,
            5 => Self::Short,
            6 => Self::Timeout,
            7 => Self::Corrupt,
            _ => Self::Io,
        }
    }
}

/// The kind of a message, without its content: for counters, logs and the codec.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MessageKind {
    Hello,
    Refused,
    BitmapChunk,
    BitmapEnd,
    ResyncReady,
    Data,
    WriteAck,
    NegAck,
    Barrier,
    BarrierAck,
    ReadRequest,
    ReadReply,
    ResyncRequest,
    ResyncData,
    ResyncAck,
    PrepareAdd,
    AddReady,
    LeaveMarks,
    LeaveReady,
    Ping,
    Pong,
    Goodbye,
    ReceiveAck,
    ResyncControl,
    Invalidate,
    VerifyState,
    VerifyRequest,
    VerifyDigests,
    Grow,
    Grown,
    ResyncAdvice,
    Configured,
    PrepareProtocol,
    ProtocolReady,
    HolesRequest,
    Holes,
}

impl Message {
    /// The kind of this message.
    pub fn kind(&self) -> MessageKind {
        match self {
            Self::Hello(_) => MessageKind::Hello,
            Self::Refused(_) => MessageKind::Refused,
            Self::BitmapChunk { .. } => MessageKind::BitmapChunk,
            Self::BitmapEnd => MessageKind::BitmapEnd,
            Self::ResyncReady => MessageKind::ResyncReady,
            Self::Data { .. } => MessageKind::Data,
            Self::WriteAck { .. } => MessageKind::WriteAck,
            Self::NegAck { .. } => MessageKind::NegAck,
            Self::Barrier { .. } => MessageKind::Barrier,
            Self::BarrierAck { .. } => MessageKind::BarrierAck,
            Self::ReadRequest { .. } => MessageKind::ReadRequest,
            Self::ReadReply { .. } => MessageKind::ReadReply,
            Self::ResyncRequest { .. } => MessageKind::ResyncRequest,
            Self::ResyncData { .. } => MessageKind::ResyncData,
            Self::ResyncAck { .. } => MessageKind::ResyncAck,
            Self::PrepareAdd { .. } => MessageKind::PrepareAdd,
            Self::AddReady { .. } => MessageKind::AddReady,
            Self::LeaveMarks { .. } => MessageKind::LeaveMarks,
            Self::LeaveReady { .. } => MessageKind::LeaveReady,
            Self::Ping => MessageKind::Ping,
            Self::Pong => MessageKind::Pong,
            Self::Goodbye => MessageKind::Goodbye,
            Self::ReceiveAck { .. } => MessageKind::ReceiveAck,
            Self::ResyncControl { .. } => MessageKind::ResyncControl,
            Self::Invalidate => MessageKind::Invalidate,
            Self::VerifyState { .. } => MessageKind::VerifyState,
            Self::VerifyRequest { .. } => MessageKind::VerifyRequest,
            Self::VerifyDigests { .. } => MessageKind::VerifyDigests,
            Self::Grow { .. } => MessageKind::Grow,
            Self::Grown { .. } => MessageKind::Grown,
            Self::ResyncAdvice { .. } => MessageKind::ResyncAdvice,
            Self::Configured { .. } => MessageKind::Configured,
            Self::PrepareProtocol { .. } => MessageKind::PrepareProtocol,
            Self::ProtocolReady { .. } => MessageKind::ProtocolReady,
            Self::HolesRequest { .. } => MessageKind::HolesRequest,
            Self::Holes(_) => MessageKind::Holes,
        }
    }
}
