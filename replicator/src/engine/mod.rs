//! The replication state machine of one resource, Primary and Secondary alike.
//!
//! [`Engine`] is a value. [`Engine::handle`] takes one [`Input`] and appends every resulting [`Action`]; it never
//! blocks and never reads a clock. Completions come back as inputs, and nothing that promises durability is emitted
//! before the completion that makes it true.
//!
//! | module | about |
//! |---|---|
//! | [`input`], [`output`] | what can happen to an engine; what it wants done |
//! | `request` | guests' requests: admission, gate, range locks, read, write, zeroes, flush |
//! | `replication` | the session with the peer, its [`handshake`], the Secondary's side, congestion |
//! | `resync` | copying what differs: source, target, throttle |
//! | `verify` | online verify, repair of single blocks |
//! | `disk` | attach and detach, operations under way, stalls, bitmap and activity log, checksums |
//! | `role` | activation, views, Add and Leave, drain |
//! | `resize` | a larger volume, a further one, one less |
//! | `limits` | bounds of queues, and times |
//! | `pump` | the steps that follow each input, and what makes the steady state cheap |
//! | `status`, `memory` | the state as users see it; what is held in memory |
//!
//! Rejected alternatives: one state machine for each role (a node changes its role with operations in flight, R14, so
//! both would need the same table of them); tasks with channels (their interleavings cannot be enumerated).
//!
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. The
//! *controller* negotiates views with the other nodes. An *activation* is a node's right to serve guests, from a view
//! that it has committed until it steps down or restarts. A *session* is one replication connection to the peer; it
//! begins with a *hello* from each side. The *gate* is the check, at admission and before each reply, that this node
//! may serve. An *Add* is the view change that lists a replica as in sync. A *Leave* is the view change that drops the
//! Primary's own replica, so that it serves from the peer's disk. A *flush round* flushes the local disk and, by a
//! barrier, the peer's. A *mark* is a dirty bit in the bitmap.

mod disk;
pub mod input;
mod limits;
mod memory;
pub mod output;
mod pump;
mod replication;
mod request;
mod resize;
mod resync;
mod role;
mod status;
mod verify;

#[cfg(test)]
mod tests;

use core::time::Duration;

use self::disk::LocalDisk;
use self::pump::is_stream_io;
use self::replication::PeerLink;
use self::replication::congestion::Congestion;
use self::replication::protocol_switch::AheadRecord;
use self::replication::rounds::FlushRounds;
use self::replication::secondary::Secondary;
use self::replication::write_log::WriteLog;
use self::request::GuestIo;
use self::request::overlap::{LockOwner, RangeLocks, Ticket};
use self::resize::grow::Grow;
use self::resize::shrink::Shrink;
use self::resync::Resync;
use self::resync::invalidate::Invalidate;
use self::resync::missed_writes::MissedWrites;
use self::resync::primary_target::OwnResync;
use self::resync::target_snapshot::TargetSnapshot;
use self::resync::throttle::Throttle;
use self::role::authority::Authority;
use self::role::leave::Leave;
use self::role::quiesce::Quiesce;
use self::role::reports::Reports;
use self::verify::Verify;
use self::verify::repair::Repair;
use crate::types::slab::Key;
use crate::types::{
    AheadTerms, Instant, NodeId, ReplicationProtocol, ResourceId, ResyncRate, VolumeId, VolumeRow,
};

pub use disk::device_identity::OtherDevice;
pub use disk::replica_identity::KnownReplicas;
pub use input::{AdminRequest, AttachRequest, DiskReply, GuestKind, GuestRequest, Input};
pub use memory::Memory;
pub use output::{
    Action, AttachError, CloseReason, Counters, DiskCommand, Event, GuestError, GuestReply,
    HeldReason, MarkRun, MetaPage, MetaRequest, Outbox, Progress, ReplicaFacts, ReplicaMark,
    Snapshot, Suspension, UncleanEnd, VerifyEnd, VerifyReport, Waits,
};
pub use replication::handshake;
pub use request::link_use::LinkUse;
pub use resize::grow::{GrowEnd, GrowReport, Room};
pub use resize::routing::{Routed, route, spans};
pub use resync::control::{ResyncOrder, ResyncPolicy};
pub use verify::assume_clean::Equality;
pub use verify::primary::VerifyOrder;

