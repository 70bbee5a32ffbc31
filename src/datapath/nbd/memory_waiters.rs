//! Queues the clients that wait for memory, and finds those that hold it without making progress.
//!
//! A write is begun only when all of its payload is here, so a few clients that stop sending, or take no answers, could
//! hold all the memory. While others wait, they lose their connection; a client that still runs connects again and
//! repeats its requests (docs/dev/design.md#stalled-clients).
//!
//! The memory is the buffer budget that the clients of all shards (data path threads) share. A client is *starved*
//! while it waits for a buffer, and a *newcomer* until its first request is answered.

use core::time::Duration;

use replicator::types::Instant;
use replicator::types::slab::Key;

use super::client::Client;
use crate::buffers::{Buffers, Pressure};
use crate::reactor::{KeyMap, NbdTimer, Reactor};

/// Interval at which one newcomer gets priority over the established clients.
const NEWCOMER_EVERY: Duration = Duration::from_secs(1);
/// A payload has stalled if neither its end nor [`PAYLOAD_STEP`] more bytes arrive in this time. By then, TCP has sent a
/// lost packet again several times.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes that count as progress, so that a client cannot hold memory by trickling single bytes. Also the most that one
/// receive into a payload waits for, since progress is visible only when a receive completes.
pub(super) const PAYLOAD_STEP: usize = 1 << 20;
/// Interval between further checks while a client waits for memory.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Clients that do not read their replies are left alone while they hold less than this on a shard, since they are then
/// not the cause of the shortage.
const UNREAD_REPLY_BYTES_MIN: usize = 8 << 20;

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

    /// Notes that `count` more bytes of its client's stream have come.
    pub(super) fn note(&mut self, count: usize, now: Instant) {
        self.received += count;
        if self.received >= PAYLOAD_STEP {
            *self = Self::begin(now);
        }
    }
}

/// The clients that wait for free buffer memory.
pub(super) struct MemoryWaiters {
    waiting: Vec<Key>,
    /// Earliest time at which a newcomer gets buffer priority again.
    newcomer_next: Instant,
    /// The timer of the check for stalled clients, [`NbdTimer::Payloads`], is set.
    is_watching: bool,
}

