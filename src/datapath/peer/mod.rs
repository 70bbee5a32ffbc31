//! The TCP connections (*links*) to the peer, which carry the messages between the replication engines of both nodes.
//!
//! Each resource has one link, and each link one *session*. [`PeerLinks`] has all links of a *shard* (a data path
//! thread), and for each resource a [`Peering`] with its dialling state. This file covers a link from its first frame
//! to its end; `handshake` sets it up. Messages are queued during a *turn* of the event loop, and sent together at its
//! end.
//!
//! The nodes may have several network *paths*. The quorum thread reports which are *silent* (no heartbeat datagrams, or
//! *beacons*, arrive by them) and *grades* their quality; the dialer chooses by both. A *drill* is a failover test that
//! cuts links on purpose.

mod handshake;
mod link;
mod link_end;
mod outlet;
mod peering;
mod send_limit;
mod tls;

use std::io;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use core::fmt::Display;
use core::time::Duration;

use replicator::engine::{CloseReason, Input};
use replicator::io::{Completion, Op, Socket, clock};
use replicator::protocol::packing::Round;
use replicator::protocol::{Message, PreambleReply};
use replicator::types::slab::{Key, Slab};
use replicator::types::{Instant, NodeId, PathFault, ResourceId, SessionId};

use super::api::ShardSetup;
use super::buffers::{Incoming, LinkBuffers};
use super::net::HandshakeBudget;
use super::reactor::{LinkOp, LinkTimer, Reactor};
use super::resources::{Resource, Resources};
use link::{Arrived, Link, LinkPhase};
use link_end::{LinkEnd, close_words};
use peering::{PathStatus, Peering, Peerings};
use tls::{Opened, TELL_INTERVAL};
use twinblk_net::forward::discard_unsent_on_close;
use twinblk_net::route::{address_of_path, paired_address};
use twinblk_net::security::LogRateLimiter;
use twinblk_quorum::dialer::{self, Dialer};
use twinblk_quorum::paths::Grade;

/// Time to send what is queued when this side closes a link.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Bytes that a link restores from pieces before the event loop goes on. One receive may hold a gigabyte of zeroes.
const UNPACK_LEN_MAX: usize = 1 << 20;

/// All connections of a shard to the peer.
pub(super) struct PeerLinks {
    setup: Rc<ShardSetup>,
    links: Slab<Link>,
    peerings: Peerings,
    listeners: Vec<Socket>,
    buffers: LinkBuffers,
    /// Links with something to send at the end of this turn.
    dirty: Vec<Key>,
    /// Links that wait for free buffer memory, or for their next turn to unpack.
    starved: Vec<Key>,
    /// Resources whose session has ended, until [`Self::next_ended_session`].
    ended: Vec<Key>,
    /// Last value read from [`ShardSetup::silent_paths`].
    silent_paths: u8,
    /// The grades of the peer's addresses that were read last.
    grades: [u8; 8],
    /// For the TLS handshakes of links from the peer's addresses.
    peer_budget: HandshakeBudget,
    /// For those from all other addresses.
    stranger_budget: HandshakeBudget,
    /// Number of writes sent to the peer in this turn.
    sent_write_count: usize,
    /// A link has compressed in this turn, so the others wait for the next one.
    has_compressed: bool,
}

/// A link that the peer dialled, on its way to the shard that has its resource.
pub(super) struct LinkHandover(Box<Link>);

impl PeerLinks {
    /// Begins to accept connections on `listeners`.
    pub(super) fn new(
        io: &mut Reactor,
        setup: Rc<ShardSetup>,
        listeners: Vec<TcpListener>,
        buffers: LinkBuffers,
    ) -> io::Result<Self> {
        let adopted = listeners.into_iter().map(|it| io.adopt(OwnedFd::from(it)));
        let links = Self {
            setup,
            links: Slab::default(),
            peerings: Peerings::default(),
            listeners: adopted.collect::<Result<_, _>>()?,
            buffers,
            dirty: Vec::new(),
            starved: Vec::new(),
            ended: Vec::new(),
            silent_paths: 0,
            grades: [0; 8],
            peer_budget: HandshakeBudget::new(io.now()),
            stranger_budget: HandshakeBudget::new(io.now()),
            sent_write_count: 0,
            has_compressed: false,
        };
        for (index, _) in (0..).zip(&links.listeners) {
            links.arm_link_accept(io, index);
        }
        Ok(links)
    }

