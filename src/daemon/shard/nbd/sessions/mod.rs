//! NBD clients of the resources: listening, accepting, receiving, answering.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::Path;

use core::time::Duration;

use nbd_frontend::{
    CloseReason, DirectReceive, ExportIndex, ExportList, HANDSHAKE_TIMEOUT, NbdError, Output,
    Pause, Phase, Refusal, Request, Session,
};
use nix::errno::Errno;
use nix::sys::socket::{getsockopt, sockopt};
use replicator::engine::{GuestError, GuestReply, GuestRequest, Input};
use replicator::io::{AlignedBuf, Backend, Completion, Done, Op, Socket};
use replicator::types::slab::Key;
use replicator::types::{Payload, RequestId};

use super::api::{NbdClient, ShardHandle};
use super::block_status::StatusQuery;
use super::client::{Choice, Chosen, Client, GuestRef, Incoming};
use super::closing::LEFTOVERS_MAX;
use super::exports::exports;
use super::machine::Machine;
use super::resource::{Accept, Resource};
use super::stalled::{Arrival, PAYLOAD_STEP};
use super::standing::Standing;
use super::tls::Tls;
use super::token::Owner;
use super::{Shard, Timer};
use crate::bridge::{self, Order};
use crate::daemon::os::socket_group;

/// Pause before accepting again when the process is out of file descriptors.
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(200);

/// Listens on a Unix socket at `path`, replacing what a killed daemon left there.
pub(super) fn listen(backend: &dyn Backend, path: &Path) -> io::Result<Socket> {
    if let Some(directory) = path.parent() {
        std::fs::create_dir_all(directory)?;
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {}
    }
    let listener = UnixListener::bind(path)?;
    socket_group::share(path)?;
    Ok(backend.adopt(OwnedFd::from(listener))?)
}

impl Shard {
    pub(super) fn arm_nbd_accept(&mut self, key: Key) {
        let Some(resource) = self.resources.get_mut(key) else {
            return;
        };
        let Some(listener) = resource.listener.clone() else {
            return;
        };
        if self.keeps_listeners {
            resource.accept = Accept::Idle;
            return;
        }
        let accept = Op::Accept { listener };
        let operation = self.backend.submit(Owner::NbdAccept(key).token(), accept);
        resource.accept = Accept::InFlight(operation);
    }

    pub(super) fn on_client_accepted(&mut self, key: Key, completion: Completion) {
        let Some(resource) = self.resources.get_mut(key) else {
            return;
        };
        if resource.removing {
            return;
        }
        resource.accept = Accept::Idle;
        match completion.result {
            Ok(Done::Accepted(socket)) => {
                let identity = identity(&socket);
                match self.is_to_forward(key, &identity) {
                    Ok(true) => self.begin_forward(key, socket, identity),
                    Ok(false) => self.begin_session(key, socket, identity, None, None),
                    Err(why) => self.begin_session(key, socket, identity, Some(why), None),
                }
                self.arm_nbd_accept(key);
            }
            Ok(Done::Count(_)) | Err(Errno::ECONNABORTED) => self.arm_nbd_accept(key),
            // This process has cancelled the accept.
            Err(_) if self.keeps_listeners => {}
            Err(errno) => {
                tracing::warn!(resource = resource.setup.name, %errno, "accepting an NBD client");
                resource.accept = Accept::PausedUntil(self.now.plus(ACCEPT_PAUSE));
            }
        }
    }

