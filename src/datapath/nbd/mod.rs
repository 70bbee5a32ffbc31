//! The NBD frontend.
//!
//! [`Listeners`] accepts connections. [`Sessions`] serves them, or on a Secondary [`Forwarder`] passes them on to the
//! Primary. What is not about NBD is in the folder `frontend`.
//!
//! [`NbdServer`] is the facade that the event loop of a *shard* (a data path thread) calls with completions, timers and
//! the replies of the replication engines. A *turn* is one iteration of that loop. The first shard accepts all TCP
//! clients, and hands each over to the shard that runs the resource that it chooses.

mod block_status;
mod catalog;
mod client;
mod delivery;
mod device;
mod exports;
mod forward;
mod listeners;
mod memory_waiters;
mod sessions;
mod shared;
mod successors;
mod tcp;

use std::io;
use std::path::Path;
use std::sync::Arc;

use replicator::engine::{GuestError, GuestReply};
use replicator::io::{Completion, Socket};
use replicator::types::slab::Key;
use replicator::types::{ResourceId, VolumeId};

use super::api::{DeviceAction, DeviceRefusal, InheritedSocket, NbdAccess, ShardSetup};
use super::buffers::{Account, Pressure};
use super::frontend::{Clients, Context, Frontend, Identity, Requester, local_identity};
use super::reactor::{NbdOp, NbdTimer, Reactor};
use super::resources::Resources;
use client::Client;
use forward::{Forwarder, Unforwarded, accept_forwarded};
use listeners::Listeners;
use sessions::Sessions;
pub(super) use shared::SharedNbd;
use twinblk_net::forward::ClientKind;
use twinblk_net::wire::Wire;

/// The NBD server of one shard.
pub(super) struct NbdServer {
    listeners: Listeners,
    sessions: Sessions,
    forwarder: Forwarder,
}

impl NbdServer {
    /// Takes the NBD sockets out of `setup`, and begins to accept clients on them.
    pub(super) fn new(
        io: &mut Reactor,
        setup: &mut ShardSetup,
        shared: &Arc<SharedNbd>,
    ) -> io::Result<Self> {
        let (tcp, inherited) = (
            setup.nbd_tcp.take(),
            std::mem::take(&mut setup.inherited_sockets),
        );
        Ok(Self {
            sessions: Sessions::new(io.now(), tcp.as_ref(), setup.nbd_connections_max, shared),
            listeners: Listeners::new(io, tcp, inherited, Arc::clone(shared))?,
            forwarder: Forwarder::new(setup, Arc::clone(shared)),
        })
    }

    /// Opens the socket of a resource that is about to be added.
    pub(super) fn open_socket(
        &mut self,
        io: &mut Reactor,
        path: &Path,
    ) -> io::Result<InheritedSocket<Socket>> {
        self.listeners.open(io, path)
    }

    /// Begins to accept the clients of a new resource.
    pub(super) fn add_resource(
        &mut self,
        io: &mut Reactor,
        key: Key,
        id: ResourceId,
        socket: InheritedSocket<Socket>,
    ) {
        self.listeners.add(io, key, id, socket);
    }

    /// Ends the service for a resource whose removal has begun.
    pub(super) fn remove_resource(&mut self, cx: &mut Context<'_>, key: Key) {
        self.sessions.remove_resource(cx, key);
        self.disconnect_all(cx, key);
        self.listeners.remove(cx.io, key);
        self.update_offer(cx, key);
    }

    /// Whether the socket at `path` is kept here although its resource is not up.
    pub(super) fn keeps_socket(&self, path: &Path) -> bool {
        self.listeners.keeps(path)
    }

    pub(super) fn on_completion(
        &mut self,
        cx: &mut Context<'_>,
        op: NbdOp,
        completion: Completion,
    ) {
        match op {
            NbdOp::Accept(key) => {
                if let Some(socket) = self.listeners.on_accepted(cx, key, completion) {
                    self.on_connected(cx, key, socket);
                }
            }
            NbdOp::TcpAccept => {
                if let Some(socket) = self.listeners.on_tcp_accepted(cx.io, completion) {
                    self.sessions.begin_tcp(cx, socket);
                }
            }
            NbdOp::IdleSocket(key) => self.listeners.on_client_rejected(cx.io, key, completion),
            NbdOp::Recv(key) => self.sessions.on_received(cx, key, completion),
            NbdOp::Send(key) => self.sessions.on_sent(cx, key, completion),
            NbdOp::Extents(key) => self
                .sessions
                .statuses()
                .on_extents_found(cx, key, completion),
            NbdOp::ForwardRecv(key, side) => self.forwarder.on_received(cx, key, side, completion),
            NbdOp::ForwardSend(key, side) => self.forwarder.on_sent(cx, key, side, completion),
        }
    }

