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

use std::collections::{BTreeMap, BTreeSet};

use core::time::Duration;

use replicator::types::Instant;
use replicator::types::slab::Key;

use super::client::{Client, Presence, SessionOutput};
use super::delivery::LOOK_INTERVAL;
use crate::daemon::shard::frontend::{Context, Volume};
use crate::daemon::shard::reactor::{KeyMap, NbdTimer};
use crate::daemon::shard::resources::Resource;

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
    outputs: Vec<SessionOutput>,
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

/// What has become of a waiting newcomer.
pub(super) struct Progress {
    /// Earlier clients that have to be cut off for it.
    pub(super) cut_off: Vec<Key>,
    /// Once it waits for nobody: what its session has asked for meanwhile.
    pub(super) outputs: Option<Vec<SessionOutput>>,
}

/// The newcomers that wait, and the clients that they may have to wait for.
#[derive(Default)]
pub(super) struct Successors {
    /// In order of arrival.
    entering: Vec<Key>,
    /// By resource: all attached clients that may have sent more than was received, and others until that is noticed.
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

    /// Makes a client wait that has chosen `resource`. `outputs`: what its session has asked for since.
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
            turns: TURNS_TO_LOOK,
            left: Vec::new(),
            look_at: now,
            until: now.plus(WAIT_MAX),
        }));
        self.entering.push(key);
    }

    /// Takes all newcomers, each for [`Self::poll`].
    pub(super) fn take(&mut self) -> Vec<Key> {
        std::mem::take(&mut self.entering)
    }

    /// Checks whom a newcomer still waits for, and queues it again if there is anybody. `None` if it was dropped
    /// meanwhile.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        clients: &mut KeyMap<Client>,
        key: Key,
    ) -> Option<Progress> {
        let mut entry = clients.get_mut(key)?.entry.take()?;
        let mut cut_off = Vec::new();
        let outputs = if self.is_behind_others(cx, clients, key, &mut entry, &mut cut_off) {
            clients.get_mut(key)?.entry = Some(entry);
            self.entering.push(key);
            None
        } else {
            Some(entry.outputs)
        };
        Some(Progress { cut_off, outputs })
    }

    fn is_behind_others(
        &mut self,
        cx: &mut Context<'_>,
        clients: &mut KeyMap<Client>,
        newcomer: Key,
        entry: &mut Entry,
        cut_off: &mut Vec<Key>,
    ) -> bool {
        let is_first_look = entry.turns > 0;
        if is_first_look {
            entry.turns -= 1;
            if entry.turns > 0 {
                cx.io.wake();
                return true;
            }
            entry.left = self.who_may_have_left(cx.io.turns(), clients, entry.resource);
        }
        let waited = if is_first_look || cx.io.now() < entry.look_at.min(entry.until) {
            Waited::Little
        } else if cx.io.now() < entry.until {
            Waited::Long
        } else {
            Waited::TooLong
        };
        let (resource, turn) = (cx.resources.get(entry.resource), cx.io.turns());
        entry.left.retain_mut(|leaver| {
            let Some(client) = clients.get_mut(leaver.client) else {
                return false;
            };
            let verdict = leaver.look(client, resource, turn, waited).verdict(waited);
            match verdict {
                Verdict::Await | Verdict::LetBe => {}
                Verdict::Pass => client.delivery.note_passed(leaver.begun),
                Verdict::CutOff => cut_off.push(leaver.client),
            }
            verdict == Verdict::Await
        });
        if entry.left.is_empty() {
            return false;
        }
        if is_first_look || waited == Waited::Long {
            entry.look_at = cx.io.now().plus(STAND_STILL_MAX);
        }
        let next = cx.io.now().plus(LOOK_INTERVAL).rounded_up(LOOK_INTERVAL);
        cx.io.set_timer(next, NbdTimer::Client(newcomer));
        true
    }

    /// The clients that may have left, but for those with nothing unread, of which nothing can come late.
    fn who_may_have_left(
        &mut self,
        turn: u64,
        clients: &KeyMap<Client>,
        resource: Key,
    ) -> Vec<Leaver> {
        let Some(unread) = self.unread.get_mut(&resource) else {
            return Vec::new();
        };
        // Idle clients are left out until `note_unread`, so that a newcomer does not pay for thousands of them. By TCP
        // it depends on the turn, so those are looked at each time.
        let may_have = |it: &Client| it.is_by_tcp || it.has_unread(turn);
        unread.retain(|key| clients.get(*key).is_some_and(may_have));
        let others = unread
            .iter()
            .filter_map(|key| Some((*key, clients.get(*key)?)));
        others
            .filter(|(_, it)| it.has_unread(turn))
            .map(|(client, it)| Leaver {
                client,
                submitted: it.submitted_count(),
                begun: it.delivery.begun(),
            })
            .collect()
    }

    pub(super) fn check_invariants(&self, clients: &KeyMap<Client>) {
        let queued = self.entering.iter().filter_map(|key| clients.get(*key));
        assert_eq!(
            queued.count(),
            clients.iter().filter(|(_, it)| it.entry.is_some()).count()
        );
        for (resource, unread) in &self.unread {
            let is_attached = |it: &Client| {
                it.is_attached() && it.volume.map(Volume::resource) == Some(*resource)
            };
            assert!(
                unread
                    .iter()
                    .all(|key| clients.get(*key).is_some_and(is_attached))
            );
        }
    }
}

impl Leaver {
    fn look(
        &mut self,
        client: &mut Client,
        resource: Option<&Resource>,
        turn: u64,
        waited: Waited,
    ) -> Sight {
        let is_suspended = || resource.is_some_and(|it| it.snapshot().suspension.is_some());
        let submitted = client.submitted_count();
        let sight = Sight {
            is_served: client.is_attached(),
            presence: client.presence_in(turn),
            may_hide_its_end: client.is_by_tcp && client.has_unread(turn),
            is_held: client.session.pause().is_some() && is_suspended(),
            answers: match client.is_by_tcp {
                true if client.has_heard_beyond(self.begun) => Answers::Heard,
                // Not needed before.
                true if waited != Waited::Little && client.is_answered() => Answers::UnderWay,
                _ => Answers::Nothing,
            },
            gets_on: submitted != self.submitted,
        };
        if waited == Waited::Long {
            self.submitted = submitted;
        }
        sight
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
