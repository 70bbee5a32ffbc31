//! Machines and the processes on them.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};

use replicator::engine::{AdminRequest, Engine, Input as EngineInput};
use replicator::protocol::Encoded;
use replicator::types::{
    DataGeneration, Instant, NodeId, OpId, ReplicaId, ReplicationProtocol, RequestId, SessionId,
    VolumeRow, VoterId,
};
use twinblk_quorum::controller::{
    Command, Controller, Input as ControllerInput, OrderId, VoterRecord,
};

use crate::checkers::fence::Fence;
use crate::checkers::quorum::Bond;
use crate::checkers::whole::LastCopy;
use crate::clock::{MILLIS, NodeClock, SECS, SimTime};
use crate::disk::Device;
use crate::draws::Whose;
use crate::plan::Plan;
use crate::rng::{Rng, Stream};
use crate::store::Store;

use super::backups::ToldAge;
use super::clients::Asked;
use super::disks::{Broken, Job, MetaJob, Pieces};
use super::exchange::Disks;
use super::losses::LostCache;
use super::watch::Metadata;
use super::{Event, World, frames};

/// Something that arrives at a process.
#[derive(Debug)]
#[allow(
    clippy::large_enum_variant,
    reason = "boxed as a whole, with its event"
)]
pub(super) enum Arrival {
    /// A datagram for the controller.
    Datagram { path: u8, bytes: Vec<u8> },
    /// From the engine's thread, the store's thread or an operator.
    Controller(Box<ControllerInput>),
    /// From the controller's thread, the disks or an operator.
    Engine(EngineInput),
    /// A guest's request.
    Guest { request: RequestId, asked: Asked },
    /// The bytes of an NBD client, up to this place in its stream.
    NbdBytes { socket: u64, upto: usize },
    /// An NBD client has hung up.
    NbdEnd { socket: u64 },
    /// A connection is up.
    LinkUp(SessionId),
    /// A frame arrived.
    Frame { session: SessionId, frame: Encoded },
    /// A connection ended.
    LinkDown { session: SessionId },
    /// A deadline of the controller.
    ControllerTick,
    /// A deadline of the engine.
    EngineTick,
    /// The lease changed: look at it.
    Wake,
    /// No operation of an earlier process may land any more: attach.
    AttachNow,
}

impl Arrival {
    pub(super) fn code(&self) -> u64 {
        match self {
            Self::Datagram { bytes, .. } => 1 | (bytes.len() as u64) << 16,
            Self::Controller(_) => 2,
            Self::Engine(_) => 3,
            Self::Guest { request, .. } => 4 | request.0 << 16,
            Self::NbdBytes { upto, .. } => 0x20 | (*upto as u64) << 16,
            Self::NbdEnd { socket } => 0x21 | socket << 16,
            Self::LinkUp(session) => 5 | session.0 << 16,
            Self::Frame { frame, .. } => 6 | (frames::len(frame) as u64) << 16,
            Self::LinkDown { .. } => 7,
            Self::ControllerTick => 8,
            Self::EngineTick => 9,
            Self::Wake => 10,
            Self::AttachNow => 11,
        }
    }
}

/// What the voter store keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StoreKey {
    /// The controller's record of the resource.
    Record,
}

