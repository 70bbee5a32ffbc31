//! The running node, as all its threads share it: its identity, and how to reach the controller, the shard and the
//! store.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use replicator::admin::{Status, WatchdogStatus};
use replicator::engine::Event;
use replicator::io::clock;
use replicator::types::{NodeId, QuiesceId, ReplicationProtocol, ResourceId};

use crate::config::{Config, ResourceConfig, ResyncConfig};
use crate::controller::{self, EngineReport, Input, Order, OrderId};
use crate::daemon::hypervisor::watchdog::Warden;
use crate::daemon::net::incoming::IncomingCall;
use crate::daemon::net::isolation::Isolation;
use crate::daemon::net::security::{LogRateLimiter, Security};
use crate::daemon::os::listeners::KeptListeners;
use crate::daemon::os::mailbox::Mailbox;
use crate::daemon::quorum::handle::{
    ANSWER_PATIENCE, Answer, ControllerRequest, OrderUnderWay, Question,
};
use crate::daemon::quorum::store::{Persisted, StoreRequest, StoreSink};
use crate::daemon::report::status::{self, Moment, StatusContext};
use crate::daemon::report::transitions::transitions;
use crate::daemon::shard::api::{ShardCommand, ShardEvent, ShardHandle, ShardSink};
use crate::daemon::state::automation::AutomationFile;
use crate::daemon::state::board::{Board, Presence};
use crate::daemon::state::history::History;
use crate::daemon::state::placement::PlacementFile;
use crate::daemon::state::resources::Resources;
use crate::daemon::state::shard_snapshot::{AttachFailure, ShardSnapshot, StoredMarks};
use crate::daemon::state::snapshots;
use crate::seam;

/// State that all threads share.
pub(crate) struct Node {
    /// Name of the program, for `version`.
    pub(crate) program: &'static str,
    /// Path of the program's file.
    pub(crate) program_path: PathBuf,
    /// The warden, which holds this host's watchdog.
    pub(crate) warden: Arc<Warden>,
    /// Listening sockets that are kept for the next run of the daemon.
    pub(crate) kept_listeners: KeptListeners,
    /// When this process started, in seconds since 1970-01-01 UTC.
    pub(crate) started: f64,
    /// The configuration as it was read at the start, without its resources.
    pub(crate) config: Config,
    /// Current `[net] protocol`. Of the cluster's keys only this and `[resync]` can change while the daemon runs.
    pub(crate) net_protocol: Mutex<ReplicationProtocol>,
    /// Current `[resync]`.
    pub(crate) resync: Mutex<ResyncConfig>,
    /// The directory that the configuration was read from.
    pub(crate) config_dir: PathBuf,
    /// The current resources.
    pub(crate) resources: Resources,
    /// Held while the resources are being changed.
    pub(crate) adjusting: Mutex<()>,
    /// A SIGHUP has arrived, and the files have not been read since.
    pub(crate) hangups: AtomicBool,
    pub(crate) node: NodeId,
    pub(crate) run_dir: PathBuf,
    pub(crate) history: History,
    /// The state directory.
    pub(crate) state_dir: PathBuf,
    pub(crate) automation: AutomationFile,
    pub(crate) placement: PlacementFile,
    pub(crate) board: Board,
    /// Wakes the main thread when `board.fatal` was set.
    pub(crate) ended: Mailbox<()>,
    pub(crate) controller: Mailbox<ControllerRequest>,
    pub(crate) store: Arc<Mailbox<StoreRequest>>,
    /// See [`ShardSetup::silent_paths`](crate::daemon::shard::api::ShardSetup::silent_paths).
    pub(crate) silent_paths: Arc<AtomicU8>,
    pub(crate) isolation: Arc<Isolation>,
    /// Set once, before the first resource; never on the arbitrator.
    pub(crate) shard: OnceLock<Arc<dyn ShardHandle>>,
    pub(crate) orders: AtomicU64,
    /// How many requests are being passed on to other nodes.
    pub(crate) relays: Arc<AtomicUsize>,
    /// Over how many connections another node measures the link to this one.
    pub(crate) measured: Arc<AtomicUsize>,
    /// Keys by which the nodes know each other. `None` with `tls = "off"`.
    pub(crate) security: Option<Arc<Security>>,
    /// Requests from other nodes, on their way from the shard to the control thread.
    pub(crate) incoming_calls: Arc<Mailbox<IncomingCall>>,
}

