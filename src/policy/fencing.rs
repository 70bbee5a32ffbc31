//! Decides whether a guest may start only after the other host was fenced, and when to run the fence agent
//! (docs/dev/design.md#fence-agents).
//!
//! Example: host A falls silent and B takes its resource over. Normally A kills its own guest when its lease expires,
//! and B starts the guest after a fixed delay ([`Fence::Bound`]). A site that does not rely on this configures the hook
//! `fence`, which might power A off by IPMI. The guest then *owes* a fence ([`Fence::Owed`]), and waits until the hook
//! has succeeded. If A answers again, it is asked about the guest instead. [`Fence::Proved`] means that the old guest
//! is known to have ended, so not even the delay applies.
//!
//! An *activation* is the moment at which this node begins to serve a resource as Primary. The *arbitrator* is the
//! third voter, and *beacons* are the nodes' heartbeats.
//!
//! Invariants:
//! - A guest that owes a fence is released only for one of these reasons: the hook `fence` has succeeded, an operator
//!   has confirmed the fence, the other node has said that the guest is not there, the guest runs here, or the hook was
//!   removed.
//! - At most one call of the hook runs at a time. None is started while the peer answers or the arbitrator may hear it.

use core::time::Duration;

use replicator::types::Instant;

use super::succession::Predecessor;
use crate::guests::Fence;
use twinblk_quorum::controller::Header;

/// For how long a report that the peer is dead also covers further takeovers. The takeovers after one failure follow
/// each other within moments. Later, the peer may have booted behind a broken link, and run guests again.
const REPORT_VALID_FOR: Duration = Duration::from_secs(30);

/// Time within which the arbitrator has noticed a dead peer too, and has been asked about it.
const ARBITRATOR_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause after an attempt. It doubles after each failure, up to `PAUSE_MAX`.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The two ways to find out that a guest does not run on the other host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// Run the hook `fence`.
    Hook,
    /// Ask the peer.
    Query,
}

/// The next action for the guests that owe a fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing for now.
    Wait,
    /// Do not fence, because the arbitrator may still hear the peer. The waiting guests report that reason.
    Spare,
    /// Make an attempt.
    Attempt(Method),
}

/// Who reports that the peer is dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Witness {
    /// An operator, by `confirm-fenced`.
    Operator,
    /// The hook `fence`. A fence agent may report success wrongly, so its report does not shorten the start delay.
    Hook,
}

/// What the arbitrator says about the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArbitratorReport {
    /// The cluster has no arbitrator.
    NoArbitrator,
    /// It has not answered.
    Unknown,
    /// It hears the peer.
    HearsPeer,
    /// It has lost the peer, too.
    LostPeer,
}

/// What this node knows of the peer now.
#[derive(Clone, Copy, Debug)]
pub struct Contact {
    /// Its beacons arrive.
    pub is_seen: bool,
    /// Time since the last one; `None` if this process has never heard it.
    pub silent_for: Option<Duration>,
    /// What the third voter says.
    pub arbitrator: ArbitratorReport,
}

/// One process of the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerProcess {
    boot_id: u128,
    incarnation: u32,
}

/// The retry state of one [`Method`]: one attempt at a time, with exponential backoff.
#[derive(Clone, Copy, Debug, Default)]
struct Attempts {
    is_running: bool,
    /// How many have failed in a row.
    failures: u32,
    not_before: Instant,
}

/// The fencing of one daemon process, for all its guests.
#[derive(Debug, Default)]
pub struct Fencing {
    /// Calls of the hook.
    calls: Attempts,
    /// Queries to the peer.
    queries: Attempts,
    /// Who has reported the peer dead, and when. A later datagram from the peer clears this.
    dead: Option<(Witness, Instant)>,
    /// Until when that report counts for further takeovers.
    valid_until: Instant,
    /// The process that was heard last.
    peer: Option<PeerProcess>,
}

impl Contact {
    /// Whether the peer was silent for the whole `time` that a call of the hook took. Otherwise the call's success does
    /// not count, since the peer may have started guests again in between.
    pub fn was_silent_for(self, time: Duration) -> bool {
        self.silent_for.is_none_or(|ago| ago >= time)
    }
}

impl PeerProcess {
    /// The process that sent a datagram.
    pub fn of(header: &Header) -> Self {
        Self {
            boot_id: header.boot_id,
            incarnation: header.incarnation,
        }
    }
}

impl Witness {
    /// Updates a guest's `fence` for this report: an operator ends every wait, the hook only the wait for a fence.
    pub fn release(self, fence: &mut Fence) {
        match self {
            Self::Operator => *fence = Fence::Proved,
            Self::Hook if fence.is_owed() => *fence = Fence::Bound,
            Self::Hook => {}
        }
    }
}

impl Attempts {
    fn is_due(self, now: Instant) -> bool {
        !self.is_running && now >= self.not_before
    }

