//! Passes NBD clients of a Secondary on to the Primary (`forward`).
//!
//! The bytes are not interpreted: the session on the Primary counts, with its gate (R2) and its refusals. Each
//! direction has one buffer, which is filled, sent and filled again, so a side that does not read stops only the
//! other side. A separate thread calls the Primary, and its result comes back as a command.
//!
//! Invariant: a client is never passed on by a node that serves, nor on behalf of a process that may have written
//! here before this node was superseded ([`Resource::may_forward`]). It is cut off when this node becomes Primary
//! and when the data link ends, and connects again. If it does so while the volume is on its way here, it is not
//! greeted until that has arrived: after a refusal QEMU would try again only a second later.
//!
//! [`Resource::may_forward`]: super::resource::Resource::may_forward

use std::io::Write;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use core::time::Duration;

use replicator::io::{AlignedBuf, Completion, Op, SendBatch, SendQueue, Socket};
use replicator::protocol::{ForwardPreamble, PreambleReply, PreambleStatus, VersionRange};
use replicator::types::slab::Key;
use replicator::types::{ConnectionState, Instant, ResourceId, Role, View};

use super::api::{NbdClient, ShardCommand, ShardHandle};
use super::client::Client;
use super::counts::Counted;
use super::tls::Tls;
use super::token::Owner;
use super::{Shard, Timer};
use crate::daemon::net::forward;
use crate::daemon::net::wire::Wire;
use crate::daemon::os::process_stat::process_began;

/// Most clients passed on at once, of all resources. A guest that migrates has one or a few connections, and each
/// takes a privileged port. With [`BUFFER_LEN`] to receive and as much to send, in both directions, this limits
/// their memory to 32 MiB.
const FORWARDS_MAX: usize = 128;
/// Size of the buffer for each direction, in bytes.
const BUFFER_LEN: usize = 64 << 10;
/// How long a new client waits for the Primary to carry out what earlier clients had sent before they left. Then
/// those are cut off.
const LEAVERS_WAIT: Duration = Duration::from_secs(5);
/// How long a client that cannot be passed on waits for this node to become Primary. A move takes some hundredths of a
/// second.
const ARRIVAL_WAIT: Duration = Duration::from_millis(300);

/// One client that is passed on.
pub(super) struct Forward {
    resource: Key,
    identity: NbdClient,
    stage: Stage,
    /// The client is gone: answers are dropped, but what it sent is still passed on.
    is_deaf: bool,
    /// Counts it towards [`FORWARDS_MAX`].
    _counted: Counted,
}

enum Stage {
    /// Clients left before it, and the Primary may not have all that they sent. Waits at most until this time.
    Behind(Socket, Instant),
    /// The Primary is being called.
    Calling(Socket),
    /// No Primary took it. It is greeted here when this node serves, or else at this time, and then refused: for this
    /// reason, or for the usual one.
    Postponed(Socket, Instant, Option<String>),
    /// Both connections: the client's, then the Primary's.
    Open(Box<[End; 2]>),
}

/// The connection to the client, or the one to the Primary.
struct End {
    socket: Socket,
    /// Bytes from the other end that have to be sent to this one.
    queue: SendQueue,
    /// TLS of the connection to the Primary; `None` towards the client.
    tls: Option<Box<Tls>>,
    /// Buffer for what this end sends; `None` while a receive is in flight.
    buffer: Option<AlignedBuf>,
    /// This end sends nothing more.
    ended: bool,
    /// TLS has told this end that nothing more will be sent to it.
    told_end: bool,
}

/// Which of the two ends an operation is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Client,
    Primary,
}

impl Side {
    fn other(self) -> Self {
        match self {
            Self::Client => Self::Primary,
            Self::Primary => Self::Client,
        }
    }
}

impl End {
    fn push(&mut self, bytes: &[u8]) {
        match &mut self.tls {
            None => self.queue.push(bytes),
            Some(tls) => tls.push(bytes),
        }
    }

    fn begin_send(&mut self) -> Option<SendBatch> {
        if let Some(tls) = &mut self.tls
            && self.queue.is_idle()
        {
            tls.seal(|bytes| self.queue.push(bytes));
        }
        self.queue.begin_send()
    }

