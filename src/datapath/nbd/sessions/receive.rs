//! Receives from clients and feeds their sessions, in the clear or within TLS, as far as there is memory.
//!
//! To *pump* a client is to give the received bytes to its NBD protocol session and to start the next receive. The
//! session pauses when the shared buffer budget has no room for a request; the client is then *starved*, and is pumped
//! again later. Large write payloads without TLS are received directly into their buffer. With TLS, *inside* means the
//! decrypted bytes.
//!
//! This file uses these parts of a client's state:
//!
//! - `is_deaf`: the client no longer receives. Its replies are dropped, so its session must not pause for unsent ones.
//! - `is_attach_deferred`: it has chosen a volume, but first moves to another thread or waits for earlier clients. It
//!   is not pumped meanwhile.
//! - `arrival`: the progress of a partly received write payload, which reveals a stalled client that holds memory.
//! - `was_full` (the last receive may have left bytes in the socket) and `receives_since` (the turn of the event loop
//!   in which the pending receive began) tell whether it may have unread requests. A newer client of the same resource
//!   waits for those, so that old writes cannot overwrite its own.
//!
//! `note_stage` records in the table of clients whether a client is now attached, leaving or closed, for example.
//! `mark_dirty` has its queued output sent at the end of the turn, and has nothing to do with the dirty bitmap.

use nbd_frontend::{DirectReceive, Pause, Phase};
use replicator::io::{Completion, Op};
use replicator::types::slab::Key;

use super::Sessions;
use super::closing::LEFTOVERS_MAX;
use crate::buffers::{Incoming, Pressure, receive_into};
use crate::frontend::Context;
use crate::nbd::client::SessionPool;
use crate::nbd::delivery::Reading;
use crate::nbd::memory_waiters::{Arrival, PAYLOAD_STEP};
use crate::nbd::tcp::log_tls_failure;
use crate::reactor::{NbdOp, NbdTimer};

impl Sessions {
    /// Handles a completed receive: feeds the session, or ends it after EOF or an error.
    pub(crate) fn on_received(&mut self, cx: &mut Context<'_>, key: Key, completion: Completion) {
        let count = completion.count();
        let Op::Recv { buf, start, .. } = completion.op else {
            return;
        };
        let Some(client) = self.clients.get_mut(key) else {
            return;
        };
        client.receives_since = None;
        // Records may be all padding, so within TLS only what is decrypted counts.
        if let (None, Some(arrival)) = (&client.tls, &mut client.arrival) {
            arrival.note(count.unwrap_or(0), cx.io.now());
        }
        // The session is over, and further bytes are discarded until the client closes, up to a limit.
        if client.lingering.is_some() {
            client.incoming = Incoming::holding(buf, 0);
            client.leftovers += count.unwrap_or(0);
            let keeps_discarding =
                count.is_ok_and(|count| count > 0) && client.leftovers <= LEFTOVERS_MAX;
            return match keeps_discarding {
                true => self.receive_leftovers(cx, key),
                false => self.drop_client(cx, key),
            };
        }
        match std::mem::replace(&mut client.incoming, Incoming::Receiving) {
            Incoming::Direct { buffer } => {
                // More may have arrived behind the payload.
                client.was_full = true;
                client.incoming = Incoming::holding(buffer, 0);
                let direct = DirectReceive::from_parts(buf, start);
                let received = count.unwrap_or(0);
                client
                    .session
                    .end_direct_receive(direct, received, &mut self.outbox);
            }
            Incoming::Receiving | Incoming::Here { .. } => {
                let end = count.unwrap_or(0);
                client.was_full = end == buf.len();
                client.needs_larger_buffer |= client.was_full;
                client.incoming = Incoming::holding(buf, end);
            }
        }
        if count.is_ok_and(|count| count > 0) {
            self.take_outputs(cx, key);
            self.pump(cx, key);
        } else {
            client.session.handle_eof(&mut self.outbox);
            cx.buffers
                .note_awaited(&mut client.account, client.session.awaited_len());
            self.note_stage(cx, key);
            self.abandon_requests_of(cx, key);
            self.take_outputs(cx, key);
        }
    }

