//! The listening vhost-user sockets. The protocol lets a client choose neither a volume nor the properties of the
//! device, so the socket's path says both. Each volume has four sockets, one for each [`SocketKind`]: the device that
//! the guest sees is write-back or write-through, and asks for requests of the usual size or for small ones that suit a
//! short queue.
//!
//! Every resource has these sockets, since a domain definition may name one at any time, after `virsh edit` or a
//! restore. Failing to create one does not affect NBD clients; the readiness check of a guest that needs it reports the
//! problem.
//!
//! Unlike NBD sockets, they are not kept across a restart of the daemon: QEMU reconnects until it succeeds.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use replicator::io::{Completion, Done, Op, OpKey, Socket};
use replicator::types::VolumeId;
use replicator::types::slab::{Key, Slab};

use crate::api::ResourceSetup;
use crate::net::ACCEPT_PAUSE;
use crate::reactor::{KeyMap, Reactor, VhostOp, VhostTimer};
use twinblk_host::config::vhost_socket_of;
use twinblk_os::socket_group;
use twinblk_policy::guests::definition::socket::SocketKind;

/// A listening socket. Its path is removed with it.
struct VolumeSocket {
    volume: VolumeId,
    kind: SocketKind,
    path: PathBuf,
    socket: Socket,
}

impl VolumeSocket {
    /// Creates a volume's socket, replacing one that a killed daemon has left. `None` if the resource has no vhost-user
    /// path, or only that of its NBD socket. The paths of all its sockets are derived from that one, `first`.
    fn open(
        io: &Reactor,
        setup: &ResourceSetup,
        volume: VolumeId,
        kind: SocketKind,
    ) -> io::Result<Option<Self>> {
        let Some(first) = setup
            .vhost_socket
            .as_ref()
            .filter(|first| **first != setup.nbd_socket)
        else {
            return Ok(None);
        };
        let mut path = vhost_socket_of(first, &setup.row, volume);
        path.as_mut_os_string().push(kind.suffix());
        match listen(io, &path, setup) {
            Ok(socket) => Ok(Some(Self {
                volume,
                kind,
                path,
                socket,
            })),
            Err(error) => Err(io::Error::new(
                error.kind(),
                format!("{}: {error}", path.display()),
            )),
        }
    }
}

impl Drop for VolumeSocket {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.path) {
            tracing::warn!(path = %self.path.display(), %error, "removing the vhost-user socket");
        }
    }
}

fn listen(io: &Reactor, path: &Path, setup: &ResourceSetup) -> io::Result<Socket> {
    if let Some(directory) = path.parent() {
        DirBuilder::new()
            .recursive(true)
            .mode(0o755)
            .create(directory)?;
    }
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {}
    }
    let listener = UnixListener::bind(path)?;
    // With `vhost-user = true`, QEMU's group gets the socket in any case; otherwise only if it can open the NBD socket.
    match io.is_vhost_user_configured(setup.resource) {
        true => socket_group::share_like(path, &setup.nbd_socket)?,
        false => socket_group::share_no_wider(path, &setup.nbd_socket)?,
    }
    Ok(io.adopt(OwnedFd::from(listener))?)
}

struct Listener {
    resource: Key,
    socket: VolumeSocket,
    /// `None` during the pause after an error.
    accept: Option<OpKey>,
}

/// A client that has connected.
pub(super) struct Accepted {
    pub(super) resource: Key,
    pub(super) volume: VolumeId,
    pub(super) kind: SocketKind,
    pub(super) socket: Socket,
}

/// The listening vhost-user sockets of a shard.
#[derive(Default)]
pub(super) struct Listeners {
    all: Slab<Listener>,
    /// For each resource: the volumes for which a socket was made, or tried.
    volumes: KeyMap<Vec<VolumeId>>,
}

impl Listeners {
    pub(super) fn add_resource(&mut self, io: &mut Reactor, resource: Key, setup: &ResourceSetup) {
        self.volumes.insert(resource, Vec::new());
        self.update(io, resource, setup);
    }

    pub(super) fn remove_resource(&mut self, io: &mut Reactor, resource: Key) {
        self.volumes.remove(resource);
        self.remove_where(io, |it| it.resource == resource);
    }

    pub(super) fn has_resource(&self, resource: Key) -> bool {
        self.volumes.get(resource).is_some()
    }

    /// Creates sockets for a resource's new volumes, and removes those of volumes that are gone.
    pub(super) fn update(&mut self, io: &mut Reactor, resource: Key, setup: &ResourceSetup) {
        let known = self.volumes.get_mut(resource);
        let Some(known) = known.filter(|it| !setup.row.disk_ids().eq(it.iter().copied())) else {
            return;
        };
        let before = std::mem::replace(known, setup.row.disk_ids().collect());
        self.remove_where(io, |it| {
            it.resource == resource && setup.row.disk_ids().all(|id| id != it.socket.volume)
        });
        for volume in setup.row.disk_ids().filter(|it| !before.contains(it)) {
            for kind in SocketKind::all() {
                self.open(io, resource, setup, volume, kind);
            }
        }
    }

    /// Creates a volume's socket and starts accepting on it. A failure is only logged.
    fn open(
        &mut self,
        io: &mut Reactor,
        resource: Key,
        setup: &ResourceSetup,
        volume: VolumeId,
        kind: SocketKind,
    ) {
        match VolumeSocket::open(io, setup, volume, kind) {
            Ok(socket) => socket.into_iter().for_each(|it| self.add(io, resource, it)),
            Err(error) => {
                tracing::warn!(resource = setup.name, %error, "a vhost-user socket cannot be created")
            }
        }
    }

    pub(super) fn accept(&mut self, io: &mut Reactor, key: Key) {
        if let Some(it) = self.all.get_mut(key) {
            let listener = it.socket.socket.clone();
            it.accept = Some(io.submit(VhostOp::Accept(key), Op::Accept { listener }));
        }
    }

    /// Returns the new client, if any, and starts the next accept: at once, or after a pause if this one failed.
    pub(super) fn on_accepted(
        &mut self,
        io: &mut Reactor,
        key: Key,
        completion: Completion,
    ) -> Option<Accepted> {
        let listener = self.all.get_mut(key)?;
        let (resource, volume) = (listener.resource, listener.socket.volume);
        let accepted = match completion.result {
            Ok(Done::Accepted(socket)) => Some(Accepted {
                resource,
                volume,
                kind: listener.socket.kind,
                socket,
            }),
            Ok(Done::Count(_)) | Err(Errno::ECONNABORTED) => None,
            Err(errno) => {
                tracing::warn!(path = %listener.socket.path.display(), %errno, "accepting a vhost-user client");
                listener.accept = None;
                io.set_timer(io.now().plus(ACCEPT_PAUSE), VhostTimer::Accept(key));
                return None;
            }
        };
        self.accept(io, key);
        accepted
    }

    fn add(&mut self, io: &mut Reactor, resource: Key, socket: VolumeSocket) {
        let accept = None;
        let key = self.all.insert(Listener {
            resource,
            socket,
            accept,
        });
        self.accept(io, key);
    }

    fn remove_where(&mut self, io: &mut Reactor, is_gone: impl Fn(&Listener) -> bool) {
        for accept in self
            .all
            .remove_where(is_gone)
            .into_iter()
            .filter_map(|it| it.accept)
        {
            io.cancel(accept);
        }
    }
}
