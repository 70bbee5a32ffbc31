//! Lets the replication engines of one host, one for each resource, learn how much the others use the network link that
//! they share. Those other resources are an engine's *neighbours*.
//!
//! Each engine reports its own use, the host adds the reports up, and every engine gets the sum as an input. The sum has
//! only times and counters, so nothing is reserved or given back, and a resource that hangs simply stops counting.
//!
//! It is advice for the *window*, which limits the bytes of large writes under way: no data is less safe if it is late
//! or wrong. A *part* is a slice of a large write. It is *held* if it had to wait for the window.

use core::time::Duration;

use crate::types::Instant;

/// A resource counts a use of the link at most this often, so that small writes do not contend for the sum.
const COUNT_EVERY: Duration = Duration::from_millis(100);

/// The use of the link by one resource since its last report, or by all resources of a host since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkUse {
    /// How often data have crossed the link, in either direction; a resource counts at most ten times a second. It
    /// wraps around.
    pub uses: u64,
    /// When `uses` was last increased.
    pub used_at: Instant,
    /// When the latest held part that is acknowledged had reached the peer.
    pub arrived_at: Instant,
    /// Bytes of held parts. It wraps around.
    pub bytes: u64,
    /// Nanoseconds for which the streams with held parts needed the link; it wraps around. Three streams add three
    /// seconds a second.
    pub nanos: u64,
}

impl LinkUse {
    /// Adds a report.
    pub fn add(&mut self, report: Self) {
        self.uses = self.uses.wrapping_add(report.uses);
        self.used_at = self.used_at.max(report.used_at);
        self.arrived_at = self.arrived_at.max(report.arrived_at);
        self.bytes = self.bytes.wrapping_add(report.bytes);
        self.nanos = self.nanos.wrapping_add(report.nanos);
    }

    /// The bytes and the time that were added since `earlier`.
    pub(super) fn since(&self, earlier: &Self) -> (u64, Duration) {
        let time = Duration::from_nanos(self.nanos.wrapping_sub(earlier.nanos));
        (self.bytes.wrapping_sub(earlier.bytes), time)
    }
}

/// One resource's reports, and what their sum says about the others.
#[derive(Clone, Debug, Default)]
pub(super) struct Neighbours {
    /// The latest sum, which includes this resource.
    pub(super) host: LinkUse,
    /// This resource's use of the link since its last report.
    pub(super) report: LinkUse,
    /// The value of `uses` that the next sum will have if only this resource has used the link. Any other value reveals
    /// a neighbour.
    known_uses: u64,
    /// The earliest time at which this resource counts another use.
    count_at: Instant,
    /// When another resource last used the link.
    used_at: Option<Instant>,
}

impl Neighbours {
    /// Data of this resource have crossed the link.
    pub(super) fn note_use(&mut self, now: Instant) {
        if now >= self.count_at {
            self.count_at = now.plus(COUNT_EVERY);
            self.report.uses += 1;
            self.report.used_at = now;
        }
    }

    /// Takes the `host`'s sum, which has all earlier reports of this resource, and returns the next report.
    pub(super) fn trade(&mut self, host: LinkUse) -> LinkUse {
        if host.uses != self.known_uses {
            self.used_at = Some(host.used_at);
        }
        (self.host, self.known_uses) = (host, host.uses.wrapping_add(self.report.uses));
        core::mem::take(&mut self.report)
    }

    /// Whether another resource has used the link within the last `time`.
    pub(super) fn have_used_link(&self, now: Instant, time: Duration) -> bool {
        self.used_at.is_some_and(|at| now.since(at) < time)
    }
}
