//! Proxies the NBD clients of a Secondary to the Primary (the `forward` key), for example for a guest that runs on the
//! Secondary during a migration. Such a client is *forwarded*, or *passed on*. [`Forwarder`] is the Secondary's side,
//! and [`accept_forwarded`] the Primary's.
//!
//! The bytes are not interpreted: the NBD session runs on the Primary, which refuses clients and checks that it may
//! still serve (R2). Each direction has one buffer, which is filled, sent and filled again, so a side that does not
//! read stops only the other side. A separate thread connects to (*calls*) the Primary, and its result comes back as a
//! command to the event loop.
//!
//! Invariant: a Primary never forwards. Nor is a process forwarded that may have written here before this node lost the
//! Primary role (`Admission::may_forward`), since its cached data may be stale.
//!
//! A forwarded client is cut off when this node becomes Primary and when the replication link ends, and then
//! reconnects. If it does so while the resource is moving here, the NBD greeting is delayed until the move is over:
//! after a refusal QEMU would try again only a second later.

use std::collections::BTreeMap;
use std::io::Write;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use core::time::Duration;

use replicator::io::{AlignedBuf, BufferPool, Completion, Op, SendBatch, SendQueue, Socket};
use replicator::protocol::{ForwardPreamble, PreambleReply, PreambleStatus, VersionRange};
use replicator::types::slab::Key;
use replicator::types::{ConnectionState, Instant, NodeId, ResourceId, Role};

use super::shared::SharedNbd;
use crate::api::{ShardCommand, ShardHandle, ShardSetup};
use crate::buffers::receive_into;
use crate::frontend::{Clients, Context, Frontend, Identity, Stage, kind_of};
use crate::net::Tls;
use crate::reactor::{Counted, NbdOp, NbdTimer, Side};
use twinblk_net::forward;
use twinblk_net::forward::{Caller, ClientKind, FORMS};
use twinblk_net::wire::Wire;
use twinblk_os::process_stat::process_began;

/// Most clients passed on at once, of all resources. A guest that migrates has one or a few connections, and each
/// takes a privileged port. With [`BUFFER_LEN`] to receive and as much to send, in both directions, this limits
/// their memory to 32 MiB.
const FORWARDS_MAX: usize = 128;
/// Size of the buffer for each direction, in bytes.
const BUFFER_LEN: usize = 64 << 10;
/// How long a new client waits for the Primary to carry out what earlier clients had sent before they left. Then
/// those are cut off.
const EARLIER_CLIENTS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a client that cannot be passed on waits for this node to become Primary. A move takes some hundredths of a
/// second.
const PROMOTION_TIMEOUT: Duration = Duration::from_millis(300);

/// One client that is passed on.
struct Forward {
    resource: Key,
    state: State,
    /// The client is gone: answers are dropped, but what it sent is still passed on.
    is_deaf: bool,
    /// Counts it towards [`FORWARDS_MAX`].
    _counted: Counted,
}

enum State {
    /// It waits, at most until this time, for the Primary to receive the last requests of earlier clients that have
    /// disconnected.
    AwaitingEarlierClients(Socket, Instant),
    /// The Primary is being called.
    Calling(Socket),
    /// No Primary accepted it. It is greeted locally when this node becomes Primary. Otherwise it is refused at this
    /// time, with the given reason or, if `None`, because this node is not Primary.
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
    close_notify_sent: bool,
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
        let mut plaintext = tls.take_unread_plaintext();
        let mut piece = Vec::new();
        let mut rest = received;
        while !rest.is_empty() {
            let taken = tls.open(rest, &mut piece).ok()?;
            rest = &rest[taken..];
            plaintext.append(&mut piece);
        }
        self.ended |= tls.has_ended();
        Some(plaintext)
    }

    /// The batch with TLS's `close_notify` for this end; `None` without TLS, or if it was sent already.
    fn begin_close_notify(&mut self) -> Option<SendBatch> {
        let tls = self.tls.as_mut().filter(|_| !self.close_notify_sent)?;
        tls.end_session();
        self.close_notify_sent = true;
        self.begin_send()
    }
}

impl Forward {
    fn end(&mut self, side: Side) -> Option<&mut End> {
        match &mut self.state {
            State::Open(ends) => Some(match side {
                Side::Client => &mut ends[0],
                Side::Primary => &mut ends[1],
            }),
            State::AwaitingEarlierClients(..) | State::Calling(_) | State::Postponed(..) => None,
        }
    }

