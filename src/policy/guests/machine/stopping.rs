//! Stops a guest (a virtual machine) on request, usually before its replicated disks are handed to the other host, by
//! going through the steps that the `on-demote` setting lists.
//!
//! With the default steps, `twinadm move` first checks that the guest really writes to the replicated disks, since the
//! other host would otherwise lack data. It then asks the guest to shut down, and repeats that every 15 s. After five
//! minutes the stop fails. With a further step `destroy`, the hypervisor ends the guest instead, and if that takes over
//! 20 s, the process is killed. An automatic move (`Stop::Graceful`) never uses force, and `Stop::KeptOff` fails as
//! soon as it finds the guest running.
//!
//! The guest's condition comes first: one that is paused or asleep would not notice the request, so it is resumed or
//! woken, and one that has crashed is killed at once.
//!
//! This type only chooses the next [`Action`]. The caller turns it into a numbered *order* to the hypervisor. Each
//! order ends with a *probe* of the guest's state, so order numbers tell whether a probe is newer than the request.

use core::time::Duration;

use replicator::types::Instant;

use crate::guests::condition::Treatment;
use crate::guests::facts::{OrderId, Stop, StopStep};

/// How long the hypervisor may take to end a guest before its process is killed.
const DESTROY_TIMEOUT: Duration = Duration::from_secs(20);
/// Pause before a hypervisor that did not pass on the request is asked again: it may only be starting.
const SHUTDOWN_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Pause before a guest is asked again to shut down: in its boot loader it does not notice a request.
const SHUTDOWN_REPEAT_INTERVAL: Duration = Duration::from_secs(15);
/// Like [`SHUTDOWN_REPEAT_INTERVAL`], once after a resume: a guest that is still waking up ignores its power button.
const WAKE_UP_TIME: Duration = Duration::from_secs(4);

/// What has to be done next to stop a guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Check which storage backs the guest's disk.
    Inspect,
    /// Resume or wake the guest, so that it can shut down.
    Resume,
    /// Ask the guest to shut down; it has time until then.
    Shutdown(Instant),
    /// Have the hypervisor end the guest by force.
    Destroy,
    /// Kill the process, bypassing the hypervisor.
    Kill,
}

/// The progress of the shutdown request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Request {
    /// The storage behind the guest's disk has to be checked first.
    Unchecked,
    /// The storage was checked after the last request that failed to reach the guest.
    Inspected,
    /// The request has reached the guest.
    Delivered,
}

/// How a guest has to be stopped, and the progress of `on-demote`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stopping {
    /// The request in force. `No` is none, and `Migrates` lets the guest run while it is migrated away. `Asked` goes
    /// through all steps, including those that use force, and `Forced` kills at once.
    stop: Stop,
    /// Index of the current step of `on-demote`.
    step: usize,
    /// When the current step ends.
    step_deadline: Option<Instant>,
    /// When the guest is asked again within this step.
    repeat_at: Option<Instant>,
    /// How many requests are sent even if little of the step is left: its first one, and two after a resume.
    guaranteed_requests: u8,
    request: Request,
    /// The stop has been given up, and the guest keeps running.
    failed: bool,
    /// The guest has not been asked yet, because the hypervisor failed to check its storage or to deliver the request.
    is_hypervisor_at_fault: bool,
    /// The last order before the stop request, until a later order has probed the guest. The probes of this order and
    /// of earlier ones may be stale.
    unchecked_since: Option<OrderId>,
}

impl Default for Stopping {
    fn default() -> Self {
        Self::after(OrderId(0))
    }
}

impl Stopping {
    /// The initial state of a stop request that begins after the order `last`.
    fn after(last: OrderId) -> Self {
        Self {
            stop: Stop::No,
            step: 0,
            step_deadline: None,
            repeat_at: None,
            guaranteed_requests: 0,
            request: Request::Unchecked,
            failed: false,
            is_hypervisor_at_fault: false,
            unchecked_since: Some(last),
        }
    }