    /// The content of received bytes, decrypted if need be; `None` if they are invalid.
    fn open(&mut self, received: &[u8]) -> Option<Vec<u8>> {
        let Some(tls) = &mut self.tls else {
            return Some(received.to_vec());
        };
        let mut inside = tls.take_kept();
        let mut piece = Vec::new();
        let mut rest = received;
        while !rest.is_empty() {
            let taken = tls.open(rest, &mut piece).ok()?;
            rest = &rest[taken..];
            inside.append(&mut piece);
        }
        self.ended |= tls.has_ended();
        Some(inside)
    }

    /// What tells this end within TLS that nothing more will be sent; `None` without TLS, or if that was sent
    /// already.
    fn begin_close_notify(&mut self) -> Option<SendBatch> {
        let tls = self.tls.as_mut().filter(|_| !self.told_end)?;
        tls.end_session();
        self.told_end = true;
        self.begin_send()
    }
}

impl Forward {
    fn end(&mut self, side: Side) -> Option<&mut End> {
        match &mut self.stage {
            Stage::Open(ends) => Some(match side {
                Side::Client => &mut ends[0],
                Side::Primary => &mut ends[1],
            }),
            Stage::Behind(..) | Stage::Calling(_) | Stage::Postponed(..) => None,
        }
    }

    /// Whether its client has left while the Primary has not finished with it.
    fn is_leaving(&self) -> bool {
        match &self.stage {
            Stage::Open(ends) => ends[0].socket.has_hung_up(),
            Stage::Behind(..) | Stage::Calling(_) | Stage::Postponed(..) => false,
        }
    }
}

impl Shard {
    /// Whether a new client of this resource has to be passed on.
    ///
    /// # Errors
    /// Why this client is refused although others are passed on.
    pub(super) fn is_to_forward(&self, key: Key, client: &NbdClient) -> Result<bool, String> {
        let Some(resource) = self.resources.get(key) else {
            return Ok(false);
        };
        if !resource.setup.forward || resource.role() == Role::Primary || resource.awaits(client) {
            return Ok(false);
        }
        if self.group.counts().forwards.get() >= FORWARDS_MAX {
            return Err(format!(
                "{FORWARDS_MAX} clients are already being forwarded"
            ));
        }
        if let Some(why) = self.passed_on_beside(key, client) {
            return Err(why);
        }
        match client.pid.map(|pid| (pid, process_began(pid))) {
            Some((_, Some(began))) if resource.may_forward(began) => Ok(true),
            // This node may be about to serve it again, after a restart.
            _ if resource.snapshot().connection != ConnectionState::Connected => Ok(false),
            Some((pid, _)) => Err(format!(
                "process {pid} started before this node became Secondary, so what it knows about the data may be \
                 outdated, and it is not forwarded: stop it and start it again"
            )),
            None => Err("it is not known which process this connection belongs to".to_owned()),
        }
    }

    /// Ids of the processes that this node passes on for a resource.
    pub(super) fn passed_on(&self, resource: Key) -> impl Iterator<Item = i32> {
        let forwards = self.forwards.iter().map(|(_, forward)| forward);
        forwards
            .filter(move |it| it.resource == resource)
            .filter_map(|it| it.identity.pid)
    }

    /// Begins to pass on a new client, after those that left before it: each has its own connection to the Primary,
    /// so requests of one could overtake those of another.
    pub(super) fn begin_forward(&mut self, key: Key, client: Socket, identity: NbdClient) {
        let until = self.now.plus(LEAVERS_WAIT);
        let forward = self.forwards.insert(Forward {
            resource: key,
            identity,
            stage: Stage::Behind(client, until),
            is_deaf: false,
            _counted: self.group.counts().forwards.one_more(),
        });
        self.timers.insert((until, Timer::Forward(forward)));
        self.call_if_first(forward);
    }

    /// Called in each turn: calls the Primary for clients that no longer have to wait for others.
    pub(super) fn call_primaries(&mut self) {
        let waits = |it: &Forward| matches!(it.stage, Stage::Behind(..));
        for key in self.forwards.keys_where(waits) {
            self.call_if_first(key);
        }
    }

