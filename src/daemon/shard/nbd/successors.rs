//! Serves a new client only when all that earlier clients sent before they left has reached the engine.
//!
//! A client may say goodbye and close without waiting for a single answer; the server still has to handle every
//! request before its DISC. So everything that a client sent is read, even if nobody receives the answers. But none
//! of it may land on newer data of a client that came after it had left. Both hold because the newcomer waits;
//! nothing is dropped for it.
//!
//! ```text
//! newcomer chose ──▶ a look at all sockets ──▶ who of the others left with something unread? ──nobody──▶ served
//!                                                    │                                                     ▲
//!                                                    └──▶ each is read to its DISC or the end of its stream┘
//!                                             (cut off: held by `suspend-io`, stood still, or 10 s in all)
//! ```
//!
//! An engine carries out conflicting requests in the order in which it gets them, so only that order has to be
//! kept: a newcomer waits until the session of the earlier client takes no more requests, not until the disks are
//! done with them.
//!
//! Invariant: if a client had left when another one chose its volume, none of its requests reaches the engine after
//! the first one of the other. By TCP, some clients cannot be distinguished from ones that have left: the newcomer
//! overtakes them after a while, and they are held back until they prove that they are still there (see `delivery`).
//! Not covered: what a client sent blindly behind its choice while it waited here itself.
//! docs/design.md#departing-clients says what "had left" can mean, and why nothing less than this was enough.

use core::time::Duration;

use nbd_frontend::{Output, Phase};
use replicator::io::AlignedBuf;
use replicator::types::slab::Key;
use replicator::types::{Instant, Payload};

use super::api::{NbdClient, ShardHandle};
use super::client::{Client, Presence};
use super::delivery::LOOK_INTERVAL;
use super::{Shard, Timer};

/// Turns of the event loop before the check for clients that have left: this one, which may have completions left, and
/// two more, since one may pass without a look at the sockets. By then, everything that had arrived before the
/// newcomer chose was received, as far as one receive goes.
pub(super) const TURNS_TO_LOOK: u8 = 3;
/// A client that has left is cut off when no request of it was taken for this long: it waits for an engine that
/// waits itself, for its peer or a disk, and the newcomer could already read.
const STAND_STILL_MAX: Duration = Duration::from_secs(1);
/// Longest wait for clients that have left, even if they make progress: a few bytes in a socket may ask for
/// gigabytes of zeroes.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The wait of a client that chose a volume after others that may have left.
pub(super) struct Entry {
    resource: Key,
    /// What its session has asked for since the client chose, beginning with the answer to that.
    outputs: Vec<Output<AlignedBuf, Payload>>,
    /// Turns before the check for clients that have left.
    turns: u8,
    left: Vec<Leaver>,
    /// When clients that make no progress are cut off.
    look_at: Instant,
    /// When all that are left are cut off.
    until: Instant,
}

/// A client that may have left, as of the last check.
struct Leaver {
    client: Key,
    submitted: u64,
    /// [`Delivery::begun`](super::delivery::Delivery::begun) at the first check.
    begun: u64,
}

/// What is known about a client that may have left.
#[derive(Clone, Copy, Debug)]
struct Sight {
    /// Its session takes requests.
    is_served: bool,
    presence: Presence,
    /// It uses TCP and may have sent more than was received: the end of its stream may be behind that.
    may_hide_its_end: bool,
    /// Its requests wait for the end of `suspend-io`, which may take hours.
    is_held: bool,
    answers: Answers,
    /// Some of its requests were taken since the previous check.
    gets_on: bool,
}

/// What is known about answers to a TCP client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Answers {
    Nothing,
    /// Some are under way; its host may refuse them.
    UnderWay,
    /// Its host has acknowledged one that was sent after the newcomer came.
    Heard,
}

/// How long the newcomer has waited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Waited {
    Little,
    /// For [`STAND_STILL_MAX`] since the last check for progress.
    Long,
    /// For [`WAIT_MAX`].
    TooLong,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// The newcomer waits for it.
    Await,
    /// Nothing of it can come late, or it is still there and may write beside the newcomer.
    LetBe,
    /// The newcomer is served, and this client is read again when it has proved that it is still there.
    Pass,
    CutOff,
}

