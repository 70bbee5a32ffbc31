//! The steps of a start that depend on the configuration and on this host, in one list.
//!
//! A data node and each cluster of an arbitrator take them as a [`Start`]. `set`, `apply`, `reexec` and the self-check
//! take the same ones as a [rehearsal](super::rehearsal), so a new step cannot be left out of either.
//!
//! A `Shortfall` is something that the daemon can start without, such as the metrics port. The voter store is the file
//! with this node's quorum votes.

use std::fs::File;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::net;
use std::path::Path;
use std::sync::Arc;

use nix::fcntl::Flock;
use replicator::types::NodeId;
use twinblk_api::{Code, ErrorReport};

use super::listener::{OptionalListener, Shortfall};
use super::{addresses, prepare};
use crate::report::errors::directory_refusal;
use crate::state::process_status::Need;
use crate::workloads::watchdog;
use twinblk_host::config::Config;
use twinblk_host::voter_store::VoterStore;
use twinblk_net::binding::{self, How};
use twinblk_net::security::Security;
use twinblk_os::listeners::InheritedSockets;

/// The settings of a start that do not come from the configuration files.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Site<'a> {
    pub(crate) run_dir: &'a Path,
    pub(crate) state_dir: &'a Path,
    /// An arbitrator serves the metrics of its first cluster only.
    pub(crate) serves_metrics: bool,
}

/// The result of the first steps, which only read: the resolved addresses and the TLS keys. They run before the log is
/// started.
pub(crate) struct Local {
    pub(crate) security: Option<Arc<Security>>,
    /// What is to be logged about this host's addresses.
    pub(crate) notes: Vec<String>,
}

impl Local {
    /// Gives `config` the addresses that this host uses, and reads the keys.
    pub(crate) fn read(
        config: &mut Config,
        node: NodeId,
        state_dir: &Path,
    ) -> Result<Self, ErrorReport> {
        prepare::log_level(&config.log)?;
        let notes = addresses::resolve(config, node)?;
        let security = Security::open(config, node, state_dir)?;
        Ok(Self { security, notes })
    }
}

/// The steps that take or change something, which a rehearsal must leave to the running daemon.
pub(crate) trait Acquire {
    type Port;
    type RunLock;
    type Store;

    /// Binds TCP and UDP on one of the node's addresses.
    fn port(&mut self, address: SocketAddr, how: How) -> Result<Self::Port, ErrorReport>;
    /// Creates and locks the run directory.
    fn run_dir(&mut self, dir: &Path) -> Result<Self::RunLock, ErrorReport>;
    /// Prepares the directory of the NBD sockets.
    fn socket_dir(&mut self, config: &Config, dir: &Path) -> Result<(), ErrorReport>;
    fn voter_store(
        &mut self,
        config: &Config,
        node: NodeId,
        dir: &Path,
    ) -> Result<Self::Store, ErrorReport>;
    /// The socket that systemd or the previous process has passed on for `address`, if any.
    fn inherited_listener(&mut self, address: SocketAddr) -> Option<TcpListener>;
    fn listen(&mut self, socket: &TcpListener, address: SocketAddr) -> io::Result<()>;
}

/// What [`acquire`] has got.
pub(crate) struct Acquired<Port, RunLock, Store> {
    /// One for each address of the node.
    pub(crate) ports: Vec<Port>,
    pub(crate) run_lock: RunLock,
    pub(crate) store: Store,
    pub(crate) optional: Optional,
}

/// The parts without which the daemon still starts.
pub(crate) struct Optional {
    pub(crate) listeners: Vec<OptionalListener>,
    /// Missing NBD sockets and a missing watchdog. They are checked again, and reported, when a resource comes up or a
    /// guest starts.
    pub(crate) shortfalls: Vec<Shortfall>,
}

/// The result of [`acquire`] by `A`.
type AcquiredBy<A> = Acquired<<A as Acquire>::Port, <A as Acquire>::RunLock, <A as Acquire>::Store>;

