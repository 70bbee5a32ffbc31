//! Keeps the late writes of a disconnected NBD client from overwriting the data of the next client, its successor.
//!
//! Example: a copy tool sends many writes and the disconnect command (DISC), and exits without waiting for the replies.
//! The writes are still in the socket buffer, and the server has to carry out every request before a DISC. Then QEMU
//! connects and writes the same blocks. If both sockets were read side by side, an old write could land on QEMU's data.
//!
//! So the new client, the *newcomer*, gets no reply to its choice of a volume until the requests of all disconnected
//! clients of that resource (a group of volumes) have reached the replication engine. The engine runs overlapping
//! requests in the order in which it gets them, so the newcomer need not wait for the disks as well.
//!
//! 1. The newcomer waits a few iterations (*turns*) of the event loop, so that every socket is polled.
//! 2. The other clients that may have unread data are listed. If there are none, the newcomer is served.
//! 3. Each of them gets a [`EarlierClientAction`], again and again, until none is awaited. A disconnected client is read up to its
//!    DISC or EOF. It is *cut off* (dropped, with its unread requests) only if `suspend-io` blocks it, if it makes no
//!    progress for 1 s, or after 10 s in all.
//!
//! Over TCP a busy client can look like a disconnected one, since an EOF may be queued behind data that were not
//! received yet. After a timeout the newcomer *overtakes* such a client, which is not read again until it proves to be
//! alive by a TCP acknowledgement (see `delivery`).
//!
//! Invariant: if a client had disconnected when another one chose its volume, none of its requests reaches the engine
//! after the first request of the other. This does not cover requests that a client pipelined behind its choice of a
//! volume while it was waiting here itself. See also docs/dev/design.md#departing-clients.

use std::collections::{BTreeMap, BTreeSet};

use core::time::Duration;

use replicator::types::Instant;
use replicator::types::slab::Key;

use super::client::{Client, Presence, SessionOutput};
use super::delivery::LOOK_INTERVAL;
use crate::frontend::{Context, Volume};
use crate::reactor::{KeyMap, NbdTimer};
use crate::resources::Resource;

/// Turns of the event loop before the check for disconnected clients: the current one, which may have completions left,
/// and two more, since one turn may pass without polling the sockets. By then, all data that had arrived before the
/// newcomer chose its volume were received, up to the size of one receive.
pub(super) const TURNS_TO_POLL: u8 = 3;
/// A disconnected client is cut off if none of its requests was submitted for this long. The engine is then blocked on
/// its peer or on a disk, while the newcomer could already read.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest wait for disconnected clients, even if they make progress: a few bytes in a socket may ask for gigabytes of
/// zeroes.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of a waiting newcomer. It is stored in its [`Client`].
pub(super) struct Entry {
    resource: Key,
    /// The deferred outputs of the newcomer's NBD session, beginning with the reply to its choice of a volume.
    outputs: Vec<SessionOutput>,
    /// Turns that remain before the first check for disconnected clients.
    turns: u8,
    /// The clients that the newcomer still waits for.
    awaited: Vec<EarlierClient>,
    /// When the awaited clients are next checked for progress.
    stall_deadline: Instant,
    /// When the wait ends, regardless of progress.
    total_deadline: Instant,
}

/// A client that was attached before the newcomer, and may have disconnected with unread requests.
struct EarlierClient {
    client: Key,
    /// How many requests it had submitted to the engine at the last check for progress.
    submitted: u64,
    /// Position in its reply stream at the first check ([`Delivery::begun`](super::delivery::Delivery::begun)). A TCP
    /// acknowledgement beyond this position proves that it was alive after the newcomer arrived.
    begun: u64,
}

/// A snapshot of an [`EarlierClient`], from which its [`EarlierClientAction`] follows.
#[derive(Clone, Copy, Debug)]
struct ClientProgress {
    /// Its NBD session still accepts requests.
    accepts_requests: bool,
    /// The state of its socket: open (`Here`), half-closed TCP (`Silent`), or closed (`Gone`).
    presence: Presence,
    /// It uses TCP and may have sent more than was received, so an EOF may be queued behind those data.
    may_have_unread_eof: bool,
    /// Its requests wait for the end of `suspend-io`, which may take hours.
    is_suspended: bool,
    replies: Replies,
    /// Some of its requests were submitted since the previous check for progress.
    makes_progress: bool,
}