    pub(super) fn begin_session(
        &mut self,
        resource_key: Key,
        socket: Socket,
        identity: NbdClient,
        refused: Option<String>,
        tls: Option<Box<Tls>>,
    ) {
        self.make_room_for_handshake(Some(resource_key));
        self.forget_owners(resource_key);
        let Some(resource) = self.resources.get(resource_key) else {
            return;
        };
        let refusal = refused
            .or_else(|| self.refusal_for(resource_key, &identity))
            .or_else(|| resource.outlived_by(&identity));
        let machine = match refusal {
            None => identity.pid.and_then(Machine::of),
            Some(_) => None,
        };
        let mut offered = exports(resource, refusal.map(Refusal::NotNow));
        if let Some(machine) = &machine {
            self.refuse_held(resource_key, resource, machine, &mut offered);
        }
        let choice = offered.iter().map(|(_, place)| Choice {
            shard: self.group.nr,
            resource: resource_key,
            place: *place,
        });
        let choice = choice.collect();
        let exports = offered.into_iter().map(|(export, _)| export).collect();
        let exports = match ExportList::new(exports) {
            Ok(exports) => exports,
            Err(error) => {
                tracing::error!(resource = resource.setup.name, %error, "no export to offer");
                return;
            }
        };
        let session = Session::new(exports, &mut self.nbd_out);
        let born = self.next_born();
        let buffers = &self.guest_buffers;
        let mut client = Client::new(Some(resource_key), socket, session, identity, born, buffers);
        client.tls = tls;
        client.machine = machine;
        client.choice = choice;
        self.admit(client);
    }

    /// Adds a client, sends it the greeting and begins to receive from it.
    pub(super) fn admit(&mut self, client: Client) {
        let key = self.clients.insert(client);
        self.note_standing(key);
        self.timers
            .insert((self.now.plus(HANDSHAKE_TIMEOUT), Timer::Client(key)));
        self.take_outputs(key);
        self.pump_client(key);
    }

    /// Rebuilds a resource's list of attached clients, if that is due.
    pub(super) fn renew_list(&mut self, key: Key) {
        let Some(resource) = self
            .resources
            .get(key)
            .filter(|it| it.is_list_due(self.now))
        else {
            return;
        };
        let clients = resource.clients.attached();
        let clients = clients.filter_map(|client| self.clients.get(client));
        let own = clients.map(|client| client.identity.clone());
        let list = own.chain(self.forwarded_clients(key)).collect();
        if let Some(resource) = self.resources.get_mut(key) {
            resource.clients.renew(list);
        }
    }

    /// Lists a client under its new state if that has changed.
    pub(super) fn note_standing(&mut self, key: Key) {
        let Some(client) = self.clients.get_mut(key) else {
            return;
        };
        let now = Some(client.standing());
        let before = std::mem::replace(&mut client.standing, now);
        if before != now {
            let (of, born) = (client.resource, client.born);
            self.note_in_standings(of, key, born, before, now);
        }
    }

    fn note_in_standings(
        &mut self,
        of: Option<Key>,
        client: Key,
        born: u64,
        before: Option<Standing>,
        now: Option<Standing>,
    ) {
        if now == Some(Standing::Leaving) {
            self.leavers.insert(client, self.now);
        } else if before == Some(Standing::Leaving) {
            self.leavers.remove(&client);
        }
        match of {
            None => self.undecided.note(client, born, before, now),
            Some(resource) => {
                if let Some(resource) = self.resources.get_mut(resource) {
                    resource.clients.note(client, born, before, now);
                    resource.note_clients();
                }
            }
        }
    }

    /// Assigns a TCP client to the resource that it chose.
    pub(super) fn choose(&mut self, key: Key, resource: Key) {
        let Some(client) = self.clients.get_mut(key) else {
            return;
        };
        client.choice = Vec::new();
        let of = client.resource.replace(resource);
        let (born, before) = (client.born, client.standing.take());
        self.note_in_standings(of, key, born, before, None);
        self.note_standing(key);
    }