/// What an engine is created with. Volumes, protocol, its limits and the policy for resyncs may change later, by an
/// [`AdminRequest`].
#[derive(Clone, Debug)]
pub struct EngineConfig {
    /// This node.
    pub node: NodeId,
    /// Id of the resource, which does not depend on its volumes.
    pub resource: ResourceId,
    /// Number of the first volume.
    pub volume: VolumeId,
    /// The volumes, laid end to end in one address space. Each has its own device, and one may hang while the others
    /// answer. Volumes beyond the size in the view are not served yet.
    pub row: VolumeRow,
    /// A session ends if the peer sends nothing for this long.
    pub timeout: Duration,
    /// The time after which a disk operation counts as hung (`disk/stall.rs`). `None`: there is no limit.
    pub disk_timeout: Option<Duration>,
    /// When guests' writes are answered. Under A and B the peer may lack acknowledged writes.
    pub protocol: ReplicationProtocol,
    /// How far guests may be ahead of the peer under protocol A.
    pub ahead: AheadTerms,
    /// Compare digests before every copy, even where that has gained nothing so far.
    pub checksum_first: bool,
    /// How fast resyncs may go, unless an operator orders otherwise.
    pub resync_rate: ResyncRate,
    /// The 99th percentile of guests' write latency that a resync should not exceed.
    pub guest_latency_target: Duration,
    /// Guests get errors while there is no quorum; otherwise they wait.
    pub error_without_quorum: bool,
    /// Pages of the integrity map in memory: [`Engine::MAP_PAGES_MAX`], or a few where volumes are tiny.
    pub map_pages_max: usize,
    /// Random id of this boot.
    pub boot_id: u128,
    /// Random id of this process.
    pub incarnation: u128,
}

/// The state machine of one resource on one node.
///
/// It is made of parts. Each owns its state, makes its own transitions and checks its own invariants; its methods take
/// the other parts that they read as parameters, and never call the engine. What concerns several parts, such as a
/// write or the end of a session, is a method of the engine in the folder of its subject. It can reach only that
/// folder's fields, and goes through methods for all others.
///
/// [`Self::handle`] is one turn of the loop:
/// 1. The input goes to the flow that it belongs to. A completion is routed by the purpose of its operation, a message
///    by this side's part in the session, a freed lock by its next owner.
/// 2. The steps of the pump run in a fixed order, and do what has become possible. During a mere stream of reads and
///    writes they are skipped.
/// 3. With debug assertions, the invariants are checked.
#[derive(Clone, Debug)]
pub struct Engine {
    config: EngineConfig,
    /// Time of the input being handled.
    now: Instant,
    /// Whether that input is `Input::Tick`.
    is_tick: bool,
    /// Until this time, plain reads and writes skip the *pump*, the checks that otherwise follow each input
    /// (`pump.rs`).
    calm_until: Instant,
    /// Statistics, except those of metadata writes and checksums, which `disk` keeps.
    counters: Counters,

    // request/
    /// Guests' requests, from their arrival to their answer.
    guests: GuestIo,
    /// The locks that serialise overlapping operations on the same blocks.
    locks: RangeLocks,
    /// Histograms of guests' latencies.
    waits: Box<Waits>,

    // replication/
    peer: PeerLink,
    /// The writes that the peer has yet to complete or flush.
    write_log: WriteLog,
    /// The flush round in progress, and what waits for the next one.
    rounds: FlushRounds,
    /// The writes and reads that this node carries out for its Primary.
    secondary: Secondary,
    /// How far the peer lags behind the writes that guests were answered for.
    congestion: Congestion,
    /// Whether the superblock durably says that the peer may lack acknowledged writes (protocol A).
    ahead_record: AheadRecord,

    // disk/
    disk: LocalDisk,

    // role/
    /// The role, the newest view and the lease.
    authority: Authority,
    /// Holds new requests and flushes everything before a handover.
    quiesce: Quiesce,
    /// The progress of a Leave.
    leave: Leave,
    /// What the controller was last told, so that only changes are reported.
    reports: Reports,

    // resync/
    resync: Resync,
    /// Slows resyncs down while guests' latency is too high.
    throttle: Throttle,
    /// The resync of a Primary's own disk from the peer.
    own_resync: OwnResync,
    /// The writes that a Primary's failed or detached disk has missed.
    missed: MissedWrites,
    /// An operator's order to discard this replica's data.
    invalidate: Invalidate,
    /// The request for a snapshot of this disk before a resync overwrites it.
    target_snapshot: TargetSnapshot,

