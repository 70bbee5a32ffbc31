//! The NBD sessions that a shard serves.
//!
//! This file has their requests and answers. `handshake` brings a client to its first request, `receive` feeds its
//! session, and `closing` ends it.
//!
//! A *shard* is a data path thread, and a *turn* one iteration of its event loop. Each client has an I/O-free protocol
//! session, whose outputs are carried out here: requests go to the resource's replication *engine*, and replies are
//! queued and sent once per turn. A *deaf* client has closed its socket, so its replies are dropped.

mod closing;
mod handshake;
mod receive;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use nbd_frontend::{CloseReason, NbdError, Output, Request, RequestHandle};
use replicator::engine::{GuestError, GuestKind, GuestReply};
use replicator::io::{AlignedBuf, Completion, Op};
use replicator::types::slab::Key;
use replicator::types::{Instant, Payload};
use twinblk_api::QUALIFY_RESOURCE;

use super::block_status::{StatusQueries, StatusQuery};
use super::catalog::Catalog;
use super::client::{Client, OpenRequest, SessionOutbox, SessionOutput};
use super::memory_waiters::MemoryWaiters;
use super::shared::SharedNbd;
use super::successors::Successors;
use super::tcp::TlsAcceptor;
use crate::api::NbdTcp;
use crate::buffers::Account;
use crate::frontend::{Context, Frontend, Requester, Stage, Volume};
use crate::reactor::{KeyMap, NbdOp};
use closing::LEAVERS_MIN;
use twinblk_bridge as bridge;
use twinblk_bridge::IoRequest;
use twinblk_net::security::LogRateLimiter;

/// The clients with an NBD session on this shard.
pub(super) struct Sessions {
    /// By their keys in [`Context::clients`].
    clients: KeyMap<Client>,
    catalog: Catalog,
    tls: Option<TlsAcceptor>,
    statuses: StatusQueries,
    memory_waiters: MemoryWaiters,
    /// New clients that wait until disconnected ones have no unread writes left.
    successors: Successors,
    /// Clients whose sessions are over, and since when.
    leavers: BTreeMap<Key, Instant>,
    leavers_max: usize,
    /// Clients with something to send at the end of this turn.
    dirty: Vec<Key>,
    /// Requests to be answered with an error, without asking an engine.
    refused: VecDeque<(Key, NbdError)>,
    /// What the session at hand has asked for; kept for its capacity.
    outbox: SessionOutbox,
    /// Scratch buffer for decrypted bytes, kept for its capacity.
    plaintext: Vec<u8>,
    /// The daemon has begun to stop.
    is_closing: bool,
    shared: Arc<SharedNbd>,
}

impl Sessions {
    /// `clients_max`: most clients that a resource may have attached.
    pub(super) fn new(
        now: Instant,
        tcp: Option<&NbdTcp>,
        clients_max: usize,
        shared: &Arc<SharedNbd>,
    ) -> Self {
        let certificates = tcp.and_then(|it| it.certificates.clone());
        Self {
            clients: KeyMap::default(),
            catalog: Catalog::new(Arc::clone(shared), tcp.is_some_and(|it| it.has_default)),
            tls: certificates.map(|it| TlsAcceptor::new(it, now)),
            statuses: StatusQueries::new(Arc::clone(shared)),
            memory_waiters: MemoryWaiters::new(),
            successors: Successors::default(),
            leavers: BTreeMap::new(),
            leavers_max: clients_max.max(LEAVERS_MIN),
            dirty: Vec::new(),
            refused: VecDeque::new(),
            outbox: SessionOutbox::new(),
            plaintext: Vec::new(),
            is_closing: false,
            shared: Arc::clone(shared),
        }
    }

    pub(super) fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    pub(super) fn statuses(&mut self) -> &mut StatusQueries {
        &mut self.statuses
    }

    pub(super) fn accounts(&self) -> impl Iterator<Item = &Account> {
        self.clients.iter().map(|(_, it)| &it.account)
    }

