//! The source host's end of the tunnel that carries a live migration through the cluster's TLS.
//!
//! For as long as one migration lasts, it listens on Unix sockets that stand in for the target's libvirt and QEMU, and
//! gives `virsh migrate` their addresses. Each accepted connection is copied to a stream of its own to the peer's
//! daemon. The ticket is the number by which the peer recognises the migration that it has agreed to.

use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::sync::OnceLock;
use std::thread::{self, Scope};
use std::{fs, io};

use nix::poll::{PollFd, PollFlags};
use nix::sys::socket::{getsockopt, sockopt};
use nix::unistd::Uid;
use twinblk_api::{ErrorReport, TunnelStream, Verb};

use super::spawn;
use crate::peer::relay::{PeerClient, RELAYS_MAX};
use crate::state::daemon::Daemon;
use crate::workloads::hypervisor::sockets::{MemorySocket, SocketDir, libvirt_uri};
use twinblk_host::rpc::{self, RpcError, Silence};
use twinblk_net::duplex::Broken;
use twinblk_net::wire::Wire;
use twinblk_net::{dial, duplex};
use twinblk_os::polling::poll_until;

/// Most connections of one migration, which `--parallel` multiplies. The peer needs its other slots for commands.
const STREAMS_MAX: usize = RELAYS_MAX;

/// Attempts to connect to the peer. A target that is busy starting QEMU may miss the deadline of a handshake.
const CALLS_MAX: usize = 3;

/// Options of `virsh migrate` that send the memory within libvirt's connection. That is slower, but needs no socket.
const WITHIN_LIBVIRT: [&str; 2] = ["--p2p", "--tunnelled"];

#[derive(Debug, thiserror::Error)]
pub(crate) enum TunnelError {
    #[error("this host cannot open the tunnel: {}", dial::words(.0))]
    Local(#[from] io::Error),
    #[error("{}: {}", .0.what, .0.why)]
    Refused(Box<ErrorReport>),
    #[error("the tunnel broke: {}", dial::words(.0))]
    Broken(io::Error),
    #[error(
        "the tunnel carries at most {STREAMS_MAX} connections: lower --parallel-connections in migrate-options"
    )]
    TooManyStreams,
}

/// The tunnel of one migration.
pub(crate) struct Tunnel<'a> {
    pub(crate) daemon: &'a Daemon,
    pub(crate) peers: &'a PeerClient,
    pub(crate) resource: &'a str,
    pub(crate) domain: &'a str,
    pub(crate) ticket: u64,
}

/// The listening sockets, which are removed when this is dropped.
struct TunnelSockets {
    listeners: Vec<(TunnelStream, UnixListener)>,
    libvirt: PathBuf,
    memory_dir: Option<SocketDir>,
}

impl Drop for TunnelSockets {
    fn drop(&mut self) {
        fs::remove_file(&self.libvirt).ok();
    }
}

