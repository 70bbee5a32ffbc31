//! Judges the link to the peer by the data that get through, across sessions (promise 10).
//!
//! A link can pass beacons, handshakes and pings, and still be useless: a switch drops large frames, a firewall resets
//! each connection at its first write, a congested path carries a trickle. Each new session then looks healthy and
//! gives guests a new reason to wait. Three rules end that:
//!
//! * A session whose pings are stuck behind data that barely move is ended like a silent one.
//! * Finding such a trickle takes up to twice the timeout. What guests have waited beyond the timeout is therefore
//!   taken off the time that the next session has to make the peer equal.
//! * After sessions have failed one after the other, the Primary delays its next greeting. The controller then removes
//!   the peer as it does a dead one, and guests pay for another attempt only now and then.
//!
//! A *session* is one replication connection, which each side opens with a *greeting*. *Beacons* are the heartbeat
//! datagrams of the quorum *controller*, which can remove the peer from the in-sync replicas so that guests go on
//! without it. After a reconnect, guests wait while a short resync *makes the peer equal*.

use core::time::Duration;

use crate::engine::Engine;
use crate::types::{BLOCK_LEN, BlockRange, Instant};

/// Least rate of a link on which data queue up, in bytes a second. It is below what the largest frame needs to arrive
/// within the default timeout.
const RATE_MIN: u64 = 128 << 10;
/// A session that has delivered this many bytes shows that the link works.
const PROOF_BYTES: u64 = 256 << 10;
/// Sessions must keep failing for this long before the link is blamed: a few quick resets must not cause the peer's
/// removal and a resync.
const STALLED_AFTER: Duration = Duration::from_secs(2);
/// Failures further apart than this are unrelated.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(120);
/// First delay of a greeting: longer than any timing profile waits for a session before it removes the peer.
const BACKOFF_MIN: Duration = Duration::from_secs(5);
/// Longest delay, and so the longest time until a repaired link is used again.
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// Least time that a new session has to make the peer equal. With no time at all, the engine would not report
/// `PeerLost` again, and the controller, which forgets that report at each new session, would never remove the peer.
const EQUALISE_MIN: Duration = Duration::from_millis(100);

/// What the present session and the last ones have shown of the link.
#[derive(Clone, Debug, Default)]
pub(crate) struct LinkHealth {
    /// Bytes known to have crossed the link in the present session.
    delivered: u64,
    /// The value of `delivered` when the last ping was sent.
    delivered_at_ping: u64,
    /// The quickest answer of the present session: about what the link takes when nothing queues on it.
    least_rtt: Option<Duration>,
    /// The running measurement of throughput, while pings are unanswered or late.
    window: Option<Window>,
    failures: Option<Failures>,
}

/// A measurement of throughput. It begins with a ping, and ends when a ping is answered promptly.
#[derive(Clone, Copy, Debug)]
struct Window {
    since: Instant,
    /// [`LinkHealth::delivered`] at that time.
    delivered: u64,
    /// Set at the first late pong: the time until which the next pong still counts as prompt. The link is not judged
    /// before.
    grace: Option<Instant>,
}

/// Consecutive sessions that the link ended while data were waiting.
#[derive(Clone, Copy, Debug)]
struct Failures {
    first: Instant,
    last: Instant,
    /// Zero until the link counts as stalled.
    backoff: Duration,
    /// Random id of the peer's process in the last of these sessions.
    incarnation: u128,
    /// How much longer than the timeout a guest had waited when that session ended.
    overdue: Duration,
}

impl LinkHealth {
    pub(super) fn begin_session(&mut self) {
        (self.delivered, self.least_rtt, self.window) = (0, None, None);
        self.delivered_at_ping = 0;
    }

    pub(super) fn note_delivered(&mut self, range: BlockRange) {
        let bytes = range.count().0.saturating_mul(BLOCK_LEN);
        self.delivered = self.delivered.saturating_add(bytes);
    }

    /// Whether the present session has delivered enough to show that the link works.
    pub(super) fn has_delivered(&self) -> bool {
        self.delivered >= PROOF_BYTES
    }

    /// A ping or a write was answered after `rtt`, not counting the peer's disk.
    pub(super) fn note_round_trip(&mut self, rtt: Duration) {
        self.least_rtt = Some(self.least_rtt.map_or(rtt, |least| least.min(rtt)));
    }

    pub(super) fn least_round_trip(&self) -> Duration {
        self.least_rtt.unwrap_or_default()
    }

    pub(super) fn note_ping(&mut self, now: Instant) {
        self.delivered_at_ping = self.delivered;
        self.window.get_or_insert(Window {
            since: now,
            delivered: self.delivered,
            grace: None,
        });
    }

