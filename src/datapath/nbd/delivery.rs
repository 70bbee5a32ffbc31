//! Uses TCP acknowledgements to tell whether an NBD client is still alive.
//!
//! The unread writes of a disconnected client must not land on top of what a later client (the *newcomer*) writes. Over
//! TCP a disconnect can be invisible, since the EOF may be queued behind data that were not received yet. After a
//! timeout the newcomer is served anyway: it *overtakes* (or *passes*) the earlier client.
//!
//! An overtaken client is read again only after its host has acknowledged a reply that was sent after the newcomer
//! chose its volume. That proves it alive, because the host of a closed socket resets the connection instead.

use core::time::Duration;

use nbd_frontend::Phase;
use replicator::types::slab::Key;

use super::client::Client;
use crate::reactor::{NbdTimer, Reactor};

/// How often acknowledgements are checked: they do not wake the event loop. Within a host they take microseconds,
/// or up to 40 ms if the client sends nothing meanwhile.
pub(super) const LOOK_INTERVAL: Duration = Duration::from_millis(10);

/// Positions in the stream to a client, in bytes since the connection began, as the socket carries them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Delivery {
    /// End of everything that was given to the kernel or is being sent.
    begun: u64,
    /// End of what this host's kernel has taken.
    taken: u64,
    /// If a newcomer has overtaken this client: `begun` when the newcomer chose.
    passed_at: Option<u64>,
}

impl Delivery {
    pub(super) fn note_begun(&mut self, len: usize) {
        self.begun += len as u64;
    }

    pub(super) fn note_taken(&mut self, len: usize) {
        self.taken += len as u64;
    }

    /// End of everything that is being sent or was: whatever is sent later ends behind it.
    pub(super) fn begun(&self) -> u64 {
        self.begun
    }

    /// Notes that a newcomer has overtaken this client. `begun`: the position when the newcomer chose.
    pub(super) fn note_passed(&mut self, begun: u64) {
        self.passed_at = self.passed_at.max(Some(begun));
    }
}

/// Whether a client may be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reading {
    Allowed,
    /// It may have disconnected before a newcomer that is now served, so it is not read until it proves to be alive.
    HeldBack,
    /// It was overtaken and has disconnected: drop it with its unread requests.
    CutOff,
}

impl Client {
    /// Whether the client `key` may be read now. If it is held back, it is pumped again when that may have changed.
    pub(super) fn reading(&mut self, io: &mut Reactor, key: Key) -> Reading {
        if !self.was_passed() {
            return Reading::Allowed;
        }
        if !self.is_in_doubt() {
            self.delivery.passed_at = None;
            return Reading::Allowed;
        }
        if self.socket.has_hung_up() {
            return Reading::CutOff;
        }
        let is_answered = self.is_answered();
        if !is_answered && self.requests().next().is_none() {
            // No answer is due that it could acknowledge, so it would be held back for ever.
            return Reading::Allowed;
        }
        self.note_receiving(false);
        // A client that is not read is not the one that is slow.
        self.arrival = self.arrival.filter(|_| self.receives_since.is_some());
        if is_answered {
            let look_at = io.now().plus(LOOK_INTERVAL).rounded_up(LOOK_INTERVAL);
            io.set_timer(look_at, NbdTimer::Passed(key));
        }
        Reading::HeldBack
    }

    /// Position up to which its host has acknowledged the stream, at least.
    fn acknowledged(&self) -> u64 {
        let open = self.socket.unacknowledged_len();
        self.delivery.taken.saturating_sub(open)
    }

    /// Whether its host has acknowledged something behind `begun`, so that the client was there at that time.
    pub(super) fn has_heard_beyond(&self, begun: u64) -> bool {
        self.delivery.taken > begun && self.acknowledged() > begun
    }

    /// Whether replies are queued or unacknowledged, so that a TCP acknowledgement may still come.
    pub(super) fn is_answered(&self) -> bool {
        self.session.unsent_bytes() > 0 || self.delivery.begun > self.acknowledged()
    }

    /// Whether a newcomer has overtaken it, so that it may have to be held back.
    pub(super) fn was_passed(&self) -> bool {
        // After a DISC, nothing more is read.
        let is_read = matches!(self.session.phase(), Phase::Transmission(_));
        is_read && self.delivery.passed_at.is_some()
    }

    /// Whether a newcomer has overtaken this client, and it has not proved to be alive since.
    pub(super) fn is_in_doubt(&self) -> bool {
        let passed_at = self.delivery.passed_at.filter(|_| self.was_passed());
        passed_at.is_some_and(|begun| !self.has_heard_beyond(begun))
    }
}
