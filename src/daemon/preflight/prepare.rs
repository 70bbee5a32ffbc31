//! Acquires what a daemon needs before it starts: addresses, directories and the voter store. Each refusal says
//! what is wrong, why, and what to do next.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use nix::fcntl::{Flock, FlockArg};
use replicator::admin::text::quoted;
use replicator::admin::{ErrorId, ErrorReport};
use replicator::io::clock;
use replicator::types::{NodeId, VoterId};

use super::restart_changes::of_place;
use crate::daemon::net::binding::{self, How};
use crate::daemon::net::certificates::Certificates;
use crate::daemon::os::listeners::InheritedSockets;
use crate::daemon::os::socket_group;
use crate::daemon::report::errors::directory_refusal;
use crate::daemon::report::metrics::Listen;
use crate::daemon::shard::api::NbdTcp;
use twinblk_host::config::{Config, MetricsConfig};
use twinblk_host::system_error;
use twinblk_host::voter_store::{OpenStoreError, RESOURCES_MAX, StoreIdentity, VoterStore};

/// How long to retry an address that a killed predecessor may still hold. Its end took up to 0.4 s on a busy
/// machine, and `control.sock` is promised within 5 s.
const BIND_PATIENCE: Duration = Duration::from_secs(2);
const BIND_RETRY_AFTER: Duration = Duration::from_millis(20);

/// A voter store with more names than this causes a warning, while there is still time to reuse old names.
const NAMES_MANY: usize = RESOURCES_MAX / 8 * 7;

/// The TCP and the UDP socket of each address of this node.
#[derive(Debug)]
pub(crate) struct Sockets {
    pub(crate) listeners: Vec<TcpListener>,
    pub(crate) datagrams: Vec<UdpSocket>,
}

/// Binds TCP and UDP on each address.
pub(crate) fn bind_all(addresses: &[SocketAddr]) -> Result<Sockets, ErrorReport> {
    let mut sockets = Sockets {
        listeners: Vec::new(),
        datagrams: Vec::new(),
    };
    for (address, how) in addresses.iter().zip(binding::how(addresses)) {
        let (listener, datagrams) = bind(*address, how)?;
        sockets.listeners.push(listener);
        sockets.datagrams.push(datagrams);
    }
    Ok(sockets)
}

/// Binds TCP and UDP on one address of this node.
pub(crate) fn bind(address: SocketAddr, how: How) -> Result<(TcpListener, UdpSocket), ErrorReport> {
    if how == How::Later {
        tracing::warn!(%address, "this machine does not have this address yet, so its network path is not usable \
                                  until then");
    }
    let refuse =
        |protocol: &'static str| move |error: io::Error| bind_refusal(address, protocol, &error);
    let listener = patiently(|| binding::tcp(address, how)).map_err(refuse("TCP"))?;
    listener.set_nonblocking(true).map_err(refuse("TCP"))?;
    let datagrams = patiently(|| binding::udp(address, how)).map_err(refuse("UDP"))?;
    Ok((listener, datagrams))
}

/// Binds an address that is not among the node's `own` ones. Like those, it may be missing for now: that must not keep
/// the guests of this host from their disks.
fn listen_beside(address: SocketAddr, own: &[SocketAddr]) -> io::Result<TcpListener> {
    let how = binding::how_beside(address, own);
    if how == How::Later {
        tracing::warn!(%address, "this machine does not have this address yet, so nobody can connect to it until then");
    }
    patiently(|| binding::tcp(address, how))
}

/// Binds the address of the metrics; `own`: the node's addresses. The default address, which nobody configured, may be
/// taken, for example by the daemon of another node on this machine. That neither prevents nor delays the start.
pub(crate) fn bind_metrics(
    metrics: &MetricsConfig,
    own: &[SocketAddr],
) -> Result<Option<Listen>, ErrorReport> {
    let Some(address) = metrics.listen else {
        return Ok(None);
    };
    let listener = match metrics.explicit {
        true => listen_beside(address, own),
        false => TcpListener::bind(address),
    };
    match listener {
        Ok(listener) => Ok(Some(Listen::On(listener))),
        Err(error) if metrics.explicit => Err(bind_refusal(address, "metrics", &error)),
        Err(_) => Ok(Some(Listen::Later(address))),
    }
}

