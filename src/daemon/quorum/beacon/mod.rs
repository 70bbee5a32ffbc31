//! The beacon thread, which does the I/O for the controller: the pure state machine that votes on views (the agreed
//! record of each resource's Primary and in-sync replicas) and manages leases.
//!
//! Each turn feeds the controller with requests of other threads, UDP datagrams (beacons, which are heartbeats, and
//! votes) and expired deadlines, and carries out its actions: it sends datagrams, hands records to the voter store's
//! thread, and sends commands to the shards, the event loop threads of the replication engines. It then publishes
//! snapshots, copies of the controller's state, on the board that all threads share.
//!
//! A lease is the time for which the peer has promised not to take over, so this thread must never be late: it touches
//! no disk, holds no lock for long, and does not block on the log. It passes each lease's end to the guardians, the
//! processes that freeze a guest when its lease expires, and to the warden, the process that feeds the hardware
//! watchdog. It ends the daemon if the machine was suspended or a shard hangs. In a drill, it drops datagrams on
//! purpose.

mod omission;

use std::collections::BTreeSet;
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::SyncSender;
use std::thread::JoinHandle;
use std::time::Duration;

use replicator::io::clock::{self, SuspendWatch};
use replicator::io::realtime;
use replicator::types::time::earliest;
use replicator::types::{Instant, NodeId, ResourceId, View};
use twinblk_api::Code;

use self::omission::omit;
use super::handle::{Answer, ControllerRequest, Question, QuorumHandle};
use super::restart_record;
use super::shard_liveness::{HUNG_LOOKS, LOOK_EVERY, Liveness, LivenessCheck};
use super::store::StoreRequest;
use crate::report::decisions::{note_alive, note_event};
use crate::state::board::{Publisher, subject};
use crate::state::daemon::{Daemon, timing};
use crate::state::fences::Fences;
use crate::state::guest_moves::GuestMoves;
use crate::state::health;
use crate::state::history::History;
use crate::state::lease_margin::LeaseMargin;
use crate::state::process_status::ProcessStatus;
use crate::state::shards::Shards;
use crate::state::shutdown::{PanicGuard, Shutdown};
use crate::workloads::watchdog::Warden;
use twinblk_datapath::api::ShardCommand;
use twinblk_host::identity::sealing::{Seals, named_sender};
use twinblk_net::isolation::Isolation;
use twinblk_net::prober::Prober;
use twinblk_net::security::{Mismatch, Mismatches, Security};
use twinblk_net::udp::{Carrier, DATAGRAM_LEN_MAX};
use twinblk_os::polling::await_input;
use twinblk_os::threads::{STACK_LEN, spawn_named};
use twinblk_policy::fencing::PeerProcess;
use twinblk_policy::succession::Successions;
use twinblk_quorum::controller::{
    Action, CodecError, Controller, ControllerEvent, Datagram, EngineCommand, Header, Health,
    Input, NodeSnapshot, restart, set_parked,
};
use twinblk_quorum::engine_adapter;
use twinblk_quorum::paths::{Probe, Quality};

/// A turn of the thread renews all snapshots for `status` if they are older than this: what they say of waiting times
/// and of other nodes changes without an input.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(250);

/// How long `status` shows that datagrams of another node are refused.
const MISMATCH_SHOWN: Duration = Duration::from_secs(5);

/// An arbitrator stops serving a cluster if a write to its voter store has taken this long. The slowest SD cards need
/// some seconds for thousands of resources.
const STORE_TIMEOUT: Duration = Duration::from_secs(120);

/// What the controller acts on.
pub(crate) struct BeaconHandles {
    pub(crate) daemon: Arc<Daemon>,
    pub(crate) publisher: Publisher<subject::Controller>,
    pub(crate) fences: Arc<Fences>,
    pub(crate) moves: Arc<GuestMoves>,
    pub(crate) process: Arc<ProcessStatus>,
    pub(crate) quorum: Arc<QuorumHandle>,
    pub(crate) shards: Arc<Shards>,
    pub(crate) history: Arc<History>,
    pub(crate) warden: Arc<Warden>,
    pub(crate) shutdown: Arc<Shutdown>,
    pub(crate) security: Option<Arc<Security>>,
    pub(crate) isolation: Arc<Isolation>,
}

