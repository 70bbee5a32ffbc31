//! Creates the parts of a node that its threads share, and hands each thread those that it needs.
//!
//! Most parts keep their state on the *board*, one struct that all threads read and wait on. Each group of its fields
//! (a *subject*) has exactly one [`Publisher`], which [`Handles::new`] gives to the part that owns those fields.
//!
//! The *beacon* thread exchanges heartbeats and runs the *controller*, which decides who is Primary. *Shards* are the
//! event loops of the data path. *Monitors* are periodic background jobs. The *warden* is the process that feeds the
//! watchdog.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::args::Flags;
use crate::commands::query::status::Reporter;
use crate::commands::resync::control::ResyncPriorities;
use crate::commands::role::accept_loss::AcceptedLosses;
use crate::commands::role::move_resource::Mover;
use crate::commands::role::pre_promote::PrePromoteCalls;
use crate::mapping::Mapper;
use crate::monitors::scheduler::Node;
use crate::notifications::Notifier;
use crate::peer::relay::PeerClient;
use crate::quorum::beacon::BeaconHandles;
use crate::quorum::handle::QuorumHandle;
use crate::rpc::dispatch::Dispatcher;
use crate::rpc::resource_verbs::ResourceVerbs;
use crate::state::attachments::Attachments;
use crate::state::automation::AutomationFile;
use crate::state::board::{Board, MonitorPublishers, Publisher, subject};
use crate::state::daemon::{Daemon, Invocation};
use crate::state::engine_status::EngineStatus;
use crate::state::fences::Fences;
use crate::state::file_status::FileStatus;
use crate::state::guest_moves::GuestMoves;
use crate::state::guest_state::StateCopies;
use crate::state::history::History;
use crate::state::placement::PlacementFile;
use crate::state::power::PowerState;
use crate::state::process_status::ProcessStatus;
use crate::state::shards::Shards;
use crate::state::shutdown::Shutdown;
use crate::state::snapshot_board::SnapshotWork;
use crate::state::store_status::StoreStatus;
use crate::state::tasks::TaskClaims;
use crate::state::workload_handle::WorkloadHandle;
use crate::tasks::claims::Claims;
use crate::workloads::watchdog::Warden;
use crate::{Program, tasks, workloads};
use twinblk_host::config::{Config, WatchdogMode};
use twinblk_net::incoming::{INCOMING_CALLS_MAX, IncomingCall};
use twinblk_net::isolation::Isolation;
use twinblk_net::security::Security;
use twinblk_os::guarded::Guarded;
use twinblk_os::listeners::KeptListeners;
use twinblk_os::mailbox::Mailbox;
use twinblk_policy::guests::watchdog_timeout;
use twinblk_quorum::controller::{ControllerSettings, Timing};

/// All shared parts of one node. Only `runtime` and `arbitrator` use this struct; other code gets just the handles that
/// it needs.
pub(crate) struct Handles {
    pub(crate) daemon: Arc<Daemon>,
    pub(crate) quorum: Arc<QuorumHandle>,
    pub(crate) shards: Arc<Shards>,
    pub(crate) peers: Arc<PeerClient>,
    /// Exposes volumes as block devices of this host.
    pub(crate) mapper: Arc<Mapper>,
    /// Moves resources and their guests to the peer.
    pub(crate) mover: Arc<Mover>,
    pub(crate) notifier: Arc<Notifier>,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) history: Arc<History>,
    pub(crate) placement_file: Arc<PlacementFile>,
    pub(crate) automation_file: Arc<AutomationFile>,
    pub(crate) warden: Arc<Warden>,
    pub(crate) shutdown: Arc<Shutdown>,
    /// The locks that commands hold on resources.
    pub(crate) claims: Arc<Claims>,
    /// Which guests wait until the peer is fenced.
    pub(crate) fences: Arc<Fences>,
    /// Whether both hosts have each guest's definition, UEFI variables and TPM state.
    pub(crate) state_copies: Arc<StateCopies>,
    pub(crate) pre_promote_calls: Arc<PrePromoteCalls>,
    pub(crate) snapshots: Arc<SnapshotWork>,
    /// The losses of acknowledged writes that an operator has accepted.
    pub(crate) losses: Arc<AcceptedLosses>,
    pub(crate) resync_priorities: Arc<ResyncPriorities>,
    pub(crate) store_status: StoreStatus,
    pub(crate) process: Arc<ProcessStatus>,
    controller_publisher: HandOver<Publisher<subject::Controller>>,
    pub(crate) workload_publisher: HandOver<Publisher<subject::Workloads>>,
    pub(crate) monitor_publishers: HandOver<MonitorPublishers>,
    /// Keys by which the nodes know each other. `None` with `tls = "off"`.
    pub(crate) security: Option<Arc<Security>>,
    /// Cuts this node off from the others during a drill.
    pub(crate) isolation: Arc<Isolation>,
    /// Listening sockets that are kept for the next run of the daemon.
    pub(crate) kept_listeners: KeptListeners,
    /// Requests from other nodes, on their way from the shard to the control thread.
    pub(crate) incoming_calls: Arc<Mailbox<IncomingCall>>,
}

