//! One resource on the shard: its engine, its devices, and what is due when.

use core::time::Duration;
use std::sync::atomic::Ordering;

use replicator::engine::{Action, Counters, Input, MarkRun, Outbox, Snapshot};
use replicator::io::disk::DiskKind;
use replicator::io::{
    BackendKind, Disk, DiskQueue, IoFile, KnownExtent, MetaQueue, OpKey, OpenError, Socket, clock,
};
use replicator::protocol::Message;
use replicator::types::slab::Key;
use replicator::types::{
    BlockCount, BlockRange, ConnectionState, DataGeneration, DiskError, DiskState, Instant, OpId,
    ReplicationState, Role, View, ViewNumber, VolumeRow, time::earliest,
};

use super::api::{
    AttachFailure, AttachSetup, MigrationSide, OpenDevices, PathTraffic, ResourceSetup,
    ShardSnapshot, Traffic, VolumeSnapshot,
};
use super::engine::ReplicationEngine;
use super::one_guest::VolumeOwners;
use super::past_writes::LastRecord;
use super::resources::Watch;
use super::standing::Standings;
use super::{IDLE_PUBLISH_INTERVAL, PUBLISH_INTERVAL};
use crate::dialer::{Attempt, Dialer};

/// A resource on the shard that runs it.
pub(super) struct Resource {
    pub(super) setup: ResourceSetup,
    engine: Box<dyn ReplicationEngine>,
    lease_seen: u64,
    /// The lease in [`ResourceSetup::lease`] was granted before the machine slept and does not count.
    lease_void: bool,
    /// Only processes that started later are passed on to the Primary. Time since boot of the latest of these: this
    /// daemon started, this node ceased to be Primary, it learned of a view with another data generation or with
    /// lost writes.
    forwards_since: Duration,
    /// The engine was Primary after its last input.
    was_primary: bool,
    /// Newest known view that may lack acknowledged writes or belongs to another data generation.
    lossy_view: ViewNumber,
    pub(super) owners: VolumeOwners,
    /// Data generation of the last view learned from others.
    lineage: Option<DataGeneration>,
    /// The resource was removed; it stays only until its last disk operation has ended.
    pub(super) removing: bool,

    pub(super) disk: Option<DiskQueue>,
    pub(super) meta: Option<MetaQueue>,
    /// The engine has released its devices; they are closed after the last operation on them.
    letting_go: bool,
    /// Which record of its metadata is valid once the replica has ended.
    pub(super) last_record: LastRecord,
    pub(super) attaching: Option<Attaching>,
    pub(super) attach_error: Option<AttachFailure>,
    /// Guests' traffic by volume, if the resource has or had several; the engine counts that of a single volume.
    pub(super) traffic: Vec<Traffic>,
    /// Place of the volume whose disk failed.
    pub(super) failed_place: Option<usize>,
    /// Why that disk, or a single one, failed.
    pub(super) disk_failure: Option<DiskError>,
    /// Failed disk operations that the engine has not heard of yet, each with the place of its volume; bounded by
    /// the engine's operations in flight.
    pub(super) errors: Vec<(OpId, usize)>,
    /// Place of the volume whose error the current input reports.
    pub(super) blamed: Option<usize>,

    pub(super) listener: Option<Socket>,
    pub(super) clients: Standings,
    /// Id of the only process that may attach; `None`: any.
    pub(super) reserved: Option<i32>,
    /// Which end of a live migration of its guest this node is, while there is one.
    pub(super) migration: Option<MigrationSide>,
    /// This daemon made the socket and removes its path together with the resource.
    pub(super) own_listener: bool,
    pub(super) accept: Accept,

    pub(super) link: Option<Key>,
    pub(super) dial: Dial,
    /// Bytes sent and received, by path.
    by_path: Vec<PathTraffic>,

    /// The engine's state at the last publication.
    state: Snapshot,
    state_changed: bool,
    touched: Touched,
    /// What [`Resources`](super::resources::Resources) keeps with each resource.
    pub(super) watch: Watch,
    published: Option<ShardSnapshot>,
    publish_next: Instant,
}

/// What was handled since the last publication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Touched {
    No,
    /// Only pings and lease renewals: nothing in the snapshot changes but the time of the last ping.
    Idly,
    Yes,
}

/// An attach whose devices are being opened, or are in use and will be tried again.
pub(super) struct Attaching {
    pub(super) setup: AttachSetup,
    /// Number of this attach; devices opened for another one are not used.
    pub(super) order: u64,
    /// Why the last try failed; `None` before the first failure, which alone is logged.
    pub(super) refused: Option<OpenError>,
    pub(super) retry_at: Instant,
    pub(super) give_up_at: Instant,
}