    /// Whether its client has left while the Primary has not finished with it.
    fn is_leaving(&self) -> bool {
        match &self.state {
            State::Open(ends) => ends[0].socket.has_hung_up(),
            State::AwaitingEarlierClients(..) | State::Calling(_) | State::Postponed(..) => false,
        }
    }
}

/// A client that no Primary has taken, to be greeted like one that has just connected.
pub(super) struct Unforwarded {
    pub(super) resource: Key,
    pub(super) socket: Socket,
    pub(super) identity: Identity,
    /// Why it is refused; `None`: it is served, or refused for the usual reason.
    pub(super) refusal: Option<String>,
}

/// The clients that a shard passes on.
pub(super) struct Forwarder {
    /// By the keys of their clients. Each turn goes through them, so the table must shrink.
    forwards: BTreeMap<Key, Forward>,
    pool: BufferPool,
    node: NodeId,
    cluster: u64,
    caller: Arc<Caller>,
    shared: Arc<SharedNbd>,
}

impl Forwarder {
    fn keys_where(&self, is_wanted: impl Fn(&Forward) -> bool) -> Vec<Key> {
        let wanted = self.forwards.iter().filter(|(_, it)| is_wanted(it));
        wanted.map(|(key, _)| *key).collect()
    }

    pub(super) fn new(setup: &ShardSetup, shared: Arc<SharedNbd>) -> Self {
        Self {
            forwards: BTreeMap::new(),
            pool: BufferPool::new(),
            node: setup.node,
            cluster: setup.cluster,
            caller: Arc::clone(&setup.caller),
            shared,
        }
    }

    /// Whether a new client of this resource has to be passed on.
    ///
    /// # Errors
    /// Why this client is refused although others are passed on.
    pub(super) fn should_forward(
        &self,
        cx: &Context<'_>,
        key: Key,
        client: &Identity,
    ) -> Result<bool, String> {
        let Some(resource) = cx.resources.get(key) else {
            return Ok(false);
        };
        if !resource.setup().forward
            || resource.role() == Role::Primary
            || cx.admission.awaits(key, resource, client)
        {
            return Ok(false);
        }
        if self.shared.forwards.get() >= FORWARDS_MAX {
            return Err(format!(
                "{FORWARDS_MAX} clients are already being forwarded"
            ));
        }
        if let Some(denial) = cx
            .admission
            .holder_for_forward(cx.clients, key, resource, client)
        {
            return Err(denial.describe(resource.name()));
        }
        // Only a process that started after this node became Secondary, and after the last loss of acknowledged writes,
        // cannot have stale data in its cache.
        match client.pid.map(|pid| (pid, process_began(pid))) {
            Some((_, Some(began))) if cx.admission.may_forward(key, resource, began) => Ok(true),
            // Without a replication link, this node may be about to become Primary again after a restart. The client
            // is greeted locally instead of being refused as stale.
            _ if resource.snapshot().connection != ConnectionState::Connected => Ok(false),
            Some((pid, _)) => Err(format!(
                "process {pid} started before this node became Secondary, so what it knows about the data may be \
                 outdated, and it is not forwarded: stop it and start it again"
            )),
            None => Err("it is not known which process this connection belongs to".to_owned()),
        }
    }

    /// Begins to pass on a new client, after those that left before it: each has its own connection to the Primary,
    /// so requests of one could overtake those of another.
    pub(super) fn begin(
        &mut self,
        cx: &mut Context<'_>,
        key: Key,
        client: Socket,
        identity: Identity,
    ) {
        let until = cx.io.now().plus(EARLIER_CLIENTS_TIMEOUT);
        let forward = cx
            .clients
            .add(cx.io, Frontend::Nbd, Some(key), identity, None);
        cx.clients
            .set_stage(cx.resources, forward, Stage::ForwardPending);
        self.forwards.insert(
            forward,
            Forward {
                resource: key,
                state: State::AwaitingEarlierClients(client, until),
                is_deaf: false,
                _counted: self.shared.forwards.one_more(),
            },
        );
        cx.io.set_timer(until, NbdTimer::Forward(forward));
        self.call_unless_waiting(cx, forward);
    }

