//! The state that an arbitrator has for one of the clusters in which it votes, and how that is opened and closed.
//!
//! One arbitrator process can be the third voter of many clusters. The *first* cluster is configured in the
//! configuration directory itself, and each *further* one below `clusters.d`. A [`Cluster`] owns its directories, keys,
//! control socket and *voter store*, the file with its votes, and knows of no other cluster. Its `Beacon`, the state
//! machine that answers heartbeats and votes, is handed to the thread that reads the UDP sockets. *Monitors* are
//! periodic checks.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use nix::fcntl::Flock;
use replicator::io::clock;
use replicator::types::Instant;
use twinblk_api::ErrorReport;

use super::control::Endpoints;
use super::ports::{Port, Ports};
use crate::Program;
use crate::monitors::key_rotation::KeyMonitor;
use crate::monitors::listeners::ListenerMonitor;
use crate::monitors::problems::self_check::SelfCheck;
use crate::monitors::scheduler::Monitor;
use crate::preflight::start::{Acquired, Site, Start, acquire};
use crate::quorum::beacon::Beacon;
use crate::quorum::store::Watched;
use crate::report::errors;
use crate::rpc::control_socket::CONTROL_SOCKET;
use crate::runtime::args::Flags;
use crate::runtime::handles::Handles;
use crate::runtime::running::{addresses_of_others, controller_settings, failed, make_controller};
use crate::runtime::start::{NodeFiles, log_warnings, site};
use crate::state::board::{Publisher, subject};
use twinblk_net::binding::How;
use twinblk_net::udp::Carrier;
use twinblk_os::guarded::Guarded;
use twinblk_os::listeners::{InheritedSockets, KeptListeners};
use twinblk_os::log;

/// A cluster that is served.
pub(super) struct Cluster {
    /// The hash of its name, by which datagrams and calls name it.
    pub(super) key: u64,
    /// Its name if it is a further cluster; `None` if it is the first one.
    pub(super) further: Option<Arc<str>>,
    /// The configuration, status and mailboxes that a daemon of this cluster alone would have.
    pub(super) node: Arc<Handles>,
    /// The arbitrator's addresses, in the order of this cluster's configuration.
    pub(super) ports: Vec<Arc<Port>>,
    /// The voter store. Locked by the thread that writes to it.
    pub(super) store: Mutex<Watched>,
    /// Its control socket, and the calls of its hosts.
    pub(super) endpoints: Endpoints,
    /// Publishes the state of the system disk in this cluster's status.
    pub(super) disks: Publisher<subject::Disks>,
    /// Watches the cluster's TLS keys for changes; `None` without keys.
    keys: Option<KeyMonitor>,
    /// Keeps the optional listener for metrics open, which only the first cluster has. `None` once the cluster is
    /// closed.
    listeners: Guarded<Option<ListenerMonitor>>,
    /// The periodic check of this host, and the time of its next run.
    self_check: Guarded<(SelfCheck, Instant)>,
    /// The lock on the run directory, which keeps a second daemon out.
    _run_lock: Flock<File>,
}

impl Cluster {
    /// Binds the cluster's ports, locks its run directory, opens its voter store, and builds its state. `flags` name
    /// its own directories. Nothing is answered until the caller hands the returned [`Beacon`] to the voting thread.
    pub(super) fn open(
        further: Option<Arc<str>>,
        files: NodeFiles,
        flags: &Flags,
        ports: &mut Ports,
        program_path: PathBuf,
    ) -> Result<(Self, Beacon), ErrorReport> {
        let (config, id) = (log_warnings(files.checked, &files.notes), files.node);
        let site = Site {
            serves_metrics: further.is_none(),
            ..site(flags)
        };
        let mut start = Start {
            bind: |address: SocketAddr, how: How| ports.bind(address, how),
            inherited: &mut InheritedSockets::default(),
        };
        let Acquired {
            ports,
            run_lock,
            store,
            optional,
        } = acquire(&mut start, site, &config, id)?;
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
        let beacon = Beacon::new(node.for_beacon(), make_controller(settings)?, carrier);
        let endpoints = Endpoints::new(&node, further.clone())
            .map_err(|error| errors::directory_refusal(&flags.run_dir, &error))?;
        let publishers = node.monitor_publishers.take();
        let listeners = ListenerMonitor::new(&node.for_monitors(), &node.process, optional);
        let self_check = SelfCheck::new(&node.daemon, publishers.self_check);
        let cluster = Self {
            key: node.daemon.cluster(),
            further,
            disks: publishers.disks,
            keys: (node.security.clone())
                .map(|security| KeyMonitor::new(publishers.keys, security)),
            node,
            ports,
            store: Mutex::new(Watched::new(store)),
            endpoints,
            listeners: Guarded::new(Some(listeners)),
            self_check: Guarded::new((self_check, clock::now())),
            _run_lock: run_lock,
        };
        Ok((cluster, beacon))
    }

    /// Runs the monitors that an arbitrator has in common with a data node. It may wait for a disk.
    pub(super) fn monitor(&self) {
        let node = self.node.for_monitors();
        if let Some(keys) = &self.keys {
            keys.check(&node.daemon);
        }
        if let Some(listeners) = &mut *self.listeners.lock() {
            listeners.run(&node);
        }
        let (self_check, due) = &mut *self.self_check.lock();
        if clock::now() >= *due {
            self_check.run(&node);
            *due = clock::now().plus(self_check.interval());
        }
    }

    /// Runs `work`, and has its log lines name this cluster.
    pub(super) fn logged<T>(&self, work: impl FnOnce() -> T) -> T {
        log::about_cluster(self.further.as_ref(), work)
    }

    /// Why the arbitrator cannot vote in this cluster until it is opened again; `None`: it can.
    pub(super) fn failure(&self) -> Option<String> {
        self.node.daemon.read(|board| board.fatal.clone())
    }

    /// Stops the cluster, and removes its control socket so that clients see that it is no longer served.
    pub(super) fn close(&self) {
        self.node.shutdown.begin_stop();
        // This cluster still holds the lock on its run directory, so the socket cannot be another daemon's.
        fs::remove_file(self.node.daemon.run_dir().join(CONTROL_SOCKET)).ok();
        drop(self.listeners.lock().take());
    }
}
