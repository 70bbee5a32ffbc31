//! The failure detector and replay filter for one other node: whether it is alive, which network paths to it work, and
//! whether a datagram from it is new.
//!
//! Only round trips count. An answer carries the send time of the heartbeat (*beacon*) that it answers, and a node is
//! *suspect* once its newest answered beacon is older than a timeout. So a link that works in one direction only never
//! looks alive.
//!
//! A datagram names the id of its sender's *voter store* (its durable record of votes, new after a reinstall), the
//! *incarnation* (the count of its process starts) and a sequence number. One run of the process is a *life*. A
//! *recording* is an old datagram that is replayed: if it counted, a dead node would look alive, or its stale state
//! would replace the current one.

use core::iter::Rev;
use core::ops::RangeInclusive;
use core::time::Duration;

use replicator::types::{Instant, VoterId};

use crate::controller::wire::header::{Header, Versions};
use crate::controller::wire::health::Health;

/// Paths (address pairs) that are tracked separately. Further paths share the last place.
pub(crate) const PATHS_MAX: usize = 8;

/// How many former voter ids of a node are remembered, so that recorded datagrams of a replaced voter store are
/// recognised. More would help only if the node was reinstalled, and recorded by an attacker, more often than this
/// while the present process runs.
const RETIRED_MAX: usize = 4;

/// The liveness and identity of one other node.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    started: Instant,
    identity: Option<Identity>,
    /// Former ids of its voter store, newest first.
    retired: [Option<VoterId>; RETIRED_MAX],
    /// When each path last delivered a datagram of the node's present life.
    heard_on: [Option<Instant>; PATHS_MAX],
    /// Send time of the newest beacon that the node answered.
    answered: Option<Instant>,
    /// When the node last answered a new beacon with a datagram that looks old: see [`Freshness::OldCopy`]. `None`
    /// since its next datagram that counted.
    from_copy: Option<Instant>,
    rtt: Option<Duration>,
    /// How long after its last answered beacon that node, or a guest on it, may still act, as its newest beacon
    /// says. `None` before its first beacon.
    pub(crate) relied_on: Option<Duration>,
    /// When the next beacon to the node is due. The arbitrator sends no periodic beacons, and uses this as the earliest
    /// time of the next answer to a datagram in an unknown version.
    pub(crate) beacon_at: Instant,
    /// The earliest time of the next answer to a datagram that is [`Freshness::Retired`].
    pub(crate) challenge_at: Instant,
    /// Whether the node counted as seen at the last check, so that only changes cause events.
    pub(crate) was_seen: bool,
    /// Versions of datagrams that the node speaks; `None` while that is uncertain.
    speaks: Option<Versions>,
    /// The node's last report of disk faults, and when it arrived.
    pub(crate) health_report: Option<(Instant, Health)>,
}

/// One life of a node, from a start of its process to the next, and which of its datagrams were heard.
#[derive(Clone, Copy, Debug)]
struct Identity {
    voter: VoterId,
    boot_id: u128,
    incarnation: u32,
    window: SeqWindow,
    /// Sequence number of the first datagram that was heard to answer a beacon of this process.
    answers_from: Option<u64>,
}

/// Whether a datagram is new, judged by its header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// The first copy of this datagram.
    New,
    /// The first datagram since the node restarted, or since it got a new voter store: its earlier reports are stale.
    Restarted,
    /// A duplicate, for example by another path; or a datagram from an earlier life of the node; or one that is far
    /// too late.
    Stale,
    /// From a voter store that another one seems to have replaced. It does not count, but the order of two stores is
    /// only a guess: see `challenge.rs`.
    Retired,
    /// It looks old, but answers a beacon newer than all those answered so far, which no recording can. So the node
    /// runs from an older copy of its state directory or of its machine's memory. Its datagrams do not count.
    OldCopy {
        /// This is the first such datagram since the node's last one that counted.
        first: bool,
    },
}