    /// Lists a client under its new stage if that has changed.
    fn note_stage(&mut self, cx: &mut Context<'_>, key: Key) {
        let Some(client) = self.clients.get(key) else {
            return;
        };
        let stage = client.stage();
        if !cx.clients.set_stage(cx.resources, key, stage) {
            return;
        }
        if matches!(stage, Stage::Leaving | Stage::Closed) {
            self.leavers.entry(key).or_insert(cx.io.now());
        }
        // Only attached clients can have unread writes that a new client must wait for.
        match client.volume.map(Volume::resource) {
            Some(resource) if stage == Stage::Attached => {
                self.successors.note_unread(resource, key)
            }
            Some(resource) => self.successors.forget(resource, key),
            None => {}
        }
    }

    /// Carries out what the session asked for.
    fn take_outputs(&mut self, cx: &mut Context<'_>, key: Key) {
        if self.outbox.is_empty() {
            return;
        }
        let mut out = std::mem::take(&mut self.outbox);
        for output in out.drain() {
            self.take_output(cx, key, output);
        }
        self.outbox = out;
    }

    fn take_output(&mut self, cx: &mut Context<'_>, key: Key, output: SessionOutput) {
        let Some(client) = self.clients.get_mut(key) else {
            return;
        };
        match output {
            Output::Send(_) | Output::SendPayload(..) if client.is_deaf => {
                return self.discard_replies(cx, key);
            }
            Output::Send(bytes) => client.push(bytes.as_ref()),
            Output::SendPayload(payload, range) => {
                client.push_shared(payload.slice(range.start, range.end));
            }
            Output::Submit(request) => {
                // `None`: the client chose a volume, sent a request and broke the protocol all at once, and is
                // being closed.
                if let Some(volume) = client.volume {
                    self.submit_request(cx, key, volume, request);
                }
                return;
            }
            Output::StartTls => return self.begin_tls(cx, key),
            Output::Close(reason) => {
                match reason {
                    CloseReason::Bug(_) => {
                        tracing::error!(%reason, "an NBD client is disconnected")
                    }
                    _ => tracing::debug!(%reason, "NBD session ended"),
                }
                client.close();
                if let (CloseReason::Disconnected, Some(volume)) = (reason, client.volume) {
                    cx.note_orderly_disconnect(key, volume);
                }
                self.await_last_answers(cx, key);
                self.note_stage(cx, key);
            }
        }
        self.mark_dirty(key);
    }

    /// Has queued answers sent to the client at the end of this turn.
    fn mark_dirty(&mut self, key: Key) {
        if let Some(client) = self.clients.get_mut(key)
            && !client.dirty
        {
            client.dirty = true;
            self.dirty.push(key);
        }
    }

    /// Passes a request to the engine, or queues its refusal. The reads of a deaf client are not carried out.
    fn submit_request(
        &mut self,
        cx: &mut Context<'_>,
        key: Key,
        volume: Volume,
        request: Request<AlignedBuf>,
    ) {
        let Some(client) = self.clients.get_mut(key) else {
            return;
        };
        let id = cx.requests.begin(Requester {
            since: cx.io.now(),
            frontend: Frontend::Nbd,
            client: key,
            tag: request.handle.to_u64(),
        });
        let mut open = OpenRequest {
            key: id,
            read_len: request.kind.reply_room(),
            status: None,
        };
        let only_reads = open.read_len > 0;
        // While `guest protect` copies a thin disk through this client, its writes of zeroes become holes.
        let kind = match client.is_sparse {
            true => bridge::sparse(request.kind),
            false => request.kind,
        };
        match bridge::order(kind, replicator::types::ByteOffset(0), AlignedBuf::freeze) {
            _ if client.is_deaf && only_reads => self.refused.push_back((id, NbdError::Io)),
            IoRequest::Engine(
                GuestKind::Write { .. } | GuestKind::Trim { .. } | GuestKind::Zeroes { .. },
            )
            | IoRequest::FastZeroes { .. }
                if !may_write(cx, key, volume) =>
            {
                self.refused.push_back((id, NbdError::NotPermitted));
            }
            IoRequest::FastZeroes { may_unmap, .. } if !zeroes_are_fast(cx, volume, may_unmap) => {
                self.refused.push_back((id, NbdError::NotSupported));
            }
            IoRequest::Engine(kind) | IoRequest::FastZeroes { kind, .. } => {
                cx.submit(id, volume, kind)
            }
            IoRequest::Status(question) => {
                open.status = Some(self.statuses.begin_status(cx, id, volume, question))
            }
        }
        client.note_submitted(request.handle, open);
    }