/// Binds the TCP listener of NBD and reads its certificates, if one is configured.
pub(crate) fn nbd_tcp(
    config: &Config,
    node: NodeId,
    inherited: &mut InheritedSockets,
) -> Result<Option<NbdTcp>, ErrorReport> {
    let Some(address) = config.nbd.listen_of(node) else {
        return Ok(None);
    };
    let certificates = config
        .nbd
        .tls_dir
        .as_deref()
        .map(certificates)
        .transpose()?;
    let refuse = |error: io::Error| bind_refusal(address, "TCP, for NBD", &error);
    let kept = inherited.take_address(address);
    let inherited = kept.is_some();
    let own = own_addresses(config, node);
    let listener = kept.map_or_else(|| listen_beside(address, own), Ok);
    let listener = listener.map_err(refuse)?;
    listener.set_nonblocking(true).map_err(refuse)?;
    let (scheme, how) = match certificates {
        Some(_) => ("nbds", "TLS"),
        None => ("nbd", "clear text"),
    };
    tracing::info!("NBD is served on {scheme}://{address} ({how})");
    Ok(Some(NbdTcp {
        listener,
        certificates,
        has_default: config.resources.len() == 1,
        inherited,
    }))
}

/// Like [`nbd_tcp`], but only checks the certificates and binds nothing.
pub(crate) fn check_nbd_tcp(config: &Config, node: NodeId) -> Result<(), ErrorReport> {
    let dir = config.nbd.tls_dir.as_deref();
    match dir.filter(|_| config.nbd.listen_of(node).is_some()) {
        Some(dir) => certificates(dir).map(drop),
        None => Ok(()),
    }
}

/// Checks each address by binding it for a moment. A port in `held` may be taken: the daemon that asks has it, and
/// releases it before the start. With `None` it is unknown who has a port, so any may be taken.
pub(crate) fn check_addresses(
    config: &Config,
    node: NodeId,
    held: Option<Vec<u16>>,
) -> Result<(), ErrorReport> {
    let looks = Looks { held };
    let own = own_addresses(config, node);
    for (address, how) in own.iter().zip(binding::how(own)) {
        if how == How::Here {
            looks.tcp(*address, "TCP")?;
            looks.udp(*address)?;
        }
    }
    let metrics = config.metrics_of(node);
    let metrics = metrics.listen.filter(|_| metrics.explicit);
    let nbd = config.nbd.listen_of(node);
    for (address, protocol) in [(metrics, "metrics"), (nbd, "TCP, for NBD")] {
        let address = address.filter(|it| binding::how_beside(*it, own) == How::Here);
        address.map_or(Ok(()), |address| looks.tcp(address, protocol))?;
    }
    Ok(())
}

/// The addresses of `node`.
pub(crate) fn own_addresses(config: &Config, node: NodeId) -> &[SocketAddr] {
    config.node(node).map_or(&[][..], |it| &it.addresses)
}

/// Checks addresses by binding them for a moment.
struct Looks {
    /// Ports that may be taken; `None`: any may.
    held: Option<Vec<u16>>,
}

impl Looks {
    fn tcp(&self, address: SocketAddr, protocol: &str) -> Result<(), ErrorReport> {
        self.judge(address, protocol, TcpListener::bind(address).map(drop))
    }

    fn udp(&self, address: SocketAddr) -> Result<(), ErrorReport> {
        self.judge(address, "UDP", UdpSocket::bind(address).map(drop))
    }

    fn judge(
        &self,
        address: SocketAddr,
        protocol: &str,
        tried: io::Result<()>,
    ) -> Result<(), ErrorReport> {
        let by_whoever_asks = || {
            let held = self.held.as_ref();
            held.is_none_or(|held| held.contains(&address.port()))
        };
        match tried {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && by_whoever_asks() => Ok(()),
            Err(error) => Err(bind_refusal(address, protocol, &error)),
            Ok(()) => Ok(()),
        }
    }
}

/// The ports that a daemon with this configuration holds while [`check_addresses`] runs.
pub(crate) fn held_ports(config: &Config, node: NodeId) -> Vec<u16> {
    let own = config.node(node).into_iter().flat_map(|it| &it.addresses);
    own.copied()
        .chain(config.metrics_of(node).listen)
        .chain(config.nbd.listen_of(node))
        .map(|address| address.port())
        .collect()
}

/// Checks that both directories can be used and that the voter store is this node's, without locking them.
pub(crate) fn check_directories(
    config: &Config,
    node: NodeId,
    run_dir: &Path,
    state_dir: &Path,
) -> Result<(), ErrorReport> {
    open_run_lock(run_dir).map_err(|error| directory_refusal(run_dir, &error))?;
    let identity = identity(config, node)?;
    VoterStore::check(state_dir, &identity).map_err(|error| store_refusal(state_dir, &error))
}

fn certificates(dir: &Path) -> Result<Arc<Certificates>, ErrorReport> {
    let (certificates, doubt) = Certificates::open(dir).map_err(|error| {
        let what = "there are no usable certificates for NBD over TCP";
        ErrorReport::new(ErrorId::NbdCertificates, what, error.to_string())
    })?;
    if let Some(doubt) = doubt {
        tracing::error!("{doubt}; fix the files, then send SIGHUP");
    }
    Ok(Arc::new(certificates))
}