    /// Called in each turn: calls the Primary for clients that no longer have to wait for others.
    pub(super) fn call_primaries(&mut self, cx: &mut Context<'_>) {
        let waits = |it: &Forward| matches!(it.state, State::AwaitingEarlierClients(..));
        for key in self.keys_where(waits) {
            self.call_unless_waiting(cx, key);
        }
    }

    /// Calls the Primary for a waiting client once no disconnected client of its resource is left. After the timeout,
    /// those are dropped instead.
    fn call_unless_waiting(&mut self, cx: &mut Context<'_>, key: Key) {
        let Some((resource, until)) = self.forwards.get(&key).and_then(|it| match &it.state {
            State::AwaitingEarlierClients(_, until) => Some((it.resource, *until)),
            State::Calling(_) | State::Postponed(..) | State::Open(_) => None,
        }) else {
            return;
        };
        let leaves = |it: &Forward| it.resource == resource && it.is_leaving();
        let leavers = self.keys_where(leaves);
        if leavers.is_empty() || cx.io.now() >= until {
            leavers.into_iter().for_each(|it| self.drop_forward(cx, it));
            self.call_primary(cx, key);
        }
    }

    /// Starts the thread that connects to the Primary for this client. The result arrives in [`Self::on_called`].
    fn call_primary(&mut self, cx: &mut Context<'_>, forward: Key) {
        let Some(own) = self.forwards.get_mut(&forward) else {
            return;
        };
        if let State::AwaitingEarlierClients(client, _) = &own.state {
            own.state = State::Calling(client.clone());
        }
        let resource_key = own.resource;
        let Some(resource) = cx.resources.get(resource_key) else {
            return self.drop_forward(cx, forward);
        };
        // Without the data link, nothing shows that the other node means the same resource: its name may belong to
        // another one by now, and this node may not know.
        if resource.snapshot().connection != ConnectionState::Connected {
            return self.postpone(cx, forward, None);
        }
        let id = resource.setup().resource;
        let preamble = ForwardPreamble {
            versions: FORMS,
            cluster: self.cluster,
            from: self.node,
            to: self.node.peer(),
            resource: id,
        };
        let (caller, queue) = (Arc::clone(&self.caller), cx.io.queue());
        let path = cx.links.data_path(resource_key);
        let pid = cx.clients.get(forward).and_then(|info| info.identity.pid);
        let call = move || {
            let kind = pid.map_or(ClientKind::Unknown, kind_of);
            let answer = caller.call(&preamble, kind, path);
            queue.send(ShardCommand::Called {
                forward: forward.to_u64(),
                answer,
            });
        };
        let thread = std::thread::Builder::new().name("forward".to_owned());
        if let Err(error) = thread.spawn(call) {
            self.on_called(
                cx,
                forward,
                Err(format!(
                    "cannot start a thread that connects to the Primary: {error}"
                )),
            );
        }
    }

    /// Connects a client to the Primary that was called for it, or refuses the client if that failed.
    pub(super) fn on_called(
        &mut self,
        cx: &mut Context<'_>,
        key: Key,
        answer: Result<Wire, String>,
    ) {
        let Some(forward) = self.forwards.get_mut(&key) else {
            return;
        };
        let resource = forward.resource;
        let State::Calling(client) = &forward.state else {
            return;
        };
        let client = client.clone();
        let adopted = answer.and_then(|wire| {
            let (connection, stream) = wire.into_parts();
            let tls = connection.map(|it| Box::new(Tls::over(it, 0)));
            let adopted = cx.io.adopt(OwnedFd::from(stream));
            let socket = adopted.map_err(|errno| errno.desc().to_owned())?;
            Ok((socket, tls))
        });
        match adopted {
            Ok((primary, tls)) => {
                let end = |socket: Socket, tls| End {
                    socket,
                    queue: SendQueue::default(),
                    tls,
                    buffer: Some(self.pool.take(BUFFER_LEN)),
                    ended: false,
                    close_notify_sent: false,
                };
                let mut ends = [end(client, None), end(primary, tls)];
                // The Primary may have sent its greeting right behind its answer.
                let early = ends[1].tls.as_mut().map(|tls| tls.take_unread_plaintext());
                let early = early.filter(|it| !it.is_empty());
                if let Some(early) = &early {
                    ends[0].push(early);
                }
                forward.state = State::Open(Box::new(ends));
                cx.clients.set_stage(cx.resources, key, Stage::Forwarded);
                if let (Some(own), Some(info)) = (cx.resources.get(resource), cx.clients.get(key)) {
                    cx.admission
                        .claim_forwarded(cx.clients, resource, own, &info.identity);
                }
                self.receive_to_forward(cx, key, Side::Client);
                match early {
                    Some(_) => self.send_forwarded(cx, key, Side::Primary),
                    None => self.receive_to_forward(cx, key, Side::Primary),
                }
            }
            Err(why) => self.postpone(
                cx,
                key,
                Some(format!("the Primary does not accept it: {why}")),
            ),
        }
    }