impl Tunnel<'_> {
    /// Keeps the tunnel open while `migrate` runs, which gets the target's URI and all options for `virsh migrate`.
    /// Returns its result, and the tunnel's first failure, which matters only if the migration has failed.
    pub(crate) fn carry<T>(
        &self,
        options: &[String],
        migrate: impl FnOnce(&[String]) -> T,
    ) -> Result<(T, Option<TunnelError>), TunnelError> {
        let (sockets, arguments) = self.listen(options)?;
        // `running` is dropped when `migrate` returns. That makes `stop` readable, which ends all tunnel threads.
        let (stop, running) = io::pipe()?;
        let failure = OnceLock::new();
        let outcome = thread::scope(|scope| {
            let (_running, stop, failure) = (running, stop.as_fd(), &failure);
            spawn(scope, move || {
                if let Err(error) = self.accept(scope, &sockets, stop, failure) {
                    failure.set(error).ok();
                }
            })
            .map(|_| migrate(&arguments))
        })?;
        Ok((outcome, failure.into_inner()))
    }

    /// Creates the local sockets, and returns them with the arguments for `virsh migrate`. Guest memory gets its own
    /// socket if possible, unless `options` already choose a route for it.
    fn listen(&self, options: &[String]) -> io::Result<(TunnelSockets, Vec<String>)> {
        let libvirt = self
            .daemon
            .run_dir()
            .join(format!("tunnel-{:x}", self.ticket));
        let libvirt = std::path::absolute(libvirt)?;
        let mut arguments = [&[libvirt_uri(&libvirt)], options].concat();
        let mut sockets = TunnelSockets {
            listeners: vec![(TunnelStream::Libvirt, UnixListener::bind(&libvirt)?)],
            libvirt,
            memory_dir: None,
        };
        let has = |name: &str| options.iter().any(|it| it.split('=').next() == Some(name));
        match MemorySocket::of(self.daemon, self.domain, self.ticket) {
            _ if ["--migrateuri", "--tunnelled", "--tunneled"]
                .into_iter()
                .any(has) => {}
            Some(socket) => {
                let (listener, dir) = socket.listen()?;
                sockets.listeners.push((TunnelStream::Memory, listener));
                sockets.memory_dir = Some(dir);
                arguments.extend(["--migrateuri".to_owned(), socket.uri()]);
            }
            None => arguments.extend(
                WITHIN_LIBVIRT
                    .into_iter()
                    .filter(|it| !has(it))
                    .map(str::to_owned),
            ),
        }
        Ok((sockets, arguments))
    }

    /// Gives each connection a thread, until `stop` is closed.
    fn accept<'scope>(
        &'scope self,
        scope: &'scope Scope<'scope, '_>,
        sockets: &TunnelSockets,
        stop: BorrowedFd<'scope>,
        failure: &'scope OnceLock<TunnelError>,
    ) -> Result<(), TunnelError> {
        let mut streams = 0;
        loop {
            let fds = [stop]
                .into_iter()
                .chain(sockets.listeners.iter().map(|it| it.1.as_fd()));
            let mut fds: Vec<_> = fds.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
            poll_until(&mut fds, None);
            let (stream, listener) = match fds.iter().position(|it| it.any() == Some(true)) {
                None => continue,
                Some(0) => return Ok(()),
                Some(index) => &sockets.listeners[index - 1],
            };
            let (stream, (local, _)) = (*stream, listener.accept()?);
            if stream == TunnelStream::Libvirt && !is_privileged(&local) {
                continue;
            }
            streams += 1;
            if streams > STREAMS_MAX {
                return Err(TunnelError::TooManyStreams);
            }
            spawn(scope, move || {
                let error = match self
                    .open(stream)
                    .map(|wire| duplex::copy(local, wire, stop))
                {
                    // The local libvirt or QEMU has closed its end. That is no failure of the tunnel, and libvirt
                    // reports the reason.
                    Ok(Ok(()) | Err(Broken::Local(_))) => return,
                    Ok(Err(Broken::Remote(error))) => TunnelError::Broken(error),
                    Err(error) => error,
                };
                failure.set(error).ok();
            })?;
        }
    }

    /// Opens one stream to the peer's daemon, retrying while that is unreachable.
    fn open(&self, stream: TunnelStream) -> Result<Wire, TunnelError> {
        let command = Verb::Tunnel {
            resource: self.resource.to_owned(),
            ticket: self.ticket,
            stream,
        };
        let request = rpc::stream(command);
        let open = || self.peers.open(&request);
        let reached = (1..CALLS_MAX)
            .map(|_| open())
            .find(|opened| !matches!(opened, Err(RpcError::Unknown(Silence::Unreachable, _))));
        reached.unwrap_or_else(open).map_err(|error| match error {
            RpcError::Unknown(Silence::Broken, report) => {
                TunnelError::Broken(io::Error::other(report.why))
            }
            RpcError::Refused(report) | RpcError::Unknown(_, report) => {
                TunnelError::Refused(report.into())
            }
        })
    }
}

/// Whether the peer would connect a migration of this resource to a libvirt that answers.
pub(crate) fn is_usable(peers: &PeerClient, resource: &str) -> bool {
    let resource = resource.to_owned();
    peers.ask(rpc::verb(Verb::TunnelCheck { resource })).is_ok()
}

/// Whether the client is root or the daemon's own user. Nobody else may reach the peer's libvirt.
fn is_privileged(client: &UnixStream) -> bool {
    getsockopt(client, sockopt::PeerCredentials)
        .is_ok_and(|it| [0, Uid::effective().as_raw()].contains(&it.uid()))
}