    pub(super) fn on_client_received(&mut self, key: Key, completion: Completion) {
        let count = completion.count();
        let Op::Recv { buf, start, .. } = completion.op else {
            return;
        };
        let Some(client) = self.clients.get_mut(key) else {
            return;
        };
        client.receives_since = None;
        // Records may be all padding, so within TLS only what is decrypted counts.
        if client.tls.is_none() {
            client.note_arrived(count.unwrap_or(0), self.now);
        }
        if client.lingering.is_some() {
            let (start, end) = (0, 0);
            client.incoming = Incoming::Here {
                buffer: buf,
                start,
                end,
            };
            client.leftovers += count.unwrap_or(0);
            let goes_on = count.is_ok_and(|count| count > 0) && client.leftovers <= LEFTOVERS_MAX;
            return match goes_on {
                true => self.receive_leftovers(key),
                false => self.drop_client(key),
            };
        }
        match std::mem::replace(&mut client.incoming, Incoming::Receiving) {
            Incoming::Direct { buffer } => {
                // More may have arrived behind the payload.
                client.was_full = true;
                client.incoming = Incoming::Here {
                    buffer,
                    start: 0,
                    end: 0,
                };
                let direct = DirectReceive::from_parts(buf, start);
                let received = count.unwrap_or(0);
                client
                    .session
                    .end_direct_receive(direct, received, &mut self.nbd_out);
            }
            Incoming::Receiving | Incoming::Here { .. } => {
                let end = count.unwrap_or(0);
                client.was_full = end == buf.len();
                client.sends_much |= client.was_full;
                client.incoming = Incoming::Here {
                    buffer: buf,
                    start: 0,
                    end,
                };
            }
        }
        if count.is_ok_and(|count| count > 0) {
            self.take_outputs(key);
            self.pump_client(key);
        } else {
            client.session.handle_eof(&mut self.nbd_out);
            self.guest_buffers.note_awaited(client);
            self.note_standing(key);
            self.forget_requests_of(key);
            self.take_outputs(key);
        }
    }

    /// Has the engine drop the requests of a client that it has not begun. The client sends no more and waits for
    /// no answer, so these must not land on what its successor writes.
    pub(super) fn forget_requests_of(&mut self, client: Key) {
        let Some(client) = self.clients.get(client) else {
            return;
        };
        let Some(resource) = client.resource else {
            return;
        };
        for request in client.requests() {
            let gone = Input::GuestGone(RequestId(request.to_u64()));
            self.inputs.push_back((resource, gone));
        }
    }

    /// Gives received bytes to the session, and receives more as long as the session accepts them.
    pub(super) fn pump_client(&mut self, key: Key) {
        if self.holds_back(key) {
            return;
        }
        self.note_suspended(key);
        self.renew_refusals(key);
        let Some(client) = self.clients.get_mut(key) else {
            return;
        };
        if client.is_on_its_way() {
            return;
        }
        if client.tls.is_some() {
            return self.pump_secured(key);
        }
        let before = client.session.phase();
        self.guest_buffers.begin_serving(client);
        let Incoming::Here { buffer, start, end } = &mut client.incoming else {
            return;
        };
        let bytes = &buffer.as_ref()[*start..*end];
        let pool = &mut self.guest_buffers;
        *start += client.session.handle_bytes(bytes, pool, &mut self.nbd_out);
        client.reads.room += pool.end_serving();
        let all_taken = start == end;
        self.end_pump(key, before, all_taken);
    }

    /// Before a client is served: notes how much memory held writes take on this shard, if its resource holds some.
    pub(super) fn note_suspended(&mut self, client: Key) {
        let resource = self.clients.get(client).and_then(|it| it.resource);
        let own = resource.and_then(|key| self.resources.get(key));
        let here = match own.map_or(0, Resource::suspended_bytes) {
            0 => 0,
            _ => self.suspended_bytes(),
        };
        self.guest_buffers.note_suspended(here);
    }

    /// Bytes of write payloads held by `suspend-io`, of all resources of this shard.
    pub(super) fn suspended_bytes(&self) -> usize {
        let resources = self.resources.iter();
        resources.map(|(_, it)| it.suspended_bytes()).sum()
    }

