//! Ends NBD sessions, in an orderly way or by force.
//!
//! After the disconnect command (DISC) a client is a *leaver*: its remaining replies are still sent. Then it *lingers*:
//! this side discards what it sends and waits for it to close first, so that no reset destroys unread replies. A client
//! that has closed its socket is *deaf*: replies are dropped, but its requests are still carried out.
//!
//! A client is *cut off*, without replies, when this node stops serving, when it holds buffer memory without progress,
//! or when its unread writes could overwrite those of a later client (its *successor*).

use core::time::Duration;

use nbd_frontend::{ExportIndex, ExportRefusal, Phase};
use replicator::io::SendQueue;
use replicator::types::slab::Key;

use super::Sessions;
use crate::buffers::{Incoming, receive_into};
use crate::frontend::{Clients, Context, Frontend, Identity, Volume};
use crate::nbd::client::Client;
use crate::nbd::memory_waiters::stalled_writers;
use crate::reactor::{NbdOp, NbdTimer};
use crate::resources::Resource;
use twinblk_net::security::LogRateLimiter;

/// A client whose session is over is cut off if it takes none of its queued answers for this long. One that goes on
/// reading gets all of them, since a DISC comes after the requests before it. An answer of 64 MiB counts only when
/// all of it was sent.
const LAST_ANSWERS_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for a client to close, too, once it has all its answers.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);
/// Most bytes that a lingering client may send. After a DISC, only TLS's `close_notify` should come.
pub(super) const LEFTOVERS_MAX: usize = 256 << 10;
/// Most lingering clients of all shards (data path threads); further ones are closed at once.
const LINGERING_MAX: usize = 256;
/// A shard keeps this many clients whose sessions are over, or as many as a resource may have attached if that is more.
pub(super) const LEAVERS_MIN: usize = 1024;

impl Sessions {
    /// Before a new client is let in: cuts off one whose session is over, if there are too many. They no longer count as
    /// attached, so clients that say goodbye and never read would have no limit. Those that only have answers left go
    /// first.
    pub(super) fn limit_leavers(&mut self, cx: &mut Context<'_>) {
        if self.leavers.len() <= self.leavers_max {
            return;
        }
        let has_requests = |key| {
            self.clients
                .get(key)
                .is_some_and(|it| it.session.in_flight_count() > 0)
        };
        let all = self.leavers.iter();
        let first = all
            .map(|(key, since)| (has_requests(*key), *since, *key))
            .min();
        let Some((has_requests, _, key)) = first else {
            return;
        };
        static LOG_LIMITER: LogRateLimiter = LogRateLimiter::new();
        if has_requests && LOG_LIMITER.may_log_unknown_caller() {
            tracing::warn!(
                "too many NBD clients wait after their goodbye: the last requests of some are dropped"
            );
        }
        self.drop_client(cx, key);
    }

    /// Answers every option of TCP clients with ERR_SHUTDOWN from now on. Those on a resource's own socket are told when
    /// that resource is removed.
    pub(crate) fn announce_shutdown(&mut self, clients: &Clients) {
        self.is_closing = true;
        for key in clients.in_handshake(None) {
            if let Some(client) = self.clients.get_mut(key) {
                client.session.note_shutdown();
            }
        }
    }

    /// Called when an answer could not be sent. A client that has gone wants no more answers, but may have sent
    /// requests that were not read yet: they are still carried out, up to its DISC or the end of its stream.
    pub(super) fn on_send_failed(&mut self, cx: &mut Context<'_>, key: Key) {
        let Some(client) = self.clients.get_mut(key) else {
            return;
        };
        let phase = client.session.phase();
        let is_served = matches!(phase, Phase::Transmission(_) | Phase::Draining(_));
        // Only an attached client that has really disconnected is read to its end. One that stays connected and
        // rejects its replies would be served for ever.
        if !is_served || client.is_attach_deferred() || !client.is_gone() {
            return self.drop_client(cx, key);
        }
        // A successor has overtaken this client, so its unread requests would overwrite newer data.
        if client.is_in_doubt() {
            return self.cut_off(cx, key);
        }
        client.is_deaf = true;
        client.queue = SendQueue::default();
        if let Some(tls) = &mut client.tls {
            tls.discard_unsent();
        }
        let paused = client.session.pause().is_some();
        self.discard_replies(cx, key);
        if paused {
            self.pump(cx, key);
        }
    }

    /// Drops the answers to a client that has gone, and counts them as sent.
    pub(super) fn discard_replies(&mut self, cx: &mut Context<'_>, key: Key) {
        if let Some(client) = self.clients.get_mut(key) {
            client.note_sent(client.session.unsent_bytes(), cx.buffers);
        }
    }

