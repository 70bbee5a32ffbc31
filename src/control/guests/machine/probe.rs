//! What the hypervisor has said about the guest's domain, and when it is asked next.

use replicator::types::Instant;

use crate::guests::facts::{DomainState, Fault, Seen};

/// Checks after a guest's disk has connected again. The first may come before the hypervisor knows that the guest has
/// stopped.
const LOOKS_AFTER_RECONNECT: u8 = 2;

/// What the last checks have shown of the domain. A check misses it if the hypervisor does not answer, or does not know
/// it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Domain {
    Unchecked,
    Found,
    /// That may only mean that the hypervisor is restarting.
    MissedOnce {
        was_found: bool,
    },
    Missing,
}

/// The checks of one guest.
#[derive(Clone, Debug)]
pub(super) struct Probe {
    domain: Domain,
    /// The hypervisor has reported the guest's state at least once, or its process was seen.
    answered: bool,
    /// The hypervisor did not answer the last check.
    silent: bool,
    /// Why its disk is not the resource.
    astray: Option<Fault>,
    /// Memory of the guest that the hypervisor may have saved is older than the volume.
    saved_is_stale: bool,
    next_at: Instant,
    /// Checks that are due at once, after a reconnect or a start by hand.
    doubts: u8,
}

impl Probe {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            domain: Domain::Unchecked,
            answered: false,
            silent: false,
            astray: None,
            saved_is_stale: false,
            next_at: now,
            doubts: 0,
        }
    }

    /// Takes the result of a check. Returns whether this is the hypervisor's first answer.
    pub(super) fn note_seen(&mut self, seen: &Seen) -> bool {
        self.domain = match (&seen.domain, self.domain) {
            (Ok(_), _) => Domain::Found,
            (Err(_), Domain::Unchecked) => Domain::MissedOnce { was_found: false },
            (Err(_), Domain::Found) => Domain::MissedOnce { was_found: true },
            (Err(_), Domain::MissedOnce { .. } | Domain::Missing) => Domain::Missing,
        };
        if seen.domain.is_err() {
            // A second check at once would miss it, too.
            self.doubts = 0;
        }
        self.astray.clone_from(&seen.astray);
        // The guest runs, so what the hypervisor saves from now on is as new as the volume.
        self.saved_is_stale &= seen.process.is_none();
        self.silent = matches!(&seen.domain, Err(fault) if *fault != Fault::NoDomain);
        let is_first = !self.silent && !self.answered;
        // Of a guest that has only just ended, the next answer says how, and counts as the first one.
        let is_ending = seen.domain == Ok(DomainState::ShuttingDown);
        self.answered |= seen.process.is_some() || !self.silent && !is_ending;
        is_first
    }

    pub(super) fn has_looked(&self) -> bool {
        self.domain != Domain::Unchecked
    }

    pub(super) fn has_answer(&self) -> bool {
        self.answered
    }

    /// Whether the last check has found the domain.
    pub(super) fn has_seen_domain(&self) -> bool {
        self.domain == Domain::Found
    }

    pub(super) fn has_missed_once(&self) -> bool {
        matches!(self.domain, Domain::MissedOnce { .. })
    }

    /// Whether the hypervisor is taken to answer, and to know the domain.
    pub(super) fn knows_domain(&self) -> bool {
        matches!(
            self.domain,
            Domain::Found | Domain::MissedOnce { was_found: true }
        )
    }

    pub(super) fn is_silent(&self) -> bool {
        self.silent
    }

    pub(super) fn astray(&self) -> Option<&Fault> {
        self.astray.as_ref()
    }

    pub(super) fn note_saved_is_stale(&mut self) {
        self.saved_is_stale = true;
    }

    /// Whether the hypervisor has to drop the memory that it may have saved, and can.
    pub(super) fn must_forget(&self) -> bool {
        self.saved_is_stale && self.knows_domain()
    }

    pub(super) fn note_forgotten(&mut self) {
        self.saved_is_stale = false;
    }

    /// Sets the time of the next check.
    pub(super) fn look_at(&mut self, at: Instant) {
        self.next_at = at;
    }

    /// Has the next check made at this time or earlier.
    pub(super) fn look_by(&mut self, at: Instant) {
        self.next_at = self.next_at.min(at);
    }

    pub(super) fn next_at(&self) -> Instant {
        self.next_at
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        !self.has_looked() || now >= self.next_at
    }

    pub(super) fn note_reconnect(&mut self) {
        self.doubts = LOOKS_AFTER_RECONNECT;
    }

    /// A check that is under way may have missed the new process, so another one follows it.
    pub(super) fn note_started(&mut self) {
        self.doubts = self.doubts.max(self.has_looked().into());
    }

    /// Whether such a check is due; it then counts as made.
    pub(super) fn take_doubt(&mut self) -> bool {
        let is_due = self.doubts > 0;
        self.doubts -= u8::from(is_due);
        is_due
    }

    pub(super) fn end_doubts(&mut self) {
        self.doubts = 0;
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.has_looked() || !self.answered && self.doubts == 0);
        assert!(!(self.silent && self.has_seen_domain()));
    }
}
