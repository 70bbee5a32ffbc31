//! Limits how far the peer may lag behind the Primary under the asynchronous protocol A, and applies the configured
//! congestion policy beyond that limit.
//!
//! Guests are answered before the peer has their writes, so a slow link or disk shows as a lag. Beyond its limits
//! guests wait for the peer, or it is *left behind*: the controller is asked for a view without it, and guests go on
//! meanwhile as far as memory allows. From then on their writes are only marked. The session stays, with nothing to
//! do (DRBD's Ahead and Behind); after a pause a new one begins, and the marked blocks are copied as after any
//! absence. A peer that falls behind again while it catches up, or soon after, is left for longer.
//!
//! Under any protocol, a peer that catches up is left behind if guests wait for it and its disk does nothing: the
//! view does without it, so they need not wait. A peer that is only slow sets the pace; otherwise it would never
//! catch up.
//!
//! The *terms* ([`AheadTerms`]) are the configured limits of the lag, in bytes and in age, and the policy beyond them.
//! A *view* is the numbered, majority-agreed record of which node is Primary and which replicas are in sync. The
//! *controller* negotiates views with the other nodes. A *mark* is a dirty bit in the bitmap. A *session* is one
//! replication connection to the peer; it begins with a *hello* from each side. The *gate* is the check, at admission
//! and before each reply, that this node may serve. A Primary is *strict* while the peer may be listed as in sync: it
//! then needs the peer's acknowledgements, and a *lease*, the peer's promise not to take over before a given time.

use core::time::Duration;
use std::collections::VecDeque;

use super::PeerLink;
use super::session::Phase;
use super::write_log::WriteLog;
use crate::engine::request::pending_write::{Leg, WriteTotals};
use crate::engine::role::authority::Authority;
use crate::engine::{Action, CloseReason, Engine, EngineConfig, Event, Outbox};
use crate::types::slab::Key;
use crate::types::time::earliest;
use crate::types::{AheadTerms, CongestionPolicy, Instant, ReplicationProtocol, SessionId};

/// How far the peer is behind, and what is done about it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Congestion {
    /// Number of late writes: acknowledged to guests, but not completed by the peer.
    late_writes: usize,
    /// Since when there have been `MANY` late writes or more.
    many_since: Option<Instant>,
    /// Writes that are answered once the peer is less far behind.
    waiting: VecDeque<Key>,
    /// When the age of the oldest late write is checked next: it cannot be too old before.
    age_check_at: Instant,
    /// Whether the oldest late write was too old at the last check.
    is_old: bool,
    /// Two byte counts since `is_old` became true: what the peer has completed, and what was acknowledged to guests.
    /// The second may be at most half of the first, so that the lag shrinks.
    bytes_since_too_old: [u64; 2],
    /// The session in which the controller was asked to remove the peer for its lag.
    leaving: Option<SessionId>,
    /// When the peer was left behind; `None` while it is not.
    since: Option<Instant>,
    /// The maximum length of the present or the last *pause*, the time for which the peer is left behind before its
    /// resync begins.
    pause: Duration,
    /// Guests go at the peer's pace until it has nearly everything, because it is about to take over.
    hurried: bool,
    /// When the last pause ended.
    ended: Option<Instant>,
}

impl Congestion {
    /// Shortest time for which a slow peer is left behind: longer than a burst of writes.
    const PAUSE_MIN: Duration = Duration::from_secs(5);
    /// Longest time for which a slow peer is left behind.
    const PAUSE_MAX: Duration = Duration::from_secs(300);
    /// This many late writes leave hardly any room for more. Small writes reach this count long before they reach the
    /// byte limit of the terms.
    const MANY: usize = Engine::WRITES_MAX / 8 * 7;
    /// How old a write may be that only this disk has, while guests are slowed down for a takeover.
    const HURRIED_AGE: Duration = Duration::from_millis(250);
    /// `MANY` late writes for less than this are only a burst.
    const BURST: Duration = Duration::from_millis(100);
    /// How long guests wait for a peer that the view does without and whose disk does nothing: longer than most
    /// flushes take beside a resync.
    const TIMEOUT: Duration = Duration::from_secs(2);

    /// Begins a pause. It is twice as long as the last one if that ended less than ten times its length ago.
    fn begin(&mut self, now: Instant) {
        let is_relapse = self.ended.is_some_and(|at| now < at.plus(self.pause * 10));
        self.pause = match is_relapse {
            true => (self.pause * 2).min(Self::PAUSE_MAX),
            false => Self::PAUSE_MIN,
        };
        self.since = Some(now);
    }