/// State of accepting on the NBD socket; at most one accept is in flight.
pub(super) enum Accept {
    /// No accept is in flight.
    Idle,
    InFlight(OpKey),
    /// Accepting failed, usually for lack of file descriptors, and is tried again at this time.
    PausedUntil(Instant),
    /// The daemon was restarted: clients wait in the socket until this node serves again, at most until this time.
    UntilPrimary(Instant),
}

/// Attempts to reach the peer.
pub(super) struct Dial {
    /// Whether this node dials; the other one listens.
    pub(super) enabled: bool,
    pub(super) dialer: Dialer,
    /// The connection that is being set up, or that probes a path.
    pub(super) attempt: Option<Key>,
}

/// What is due for a resource now.
#[derive(Clone, Copy, Debug)]
pub(super) struct Duties {
    pub(super) tick: bool,
    pub(super) attach: bool,
    pub(super) dial: bool,
    pub(super) accept: bool,
}

impl Resource {
    pub(super) fn new(
        setup: ResourceSetup,
        engine: Box<dyn ReplicationEngine>,
        dial: Dial,
        now: Instant,
    ) -> Self {
        let state = engine.snapshot();
        let owners = VolumeOwners::restored(&setup.nbd_socket);
        let traffic = match setup.row.is_several() {
            true => vec![Traffic::default(); setup.row.count()],
            false => Vec::new(),
        };
        Self {
            setup,
            traffic,
            engine,
            lease_seen: 0,
            lease_void: false,
            forwards_since: clock::since_boot(),
            was_primary: false,
            lossy_view: ViewNumber::NONE,
            owners,
            lineage: None,
            removing: false,
            disk: None,
            meta: None,
            letting_go: false,
            last_record: LastRecord::default(),
            attaching: None,
            attach_error: None,
            failed_place: None,
            disk_failure: None,
            errors: Vec::new(),
            blamed: None,
            listener: None,
            clients: Standings::default(),
            reserved: None,
            migration: None,
            own_listener: true,
            accept: Accept::Idle,
            link: None,
            dial,
            by_path: Vec::new(),
            state,
            state_changed: true,
            touched: Touched::Yes,
            watch: Watch::default(),
            published: None,
            publish_next: now,
        }
    }

    pub(super) fn handle(&mut self, now: Instant, input: Input, out: &mut Outbox) {
        self.blamed = None;
        if let Input::DiskDone { op, result: Err(_) } = &input
            && let Some(nr) = self.errors.iter().position(|(failed, _)| failed == op)
        {
            self.blamed = Some(self.errors.swap_remove(nr).1);
        }
        let (is_tick, is_beat) = (matches!(input, Input::Tick), is_beat(&input));
        self.engine.handle(now, input, out);
        // A tick that sends nothing may still have changed any part of the state.
        let may_be_idle = is_beat || is_tick && !out.is_empty();
        let is_idle = may_be_idle && out.iter().all(is_ping);
        self.touched = match is_idle && self.engine.held() == self.state.held {
            true => self.touched.max(Touched::Idly),
            false => Touched::Yes,
        };
        let is_primary = self.role() == Role::Primary;
        if std::mem::replace(&mut self.was_primary, is_primary) && !is_primary {
            self.forwards_since = clock::since_boot();
        }
    }

    /// Notes a view in which this node is not the Primary. Returns whether processes that write through this node
    /// must be restarted because of it.
    pub(super) fn note_view(&mut self, view: &View) -> bool {
        // Another data generation may mean another resource under the same name; these processes know the old one.
        let known = self.lineage.replace(view.data_generation);
        let is_other = known.is_some_and(|known| known != view.data_generation);
        if !(view.lossy || is_other) || view.number <= self.lossy_view {
            return false;
        }
        let before = std::mem::replace(&mut self.lossy_view, view.number);
        self.forwards_since = clock::since_boot();
        if is_other || !only_inherits_loss(view, before) {
            self.owners.note_loss_elsewhere();
        }
        true
    }

    /// Whether a process that started at `began` may write through this node while it does not serve itself. An
    /// older one may be a guest that was started again elsewhere when this node was superseded, or one that takes
    /// lost writes for durable (R17): it must be restarted first.
    pub(super) fn may_forward(&self, began: Duration) -> bool {
        began > self.forwards_since
    }