    /// Adds a resource, as yet without a link.
    pub(super) fn add(&mut self, now: Instant, key: Key) {
        let mut dialer = Dialer::new(self.setup.peer_addresses.len(), now);
        dialer.note_heard(self.silent_addresses(), now);
        dialer::note_grades(&mut dialer, &self.path_grades(), now);
        // Node B dials, node A listens: one connection is enough, and two would race.
        self.peerings
            .add(key, Peering::new(dialer, self.setup.node == NodeId::B));
    }

    /// Closes the links of a resource that is being removed.
    pub(super) fn remove(&mut self, io: &mut Reactor, resources: &mut Resources, key: Key) {
        let Some(peering) = self.peerings.remove(key) else {
            return;
        };
        for link in [peering.link, peering.attempt].into_iter().flatten() {
            self.close_link(io, resources, link);
        }
    }

    pub(super) fn on_completion(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        op: LinkOp,
        completion: Completion,
    ) {
        match op {
            LinkOp::Accept { listener } => {
                self.on_link_accepted(io, resources, listener, completion)
            }
            LinkOp::Connect(key) => self.on_link_connected(io, resources, key, &completion),
            LinkOp::Recv(key) => self.on_link_received(io, resources, key, completion),
            LinkOp::Send(key) => self.on_link_sent(io, resources, key, completion),
        }
    }

    pub(super) fn on_timer(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        timer: LinkTimer,
    ) {
        match timer {
            LinkTimer::Deadline(key) => self.on_link_timer(io, resources, key),
            LinkTimer::Handshake { link, .. } => self.pump_link(io, resources, link),
            LinkTimer::Accept { listener } => self.arm_link_accept(io, listener),
        }
    }

    /// Lets a resource's dialer know that the voters have decided a new view (who is Primary and in sync). That may
    /// close the link without any fault, so the peer is dialled again soon.
    pub(super) fn note_view(&mut self, resources: &mut Resources, key: Key, now: Instant) {
        if let Some(peering) = self.peerings.get_mut(resources, key) {
            peering.dialer.note_view(now);
        }
    }

    /// When the peer is dialled next for a resource.
    pub(super) fn dial_at(&self, key: Key, resource: &Resource) -> Option<Instant> {
        self.peerings
            .get(key)?
            .next_dial(resource)
            .map(|(at, _)| at)
    }

    /// A resource whose session has ended since the last call: forwarded clients depend on it.
    pub(super) fn next_ended_session(&mut self) -> Option<Key> {
        self.ended.pop()
    }

    /// Number of writes that were sent to the peer since the last call.
    pub(super) fn take_sent_write_count(&mut self) -> usize {
        std::mem::take(&mut self.sent_write_count)
    }

    /// What a snapshot shows of a resource's paths.
    pub(super) fn status(&self, key: Key, now: Instant) -> Option<PathStatus> {
        Some(self.peerings.get(key)?.status(now))
    }

    /// Reports whether a resource's link compresses and what it has saved, if either has changed.
    pub(super) fn report_compression(&mut self, io: &Reactor, key: Key, resource: ResourceId) {
        let link = self.peerings.get(key).and_then(|it| it.link);
        let link = link.and_then(|key| self.links.get_mut(key));
        if let Some((state, saved)) = self.peerings.take_compression(key, link, io.now()) {
            io.tell_compression(resource, state, saved);
        }
    }

    /// Which of the peer's addresses the data of a resource go to.
    pub(super) fn data_path(&self, key: Key) -> usize {
        let link = self.peerings.get(key).and_then(|it| it.link);
        let path = link.and_then(|key| self.links.get(key));
        let path = path.map_or(0, |link| link.path);
        let own = &self.setup.caller.own;
        address_of_path(self.setup.node, own, &self.setup.peer_addresses, path)
    }

