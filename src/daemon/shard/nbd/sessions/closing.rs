//! Ends an NBD client's session: its last answers are still sent, and it closes before this side does.

use core::time::Duration;

use nbd_frontend::Phase;
use replicator::io::{Op, SendQueue};
use replicator::types::slab::Key;

use super::client::Incoming;
use super::token::Owner;
use super::{Shard, Timer};
use crate::daemon::net::security::LogRateLimiter;

/// A client whose session is over is cut off if it takes none of its queued answers for this long. One that goes on
/// reading gets all of them, since a DISC comes after the requests before it. An answer of 64 MiB counts only when
/// all of it was sent.
const LAST_ANSWERS_TIMEOUT: Duration = Duration::from_secs(30);

/// Time for a client to close, too, once it has all its answers.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);
/// Most bytes that a client may send meanwhile. After a DISC, only the end of TLS should come.
pub(super) const LEFTOVERS_MAX: usize = 256 << 10;
/// Most clients that are waited for in this way, on all shards; further ones are closed at once.
const LINGERING_MAX: usize = 256;

/// A shard keeps this many clients whose sessions are over, or as many as a resource may have attached if that is more.
const LEAVERS_MIN: usize = 1024;

impl Shard {
    /// Before a new client is let in: cuts off one whose session is over, if there are too many. They no longer count as
    /// attached, so clients that say goodbye and never read would have no limit. Those that only have answers left go
    /// first.
    pub(super) fn limit_leavers(&mut self) {
        if self.leavers.len() <= self.setup.nbd_connections_max.max(LEAVERS_MIN) {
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
        static TOLD: LogRateLimiter = LogRateLimiter::new();
        if has_requests && TOLD.may_log_unknown_caller() {
            tracing::warn!(
                "too many NBD clients wait after their goodbye: the last requests of some are dropped"
            );
        }
        self.drop_client(key);
    }

    /// Answers every option of TCP clients with ERR_SHUTDOWN from now on. Those on a resource's own socket are told when
    /// that resource is removed.
    pub(super) fn tell_of_stop(&mut self) {
        self.is_closing = true;
        for key in self.undecided.greeting() {
            if let Some(client) = self.clients.get_mut(key) {
                client.session.note_shutdown();
            }
        }
    }

    /// Called when an answer could not be sent. A client that has gone wants no more answers, but may have sent
    /// requests that were not read yet: they are still carried out, up to its DISC or the end of its stream.
    pub(super) fn end_answers(&mut self, key: Key) {
        let Some(client) = self.clients.get_mut(key) else {
            return;
        };
        let phase = client.session.phase();
        let is_served = matches!(phase, Phase::Transmission(_) | Phase::Draining(_));
        // A client that is there and refuses its answers would be served for ever.
        if !is_served || client.is_on_its_way() || !client.is_gone() {
            return self.drop_client(key);
        }
        // Its unread requests would land on what its successor wrote.
        if client.is_in_doubt() {
            return self.cut_off(key);
        }
        client.is_deaf = true;
        client.queue = SendQueue::default();
        if let Some(tls) = &mut client.tls {
            tls.forget_waiting();
        }
        let paused = client.session.pause().is_some();
        self.skip_answers(key);
        if paused {
            self.pump_client(key);
        }
    }

    /// Drops the answers to a client that has gone, and counts them as sent.
    pub(super) fn skip_answers(&mut self, key: Key) {
        if let Some(client) = self.clients.get_mut(key) {
            let freed = client.note_sent(client.session.unsent_bytes());
            self.guest_buffers.free_read_room(freed);
        }
    }

    /// Waits for a client to close after its last answer was sent. Closing a TCP socket with unread bytes resets
    /// the connection, and the client loses answers that it has not read yet. So what it still sends (the end of
    /// TLS behind a DISC) is received first, and it closes before this side does.
    pub(super) fn linger(&mut self, key: Key) {
        // Requests of a client that broke the protocol may still be held.
        self.forget_requests_of(key);
        let deadline = self.now.plus(LINGER_TIMEOUT);
        let Some(client) = self
            .clients
            .get_mut(key)
            .filter(|it| it.lingering.is_none())
        else {
            return;
        };
        let lingering = &self.group.counts().lingering;
        if lingering.get() >= LINGERING_MAX {
            return self.drop_client(key);
        }
        client.lingering = Some(lingering.one_more());
        client.leave_by = Some(deadline);
        client.socket.end_sending();
        self.timers.insert((deadline, Timer::Client(key)));
        self.receive_leftovers(key);
    }

    pub(super) fn receive_leftovers(&mut self, key: Key) {
        let Some(client) = self.clients.get_mut(key) else {
            return;
        };
        let before = std::mem::replace(&mut client.incoming, Incoming::Receiving);
        let Incoming::Here { buffer: buf, .. } = before else {
            // A receive is in flight already; what it brings is discarded, too.
            client.incoming = before;
            return;
        };
        let receive = Op::Recv {
            socket: client.socket.clone(),
            end: buf.len(),
            buf,
            start: 0,
            fill: false,
        };
        self.backend.submit(Owner::ClientRecv(key).token(), receive);
    }

    pub(super) fn on_client_timer(&mut self, key: Key) {
        let Some(client) = self.clients.get_mut(key) else {
            return;
        };
        let Some(deadline) = client.leave_by else {
            // A client with an `entry` waits for others instead, as long as those make progress.
            if client.is_shaking_hands() && client.entry.is_none() {
                self.drop_client(key);
            }
            return;
        };
        // Otherwise this is an older timer, such as that of its handshake.
        if deadline <= self.now {
            match client.has_taken_more() && client.lingering.is_none() {
                true => self.await_last_answers(key),
                false => self.drop_client(key),
            }
        }
    }

    pub(super) fn await_last_answers(&mut self, key: Key) {
        let deadline = self.now.plus(LAST_ANSWERS_TIMEOUT);
        if let Some(client) = self.clients.get_mut(key) {
            client.leave_by = Some(deadline);
            self.timers.insert((deadline, Timer::Client(key)));
        }
    }
}
