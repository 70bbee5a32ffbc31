//! Sets up a *link*, the TCP connection that replicates one resource to the peer.
//!
//! The dialling node sends a *preamble*, which names the cluster, the resource and a new session id, and the listening
//! node accepts or refuses it. One shard (data path thread) accepts all connections, and hands each over to the shard
//! that runs its resource. The same port also takes *calls* (relayed commands and forwarded NBD clients), which go to
//! the control thread, and *probes*, which only test whether a network path carries large packets.
//!
//! With `[net] tls = "required"`, clear text only carries the request for TLS; the real preamble comes within TLS. The
//! listening side reads nothing of it before the other end has proved to be the peer.

use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};

use core::time::Duration;

use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrStorage, socket};
use replicator::engine::Input;
use replicator::io::{Completion, Done, Op, Socket, clock};
use replicator::protocol::{
    Opening, PREAMBLE_LEN, Preamble, PreambleReply, PreambleStatus, Purpose, SecurePreamble,
    VersionRange,
};
use replicator::types::slab::Key;
use replicator::types::{Instant, PathFault, SessionId};

use super::link::{Link, LinkPhase};
use super::link_end::{LinkEnd, refusal_words};
use super::peering::wants_link;
use super::tls::{LinkTls, TELL_INTERVAL};
use super::{LinkHandover, PeerLinks};
use crate::api::ShardEvent;
use crate::net::{ACCEPT_PAUSE, UnbufferedTls, peer_address, send_at_once};
use crate::reactor::{LinkOp, LinkTimer, Reactor};
use crate::resources::Resources;
use twinblk_host::identity::peers::{client_config, server_config};
use twinblk_net::incoming::{Call, IncomingCall};
use twinblk_net::path_probe::{PROBE_LEN, PROBED_RESOURCE};
use twinblk_net::scopes;
use twinblk_net::security::LogRateLimiter;
use twinblk_quorum::dialer::{Attempt, Dialer};

/// Time for the preamble of a connection that does not come from one of the peer's addresses.
const SET_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for TLS and the preambles between the two nodes. A slow host needs seconds for the handshakes of its resources,
/// and another path would be no faster.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// Most connections whose preamble has not arrived yet, beyond one for each resource: a peer that has restarted dials
/// for all of them at once. The oldest is dropped for a new one.
const SPARE_UNKNOWN_LINKS_MAX: usize = 64;

impl PeerLinks {
    pub(super) fn arm_link_accept(&self, io: &mut Reactor, index: u32) {
        if let Some(listener) = self.listeners.get(index as usize) {
            let accept = Op::Accept {
                listener: listener.clone(),
            };
            io.submit(LinkOp::Accept { listener: index }, accept);
        }
    }

    pub(super) fn on_link_accepted(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        index: u32,
        completion: Completion,
    ) {
        match completion.result {
            Ok(Done::Accepted(socket)) => self.begin_incoming(io, resources, socket, index),
            Ok(Done::Count(_)) | Err(Errno::ECONNABORTED) => {}
            // Out of descriptors or memory, probably not for long, and the peer dials again. Accepting at once
            // could fail in a tight loop.
            Err(errno) => {
                tracing::warn!(%errno, "accepting a connection of the peer");
                let timer = LinkTimer::Accept { listener: index };
                io.set_timer(io.now().plus(ACCEPT_PAUSE), timer);
                return;
            }
        }
        self.arm_link_accept(io, index);
    }

