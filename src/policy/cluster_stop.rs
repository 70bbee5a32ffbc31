//! One host's state in a *cluster stop*: an orderly shutdown of all workloads (guests and services) on both hosts,
//! within a deadline.
//!
//! For example, a UPS reports a power failure and both hosts must be off in two minutes. If one host simply stopped,
//! the other would take its guests over. So the hosts first agree that a stop is under way, then shut the workloads
//! down in reverse start order, kill those that remain shortly before the deadline, and only then *park* their
//! resources, that is, stop serving them. A host that stays on resumes after `resume_after`.
//!
//! There is no coordinator. Each host merges the other's [`StopReport`], so the command may be given on both at once;
//! an *epoch* number tells one stop from the next. Nothing is stored, so a daemon starts without a stop, and joins one
//! that is under way on its peer. If the peer has already completed a stop, there are two cases. A daemon that has
//! started since the stop began, as after a boot, makes the peer end it. A daemon that was running all along was merely
//! cut off, and joins late.
//!
//! The phases are `Running` (no stop), `Stopping` (workloads shut down), `Idle` (they are off, and the host takes
//! nothing over) and `Stopped` (complete).

use core::time::Duration;

use replicator::types::Instant;
use twinblk_api::{StopBeginning, StopPhase, StopReport};

/// Bounds of the time before the deadline that is reserved for killing workloads and for the last flushes.
const RESERVE_MIN: Duration = Duration::from_secs(2);
const RESERVE_MAX: Duration = Duration::from_secs(15);

/// One host's part in the newest cluster stop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterStop {
    /// Identifies the stop. A later stop has a higher epoch.
    epoch: u64,
    phase: StopPhase,
    began: Instant,
    deadline: Instant,
    phase_since: Instant,
    resume_after: Duration,
    /// The host shuts down, so only an operator ends the stop.
    is_host_shutting_down: bool,
}

impl ClusterStop {
    /// How far this host has got.
    pub fn phase(&self) -> StopPhase {
        self.phase
    }

    /// Whether a stop is in effect, under way or complete.
    pub fn is_on(&self) -> bool {
        self.phase != StopPhase::Running
    }

    /// Whether a stop has begun, and is not complete on this host yet.
    pub fn is_under_way(&self) -> bool {
        is_under_way(self.phase)
    }

    /// When the stop has to be complete.
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// How long a host that stays on remains stopped.
    pub fn resume_after(&self) -> Duration {
        self.resume_after
    }

    /// Starts a stop on an operator's command, to be complete `within` this time. Of concurrent commands, the earliest
    /// deadline counts.
    pub fn begin(
        &mut self,
        now: Instant,
        unix_millis: u64,
        within: Duration,
        resume_after: Duration,
    ) {
        if !self.is_under_way() {
            // The wall clock keeps epochs rising across restarts of the daemon, which stores none.
            self.epoch = self.epoch.saturating_add(1).max(unix_millis);
        }
        self.join(now, within, resume_after);
    }

    /// Enters a stop. If one is already under way, the earlier deadline and the longer `resume_after` apply.
    fn join(&mut self, now: Instant, within: Duration, resume_after: Duration) {
        if self.is_under_way() {
            self.deadline = self.deadline.min(now.plus(within));
            self.resume_after = self.resume_after.max(resume_after);
        } else {
            (self.began, self.deadline) = (now, now.plus(within));
            (self.phase, self.resume_after) = (StopPhase::Stopping, resume_after);
        }
    }

    /// Ends the stop, so that the host resumes normal operation.
    pub fn end(&mut self) {
        (self.phase, self.is_host_shutting_down) = (StopPhase::Running, false);
    }

    /// Notes that the operating system is shutting down. A stop in effect then no longer ends by itself.
    pub fn note_host_shutdown(&mut self) {
        self.is_host_shutting_down = self.is_on();
    }

    /// Moves on to `phase`, which the caller has derived from the snapshot `seen`, unless another stop has begun since.
    /// Also ends a complete stop after `resume_after`.
    pub fn advance(&mut self, now: Instant, seen: &Self, phase: StopPhase) {
        if self.is_on() && self.began == seen.began && phase > self.phase {
            (self.phase, self.phase_since) = (phase, now);
        } else if self.phase == StopPhase::Stopped
            && !self.is_host_shutting_down
            && now.since(self.phase_since) >= self.resume_after
        {
            self.end();
        }
    }