    fn on_link_received(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        key: Key,
        completion: Completion,
    ) {
        let count = completion.count();
        let Op::Recv { buf, start, .. } = completion.op else {
            return;
        };
        let Some(link) = self.links.get_mut(key) else {
            return;
        };
        link.end_receive(buf, start, count.unwrap_or(0));
        if count.is_ok_and(|count| count > 0) {
            link.heard_at = io.now();
        }
        if let Some(traffic) = self.peerings.traffic_of(link) {
            traffic.received += count.unwrap_or(0) as u64;
        }
        match count {
            Ok(0) => self.lose_link(io, resources, key, LinkEnd::Closed),
            Ok(_) => self.pump_link(io, resources, key),
            Err(errno) => self.lose_link(io, resources, key, LinkEnd::of_error(errno)),
        }
    }

    /// Handles every complete message received on a link, then receives more.
    fn pump_link(&mut self, io: &mut Reactor, resources: &mut Resources, key: Key) {
        let mut unpacked = 0;
        loop {
            let is_full = self.buffers.are_full();
            let Some(link) = self.links.get_mut(key) else {
                return;
            };
            if link.closing || link.departure.is_some() {
                return;
            }
            unpacked += link.take_unpacked_len();
            let must_yield = unpacked >= UNPACK_LEN_MAX;
            if must_yield {
                io.wake();
            }
            if is_full || must_yield {
                // A linear search is enough, since there are only a few links.
                if !self.starved.contains(&key) {
                    self.starved.push(key);
                }
                return;
            }
            match link.next(self.buffers.pool()) {
                Ok(Some(arrived)) => self.on_arrived(io, resources, key, arrived),
                Ok(None) => match self.decrypt_next_record(io, resources, key) {
                    Opened::More => {}
                    Opened::All => break,
                    Opened::Wait => return,
                },
                Err(error) => {
                    tracing::warn!(%error, "the peer sent an invalid frame");
                    if let Some(traffic) = self.peerings.traffic_of(link) {
                        traffic.invalid_frames += 1;
                    }
                    self.lose_link(io, resources, key, LinkEnd::Damaged);
                    return;
                }
            }
        }
        let Some(link) = self.links.get_mut(key) else {
            return;
        };
        if let Some(receive) = link.begin_receive() {
            io.submit(LinkOp::Recv(key), receive);
        }
    }

    pub(super) fn has_memory_waiters(&self) -> bool {
        !self.starved.is_empty()
    }

    /// Retries the links that waited for buffers.
    pub(super) fn retry_starved(&mut self, io: &mut Reactor, resources: &mut Resources) {
        for key in std::mem::take(&mut self.starved) {
            self.pump_link(io, resources, key);
        }
    }

    /// Handles one complete message: a preamble, the reply to one, or a frame for the engine.
    fn on_arrived(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        key: Key,
        arrived: Arrived,
    ) {
        match arrived {
            Arrived::Preamble(bytes) => self.on_opening(io, resources, key, &bytes),
            Arrived::Reply(bytes) => match PreambleReply::parse(&bytes) {
                Ok(reply) => self.on_reply(io, resources, key, reply),
                Err(error) => {
                    tracing::warn!(%error, "another program uses the peer's address");
                    self.drop_link(io, resources, key);
                }
            },
            Arrived::Frame(session, message) => {
                let Some(link) = self.links.get(key) else {
                    return;
                };
                // A frame of another session is stale or foreign, and must not reach the engine (R21).
                if link.session() != Some(session) {
                    tracing::warn!(session = session.0, "frame of another session");
                    self.lose_link(io, resources, key, LinkEnd::Damaged);
                } else if let Some(resource) = link.resource {
                    resources.push(resource, Input::Received { session, message });
                }
            }
        }
    }