impl MemoryWaiters {
    pub(super) fn new() -> Self {
        Self {
            waiting: Vec::new(),
            newcomer_next: Instant::ZERO,
            is_watching: false,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Queues a client that was denied memory, unless it is queued already.
    pub(super) fn push(&mut self, io: &mut Reactor, key: Key, client: &mut Client) {
        if !std::mem::replace(&mut client.starved, true) {
            self.waiting.push(key);
        }
        self.watch(io);
    }

    /// Empties the queue; the caller passes each client to [`Self::may_retry`]. Established clients come first, so that
    /// a guest does not wait behind many connections that stall in their first write. One newcomer goes first from time
    /// to time, since busy guests may use all the memory for hours.
    pub(super) fn take_in_order(&mut self, now: Instant, clients: &KeyMap<Client>) -> Vec<Key> {
        let mut waiting = std::mem::take(&mut self.waiting);
        let is_new = |key: &Key| clients.get(*key).is_some_and(|it| !it.has_been_answered);
        sort_newcomers_last(&mut waiting, now >= self.newcomer_next, is_new);
        waiting
    }

    /// Whether a client that has waited might get its memory now; if not, it is queued again.
    pub(super) fn may_retry(
        &mut self,
        io: &mut Reactor,
        buffers: &Buffers,
        key: Key,
        client: &mut Client,
    ) -> bool {
        client.starved = false;
        if !client.might_get_memory(buffers) {
            self.push(io, key, client);
            return false;
        }
        if !client.has_been_answered {
            self.newcomer_next = io.now().plus(NEWCOMER_EVERY);
        }
        true
    }

    /// `Starved` if a client that reads its replies is denied memory; `Waiting` if only clients with a blocked send
    /// are.
    pub(super) fn pressure(
        &self,
        now: Instant,
        buffers: &Buffers,
        clients: &KeyMap<Client>,
    ) -> Pressure {
        let mut pressure = Pressure::None;
        let waiting = self.waiting.iter().filter_map(|key| clients.get(*key));
        for client in waiting.filter(|it| !it.might_get_memory(buffers)) {
            // A client whose send has been blocked for long is held up by its own unread replies.
            if client
                .sends_since
                .is_none_or(|since| now < since.plus(CHECK_INTERVAL))
            {
                return Pressure::Starved;
            }
            pressure = Pressure::Waiting;
        }
        pressure
    }

    /// Begins to watch for stalled clients, since another one waits for memory.
    pub(super) fn watch(&mut self, io: &mut Reactor) {
        if !std::mem::replace(&mut self.is_watching, true) {
            io.set_timer(io.now().plus(STALL_TIMEOUT), NbdTimer::Payloads);
        }
    }

    /// Returns whether a client of any shard still waits, so that stalled ones have to be cut off.
    pub(super) fn on_timer(
        &mut self,
        io: &mut Reactor,
        buffers: &Buffers,
        clients: &KeyMap<Client>,
    ) -> bool {
        let now = io.now();
        self.is_watching = self.pressure(now, buffers, clients) != Pressure::None
            || buffers.is_short_elsewhere(now);
        if self.is_watching {
            io.set_timer(now.plus(CHECK_INTERVAL), NbdTimer::Payloads);
        }
        self.is_watching
    }

    /// The client that holds the most memory for replies that it does not read, if a well-behaved client on any shard
    /// is starved.
    pub(super) fn largest_non_reader(
        &self,
        now: Instant,
        buffers: &Buffers,
        clients: &KeyMap<Client>,
    ) -> Option<Key> {
        let has_stalled = |since: Instant| now >= since.plus(STALL_TIMEOUT);
        let non_readers = || {
            clients
                .iter()
                .filter(|(_, it)| it.sends_since.is_some_and(has_stalled))
        };
        let held: usize = non_readers().map(|(_, it)| it.account.read_room()).sum();
        let is_anybody_starved = || {
            self.pressure(now, buffers, clients) == Pressure::Starved
                || buffers.is_starved_elsewhere(now)
        };
        if held < UNREAD_REPLY_BYTES_MIN || !is_anybody_starved() {
            return None;
        }
        non_readers()
            .max_by_key(|(_, it)| it.account.read_room())
            .map(|(key, _)| key)
    }

    pub(super) fn check_invariants(&self, clients: &KeyMap<Client>) {
        let queued = self.waiting.iter().filter_map(|key| clients.get(*key));
        assert!(queued.clone().all(|it| it.starved));
        assert_eq!(
            queued.count(),
            clients.iter().filter(|(_, it)| it.starved).count()
        );
    }
}

/// The clients whose payloads have stalled.
pub(super) fn stalled_writers(now: Instant, clients: &KeyMap<Client>) -> Vec<Key> {
    let has_stalled = |it: Arrival| now >= it.since.plus(STALL_TIMEOUT);
    clients.keys_where(|it| it.account.holds_payload() && it.arrival.is_some_and(has_stalled))
}

/// Puts those that are new last, each group in its old order. `newcomer_first`: the first new one goes before all
/// others.
fn sort_newcomers_last<T>(waiting: &mut [T], newcomer_first: bool, is_new: impl Fn(&T) -> bool) {
    waiting.sort_by_key(&is_new);
    let newcomer = waiting.partition_point(|it| !is_new(it));
    if newcomer_first && newcomer < waiting.len() {
        waiting[..=newcomer].rotate_right(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Story: after a failover hundreds of guests repeat their writes and keep the disks busy. One of them is not
    /// answered yet, and must not wait until all the others have nothing to write.
    #[test]
    fn who_was_answered_goes_first_but_not_always() {
        let sorted = |newcomer_first| {
            let mut waiting = ["new 1", "old 1", "new 2", "old 2"];
            sort_newcomers_last(&mut waiting, newcomer_first, |it| it.starts_with("new"));
            waiting
        };
        assert_eq!(sorted(false), ["old 1", "old 2", "new 1", "new 2"]);
        assert_eq!(sorted(true), ["new 1", "old 1", "old 2", "new 2"]);
        let mut old = ["old"];
        sort_newcomers_last(&mut old, true, |_| false);
        assert_eq!(old, ["old"]);
    }
}
