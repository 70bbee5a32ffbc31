//! Chooses when to connect to the peer for replication, and over which network path.
//!
//! Replication uses the first path that works, in the order of the configuration: the backplane (the direct link
//! between the hosts), then the LAN. For example, if the backplane starts to drop large packets, the session stalls and
//! moves to the LAN. The backplane is then probed with exponential backoff, and the session fails back once a probe
//! succeeds.
//!
//! A path is blamed for a failure only if another path then works at once. Otherwise the peer was down or slow. A probe
//! must show that the path carries a large packet, because each change of path starts a new session: guests see a short
//! stall, or a long one if the path does not work.
//!
//! A path that merely loses packets ends no session. Its [`Grade`] moves the data to a better path, and keeps them there
//! until it has worked for some minutes.
//!
//! Only the dialling node chooses. The listening node keeps the same state, to report why a path is unused. *Beacons*
//! are the heartbeats that the nodes send on every path. This module does no I/O, and knows paths only by their index;
//! the daemon and the simulator both run it.

use core::time::Duration;

use replicator::types::{Instant, PathFault};

use crate::paths::Grade;

/// First and longest pause after all paths have failed.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Timeout for a TCP connect. The peer's kernel answers, so this does not depend on the load of its daemon.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Replaces [`CONNECT_TIMEOUT`] while guests may be waiting and there is another path to try. It is shorter than the
/// time after which the controller continues without the peer.
const SHORT_CONNECT_TIMEOUT: Duration = Duration::from_millis(400);
/// A path is blamed for a failed session if another path is up within this time.
const BLAME_WINDOW: Duration = Duration::from_millis(1500);
/// Shortest time after which a path is probed again. It doubles with each session that fails there.
const BACKOFF_MIN: Duration = Duration::from_millis(2500);
/// Longest backoff. A session that lasts this long resets the backoff of its path.
const BACKOFF_MAX: Duration = Duration::from_secs(640);
/// After this time the use of a fallback path is reported, even if this node does not know why the preferred path is
/// unused.
const DETOUR_REPORTED_AFTER: Duration = Duration::from_secs(30);
/// Most paths that are tracked; a node has two.
const PATHS_MAX: usize = 8;

/// The next action, with the index of its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// Make a connection for a session.
    Connect(usize),
    /// Test whether a large packet gets through, without disturbing the current session.
    Probe(usize),
}

impl Attempt {
    /// Number of the path.
    pub fn path(self) -> usize {
        let (Self::Connect(path) | Self::Probe(path)) = self;
        path
    }
}

/// The paths to the peer in order of preference, and what is known of each.
#[derive(Clone, Debug)]
pub struct Dialer {
    paths: Vec<Path>,
    /// Path and start of the present connection.
    connected: Option<(usize, Instant)>,
    /// The last connection, if its path may have caused its end.
    suspect: Option<Suspect>,
    /// The next pause before a reconnect. It doubles each time.
    pause: Duration,
    /// Earliest time of the next attempt while there is no connection.
    not_before: Instant,
}

/// What is known of one network path.
#[derive(Clone, Copy, Debug)]
struct Path {
    /// No beacons arrive by this path, but they do by another one.
    silent: bool,
    grade: Grade,
    /// It has failed since the last connection or pause.
    tried: bool,
    /// A probe has just got through, so the session may move to this path.
    probed: bool,
    /// Why the path was last found not to work; `None` if it has not been blamed, or has recovered.
    fault: Option<PathFault>,
    /// When it was last used, found faulty, or heard again.
    since: Instant,
    /// Time from `since` to the next probe.
    backoff: Duration,
}

/// A path whose session has just failed. It is blamed only if another path connects within [`BLAME_WINDOW`].
#[derive(Clone, Copy, Debug)]
struct Suspect {
    path: usize,
    fault: PathFault,
    at: Instant,
}

impl Dialer {
    /// For a peer that is reached by `count` paths.
    pub fn new(count: usize, now: Instant) -> Self {
        let path = Path {
            silent: false,
            grade: Grade::Good,
            tried: false,
            probed: false,
            fault: None,
            since: now,
            backoff: BACKOFF_MIN,
        };
        Self {
            paths: vec![path; count.min(PATHS_MAX)],
            connected: None,
            suspect: None,
            pause: PAUSE_MIN,
            not_before: now,
        }
    }

    /// The path of the present connection.
    pub fn path(&self) -> Option<usize> {
        self.connected.map(|(path, _)| path)
    }