/// Starts the thread; it ends with [`ControllerRequest::Stop`].
///
/// # Errors
/// If the thread cannot be started.
pub(crate) fn start(
    handles: BeaconHandles,
    controller: Controller,
    carrier: Carrier,
) -> io::Result<JoinHandle<()>> {
    let daemon = &handles.daemon;
    let start_record =
        || restart_record::start(daemon.state_dir(), &handles.quorum, daemon.peer_name());
    let restart_record = daemon.node().is_data().then(start_record).transpose()?;
    spawn_named("beacon", STACK_LEN, move || {
        if !take_priority() {
            handles.process.note_refused(&["priority"]);
        }
        let _essential = PanicGuard::new(&handles.shutdown);
        let mut beacon = Beacon::new(handles, controller, carrier);
        beacon.restart_record = restart_record;
        beacon.run();
    })
}

/// Lets the calling thread run before those of normal priority. Returns whether the kernel allows that.
pub(crate) fn take_priority() -> bool {
    let taken = realtime::schedule_current_thread().inspect_err(|errno| {
        tracing::info!(
            "the beacon thread runs at normal priority ({}): on a busy host leases may lapse",
            errno.desc()
        );
    });
    taken.is_ok()
}

/// The controller of one cluster, and what carries out its actions.
pub(crate) struct Beacon {
    handles: BeaconHandles,
    controller: Controller,
    /// The UDP sockets, one for each network path.
    carrier: Carrier,
    /// Measures loss and round trip time on each path.
    prober: Prober,
    /// Filled by the controller, emptied here; kept for its capacity.
    actions: Vec<Action>,
    /// The records that this turn has produced for the voter store.
    to_store: Vec<StoreRequest>,
    /// When the board last got snapshots of everything; `None`: it gets new ones in this turn.
    published: Option<Instant>,
    /// The resources whose snapshots on the board are renewed in this turn.
    stale: BTreeSet<ResourceId>,
    suspend: SuspendWatch,
    shard_liveness: LivenessCheck,
    /// Keys that seal datagrams; `None` with `tls = "off"`.
    keys: Option<Arc<Seals>>,
    /// For each node: when a datagram came that seemed to be its own and was refused, and why.
    mismatch: [Option<(Instant, Mismatch)>; 3],
    /// Limits how often such datagrams are examined and logged.
    mismatches: Mismatches,
    /// A drill cuts this node off from the others.
    cut_off: bool,
    /// The resource that a drill cuts off alone.
    cut_resource: Option<ResourceId>,
    /// How close the leases of this node came to expiring.
    margin: LeaseMargin,
    /// How each resource's Primary has changed, which decides what happens to its guest after an activation.
    successions: Successions,
    /// What the controller knows of this node's disks.
    health: Health,
    /// The process of the peer that was heard last, and when.
    peer_life: Option<(PeerProcess, Instant)>,
    /// The thread that records the peer's restart; an arbitrator has none.
    restart_record: Option<SyncSender<bool>>,
}

impl Beacon {
    pub(crate) fn new(handles: BeaconHandles, controller: Controller, carrier: Carrier) -> Self {
        let (node, cluster) = (handles.daemon.node(), handles.daemon.cluster());
        Self {
            prober: Prober::new(node, cluster, &carrier, clock::now()),
            keys: handles
                .security
                .as_ref()
                .map(|security| security.datagrams()),
            mismatch: [None; 3],
            mismatches: Mismatches::default(),
            handles,
            controller,
            carrier,
            actions: Vec::new(),
            to_store: Vec::new(),
            published: None,
            stale: BTreeSet::new(),
            suspend: SuspendWatch::new(clock::suspended),
            shard_liveness: LivenessCheck::default(),
            cut_off: false,
            cut_resource: None,
            margin: LeaseMargin::default(),
            successions: Successions::default(),
            health: Health::default(),
            peer_life: None,
            restart_record: None,
        }
    }

    fn run(&mut self) {
        let mut buffer = [0; DATAGRAM_LEN_MAX];
        let mut more_waiting = false;
        loop {
            if !more_waiting {
                self.wait();
            }
            if !self.turn(|carrier, hear| more_waiting = carrier.receive(&mut buffer, hear)) {
                return;
            }
        }
    }