impl Peer {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            started: now,
            identity: None,
            retired: [None; RETIRED_MAX],
            heard_on: [None; PATHS_MAX],
            answered: None,
            from_copy: None,
            rtt: None,
            relied_on: None,
            beacon_at: now,
            challenge_at: now,
            was_seen: false,
            speaks: None,
            health_report: None,
        }
    }

    /// Records a datagram that arrived by `path`. `answers` is the send time of the newest beacon of this process
    /// that it answers, `None` if it answers none.
    pub(crate) fn note_datagram(
        &mut self,
        now: Instant,
        path: u8,
        header: &Header,
        answers: Option<Instant>,
    ) -> Freshness {
        // Datagrams that seem to be from an earlier life count here, too: the sender may be an arbitrator that was
        // restored from a backup. A replayed recording cannot answer a beacon newer than all those answered so far,
        // so only such an answer is proof. Anything else that names other versions makes them uncertain.
        let answers_new_beacon = answers > self.answered;
        let is_certain = answers_new_beacon || self.speaks == Some(header.speaks);
        self.speaks = is_certain.then_some(header.speaks);
        let freshness = match self.note_header(header, answers) {
            Freshness::Stale if answers_new_beacon => {
                replicator::rare!("a node answers from an older copy of itself");
                let first = self.from_copy.replace(now).is_none();
                Freshness::OldCopy { first }
            }
            ignored @ (Freshness::Stale | Freshness::Retired) => ignored,
            counts => {
                self.from_copy = None;
                if let Some(known) = self.identity.as_mut().filter(|_| answers.is_some()) {
                    known.answers_from.get_or_insert(header.seq);
                }
                counts
            }
        };
        let of_this_life = self.identity.is_some_and(|known| {
            known.voter == header.voter && known.incarnation == header.incarnation
        });
        if of_this_life {
            self.heard_on[usize::from(path).min(PATHS_MAX - 1)] = Some(now);
        }
        freshness
    }

    /// Classifies a datagram by its sender's identity and sequence number, and adopts the identity if it is a new life.
    fn note_header(&mut self, header: &Header, answers: Option<Instant>) -> Freshness {
        let same_life = self.identity.as_mut().filter(|known| {
            known.voter == header.voter
                && known.incarnation == header.incarnation
                && known.boot_id == header.boot_id
        });
        if let Some(known) = same_life {
            return match known.window.note(header.seq) {
                true => Freshness::New,
                false => Freshness::Stale,
            };
        }
        let older_life = self.identity.is_some_and(|known| {
            known.voter == header.voter && header.incarnation <= known.incarnation
        });
        if older_life {
            replicator::rare!("a datagram comes from an earlier life");
            return Freshness::Stale;
        }
        // Otherwise an attacker could replay datagrams of a replaced voter store and make this node forget what it
        // heard from the present one. An answer to a beacon newer than all those answered so far cannot be a
        // recording: then the datagram that retired this voter was one.
        let is_retired = self.retired.contains(&Some(header.voter))
            && answers.is_none_or(|sent| self.answered.is_some_and(|newest| sent <= newest));
        if is_retired {
            replicator::rare!("a datagram comes from a retired voter store");
            return Freshness::Retired;
        }
        if let Some(known) = self.identity.filter(|known| known.voter != header.voter) {
            self.retire(known.voter, header.voter);
        }
        let first = self.identity.is_none();
        let mut window = SeqWindow::default();
        window.note(header.seq);
        self.identity = Some(Identity {
            voter: header.voter,
            boot_id: header.boot_id,
            incarnation: header.incarnation,
            window,
            answers_from: None,
        });
        if first {
            Freshness::New
        } else {
            Freshness::Restarted
        }
    }

    /// Whether a datagram that counts was certainly sent after this process began. Any other may be a recording that
    /// only an earlier process has heard.
    pub(crate) fn is_recent(&self, header: &Header) -> bool {
        let first = self.identity.and_then(|known| known.answers_from);
        first.is_some_and(|first| header.seq >= first)
    }

    /// Remembers that `next` has replaced `voter`.
    fn retire(&mut self, voter: VoterId, next: VoterId) {
        let mut retired = [None; RETIRED_MAX];
        retired[0] = Some(voter);
        let others = self.retired.iter().flatten();
        let others = others.filter(|other| **other != voter && **other != next);
        for (slot, other) in retired[1..].iter_mut().zip(others) {
            *slot = Some(*other);
        }
        replicator::rare!("a retired voter store comes back", if self.retired.contains(&Some(next)));
        self.retired = retired;
    }

    /// Notes that the node answered a beacon sent at `sent`.
    pub(crate) fn note_answer(&mut self, now: Instant, sent: Instant) {
        if self.answered.is_none_or(|newest| sent > newest) {
            self.answered = Some(sent);
            self.rtt = Some(now.since(sent));
        }
    }

    /// Versions in which to send a datagram to the node, newest first. That is only the newest one that it has in
    /// common with `ours`; or all of `ours` while its versions are uncertain, or after it answered nothing for
    /// `timeout`: it may have been restarted with an older program.
    pub(crate) fn versions(
        &self,
        now: Instant,
        timeout: Duration,
        ours: Versions,
    ) -> Rev<RangeInclusive<u8>> {
        let speaks = self.speaks.filter(|_| !self.is_suspect(now, timeout));
        let common = speaks.and_then(|theirs| ours.newest_common(theirs));
        let (oldest, newest) =
            common.map_or((ours.oldest, ours.newest), |version| (version, version));
        (oldest..=newest).rev()
    }

    /// Id of the node's voter store; `None` before anything was heard from it.
    pub(crate) fn voter(&self) -> Option<VoterId> {
        self.identity.map(|known| known.voter)
    }

    /// Send time of the newest beacon that the node answered.
    pub(crate) fn answered(&self) -> Option<Instant> {
        self.answered
    }

    /// Whether the node has answered within `window`, but from an older copy, see [`Freshness::OldCopy`].
    pub(crate) fn runs_from_old_copy(&self, now: Instant, window: Duration) -> bool {
        self.from_copy.is_some_and(|at| now < at.plus(window))
    }

    /// The disk faults that the node has reported within `window`. It sends no report while there are none.
    pub(crate) fn health(&self, now: Instant, window: Duration) -> Option<&Health> {
        let (at, health) = self.health_report.as_ref()?;
        (now < at.plus(window)).then_some(health)
    }

    /// Round-trip time of the newest answer.
    pub(crate) fn rtt(&self) -> Option<Duration> {
        self.rtt
    }

    /// When the node becomes suspect unless it answers: `timeout` after the send time of its newest answered
    /// beacon, or after this process began if it never answered one.
    pub(crate) fn suspect_at(&self, timeout: Duration) -> Instant {
        self.answered.unwrap_or(self.started).plus(timeout)
    }

    /// Whether `timeout` has passed since the newest answered beacon was sent, see [`Self::suspect_at`].
    pub(crate) fn is_suspect(&self, now: Instant, timeout: Duration) -> bool {
        now >= self.suspect_at(timeout)
    }

    /// Whether the node answered a beacon sent less than `window` ago.
    pub(crate) fn is_seen(&self, now: Instant, window: Duration) -> bool {
        self.answered.is_some() && !self.is_suspect(now, window)
    }

    /// Whether nothing at all arrived from the node for `timeout`, not even one-way.
    pub(crate) fn is_silent(&self, now: Instant, timeout: Duration) -> bool {
        now >= self.heard().unwrap_or(self.started).plus(timeout)
    }

    /// When a datagram of the node's present life last arrived, even if the link works in one direction only.
    pub(crate) fn heard(&self) -> Option<Instant> {
        self.heard_on.iter().flatten().copied().max()
    }

    /// Bit n is set if path n delivered a datagram less than `window` ago.
    pub(crate) fn paths_up(&self, now: Instant, window: Duration) -> u8 {
        self.heard_on.iter().rev().fold(0, |bits, heard| {
            bits << 1 | u8::from(heard.is_some_and(|at| now < at.plus(window)))
        })
    }

    /// Bit n is set if path n has delivered datagrams before, but none within `window` before the newest one of any
    /// path. Paths are compared with each other, not with the clock: so none of them looks silent because the node is
    /// dead, or because this host was too busy to listen.
    pub(crate) fn paths_silent(&self, window: Duration) -> u8 {
        let Some(newest) = self.heard() else { return 0 };
        self.heard_on.iter().rev().fold(0, |bits, heard| {
            bits << 1 | u8::from(heard.is_some_and(|at| newest >= at.plus(window)))
        })
    }
}