/// What the replies to a TCP client reveal about whether it is alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Replies {
    /// Nothing, or the client does not use TCP.
    Unknown,
    /// Some replies are not acknowledged yet. Its host may still reset the connection.
    InFlight,
    /// Its host has acknowledged a reply that was sent after the newcomer arrived.
    Acknowledged,
}

/// How long the newcomer has waited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Waited {
    /// No timeout has expired.
    Briefly,
    /// [`STALL_TIMEOUT`] has passed since the last check for progress.
    StallTimeout,
    /// [`TOTAL_TIMEOUT`] has passed.
    TotalTimeout,
}

/// What to do about one earlier client. Only `Await` keeps the newcomer waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EarlierClientAction {
    /// The newcomer waits for it.
    Await,
    /// Leave the client alone: it submits no more requests, or it is alive and may write concurrently with the
    /// newcomer.
    Keep,
    /// Serve the newcomer, and stop reading from this client until it has proved to be alive.
    Overtake,
    /// Drop the client with its unread requests.
    CutOff,
}

impl ClientProgress {
    /// Decides whether to wait for, keep, overtake or drop this client. The first matching rule applies.
    fn verdict(self, waited: Waited) -> EarlierClientAction {
        match self.presence {
            _ if !self.accepts_requests => EarlierClientAction::Keep,
            Presence::Here if !self.may_have_unread_eof => EarlierClientAction::Keep,
            Presence::Here | Presence::Silent if self.is_proven_alive(waited) => {
                EarlierClientAction::Keep
            }
            Presence::Here if waited == Waited::Briefly => EarlierClientAction::Await,
            Presence::Here => EarlierClientAction::Overtake,
            Presence::Silent | Presence::Gone if self.is_suspended => EarlierClientAction::CutOff,
            Presence::Silent | Presence::Gone if self.is_worth_waiting(waited) => {
                EarlierClientAction::Await
            }
            // The client may only be slow to read its replies, or its host may be dead.
            Presence::Silent if self.replies == Replies::InFlight => EarlierClientAction::Overtake,
            Presence::Silent | Presence::Gone => EarlierClientAction::CutOff,
        }
    }

    /// Whether the client is known to be alive. A half-closed one is still read to its EOF first, as long as that is
    /// worth waiting for.
    fn is_proven_alive(self, waited: Waited) -> bool {
        let is_done_waiting = self.presence == Presence::Here || !self.is_worth_waiting(waited);
        self.replies == Replies::Acknowledged && is_done_waiting
    }

    fn is_worth_waiting(self, waited: Waited) -> bool {
        match waited {
            Waited::Briefly => true,
            Waited::StallTimeout => self.makes_progress,
            Waited::TotalTimeout => false,
        }
    }
}

/// The result of [`Successors::poll`] for one newcomer.
pub(super) struct PollOutcome {
    /// Earlier clients that the caller has to drop.
    pub(super) cut_off: Vec<Key>,
    /// `Some` once the wait is over: the deferred outputs of the newcomer's session, for the caller to carry out.
    pub(super) outputs: Option<Vec<SessionOutput>>,
}

/// The newcomers that wait, and the clients that they may have to wait for.
#[derive(Default)]
pub(super) struct Successors {
    /// The newcomers, in order of arrival.
    waiting: Vec<Key>,
    /// By resource: every attached client that may have sent more than was received. Clients that have become idle are
    /// removed lazily.
    unread: BTreeMap<Key, BTreeSet<Key>>,
}

impl Successors {
    /// Notes that an attached client may have sent more than was received.
    pub(super) fn note_unread(&mut self, resource: Key, client: Key) {
        self.unread.entry(resource).or_default().insert(client);
    }

    /// Notes that a client is no longer attached.
    pub(super) fn forget(&mut self, resource: Key, client: Key) {
        if let Some(unread) = self.unread.get_mut(&resource) {
            unread.remove(&client);
        }
    }

    pub(super) fn remove_resource(&mut self, resource: Key) {
        self.unread.remove(&resource);
    }

    /// Starts the wait of a client that has chosen a volume of `resource`. `outputs` are the outputs of its session
    /// since that choice; they are deferred until the wait ends.
    pub(super) fn push(
        &mut self,
        now: Instant,
        key: Key,
        client: &mut Client,
        resource: Key,
        outputs: Vec<SessionOutput>,
    ) {
        client.entry = Some(Box::new(Entry {
            resource,
            outputs,
            turns: TURNS_TO_POLL,
            awaited: Vec::new(),
            stall_deadline: now,
            total_deadline: now.plus(TOTAL_TIMEOUT),
        }));
        self.waiting.push(key);
    }