    /// Handles requests, then datagrams, then deadlines. `datagrams` hands over those that arrived, each with the index
    /// of its socket. Returns `false` if there must be no further turn.
    pub(crate) fn turn(
        &mut self,
        datagrams: impl FnOnce(&Carrier, &mut dyn FnMut(usize, &[u8])),
    ) -> bool {
        if self.was_suspended() || self.shard_hangs() || self.store_hangs() {
            return false;
        }
        self.look_at_isolation();
        self.look_at_cut_resource();
        self.keys = self.handles.security.as_ref().map(|it| it.datagrams());
        for request in self.handles.quorum.requests().drain() {
            match request {
                ControllerRequest::Stop => {
                    self.flush_to_store();
                    return false;
                }
                // Fails only if the client no longer waits for the answer.
                ControllerRequest::Ask(question, answer) => {
                    answer.try_send(self.answer(question)).ok();
                }
                ControllerRequest::Input(input) => {
                    self.step(input);
                    self.mark_concerned_stale();
                }
                ControllerRequest::Parked(is_parked) => {
                    set_parked(&mut self.controller, is_parked);
                    self.step(Input::Tick);
                }
                ControllerRequest::AnnounceRestart => {
                    restart::announce(&mut self.controller);
                    self.step(Input::Tick);
                }
                ControllerRequest::RestartRecorded(is_durable) => {
                    restart::note_recorded(&mut self.controller, is_durable);
                }
                ControllerRequest::Persisted(answers) => {
                    let input = |(op, ok)| Input::Persisted { op, ok };
                    self.step_all(answers.into_iter().map(input));
                    self.mark_concerned_stale();
                }
            }
        }
        self.receive(datagrams);
        if self
            .controller
            .next_deadline()
            .is_some_and(|deadline| deadline <= clock::now())
        {
            self.step(Input::Tick);
        }
        self.publish();
        self.flush_to_store();
        // Last, so that the work of this turn does not count as a round trip.
        self.probe();
        true
    }

    fn probe(&mut self) {
        let now = clock::now();
        if self.cut_off {
            return self.prober.note_drill(now);
        }
        let sees = |node: NodeId| self.controller.node_snapshot(now).voters[node.index()].seen;
        self.prober
            .poll(&mut self.carrier, self.keys.as_deref(), now, sees);
    }

    /// Hands over the records of a turn together. One by one, the first would begin a sync that the others miss.
    fn flush_to_store(&mut self) {
        let mut records = core::mem::take(&mut self.to_store);
        self.handles.quorum.store().push_all(&mut records);
        for refused in records {
            if let StoreRequest::Persist { op, .. } = refused {
                self.handles.quorum.tell(Input::Persisted { op, ok: false });
            }
        }
    }

