//! How a guest is stopped by order, step by step of `on-demote`.

use core::time::Duration;

use replicator::types::Instant;

use super::facts::{KillReason, Order, OrderId, Stop, StopStep};
use super::machine::Guest;

/// How long the hypervisor may take to end a guest before its process is killed.
const DESTROY_PATIENCE: Duration = Duration::from_secs(20);

/// Pause before a hypervisor that did not pass on the request is asked again: it may only be starting.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// Pause before a guest is asked again to shut down: in its boot loader it does not notice a request.
const REMIND: Duration = Duration::from_secs(15);

/// Progress of `on-demote`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stopping {
    step: usize,
    /// When the current step ends.
    pub(super) until: Option<Instant>,
    /// When the guest is asked again within this step.
    pub(super) again: Option<Instant>,
    pub(super) failed: bool,
    /// What is behind the guest's disk was checked since the last request that did not reach the guest.
    inspected: bool,
    /// The guest has been asked to shut down.
    told: bool,
    /// The last order before the request to stop: what was seen after it, or earlier ones, may be outdated.
    since: OrderId,
    /// A later order has checked the guest.
    pub(super) looked: bool,
}

impl Stopping {
    pub(super) const NOT: Self = Self {
        step: 0,
        until: None,
        again: None,
        failed: false,
        inspected: false,
        told: false,
        since: OrderId(0),
        looked: false,
    };

    /// Forgets everything; what was seen after the order `last`, or earlier ones, may be outdated.
    pub(super) fn begin_again(&mut self, last: OrderId) {
        *self = Self {
            since: last,
            ..Self::NOT
        };
    }

    /// Notes the end of an order, after which the guest was checked.
    pub(super) fn note_look(&mut self, order: OrderId) {
        self.looked |= order > self.since;
    }

    /// Notes that the guest was asked to shut down (`told`), or could not be.
    pub(super) fn note_asked(&mut self, now: Instant, told: bool) {
        self.told |= told;
        self.inspected &= told;
        self.again = Some(now.plus(if told { REMIND } else { ASK_AGAIN }));
    }
}

impl Guest {
    /// Sets how the guest has to be stopped.
    pub fn handle_stop(&mut self, now: Instant, stop: Stop, out: &mut Vec<(OrderId, Order)>) {
        self.now = self.now.max(now);
        self.note_departure(stop);
        let before = core::mem::replace(&mut self.stop, stop);
        if before == Stop::No {
            // Somebody may have started it since the last check.
            self.stopping.begin_again(OrderId(self.orders));
            self.look_at = self.now;
        }
        // A stronger request may stop a guest that a weaker one left running.
        self.stopping.failed &= stop == before;
        self.drive(out);
    }

    /// Like [`Self::handle_stop`], for a request after another one that has ended: nothing is started between the two.
    pub fn handle_next_stop(&mut self, now: Instant, stop: Stop, out: &mut Vec<(OrderId, Order)>) {
        self.stop = Stop::No;
        self.handle_stop(now, stop, out);
    }

    pub(super) fn drive_stop(&mut self, out: &mut Vec<(OrderId, Order)>) {
        let now = self.now;
        let Some(process) = &self.process else {
            return;
        };
        if self.is_foreign(process) || process.killed.is_some() {
            return;
        }
        if self.stop == Stop::KeptOff {
            self.stopping.failed = true;
            return;
        }
        // The other host lacks what was written past the mirror, and a backup may have begun since the last check.
        if matches!(self.stop, Stop::Wished | Stop::Asked) && !self.stopping.told {
            let inspected = core::mem::replace(&mut self.stopping.inspected, true);
            if !inspected {
                return self.ask(Order::Inspect, out);
            }
            self.stopping.failed |= self.astray.is_some();
            if self.stopping.failed {
                return;
            }
        }
        let over = self.stopping.until.is_some_and(|until| now >= until);
        // Not right before the end of the step: a hypervisor that hangs would delay the next one.
        let left = self
            .stopping
            .until
            .map_or(Duration::ZERO, |until| until.since(now));
        let again = self.stopping.again.is_some_and(|again| now >= again) && left >= REMIND;
        let step = self.settings.on_demote.get(self.stopping.step).copied();
        match (step, self.stopping.until) {
            // A guest that needs longer may run on. It may still shut down later: see `machine/ending.rs`.
            (Some(StopStep::Destroy), _) if self.stop == Stop::Wished => {
                self.stopping.failed = true
            }
            (Some(StopStep::Shutdown(_)), Some(_)) if !over && again => self.ask_to_go(out),
            (Some(_), Some(_)) if !over => {}
            (Some(StopStep::Shutdown(_)), Some(_)) => {
                self.stopping.step += 1;
                self.stopping.until = None;
                self.drive_stop(out);
            }
            (Some(StopStep::Destroy), Some(_)) => self.kill(KillReason::Forced, out),
            (Some(StopStep::Shutdown(patience)), None) => {
                self.stopping.until = Some(now.plus(patience));
                self.ask_to_go(out);
            }
            (Some(StopStep::Destroy), None) => {
                self.stopping.until = Some(now.plus(DESTROY_PATIENCE));
                self.ask(Order::Destroy, out);
            }
            (None, _) => self.stopping.failed = true,
        }
    }

    fn ask_to_go(&mut self, out: &mut Vec<(OrderId, Order)>) {
        self.stopping.again = None;
        self.asked_to_go = Some(self.now);
        self.ask(Order::Shutdown, out);
    }
}