/// A machine with its disks, and the process on it, if any.
pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) voter: VoterId,
    pub(super) replica: ReplicaId,
    /// The protocol in its file.
    pub(super) protocol: ReplicationProtocol,
    /// The volumes in its file.
    pub(super) row: VolumeRow,
    /// The volumes for which it has a disk.
    pub(super) disks: VolumeRow,
    pub(super) clock: NodeClock,
    rate_ppm: i64,
    pub(super) boot_id: u128,
    boots: u64,
    /// The machine has power.
    pub(super) powered: bool,
    /// Number of faults that keep the power off.
    pub(super) unpowered: u32,
    /// It may have lost writes in a power cut or with its process, and was not found complete since.
    pub(super) tainted: bool,
    /// After a power cut a later write may be there without an earlier one.
    pub(super) disordered: bool,
    /// A disk lost its cache in a flush that failed, and no node has served since.
    pub(super) lost_cache: Option<LostCache>,
    /// It was a resync's target when last looked at.
    pub(super) is_target: bool,
    /// Its suspension of writes was settled when last looked at.
    pub(super) is_settled: bool,
    /// Data generation of its replica when it last connected to its peer.
    pub(super) lineage: Option<DataGeneration>,
    /// Number of faults that hold the process down.
    pub(super) held_down: u32,
    /// Number of faults during which a process that starts finds no disk.
    pub(super) disk_away: u32,
    /// Number of faults that drop datagrams from and to it.
    pub(super) muted: u32,
    /// Added to the delay of datagrams to it, in nanoseconds.
    pub(super) heard_late: u64,
    /// Number of faults that pause the process.
    pub(super) paused: u32,
    pub(super) inbox: VecDeque<Arrival>,
    pub(super) data: Device,
    pub(super) meta: Device,
    /// The metadata as they were last read, and the number of changes to the device by then.
    pub(super) metadata: RefCell<Option<(u64, Metadata)>>,
    pub(super) store: Store<StoreKey, VoterRecord>,
    pub(super) store_waiters: VecDeque<OpId>,
    pub(super) store_free_at: SimTime,
    /// Disk operations not over, of this process and earlier ones.
    pub(super) jobs: BTreeMap<u64, Job>,
    pub(super) job_count: u64,
    /// For each block the number of the last job that wrote it; 0: none did.
    pub(super) last_jobs: Vec<u64>,
    /// Commands that concern several disks.
    pub(super) in_pieces: BTreeMap<OpId, Pieces>,
    pub(super) meta_queue: VecDeque<MetaJob>,
    pub(super) broken: Broken,
    pub(super) exchanged: Disks,
    /// Faults that wait for the next view, or for the next one that makes the resource larger.
    pub(super) doomed: Vec<(usize, bool)>,
    /// Number of the process; events for another one are ignored.
    pub(super) life: u32,
    /// How many processes were started.
    pub(super) starts: u32,
    pub(super) process: Option<Process>,
    /// When the last process ended.
    pub(super) down_since: SimTime,
    /// Number of ticks in a row after which a deadline had already passed.
    pub(super) overdue: u32,
}

/// A running daemon.
pub(super) struct Process {
    pub(super) controller: Controller,
    pub(super) controller_tick: Option<SimTime>,
    /// The arbitrator has none.
    pub(super) engine: Option<EngineSide>,
    /// The queues between the two threads keep order.
    pub(super) to_engine_at: SimTime,
    pub(super) to_controller_at: SimTime,
    pub(super) orders: u64,
    /// The orders that were not answered yet.
    pub(super) given: BTreeMap<OrderId, Command>,
    /// The age of its replica's metadata, on its way to the voter store.
    pub(super) told: Option<ToldAge>,
}

/// The engine's thread.
pub(super) struct EngineSide {
    pub(super) engine: Engine,
    pub(super) tick: Option<SimTime>,
    /// Written by the controller, read at every turn.
    pub(super) lease: Instant,
    pub(super) lease_seen: Instant,
    pub(super) bond: Bond,
    pub(super) last_copy: LastCopy,
    pub(super) fence: Fence,
    /// The view it is activated in, as handed to it.
    pub(super) activated: Option<replicator::types::ViewNumber>,
    pub(super) serving: bool,
    /// Requests not answered.
    pub(super) asked: BTreeMap<RequestId, Asked>,
    /// The most that there ever were.
    pub(super) asked_most: usize,
    /// Sessions this process has open.
    pub(super) sessions: Vec<SessionId>,
    pub(super) dial_backoff: u64,
    pub(super) dialling: super::dialling::Dialling,
    pub(super) returns: super::reattach::Returns,
    pub(super) attach_wanted: bool,
    /// The resource went down in this process, and its disk was not attached again.
    pub(super) has_left: bool,
    pub(super) attach_failed: Option<String>,
    /// Its voter store knew of no view when it was attached.
    pub(super) attached_blindly: bool,
    /// The newest view of its voter store then had a volume whose disk its file had released.
    pub(super) attached_without_disk: bool,
    /// It took the disk for another one, or for an older state.
    pub(super) is_doubted: bool,
}