    /// Decrypts the next record of what was received, if this link uses TLS.
    fn decrypt_next_record(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        key: Key,
    ) -> Opened {
        let Some(link) = self.links.get_mut(key) else {
            return Opened::Wait;
        };
        let (Some(secure), Incoming::Here { buffer, start, end }) =
            (&mut link.tls, &mut link.incoming)
        else {
            return Opened::All;
        };
        if start == end {
            return Opened::All;
        }
        let handshaking = secure.tls.is_handshaking();
        // CPU time is limited only for connections from outside: this side has chosen itself whom it dials.
        let is_limited = handshaking && secure.listens;
        let begun = clock::now();
        // The peer's addresses have a budget of their own, which nobody else can use up.
        let budget = match link.is_from_peer {
            true => &mut self.peer_budget,
            false => &mut self.stranger_budget,
        };
        if is_limited && let Some(wait_until) = budget.wait_until(begun) {
            let connection_seq = link.connection_seq;
            io.set_timer(
                wait_until,
                LinkTimer::Handshake {
                    connection_seq,
                    link: key,
                },
            );
            return Opened::Wait;
        }
        secure.begin_round();
        // `Link::next` has moved everything decrypted so far into an incomplete payload, so what follows belongs there.
        debug_assert!(link.partial.is_none() || secure.plain.is_empty());
        let (partial, plain) = (&mut link.partial, &mut secure.plain);
        let wire = &mut buffer.as_mut()[*start..*end];
        let opened = secure.tls.open(wire, |bytes| {
            let taken = partial.as_mut().map_or(0, |it| it.fill(bytes));
            plain.extend_from_slice(&bytes[taken..]);
        });
        if is_limited {
            budget.note_step(begun, clock::now());
        }
        match opened {
            Ok(taken) => *start += taken,
            Err(error) => {
                static LOG_LIMITER: LogRateLimiter = LogRateLimiter::new();
                let due = LOG_LIMITER.is_due(io.now(), TELL_INTERVAL);
                if due && handshaking {
                    tracing::warn!(%error, "the TLS handshake with the peer failed");
                } else if due {
                    tracing::warn!(%error, "the TLS connection to the peer broke");
                }
                // All that the other end still gets is an alert.
                *start = *end;
                if link.queue.is_idle() {
                    secure.tls.seal(&mut link.queue);
                }
                self.end_broken_link(io, resources, key);
                return Opened::Wait;
            }
        }
        if secure.tls.has_ended() {
            self.lose_link(io, resources, key, LinkEnd::Closed);
            return Opened::Wait;
        }
        // The handshake of an incoming connection has just ended: the certificate must be the peer's own.
        if handshaking && !secure.tls.is_handshaking() && secure.listens {
            let peer = self.setup.node.peer();
            let security = self.setup.security.as_ref();
            let certificate = secure.tls.peer_certificate();
            if !security.is_some_and(|it| it.peers(peer).is_of(certificate, peer.index())) {
                static LOG_LIMITER: LogRateLimiter = LogRateLimiter::new();
                if LOG_LIMITER.is_due(io.now(), TELL_INTERVAL) {
                    tracing::warn!("the caller has the certificate of a node other than the peer");
                }
                self.drop_link(io, resources, key);
                return Opened::Wait;
            }
        }
        if handshaking {
            self.note_dirty_link(key);
        }
        Opened::More
    }

    /// Ends a link whose stream is broken. If it carried a session, the engine learns of it; otherwise what is
    /// queued is still sent.
    fn end_broken_link(&mut self, io: &mut Reactor, resources: &mut Resources, key: Key) {
        let Some(link) = self.links.get(key) else {
            return;
        };
        if link.session().is_some() {
            self.lose_link(io, resources, key, LinkEnd::Damaged);
        } else {
            self.close_link(io, resources, key);
        }
    }

    /// Queues a message, if its session is still the connected one.
    pub(super) fn send_message(
        &mut self,
        io: &Reactor,
        resources: &Resources,
        key: Key,
        session: SessionId,
        message: &Message,
    ) {
        let Some(resource) = resources.get(key) else {
            return;
        };
        // The newest view that the engine knew at the last publication.
        let view = resource.published().view;
        let Some(link_key) = self.peerings.get(key).and_then(|it| it.link) else {
            return;
        };
        let Some(link) = self.links.get_mut(link_key) else {
            return;
        };
        if link.session() == Some(session) && !link.closing {
            self.sent_write_count += usize::from(matches!(message, Message::Data { .. }));
            link.push(io, session, view, message);
            self.note_dirty_link(link_key);
        }
    }