impl Sight {
    fn verdict(self, waited: Waited) -> Verdict {
        match self.presence {
            _ if !self.is_served => Verdict::LetBe,
            Presence::Here if !self.may_hide_its_end => Verdict::LetBe,
            Presence::Here | Presence::Silent if self.has_proved_itself(waited) => Verdict::LetBe,
            Presence::Here if waited == Waited::Little => Verdict::Await,
            Presence::Here => Verdict::Pass,
            Presence::Silent | Presence::Gone if self.is_held => Verdict::CutOff,
            Presence::Silent | Presence::Gone if self.is_worth_waiting(waited) => Verdict::Await,
            // It may read late, or its host may be dead.
            Presence::Silent if self.answers == Answers::UnderWay => Verdict::Pass,
            Presence::Silent | Presence::Gone => Verdict::CutOff,
        }
    }

    /// Whether the client is known to be there. One that sends nothing more is first read to its end, if that is
    /// quick.
    fn has_proved_itself(self, waited: Waited) -> bool {
        let is_time = self.presence == Presence::Here || !self.is_worth_waiting(waited);
        self.answers == Answers::Heard && is_time
    }

    fn is_worth_waiting(self, waited: Waited) -> bool {
        match waited {
            Waited::Little => true,
            Waited::Long => self.gets_on,
            Waited::TooLong => false,
        }
    }
}

impl Shard {
    /// Called at the end of a client's handshake. Returns whether the client has to wait, because others are
    /// attached to the resource that it chose.
    pub(super) fn begin_entry(&mut self, key: Key, phase: Phase) -> bool {
        let Some(resource) = self.attached_before(key, phase) else {
            return false;
        };
        let outputs = self.nbd_out.drain().collect();
        self.wait_to_enter(key, resource, outputs);
        true
    }

    /// Serves a client from another shard, or makes it wait. `outputs`: what its session has asked for since it chose.
    pub(super) fn attach_in_turn(&mut self, key: Key, outputs: Vec<Output<AlignedBuf, Payload>>) {
        let phase = self.clients.get(key).map(|it| it.session.phase());
        match phase.and_then(|phase| self.attached_before(key, phase)) {
            Some(resource) => self.wait_to_enter(key, resource, outputs),
            None => self.enter(key, outputs),
        }
    }

    /// The resource that a client chose, if others are attached to it.
    fn attached_before(&self, key: Key, phase: Phase) -> Option<Key> {
        let (Phase::Transmission(export) | Phase::Draining(export)) = phase else {
            return None;
        };
        let chosen = self.clients.get(key)?.choice.get(export.0)?.resource;
        let others = self.resources.get(chosen)?.clients.attached();
        (others.len() > 0).then_some(chosen)
    }

    fn wait_to_enter(
        &mut self,
        key: Key,
        resource: Key,
        outputs: Vec<Output<AlignedBuf, Payload>>,
    ) {
        if let Some(client) = self.clients.get_mut(key) {
            client.entry = Some(Box::new(Entry {
                resource,
                outputs,
                turns: TURNS_TO_LOOK,
                left: Vec::new(),
                look_at: self.now,
                until: self.now.plus(WAIT_MAX),
            }));
            self.entering.push(key);
        }
        self.note_standing(key);
    }

    /// Called at the end of each turn: serves waiting clients that have nobody before them any more.
    pub(super) fn let_in(&mut self) {
        for key in std::mem::take(&mut self.entering) {
            let entry = self.clients.get_mut(key).and_then(|it| it.entry.take());
            // None: it was dropped meanwhile.
            let Some(mut entry) = entry else { continue };
            if !self.is_behind_others(key, &mut entry) {
                self.enter(key, entry.outputs);
            } else if let Some(client) = self.clients.get_mut(key) {
                client.entry = Some(entry);
                self.entering.push(key);
            }
        }
    }