/// First and longest pause between two attempts to connect.
const DIAL_BACKOFF_MIN: u64 = 50 * MILLIS;
const DIAL_BACKOFF_MAX: u64 = SECS;

impl EngineSide {
    fn new(engine: Engine, fence: Fence) -> Self {
        Self {
            engine,
            tick: None,
            lease: Instant::ZERO,
            lease_seen: Instant::ZERO,
            bond: Bond::default(),
            last_copy: LastCopy::default(),
            fence,
            activated: None,
            serving: false,
            asked: BTreeMap::new(),
            asked_most: 0,
            sessions: Vec::new(),
            dial_backoff: DIAL_BACKOFF_MIN,
            dialling: super::dialling::Dialling::default(),
            returns: Default::default(),
            attach_wanted: false,
            has_left: false,
            attach_failed: None,
            attached_blindly: false,
            attached_without_disk: false,
            is_doubted: false,
        }
    }

    pub(super) fn next_backoff(&mut self) -> u64 {
        let backoff = self.dial_backoff;
        self.dial_backoff = (backoff * 2).min(DIAL_BACKOFF_MAX);
        backoff
    }

    pub(super) fn reset_backoff(&mut self) {
        self.dial_backoff = DIAL_BACKOFF_MIN;
    }
}

pub(super) fn random_id(plan: &Plan, node: NodeId, nr: u64) -> u128 {
    Rng::keyed(plan.seed, Stream::Identity, nr * 4 + u64::from(node.raw())).next_id()
}

impl Node {
    pub(super) fn new(id: NodeId, plan: &Plan) -> Self {
        let rate_ppm = plan.options.rate_ppm[id.index()];
        let mut node = Self {
            id,
            voter: VoterId(random_id(plan, id, 1)),
            replica: ReplicaId(random_id(plan, id, 2)),
            protocol: plan.options.protocol,
            row: plan.options.row.clone(),
            disks: plan
                .options
                .joined
                .as_ref()
                .unwrap_or(&plan.options.row)
                .clone(),
            clock: NodeClock::new(SimTime(0), 0, rate_ppm),
            rate_ppm,
            boot_id: 0,
            boots: 0,
            powered: true,
            unpowered: 0,
            tainted: false,
            disordered: false,
            lost_cache: None,
            is_target: false,
            is_settled: false,
            lineage: None,
            held_down: 0,
            disk_away: 0,
            muted: 0,
            heard_late: 0,
            paused: 0,
            inbox: VecDeque::new(),
            data: Device::new(),
            meta: Device::tearing(plan.options.tears_at),
            metadata: RefCell::default(),
            store: Store::default(),
            store_waiters: VecDeque::new(),
            store_free_at: SimTime(0),
            jobs: BTreeMap::new(),
            job_count: 0,
            last_jobs: Vec::new(),
            in_pieces: BTreeMap::new(),
            meta_queue: VecDeque::new(),
            broken: Broken::default(),
            exchanged: Disks::default(),
            doomed: Vec::new(),
            life: 0,
            starts: 0,
            process: None,
            down_since: SimTime(0),
            overdue: 0,
        };
        node.boot(SimTime(0), plan);
        node
    }

    /// The machine gets power: a new boot id and a clock that starts anywhere.
    pub(super) fn boot(&mut self, now: SimTime, plan: &Plan) {
        self.boots += 1;
        self.powered = true;
        self.lost_cache = self.lost_cache.and_then(LostCache::after_boot);
        self.boot_id = random_id(plan, self.id, 16 + self.boots);
        let base = Rng::keyed(plan.seed, Stream::Identity, 8 + u64::from(self.id.raw()))
            .below(1000 * SECS);
        self.clock = NodeClock::new(now, base + SECS, self.rate_ppm);
    }

    pub(super) fn engine_side(&mut self) -> Option<&mut EngineSide> {
        self.process.as_mut()?.engine.as_mut()
    }

    /// The durable record of the resource, if there is one.
    pub(super) fn record(&self) -> VoterRecord {
        self.store
            .durable()
            .get(&StoreKey::Record)
            .copied()
            .unwrap_or_default()
    }

