//! The sockets on which NBD clients are accepted: a Unix socket for each resource, and one TCP listener for all.
//!
//! Listening sockets outlast a restart of the daemon, so that clients wait in the backlog instead of being refused. The
//! new process inherits them. An inherited socket is *awaited* if its resource is expected to come up again: accepting
//! is then delayed until this node serves, at most for [`RETURN_TIMEOUT`].
//!
//! A socket is *idle* while its resource is not up. That applies to inherited sockets, and to those of a systemd socket
//! unit, which outlive `down`.
//!
//! Invariant: no client is left waiting on a socket whose resource is neither up nor awaited: it is disconnected at
//! once.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use core::time::Duration;

use nix::errno::Errno;
use replicator::io::{Completion, Done, Op, OpKey, Socket};
use replicator::types::slab::{Key, Slab};
use replicator::types::{Instant, ResourceId, Role};

use super::shared::SharedNbd;
use super::{Handover, NbdHandover};
use crate::api::{InheritedSocket, NbdTcp, ShardEvent};
use crate::frontend::Context;
use crate::net::ACCEPT_PAUSE;
use crate::reactor::{KeyMap, LISTENER, NbdOp, NbdTimer, Reactor};
use crate::resources::{Resource, Resources};
use twinblk_host::files::remove_volatile;
use twinblk_os::socket_group;

/// How long clients wait after a restart for this node to serve again, before they are refused. Below one second,
/// within which every client should have an answer.
const RETURN_TIMEOUT: Duration = Duration::from_millis(900);

/// The socket of a resource that is up.
struct ResourceSocket {
    path: PathBuf,
    listener: Socket,
    /// This daemon made the socket and removes its path together with the resource.
    is_own: bool,
    accept: Accept,
}

/// State of accepting on the NBD socket; at most one accept is in flight.
enum Accept {
    /// No accept is in flight.
    Idle,
    InFlight(OpKey),
    /// Accepting failed, usually for lack of file descriptors, and is tried again at this time.
    PausedUntil(Instant),
    /// The daemon was restarted: clients wait in the socket until this node serves again, at most until this time.
    UntilPrimary(Instant),
}

/// An NBD socket whose resource is not up.
struct IdleSocket {
    socket: InheritedSocket<Socket>,
    /// The accept in flight, whose client is disconnected at once; `None` while the resource is awaited.
    rejecting_accept: Option<OpKey>,
}

/// The listening NBD sockets of a shard.
pub(super) struct Listeners {
    sockets: KeyMap<ResourceSocket>,
    idle_sockets: Slab<IdleSocket>,
    tcp: Option<Socket>,
    /// The accept in flight on the TCP listener.
    tcp_accept: Option<OpKey>,
    /// The daemon is restarting: this process accepts no more clients, the next one will.
    is_restarting: bool,
    shared: Arc<SharedNbd>,
}

impl Listeners {
    pub(super) fn new(
        io: &mut Reactor,
        tcp: Option<NbdTcp>,
        inherited: Vec<InheritedSocket<OwnedFd>>,
        shared: Arc<SharedNbd>,
    ) -> io::Result<Self> {
        let is_awaited = tcp.as_ref().is_some_and(|it| it.inherited);
        let mut listeners = Self {
            sockets: KeyMap::default(),
            idle_sockets: Slab::default(),
            tcp: tcp
                .map(|it| io.adopt(OwnedFd::from(it.listener)))
                .transpose()?,
            tcp_accept: None,
            is_restarting: false,
            shared,
        };
        match is_awaited {
            true => io.set_timer(io.now().plus(RETURN_TIMEOUT), NbdTimer::TcpAccept),
            false => listeners.arm_tcp_accept(io),
        }
        for InheritedSocket {
            path,
            socket,
            own,
            awaited,
        } in inherited
        {
            let socket = io.adopt(socket)?;
            listeners.keep_idle_socket(
                io,
                InheritedSocket {
                    path,
                    socket,
                    own,
                    awaited,
                },
            );
        }
        Ok(listeners)
    }

    /// Takes the socket at `path` if one is kept here; clients that wait in it go on waiting. Otherwise makes one.
    pub(super) fn open(
        &mut self,
        io: &mut Reactor,
        path: &Path,
    ) -> io::Result<InheritedSocket<Socket>> {
        let kept = self
            .idle_sockets
            .keys_where(|idle| idle.socket.path == path);
        let Some(idle) = kept.first().and_then(|key| self.idle_sockets.remove(*key)) else {
            return Ok(InheritedSocket {
                path: path.to_owned(),
                socket: listen(io, path)?,
                own: true,
                awaited: false,
            });
        };
        if let Some(accept) = idle.rejecting_accept {
            io.cancel(accept);
        }
        Ok(idle.socket)
    }