/// Binds, and retries while a killed predecessor still has the address: its sockets close only once the kernel has
/// removed its io_uring.
fn patiently<T>(mut bind: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let deadline = clock::now().plus(BIND_PATIENCE);
    loop {
        match bind() {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && clock::now() < deadline => {
                thread::park_timeout(BIND_RETRY_AFTER);
            }
            result => return result,
        }
    }
}

fn bind_refusal(address: SocketAddr, protocol: &str, error: &io::Error) -> ErrorReport {
    let what = format!("cannot listen on {address} ({protocol})");
    match error.kind() {
        io::ErrorKind::AddrInUse => ErrorReport::new(
            ErrorId::AddressTaken,
            what,
            "another program uses that address",
        ),
        io::ErrorKind::PermissionDenied => {
            let why = "this user may not use ports below 1024";
            ErrorReport::new(ErrorId::Permission, what, why)
        }
        io::ErrorKind::AddrNotAvailable => ErrorReport::new(
            ErrorId::AddressTaken,
            what,
            "this machine does not have that address",
        )
        .next("bring the interface up, or correct [node.*] address"),
        _ => system_error::without_device(what, error),
    }
}

/// Creates the run directory and locks it for this process.
pub(crate) fn run_dir(dir: &Path) -> Result<Flock<File>, ErrorReport> {
    make_dir(dir).map_err(|error| directory_refusal(dir, &error))?;
    let lock = open_run_lock(dir).map_err(|error| directory_refusal(dir, &error))?;
    let locked = Flock::lock(lock, FlockArg::LockExclusiveNonblock).map_err(|(_, errno)| {
        if errno == nix::errno::Errno::EWOULDBLOCK {
            let what = format!("{} is in use by another daemon", dir.display());
            let why = "each node needs a run directory of its own";
            ErrorReport::new(ErrorId::AlreadyRunning, what, why)
        } else {
            directory_refusal(dir, &errno.into())
        }
    })?;
    Ok(locked)
}

/// Creates the directory of the NBD sockets, and removes sockets that an earlier run left there. Inherited ones
/// that stay in use get the group that a new socket would have.
pub(crate) fn exports(
    config: &Config,
    node: NodeId,
    run_dir: &Path,
    inherited: &InheritedSockets,
) -> Result<(), ErrorReport> {
    let dir = config.nbd_directory(node, run_dir);
    // A directory that an operator chose may have sockets of other programs, too.
    let is_ours = |path: &Path| match &config.nbd.socket_dir {
        None => true,
        Some(_) => config.resources.iter().any(|resource| {
            let name = Path::new(&resource.name);
            path.extension().is_some_and(|it| it == "sock")
                && path.file_stem() == Some(name.as_os_str())
        }),
    };
    make_dir(&dir)
        .and_then(|()| remove_left_over_exports(&dir, inherited, is_ours))
        .map_err(|error| directory_refusal(&dir, &error))
}

fn make_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o755).create(dir)
}

fn open_run_lock(dir: &Path) -> io::Result<File> {
    OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(dir.join("lock"))
}

/// Removes the NBD sockets that a killed daemon left behind: clients of a resource that is not up again would find
/// a socket on which nobody answers.
fn remove_left_over_exports(
    dir: &Path,
    inherited: &InheritedSockets,
    is_ours: impl Fn(&Path) -> bool,
) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        if !entry.file_type()?.is_socket() || !is_ours(&path) {
            continue;
        }
        match inherited.at_path(&path) {
            None => fs::remove_file(path)?,
            Some(it) if it.own => socket_group::share(&path)?,
            // The socket unit sets the owner of its socket.
            Some(_) => {}
        }
    }
    Ok(())
}

/// Opens the voter store, and logs whatever is unusual about it.
pub(crate) fn voter_store(
    config: &Config,
    node: NodeId,
    dir: &Path,
) -> Result<VoterStore, ErrorReport> {
    let identity = identity(config, node)?;
    let store = VoterStore::open(dir, &identity).map_err(|error| store_refusal(dir, &error))?;
    if store.was_created() {
        tracing::info!(
            "{}: created a new voter store, so this node is a new voter",
            dir.display()
        );
    }
    if store.damaged_copies() > 0 {
        tracing::warn!(
            "{}: {} damaged sectors, but their copies are intact: check this disk",
            dir.display(),
            store.damaged_copies()
        );
    }
    let names = store.records().count();
    if names > NAMES_MANY {
        tracing::warn!(
            "{}: it remembers {names} resources, including removed ones, and has room for {RESOURCES_MAX}: reuse \
             names of removed resources",
            dir.display()
        );
    }
    check_place(config, node, &store)?;
    Ok(store)
}

