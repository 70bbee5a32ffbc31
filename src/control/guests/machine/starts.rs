//! The tries to start a guest in one activation, and when they are given up.

use core::time::Duration;
use std::collections::VecDeque;

use replicator::types::Instant;

use super::LOOK_EVERY;
use crate::guests::facts::{Blocked, Fault};

/// Failed starts after which a guest counts as blocked. The pauses between them add up to 15 s.
pub const STARTS_MAX: u32 = 5;
/// After more crashes than this within [`CRASH_WINDOW`], a guest is not started again: one more crash of the same kind
/// would tell nobody anything new.
pub const CRASHES_MAX: usize = 3;
pub(in crate::guests) const CRASH_WINDOW: Duration = Duration::from_secs(600);
/// Pause after the first failed start. It doubles after each, up to `RETRY_PAUSE_MAX`: what is missing may come a
/// minute later, or only in the morning, with an administrator.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(300);

/// How the starts of a guest have gone.
#[derive(Clone, Debug, Default)]
pub(super) struct Starts {
    /// Tries since it last ran.
    tries: u32,
    /// When the next try is due, and why the last one failed.
    retry: Option<(Instant, Fault)>,
    crashes: VecDeque<Instant>,
    blocked: Option<Blocked>,
    /// Number of the activation in which a guest was last created.
    created_in: Option<u64>,
    /// Number of the activation in which a guest was created without an answer: it may still appear. 0: the previous
    /// daemon process was creating it.
    late_create: Option<u64>,
    /// Why the last process has ended before it ran.
    late_failure: Option<Fault>,
    /// An operator has commanded a start, and it has not run since.
    is_requested: bool,
}

impl Starts {
    /// `was_creating`: the previous daemon process was creating the guest.
    pub(super) fn recall(&mut self, was_creating: bool) {
        self.late_create = was_creating.then_some(0);
    }

    pub(super) fn begin_activation(&mut self) {
        self.tries = 0;
        self.retry = None;
        self.blocked = None;
    }

    /// Forgets all failures, for an operator's command to start or to stop.
    pub(super) fn reset(&mut self, is_requested: bool) {
        self.begin_activation();
        self.crashes.clear();
        self.is_requested = is_requested;
    }

    pub(super) fn withdraw_request(&mut self) {
        self.is_requested = false;
    }

    pub(super) fn is_requested(&self) -> bool {
        self.is_requested
    }

    /// Begins a try in this activation.
    pub(super) fn begin(&mut self, activation: u64) {
        self.retry = None;
        self.tries += 1;
        self.created_in = Some(activation);
    }

    /// Notes that the hypervisor has not answered a try. A process that exists already cannot appear late.
    pub(super) fn note_create_timeout(&mut self, has_process: bool) {
        self.late_create = self.created_in.filter(|_| !has_process);
    }

    /// Notes that a new process was found; `after_create`: by the check after a try. Returns the number of the
    /// activation in which twinblk has created it, if it has.
    pub(super) fn note_process(&mut self, after_create: bool) -> Option<u64> {
        self.blocked = None;
        self.retry = None;
        let late = self.late_create.take();
        if after_create { self.created_in } else { late }
    }

    /// Notes that the guest runs.
    pub(super) fn succeed(&mut self) {
        self.is_requested = false;
        self.tries = 0;
    }

    /// Notes that a try has failed; `is_silent`: the hypervisor does not answer at all.
    pub(super) fn fail(&mut self, now: Instant, fault: Fault, is_silent: bool) {
        if is_silent {
            // It may be back in a minute, so this try does not count. A new activation may have reset the counter
            // meanwhile.
            self.tries = self.tries.saturating_sub(1);
            self.retry = Some((now.plus(LOOK_EVERY), fault));
            return;
        }
        let pause = RETRY_PAUSE * 2_u32.saturating_pow(self.tries.saturating_sub(1));
        let pause = pause.min(RETRY_PAUSE_MAX);
        self.retry = Some((now.plus(pause), fault.clone()));
        let needs_people = is_of_another_time(&fault) || matches!(fault, Fault::NoRoom(_));
        // A guest that has its room now, and fails for another reason, is shown with that reason.
        if self.tries >= STARTS_MAX || needs_people || self.lacks_room() {
            self.blocked = Some(Blocked::StartFailed(fault));
        }
    }

    pub(super) fn set_late_failure(&mut self, fault: Option<Fault>) {
        self.late_failure = fault;
    }

    /// Notes that the process has ended, and that nobody wanted that.
    pub(super) fn note_unexpected_end(&mut self, now: Instant) {
        match self.late_failure.take() {
            Some(fault) => self.fail(now, fault, false),
            None => self.note_crash(now),
        }
    }

    fn note_crash(&mut self, now: Instant) {
        self.crashes.push_back(now);
        while self
            .crashes
            .front()
            .is_some_and(|at| now.since(*at) > CRASH_WINDOW)
        {
            self.crashes.pop_front();
        }
        if self.crashes.len() > CRASHES_MAX {
            self.crashes.clear();
            self.blocked = Some(Blocked::Flapping);
        }
    }

    /// Ends the pause before the next try, since there is memory for the guest now.
    pub(super) fn note_room(&mut self) {
        // The tries without room must not lengthen the pause after a failure for another reason.
        self.tries = self.tries.min(1);
        self.retry = None;
    }

    pub(super) fn tries(&self) -> u32 {
        self.tries
    }

    pub(super) fn retry(&self) -> Option<&(Instant, Fault)> {
        self.retry.as_ref()
    }

    pub(super) fn blocked(&self) -> Option<&Blocked> {
        self.blocked.as_ref()
    }

    /// Whether a guest that was created without an answer may still appear.
    pub(super) fn may_appear_late(&self) -> bool {
        self.late_create.is_some()
    }

    /// Whether it is too early for the next try.
    pub(super) fn pauses(&self, now: Instant) -> bool {
        self.retry.as_ref().is_some_and(|(at, _)| now < *at)
    }

    /// Whether the guest is blocked for a reason that may pass.
    pub(super) fn may_recover(&self) -> bool {
        matches!(&self.blocked, Some(Blocked::StartFailed(fault)) if !is_lasting(fault))
    }

    pub(super) fn lacks_room(&self) -> bool {
        matches!(self.blocked, Some(Blocked::StartFailed(Fault::NoRoom(_))))
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.crashes.len() <= CRASHES_MAX);
        assert!(self.tries == 0 || self.created_in.is_some());
    }
}

/// Whether trying again is useless, because somebody has to decide or to change the definition.
fn is_lasting(fault: &Fault) -> bool {
    is_of_another_time(fault) || *fault == Fault::NoDomain
}

/// Whether the guest would start from data that are older than others. Only people know which ones it needs.
fn is_of_another_time(fault: &Fault) -> bool {
    matches!(fault, Fault::PastMirror { .. } | Fault::NewerThere(_))
}