/// Takes the steps after those of [`Local`].
///
/// # Errors
/// Only if the node could neither vote nor serve a volume.
pub(crate) fn acquire<A: Acquire>(
    steps: &mut A,
    site: Site<'_>,
    config: &Config,
    node: NodeId,
) -> Result<AcquiredBy<A>, ErrorReport> {
    let own = prepare::own_addresses(config, node);
    let ports = own.iter().zip(binding::how(own));
    let ports = ports.map(|(address, how)| steps.port(*address, how));
    let ports = ports.collect::<Result<_, _>>()?;
    let run_lock = steps.run_dir(site.run_dir)?;
    let mut shortfalls = Vec::new();
    if node.is_data() {
        steps.socket_dir(config, &config.nbd_directory(node, site.run_dir))?;
        shortfalls.extend(socket_shortfalls(config, node, site.run_dir));
        shortfalls.extend(watchdog_shortfall(config, site.run_dir));
    }
    let store = steps.voter_store(config, node, site.state_dir)?;
    // NBD comes first, in case both have one address.
    let nbd = OptionalListener::for_nbd(config, node, |it| steps.inherited_listener(it));
    let metrics = site
        .serves_metrics
        .then(|| OptionalListener::for_metrics(&config.metrics_of(node)));
    let mut listeners: Vec<_> = nbd.into_iter().chain(metrics.flatten()).collect();
    for listener in &mut listeners {
        listener.open(|socket, address| steps.listen(socket, address));
    }
    Ok(Acquired {
        ports,
        run_lock,
        store,
        optional: Optional {
            listeners,
            shortfalls,
        },
    })
}

/// The NBD sockets that cannot be created. That prevents no start: they may be inherited from a socket unit.
fn socket_shortfalls(config: &Config, node: NodeId, run_dir: &Path) -> Vec<Shortfall> {
    let lacks = |path: &Path, result: io::Result<()>| {
        Some(Shortfall {
            cause: directory_refusal(path, &result.err()?),
            need: Need::NbdSocket(path.to_owned()),
        })
    };
    let dir = config.nbd_directory(node, run_dir);
    // A socket's path has a length limit. Without resources, test it with the shortest possible name.
    let names = config.resources.iter().map(|it| it.name.as_str());
    let names = names.chain(config.resources.is_empty().then_some("r"));
    let too_long = names.filter_map(|name| {
        let path = config.nbd_socket(node, run_dir, name);
        lacks(&path, net::SocketAddr::from_pathname(&path).map(drop))
    });
    let unwritable = lacks(&dir, prepare::probe_dir(&dir));
    unwritable.into_iter().chain(too_long).collect()
}

fn watchdog_shortfall(config: &Config, run_dir: &Path) -> Option<Shortfall> {
    let why = watchdog::check_required(&config.quorum, run_dir).err()?;
    let cause = Code::NoWatchdog.error("the required watchdog cannot be armed", why)
        .next("load the driver of a watchdog that no other program uses: iTCO_wdt, sp5100_tco, hpwdt, ipmi_watchdog")
        .next("or give quorum.watchdog the value \"auto\"");
    Some(Shortfall {
        need: Need::Watchdog,
        cause,
    })
}

/// The real start.
pub(crate) struct Start<'a, Bind> {
    /// Returns the sockets of one address of the node. The clusters of an arbitrator share them.
    pub(crate) bind: Bind,
    pub(crate) inherited: &'a mut InheritedSockets,
}

impl<Port, Bind> Acquire for Start<'_, Bind>
where
    Bind: FnMut(SocketAddr, How) -> Result<Port, ErrorReport>,
{
    type Port = Port;
    type RunLock = Flock<File>;
    type Store = VoterStore;

    fn port(&mut self, address: SocketAddr, how: How) -> Result<Port, ErrorReport> {
        (self.bind)(address, how)
    }

    fn run_dir(&mut self, dir: &Path) -> Result<Flock<File>, ErrorReport> {
        prepare::run_dir(dir)
    }

    fn socket_dir(&mut self, config: &Config, dir: &Path) -> Result<(), ErrorReport> {
        prepare::exports(config, dir, self.inherited)
    }

    fn voter_store(
        &mut self,
        config: &Config,
        node: NodeId,
        dir: &Path,
    ) -> Result<VoterStore, ErrorReport> {
        prepare::voter_store(config, node, dir)
    }

    fn inherited_listener(&mut self, address: SocketAddr) -> Option<TcpListener> {
        self.inherited.take_address(address)
    }

    fn listen(&mut self, socket: &TcpListener, address: SocketAddr) -> io::Result<()> {
        if binding::is_elsewhere(address) {
            tracing::warn!(%address, "this machine does not have this address yet, so nobody can connect to it until then");
        }
        binding::listen_at(socket, address)
    }
}