    /// Registers an accepted connection, and waits for its preamble for a limited time.
    fn begin_incoming(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        socket: Socket,
        listener: u32,
    ) {
        // A failover test isolates this node on purpose.
        if self.setup.isolation.holds(clock::now()) {
            return socket.shutdown();
        }
        let unknown = self
            .links
            .keys_where(|link| link.phase == LinkPhase::AwaitPreamble);
        // Connections from the peer's addresses are dropped last; among the others, the oldest first.
        let rank = |key: &Key| {
            self.links
                .get(*key)
                .map(|link| (link.is_from_peer, link.connection_seq))
        };
        // The only shard of a daemon gets its resources without an assignment.
        let resource_count = io.group().assigned_count().max(resources.iter().count());
        if unknown.len() >= resource_count + SPARE_UNKNOWN_LINKS_MAX
            && let Some(oldest) = unknown.into_iter().min_by_key(rank)
        {
            self.drop_link(io, resources, oldest);
        }
        send_at_once(&socket);
        let from = peer_address(&socket).map(|it| it.ip());
        let is_from_peer = from.is_some_and(|ip| {
            let mut all = self.setup.peer_addresses.iter();
            all.any(|address| address.ip().to_canonical() == ip)
        });
        let connection_seq = io.next_connection_seq();
        let mut link = Link::new(
            socket,
            None,
            LinkPhase::AwaitPreamble,
            connection_seq,
            self.buffers.pool(),
        );
        link.is_from_peer = is_from_peer;
        link.path = listener as usize;
        let key = self.links.insert(link);
        let limit = match is_from_peer {
            true => HANDSHAKE_TIMEOUT,
            false => SET_UP_TIMEOUT,
        };
        self.set_link_deadline(io, key, limit);
        self.pump_link(io, resources, key);
    }

    /// Dials the peer for a resource, by the next path to try, if that is due. An existing connection stays until the
    /// new one is established and replaces it.
    pub(crate) fn dial(&mut self, io: &mut Reactor, resources: &mut Resources, resource_key: Key) {
        let of_resource = self
            .peerings
            .get(resource_key)
            .zip(resources.get(resource_key));
        let next = of_resource.and_then(|(peering, resource)| peering.next_dial(resource));
        let Some((_, attempt)) = next.filter(|(at, _)| *at <= io.now()) else {
            return;
        };
        let is_isolated = resources
            .get(resource_key)
            .is_some_and(|it| self.setup.isolation.cuts(io.now(), it.setup().resource));
        let Some(peering) = self.peerings.get_mut(resources, resource_key) else {
            return;
        };
        let (path, dialer) = (attempt.path(), &mut peering.dialer);
        let limit = dialer.connect_timeout();
        let Some(&address) = self.setup.peer_addresses.get(path) else {
            return;
        };
        if is_isolated {
            dialer.note_failure(path, PathFault::NoConnection, io.now());
            return;
        }
        let socket = match fresh_socket(address).and_then(|fd| io.adopt(fd)) {
            Ok(socket) => socket,
            Err(errno) => {
                tracing::warn!(%errno, "cannot create a socket for the connection to the peer");
                dialer.note_failure(path, PathFault::NoConnection, io.now());
                return;
            }
        };
        send_at_once(&socket);
        let session = session_id(self.setup.incarnation, io.group().next_session_nr());
        let phase = LinkPhase::AwaitReply { session };
        let connection_seq = io.next_connection_seq();
        let pool = self.buffers.pool();
        let mut link = Link::new(
            socket.clone(),
            Some(resource_key),
            phase,
            connection_seq,
            pool,
        );
        link.path = path;
        link.is_probe = matches!(attempt, Attempt::Probe(_));
        let key = self.links.insert(link);
        let address = Box::new(SockaddrStorage::from(scopes::current(address)));
        let connect = Op::Connect { socket, address };
        let operation = io.submit(LinkOp::Connect(key), connect);
        if let Some(link) = self.links.get_mut(key) {
            link.phase = LinkPhase::Connecting { operation, session };
        }
        peering.attempt = Some(key);
        self.set_link_deadline(io, key, limit);
    }

    /// After the TCP connect: sends a probe, a request for TLS, or the preamble.
    pub(super) fn on_link_connected(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        key: Key,
        completion: &Completion,
    ) {
        let Some(link) = self.links.get_mut(key) else {
            return;
        };
        let LinkPhase::Connecting { session, .. } = link.phase else {
            return;
        };
        if let Err(errno) = completion.count() {
            tracing::debug!(%errno, "the peer cannot be reached");
            self.drop_link(io, resources, key);
            return;
        }
        let is_probe = link.is_probe;
        self.set_link_deadline(io, key, HANDSHAKE_TIMEOUT);
        match self.secure_opening() {
            _ if is_probe => self.send_probe(key, session),
            None => self.send_preamble(io, resources, key, session),
            Some(opening) => {
                if let Some(link) = self.links.get_mut(key) {
                    link.phase = LinkPhase::AwaitTls { session };
                    link.push_bytes(&opening);
                }
                self.note_dirty_link(key);
            }
        }
        self.pump_link(io, resources, key);
    }