    /// Whether the engine can take over this row of volumes now.
    pub(super) fn offered_blocks(&self) -> BlockCount {
        self.engine.offered_blocks()
    }

    pub(super) fn may_take_row(&self, row: &VolumeRow) -> bool {
        self.engine.may_take_row(row)
    }

    /// Replaces the row of volumes: some were added at the end, or some that had not joined yet were removed.
    pub(super) fn set_row(&mut self, row: VolumeRow) {
        if self.traffic.is_empty() {
            // The engine counted the traffic of the only volume so far.
            let Counters {
                reads,
                read_bytes,
                writes,
                written_bytes,
                flushes,
                discarded_bytes,
                ..
            } = self.snapshot().counters;
            self.traffic.push(Traffic {
                reads,
                read_bytes,
                writes,
                written_bytes,
                flushes,
                discarded_bytes,
            });
        }
        self.traffic.resize(row.count(), Traffic::default());
        self.failed_place.take_if(|place| *place >= row.count());
        self.setup.row = row;
        self.note_change();
    }

    /// Notes that the engine's state may differ from the published one.
    pub(super) fn note_change(&mut self) {
        self.touched = Touched::Yes;
        self.state_changed = true;
    }

    /// Notes that the clients may differ from the published list.
    pub(super) fn note_clients(&mut self) {
        if self.clients.has_changed() {
            self.touched = Touched::Yes;
        }
        self.state_changed |= self.clients.is_due();
    }

    /// Whether the published list of clients must be rebuilt now.
    pub(super) fn is_list_due(&self, now: Instant) -> bool {
        self.clients.has_changed() && (self.clients.is_due() || self.publish_next <= now)
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        self.engine.snapshot()
    }

    pub(super) fn role(&self) -> Role {
        self.engine.role()
    }

    /// Bytes of write payloads held by `suspend-io`.
    pub(super) fn suspended_bytes(&self) -> usize {
        self.engine.suspended_bytes()
    }

    /// The view number to label frames with: the newest one that the engine knew at the last publication.
    pub(super) fn view(&self) -> ViewNumber {
        self.state.view
    }

    pub(super) fn lease_changed(&self) -> bool {
        let stored = self.setup.lease.load(Ordering::Acquire);
        stored != self.lease_seen && (!self.lease_void || stored == 0)
    }

    /// Makes the stored lease count as new. An engine forgets its lease when it is activated, but the stored one
    /// may have been granted for this very activation and have arrived first.
    pub(super) fn give_lease_again(&mut self) {
        if !self.lease_void {
            self.lease_seen = 0;
        }
    }

    /// Ignores all leases until the controller thread has noticed the suspension, too, and stores a zero. Before
    /// that it may still store leases from before the suspension.
    pub(super) fn void_lease(&mut self) {
        self.lease_seen = self.setup.lease.load(Ordering::Acquire);
        self.lease_void = self.lease_seen != 0;
    }

    pub(super) fn take_lease(&mut self) -> Instant {
        self.lease_seen = self.setup.lease.load(Ordering::Acquire);
        self.lease_void = false;
        Instant(self.lease_seen)
    }

    /// The lease that the engine has. Given to it again, it only tells the engine the time.
    pub(super) fn lease_in_force(&self) -> Instant {
        match self.lease_void {
            true => Instant::ZERO,
            false => Instant(self.lease_seen),
        }
    }

    /// The disk queue for new operations; `None` once the engine has released the device.
    pub(super) fn disk_in_use(&mut self) -> Option<&mut DiskQueue> {
        self.disk.as_mut().filter(|_| !self.letting_go)
    }

    /// Like [`Self::disk_in_use`], for the metadata area.
    pub(super) fn meta_in_use(&mut self) -> Option<&mut MetaQueue> {
        self.meta.as_mut().filter(|_| !self.letting_go)
    }

    /// Whether zeroing is faster than writing on the volume at `place`, both here and on the peer.
    pub(super) fn zeroes_are_fast(&self, place: usize, may_unmap: bool) -> bool {
        let disk = self.disk.as_ref().filter(|_| !self.letting_go);
        self.engine.peer_unmaps(place)
            && disk.is_some_and(|queue| queue.zeroes_are_fast(place, may_unmap))
    }

    /// Whether guests may be told where the disk has holes. With an integrity map they must read there, too: a hole may
    /// be a write that the disk has lost.
    fn believes_holes(&self) -> bool {
        self.engine.reads_are_local() && !self.engine.checks_integrity()
    }