    /// Waits for a client to close after its last answer was sent. Closing a TCP socket with unread bytes resets
    /// the connection, and the client loses answers that it has not read yet. So what it still sends (the end of
    /// TLS behind a DISC) is received first, and it closes before this side does.
    pub(super) fn linger(&mut self, cx: &mut Context<'_>, key: Key) {
        // Requests of a client that broke the protocol may still be held.
        self.abandon_requests_of(cx, key);
        let deadline = cx.io.now().plus(LINGER_TIMEOUT);
        let Some(client) = self
            .clients
            .get_mut(key)
            .filter(|it| it.lingering.is_none())
        else {
            return;
        };
        let lingering = &self.shared.lingering;
        if lingering.get() >= LINGERING_MAX {
            return self.drop_client(cx, key);
        }
        client.lingering = Some(lingering.one_more());
        client.close_deadline = Some(deadline);
        client.socket.end_sending();
        cx.io.set_timer(deadline, NbdTimer::Client(key));
        self.note_stage(cx, key);
        self.receive_leftovers(cx, key);
    }

    /// Starts the next receive from a lingering client. The bytes are discarded.
    pub(super) fn receive_leftovers(&mut self, cx: &mut Context<'_>, key: Key) {
        let Some(client) = self.clients.get_mut(key) else {
            return;
        };
        let before = std::mem::replace(&mut client.incoming, Incoming::Receiving);
        let Incoming::Here { buffer: buf, .. } = before else {
            // A receive is in flight already; what it brings is discarded, too.
            client.incoming = before;
            return;
        };
        let receive = receive_into(client.socket.clone(), buf, 0);
        cx.io.submit(NbdOp::Recv(key), receive);
    }

    /// Drops a client whose handshake or closing has timed out. One that is still reading its last replies gets more
    /// time.
    pub(crate) fn on_client_timer(&mut self, cx: &mut Context<'_>, key: Key) {
        let Some(client) = self.clients.get_mut(key) else {
            return;
        };
        let Some(deadline) = client.close_deadline else {
            // The handshake has timed out. A client with an `entry` is exempt: it waits for the requests of
            // disconnected clients, which has its own timeout.
            if client.is_in_handshake() && client.entry.is_none() {
                self.drop_client(cx, key);
            }
            return;
        };
        // Otherwise this is an older timer, such as that of its handshake.
        if deadline <= cx.io.now() {
            match client.has_send_progress() && client.lingering.is_none() {
                true => self.await_last_answers(cx, key),
                false => self.drop_client(cx, key),
            }
        }
    }

    /// Starts or renews the time that a closing client has to read its queued replies.
    pub(super) fn await_last_answers(&mut self, cx: &mut Context<'_>, key: Key) {
        let deadline = cx.io.now().plus(LAST_ANSWERS_TIMEOUT);
        if let Some(client) = self.clients.get_mut(key) {
            client.close_deadline = Some(deadline);
            cx.io.set_timer(deadline, NbdTimer::Client(key));
        }
    }

    /// Has the engine drop the requests of a client that sends no more, unless it has begun them.
    pub(super) fn abandon_requests_of(&self, cx: &mut Context<'_>, key: Key) {
        if let Some(client) = self.clients.get(key)
            && let Some(volume) = client.volume
        {
            client.requests().for_each(|it| cx.abandon(it.key, volume));
        }
    }

    /// Cuts a client off. Its requests in flight get no answer.
    pub(super) fn drop_client(&mut self, cx: &mut Context<'_>, key: Key) {
        self.abandon_requests_of(cx, key);
        if let Some((mut client, _)) = self.take_client(cx, key) {
            // End the requests here, since the engine never answers them once this node stops being Primary (R9).
            for request in client.requests() {
                cx.requests.end(request.key);
                request.status.and_then(|key| self.statuses.remove(key));
            }
            client.hang_up();
        }
    }

    /// Removes a client from this shard.
    pub(super) fn take_client(
        &mut self,
        cx: &mut Context<'_>,
        key: Key,
    ) -> Option<(Client, Identity)> {
        let mut client = self.clients.remove(key)?;
        self.leavers.remove(&key);
        if let Some(volume) = client.volume {
            self.successors.forget(volume.resource(), key);
        }
        cx.buffers.forget(&mut client.account);
        Some((client, cx.clients.remove(cx.resources, key)?.identity))
    }

    pub(crate) fn drop_evicted(&mut self, cx: &mut Context<'_>) {
        for key in cx.clients.take_evicted(Frontend::Nbd) {
            self.drop_client(cx, key);
        }
    }