    // verify/
    verify: Verify,
    repair: Repair,

    // resize/
    grow: Grow,
    shrink: Shrink,
}

impl Engine {
    /// An engine with no disk, no session and no role.
    pub fn new(config: EngineConfig) -> Self {
        Self {
            now: Instant::ZERO,
            is_tick: false,
            calm_until: Instant::ZERO,
            counters: Counters::default(),
            guests: GuestIo::default(),
            locks: RangeLocks::default(),
            waits: Box::default(),
            peer: PeerLink::new(),
            write_log: WriteLog::default(),
            rounds: FlushRounds::new(),
            secondary: Secondary::default(),
            congestion: Congestion::default(),
            ahead_record: AheadRecord::default(),
            disk: LocalDisk::new(config.row.count()),
            authority: Authority::new(config.node),
            quiesce: Quiesce::default(),
            leave: Leave::default(),
            reports: Reports::default(),
            resync: Resync::default(),
            throttle: Throttle::new(),
            own_resync: OwnResync::default(),
            missed: MissedWrites::default(),
            invalidate: Invalidate::default(),
            target_snapshot: TargetSnapshot::default(),
            verify: Verify::default(),
            repair: Repair::default(),
            grow: Grow::default(),
            shrink: Shrink::default(),
            config,
        }
    }

    /// Consumes one input and appends every resulting action, in order. `now` never goes back.
    pub fn handle(&mut self, now: Instant, input: Input, out: &mut Outbox) {
        debug_assert!(
            now >= self.now,
            "time went back from {:?} to {now:?}",
            self.now
        );
        self.now = now;
        self.is_tick = matches!(input, Input::Tick);
        let (is_plain_io, first_action) = (is_stream_io(&input), out.len());
        self.guests.note_link_use(now, &input);
        match input {
            Input::Guest(guest) => self.handle_guest(guest, out),
            Input::GuestGone(request) => self.guests.forget_guest(request, out),
            Input::DiskDone { op, result } => self.handle_disk_done(op, result, out),
            Input::MetaDone { op, result } => {
                let ended = self.handle_meta_done(op, result, out);
                self.prove_shared_flush(ended, out);
            }
            // A write to the voter store, this node's state on the root disk, has ended. Its result is ignored, since
            // the superblock holds the same record.
            Input::MarkDone { op, result: _ } => self.disk.end_mark(Key::from_u64(op.0)),
            Input::LinkUp { session, version } => self.handle_link_up(session, version, out),
            Input::Received { session, message } => self.handle_received(session, message, out),
            Input::LinkDown { session } => self.handle_link_down(session, out),
            Input::Lease { until } => self.authority.renew_lease(until),
            Input::Committed(committed) => self.committed(&committed, out),
            Input::Learned(view) => self.learned(*view, out),
            Input::Activate(activation) => self.activate(&activation, out),
            Input::StepDown => self.step_down(out),
            Input::Drain { seal } => self.drain(seal, out),
            Input::BeginAdd { view, attempt } => self.begin_add(view, attempt, out),
            Input::ProposalAborted => self.on_proposal_aborted(out),
            Input::Admin(request) => self.handle_admin(request, out),
            Input::Tick => {}
        }
        self.finish_input(is_plain_io, first_action, out);
        self.check_safety();
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
    }