    /// The next attempt and its time; `None` while connected by the best path that is not silent.
    pub fn next_attempt(&self) -> Option<(Instant, Attempt)> {
        let paths = self.paths.iter().enumerate();
        let Some(current) = self.path() else {
            // Prefer untried paths, then those with beacons, a good grade and no fault. Ties go by configured order.
            let (best, _) = paths.min_by_key(|(_, path)| {
                (path.tried, path.silent, path.grade, path.fault.is_some())
            })?;
            return Some((self.not_before, Attempt::Connect(best)));
        };
        let grade = self
            .paths
            .get(current)
            .map_or(Grade::Good, |path| path.grade);
        // The order counts only among good paths: a move between two bad ones gains nothing.
        let better = paths.filter(|(index, path)| {
            !path.silent && (path.grade < grade || path.grade == Grade::Good && *index < current)
        });
        let attempts = better.map(|(index, path)| match path.probed {
            true => (path.since, Attempt::Connect(index)),
            false => (path.since.plus(path.backoff), Attempt::Probe(index)),
        });
        attempts.min_by_key(|(at, _)| *at)
    }

    /// How long the next attempt may wait for its TCP connection.
    pub fn connect_timeout(&self) -> Duration {
        let untried = self.paths.iter().filter(|path| !path.tried).count();
        match self.connected.is_none() && untried > 1 {
            true => SHORT_CONNECT_TIMEOUT,
            false => CONNECT_TIMEOUT,
        }
    }

    /// Why replication does not use path `index`, if that is preferred to the present path.
    pub fn fault(&self, index: usize, now: Instant) -> Option<PathFault> {
        let (_, since) = self.connected.filter(|(current, _)| index < *current)?;
        let path = self.paths.get(index).filter(|path| !path.silent)?;
        let lasts = now.since(path.since.max(since)) >= DETOUR_REPORTED_AFTER;
        match path.grade {
            // `Unused` reports a lasting detour without a known cause. A recovering path is avoided on purpose, which
            // is no fault.
            Grade::Good => path.fault.or(lasts.then_some(PathFault::Unused)),
            Grade::Bad => path.fault,
            Grade::Recovering => None,
        }
    }

    /// An attempt by path `index` has failed. Without a connection the next path is tried at once, and after all have
    /// failed there is a pause.
    pub fn note_failure(&mut self, index: usize, fault: PathFault, now: Instant) {
        let Some(path) = self.paths.get_mut(index) else {
            return;
        };
        (path.probed, path.since) = (false, now);
        if self.connected.is_some() {
            // Another path carries the data, so the peer is there.
            path.fault = Some(fault);
            return;
        }
        path.tried = true;
        self.not_before = now;
        if self.paths.iter().all(|path| path.tried) {
            self.begin_round();
            self.pause_from(now);
        }
    }

    /// The peer has answered by path `index` that it takes no connection now. Another path would get the same answer.
    pub fn note_refusal(&mut self, index: usize, now: Instant) {
        if let Some(path) = self.paths.get_mut(index) {
            path.since = now;
        }
        self.begin_round();
        self.pause_from(now);
    }

    /// A probe has got through by path `index`.
    pub fn note_probed(&mut self, index: usize) {
        if let Some(path) = self.paths.get_mut(index) {
            path.probed = true;
        }
    }

    /// A connection is established by path `index`; it replaces any other.
    pub fn note_up(&mut self, index: usize, now: Instant) {
        let suspect = self
            .suspect
            .filter(|suspect| now.since(suspect.at) <= BLAME_WINDOW);
        if let Some(suspect) = suspect.filter(|suspect| suspect.path != index)
            && let Some(path) = self.paths.get_mut(suspect.path)
        {
            path.fault = Some(suspect.fault);
            path.backoff = (path.backoff * 2).min(BACKOFF_MAX);
        }
        if let Some(path) = self.paths.get_mut(index) {
            path.fault = None;
        }
        self.connected = Some((index, now));
        self.begin_round();
    }

    /// The connection has ended; with a `fault`, its path may be the cause, and another one is tried first.
    pub fn note_lost(&mut self, fault: Option<PathFault>, now: Instant) {
        let Some((index, since)) = self.connected.take() else {
            return;
        };
        let lasted = now.since(since);
        if lasted >= PAUSE_MAX {
            self.pause = PAUSE_MIN;
        }
        self.pause_from(now);
        let has_other = self.paths.len() > 1;
        let Some(path) = self.paths.get_mut(index) else {
            return;
        };
        path.since = now;
        if lasted >= BACKOFF_MAX {
            path.backoff = BACKOFF_MIN;
        }
        path.tried = fault.is_some() && has_other;
        self.suspect = fault.map(|fault| Suspect {
            path: index,
            fault,
            at: now,
        });
    }