    /// Notes that a ping was answered after `rtt`. `guests_wait` is how long the oldest write has waited, or `None` if
    /// guests do not wait for the link. Returns whether the pong was late while guests wait. The caller must then ping
    /// again, to distinguish a peer that paused once from a link on which every ping is late.
    pub(super) fn note_pong(
        &mut self,
        now: Instant,
        rtt: Duration,
        timeout: Duration,
        guests_wait: Option<Duration>,
    ) -> bool {
        let least = self.least_round_trip();
        let late_after = least + timeout / 3;
        // Overlapping writes cross the link a few at a time, so a ping behind them waits much less than they do. A
        // slightly delayed ping therefore counts as late if guests have waited long, and data were delivered meanwhile.
        // If none were, the writes wait for a disk and not for the link.
        let has_queued = self.delivered > self.delivered_at_ping && rtt >= least + timeout / 30;
        let is_late = guests_wait
            .is_some_and(|waited| rtt >= late_after || (has_queued && waited >= late_after));
        self.note_round_trip(rtt);
        self.window.take_if(|_| !is_late);
        if let Some(window) = &mut self.window {
            window.grace.get_or_insert(now.plus(late_after));
        }
        self.window.is_some()
    }

    /// When [`Self::judge_rate`] has something to judge.
    pub(super) fn rate_due_at(&self, timeout: Duration) -> Option<Instant> {
        let Window { since, grace, .. } = self.window?;
        Some(since.plus(timeout).max(grace.unwrap_or(since)))
    }

    /// Returns whether the link is too slow: no ping was answered promptly for `timeout`, and less than [`RATE_MIN`]
    /// got through. A link that is only busy is measured for another `timeout`.
    pub(super) fn judge_rate(&mut self, now: Instant, timeout: Duration) -> bool {
        let is_due = self.rate_due_at(timeout).is_some_and(|at| at <= now);
        let Some(window) = self.window.take_if(|_| is_due) else {
            return false;
        };
        self.note_ping(now);
        let expected = u128::from(RATE_MIN) * now.since(window.since).as_millis() / 1000;
        u128::from(self.delivered - window.delivered) < expected
    }

    /// The link has ended a session with the peer's process `incarnation` while data were waiting. A guest had
    /// waited `overdue` beyond the timeout.
    pub(super) fn note_failure(&mut self, now: Instant, incarnation: u128, overdue: Duration) {
        let earlier = self.recent_failures(now);
        let first = earlier.map_or(now, |it| it.first);
        let backoff = earlier
            .filter(|_| now.since(first) >= STALLED_AFTER)
            .map_or(Duration::ZERO, |it| {
                (it.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX)
            });
        self.failures = Some(Failures {
            first,
            last: now,
            backoff,
            incarnation,
            overdue,
        });
    }

    fn recent_failures(&self, now: Instant) -> Option<Failures> {
        self.failures
            .filter(|it| now.since(it.last) < FORGOTTEN_AFTER)
    }

    /// How long guests wait for a resync that begins `now` to make the peer equal.
    pub(super) fn equalise_time(&self, now: Instant) -> Duration {
        let overdue = self.recent_failures(now).map(|it| it.overdue);
        let left = Engine::EQUALISE_TIME.saturating_sub(overdue.unwrap_or_default());
        left.max(EQUALISE_MIN)
    }

    /// Forgets the failures if the peer's process has restarted since: its crash explains them better than the link
    /// does.
    pub(super) fn note_incarnation(&mut self, incarnation: u128) {
        self.failures.take_if(|it| it.incarnation != incarnation);
    }

    pub(super) fn forget_failures(&mut self) {
        self.failures = None;
    }

    /// Whether sessions keep failing.
    pub(super) fn is_stalled(&self) -> bool {
        self.failures.is_some_and(|it| !it.backoff.is_zero())
    }

