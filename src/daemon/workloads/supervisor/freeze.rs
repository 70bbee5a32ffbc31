//! The daemon's side of freezing a guest whose lease has expired.
//!
//! A guest without a lease must not run, since the peer may take over. Its *guardian*, a separate process, freezes it
//! with ptrace, so that it can continue if the peer has not taken over after all. [`FreezeWatch`] does three things for
//! the supervisor thread:
//!
//! - It confirms the freeze to the guest's state machine ("the machine"), which kills a guest that is not frozen (G1).
//! - It passes the machine's *permit* to the guardian. A new lease alone thaws nothing, since the peer may have served
//!   the volume in between, which makes the guest's memory stale (G3).
//! - After a long freeze, it delays the thaw until pending I/O is answered and a hypervisor pause is queued.
//!
//! The daemon may miss a whole freeze, for example while it is stopped. So it sends a permit for every lease that the
//! machine has accepted, whether or not it knows of a freeze.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use replicator::io::clock;
use replicator::types::Instant;

use crate::state::guardian_links::{FreezeTerms, GuardLinks};
use crate::workloads::tracer;
use crate::workloads::unconfirmed_restart::may_thaw;
use twinblk_policy::guests::freeze::FreezeObstacle;
use twinblk_policy::guests::{Guest, ProcessId, ResourceRole, State};

/// After a freeze of this length, the timeouts of a guest's disk driver may be due as soon as it runs.
const LONG_FREEZE: Duration = Duration::from_secs(10);
/// Longest time for which a thaw is delayed once the volume is served again.
const REPLY_WAIT_MAX: Duration = Duration::from_secs(2);

/// A freeze of this length ends with a [pause](super::thaw_pause). Linux suspects a lockup after twice as long.
const PAUSED_AFTER: Duration = Duration::from_secs(5);

/// The state of the hypervisor pause that precedes the thaw after a long freeze.
#[derive(Default)]
enum ThawPause {
    #[default]
    NotDue,
    Due,
    /// A thread is requesting the pause, and sets the flag once the thaw may proceed.
    Asked(Arc<AtomicBool>),
}

/// What `history` tells of a freeze.
#[derive(Clone, Copy, Debug)]
pub(super) enum FreezeEvent {
    Frozen,
    Thawed,
}

/// The freezes of one guest.
#[derive(Default)]
pub(super) struct FreezeWatch {
    /// The key `freeze-limit`; zero for a service.
    pub(super) limit: Duration,
    /// Why the guest cannot stay frozen, such as a passed-through device. Its guardian then gets a limit of zero.
    pub(super) obstacle: Option<FreezeObstacle>,
    /// The end of the current lease; `None` while this node is not Primary.
    until: Option<Instant>,
    /// The guardian cannot have begun a freeze before this time; `None` if that is unknown.
    runs_until: Option<Instant>,
    frozen_since: Option<Instant>,
    /// When a frozen guest last lacked its lease or its disk.
    unserved_at: Option<Instant>,
    pause: ThawPause,
    /// Freezes and thaws that the supervisor has not recorded in the history yet.
    pub(super) events: Vec<FreezeEvent>,
}

impl FreezeWatch {
    pub(super) fn is_frozen(&self) -> bool {
        self.frozen_since.is_some()
    }

    /// Notes the end of the lease, and returns `role` for the machine. While the thaw has to wait, the returned role
    /// says that the volume is not served yet. `has_requests`: I/O requests are in flight on the volume.
    pub(super) fn follow_role(
        &mut self,
        mut role: ResourceRole,
        until: Option<Instant>,
        has_requests: bool,
    ) -> ResourceRole {
        (self.until, self.runs_until) = (until, self.runs_until.min(until));
        let now = clock::now();
        let frozen_for = self.frozen_since.map_or(Duration::ZERO, |at| now.since(at));
        match &mut role {
            // The volume is served under a valid lease. For at most `REPLY_WAIT_MAX`, the thaw waits for the pause and
            // for I/O replies.
            ResourceRole::Primary(activation) if activation.serves && until > Some(now) => {
                let may_delay_thaw = self
                    .unserved_at
                    .is_some_and(|at| now.since(at) < REPLY_WAIT_MAX);
                let awaits_pause = match &self.pause {
                    _ if !may_delay_thaw || frozen_for < PAUSED_AFTER => false,
                    ThawPause::Asked(is_asked) => !is_asked.load(Ordering::Acquire),
                    ThawPause::NotDue | ThawPause::Due => {
                        self.pause = ThawPause::Due;
                        true
                    }
                };
                let awaits_replies = may_delay_thaw && frozen_for >= LONG_FREEZE && has_requests;
                activation.serves = !awaits_pause && !awaits_replies;
            }
            _ => (self.unserved_at, self.pause) = (Some(now), ThawPause::NotDue),
        }
        role
    }

    /// If the pause at the end of the freeze has to be asked for now, returns the flag that then lets the thaw go on.
    pub(super) fn begin_pause(&mut self) -> Option<Arc<AtomicBool>> {
        let is_asked = matches!(self.pause, ThawPause::Due).then(Arc::<AtomicBool>::default)?;
        self.pause = ThawPause::Asked(Arc::clone(&is_asked));
        Some(is_asked)
    }

    /// Tells the machine whether `process` is frozen, as of `now` or later.
    pub(super) fn confirm(&mut self, now: Instant, process: Option<ProcessId>, guest: &mut Guest) {
        let may_be_frozen = self.runs_until.is_none_or(|until| now >= until);
        let is_frozen = may_be_frozen && process.is_some_and(|id| tracer::is_frozen(id.pid));
        if is_frozen && !self.is_frozen() {
            self.events.push(FreezeEvent::Frozen);
        }
        self.frozen_since = is_frozen.then(|| self.frozen_since.unwrap_or(now));
        guest.set_freeze_limit(self.limit);
        guest.set_freeze_confirmed(is_frozen);
    }

    /// Sends the guardians the freeze limit, and the permit to thaw if the machine allows that under `role`. Returns
    /// `false` if the lease has changed meanwhile, so that the machine has to judge again.
    pub(super) fn tell_guardians(
        &mut self,
        links: &GuardLinks,
        guest: &Guest,
        role: ResourceRole,
    ) -> bool {
        // After a restart of the daemon, the first probe may hang on the frozen guest. Until it returns, the role alone
        // decides on the thaw.
        let is_unprobed = guest.state() == State::Unknown;
        let own = FreezeTerms {
            // `None` keeps the guardian's present limit, and zero makes it kill instead of freeze.
            limit: match &self.obstacle {
                _ if is_unprobed => None,
                _ if self.is_frozen() || self.limit.is_zero() => Some(self.limit),
                None => Some(self.limit),
                Some(FreezeObstacle::Unknown) => None,
                Some(_) => Some(Duration::ZERO),
            },
            may_run: guest.may_continue() || is_unprobed && may_thaw(role, clock::now()),
        };
        // Any other guarded process is a guest that the configuration no longer names. Nobody would thaw it, so it is
        // killed instead of frozen.
        let other = FreezeTerms {
            limit: Some(Duration::ZERO),
            may_run: false,
        };
        let is_own = |process| is_unprobed || guest.process() == Some(process);
        let is_current = links.set_terms(
            self.until,
            |process| if is_own(process) { own } else { other },
        );
        if is_current && own.may_run {
            self.runs_until = self.until;
            self.events
                .extend(self.frozen_since.take().map(|_| FreezeEvent::Thawed));
        }
        is_current
    }
}