    /// Notes a new view, the voters' record of who is Primary and in sync. Either side may close the connection because
    /// of it, even repeatedly, and that is no failure. So the peer is dialled again soon, even if the view lists it as
    /// outdated.
    pub fn note_view(&mut self, now: Instant) {
        self.pause = PAUSE_MIN;
        self.not_before = self.not_before.min(now.plus(PAUSE_MIN));
    }

    /// Notes on which paths beacons arrive. Bit n of `silent` is set if none arrive on path n, while some do on
    /// another.
    pub fn note_heard(&mut self, silent: u8, now: Instant) {
        for (index, path) in self.paths.iter_mut().enumerate() {
            let is_silent = silent >> index & 1 == 1;
            if path.silent && !is_silent {
                (path.fault, path.probed, path.since) = (None, false, now);
            }
            path.silent = is_silent;
        }
    }

    /// Makes all paths eligible for a new attempt, and forgets the suspected path.
    fn begin_round(&mut self) {
        self.suspect = None;
        for path in &mut self.paths {
            (path.tried, path.probed) = (false, false);
        }
    }

    fn pause_from(&mut self, now: Instant) {
        self.not_before = now.plus(self.pause);
        self.pause = (self.pause * 2).min(PAUSE_MAX);
    }
}

/// Tells `dialer` the grade of each path.
pub fn note_grades(dialer: &mut Dialer, grades: &[Grade], now: Instant) {
    for (path, grade) in dialer.paths.iter_mut().zip(grades) {
        if *grade < path.grade {
            // The path has improved. Its earlier packet loss explains the sessions that failed there, and the time for
            // which it counts as recovering replaces their backoff.
            (path.fault, path.probed, path.since, path.backoff) = (None, false, now, BACKOFF_MIN);
        }
        path.grade = *grade;
    }
}

/// Whether the present connection uses a path that loses packets.
pub fn is_on_bad_path(dialer: &Dialer) -> bool {
    let path = dialer.path().and_then(|index| dialer.paths.get(index));
    path.is_some_and(|path| path.grade == Grade::Bad)
}