    fn is_behind_others(&mut self, newcomer: Key, entry: &mut Entry) -> bool {
        let is_first_look = entry.turns > 0;
        if is_first_look {
            entry.turns -= 1;
            if entry.turns > 0 {
                self.queue.wake();
                return true;
            }
            entry.left = self.who_may_have_left(entry.resource, newcomer);
        }
        let waited = if is_first_look || self.now < entry.look_at.min(entry.until) {
            Waited::Little
        } else if self.now < entry.until {
            Waited::Long
        } else {
            Waited::TooLong
        };
        let resource = entry.resource;
        entry
            .left
            .retain_mut(|leaver| self.is_awaited(resource, leaver, waited));
        if entry.left.is_empty() {
            return false;
        }
        if is_first_look || waited == Waited::Long {
            entry.look_at = self.now.plus(STAND_STILL_MAX);
        }
        let next = self.now.plus(LOOK_INTERVAL).rounded_up(LOOK_INTERVAL);
        self.timers.insert((next, Timer::Client(newcomer)));
        true
    }

    /// The other clients that may have left, but for those with nothing unread, of which nothing can come late.
    fn who_may_have_left(&mut self, resource: Key, newcomer: Key) -> Vec<Leaver> {
        let turn = self.queue.turns();
        // By TCP it depends on the turn, so those are looked at each time.
        let may_have = |it: &Client| it.is_by_tcp() || it.has_unread(turn);
        let kept = |key| self.clients.get(key).is_some_and(may_have);
        let own = self.resources.get_mut(resource);
        let unread = own.into_iter().flat_map(|it| it.clients.unread(kept));
        let others = unread.filter(|key| *key != newcomer);
        let others = others.filter_map(|key| Some((key, self.clients.get(key)?)));
        others
            .filter(|(_, it)| it.has_unread(turn))
            .map(|(client, it)| Leaver {
                client,
                submitted: it.submitted_count(),
                begun: it.delivery.begun(),
            })
            .collect()
    }

    fn is_awaited(&mut self, resource: Key, leaver: &mut Leaver, waited: Waited) -> bool {
        let turn = self.queue.turns();
        let Some(client) = self.clients.get_mut(leaver.client) else {
            return false;
        };
        let own = self.resources.get(resource);
        let is_suspended = || own.is_some_and(|it| it.snapshot().suspension.is_some());
        let submitted = client.submitted_count();
        let sight = Sight {
            is_served: client.is_attached(),
            presence: client.presence_in(turn),
            may_hide_its_end: client.is_by_tcp() && client.has_unread(turn),
            is_held: client.session.pause().is_some() && is_suspended(),
            answers: match client.is_by_tcp() {
                true if client.has_heard_beyond(leaver.begun) => Answers::Heard,
                // Not needed before.
                true if waited != Waited::Little && client.is_answered() => Answers::UnderWay,
                _ => Answers::Nothing,
            },
            gets_on: submitted != leaver.submitted,
        };
        if waited == Waited::Long {
            leaver.submitted = submitted;
        }
        match sight.verdict(waited) {
            Verdict::Await => return true,
            Verdict::LetBe => {}
            Verdict::Pass => client.delivery.note_passed(leaver.begun),
            Verdict::CutOff => self.cut_off(leaver.client),
        }
        false
    }

    /// Drops a client that left before a newcomer that has to be served, with the requests that were not read yet.
    /// Neither of them is told.
    pub(super) fn cut_off(&mut self, key: Key) {
        if let Some(client) = self.clients.get(key) {
            let own = client.resource.and_then(|it| self.resources.get(it));
            let resource = own.map(|it| it.setup.name.as_str());
            let NbdClient { pid, address, .. } = &client.identity;
            tracing::warn!(
                resource,
                pid,
                address = address.map(tracing::field::display),
                "an NBD client disconnected before it got its answers, and another one connected: its last requests \
                 are dropped"
            );
        }
        self.drop_client(key);
    }

