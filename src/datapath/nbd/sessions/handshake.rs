//! Takes an NBD client from its connection to its first request: greeting, TLS and the choice of an export.
//!
//! Two things can delay the attach after that choice. A TCP client is handed over to the *shard* (data path thread)
//! that runs its resource. And if other clients are attached, it waits until those that have disconnected have no
//! unread writes left, which could otherwise overwrite its own. Meanwhile the outputs of its session are deferred.
//!
//! The number of unfinished handshakes is limited. An old one is dropped for a new one, so that idle connections cannot
//! lock a guest out.

use std::collections::BTreeMap;
use std::path::Path;

use nbd_frontend::{Access, ExportList, ExportRefusal, HANDSHAKE_TIMEOUT, Phase, Session};
use replicator::io::Socket;
use replicator::types::slab::Key;

use super::Sessions;
use crate::api::NbdAccess;
use crate::frontend::{ClientInfo, ClientProcess, Context, Frontend, Identity, Selection};
use crate::nbd::catalog::Who;
use crate::nbd::client::{Client, Departure, Presence, SessionOutput};
use crate::nbd::exports::{describe, exports, refuse_held};
use crate::nbd::tcp::{make_ready, site_of};
use crate::nbd::{Handover, NbdHandover};
use crate::net::{Tls, peer_address};
use crate::reactor::NbdTimer;
use crate::resources::Resource;
use twinblk_host::config::sparse_marker;
use twinblk_net::security::LogRateLimiter;

/// Most handshakes on a resource's socket, at some 5 KiB each: as many as may attach by default can come at once.
const LOCAL_MAX: usize = 1024;
/// Most handshakes by TCP, where unauthenticated hosts can connect. More than the clients that reconnect at once after
/// a failover.
const TCP_MAX: usize = 256;

impl Sessions {
    /// Greets a client on the socket of a resource. `refused`: why it may open nothing, if that is known already.
    pub(crate) fn begin(
        &mut self,
        cx: &mut Context<'_>,
        key: Key,
        socket: Socket,
        identity: Identity,
        refused: Option<String>,
        tls: Option<Box<Tls>>,
    ) -> Option<Key> {
        self.make_room_for_handshake(cx, Some(key));
        cx.admission.notice_removed_record(cx.clients, key);
        let resource = cx.resources.get(key)?;
        let refusal = refused.or_else(|| describe(cx, key, cx.screen(key, &identity)));
        let process = identity
            .pid
            .filter(|_| refusal.is_none())
            .and_then(ClientProcess::of);
        let mut offered = exports(cx, key, refusal);
        if let Some(process) = &process {
            // Refuse the volumes that another guest has open for writing.
            refuse_held(cx, process, &mut offered);
        }
        let (exports, choice) = offered.into_iter().unzip();
        let exports = match ExportList::new(exports) {
            Ok(exports) => exports,
            Err(error) => {
                tracing::error!(resource = resource.name(), %error, "no export to offer");
                return None;
            }
        };
        let session = Session::new(exports, &mut self.outbox);
        let mut client = Client::new(socket, session, choice, &identity, cx.buffers);
        client.tls = tls;
        // A marker file for the client's process allows its write-zeroes requests to punch holes.
        client.is_sparse = identity.pid.is_some_and(|pid| {
            let socket = resource.setup().nbd_socket.to_string_lossy();
            Path::new(&sparse_marker(&socket, pid)).exists()
        });
        let key = cx
            .clients
            .add(cx.io, Frontend::Nbd, Some(key), identity, process);
        self.admit(cx, key, client);
        Some(key)
    }

    /// Greets a mapped `/dev/nbdX` device. It is offered only the volume that `identity` names, which is reserved for
    /// it.
    pub(crate) fn begin_device(
        &mut self,
        cx: &mut Context<'_>,
        key: Key,
        socket: Socket,
        identity: Identity,
    ) {
        let mut offered = exports(cx, key, None).into_iter();
        let Some((mut export, choice)) = offered.find(|(_, it)| it.place == identity.place) else {
            return;
        };
        export.refusal = None;
        let Ok(exports) = ExportList::new(vec![export]) else {
            return;
        };
        let session = Session::new(exports, &mut self.outbox);
        let client = Client::new(socket, session, vec![choice], &identity, cx.buffers);
        let key = cx
            .clients
            .add(cx.io, Frontend::Nbd, Some(key), identity, None);
        self.admit(cx, key, client);
    }