    /// Sets the stop request; `last` is the latest order so far. Returns whether the guest has to be probed again:
    /// somebody may have started it since the last probe, and the end of a migration may have left it paused.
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

    pub(super) fn has_hypervisor_failed(&self) -> bool {
        self.failed && self.is_hypervisor_at_fault
    }

    /// Whether the guest was probed since the last request began.
    pub(super) fn has_probed(&self) -> bool {
        self.unchecked_since.is_none()
    }

    /// Whether a request still needs a probe that is newer than itself.
    pub(super) fn awaits_probe(&self) -> bool {
        self.stop != Stop::No && !self.has_probed()
    }

    /// Whether a stop request is waiting for the guest to end. A migration is no such request: the guest may also be
    /// switched off or crash meanwhile, so the hypervisor has to say how it ended.
    pub(super) fn awaits_end(&self) -> bool {
        !matches!(self.stop, Stop::No | Stop::Migrates) && !self.failed
    }

    /// Notes the probe that followed `order`.
    pub(super) fn note_probe(&mut self, order: OrderId) {
        self.unchecked_since.take_if(|since| order > *since);
    }

    /// Notes an attempt to ask the guest to shut down, and whether the hypervisor delivered it.
    pub(super) fn note_asked(&mut self, now: Instant, delivered: bool) {
        self.request = match delivered || self.request == Request::Delivered {
            true => Request::Delivered,
            false => Request::Unchecked,
        };
        self.is_hypervisor_at_fault = self.request != Request::Delivered;
        self.repeat_at = Some(now.plus(match delivered {
            true if self.guaranteed_requests > 0 => WAKE_UP_TIME,
            true => SHUTDOWN_REPEAT_INTERVAL,
            false => SHUTDOWN_RETRY_INTERVAL,
        }));
    }

    pub(super) fn note_failed_inspection(&mut self) {
        (self.failed, self.is_hypervisor_at_fault) = (true, true);
    }

    pub(super) fn end_step(&mut self, now: Instant) {
        self.step_deadline = Some(now);
    }

    pub(super) fn deadlines(&self) -> [Option<Instant>; 2] {
        [self.step_deadline, self.repeat_at]
    }

    /// The next action for a guest that still has a process; `None` to wait, or if the stop has failed.
    /// `has_disk_mismatch` says that the guest's disk is not the replicated one, and `treatment` what its condition
    /// calls for.
    pub(super) fn next_action(
        &mut self,
        now: Instant,
        steps: &[StopStep],
        has_disk_mismatch: bool,
        treatment: Treatment,
    ) -> Option<Action> {
        if self.stop == Stop::KeptOff {
            self.failed = true;
            return None;
        }
        // The other host lacks any writes that bypassed replication, and a backup may have put a snapshot overlay in
        // front of the disk since the last probe.
        if matches!(self.stop, Stop::Graceful | Stop::Asked) && self.request != Request::Delivered {
            if core::mem::replace(&mut self.request, Request::Inspected) == Request::Unchecked {
                return Some(Action::Inspect);
            }
            self.failed |= has_disk_mismatch;
            if self.failed {
                return None;
            }
        }
        match treatment {
            Treatment::Refuse => {
                self.failed = true;
                None
            }
            Treatment::Kill => Some(Action::Kill),
            // The guest has powered off. Only a hypervisor that hangs leaves its process behind.
            Treatment::AwaitOff => {
                let deadline = *self.step_deadline.get_or_insert(now.plus(DESTROY_TIMEOUT));
                (now >= deadline).then_some(Action::Kill)
            }
            _ => self.next_step(
                now,
                steps,
                matches!(treatment, Treatment::Resume | Treatment::Wake),
            ),
        }
    }