impl Node {
    pub(crate) fn status_context<'a>(
        &'a self,
        resources: &'a [Arc<ResourceConfig>],
    ) -> StatusContext<'a> {
        StatusContext {
            config: &self.config,
            protocol: self.net_protocol(),
            resources,
            node: self.node,
            run_dir: &self.run_dir,
        }
    }

    /// Assembles `status` of one resource, or of all.
    pub(crate) fn status(&self, resource: Option<&str>) -> Status {
        let moment = Self::moment();
        let configured = self.resources.all();
        let mut status = self.board.read(|board| {
            status::assemble(self.status_context(&configured), board, moment, resource)
        });
        for shown in &mut status.resources {
            let resource = configured.iter().find(|it| it.name == shown.name);
            shown.placement = resource.and_then(|it| self.place_of(it));
            let idle = resource.map_or_else(Vec::new, |it| self.idle_clients(it));
            let processes = idle.iter().filter_map(|it| it.pid);
            shown.idle_clients = processes.map(|pid| format!("process {pid}")).collect();
        }
        status.cluster.watchdog = self.watchdog();
        status
    }

    /// State of the watchdog that resets this host when it hangs with running guests. `None` without guests.
    pub(crate) fn watchdog(&self) -> Option<WatchdogStatus> {
        let mut all = self.resources.all().into_iter();
        all.any(|it| it.guest.is_some())
            .then(|| self.warden.status())
            .flatten()
    }

    pub(crate) fn net_protocol(&self) -> ReplicationProtocol {
        // A single value, consistent even if a thread panicked.
        *self
            .net_protocol
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Current `[resync]`, locked. Keep the lock until a new engine has been given these values: a later change
    /// then reaches that engine, too.
    pub(crate) fn resync(&self) -> MutexGuard<'_, ResyncConfig> {
        self.resync
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// The protocol that a resource is configured with.
    pub(crate) fn protocol_of(&self, resource: &ResourceConfig) -> ReplicationProtocol {
        resource.protocol.unwrap_or_else(|| self.net_protocol())
    }

    pub(crate) fn name(&self) -> &str {
        self.config.node_name(self.node)
    }

    /// Hash of the cluster's identity, as sent in datagrams and preambles.
    pub(crate) fn cluster(&self) -> u64 {
        ResourceId::of_name(&self.config.cluster).0
    }

    pub(crate) fn moment() -> Moment {
        Moment {
            now: clock::now(),
            unix_millis: clock::unix_millis(),
        }
    }

    /// Name of a resource for people.
    pub(crate) fn resource_name(&self, id: ResourceId) -> String {
        self.resources.with_id(id).map_or_else(
            || format!("resource {:016x}", id.0),
            |resource| resource.name.clone(),
        )
    }

    pub(crate) fn shard(&self) -> Option<&Arc<dyn ShardHandle>> {
        self.shard.get()
    }

    /// Sends to the shard. The arbitrator has none, and its controller commands no engines.
    pub(crate) fn command(&self, command: ShardCommand) {
        if let Some(shard) = self.shard() {
            shard.send(command);
        }
    }

    /// Hands an input to the controller.
    pub(crate) fn tell_controller(&self, input: Input) {
        self.request(ControllerRequest::Input(input));
    }

    fn request(&self, request: ControllerRequest) {
        if self.controller.push(request).is_err() {
            self.fatal("the controller no longer accepts input");
        }
    }

    /// Asks the controller. `None`: its thread does not answer, or ends.
    pub(crate) fn ask(&self, question: Question) -> Option<Answer> {
        let (sender, receiver) = sync_channel(1);
        let request = ControllerRequest::Ask(question, sender);
        self.controller.push(request).ok()?;
        receiver.recv_timeout(ANSWER_PATIENCE).ok()
    }

    /// Reports that this node cannot go on, so that the main thread ends the process. An arbitrator that has other
    /// clusters gives up only this one.
    pub(crate) fn fatal(&self, why: &str) {
        tracing::error!("{why}");
        self.board.update(|state| {
            state.fatal.get_or_insert_with(|| why.to_owned());
        });
        self.ended.wake();
    }

    /// Gives an order to the controller and waits for its end. `None` if it did not end within `timeout` and half a
    /// second more for the answer, or if `goes_on` returned `false` because nobody waits any more.
    pub(crate) fn order(
        &self,
        resource: &ResourceConfig,
        what: Order,
        timeout: Duration,
        goes_on: impl FnMut() -> bool,
    ) -> Option<Result<controller::Done, controller::OrderRefusal>> {
        let order = self.begin_order(resource, what, timeout);
        self.end_order(order, goes_on)
    }

    /// Gives an order to the controller; [`Self::end_order`] waits for its end.
    pub(crate) fn begin_order(
        &self,
        resource: &ResourceConfig,
        what: Order,
        timeout: Duration,
    ) -> OrderUnderWay {
        self.begin_order_about(resource.id(), what, timeout)
    }

    /// Like [`Self::begin_order`], for a resource that may be in no configuration file.
    pub(crate) fn begin_order_about(
        &self,
        resource: ResourceId,
        what: Order,
        timeout: Duration,
    ) -> OrderUnderWay {
        let order = OrderId(self.orders.fetch_add(1, Ordering::Relaxed));
        let deadline = clock::now().plus(timeout);
        self.tell_controller(Input::Order {
            order,
            resource,
            what,
            deadline,
        });
        OrderUnderWay { order, deadline }
    }

    /// Waits for the end of an order, and calls `goes_on` every half second meanwhile.
    pub(crate) fn end_order(
        &self,
        under_way: OrderUnderWay,
        mut goes_on: impl FnMut() -> bool,
    ) -> Option<Result<controller::Done, controller::OrderRefusal>> {
        const GRACE: Duration = Duration::from_millis(500);
        const LOOK: Duration = Duration::from_millis(500);
        let OrderUnderWay { order, deadline } = under_way;
        loop {
            let left = deadline.plus(GRACE).since(clock::now());
            let outcome = self
                .board
                .wait(left.min(LOOK), |state| state.take_outcome(order));
            if outcome.is_some() || left.is_zero() || !goes_on() {
                return outcome;
            }
        }
    }

    /// What the voter store has recorded about the replica here: whether it failed, and which one it was.
    pub(crate) fn marks(&self, resource: ResourceId) -> StoredMarks {
        self.board
            .read(|state| state.resources.get(&resource).map(|it| it.marks))
            .unwrap_or_default()
    }
}