#[cfg(test)]
mod tests {
    use super::Attempt::{Connect, Probe};
    use super::PathFault::{LargePacketsLost, NoConnection, Stalled, Unused};
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::ZERO.plus(Duration::from_secs(seconds))
    }

    fn next(dialer: &Dialer) -> Attempt {
        dialer.next_attempt().unwrap().1
    }

    /// Two paths; the session on the first one has stalled at second 100, and the second one has taken over.
    fn on_a_detour() -> Dialer {
        let mut dialer = Dialer::new(2, at(0));
        dialer.note_up(0, at(0));
        dialer.note_lost(Some(Stalled), at(100));
        assert_eq!(next(&dialer), Connect(1));
        dialer.note_up(1, at(100));
        dialer
    }

    #[test]
    fn all_paths_are_tried_in_their_order_and_after_a_pause_again() {
        let mut dialer = Dialer::new(3, at(0));
        for now in [at(1), at(2)] {
            for index in 0..3 {
                assert_eq!(next(&dialer), Connect(index));
                assert_eq!(dialer.connect_timeout() == CONNECT_TIMEOUT, index == 2);
                dialer.note_failure(index, NoConnection, now);
                assert_eq!(dialer.next_attempt().unwrap().0 > now, index == 2);
            }
        }
    }

    #[test]
    fn data_leave_a_bad_path_and_return_only_when_it_is_good() {
        let mut dialer = Dialer::new(2, at(0));
        dialer.note_up(0, at(0));
        note_grades(&mut dialer, &[Grade::Bad, Grade::Good], at(10));
        assert!(is_on_bad_path(&dialer) && next(&dialer) == Probe(1));
        dialer.note_probed(1);
        assert_eq!(next(&dialer), Connect(1));
        dialer.note_up(1, at(10));
        note_grades(&mut dialer, &[Grade::Recovering, Grade::Good], at(70));
        assert_eq!(
            (dialer.next_attempt(), dialer.fault(0, at(150))),
            (None, None)
        );
        dialer.note_lost(None, at(150));
        assert_eq!(next(&dialer), Connect(1));
        dialer.note_up(1, at(150));
        note_grades(&mut dialer, &[Grade::Good; 2], at(190));
        assert_eq!((next(&dialer), dialer.fault(0, at(190))), (Probe(0), None));
    }

    #[test]
    fn a_bad_path_is_used_if_no_other_is_better() {
        let mut dialer = on_a_detour();
        note_grades(&mut dialer, &[Grade::Bad; 2], at(110));
        assert_eq!(dialer.next_attempt(), None);
        note_grades(&mut dialer, &[Grade::Bad, Grade::Good], at(300));
        dialer.note_heard(0b10, at(300));
        dialer.note_lost(Some(Stalled), at(300));
        assert_eq!(next(&dialer), Connect(0));
        dialer.note_up(0, at(300));
        assert_eq!(dialer.next_attempt(), None);
    }

    #[test]
    fn a_silent_path_is_tried_last() {
        let mut dialer = Dialer::new(2, at(0));
        dialer.note_heard(0b01, at(1));
        assert_eq!(next(&dialer), Connect(1));
        dialer.note_failure(1, NoConnection, at(1));
        assert_eq!(next(&dialer), Connect(0));
    }

    #[test]
    fn a_peer_that_is_not_ready_or_closes_a_session_causes_no_detour() {
        let mut dialer = Dialer::new(2, at(0));
        dialer.note_refusal(0, at(0));
        assert_eq!(next(&dialer), Connect(0));
        dialer.note_up(0, at(1));
        dialer.note_lost(None, at(4));
        assert_eq!(next(&dialer), Connect(0));
    }

    #[test]
    fn a_path_that_loses_large_packets_is_probed_and_never_used() {
        let mut dialer = on_a_detour();
        assert_eq!(dialer.fault(0, at(100)), Some(Stalled));
        for now in [105, 110, 115] {
            assert_eq!(dialer.next_attempt(), Some((at(now), Probe(0))));
            dialer.note_failure(0, LargePacketsLost, at(now));
            assert_eq!(dialer.fault(0, at(now)), Some(LargePacketsLost));
        }
        // A change of roles makes a new session.
        dialer.note_lost(None, at(131));
        assert_eq!(next(&dialer), Connect(1));
    }

    #[test]
    fn data_return_after_a_probe_and_later_each_time_the_path_fails_again() {
        let mut dialer = on_a_detour();
        let mut now = 100;
        for backoff in [5, 10, 20, 40, 80, 160, 320, 640, 640] {
            now += backoff;
            assert_eq!(dialer.next_attempt(), Some((at(now), Probe(0))));
            dialer.note_probed(0);
            assert_eq!(next(&dialer), Connect(0));
            dialer.note_up(0, at(now));
            assert_eq!(dialer.next_attempt(), None);
            dialer.note_lost(Some(Stalled), at(now));
            dialer.note_up(1, at(now));
        }
        dialer.note_up(0, at(now));
        dialer.note_lost(Some(Stalled), at(now + 640));
        dialer.note_up(1, at(now + 640));
        assert_eq!(dialer.next_attempt(), Some((at(now + 645), Probe(0))));
    }

    #[test]
    fn a_silent_path_is_probed_only_after_it_is_heard_again() {
        let mut dialer = on_a_detour();
        dialer.note_heard(0b01, at(100));
        assert_eq!(dialer.next_attempt(), None);
        dialer.note_heard(0, at(200));
        assert_eq!(dialer.next_attempt(), Some((at(205), Probe(0))));
        assert_eq!(dialer.fault(0, at(200)), None, "the silence explained it");
    }

    #[test]
    fn no_path_is_blamed_for_a_peer_that_was_away_or_slow() {
        for was_away in [true, false] {
            let mut dialer = Dialer::new(2, at(0));
            dialer.note_up(0, at(0));
            dialer.note_lost(Some(Stalled), at(100));
            if was_away {
                dialer.note_failure(1, NoConnection, at(100));
                dialer.note_failure(0, NoConnection, at(100));
            }
            dialer.note_up(1, at(if was_away { 101 } else { 102 }));
            assert_eq!(dialer.fault(0, at(102)), None);
            assert_eq!(
                dialer.next_attempt(),
                Some((at(100).plus(BACKOFF_MIN), Probe(0)))
            );
        }
    }

    #[test]
    fn a_lasting_detour_is_reported_even_without_a_known_cause() {
        let mut listener = Dialer::new(2, at(0));
        listener.note_up(1, at(0));
        assert_eq!(listener.fault(0, at(29)), None);
        assert_eq!(listener.fault(0, at(30)), Some(Unused));
        assert_eq!(listener.fault(1, at(30)), None);
    }

    #[test]
    fn a_connection_that_ends_for_a_view_is_made_again_at_once() {
        let mut now = at(60);
        let mut dialer = Dialer::new(1, now);
        for _ in 0..10 {
            dialer.note_view(now);
            for _ in 0..2 {
                dialer.note_up(0, now);
                dialer.note_lost(None, now);
                let (next, _) = dialer.next_attempt().unwrap();
                assert!(next <= now.plus(PAUSE_MIN * 2));
                now = next;
            }
        }
    }
}