/// Keeps a publisher until its owner is created.
pub(crate) struct HandOver<T>(Guarded<Option<T>>);

impl<T> HandOver<T> {
    pub(super) fn new(value: T) -> Self {
        Self(Guarded::new(Some(value)))
    }

    /// # Panics
    /// If it was taken before.
    pub(crate) fn take(&self) -> T {
        self.0.lock().take().expect("a subject has one owner")
    }
}

impl Handles {
    /// Opens the state files, creates the board, and gives each publisher to its owner. Starts no thread.
    pub(crate) fn new(
        program: Program,
        program_path: PathBuf,
        config: Config,
        controller: &ControllerSettings,
        flags: &Flags,
        kept_listeners: KeptListeners,
        security: Option<Arc<Security>>,
    ) -> io::Result<Self> {
        let state_dir = &flags.state_dir;
        let (history, automation_file, placement_file) = match program {
            Program::Daemon => (
                History::open(state_dir),
                AutomationFile::open(state_dir),
                PlacementFile::open(state_dir, &config.resources),
            ),
            Program::Arbitrator => (
                History::default(),
                AutomationFile::default(),
                PlacementFile::default(),
            ),
        };
        let placement_file = Arc::new(placement_file);
        let warden = make_warden(&config, program, &controller.timing, flags);
        let invocation = Invocation {
            program: program.name(),
            program_path,
            config_dir: flags.config.clone(),
            run_dir: flags.run_dir.clone(),
            state_dir: state_dir.clone(),
        };
        let (board, publishers, monitor_publishers) = Board::with_publishers();
        let daemon = Arc::new(Daemon::new(
            board,
            invocation,
            controller.node,
            config,
            FileStatus::new(publishers.files),
            TaskClaims::new(publishers.operations),
            PowerState::new(publishers.power),
            WorkloadHandle::new(publishers.workload_requests),
        ));
        if program == Program::Daemon {
            tasks::store::load(&daemon)?;
        }
        let shutdown = Arc::new(Shutdown::new(publishers.shutdown)?);
        let quorum = Arc::new(QuorumHandle::new(&shutdown, publishers.automation)?);
        let shards = Arc::new(Shards::new(
            Attachments::new(
                publishers.attachments,
                (program == Program::Daemon).then_some(state_dir.as_path()),
            ),
            EngineStatus::new(publishers.engines),
        ));
        let isolation = Arc::default();
        let peers = Arc::new(PeerClient::new(
            &daemon,
            publishers.peer_hooks,
            security.clone(),
            &isolation,
        ));
        let claims = Arc::new(Claims::new(publishers.claims));
        let mover = Mover {
            daemon: Arc::clone(&daemon),
            claims: Arc::clone(&claims),
            moves: Arc::new(GuestMoves::new(publishers.moves, &placement_file)),
            quorum: Arc::clone(&quorum),
            shards: Arc::clone(&shards),
            peers: Arc::clone(&peers),
            placement_file: Arc::clone(&placement_file),
        };
        let reporter = Reporter::new(&daemon, &placement_file, &warden);
        Ok(Self {
            notifier: Notifier::open(&daemon, publishers.notifications, &peers),
            mapper: Arc::new(Mapper::new(&daemon, publishers.mappings, &shards)),
            daemon,
            quorum,
            shards,
            peers,
            mover: Arc::new(mover),
            reporter: Arc::new(reporter),
            history: Arc::new(history),
            placement_file,
            automation_file: Arc::new(automation_file),
            warden,
            shutdown,
            claims,
            fences: Arc::new(Fences::new(publishers.fences)),
            state_copies: Arc::new(StateCopies::new(publishers.state_copies)),
            pre_promote_calls: Arc::new(PrePromoteCalls::new(publishers.pre_promote)),
            snapshots: Arc::new(SnapshotWork::new(publishers.snapshots)),
            losses: Arc::new(AcceptedLosses::new(publishers.losses)),
            resync_priorities: Arc::new(ResyncPriorities::new(publishers.resync_priorities)),
            store_status: StoreStatus::new(publishers.voter_store),
            process: Arc::new(ProcessStatus::new(publishers.process)),
            controller_publisher: HandOver::new(publishers.controller),
            workload_publisher: HandOver::new(publishers.workloads),
            monitor_publishers: HandOver::new(monitor_publishers),
            security,
            isolation,
            kept_listeners,

            incoming_calls: Arc::new(Mailbox::new(INCOMING_CALLS_MAX)?),
        })
    }