    /// Answers a request with the reply of its engine.
    pub(super) fn reply(
        &mut self,
        cx: &mut Context<'_>,
        requester: Requester,
        result: Result<GuestReply, GuestError>,
    ) {
        let Some((request, query)) = self.take_request(requester) else {
            return;
        };
        if matches!(result, Err(GuestError::Forgotten)) {
            // The request was never begun because its client sends no more. If that still reads, it finds a closed
            // connection, as at any change of roles, and no error. A closing client is left alone: its last answers
            // are being sent.
            if self
                .clients
                .get(requester.client)
                .is_some_and(|it| !it.closing)
            {
                self.drop_client(cx, requester.client);
            }
            return;
        }
        let completion = match query {
            None => bridge::completion(result),
            Some(query) => query.answer(cx, result),
        };
        self.answer(cx, requester, request, completion);
    }

    /// Answers the next request that is refused without asking an engine. Returns `false` if there is none.
    pub(super) fn refuse_next(&mut self, cx: &mut Context<'_>) -> bool {
        let Some((id, error)) = self.refused.pop_front() else {
            return false;
        };
        if let Some(requester) = cx.requests.end(id)
            && let Some((request, _)) = self.take_request(requester)
        {
            let client = cx.clients.get(requester.client);
            if error == NbdError::NotPermitted
                && client.is_some_and(|info| info.identity.address.is_some())
            {
                // A TCP client is disconnected instead of getting `EPERM`. It may be the guest itself, just migrated,
                // which then resends the write; a tool gives up.
                self.drop_client(cx, requester.client);
                return true;
            }
            self.answer(
                cx,
                requester,
                request,
                nbd_frontend::Completion::Failed(error),
            );
        }
        true
    }

    /// Takes a request that has ended from its client, with its query if it asked for a block status.
    fn take_request(&mut self, requester: Requester) -> Option<(OpenRequest, Option<StatusQuery>)> {
        let client = self.clients.get_mut(requester.client)?;
        let request = client.take_request(RequestHandle::from_u64(requester.tag))?;
        Some((
            request,
            request.status.and_then(|key| self.statuses.remove(key)),
        ))
    }

    /// Gives a request's result to the session, which encodes the reply, and resumes the session if it was paused.
    fn answer(
        &mut self,
        cx: &mut Context<'_>,
        requester: Requester,
        request: OpenRequest,
        completion: nbd_frontend::Completion<Payload>,
    ) {
        let Some(client) = self.clients.get_mut(requester.client) else {
            return;
        };
        let handle = RequestHandle::from_u64(requester.tag);
        client
            .session
            .complete(handle, completion, &mut self.outbox);
        client.note_answered(request.read_len);
        let paused = client.session.pause().is_some();
        self.take_outputs(cx, requester.client);
        if paused {
            self.pump(cx, requester.client);
        }
    }

    /// Sends everything queued, one send for each client.
    pub(super) fn flush(&mut self, cx: &mut Context<'_>) {
        let count = self.dirty.len();
        for nr in 0..count {
            self.flush_client(cx, self.dirty[nr]);
        }
        self.dirty.drain(..count);
    }

    /// Starts a send of the client's queued bytes. Once a closing client has none left, waits for it to close its end.
    fn flush_client(&mut self, cx: &mut Context<'_>, key: Key) {
        let Some(client) = self.clients.get_mut(key) else {
            return;
        };
        client.dirty = false;
        if client.is_deaf {
            if client.closing {
                self.drop_client(cx, key);
            }
            return;
        }
        if let Some(tls) = &mut client.tls
            && client.queue.is_idle()
        {
            tls.seal(|bytes| client.queue.push(bytes));
            if tls.has_crashed() {
                return self.drop_client(cx, key);
            }
        }
        if let Some(batch) = client.queue.begin_send() {
            client.delivery.note_begun(batch.len());
            client.sends_since = Some(cx.io.now());
            let send = Op::Send {
                socket: client.socket.clone(),
                batch,
            };
            cx.io.submit(NbdOp::Send(key), send);
        } else if client.closing && client.queue.is_idle() {
            self.linger(cx, key);
        }
    }