    /// Follows up after the session has taken what it can: attaches a client whose handshake has ended, and
    /// receives more.
    pub(super) fn end_pump(&mut self, key: Key, before: Phase, all_taken: bool) {
        let Some(client) = self.clients.get_mut(key) else {
            return;
        };
        self.guest_buffers.note_awaited(client);
        let phase = client.session.phase();
        let starved = client.session.pause() == Some(Pause::Pool);
        client.denied = self.guest_buffers.denied().filter(|_| starved);
        let receive = all_taken && client.session.can_receive();
        if client.note_receiving(receive)
            && let Some(resource) = client.resource.and_then(|it| self.resources.get_mut(it))
        {
            resource.clients.note_unread(key);
        }
        if before == Phase::Handshake {
            self.tell_refusal(key);
        }
        let ended = before == Phase::Handshake && phase != Phase::Handshake;
        if ended && (self.begin_departure(key, phase) || self.begin_entry(key, phase)) {
            return;
        }
        if ended && !self.attach_chosen(key, phase) {
            self.drop_client(key);
        }
        self.note_standing(key);
        if starved {
            self.note_starved(Owner::ClientRecv(key));
            self.watch_payloads();
        }
        if receive {
            self.receive_from_client(key);
        }
        self.take_outputs(key);
        // Only now: a request in front of the payload has just ended the arrival of its own.
        if let Some(client) = self.clients.get_mut(key) {
            let arrival = client.arrival.unwrap_or(Arrival::begin(self.now));
            client.arrival = client.holds_payload().then_some(arrival);
        }
    }

    fn receive_from_client(&mut self, key: Key) {
        let Some(client) = self.clients.get_mut(key) else {
            return;
        };
        let Incoming::Here { buffer, .. } =
            std::mem::replace(&mut client.incoming, Incoming::Receiving)
        else {
            return;
        };
        let socket = client.socket.clone();
        // TLS records have to be decrypted first, so they are not received into a payload.
        let direct = match client.tls {
            None => client.session.begin_direct_receive(&mut self.nbd_out),
            Some(_) => None,
        };
        let receive = match direct {
            Some(direct) => {
                client.incoming = Incoming::Direct { buffer };
                let (buf, start) = direct.into_parts();
                let end = buf.len().min(start + PAYLOAD_STEP);
                Op::Recv {
                    socket,
                    buf,
                    start,
                    end,
                    fill: true,
                }
            }
            None => {
                let buf = client.receive_buffer(buffer, &self.guest_buffers);
                let end = buf.len();
                Op::Recv {
                    socket,
                    buf,
                    start: 0,
                    end,
                    fill: false,
                }
            }
        };
        self.backend.submit(Owner::ClientRecv(key).token(), receive);
        client.receives_since = Some(self.queue.turns());
    }

    /// Carries out what the session asked for.
    pub(super) fn take_outputs(&mut self, key: Key) {
        if self.nbd_out.is_empty() {
            return;
        }
        let mut out = std::mem::take(&mut self.nbd_out);
        for output in out.drain() {
            self.take_output(key, output);
        }
        self.nbd_out = out;
    }

    pub(super) fn take_output(&mut self, key: Key, output: Output<AlignedBuf, Payload>) {
        let Some(client) = self.clients.get_mut(key) else {
            return;
        };
        match output {
            Output::Send(_) | Output::SendPayload(..) if client.is_deaf => {
                return self.skip_answers(key);
            }
            Output::Send(bytes) => client.push(bytes.as_ref()),
            Output::SendPayload(payload, range) => {
                client.push_shared(payload.slice(range.start, range.end));
            }
            Output::Submit(request) => {
                // `None`: the client chose a volume, sent a request and broke the protocol all at once, and is
                // being closed.
                if let (Some(resource), Some(chosen)) = (client.resource, client.chosen) {
                    self.submit_request(key, resource, chosen, request);
                }
                return;
            }
            Output::StartTls => return self.begin_tls(key),
            Output::Close(reason) => {
                match reason {
                    CloseReason::Bug(_) => {
                        tracing::error!(%reason, "an NBD client is disconnected")
                    }
                    _ => tracing::debug!(%reason, "NBD session ended"),
                }
                client.close();
                if matches!(reason, CloseReason::Disconnected) {
                    self.note_goodbye(key);
                }
                self.await_last_answers(key);
                self.note_standing(key);
            }
        }
        self.mark_dirty(key);
    }

    /// Has queued answers sent to the client at the end of this turn.
    pub(super) fn mark_dirty(&mut self, key: Key) {
        if let Some(client) = self.clients.get_mut(key)
            && !client.dirty
        {
            client.dirty = true;
            self.dirty_clients.push(key);
        }
    }