    pub(super) fn has_session(&self, session: SessionId) -> bool {
        let side = self
            .process
            .as_ref()
            .and_then(|process| process.engine.as_ref());
        side.is_some_and(|side| side.sessions.contains(&session))
    }

    pub(super) fn engine(&self) -> Option<&Engine> {
        Some(&self.process.as_ref()?.engine.as_ref()?.engine)
    }
}

impl World {
    pub(super) fn node(&mut self, node: NodeId) -> &mut Node {
        &mut self.nodes[node.index()]
    }

    pub(super) fn local_now(&self, node: NodeId) -> Instant {
        self.nodes[node.index()].clock.read(self.now)
    }

    /// Something arrives at a process: now, or when it is no longer paused.
    pub(super) fn arrive(&mut self, node: NodeId, life: u32, what: Arrival) {
        let target = self.node(node);
        if target.life != life || target.process.is_none() {
            return;
        }
        if target.paused > 0 {
            target.inbox.push_back(what);
            return;
        }
        self.deliver(node, what);
    }

    fn deliver(&mut self, node: NodeId, what: Arrival) {
        match what {
            Arrival::Datagram { path, bytes } => self.on_datagram(node, path, &bytes),
            Arrival::Controller(input) => self.step_controller(node, *input),
            Arrival::Engine(input) => self.step_engine(node, input),
            Arrival::Guest { request, asked } => self.on_guest(node, request, asked),
            Arrival::NbdBytes { socket, upto } => self.on_nbd_bytes(socket, upto),
            Arrival::NbdEnd { socket } => self.on_nbd_end(socket),
            Arrival::LinkUp(session) => self.on_link_up(node, session),
            Arrival::Frame { session, frame } => self.on_frame(node, session, frame),
            Arrival::LinkDown { session } => self.on_link_down(node, session),
            Arrival::ControllerTick => self.on_controller_tick(node),
            Arrival::EngineTick | Arrival::Wake => self.on_engine_tick(node),
            Arrival::AttachNow => self.attach(node),
        }
    }

    /// Puts an arrival at the living process of `node` on the agenda.
    pub(super) fn send_to(&mut self, node: NodeId, after: u64, what: Arrival) {
        let life = self.node(node).life;
        self.schedule(after, Event::Arrive { node, life, what });
    }

    /// Sends an input through the queue from the controller's thread to the engine's.
    pub(super) fn tell_engine(&mut self, node: NodeId, input: EngineInput) {
        let delay = self.draw(
            Whose::Node(node),
            Stream::Thread,
            self.plan.options.thread_delay,
        );
        let earliest = self.now.plus(delay);
        let life = self.node(node).life;
        let Some(process) = &mut self.node(node).process else {
            return;
        };
        process.to_engine_at = process.to_engine_at.max(earliest);
        let at = process.to_engine_at;
        let what = Arrival::Engine(input);
        self.schedule_at(at, Event::Arrive { node, life, what });
    }

    /// Sends an input through the queue from the engine's thread to the controller's.
    pub(super) fn tell_controller(&mut self, node: NodeId, input: ControllerInput) {
        let delay = self.draw(
            Whose::Node(node),
            Stream::Thread,
            self.plan.options.thread_delay,
        );
        let earliest = self.now.plus(delay);
        let life = self.node(node).life;
        let Some(process) = &mut self.node(node).process else {
            return;
        };
        process.to_controller_at = process.to_controller_at.max(earliest);
        let at = process.to_controller_at;
        let what = Arrival::Controller(Box::new(input));
        self.schedule_at(at, Event::Arrive { node, life, what });
    }