/// Passes what the shard and the store report to the controller and the board.
pub(crate) struct NodeSink(pub(crate) Arc<Node>);

impl Drop for NodeSink {
    /// Ends the process if a thread panicked. Each essential thread owns one sink: beacons that go on for a dead
    /// event loop would keep the peer from taking over.
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.fatal("a thread of this daemon panicked");
        }
    }
}

impl NodeSink {
    fn engine_event(&self, resource: ResourceId, event: &Event) {
        let node = &self.0;
        if *event != Event::Changed {
            tracing::debug!(resource = node.resource_name(resource), ?event, "engine");
        }
        if let Event::Attached(result) = event {
            let result = result.clone().map_err(AttachFailure::Engine);
            node.board
                .update(|state| state.resource(resource).attach = Some(result));
        }
        if let Event::SnapshotWanted {
            asked,
            blocks,
            view,
        } = *event
        {
            let question = snapshots::Question {
                asked,
                blocks,
                view,
            };
            node.board
                .update(|state| state.resource(resource).snapshot_wanted = Some(question));
        }
        if *event == Event::Quiesced(QuiesceId::LAST) {
            node.board
                .update(|state| state.resource(resource).quiesced = true);
        }
        if let Event::Connected { .. } = event {
            node.board.update(|state| {
                let known = state.resource(resource);
                let view = known.controller.as_ref().and_then(|it| it.view.as_ref());
                known.tally.note_connected(view);
            });
        }
        if let Some(report) = seam::report_of(event) {
            node.tell_controller(Input::Engine { resource, report });
        }
    }
}