    /// When `Input::Tick` is needed, if no other input comes before.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.first_due()
    }

    fn handle_admin(&mut self, request: AdminRequest, out: &mut Outbox) {
        match request {
            AdminRequest::Attach(request) => self.attach(*request, out),
            AdminRequest::Detach => self.detach(out),
            AdminRequest::Leave => self.begin_leave(out),
            AdminRequest::Connect => {
                self.peer.connect();
                self.congestion.catch_up(self.now);
            }
            AdminRequest::Interrupt => {
                self.peer.stand_alone();
                self.end_session(CloseReason::Ordered, out);
            }
            AdminRequest::Disconnect => {
                self.peer.stand_alone();
                self.say_goodbye(out);
            }
            AdminRequest::Resync(order) => self.handle_resync_order(order, out),
            AdminRequest::Verify(order) => self.handle_verify_order(order, out),
            AdminRequest::SnapshotFirst(wanted) => self.target_snapshot.set_wanted(wanted),
            AdminRequest::SnapshotDone { asked } => self.target_snapshot.on_done(asked, out),
            AdminRequest::Invalidate => self.invalidate.begin(out),
            AdminRequest::KeepData => self.invalidate.cancel(out),
            AdminRequest::GiveWay => self.disk.allow_overwrite_by_peer(self.now, out),
            AdminRequest::Measured { device, meta } => self.note_room(device, meta, out),
            AdminRequest::Grow { to, joins } => self.begin_grow(to, joins, out),
            AdminRequest::Shorten { to, view } => self.begin_shorten(to, view, out),
            AdminRequest::Volumes(row) => self.set_row(row, out),
            AdminRequest::Devices(devices) => self.disk.note_devices(&self.config, &devices),
            AdminRequest::Unmaps(places) => self.guests.set_own_unmaps(places),
            AdminRequest::ExposesOldData(exposes) => self.resync.set_exposes_old_data(exposes),
            AdminRequest::AheadTerms(terms) => self.set_ahead_terms(terms),
            AdminRequest::Protocol(protocol) => self.set_protocol(protocol, out),
            AdminRequest::SuspendIo if self.authority.is_active() => self.guests.begin_suspend(out),
            AdminRequest::SuspendIo => {}
            AdminRequest::ResumeIo => self.guests.end_suspend(&mut self.rounds, out),
            AdminRequest::Hurry(hurried) => self.congestion.hurry(&self.config, hurried),
            AdminRequest::Quiesce(order) => self.begin_quiesce(order, out),
            AdminRequest::Unquiesce(order) => self.end_quiesce(order),
        }
    }

    /// The invariants on which acknowledged writes depend and that take constant time. Every build checks them after
    /// every input: a crash leaves the activity log and the bitmap to repair the replicas, and going on may not.
    fn check_safety(&self) {
        self.authority.check_safety();
        self.guests.check_safety(self.authority.is_active());
        self.rounds.check_safety();
        // Writes that the peer has yet to complete or flush must have become marks when their session ended.
        let awaits_peer = self.awaits_peer_disk() || self.write_log.unretired_len() > 0;
        assert!(
            self.peer.session().is_some() || !awaits_peer,
            "writes of a lost session are not marked (R21)"
        );
    }

    /// Panics if a part contradicts itself or another one. Builds with debug assertions call this after every input.
    /// Not inlined, so that a count of a write's instructions can leave it out.
    #[inline(never)]
    fn check_invariants(&self) {
        let is_active = self.authority.is_active();
        self.authority.check_invariants();
        self.disk.check_invariants();
        self.peer.check_invariants();
        self.secondary.check_invariants();
        let writes = self.guests.check_invariants();
        self.write_log.check_invariants(&writes);
        self.rounds.check_invariants(&writes);
        self.congestion.check_invariants(&writes);
        self.resync.check_invariants(&self.peer);
        self.own_resync.check_invariants(is_active);
        self.verify.check_invariants(&self.peer);
        self.grow.check_invariants(is_active);
        self.locks
            .check_invariants(self.under_way() + self.verify.under_way());
        assert!(is_active || !(self.quiesce.holds_guests() || self.shrink.is_running()));
    }

    /// Releases a lock, and starts the operations that waited for it. Some of them may end at once and release
    /// more locks: a list holds what follows, so that a long chain does not exhaust the stack.
    pub(crate) fn release_lock(&mut self, ticket: Ticket, out: &mut Outbox) {
        if !self.locks.release(ticket) {
            return;
        }
        while let Some(owner) = self.locks.next_granted() {
            match owner {
                LockOwner::Write(key) => self.on_write_locked(key, out),
                LockOwner::Read(key) => self.on_read_locked(key, out),
                LockOwner::Peer(key) => self.on_peer_locked(key, out),
                LockOwner::Source(key) => self.on_source_locked(key, out),
                LockOwner::Target(key) => self.on_target_locked(key, out),
                LockOwner::OwnCopy(key) => self.on_own_copy_locked(key, out),
                LockOwner::Verify(key) => self.on_verify_locked(key, out),
                LockOwner::Digests(key) => self.on_digests_locked(key, out),
            }
        }
    }

    /// Releases several locks. Their owners must have been removed from their tables, because the operations that
    /// are started now look there.
    pub(crate) fn release_locks(
        &mut self,
        tickets: impl IntoIterator<Item = Ticket>,
        out: &mut Outbox,
    ) {
        for ticket in tickets {
            self.release_lock(ticket, out);
        }
    }
}