    fn call_if_first(&mut self, key: Key) {
        let Some((resource, until)) = self.forwards.get(key).and_then(|it| match &it.stage {
            Stage::Behind(_, until) => Some((it.resource, *until)),
            Stage::Calling(_) | Stage::Postponed(..) | Stage::Open(_) => None,
        }) else {
            return;
        };
        let leaves = |it: &Forward| it.resource == resource && it.is_leaving();
        let leavers = self.forwards.keys_where(leaves);
        if leavers.is_empty() || self.now >= until {
            leavers.into_iter().for_each(|it| self.drop_forward(it));
            self.call_primary(key);
        }
    }

    fn call_primary(&mut self, forward: Key) {
        let Some(own) = self.forwards.get_mut(forward) else {
            return;
        };
        if let Stage::Behind(client, _) = &own.stage {
            own.stage = Stage::Calling(client.clone());
        }
        let on = own.resource;
        let Some(resource) = self.resources.get(on) else {
            return self.drop_forward(forward);
        };
        // Without the data link, nothing shows that the other node means the same resource: its name may belong to
        // another one by now, and this node may not know.
        if resource.snapshot().connection != ConnectionState::Connected {
            return self.postpone(forward, None);
        }
        let id = resource.setup.resource;
        let preamble = ForwardPreamble {
            versions: VersionRange::FORWARD,
            cluster: self.setup.cluster,
            from: self.setup.node,
            to: self.setup.node.peer(),
            resource: id,
        };
        let (caller, queue) = (Arc::clone(&self.setup.caller), Arc::clone(&self.queue));
        let path = self.data_path(on);
        let call = move || {
            let answer = caller.call(&preamble, path);
            queue.send(ShardCommand::Called {
                forward: forward.to_u64(),
                answer,
            });
        };
        let thread = std::thread::Builder::new().name("forward".to_owned());
        if let Err(error) = thread.spawn(call) {
            self.on_called(
                forward,
                Err(format!(
                    "cannot start a thread that connects to the Primary: {error}"
                )),
            );
        }
    }

    /// Connects a client to the Primary that was called for it, or refuses the client if that failed.
    pub(super) fn on_called(&mut self, key: Key, answer: Result<Wire, String>) {
        let Some(forward) = self.forwards.get_mut(key) else {
            return;
        };
        let resource = forward.resource;
        let Stage::Calling(client) = &forward.stage else {
            return;
        };
        let client = client.clone();
        let adopted = answer.and_then(|wire| {
            let (connection, stream) = wire.into_parts();
            let tls = connection.map(|it| Box::new(Tls::over(it, 0)));
            let adopted = self.backend.adopt(OwnedFd::from(stream));
            let socket = adopted.map_err(|errno| errno.desc().to_owned())?;
            Ok((socket, tls))
        });
        match adopted {
            Ok((primary, tls)) => {
                let end = |socket: Socket, tls| End {
                    socket,
                    queue: SendQueue::default(),
                    tls,
                    buffer: Some(self.forward_pool.take(BUFFER_LEN)),
                    ended: false,
                    told_end: false,
                };
                let mut ends = [end(client, None), end(primary, tls)];
                // The Primary may have sent its greeting right behind its answer.
                let early = ends[1].tls.as_mut().map(|tls| tls.take_kept());
                let early = early.filter(|it| !it.is_empty());
                if let Some(early) = &early {
                    ends[0].push(early);
                }
                forward.stage = Stage::Open(Box::new(ends));
                let identity = forward.identity.clone();
                self.enter_passed_on(resource, &identity);
                self.note_clients_of(resource);
                self.receive_to_forward(key, Side::Client);
                match early {
                    Some(_) => self.send_forwarded(key, Side::Primary),
                    None => self.receive_to_forward(key, Side::Primary),
                }
            }
            Err(why) => self.postpone(key, Some(format!("the Primary does not accept it: {why}"))),
        }
    }

    /// Lets a client that was not greeted yet wait for this node to serve. One that was greeted is cut off.
    fn postpone(&mut self, key: Key, refusal: Option<String>) {
        let Some(forward) = self.forwards.get_mut(key) else {
            return;
        };
        match &forward.stage {
            Stage::Behind(client, _) | Stage::Calling(client) => {
                let until = self.now.plus(ARRIVAL_WAIT);
                forward.stage = Stage::Postponed(client.clone(), until, refusal);
                self.timers.insert((until, Timer::Forward(key)));
            }
            Stage::Postponed(..) => {}
            Stage::Open(_) => self.drop_forward(key),
        }
    }

