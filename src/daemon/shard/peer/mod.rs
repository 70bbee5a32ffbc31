//! Links to the peer: listening, dialling, preambles, and the messages between engines.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::Ordering;

use core::fmt::Display;
use core::time::Duration;

use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, SockFlag, SockType, SockaddrStorage, setsockopt, socket, sockopt,
};
use replicator::engine::{CloseReason, Input};
use replicator::io::{Completion, Done, Op, Socket, clock};
use replicator::protocol::preamble::{Preamble, PreambleReply, PreambleStatus, VersionRange};
use replicator::protocol::{Message, Opening, Purpose};
use replicator::types::slab::Key;
use replicator::types::{Instant, NodeId, PathFault, ResourceId, SessionId};

use super::api::{ShardEvent, ShardHandle};
use super::link::{Arrived, Link, LinkPhase, Receive};
use super::link_end::{LinkEnd, close_words, refusal_words};
use super::nbd::ACCEPT_PAUSE;
use super::secure_link::Opened;
use super::tcp::peer_address;
use super::token::Owner;
use super::{Shard, Timer};
use crate::daemon::net::incoming::{Call, IncomingCall};
use crate::daemon::net::security::LogRateLimiter;
use crate::daemon::net::udp::{address_of_path, source_for};
use crate::dialer::{Attempt, Dialer};

/// Time for the preamble of a connection that does not come from one of the peer's addresses.
pub(super) const SET_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for TLS and the preambles between the two nodes. A slow host needs seconds for the handshakes of its resources,
/// and another path would be no faster.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// A probe is a preamble for this resource, which no node has, so that every version answers with a refusal.
const PROBED_RESOURCE: ResourceId = ResourceId(0);
/// Bytes of a probe: its first segment is as large as the path's MTU allows, jumbo frames included.
const PROBE_LEN: usize = 10 << 10;
/// Time to send what is queued when this side closes a link.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Most connections whose preamble has not arrived yet; the oldest is dropped for a new one. The peer has one per
/// resource.
const UNKNOWN_LINKS_MAX: usize = 64;

/// A listening TCP socket.
pub(super) struct Listener {
    socket: Socket,
}

impl Shard {
    pub(super) fn listen_for_links(&mut self, listeners: Vec<TcpListener>) -> io::Result<()> {
        for (index, listener) in (0..).zip(listeners) {
            let socket = self.backend.adopt(OwnedFd::from(listener))?;
            self.link_listeners.push(Listener { socket });
            self.arm_link_accept(index);
        }
        Ok(())
    }

    pub(super) fn arm_link_accept(&mut self, index: u32) {
        if let Some(listener) = self.link_listeners.get(index as usize) {
            let accept = Op::Accept {
                listener: listener.socket.clone(),
            };
            self.backend
                .submit(Owner::LinkAccept { listener: index }.token(), accept);
        }
    }

    pub(super) fn on_link_accepted(&mut self, index: u32, completion: Completion) {
        match completion.result {
            Ok(Done::Accepted(socket)) => self.begin_incoming(socket, index),
            Ok(Done::Count(_)) | Err(Errno::ECONNABORTED) => {}
            // Out of descriptors or memory, probably not for long, and the peer dials again. Accepting at once
            // could fail in a tight loop.
            Err(errno) => {
                tracing::warn!(%errno, "accepting a connection of the peer");
                let timer = Timer::LinkAccept { listener: index };
                self.timers.insert((self.now.plus(ACCEPT_PAUSE), timer));
                return;
            }
        }
        self.arm_link_accept(index);
    }