    pub(super) fn on_timer(&mut self, cx: &mut Context<'_>, timer: NbdTimer) {
        match timer {
            NbdTimer::Client(key) => self.sessions.on_client_timer(cx, key),
            // The search for holes of a block status request has timed out, so it reports none.
            NbdTimer::Look(key) => self
                .sessions
                .statuses()
                .end_hole_search(cx, key, Vec::new()),
            // Reading from this client was postponed: resume it.
            NbdTimer::Handshake { client, .. } | NbdTimer::Passed(client) => {
                self.sessions.pump(cx, client)
            }
            NbdTimer::Payloads => self.sessions.disconnect_stalled_clients(cx),
            // Clients that wait to be passed on are checked in every turn.
            NbdTimer::Forward(_) => {}
            NbdTimer::Accept(key) => self.listeners.on_accept_timer(cx.io, key),
            NbdTimer::TcpAccept => self.listeners.arm_tcp_accept(cx.io),
            NbdTimer::IdleSocket(key) => self.listeners.reject_clients(cx.io, key),
        }
    }

    /// Serves or forwards a client that has come to the socket of a resource.
    fn on_connected(&mut self, cx: &mut Context<'_>, key: Key, socket: Socket) {
        let identity = local_identity(&socket);
        // `Ok(true)`: forward the client. `Ok(false)`: greet it here. `Err`: greet it here, and refuse its exports.
        let verdict = match exports::describe(cx, key, cx.access_denial(key, &identity)) {
            Some(refusal) => Err(refusal),
            None => self.forwarder.should_forward(cx, key, &identity),
        };
        match verdict {
            Ok(true) => self.forwarder.begin(cx, key, socket, identity),
            verdict => {
                _ = self
                    .sessions
                    .begin(cx, key, socket, identity, verdict.err(), None)
            }
        }
    }

    /// Serves a client that the peer forwards, like one on the Unix socket.
    pub(super) fn on_forwarded(
        &mut self,
        cx: &mut Context<'_>,
        id: ResourceId,
        wire: Wire,
        kind: ClientKind,
    ) {
        if let Some((key, socket, tls)) = accept_forwarded(cx, id, wire)
            && let Some(client) =
                self.sessions
                    .begin(cx, key, socket, Identity::FORWARDED, None, tls)
        {
            cx.clients.note_forwarded_kind(client, kind);
        }
    }

    /// Claims, releases, reconnects or grows the mapped block device of a volume. Returns the volume's size in bytes.
    pub(super) fn on_device(
        &mut self,
        cx: &mut Context<'_>,
        volume: (ResourceId, VolumeId),
        action: DeviceAction,
    ) -> Result<u64, DeviceRefusal> {
        device::carry_out(&mut self.sessions, cx, volume, action)
    }

    /// Cuts off the mapped block devices of a resource that have lost the right to write to their volume.
    pub(super) fn disconnect_unclaimed(&mut self, cx: &mut Context<'_>, resource: Key) {
        device::drop_unclaimed(&mut self.sessions, cx, resource);
    }

    /// Takes the result of a call to the Primary.
    pub(super) fn on_called(
        &mut self,
        cx: &mut Context<'_>,
        client: Key,
        answer: Result<Wire, String>,
    ) {
        self.forwarder.on_called(cx, client, answer);
    }

    /// Takes something from the NBD server of another shard.
    pub(super) fn on_handover(&mut self, cx: &mut Context<'_>, handover: NbdHandover) {
        match handover.0 {
            Handover::Client(client, identity) => {
                self.sessions.receive_client(cx, *client, identity)
            }
            Handover::AllReturned => self.listeners.arm_tcp_accept(cx.io),
        }
    }

    /// Continues the block status requests that wait for this scan of a thin pool's mapping.
    pub(super) fn on_surveyed(&mut self, cx: &mut Context<'_>, survey: u64) {
        self.sessions.statuses().on_surveyed(cx, survey);
    }

    /// Applies new rules for TCP clients.
    pub(super) fn set_access(&mut self, cx: &Context<'_>, access: NbdAccess) {
        self.sessions.set_access(cx, access);
    }

    /// Tells TCP clients in their handshake, from now on, that the daemon stops.
    pub(super) fn begin_shutdown(&mut self, clients: &Clients) {
        self.sessions.announce_shutdown(clients);
    }

    /// Before a restart: stops accepting, but leaves the sockets open so that new clients wait for the next process.
    pub(super) fn keep_listeners(&mut self, io: &mut Reactor) {
        self.listeners.keep_for_successor(io);
    }