    /// The file that guests of the volume at `place` read now; `None` if that is no file, or on the peer.
    pub(super) fn file_of_guests(&self, place: usize) -> Option<&IoFile> {
        let disk = self.disk.as_ref().filter(|_| !self.letting_go)?;
        let disk = disk.disk(place)?;
        let knows_holes = disk.kind() == DiskKind::File && self.believes_holes();
        knows_holes.then(|| disk.file())
    }

    /// Extents known to be zero on the block device that guests of the volume at `place` read now; empty if that is
    /// no block device, or on the peer. Offset and length are within the volume.
    pub(super) fn known_extents(
        &self,
        place: usize,
        (offset, len): (u64, u64),
        count_max: usize,
    ) -> Vec<KnownExtent> {
        let queue = self.disk.as_ref().filter(|_| !self.letting_go);
        let queue = queue.filter(|_| self.believes_holes());
        queue.map_or_else(Vec::new, |queue| {
            queue.known_extents(place, offset, len, count_max)
        })
    }

    pub(super) fn marks(&self, range: BlockRange, count_max: usize) -> Option<Vec<MarkRun>> {
        self.engine.marks(range, count_max)
    }

    fn volumes(&self, total: BlockCount) -> Vec<VolumeSnapshot> {
        let row = &self.setup.row;
        if self.traffic.is_empty() {
            return Vec::new();
        }
        (0..row.count())
            .map(|place| {
                let blocks = row.blocks(place, total);
                VolumeSnapshot {
                    start: blocks.start(),
                    size_blocks: blocks.count().0,
                    marked_blocks: self.engine.marked_blocks(blocks).0,
                    traffic: self.traffic.get(place).copied().unwrap_or_default(),
                }
            })
            .collect()
    }

    pub(super) fn is_letting_go(&self) -> bool {
        self.letting_go
    }

    /// Releases the devices. They stay open and locked until no operation can land on them any more (R14); only
    /// then has the engine got all its completions.
    pub(super) fn let_go(&mut self) {
        self.letting_go = true;
        self.close_when_idle();
    }

    pub(super) fn close_when_idle(&mut self) {
        if self.letting_go && self.operations_in_flight() == 0 {
            self.letting_go = false;
            if let Some(disks) = self.disk.take() {
                let socket = &self.setup.nbd_socket;
                self.last_record.keep(socket, disks.disks());
            }
            self.meta = None;
            self.note_change();
        }
    }

    /// Operations that may still land on its devices (R14).
    pub(super) fn operations_in_flight(&self) -> usize {
        self.disk.as_ref().map_or(0, DiskQueue::in_flight)
            + self.meta.as_ref().map_or(0, MetaQueue::in_flight)
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        if self.removing {
            return None;
        }
        let attach = self.attaching.as_ref().map(|attaching| attaching.retry_at);
        let dial = self.next_dial().map(|(at, _)| at);
        let accept = match self.accept {
            Accept::PausedUntil(until) | Accept::UntilPrimary(until) => Some(until),
            Accept::Idle | Accept::InFlight(_) => None,
        };
        [attach, dial, accept, self.publish_at()]
            .into_iter()
            .fold(self.engine.next_deadline(), earliest)
    }

    /// When the snapshot will be published if nothing else changes.
    fn publish_at(&self) -> Option<Instant> {
        match self.touched {
            Touched::No => None,
            Touched::Idly => Some(self.publish_next.rounded_up(IDLE_PUBLISH_INTERVAL)),
            Touched::Yes => Some(self.publish_next),
        }
    }

    pub(super) fn duties(&self, now: Instant) -> Option<Duties> {
        let due = |deadline: Option<Instant>| deadline.is_some_and(|deadline| deadline <= now);
        (!self.removing).then(|| Duties {
            tick: due(self.engine.next_deadline()),
            attach: due(self.attaching.as_ref().map(|attaching| attaching.retry_at)),
            dial: self.due_dial(now).is_some(),
            accept: matches!(
                self.accept,
                Accept::PausedUntil(until) | Accept::UntilPrimary(until) if until <= now
            ),
        })
    }

    /// Whether clients wait in the socket for this node to serve again, right after a restart.
    pub(super) fn is_awaited(&self) -> bool {
        !self.removing && matches!(self.accept, Accept::UntilPrimary(_))
    }

    /// Whether the engine wants a session with the peer.
    pub(super) fn wants_link(&self) -> bool {
        !self.removing && self.state.connection != ConnectionState::StandAlone
    }

