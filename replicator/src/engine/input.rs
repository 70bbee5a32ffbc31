//! The inputs of the replication engine, a state machine without I/O: guests' requests, completions of disk operations,
//! messages from the peer, decisions of the controller, operators' commands, and the passing of time.
//!
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. The
//! *controller* negotiates views with the other nodes. An *Add* is the view change that lists a replica as in sync. A
//! *Remove* is the view change that drops the peer from the in-sync replicas. A *Leave* is the view change that drops
//! the Primary's own replica, so that it serves from the peer's disk. A node *seals* a view before it takes over: it
//! refuses that view and all earlier ones for good. The *voter store* is this node's quorum state, a file on the host's
//! root disk. A *session* is one replication connection to the peer; it begins with a *hello* from each side. Numbered
//! rules and promises are in docs/dev/rules.md.
//!
//! The *executor*, the engine's caller, performs the I/O that the engine requests with an `Action`, and feeds the
//! results back as inputs. A *lease* is the peer's promise not to take over before a given time.

use super::disk::replica_identity::KnownReplicas;
use super::resync::control::ResyncOrder;
use super::verify::primary::VerifyOrder;
use crate::meta::MetaOptions;
use crate::protocol::Message;
use crate::types::{
    Activation, AddId, AheadTerms, BlockCount, ByteLen, ByteOffset, CommittedView, DeviceIdentity,
    DiskError, HoleMap, Instant, OpId, Payload, Places, QuiesceId, ReplicationProtocol, RequestId,
    SessionId, StoreError, View, ViewNumber, VolumeRow,
};

/// One input of [`super::Engine::handle`]. A write causes three of them on its Primary, and each is moved from queue
/// to queue: large, rare content is boxed.
#[derive(Clone, Debug)]
pub enum Input {
    /// A guest's request, parsed and checked against the size of the export by the NBD session.
    Guest(GuestRequest),
    /// The client of this request is gone. If the request waits for the end of a suspension, it never begins;
    /// otherwise it ends as usual.
    GuestGone(RequestId),
    /// A disk operation requested by `Action::Disk` has ended.
    DiskDone {
        /// Id from the action.
        op: OpId,
        /// What the operation returned, or why it failed.
        result: Result<DiskReply, DiskError>,
    },
    /// A metadata operation requested by `Action::Meta` has ended.
    MetaDone {
        /// Id from the action.
        op: OpId,
        /// The bytes, for a read; or why the operation failed.
        result: Result<DiskReply, DiskError>,
    },
    /// The write to the voter store that `Action::Mark` requested has ended. Such a *mark* is a fact about the replica,
    /// for example that its disk has failed.
    MarkDone {
        /// Id from the action.
        op: OpId,
        /// `Ok` once the mark is durable.
        result: Result<(), StoreError>,
    },
    /// A connection to the peer is up.
    LinkUp {
        /// Id by which both sides know the session.
        session: SessionId,
        /// Version of the connection, which decides what the peer may be asked.
        version: u16,
    },
    /// A message from the peer has arrived.
    Received {
        /// The session in which it was sent. It is ignored unless that is the current one.
        session: SessionId,
        /// The message.
        message: Message,
    },
    /// A connection to the peer has ended.
    LinkDown {
        /// Its session.
        session: SessionId,
    },
    /// The peer promises not to take over before `until` on this node's clock (R5). The latest time counts;
    /// [`Instant::ZERO`] revokes all promises (the machine slept).
    Lease {
        /// End of the lease, or [`Instant::ZERO`].
        until: Instant,
    },
    /// This node has committed a view: it has proof that a majority of the voters accepted it.
    Committed(Box<CommittedView>),
    /// Others report a newer committed view. That is enough for caution (stepping down, counting as outdated), never
    /// for serving.
    Learned(Box<View>),
    /// This node may serve guests (R8).
    Activate(Box<Activation>),
    /// This node must not serve any more; requests in flight are never answered (R9).
    StepDown,
    /// A takeover is being decided: close the session, let every submitted operation end, then answer with
    /// `Event::Drained` (R13).
    Drain {
        /// Views up to this one are refused from now on.
        seal: ViewNumber,
    },
    /// Start an Add of the peer as view `view` (R19). Answered by `Event::AddPrepared` or
    /// `Event::AddAborted`.
    BeginAdd {
        /// The view to be proposed.
        view: ViewNumber,
        /// The id of this attempt, which the answering event repeats.
        attempt: AddId,
    },
    /// The Add or Leave that this engine prepares or has prepared, or the takeover that it drains for, will never be
    /// a committed view.
    ProposalAborted,
    /// An order from an operator, the start-up code or the controller.
    Admin(AdminRequest),
    /// The time of `next_deadline()` has come. The executor must pass this input last if other inputs have arrived,
    /// too: after a pause of the process, messages of a peer that seems silent may be among them.
    Tick,
}

const _: () = assert!(size_of::<Input>() <= 96, "see above");

/// What a successful operation returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskReply {
    /// No data.
    Done,
    /// The bytes read; exactly as many as asked for.
    Data(Payload),
    /// The result of a search for holes.
    Holes(HoleMap),
}

/// A guest's request.
#[derive(Clone, Debug)]
pub struct GuestRequest {
    /// Id by which the request is answered.
    pub request: RequestId,
    /// What the guest asks for.
    pub kind: GuestKind,
}

/// What a guest can ask for. Offsets and lengths are in bytes, any alignment, inside the volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GuestKind {
    Read {
        offset: ByteOffset,
        len: ByteLen,
    },
    Write {
        offset: ByteOffset,
        payload: Payload,
        fua: bool,
    },
    Flush,
    Trim {
        offset: ByteOffset,
        len: ByteLen,
        fua: bool,
    },
    Zeroes {
        offset: ByteOffset,
        len: ByteLen,
        may_unmap: bool,
        fua: bool,
    },
}