    /// Lets the device of the volume at `place` use `size` bytes, without a new handshake.
    pub(crate) fn grow_device(&mut self, cx: &Context<'_>, key: Key, place: usize, size: u64) {
        for (key, info) in cx.clients.attached(key) {
            if info.identity.is_device
                && info.identity.place == place
                && let Some(client) = self.clients.get_mut(key)
            {
                client.session.grow(size);
            }
        }
    }

    /// Greets a TCP client. It belongs to no resource until it has chosen an export.
    pub(crate) fn begin_tcp(&mut self, cx: &mut Context<'_>, socket: Socket) {
        self.make_room_for_handshake(cx, None);
        make_ready(&socket);
        let (mut session, choice) = if self.tls.is_some() {
            (Session::new_awaiting_tls(&mut self.outbox), Vec::new())
        } else {
            let (exports, choice) = self.catalog.exports_for_client(cx, &Who::local(&socket));
            (Session::new(exports, &mut self.outbox), choice)
        };
        if self.is_closing {
            session.note_shutdown();
        }
        let identity = Identity {
            address: peer_address(&socket),
            ..Identity::default()
        };
        let client = Client::new(socket, session, choice, &identity, cx.buffers);
        let key = cx.clients.add(cx.io, Frontend::Nbd, None, identity, None);
        self.admit(cx, key, client);
    }

    /// Adds a client, sends it the greeting and begins to receive from it.
    fn admit(&mut self, cx: &mut Context<'_>, key: Key, client: Client) {
        self.clients.insert(key, client);
        self.note_stage(cx, key);
        cx.io
            .set_timer(cx.io.now().plus(HANDSHAKE_TIMEOUT), NbdTimer::Client(key));
        self.take_outputs(cx, key);
        self.pump(cx, key);
    }

    /// Makes room for one more handshake on a resource's socket, or by TCP (`None`).
    fn make_room_for_handshake(&mut self, cx: &mut Context<'_>, resource: Option<Key>) {
        self.limit_leavers(cx);
        let handshakes = cx.clients.in_handshake(resource);
        if handshakes.len() < resource.map_or(TCP_MAX, |_| LOCAL_MAX) {
            return;
        }
        let own =
            handshakes.filter_map(|key| Some((key, self.clients.get(key)?, cx.clients.get(key)?)));
        if let Some(key) = handshake_to_drop(own) {
            self.drop_client(cx, key);
        }
    }

    /// Begins TLS with a client.
    pub(super) fn begin_tls(&mut self, cx: &mut Context<'_>, key: Key) {
        let (Some(client), Some(acceptor)) = (self.clients.get_mut(key), &self.tls) else {
            return;
        };
        match acceptor.accept(client.session.unsent_bytes()) {
            Ok(tls) => client.tls = Some(Box::new(tls)),
            Err(error) => {
                tracing::error!(%error, "the TLS handshake cannot be started");
                self.drop_client(cx, key);
            }
        }
    }

    /// After the TLS handshake: identifies the client by its certificate, and offers it what it may open.
    pub(super) fn offer_exports_after_tls(&mut self, cx: &Context<'_>, key: Key) {
        if let Some(client) = self.clients.get_mut(key) {
            let (exports, choice) = self.catalog.exports_for_client(cx, &Who::of(client));
            client.choice = choice;
            client.session.note_secured(exports, &mut self.outbox);
        }
    }