impl ShardSink for NodeSink {
    fn tell(&self, event: ShardEvent) {
        let node = &self.0;
        match event {
            ShardEvent::Engine { resource, event } => self.engine_event(resource, &event),
            ShardEvent::Mark { resource, op, mark } => {
                if node.board.read(|board| board.stopping) {
                    // The mailbox is full only if the store hangs.
                    let last = StoreRequest::LastMark { resource, mark };
                    node.store.push(last).ok();
                }
                let report = EngineReport::Mark { op, mark };
                node.tell_controller(Input::Engine { resource, report });
            }
            ShardEvent::OpenFailed { resource, error } => {
                tracing::warn!(resource = node.resource_name(resource), %error, "attach failed");
                let result = Err(AttachFailure::Open(error));
                node.board
                    .update(|state| state.resource(resource).attach = Some(result));
            }
            ShardEvent::Listening {
                resource,
                path,
                fd,
                own,
            } => {
                let name = node.resource_name(resource);
                node.kept_listeners.keep_unix(&name, &path, fd, own);
            }
            ShardEvent::Removed { resource } => {
                node.kept_listeners.forget(&node.resource_name(resource));
                // An engine that was removed before its disk answered has not reported that its replica is gone,
                // which would then count as failed even when the next engine has it. Report it before that one can
                // begin, and that no session is left.
                for report in [EngineReport::Disconnected, EngineReport::Detached] {
                    node.tell_controller(Input::Engine { resource, report });
                }
                node.board.update(|state| {
                    let known = state.resource(resource);
                    known.presence = Presence::Away;
                    known.note_shard(None);
                });
            }
            ShardEvent::AddFailed { resource, error } => {
                tracing::warn!(
                    resource = node.resource_name(resource),
                    error,
                    "the NBD socket cannot be created"
                );
                node.board.update(|state| {
                    let known = state.resource(resource);
                    known.presence = Presence::Away;
                    known.add_failed = Some(error);
                });
            }
            ShardEvent::Call(call) => {
                static TOLD: LogRateLimiter = LogRateLimiter::new();
                if node.incoming_calls.push(call).is_err() && TOLD.may_log_unknown_caller() {
                    tracing::warn!(
                        "too many requests are forwarded by other nodes at once: one is closed"
                    );
                }
            }
            ShardEvent::Fatal { error } => node.fatal(&error),
        }
    }

    fn publish(&self, news: Vec<(ResourceId, Option<ShardSnapshot>)>) {
        let node = &self.0;
        let changed = node.board.update(|state| {
            let mut changed = Vec::new();
            for (resource, snapshot) in news {
                let known = state.resource(resource);
                if let (Some(old), Some(new)) = (&known.shard, &snapshot) {
                    let transitions = transitions(old, new);
                    changed.extend(transitions.into_iter().map(|it| (resource, it)));
                }
                known.note_shard(snapshot);
            }
            changed
        });
        for (resource, transition) in changed {
            node.note_transition(resource, &transition);
        }
    }
}

impl StoreSink for NodeSink {
    fn persisted(&self, answers: &[Persisted]) {
        // The arbitrator has no replicas, and no memory to spare.
        if self.0.node.is_data() {
            self.0.board.update(|state| {
                for it in answers.iter().filter(|it| it.ok) {
                    state.resource(it.resource).marks = StoredMarks::of(self.0.node, &it.record);
                }
            });
        }
        let answers = answers.iter().map(|it| (it.op, it.ok)).collect();
        self.0.request(ControllerRequest::Persisted(answers));
    }

    fn failed(&self, error: &io::Error) {
        tracing::error!(
            %error,
            "the voter store cannot be written, so this node has no vote until the cause is fixed and the daemon \
             restarted"
        );
        let why = format!("writing the voter store failed: {error}");
        if !self.0.node.is_data() {
            // The arbitrator does nothing but vote. While it is still heard the data nodes count on its vote: no
            // node could take over, not even by order.
            self.0.fatal(&why);
        }
        self.0.board.update(|state| state.store_error = Some(why));
    }

    fn full(&self, why: Option<&io::Error>) {
        match why {
            Some(error) => tracing::error!(
                %error,
                "the voter store has no room for another resource, so this node has no vote on new resources until \
                 there is room"
            ),
            None => tracing::info!("the voter store has room for new resources again"),
        }
        let why = why.map(io::Error::to_string);
        self.0.board.update(|state| state.store_full = why);
    }

    fn tried(&self, took: Duration) {
        self.0.board.update(|state| state.vote_took = Some(took));
    }

    fn writes(&self, begins: bool) {
        let since = begins.then(clock::now);
        self.0.board.update(|state| state.votes_since = since);
    }
}
