//! Cuts off clients that stop in the middle of a payload, or take no answers, while others wait for their memory.
//!
//! A write is begun only when all of its payload is here, so a few clients that stop sending could hold all the
//! memory. They lose their connection; a client that still runs connects again and repeats the write (ADR 0053).

use core::time::Duration;

use replicator::io::OpKey;
use replicator::types::Instant;

use super::{Shard, Timer};

/// A payload has stalled if nothing of it arrives for this long. By then, TCP has sent a lost packet again several
/// times.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between further checks while a client waits for memory.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Clients that take no answers are left alone while those of a shard hold fewer bytes than this: then they are not why
/// memory is short.
const DEAF_BYTES_MIN: usize = 8 << 20;

/// A receive in flight.
#[derive(Clone, Copy, Debug)]
pub(super) struct Receive {
    pub(super) operation: OpKey,
    pub(super) since: Instant,
    /// The turn of the event loop in which it began.
    pub(super) turn: u64,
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

    /// Cancels the receives of stalled payloads if a client still waits for memory. If something arrived since a
    /// receive began, its client goes on; otherwise this ends the client's stream.
    pub(super) fn end_stalled_payloads(&mut self) {
        self.watches_payloads = false;
        let waits = self.starved.iter().any(|it| self.waits_for_memory(*it));
        if !waits && !self.is_memory_short_elsewhere() {
            return;
        }
        let now = self.now;
        let stands = |since: Instant| now >= since.plus(STALL_TIMEOUT);
        let stalled = self.clients.keys_where(|client| {
            client.holds_payload() && client.receive.is_some_and(|it| stands(it.since))
        });
        for key in stalled {
            if let Some(receive) = self.clients.get_mut(key).and_then(|it| it.receive.as_mut()) {
                receive.since = now;
                self.backend.cancel(receive.operation);
            }
        }
        self.end_a_deaf_reader();
        self.watches_payloads = true;
        let next = now.plus(LOOK_INTERVAL);
        self.timers.insert((next, Timer::Payloads));
    }

    /// Cuts off the client that holds most memory for answers which it does not take, if one that has taken all of
    /// its own waits for memory.
    fn end_a_deaf_reader(&mut self) {
        let stands = |since: Instant| self.now >= since.plus(STALL_TIMEOUT);
        let deaf = || (self.clients.iter()).filter(|(_, it)| it.sends_since.is_some_and(stands));
        let held: usize = deaf().map(|(_, it)| it.reads.room).sum();
        if held < DEAF_BYTES_MIN || !self.is_anybody_starved() {
            return;
        }
        if let Some((key, client)) = deaf().max_by_key(|(_, it)| it.reads.room) {
            let (pid, address) = (client.identity.pid, client.identity.address);
            tracing::warn!(
                ?pid,
                ?address,
                "an NBD client takes no answers while others wait for memory, and is disconnected"
            );
            self.drop_client(key);
        }
    }
}