    /// Sends a preamble in a large packet: the peer answers only if that arrives.
    fn send_probe(&mut self, key: Key, session: SessionId) {
        let preamble = Preamble {
            versions: VersionRange::LINK,
            cluster: self.setup.cluster,
            resource: PROBED_RESOURCE,
            from: self.setup.node,
            session,
        };
        let mut probe = preamble.encode().to_vec();
        probe.resize(PROBE_LEN, 0);
        if let Some(link) = self.links.get_mut(key) {
            link.phase = LinkPhase::AwaitReply { session };
            link.push_bytes(&probe);
        }
        self.note_dirty_link(key);
    }

    /// Sends the preamble, which says what this connection is for.
    fn send_preamble(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        key: Key,
        session: SessionId,
    ) {
        let resource = self.links.get(key).and_then(|link| link.resource);
        let Some(resource) = resource.and_then(|key| resources.get(key)) else {
            return self.drop_link(io, resources, key);
        };
        let preamble = Preamble {
            versions: VersionRange::LINK,
            cluster: self.setup.cluster,
            resource: resource.setup().resource,
            from: self.setup.node,
            session,
        };
        if let Some(link) = self.links.get_mut(key) {
            link.phase = LinkPhase::AwaitReply { session };
            link.push_bytes(&preamble.encode());
        }
        self.note_dirty_link(key);
    }

    /// Takes the first bytes of a connection that was dialled from elsewhere, which say what it is for.
    pub(super) fn on_opening(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        key: Key,
        bytes: &[u8; PREAMBLE_LEN],
    ) {
        match Opening::parse(bytes) {
            Ok(Opening::Link(preamble)) => {
                if !self.begin_link_departure(io, key, &preamble) {
                    self.answer_preamble(io, resources, key, &preamble);
                }
            }
            Ok(Opening::Relay(preamble)) => {
                self.hand_call_over(io, resources, key, Call::Relay(preamble))
            }
            Ok(Opening::Forward(preamble)) => {
                self.hand_call_over(io, resources, key, Call::Forward(preamble));
            }
            Ok(Opening::Secure(opening)) if opening.purpose == Purpose::Link => {
                self.on_secure_opening(io, resources, key, &opening);
            }
            Ok(Opening::Secure(opening)) => {
                self.hand_call_over(io, resources, key, Call::Secure(opening))
            }
            Err(error) => {
                static LOG_LIMITER: LogRateLimiter = LogRateLimiter::new();
                if LOG_LIMITER.may_log_unknown_caller() {
                    tracing::warn!(%error, "a connection to the data port does not come from the peer");
                }
                self.drop_link(io, resources, key);
            }
        }
    }

    /// Answers the preamble of a connection that the peer dialled.
    fn answer_preamble(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        key: Key,
        preamble: &Preamble,
    ) {
        let within_tls = self.links.get(key).is_some_and(|it| it.tls.is_some());
        let (status, resource) = self.check_preamble(resources, preamble, within_tls);
        let version = preamble.versions.newest_common(VersionRange::LINK);
        let reply = PreambleReply {
            status,
            version: version.unwrap_or(VersionRange::LINK.max),
        };
        let Some(link) = self.links.get_mut(key) else {
            return;
        };
        link.push_bytes(&reply.encode());
        link.set_version(reply.version);
        self.note_dirty_link(key);
        match resource {
            Some(resource) => self.link_is_up(io, resources, key, resource, preamble.session),
            None => {
                static LOG_LIMITER: LogRateLimiter = LogRateLimiter::new();
                if preamble.resource != PROBED_RESOURCE && LOG_LIMITER.may_log_unknown_caller() {
                    let reason = refusal_words(status);
                    tracing::info!(reason, "the peer's connection is refused");
                }
                self.close_link(io, resources, key);
            }
        }
    }