    /// Greets a postponed client like one that has just connected.
    fn greet_here(&mut self, key: Key) {
        let Some(Forward {
            resource,
            identity,
            stage: Stage::Postponed(client, _, refusal),
            ..
        }) = self.forwards.remove(key)
        else {
            return;
        };
        match self.resources.get(resource).filter(|it| !it.removing) {
            Some(own) => {
                let refusal = refusal.filter(|_| own.role() != Role::Primary);
                self.begin_session(resource, client, identity, refusal, None);
            }
            None => client.shutdown(),
        }
    }

    /// Serves a client that the peer passes on, like one on the Unix socket.
    pub(super) fn on_forwarded(&mut self, id: ResourceId, mut wire: Wire) {
        let key = self.by_id.get(&id).copied();
        let resource = key.and_then(|key| self.resources.get(key));
        let status = match resource {
            Some(it) if it.removing || !it.setup.forward => PreambleStatus::Resource,
            Some(it) if it.role() == Role::Primary => PreambleStatus::Accepted,
            Some(_) => PreambleStatus::Busy,
            None => PreambleStatus::Resource,
        };
        let reply = PreambleReply {
            status,
            version: VersionRange::FORWARD.max,
        };
        // This does not wait: the first bytes of a connection fit its buffer.
        let sent =
            forward::be_patient(wire.socket()).and_then(|()| wire.write_all(&reply.encode()));
        let (Ok(()), PreambleStatus::Accepted, Some(key)) = (sent, status, key) else {
            return;
        };
        let (connection, stream) = wire.into_parts();
        let tls = connection.map(|it| Box::new(Tls::over(it, 0)));
        match self.backend.adopt(OwnedFd::from(stream)) {
            Ok(socket) => {
                self.begin_session(key, socket, NbdClient::FORWARDED, None, tls);
            }
            Err(errno) => tracing::warn!(%errno, "a forwarded client is disconnected"),
        }
    }

    fn receive_to_forward(&mut self, key: Key, side: Side) {
        let end = self.forwards.get_mut(key).and_then(|it| it.end(side));
        let Some(end) = end.filter(|end| !end.ended) else {
            return;
        };
        let Some(buf) = end.buffer.take() else {
            return;
        };
        let receive = Op::Recv {
            socket: end.socket.clone(),
            end: buf.len(),
            buf,
            start: 0,
            fill: false,
        };
        self.backend
            .submit(Owner::ForwardRecv(key, side).token(), receive);
    }

    pub(super) fn on_forward_received(&mut self, key: Key, side: Side, completion: Completion) {
        let count = completion.count();
        let Op::Recv { buf, .. } = completion.op else {
            return;
        };
        let Some(forward) = self.forwards.get_mut(key) else {
            return;
        };
        let count = match count {
            Ok(count) => count,
            // The client closed with unread answers. The error comes after everything that it had sent, so this is
            // the end of its stream.
            Err(_) if side == Side::Client => 0,
            Err(_) => return self.drop_forward(key),
        };
        let is_for_nobody = forward.is_deaf && side == Side::Primary;
        let Some(from) = forward.end(side) else {
            return;
        };
        from.ended |= count == 0;
        let received = &buf.as_ref()[..count];
        let inside = match from.tls {
            None => None,
            Some(_) => match from.open(received) {
                Some(inside) => Some(inside),
                None => return self.drop_forward(key),
            },
        };
        if let Some(to) = forward.end(side.other()).filter(|_| !is_for_nobody) {
            to.push(inside.as_deref().unwrap_or(received));
        }
        if let Some(from) = forward.end(side) {
            from.buffer = Some(buf);
        }
        if count == 0 && side == Side::Client {
            let (resource, identity) = (forward.resource, forward.identity.clone());
            self.leave_passed_on(resource, &identity);
        }
        self.send_forwarded(key, side);
    }