    /// The daemon starts.
    pub(super) fn start(&mut self, node: NodeId) {
        let target = self.node(node);
        if !target.powered || target.held_down > 0 || target.process.is_some() {
            return;
        }
        target.life += 1;
        target.starts += 1;
        target.inbox.clear();
        let life = target.life;
        let record = target.store.durable().get(&StoreKey::Record).copied();
        target.store_free_at = SimTime(0);
        self.datagrams.note_start(node);
        self.patience.note_start(node, self.now);
        let fence = Fence::new(self.node(node).record().seal);
        let controller = self.new_controller(node, record);
        let controller = controller.speaking(self.datagrams.speaks(node));
        let engine = node
            .is_data()
            .then(|| EngineSide::new(self.new_engine(node), fence));
        let now = self.now;
        self.node(node).process = Some(Process {
            controller,
            controller_tick: None,
            engine,
            to_engine_at: now,
            to_controller_at: now,
            orders: 0,
            given: BTreeMap::new(),
            told: None,
        });
        self.forget_places(node);
        self.start_on_stage(node);
        self.trace
            .say(now, || format!("{node:?} starts, life {life}"));
        self.step_controller(node, ControllerInput::Tick);
        if node.is_data() {
            self.step_engine(node, EngineInput::Admin(AdminRequest::Connect));
            if self.plan.options.snapshots {
                self.step_engine(node, EngineInput::Admin(AdminRequest::SnapshotFirst(true)));
            }
            self.want_attach(node);
            if node == NodeId::B {
                self.schedule(0, Event::Dial { life });
            }
        }
    }

    /// SIGKILL: the process is gone, the machine's caches and what the kernel has are not.
    pub(super) fn kill(&mut self, node: NodeId) {
        if self.node(node).process.is_none() {
            return;
        }
        self.watch_crash(node, "before a kill");
        self.trace.say(self.now, || format!("{node:?} is killed"));
        self.watch_kill(node);
        self.forget_requests(node);
        self.end_connections(node, false);
        let mut rng = self.rng(Whose::Node(node), Stream::Power);
        let now = self.now;
        let target = self.node(node);
        target.process = None;
        target.down_since = now;
        target.paused = 0;
        target.inbox.clear();
        target.store_waiters.clear();
        target.store.crash(&mut rng);
        self.note_store(node);
        self.abandon_jobs(node);
        self.look_for_record(node);
        self.watch_crash(node, "after a kill");
    }

    /// The node gets a new root disk: its voter has a new identity and remembers nothing. It keeps its store
    /// while another voter has no vote yet: only one vote would be left, and only force would help.
    pub(super) fn lose_store(&mut self, node: NodeId) {
        let view = self.writer.newest();
        if view.is_none_or(|view| view.voters.0.contains(&None)) {
            return;
        }
        // A voter that was always down knows of no resource, nor does one that forgot: together they would
        // found it again.
        let others = NodeId::ALL.into_iter().filter(|other| *other != node);
        let mut records = others.map(|other| self.nodes[other.index()].record());
        if records.any(|record| record.newest().is_none()) {
            return;
        }
        // Only this store shows that the disks are older.
        if self.is_reverted(node) {
            return;
        }
        let life = u64::from(self.node(node).life);
        let voter = VoterId(random_id(&self.plan, node, (1 << 32) + life));
        let target = self.node(node);
        target.store = Store::default();
        target.voter = voter;
        target.exchanged.remembered = 0;
        self.trace
            .say(self.now, || format!("{node:?} lost its voter store"));
    }

    /// The power goes.
    pub(super) fn cut_power(&mut self, node: NodeId) {
        if !self.node(node).powered {
            return;
        }
        self.watch_crash(node, "before a power cut");
        self.trace.say(self.now, || format!("{node:?} loses power"));
        self.forget_requests(node);
        self.end_connections(node, true);
        let mut rng = self.rng(Whose::Node(node), Stream::Power);
        let now = self.now;
        let target = self.node(node);
        target.process = None;
        target.down_since = now;
        target.powered = false;
        target.paused = 0;
        target.life += 1;
        target.inbox.clear();
        target.store_waiters.clear();
        target.store.crash(&mut rng);
        self.note_store(node);
        self.lose_jobs(node);
        let mut rng = self.rng(Whose::Node(node), Stream::Power);
        let target = self.node(node);
        target.data.power_cut(.., &mut rng);
        target.meta.power_cut(.., &mut rng);
        self.watch_power(node);
        self.show_lies(node);
        self.watch_crash(node, "after a power cut");
    }

    /// SIGCONT: what waited is handled now, in order, at the time the clock shows now.
    pub(super) fn resume(&mut self, node: NodeId) {
        let life = self.node(node).life;
        while self.node(node).paused == 0
            && self.node(node).life == life
            && let Some(what) = self.node(node).inbox.pop_front()
        {
            self.deliver(node, what);
        }
    }
}