    fn begin_incoming(&mut self, socket: Socket, listener: u32) {
        if self.setup.isolation.holds(clock::now()) {
            return socket.shutdown();
        }
        let unknown = self
            .links
            .keys_where(|link| link.phase == LinkPhase::AwaitPreamble);
        // Connections from the peer's addresses are dropped last; among the others, the oldest first.
        let rank = |key: &Key| self.links.get(*key).map(|link| (link.of_peer, link.born));
        if unknown.len() >= UNKNOWN_LINKS_MAX
            && let Some(oldest) = unknown.into_iter().min_by_key(rank)
        {
            self.drop_link(oldest);
        }
        send_at_once(&socket);
        let from = peer_address(&socket).map(|it| it.ip());
        let of_peer = from.is_some_and(|ip| {
            let mut all = self.setup.peer_addresses.iter();
            all.any(|address| address.ip().to_canonical() == ip)
        });
        let born = self.next_born();
        let mut link = Link::new(
            socket,
            None,
            LinkPhase::AwaitPreamble,
            born,
            &self.link_pool,
        );
        link.of_peer = of_peer;
        link.path = listener as usize;
        let key = self.links.insert(link);
        let limit = match of_peer {
            true => HANDSHAKE_TIMEOUT,
            false => SET_UP_TIMEOUT,
        };
        self.limit_link(key, limit);
        self.pump_link(key);
    }

    /// Drops a link after `limit`, unless it carries a session by then. This replaces any earlier limit.
    pub(super) fn limit_link(&mut self, key: Key, limit: Duration) {
        if let Some(link) = self.links.get_mut(key) {
            link.deadline = self.now.plus(limit);
            self.timers.insert((link.deadline, Timer::Link(key)));
        }
    }

    /// Dials the peer for a resource, by the next path to try. An existing connection stays until the new one is
    /// established and replaces it.
    pub(super) fn dial(&mut self, resource_key: Key) {
        let Some(resource) = self.resources.get_mut(resource_key) else {
            return;
        };
        let Some(attempt) = resource.due_dial(self.now) else {
            return;
        };
        let (path, dialer) = (attempt.path(), &mut resource.dial.dialer);
        let limit = dialer.connect_timeout();
        let Some(&address) = self.setup.peer_addresses.get(path) else {
            return;
        };
        if self.setup.isolation.holds(self.now) {
            dialer.note_failure(path, PathFault::NoConnection, self.now);
            return;
        }
        let socket = match fresh_socket(address).and_then(|fd| self.backend.adopt(fd)) {
            Ok(socket) => socket,
            Err(errno) => {
                tracing::warn!(%errno, "cannot create a socket for the connection to the peer");
                dialer.note_failure(path, PathFault::NoConnection, self.now);
                return;
            }
        };
        send_at_once(&socket);
        let session = session_id(self.setup.incarnation, self.group.next_session_nr());
        let phase = LinkPhase::AwaitReply { session };
        self.connections += 1;
        let born = self.connections;
        let pool = &self.link_pool;
        let mut link = Link::new(socket.clone(), Some(resource_key), phase, born, pool);
        link.path = path;
        link.is_probe = matches!(attempt, Attempt::Probe(_));
        let key = self.links.insert(link);
        let address = Box::new(SockaddrStorage::from(address));
        let connect = Op::Connect { socket, address };
        let operation = self
            .backend
            .submit(Owner::LinkConnect(key).token(), connect);
        if let Some(link) = self.links.get_mut(key) {
            link.phase = LinkPhase::Connecting { operation, session };
        }
        resource.dial.attempt = Some(key);
        self.limit_link(key, limit);
    }

    pub(super) fn on_link_connected(&mut self, key: Key, completion: &Completion) {
        let Some(link) = self.links.get_mut(key) else {
            return;
        };
        let LinkPhase::Connecting { session, .. } = link.phase else {
            return;
        };
        if let Err(errno) = completion.count() {
            tracing::debug!(%errno, "the peer cannot be reached");
            self.drop_link(key);
            return;
        }
        let is_probe = link.is_probe;
        self.limit_link(key, HANDSHAKE_TIMEOUT);
        match self.secure_opening() {
            _ if is_probe => self.send_probe(key, session),
            None => self.introduce(key, session),
            Some(opening) => {
                if let Some(link) = self.links.get_mut(key) {
                    link.phase = LinkPhase::AwaitTls { session };
                    link.push_bytes(&opening);
                }
                self.note_dirty_link(key);
            }
        }
        self.pump_link(key);
    }