    /// Sends what came from `side` to the other side, then receives more.
    fn send_forwarded(&mut self, key: Key, side: Side) {
        let Some(forward) = self.forwards.get_mut(key) else {
            return;
        };
        let ended = forward.end(side).is_none_or(|end| end.ended);
        let Some(to) = forward.end(side.other()) else {
            return;
        };
        let mut batch = to.begin_send();
        if batch.is_none() && ended && side == Side::Client {
            batch = to.begin_close_notify();
        }
        if to.tls.as_ref().is_some_and(|tls| tls.has_crashed()) {
            return self.drop_forward(key);
        }
        if let Some(batch) = batch {
            let socket = to.socket.clone();
            let send = Op::Send { socket, batch };
            self.backend
                .submit(Owner::ForwardSend(key, side).token(), send);
        } else if ended && side == Side::Client {
            // The client has only ended its sending direction, and may still read answers.
            to.socket.end_sending();
        } else if ended {
            // The Primary has ended the session, and the client has received all of it.
            self.drop_forward(key);
        } else {
            self.receive_to_forward(key, side);
        }
    }

    pub(super) fn on_forward_sent(&mut self, key: Key, side: Side, completion: Completion) {
        let count = completion.count();
        let Op::Send { batch, .. } = completion.op else {
            return;
        };
        let end = self
            .forwards
            .get_mut(key)
            .and_then(|it| it.end(side.other()));
        let Some(to) = end else {
            return;
        };
        let len = batch.len();
        to.queue.end_send(batch);
        let is_gone = side == Side::Primary && to.socket.has_hung_up();
        if count == Ok(len) {
            self.send_forwarded(key, side);
        } else if is_gone {
            to.queue = SendQueue::default();
            if let Some(forward) = self.forwards.get_mut(key) {
                forward.is_deaf = true;
            }
            self.send_forwarded(key, side);
        } else {
            self.drop_forward(key);
        }
    }

    /// Clients of a resource that this node has connected to the Primary.
    pub(super) fn forwarded_clients(&self, resource: Key) -> impl Iterator<Item = NbdClient> {
        let open = move |forward: &&Forward| {
            forward.resource == resource && matches!(forward.stage, Stage::Open(_))
        };
        let forwards = self.forwards.iter().map(|(_, forward)| forward);
        forwards
            .filter(open)
            .map(|forward| forward.identity.clone())
    }

    fn drop_forward(&mut self, key: Key) {
        let Some(forward) = self.forwards.remove(key) else {
            return;
        };
        match &forward.stage {
            Stage::Behind(client, _) | Stage::Calling(client) | Stage::Postponed(client, ..) => {
                client.shutdown();
            }
            Stage::Open(ends) => ends.iter().for_each(|end| end.socket.shutdown()),
        }
        self.note_clients_of(forward.resource);
    }

    /// Cuts off all clients of a resource that this node passes on.
    pub(super) fn drop_forwards(&mut self, resource: Key) {
        for key in self.forwards.keys_where(|it| it.resource == resource) {
            self.postpone(key, None);
        }
    }

    /// Cuts off passed-on clients when the data link ends, on either node: nothing shows whether the other node is
    /// still there. The Primary's engine still completes requests that it has begun.
    pub(super) fn drop_forwards_at_link_end(&mut self, resource: Key) {
        let passed_on =
            |client: &Client| client.resource == Some(resource) && client.identity.forwarded;
        for key in self.clients.keys_where(passed_on) {
            self.drop_client(key);
        }
        self.drop_forwards(resource);
    }

    pub(super) fn note_view(&mut self, key: Key, view: &View) {
        let resource = self.resources.get_mut(key);
        if resource.is_some_and(|it| it.note_view(view)) {
            self.drop_forwards(key);
        }
    }

    /// Called in each turn: ends the passing on for resources that this node serves by now, and the wait of postponed
    /// clients.
    pub(super) fn end_forwards_that_are_over(&mut self) {
        let (resources, now) = (&self.resources, self.now);
        let is_over = |forward: &Forward| {
            let resource = resources.get(forward.resource);
            let has_waited = matches!(forward.stage, Stage::Postponed(_, until, _) if until <= now);
            has_waited || resource.is_none_or(|it| it.role() == Role::Primary)
        };
        for key in self.forwards.keys_where(is_over) {
            self.postpone(key, None);
            self.greet_here(key);
        }
    }
}