    /// Applies a changed configuration. Clients in their handshake are refused what is now forbidden to them. Those
    /// that have chosen an export stay, like attached ones.
    pub(crate) fn set_access(&mut self, cx: &Context<'_>, access: NbdAccess) {
        self.catalog.set_access(access);
        for key in cx.clients.in_handshake(None) {
            if let Some(client) = self.clients.get_mut(key) {
                let refused = self.catalog.newly_refused_exports(cx, client);
                client.session.refuse(refused);
            }
        }
    }

    /// Before a client in its handshake is served: refuses, with a reason, exports that were offered to it and are
    /// no longer available. Otherwise it would be cut off when it chooses one.
    pub(super) fn renew_refusals(&mut self, cx: &Context<'_>, key: Key) {
        if let Some(client) = self.clients.get_mut(key)
            && client.session.phase() == Phase::Handshake
            && let Some(info) = cx.clients.get(key)
        {
            let refused = self.catalog.withdrawn(cx, client, info);
            client.session.refuse(refused);
        }
    }

    /// Logs the refusal of an export that a client has requested, in two cases: for a guest, whose user sees only an
    /// I/O error, and for a TCP client that the configuration does not admit.
    pub(super) fn log_export_refusal(&mut self, cx: &Context<'_>, key: Key) {
        let refusal = self
            .clients
            .get_mut(key)
            .and_then(|it| it.session.take_refusal());
        let (Some(refusal), Some(info)) = (refusal, cx.clients.get(key)) else {
            return;
        };
        if let Some(process) = &info.process {
            let resource = info.resource.and_then(|it| cx.resources.get(it));
            let (resource, why) = (resource.map(Resource::name), refusal.text());
            tracing::warn!(resource, "{process} is refused: {why}");
        } else if let ExportRefusal::NotAllowed(why) = refusal {
            // It may ask again and again.
            static LOG_LIMITER: LogRateLimiter = LogRateLimiter::new();
            if LOG_LIMITER.may_log_unknown_caller() {
                let address = info.identity.address.map(tracing::field::display);
                tracing::warn!(address, "an NBD client is refused: {why}");
            }
        }
    }

    /// Called at the end of a client's handshake. Returns `false` if the client is not served yet: it moves to another
    /// shard, or others are attached to the resource that it chose.
    pub(super) fn end_handshake(&mut self, cx: &mut Context<'_>, key: Key) -> bool {
        let Some(client) = self.clients.get_mut(key) else {
            return true;
        };
        match client.opened() {
            Some((_, choice)) if choice.shard != cx.io.group().nr() => {
                client.departure = Some(Departure {
                    to: choice.shard,
                    outputs: self.outbox.drain().collect(),
                });
                self.note_stage(cx, key);
                self.hand_client_over(cx, key);
                false
            }
            Some((_, choice)) if cx.clients.attached(choice.resource).len() > 0 => {
                let outputs = self.outbox.drain().collect();
                self.successors
                    .push(cx.io.now(), key, client, choice.resource, outputs);
                self.note_stage(cx, key);
                false
            }
            _ => {
                if !self.attach_chosen(cx, key) {
                    self.drop_client(cx, key);
                }
                true
            }
        }
    }

    /// Attaches a client to the volume that it chose. Returns `false` if something has changed since the offer: the
    /// client must then be cut off without an answer, and connects again.
    fn attach_chosen(&mut self, cx: &mut Context<'_>, key: Key) -> bool {
        let Some(client) = self.clients.get_mut(key) else {
            return false;
        };
        if !matches!(
            client.session.phase(),
            Phase::Transmission(_) | Phase::Draining(_)
        ) {
            // The session is over; only its last answers have to be sent.
            return true;
        }
        let selection = client.opened().and_then(|(export, choice)| {
            let export = client.session.export(export)?;
            Some(Selection {
                resource: choice.resource,
                place: choice.place,
                len: export.size,
                is_read_only: export.access == Access::ReadOnly,
            })
        });
        let Some(volume) = selection.and_then(|it| cx.attach(key, it)) else {
            return false;
        };
        client.volume = Some(volume);
        client.choice = Vec::new();
        self.drop_evicted(cx);
        true
    }

