//! Records what the hypervisor last reported about a guest (a virtual machine), and schedules the next *probe*, or
//! query of its state. The daemon makes the probes; this type only keeps their results and times.
//!
//! One failed probe proves little. For example, libvirt does not answer while it is restarted for an upgrade, and the
//! guest should still count as startable on this host. So a *domain*, the hypervisor's record of the guest, that was
//! found before counts as missing only after two failed probes in a row.

use replicator::types::Instant;

use crate::guests::facts::{DomainState, Fault, Seen};

/// Number of extra probes after a guest's disk has reconnected. The first may come before the hypervisor knows that the
/// guest has paused on an I/O error.
const PROBES_AFTER_RECONNECT: u8 = 2;

/// Whether the latest probes found the domain. A probe misses it if the hypervisor does not answer, or does not know
/// it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Domain {
    Unchecked,
    Found,
    /// One miss may only mean that the hypervisor is restarting.
    MissedOnce {
        was_found: bool,
    },
    Missing,
}

/// The probe results and the probe schedule of one guest.
#[derive(Clone, Debug)]
pub(super) struct Probe {
    domain: Domain,
    /// The hypervisor has reported the guest's state at least once, or its process was seen.
    answered: bool,
    /// The hypervisor did not answer the last probe.
    unresponsive: bool,
    /// Set if the guest's disk is not the replicated volume, for example because a snapshot overlay is in front of it.
    disk_mismatch: Option<Fault>,
    next_at: Instant,
    /// Number of probes that are due at once, after a reconnect or a manual start.
    extra_probes: u8,
}

impl Probe {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            domain: Domain::Unchecked,
            answered: false,
            unresponsive: false,
            disk_mismatch: None,
            next_at: now,
            extra_probes: 0,
        }
    }

    /// Records the result of a probe. Returns whether this is the hypervisor's first answer.
    pub(super) fn note_seen(&mut self, seen: &Seen) -> bool {
        self.domain = match (&seen.domain, self.domain) {
            (Ok(_), _) => Domain::Found,
            (Err(_), Domain::Unchecked) => Domain::MissedOnce { was_found: false },
            (Err(_), Domain::Found) => Domain::MissedOnce { was_found: true },
            (Err(_), Domain::MissedOnce { .. } | Domain::Missing) => Domain::Missing,
        };
        if seen.domain.is_err() {
            // An immediate second probe would fail, too.
            self.extra_probes = 0;
        }
        self.disk_mismatch.clone_from(&seen.astray);
        self.unresponsive = matches!(&seen.domain, Err(fault) if *fault != Fault::NoDomain);
        // "No such domain" is an answer, too; only the other faults make the hypervisor count as unresponsive.
        let is_first = !self.unresponsive && !self.answered;
        // If the guest has only just ended, the next answer says how, and counts as the first one.
        let is_ending = seen.domain == Ok(DomainState::ShuttingDown);
        self.answered |= seen.process.is_some() || !self.unresponsive && !is_ending;
        is_first
    }

    pub(super) fn has_probed(&self) -> bool {
        self.domain != Domain::Unchecked
    }

    pub(super) fn has_answer(&self) -> bool {
        self.answered
    }

    /// Whether the last probe found the domain.
    pub(super) fn has_seen_domain(&self) -> bool {
        self.domain == Domain::Found
    }

    pub(super) fn has_missed_once(&self) -> bool {
        matches!(self.domain, Domain::MissedOnce { .. })
    }

    /// Whether the hypervisor is assumed to answer and to know the domain. One miss is tolerated.
    pub(super) fn knows_domain(&self) -> bool {
        matches!(
            self.domain,
            Domain::Found | Domain::MissedOnce { was_found: true }
        )
    }

    pub(super) fn is_unresponsive(&self) -> bool {
        self.unresponsive
    }

    pub(super) fn disk_mismatch(&self) -> Option<&Fault> {
        self.disk_mismatch.as_ref()
    }

    /// Sets the time of the next probe.
    pub(super) fn schedule_at(&mut self, at: Instant) {
        self.next_at = at;
    }

    /// Brings the next probe forward to `at`, unless it is due earlier.
    pub(super) fn schedule_by(&mut self, at: Instant) {
        self.next_at = self.next_at.min(at);
    }

    pub(super) fn next_at(&self) -> Instant {
        self.next_at
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        !self.has_probed() || now >= self.next_at
    }

    /// Schedules extra probes after the guest's disk has reconnected, since the guest may have paused on an I/O error.
    pub(super) fn note_reconnect(&mut self) {
        self.extra_probes = PROBES_AFTER_RECONNECT;
    }

    /// Notes that the hypervisor has started the guest. A probe in flight may have missed the new process, so another
    /// one follows it.
    pub(super) fn note_started(&mut self) {
        self.extra_probes = self.extra_probes.max(self.has_probed().into());
    }

    /// Returns whether an extra probe is due, and counts it as made.
    pub(super) fn take_extra_probe(&mut self) -> bool {
        let is_due = self.extra_probes > 0;
        self.extra_probes -= u8::from(is_due);
        is_due
    }

    pub(super) fn cancel_extra_probes(&mut self) {
        self.extra_probes = 0;
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.has_probed() || !self.answered && self.extra_probes == 0);
        assert!(!(self.unresponsive && self.has_seen_domain()));
    }
}
