//! NBD sockets whose resource is not up: those that this process was started with, and those of a systemd socket
//! unit, which outlive `down`.
//!
//! Invariant: nobody is left waiting on a socket whose resource is neither up nor about to be: its clients are
//! disconnected at once.

use core::time::Duration;
use std::path::Path;

use nix::errno::Errno;
use replicator::io::{Completion, Done, Op, OpKey, Socket};
use replicator::types::slab::Key;
use replicator::types::{Instant, ResourceId, Role};

use super::api::{InheritedSocket, ShardEvent};
use super::group::LISTENER;
use super::moving::Moved;
use super::nbd::ACCEPT_PAUSE;
use super::resource::{Accept, Resource};
use super::token::Owner;
use super::{Shard, Timer};

/// How long clients wait after a restart for this node to serve again, before they are refused. Below one second,
/// within which every client should have an answer.
const RETURN_PATIENCE: Duration = Duration::from_millis(900);

/// An NBD socket whose resource is not up.
pub(super) struct IdleSocket {
    socket: InheritedSocket<Socket>,
    /// The accept in flight; `None` while the resource is awaited.
    turning_away: Option<OpKey>,
}

impl Shard {
    pub(super) fn adopt_inherited_sockets(&mut self) -> Result<(), Errno> {
        for inherited in std::mem::take(&mut self.setup.inherited_sockets) {
            let InheritedSocket {
                path,
                socket,
                own,
                awaited,
            } = inherited;
            let socket = self.backend.adopt(socket)?;
            self.keep_idle_socket(InheritedSocket {
                path,
                socket,
                own,
                awaited,
            });
        }
        Ok(())
    }

    /// Keeps a socket whose resource is not up.
    pub(super) fn keep_idle_socket(&mut self, socket: InheritedSocket<Socket>) {
        let awaited = socket.awaited;
        let key = self.idle_sockets.insert(IdleSocket {
            socket,
            turning_away: None,
        });
        if awaited {
            self.timers
                .insert((self.return_end(), Timer::IdleSocket(key)));
        } else {
            self.turn_away(key);
        }
    }

    /// Disconnects clients that come to a socket, since its resource is not there, or not in time.
    pub(super) fn turn_away(&mut self, key: Key) {
        if self.keeps_listeners {
            return;
        }
        let Some(idle) = self.idle_sockets.get_mut(key) else {
            return;
        };
        let listener = idle.socket.socket.clone();
        let accept = Op::Accept { listener };
        let token = Owner::IdleSocket(key).token();
        idle.turning_away = Some(self.backend.submit(token, accept));
    }

    pub(super) fn on_turned_away(&mut self, key: Key, completion: Completion) {
        match completion.result {
            // Dropping it closes the connection.
            Ok(Done::Accepted(client)) => drop(client),
            Ok(Done::Count(_)) | Err(Errno::ECONNABORTED) => {}
            Err(_) => {
                // No file descriptor is left: try again later. If the resource is up by now, this has no effect.
                let at = self.now.plus(ACCEPT_PAUSE);
                if let Some(idle) = self.idle_sockets.get_mut(key) {
                    idle.turning_away = None;
                    self.timers.insert((at, Timer::IdleSocket(key)));
                }
                return;
            }
        }
        self.turn_away(key);
    }

    /// Lets a removed resource come back on any shard, unless its socket is kept here.
    pub(super) fn release_assignment(&self, resource: ResourceId, socket: &Path) {
        if !self
            .idle_sockets
            .iter()
            .any(|(_, idle)| idle.socket.path == socket)
        {
            self.group.release_shard(resource);
        }
    }

    /// Takes the socket at `path` for its resource, if one is kept here. Clients that wait in it go on waiting.
    pub(super) fn take_idle_socket(&mut self, path: &Path) -> Option<InheritedSocket<Socket>> {
        let key = self
            .idle_sockets
            .keys_where(|idle| idle.socket.path == path);
        let idle = self.idle_sockets.remove(*key.first()?)?;
        if let Some(accept) = idle.turning_away {
            self.backend.cancel(accept);
        }
        Some(idle.socket)
    }

    /// Begins to accept clients: at once, or, right after a restart (`awaited`), when this node serves.
    pub(super) fn begin_to_accept(&mut self, key: Key, awaited: bool) {
        if !awaited {
            return self.arm_nbd_accept(key);
        }
        let until = self.now.plus(RETURN_PATIENCE);
        if let Some(resource) = self.resources.get_mut(key) {
            resource.accept = Accept::UntilPrimary(until);
        }
    }

    /// After a restart: lets waiting clients in when this node serves. TCP clients also stop waiting for a resource
    /// that the peer serves.
    pub(super) fn look_at_returning(&mut self, key: Key) {
        let Some(resource) = self.resources.get(key).filter(|it| it.is_awaited()) else {
            return;
        };
        let snapshot = resource.snapshot();
        let serves = resource.role() == Role::Primary && snapshot.size_blocks.is_some();
        if serves {
            self.arm_nbd_accept(key);
        }
        if serves || snapshot.peer_role == Role::Primary {
            self.let_tcp_clients_in();
        }
    }

    /// Accepts TCP clients once no more resources are awaited, since one listener serves the clients of all resources.
    fn let_tcp_clients_in(&mut self) {
        let comes = |resource: &Resource| {
            resource.is_awaited() && resource.snapshot().peer_role != Role::Primary
        };
        let awaits = |idle: &IdleSocket| idle.socket.awaited && idle.turning_away.is_none();
        if !self.resources.iter().any(|(_, it)| comes(it))
            && !self.idle_sockets.iter().any(|(_, idle)| awaits(idle))
            && self.group.note_returned()
        {
            match self.group.nr {
                LISTENER => self.arm_tcp_accept(),
                _ => self.group.send(LISTENER, Moved::ALL_RETURNED),
            }
        }
    }

    /// When a wait that begins now, after a restart, will end.
    pub(super) fn return_end(&self) -> Instant {
        self.now.plus(RETURN_PATIENCE)
    }

    /// Stops accepting clients, but keeps the sockets: new clients wait for the next process of this daemon.
    pub(super) fn keep_listeners(&mut self) {
        self.keeps_listeners = true;
        let mut accepts: Vec<OpKey> = Vec::new();
        for key in self.resources.keys_where(|_| true) {
            if let Some(resource) = self.resources.get_mut(key)
                && let Accept::InFlight(accept) =
                    std::mem::replace(&mut resource.accept, Accept::Idle)
            {
                accepts.push(accept);
            }
        }
        accepts.extend(
            self.idle_sockets
                .iter()
                .filter_map(|(_, idle)| idle.turning_away),
        );
        accepts.extend(self.tcp_accept.take());
        for accept in accepts {
            self.backend.cancel(accept);
        }
    }

    /// Reports the socket of a resource, so that it can be kept for the next process of this daemon.
    pub(super) fn tell_of_listener(&self, key: Key, own: bool) {
        let Some(resource) = self.resources.get(key) else {
            return;
        };
        let Some(Ok(fd)) = resource.listener.as_ref().map(Socket::try_clone) else {
            return;
        };
        self.sink.tell(ShardEvent::Listening {
            resource: resource.setup.resource,
            path: resource.setup.nbd_socket.clone(),
            fd,
            own,
        });
    }
}