    pub(super) fn on_sent(&mut self, cx: &mut Context<'_>, key: Key, completion: Completion) {
        let count = completion.count();
        let Op::Send { batch, .. } = completion.op else {
            return;
        };
        let Some(client) = self.clients.get_mut(key) else {
            return;
        };
        let len = batch.len();
        client.queue.end_send(batch);
        client.sends_since = None;
        if count != Ok(len) {
            return self.on_send_failed(cx, key);
        }
        client.delivery.note_taken(len);
        // The session counts plain bytes. With TLS, that count is known once all encrypted bytes are sent.
        let len = match &mut client.tls {
            None => len,
            Some(tls) if client.queue.is_idle() => tls.take_sent(),
            Some(_) => 0,
        };
        client.note_sent(len, cx.buffers);
        // `was_passed`: a newer client has overtaken this one, which is read again once it acknowledges a reply.
        let is_paused = client.session.pause().is_some() || client.was_passed();
        let changes_shard = client.departure.is_some();
        self.mark_dirty(key);
        if changes_shard {
            self.hand_client_over(cx, key);
        } else if is_paused {
            self.pump(cx, key);
        }
    }

    /// Returns the number of its clients.
    pub(super) fn check_invariants(&self, cx: &Context<'_>) -> usize {
        assert!(
            self.outbox.is_empty(),
            "a session's output would go to another client"
        );
        let (mut leavers, mut statuses) = (0, 0);
        for (key, client) in self.clients.iter() {
            let info = cx.clients.get(key).expect("every client is listed");
            assert_eq!(info.stage, Some(client.stage()));
            assert!(client.volume.is_some() || !client.is_attached());
            assert!(
                client
                    .volume
                    .is_none_or(|it| info.resource == Some(it.resource()))
            );
            assert!(!client.dirty || self.dirty.contains(&key));
            assert!(
                client.requests().count() <= client.session.in_flight_count() || client.closing
            );
            leavers += usize::from(matches!(client.stage(), Stage::Leaving | Stage::Closed));
            statuses += client.requests().filter(|it| it.status.is_some()).count();
        }
        assert_eq!(
            (leavers, statuses),
            (self.leavers.len(), self.statuses.count())
        );
        self.memory_waiters.check_invariants(&self.clients);
        self.successors.check_invariants(&self.clients);
        self.clients.iter().count()
    }
}

/// Whether a client may change its volume now: a tool may not while a guest has it. Logs why not, since the client gets
/// only `EPERM`.
fn may_write(cx: &mut Context<'_>, client: Key, volume: Volume) -> bool {
    static LOGGED: LogRateLimiter = LogRateLimiter::new();
    let key = volume.resource();
    let Some(resource) = cx.resources.get(key) else {
        return true;
    };
    let Some(denial) = cx
        .admission
        .write_denial(cx.clients, client, key, resource, volume.place())
    else {
        return true;
    };
    let resource = resource.name();
    // The command `twinadm qualify` tests a cluster on a scratch resource. It writes beside that resource's guest, to a
    // part of the volume that the guest does not use.
    if resource == QUALIFY_RESOURCE {
        return true;
    }
    if LOGGED.may_log_unknown_caller() {
        tracing::warn!(
            resource,
            "a write is refused: {}",
            denial.describe(resource)
        );
    }
    false
}

/// Whether zeroing is faster than writing on a volume, both here and on the peer.
fn zeroes_are_fast(cx: &Context<'_>, volume: Volume, may_unmap: bool) -> bool {
    let key = volume.resource();
    let own = cx.disks.replica(key).zip(cx.resources.get(key));
    own.is_some_and(|(replica, resource)| {
        replica.zeroes_are_fast(resource, volume.place(), may_unmap)
    })
}