/// Refuses if recorded views have this node's voter in the place of the other data node: then the order of the node
/// names has changed, and everything recorded by place would now apply to the wrong node.
fn check_place(config: &Config, node: NodeId, store: &VoterStore) -> Result<(), ErrorReport> {
    let own = Some(store.node().voter);
    let sits_at = |seat: NodeId| {
        let mut views = store.records().filter_map(|(_, record)| record.newest());
        views.any(|view| view.voters.0[seat.index()] == own)
    };
    // Records from before the cluster was set up again do not prevent a start.
    if !node.is_data() || sits_at(node) || !sits_at(node.peer()) {
        return Ok(());
    }
    let (name, other) = (config.node_name(node), config.node_name(node.peer()));
    let harm = of_place(name, node.peer(), other);
    let what = format!("{name} is not the same node as before");
    Err(ErrorReport::new(ErrorId::ClusterShape, what, harm.why).next(harm.next))
}

fn identity(config: &Config, node: NodeId) -> Result<StoreIdentity, ErrorReport> {
    let fresh = clock::random_id().map_err(|error| system("randomness", &error))?;
    Ok(StoreIdentity {
        cluster: config.cluster.clone(),
        node: config.node_name(node).to_owned(),
        fresh_voter: VoterId(fresh),
    })
}

#[deny(clippy::wildcard_enum_match_arm)]
fn store_refusal(dir: &Path, error: &OpenStoreError) -> ErrorReport {
    let what = format!("cannot use {}", dir.display());
    let why = error.to_string();
    match error {
        OpenStoreError::Locked { .. } => ErrorReport::new(ErrorId::AlreadyRunning, what, why),
        OpenStoreError::System { error, .. } => directory_refusal(dir, error),
        OpenStoreError::Foreign { .. } => ErrorReport::new(ErrorId::DirectoryUnusable, what, why)
            .next("name this node's own directory with --state-dir DIR"),
        OpenStoreError::Newer { .. } => ErrorReport::new(ErrorId::MetadataTooNew, what, why),
        OpenStoreError::Damaged { path, .. } => {
            ErrorReport::new(ErrorId::StoreDamaged, what, why).next(format!(
                "move {} away, but keep it, and start again: this node then starts as a new voter, without a vote on \
                 resources that already exist",
                quoted(&path.to_string_lossy())
            ))
        }
        _ => ErrorReport::new(ErrorId::DirectoryUnusable, what, why),
    }
}

/// The refusal if the system lacks something that it normally always has.
pub(crate) fn system(what: &str, error: &io::Error) -> ErrorReport {
    system_error::without_device(format!("no {what}"), error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_is_rehearsed_with_its_addresses() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = taken.local_addr().unwrap();
        let by = |held: Option<&[u16]>| Looks {
            held: held.map(<[u16]>::to_vec),
        };
        let refused = by(Some(&[])).tcp(address, "TCP").unwrap_err();
        assert_eq!(refused.id, ErrorId::AddressTaken.code());
        // The daemon that asks holds the port.
        by(Some(&[1, address.port()])).tcp(address, "TCP").unwrap();
        by(None).tcp(address, "TCP").unwrap();
        // TEST-NET-1: no machine has it.
        let elsewhere = SocketAddr::from(([192, 0, 2, 1], address.port()));
        by(None).tcp(elsewhere, "TCP").unwrap_err();
        by(None).udp(elsewhere).unwrap_err();
        drop(taken);
        by(Some(&[])).tcp(address, "TCP").unwrap();
    }

    /// Story: after a power cut the switch of the LAN was dead, so no address was set on it. The daemon did not start,
    /// because its metrics were to be served there, and no guest of the host had a disk.
    #[test]
    fn metrics_on_an_address_that_is_missing_prevent_no_start() {
        let metrics = MetricsConfig {
            // TEST-NET-1: no machine has it.
            listen: Some(SocketAddr::from(([192, 0, 2, 1], 0))),
            explicit: true,
        };
        let own = SocketAddr::from(([127, 0, 0, 1], 0));
        let bound = bind_metrics(&metrics, &[own]).unwrap();
        assert!(matches!(bound, Some(Listen::On(_))));
        let refused = bind_metrics(&metrics, &[]).unwrap_err();
        assert_eq!(refused.id, ErrorId::AddressTaken.code());
    }

    #[test]
    fn a_full_disk_needs_space_and_not_other_permissions() {
        let steps = |kind: io::ErrorKind| {
            let error = io::Error::from(kind);
            directory_refusal(Path::new("state"), &error).next
        };
        let full = steps(io::ErrorKind::StorageFull);
        assert_eq!(full, ["free space on the file system of that directory"]);
        let general = steps(io::ErrorKind::NotFound);
        assert_eq!(general, ErrorId::DirectoryUnusable.next());
    }
}