    /// Lets a client that was not greeted yet wait for this node to serve. One that was greeted is cut off.
    fn postpone(&mut self, cx: &mut Context<'_>, key: Key, refusal: Option<String>) {
        let Some(forward) = self.forwards.get_mut(&key) else {
            return;
        };
        match &forward.state {
            State::AwaitingEarlierClients(client, _) | State::Calling(client) => {
                let until = cx.io.now().plus(PROMOTION_TIMEOUT);
                forward.state = State::Postponed(client.clone(), until, refusal);
                cx.io.set_timer(until, NbdTimer::Forward(key));
            }
            State::Postponed(..) => {}
            State::Open(_) => self.drop_forward(cx, key),
        }
    }

    /// The clients of resources that this node serves by now, and the postponed ones that have waited long enough.
    pub(super) fn finished_forwards(&self, cx: &Context<'_>) -> Vec<Key> {
        self.keys_where(|forward| {
            let resource = cx.resources.get(forward.resource);
            let has_waited =
                matches!(forward.state, State::Postponed(_, until, _) if until <= cx.io.now());
            has_waited || resource.is_none_or(|it| it.role() == Role::Primary)
        })
    }

    /// Stops passing a client on. Returns it if it can still be greeted here.
    pub(super) fn give_back(&mut self, cx: &mut Context<'_>, key: Key) -> Option<Unforwarded> {
        self.postpone(cx, key, None);
        let Forward {
            resource, state, ..
        } = self.forwards.remove(&key)?;
        let identity = cx.clients.remove(cx.resources, key)?.identity;
        let State::Postponed(socket, _, refusal) = state else {
            return None;
        };
        let Some(own) = cx.resources.live(resource) else {
            socket.shutdown();
            return None;
        };
        Some(Unforwarded {
            resource,
            socket,
            identity,
            refusal: refusal.filter(|_| own.role() != Role::Primary),
        })
    }

    fn receive_to_forward(&mut self, cx: &mut Context<'_>, key: Key, side: Side) {
        let end = self.forwards.get_mut(&key).and_then(|it| it.end(side));
        let Some(end) = end.filter(|end| !end.ended) else {
            return;
        };
        let Some(buf) = end.buffer.take() else {
            return;
        };
        let receive = receive_into(end.socket.clone(), buf, 0);
        cx.io.submit(NbdOp::ForwardRecv(key, side), receive);
    }

    /// Decrypts bytes from `side` if necessary, and sends them to the other side.
    pub(super) fn on_received(
        &mut self,
        cx: &mut Context<'_>,
        key: Key,
        side: Side,
        completion: Completion,
    ) {
        let count = completion.count();
        let Op::Recv { buf, .. } = completion.op else {
            return;
        };
        let Some(forward) = self.forwards.get_mut(&key) else {
            return;
        };
        let count = match count {
            Ok(count) => count,
            // The client closed with unread answers. The error comes after everything that it had sent, so this is
            // the end of its stream.
            Err(_) if side == Side::Client => 0,
            Err(_) => return self.drop_forward(cx, key),
        };
        let is_for_nobody = forward.is_deaf && side == Side::Primary;
        let Some(from) = forward.end(side) else {
            return;
        };
        from.ended |= count == 0;
        let received = &buf.as_ref()[..count];
        let plaintext = match from.tls {
            None => None,
            Some(_) => match from.open(received) {
                Some(plaintext) => Some(plaintext),
                None => return self.drop_forward(cx, key),
            },
        };
        if let Some(to) = forward.end(side.other()).filter(|_| !is_for_nobody) {
            to.push(plaintext.as_deref().unwrap_or(received));
        }
        if let Some(from) = forward.end(side) {
            from.buffer = Some(buf);
        }
        if count == 0
            && side == Side::Client
            && let (Some(own), Some(info)) =
                (cx.resources.get(forward.resource), cx.clients.get(key))
        {
            cx.admission
                .release_forwarded(cx.clients, forward.resource, own, &info.identity);
        }
        self.send_forwarded(cx, key, side);
    }

