//! Cuts off clients that stop or crawl in the middle of a payload, or take no answers, while others wait for their memory.
//!
//! A write is begun only when all of its payload is here, so a few clients that stop sending could hold all the
//! memory. They lose their connection; a client that still runs connects again and repeats the write
//! (docs/design.md#stalled-clients).

use core::time::Duration;

use replicator::types::Instant;
use replicator::types::slab::Key;

use super::client::Client;
use super::{Shard, Timer};

/// A payload has stalled if neither its end nor [`PAYLOAD_STEP`] more bytes arrive in this time. By then, TCP has sent a
/// lost packet again several times.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes that count as progress: a byte now and then keeps no memory. Also the most that one receive into a payload
/// waits for, since nothing is seen of it before it ends.
pub(super) const PAYLOAD_STEP: usize = 1 << 20;
/// Interval between further checks while a client waits for memory.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Clients that take no answers are left alone while those of a shard hold fewer bytes than this: then they are not why
/// memory is short.
const DEAF_BYTES_MIN: usize = 8 << 20;

/// The progress of a payload that has arrived only in part.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    /// When its present step began, and the bytes received since.
    since: Instant,
    received: usize,
}

impl Arrival {
    pub(super) fn begin(since: Instant) -> Self {
        Self { since, received: 0 }
    }
}

impl Client {
    /// Notes that `count` more bytes of its stream have come.
    pub(super) fn note_arrived(&mut self, count: usize, now: Instant) {
        if let Some(arrival) = &mut self.arrival {
            arrival.received += count;
            if arrival.received >= PAYLOAD_STEP {
                *arrival = Arrival::begin(now);
            }
        }
    }

    /// Whether no answer has waited for it for long.
    pub(super) fn takes_answers(&self, now: Instant) -> bool {
        self.sends_since
            .is_none_or(|since| now < since.plus(LOOK_INTERVAL))
    }
}

impl Shard {
    /// Begins to watch for stalled payloads, since a client waits for memory.
    pub(super) fn watch_payloads(&mut self) {
        if !self.watches_payloads {
            self.watches_payloads = true;
            let deadline = self.now.plus(STALL_TIMEOUT);
            self.timers.insert((deadline, Timer::Payloads));
        }
    }

    /// Cuts off the clients of stalled payloads if another one still waits for memory.
    pub(super) fn end_stalled_payloads(&mut self) {
        self.watches_payloads = false;
        let waits = self.starved.iter().any(|it| self.waits_for_memory(*it));
        if !waits && !self.is_memory_short_elsewhere() {
            return;
        }
        let now = self.now;
        let stands = |it: Arrival| now >= it.since.plus(STALL_TIMEOUT);
        let is_stalled = |it: &Client| it.holds_payload() && it.arrival.is_some_and(stands);
        for key in self.clients.keys_where(is_stalled) {
            self.take_memory_from(key, "sends a write too slowly");
        }
        self.end_a_deaf_reader();
        self.watches_payloads = true;
        let next = now.plus(LOOK_INTERVAL);
        self.timers.insert((next, Timer::Payloads));
    }

    /// Cuts off the client that holds most memory for answers which it does not take, if one that takes its own waits
    /// for memory.
    fn end_a_deaf_reader(&mut self) {
        let stands = |since: Instant| self.now >= since.plus(STALL_TIMEOUT);
        let deaf = || (self.clients.iter()).filter(|(_, it)| it.sends_since.is_some_and(stands));
        let held: usize = deaf().map(|(_, it)| it.reads.room).sum();
        if held < DEAF_BYTES_MIN || !self.is_anybody_starved() {
            return;
        }
        if let Some((key, _)) = deaf().max_by_key(|(_, it)| it.reads.room) {
            self.take_memory_from(key, "takes no answers");
        }
    }

    fn take_memory_from(&mut self, key: Key, offence: &str) {
        if let Some(client) = self.clients.get(key) {
            let (pid, address) = (client.identity.pid, client.identity.address);
            tracing::warn!(
                pid,
                address = address.map(tracing::field::display),
                "an NBD client {offence} while others wait for memory, and is disconnected"
            );
            self.drop_client(key);
        }
    }
}