    /// Hands a connection over that carries a control request or an NBD client instead of a data link. The control
    /// thread decides about it; this event loop only reads the preamble.
    fn hand_call_over(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        key: Key,
        call: Call,
    ) {
        let Some(link) = self.links.get(key) else {
            return;
        };
        // The caller must wait for an answer before it sends more: bytes received here could not be handed over.
        if !link.is_input_consumed() || link.tls.is_some() {
            static LOG_LIMITER: LogRateLimiter = LogRateLimiter::new();
            if LOG_LIMITER.may_log_unknown_caller() {
                tracing::warn!("a forwarded connection did not wait for the answer");
            }
            return self.drop_link(io, resources, key);
        }
        match link.socket.as_fd().try_clone_to_owned() {
            Ok(stream) => {
                // No operation is in flight on the socket, so nothing more happens to it here. It is not shut down:
                // that would end the connection for its new owner, too.
                self.links.remove(key);
                io.tell(ShardEvent::Call(IncomingCall { stream, call }));
            }
            Err(error) => {
                tracing::warn!(%error, "a forwarded connection is dropped");
                self.drop_link(io, resources, key);
            }
        }
    }

    /// Decides whether to accept a preamble. Returns the reply, and the resource if it is accepted.
    fn check_preamble(
        &self,
        resources: &Resources,
        preamble: &Preamble,
        within_tls: bool,
    ) -> (PreambleStatus, Option<Key>) {
        if preamble
            .versions
            .newest_common(VersionRange::LINK)
            .is_none()
        {
            return (PreambleStatus::Version, None);
        }
        if preamble.cluster != self.setup.cluster {
            return (PreambleStatus::Cluster, None);
        }
        if !self.setup.node.is_data() || preamble.from != self.setup.node.peer() {
            return (PreambleStatus::Node, None);
        }
        if !within_tls && self.secure_opening().is_some() {
            return (PreambleStatus::Tls, None);
        }
        let Some(key) = resources.key_of(preamble.resource) else {
            return (PreambleStatus::Resource, None);
        };
        let is_isolated = self.setup.isolation.cuts(clock::now(), preamble.resource);
        match resources.get(key) {
            Some(resource) if wants_link(resource) && !is_isolated => {
                (PreambleStatus::Accepted, Some(key))
            }
            _ => (PreambleStatus::Busy, None),
        }
    }

    /// Handles the peer's answer to a probe, a request for TLS, or the preamble.
    pub(super) fn on_reply(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        key: Key,
        reply: PreambleReply,
    ) {
        let Some(link) = self.links.get(key) else {
            return;
        };
        let (session, resource) = match (link.phase, link.resource) {
            _ if link.is_probe => {
                return self.end_attempt(io, resources, key, |it, path, _| it.note_probed(path));
            }
            (LinkPhase::AwaitTls { session }, Some(_))
                if reply.status == PreambleStatus::Accepted =>
            {
                return self.begin_dialled_tls(io, resources, key, session);
            }
            (
                LinkPhase::AwaitTls { session } | LinkPhase::AwaitReply { session },
                Some(resource),
            ) => (session, resource),
            _ => return self.drop_link(io, resources, key),
        };
        let reason = refusal_words(reply.status);
        match reply.status {
            PreambleStatus::Accepted => {
                if let Some(link) = self.links.get_mut(key) {
                    link.set_version(reply.version);
                }
                self.link_is_up(io, resources, key, resource, session);
            }
            PreambleStatus::Busy | PreambleStatus::Resource => {
                tracing::debug!(reason, "the peer does not accept the connection yet");
                self.end_attempt(io, resources, key, Dialer::note_refusal);
            }
            PreambleStatus::Tls => {
                tracing::warn!("the peer refuses the connection: {reason}");
                self.drop_link(io, resources, key);
            }
            _ => {
                let version = reply.version;
                tracing::warn!(version, "the peer refuses the connection: {reason}");
                self.drop_link(io, resources, key);
            }
        }
    }

