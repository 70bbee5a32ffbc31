//! What a test can do to a host, and see of it.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use replicator::engine::AdminRequest;
use replicator::types::{AddId, Instant, NodeId, ReplicaId, ResourceId, ViewNumber};
use twinblk_api::{
    Code, PowerRequest, Reply, Request, TaskKind, TaskRecord, TaskRequest, Undo, Verb,
};

use super::client::{Answer, Pending, parse};
use super::cluster::{Cluster, Node};
use super::supervisor::CHECK_INTERVAL;
use super::task::{Task, new_pid};
use super::{Guest, Peer, Replica};
use crate::commands::guest::stop::request_guest_stop;
use crate::commands::local::Local;
use crate::monitors::peer_sync::{PeerSync, Records};
use crate::monitors::placement::PlacementMonitor;
use crate::monitors::scheduler::{self, Monitor};
use crate::peer::relay::PeerClient;
use crate::runtime::handles::Handles;
use crate::state::daemon::Daemon;
use crate::state::passage::Way;
use crate::tasks::stalls::StallWatch;
use crate::tasks::{reconcile, undo};
use twinblk_host::config::MigrationConfig;
use twinblk_net::request::Asker;
use twinblk_policy::guests::Stop;
use twinblk_quorum::controller::placement::reach;
use twinblk_quorum::controller::{Blocker, EngineReport, Input};

/// The hosts kvm-a and kvm-b, in sync. kvm-a serves the resources `data` and `web`, and runs the guest of `web`.
pub(crate) fn pair() -> (Host, Host) {
    pair_with_guest_keys("")
}

/// Like [`pair`], with further keys in `[resource.web.guest]`.
pub(crate) fn pair_with_guest_keys(keys: &str) -> (Host, Host) {
    hosts_of(Cluster::start(keys, None))
}

/// Like [`pair`], with `migrate-to`. Commands decide on a migration, but none can be carried out.
pub(crate) fn pair_with_migration() -> (Host, Host) {
    let (to, options) = (MigrationConfig::PEER.to_owned(), Vec::new());
    hosts_of(Cluster::start("", Some(MigrationConfig { to, options })))
}

fn hosts_of(cluster: Cluster) -> (Host, Host) {
    let cluster = Arc::new(cluster);
    let host = |id| Host {
        cluster: Arc::clone(&cluster),
        id,
    };
    (host(NodeId::A), host(NodeId::B))
}

/// One host of a pair.
pub(crate) struct Host {
    cluster: Arc<Cluster>,
    id: NodeId,
}

/// Requests.
impl Host {
    /// Runs a command line, such as `stop web --force`.
    #[track_caller]
    pub(crate) fn run(&self, line: &str) -> Answer {
        self.spawn(line).finish()
    }

    /// Like [`Self::run`], but returns while the command runs.
    pub(crate) fn spawn(&self, line: &str) -> Pending {
        self.send(new_pid(), &parse(line))
    }

    /// Sends a request that has no command line, or is addressed to another node.
    pub(crate) fn call(&self, command: Verb, node: Option<&str>) -> Answer {
        self.send(new_pid(), &Request::new(command, node)).finish()
    }

    /// Like [`Self::call`], from another client than root on this host.
    pub(crate) fn call_as(&self, asker: Asker, command: Verb, node: Option<&str>) -> Answer {
        self.spawn_as(asker, command, node).finish()
    }

    /// Like [`Self::call_as`], but returns while the request is served.
    pub(crate) fn spawn_as(&self, asker: Asker, command: Verb, node: Option<&str>) -> Pending {
        let dispatcher = self.node(|node| Arc::clone(&node.dispatcher));
        Pending::send(dispatcher, asker, &Request::new(command, node))
    }

    /// A process that has not asked for the admission of its task yet.
    pub(crate) fn task(&self, kind: TaskKind, resource: &str) -> Task<'_> {
        Task::new(self, kind, resource)
    }

    /// A process whose task runs.
    #[track_caller]
    pub(crate) fn begin(&self, kind: TaskKind, resource: &str) -> Task<'_> {
        let task = self.task(kind, resource);
        task.try_begin().assert_accepted();
        task
    }

    pub(super) fn send(&self, pid: i32, call: &Request) -> Pending {
        let asker = Asker {
            pid: Some(pid),
            ..Asker::DAEMON
        };
        Pending::send(self.node(|node| Arc::clone(&node.dispatcher)), asker, call)
    }
}

/// Conditions and faults.
impl Host {
    /// Sets how this host appears to the other one.
    pub(crate) fn set(&self, condition: Peer) {
        let index = self.id.index();
        (self.cluster).change(|state| state.network.conditions[index] = condition);
    }

    pub(crate) fn set_guest(&self, condition: Guest) {
        self.change(|node| node.supervisor.set(condition));
    }

