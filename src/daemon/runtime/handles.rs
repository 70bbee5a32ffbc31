//! Creates the parts of a node that its threads share, and hands each thread those that it needs.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::args::Flags;
use crate::daemon::commands::query::status::Reporter;
use crate::daemon::commands::role::move_resource::Mover;
use crate::daemon::mapping::Mapper;
use crate::daemon::net::incoming::{INCOMING_CALLS_MAX, IncomingCall};
use crate::daemon::net::isolation::Isolation;
use crate::daemon::net::security::Security;
use crate::daemon::notifications::Notifier;
use crate::daemon::os::listeners::KeptListeners;
use crate::daemon::os::mailbox::Mailbox;
use crate::daemon::peer::relay::PeerClient;
use crate::daemon::quorum::beacon::BeaconHandles;
use crate::daemon::quorum::handle::QuorumHandle;
use crate::daemon::rpc::dispatch::Dispatcher;
use crate::daemon::rpc::resource_verbs::ResourceVerbs;
use crate::daemon::shard::api::Shards;
use crate::daemon::state::automation::AutomationFile;
use crate::daemon::state::board::Board;
use crate::daemon::state::history::History;
use crate::daemon::state::placement::PlacementFile;
use crate::daemon::state::settings::{Invocation, Settings};
use crate::daemon::state::shutdown::Shutdown;
use crate::daemon::workloads::watchdog::Warden;
use crate::daemon::{Program, operations, workloads};
use twinblk_control::controller::{ControllerSettings, Timing};
use twinblk_control::guests::watchdog_timeout;
use twinblk_host::config::{Config, WatchdogMode};

/// All handles of one node. Nothing below `runtime` and `arbitrator` sees this.
pub(crate) struct Handles {
    pub(crate) settings: Arc<Settings>,
    pub(crate) board: Board,
    pub(crate) quorum: Arc<QuorumHandle>,
    pub(crate) shards: Arc<Shards>,
    pub(crate) peers: Arc<PeerClient>,
    pub(crate) mapper: Arc<Mapper>,
    pub(crate) mover: Arc<Mover>,
    pub(crate) notifier: Arc<Notifier>,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) history: Arc<History>,
    pub(crate) placement_file: Arc<PlacementFile>,
    pub(crate) automation_file: Arc<AutomationFile>,
    pub(crate) warden: Arc<Warden>,
    pub(crate) shutdown: Arc<Shutdown>,
    /// Keys by which the nodes know each other. `None` with `tls = "off"`.
    pub(crate) security: Option<Arc<Security>>,
    pub(crate) isolation: Arc<Isolation>,
    /// Listening sockets that are kept for the next run of the daemon.
    pub(crate) kept_listeners: KeptListeners,
    /// Requests from other nodes, on their way from the shard to the control thread.
    pub(crate) incoming_calls: Arc<Mailbox<IncomingCall>>,
}

impl Handles {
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
                PlacementFile::open(state_dir),
            ),
            Program::Arbitrator => (
                History::in_memory(),
                AutomationFile::in_memory(),
                PlacementFile::in_memory(),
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
        let settings = Arc::new(Settings::new(invocation, controller.node, config));
        let board = Board::default();
        if program == Program::Daemon {
            operations::store::load(&settings, &board)?;
        }
        let shutdown = Arc::new(Shutdown::new(&board)?);
        let quorum = Arc::new(QuorumHandle::new(&shutdown)?);
        let (shards, isolation) = (Arc::default(), Arc::default());
        let peers = Arc::new(PeerClient::new(
            &settings,
            &board,
            security.clone(),
            &isolation,
        ));
        let mover = Mover::new(&settings, &board, &quorum, &shards, &peers, &placement_file);
        let reporter = Reporter::new(&settings, &board, &placement_file, &warden);
        Ok(Self {
            notifier: Notifier::open(&settings, &board, &peers),
            mapper: Arc::new(Mapper::new(&settings, &board, &shards)),
            settings,
            board,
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
            security,
            isolation,
            kept_listeners,
            incoming_calls: Arc::new(Mailbox::new(INCOMING_CALLS_MAX)?),
        })
    }

    pub(crate) fn for_beacon(&self) -> BeaconHandles {
        BeaconHandles {
            settings: Arc::clone(&self.settings),
            board: self.board.clone(),
            quorum: Arc::clone(&self.quorum),
            shards: Arc::clone(&self.shards),
            history: Arc::clone(&self.history),
            warden: Arc::clone(&self.warden),
            shutdown: Arc::clone(&self.shutdown),
            security: self.security.clone(),
            isolation: Arc::clone(&self.isolation),
        }
    }

    pub(crate) fn dispatcher(
        &self,
        data_node: Option<(ResourceVerbs, operations::EntryPoints)>,
    ) -> Dispatcher {
        let (resource_verbs, operation_calls) = data_node.unzip();
        Dispatcher {
            settings: Arc::clone(&self.settings),
            board: self.board.clone(),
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
