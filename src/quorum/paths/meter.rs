//! Measures packet loss on all network paths to one other node: schedules *probes*, UDP datagrams that the node echoes,
//! and decides which of them were lost. The daemon sends the probes and feeds the echoes back. Each path's `History`
//! turns the results into a *grade* (good, recovering or bad), by which replication chooses its path.
//!
//! Probes leave in *rounds*: a small and a large one on each path, since an MTU mismatch drops only large packets. No
//! timeout makes a probe lost, because all paths to a dead or busy node would then look defective. A probe is lost only
//! once the node has echoed another probe of the same round or of a later one.

use core::time::Duration;
use std::collections::VecDeque;

use replicator::types::{Instant, NodeId};

use super::history::History;
use super::{Grade, Probe, Quality, WINDOW};

/// Least times between rounds. Each is a little less than a multiple of the heartbeat interval, so that probes can use
/// the heartbeats' wake-ups.
const PEER_INTERVAL: Duration = Duration::from_millis(350);
const ARBITRATOR_INTERVAL: Duration = Duration::from_millis(1350);
/// Least time between rounds after a loss: more probes confirm or refute a defect sooner.
const SUSPECT_INTERVAL: Duration = Duration::from_millis(150);
/// The loss that makes a path bad, in percent. Replication over TCP suffers at far less loss than the arbitrator's
/// votes.
const PEER_LOSS_PERCENT: u32 = 1;
const ARBITRATOR_LOSS_PERCENT: u32 = 4;
/// An echo is lost if it comes this long after the first one of its round. The kernel keeps packets through a short
/// loss of the carrier, and delivers them late.
const LATE_ECHO_AFTER: Duration = Duration::from_millis(500);
/// A path gets large probes only for this many rounds after an echo. Large probes to a dead host would wait for ARP,
/// and fill the socket's buffer, which the failover votes need, too.
const LARGE_WITHIN_ROUNDS: u8 = 3;
/// Most rounds that await their echoes. Of a long silence, the first and the last rounds are kept.
const ROUNDS_MAX: usize = 32;

/// The probes of all paths to one node.
#[derive(Debug)]
pub struct Meter {
    interval: Duration,
    due: Instant,
    /// [`Probe::epoch`] of the newest echo. It changes when the other node was not listening, as during a restart.
    epoch: Option<u64>,
    /// Whether the other node has reported enough traffic to fill a queue, in its newest echo.
    is_other_busy: bool,
    rounds: VecDeque<Round>,
    paths: Vec<Path>,
}

/// The probes that were sent at one time.
#[derive(Debug)]
struct Round {
    sent: Instant,
    first_echo: Option<Instant>,
    probes: Vec<Outstanding>,
}

/// One probe of a round. `round_trip` is `None` unless its echo has arrived in time.
#[derive(Debug)]
struct Outstanding {
    path: usize,
    len: u16,
    round_trip: Option<Duration>,
}

#[derive(Debug)]
struct Path {
    history: History,
    /// Rounds begun since the last echo on this path; `u8::MAX` before the first echo.
    rounds_since_echo: u8,
    /// The longest datagram that the other node can echo on this path without fragmentation.
    len_max: u16,
    /// The other node's grade, and when it arrived.
    remote_grade: (Grade, Instant),
}

impl Meter {
    /// For `node`, which has `count` addresses.
    pub fn new(node: NodeId, count: usize) -> Self {
        let (interval, percent) = match node.is_data() {
            true => (PEER_INTERVAL, PEER_LOSS_PERCENT),
            false => (ARBITRATOR_INTERVAL, ARBITRATOR_LOSS_PERCENT),
        };
        let path = |_| Path {
            history: History::new(percent),
            rounds_since_echo: u8::MAX,
            len_max: 0,
            remote_grade: (Grade::Good, Instant::ZERO),
        };
        Self {
            interval,
            due: Instant::ZERO,
            epoch: None,
            is_other_busy: false,
            rounds: VecDeque::new(),
            paths: (0..count).map(path).collect(),
        }
    }

    /// Whether it is time for [`Self::begin_round`].
    pub fn is_due(&self, now: Instant) -> bool {
        now >= self.due
    }