    /// Closes a session for its engine; messages queued before are still sent.
    pub(super) fn close_session(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        key: Key,
        session: SessionId,
        reason: CloseReason,
    ) {
        let of_session =
            |link: &Link| link.resource == Some(key) && link.session() == Some(session);
        for link in self.links.keys_where(of_session) {
            if reason == CloseReason::Timeout {
                self.abort_link(io, resources, link, LinkEnd::Stalled);
            } else {
                self.log_link_end(
                    resources,
                    link,
                    &close_words(reason),
                    /* is_fault */ false,
                );
                self.close_link(io, resources, link);
            }
            // Forwarded clients are cut off from this side, since a partitioned peer does not notice the end.
            self.ended.push(key);
        }
    }

    /// Closes a link after sending what is queued. Its resource has no link from here on.
    fn close_link(&mut self, io: &mut Reactor, resources: &mut Resources, key: Key) {
        self.detach_link(io, resources, key, None);
        let Some(link) = self.links.get_mut(key) else {
            return;
        };
        if matches!(link.phase, LinkPhase::Connecting { .. }) {
            return self.drop_link(io, resources, key);
        }
        link.closing = true;
        self.set_link_deadline(io, key, CLOSE_TIMEOUT);
        self.note_dirty_link(key);
    }

    /// Drops a link whose stream has ended. If it carried a session, the engine learns that it is down.
    fn lose_link(&mut self, io: &mut Reactor, resources: &mut Resources, key: Key, end: LinkEnd) {
        let link = self.links.get(key).filter(|link| !link.closing);
        let carried = link.and_then(|it| Some((it.session()?, it.resource?, it.heard_at)));
        let Some((session, resource, heard_at)) = carried else {
            return self.drop_link(io, resources, key);
        };
        resources.push(resource, Input::LinkDown { session });
        self.ended.push(resource);
        let timeout = resources.get(resource).map(|it| it.setup().peer_timeout);
        let silence = io.now().since(heard_at);
        self.abort_link(
            io,
            resources,
            key,
            timeout.map_or(end, |it| end.after(silence, it)),
        );
    }

    /// Drops the link of a session that is over. If its path may be at fault, the peer gets a reset: an orderly end
    /// would queue behind the data that are stuck, and the peer must try another path before it is removed.
    fn abort_link(&mut self, io: &mut Reactor, resources: &mut Resources, key: Key, end: LinkEnd) {
        let fault = end.fault();
        self.log_link_end(resources, key, &end, fault.is_some());
        if let Some(link) = self.links.get(key).filter(|_| fault.is_some())
            && let Err(error) = discard_unsent_on_close(&link.socket)
        {
            tracing::debug!(%error, "SO_LINGER");
        }
        self.detach_link(io, resources, key, fault);
        self.drop_link(io, resources, key);
    }

    fn log_link_end(&self, resources: &Resources, key: Key, reason: &dyn Display, is_fault: bool) {
        let Some(link) = self.links.get(key) else {
            return;
        };
        let Some(resource) = link.resource.and_then(|it| resources.get(it)) else {
            return;
        };
        let (own, theirs) = (&self.setup.caller.own, &self.setup.peer_addresses);
        let path = theirs.get(address_of_path(self.setup.node, own, theirs, link.path));
        let (resource, path) = (&resource.setup().name, path.map(tracing::field::display));
        match is_fault {
            true => tracing::warn!(%resource, path, "the connection to the peer is lost: {reason}"),
            false => tracing::info!(%resource, path, "the connection to the peer ends: {reason}"),
        }
    }

    /// Closes a link at once, without sending what is queued or telling the engine.
    fn drop_link(&mut self, io: &mut Reactor, resources: &mut Resources, key: Key) {
        self.detach_link(io, resources, key, None);
        if let Some(link) = self.links.remove(key) {
            if let LinkPhase::Connecting { operation, .. } = link.phase {
                io.cancel(operation);
            }
            link.socket.shutdown();
        }
    }