    /// Called after each input of a resource's engine. After a restart, this begins to accept the clients that wait for
    /// the resource to be served again.
    pub(super) fn after_input(&mut self, io: &mut Reactor, resources: &Resources, key: Key) {
        self.listeners.poll_awaited_resource(io, resources, key);
    }

    /// Updates what a resource offers to TCP clients that another shard greets.
    pub(super) fn update_offer(&self, cx: &Context<'_>, key: Key) {
        self.sessions.catalog().update_offer(cx, key);
    }

    /// Answers a request with the reply of its engine.
    pub(super) fn reply(
        &mut self,
        cx: &mut Context<'_>,
        requester: Requester,
        result: Result<GuestReply, GuestError>,
    ) {
        self.sessions.reply(cx, requester, result);
    }

    /// Answers the next request that is refused without asking an engine. Returns `false` if there is none.
    pub(super) fn refuse_next(&mut self, cx: &mut Context<'_>) -> bool {
        self.sessions.refuse_next(cx)
    }

    /// Cuts every client of a resource off without an answer (R9): they reconnect to the node that serves.
    pub(super) fn disconnect_all(&mut self, cx: &mut Context<'_>, resource: Key) {
        self.forwarder.disconnect_all(cx, resource);
        self.sessions.disconnect_all(cx, resource);
    }

    /// Cuts off the clients of a resource that this node forwards.
    pub(super) fn disconnect_forwarded(&mut self, cx: &mut Context<'_>, resource: Key) {
        self.forwarder.disconnect_all(cx, resource);
    }

    /// Cuts off the clients that admission has marked as stale, such as the connections of a guest that has ended.
    pub(super) fn disconnect_evicted(&mut self, cx: &mut Context<'_>) {
        self.sessions.drop_evicted(cx);
    }

    /// Before held writes are released: drops disconnected clients whose remaining requests would land after newer
    /// ones.
    pub(super) fn disconnect_departed(&mut self, cx: &mut Context<'_>, resource: Key) {
        self.sessions.drop_departed(cx, resource);
    }

    /// Before a vhost-user client is served: drops all disconnected clients, whose unread writes would land on its
    /// data.
    pub(super) fn cut_off_departed(&mut self, cx: &mut Context<'_>, resource: Key) {
        self.sessions.cut_off_departed(cx, resource);
    }

    /// Called in each turn: goes on with clients that wait for memory, or for clients that left before them.
    pub(super) fn resume_waiting(&mut self, cx: &mut Context<'_>) {
        self.sessions.retry_starved(cx);
        self.sessions.admit_waiting(cx);
    }

    /// Whether clients are queued for memory.
    pub(super) fn has_memory_waiters(&self) -> bool {
        self.sessions.has_memory_waiters()
    }

    /// How badly its clients need memory. If they need none but those of other shards do, it begins to look for clients
    /// that hold memory without using it.
    pub(super) fn poll_memory(&mut self, cx: &mut Context<'_>) -> Pressure {
        self.sessions.poll_memory(cx)
    }

    /// Called in each turn, after the engines: ends the forwarding for resources that this node serves by now, greets
    /// clients that no Primary has taken, and calls the Primary for those that no longer have to wait.
    pub(super) fn poll_forwarded(&mut self, cx: &mut Context<'_>) {
        for key in self.forwarder.finished_forwards(cx) {
            if let Some(Unforwarded {
                resource,
                socket,
                identity,
                refusal,
            }) = self.forwarder.give_back(cx, key)
            {
                self.sessions
                    .begin(cx, resource, socket, identity, refusal, None);
            }
        }
        self.forwarder.call_primaries(cx);
    }

    /// Sends everything queued, one send for each client.
    pub(super) fn flush(&mut self, cx: &mut Context<'_>) {
        self.sessions.flush(cx);
    }

    /// The buffer memory accounts of its clients.
    pub(super) fn accounts(&self) -> impl Iterator<Item = &Account> {
        self.sessions.accounts()
    }

    pub(super) fn check_invariants(&self, cx: &Context<'_>) {
        self.listeners.check_invariants(cx.resources);
        let count =
            self.sessions.check_invariants(cx) + self.forwarder.check_invariants(cx.clients);
        assert_eq!(count, cx.clients.count_of(Frontend::Nbd));
    }
}

/// Something that the NBD server of one shard hands to that of another.
pub(super) struct NbdHandover(Handover);

enum Handover {
    /// A client that chose a volume of that shard.
    Client(Box<Client>, Identity),
    /// After a restart, all resources are back: TCP clients may be accepted.
    AllReturned,
}