    /// When a stalled link may be tried again. If `guests_wait`, the peer could not be removed, and only a session
    /// helps them: then the delay does not grow.
    pub(super) fn retry_at(&self, guests_wait: bool) -> Option<Instant> {
        let failures = self.failures.filter(|_| self.is_stalled())?;
        Some(failures.last.plus(match guests_wait {
            true => BACKOFF_MIN,
            false => failures.backoff,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{BlockCount, BlockIndex};

    const TIMEOUT: Duration = Duration::from_secs(3);

    fn at(millis: u64) -> Instant {
        Instant::ZERO.plus(Duration::from_millis(millis))
    }

    /// Answers, at `millis`, a ping that was sent `rtt` before, and returns whether that was late.
    fn pong(link: &mut LinkHealth, millis: u64, rtt: u64) -> bool {
        link.note_ping(at(millis - rtt));
        let rtt = Duration::from_millis(rtt);
        link.note_pong(at(millis), rtt, TIMEOUT, Some(Duration::ZERO))
    }

    fn blocks(count: u64) -> BlockRange {
        BlockRange::new(BlockIndex(0), BlockCount(count))
    }

    #[test]
    fn a_busy_link_is_kept_and_a_trickle_is_not() {
        let mut link = LinkHealth::default();
        link.note_delivered(blocks(100_000));
        link.note_ping(at(0));
        assert!(!link.judge_rate(at(2_999), TIMEOUT), "too early to say");
        link.note_delivered(blocks(96));
        assert!(!link.judge_rate(at(3_000), TIMEOUT), "128 KiB/s");
        assert_eq!(link.rate_due_at(TIMEOUT), Some(at(6_000)));
        link.note_delivered(blocks(95));
        assert!(link.judge_rate(at(6_000), TIMEOUT));
    }

    #[test]
    fn a_link_that_answers_pings_is_not_blamed_for_a_slow_disk() {
        let mut link = LinkHealth::default();
        assert!(!pong(&mut link, 1, 1));
        assert!(!link.judge_rate(at(60_000), TIMEOUT));
    }

    #[test]
    fn a_trickle_that_answers_each_ping_just_in_time_is_still_a_trickle() {
        let mut link = LinkHealth::default();
        link.note_round_trip(Duration::from_millis(1));
        assert!(pong(&mut link, 1_400, 1_400) && pong(&mut link, 2_800, 1_400));
        assert!(link.judge_rate(at(3_000), TIMEOUT));
    }

    #[test]
    fn a_trickle_with_a_short_queue_is_found_once_writes_wait_for_long() {
        for (what, rtt, arrived, waited, is_trickle) in [
            ("a trickle", 200, 1, 1_100, true),
            ("nobody waits for long", 200, 1, 900, false),
            ("a slow disk", 50, 1, 9_000, false),
            ("a stalled disk, and a crowded link", 200, 0, 9_000, false),
        ] {
            let mut link = LinkHealth::default();
            link.note_round_trip(Duration::from_millis(1));
            let [took, waited] = [rtt, waited].map(Duration::from_millis);
            for nr in 0..3_000 / rtt {
                link.note_ping(at(nr * rtt));
                link.note_delivered(blocks(arrived));
                link.note_pong(at(nr * rtt + rtt), took, TIMEOUT, Some(waited));
            }
            assert_eq!(link.judge_rate(at(3_000), TIMEOUT), is_trickle, "{what}");
        }
    }

    #[test]
    fn a_long_link_is_no_trickle() {
        let mut link = LinkHealth::default();
        link.note_round_trip(Duration::from_millis(1_200));
        assert!(!pong(&mut link, 1_400, 1_400));
        assert!(!link.judge_rate(at(3_000), TIMEOUT));
    }

    #[test]
    fn a_peer_that_has_paused_once_can_answer_the_next_ping() {
        let mut link = LinkHealth::default();
        assert!(pong(&mut link, 2_999, 2_999));
        assert!(!link.judge_rate(at(3_000), TIMEOUT));
        assert_eq!(link.rate_due_at(TIMEOUT), Some(at(3_999)));
        assert!(!pong(&mut link, 3_001, 2));
        assert_eq!(link.rate_due_at(TIMEOUT), None);
    }

    #[test]
    fn a_few_quick_resets_delay_nothing() {
        let mut link = LinkHealth::default();
        for millis in [0, 100, 1_999] {
            link.note_failure(at(millis), 1, Duration::ZERO);
            assert_eq!(link.retry_at(true), None);
        }
        link.note_failure(at(2_000), 1, Duration::ZERO);
        assert_eq!(link.retry_at(true), Some(at(7_000)));
    }

    #[test]
    fn the_delay_grows_to_its_limit_unless_guests_wait() {
        let mut link = LinkHealth::default();
        link.note_failure(at(0), 1, Duration::ZERO);
        let mut now = 3_000;
        for backoff in [5_000, 10_000, 20_000, 30_000, 30_000] {
            link.note_failure(at(now), 1, Duration::ZERO);
            assert_eq!(link.retry_at(false), Some(at(now + backoff)));
            assert_eq!(link.retry_at(true), Some(at(now + 5_000)));
            now += backoff + 3_000;
        }
        link.note_failure(at(now + 120_000), 1, Duration::ZERO);
        assert!(!link.is_stalled(), "an unrelated failure");
    }

    #[test]
    fn a_restarted_peer_is_greeted_at_once() {
        let mut link = LinkHealth::default();
        link.note_failure(at(0), 1, Duration::ZERO);
        link.note_failure(at(3_000), 1, Duration::ZERO);
        link.note_incarnation(1);
        assert!(link.is_stalled());
        link.note_incarnation(2);
        assert_eq!(link.retry_at(false), None);
    }

    #[test]
    fn what_guests_have_waited_beyond_the_timeout_is_taken_off_the_next_resync() {
        for (overdue, begins, left) in [
            (0, 50, 3_000),
            (1_200, 50, 1_800),
            (9_000, 50, 100),
            (9_000, 120_000, 3_000),
        ] {
            let mut link = LinkHealth::default();
            link.note_failure(at(0), 1, Duration::from_millis(overdue));
            assert_eq!(link.equalise_time(at(begins)), Duration::from_millis(left));
            link.forget_failures();
            assert_eq!(link.equalise_time(at(begins)), Engine::EQUALISE_TIME);
        }
    }
}
