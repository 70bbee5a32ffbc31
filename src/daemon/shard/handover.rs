//! Hands connections over that arrive at one shard and are for a resource of another.
//!
//! All shards share the daemon's ports, and a connection says what it is for only after it was accepted. So the
//! listening shard greets it, and as soon as the resource is known hands it over with its session, its TLS and the
//! bytes that were received already. The receiving shard decides about what it asked for.
//!
//! Invariant: nothing is handed over while an operation on it is in flight, since its bytes could get out of order.

use core::fmt;

use nbd_frontend::{Output, Phase};
use nix::errno::Errno;
use replicator::io::{AlignedBuf, Socket};
use replicator::protocol::preamble::Preamble;
use replicator::types::Payload;
use replicator::types::slab::Key;

use super::Shard;
use super::client::Client;
use super::link::Link;
use super::links::SET_UP_TIMEOUT;

/// Something that one shard hands to another.
pub struct Moved(What);

enum What {
    /// A client that chose a volume of that shard.
    Client(Box<Client>),
    /// A link that the peer dialled.
    Link(Box<Link>),
    /// After a restart, all resources are back: TCP clients may be accepted.
    AllReturned,
}

impl fmt::Debug for Moved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            What::Client(_) => "Moved(client)",
            What::Link(_) => "Moved(link)",
            What::AllReturned => "Moved(all returned)",
        })
    }
}

/// The move of a client to another shard.
pub(super) struct Departure {
    to: usize,
    /// What its session has asked for since the client chose a volume.
    outputs: Vec<Output<AlignedBuf, Payload>>,
}

impl Moved {
    pub(super) const ALL_RETURNED: Self = Self(What::AllReturned);
}

impl Shard {
    pub(super) fn on_moved(&mut self, moved: Moved) {
        match moved.0 {
            What::Client(client) => self.receive_client(*client),
            What::Link(link) => self.receive_link(*link),
            What::AllReturned => self.arm_tcp_accept(),
        }
    }

    /// Called at the end of a client's handshake. Returns whether the client moves to another shard now.
    pub(super) fn begin_departure(&mut self, key: Key, phase: Phase) -> bool {
        let (Phase::Transmission(export) | Phase::Draining(export)) = phase else {
            return false;
        };
        let Some(client) = self.clients.get_mut(key) else {
            return false;
        };
        let chosen = client.choice.get(export.0);
        let Some(chosen) = chosen.filter(|it| it.shard != self.group.nr) else {
            return false;
        };
        client.departure = Some(Departure {
            to: chosen.shard,
            outputs: self.nbd_out.drain().collect(),
        });
        self.note_standing(key);
        self.hand_client_over(key);
        true
    }

    /// Hands over a client that moves to another shard, unless something is still being sent to it: then this is
    /// called again afterwards.
    pub(super) fn hand_client_over(&mut self, key: Key) {
        let leaves = |client: &&Client| client.departure.is_some() && client.queue.is_idle();
        if self.clients.get(key).filter(leaves).is_some()
            && let Some(client) = self.take_client(key)
            && let Some(to) = client.departure.as_ref().map(|it| it.to)
        {
            self.group.send(to, Moved(What::Client(Box::new(client))));
        }
    }

    fn receive_client(&mut self, mut client: Client) {
        let outputs = client.departure.take().map(|it| it.outputs);
        match self.adopt_moved(&client.socket) {
            Ok(socket) => client.socket = socket,
            Err(errno) => {
                tracing::warn!(%errno, "an NBD client is dropped between two threads");
                return client.socket.shutdown();
            }
        }
        client.born = self.next_born();
        client.standing = None;
        client.dirty = false;
        client.starved = false;
        self.guest_buffers.welcome(&mut client);
        let key = self.clients.insert(client);
        self.attach_in_turn(key, outputs.unwrap_or_default());
    }

    /// Called when a link's preamble names its resource. Returns whether the link moves to another shard now.
    pub(super) fn begin_link_departure(&mut self, key: Key, preamble: &Preamble) -> bool {
        let Some(to) = self.group.elsewhere(preamble.resource) else {
            return false;
        };
        if let Some(link) = self.links.get_mut(key) {
            link.departure = Some((to, *preamble));
        }
        self.hand_link_over(key);
        true
    }

    /// Like [`Self::hand_client_over`], for a link.
    pub(super) fn hand_link_over(&mut self, key: Key) {
        let link = self.links.get(key).filter(|link| link.queue.is_idle());
        if let Some((to, _)) = link.and_then(|link| link.departure)
            && let Some(link) = self.links.remove(key)
        {
            self.group.send(to, Moved(What::Link(Box::new(link))));
        }
    }

    fn receive_link(&mut self, mut link: Link) {
        let Some((_, preamble)) = link.departure.take() else {
            return;
        };
        match self.adopt_moved(&link.socket) {
            Ok(socket) => link.socket = socket,
            Err(errno) => {
                tracing::warn!(%errno, "a connection of the peer is dropped between two threads");
                return link.socket.shutdown();
            }
        }
        link.born = self.next_born();
        link.dirty = false;
        let key = self.links.insert(link);
        self.limit_link(key, SET_UP_TIMEOUT);
        self.answer_preamble(key, &preamble);
        self.pump_link(key);
    }

    /// Adopts the socket of a moved connection: the other shard may use another backend, which needs other socket
    /// settings.
    fn adopt_moved(&self, socket: &Socket) -> Result<Socket, Errno> {
        let own = socket.try_clone().map_err(|error| {
            let number = error.raw_os_error();
            number.map_or(Errno::EMFILE, Errno::from_raw)
        })?;
        self.backend.adopt(own)
    }
}