    /// Ends an attempt, and sets the backoff. Even a success is followed by a pause: it may have released no guest.
    fn end(&mut self, now: Instant, has_failed: bool) {
        let failures = if has_failed { self.failures } else { 0 };
        let pause = PAUSE.saturating_mul(2_u32.saturating_pow(failures));
        *self = Self {
            is_running: false,
            failures: failures.saturating_add(has_failed.into()),
            not_before: now.plus(pause.min(PAUSE_MAX)),
        };
    }
}

impl Fencing {
    /// The fence state of a guest whose resource is activated now. `earlier` is its state in the previous activation by
    /// this process, if there was one.
    pub fn on_activation(
        &mut self,
        predecessor: Predecessor,
        earlier: Option<&Fence>,
        has_hook: bool,
        now: Instant,
    ) -> Fence {
        // The previous Primary has handed over (`Ended`), has not cooperated (`Silent`), or was this node. In the last
        // case the peer is in sync (`None`), or is outdated and may not have been heard since a takeover (`LeftOut`). A
        // fence that was owed in the previous activation is then still owed.
        let may_run_on_peer = match predecessor {
            Predecessor::Ended => return Fence::Proved,
            Predecessor::None => earlier.is_some_and(Fence::is_owed),
            // After a restart of the daemon the earlier state is unknown, so a fence is assumed to be owed.
            Predecessor::LeftOut => earlier.is_none_or(Fence::is_owed),
            Predecessor::Silent => true,
        };
        match self.witness(now) {
            Some(Witness::Operator) => Fence::Proved,
            None if may_run_on_peer && has_hook => {
                // The pause after failures of an earlier takeover does not count for this one.
                (self.calls.failures, self.calls.not_before) = (0, Instant::ZERO);
                Fence::Owed { failure: None }
            }
            Some(Witness::Hook) if may_run_on_peer => {
                // The hook has just fenced the peer, so this guest owes nothing. Extend that report, so that a long
                // series of takeovers does not reset the peer again while it boots.
                self.valid_until = now.plus(REPORT_VALID_FOR);
                Fence::Bound
            }
            Some(Witness::Hook) | None => Fence::Bound,
        }
    }

    /// What to do now, while guests wait.
    pub fn next(&self, contact: Contact, now: Instant) -> Step {
        let (method, attempts) = match contact.is_seen {
            true => (Method::Query, self.queries),
            false => (Method::Hook, self.calls),
        };
        // Every takeover waits briefly for the arbitrator's report, so that wait is not reported as a problem.
        let is_early = contact
            .silent_for
            .is_some_and(|silence| silence < ARBITRATOR_TIMEOUT);
        match contact.arbitrator {
            _ if !attempts.is_due(now) => Step::Wait,
            _ if method == Method::Query => Step::Attempt(method),
            ArbitratorReport::NoArbitrator | ArbitratorReport::LostPeer => Step::Attempt(method),
            ArbitratorReport::Unknown if is_early => Step::Wait,
            // Two hosts that only lost each other would otherwise fence each other after every boot.
            ArbitratorReport::Unknown | ArbitratorReport::HearsPeer => Step::Spare,
        }
    }

    /// Notes that an attempt begins.
    pub fn begin(&mut self, method: Method) {
        self.attempts(method).is_running = true;
    }

    /// Notes the end of an attempt.
    pub fn end(&mut self, method: Method, has_failed: bool, now: Instant) {
        self.attempts(method).end(now, has_failed);
    }

    /// Whether the last call of the hook has failed.
    pub fn has_hook_failed(&self) -> bool {
        self.calls.failures > 0
    }

    /// Notes a report of the peer's death. The caller [releases](Witness::release) the guests.
    pub fn note_dead(&mut self, witness: Witness, now: Instant) {
        // An operator's report ends more waits than the hook's, so the hook's does not replace it.
        if witness == Witness::Operator || self.witness(now) != Some(Witness::Operator) {
            self.dead = Some((witness, now));
            self.valid_until = now.plus(REPORT_VALID_FOR);
        }
    }

    /// Notes the peer's newest datagram, received `at` that time. If it refutes a report that the peer is dead, because
    /// it comes from the same process as before, returns who made that report.
    pub fn note_heard(&mut self, process: PeerProcess, at: Instant) -> Option<Witness> {
        let is_same_process = self.peer.replace(process) == Some(process);
        let (witness, _) = self.dead.take_if(|(_, since)| at > *since)?;
        is_same_process.then_some(witness)
    }

    /// Who has reported the peer dead, if that report is still valid.
    fn witness(&self, now: Instant) -> Option<Witness> {
        let (witness, _) = self.dead?;
        (now < self.valid_until).then_some(witness)
    }