    /// Drops a connection that has been answered, and tells the dialer what that shows of its path.
    fn end_attempt(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        key: Key,
        note: impl FnOnce(&mut Dialer, usize, Instant),
    ) {
        if let Some(link) = self.links.get(key)
            && let Some(peering) = link
                .resource
                .and_then(|it| self.peerings.get_mut(resources, it))
            && peering.attempt.take_if(|it| *it == key).is_some()
        {
            note(&mut peering.dialer, link.path, io.now());
        }
        self.drop_link(io, resources, key);
    }

    /// Makes an accepted link the resource's current one, in place of any older link, and tells the engine.
    fn link_is_up(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        key: Key,
        resource_key: Key,
        session: SessionId,
    ) {
        let Some(peering) = self.peerings.get_mut(resources, resource_key) else {
            return self.drop_link(io, resources, key);
        };
        let old = peering.link.replace(key);
        let mut version = VersionRange::LINK.min;
        if let Some(link) = self.links.get_mut(key) {
            version = link.version;
            link.phase = LinkPhase::Up { session };
            link.resource = Some(resource_key);
            peering.attempt = None;
            peering.dialer.note_up(link.path, io.now());
        }
        if let Some(resource) = resources.get_mut(resource_key) {
            resource.note_change();
        }
        // The peer dials again if it lost the old link and this side has not noticed yet, or for a better path.
        if let Some(old) = old.filter(|&old| old != key) {
            self.lose_link(io, resources, old, LinkEnd::Replaced);
        }
        resources.push(resource_key, Input::LinkUp { session, version });
    }

    /// The clear text with which a link to the peer begins, to ask for TLS; `None` if links do not use TLS.
    fn secure_opening(&self) -> Option<[u8; PREAMBLE_LEN]> {
        let security = self.setup.security.as_ref()?;
        let opening = SecurePreamble {
            versions: VersionRange::SECURE,
            cluster: self.setup.cluster,
            from: self.setup.node,
            to: self.setup.node.peer(),
            purpose: Purpose::Link,
        };
        security.covers_links().then(|| opening.encode())
    }

    /// Answers the peer's request for TLS, which comes before its preamble.
    fn on_secure_opening(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        key: Key,
        opening: &SecurePreamble,
    ) {
        // Not valid within TLS: the answer would be sent in clear text.
        if self.links.get(key).is_some_and(|it| it.tls.is_some()) {
            return self.drop_link(io, resources, key);
        }
        let status = self.check_tls_request(opening);
        let reply = PreambleReply {
            status,
            version: VersionRange::SECURE.max,
        };
        let Some(link) = self.links.get_mut(key) else {
            return;
        };
        link.queue.push(&reply.encode());
        self.note_dirty_link(key);
        if status != PreambleStatus::Accepted {
            static LOG_LIMITER: LogRateLimiter = LogRateLimiter::new();
            let due = LOG_LIMITER.is_due(io.now(), TELL_INTERVAL);
            if due && status == PreambleStatus::Tls {
                tracing::warn!(
                    "a connection of the peer uses TLS, but [net] tls is not \"required\" here"
                );
            } else if due {
                let reason = refusal_words(status);
                tracing::info!(reason, "the peer's connection is refused");
            }
            return self.close_link(io, resources, key);
        }
        let security = self.setup.security.as_ref();
        let peer = self.setup.node.peer();
        let server =
            security.map(|it| server_config(&it.peers(peer)).and_then(UnbufferedTls::server));
        self.begin_link_tls(io, resources, key, server, /* is_server */ true);
    }

    /// The status with which to answer the peer's request for TLS.
    fn check_tls_request(&self, opening: &SecurePreamble) -> PreambleStatus {
        let covers_links = |it: &std::sync::Arc<twinblk_net::security::Security>| it.covers_links();
        if opening
            .versions
            .newest_common(VersionRange::SECURE)
            .is_none()
        {
            PreambleStatus::Version
        } else if opening.cluster != self.setup.cluster {
            PreambleStatus::Cluster
        } else if opening.to != self.setup.node || opening.from != self.setup.node.peer() {
            PreambleStatus::Node
        } else if !self.setup.security.as_ref().is_some_and(covers_links) {
            PreambleStatus::Tls
        } else {
            PreambleStatus::Accepted
        }
    }