    pub(crate) fn set_replica(&self, resource: &str, condition: Replica) {
        let id = ResourceId::of_name(resource);
        self.change(|node| _ = node.shard.state().conditions.insert(id, condition));
    }

    /// Has the controllers refuse every move.
    pub(crate) fn block_moves(&self, blocker: Blocker) {
        (self.cluster).change(|state| state.controllers.move_blocker = Some(blocker));
    }

    /// Sets whether this host has heard who serves the resources. A daemon that has just started has not.
    pub(crate) fn set_informed(&self, is_informed: bool) {
        let uninformed = (!is_informed).then_some(self.id);
        (self.cluster).change(|state| state.controllers.uninformed = uninformed);
    }

    /// Advances the clock of the guest's state machine. Commands use the real clock.
    pub(crate) fn advance_guest_clock(&self, time: Duration) {
        self.change(|node| node.supervisor.advance(time));
    }

    /// Makes this host the Primary of all resources by a failover, and skips the guest's start delay.
    pub(crate) fn take_over(&self) {
        (self.cluster).change(|state| state.controllers.fail_over_to(self.id));
        self.advance_guest_clock(CHECK_INTERVAL);
    }

    /// Restarts the daemon, and skips the guest's start delay. The roles stay.
    pub(crate) fn restart_daemon(&self) {
        self.cluster.restart_daemon(self.id);
        self.advance_guest_clock(CHECK_INTERVAL);
    }

    pub(crate) fn state_file(&self, name: &str) -> PathBuf {
        self.cluster.state_dir(self.id).join(name)
    }

    pub(crate) fn daemon(&self) -> Arc<Daemon> {
        Arc::clone(&self.handles().daemon)
    }

    pub(crate) fn peers(&self) -> Arc<PeerClient> {
        Arc::clone(&self.handles().peers)
    }

    pub(crate) fn run_dir(&self) -> PathBuf {
        self.cluster.run_dir(self.id)
    }

    /// Makes writes of a state file fail or succeed, also for root: a directory takes the name of its temporary file.
    pub(crate) fn set_writable(&self, name: &str, is_writable: bool) {
        let temporary = self.state_file(&format!("{name}.new"));
        match is_writable {
            true => fs::remove_dir(temporary).unwrap(),
            false => fs::create_dir(temporary).unwrap(),
        }
    }
}

/// What a daemon does without a request.
impl Host {
    /// Runs one pass of the monitors that exchange tasks and stopped workloads with the peer.
    pub(crate) fn sync_with_peer(&self) {
        let node = self.for_monitors();
        for records in [Records::Operations, Records::Power] {
            PeerSync::new(records).run(&node);
        }
    }

    pub(crate) fn for_monitors(&self) -> Arc<scheduler::Node> {
        self.handles().for_monitors()
    }

    /// Sets whether the gateway, which once answered, has been reachable for a long time.
    pub(crate) fn set_reaches_gateway(&self, is_reached: bool) {
        let mut gateway = reach::Target::new([127, 0, 0, 1].into());
        for answered in [true, is_reached] {
            for _ in 0..reach::LOST_AFTER {
                gateway.note(answered, replicator::types::Instant::ZERO);
            }
        }
        self.handles()
            .daemon
            .board
            .update(|board| board.reach = vec![gateway]);
    }

    /// Runs the first pass of the monitor that moves resources. The guests that it has asked to stop react to that.
    pub(crate) fn run_placement(&self) {
        let (handles, node) = (self.handles(), self.for_monitors());
        let publisher = handles.monitor_publishers.take().placement;
        let mut monitor = PlacementMonitor::new(publisher, &handles.mover);
        monitor.run(&node);
        drop(self.cluster.settled());
    }

    /// Looks for tasks without progress, as their monitor does, while this many seconds pass.
    pub(crate) fn watch_tasks(&self, seconds: u64) {
        let handles = self.handles();
        let mut watch = StallWatch::new(&handles.daemon);
        for second in (0..=seconds).step_by(5) {
            watch.check(Instant::ZERO.plus(Duration::from_secs(second)));
        }
    }

    /// The engine reports that the peer has caught up, and may be added to the view.
    pub(crate) fn finish_resync(&self, resource: &str) {
        let (handles, resource) = (self.handles(), ResourceId::of_name(resource));
        let report = EngineReport::AddPrepared {
            view: ViewNumber(2),
            replica: ReplicaId(1),
            attempt: AddId(1),
        };
        if let Some(report) = reconcile::defer_peer_rejoin(&handles.daemon, resource, report) {
            handles.quorum.tell(Input::Engine { resource, report });
        }
    }

    /// A command of the daemon records that it pauses or freezes a guest, and ends without undoing that.
    pub(crate) fn leave_undo(&self, resource: &str, action: Undo) {
        let handles = self.handles();
        drop(undo::owe(&handles.daemon, resource, action).unwrap());
    }