    fn attempts(&mut self, method: Method) -> &mut Attempts {
        match method {
            Method::Hook => &mut self.calls,
            Method::Query => &mut self.queries,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWED: Fence = Fence::Owed { failure: None };
    const HOOK: Step = Step::Attempt(Method::Hook);

    fn at(seconds: u64) -> Instant {
        Instant::ZERO.plus(Duration::from_secs(seconds))
    }

    fn process(incarnation: u32) -> PeerProcess {
        PeerProcess {
            boot_id: 7,
            incarnation,
        }
    }

    fn silent_for(seconds: u64, arbitrator: ArbitratorReport) -> Contact {
        Contact {
            is_seen: seconds == 0,
            silent_for: Some(Duration::from_secs(seconds)),
            arbitrator,
        }
    }

    fn takeover(fencing: &mut Fencing) -> Fence {
        fencing.on_activation(Predecessor::Silent, None, true, at(100))
    }

    #[test]
    fn a_fence_is_owed_after_a_takeover_and_after_a_start_without_the_peer() {
        for (predecessor, without, with) in [
            (Predecessor::None, Fence::Bound, Fence::Bound),
            (Predecessor::Ended, Fence::Proved, Fence::Proved),
            (Predecessor::LeftOut, Fence::Bound, OWED),
            (Predecessor::Silent, Fence::Bound, OWED),
        ] {
            let fence = |hook| Fencing::default().on_activation(predecessor, None, hook, at(100));
            assert_eq!([fence(false), fence(true)], [without, with]);
        }
    }

    #[test]
    fn a_node_that_steps_down_and_returns_owes_what_it_owed_before() {
        for predecessor in [Predecessor::LeftOut, Predecessor::None] {
            let fence = |earlier| {
                Fencing::default().on_activation(predecessor, Some(&earlier), true, at(100))
            };
            assert_eq!([fence(Fence::Proved), fence(OWED)], [Fence::Bound, OWED]);
        }
    }

    /// The dead host boots behind a cut link and serves alone. Days later one of its resources is forced here.
    #[test]
    fn an_old_report_that_the_peer_is_dead_releases_no_guest() {
        for witness in [Witness::Hook, Witness::Operator] {
            let mut fencing = Fencing::default();
            fencing.note_dead(witness, at(70));
            assert_eq!(takeover(&mut fencing), OWED);
        }
    }

    #[test]
    fn a_datagram_from_before_the_report_does_not_refute_it() {
        let mut fencing = Fencing::default();
        fencing.note_heard(process(1), at(80));
        fencing.note_dead(Witness::Operator, at(90));
        assert_eq!(fencing.note_heard(process(1), at(80)), None);
        assert_eq!(takeover(&mut fencing), Fence::Proved);
    }

    /// 200 resources are taken over one after the other. Their old host is restarted once.
    #[test]
    fn a_peer_counts_as_dead_until_it_is_heard_again() {
        for (witness, wanted) in [
            (Witness::Hook, Fence::Bound),
            (Witness::Operator, Fence::Proved),
        ] {
            let mut fencing = Fencing::default();
            let mut fence = takeover(&mut fencing);
            fencing.note_dead(witness, at(90));
            witness.release(&mut fence);
            assert_eq!(fence, wanted);
            assert_eq!(takeover(&mut fencing), wanted);
            fencing.note_heard(process(1), at(95));
            assert_eq!(takeover(&mut fencing), OWED);
        }
    }

    #[test]
    fn only_the_same_process_refutes_that_the_peer_was_dead() {
        let mut fencing = Fencing::default();
        assert_eq!(fencing.note_heard(process(1), at(95)), None);
        for refuted in [None, Some(Witness::Operator)] {
            fencing.note_dead(Witness::Operator, at(90));
            assert_eq!(fencing.note_heard(process(2), at(95)), refuted);
        }
        assert_eq!(fencing.note_heard(process(2), at(95)), None);
    }

    #[test]
    fn a_peer_that_answers_is_asked_and_a_silent_one_is_fenced_once_at_a_time() {
        let [back, silent] =
            [0, 9].map(|seconds| silent_for(seconds, ArbitratorReport::NoArbitrator));
        let mut fencing = Fencing::default();
        assert_eq!(fencing.next(silent, at(100)), HOOK);
        fencing.begin(Method::Hook);
        assert_eq!(fencing.next(back, at(100)), Step::Attempt(Method::Query));
        assert_eq!(fencing.next(silent, at(100)), Step::Wait);
        for pause in [1, 2, 4, 8, 16, 30, 30] {
            fencing.end(Method::Hook, true, at(100));
            assert_eq!(fencing.next(silent, at(99 + pause)), Step::Wait);
            assert_eq!(fencing.next(silent, at(100 + pause)), HOOK);
        }
    }

    #[test]
    fn a_peer_is_fenced_only_if_the_arbitrator_has_lost_it_too() {
        for (arbitrator, early, late) in [
            (ArbitratorReport::NoArbitrator, HOOK, HOOK),
            (ArbitratorReport::LostPeer, HOOK, HOOK),
            (ArbitratorReport::HearsPeer, Step::Spare, Step::Spare),
            (ArbitratorReport::Unknown, Step::Wait, Step::Spare),
        ] {
            let step = |seconds| Fencing::default().next(silent_for(seconds, arbitrator), at(100));
            assert_eq!([step(9), step(10)], [early, late], "{arbitrator:?}");
        }
    }

    #[test]
    fn a_call_counts_only_if_the_peer_was_silent_throughout() {
        let contact = silent_for(9, ArbitratorReport::LostPeer);
        assert!(contact.was_silent_for(Duration::from_secs(8)));
        assert!(!contact.was_silent_for(Duration::from_secs(10)));
    }
}