    /// Sends a preamble in a large packet: the peer answers only if that arrives.
    fn send_probe(&mut self, key: Key, session: SessionId) {
        let preamble = Preamble {
            versions: VersionRange::OURS,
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

    pub(super) fn on_link_received(&mut self, key: Key, completion: Completion) {
        let count = completion.count();
        let Op::Recv { buf, start, .. } = completion.op else {
            return;
        };
        let Some(link) = self.links.get_mut(key) else {
            return;
        };
        link.end_receive(buf, start, count.unwrap_or(0));
        if count.is_ok_and(|count| count > 0) {
            link.heard_at = self.now;
        }
        let (resource, path) = (link.resource, link.path);
        if let (Ok(count), Some(resource)) = (count, resource)
            && let Some(resource) = self.resources.get_mut(resource)
        {
            resource.path_traffic(path).received += count as u64;
        }
        match count {
            Ok(0) => self.lose_link(key, LinkEnd::Closed),
            Ok(_) => self.pump_link(key),
            Err(errno) => self.lose_link(key, LinkEnd::of_error(errno)),
        }
    }

    /// Handles every complete message received on a link, then receives more.
    pub(super) fn pump_link(&mut self, key: Key) {
        loop {
            let is_full = self.links_are_full();
            let Some(link) = self.links.get_mut(key) else {
                return;
            };
            if link.closing || link.departure.is_some() {
                return;
            }
            if is_full {
                self.note_starved(Owner::LinkRecv(key));
                return;
            }
            match link.next(&self.link_pool) {
                Ok(Some(arrived)) => self.on_arrived(key, arrived),
                Ok(None) => match self.open_link(key) {
                    Opened::More => {}
                    Opened::All => break,
                    Opened::Wait => return,
                },
                Err(error) => {
                    tracing::warn!(%error, "the peer sent an invalid frame");
                    let path = link.path;
                    if let Some(resource) = link.resource.and_then(|it| self.resources.get_mut(it))
                    {
                        resource.path_traffic(path).invalid_frames += 1;
                    }
                    self.lose_link(key, LinkEnd::Damaged);
                    return;
                }
            }
        }
        let Some(link) = self.links.get_mut(key) else {
            return;
        };
        if let Some(Receive {
            buf,
            start,
            end,
            fill,
        }) = link.begin_receive()
        {
            let receive = Op::Recv {
                socket: link.socket.clone(),
                buf,
                start,
                end,
                fill,
            };
            self.backend.submit(Owner::LinkRecv(key).token(), receive);
        }
    }

    fn on_arrived(&mut self, key: Key, arrived: Arrived) {
        match arrived {
            Arrived::Preamble(bytes) => match Opening::parse(&bytes) {
                Ok(Opening::Link(preamble)) => {
                    if !self.begin_link_departure(key, &preamble) {
                        self.answer_preamble(key, &preamble);
                    }
                }
                Ok(Opening::Relay(preamble)) => self.hand_call_over(key, Call::Relay(preamble)),
                Ok(Opening::Forward(preamble)) => {
                    self.hand_call_over(key, Call::Forward(preamble));
                }
                Ok(Opening::Secure(opening)) if opening.purpose == Purpose::Link => {
                    self.on_secure_opening(key, &opening);
                }
                Ok(Opening::Secure(opening)) => self.hand_call_over(key, Call::Secure(opening)),
                Err(error) => {
                    static TOLD: LogRateLimiter = LogRateLimiter::new();
                    if TOLD.may_log_unknown_caller() {
                        tracing::warn!(%error, "a connection to the data port does not come from the peer");
                    }
                    self.drop_link(key);
                }
            },
            Arrived::Reply(bytes) => match PreambleReply::parse(&bytes) {
                Ok(reply) => self.on_reply(key, reply),
                Err(error) => {
                    tracing::warn!(%error, "another program uses the peer's address");
                    self.drop_link(key);
                }
            },
            Arrived::Frame(session, message) => {
                let Some(link) = self.links.get(key) else {
                    return;
                };
                // R21: a frame of another session than its connection's is late or foreign.
                if link.session() != Some(session) {
                    tracing::warn!(session = session.0, "frame of another session");
                    self.lose_link(key, LinkEnd::Damaged);
                } else if let Some(resource) = link.resource {
                    self.inputs
                        .push_back((resource, Input::Received { session, message }));
                }
            }
        }
    }

    /// Answers the preamble of a connection that the peer dialled.
    pub(super) fn answer_preamble(&mut self, key: Key, preamble: &Preamble) {
        let within_tls = self.links.get(key).is_some_and(|it| it.tls.is_some());
        let (status, resource) = self.judge(preamble, within_tls);
        let version = preamble.versions.newest_common(VersionRange::OURS);
        let reply = PreambleReply {
            status,
            version: version.unwrap_or(VersionRange::OURS.max),
        };
        let Some(link) = self.links.get_mut(key) else {
            return;
        };
        link.push_bytes(&reply.encode());
        self.note_dirty_link(key);
        match resource {
            Some(resource) => self.link_is_up(key, resource, preamble.session),
            None => {
                static TOLD: LogRateLimiter = LogRateLimiter::new();
                if preamble.resource != PROBED_RESOURCE && TOLD.may_log_unknown_caller() {
                    let reason = refusal_words(status);
                    tracing::info!(reason, "the peer's connection is refused");
                }
                self.close_link(key);
            }
        }
    }

    /// Hands a connection over that carries a control request or an NBD client instead of a data link. The control
    /// thread decides about it; this event loop only reads the preamble.
    fn hand_call_over(&mut self, key: Key, call: Call) {
        let Some(link) = self.links.get(key) else {
            return;
        };
        // The caller must wait for an answer before it sends more: bytes received here could not be handed over.
        if !link.is_taken() || link.tls.is_some() {
            static TOLD: LogRateLimiter = LogRateLimiter::new();
            if TOLD.may_log_unknown_caller() {
                tracing::warn!("a forwarded connection did not wait for the answer");
            }
            return self.drop_link(key);
        }
        match link.socket.as_fd().try_clone_to_owned() {
            Ok(stream) => {
                // No operation is in flight on the socket, so nothing more happens to it here. It is not shut down:
                // that would end the connection for its new owner, too.
                self.links.remove(key);
                self.sink
                    .tell(ShardEvent::Call(IncomingCall { stream, call }));
            }
            Err(error) => {
                tracing::warn!(%error, "a forwarded connection is dropped");
                self.drop_link(key);
            }
        }
    }

    fn judge(&self, preamble: &Preamble, within_tls: bool) -> (PreambleStatus, Option<Key>) {
        if preamble
            .versions
            .newest_common(VersionRange::OURS)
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
        let Some(&key) = self.by_id.get(&preamble.resource) else {
            return (PreambleStatus::Resource, None);
        };
        match self.resources.get(key) {
            Some(resource) if resource.wants_link() => (PreambleStatus::Accepted, Some(key)),
            _ => (PreambleStatus::Busy, None),
        }
    }

    fn on_reply(&mut self, key: Key, reply: PreambleReply) {
        let Some(link) = self.links.get(key) else {
            return;
        };
        let (session, resource) = match (link.phase, link.resource) {
            _ if link.is_probe => return self.end_attempt(key, |it, path, _| it.note_probed(path)),
            (LinkPhase::AwaitTls { session }, Some(_))
                if reply.status == PreambleStatus::Accepted =>
            {
                return self.begin_dialled_tls(key, session);
            }
            (
                LinkPhase::AwaitTls { session } | LinkPhase::AwaitReply { session },
                Some(resource),
            ) => (session, resource),
            _ => return self.drop_link(key),
        };
        let reason = refusal_words(reply.status);
        match reply.status {
            PreambleStatus::Accepted => self.link_is_up(key, resource, session),
            PreambleStatus::Busy | PreambleStatus::Resource => {
                tracing::debug!(reason, "the peer does not accept the connection yet");
                self.end_attempt(key, Dialer::note_refusal);
            }
            PreambleStatus::Tls => {
                tracing::warn!("the peer refuses the connection: {reason}");
                self.drop_link(key);
            }
            _ => {
                let version = reply.version;
                tracing::warn!(version, "the peer refuses the connection: {reason}");
                self.drop_link(key);
            }
        }
    }

    /// Drops a connection that has been answered, and tells the dialer what that shows of its path.
    fn end_attempt(&mut self, key: Key, note: impl FnOnce(&mut Dialer, usize, Instant)) {
        if let Some(link) = self.links.get(key)
            && let Some(resource) = link.resource.and_then(|it| self.resources.get_mut(it))
            && resource.dial.attempt.take_if(|it| *it == key).is_some()
        {
            note(&mut resource.dial.dialer, link.path, self.now);
        }
        self.drop_link(key);
    }

    fn link_is_up(&mut self, key: Key, resource_key: Key, session: SessionId) {
        let Some(resource) = self.resources.get_mut(resource_key) else {
            return self.drop_link(key);
        };
        let old = resource.link.replace(key);
        if let Some(link) = self.links.get_mut(key) {
            link.phase = LinkPhase::Up { session };
            link.resource = Some(resource_key);
            resource.begin_path(link.path, self.now);
        }
        // The peer dials again if it lost the old link and this side has not noticed yet, or for a better path.
        if let Some(old) = old.filter(|&old| old != key) {
            self.lose_link(old, LinkEnd::Replaced);
        }
        self.inputs
            .push_back((resource_key, Input::LinkUp { session }));
    }

    /// Queues a message, if its session is still the connected one.
    pub(super) fn send_message(&mut self, key: Key, session: SessionId, message: &Message) {
        let Some(resource) = self.resources.get(key) else {
            return;
        };
        let view = resource.view();
        let Some(link_key) = resource.link else {
            return;
        };
        let Some(link) = self.links.get_mut(link_key) else {
            return;
        };
        if link.session() == Some(session) && !link.closing {
            self.fresh_mirrored_writes += usize::from(matches!(message, Message::Data { .. }));
            link.push(session, view, message);
            self.note_dirty_link(link_key);
        }
    }

    /// Closes a session for its engine; messages queued before are still sent.
    pub(super) fn close_session(&mut self, key: Key, session: SessionId, reason: CloseReason) {
        let of_session =
            |link: &Link| link.resource == Some(key) && link.session() == Some(session);
        for link in self.links.keys_where(of_session) {
            if reason == CloseReason::Timeout {
                self.abort_link(link, LinkEnd::Stalled);
            } else {
                self.log_link_end(link, &close_words(reason), false);
                self.close_link(link);
            }
            // A peer that is cut off does not notice this end, so it cannot be left to it.
            self.drop_forwards_at_link_end(key);
        }
    }

    /// Closes a link after sending what is queued. Its resource has no link from here on.
    pub(super) fn close_link(&mut self, key: Key) {
        self.forget_link(key, None);
        let Some(link) = self.links.get_mut(key) else {
            return;
        };
        if matches!(link.phase, LinkPhase::Connecting { .. }) {
            return self.drop_link(key);
        }
        link.closing = true;
        self.limit_link(key, CLOSE_TIMEOUT);
        self.note_dirty_link(key);
    }

    /// Drops a link whose stream has ended. If it carried a session, the engine learns that it is down.
    pub(super) fn lose_link(&mut self, key: Key, end: LinkEnd) {
        let link = self.links.get(key).filter(|link| !link.closing);
        let carried = link.and_then(|it| Some((it.session()?, it.resource?, it.heard_at)));
        let Some((session, resource, heard_at)) = carried else {
            return self.drop_link(key);
        };
        self.inputs
            .push_back((resource, Input::LinkDown { session }));
        self.drop_forwards_at_link_end(resource);
        let timeout = self.resources.get(resource).map(|it| it.setup.peer_timeout);
        let silence = self.now.since(heard_at);
        self.abort_link(key, timeout.map_or(end, |it| end.after(silence, it)));
    }

    /// Drops the link of a session that is over. If its path may be at fault, the peer gets a reset: an orderly end
    /// would queue behind the data that are stuck, and the peer must try another path before it is removed.
    fn abort_link(&mut self, key: Key, end: LinkEnd) {
        let fault = end.fault();
        self.log_link_end(key, &end, fault.is_some());
        if let Some(link) = self.links.get(key).filter(|_| fault.is_some()) {
            let at_once = nix::libc::linger {
                l_onoff: 1,
                l_linger: 0,
            };
            if let Err(errno) = setsockopt(&link.socket, sockopt::Linger, &at_once) {
                tracing::debug!(%errno, "SO_LINGER");
            }
        }
        self.forget_link(key, fault);
        self.drop_link(key);
    }

    fn log_link_end(&self, key: Key, reason: &dyn Display, is_fault: bool) {
        let Some(link) = self.links.get(key) else {
            return;
        };
        let Some(resource) = link.resource.and_then(|it| self.resources.get(it)) else {
            return;
        };
        let (own, theirs) = (&self.setup.caller.own, &self.setup.peer_addresses);
        let path = theirs.get(address_of_path(self.setup.node, own, theirs, link.path));
        let (resource, path) = (&resource.setup.name, path.map(tracing::field::display));
        match is_fault {
            true => tracing::warn!(%resource, path, "the connection to the peer is lost: {reason}"),
            false => tracing::info!(%resource, path, "the connection to the peer ends: {reason}"),
        }
    }

    pub(super) fn drop_link(&mut self, key: Key) {
        self.forget_link(key, None);
        if let Some(link) = self.links.remove(key) {
            if let LinkPhase::Connecting { operation, .. } = link.phase {
                self.backend.cancel(operation);
            }
            link.socket.shutdown();
        }
    }

    /// Takes a link away from its resource; the dialling side tries again later. `fault`: what a session that it
    /// carried has shown of its path.
    fn forget_link(&mut self, key: Key, fault: Option<PathFault>) {
        let Some(link) = self.links.get(key) else {
            return;
        };
        let resource = link.resource.and_then(|key| self.resources.get_mut(key));
        let Some(resource) = resource else {
            return;
        };
        if resource.link.take_if(|link| *link == key).is_some() {
            resource.dial.dialer.note_lost(fault, self.now);
            // Guests may be waiting now, and a probe that hangs would hold up the next connection.
            let is_probe = |key: &mut Key| self.links.get(*key).is_some_and(|it| it.is_probe);
            if let Some(probe) = resource.dial.attempt.take_if(is_probe) {
                self.drop_link(probe);
            }
        } else if resource.dial.attempt.take_if(|it| *it == key).is_some() {
            let fault = match link.phase {
                LinkPhase::AwaitReply { .. } if link.is_probe => PathFault::LargePacketsLost,
                _ => PathFault::NoConnection,
            };
            resource
                .dial
                .dialer
                .note_failure(link.path, fault, self.now);
        }
    }

    /// Drops links on paths where the peer has fallen silent while its beacons still arrive by another path: what
    /// is sent there is lost, and there is no need to wait for a timeout.
    pub(super) fn look_at_paths(&mut self) {
        let heard = self.setup.silent_paths.load(Ordering::Acquire);
        if heard == self.silent_paths {
            return;
        }
        self.silent_paths = heard;
        let silent = self.silent_addresses();
        for key in self.resources.keys_where(|_| true) {
            if let Some(resource) = self.resources.get_mut(key) {
                resource.dial.dialer.note_heard(silent, self.now);
            }
        }
        let is_cut = |link: &Link| link.session().is_some() && silent >> link.path & 1 == 1;
        for key in self.links.keys_where(is_cut) {
            self.lose_link(key, LinkEnd::Silent);
        }
        self.work();
    }

    /// Drops all links while a drill isolates this node, so that it looks dead to the peer.
    pub(super) fn look_at_isolation(&mut self) {
        if !self.setup.isolation.holds(self.now) {
            return;
        }
        for key in self.links.keys_where(|_| true) {
            self.lose_link(key, LinkEnd::Drill);
        }
        self.work();
    }

    /// Bit n: the path that links call n is silent. Links of the dialling node count the peer's addresses, beacons
    /// count this node's own.
    pub(super) fn silent_addresses(&self) -> u8 {
        if self.setup.node != NodeId::B {
            return self.silent_paths;
        }
        let own = &self.setup.caller.own;
        let addresses = self.setup.peer_addresses.iter().enumerate().take(8);
        addresses.fold(0, |bits, (nr, to)| {
            let socket = source_for(own, nr, *to).unwrap_or(nr);
            bits | (self.silent_paths >> socket.min(7) & 1) << nr
        })
    }

    /// Which of the peer's addresses the data of a resource go to.
    pub(super) fn data_path(&self, key: Key) -> usize {
        let link = self.resources.get(key).and_then(|it| it.link);
        let path = link.and_then(|key| self.links.get(key));
        let path = path.map_or(0, |link| link.path);
        let own = &self.setup.caller.own;
        address_of_path(self.setup.node, own, &self.setup.peer_addresses, path)
    }

    pub(super) fn note_dirty_link(&mut self, key: Key) {
        if let Some(link) = self.links.get_mut(key).filter(|link| !link.dirty) {
            link.dirty = true;
            self.dirty_links.push(key);
        }
    }

    pub(super) fn flush_link(&mut self, key: Key) {
        let Some(link) = self.links.get_mut(key) else {
            return;
        };
        link.dirty = false;
        if let Some(secure) = &mut link.tls
            && link.queue.is_idle()
        {
            secure.tls.seal(|bytes| link.queue.push(bytes));
            if secure.tls.has_crashed() {
                // The engine learns of it in the next turn.
                self.queue.wake();
                return self.lose_link(key, LinkEnd::Damaged);
            }
        }
        if let Some(batch) = link.queue.begin_send() {
            let send = Op::Send {
                socket: link.socket.clone(),
                batch,
            };
            self.backend.submit(Owner::LinkSend(key).token(), send);
        } else if link.closing && link.queue.is_idle() {
            self.drop_link(key);
        }
    }

    pub(super) fn on_link_sent(&mut self, key: Key, completion: Completion) {
        let count = completion.count();
        let Op::Send { batch, .. } = completion.op else {
            return;
        };
        let Some(link) = self.links.get_mut(key) else {
            return;
        };
        let len = batch.len();
        link.queue.end_send(batch);
        let (resource, path, leaves) = (link.resource, link.path, link.departure.is_some());
        if let Some(resource) = resource.and_then(|key| self.resources.get_mut(key)) {
            resource.path_traffic(path).sent += count.unwrap_or(0) as u64;
        }
        if count == Ok(len) {
            self.note_dirty_link(key);
            if leaves {
                self.hand_link_over(key);
            }
        } else {
            self.lose_link(
                key,
                count.map_or_else(LinkEnd::of_error, |_| LinkEnd::Closed),
            );
        }
    }

    pub(super) fn on_link_timer(&mut self, key: Key) {
        let Some(link) = self.links.get(key) else {
            return;
        };
        if link.deadline <= self.now && (link.closing || link.session().is_none()) {
            self.drop_link(key);
        }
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

/// Turns Nagle's algorithm off: frames are batched for a whole turn already.
pub(super) fn send_at_once(socket: &Socket) {
    if let Err(errno) = setsockopt(socket, sockopt::TcpNoDelay, &true) {
        tracing::debug!(%errno, "TCP_NODELAY");
    }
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
