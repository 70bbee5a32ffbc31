//! One cluster of an arbitrator: all that it has for itself, and how that is opened. Knows of no other cluster.

use std::fs::{self, File};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use nix::fcntl::Flock;
use replicator::admin::ErrorReport;

use super::control::Entrance;
use super::ports::{Port, Ports};
use super::shared::lock;
use crate::daemon::Program;
use crate::daemon::net::security::LogRateLimiter;
use crate::daemon::net::udp::Carrier;
use crate::daemon::os::listeners::KeptListeners;
use crate::daemon::os::log;
use crate::daemon::preflight::prepare;
use crate::daemon::quorum::beacon::Beacon;
use crate::daemon::quorum::store::Watched;
use crate::daemon::report::errors;
use crate::daemon::report::metrics::{Server, Source};
use crate::daemon::rpc::control_socket::CONTROL_SOCKET;
use crate::daemon::runtime::args::Flags;
use crate::daemon::runtime::handles::Handles;
use crate::daemon::runtime::running::{
    addresses_of_others, controller_settings, failed, make_controller,
};
use crate::daemon::runtime::start::{NodeFiles, log_warnings};
use crate::daemon::state::board::{Publisher, subject};

/// A cluster that is served.
pub(super) struct Cluster {
    /// The hash of its name, by which datagrams and calls name it.
    pub(super) key: u64,
    /// Its name if it is a further cluster; `None` if it is the first one.
    pub(super) further: Option<Arc<str>>,
    pub(super) node: Arc<Handles>,
    /// The arbitrator's addresses, in the order of this cluster's configuration.
    pub(super) ports: Vec<Arc<Port>>,
    /// Locked by the thread that writes to it.
    pub(super) store: Mutex<Watched>,
    pub(super) entrance: Entrance,
    /// Limits how often it is logged that its keys cannot be replaced.
    pub(super) keys_logged: LogRateLimiter,
    pub(super) keys: Publisher<subject::Keys>,
    /// Only the first cluster has them: they take a port and a thread.
    metrics: Mutex<Option<Server>>,
    _run_lock: Flock<File>,
}

impl Cluster {
    /// Acquires what the cluster needs; `flags` name its own directories. Nothing is answered yet.
    pub(super) fn open(
        further: Option<Arc<str>>,
        files: NodeFiles,
        flags: &Flags,
        ports: &mut Ports,
        program_path: PathBuf,
    ) -> Result<(Self, Beacon), ErrorReport> {
        let extensions = files.extensions().clone();
        let (config, id) = (log_warnings(files.checked, &files.notes), files.node);
        let addresses = prepare::own_addresses(&config, id);
        let ports = ports.bind_all(addresses)?;
        let metrics = match further {
            None => prepare::bind_metrics(&config.metrics_of(id), addresses)?,
            Some(_) => None,
        };
        let run_lock = prepare::run_dir(&flags.run_dir)?;
        let store = prepare::voter_store(&config, id, &flags.state_dir)?;
        let settings = controller_settings(&config, id, &store, flags)?;
        let sockets = ports.iter().map(|it| Arc::clone(&it.datagrams)).collect();
        let carrier = Carrier::new(sockets, &addresses_of_others(&config, id));
        let carrier = carrier.map_err(failed("UDP sockets"))?;
        let node = Arc::new(
            Handles::new(
                Program::Arbitrator,
                program_path,
                config,
                &settings,
                flags,
                KeptListeners::of_this_process(false),
                files.security,
            )
            .map_err(failed("eventfd"))?,
        );
        node.settings.set_extensions(extensions);
        let beacon = Beacon::new(node.for_beacon(), make_controller(settings)?, carrier);
        let entrance = Entrance::new(&node, further.clone())
            .map_err(|error| errors::directory_refusal(&flags.run_dir, &error))?;
        let source: Arc<dyn Source> = Arc::clone(&node.reporter) as _;
        let metrics = metrics.map(|listen| Server::start(listen, source));
        let metrics = metrics
            .transpose()
            .map_err(failed("thread for the metrics"))?;
        let cluster = Self {
            key: node.settings.cluster(),
            further,
            keys: node.monitor_publishers.take().keys,
            node,
            ports,
            store: Mutex::new(Watched::new(store)),
            entrance,
            keys_logged: LogRateLimiter::new(),
            metrics: Mutex::new(metrics),
            _run_lock: run_lock,
        };
        Ok((cluster, beacon))
    }

    /// Runs `work`, and has its log lines name this cluster.
    pub(super) fn logged<T>(&self, work: impl FnOnce() -> T) -> T {
        log::about_cluster(self.further.as_ref(), work)
    }

    /// Why the arbitrator cannot vote in this cluster until it is opened again; `None`: it can.
    pub(super) fn failure(&self) -> Option<String> {
        self.node.board.read(|board| board.fatal.clone())
    }

    /// Lets clients know that it is no longer served.
    pub(super) fn close(&self) {
        self.node.shutdown.begin_stop();
        // The path is still this cluster's, by the lock on its run directory.
        fs::remove_file(self.node.settings.run_dir().join(CONTROL_SOCKET)).ok();
        drop(lock(&self.metrics).take());
    }
}