/// An order from an operator, the start-up code or the controller.
#[derive(Clone, Debug)]
pub enum AdminRequest {
    /// Attach this backing device; its metadata area was opened and locked (R14).
    Attach(Box<AttachRequest>),
    /// Flush the backing device and let go of it. Ignored while a Primary uses it. A Primary whose view still counts
    /// on its failed disk stops serving.
    Detach,
    /// Have guests of this Primary use the peer's disk, as if the one here had failed. Ignored unless the peer has
    /// everything. Once a view counts on the peer alone, `Detach` lets go of the disk.
    Leave,
    /// Connect to the peer, and reconnect when a session ends.
    Connect,
    /// End the session and do not reconnect. The Secondary leaves `in_sync`, so that guests do not wait for it.
    Disconnect,
    /// End the session because this node stops, but returns in a moment: the peer waits for it as after a broken
    /// link.
    Interrupt,
    /// Pause resyncs, let them go on, or set their speed.
    Resync(ResyncOrder),
    /// Start or stop an online verify.
    Verify(VerifyOrder),
    /// Whether a consistent replica asks for a snapshot of its disk before a resync makes it inconsistent.
    SnapshotFirst(bool),
    /// Answer to `Event::SnapshotWanted`: the snapshot was taken, or the resync goes on without it.
    SnapshotDone {
        /// Id from the event.
        asked: u64,
    },
    /// Give up this Secondary's data and copy everything from the peer: done once `Snapshot::invalidations` has
    /// grown. It may have to wait for the Primary's Remove.
    Invalidate,
    /// Cancel an `Invalidate` that is still waiting for the Remove.
    KeepData,
    /// Allow a resync to overwrite the data that `create-md` found on this new replica's disk: an operator chose the
    /// peer as the first Primary.
    GiveWay,
    /// The attached devices were measured; they may have grown.
    Measured {
        /// All volumes end to end, in bytes.
        device: ByteLen,
        /// The metadata area, in bytes.
        meta: ByteLen,
    },
    /// Make the volume larger: first on both replicas, which must have been measured, then in the view. The newest
    /// [`super::GrowReport`] shows the progress.
    Grow {
        /// Size of all volumes after that, in blocks.
        to: BlockCount,
        /// Checksum ([`VolumeRow::check`]) of the volume layout after the growth, if volumes join. 0: none joins, and
        /// the last one grows.
        joins: u32,
    },
    /// Let the last volume leave the resource that this node serves. `Snapshot::shortenings` grows when that has ended,
    /// and the size shows how.
    Shorten {
        /// Blocks of the volumes that stay.
        to: BlockCount,
        /// The view in which the caller has checked that no guest uses the volume. In any other view the order is
        /// refused.
        view: ViewNumber,
    },
    /// The configured volumes from now on, as a *row*: laid end to end in one address space. The devices of new volumes
    /// are open, but these volumes are not served until [`AdminRequest::Grow`] has made them part of a view.
    Volumes(VolumeRow),
    /// The devices that the attached replica has now, in the order of the volumes: further ones were added.
    Devices(Vec<DeviceIdentity>),
    /// The volumes whose disks on this node free the space of unmapped blocks, which then read as zeroes. Until this
    /// is set, all of them are assumed to. The Primary is informed in the hello, or later in the session.
    Unmaps(Places),
    /// Whether a disk is in a thin pool that does not zero new chunks. Its unallocated blocks read as zeroes only until
    /// a neighbour is written.
    ExposesOldData(bool),
    /// Another protocol is configured, and this node's controller knows it: guests' later writes are sent under it,
    /// as far as the peer agrees.
    Protocol(ReplicationProtocol),
    /// New limits for the peer's lag under protocol A, and the policy beyond them.
    AheadTerms(AheadTerms),
    /// Hold guests' writes, and make all earlier ones durable on every in-sync replica: done once
    /// `Snapshot::suspension` is `Settled`. Reads go on.
    SuspendIo,
    /// Let guests write again.
    ResumeIo,
    /// Hold new requests, make everything acknowledged durable on every in-sync replica, and answer with
    /// `Event::Quiesced`. An orderly demotion begins with this.
    Quiesce(QuiesceId),
    /// `true`: slow guests down until the peer has nearly everything, to prepare a handover under protocol A or B.
    /// `false`: stop that.
    Hurry(bool),
    /// Cancel this `Quiesce`: held requests go on, unless a later order holds them, too.
    Unquiesce(QuiesceId),
}

/// A backing device offered to the engine. The engine reads the metadata itself.
#[derive(Clone, Debug)]
pub struct AttachRequest {
    /// Usable length of all volumes end to end, in bytes.
    pub device_len: ByteLen,
    /// The devices, in the order of the volumes. One that is missing here is not known.
    pub devices: Vec<DeviceIdentity>,
    /// One of the devices is being put back to an older state, as when LVM merges a snapshot.
    pub reverting: bool,
    /// Another program may have written to the devices. This concerns a new replica, whose disks were all zeroes when
    /// its metadata were made, and a failed one.
    pub filled: bool,
    /// Length of the metadata area in bytes.
    pub meta_len: ByteLen,
    /// The configured options. Metadata that have others are converted, if their area has room.
    pub options: MetaOptions,
    /// Random id of this boot.
    pub boot_id: u128,
    /// The voter store says that this replica failed earlier (R23). The worse of the two records counts.
    pub marked_failed: bool,
    /// What the voter store knows of this node's replicas, so that a swapped disk is refused.
    pub known: KnownReplicas,
    /// The highest view that this node ever sealed (R6): it takes no writes of that view or an earlier one.
    pub seal: ViewNumber,
}