    /// Runs `meanwhile` at the moment in which a snapshot has its guest frozen.
    pub(crate) fn during_snapshot<T>(&self, resource: &str, meanwhile: impl FnOnce() -> T) -> T {
        let (handles, id) = (self.handles(), ResourceId::of_name(resource));
        assert!(handles.snapshots.begin_taking(id));
        assert!(
            handles
                .claims
                .passage(id, |it| it.begin(Way::Suspending, false))
        );
        let result = meanwhile();
        handles.claims.passage(id, |it| it.end(Way::Suspending));
        handles.snapshots.end_taking(id);
        result
    }

    /// Runs `meanwhile` while another command migrates the guest.
    pub(crate) fn during_migration<T>(&self, meanwhile: impl FnOnce() -> T) -> T {
        let handles = self.handles();
        let resource = handles.daemon.resources().named("web").unwrap();
        let _request = request_guest_stop(Local::new(&handles.daemon, &resource), Stop::Migrates);
        meanwhile()
    }

    /// Tries once to undo what a task has left, as the recovery monitor does. A thaw would run `virsh`.
    pub(crate) fn retry_undo(&self, id: &str) {
        let handles = self.handles();
        undo::settle(&handles.daemon, id);
    }
}

/// Observations.
impl Host {
    /// What the controllers and hypervisors of both hosts were asked to do since the last call, in order.
    pub(crate) fn take_events(&self) -> Vec<String> {
        std::mem::take(&mut self.cluster.settled().events)
    }

    /// Waits until [`Self::take_events`] would have `event`.
    #[track_caller]
    pub(crate) fn wait_for(&self, event: &str) {
        self.cluster.wait_for_event(event);
    }

    /// The requests that this host has got from the other one since the last call.
    pub(crate) fn take_requests(&self) -> Vec<Verb> {
        std::mem::take(&mut self.cluster.settled().network.received[self.id.index()])
    }

    /// What commands have asked of this host's engines since the last call.
    pub(crate) fn take_engine_requests(&self) -> Vec<AdminRequest> {
        self.node(|node| std::mem::take(&mut node.shard.state().admin_requests))
    }

    pub(crate) fn serves(&self, resource: &str) -> bool {
        let id = ResourceId::of_name(resource);
        self.cluster.settled().controllers.serves(self.id, id)
    }

    /// Whether the hypervisor runs the guest.
    pub(crate) fn runs_guest(&self) -> bool {
        self.node(|node| node.supervisor.guest_runs())
    }

    /// Whether this host knows that an operator has stopped the guest.
    pub(crate) fn keeps_guest_off(&self) -> bool {
        match self.call(Verb::Power(PowerRequest::Report), None).0 {
            Reply::Power(report) => report
                .intents
                .get("web")
                .is_some_and(|intent| intent.stopped),
            reply => panic!("expected a report, got {reply:?}"),
        }
    }

    /// Whether the shard turns the clients of `resource` away.
    pub(crate) fn is_locked(&self, resource: &str) -> bool {
        let id = ResourceId::of_name(resource);
        self.node(|node| node.shard.state().locked.contains(&id))
    }

    /// Whether `status` shows a problem with this id.
    pub(crate) fn warns_of(&self, code: Code) -> bool {
        match self.run("status").0 {
            Reply::Status(status) => {
                (status.node_problems().iter()).any(|problem| problem.id == code)
            }
            reply => panic!("expected a status, got {reply:?}"),
        }
    }

    /// The task records that this host has, without asking the other one.
    pub(crate) fn records(&self) -> Vec<TaskRecord> {
        let request = TaskRequest::List;
        let answer = self.call(Verb::Operation { request }, None);
        answer.assert_accepted().operations
    }

    /// The same in short, as in `resize data on kvm-a: running`.
    pub(crate) fn tasks(&self) -> Vec<String> {
        self.records().iter().map(summary).collect()
    }

    /// Like [`Self::tasks`], read from the state file.
    pub(crate) fn stored_tasks(&self) -> Vec<String> {
        let text = fs::read_to_string(self.state_file("operations.json"));
        let records: Vec<_> = serde_json::from_str(text.as_deref().unwrap_or("[]")).unwrap();
        records.iter().map(summary).collect()
    }

    fn handles(&self) -> Arc<Handles> {
        self.node(|node| Arc::clone(&node.handles))
    }

    fn node<T>(&self, read: impl FnOnce(&Node) -> T) -> T {
        read(&self.cluster.settled().nodes[self.id.index()])
    }

    fn change(&self, change: impl FnOnce(&mut Node)) {
        (self.cluster).change(|state| change(&mut state.nodes[self.id.index()]));
    }
}

fn summary(task: &TaskRecord) -> String {
    let (kind, state) = (task.kind.word(), task.state.word());
    format!("{kind} {} on {}: {state}", task.resource, task.node)
}