    /// Empties the queue of newcomers. The caller passes each one to [`Self::poll`].
    pub(super) fn take(&mut self) -> Vec<Key> {
        std::mem::take(&mut self.waiting)
    }

    /// Checks whether the newcomer `key` still has to wait, and queues it again if so. Returns `None` if it was dropped
    /// in the meantime.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        clients: &mut KeyMap<Client>,
        key: Key,
    ) -> Option<PollOutcome> {
        let mut entry = clients.get_mut(key)?.entry.take()?;
        let mut cut_off = Vec::new();
        let outputs = if self.must_wait(cx, clients, key, &mut entry, &mut cut_off) {
            clients.get_mut(key)?.entry = Some(entry);
            self.waiting.push(key);
            None
        } else {
            Some(entry.outputs)
        };
        Some(PollOutcome { cut_off, outputs })
    }

    /// Applies the verdict on each awaited client, and returns whether any is left. If so, it schedules the next check.
    fn must_wait(
        &mut self,
        cx: &mut Context<'_>,
        clients: &mut KeyMap<Client>,
        newcomer: Key,
        entry: &mut Entry,
        cut_off: &mut Vec<Key>,
    ) -> bool {
        let is_first_check = entry.turns > 0;
        if is_first_check {
            entry.turns -= 1;
            if entry.turns > 0 {
                cx.io.wake();
                return true;
            }
            entry.awaited = self.clients_with_unread_data(cx.io.turns(), clients, entry.resource);
        }
        let waited =
            if is_first_check || cx.io.now() < entry.stall_deadline.min(entry.total_deadline) {
                Waited::Briefly
            } else if cx.io.now() < entry.total_deadline {
                Waited::StallTimeout
            } else {
                Waited::TotalTimeout
            };
        let (resource, turn) = (cx.resources.get(entry.resource), cx.io.turns());
        entry.awaited.retain_mut(|earlier| {
            let Some(client) = clients.get_mut(earlier.client) else {
                return false;
            };
            let verdict = earlier
                .observe(client, resource, turn, waited)
                .verdict(waited);
            match verdict {
                EarlierClientAction::Await | EarlierClientAction::Keep => {}
                EarlierClientAction::Overtake => client.delivery.note_passed(earlier.begun),
                EarlierClientAction::CutOff => cut_off.push(earlier.client),
            }
            verdict == EarlierClientAction::Await
        });
        if entry.awaited.is_empty() {
            return false;
        }
        if is_first_check || waited == Waited::StallTimeout {
            entry.stall_deadline = cx.io.now().plus(STALL_TIMEOUT);
        }
        let next = cx.io.now().plus(LOOK_INTERVAL).rounded_up(LOOK_INTERVAL);
        cx.io.set_timer(next, NbdTimer::Client(newcomer));
        true
    }

    /// The clients of `resource` that may have unread data. Only these can still submit an old request.
    fn clients_with_unread_data(
        &mut self,
        turn: u64,
        clients: &KeyMap<Client>,
        resource: Key,
    ) -> Vec<EarlierClient> {
        let Some(unread) = self.unread.get_mut(&resource) else {
            return Vec::new();
        };
        // Idle clients are removed until the next `note_unread`, so that a newcomer does not scan thousands of them.
        // TCP clients stay in the set, because `has_unread` depends on the turn for them.
        let may_have_unread = |client: &Client| client.is_by_tcp || client.has_unread(turn);
        unread.retain(|key| clients.get(*key).is_some_and(may_have_unread));
        let others = unread
            .iter()
            .filter_map(|key| Some((*key, clients.get(*key)?)));
        others
            .filter(|(_, client)| client.has_unread(turn))
            .map(|(client, earlier)| EarlierClient {
                client,
                submitted: earlier.submitted_count(),
                begun: earlier.delivery.begun(),
            })
            .collect()
    }

    pub(super) fn check_invariants(&self, clients: &KeyMap<Client>) {
        let queued = self.waiting.iter().filter_map(|key| clients.get(*key));
        assert_eq!(
            queued.count(),
            clients
                .iter()
                .filter(|(_, client)| client.entry.is_some())
                .count()
        );
        for (resource, unread) in &self.unread {
            let is_attached = |client: &Client| {
                client.is_attached() && client.volume.map(Volume::resource) == Some(*resource)
            };
            assert!(
                unread
                    .iter()
                    .all(|key| clients.get(*key).is_some_and(is_attached))
            );
        }
    }
}