    pub(crate) fn for_monitors(&self) -> Arc<Node> {
        Arc::new(Node {
            daemon: Arc::clone(&self.daemon),
            peers: Arc::clone(&self.peers),
            quorum: Arc::clone(&self.quorum),
            shards: Arc::clone(&self.shards),
            reporter: Arc::clone(&self.reporter),
            history: Arc::clone(&self.history),
            placement_file: Arc::clone(&self.placement_file),
        })
    }

    /// Can be called once, since a node has one controller.
    pub(crate) fn for_beacon(&self) -> BeaconHandles {
        BeaconHandles {
            daemon: Arc::clone(&self.daemon),
            publisher: self.controller_publisher.take(),
            fences: Arc::clone(&self.fences),
            moves: Arc::clone(&self.mover.moves),
            process: Arc::clone(&self.process),
            quorum: Arc::clone(&self.quorum),
            shards: Arc::clone(&self.shards),
            history: Arc::clone(&self.history),
            warden: Arc::clone(&self.warden),
            shutdown: Arc::clone(&self.shutdown),
            security: self.security.clone(),
            isolation: Arc::clone(&self.isolation),
        }
    }

    /// Creates the handler of control requests. `data_node` is `None` on an arbitrator, which has no resource commands
    /// or tasks.
    pub(crate) fn dispatcher(
        &self,
        data_node: Option<(ResourceVerbs, tasks::EntryPoints)>,
    ) -> Dispatcher {
        let (resource_verbs, operation_calls) = data_node.unzip();
        Dispatcher {
            daemon: Arc::clone(&self.daemon),
            quorum: Arc::clone(&self.quorum),
            shards: Arc::clone(&self.shards),
            peers: Arc::clone(&self.peers),
            mapper: Arc::clone(&self.mapper),
            mover: Arc::clone(&self.mover),
            notifier: Arc::clone(&self.notifier),
            reporter: Arc::clone(&self.reporter),
            history: Arc::clone(&self.history),
            placement_file: Arc::clone(&self.placement_file),
            automation_file: Arc::clone(&self.automation_file),
            shutdown: Arc::clone(&self.shutdown),
            claims: Arc::clone(&self.claims),
            fences: Arc::clone(&self.fences),
            state_copies: Arc::clone(&self.state_copies),
            pre_promote_calls: Arc::clone(&self.pre_promote_calls),
            snapshots: Arc::clone(&self.snapshots),
            losses: Arc::clone(&self.losses),
            resync_priorities: Arc::clone(&self.resync_priorities),
            resource_verbs,
            operation_calls,
        }
    }
}

/// Creates the daemon's side of the warden. An arbitrator has no guests, and needs no watchdog.
fn make_warden(config: &Config, program: Program, timing: &Timing, flags: &Flags) -> Arc<Warden> {
    let wanted = match program {
        Program::Daemon => config.quorum.watchdog,
        Program::Arbitrator => WatchdogMode::Off,
    };
    let dir = flags.run_dir.join(workloads::GUARDIANS);
    let longest = watchdog_timeout(timing);
    Arc::new(Warden::new(dir, flags.state_dir.clone(), wanted, longest))
}