/// The newest sequence number, and which of the last 64 were heard. Tells duplicates from datagrams that merely
/// overtook each other.
#[derive(Clone, Copy, Debug, Default)]
struct SeqWindow {
    newest: Option<u64>,
    heard: u64,
}

impl SeqWindow {
    /// Notes `seq`. Returns whether it is heard for the first time and is not older than the window.
    fn note(&mut self, seq: u64) -> bool {
        let Some(newest) = self.newest else {
            self.newest = Some(seq);
            self.heard = 1;
            return true;
        };
        if seq > newest {
            let shift = u32::try_from(seq - newest).unwrap_or(u32::MAX);
            self.heard = self.heard.checked_shl(shift).unwrap_or(0) | 1;
            self.newest = Some(seq);
            return true;
        }
        let back = newest - seq;
        if back >= 64 || self.heard & (1 << back) != 0 {
            return false;
        }
        self.heard |= 1 << back;
        true
    }
}

#[cfg(test)]
mod tests {
    use replicator::types::NodeId;

    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::ZERO.plus(Duration::from_millis(millis))
    }

    fn header(incarnation: u32, seq: u64) -> Header {
        Header {
            version: Versions::OURS.newest,
            speaks: Versions::OURS,
            cluster: 1,
            from: NodeId::B,
            to: NodeId::A,
            boot_id: 3,
            voter: VoterId(2),
            incarnation,
            seq,
        }
    }

    #[test]
    fn a_double_by_the_other_path_is_old_but_keeps_that_path_up() {
        let mut peer = Peer::new(at(0));
        assert_eq!(
            peer.note_datagram(at(1), 0, &header(1, 5), None),
            Freshness::New
        );
        assert_eq!(
            peer.note_datagram(at(2), 1, &header(1, 5), None),
            Freshness::Stale
        );
        assert_eq!(peer.paths_up(at(3), Duration::from_millis(100)), 0b11);
        assert_eq!(
            peer.note_datagram(at(90), 1, &header(1, 4), None),
            Freshness::New
        );
        assert_eq!(peer.paths_up(at(110), Duration::from_millis(100)), 0b10);
    }

    /// Scenario: an attacker recorded the node when it had a newer program, and replays that all the time.
    #[test]
    fn only_an_answer_to_a_new_beacon_tells_what_it_speaks() {
        let mut peer = Peer::new(at(0));
        let timeout = Duration::from_millis(200);
        let range = |newest| Versions { oldest: 3, newest };
        let said = |seq, newest| Header {
            speaks: range(newest),
            ..header(1, seq)
        };
        let versions =
            |peer: &Peer, now| -> Vec<_> { peer.versions(at(now), timeout, range(4)).collect() };
        assert_eq!(versions(&peer, 0), [4, 3]);
        for (answers, newest, expected) in [
            (Some(at(10)), 4, &[4][..]),
            (None, 3, &[4, 3]),
            (Some(at(20)), 3, &[3]),
            (Some(at(10)), 4, &[4, 3]),
            (Some(at(20)), 3, &[4, 3]),
            (Some(at(30)), 3, &[3]),
            (None, 3, &[3]),
        ] {
            peer.note_datagram(at(40), 0, &said(1, newest), answers);
            if let Some(sent) = answers {
                peer.note_answer(at(40), sent);
            }
            assert_eq!(versions(&peer, 40), expected);
        }
        assert_eq!(versions(&peer, 230), [4, 3], "it is silent");
    }

    /// Scenario: the host has restarted, and gets datagrams that its peer sent long before.
    #[test]
    fn only_what_follows_an_answer_is_known_to_be_recent() {
        let mut peer = Peer::new(at(0));
        for (seq, answers, is_recent) in [
            (3, None, false),
            (20, Some(at(1)), true),
            (4, None, false),
            (21, None, true),
        ] {
            let header = header(1, seq);
            peer.note_datagram(at(2), 0, &header, answers);
            assert_eq!(peer.is_recent(&header), is_recent, "{seq}");
        }
    }

    #[test]
    fn a_path_is_silent_only_beside_one_that_is_not() {
        let mut peer = Peer::new(at(0));
        let window = Duration::from_millis(200);
        for (seq, path) in [(1, 0), (2, 1)] {
            peer.note_datagram(at(0), path, &header(1, seq), None);
        }
        peer.note_datagram(at(199), 1, &header(1, 3), None);
        assert_eq!(peer.paths_silent(window), 0);
        peer.note_datagram(at(200), 1, &header(1, 4), None);
        assert_eq!(peer.paths_silent(window), 0b01, "the third was never heard");
        peer.note_datagram(at(201), 0, &header(1, 5), None);
        assert_eq!(peer.paths_silent(window), 0);
    }

    #[test]
    fn a_restart_begins_a_new_life_and_the_old_one_is_not_heard_again() {
        let mut peer = Peer::new(at(0));
        assert_eq!(
            peer.note_datagram(at(1), 0, &header(1, 50), None),
            Freshness::New
        );
        assert_eq!(
            peer.note_datagram(at(2), 0, &header(2, 1), None),
            Freshness::Restarted
        );
        assert_eq!(
            peer.note_datagram(at(3), 0, &header(1, 51), None),
            Freshness::Stale
        );
        assert_eq!(
            peer.note_datagram(at(3), 0, &header(2, 2), None),
            Freshness::New
        );
    }

    #[test]
    fn a_replaced_store_is_another_voter_whatever_its_number() {
        let mut peer = Peer::new(at(0));
        assert_eq!(
            peer.note_datagram(at(1), 0, &header(7, 50), None),
            Freshness::New
        );
        let replaced = Header {
            voter: VoterId(0x99),
            ..header(1, 1)
        };
        assert_eq!(
            peer.note_datagram(at(2), 0, &replaced, None),
            Freshness::Restarted
        );
        assert_eq!(peer.voter(), Some(VoterId(0x99)));
    }

    /// Scenario: a node was reinstalled several times and is now off. Replaying datagrams of its earlier voter stores
    /// must not make a replay of its last datagrams count as new.
    #[test]
    fn a_recording_of_a_replaced_store_makes_nothing_new() {
        let mut peer = Peer::new(at(0));
        let of = |voter, seq| Header {
            voter: VoterId(voter),
            ..header(9, seq)
        };
        for voter in 1..=4 {
            let said = peer.note_datagram(at(1), 0, &of(voter, 1), None);
            assert!(matches!(said, Freshness::New | Freshness::Restarted));
        }
        peer.note_answer(at(9), at(8));
        for _ in 0..2 {
            for voter in 1..=3 {
                let again = peer.note_datagram(at(20), 0, &of(voter, 99), Some(at(8)));
                assert_eq!(again, Freshness::Retired);
            }
            let again = peer.note_datagram(at(20), 0, &of(4, 1), Some(at(8)));
            assert_eq!(again, Freshness::Stale);
        }
        assert_eq!(peer.voter(), Some(VoterId(4)));
    }

    /// Scenario: a receiver that was just restarted takes a replayed recording for a new voter store of the node. This
    /// does not lock out the real one, and from its next answer on the recording counts as old.
    #[test]
    fn a_living_voter_that_a_recording_retired_comes_back_by_its_answer() {
        let mut peer = Peer::new(at(0));
        let living = |seq| header(9, seq);
        let recorded = |seq| Header {
            voter: VoterId(1),
            ..header(9, seq)
        };
        peer.note_datagram(at(1), 0, &living(1), None);
        peer.note_answer(at(9), at(8));
        let first = peer.note_datagram(at(10), 0, &recorded(5), None);
        assert_eq!(first, Freshness::Restarted);
        let silent = peer.note_datagram(at(11), 0, &living(2), None);
        assert_eq!(silent, Freshness::Retired);
        let answer = peer.note_datagram(at(12), 0, &living(3), Some(at(11)));
        assert_eq!(answer, Freshness::Restarted);
        let second = peer.note_datagram(at(13), 0, &recorded(6), None);
        assert_eq!(second, Freshness::Retired);
        assert_eq!(
            peer.note_datagram(at(14), 0, &living(4), None),
            Freshness::New
        );
    }

    /// Scenario: the arbitrator's machine was put back to a snapshot with its memory. Its process goes on as it was,
    /// and counts its datagrams from a number that it had passed.
    #[test]
    fn an_answer_from_an_older_copy_is_neither_news_nor_a_recording() {
        let mut peer = Peer::new(at(0));
        let window = Duration::from_millis(200);
        let mut hear = |now, seq, sent| {
            let freshness = peer.note_datagram(at(now), 0, &header(1, seq), Some(at(sent)));
            if freshness == Freshness::New {
                peer.note_answer(at(now), at(sent));
            }
            (freshness, peer.runs_from_old_copy(at(now), window))
        };
        assert_eq!(hear(11, 500, 10), (Freshness::New, false));
        assert_eq!(hear(12, 500, 10), (Freshness::Stale, false));
        let copy = |first| Freshness::OldCopy { first };
        assert_eq!(hear(21, 100, 20), (copy(true), true));
        assert_eq!(hear(31, 101, 30), (copy(false), true));
        assert_eq!(hear(231, 500, 10), (Freshness::Stale, false));
        assert_eq!(hear(241, 102, 240), (copy(false), true));
        assert_eq!(hear(251, 501, 250), (Freshness::New, false));
    }

    #[test]
    fn hearing_without_being_answered_does_not_clear_suspicion() {
        let mut peer = Peer::new(at(0));
        let timeout = Duration::from_millis(200);
        for seq in 0..10 {
            peer.note_datagram(at(seq * 50), 0, &header(1, seq), None);
        }
        assert!(peer.is_suspect(at(450), timeout));
        peer.note_answer(at(451), at(440));
        assert!(!peer.is_suspect(at(451), timeout));
        assert_eq!(peer.suspect_at(timeout), at(640));
        assert_eq!(peer.rtt(), Some(Duration::from_millis(11)));
    }

    #[test]
    fn a_window_accepts_each_number_once() {
        let mut window = SeqWindow::default();
        for seq in [10, 12, 11, 80, 17, 1_000] {
            assert!(window.note(seq), "{seq}");
            assert!(!window.note(seq), "{seq}");
        }
        assert!(!window.note(900));
    }
}