    /// Begins to accept a resource's clients: at once, or, right after a restart, when this node serves. Reports the
    /// socket, so that it can be kept for the next process of this daemon.
    pub(super) fn add(
        &mut self,
        io: &mut Reactor,
        key: Key,
        resource: ResourceId,
        socket: InheritedSocket<Socket>,
    ) {
        let InheritedSocket {
            path,
            socket: listener,
            own,
            awaited,
        } = socket;
        if let Ok(fd) = listener.try_clone() {
            let path = path.clone();
            io.tell(ShardEvent::Listening {
                resource,
                path,
                fd,
                own,
            });
        }
        let until = io.now().plus(RETURN_TIMEOUT);
        let socket = ResourceSocket {
            path,
            listener,
            is_own: own,
            accept: Accept::UntilPrimary(until),
        };
        self.sockets.insert(key, socket);
        match awaited {
            true => io.set_timer(until, NbdTimer::Accept(key)),
            false => self.arm_accept(io, key),
        }
    }

    /// Removes the path of a socket that this daemon made; a socket of a systemd unit stays open.
    pub(super) fn remove(&mut self, io: &mut Reactor, key: Key) {
        let Some(ResourceSocket {
            path,
            listener,
            is_own,
            accept,
        }) = self.sockets.remove(key)
        else {
            return;
        };
        if let Accept::InFlight(operation) = accept {
            io.cancel(operation);
        }
        if self.is_restarting {
            return;
        }
        if !is_own {
            let socket = InheritedSocket {
                path,
                socket: listener,
                own: false,
                awaited: false,
            };
            self.keep_idle_socket(io, socket);
        } else if let Err(error) = std::fs::remove_file(&path) {
            let path = path.display();
            tracing::warn!(%path, %error, "removing the NBD socket");
        }
    }

    /// Whether the socket at `path` is idle.
    pub(super) fn keeps(&self, path: &Path) -> bool {
        self.idle_sockets
            .iter()
            .any(|(_, idle)| idle.socket.path == path)
    }

    fn arm_accept(&mut self, io: &mut Reactor, key: Key) {
        let Some(socket) = self.sockets.get_mut(key) else {
            return;
        };
        let listener = socket.listener.clone();
        socket.accept = match self.is_restarting {
            true => Accept::Idle,
            false => Accept::InFlight(io.submit(NbdOp::Accept(key), Op::Accept { listener })),
        };
    }

    pub(super) fn on_accept_timer(&mut self, io: &mut Reactor, key: Key) {
        if let Some(Accept::PausedUntil(until) | Accept::UntilPrimary(until)) =
            self.sockets.get(key).map(|it| &it.accept)
            && *until <= io.now()
        {
            self.arm_accept(io, key);
        }
    }

    /// The connection of a new client of a resource, if one has come.
    pub(super) fn on_accepted(
        &mut self,
        cx: &mut Context<'_>,
        key: Key,
        completion: Completion,
    ) -> Option<Socket> {
        let socket = self.sockets.get_mut(key)?;
        let client = match completion.result {
            Ok(Done::Accepted(client)) => Some(client),
            Ok(Done::Count(_)) | Err(Errno::ECONNABORTED) => None,
            // This process has cancelled the accept.
            Err(_) if self.is_restarting => None,
            Err(errno) => {
                let resource = cx.resources.get(key).map(Resource::name);
                tracing::warn!(resource, %errno, "accepting an NBD client");
                let until = cx.io.now().plus(ACCEPT_PAUSE);
                socket.accept = Accept::PausedUntil(until);
                cx.io.set_timer(until, NbdTimer::Accept(key));
                return None;
            }
        };
        self.arm_accept(cx.io, key);
        client
    }

    pub(super) fn arm_tcp_accept(&mut self, io: &mut Reactor) {
        let armed = self.tcp_accept.is_some() || self.is_restarting;
        if let Some(listener) = self.tcp.clone().filter(|_| !armed) {
            self.tcp_accept = Some(io.submit(NbdOp::TcpAccept, Op::Accept { listener }));
        }
    }

    /// The connection of a new TCP client, if one has come.
    pub(super) fn on_tcp_accepted(
        &mut self,
        io: &mut Reactor,
        completion: Completion,
    ) -> Option<Socket> {
        self.tcp_accept = None;
        let client = match completion.result {
            Ok(Done::Accepted(client)) => Some(client),
            Ok(Done::Count(_)) | Err(Errno::ECONNABORTED) => None,
            // This process has cancelled the accept.
            Err(_) if self.is_restarting => None,
            Err(errno) => {
                // EINVAL: the socket does not listen yet, because its address is taken. `status` says so.
                if errno != Errno::EINVAL {
                    tracing::warn!(%errno, "an NBD client cannot be accepted by TCP");
                }
                io.set_timer(io.now().plus(ACCEPT_PAUSE), NbdTimer::TcpAccept);
                return None;
            }
        };
        self.arm_tcp_accept(io);
        client
    }

    /// Keeps a socket whose resource is not up.
    fn keep_idle_socket(&mut self, io: &mut Reactor, socket: InheritedSocket<Socket>) {
        let awaited = socket.awaited;
        let key = self.idle_sockets.insert(IdleSocket {
            socket,
            rejecting_accept: None,
        });
        if awaited {
            io.set_timer(io.now().plus(RETURN_TIMEOUT), NbdTimer::IdleSocket(key));
        } else {
            self.reject_clients(io, key);
        }
    }

