//! The retry policy for starting a guest (a virtual machine): counts failed starts and crashes, backs off, and decides
//! when the guest is *blocked*, that is, reported as needing attention.
//!
//! For example, a guest's ISO image is on an NFS server that is still booting. The start is retried after 1, 2, 4 and 8
//! s. After the fifth failure the guest is blocked, but retries continue, at least every five minutes, so it starts
//! once the server is up. A guest that keeps crashing, or that would boot from stale data, is not retried.
//!
//! Failed starts are counted for each *activation*, a numbered term of this node as Primary, the node that serves the
//! guest's replicated disks.

use core::time::Duration;
use std::collections::VecDeque;

use replicator::types::Instant;

use super::PROBE_INTERVAL;
use crate::guests::facts::{Blocked, Fault};

/// Failed starts after which a guest counts as blocked. The pauses between them add up to 15 s.
pub const STARTS_MAX: u32 = 5;
/// After more crashes than this within [`CRASH_WINDOW`], a guest is not started again: one more crash of the same kind
/// would tell nobody anything new.
pub const CRASHES_MAX: usize = 3;
/// The period over which crashes are counted.
pub(in crate::guests) const CRASH_WINDOW: Duration = Duration::from_secs(600);
/// Delay after the first failed start. It doubles after each failure, up to `RETRY_DELAY_MAX`: the cause may clear in a
/// minute, or only when an administrator fixes it the next morning.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(300);

/// The start attempts and crashes of one guest.
#[derive(Clone, Debug, Default)]
pub(super) struct Starts {
    /// Start attempts since the guest last ran.
    tries: u32,
    /// When the next try is due, and why the last one failed.
    retry: Option<(Instant, Fault)>,
    crashes: VecDeque<Instant>,
    blocked: Option<Blocked>,
    /// Number of the activation in which a guest was last created.
    created_in: Option<u64>,
    /// Number of the activation in which a request to create the guest timed out, so that its process may still appear.
    /// 0 if the previous daemon process was creating it.
    late_create: Option<u64>,
    /// Why the last process exited before it ever ran. Such an exit counts as a failed start, not as a crash.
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

    /// Forgets all failures, for an operator's command. `is_requested` is set for a start, and clear for a stop.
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

    /// Counts a start attempt in this activation.
    pub(super) fn begin(&mut self, activation: u64) {
        self.retry = None;
        self.tries += 1;
        self.created_in = Some(activation);
    }

    /// Notes that the request to create the guest timed out. A process that exists already cannot appear late.
    pub(super) fn note_create_timeout(&mut self, has_process: bool) {
        self.late_create = self.created_in.filter(|_| !has_process);
    }

    /// Notes that no request to create the guest is pending in the hypervisor.
    pub(super) fn end_late_create(&mut self) {
        self.late_create = None;
    }

    /// Notes that a new process was found; `after_create` says that this was directly after a start attempt. Returns
    /// the number of the activation in which twinblk created the process, if it did.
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

    /// Notes that a try has failed; `is_unresponsive`: the hypervisor does not answer at all.
    pub(super) fn fail(&mut self, now: Instant, fault: Fault, is_unresponsive: bool) {
        if is_unresponsive {
            // The hypervisor may be back in a minute, so this attempt does not count. A new activation may have reset
            // the counter meanwhile.
            self.tries = self.tries.saturating_sub(1);
            self.retry = Some((now.plus(PROBE_INTERVAL), fault));
            return;
        }
        let pause = RETRY_DELAY * 2_u32.saturating_pow(self.tries.saturating_sub(1));
        let pause = pause.min(RETRY_DELAY_MAX);
        self.retry = Some((now.plus(pause), fault.clone()));
        // These faults block the guest at the first failure: the host lacks memory for it, or has not got the data of
        // its unreplicated disks, or libvirt would restore saved memory that is older than its disks.
        let needs_operator = risks_stale_data(&fault)
            || matches!(
                fault,
                Fault::NoRoom(_) | Fault::ForeignStorage { .. } | Fault::StaleMemory { .. }
            );
        // A guest that was blocked for lack of memory, and now fails for another reason, is shown with the new reason.
        if self.tries >= STARTS_MAX || needs_operator || self.lacks_room() {
            self.blocked = Some(Blocked::StartFailed(fault));
        }
    }

    pub(super) fn set_late_failure(&mut self, fault: Option<Fault>) {
        self.late_failure = fault;
    }

    pub(super) fn has_late_failure(&self) -> bool {
        self.late_failure.is_some()
    }

    /// Notes that the process has exited unexpectedly.
    pub(super) fn note_unexpected_end(&mut self, now: Instant) {
        match self.late_failure.take() {
            // The process never ran, so this is a failed start.
            Some(fault) => self.fail(now, fault, /* is_unresponsive */ false),
            None => self.note_crash(now),
        }
    }

    fn note_crash(&mut self, now: Instant) {
        self.crashes.push_back(now);
        self.crashes.retain(|at| now.since(*at) <= CRASH_WINDOW);
        if self.crashes.len() > CRASHES_MAX {
            self.crashes.clear();
            self.blocked = Some(Blocked::Flapping);
        }
    }

    /// Ends the back-off, since the host now has enough memory for the guest.
    pub(super) fn note_room(&mut self) {
        // Attempts that failed for lack of memory must not lengthen the back-off after a different failure.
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

    /// Whether a process may still appear from a create request that timed out.
    pub(super) fn may_appear_late(&self) -> bool {
        self.late_create.is_some()
    }

    /// Whether it is too early for the next try.
    pub(super) fn is_backing_off(&self, now: Instant) -> bool {
        self.retry.as_ref().is_some_and(|(at, _)| now < *at)
    }

    /// Whether the guest is blocked for a reason that may clear by itself.
    pub(super) fn may_recover(&self) -> bool {
        matches!(&self.blocked, Some(Blocked::StartFailed(fault)) if !is_permanent(fault))
    }

    /// Whether the guest is blocked by the host's memory limit for guests.
    pub(super) fn lacks_room(&self) -> bool {
        matches!(self.blocked, Some(Blocked::StartFailed(Fault::NoRoom(_))))
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.crashes.len() <= CRASHES_MAX);
        assert!(self.tries == 0 || self.created_in.is_some());
    }
}

/// Whether a retry is useless, because an operator has to decide or to change the guest's definition.
fn is_permanent(fault: &Fault) -> bool {
    risks_stale_data(fault) || *fault == Fault::NoDomain
}

/// Whether the guest could boot from stale data, because some of its writes bypassed replication. Only an operator
/// knows which copy is the right one.
fn risks_stale_data(fault: &Fault) -> bool {
    matches!(
        fault,
        Fault::BypassesReplication { .. } | Fault::NewerThere(_)
    )
}
