//! Rehearses a start of the daemon: tries the [steps of a start](super::start), such as binding ports and opening
//! directories, beside the running daemon, and leaves nothing behind.
//!
//! A key such as `nbd.socket-dir` takes effect at the next start, which may follow a power cut months later, on both
//! hosts at once. A rehearsal finds out now.
//!
//! The *predecessor* is the running daemon, whose ports a real start would find free. A `Shortfall` is something
//! optional that a start would lack, and its `Need` says what.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::{fs, io};

use replicator::types::NodeId;
use serde::{Deserialize, Serialize};
use twinblk_api::{Code, ErrorReport};

use super::listener::Shortfall;
use super::prepare::{self, bind_refusal};
use super::start::{Acquire, Local, Optional, Site, acquire};
use crate::report::errors::directory_refusal;
use crate::state::daemon::Daemon;
use crate::state::process_status::Need;
use twinblk_host::config::Config;
use twinblk_host::libvirt::Libvirt;
use twinblk_host::wait::fixed;
use twinblk_net::binding::{self, How};

/// Environment variable with the [`Predecessor`] as JSON, for a rehearsal by the program that `reexec` would start.
pub(crate) const PREDECESSOR: &str = "TWINBLK_PREDECESSOR";

/// The variable that daemons up to version 0.3.0 set instead of [`PREDECESSOR`]. Its presence marks such a daemon.
const HELD_PORTS: &str = "TWINBLK_HELD_PORTS";

/// What a rehearsal needs to know of the daemon that runs.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Predecessor {
    /// The TCP addresses that the running daemon holds, and would release before the start. `None` if they are unknown;
    /// any address in use is then assumed to be its own.
    tcp: Option<Vec<SocketAddr>>,
    /// Like `tcp`, for UDP.
    udp: Option<Vec<SocketAddr>>,
    /// What the running daemon already lacks. Lacking it after a restart, too, is no setback.
    lacking: Vec<Need>,
    /// The URI of its libvirt.
    libvirt: Option<String>,
    /// It pauses guests around its restart, as versions from 0.5.0 on do.
    pub(crate) pauses_guests: bool,
    /// It has vhost-user sockets for write-through disks, as versions from 0.6.0 on have.
    pub(crate) writes_through: bool,
}

impl Predecessor {
    /// This process.
    pub(crate) fn of(daemon: &Daemon) -> Self {
        let (config, node) = (daemon.config(), daemon.node());
        let lacking =
            daemon.read(|board| Vec::from_iter(board.lacking.iter().map(|it| it.need.clone())));
        let metrics = config.metrics_of(node).listen;
        let metrics = metrics.filter(|it| !lacking.contains(&Need::MetricsAddress(*it)));
        let nbd = config.nbd.listen_of(node);
        let nbd = nbd.filter(|it| !lacking.contains(&Need::NbdAddress(*it)));
        let own = prepare::own_addresses(config, node);
        // One arbitrator process may serve several clusters, which may share ports. An additional cluster does not know
        // the addresses of the others.
        let knows_all = !daemon.is_additional_cluster();
        Self {
            tcp: knows_all.then(|| own.iter().copied().chain(metrics).chain(nbd).collect()),
            udp: knows_all.then(|| own.to_vec()),
            lacking,
            libvirt: config.node(node).map(|it| it.libvirt.clone()),
            pauses_guests: true,
            writes_through: true,
        }
    }

    /// Whether it is a daemon before version 0.5.0. `tcp` is `None` if an operator runs the rehearsal by hand, with no
    /// daemon to judge.
    pub(crate) fn is_too_old(&self) -> bool {
        self.tcp.is_some() && !self.pauses_guests
    }

    /// The value of [`PREDECESSOR`].
    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Reads the environment of a rehearsal.
    pub(crate) fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Self {
        let described = variable(PREDECESSOR).and_then(|json| serde_json::from_str(&json).ok());
        described.unwrap_or_else(|| Self {
            tcp: variable(HELD_PORTS).map(|_| Vec::new()),
            ..Self::default()
        })
    }
}

/// What would be worse after a restart than it is now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Setback {
    NoStart(ErrorReport),
    Shortfall(Shortfall),
}

impl Setback {
    /// What the node would do, as it follows the word "would".
    pub(crate) fn consequence(&self) -> &'static str {
        match self {
            Self::NoStart(_) => "not start",
            Self::Shortfall(it) => it.need.consequence(),
        }
    }

    pub(crate) fn into_cause(self) -> ErrorReport {
        match self {
            Self::NoStart(cause) | Self::Shortfall(Shortfall { cause, .. }) => cause,
        }
    }
}

/// Rehearses a start of this daemon with `config`, in which this node must have its present name and role.
pub(crate) fn rehearse_restart(daemon: &Daemon, config: &Config) -> Vec<Setback> {
    let site = Site {
        run_dir: daemon.run_dir(),
        state_dir: daemon.state_dir(),
        serves_metrics: !daemon.is_additional_cluster(),
    };
    let node = config.node_id(daemon.name()).unwrap_or(daemon.node());
    rehearse(site, config.clone(), node, &Predecessor::of(daemon))
}