    /// Detaches a link from its resource, and informs the dialer, which tries again later. `fault`: the problem of the
    /// network path that ended its session, if any.
    fn detach_link(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        key: Key,
        fault: Option<PathFault>,
    ) {
        let Some(link) = self.links.get_mut(key) else {
            return;
        };
        let Some(peering) = link
            .resource
            .and_then(|key| self.peerings.get_mut(resources, key))
        else {
            return;
        };
        if peering.link.take_if(|link| *link == key).is_some() {
            peering.saved += link.packer.take_savings();
            peering.dialer.note_lost(fault, io.now());
            // Guests may be waiting now, and a probe that hangs would hold up the next connection.
            let is_probe = |key: &mut Key| self.links.get(*key).is_some_and(|it| it.is_probe);
            if let Some(probe) = peering.attempt.take_if(is_probe) {
                self.drop_link(io, resources, probe);
            }
        } else if peering.attempt.take_if(|it| *it == key).is_some() {
            let fault = match link.phase {
                LinkPhase::AwaitReply { .. } if link.is_probe => PathFault::LargePacketsLost,
                _ => PathFault::NoConnection,
            };
            peering.dialer.note_failure(link.path, fault, io.now());
        }
    }

    /// Drops links on paths where the peer has fallen silent while its beacons still arrive by another path: what
    /// is sent there is lost, and there is no need to wait for a timeout. Also passes new grades to the dialers.
    pub(super) fn poll_paths(&mut self, io: &mut Reactor, resources: &mut Resources) {
        let silent_paths = self.setup.silent_paths.load(Ordering::Acquire);
        let grades = self.setup.caller.grades.load();
        if silent_paths == self.silent_paths && grades == self.grades {
            return;
        }
        (self.silent_paths, self.grades) = (silent_paths, grades);
        let (silent, grades) = (self.silent_addresses(), self.path_grades());
        for key in resources.keys_where(|_| true) {
            if let Some(peering) = self.peerings.get_mut(resources, key) {
                peering.dialer.note_heard(silent, io.now());
                dialer::note_grades(&mut peering.dialer, &grades, io.now());
            }
        }
        let is_cut = |link: &Link| link.session().is_some() && silent >> link.path & 1 == 1;
        for key in self.links.keys_where(is_cut) {
            self.lose_link(io, resources, key, LinkEnd::Silent);
        }
    }

    /// Drops the links that a drill cuts, so that this node, or one resource of it, looks dead to the peer.
    pub(super) fn poll_isolation(&mut self, io: &mut Reactor, resources: &mut Resources) {
        let (isolation, now) = (&self.setup.isolation, io.now());
        let cut = if isolation.holds(now) {
            self.links.keys_where(|_| true)
        } else if let Some(key) = isolation.resource(now).and_then(|id| resources.key_of(id)) {
            self.links.keys_where(|link| link.resource == Some(key))
        } else {
            return;
        };
        for key in cut {
            self.lose_link(io, resources, key, LinkEnd::Drill);
        }
    }

    /// The grades by the numbers that links give their paths.
    fn path_grades(&self) -> [Grade; 8] {
        let (own, theirs) = (&self.setup.caller.own, &self.setup.peer_addresses);
        std::array::from_fn(|path| {
            let raw = self
                .grades
                .get(address_of_path(self.setup.node, own, theirs, path));
            raw.copied().map_or(Grade::Good, Grade::from_raw)
        })
    }

    /// Bit n is set if path n is silent, by the links' numbering. Beacons number the paths by this node's addresses,
    /// but the links of the dialling node by the peer's, so the bits are translated there.
    fn silent_addresses(&self) -> u8 {
        if self.setup.node != NodeId::B {
            return self.silent_paths;
        }
        let own = &self.setup.caller.own;
        let addresses = self.setup.peer_addresses.iter().enumerate().take(8);
        addresses.fold(0, |bits, (nr, to)| {
            let socket = paired_address(own, nr, *to).unwrap_or(nr);
            bits | (self.silent_paths >> socket.min(7) & 1) << nr
        })
    }

    /// Drops a link after `limit`, unless it carries a session by then. This replaces any earlier limit.
    fn set_link_deadline(&mut self, io: &mut Reactor, key: Key, limit: Duration) {
        if let Some(link) = self.links.get_mut(key) {
            link.deadline = io.now().plus(limit);
            io.set_timer(link.deadline, LinkTimer::Deadline(key));
        }
    }