    /// When the pause ends. That is earlier if guests have not written for `PAUSE_MIN`: the link is free then.
    fn until(&self, last_write: Instant) -> Option<Instant> {
        let since = self.since?;
        let rested = last_write.max(since).plus(Self::PAUSE_MIN);
        Some(since.plus(self.pause).min(rested))
    }

    /// Whether the age of unreplicated writes is limited now.
    fn bounds_age(&self, config: &EngineConfig) -> bool {
        config.protocol == ReplicationProtocol::A || self.hurried
    }

    /// How far guests may be ahead of the peer at present.
    fn ahead_terms(&self, config: &EngineConfig) -> AheadTerms {
        match self.hurried {
            true => AheadTerms {
                age: Congestion::HURRIED_AGE.min(config.ahead.age),
                beyond: CongestionPolicy::Block,
                ..config.ahead
            },
            false => config.ahead,
        }
    }

    /// Turns the preparation for a handover on or off. While `hurried`, guests are slowed down (also under protocol B)
    /// but not stopped, until the peer has nearly everything. The final flush, during which guests are held, is then
    /// short.
    pub(crate) fn hurry(&mut self, config: &EngineConfig, hurried: bool) {
        self.hurried = hurried;
        self.is_old &= self.bounds_age(config);
        self.age_check_at = Instant::ZERO;
    }

    /// Whether one more write may be answered before the peer has it.
    pub(crate) fn may_answer_ahead(
        &self,
        config: &EngineConfig,
        write_log: &WriteLog,
        protocol: ReplicationProtocol,
    ) -> bool {
        let terms = self.ahead_terms(config);
        let bounded = protocol == ReplicationProtocol::A || self.hurried;
        let waits = bounded && terms.beyond == CongestionPolicy::Block;
        let [completed_bytes, acknowledged_bytes] = self.bytes_since_too_old;
        let is_age_acceptable = !self.is_old || 2 * acknowledged_bytes < completed_bytes;
        let within = !waits || (write_log.ahead_bytes() < terms.bytes && is_age_acceptable);
        within && write_log.ahead_bytes() < Engine::AHEAD_BYTES_MAX
    }

    /// Counts a write that was acknowledged to its guest before the peer has completed it.
    pub(crate) fn note_late(&mut self, now: Instant, bytes: u64) {
        self.late_writes += 1;
        if self.late_writes == Congestion::MANY {
            self.many_since = Some(now);
        }
        if self.is_old {
            self.bytes_since_too_old[1] += bytes;
        }
    }

    /// Discounts a late write: the peer has completed it, or never will in this session.
    pub(crate) fn note_caught_up(&mut self, bytes: u64) {
        self.late_writes -= 1;
        if self.late_writes < Congestion::MANY {
            self.many_since = None;
        }
        // Guests may go on at half the peer's pace. Holding them until no write is too old would stop them for as
        // long as a slow link needs.
        if self.is_old {
            self.bytes_since_too_old[0] += bytes;
        }
    }

    /// Queues a write that is ready to be answered early, if the lag is at its limit. It is answered when the lag
    /// shrinks.
    pub(crate) fn wait_for_lag(
        &mut self,
        config: &EngineConfig,
        write_log: &WriteLog,
        write: Key,
        protocol: ReplicationProtocol,
    ) {
        if !self.may_answer_ahead(config, write_log, protocol) {
            self.waiting.push_back(write);
        }
    }

    fn burst_until(&self) -> Option<Instant> {
        let since = self.many_since?;
        Some(since.plus(Congestion::BURST))
    }

    /// Whether there has been hardly any room for more writes for longer than a burst, so that guests go at the
    /// peer's pace.
    fn has_too_many_late_writes(&self, now: Instant) -> bool {
        self.burst_until().is_some_and(|at| now >= at)
    }

    /// Whether the peer should be removed for its lag, but is well within the terms again. Its removal may have had to
    /// wait for a majority.
    fn has_caught_up(
        &self,
        now: Instant,
        config: &EngineConfig,
        authority: &Authority,
        peer: &PeerLink,
        write_log: &WriteLog,
    ) -> bool {
        let session = peer.session_id();
        session.is_some()
            && self.leaving == session
            && authority.peer_in_sync()
            && write_log.ahead_bytes() <= self.ahead_terms(config).bytes / 2
            && !self.is_old
            && !self.has_too_many_late_writes(now)
    }