    /// Gives received bytes to the session, and receives more as long as the session accepts them.
    pub(crate) fn pump(&mut self, cx: &mut Context<'_>, key: Key) {
        // A client that a newer one has overtaken is not read until it proves to be alive, and is dropped if it has
        // disconnected: its old writes could overwrite newer data.
        // `renew_refusals` makes a session that is in its handshake refuse the exports that are no longer available.
        match self.clients.get_mut(key).map(|it| it.reading(cx.io, key)) {
            Some(Reading::Allowed) => self.renew_refusals(cx, key),
            Some(Reading::CutOff) => return self.cut_off(cx, key),
            Some(Reading::HeldBack) | None => return,
        }
        let Some(client) = self
            .clients
            .get_mut(key)
            .filter(|it| !it.is_attach_deferred())
        else {
            return;
        };
        if client.tls.is_some() {
            return self.pump_secured(cx, key);
        }
        let before = client.session.phase();
        let Incoming::Here { buffer, start, end } = &mut client.incoming else {
            return;
        };
        let allowance = cx.allowance(key, &mut client.account, client.session.in_flight_count());
        let mut pool = SessionPool::new(allowance, client.is_deaf);
        let bytes = &buffer.as_ref()[*start..*end];
        *start += client
            .session
            .handle_bytes(bytes, &mut pool, &mut self.outbox);
        drop(pool);
        let all_taken = start == end;
        self.end_pump(cx, key, before, all_taken);
    }

    /// Follows up after the session has taken what it can: attaches a client whose handshake has ended, and
    /// receives more.
    fn end_pump(&mut self, cx: &mut Context<'_>, key: Key, before: Phase, all_taken: bool) {
        let Some(client) = self.clients.get_mut(key) else {
            return;
        };
        cx.buffers
            .note_awaited(&mut client.account, client.session.awaited_len());
        let phase = client.session.phase();
        let starved = client.session.pause() == Some(Pause::Pool);
        if !starved {
            // The client no longer waits for a buffer that the budget has denied it.
            client.account.forget_denial();
        }
        let receive = all_taken && client.session.can_receive();
        // The socket may now hold unread requests, which a new client of the resource may have to wait for.
        if client.note_receiving(receive)
            && let Some(volume) = client.volume.filter(|_| client.is_attached())
        {
            self.successors.note_unread(volume.resource(), key);
        }
        if before == Phase::Handshake {
            self.log_export_refusal(cx, key);
            if phase != Phase::Handshake && !self.end_handshake(cx, key) {
                return;
            }
        }
        self.note_stage(cx, key);
        if starved && let Some(client) = self.clients.get_mut(key) {
            self.memory_waiters.push(cx.io, key, client);
        }
        if receive {
            self.receive_from_client(cx, key);
        }
        self.take_outputs(cx, key);
        // This must follow `take_outputs`: submitting an earlier request resets `arrival`.
        if let Some(client) = self.clients.get_mut(key) {
            let arrival = client.arrival.unwrap_or(Arrival::begin(cx.io.now()));
            client.arrival = client.account.holds_payload().then_some(arrival);
        }
    }

