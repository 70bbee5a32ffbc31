//! Data links within TLS (`[net] tls = "required"`).
//!
//! Clear text only carries the request for TLS; the preamble that counts comes within TLS. The listening side reads
//! nothing of it before the other end has proved to be the peer.
//!
//! Invariant: once a link uses TLS, it never sends or accepts a byte outside of it again. Without TLS, all of this
//! costs one check of an `Option`.

use std::time::Duration;

use replicator::io::clock;
use replicator::protocol::preamble::{PreambleReply, PreambleStatus, VersionRange};
use replicator::protocol::{PREAMBLE_LEN, Preamble, Purpose, SecurePreamble};
use replicator::types::SessionId;
use replicator::types::slab::Key;
use rustls::Connection;

use super::link::{Incoming, LinkPhase, Partial};
use super::link_end::{LinkEnd, refusal_words};
use super::tls::Tls;
use super::{Shard, Timer};
use crate::daemon::net::security::LogRateLimiter;

/// Messages that anybody can cause are logged at most this often, for each cause.
const TELL_INTERVAL: Duration = Duration::from_secs(10);

/// TLS of one link.
pub(super) struct LinkTls {
    pub(super) tls: Tls,
    /// Decrypted bytes; those before `taken` have been used.
    pub(super) plain: Vec<u8>,
    pub(super) taken: usize,
    /// This side listens, so it has to check the certificate of the other end.
    listens: bool,
}

impl LinkTls {
    pub(super) fn new(tls: Tls, listens: bool) -> Self {
        Self {
            tls,
            plain: Vec::new(),
            taken: 0,
            listens,
        }
    }

    /// Removes bytes that have been used; what is left is shorter than a frame header.
    fn begin_round(&mut self) {
        self.plain.drain(..self.taken);
        self.taken = 0;
    }
}

/// Result of decrypting what was received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Opened {
    /// There may be a complete message now.
    More,
    /// Everything received is decrypted, or the link has no TLS.
    All,
    /// Decrypting has to wait, or the link is gone.
    Wait,
}

impl Shard {
    /// The clear text with which a link to the peer begins, to ask for TLS; `None` if links do not use TLS.
    pub(super) fn secure_opening(&self) -> Option<[u8; PREAMBLE_LEN]> {
        let security = self.setup.security.as_ref()?;
        let opening = SecurePreamble {
            versions: VersionRange::SECURE,
            cluster: self.setup.cluster,
            from: self.setup.node,
            to: self.setup.node.peer(),
            purpose: Purpose::Link,
        };
        security.covers_links().then(|| opening.encode())
    }

    /// Answers the peer's request for TLS, which comes before its preamble.
    pub(super) fn on_secure_opening(&mut self, key: Key, opening: &SecurePreamble) {
        // Not valid within TLS: the answer would be sent in clear text.
        if self.links.get(key).is_some_and(|it| it.tls.is_some()) {
            return self.drop_link(key);
        }
        let status = self.judge_secure(opening);
        let reply = PreambleReply {
            status,
            version: VersionRange::SECURE.max,
        };
        let Some(link) = self.links.get_mut(key) else {
            return;
        };
        link.queue.push(&reply.encode());
        self.note_dirty_link(key);
        if status != PreambleStatus::Accepted {
            static TOLD: LogRateLimiter = LogRateLimiter::new();
            let due = TOLD.is_due(self.now, TELL_INTERVAL);
            if due && status == PreambleStatus::Tls {
                tracing::warn!(
                    "a connection of the peer uses TLS, but [net] tls is not \"required\" here"
                );
            } else if due {
                let reason = refusal_words(status);
                tracing::info!(reason, "the peer's connection is refused");
            }
            return self.close_link(key);
        }
        let security = self.setup.security.as_ref();
        let peer = self.setup.node.peer();
        let server = security.map(|it| it.peers(peer).accept().map(Connection::Server));
        self.begin_link_tls(key, server, true);
    }

    fn judge_secure(&self, opening: &SecurePreamble) -> PreambleStatus {
        let covers_links =
            |it: &std::sync::Arc<crate::daemon::net::security::Security>| it.covers_links();
        if opening
            .versions
            .newest_common(VersionRange::SECURE)
            .is_none()
        {
            PreambleStatus::Version
        } else if opening.cluster != self.setup.cluster {
            PreambleStatus::Cluster
        } else if opening.to != self.setup.node || opening.from != self.setup.node.peer() {
            PreambleStatus::Node
        } else if !self.setup.security.as_ref().is_some_and(covers_links) {
            PreambleStatus::Tls
        } else {
            PreambleStatus::Accepted
        }
    }