    /// Disconnects clients that come to a socket, since its resource is not there, or not in time.
    pub(super) fn reject_clients(&mut self, io: &mut Reactor, key: Key) {
        if self.is_restarting {
            return;
        }
        let Some(idle) = self.idle_sockets.get_mut(key) else {
            return;
        };
        let listener = idle.socket.socket.clone();
        let accept = Op::Accept { listener };

        idle.rejecting_accept = Some(io.submit(NbdOp::IdleSocket(key), accept));
    }

    pub(super) fn on_client_rejected(
        &mut self,
        io: &mut Reactor,
        key: Key,
        completion: Completion,
    ) {
        match completion.result {
            // Dropping it closes the connection.
            Ok(Done::Accepted(client)) => drop(client),
            Ok(Done::Count(_)) | Err(Errno::ECONNABORTED) => {}
            Err(_) => {
                // No file descriptor is left: try again later. If the resource is up by now, this has no effect.
                let at = io.now().plus(ACCEPT_PAUSE);
                if let Some(idle) = self.idle_sockets.get_mut(key) {
                    idle.rejecting_accept = None;
                    io.set_timer(at, NbdTimer::IdleSocket(key));
                }
                return;
            }
        }
        self.reject_clients(io, key);
    }

    /// After a restart: lets waiting clients in when this node serves. TCP clients also stop waiting for a resource
    /// that the peer serves.
    pub(super) fn poll_awaited_resource(
        &mut self,
        io: &mut Reactor,
        resources: &Resources,
        key: Key,
    ) {
        if !self.is_awaited(key) {
            return;
        }
        let Some(resource) = resources.get(key) else {
            return;
        };
        let snapshot = resource.snapshot();
        let serves = resource.role() == Role::Primary && snapshot.size_blocks.is_some();
        if serves {
            self.arm_accept(io, key);
        }
        if serves || snapshot.peer_role == Role::Primary {
            self.accept_tcp_if_none_awaited(io, resources);
        }
    }

    /// Whether clients wait in a resource's socket for this node to serve again, right after a restart.
    fn is_awaited(&self, key: Key) -> bool {
        self.sockets
            .get(key)
            .is_some_and(|it| matches!(it.accept, Accept::UntilPrimary(_)))
    }

    /// Accepts TCP clients once no shard (data path thread) awaits a resource any more, since one listener serves all
    /// resources.
    fn accept_tcp_if_none_awaited(&mut self, io: &mut Reactor, resources: &Resources) {
        let is_expected_here = |(key, resource): (Key, &Resource)| {
            self.is_awaited(key) && resource.snapshot().peer_role != Role::Primary
        };
        let awaits = |idle: &IdleSocket| idle.socket.awaited && idle.rejecting_accept.is_none();
        let shard = io.group().nr();
        // `note_returned` records that this shard is ready, and is true once all are. `LISTENER` is the shard that
        // owns the TCP listener.
        if !resources.iter().any(is_expected_here)
            && !self.idle_sockets.iter().any(|(_, idle)| awaits(idle))
            && self.shared.note_returned(shard)
        {
            match shard {
                LISTENER => self.arm_tcp_accept(io),
                _ => io
                    .group()
                    .send(LISTENER, NbdHandover(Handover::AllReturned)),
            }
        }
    }

    /// Stops accepting clients, but keeps the sockets: new clients wait for the next process of this daemon.
    pub(super) fn keep_for_successor(&mut self, io: &mut Reactor) {
        self.is_restarting = true;
        for socket in self.sockets.values_mut() {
            if let Accept::InFlight(accept) = std::mem::replace(&mut socket.accept, Accept::Idle) {
                io.cancel(accept);
            }
        }
        let of_idle = self
            .idle_sockets
            .iter()
            .filter_map(|(_, idle)| idle.rejecting_accept);
        for accept in of_idle.chain(self.tcp_accept.take()) {
            io.cancel(accept);
        }
    }

    pub(super) fn check_invariants(&self, resources: &Resources) {
        let live = resources.iter().filter(|(_, it)| !it.is_removing());
        assert!(
            live.map(|(key, _)| key)
                .eq(self.sockets.iter().map(|(key, _)| key))
        );
        let is_not_accepting = |(_, it): (Key, &ResourceSocket)| matches!(it.accept, Accept::Idle);
        assert!(
            self.is_restarting || !self.sockets.iter().any(is_not_accepting),
            "a socket accepts nobody"
        );
    }
}

/// Listens on a Unix socket at `path`, replacing what a killed daemon left there.
fn listen(io: &Reactor, path: &Path) -> io::Result<Socket> {
    if let Some(directory) = path.parent() {
        std::fs::create_dir_all(directory)?;
    }
    remove_volatile(path)?;
    let listener = UnixListener::bind(path)?;
    socket_group::share(path)?;
    Ok(io.adopt(OwnedFd::from(listener))?)
}