    /// Ends the pause: the peer shall catch up from now on.
    pub(crate) fn catch_up(&mut self, now: Instant) {
        if self.since.take().is_some() {
            self.ended = Some(now);
        }
    }

    /// The terms have changed: the age of the oldest late write is checked at once.
    fn recheck_age(&mut self) {
        self.age_check_at = Instant::ZERO;
    }

    /// Whether writes wait for the lag.
    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(crate) fn forget_waiting(&mut self) {
        self.waiting.clear();
    }

    pub(crate) fn check_invariants(&self, writes: &WriteTotals) {
        assert_eq!(self.late_writes, writes.answered_early);
        assert_eq!(self.many_since.is_some(), self.late_writes >= Self::MANY);
    }
}

impl Engine {
    pub(crate) fn set_ahead_terms(&mut self, terms: AheadTerms) {
        self.config.ahead = terms;
        self.congestion.recheck_age();
    }

    /// Answers writes that wait for the lag, in order, so that guests go at the peer's pace. If a write waited for
    /// its own acknowledgement instead, it would wait for everything under way, and the ones after it for nothing.
    fn pump_lagging(&mut self, out: &mut Outbox) {
        while let Some(key) = self.congestion.waiting.front().copied() {
            let write = self.guests.submitted(key);
            // Writes that the peer has completed meanwhile were answered already, and just leave the queue.
            let pending = write.filter(|submitted| submitted.peer == Leg::Pending);
            if pending.is_some_and(|it| {
                !self
                    .congestion
                    .may_answer_ahead(&self.config, &self.write_log, it.protocol)
            }) {
                return;
            }
            self.congestion.waiting.pop_front();
            if pending.is_some() {
                self.settle_write(key, out);
            }
        }
    }

    /// Whether FLUSH and FUA are answered once this disk has the data durably (`flush-sync = false`).
    pub(crate) fn flushes_here_only(&self) -> bool {
        !self.config.ahead.flush_sync && self.protocol_now() == ReplicationProtocol::A
    }

    /// Whether [`Self::pump_congestion`] has work after a plain read or write, for which it is otherwise skipped.
    pub(crate) fn lag_is_due(&self) -> bool {
        let old = self.congestion.is_old || self.now >= self.congestion.age_check_at;
        let lags = self.congestion.bounds_age(&self.config)
            && self.write_log.ahead_bytes() > 0
            && (old || self.falls_behind());
        lags || self.congestion.has_caught_up(
            self.now,
            &self.config,
            &self.authority,
            &self.peer,
            &self.write_log,
        ) || self.falls_behind_again()
    }

    /// Whether the peer, which the view lists as in sync, is further behind than it may be and should be removed.
    fn falls_behind(&self) -> bool {
        let terms = self.congestion.ahead_terms(&self.config);
        let session = self.peer.session_id();
        terms.beyond != CongestionPolicy::Block
            && self.congestion.leaving != session
            && self.protocol_now() == ReplicationProtocol::A
            && self.authority.peer_in_sync()
            && (self.write_log.ahead_bytes() >= terms.bytes
                || self.congestion.is_old
                || self.congestion.has_too_many_late_writes(self.now))
    }

    /// Runs after the engine's inputs: answers writes that the lag has held, tells the controller when the peer exceeds
    /// the terms or is within them again, and begins or ends a pause.
    pub(crate) fn pump_congestion(&mut self, out: &mut Outbox) {
        self.check_lag_age();
        self.pump_lagging(out);
        if self.write_log.ahead_bytes() > 0 && self.falls_behind() {
            self.congestion.leaving = self.peer.session_id();
            out.push(Action::Event(Event::PeerBehind));
        } else if self.congestion.has_caught_up(
            self.now,
            &self.config,
            &self.authority,
            &self.peer,
            &self.write_log,
        ) {
            crate::rare!("a peer catches up before it is removed");
            self.congestion.leaving = None;
            out.push(Action::Event(Event::PeerCaughtUp));
        }
        self.leave_behind_again(out);
        self.end_pause(out);
    }