    /// Begins TLS after the peer has agreed to it, and sends the preamble within.
    fn begin_dialled_tls(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        key: Key,
        session: SessionId,
    ) {
        let peer = self.setup.node.peer();
        let security = self.setup.security.as_ref();
        let client = security.map(|it| client_config(&it.peers(peer), peer.index()));
        let client =
            client.map(|it| it.and_then(|(config, name)| UnbufferedTls::client(config, name)));
        self.begin_link_tls(io, resources, key, client, /* is_server */ false);
        self.send_preamble(io, resources, key, session);
    }

    fn begin_link_tls(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        key: Key,
        connection: Option<Result<UnbufferedTls, rustls::Error>>,
        is_server: bool,
    ) {
        match (connection, self.links.get_mut(key)) {
            (Some(Ok(tls)), Some(link)) => {
                link.tls = Some(Box::new(LinkTls::new(tls, is_server)));
                self.note_dirty_link(key);
            }
            (Some(Err(error)), Some(_)) => {
                tracing::error!(%error, "the TLS handshake with the peer cannot be started");
                self.drop_link(io, resources, key);
            }
            (None, _) | (_, None) => self.drop_link(io, resources, key),
        }
    }

    /// Called when a link's preamble names its resource. Returns whether the link moves to another shard now.
    fn begin_link_departure(&mut self, io: &Reactor, key: Key, preamble: &Preamble) -> bool {
        let Some(to) = io.group().elsewhere(preamble.resource) else {
            return false;
        };
        if let Some(link) = self.links.get_mut(key) {
            link.departure = Some((to, *preamble));
        }
        self.hand_link_over(io, key);
        true
    }

    /// Hands over a link that moves to another shard, unless something is still being sent on it: then this is
    /// called again afterwards.
    pub(super) fn hand_link_over(&mut self, io: &Reactor, key: Key) {
        let link = self.links.get(key).filter(|link| link.queue.is_idle());
        if let Some((to, _)) = link.and_then(|link| link.departure)
            && let Some(link) = self.links.remove(key)
        {
            io.group().send(to, LinkHandover(Box::new(link)));
        }
    }

    /// Takes a link from the shard that has accepted it.
    pub(crate) fn receive_link(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        LinkHandover(link): LinkHandover,
    ) {
        let mut link = *link;
        let Some((_, preamble)) = link.departure.take() else {
            return;
        };
        match io.adopt_moved(&link.socket) {
            Ok(socket) => link.socket = socket,
            Err(errno) => {
                tracing::warn!(%errno, "a connection of the peer is dropped between two threads");
                return link.socket.shutdown();
            }
        }
        link.connection_seq = io.next_connection_seq();
        link.dirty = false;
        let key = self.links.insert(link);
        self.set_link_deadline(io, key, SET_UP_TIMEOUT);
        self.answer_preamble(io, resources, key, &preamble);
        self.pump_link(io, resources, key);
    }
}

/// An id that this node never uses for another session: the high half is random for each process, the low half
/// counts.
fn session_id(incarnation: u128, nr: u32) -> SessionId {
    let [a, b, c, d, ..] = incarnation.to_le_bytes();
    SessionId(u64::from(u32::from_le_bytes([a, b, c, d])) << 32 | u64::from(nr))
}

fn fresh_socket(address: SocketAddr) -> Result<OwnedFd, Errno> {
    let family = if address.is_ipv4() {
        AddressFamily::Inet
    } else {
        AddressFamily::Inet6
    };
    socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_processes_and_two_sessions_of_one_have_different_ids() {
        assert_ne!(session_id(1, 1), session_id(1, 2));
        assert_ne!(session_id(1, 1), session_id(2, 1));
    }
}
