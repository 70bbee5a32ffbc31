//! How a guest is stopped by order, step by step of `on-demote`.

use core::time::Duration;

use replicator::types::Instant;

use crate::guests::facts::{OrderId, Stop, StopStep};

/// How long the hypervisor may take to end a guest before its process is killed.
const DESTROY_PATIENCE: Duration = Duration::from_secs(20);
/// Pause before a hypervisor that did not pass on the request is asked again: it may only be starting.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// Pause before a guest is asked again to shut down: in its boot loader it does not notice a request.
const REMIND: Duration = Duration::from_secs(15);

/// What has to be done next to stop a guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Inspect,
    Shutdown,
    Destroy,
    Kill,
}

/// How far the request to shut down has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Request {
    /// What is behind the guest's disk has to be checked first.
    Unchecked,
    /// That was done since the last request that did not reach the guest.
    Inspected,
    /// It has reached the guest.
    Delivered,
}

/// How a guest has to be stopped, and the progress of `on-demote`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stopping {
    stop: Stop,
    step: usize,
    /// When the current step ends.
    until: Option<Instant>,
    /// When the guest is asked again within this step.
    again: Option<Instant>,
    request: Request,
    failed: bool,
    /// Until a later order has checked the guest: the last order before the request to stop. What was seen after it, or
    /// after earlier ones, may be outdated.
    unchecked_since: Option<OrderId>,
}

impl Default for Stopping {
    fn default() -> Self {
        Self::after(OrderId(0))
    }
}

impl Stopping {
    fn after(last: OrderId) -> Self {
        Self {
            stop: Stop::No,
            step: 0,
            until: None,
            again: None,
            request: Request::Unchecked,
            failed: false,
            unchecked_since: Some(last),
        }
    }

    /// Takes a request that comes after the order `last`. Returns whether the guest has to be checked anew: somebody
    /// may have started it since the last check, and the end of a migration may have left it paused.
    pub(super) fn set(&mut self, stop: Stop, last: OrderId) -> bool {
        let before = self.stop;
        let begins = before == Stop::No || before == Stop::Migrates && stop != Stop::Migrates;
        if begins {
            *self = Self::after(last);
        }
        self.stop = stop;
        // A stronger request may stop a guest that a weaker one left running.
        self.failed &= stop == before;
        begins
    }

    /// Ends the request, so that the next one begins anew.
    pub(super) fn end(&mut self) {
        self.stop = Stop::No;
    }

    pub(super) fn stop(&self) -> Stop {
        self.stop
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failed
    }

    /// Whether the guest was checked since the last request began.
    pub(super) fn has_looked(&self) -> bool {
        self.unchecked_since.is_none()
    }

    /// Whether a request waits for a check that is made after it.
    pub(super) fn awaits_look(&self) -> bool {
        self.stop != Stop::No && !self.has_looked()
    }

    /// Whether a request waits for the guest's end. During a migration it may also be switched off, or crash: the
    /// hypervisor says which.
    pub(super) fn awaits_end(&self) -> bool {
        !matches!(self.stop, Stop::No | Stop::Migrates) && !self.failed
    }

    /// Notes the end of an order, after which the guest was checked.
    pub(super) fn note_look(&mut self, order: OrderId) {
        self.unchecked_since.take_if(|since| order > *since);
    }

    /// Notes that the guest was asked to shut down (`told`), or could not be.
    pub(super) fn note_asked(&mut self, now: Instant, told: bool) {
        self.request = match told || self.request == Request::Delivered {
            true => Request::Delivered,
            false => Request::Unchecked,
        };
        self.again = Some(now.plus(if told { REMIND } else { ASK_AGAIN }));
    }

    pub(super) fn fail(&mut self) {
        self.failed = true;
    }

    pub(super) fn end_step(&mut self, now: Instant) {
        self.until = Some(now);
    }

    pub(super) fn deadlines(&self) -> [Option<Instant>; 2] {
        [self.until, self.again]
    }

    /// What to do now about a guest that is still there. `is_astray`: its disk is not the resource.
    pub(super) fn next_action(
        &mut self,
        now: Instant,
        steps: &[StopStep],
        is_astray: bool,
    ) -> Option<Action> {
        if self.stop == Stop::KeptOff {
            self.failed = true;
            return None;
        }
        // The other host lacks what was written past the mirror, and a backup may have begun since the last check.
        if matches!(self.stop, Stop::Wished | Stop::Asked) && self.request != Request::Delivered {
            if core::mem::replace(&mut self.request, Request::Inspected) == Request::Unchecked {
                return Some(Action::Inspect);
            }
            self.failed |= is_astray;
            if self.failed {
                return None;
            }
        }
        let over = self.until.is_some_and(|until| now >= until);
        // Not right before the end of the step: a hypervisor that hangs would delay the next one.
        let left = self.until.map_or(Duration::ZERO, |until| until.since(now));
        let again = self.again.is_some_and(|again| now >= again) && left >= REMIND;
        match (steps.get(self.step), self.until) {
            // A guest that needs longer may run on. It may still shut down later: see `downtime`.
            (Some(StopStep::Destroy), _) if self.stop == Stop::Wished => {
                self.failed = true;
                None
            }
            (Some(StopStep::Shutdown(_)), Some(_)) if !over && again => self.ask_to_go(),
            (Some(_), Some(_)) if !over => None,
            (Some(StopStep::Shutdown(_)), Some(_)) => {
                self.step += 1;
                self.until = None;
                self.next_action(now, steps, is_astray)
            }
            (Some(StopStep::Destroy), Some(_)) => Some(Action::Kill),
            (Some(StopStep::Shutdown(timeout)), None) => {
                self.until = Some(now.plus(*timeout));
                self.ask_to_go()
            }
            (Some(StopStep::Destroy), None) => {
                self.until = Some(now.plus(DESTROY_PATIENCE));
                Some(Action::Destroy)
            }
            (None, _) => {
                self.failed = true;
                None
            }
        }
    }

    fn ask_to_go(&mut self) -> Option<Action> {
        self.again = None;
        Some(Action::Shutdown)
    }
}