/// Rehearses a start of `node` in the place of `predecessor`. Returns one setback of each kind at most.
pub(crate) fn rehearse(
    site: Site<'_>,
    mut config: Config,
    node: NodeId,
    predecessor: &Predecessor,
) -> Vec<Setback> {
    let mut steps = Rehearsal {
        predecessor,
        tcp: Vec::new(),
    };
    let local = Local::read(&mut config, node, site.state_dir);
    let Optional {
        listeners,
        mut shortfalls,
    } = match local.and_then(|_| acquire(&mut steps, site, &config, node)) {
        Ok(acquired) => acquired.optional,
        Err(cause) => return vec![Setback::NoStart(cause)],
    };
    // Nobody has configured the default metrics listener, so losing it is no setback.
    for listener in listeners.into_iter().filter(|it| !it.is_default()) {
        shortfalls.extend_from_slice(listener.shortfalls());
    }
    shortfalls.extend(libvirt_shortfall(&config, node, predecessor));
    shortfalls.retain(|shortfall| !predecessor.lacking.contains(&shortfall.need));
    shortfalls.dedup_by_key(|it| std::mem::discriminant(&it.need));
    shortfalls.into_iter().map(Setback::Shortfall).collect()
}

/// Checks that libvirt answers, but only if `config` changes its URI and has libvirt guests. The one in use is
/// monitored anyway.
fn libvirt_shortfall(
    config: &Config,
    node: NodeId,
    predecessor: &Predecessor,
) -> Option<Shortfall> {
    let uri = &config.node(node).filter(|_| node.is_data())?.libvirt;
    let mut guests = config.resources.iter().filter_map(|it| it.guest.as_ref());
    if predecessor.libvirt.as_ref()? == uri
        || !guests.any(|it| it.qemu.is_none() && it.service.is_none())
    {
        return None;
    }
    // The error has to arrive before the step is given up.
    let timeout = fixed::REHEARSAL_STEP * 9 / 10;
    let error = Libvirt::new(uri).with_timeout(timeout).ping().err()?;
    let cause = Code::LibvirtFailed.error(format!("cannot connect to {uri}"), error.to_string());
    Some(Shortfall {
        need: Need::Libvirt,
        cause: cause.next(format!(
            "start that libvirt, or correct node.{}.libvirt",
            config.node_name(node)
        )),
    })
}

/// Takes each step of a start as a test, and releases at once what it has acquired.
struct Rehearsal<'a> {
    predecessor: &'a Predecessor,
    /// The addresses on which the start would listen so far.
    tcp: Vec<SocketAddr>,
}

impl Acquire for Rehearsal<'_> {
    type Port = ();
    type RunLock = ();
    type Store = ();

    fn port(&mut self, address: SocketAddr, how: How) -> Result<(), ErrorReport> {
        try_bind(self.predecessor.tcp.as_deref(), address, || {
            binding::tcp(address, how).map(drop)
        })
        .map_err(|error| bind_refusal(address, "TCP", &error))?;
        self.tcp.push(address);
        try_bind(self.predecessor.udp.as_deref(), address, || {
            binding::udp(address, how).map(drop)
        })
        .map_err(|error| bind_refusal(address, "UDP", &error))
    }

    fn run_dir(&mut self, dir: &Path) -> Result<(), ErrorReport> {
        let lock = match dir.exists() {
            true => prepare::open_run_lock(dir).map(drop),
            false => Ok(()),
        };
        lock.and_then(|()| prepare::probe_dir(dir))
            .map_err(|error| directory_refusal(dir, &error))
    }

    fn socket_dir(&mut self, _: &Config, dir: &Path) -> Result<(), ErrorReport> {
        let usable = match fs::read_dir(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => prepare::probe_dir(dir),
            listed => listed.map(drop),
        };
        usable.map_err(|error| directory_refusal(dir, &error))
    }

    fn voter_store(
        &mut self,
        config: &Config,
        node: NodeId,
        dir: &Path,
    ) -> Result<(), ErrorReport> {
        prepare::check_voter_store(config, node, dir)
    }

    fn inherited_listener(&mut self, _: SocketAddr) -> Option<TcpListener> {
        None
    }

    fn listen(&mut self, socket: &TcpListener, address: SocketAddr) -> io::Result<()> {
        // The kernel cannot show this conflict while the predecessor has the address.
        if self.tcp.iter().any(|it| binding::overlap(*it, address)) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        self.tcp.push(address);
        try_bind(self.predecessor.tcp.as_deref(), address, || {
            binding::listen_at(socket, address)
        })
    }
}

/// Binds `address`, which may be in use if the predecessor has `held` it.
fn try_bind(
    held: Option<&[SocketAddr]>,
    address: SocketAddr,
    mut bind: impl FnMut() -> io::Result<()>,
) -> io::Result<()> {
    let is_held = held.is_none_or(|held| held.iter().any(|it| binding::overlap(*it, address)));
    prepare::retry_while_busy(fixed::REHEARSAL_BIND, || match bind() {
        Err(error) if is_held && error.kind() == io::ErrorKind::AddrInUse => Ok(()),
        result => result,
    })
}

#[cfg(test)]
mod tests;