impl EarlierClient {
    /// Takes a snapshot of the client. After a stall timeout it also starts the next interval for measuring progress.
    fn observe(
        &mut self,
        client: &mut Client,
        resource: Option<&Resource>,
        turn: u64,
        waited: Waited,
    ) -> ClientProgress {
        let is_resource_suspended =
            || resource.is_some_and(|resource| resource.snapshot().suspension.is_some());
        let submitted = client.submitted_count();
        let progress = ClientProgress {
            accepts_requests: client.is_attached(),
            presence: client.presence_in(turn),
            may_have_unread_eof: client.is_by_tcp && client.has_unread(turn),
            is_suspended: client.session.pause().is_some() && is_resource_suspended(),
            replies: match client.is_by_tcp {
                true if client.has_heard_beyond(self.begun) => Replies::Acknowledged,
                // No verdict depends on this before the first timeout.
                true if waited != Waited::Briefly && client.is_answered() => Replies::InFlight,
                _ => Replies::Unknown,
            },
            makes_progress: submitted != self.submitted,
        };
        if waited == Waited::StallTimeout {
            self.submitted = submitted;
        }
        progress
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GONE: ClientProgress = ClientProgress {
        accepts_requests: true,
        presence: Presence::Gone,
        may_have_unread_eof: true,
        is_suspended: false,
        replies: Replies::Unknown,
        makes_progress: false,
    };

    #[test]
    fn who_left_is_read_to_the_end_unless_it_gets_nowhere() {
        for presence in [Presence::Gone, Presence::Silent] {
            let left = ClientProgress { presence, ..GONE };
            assert_eq!(left.verdict(Waited::Briefly), EarlierClientAction::Await);
            assert_eq!(
                left.verdict(Waited::StallTimeout),
                EarlierClientAction::CutOff
            );
            let makes_progress = ClientProgress {
                makes_progress: true,
                ..left
            };
            assert_eq!(
                makes_progress.verdict(Waited::StallTimeout),
                EarlierClientAction::Await
            );
            assert_eq!(
                makes_progress.verdict(Waited::TotalTimeout),
                EarlierClientAction::CutOff
            );
            let is_suspended = ClientProgress {
                is_suspended: true,
                ..makes_progress
            };
            assert_eq!(
                is_suspended.verdict(Waited::Briefly),
                EarlierClientAction::CutOff
            );
            let at_its_end = ClientProgress {
                accepts_requests: false,
                ..is_suspended
            };
            assert_eq!(
                at_its_end.verdict(Waited::StallTimeout),
                EarlierClientAction::Keep
            );
        }
    }

    /// A TCP client has half-closed its connection after a DISC, and has not yet read the gigabyte that it requested.
    #[test]
    fn who_reads_late_is_not_cut_off_for_a_newcomer() {
        let reads_late = ClientProgress {
            presence: Presence::Silent,
            replies: Replies::InFlight,
            ..GONE
        };
        assert_eq!(
            reads_late.verdict(Waited::StallTimeout),
            EarlierClientAction::Overtake
        );
        let reads = ClientProgress {
            replies: Replies::Acknowledged,
            ..reads_late
        };
        assert_eq!(reads.verdict(Waited::Briefly), EarlierClientAction::Await);
        assert_eq!(
            reads.verdict(Waited::StallTimeout),
            EarlierClientAction::Keep
        );
        let gone = ClientProgress {
            replies: Replies::InFlight,
            ..GONE
        };
        assert_eq!(
            gone.verdict(Waited::StallTimeout),
            EarlierClientAction::CutOff,
            "refused"
        );
    }

    /// The TCP receive window is full, so an EOF would be queued behind data that were not received yet.
    #[test]
    fn who_cannot_be_told_from_one_that_left_is_awaited_until_it_can() {
        let busy = ClientProgress {
            presence: Presence::Here,
            ..GONE
        };
        let is_answered = ClientProgress {
            replies: Replies::InFlight,
            ..busy
        };
        for unknown in [busy, is_answered] {
            assert_eq!(unknown.verdict(Waited::Briefly), EarlierClientAction::Await);
            assert_eq!(
                unknown.verdict(Waited::StallTimeout),
                EarlierClientAction::Overtake,
                "not cut off"
            );
        }
        for known in [
            ClientProgress {
                replies: Replies::Acknowledged,
                ..busy
            },
            ClientProgress {
                may_have_unread_eof: false,
                ..busy
            },
        ] {
            assert_eq!(known.verdict(Waited::Briefly), EarlierClientAction::Keep);
        }
    }
}