    fn submit_request(
        &mut self,
        client: Key,
        resource: Key,
        chosen: Chosen,
        request: Request<AlignedBuf>,
    ) {
        let read_len = request.kind.reply_room();
        let only_asks = read_len > 0;
        let id = self.requests.insert(GuestRef {
            client,
            handle: request.handle,
            read_len,
            status: None,
        });
        if let Some(client) = self.clients.get_mut(client) {
            client.note_submitted(request.handle, id);
            if client.is_deaf && only_asks {
                return self.refused.push_back((id, NbdError::Io));
            }
        }
        let Chosen { place, start } = chosen;
        if self.peek(id, resource, place, &request.kind) {
            return;
        }
        let kind = match bridge::order(request.kind, start, AlignedBuf::freeze) {
            Order::Engine(kind) => kind,
            Order::FastZeroes { kind, may_unmap } => {
                let resource = self.resources.get(resource);
                if !resource.is_some_and(|resource| resource.zeroes_are_fast(place, may_unmap)) {
                    self.refused.push_back((id, NbdError::NotSupported));
                    return;
                }
                kind
            }
            Order::Status(question) => return self.begin_status(id, resource, place, question),
        };
        if let Some(own) = self.resources.get_mut(resource)
            && let Some(traffic) = own.traffic.get_mut(place)
        {
            traffic.note(&kind);
        }
        let request = RequestId(id.to_u64());
        let request = GuestRequest { request, kind };
        self.inputs.push_back((resource, Input::Guest(request)));
    }

    /// Notes that a client passed on to the Primary came or went.
    pub(super) fn note_clients_of(&mut self, resource: Key) {
        if let Some(resource) = self.resources.get_mut(resource) {
            resource.clients.note_change();
            resource.note_clients();
        }
    }

    pub(super) fn complete_request(
        &mut self,
        request: RequestId,
        result: Result<GuestReply, GuestError>,
    ) {
        if matches!(result, Err(GuestError::Forgotten)) {
            return self.cut_off_asker(Key::from_u64(request.0));
        }
        self.answer_request(Key::from_u64(request.0), |shard, status| match status {
            None => bridge::completion(result),
            Some(query) => shard.end_status(query, result),
        });
    }

    /// Drops a client whose request was never begun because it sends no more. If it still reads, it finds a closed
    /// connection, as at any change of roles, and no error.
    fn cut_off_asker(&mut self, request: Key) {
        let Some(request) = self.requests.remove(request) else {
            return;
        };
        if let Some(client) = self.clients.get_mut(request.client) {
            client.note_completed(request.handle);
            // A closing client is left alone: its last answers are being sent.
            if !client.closing {
                self.drop_client(request.client);
            }
        }
    }

    /// Answers a guest request with the result of `completion`, which gets the query if the request was for a block
    /// status.
    pub(super) fn answer_request(
        &mut self,
        request: Key,
        completion: impl FnOnce(&Self, Option<StatusQuery>) -> nbd_frontend::Completion<Payload>,
    ) {
        // `None`: its client is gone, or was dropped with everything in flight (R9).
        let Some(request) = self.requests.remove(request) else {
            return;
        };
        let query = request.status.and_then(|key| self.statuses.remove(key));
        let completion = completion(self, query);
        let Some(client) = self.clients.get_mut(request.client) else {
            return;
        };
        client.note_completed(request.handle);
        client
            .session
            .complete(request.handle, completion, &mut self.nbd_out);
        client.note_answered(request.read_len);
        let paused = client.session.pause().is_some();
        self.take_outputs(request.client);
        if paused {
            self.pump_client(request.client);
        }
    }

    pub(super) fn flush_client(&mut self, key: Key) {
        let Some(client) = self.clients.get_mut(key) else {
            return;
        };
        client.dirty = false;
        if client.is_deaf {
            if client.closing {
                self.drop_client(key);
            }
            return;
        }
        if let Some(tls) = &mut client.tls
            && client.queue.is_idle()
        {
            tls.seal(|bytes| client.queue.push(bytes));
            if tls.has_crashed() {
                return self.drop_client(key);
            }
        }
        if let Some(batch) = client.queue.begin_send() {
            client.delivery.note_begun(batch.len());
            client.sends_since = Some(self.now);
            let send = Op::Send {
                socket: client.socket.clone(),
                batch,
            };
            self.backend.submit(Owner::ClientSend(key).token(), send);
        } else if client.closing && client.queue.is_idle() {
            self.linger(key);
        }
    }