    fn note_dirty_link(&mut self, key: Key) {
        if let Some(link) = self.links.get_mut(key).filter(|link| !link.dirty) {
            link.dirty = true;
            self.dirty.push(key);
        }
    }

    /// Sends everything queued, one send for each link.
    pub(super) fn flush(&mut self, io: &mut Reactor, resources: &mut Resources) {
        let count = self.dirty.len();
        self.has_compressed = false;
        for nr in 0..count {
            self.flush_link(io, resources, self.dirty[nr]);
        }
        self.dirty.drain(..count);
    }

    /// Compresses and encrypts what a link has queued, and starts the send. Drops a closing link that has nothing left.
    fn flush_link(&mut self, io: &mut Reactor, resources: &mut Resources, key: Key) {
        let Some(link) = self.links.get_mut(key) else {
            return;
        };
        link.dirty = false;
        if link.is_round_due() {
            if self.has_compressed {
                // Only one link compresses in each turn, which bounds the turn's length. This one goes first in the next.
                io.wake();
                return self.note_dirty_link(key);
            }
            self.has_compressed = link.send_round() == Round::Compressed;
        }
        if let Some(secure) = &mut link.tls
            && link.queue.is_idle()
        {
            secure.tls.seal(&mut link.queue);
            if secure.tls.has_crashed() {
                // The engine learns of it in the next turn.
                io.wake();
                return self.lose_link(io, resources, key, LinkEnd::Damaged);
            }
        }
        if let Some(batch) = link.queue.begin_send() {
            let send = Op::Send {
                socket: link.socket.clone(),
                batch,
            };
            io.submit(LinkOp::Send(key), send);
        } else if link.closing && link.queue.is_idle() {
            self.drop_link(io, resources, key);
        }
    }

    fn on_link_sent(
        &mut self,
        io: &mut Reactor,
        resources: &mut Resources,
        key: Key,
        completion: Completion,
    ) {
        let count = completion.count();
        let Op::Send { batch, .. } = completion.op else {
            return;
        };
        let Some(link) = self.links.get_mut(key) else {
            return;
        };
        let len = batch.len();
        link.queue.end_send(batch);
        link.packer.note_sent(io.now(), count.unwrap_or(0));
        let resource = || link.resource.and_then(|it| resources.get(it));
        // The send buffer is limited while a resync or an asynchronous stream shares the network with other resources,
        // so that their commits do not queue behind it.
        let yields = || resource().is_some_and(|it| it.engine().yields_link());
        link.send_limit
            .note_sent(io.now(), &link.socket, len, yields);
        let changes_shard = link.departure.is_some();
        if let Some(traffic) = self.peerings.traffic_of(link) {
            traffic.sent += count.unwrap_or(0) as u64;
        }
        if count == Ok(len) {
            self.note_dirty_link(key);
            if changes_shard {
                self.hand_link_over(io, key);
            }
        } else {
            self.lose_link(
                io,
                resources,
                key,
                count.map_or_else(LinkEnd::of_error, |_| LinkEnd::Closed),
            );
        }
    }

    fn on_link_timer(&mut self, io: &mut Reactor, resources: &mut Resources, key: Key) {
        let Some(link) = self.links.get(key) else {
            return;
        };
        if link.deadline <= io.now() && (link.closing || link.session().is_none()) {
            self.drop_link(io, resources, key);
        }
    }

    pub(super) fn check_invariants(&self, resources: &Resources) {
        assert!(
            self.ended.is_empty(),
            "forwarded clients have outlived their session"
        );
        for (key, link) in self.links.iter() {
            assert_eq!(link.dirty, self.dirty.contains(&key));
            let peering = link.resource.and_then(|it| self.peerings.get(it));
            let is_current = peering.is_some_and(|it| it.link == Some(key));
            assert_eq!(is_current, link.session().is_some() && !link.closing);
        }
        for (key, _) in resources.iter() {
            let peering = self.peerings.get(key);
            assert_eq!(peering.is_some(), resources.live(key).is_some());
            for link in peering
                .into_iter()
                .flat_map(|it| [it.link, it.attempt])
                .flatten()
            {
                assert_eq!(self.links.get(link).and_then(|it| it.resource), Some(key));
            }
        }
    }
}