    /// Returns the path and length of each probe to send now. `len_max` gives the longest datagram of a path.
    /// `is_quiet` tells whether this host is known to have too little traffic to fill a queue.
    pub fn begin_round(
        &mut self,
        now: Instant,
        len_max: impl Fn(usize) -> u16,
        is_quiet: impl FnMut() -> bool,
    ) -> Vec<(usize, u16)> {
        self.settle(now, is_quiet);
        let is_suspect = self.paths.iter().any(|path| path.history.is_suspect(now));
        self.due = now.plus(if is_suspect {
            SUSPECT_INTERVAL
        } else {
            self.interval
        });
        let mut probes = Vec::new();
        for (index, path) in self.paths.iter_mut().enumerate() {
            probes.push((index, Probe::SMALL_LEN));
            let len = len_max(index).min(path.len_max);
            if path.rounds_since_echo < LARGE_WITHIN_ROUNDS && len > Probe::SMALL_LEN {
                probes.push((index, len));
            }
            path.rounds_since_echo = path.rounds_since_echo.saturating_add(1);
        }
        if self.rounds.len() == ROUNDS_MAX {
            self.rounds.remove(ROUNDS_MAX / 2);
        }
        let outstanding = |&(path, len): &(usize, u16)| Outstanding {
            path,
            len,
            round_trip: None,
        };
        self.rounds.push_back(Round {
            sent: now,
            first_echo: None,
            probes: probes.iter().map(outstanding).collect(),
        });
        probes
    }

    /// Returns whether the echo was awaited. A duplicate or a replay changes nothing.
    pub fn note_echo(&mut self, now: Instant, echo: &Probe) -> bool {
        let index = usize::from(echo.path);
        let Some(round) = self.rounds.iter_mut().find(|round| round.sent == echo.sent) else {
            return false;
        };
        // Find the probe that this echo answers, unless it has been answered before.
        let awaited = (index, echo.len, None);
        let mut probes = round.probes.iter_mut();
        let Some(probe) = probes.find(|probe| (probe.path, probe.len, probe.round_trip) == awaited)
        else {
            return false;
        };
        if now.since(*round.first_echo.get_or_insert(now)) < LATE_ECHO_AFTER {
            probe.round_trip = Some(now.since(echo.sent));
        }
        let path = &mut self.paths[index];
        (path.rounds_since_echo, path.len_max) = (0, echo.len_max);
        path.remote_grade = (echo.grade, now);
        self.is_other_busy = echo.is_busy;
        if self.epoch.replace(echo.epoch) != Some(echo.epoch) {
            self.forget_pending_probes();
        }
        true
    }

    /// Forgets the probes that await their echoes, since one of the nodes was not listening.
    pub fn forget_pending_probes(&mut self) {
        self.rounds.clear();
        self.paths
            .iter_mut()
            .for_each(|path| path.history.restart());
    }

    /// The grade by this host's own probes.
    pub fn own_grade(&self, path: usize, now: Instant) -> Grade {
        self.paths
            .get(path)
            .map_or(Grade::Good, |path| path.history.grade(now))
    }

    /// The result for each path. Its grade is the worse of this host's and the one that the other node has recently
    /// reported.
    pub fn qualities(&self, now: Instant) -> Vec<Quality> {
        let quality = |path: &Path| {
            let (mut quality, (grade, heard)) = (path.history.quality(now), path.remote_grade);
            if now.since(heard) < WINDOW {
                quality.grade = quality.grade.max(grade);
            }
            quality
        };
        self.paths.iter().map(quality).collect()
    }

    /// Hands the rounds that can get no further echo to the histories.
    fn settle(&mut self, now: Instant, mut is_quiet: impl FnMut() -> bool) {
        let is_over = |round: &Round| {
            round
                .first_echo
                .is_some_and(|at| now.since(at) >= LATE_ECHO_AFTER)
        };
        let count = self
            .rounds
            .iter()
            .rposition(is_over)
            .map_or(0, |last| last + 1);
        let mut is_quiet = || !self.is_other_busy && is_quiet();
        for round in self.rounds.drain(..count) {
            for probe in round.probes {
                let (history, is_large) = (
                    &mut self.paths[probe.path].history,
                    probe.len > Probe::SMALL_LEN,
                );
                match probe.round_trip {
                    Some(round_trip) => {
                        history.note_echo(round.sent, is_large, round_trip, &mut is_quiet)
                    }
                    None => history.note_loss(round.sent, is_large),
                }
            }
        }
    }
}