    /// What to dial next and when: for lack of a connection, or to move to a better path.
    fn next_dial(&self) -> Option<(Instant, Attempt)> {
        if !self.dial.enabled || !self.wants_link() || self.dial.attempt.is_some() {
            return None;
        }
        // A better path is not worth a new session, if that would end a verify, or would have to resync what a lagging
        // peer lacks.
        let stays = self.link.is_some() && (self.verifies() || self.state.lag_bytes > 0);
        self.dial.dialer.next_attempt().filter(|_| !stays)
    }

    fn verifies(&self) -> bool {
        matches!(
            self.state.replication,
            ReplicationState::VerifyS | ReplicationState::VerifyT
        )
    }

    /// Traffic counters of a path.
    pub(super) fn path_traffic(&mut self, path: usize) -> &mut PathTraffic {
        if self.by_path.len() <= path {
            self.by_path.resize(path + 1, PathTraffic::default());
        }
        &mut self.by_path[path]
    }

    /// Notes that the connection by `path` is established.
    pub(super) fn begin_path(&mut self, path: usize, now: Instant) {
        self.dial.attempt = None;
        self.dial.dialer.note_up(path, now);
        self.note_change();
    }

    pub(super) fn due_dial(&self, now: Instant) -> Option<Attempt> {
        let (at, attempt) = self.next_dial()?;
        (at <= now).then_some(attempt)
    }

    pub(super) fn is_publication_due(&self, now: Instant) -> bool {
        let due = self.publish_at().is_some_and(|at| at <= now);
        !self.removing && (self.state_changed || due)
    }

    /// The snapshot to publish; `None` if nothing has changed since the last one.
    pub(super) fn next_publication(
        &mut self,
        now: Instant,
        of_loop: BackendKind,
    ) -> Option<ShardSnapshot> {
        self.touched = match self.clients.has_changed() {
            true => Touched::Yes,
            false => Touched::No,
        };
        self.state_changed = false;
        // All busy resources publish at the same time, since each publication wakes the threads that wait for news.
        self.publish_next = Instant(now.0 + 1).rounded_up(PUBLISH_INTERVAL);
        self.state = self.engine.snapshot();
        let mut engine = self.state.clone();
        if self.attaching.is_some() && engine.disk == DiskState::Diskless {
            engine.disk = DiskState::Attaching;
        }
        let volumes = self.volumes(BlockCount(engine.size_blocks.unwrap_or(0)));
        let disks = self.disk.as_ref().filter(|_| !self.letting_go);
        let is_given_up = self.letting_go || engine.disk == DiskState::Failed;
        let snapshot = ShardSnapshot {
            engine,
            at: now,
            nbd_clients: self.clients.list(),
            io_backend: disks
                .and_then(|queue| queue.disk(0))
                .map(|disk| disk.backend(of_loop).word()),
            attach_error: self.attach_error.clone(),
            volumes,
            failed_place: self.failed_place,
            disk_failure: self.disk_failure,
            unfinished: is_given_up && self.operations_in_flight() > 0,
            path: self.dial.dialer.path(),
            path_faults: (0..self.dial.dialer.path().unwrap_or(0))
                .map(|nr| self.dial.dialer.fault(nr, now))
                .collect(),
            by_path: self.by_path.clone(),
            nbd_returns: self.clients.returns(),
            devices: disks
                .zip(self.meta.as_ref())
                .map(|(disks, meta)| OpenDevices {
                    disks: disks.disks().map(Disk::number).collect(),
                    meta: meta.disk().number(),
                }),
        };
        let differs = self.published.as_ref().is_none_or(|published| {
            published
                != &ShardSnapshot {
                    at: published.at,
                    ..snapshot.clone()
                }
        });
        if differs {
            self.published = Some(snapshot.clone());
        }
        differs.then_some(snapshot)
    }
}

/// Whether an idle pair gets such inputs all the time: they only renew what is known.
fn is_beat(input: &Input) -> bool {
    match input {
        Input::Lease { until } => *until > Instant::ZERO,
        Input::Received { message, .. } => matches!(message, Message::Ping | Message::Pong),
        _ => false,
    }
}

fn is_ping(action: &Action) -> bool {
    matches!(
        action,
        Action::Send {
            message: Message::Ping | Message::Pong,
            ..
        }
    )
}

/// Whether `view` is lossy only because the view `before` was: it follows that one, and no node began to serve by it.
fn only_inherits_loss(view: &View, before: ViewNumber) -> bool {
    use replicator::types::ViewCause::{Claimed, Forced, Recovered, TookOver};
    view.number == before.next() && !matches!(view.cause, Recovered | TookOver | Claimed | Forced)
}