    /// Starts the next receive, straight into a write's payload if the session allows that.
    fn receive_from_client(&mut self, cx: &mut Context<'_>, key: Key) {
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
            None => client.session.begin_direct_receive(&mut self.outbox),
            Some(_) => None,
        };
        let receive = match direct {
            Some(direct) => {
                client.incoming = Incoming::Direct { buffer };
                let (buf, start) = direct.into_parts();
                // Progress shows only when a receive completes. Without the cap, a large payload that arrives slowly
                // would look stalled.
                let end = buf.len().min(start + PAYLOAD_STEP);
                Op::Recv {
                    socket,
                    buf,
                    start,
                    end,
                    fill: true,
                }
            }
            None => receive_into(socket, client.receive_buffer(buffer, cx.buffers), 0),
        };
        cx.io.submit(NbdOp::Recv(key), receive);
        client.receives_since = Some(cx.io.turns());
    }

    /// Decrypts what was received and gives it to the session, as long as that takes more.
    fn pump_secured(&mut self, cx: &mut Context<'_>, key: Key) {
        let mut inside = std::mem::take(&mut self.plaintext);
        inside.clear();
        while self.pump_round(cx, key, &mut inside) {
            inside.clear();
        }
        self.plaintext = inside;
    }

    /// One round of [`Self::pump_secured`]. Returns whether there may be another.
    fn pump_round(&mut self, cx: &mut Context<'_>, key: Key, inside: &mut Vec<u8>) -> bool {
        let client = self.clients.get_mut(key);
        let Some(client) = client.filter(|it| !it.is_attach_deferred()) else {
            return false;
        };
        let (Some(tls), Incoming::Here { buffer, start, end }) =
            (&mut client.tls, &mut client.incoming)
        else {
            return false;
        };
        if tls.kept().is_empty() && start != end {
            let handshaking = tls.is_handshaking();
            let mut open = || tls.open(&buffer.as_ref()[*start..*end], inside);
            // The acceptor limits the CPU time of TLS handshakes. Its `Err` is the time at which to try again.
            let opened = match self.tls.as_mut().filter(|_| handshaking) {
                Some(acceptor) => acceptor.step(open),
                None => Ok(open()),
            };
            match opened {
                Err(wait_until) => {
                    let connection_seq = cx.clients.get(key).map_or(0, |it| it.connection_seq);
                    cx.io.set_timer(
                        wait_until,
                        NbdTimer::Handshake {
                            connection_seq,
                            client: key,
                        },
                    );
                    return false;
                }
                Ok(Ok(taken)) => *start += taken,
                Ok(Err(error)) => {
                    *start = *end;
                    return self.fail_tls(cx, key, &error);
                }
            }
            if handshaking && !tls.is_handshaking() {
                self.offer_exports_after_tls(cx, key);
            }
        }
        self.feed_plaintext(cx, key, inside)
    }

    /// Gives the session the decrypted bytes that it has not taken yet. Returns whether it took all of them and
    /// there is more to decrypt.
    fn feed_plaintext(&mut self, cx: &mut Context<'_>, key: Key, inside: &[u8]) -> bool {
        let Some(client) = self.clients.get_mut(key) else {
            return false;
        };
        let before = client.session.phase();
        let Some(tls) = &mut client.tls else {
            return false;
        };
        let allowance = cx.allowance(key, &mut client.account, client.session.in_flight_count());
        let mut pool = SessionPool::new(allowance, client.is_deaf);
        if tls.kept().is_empty() {
            let taken = client
                .session
                .handle_bytes(inside, &mut pool, &mut self.outbox);
            tls.keep(&inside[taken..]);
        } else {
            let taken = client
                .session
                .handle_bytes(tls.kept(), &mut pool, &mut self.outbox);
            tls.consume_unread_plaintext(taken);
        }
        drop(pool);
        let (all_given, has_ended) = (tls.kept().is_empty(), tls.has_ended());
        if let Some(arrival) = &mut client.arrival {
            arrival.note(inside.len(), cx.io.now());
        }
        let all_decrypted = match &client.incoming {
            Incoming::Here { start, end, .. } => start == end,
            Incoming::Receiving | Incoming::Direct { .. } => true,
        };
        if has_ended && all_given && client.session.can_receive() {
            client.session.handle_eof(&mut self.outbox);
            self.abandon_requests_of(cx, key);
        }
        self.mark_dirty(key);
        self.end_pump(cx, key, before, all_given && all_decrypted);
        all_given && !all_decrypted
    }

    /// Ends a client whose TLS failed; it is only sent an alert.
    fn fail_tls(&mut self, cx: &mut Context<'_>, key: Key, error: &rustls::Error) -> bool {
        let address = cx.clients.get(key).and_then(|it| it.identity.address);
        log_tls_failure(self.tls.as_mut(), cx.io.now(), address, error);
        if let Some(client) = self.clients.get_mut(key) {
            client.session.handle_eof(&mut self.outbox);
        }
        self.abandon_requests_of(cx, key);
        self.take_outputs(cx, key);
        self.mark_dirty(key);
        false
    }

    pub(crate) fn has_memory_waiters(&self) -> bool {
        !self.memory_waiters.is_empty()
    }

    /// Retries clients that waited for buffers. This event loop frees its own buffers, so it needs no wake-up for them;
    /// a timer covers those that other threads free.
    pub(crate) fn retry_starved(&mut self, cx: &mut Context<'_>) {
        for key in self
            .memory_waiters
            .take_in_order(cx.io.now(), &self.clients)
        {
            let client = self.clients.get_mut(key);
            if client.is_some_and(|it| self.memory_waiters.may_retry(cx.io, cx.buffers, key, it)) {
                self.pump(cx, key);
            }
        }
    }

    /// How badly the clients here need memory. If only clients of other threads do, starts to watch for stalled clients
    /// here.
    pub(crate) fn poll_memory(&mut self, cx: &mut Context<'_>) -> Pressure {
        let now = cx.io.now();
        let pressure = self.memory_waiters.pressure(now, cx.buffers, &self.clients);
        if pressure == Pressure::None && cx.buffers.is_short_elsewhere(now) {
            self.memory_waiters.watch(cx.io);
        }
        pressure
    }
}