    /// Merges the peer's report: joins a stop that is under way there or that this daemon has missed, or ends this one
    /// if the peer has ended it. This daemon has run for `uptime`.
    pub fn merge(&mut self, now: Instant, uptime: Duration, theirs: &StopReport) {
        let is_new = theirs.epoch > self.epoch;
        // The peer has completed a stop that began while this daemon was running, so this host was cut off from it.
        let missed = theirs.began.filter(|began| {
            is_new
                && theirs.phase == StopPhase::Stopped
                && !self.is_on()
                && uptime > Duration::from_millis(began.ago_ms)
        });
        if is_under_way(theirs.phase) && (is_new || self.is_under_way()) {
            let [within, resume_after] =
                [theirs.within_ms, theirs.resume_after_ms].map(Duration::from_millis);
            self.join(now, within, resume_after);
        } else if let Some(began) = missed {
            let [within, resume_after] =
                [began.within_ms, theirs.resume_after_ms].map(Duration::from_millis);
            self.join(now, within, resume_after);
        } else if self.phase_of(theirs) == Some(StopPhase::Running) && !self.is_host_shutting_down {
            // The peer knows of this stop or a later one, and runs normally: it has ended the stop, or has booted
            // since.
            self.end();
        }
        self.epoch = self.epoch.max(theirs.epoch);
    }

    /// The peer's phase; `None` if it does not know of this stop.
    pub fn phase_of(&self, theirs: &StopReport) -> Option<StopPhase> {
        (theirs.epoch >= self.epoch).then_some(theirs.phase)
    }

    /// This host's state, for the peer to [merge](Self::merge).
    pub fn report(&self, now: Instant) -> StopReport {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let mut report = StopReport::default();
        (report.epoch, report.phase) = (self.epoch, self.phase);
        // Round up. Otherwise each exchange of reports would make the deadline earlier.
        report.within_ms = millis(self.deadline.since(now)).saturating_add(1);
        report.resume_after_ms = millis(self.resume_after);
        // Without `began` the peer does not join late. If it joined just before this host resumes, it would only reboot
        // its guests.
        let resumes_soon = self.phase == StopPhase::Stopped
            && !self.is_host_shutting_down
            && now.since(self.phase_since) + self.deadline.since(self.began) >= self.resume_after;
        report.began = (self.is_on() && !resumes_soon).then(|| StopBeginning {
            ago_ms: millis(now.since(self.began)),
            within_ms: millis(self.deadline.since(self.began)),
        });
        report
    }

    /// Whether this host may stop serving its resources. A reachable peer must know of the stop, so that it does not
    /// take over. Until [`Self::kill_at`] it must also have stopped its workloads, which might use a volume through
    /// this host.
    pub fn may_park(&self, now: Instant, is_peer_seen: bool, theirs: &StopReport) -> bool {
        match self.phase_of(theirs) {
            _ if !is_peer_seen => true,
            None | Some(StopPhase::Running) => false,
            Some(StopPhase::Stopping) => now >= self.kill_at(),
            Some(_) => true,
        }
    }

    /// When the workloads that still run are killed.
    pub fn kill_at(&self) -> Instant {
        let whole = self.deadline.since(self.began);
        let reserve = (whole / 4).clamp(RESERVE_MIN, RESERVE_MAX).min(whole / 2);
        self.began.plus(whole.saturating_sub(reserve))
    }

    /// The lowest rank that is due to shut down by now; `None` if no workload runs. `workloads` has each one's rank in
    /// the start order, and whether it runs on either host.
    ///
    /// A rank waits for the higher ones to stop, but with a timeout: every rank gets at least half of the time until
    /// [`Self::kill_at`].
    pub fn due_rank<R: Ord + Copy>(&self, now: Instant, workloads: &[(R, bool)]) -> Option<R> {
        let mut ranks: Vec<R> = workloads.iter().map(|workload| workload.0).collect();
        ranks.sort_unstable();
        ranks.dedup();
        let intervals = u32::try_from(ranks.len().saturating_sub(1)).unwrap_or(u32::MAX);
        let interval = self.kill_at().since(self.began) / 2 / intervals.max(1);
        let timed = ranks.into_iter().rev().zip(0_u32..);
        // From the highest rank down, one more rank becomes due after each `interval`.
        let (by_time, _) = timed
            .take_while(|(_, place)| now.since(self.began) >= interval * *place)
            .last()?;
        let highest = workloads
            .iter()
            .filter(|workload| workload.1)
            .map(|workload| workload.0)
            .max()?;
        Some(by_time.min(highest))
    }
}