    /// Serves a client that has waited, unless what it chose is no longer available.
    fn enter(&mut self, key: Key, outputs: Vec<Output<AlignedBuf, Payload>>) {
        let Some(client) = self.clients.get(key) else {
            return;
        };
        let phase = client.session.phase();
        // It left before it heard that it may send requests.
        let is_gone = client.presence() == Presence::Gone;
        if is_gone || !self.attach_chosen(key, phase) {
            return self.drop_client(key);
        }
        self.note_standing(key);
        for output in outputs {
            self.take_output(key, output);
        }
        self.pump_client(key);
    }

    /// Before held writes are released: drops clients that have left with requests waiting behind them. Those would
    /// land after newer requests of others.
    pub(super) fn drop_clients_that_left(&mut self, resource: Key) {
        // No client can be paused while nothing is under way, however many are attached.
        if self.requests.is_empty() && self.starved.is_empty() {
            return;
        }
        let left = |client: &Client| {
            client.resource == Some(resource)
                // After a DISC it has nothing that could still land, and may still read.
                && matches!(client.session.phase(), Phase::Transmission(_))
                && client.session.pause().is_some()
                && client.is_gone()
        };
        for client in self.clients.keys_where(left) {
            self.drop_client(client);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GONE: Sight = Sight {
        is_served: true,
        presence: Presence::Gone,
        may_hide_its_end: true,
        is_held: false,
        answers: Answers::Nothing,
        gets_on: false,
    };

    #[test]
    fn who_left_is_read_to_the_end_unless_it_gets_nowhere() {
        for presence in [Presence::Gone, Presence::Silent] {
            let left = Sight { presence, ..GONE };
            assert_eq!(left.verdict(Waited::Little), Verdict::Await);
            assert_eq!(left.verdict(Waited::Long), Verdict::CutOff);
            let gets_on = Sight {
                gets_on: true,
                ..left
            };
            assert_eq!(gets_on.verdict(Waited::Long), Verdict::Await);
            assert_eq!(gets_on.verdict(Waited::TooLong), Verdict::CutOff);
            let is_held = Sight {
                is_held: true,
                ..gets_on
            };
            assert_eq!(is_held.verdict(Waited::Little), Verdict::CutOff);
            let at_its_end = Sight {
                is_served: false,
                ..is_held
            };
            assert_eq!(at_its_end.verdict(Waited::Long), Verdict::LetBe);
        }
    }

    /// By TCP, a client ended its sending direction behind a DISC, and does not read the gigabyte that it asked for
    /// yet.
    #[test]
    fn who_reads_late_is_not_cut_off_for_a_newcomer() {
        let reads_late = Sight {
            presence: Presence::Silent,
            answers: Answers::UnderWay,
            ..GONE
        };
        assert_eq!(reads_late.verdict(Waited::Long), Verdict::Pass);
        let reads = Sight {
            answers: Answers::Heard,
            ..reads_late
        };
        assert_eq!(reads.verdict(Waited::Little), Verdict::Await);
        assert_eq!(reads.verdict(Waited::Long), Verdict::LetBe);
        let gone = Sight {
            answers: Answers::UnderWay,
            ..GONE
        };
        assert_eq!(gone.verdict(Waited::Long), Verdict::CutOff, "refused");
    }

    /// Its TCP window is closed, so the end of its stream would come behind data that nobody has received.
    #[test]
    fn who_cannot_be_told_from_one_that_left_is_awaited_until_it_can() {
        let busy = Sight {
            presence: Presence::Here,
            ..GONE
        };
        let is_answered = Sight {
            answers: Answers::UnderWay,
            ..busy
        };
        for unknown in [busy, is_answered] {
            assert_eq!(unknown.verdict(Waited::Little), Verdict::Await);
            assert_eq!(unknown.verdict(Waited::Long), Verdict::Pass, "not cut off");
        }
        for known in [
            Sight {
                answers: Answers::Heard,
                ..busy
            },
            Sight {
                may_hide_its_end: false,
                ..busy
            },
        ] {
            assert_eq!(known.verdict(Waited::Little), Verdict::LetBe);
        }
    }
}