    /// When the next turn is due if nothing arrives.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        // The arbitrator has no shard to watch.
        let look = self
            .handles
            .shards
            .get()
            .map(|_| clock::now().plus(LOOK_EVERY));
        let drill = self.handles.isolation.next_change(clock::now());
        earliest(self.controller.next_deadline(), earliest(look, drill))
    }

    fn answer(&self, question: Question) -> Answer {
        let now = clock::now();
        match question {
            Question::Why(resource) => {
                Answer::Why(self.controller.why(now, resource).map(Box::new))
            }
            Question::Outcome(resource, order) => {
                Answer::Outcome(self.controller.foresee(now, resource, order))
            }
            Question::Fates(dead) => {
                let all = self.handles.daemon.resources().all();
                let fates = all.iter().filter_map(|resource| {
                    let id = resource.id();
                    Some((id, self.controller.fate(now, id, dead)?))
                });
                Answer::Fates(fates.collect(), self.controller.node_snapshot(now))
            }
            Question::Voters => Answer::Voters(Box::new(self.controller.voters(now))),
            Question::RestartConfirmed => {
                Answer::RestartConfirmed(restart::is_confirmed(&self.controller))
            }
        }
    }

    fn wait(&self) {
        let requests = self.handles.quorum.requests().as_fd();
        await_input(self.carrier.fds().chain([requests]), self.next_deadline());
    }

    /// Whether the machine was suspended; then the process ends. The clock stood still meanwhile, so every lease that
    /// this node holds or has granted is void. Like any new process, the next one first waits until the leases that its
    /// predecessor may have granted have expired.
    fn was_suspended(&mut self) -> bool {
        let Some(slept) = self.suspend.look(clock::suspended()) else {
            return false;
        };
        self.handles.daemon.resources().void_leases();
        self.handles.shutdown.fatal(&format!(
            "this machine was suspended for {} ms, so its leases are void; the daemon ends so that it is started \
             again",
            slept.as_millis()
        ));
        true
    }

    /// Notes when a drill begins or ends.
    fn look_at_isolation(&mut self) {
        let cut_off = self.handles.isolation.holds(clock::now());
        if core::mem::replace(&mut self.cut_off, cut_off) == cut_off {
            return;
        }
        self.handles
            .publisher
            .publish(|step| *step.cut_off() = cut_off);
        tracing::warn!(
            "drill: {}",
            match cut_off {
                true => "no messages are sent to the other nodes, and theirs are ignored",
                false => "it has ended: the other nodes are heard again",
            }
        );
        self.handles.shards.wake();
    }

    /// Notes when a drill of a single resource begins or ends.
    fn look_at_cut_resource(&mut self) {
        let cut = self.handles.isolation.resource(clock::now());
        if core::mem::replace(&mut self.cut_resource, cut) == cut {
            return;
        }
        if let Some(resource) = cut {
            // Tell the warden to ignore this resource's lease (`NEVER` expires), so that the drill does not reset the
            // host. No lease renewal follows that would tell it.
            self.handles.warden.tell(&[(resource, Instant::NEVER)]);
        }
        self.handles.shards.wake();
    }

    /// Whether a shard's thread is stuck; then the process ends. As long as it sent beacons, the peer would not take
    /// over, and guests would wait for ever.
    fn shard_hangs(&mut self) -> bool {
        let Some(shard) = self.handles.shards.get() else {
            return false;
        };
        match self.shard_liveness.look(clock::now(), shard.turns()) {
            Liveness::Fine => return false,
            Liveness::Poke => {
                shard.wake();
                return false;
            }
            Liveness::Hung => {}
        }
        self.handles.shutdown.fatal(&format!(
            "the data path has made no progress for {HUNG_LOOKS} s; the daemon ends, so that the peer can take over"
        ));
        true
    }

    /// Whether this is the arbitrator and its disk hangs; then it falls silent, as it does if the disk fails. As long
    /// as it was heard, the data nodes would count on its vote, and none could take over, not even by order.
    fn store_hangs(&self) -> bool {
        if self.handles.daemon.node().is_data() {
            return false;
        }
        let since = self
            .handles
            .daemon
            .read(|board| board.store_write_started_at);
        let hangs = since.is_some_and(|since| clock::now().since(since) >= STORE_TIMEOUT);
        if hangs {
            self.handles.shutdown.fatal(&format!(
                "a write to the voter store has not ended for {} s: the disk hangs, so this node has no vote",
                STORE_TIMEOUT.as_secs()
            ));
        }
        hangs
    }

    /// Authenticates and decodes the datagrams that have arrived, and passes them to the prober or the controller.
    /// Refused ones are diagnosed.
    fn receive(&mut self, datagrams: impl FnOnce(&Carrier, &mut dyn FnMut(usize, &[u8]))) {
        let mut arrived = Vec::new();
        let mut refused_datagrams = Vec::new();
        let mut probes = Vec::new();
        let keys = self.keys.as_deref();
        let (cluster, node) = (self.handles.daemon.cluster(), self.handles.daemon.node());
        let mismatches = &self.mismatches;
        let (cut_off, cut_resource) = (self.cut_off, self.cut_resource);
        datagrams(&self.carrier, &mut |path, bytes| {
            if cut_off {
                return;
            }
            if Probe::has_magic(bytes) {
                return probes.extend(self.prober.open(bytes, keys, clock::now()));
            }
            // With keys, only datagrams that a node of the cluster has sealed are parsed.
            let (keys, inside) = match keys {
                None => (None, Some(bytes)),
                Some(keys) => {
                    let (keys, inside) = keys.open(bytes, clock::now());
                    (Some(keys), inside)
                }
            };
            match inside.map(Datagram::decode) {
                Some(Ok(mut datagram)) => {
                    if let Some(resource) = cut_resource {
                        omit(&mut datagram.parts, resource);
                    }
                    let path = u8::try_from(path).unwrap_or(u8::MAX);
                    arrived.push(Input::Received { path, datagram });
                    return;
                }
                Some(Err(CodecError::Version(_))) => {
                    let header = inside.and_then(|bytes| Header::decode(bytes).ok());
                    arrived.extend(header.map(|header| Input::NotUnderstood { header }));
                }
                Some(Err(_)) | None => {}
            }
            let from = named_sender(bytes).filter(|from| *from != node);
            if from.is_some_and(|from| mismatches.may_examine_mismatch(clock::now(), from)) {
                refused_datagrams.extend(Mismatch::of(bytes, keys, cluster, node));
            }
        });
        for probe in &probes {
            self.prober
                .handle(&mut self.carrier, keys, probe, clock::now());
        }
        for input in arrived {
            self.step(input);
        }
        // Diagnose the refused datagrams last. During a key rotation each datagram comes in two copies, and if one was
        // accepted above, the refusal of the other is no mismatch.
        for (header, what) in refused_datagrams {
            self.note_mismatch(header, what);
        }
    }

    /// Notes why a datagram was refused, for `status` and the log; no decision depends on it. A node that is heard
    /// has the right keys, so what is sent in its name and refused is not its own, and is ignored.
    fn note_mismatch(&mut self, header: Header, what: Mismatch) {
        let (now, from) = (clock::now(), header.from);
        if self.controller.node_snapshot(now).voters[from.index()].seen {
            return;
        }
        let shown = &mut self.mismatch[from.index()];
        // Refused datagrams are not authenticated, so a recent diagnosis that is harder to forge is kept.
        let is_better_known = |(then, known): &(Instant, Mismatch)| {
            now.since(*then) < MISMATCH_SHOWN
                && known.forgery_difficulty() > what.forgery_difficulty()
        };
        if !shown.as_ref().is_some_and(is_better_known) {
            *shown = Some((now, what));
        }
        if self.mismatches.may_log_mismatch(now, from, what) {
            let words = what.words(self.handles.daemon.node_name(from));
            match what {
                Mismatch::Version(_) => {
                    tracing::warn!("{words}: {}", Code::VersionsDiffer.next().join("; "));
                }
                Mismatch::Sealed | Mismatch::Bare | Mismatch::Foreign => {
                    tracing::warn!("{words}");
                }
            }
        }
        // An arbitrator sends datagrams only in reply. Have it reply now, so that the other node can diagnose the
        // mismatch, too.
        self.step(Input::NotUnderstood { header });
    }

    fn step(&mut self, input: Input) {
        if let Input::Received { datagram, .. } = &input
            && self.handles.daemon.node().is_data()
            && datagram.header.from == self.handles.daemon.peer()
        {
            self.peer_life = Some((PeerProcess::of(&datagram.header), clock::now()));
        }
        self.step_all([input]);
    }

    /// Feeds `inputs` to the controller, and carries out its actions. Guardians learn of changed leases before any
    /// datagram is sent.
    fn step_all(&mut self, inputs: impl IntoIterator<Item = Input>) {
        let mut actions = core::mem::take(&mut self.actions);
        (self.controller).handle_all(clock::now(), inputs, &mut actions);
        // First pass: record how the Primary has changed. A guest's supervisor must know that by the time it learns of
        // the activation (this node's promotion).
        for action in &actions {
            match action {
                Action::Event(ControllerEvent::ViewChanged { resource, view }) => {
                    self.successions
                        .note_view(*resource, view, self.handles.daemon.node());
                }
                Action::Event(ControllerEvent::Sealed {
                    resource,
                    seal,
                    evidence,
                }) => self.successions.note_sealed(*resource, *seal, *evidence),
                Action::Engine {
                    resource,
                    command: EngineCommand::Activate(activation),
                } => self.begin_activation(*resource, activation.view()),
                _ => {}
            }
        }
        self.tell_guardians();
        if actions.iter().any(wakes_board_readers) {
            self.mark_concerned_stale();
        }
        for action in actions.drain(..) {
            self.perform(action);
        }
        // Reuse the buffer only on a data node. An arbitrator would keep one for each of hundreds of clusters.
        if self.handles.daemon.node().is_data() {
            self.actions = actions;
        }
    }

    /// Guardians must know when leases end before any datagram leaves that lets the peer rely on it.
    fn tell_guardians(&self) {
        let resources = self.handles.daemon.resources();
        let mut news = self.handles.warden.take_needs_resend();
        for (resource, guards) in resources.guards_among(self.controller.concerned()) {
            news |= guards.set_until(self.controller.serves_until(resource));
        }
        if news {
            let all = resources.guards().into_iter();
            let unwatched = self.handles.isolation.unwatched();
            let leases = all.filter_map(|(it, guards)| {
                // `NEVER` means that the warden need not watch this lease: no guest depends on it, or a drill lets it
                // lapse on purpose.
                match guards.is_released() || Some(it) == unwatched {
                    true => Some((it, Instant::NEVER)),
                    false => Some((it, self.controller.serves_until(it)?)),
                }
            });
            self.handles.warden.tell(&leases.collect::<Vec<_>>());
        }
    }

    /// Has the board get new snapshots of the resources that the newest input concerned.
    fn mark_concerned_stale(&mut self) {
        self.stale.extend(self.controller.concerned());
    }

    fn perform(&mut self, action: Action) {
        match action {
            Action::Send { .. } if self.cut_off => {}
            Action::Send { to, mut datagram } => {
                if let Some(resource) = self.cut_resource {
                    omit(&mut datagram.parts, resource);
                    if datagram.parts.is_empty() {
                        return;
                    }
                }
                let bytes = datagram.encode();
                let sealed = match &self.keys {
                    None => [Some(bytes), None],
                    Some(keys) => keys.seal(to, bytes, clock::now()),
                };
                for bytes in sealed.iter().flatten() {
                    self.carrier.send(to.index(), bytes);
                }
            }
            Action::Persist {
                op,
                resource,
                record,
            } => {
                self.to_store.push(StoreRequest::Persist {
                    op,
                    resource,
                    record: Box::new(record),
                });
            }
            Action::Engine { resource, command } => self.command(resource, command),
            Action::OrderDone { order, result } => self.handles.quorum.reply(order, result),
            Action::Event(ControllerEvent::PeerRestart { is_awaited }) => {
                // The peer has announced a planned restart, or that wait is over. The controller confirms an
                // announcement only once the recording thread has made it durable, so a dropped message is safe.
                if let Some(record) = &self.restart_record {
                    record.try_send(is_awaited).ok();
                }
            }
            Action::Event(event) => {
                if let ControllerEvent::NodeSeen { .. } | ControllerEvent::NodeLost { .. } = event {
                    self.published = None;
                }
                self.count(&event);
                note_event(&self.handles.daemon, &self.handles.history, &event);
            }
        }
    }

    /// Updates the failover metrics. `Sealed` marks the start of a takeover, and `Activated` its end.
    fn count(&self, event: &ControllerEvent) {
        let now = clock::now();
        let engines = &self.handles.shards.engines;
        match event {
            ControllerEvent::Sealed {
                resource, evidence, ..
            } => {
                let peer = self.handles.daemon.peer();
                let silent = self.controller.node_snapshot(now).voters[peer.index()].last_seen;
                engines.update_tally(*resource, |tally| {
                    tally.begin_takeover(*evidence, silent, now)
                });
            }
            ControllerEvent::Activated { resource, view } => {
                engines.update_tally(*resource, |tally| tally.note_activated(view, now));
            }
            _ => {}
        }
    }

    fn command(&mut self, resource: ResourceId, command: EngineCommand) {
        if let Some(until) = engine_adapter::lease_of(&command) {
            self.set_lease(resource, until);
        }
        if let Some(input) = engine_adapter::input_of(command) {
            let input = Box::new(input);
            self.handles
                .shards
                .send(ShardCommand::Engine { resource, input });
        }
    }

    /// Notes for the resource's guest how the Primary changes with this activation. Called before the engine serves.
    fn begin_activation(&mut self, resource: ResourceId, view: &View) {
        let (came, predecessor) = self.successions.activate(resource, view);
        let handles = &self.handles;
        handles.publisher.publish(|step| {
            handles.fences.note_predecessor(step, resource, predecessor);
            // After a view that may have lost acknowledged writes, a running guest may rely on them, so it is restarted
            // (R17).
            if step.record_activation(
                resource,
                view.number,
                came.change,
                came.follows_another,
                came.lossy,
            ) {
                handles.moves.note_taken_over(step, resource);
            }
        });
    }

    /// Stores the new end of a resource's lease for its shard. The shard reads it in each turn, so it is woken only if
    /// the old lease had expired, because guests may then be waiting.
    fn set_lease(&mut self, resource: ResourceId, until: Instant) {
        let before = self.handles.daemon.resources().set_lease(resource, until);
        if let Some(before) = before {
            let timing = timing(self.handles.daemon.config().quorum.timing);
            self.margin.note(before, until, clock::now(), &timing);
        }
        if before.is_some_and(|before| before < until && before < clock::now()) {
            self.handles.shards.wake();
        }
    }

    /// Tells the shard on which paths the peer's beacons no longer arrive, since the data link uses one of the same
    /// paths.
    fn publish_silent_paths(&self, seen: &NodeSnapshot) {
        let node = self.handles.daemon.node();
        let shards = &self.handles.shards;
        if let Some(shard) = shards.get().filter(|_| node.is_data()) {
            let silent = seen.voters[node.peer().index()].paths_silent;
            if shards.silent_paths.swap(silent, Ordering::AcqRel) != silent {
                shard.wake();
            }
        }
    }

    /// Tells the shards which paths to avoid, and returns the results of the probes.
    fn grade_paths(&self, now: Instant) -> Vec<(NodeId, Vec<Quality>)> {
        let (paths, shards) = (self.prober.qualities(now), &self.handles.shards);
        if let Some((_, to_peer)) = paths.iter().find(|(node, _)| node.is_data())
            && shards.path_grades.store(to_peer)
        {
            shards.wake();
        }
        paths
    }

    /// Tells the controller if the state of this node's disks has changed.
    fn look_at_health(&mut self, now: Instant) {
        let health = self.handles.daemon.read(|board| health::of(board, now));
        if health != self.health {
            self.health.clone_from(&health);
            self.step(Input::Health(health));
        }
    }

    /// Puts new snapshots on the board: of the resources that changed or, if the old ones have expired, of all.
    fn publish(&mut self) {
        let now = clock::now();
        let fresh = self
            .published
            .is_some_and(|then| now.since(then) < PUBLISH_INTERVAL);
        if fresh && self.stale.is_empty() {
            return;
        }
        let stale = core::mem::take(&mut self.stale);
        let due = match fresh {
            true => self.handles.daemon.resources().among(stale),
            false => {
                self.published = Some(now);
                // Repeat the lease ends. A guardian that was itself stopped for a while waits for such a message before
                // it kills its guest.
                for (_, guards) in self.handles.daemon.resources().guards() {
                    guards.repeat();
                }
                self.look_at_health(now);
                self.handles.daemon.resources().ids()
            }
        };
        let node = self.controller.node_snapshot(now);
        self.publish_silent_paths(&node);
        let paths = self.grade_paths(now);
        let resources: Vec<_> = due
            .into_iter()
            .filter_map(|id| Some((id, self.controller.snapshot(now, id)?)))
            .collect();
        let (mut of_version, mut of_tls, mut mismatched) = (Vec::new(), Vec::new(), Vec::new());
        for from in NodeId::ALL {
            let shown = self.mismatch[from.index()].filter(|(then, _)| {
                now.since(*then) < MISMATCH_SHOWN && !node.voters[from.index()].seen
            });
            let Some((_, what)) = shown else { continue };
            mismatched.push(from);
            let words = what.words(self.handles.daemon.node_name(from));
            match what {
                Mismatch::Version(_) => of_version.push(words),
                Mismatch::Sealed | Mismatch::Bare | Mismatch::Foreign => of_tls.push(words),
            }
        }
        let text = |all: Vec<String>| (!all.is_empty()).then(|| all.join("; "));
        let refuted = self.handles.publisher.publish(|step| {
            *step.node() = Some(node);
            *step.paths() = paths;
            *step.node_at() = Some(now);
            step.lease_margin().clone_from(&self.margin);
            *step.version_mismatch() = text(of_version);
            *step.tls_mismatch() = text(of_tls);
            *step.mismatched() = mismatched;
            for (resource, snapshot) in resources {
                *step.controller(resource) = Some(snapshot);
            }
            let (life, at) = self.peer_life?;
            self.handles.fences.note_heard(step, life, at)
        });
        // The peer was believed to be fenced, but has been heard again.
        if let Some(witness) = refuted {
            note_alive(&self.handles.daemon, &self.handles.history, witness);
        }
    }
}

/// Whether the action may make another thread read the board, which must then be current.
fn wakes_board_readers(action: &Action) -> bool {
    matches!(action, Action::OrderDone { .. } | Action::Event(_))
}

#[cfg(test)]
mod tests;