fn is_under_way(phase: StopPhase) -> bool {
    matches!(phase, StopPhase::Stopping | StopPhase::Idle)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn at(seconds: u32) -> Instant {
        Instant::ZERO.plus(SECOND * seconds)
    }

    fn begun(unix_millis: u64, seconds: u32) -> ClusterStop {
        let mut stop = ClusterStop::default();
        stop.begin(at(0), unix_millis, SECOND * seconds, SECOND * 600);
        stop
    }

    fn stopped() -> ClusterStop {
        let mut stop = begun(7, 60);
        stop.advance(at(10), &begun(7, 60), StopPhase::Stopped);
        stop
    }

    fn exchanged(mut one: ClusterStop, mut other: ClusterStop) -> [ClusterStop; 2] {
        other.merge(at(11), SECOND, &one.report(at(11)));
        one.merge(at(11), SECOND, &other.report(at(11)));
        [one, other]
    }

    #[test]
    fn a_host_that_was_cut_off_joins_a_complete_stop_with_all_of_its_time() {
        let (mut one, mut other, uptime) = (stopped(), ClusterStop::default(), SECOND * 900);
        other.merge(at(100), uptime, &one.report(at(100)));
        one.merge(at(100), uptime, &other.report(at(100)));
        assert_eq!(one.phase(), StopPhase::Stopped);
        assert_eq!(
            (other.phase(), other.deadline()),
            (StopPhase::Stopping, at(160))
        );

        other.end();
        other.merge(at(101), uptime, &one.report(at(101)));
        assert!(!other.is_on(), "it joins each stop once");

        let mut late = ClusterStop::default();
        late.merge(at(560), uptime, &stopped().report(at(560)));
        assert!(!late.is_on(), "the stop ends before its guests are off");
    }

    #[test]
    fn two_commands_at_once_are_one_stop_with_the_earlier_deadline() {
        for clock in [6, 7, 8] {
            let [one, other] = exchanged(begun(7, 60), begun(clock, 30));
            assert_eq!(
                one.phase_of(&other.report(at(11))),
                Some(StopPhase::Stopping)
            );
            assert_eq!(
                other.phase_of(&one.report(at(11))),
                Some(StopPhase::Stopping)
            );
            assert!(one.deadline() < at(31) && other.deadline() == at(30));
        }
    }

    #[test]
    fn a_new_daemon_joins_a_stop_under_way_and_ends_a_complete_one() {
        let mut shuts_down = stopped();
        shuts_down.note_host_shutdown();
        for (stop, wanted) in [
            (begun(7, 60), [true, true]),
            (stopped(), [false, false]),
            (shuts_down, [true, false]),
        ] {
            assert_eq!(
                exchanged(stop, ClusterStop::default()).map(|host| host.is_on()),
                wanted
            );
        }
    }

    #[test]
    fn a_stop_that_one_host_has_ended_does_not_come_back() {
        let mut ended = begun(7, 60);
        ended.end();
        assert_eq!(
            exchanged(begun(7, 60), ended).map(|host| host.is_on()),
            [false; 2]
        );
        assert_eq!(
            exchanged(begun(8, 60), ended).map(|host| host.is_on()),
            [true; 2]
        );
    }

    #[test]
    fn a_host_that_stays_on_resumes() {
        for (now, is_on) in [(609, true), (610, false)] {
            let mut stop = stopped();
            stop.advance(at(now), &stopped(), StopPhase::Stopped);
            assert_eq!(stop.is_on(), is_on);
        }
    }

    #[test]
    fn nothing_is_parked_beside_a_peer_that_would_take_it_over() {
        let (stop, unaware) = (begun(7, 60), StopReport::default());
        assert!(!stop.may_park(at(99), true, &unaware));
        assert!(stop.may_park(at(0), false, &unaware));
        assert!(stop.may_park(at(0), true, &stopped().report(at(0))));
    }

    #[test]
    fn a_workload_that_hangs_leaves_the_earlier_ones_half_of_the_time() {
        let stop = begun(7, 135);
        assert_eq!(stop.kill_at(), at(120));
        let all = [(1, true), (2, true), (3, true)];
        assert_eq!(
            [0, 29, 30, 60].map(|now| stop.due_rank(at(now), &all)),
            [3, 3, 2, 1].map(Some)
        );
        assert_eq!(
            stop.due_rank(at(1), &[(1, true), (2, true), (3, false)]),
            Some(2)
        );
    }
}