    /// Lets the steps time out for a frozen guest, which may still be thawed in time to shut down. Returns whether a
    /// step that uses force has been reached.
    pub(super) fn must_kill_frozen(&mut self, now: Instant, steps: &[StopStep]) -> bool {
        self.failed |= self.stop == Stop::KeptOff;
        // A frozen guest counts as halted (`true`), so it gets no shutdown request.
        self.awaits_end()
            && matches!(
                self.next_step(now, steps, /* is_halted */ true),
                Some(Action::Destroy | Action::Kill)
            )
    }

    /// Goes through the steps. `is_halted` says that the guest has to be resumed or woken before it can shut down.
    fn next_step(&mut self, now: Instant, steps: &[StopStep], is_halted: bool) -> Option<Action> {
        // A request that joins an earlier one may bring shorter steps.
        if let (Some(StopStep::Shutdown(timeout)), Some(deadline)) =
            (steps.get(self.step), &mut self.step_deadline)
        {
            *deadline = now.plus(*timeout).min(*deadline);
        }
        match (steps.get(self.step), self.step_deadline) {
            // Without an operator's command, a slow guest keeps running. `downtime.rs` handles a shutdown that comes
            // later.
            (Some(StopStep::Destroy), _) if self.stop == Stop::Graceful => {
                self.failed = true;
                None
            }
            (Some(StopStep::Shutdown(timeout)), None) => {
                let deadline = now.plus(*timeout);
                (self.step_deadline, self.repeat_at, self.guaranteed_requests) =
                    (Some(deadline), Some(now), 1);
                self.request_shutdown(now, deadline, is_halted)
            }
            (Some(StopStep::Shutdown(_)), Some(deadline)) if now < deadline => {
                self.request_shutdown(now, deadline, is_halted)
            }
            (Some(StopStep::Shutdown(_)), Some(_)) => {
                self.step += 1;
                self.step_deadline = None;
                self.next_step(now, steps, is_halted)
            }
            (Some(StopStep::Destroy), None) => {
                self.step_deadline = Some(now.plus(DESTROY_TIMEOUT));
                Some(Action::Destroy)
            }
            (Some(StopStep::Destroy), Some(deadline)) => (now >= deadline).then_some(Action::Kill),
            (None, _) => {
                self.failed = true;
                None
            }
        }
    }

    /// Within a shutdown step: resumes a halted guest first, and otherwise sends or repeats the request when that is
    /// due.
    fn request_shutdown(
        &mut self,
        now: Instant,
        deadline: Instant,
        is_halted: bool,
    ) -> Option<Action> {
        if is_halted {
            (self.repeat_at, self.guaranteed_requests) = (Some(now), 2);
            return Some(Action::Resume);
        }
        // The request is not repeated just before the step ends: a hypervisor that hangs on it would delay the next
        // step.
        let has_time =
            self.guaranteed_requests > 0 || deadline.since(now) >= SHUTDOWN_REPEAT_INTERVAL;
        self.repeat_at.take_if(|at| now >= *at && has_time)?;
        self.guaranteed_requests = self.guaranteed_requests.saturating_sub(1);
        Some(Action::Shutdown(deadline))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hypervisor_is_blamed_only_if_no_request_has_reached_the_guest() {
        let timeout = Duration::from_secs(60);
        let steps = [StopStep::Shutdown(timeout)];
        for (deliveries, is_blamed) in [
            ([false, false], true),
            ([false, true], false),
            ([true, false], false),
        ] {
            let mut stopping = Stopping::default();
            stopping.set(Stop::Asked, OrderId(0));
            stopping.next_step(Instant::ZERO, &steps, false);
            for delivered in deliveries {
                stopping.note_asked(Instant::ZERO, delivered);
            }
            assert!(!stopping.has_hypervisor_failed(), "there is still time");
            stopping.next_step(Instant::ZERO.plus(timeout), &steps, false);
            assert!(stopping.has_failed());
            assert_eq!(
                stopping.has_hypervisor_failed(),
                is_blamed,
                "{deliveries:?}"
            );
        }
    }
}