    pub(super) fn on_client_sent(&mut self, key: Key, completion: Completion) {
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
            return self.end_answers(key);
        }
        client.delivery.note_taken(len);
        let len = match &mut client.tls {
            None => len,
            Some(tls) if client.queue.is_idle() => tls.take_sent(),
            Some(_) => 0,
        };
        let freed = client.note_sent(len);
        self.guest_buffers.free_read_room(freed);
        let waits = client.session.pause().is_some() || client.was_passed();
        let leaves = client.departure.is_some();
        self.mark_dirty(key);
        if leaves {
            self.hand_client_over(key);
        } else if waits {
            self.pump_client(key);
        }
    }

    /// Cuts a client off. Its requests in flight get no answer.
    pub(super) fn drop_client(&mut self, key: Key) {
        self.forget_requests_of(key);
        if let Some(mut client) = self.take_client(key) {
            // An engine whose role ends never answers them (R9).
            for request in client.requests() {
                let status = self.requests.remove(request).and_then(|gone| gone.status);
                status.and_then(|key| self.statuses.remove(key));
            }
            client.hang_up();
        }
    }

    /// Removes a client from this shard.
    pub(super) fn take_client(&mut self, key: Key) -> Option<Client> {
        let mut client = self.clients.remove(key)?;
        self.note_in_standings(client.resource, key, client.born, client.standing, None);
        self.guest_buffers.forget(&mut client);
        if !self.starved.is_empty() {
            // Otherwise the loop might sleep although the freed memory is enough for clients that wait for it.
            self.queue.wake();
        }
        Some(client)
    }

    /// Tells clients in their handshake that their resource is removed. They stay connected until they leave or
    /// their handshake takes too long.
    pub(super) fn tell_of_removal(&mut self, resource: Key) {
        let own = self.resources.get(resource);
        let greeting: Vec<Key> = own.map_or_else(Vec::new, |it| it.clients.greeting().collect());
        for key in greeting {
            let Some(client) = self.clients.get_mut(key).filter(|it| !it.is_on_its_way()) else {
                continue;
            };
            client.session.note_shutdown();
            client.choice = Vec::new();
            let of = client.resource.take();
            let (born, before) = (client.born, client.standing.take());
            self.note_in_standings(of, key, born, before, None);
            self.note_standing(key);
        }
    }

    /// Refuses everything that was offered to a client in its handshake, which has nothing in flight to lose and
    /// leaves by itself. Returns `false` for any other client: that has to be cut off.
    fn refuse_all(&mut self, key: Key) -> bool {
        let client = self.clients.get_mut(key);
        let greeting = client.filter(|it| it.is_shaking_hands() && !it.is_on_its_way());
        let Some(client) = greeting else {
            return false;
        };
        let why = || Refusal::NotNow("the role of this node has changed: connect again".to_owned());
        let all = (0..client.choice.len()).map(|index| (ExportIndex(index), why()));
        client.session.refuse(all.collect());
        true
    }

    /// Cuts every client of a resource off without an answer (R9): they reconnect to the node that serves.
    pub(super) fn drop_clients(&mut self, resource: Key) {
        self.drop_forwards(resource);
        let clients = self
            .clients
            .keys_where(|client| client.resource == Some(resource));
        for client in clients {
            if !self.refuse_all(client) {
                self.drop_client(client);
            }
        }
    }
}

fn identity(socket: &Socket) -> NbdClient {
    let credentials = getsockopt(socket, sockopt::PeerCredentials).ok();
    NbdClient {
        pid: credentials.map(|credentials| credentials.pid()),
        uid: credentials.map(|credentials| credentials.uid()),
        ..NbdClient::default()
    }
}