    /// Tells clients in their handshake that their resource is removed. They stay connected until they leave or
    /// their handshake takes too long.
    pub(crate) fn remove_resource(&mut self, cx: &mut Context<'_>, resource: Key) {
        let greeting: Vec<Key> = cx.clients.in_handshake(Some(resource)).collect();
        for key in greeting {
            if let Some(client) = self
                .clients
                .get_mut(key)
                .filter(|it| !it.is_attach_deferred())
            {
                client.session.note_shutdown();
                client.choice = Vec::new();
                cx.clients.reassign(cx.resources, key, None);
            }
        }
        self.successors.remove_resource(resource);
    }

    /// Refuses everything that was offered to a client in its handshake, which has nothing in flight to lose and
    /// leaves by itself. Returns `false` for any other client: that has to be cut off.
    fn refuse_all(&mut self, key: Key) -> bool {
        let client = self.clients.get_mut(key);
        let in_handshake = client.filter(|it| it.is_in_handshake() && !it.is_attach_deferred());
        let Some(client) = in_handshake else {
            return false;
        };
        let why =
            || ExportRefusal::NotNow("the role of this node has changed: connect again".to_owned());
        let all = (0..client.choice.len()).map(|index| (ExportIndex(index), why()));
        client.session.refuse(all.collect());
        true
    }

    /// Cuts every client of a resource off without an answer.
    pub(crate) fn disconnect_all(&mut self, cx: &mut Context<'_>, resource: Key) {
        let keys = self.clients.iter().map(|(key, _)| key);
        let own: Vec<Key> = keys
            .filter(|key| cx.clients.resource_of(*key) == Some(resource))
            .collect();
        for key in own {
            if !self.refuse_all(key) {
                self.drop_client(cx, key);
            }
        }
    }

    /// Drops a disconnected client with its unread requests, so that its successor can be served. Only the log reports
    /// this.
    pub(super) fn cut_off(&mut self, cx: &mut Context<'_>, key: Key) {
        if let Some(info) = cx.clients.get(key) {
            let own = info.resource.and_then(|it| cx.resources.get(it));
            let resource = own.map(Resource::name);
            let Identity { pid, address, .. } = &info.identity;
            tracing::warn!(
                resource,
                pid,
                address = address.map(tracing::field::display),
                "an NBD client disconnected before it got its answers, and another one connected: its last requests \
                 are dropped"
            );
        }
        self.drop_client(cx, key);
    }

    /// Before held writes are released: drops clients that have left with requests waiting behind them. Those would
    /// land after newer requests of others.
    pub(crate) fn drop_departed(&mut self, cx: &mut Context<'_>, resource: Key) {
        // No client can be paused while nothing is under way, however many are attached.
        if cx.requests.count() == 0 && self.memory_waiters.is_empty() {
            return;
        }
        let has_disconnected = |client: &Client| {
            client.volume.map(Volume::resource) == Some(resource)
                // After a DISC it has nothing that could still land, and may still read.
                && matches!(client.session.phase(), Phase::Transmission(_))
                && client.session.pause().is_some()
                && client.is_gone()
        };
        for client in self.clients.keys_where(has_disconnected) {
            self.drop_client(cx, client);
        }
    }

    /// Before a client of another frontend is served: drops all that have left, since their unread requests would land
    /// after its own.
    pub(crate) fn cut_off_departed(&mut self, cx: &mut Context<'_>, resource: Key) {
        let has_disconnected = |client: &Client| {
            client.volume.map(Volume::resource) == Some(resource)
                && matches!(client.session.phase(), Phase::Transmission(_))
                && client.is_gone()
        };
        for client in self.clients.keys_where(has_disconnected) {
            self.cut_off(cx, client);
        }
    }

    /// Cuts off clients that hold memory without making progress, if another one still waits for it.
    pub(crate) fn disconnect_stalled_clients(&mut self, cx: &mut Context<'_>) {
        if !self
            .memory_waiters
            .on_timer(cx.io, cx.buffers, &self.clients)
        {
            return;
        }
        let now = cx.io.now();
        for key in stalled_writers(now, &self.clients) {
            self.disconnect_stalled(cx, key, "sends a write too slowly");
        }
        if let Some(key) = self
            .memory_waiters
            .largest_non_reader(now, cx.buffers, &self.clients)
        {
            self.disconnect_stalled(cx, key, "takes no answers");
        }
    }

    fn disconnect_stalled(&mut self, cx: &mut Context<'_>, key: Key, offence: &str) {
        if let Some(info) = cx.clients.get(key) {
            let (pid, address) = (info.identity.pid, info.identity.address);
            tracing::warn!(
                pid,
                address = address.map(tracing::field::display),
                "an NBD client {offence} while others wait for memory, and is disconnected"
            );
            self.drop_client(cx, key);
        }
    }
}