    /// Hands over a client that moves to another shard, unless something is still being sent to it: then this is
    /// called again afterwards.
    pub(super) fn hand_client_over(&mut self, cx: &mut Context<'_>, key: Key) {
        let client = self.clients.get(key).filter(|it| it.queue.is_idle());
        if let Some(to) = client.and_then(|it| it.departure.as_ref()).map(|it| it.to)
            && let Some((client, identity)) = self.take_client(cx, key)
        {
            cx.io.group().send(
                to,
                NbdHandover(Handover::Client(Box::new(client), identity)),
            );
        }
    }

    /// Serves a client from another shard, or makes it wait.
    pub(crate) fn receive_client(
        &mut self,
        cx: &mut Context<'_>,
        mut client: Client,
        identity: Identity,
    ) {
        let outputs = client
            .departure
            .take()
            .map(|it| it.outputs)
            .unwrap_or_default();
        match cx.io.adopt_moved(&client.socket) {
            Ok(socket) => client.socket = socket,
            Err(errno) => {
                tracing::warn!(%errno, "an NBD client is dropped between two threads");
                return client.socket.shutdown();
            }
        }
        client.dirty = false;
        client.starved = false;
        // Charge the client's buffer memory to this shard.
        cx.buffers
            .adopt_account(&mut client.account, client.session.awaited_len());
        let key = cx.clients.add(cx.io, Frontend::Nbd, None, identity, None);
        let chosen = client.opened().map(|(_, choice)| choice.resource);
        if let Some(resource) = chosen.filter(|it| cx.clients.attached(*it).len() > 0) {
            self.successors
                .push(cx.io.now(), key, &mut client, resource, outputs);
            self.clients.insert(key, client);
            self.note_stage(cx, key);
        } else {
            self.clients.insert(key, client);
            self.attach_deferred(cx, key, outputs);
        }
    }

    /// Called in each iteration of the event loop: attaches the clients that no longer wait for disconnected ones.
    pub(crate) fn admit_waiting(&mut self, cx: &mut Context<'_>) {
        for key in self.successors.take() {
            let Some(progress) = self.successors.poll(cx, &mut self.clients, key) else {
                continue;
            };
            for leaver in progress.cut_off {
                self.cut_off(cx, leaver);
            }
            if let Some(outputs) = progress.outputs {
                self.attach_deferred(cx, key, outputs);
            }
        }
    }

    /// Serves a client that has waited, unless what it chose is no longer available.
    fn attach_deferred(&mut self, cx: &mut Context<'_>, key: Key, outputs: Vec<SessionOutput>) {
        let Some(client) = self.clients.get(key) else {
            return;
        };
        // The client has disconnected before it got the reply to its choice, so it can be dropped.
        let is_gone = client.presence() == Presence::Gone;
        if is_gone || !self.attach_chosen(cx, key) {
            return self.drop_client(cx, key);
        }
        self.note_stage(cx, key);
        for output in outputs {
            self.take_output(cx, key, output);
        }
        self.pump(cx, key);
    }
}

/// Chooses the handshake to drop; `handshakes` come oldest first. It is from the site (IPv4 address or IPv6 prefix)
/// with the most handshakes, so that a flood locks out only its own source. It is in their older half, so that a new
/// client has time to speak. Among those it is the one with the least progress.
fn handshake_to_drop<'a>(
    handshakes: impl Iterator<Item = (Key, &'a Client, &'a ClientInfo)>,
) -> Option<Key> {
    let mut sites: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (key, client, info) in handshakes {
        let site = sites.entry(site_of(&info.identity)).or_default();
        site.push((key, client, info.connection_seq));
    }
    let oldest = |site: &[(Key, &Client, u64)]| core::cmp::Reverse(site[0].2);
    let busiest = sites.values().max_by_key(|it| (it.len(), oldest(it)))?;
    let older = busiest.iter().take(busiest.len().div_ceil(2));
    let least = older.min_by_key(|(_, it, _)| (it.is_attach_deferred(), it.has_sent_option()));
    least.map(|(key, ..)| *key)
}