    /// Begins TLS after the peer has agreed to it, and sends the preamble within.
    pub(super) fn begin_dialled_tls(&mut self, key: Key, session: SessionId) {
        let peer = self.setup.node.peer();
        let security = self.setup.security.as_ref();
        let client = security.map(|it| it.peers(peer).call(peer.index()));
        let client = client.map(|it| it.map(Connection::Client));
        self.begin_link_tls(key, client, false);
        self.introduce(key, session);
    }

    fn begin_link_tls(
        &mut self,
        key: Key,
        connection: Option<Result<Connection, rustls::Error>>,
        listens: bool,
    ) {
        match (connection, self.links.get_mut(key)) {
            (Some(Ok(connection)), Some(link)) => {
                let tls = Tls::over(connection, 0);
                link.tls = Some(Box::new(LinkTls::new(tls, listens)));
                self.note_dirty_link(key);
            }
            (Some(Err(error)), Some(_)) => {
                tracing::error!(%error, "the TLS handshake with the peer cannot be started");
                self.drop_link(key);
            }
            (None, _) | (_, None) => self.drop_link(key),
        }
    }

    /// Sends the preamble, which says what this connection is for.
    pub(super) fn introduce(&mut self, key: Key, session: SessionId) {
        let resource = self.links.get(key).and_then(|link| link.resource);
        let Some(resource) = resource.and_then(|key| self.resources.get(key)) else {
            return self.drop_link(key);
        };
        let preamble = Preamble {
            versions: VersionRange::OURS,
            cluster: self.setup.cluster,
            resource: resource.setup.resource,
            from: self.setup.node,
            session,
        };
        if let Some(link) = self.links.get_mut(key) {
            link.phase = LinkPhase::AwaitReply { session };
            link.push_bytes(&preamble.encode());
        }
        self.note_dirty_link(key);
    }

    /// Decrypts more of what was received, if this link uses TLS.
    pub(super) fn open_link(&mut self, key: Key) -> Opened {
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
        // CPU time is rationed only for connections from outside: this side has chosen itself whom it dials.
        let rationed = handshaking && secure.listens;
        let begun = clock::now();
        // The peer's addresses have a ration of their own, which nobody else can use up.
        let ration = match link.of_peer {
            true => &mut self.peer_ration,
            false => &mut self.link_ration,
        };
        if rationed && let Some(wait_until) = ration.wait_until(begun) {
            let born = link.born;
            self.timers
                .insert((wait_until, Timer::LinkHandshake { born, link: key }));
            return Opened::Wait;
        }
        secure.begin_round();
        // `Link::next` has moved everything decrypted so far into an incomplete payload, so what follows belongs there.
        let partial = link.partial.as_mut().map(Partial::missing_mut);
        let mut missing = partial.unwrap_or_default();
        debug_assert!(missing.is_empty() || secure.plain.is_empty());
        let wanted = missing.len();
        let wire = &buffer.as_ref()[*start..*end];
        let opened = secure.tls.open_into(wire, &mut missing, &mut secure.plain);
        let filled = wanted - missing.len();
        if let Some(partial) = &mut link.partial {
            partial.note_filled(filled);
        }
        if rationed {
            ration.note_step(begun, clock::now());
        }
        match opened {
            Ok(taken) => *start += taken,
            Err(error) => {
                static TOLD: LogRateLimiter = LogRateLimiter::new();
                let due = TOLD.is_due(self.now, TELL_INTERVAL);
                if due && handshaking {
                    tracing::warn!(%error, "the TLS handshake with the peer failed");
                } else if due {
                    tracing::warn!(%error, "the TLS connection to the peer broke");
                }
                // All that the other end still gets is an alert.
                *start = *end;
                let link_queue = &mut link.queue;
                if link_queue.is_idle() {
                    secure.tls.seal(|bytes| link_queue.push(bytes));
                }
                self.end_broken_link(key);
                return Opened::Wait;
            }
        }
        if secure.tls.has_ended() && secure.plain.is_empty() && filled == 0 {
            self.lose_link(key, LinkEnd::Closed);
            return Opened::Wait;
        }
        if handshaking && !secure.tls.is_handshaking() && secure.listens {
            let peer = self.setup.node.peer();
            let security = self.setup.security.as_ref();
            let shown = secure.tls.peer_certificate();
            if !security.is_some_and(|it| it.peers(peer).is_of(shown, peer.index())) {
                static TOLD: LogRateLimiter = LogRateLimiter::new();
                if TOLD.is_due(self.now, TELL_INTERVAL) {
                    tracing::warn!("the caller has the certificate of a node other than the peer");
                }
                self.drop_link(key);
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
    fn end_broken_link(&mut self, key: Key) {
        let Some(link) = self.links.get(key) else {
            return;
        };
        if link.session().is_some() {
            self.lose_link(key, LinkEnd::Damaged);
        } else {
            self.close_link(key);
        }
    }
}