    /// Sends what came from `side` to the other side, then receives more.
    fn send_forwarded(&mut self, cx: &mut Context<'_>, key: Key, side: Side) {
        let Some(forward) = self.forwards.get_mut(&key) else {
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
            return self.drop_forward(cx, key);
        }
        if let Some(batch) = batch {
            let socket = to.socket.clone();
            let send = Op::Send { socket, batch };
            cx.io.submit(NbdOp::ForwardSend(key, side), send);
        } else if ended && side == Side::Client {
            // The client has only ended its sending direction, and may still read answers.
            to.socket.end_sending();
        } else if ended {
            // The Primary has ended the session, and the client has received all of it.
            self.drop_forward(cx, key);
        } else {
            self.receive_to_forward(cx, key, side);
        }
    }

    /// Continues after a send of bytes that came from `side`.
    pub(super) fn on_sent(
        &mut self,
        cx: &mut Context<'_>,
        key: Key,
        side: Side,
        completion: Completion,
    ) {
        let count = completion.count();
        let Op::Send { batch, .. } = completion.op else {
            return;
        };
        let end = self
            .forwards
            .get_mut(&key)
            .and_then(|it| it.end(side.other()));
        let Some(to) = end else {
            return;
        };
        let len = batch.len();
        to.queue.end_send(batch);
        let is_gone = side == Side::Primary && to.socket.has_hung_up();
        if count == Ok(len) {
            self.send_forwarded(cx, key, side);
        } else if is_gone {
            // The client has closed its socket: drop the replies, but go on forwarding its remaining requests.
            to.queue = SendQueue::default();
            if let Some(forward) = self.forwards.get_mut(&key) {
                forward.is_deaf = true;
            }
            self.send_forwarded(cx, key, side);
        } else {
            self.drop_forward(cx, key);
        }
    }

    fn drop_forward(&mut self, cx: &mut Context<'_>, key: Key) {
        let Some(forward) = self.forwards.remove(&key) else {
            return;
        };
        match &forward.state {
            State::AwaitingEarlierClients(client, _)
            | State::Calling(client)
            | State::Postponed(client, ..) => {
                client.shutdown();
            }
            State::Open(ends) => ends.iter().for_each(|end| end.socket.shutdown()),
        }
        cx.clients.remove(cx.resources, key);
    }

    /// Cuts off all clients of a resource that this node passes on.
    pub(super) fn disconnect_all(&mut self, cx: &mut Context<'_>, resource: Key) {
        for key in self.keys_where(|it| it.resource == resource) {
            self.postpone(cx, key, None);
        }
    }

    /// Returns the number of its clients.
    pub(super) fn check_invariants(&self, clients: &Clients) -> usize {
        for (&key, forward) in &self.forwards {
            let stage = match forward.state {
                State::Open(_) => Stage::Forwarded,
                State::AwaitingEarlierClients(..) | State::Calling(_) | State::Postponed(..) => {
                    Stage::ForwardPending
                }
            };
            let listed = clients.get(key).map(|it| (it.resource, it.stage));
            assert_eq!(listed, Some((Some(forward.resource), Some(stage))));
        }
        self.forwards.len()
    }
}

/// Answers the peer, which passes a client on. Returns the client's resource and connection if this node serves that.
pub(super) fn accept_forwarded(
    cx: &Context<'_>,
    id: ResourceId,
    mut wire: Wire,
) -> Option<(Key, Socket, Option<Box<Tls>>)> {
    let key = cx.resources.key_of(id);
    let status = match key.and_then(|key| cx.resources.live(key)) {
        Some(it) if !it.setup().forward => PreambleStatus::Resource,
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
        forward::disable_user_timeout(wire.socket()).and_then(|()| wire.write_all(&reply.encode()));
    let (Ok(()), PreambleStatus::Accepted, Some(key)) = (sent, status, key) else {
        return None;
    };
    let (connection, stream) = wire.into_parts();
    let tls = connection.map(|it| Box::new(Tls::over(it, 0)));
    let adopted = cx.io.adopt(OwnedFd::from(stream));
    let socket =
        adopted.inspect_err(|errno| tracing::warn!(%errno, "a forwarded client is disconnected"));
    Some((key, socket.ok()?, tls))
}