    /// Checks the age of the oldest late write, but only when it may have become too old.
    fn check_lag_age(&mut self) {
        if !self.congestion.bounds_age(&self.config) {
            return;
        }
        if self.write_log.ahead_bytes() == 0 {
            self.congestion.is_old = false;
        } else if self.now >= self.congestion.age_check_at {
            let age = self.congestion.ahead_terms(&self.config).age;
            let due = self
                .guests
                .ahead_since(&self.write_log)
                .unwrap_or(self.now)
                .plus(age);
            let was_old = core::mem::replace(&mut self.congestion.is_old, self.now >= due);
            if !was_old {
                self.congestion.bytes_since_too_old = [0; 2];
            }
            // If it is too old already, check soon again whether the peer has caught up.
            self.congestion.age_check_at = due.max(self.now.plus(age / 32));
        }
    }

    /// Whether a peer that catches up under protocol A cannot keep pace with new writes.
    fn falls_behind_again(&self) -> bool {
        let catching_up = self
            .peer
            .session
            .as_ref()
            .is_some_and(|it| matches!(it.phase, Phase::SyncSource(_)));
        let behind = self.write_log.trailing_bytes() >= Self::TRAILING_BYTES_MAX / 2
            || self.congestion.has_too_many_late_writes(self.now);
        let under_a = self.config.protocol == ReplicationProtocol::A;
        catching_up && behind && under_a && !self.strict()
    }

    /// Leaves a peer behind that guests wait for while it catches up: it cannot keep pace with new writes, or its
    /// disk does nothing.
    fn leave_behind_again(&mut self, out: &mut Outbox) {
        if self.falls_behind_again() {
            self.leave_behind();
            if self.congestion.since.is_some() || !self.peer.connect_wanted {
                self.end_session(CloseReason::LeftBehind, out);
            }
        }
        if self
            .stalled_peer_deadline()
            .is_some_and(|until| self.now >= until)
        {
            self.congestion.begin(self.now);
            self.end_session(CloseReason::LeftBehind, out);
        }
    }

    /// Deadline for a peer that is not in sync, but holds guests up because its disk completes nothing. `None` if no
    /// guest waits. Guests may wait at the gate, for slots of the activity log that need the peer's flush, or for room
    /// for more zeroes.
    fn stalled_peer_deadline(&self) -> Option<Instant> {
        let session = self.peer.session.as_ref().filter(|it| it.is_replicating());
        let session = session.filter(|_| !self.strict() && self.awaits_peer_disk())?;
        let admitted = self.guests.blocked_since(self.quiesce.holds_guests());
        let waiting = earliest(self.throttle.busy_since(), admitted)?;
        // Count from the later of the two: a request that zeroes a whole disk may be hours older than the peer's stall.
        let since = waiting.max(session.disk_idle_since());
        Some(since.plus(Congestion::TIMEOUT))
    }

    /// The peer was removed from the view. If its lag was the reason, the policy decides whether it is left behind or
    /// disconnected.
    pub(crate) fn note_removed(&mut self) {
        let session = self.peer.session_id();
        if session.is_some() && self.congestion.leaving == session {
            self.leave_behind();
        }
    }

    fn leave_behind(&mut self) {
        match self.config.ahead.beyond {
            CongestionPolicy::Block => {}
            CongestionPolicy::PullAhead => self.congestion.begin(self.now),
            CongestionPolicy::Disconnect => self.peer.connect_wanted = false,
        }
    }

    /// Whether this Primary's hello tells the peer that its resync is postponed, because a pause is running.
    pub(super) fn leaves_behind(&self) -> bool {
        self.authority.is_active() && self.congestion.since.is_some()
    }

    /// Ends the pause when its time is up, and closes the idle session so that the next handshake starts the resync.
    fn end_pause(&mut self, out: &mut Outbox) {
        let until = self.congestion.until(self.write_log.last_write());
        if until.is_some_and(|until| self.now >= until) || !self.authority.is_active() {
            self.congestion.catch_up(self.now);
        }
        // This side's hello may have been sent before the pause was over, and answered after it.
        let over = self.authority.is_active() && self.congestion.since.is_none();
        if over && self.peer.is_left_behind() {
            self.end_session(CloseReason::LeftBehind, out);
        }
    }

    pub(crate) fn congestion_deadline(&self) -> Option<Instant> {
        let lags = self.write_log.ahead_bytes() > 0 && self.congestion.bounds_age(&self.config);
        let pause = self.congestion.until(self.write_log.last_write());
        let burst = self.congestion.burst_until().filter(|at| *at > self.now);
        let pause = earliest(pause, burst);
        earliest(
            earliest(pause, self.stalled_peer_deadline()),
            lags.then_some(self.congestion.age_check_at),
        )
    }
}
